//! What a drill's watchers write down while it runs: everything that it is judged by, in order of
//! time.
//!
//! Times are milliseconds since the drill began, by the coordinator's own monotonic clock: no
//! master's clock is believed.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How an operation of a canary ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// It was answered.
    Done,
    /// It was refused: nothing happened. Why.
    Refused(String),
    /// The outcome is unknown, and why.
    Unknown(String),
}

impl End {
    /// Whether it was answered.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }
}

/// What a job was for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// `test.ping` to all canaries.
    Ping,
    /// One that its minion notes down for itself.
    Mark,
    /// `test.ping` to the minion whose key was revoked: it must not answer.
    Revoked,
}

/// A part of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Everything has to be well for a while first.
    Steady,
    /// Faults are there.
    Injection,
    /// They are taken back.
    Undo,
    /// Everything has to become well again.
    Recovery,
    /// What became of every job is read.
    Tally,
}

impl Phase {
    /// As people read it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Injection => "injection",
            Self::Undo => "undo",
            Self::Recovery => "recovery",
            Self::Tally => "tally",
        }
    }
}

/// How a master was seen to be.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberSeen {
    /// Whether it answers the master that was asked.
    pub reachable: bool,
    /// Whether it votes.
    pub votes: bool,
    /// Entries behind the newest.
    pub lag: Option<u64>,
    /// Whether it takes no part because its data is doubted.
    pub quarantined: bool,
}

/// One thing that was seen.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "note", rename_all = "snake_case")]
pub enum Note {
    /// A part of the drill begins.
    Phase {
        /// When.
        at_ms: u64,
        /// Which.
        phase: Phase,
    },
    /// Something was done on purpose.
    Fault {
        /// When it was asked for.
        from_ms: u64,
        /// When it was over; nothing if that was never seen.
        to_ms: Option<u64>,
        /// What, in a word.
        kind: String,
        /// To whom.
        masters: Vec<String>,
        /// What exactly.
        words: String,
    },
    /// A canary write.
    Write {
        /// Through whom.
        master: String,
        /// When it was asked.
        began_ms: u64,
        /// When it ended.
        ended_ms: u64,
        /// What was written; no two writes have the same, and later ones have greater.
        value: u64,
        /// How it ended.
        end: End,
        /// Its own entry in the log.
        entry: Option<u64>,
    },
    /// A canary read that a majority confirmed.
    Read {
        /// At whom.
        master: String,
        /// When it was asked.
        began_ms: u64,
        /// When it ended.
        ended_ms: u64,
        /// What was read.
        value: u64,
        /// How it ended.
        end: End,
    },
    /// A job.
    Job {
        /// What for.
        kind: JobKind,
        /// Through whom it was submitted.
        master: String,
        /// When it was submitted.
        began_ms: u64,
        /// When it was acknowledged, or the attempt was given up.
        acked_ms: u64,
        /// Its id, if it was acknowledged.
        jid: Option<String>,
        /// How the submission ended.
        end: End,
        /// Whom it was for.
        targeted: Vec<String>,
        /// When every answer was seen; nothing while some lack.
        settled_ms: Option<u64>,
    },
    /// How the cluster was seen by one master.
    Status {
        /// When.
        at_ms: u64,
        /// By whom.
        by: String,
        /// Who leads.
        leader: Option<String>,
        /// In which term.
        term: u64,
        /// Whether it has contact to a majority.
        quorum: bool,
        /// The masters.
        members: BTreeMap<String, MemberSeen>,
    },
    /// A master did not answer when it was asked how the cluster is.
    Silent {
        /// When.
        at_ms: u64,
        /// Who.
        master: String,
    },
    /// A minion was seen to come to a master, or to be with it no more.
    Moved {
        /// When.
        at_ms: u64,
        /// Who.
        minion: String,
        /// With whom.
        master: String,
        /// Whether it is there now.
        attached: bool,
    },
    /// The hash of a master's state at one entry.
    Hash {
        /// When it was heard.
        at_ms: u64,
        /// Of whom.
        master: String,
        /// At which entry.
        entry: u64,
        /// The hash, in hexadecimal: it has 64 bits.
        hash: String,
    },
    /// Room on a master's disk, in hundredths of its reserve.
    Room {
        /// When.
        at_ms: u64,
        /// Whose.
        master: String,
        /// How much.
        percent: u64,
    },
    /// A key was rejected on purpose.
    Revoked {
        /// When that was acknowledged.
        at_ms: u64,
        /// Whose.
        minion: String,
        /// When it was accepted again.
        until_ms: Option<u64>,
    },
    /// A master was seen to have a session with a minion whose key is rejected.
    Served {
        /// When.
        at_ms: u64,
        /// Who.
        master: String,
        /// Whom.
        minion: String,
    },
    /// What the truth holds of a job in the end.
    Truth {
        /// Which.
        jid: String,
        /// According to whom.
        master: String,
        /// Whether it is known at all.
        known: bool,
        /// Who returned.
        returned: Vec<String>,
        /// Who did not, and why, as the truth has it.
        missing: Vec<(String, String)>,
    },
    /// What a canary noted down for itself: how often it ran a job.
    Ran {
        /// Who.
        minion: String,
        /// Each job and how often.
        jobs: BTreeMap<String, u64>,
        /// Why the notes could not be had, if so.
        failed: Option<String>,
    },
    /// What the comparison of a restored backup found.
    Restored {
        /// When it was over.
        at_ms: u64,
        /// How long it took.
        took_ms: u64,
        /// What was compared, e.g. `12 keys`.
        compared: Vec<String>,
        /// What differs.
        differs: Vec<String>,
    },
    /// The cluster was not well again in time.
    Unwell {
        /// When that was given up.
        at_ms: u64,
        /// What was not as it should be.
        words: String,
    },
    /// Something that a person reading the report wants to know.
    Said {
        /// When.
        at_ms: u64,
        /// What.
        words: String,
    },
}
