//! The operations of the simulation, in the one form of [`saltern_history`]. Times are simulated
//! nanoseconds since the beginning. Nothing in a line depends on the machine that ran the
//! simulation: the same seed gives the same bytes.

pub use saltern_history::{NEVER, nanos, read, to_bytes, write};

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One line of a simulation.
pub type Operation = saltern_history::Operation<Op>;

/// The history of a simulation.
pub type History = saltern_history::History<Op>;

/// What an operation did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Op {
    /// The run began, with these masters.
    Begin {
        /// All masters.
        #[serde(rename = "v")]
        masters: BTreeSet<String>,
    },
    /// An operator rejected a minion's key.
    Reject {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
    },
    /// A master came back under a fresh id, because its disk was damaged.
    Rejoin {
        /// Which.
        #[serde(rename = "k")]
        master: String,
    },
    /// A minion's function reported that its mine value is committed.
    Mine {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
        /// The value.
        #[serde(rename = "v")]
        value: u64,
    },
    /// A master answered a push.
    Push {
        /// Which push.
        #[serde(rename = "k")]
        number: u64,
        /// Why it was not acknowledged.
        #[serde(rename = "r")]
        failure: Option<String>,
    },
    /// An operator accepted a minion's key.
    Accept {
        /// The minion.
        #[serde(rename = "k")]
        minion: String,
    },
    /// An operator submitted a job, with as many attempts as it took.
    Submit {
        /// The request id, the same for every attempt.
        #[serde(rename = "k")]
        request: String,
        /// The targeted minions.
        #[serde(rename = "v")]
        minions: BTreeSet<String>,
        /// The job's name, if an attempt was answered.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A minion started a function that changes things.
    Start {
        /// The job.
        #[serde(rename = "k")]
        jid: String,
    },
    /// A function that a minion had started finished, or died with the minion.
    End {
        /// The job.
        #[serde(rename = "k")]
        jid: String,
    },
    /// A fault was made or mended.
    Fault {
        /// Which.
        #[serde(rename = "k")]
        fault: String,
    },
    /// A master began to lead; `ver` is the term.
    Lead {
        /// Who.
        #[serde(rename = "k")]
        master: String,
    },
    /// A phase of the run began.
    Phase {
        /// Which.
        #[serde(rename = "k")]
        phase: String,
    },
    /// At the end: one job as one master holds it.
    ReadJob {
        /// The job.
        #[serde(rename = "k")]
        jid: String,
        /// What the master holds of it.
        #[serde(rename = "r")]
        job: JobSeen,
    },
    /// At the end: the keys as one master holds them, minion to state.
    ReadKeys {
        /// What the master holds.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// At the end: a digest over every row that one master holds.
    ReadDigest {
        /// In hexadecimal digits.
        #[serde(rename = "r")]
        digest: String,
    },
}

/// A job, as one master holds it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSeen {
    /// The request that opened it: the simulated operators write it into the job as its user.
    pub request: String,
    /// Whether it is of the kind that minions may run again after a crash, or that the agent
    /// carries out itself: neither is counted when it starts.
    pub pure: bool,
    /// Whether its time to be accepted may have ended within the run.
    pub may_expire: bool,
    /// How many minions may run it at one time, if it is batched.
    pub batch_size: Option<u64>,
    /// Whether it is a batch that is paused.
    pub paused: bool,
    /// Who has to answer.
    pub expected: BTreeSet<String>,
    /// Where each of them stands.
    pub progress: BTreeMap<String, String>,
    /// The recorded answers, each with how it ended and what it was.
    pub returns: BTreeMap<String, String>,
    /// Answers that contradict a recorded one.
    pub conflicts: usize,
    /// Whether the truth calls it done.
    pub done: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_line_reads_as_outsiders_expect_it_and_comes_back() {
        let history = History::default();
        history.push(Operation {
            process: "operator-1".into(),
            op: Op::Submit {
                request: "ab".into(),
                minions: BTreeSet::from(["a".into()]),
                jid: None,
            },
            ok: false,
            revision: 0,
            begun_ns: 5,
            ended_ns: NEVER,
        });

        history.note("nemesis", Op::Fault { fault: "crash m1".into() }, 0, Duration::from_nanos(7));
        let bytes = to_bytes(&history.operations());
        let text = String::from_utf8(bytes).expect("text");
        assert_eq!(
            text,
            "{\"p\":\"operator-1\",\"f\":\"submit\",\"k\":\"ab\",\"v\":[\"a\"],\"r\":null,\"ok\":\
             false,\"ver\":0,\"t0\":5,\"t1\":-1}\n{\"p\":\"nemesis\",\"f\":\"fault\",\"k\":\"\
             crash m1\",\"ok\":true,\"ver\":0,\"t0\":7,\"t1\":7}\n"
        );

        assert_eq!(read::<Op>(&text).expect("reads"), history.operations());
    }
}
