//! The messages of a call without a cluster.
//!
//! ```text
//!   first stream     caller ── CallStart ─▶ host      caller ◀─ CallReport ── host
//!   further streams  caller ◀─ Question ─── host      caller ── Answer ─────▶ host
//! ```
//!
//! No message of the host says which host it is. The caller takes the id from its roster.

use saltern_wire::codec::Encoded;
use saltern_wire::fetch::{ObjectPart, ObjectReadRequest, Revisions};
use saltern_wire::files::Environment;
use saltern_wire::function::Invocation;
use saltern_wire::job::Outcome;
use saltern_wire::limits::{PILLAR_BYTES_MAX, RETURN_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
use saltern_wire::peer::PeerReturn;
use saltern_wire::target::Target;
use saltern_wire::{Decoder, Map, MinionId, Value};
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded [`CallReport`]. It equals the limit for the return of a job.
pub const REPORT_BYTES_MAX: usize = RETURN_BYTES_MAX;

/// The maximum size of an encoded [`Question`]. It equals the limit for a request to a master.
pub const QUESTION_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX;

/// The maximum size of an encoded [`Answer`], which is that of the largest pillar and its envelope.
pub const ANSWER_BYTES_MAX: usize = PILLAR_BYTES_MAX + 1024;

/// The maximum number of lines of a host's log that the caller shows for one call. The host sends
/// one more, from which the caller learns that the log is incomplete.
pub const LOG_LINES_MAX: usize = 100;

/// The request that begins a call without a cluster.
#[derive(Serialize, Deserialize)]
pub struct CallStart {
    /// The host's id in the roster.
    pub id: MinionId,
    /// The roster's `minion_opts`.
    pub minion_opts: Map,
    /// The roster's `grains`.
    pub grains: Map,
    /// The function and its arguments.
    pub call: Invocation,
    /// Whether the host removes the program and its data after the call.
    pub wipe: bool,
    /// The mine functions, if `call` only holds the name of one. The result is then its value for
    /// the mine.
    #[serde(default)]
    pub mine: Option<MineOrder>,
    /// Whether the result goes to another host instead of the operator. Secrets are then masked,
    /// and a function that is not among the mine functions has the outcome `Refused`.
    #[serde(default)]
    pub is_for_host: bool,
}

/// The settings of `mine_functions` that a host does not get with its pillar.
#[derive(Clone, Serialize, Deserialize)]
pub struct MineOrder {
    /// The value in the roster, or null. Its entries win over those of the pillar.
    pub roster: Value,
    /// The value in the file `master`, or null. The entries of the pillar win over it.
    pub master: Value,
}

/// A message of the host on the first stream. Any but `Log` ends the call.
#[derive(Serialize, Deserialize)]
pub enum CallReport {
    /// The function has run.
    Returned(Outcome),
    /// The function has not started, for this reason.
    NotStarted(String),
    /// A line of the host's log.
    Log(String),
}

impl Encoded for CallReport {
    const KIND: u8 = 174;
    const DECODER: Decoder = Decoder::RETURN;
}

/// A request of the host during a call. Each has a stream of its own.
#[derive(Serialize, Deserialize)]
pub enum Question {
    /// Requests the revision of each environment of the state tree.
    Revisions,
    /// Requests objects of one of those revisions.
    Read(ObjectReadRequest),
    /// Requests the host's own pillar.
    Pillar(PillarQuestion),
    /// Requests values from the mine.
    Mine {
        /// The hosts of the roster whose values are read.
        target: Target,
        /// The mine function or alias.
        name: String,
    },
    /// Requests a call of other hosts.
    Publish {
        /// The hosts of the roster that are called.
        target: Target,
        /// The function and its arguments.
        call: Invocation,
    },
}

impl Encoded for Question {
    const KIND: u8 = 175;
    const DECODER: Decoder = Decoder::MESSAGE;
}

/// The host's request for its pillar.
#[derive(Default, Serialize, Deserialize)]
pub struct PillarQuestion {
    /// The grains that the host claims to have.
    pub grains: Map,
    /// The `pillarenv` of the run, or `None` for the default.
    pub environment: Option<Environment>,
    /// The `saltenv` of the run, for the option `pillarenv_from_saltenv`.
    pub saltenv: Option<Environment>,
    /// A path of Vault to send instead of the pillar, as a master would.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<Box<saltern_wire::vault::VaultQuery>>,
}

/// The caller's response to a [`Question`]. It has no `Debug`, because it may contain the pillar.
#[derive(Serialize, Deserialize)]
pub enum Answer {
    /// The revision of each environment, and the options for rendering.
    Revisions(Revisions),
    /// The requested objects, as a master would send them.
    Parts(Vec<ObjectPart>),
    /// The encoded [`saltern_wire::pillar::Pillar`].
    Pillar(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The caller cannot or will not answer, for this reason.
    Refused(String),
    /// The values of other hosts.
    Returns(Vec<PeerReturn>),
}

impl Encoded for Answer {
    const KIND: u8 = 176;
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "tunnel-call-report" => CallReport,
    "tunnel-question" => Question,
    "tunnel-answer" => Answer,
);
