//! Judges a history. Pure: a saved history can be judged again.
//!
//! | promise | what is looked for |
//! |---|---|
//! | P1 | a key whose acceptance was acknowledged is accepted on every master, one whose rejection was is rejected |
//! | P2 | an acknowledged job is on every master, under one jid a request; a refused one is on none |
//! | P3 | no minion starts a jid twice, and none that no master knows |
//! | P4, P5 | every targeted minion ends in exactly one state; a finished return was started; nothing contradicts it |
//! | P8 | revisions rise with real time: what was acknowledged before something else began stands before it in the log |
//! | P17 | no batched job runs on more minions at one time than its size allows |
//! | | at the end every master holds the same rows |
//!
//! What has to hold at any moment, and not only at the end, is looked at by [`crate::watch`].
//!
//! A run that showed nothing is not a run that went well: [`check`] also complains when no fault
//! was made, when no master ever led, or when fewer than 30 % of the submissions were acknowledged.

use crate::history::{JobSeen, NEVER, Op, Operation};
use saltern_history::overlap::{self, Execution, Overlap};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Part of the submissions, in percent, that must have been acknowledged for the run to say
/// anything.
const ACKNOWLEDGED_PERCENT_MIN: usize = 30;

/// What a history broke. Every variant names where to look.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged write is missing on a master.
    Lost {
        /// What was acknowledged.
        what: String,
        /// Where it is missing.
        master: String,
    },
    /// One request opened, or was answered with, more than one job.
    RequestTwice {
        /// The request.
        request: String,
        /// The jobs.
        jids: BTreeSet<String>,
    },
    /// A request that was refused for good has a job.
    RefusedRan {
        /// The request.
        request: String,
        /// Its job.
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
    /// Two masters disagree.
    Differs {
        /// About what.
        what: String,
        /// The masters, and what each of them holds.
        masters: String,
    },
    /// A targeted minion has no outcome, or one that does not fit what happened.
    Outcome {
        /// The job.
        jid: String,
        /// The minion.
        minion: String,
        /// What is wrong.
        cause: String,
    },
    /// An operation that began after another one was acknowledged stands before it in the log.
    OutOfOrder {
        /// The earlier one and its revision.
        earlier: String,
        /// The later one and its revision.
        later: String,
    },
    /// A minion started a job before any master had applied it.
    StartedEarly {
        /// The minion.
        minion: String,
        /// The job.
        jid: String,
    },
    /// A master came to lead without something that another one had applied.
    Incomplete {
        /// The master.
        master: String,
        /// Its term.
        term: u64,
        /// The end of its log.
        last: u64,
        /// What was applied elsewhere.
        applied: u64,
    },
    /// Two masters applied different entries at one place of the log.
    Diverged {
        /// The place.
        index: u64,
        /// The masters.
        masters: BTreeSet<String>,
    },
    /// A master let a minion attach that it must not.
    Attached {
        /// The minion.
        minion: String,
        /// The master.
        master: String,
        /// Why it must not.
        cause: String,
    },
    /// A master holds an older mine value than one that was committed.
    MineBack {
        /// The minion.
        minion: String,
        /// The master.
        master: String,
        /// What it holds.
        holds: u64,
        /// What was committed.
        committed: u64,
    },
    /// A voter holds a truth of a feature level that its version does not know.
    Outgrown {
        /// The master.
        master: String,
        /// What its version knows.
        knows: u32,
        /// Where the cluster stands.
        stands: u32,
    },
    /// The disks of fewer masters than sign together make up the CA's key.
    KeyStolen {
        /// Whose disks.
        masters: BTreeSet<String>,
    },
    /// A revision of files is not what was promised.
    Files(String),
    /// The run does not show anything.
    Empty(String),
}

impl fmt::Display for Violation {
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
            Self::Incomplete { master, term, last, applied } => {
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
            Self::MineBack { minion, master, holds, committed } => {
                write!(
                    f,
                    "P6: {master} holds {holds} in the mine of {minion} where {committed} was \
                     committed"
                )
            }
            Self::Outgrown { master, knows, stands } => {
                write!(f, "{master} votes at feature level {stands}, and its version knows {knows}")
            }
            Self::KeyStolen { masters } => {
                write!(f, "P10: the disks of {masters:?} make up the key of the CA")
            }
            Self::Files(cause) => write!(f, "P12: {cause}"),
            Self::Empty(cause) => write!(f, "the run shows nothing: {cause}"),
        }
    }
}

/// What a history says, sorted by what it is about.
#[derive(Default)]
struct Facts<'a> {
    submits: Vec<(&'a Operation, &'a String, &'a BTreeSet<String>, Option<&'a String>)>,
    accepted: BTreeSet<&'a String>,
    rejected: BTreeSet<&'a String>,
    /// Every master there is.
    masters: BTreeSet<String>,
    starts: BTreeMap<(&'a String, &'a String), usize>,
    /// By jid. An execution without an end in the history never ends.
    executions: BTreeMap<&'a String, Vec<Execution>>,
    /// Jid, then master.
    jobs: BTreeMap<&'a String, BTreeMap<&'a String, &'a JobSeen>>,
    keys: BTreeMap<&'a String, &'a BTreeMap<String, String>>,
    digests: BTreeMap<&'a String, &'a String>,
    faults: usize,
    /// Machines on whose disks a bit flipped.
    rotten: BTreeSet<&'a str>,
    leaders: BTreeSet<&'a String>,
}

impl<'a> Facts<'a> {
    fn of(history: &'a [Operation]) -> Self {
        let mut facts = Self::default();
        for operation in history {
            let process = &operation.process;
            match &operation.op {
                Op::Accept { minion } if operation.ok => drop(facts.accepted.insert(minion)),
                // A key is rejected once and for all here, some of them after they were accepted.
                Op::Reject { minion } if operation.ok => {
                    facts.accepted.remove(minion);
                    facts.rejected.insert(minion);
                }
                Op::Begin { masters } => facts.masters.clone_from(masters),
                Op::Accept { .. }
                | Op::Reject { .. }
                | Op::Phase { .. }
                | Op::Rejoin { .. }
                | Op::Mine { .. } => {}
                Op::Push { .. } => {}
                Op::Submit { request, minions, jid } => {
                    facts.submits.push((operation, request, minions, jid.as_ref()));
                }
                Op::Start { jid } => {
                    *facts.starts.entry((process, jid)).or_default() += 1;
                    let execution = Execution {
                        minion: process.clone(),
                        start: operation.begun_ns,
                        end: u64::MAX,
                    };
                    facts.executions.entry(jid).or_default().push(execution);
                }
                Op::End { jid } => {
                    let executions = facts.executions.entry(jid).or_default();
                    if let Some(execution) =
                        executions.iter_mut().rfind(|execution| execution.minion == *process)
                    {
                        execution.end = operation.begun_ns;
                    }
                }
                Op::Fault { fault } => {
                    facts.faults += 1;
                    facts.rotten.extend(fault.strip_prefix("rot "));
                }
                Op::Lead { master } => drop(facts.leaders.insert(master)),
                Op::ReadJob { jid, job } => {
                    drop(facts.jobs.entry(jid).or_default().insert(process, job))
                }
                Op::ReadKeys { keys } => drop(facts.keys.insert(process, keys)),
                Op::ReadDigest { digest } => drop(facts.digests.insert(process, digest)),
            }
        }

        facts
    }
}

/// Everything that a history broke, in a fixed order; empty if it kept every promise and showed
/// something.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let facts = Facts::of(history);
    let mut found = BTreeSet::new();
    check_worth(&facts, &mut found);
    check_submits(&facts, &mut found);
    check_order(history, &mut found);
    check_starts(&facts, &mut found);
    check_batches(&facts, &mut found);
    check_outcomes(&facts, &mut found);
    check_keys(&facts, &mut found);
    check_agreement(&facts, &mut found);
    found.into_iter().collect()
}

fn check_worth(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let acknowledged = facts.submits.iter().filter(|(operation, ..)| operation.ok).count();
    if acknowledged * 100 < facts.submits.len() * ACKNOWLEDGED_PERCENT_MIN || acknowledged == 0 {
        let cause =
            format!("{acknowledged} of {} submissions were acknowledged", facts.submits.len());
        found.insert(Violation::Empty(cause));
    }
    if facts.faults == 0 {
        found.insert(Violation::Empty("no fault was made".into()));
    }
    if facts.leaders.is_empty() {
        found.insert(Violation::Empty("no master ever led".into()));
    }

    for (what, read) in [("keys", facts.keys.len()), ("digest", facts.digests.len())] {
        let masters = facts.masters.len();
        if read != masters || masters == 0 {
            found.insert(Violation::Empty(format!(
                "the {what} of {read} of {masters} masters were read"
            )));
        }
    }
}

fn check_submits(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut by_request: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for (jid, masters) in &facts.jobs {
        for job in masters.values() {
            by_request.entry(&job.request).or_default().insert((*jid).clone());
        }
    }

    for (operation, request, minions, jid) in &facts.submits {
        let mut jids = by_request.get(request).cloned().unwrap_or_default();
        if let (false, true, Some(jid)) = (operation.ok, operation.ended_ns != NEVER, jids.first())
        {
            found.insert(Violation::RefusedRan { request: (*request).clone(), jid: jid.clone() });
        }

        if operation.ok {
            jids.extend(jid.cloned());
            for master in &facts.masters {
                let held = jid.and_then(|jid| facts.jobs.get(jid));
                let master = master.clone();
                let held = held.and_then(|masters| masters.get(&master));
                match held {
                    None => {
                        found.insert(Violation::Lost {
                            what: format!("the job {jid:?} of {request}"),
                            master,
                        });
                    }
                    Some(job) if job.expected != **minions => {
                        let what = format!(
                            "the targets {minions:?} of {jid:?}, which has {:?},",
                            job.expected
                        );
                        found.insert(Violation::Lost { what, master });
                    }
                    Some(_) => {}
                }
            }
        }

        if jids.len() > 1 {
            found.insert(Violation::RequestTwice { request: (*request).clone(), jids });
        }
    }
}

/// Of two acknowledged writes, the one that began after the other had ended has the higher
/// revision.
fn check_order(history: &[Operation], found: &mut BTreeSet<Violation>) {
    let write = |operation: &&Operation| {
        operation.ok
            && operation.revision > 0
            && matches!(operation.op, Op::Submit { .. } | Op::Accept { .. })
    };
    let mut by_begin: Vec<&Operation> = history.iter().filter(write).collect();
    let mut by_end = by_begin.clone();
    by_begin.sort_by_key(|operation| operation.begun_ns);
    by_end.sort_by_key(|operation| operation.ended_ns);

    let name =
        |operation: &Operation| format!("{:?} at revision {}", operation.op, operation.revision);
    let mut ended: _ = by_end.into_iter().peekable();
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
            found.insert(Violation::OutOfOrder { earlier: name(earlier), later: name(later) });
        }
    }
}

fn check_starts(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for ((minion, jid), times) in &facts.starts {
        let minion = (*minion).clone();
        let jid = (*jid).clone();
        if *times > 1 {
            found.insert(Violation::StartedTwice { minion: minion.clone(), jid: jid.clone() });
        }
        if !facts.jobs.contains_key(&jid) {
            found.insert(Violation::StartedUnknown { minion, jid });
        }
    }
}

fn check_batches(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for (jid, executions) in &facts.executions {
        let size =
            facts.jobs.get(jid).and_then(|masters| masters.values().find_map(|job| job.batch_size));
        if let Some(size) = size
            && let Err(overlap) = overlap::check(jid, size, executions)
        {
            found.insert(Violation::Overlap(overlap));
        }
    }
}

fn check_outcomes(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for (jid, masters) in &facts.jobs {
        for job in masters.values() {
            let mut wrong = |minion: &String, cause: String| {
                found.insert(Violation::Outcome {
                    jid: (*jid).clone(),
                    minion: minion.clone(),
                    cause,
                });
            };

            let waits = |(minion, state): (&String, &String)| {
                state == "waiting" && facts.rotten.contains(minion.as_str())
            };

            // A batch pauses when it loses a minion that may be running, and no simulated operator
            // resumes it.
            let pauses = |(minion, state): (&String, &String)| {
                let was_lost = state == "unreachable" || job.returns.contains_key(minion);
                job.paused && was_lost && facts.rotten.contains(minion.as_str())
            };
            let waits_for_rotten =
                job.progress.iter().any(waits) || job.progress.iter().any(pauses);

            for minion in job.expected.symmetric_difference(&job.progress.keys().cloned().collect())
            {
                wrong(
                    minion,
                    "it is targeted and has no state, or has one and is not targeted".into(),
                );
            }

            for minion in job.returns.keys().filter(|minion| !job.expected.contains(*minion)) {
                wrong(minion, "it returned and is not targeted".into());
            }

            for (minion, state) in &job.progress {
                let returned = job.returns.contains_key(minion);
                let started = facts.starts.contains_key(&(minion, *jid));
                match state.as_str() {
                    "returned" | "failed" if !returned => {
                        wrong(minion, format!("it is {state} without a return"))
                    }
                    "returned" if !started && !job.pure => {
                        wrong(minion, "it returned and never started".into())
                    }
                    "interrupted" if !returned => {
                        wrong(minion, "it is interrupted without a return".into())
                    }
                    "returned" | "failed" | "interrupted" => {}
                    // A minion that started it had accepted it, and its answer replaces whatever
                    // the truth thought meanwhile.
                    "expired" if job.may_expire && !started && !returned => {}
                    // A minion that lost its journal is a new incarnation: masters do not ask it
                    // for what the old one owed.
                    "unreachable" if facts.rotten.contains(minion.as_str()) => {}
                    // It also takes no job from before the first keepalive that told it the time:
                    // such a job waits until its time to live is over.
                    "waiting" if facts.rotten.contains(minion.as_str()) => {}
                    // Its place in a batch is taken as long.
                    "held" if waits_for_rotten => {}
                    other => wrong(minion, format!("at the end it is {other}")),
                }
            }

            if !job.done && !waits_for_rotten {
                wrong(&"all".into(), "the job is not done".into());
            }

            // An outcome that rotted on its way is told as interrupted, and may have been recorded
            // before.
            let is_rotten =
                job.expected.iter().any(|minion| facts.rotten.contains(minion.as_str()));
            if job.conflicts > 0 && !job.pure && !is_rotten {
                wrong(
                    &"some".into(),
                    format!("{} answers contradict the recorded ones", job.conflicts),
                );
            }
        }
    }
}

fn check_keys(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    for (master, keys) in &facts.keys {
        let wanted = [
            (&facts.accepted, "accepted", "acceptance"),
            (&facts.rejected, "rejected", "rejection"),
        ];

        for (minions, wanted, word) in wanted {
            for minion in minions {
                if keys.get(*minion).is_none_or(|state| state != wanted) {
                    let what = format!("the {word} of {minion}");
                    found.insert(Violation::Lost { what, master: (*master).clone() });
                }
            }
        }
    }
}

fn check_agreement(facts: &Facts<'_>, found: &mut BTreeSet<Violation>) {
    let mut compare = |what: String, values: BTreeSet<String>, masters: String| {
        if values.len() > 1 {
            found.insert(Violation::Differs { what, masters });
        }
    };

    for (jid, masters) in &facts.jobs {
        let missing = facts.masters.len().saturating_sub(masters.len());
        let mut values: BTreeSet<String> = masters.values().map(|job| format!("{job:?}")).collect();
        if missing > 0 {
            values.insert(format!("missing on {missing}"));
        }
        compare(format!("the job {jid}"), values, format!("{masters:?}"));
    }

    compare(
        "keys".into(),
        facts.keys.values().map(|keys| format!("{keys:?}")).collect(),
        format!("{:?}", facts.keys),
    );
    let digests = facts.digests.values().map(|digest| (*digest).clone()).collect();
    compare("their rows".into(), digests, format!("{:?}", facts.digests));
}

#[cfg(test)]
mod tests;
