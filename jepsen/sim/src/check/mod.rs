//! Checks the history of a finished run. The checks are pure functions, so a saved history can be
//! checked again.
//!
//! - P1: a key whose acceptance or rejection was acknowledged has that status on every master.
//! - P2: an acknowledged job is on every master, with one jid per request. A refused job is on
//!   none.
//! - P3: no minion starts a job twice, or starts one that no master has.
//! - P4, P5: every targeted minion ends in exactly one state. A job that returned was started, and
//!   no other return contradicts it.
//! - P8: log order follows real time. A write that was acknowledged before another one began
//!   precedes it in the log.
//! - P14: every event triggers each of its rules exactly once. Every occurrence of a schedule runs
//!   once, or is recorded as skipped.
//! - P14: each minion runs the jobs of a rule one at a time and in order ([`reaction_order`]).
//! - P14: no step of an orchestration is lost or doubled ([`orchestrations`]), and a rollout keeps
//!   its failure budget ([`rollouts`]).
//! - Every result of a minion's schedule, every beacon event and every row of a returner arrives
//!   once.
//! - No machine is doubled or leaked unreported, and none leaves a key behind ([`machines`]).
//! - Every host gets the revisions of states and pillar that the operator meant ([`revisions`]).
//! - P17: no batched job runs on more minions at once than its batch size allows.
//! - At the end, every master has the same rows.
//!
//! The invariants that must hold at every moment are checked by [`crate::watch`].
//!
//! A run that tested nothing does not pass. [`check`] also reports a violation if no fault was
//! injected, if no master ever led, or if fewer than 30 % of the submissions were acknowledged.

pub mod deliveries;
pub mod machines;
pub mod orchestrations;
pub mod reaction_order;
pub mod revisions;
pub mod rollouts;

use crate::history::{NEVER, ObservedJob, Op, Operation, Stream};
use saltern_history::occurrences;
use saltern_history::overlap::{self, Execution, Overlap};
use saltern_history::reactions::{Breach, Ledger};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The percentage of job submissions that must be acknowledged for a run to count as a real test.
const ACKNOWLEDGED_PERCENT_MIN: usize = 30;

/// A broken promise that a simulation found. Each variant names the masters, minions or jobs
/// involved.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged write is missing on a master.
    Lost {
        /// A description of the acknowledged write.
        what: String,
        /// The master that lacks the write.
        master: String,
    },
    /// One request resulted in more than one job id.
    RequestTwice {
        /// The request id.
        request: String,
        /// The ids of the jobs.
        jids: BTreeSet<String>,
    },
    /// A request was definitely refused, but its job exists.
    RefusedRan {
        /// The request id.
        request: String,
        /// The id of the job that should not exist.
        jid: String,
    },
    /// A minion started a job more than once.
    StartedTwice {
        /// The minion.
        minion: String,
        /// The job.
        jid: String,
    },
    /// A minion started a job that no master holds.
    StartedUnknown {
        /// The minion.
        minion: String,
        /// The job.
        jid: String,
    },
    /// A batched job ran on too many minions at one time.
    Overlap(Overlap),
    /// A reaction was lost or doubled, or no event caused it.
    Reaction(Breach),
    /// The jobs of a rule overlapped on a minion, or ran in the wrong order. Holds a description.
    ReactionOrder(String),
    /// The job or workflow with this id has not ended, and is not reported as stalled.
    Silent(String),
    /// An occurrence of a schedule was lost or doubled, or ran when it should not have.
    Occurrence(occurrences::Breach),
    /// A step of an orchestration was lost or doubled, or ran out of order.
    Orchestration {
        /// The name of the orchestration.
        name: String,
        /// A description of the violation.
        cause: String,
    },
    /// A rollout exceeded its failure budget, or its result contradicts what the minions did.
    Rollout {
        /// The name of the change that was rolled out.
        name: String,
        /// A description of the violation.
        cause: String,
    },
    /// A host got revisions that it should not have. Holds a description.
    Revision(String),
    /// A machine was doubled or leaked, or has left something behind. Holds a description.
    Machine(String),
    /// The script of a simulated operator failed with this error.
    Script(String),
    /// An item that a sender had stored was lost, or arrived twice.
    Delivery {
        /// The kind of item.
        stream: Stream,
        /// A description of the violation.
        cause: String,
    },
    /// Two masters disagree.
    Differs {
        /// A description of the data that differs.
        what: String,
        /// The masters, each with its version of the data.
        masters: String,
    },
    /// A targeted minion has no outcome, or one that is inconsistent with the history.
    Outcome {
        /// The job.
        jid: String,
        /// The minion.
        minion: String,
        /// A description of the inconsistency.
        cause: String,
    },
    /// A write began after another one was acknowledged, but does not follow it in the log.
    OutOfOrder {
        /// The write that was acknowledged first, with its log index.
        earlier: String,
        /// The write that began later, with its log index.
        later: String,
    },
    /// A minion started a job before any master had applied it.
    StartedEarly {
        /// The minion.
        minion: String,
        /// The job.
        jid: String,
    },
    /// A master became leader although its log lacks an entry that some master had applied.
    IncompleteLeader {
        /// The master.
        master: String,
        /// The term in which the master leads.
        term: u64,
        /// The last index in the leader's log.
        last: u64,
        /// The highest index that any master had applied.
        applied: u64,
    },
    /// Two masters applied different entries at the same log index.
    Diverged {
        /// The log index.
        index: u64,
        /// The masters.
        masters: BTreeSet<String>,
    },
    /// A master admitted a minion that it should have refused.
    Attached {
        /// The minion.
        minion: String,
        /// The master.
        master: String,
        /// The reason why the minion should have been refused.
        cause: String,
    },
    /// A master holds an older mine value than one that was committed.
    StaleMineValue {
        /// The minion.
        minion: String,
        /// The master.
        master: String,
        /// The value that the master holds.
        holds: u64,
        /// The newer value that was committed.
        committed: u64,
    },
    /// A voter is at a feature level that its version does not support.
    UnsupportedLevel {
        /// The master.
        master: String,
        /// The highest level that the master's version supports.
        supported: u32,
        /// The cluster's feature level.
        current: u32,
    },
    /// The CA's key could be reconstructed from the disks of fewer masters than the signing
    /// threshold.
    KeyStolen {
        /// The masters whose disks were used.
        masters: BTreeSet<String>,
    },
    /// A problem with pushed files, such as a revision that is partly written or on too few
    /// masters. Holds a description.
    Files(String),
    /// The run did too little to prove anything, for the reason that the text gives.
    Empty(String),
}

impl fmt::Display for Violation {
    /// Describes the violation in one line. A prefix such as "P2" is the number of the guarantee
    /// that was broken.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { what, master } => {
                write!(f, "{what} was acknowledged and is missing on {master}")
            }
            Self::RequestTwice { request, jids } => {
                write!(f, "the request {request} has the jobs {jids:?}")
            }
            Self::RefusedRan { request, jid } => {
                write!(f, "the request {request} was refused and has the job {jid}")
            }
            Self::StartedTwice { minion, jid } => write!(f, "{minion} started {jid} twice"),
            Self::StartedUnknown { minion, jid } => {
                write!(f, "{minion} started {jid}, which no master holds")
            }
            Self::Overlap(overlap) => write!(f, "{overlap}"),
            Self::Reaction(breach) => write!(f, "{breach}"),
            Self::ReactionOrder(cause) => write!(f, "P14: {cause}"),
            Self::Silent(jid) => write!(f, "{jid} has not ended, and is not reported as stalled"),
            Self::Occurrence(breach) => write!(f, "{breach}"),
            Self::Orchestration { name, cause } => write!(f, "P14: orchestration {name}: {cause}"),
            Self::Rollout { name, cause } => write!(f, "P14: rollout {name}: {cause}"),
            Self::Revision(cause) => write!(f, "revisions: {cause}"),
            Self::Machine(cause) => write!(f, "machines: {cause}"),
            Self::Script(error) => write!(f, "an operator's script failed: {error}"),
            Self::Delivery { stream, cause } => write!(f, "{stream}: {cause}"),
            Self::Differs { what, masters } => {
                write!(f, "the masters disagree about {what}: {masters}")
            }
            Self::Outcome { jid, minion, cause } => write!(f, "{minion} in {jid}: {cause}"),
            Self::OutOfOrder { earlier, later } => {
                write!(f, "{later} began after {earlier} was acknowledged")
            }
            Self::StartedEarly { minion, jid } => {
                write!(f, "P2: {minion} started {jid} before any master had applied it")
            }
            Self::IncompleteLeader { master, term, last, applied } => {
                write!(
                    f,
                    "P8: {master} leads in term {term} with a log that ends at {last}, \
                     where {applied} was applied"
                )
            }
            Self::Diverged { index, masters } => {
                write!(f, "P2: {masters:?} applied different entries at {index}")
            }
            Self::Attached { minion, master, cause } => {
                write!(f, "P1: {minion} attached to {master}: {cause}")
            }
            Self::StaleMineValue { minion, master, holds, committed } => {
                write!(
                    f,
                    "P6: {master} holds {holds} in the mine of {minion} where {committed} was \
                     committed"
                )
            }
            Self::UnsupportedLevel { master, supported, current } => {
                write!(
                    f,
                    "{master} votes at feature level {current}, and its version knows {supported}"
                )
            }
            Self::KeyStolen { masters } => {
                write!(f, "P10: the disks of {masters:?} make up the key of the CA")
            }
            Self::Files(cause) => write!(f, "P12: {cause}"),
            Self::Empty(cause) => write!(f, "the run shows nothing: {cause}"),
        }
    }
}

/// The contents of a history, indexed for the checks.
#[derive(Default)]
struct HistoryIndex<'a> {
    /// Each job submission with its request id, its targets, and the job id from the reply.
    submits: Vec<(&'a Operation, &'a String, &'a BTreeSet<String>, Option<&'a String>)>,
    accepted: BTreeSet<&'a String>,
    rejected: BTreeSet<&'a String>,
    /// The names of all masters.
    masters: BTreeSet<String>,
    /// The number of starts, by minion and jid.
    starts: BTreeMap<(&'a String, &'a String), usize>,
    /// The executions of each job, by jid. An execution whose end is not in the history counts as
    /// running forever.
    executions: BTreeMap<&'a String, Vec<Execution>>,
    /// The final state of each job, by jid and then by master.
    jobs: BTreeMap<&'a String, BTreeMap<&'a String, &'a ObservedJob>>,
    /// The final key statuses, by master and then by minion.
    keys: BTreeMap<&'a String, &'a BTreeMap<String, String>>,
    /// The final digest of all rows, by master.
    digests: BTreeMap<&'a String, &'a String>,
    faults: usize,
    /// The machines on whose disks a bit was flipped.
    corrupted: BTreeSet<&'a str>,
    leaders: BTreeSet<&'a String>,
}

impl<'a> HistoryIndex<'a> {
    /// Indexes the `history` of a simulation run in one pass, for the checks. `process` is the
    /// minion, master or client that recorded an operation.
    fn of(history: &'a [Operation]) -> Self {
        let mut index = Self::default();
        for operation in history {
            let process = &operation.process;
            match &operation.op {
                Op::Accept { minion } if operation.ok => drop(index.accepted.insert(minion)),
                // In the simulation a rejection is final, but it may follow an acceptance.
                Op::Reject { minion } if operation.ok => {
                    index.accepted.remove(minion);
                    index.rejected.insert(minion);
                }
                Op::Begin { masters } => index.masters.clone_from(masters),
                Op::Accept { .. }
                | Op::Reject { .. }
                | Op::Phase { .. }
                | Op::Rejoin { .. }
                | Op::Mine { .. } => {}
                Op::Push { .. }
                | Op::SendEvent { .. }
                | Op::React { .. }
                | Op::ReactionCutShort { .. }
                | Op::ReadEvents { .. }
                | Op::Schedule { .. }
                | Op::Orchestration { .. }
                | Op::Rollout { .. }
                | Op::Revision { .. }
                | Op::Machine { .. }
                | Op::Store { .. }
                | Op::Arrive { .. }
                | Op::Dropped { .. }
                | Op::InstallSnapshot { .. }
                | Op::TrapFired { .. } => {}
                Op::Submit { request, minions, jid } => {
                    index.submits.push((operation, request, minions, jid.as_ref()));
                }

                // A minion started the job. Its execution stays open until the matching `End`.
                Op::Start { jid } => {
                    *index.starts.entry((process, jid)).or_default() += 1;
                    let execution = Execution {
                        minion: process.clone(),
                        start: operation.begun_ns,
                        end: u64::MAX,
                    };
                    index.executions.entry(jid).or_default().push(execution);
                }
                Op::End { jid } => {
                    let executions = index.executions.entry(jid).or_default();
                    if let Some(execution) =
                        executions.iter_mut().rfind(|execution| execution.minion == *process)
                    {
                        execution.end = operation.begun_ns;
                    }
                }

                // The fault "rot NAME" corrupts the disk of NAME.
                Op::Fault { fault } => {
                    index.faults += 1;
                    index.corrupted.extend(fault.strip_prefix("rot "));
                }
                Op::Lead { master } => drop(index.leaders.insert(master)),
                // The remaining operations record what each master holds at the end.
                Op::ReadJob { jid, job } => {
                    index.jobs.entry(jid).or_default().insert(process, job);
                }
                Op::ReadKeys { keys } => drop(index.keys.insert(process, keys)),
                Op::ReadDigest { digest } => drop(index.digests.insert(process, digest)),
            }
        }

        index
    }
}

/// Checks a finished history and returns all violations, sorted. The result is empty if the run
/// kept every promise and did enough to count as a test.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let index = HistoryIndex::of(history);
    let mut violations = BTreeSet::new();
    check_not_vacuous(&index, &mut violations);

    // A run with revisions has a restore, which loses jobs and reuses log indexes.
    if !history.iter().any(|operation| matches!(operation.op, Op::Revision { .. })) {
        check_submits(&index, &mut violations);
        check_order(history, &mut violations);
        check_starts(&index, &mut violations);
        check_outcomes(&index, &mut violations);
    }

    check_batches(&index, &mut violations);
    check_reactions(history, &mut violations);
    violations.extend(reaction_order::check(history));
    check_occurrences(history, &mut violations);
    violations.extend(deliveries::check(history));
    violations.extend(orchestrations::check(history));
    violations.extend(rollouts::check(history));
    violations.extend(revisions::check(history));
    violations.extend(machines::check(history));
    check_keys(&index, &mut violations);
    check_agreement(&index, &mut violations);
    violations.into_iter().collect()
}

/// Checks that the run did enough to prove something: it had acknowledged submissions, a fault and
/// a leader, and every master was read at the end.
fn check_not_vacuous(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    let acknowledged = index.submits.iter().filter(|(operation, ..)| operation.ok).count();
    if acknowledged * 100 < index.submits.len() * ACKNOWLEDGED_PERCENT_MIN || acknowledged == 0 {
        let cause =
            format!("{acknowledged} of {} submissions were acknowledged", index.submits.len());
        violations.insert(Violation::Empty(cause));
    }
    if index.faults == 0 {
        violations.insert(Violation::Empty("no fault was made".into()));
    }
    if index.leaders.is_empty() {
        violations.insert(Violation::Empty("no master ever led".into()));
    }

    for (what, read) in [("keys", index.keys.len()), ("digest", index.digests.len())] {
        let masters = index.masters.len();
        if read != masters || masters == 0 {
            violations.insert(Violation::Empty(format!(
                "the {what} of {read} of {masters} masters were read"
            )));
        }
    }
}

/// Checks that every acknowledged job is on every master with the right targets, that no refused
/// job exists, and that no request created two jobs.
fn check_submits(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    // Collect the jobs that the masters have for each request.
    let mut by_request: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for (jid, masters) in &index.jobs {
        for job in masters.values() {
            by_request.entry(&job.request).or_default().insert((*jid).clone());
        }
    }

    for (operation, request, minions, jid) in &index.submits {
        let mut jids = by_request.get(request).cloned().unwrap_or_default();

        // A failure with an end time is definite. Without one, the outcome is unknown.
        let was_refused = !operation.ok && operation.ended_ns != NEVER;
        if was_refused && let Some(jid) = jids.first() {
            violations
                .insert(Violation::RefusedRan { request: (*request).clone(), jid: jid.clone() });
        }

        // An acknowledged job must be on every master, with the submitted targets.
        if operation.ok {
            jids.extend(jid.cloned());
            for master in &index.masters {
                let stored = jid.and_then(|jid| index.jobs.get(jid));
                let master = master.clone();
                let stored = stored.and_then(|masters| masters.get(&master));
                match stored {
                    None => {
                        violations.insert(Violation::Lost {
                            what: format!("the job {jid:?} of {request}"),
                            master,
                        });
                    }
                    Some(job) if job.expected != **minions => {
                        let what = format!(
                            "the targets {minions:?} of {jid:?}, which has {:?},",
                            job.expected
                        );
                        violations.insert(Violation::Lost { what, master });
                    }
                    Some(_) => {}
                }
            }
        }

        if jids.len() > 1 {
            violations.insert(Violation::RequestTwice { request: (*request).clone(), jids });
        }
    }
}

/// Checks that log order follows real time. If one acknowledged write began after another had
/// ended, it must have the higher log index.
fn check_order(history: &[Operation], violations: &mut BTreeSet<Violation>) {
    let is_acknowledged_write = |operation: &&Operation| {
        operation.ok
            && operation.revision > 0
            && matches!(operation.op, Op::Submit { .. } | Op::Accept { .. })
    };
    let mut by_begin: Vec<&Operation> = history.iter().filter(is_acknowledged_write).collect();
    let mut by_end = by_begin.clone();
    by_begin.sort_by_key(|operation| operation.begun_ns);
    by_end.sort_by_key(|operation| operation.ended_ns);

    let describe =
        |operation: &Operation| format!("{:?} at revision {}", operation.op, operation.revision);
    // Visit the writes in order of their start. `newest` is the write with the highest log index
    // among those that ended before the current one began.
    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<&Operation> = None;
    for later in by_begin {
        while let Some(earlier) = ended.next_if(|earlier| {
            u64::try_from(earlier.ended_ns).is_ok_and(|end| end < later.begun_ns)
        }) {
            if newest.is_none_or(|newest| earlier.revision > newest.revision) {
                newest = Some(earlier);
            }
        }

        if let Some(earlier) = newest.filter(|earlier| earlier.revision >= later.revision) {
            violations.insert(Violation::OutOfOrder {
                earlier: describe(earlier),
                later: describe(later),
            });
        }
    }
}

/// Checks that no minion started a job twice, or started a job that no master has.
fn check_starts(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    for ((minion, jid), times) in &index.starts {
        let minion = (*minion).clone();
        let jid = (*jid).clone();
        if *times > 1 {
            violations.insert(Violation::StartedTwice { minion: minion.clone(), jid: jid.clone() });
        }
        if !index.jobs.contains_key(&jid) {
            violations.insert(Violation::StartedUnknown { minion, jid });
        }
    }
}

/// Checks that no batched job ran on more minions at once than its batch size allows.
fn check_batches(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    for (jid, executions) in &index.executions {
        let size =
            index.jobs.get(jid).and_then(|masters| masters.values().find_map(|job| job.batch_size));
        if let Some(size) = size
            && let Err(overlap) = overlap::check(jid, size, executions)
        {
            violations.insert(Violation::Overlap(overlap));
        }
    }
}

/// Collects the events and reactions of a history.
pub fn ledger_of(history: &[Operation]) -> Ledger {
    let mut ledger = Ledger::default();
    for operation in history {
        if let Op::SendEvent { expected, .. } = &operation.op {
            ledger.add_event(operation, expected);
        } else if let Op::React { reaction } = &operation.op {
            ledger.add_starts(reaction, 1);
        } else if let Op::ReactionCutShort { reaction, .. } = &operation.op {
            ledger.excuse(reaction);
        }
    }
    ledger
}

/// Checks that no reaction was lost or doubled, according to the hosts that ran them.
fn check_reactions(history: &[Operation], violations: &mut BTreeSet<Violation>) {
    let ledger = ledger_of(history);
    violations.extend(ledger.breaches().into_iter().map(Violation::Reaction));
    violations.extend(ledger.lack_of_evidence().map(Violation::Empty));
}

/// Collects the timetables, starts and skips of a history.
pub fn occurrences_of(history: &[Operation]) -> occurrences::Ledger {
    occurrences::Ledger::of(history.iter().filter_map(|operation| {
        if let Op::Schedule { fact } = &operation.op { Some(fact) } else { None }
    }))
}

/// Checks that each occurrence of a schedule ran once or is recorded as skipped.
fn check_occurrences(history: &[Operation], violations: &mut BTreeSet<Violation>) {
    let ledger = occurrences_of(history);
    violations.extend(ledger.breaches().into_iter().map(Violation::Occurrence));
    violations.extend(ledger.lack_of_evidence().map(Violation::Empty));
}

/// Checks, on every master, that each job is done and that each targeted minion ended in a state
/// consistent with its starts and returns. Minions with corrupted disks are allowed some
/// exceptions.
///
/// A pure job runs a function without side effects. It may run more than once, and its starts need
/// not be recorded.
fn check_outcomes(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    for (jid, masters) in &index.jobs {
        for job in masters.values() {
            let mut report = |minion: &String, cause: String| {
                violations.insert(Violation::Outcome {
                    jid: (*jid).clone(),
                    minion: minion.clone(),
                    cause,
                });
            };

            // A minion with a corrupted disk may keep the job from finishing, and also the later
            // jobs of the same rule.
            let waits_on_corrupted = |(minion, state): (&String, &String)| {
                let is_unstarted =
                    state == "waiting" || (state == "held" && job.batch_size.is_none());
                is_unstarted && index.corrupted.contains(minion.as_str())
            };

            // A batch pauses when it loses a minion that may be running, and no simulated operator
            // resumes it.
            let paused_by_corrupted = |(minion, state): (&String, &String)| {
                let was_lost = state == "unreachable" || job.returns.contains_key(minion);
                job.paused && was_lost && index.corrupted.contains(minion.as_str())
            };
            let is_blocked_by_corruption = job.progress.iter().any(waits_on_corrupted)
                || job.progress.iter().any(paused_by_corrupted);

            // Exactly the targeted minions have a state, and only they may return.
            for minion in job.expected.symmetric_difference(&job.progress.keys().cloned().collect())
            {
                report(
                    minion,
                    "it is targeted and has no state, or has one and is not targeted".into(),
                );
            }

            for minion in job.returns.keys().filter(|minion| !job.expected.contains(*minion)) {
                report(minion, "it returned and is not targeted".into());
            }

            // Each minion's final state must match its starts and returns.
            for (minion, state) in &job.progress {
                let returned = job.returns.contains_key(minion);
                let started = index.starts.contains_key(&(minion, *jid));
                match state.as_str() {
                    "returned" | "failed" if !returned => {
                        report(minion, format!("it is {state} without a return"))
                    }
                    "returned" if !started && !job.pure => {
                        report(minion, "it returned and never started".into())
                    }
                    "interrupted" if !returned => {
                        report(minion, "it is interrupted without a return".into())
                    }
                    "returned" | "failed" | "interrupted" => {}
                    // Only a job that never started may expire. A minion that started the job had
                    // accepted it, and its return replaces any state that the masters assumed.
                    "expired" if job.may_expire && !started && !returned => {}
                    // A rollout leaves out absent minions, and all others once it has stopped.
                    "expired" | "skipped" | "killed" if job.may_end_early && !started => {}
                    // A minion that lost its journal counts as a new installation (incarnation).
                    // Masters do not request the old one's returns from it.
                    "unreachable" if index.corrupted.contains(minion.as_str()) => {}
                    // Such a minion also accepts no job older than the first keepalive that gave it
                    // the time. That job waits until its time to live ends.
                    "waiting" if index.corrupted.contains(minion.as_str()) => {}
                    // The rest of a batch stays queued while such a minion occupies a slot.
                    "held" if is_blocked_by_corruption => {}
                    other => report(minion, format!("at the end it is {other}")),
                }
            }

            if !job.done && !is_blocked_by_corruption {
                report(&"all".into(), "the job is not done".into());
            }

            // A minion reports a corrupted outcome as interrupted. That may conflict with the
            // original outcome if it was already recorded.
            let targets_corrupted_minion =
                job.expected.iter().any(|minion| index.corrupted.contains(minion.as_str()));
            if job.conflicts > 0 && !job.pure && !targets_corrupted_minion {
                report(
                    &"some".into(),
                    format!("{} answers contradict the recorded ones", job.conflicts),
                );
            }
        }
    }
}

/// Checks that every acknowledged acceptance or rejection of a key is on every master.
fn check_keys(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    for (master, keys) in &index.keys {
        let decisions = [
            (&index.accepted, "accepted", "acceptance"),
            (&index.rejected, "rejected", "rejection"),
        ];

        for (minions, expected, decision) in decisions {
            for minion in minions {
                if keys.get(*minion).is_none_or(|state| state != expected) {
                    let what = format!("the {decision} of {minion}");
                    violations.insert(Violation::Lost { what, master: (*master).clone() });
                }
            }
        }
    }
}

/// Checks that all masters ended with the same jobs, the same keys and the same digest of their
/// rows.
fn check_agreement(index: &HistoryIndex<'_>, violations: &mut BTreeSet<Violation>) {
    let mut compare = |what: String, values: BTreeSet<String>, masters: String| {
        if values.len() > 1 {
            violations.insert(Violation::Differs { what, masters });
        }
    };

    for (jid, masters) in &index.jobs {
        let missing = index.masters.len().saturating_sub(masters.len());
        let mut values: BTreeSet<String> = masters.values().map(|job| format!("{job:?}")).collect();
        if missing > 0 {
            values.insert(format!("missing on {missing}"));
        }
        compare(format!("the job {jid}"), values, format!("{masters:?}"));
    }

    compare(
        "keys".into(),
        index.keys.values().map(|keys| format!("{keys:?}")).collect(),
        format!("{:?}", index.keys),
    );
    let digests = index.digests.values().map(|digest| (*digest).clone()).collect();
    compare("their rows".into(), digests, format!("{:?}", index.digests));
}

#[cfg(test)]
mod tests;
