//! Checks the history of a run on real processes against Saltern's promises. The checkers are pure
//! functions, so a saved history can be checked again.
//!
//! - `keys` (P1): decisions on a key and consistent reads of it are linearizable.
//! - `revocation` (P1, P10): masters with a majority admit exactly the accepted minions.
//! - `registers` (P1, P8): writes and consistent reads of each register are linearizable.
//! - `reads` (P1, P6, P8): a relaxed read is not older than its requested revision, its session or
//!   the freshness limit allows, and never too new.
//! - `sets` (P1, P8): no enrolment is lost, and none exists on only one master.
//! - `jobs` (P2): an acknowledged job is in every later consistent read and on every master. A
//!   refused job ran nowhere.
//! - `append` (P2, P8): appends to several lists and reads of them are strictly serializable.
//! - `events` (P2, P8): streams deliver each job once, in log order, and report every gap.
//! - `starts` (P3): no minion started a job twice, or started one that no client submitted.
//! - `returns` (P4, P5): a return never changes once seen, and every targeted minion has one status
//!   that fits what happened.
//! - `mine` (P6): no read is older than an acknowledged value, or goes back within a session.
//! - `reachability` (P7): at the end every minion is attached to a master.
//! - `availability` (P7): measures, without a verdict, how long writes failed and how long minions
//!   had no master.
//! - `revisions` (P8): revisions increase with real time.
//! - `corrupt` (P9): no master runs on a log or a durable mark that differs from what was written.
//! - `pushes` (P12): an acknowledged revision of files is complete wherever it is served, and is on
//!   every master at the end.
//! - `reactions` (P14): every event triggered each of its rules exactly once.
//! - `schedules` (P14): every occurrence of a schedule ran once, or is recorded as skipped.
//! - `batches` (P17): no batched job ran on more minions at once than its size allows.
//! - `features`: every feature of the soak test kept working, and none gave a wrong result.
//! - `usage`: memory, descriptors, threads and disk use levelled off during the soak test.
//! - `run`: every fault took effect, enough operations of every kind succeeded, and every process
//!   that died came up again.
//!
//! [`linearizability`] searches for a valid order of operations. The final reads, which fetch each
//! master's data at the end of the run, take part in these checks and must also agree with each
//! other.
//!
//! An outcome that stayed unknown gives [`Violation::Unresolved`], and a run that exercised too
//! little gives [`Violation::Empty`]. Neither counts as a pass.

mod append;
pub mod availability;
#[cfg(test)]
mod availability_tests;
mod batches;
mod corrupt;
#[cfg(test)]
mod differential;
mod events;
pub mod features;
mod jobs;
mod keys;
pub mod linearizability;
#[cfg(test)]
mod lists_tests;
mod mine;
#[cfg(test)]
mod mix_tests;
mod pushes;
mod reachability;
mod reactions;
mod reads;
mod registers;
mod returns;
mod revisions;
mod revocation;
mod run;
mod schedules;
pub mod sets;
mod starts;
#[cfg(test)]
mod tests;
pub mod usage;

pub use reactions::ledger_of;
pub use reads::FRESH_WITHIN;
pub use run::{has_enough_successes, phases};
pub use schedules::occurrences_of;

use jobs::JobIndex;
use linearizability::{Action, Call};
use revisions::KnownRevisions;
use saltern_history::occurrences;
use saltern_history::overlap::Overlap;
use saltern_history::reactions::Breach;
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A problem that a checker found in a history. The fields locate the operations involved.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged write is missing.
    Lost {
        /// A description of the acknowledged write.
        what: String,
        /// The read or the master from which the write is missing.
        at: String,
    },
    /// One submission created more than one job.
    SubmittedTwice {
        /// The unique name of the submission.
        token: String,
        /// The ids of the jobs that the submission created.
        jids: BTreeSet<String>,
    },
    /// A submission was refused, but it created a job or a minion started it.
    RefusedRan {
        /// The unique name of the submission.
        token: String,
        /// The job, minion or master where the submission took effect.
        at: String,
    },
    /// A minion started a job more than once.
    StartedTwice {
        /// The unique name of the submission that created the job.
        token: String,
        /// The id of the minion.
        minion: String,
        /// The number of times that the minion started the job.
        times: u64,
    },
    /// A minion started a job that no client submitted for that minion.
    StartedUnasked {
        /// The submission name that the job left on the minion's disk.
        token: String,
        /// The id of the minion.
        minion: String,
    },
    /// A batched job ran on more minions at once than its batch size allows.
    Overlap(Overlap),
    /// A reaction was lost or doubled, or no event caused it.
    Reaction(Breach),
    /// An occurrence of a schedule was lost or doubled, or ran when it should not have.
    Occurrence(occurrences::Breach),
    /// A job shows a wrong return or status for one of its targeted minions.
    Outcome {
        /// The id of the job.
        jid: String,
        /// The id of the targeted minion.
        minion: String,
        /// A description of the read that showed the problem.
        at: String,
        /// A description of what is wrong with the return or status.
        cause: String,
    },
    /// A read showed a state of a minion's key that the operators' decisions on that key (accept,
    /// reject, delete) do not allow.
    Key {
        /// The id of the minion that owns the key.
        minion: String,
        /// A description of the read that showed the problem.
        at: String,
        /// A description of the state that was read and of the states that were allowed.
        cause: String,
    },
    /// A mine value went back to an older one, or is a value that no client sent.
    Mine {
        /// The id of the minion that owns the mine value.
        minion: String,
        /// A description of the read that showed the problem.
        at: String,
        /// A description of the value that was read and of the values that were allowed.
        cause: String,
    },
    /// A read returned a value that the register cannot have had at that point.
    Register {
        /// The name of the register.
        register: String,
        /// A description of the read that showed the problem.
        at: String,
        /// A description of the value that was read and of the values that were allowed.
        cause: String,
    },
    /// A minion has no master at the end of the run, although all faults have been healed.
    Disconnected {
        /// The id of the minion.
        minion: String,
        /// The time at which the minion lost its master, in milliseconds since the start of the
        /// run.
        since_ms: u64,
    },
    /// A master admitted or refused a minion contrary to the decisions on the minion's key.
    Authenticated {
        /// The id of the minion.
        minion: String,
        /// A description of the master and the time of the authentication.
        at: String,
        /// A description of the wrong admission or refusal.
        cause: String,
    },
    /// In one round of the list-append test, the appends and the reads are not strictly
    /// serializable.
    Lists {
        /// The number of the round.
        round: u64,
        /// The anomaly's name in the literature (such as `G0`), or `torn` for an append that
        /// reached only some of its lists.
        anomaly: String,
        /// A description of the operations that show the anomaly.
        cause: String,
    },
    /// An event stream delivered a job twice, out of order or with a wrong Raft log index, or
    /// silently omitted it.
    Event {
        /// The id of the job.
        jid: String,
        /// A description of the stream.
        at: String,
        /// A description of what is wrong with the event.
        cause: String,
    },
    /// Two masters hold different data at the end of the run.
    Differs {
        /// A description of the data that differs.
        what: String,
        /// The value that each master holds, formatted for display.
        masters: String,
    },
    /// An operation began after another one was acknowledged, but precedes it in the log.
    OutOfOrder {
        /// A description of the operation that was acknowledged first, with its revision.
        earlier: String,
        /// A description of the operation that began later, with its revision.
        later: String,
    },
    /// A master kept running on corrupt data.
    RanCorrupt {
        /// The name of the master.
        master: String,
        /// A description of the damage to the master's data, and of what was found in it.
        cause: String,
    },
    /// A process did not come up after a restart.
    NotUp {
        /// The name of the master or minion.
        member: String,
        /// The output of the process.
        cause: String,
    },
    /// Saltern reported that a feature had worked, but the result was wrong.
    WrongResult {
        /// The name of the feature.
        feature: String,
        /// A description of the result.
        cause: String,
    },
    /// A process kept using more of a resource.
    Growth(usage::Trend),
    /// The outcome of the described write or check could not be determined.
    Unresolved(String),
    /// The run exercised too little to prove anything, for the given reason.
    Empty(String),
}

impl fmt::Display for Violation {
    /// Describes the violation in one line. `at` names the master or read that showed it, and
    /// `token` is the unique label of a job submission.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { what, at } => write!(f, "{what} was acknowledged and is missing at {at}"),
            Self::SubmittedTwice { token, jids } => {
                write!(f, "the submission {token} has the jobs {jids:?}")
            }
            Self::RefusedRan { token, at } => {
                write!(f, "the submission {token} was refused and was seen at {at}")
            }
            Self::StartedTwice { token, minion, times } => {
                write!(f, "{minion} started {token} {times} times")
            }
            Self::StartedUnasked { token, minion } => {
                write!(f, "{minion} started {token}, which was not meant for it")
            }
            Self::Overlap(overlap) => write!(f, "{overlap}"),
            Self::Reaction(breach) => write!(f, "{breach}"),
            Self::Occurrence(breach) => write!(f, "{breach}"),
            Self::Outcome { jid, minion, at, cause } => {
                write!(f, "{minion} in {jid} at {at}: {cause}")
            }
            Self::Key { minion, at, cause } => write!(f, "the key of {minion} at {at}: {cause}"),
            Self::Mine { minion, at, cause } => write!(f, "the mine of {minion} at {at}: {cause}"),
            Self::Register { register, at, cause } => {
                write!(f, "the register {register} at {at}: {cause}")
            }

            // The minion is not attached to any master, although all faults are over.
            Self::Disconnected { minion, since_ms } => {
                write!(
                    f,
                    "{minion} works through no master since {since_ms} ms, \
                     and everything has healed"
                )
            }
            Self::Authenticated { minion, at, cause } => write!(f, "{minion} at {at} {cause}"),
            Self::Lists { round, anomaly, cause } => {
                write!(f, "the lists of round {round} show {anomaly}: {cause}")
            }
            Self::Event { jid, at, cause } => write!(f, "the job {jid} in {at}: {cause}"),
            Self::Differs { what, masters } => {
                write!(f, "the masters disagree about {what}: {masters}")
            }
            Self::OutOfOrder { earlier, later } => {
                write!(f, "{later} began after {earlier} was acknowledged")
            }
            Self::RanCorrupt { master, cause } => {
                write!(f, "{master} went on running on corrupt data: {cause}")
            }
            Self::NotUp { member, cause } => write!(f, "{member} did not come up: {cause}"),
            Self::WrongResult { feature, cause } => write!(f, "the feature {feature}: {cause}"),
            Self::Growth(trend) => write!(f, "usage does not level off: {trend}"),
            Self::Unresolved(what) => write!(f, "the outcome of {what} stayed unknown"),
            Self::Empty(cause) => write!(f, "the run shows too little: {cause}"),
        }
    }
}

impl Violation {
    /// Returns the names (of minions, jobs, registers and so on) by which the operations involved
    /// in this violation can be found in the history.
    pub fn subjects(&self) -> Vec<&str> {
        match self {
            Self::SubmittedTwice { token, jids } => {
                jids.iter().map(String::as_str).chain([token.as_str()]).collect()
            }
            Self::RefusedRan { token, .. } => vec![token],
            Self::StartedTwice { token, minion, .. } | Self::StartedUnasked { token, minion } => {
                vec![token, minion]
            }
            Self::Overlap(overlap) => vec![&overlap.job],
            Self::Reaction(breach) => vec![&breach.reaction().event],
            Self::Occurrence(breach) => vec![&breach.occurrence.schedule],
            Self::Outcome { jid, minion, .. } => vec![jid, minion],
            Self::Key { minion, .. }
            | Self::Mine { minion, .. }
            | Self::Disconnected { minion, .. }
            | Self::Authenticated { minion, .. } => vec![minion],
            Self::Register { register, .. } => vec![register],
            Self::Event { jid, .. } => vec![jid],
            Self::RanCorrupt { master: member, .. } | Self::NotUp { member, .. } => vec![member],
            // These describe their subject in free text: pick the names out of it.
            Self::Lost { what, .. } | Self::Differs { what, .. } | Self::Unresolved(what) => {
                names_in(what)
            }
            Self::OutOfOrder { earlier, later } => {
                names_in(earlier).into_iter().chain(names_in(later)).collect()
            }
            Self::Lists { cause, .. } => names_in(cause),
            Self::WrongResult { feature, .. } => vec![feature],
            Self::Growth(_) | Self::Empty(_) => Vec::new(),
        }
    }
}

/// Returns the words of `text` that may be names. Such a word contains a digit and is longer than
/// three bytes, which excludes most counts.
fn names_in(text: &str) -> Vec<&str> {
    let is_separator = |c: char| c.is_whitespace() || "\"(),:;[]{}".contains(c);
    let is_name = |word: &&str| word.len() > 3 && word.contains(|c: char| c.is_ascii_digit());
    text.split(is_separator).filter(is_name).collect()
}

/// The overall result of checking a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// No promise was broken, and the run exercised enough to show that.
    Pass,
    /// At least one promise was broken.
    Fail,
    /// No promise is known to be broken, but some outcome stayed unknown or the run exercised too
    /// little.
    Unknown,
}

impl Verdict {
    /// Returns the verdict for a run with the given violations.
    pub fn of(violations: &[Violation]) -> Self {
        let is_inconclusive = |violation: &Violation| {
            matches!(violation, Violation::Unresolved(_) | Violation::Empty(_))
        };
        match violations {
            [] => Self::Pass,
            some if some.iter().all(is_inconclusive) => Self::Unknown,
            _ => Self::Fail,
        }
    }
}

/// A history, together with the indexes that several checkers need.
struct IndexedHistory<'a> {
    operations: &'a [Operation],
    /// The masters whose data was read at the end of the run.
    masters: BTreeSet<&'a str>,
    /// The end times (in nanoseconds) of the faults that hit each minion or its jobs, by minion id.
    fault_ends: BTreeMap<&'a str, Vec<u64>>,
    /// The highest Raft log index that any client had seen at each point in time.
    known_revisions: KnownRevisions,
}

impl<'a> IndexedHistory<'a> {
    fn of(operations: &'a [Operation]) -> Self {
        let known_revisions = KnownRevisions::of(operations);
        let mut history = Self {
            operations,
            masters: BTreeSet::new(),
            fault_ends: BTreeMap::new(),
            known_revisions,
        };
        for operation in operations {
            if let Op::FinalKeys { .. } = &operation.op {
                history.masters.insert(&operation.process);
            } else if let Op::Strike { victims, .. } = &operation.op {
                for victim in victims {
                    history
                        .fault_ends
                        .entry(victim)
                        .or_default()
                        .push(operation.ended().unwrap_or(u64::MAX));
                }
            }
        }

        history
    }

    /// Returns whether a fault that hit `minion` or one of its jobs ended at or after `since` (in
    /// nanoseconds).
    fn had_fault_after(&self, minion: &str, since: u64) -> bool {
        self.fault_ends.get(minion).is_some_and(|ends| ends.iter().any(|end| *end >= since))
    }

    /// Converts `operation` into a call for the linearizability checker, with its time span and the
    /// bounds on the Raft log index at which it took effect. `action` is the read or write that it
    /// stands for.
    fn to_call<V>(&self, operation: &Operation, action: Action<V>) -> Call<V> {
        let revision_max =
            if operation.ok && operation.revision > 0 { operation.revision } else { u64::MAX };
        let begun_ns = operation.begun_ns;
        let ended_ns = operation.ended();
        Call {
            action,
            begun_ns,
            ended_ns,
            revision_floor: self.known_revisions.before(begun_ns),
            revision_max,
        }
    }
}

/// Describes a read for a violation message: the client and the time, or the master for a final
/// read.
pub(crate) fn describe_read(operation: &Operation) -> String {
    if operation.op.is_client_request() {
        format!("a read of {} at {} ms", operation.process, operation.begun_ns / 1_000_000)
    } else {
        format!("{}, at the end", operation.process)
    }
}

/// Adds a violation unless all masters hold the same value. `held` maps each master to its value,
/// and `what` describes the data.
fn check_masters_agree<V: fmt::Debug + PartialEq>(
    what: &str,
    held: &BTreeMap<&str, V>,
    violations: &mut BTreeSet<Violation>,
) {
    let mut values = held.values();
    let first = values.next();
    if values.any(|value| Some(value) != first) {
        violations
            .insert(Violation::Differs { what: what.to_owned(), masters: format!("{held:?}") });
    }
}

/// Runs all checkers on a history and returns the violations, sorted.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let history = IndexedHistory::of(operations);
    let mut violations = BTreeSet::new();
    keys::check(&history, &mut violations);
    revocation::check(&history, &mut violations);
    registers::check(&history, &mut violations);
    reads::check(&history, &mut violations);
    sets::check(&history, &mut violations);
    let jobs = JobIndex::of(&history);
    jobs::check(&jobs, &mut violations);
    returns::check(&jobs, &mut violations);
    reachability::check(&jobs.reach, &mut violations);
    starts::check(&history, &mut violations);
    batches::check(&history, &mut violations);
    append::check(&history, &mut violations);
    events::check(&history, &mut violations);
    pushes::check(&history, &mut violations);
    reactions::check(&history, &mut violations);
    schedules::check(&history, &mut violations);
    mine::check(&history, &mut violations);
    revisions::check(&history, &mut violations);
    corrupt::check(&history, &mut violations);
    features::check(operations, &mut violations);
    usage::check(operations, &mut violations);
    run::check(&history, &mut violations);
    violations.into_iter().collect()
}
