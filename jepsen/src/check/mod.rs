//! Judges a history of real processes. Pure: a saved history can be judged again.
//!
//! | promise | file | what is looked for |
//! |---|---|---|
//! | P1 | `keys` | decisions on a key, consistent reads of it, and every master at the end fit one order |
//! | P1, P10 | `revocation` | masters with a majority let in exactly the accepted minions |
//! | P1, P8 | `registers` | writes, consistent reads and every master at the end fit one order, register by register |
//! | P1, P6, P8 | `reads` | relaxed reads: not older than what was handed in, than the session, than fresh may be; never too new |
//! | P1, P8 | `sets` | enrolments: no prefix, middle or end is lost, and nothing on one master only |
//! | P2 | `jobs` | an acknowledged job is at every later consistent read and on every master; a refused one ran nowhere |
//! | P2, P8 | `append` | commands over several lists and reads of them fit one order that agrees with real time |
//! | P2, P8 | `events` | streams tell each job once, in the order of the log, with no gap that is not told |
//! | P3 | `starts` | no minion's disk shows more than one start of a job, or a start of one that no client asked for |
//! | P4, P5 | `returns` | what was shown once stays; every targeted minion is in one state that fits what happened |
//! | P6 | `mine` | nothing older than what was acknowledged, and no step back within a session |
//! | P7 | `reach` | at the end every minion works through a master |
//! | P7 | `availability` | no verdict: how long nothing could be written, and how long minions had no master |
//! | P8 | `revisions` | revisions rise with real time |
//! | P9 | `corrupt` | no master runs on a log or a durable mark that is not what was written |
//! | P12 | `pushes` | an acknowledged revision of files is whole wherever it is served, and on every master at the end |
//! | P17 | `batches` | no batched job ran on more minions at one time than its size allows |
//! | | `run` | every fault was seen, enough of every kind was carried out, every process that died came up again |
//!
//! Orders are searched for by [`linear`]; everything that masters hold at the end is compared
//! between them.
//!
//! An outcome that stayed unknown is [`Violation::Unresolved`], and a run that showed nothing is
//! [`Violation::Empty`]; neither is a pass.

mod append;
pub mod availability;
#[cfg(test)]
mod availability_tests;
mod batches;
mod corrupt;
#[cfg(test)]
mod differential;
mod events;
mod jobs;
mod keys;
pub mod linear;
#[cfg(test)]
mod lists_tests;
mod mine;
#[cfg(test)]
mod mix_tests;
mod pushes;
mod reach;
mod reads;
mod registers;
mod returns;
mod revisions;
mod revocation;
mod run;
pub mod sets;
mod starts;
#[cfg(test)]
mod tests;

pub use reads::FRESH_WITHIN;
pub use run::{phases, shows_enough};

use jobs::Jobs;
use linear::{Action, Call};
use revisions::Known;
use saltern_history::overlap::Overlap;
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What a history broke. Every variant names where to look.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// Something acknowledged is missing.
    Lost {
        /// What was acknowledged.
        what: String,
        /// Where it is missing.
        at: String,
    },
    /// One submission has more than one job.
    SubmittedTwice {
        /// The submission.
        token: String,
        /// Its jobs.
        jids: BTreeSet<String>,
    },
    /// A refused submission has a job or was started.
    RefusedRan {
        /// The submission.
        token: String,
        /// Where it was seen.
        at: String,
    },
    /// A minion started a job more than once.
    StartedTwice {
        /// The submission.
        token: String,
        /// The minion.
        minion: String,
        /// How often.
        times: u64,
    },
    /// A minion started a job that no client submitted for it.
    StartedUnasked {
        /// The submission.
        token: String,
        /// The minion.
        minion: String,
    },
    /// A batched job ran on too many minions at one time.
    Overlap(Overlap),
    /// A targeted minion's state is not what it must be.
    Outcome {
        /// The job.
        jid: String,
        /// The minion.
        minion: String,
        /// Where it was read.
        at: String,
        /// What is wrong.
        cause: String,
    },
    /// A key is not as it was decided.
    Key {
        /// The minion.
        minion: String,
        /// Where it was read.
        at: String,
        /// What was read and what was allowed.
        cause: String,
    },
    /// The mine went back, or shows what no client sent.
    Mine {
        /// The minion.
        minion: String,
        /// Where it was read.
        at: String,
        /// What was read and what was allowed.
        cause: String,
    },
    /// A register shows what it cannot stand at.
    Register {
        /// Which.
        register: String,
        /// Where it was read.
        at: String,
        /// What was read and what was allowed.
        cause: String,
    },
    /// A minion works through no master, and nothing keeps it from them any more.
    Adrift {
        /// The minion.
        minion: String,
        /// Since when, in milliseconds of the run.
        since_ms: u64,
    },
    /// A minion was let in, or turned away, against what was decided.
    Authenticated {
        /// The minion.
        minion: String,
        /// Where.
        at: String,
        /// What is wrong.
        cause: String,
    },
    /// Appends to lists and reads of them fit no order.
    Lists {
        /// The round.
        round: u64,
        /// The anomaly's name in the literature, `torn` for half a command.
        anomaly: String,
        /// The operations that show it.
        cause: String,
    },
    /// A stream of events tells what it must not, or leaves something out.
    Event {
        /// The job.
        jid: String,
        /// The stream.
        at: String,
        /// What is wrong.
        cause: String,
    },
    /// Two masters disagree at the end.
    Differs {
        /// About what.
        what: String,
        /// What each of them holds.
        masters: String,
    },
    /// An operation that began after another one was acknowledged stands before it in the log.
    OutOfOrder {
        /// The earlier one and its revision.
        earlier: String,
        /// The later one and its revision.
        later: String,
    },
    /// A master ran on data that is not what was written.
    RanCorrupt {
        /// Which.
        master: String,
        /// What was done to its data, and what was found in it.
        cause: String,
    },
    /// A process did not come up again.
    NotUp {
        /// Which.
        member: String,
        /// What it said.
        cause: String,
    },
    /// The outcome of a write could not be found out.
    Unresolved(String),
    /// The run does not show what it has to.
    Empty(String),
}

impl fmt::Display for Violation {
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
            Self::Outcome { jid, minion, at, cause } => {
                write!(f, "{minion} in {jid} at {at}: {cause}")
            }
            Self::Key { minion, at, cause } => write!(f, "the key of {minion} at {at}: {cause}"),
            Self::Mine { minion, at, cause } => write!(f, "the mine of {minion} at {at}: {cause}"),
            Self::Register { register, at, cause } => {
                write!(f, "the register {register} at {at}: {cause}")
            }
            Self::Adrift { minion, since_ms } => {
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
            Self::Unresolved(what) => write!(f, "the outcome of {what} stayed unknown"),
            Self::Empty(cause) => write!(f, "the run shows too little: {cause}"),
        }
    }
}

impl Violation {
    /// Names that stand in the operations which it is about: a minion, a job, a register.
    pub fn about(&self) -> Vec<&str> {
        match self {
            Self::SubmittedTwice { token, jids } => {
                jids.iter().map(String::as_str).chain([token.as_str()]).collect()
            }
            Self::RefusedRan { token, .. } => vec![token],
            Self::StartedTwice { token, minion, .. } | Self::StartedUnasked { token, minion } => {
                vec![token, minion]
            }
            Self::Overlap(overlap) => vec![&overlap.job],
            Self::Outcome { jid, minion, .. } => vec![jid, minion],
            Self::Key { minion, .. }
            | Self::Mine { minion, .. }
            | Self::Adrift { minion, .. }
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
            Self::Empty(_) => Vec::new(),
        }
    }
}

/// The words of a sentence that may be names: with a digit in them, and longer than a count.
fn names_in(words: &str) -> Vec<&str> {
    let part = |c: char| c.is_whitespace() || "\"(),:;[]{}".contains(c);
    let is_name = |word: &&str| word.len() > 3 && word.contains(|c: char| c.is_ascii_digit());
    words.split(part).filter(is_name).collect()
}

/// The judgement over a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Everything acknowledged is there, and the run showed what it had to.
    Pass,
    /// Something is broken.
    Fail,
    /// Nothing is known to be broken, and not everything is known.
    Unknown,
}

impl Verdict {
    /// The judgement that follows from what was found.
    pub fn of(violations: &[Violation]) -> Self {
        let unknown = |violation: &Violation| {
            matches!(violation, Violation::Unresolved(_) | Violation::Empty(_))
        };
        match violations {
            [] => Self::Pass,
            some if some.iter().all(unknown) => Self::Unknown,
            _ => Self::Fail,
        }
    }
}

/// What a history says, sorted by what it is about.
struct Facts<'a> {
    operations: &'a [Operation],
    /// Masters that were read at the end.
    masters: BTreeSet<&'a str>,
    /// Ends of strikes that hurt a minion or its jobs, by minion.
    hurt: BTreeMap<&'a str, Vec<u64>>,
    /// The newest revision that was known at each moment.
    known: Known,
}

impl<'a> Facts<'a> {
    fn of(operations: &'a [Operation]) -> Self {
        let known = Known::of(operations);
        let mut facts = Self { operations, masters: BTreeSet::new(), hurt: BTreeMap::new(), known };
        for operation in operations {
            if let Op::FinalKeys { .. } = &operation.op {
                facts.masters.insert(&operation.process);
            } else if let Op::Strike { victims, .. } = &operation.op {
                for victim in victims {
                    facts
                        .hurt
                        .entry(victim)
                        .or_default()
                        .push(operation.ended().unwrap_or(u64::MAX));
                }
            }
        }

        facts
    }

    /// Whether `minion` or a job of it was struck at or after `since`.
    fn was_hurt_after(&self, minion: &str, since: u64) -> bool {
        self.hurt.get(minion).is_some_and(|ends| ends.iter().any(|end| *end >= since))
    }

    /// An operation on a register: when it was open, and between which revisions it stands.
    fn call<V>(&self, operation: &Operation, action: Action<V>) -> Call<V> {
        let upto =
            if operation.ok && operation.revision > 0 { operation.revision } else { u64::MAX };
        let begun_ns = operation.begun_ns;
        let ended_ns = operation.ended();
        Call { action, begun_ns, ended_ns, above: self.known.before(begun_ns), upto }
    }
}

/// Where something was seen, for people.
pub(crate) fn place(operation: &Operation) -> String {
    if operation.op.is_of_a_client() {
        format!("a read of {} at {} ms", operation.process, operation.begun_ns / 1_000_000)
    } else {
        format!("{}, at the end", operation.process)
    }
}

/// All masters hold the same.
fn agree<V: fmt::Debug + PartialEq>(
    what: &str,
    held: &BTreeMap<&str, V>,
    found: &mut BTreeSet<Violation>,
) {
    let mut values = held.values();
    let first = values.next();
    if values.any(|value| Some(value) != first) {
        found.insert(Violation::Differs { what: what.to_owned(), masters: format!("{held:?}") });
    }
}

/// Everything that a history breaks, sorted.
pub fn check(operations: &[Operation]) -> Vec<Violation> {
    let facts = Facts::of(operations);
    let mut found = BTreeSet::new();
    keys::check(&facts, &mut found);
    revocation::check(&facts, &mut found);
    registers::check(&facts, &mut found);
    reads::check(&facts, &mut found);
    sets::check(&facts, &mut found);
    let jobs = Jobs::of(&facts);
    jobs::check(&jobs, &mut found);
    returns::check(&jobs, &mut found);
    reach::check(&jobs.reach, &mut found);
    starts::check(&facts, &mut found);
    batches::check(&facts, &mut found);
    append::check(&facts, &mut found);
    events::check(&facts, &mut found);
    pushes::check(&facts, &mut found);
    mine::check(&facts, &mut found);
    revisions::check(&facts, &mut found);
    corrupt::check(&facts, &mut found);
    run::check(&facts, &mut found);
    found.into_iter().collect()
}
