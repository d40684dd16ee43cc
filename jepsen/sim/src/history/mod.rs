//! The operations that a simulation records, in the common format of [`saltern_history`].
//!
//! Times are simulated nanoseconds since the start. No line depends on the host that ran the
//! simulation, so the same seed gives the same bytes.

pub mod machines;
pub mod orchestrations;
pub mod revisions;
pub mod rollouts;

pub use saltern_history::{NEVER, nanos, read, to_bytes, write};

use saltern_history::occurrences::Fact;
use saltern_history::reactions::Reaction;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// One line of a simulation's history.
pub type Operation = saltern_history::Operation<Op>;

/// The history of a simulation.
pub type History = saltern_history::History<Op>;

/// Returns the simulated time since the start of the run. Call it only from a machine's software.
pub fn simulated_now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

/// A fault that waits for a certain state of the reactor, and so may fail to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trap {
    /// The leader is stalled right after an event, until a successor has reacted.
    Event,
    /// The leader is stalled right before it claims an outside call, until a successor has reacted.
    Call,
    /// All masters restart while a paused rule has events to catch up on.
    Backlog,
}

/// The kind and the data of an operation in a simulation's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Op {
    /// The run started with these masters.
    Begin {
        /// The names of all masters.
        #[serde(rename = "v")]
        masters: BTreeSet<String>,
    },
    /// An operator rejected a minion's key.
    Reject {
        /// The minion's id.
        #[serde(rename = "k")]
        minion: String,
    },
    /// A master rejoined under a new id because its disk was damaged.
    Rejoin {
        /// The master's name.
        #[serde(rename = "k")]
        master: String,
    },
    /// A minion's function reported that its mine value is committed.
    Mine {
        /// The minion's id.
        #[serde(rename = "k")]
        minion: String,
        /// The committed mine value.
        #[serde(rename = "v")]
        value: u64,
    },
    /// A master replied to a push of files.
    Push {
        /// The sequence number of the push.
        #[serde(rename = "k")]
        number: u64,
        /// The error, or `None` if the push was acknowledged.
        #[serde(rename = "r")]
        failure: Option<String>,
    },
    /// An operator accepted a minion's key.
    Accept {
        /// The minion's id.
        #[serde(rename = "k")]
        minion: String,
    },
    /// An operator submitted a job. One operation covers all attempts.
    Submit {
        /// The request id, the same for every attempt.
        #[serde(rename = "k")]
        request: String,
        /// The targeted minions.
        #[serde(rename = "v")]
        minions: BTreeSet<String>,
        /// The job id, or `None` if no attempt got a reply.
        #[serde(rename = "r")]
        jid: Option<String>,
    },
    /// A minion started a function that has side effects.
    Start {
        /// The job id.
        #[serde(rename = "k")]
        jid: String,
    },
    /// A function that a minion had started finished, or died with the minion.
    End {
        /// The job id.
        #[serde(rename = "k")]
        jid: String,
    },
    /// A minion or an operator sent an event. The first line has an unknown outcome, and a second
    /// one follows if the event is acknowledged.
    SendEvent {
        /// The unique name of the event.
        #[serde(rename = "k")]
        event: String,
        /// The reactions that the event must cause.
        #[serde(rename = "v")]
        expected: BTreeSet<Reaction>,
    },
    /// A minion started the job of a reaction, or the outside server got its call.
    React {
        /// The rule, the event and the host.
        #[serde(rename = "v")]
        reaction: Reaction,
    },
    /// At the end of the run, a master reported a reaction as interrupted, expired or unknown.
    ReactionCutShort {
        /// The rule, the event and the host.
        #[serde(rename = "v")]
        reaction: Reaction,
        /// The state of the job or call.
        #[serde(rename = "r")]
        state: String,
    },
    /// The events of a rule whose jobs are ordered, read from one master at the end of the run.
    ReadEvents {
        /// The name of the rule.
        #[serde(rename = "k")]
        rule: String,
        /// The names of the events, in the order of the log.
        #[serde(rename = "r")]
        events: Vec<String>,
    },
    /// An expectation or an observation about a schedule.
    Schedule {
        /// The timetable, the start or the skip.
        #[serde(rename = "v")]
        fact: Fact,
    },
    /// An expectation or an observation about an orchestration.
    Orchestration {
        /// The unique name of the orchestration.
        #[serde(rename = "k")]
        name: String,
        /// The steps, a start or a result.
        #[serde(rename = "v")]
        fact: orchestrations::Fact,
    },
    /// An expectation or an observation about a rollout.
    Rollout {
        /// The unique name of the change that is rolled out.
        #[serde(rename = "k")]
        name: String,
        /// The budget, an approval, a start or a result.
        #[serde(rename = "v")]
        fact: rollouts::Fact,
    },
    /// An observation about the revisions of states and pillar.
    Revision {
        /// A revision, a state run, a rollout or a restore.
        #[serde(rename = "v")]
        fact: revisions::Fact,
    },
    /// An observation about a provider's instance, or about an operation on machines.
    Machine {
        /// The id of the instance, or the request id of the operation.
        #[serde(rename = "k")]
        id: String,
        /// The observation.
        #[serde(rename = "v")]
        fact: machines::Fact,
    },
    /// A sender stored an item that has to arrive once. If the operation did not succeed, the item
    /// may or may not have been stored.
    Store {
        /// The kind of item.
        #[serde(rename = "k")]
        stream: Stream,
        /// The unique name of the item.
        #[serde(rename = "v")]
        item: String,
    },
    /// At the end of the run, the receiver held one copy of an item.
    Arrive {
        /// The kind of item.
        #[serde(rename = "k")]
        stream: Stream,
        /// The unique name of the item.
        #[serde(rename = "v")]
        item: String,
    },
    /// A sender reported that it had dropped items for lack of space.
    Dropped {
        /// The kind of item.
        #[serde(rename = "k")]
        stream: Stream,
        /// The number of dropped items.
        #[serde(rename = "v")]
        count: usize,
    },
    /// A master installed a snapshot from the leader.
    InstallSnapshot {
        /// The master's name.
        #[serde(rename = "k")]
        master: String,
    },
    /// A fault was injected or healed.
    Fault {
        /// A description of the fault.
        #[serde(rename = "k")]
        fault: String,
    },
    /// A fault that waits for a certain state of the reactor found that state, and had its effect.
    TrapFired {
        /// The kind of fault.
        #[serde(rename = "k")]
        trap: Trap,
    },
    /// A master became the leader. The line's `ver` field holds the term.
    Lead {
        /// The new leader's name.
        #[serde(rename = "k")]
        master: String,
    },
    /// A phase of the run began.
    Phase {
        /// The name of the phase.
        #[serde(rename = "k")]
        phase: String,
    },
    /// The final state of one job, read from one master at the end of the run.
    ReadJob {
        /// The job id.
        #[serde(rename = "k")]
        jid: String,
        /// The job as that master stores it.
        #[serde(rename = "r")]
        job: ObservedJob,
    },
    /// The final state of all minion keys, read from one master at the end of the run.
    ReadKeys {
        /// The status of each key, by minion id.
        #[serde(rename = "r")]
        keys: BTreeMap<String, String>,
    },
    /// A digest of all rows in one master's replicated tables, read at the end of the run.
    ReadDigest {
        /// The digest, in hexadecimal.
        #[serde(rename = "r")]
        digest: String,
    },
}

/// A kind of item that a sender has to deliver exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stream {
    /// The runs that minions start for their own schedules. Each must become one job.
    Runs,
    /// The results of those runs. Each must become the return of its job.
    Results,
    /// The events of minions' beacons. Each must become one stored event.
    Beacons,
    /// The stored events. Each must become one row in the returner's database.
    Rows,
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Runs => "scheduled runs",
            Self::Results => "scheduled results",
            Self::Beacons => "beacon events",
            Self::Rows => "returner rows",
        })
    }
}

/// A job as one master stores it at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedJob {
    /// The id of the request that submitted the job. Simulated operators store it as the job's
    /// user.
    pub request: String,
    /// Whether the job is exempt from the check that it starts at most once. This holds if its
    /// function has no side effects, so that minions may run it again after a crash, or if the
    /// agent runs it itself. A run of a minion's own schedule is exempt too, because its starts are
    /// counted by due time.
    pub pure: bool,
    /// Whether the job's time to live may have expired during the run.
    pub may_expire: bool,
    /// Whether the job belongs to a rollout or to an operation on machines. Both end their jobs
    /// early when they stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_end_early: bool,
    /// The maximum number of minions that may run the job at once, if it is a batch.
    pub batch_size: Option<u64>,
    /// Whether the job is a paused batch.
    pub paused: bool,
    /// The minions that must return.
    pub expected: BTreeSet<String>,
    /// The job's progress on each expected minion.
    pub progress: BTreeMap<String, String>,
    /// The recorded returns by minion, each as text with its kind of outcome and its value.
    pub returns: BTreeMap<String, String>,
    /// The number of returns that contradict a recorded one.
    pub conflicts: usize,
    /// Whether the master's tables mark the job as done.
    pub done: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_the_common_format_and_round_trip() {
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
