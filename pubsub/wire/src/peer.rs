//! The messages with which a minion calls other minions and runners (`publish.*`).
//!
//! ```text
//!   caller                          master                          callees
//!   Publish { id, target, call } ─▶ opens one job for each id ─────▶ run it as any other job
//!   IsFinished { id }            ─▶ reads the job's progress
//!   Returns { id, after }        ─▶ reads one page of its returns
//! ```
//!
//! No message has a jid. A master finds the job through the caller's own [`PeerCallId`], so a
//! minion has no way to name a job that it did not open.

use crate::function::Invocation;
use crate::limits::{NAME_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
use crate::target::Target;
use crate::{MinionId, Ordinal, Value};
use serde::{Deserialize, Serialize};

/// The keyword argument in which the function of a peer's job gets the caller's id, as in Salt.
pub const CALLER_KEYWORD: &str = "__pub_id";

/// The maximum number of open jobs of one calling minion.
pub const OPEN_JOBS_MAX: u32 = 8;

/// The longest time that a caller may wait for returns, in milliseconds. A job whose callee is
/// offline stays open for that long.
pub const TIMEOUT_MS_MAX: u64 = 3_600_000;

/// The maximum size of the values in one response, in bytes of JSON. The rest of a session message
/// is reserved for the envelope.
pub const RESPONSE_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX / 4;

/// The random number that a minion draws for one call of `publish.publish` or `publish.full_data`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCallId(pub [u8; 16]);

/// A minion's request for one step of a peer call. Every request is safe to repeat.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Opens a job, unless one is already open for `id`. The response is `Opened`, `NoMatch` or
    /// `Busy`.
    Publish {
        /// The id of the call.
        id: PeerCallId,
        /// The minions to call.
        target: Target,
        /// The function and its arguments.
        call: Invocation,
        /// The time in milliseconds for which the caller waits for returns.
        timeout_ms: u64,
    },
    /// Asks whether the job of a call waits for no more minions. The response is `Finished`.
    IsFinished(PeerCallId),
    /// Reads the returns that the job of a call has so far. The response is `Returns`.
    Returns {
        /// The id of the call.
        id: PeerCallId,
        /// The `next` of the previous page, or `None` for the first page.
        after: Option<Ordinal>,
    },
    /// Calls a runner that only reads. The response is `Value` or `Busy`.
    Runner(Invocation),
}

/// A master's response to a [`PeerRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PeerResponse {
    /// The job is committed.
    Opened,
    /// The target matches no minion, so no job was opened.
    NoMatch,
    /// The caller has reached the limit that the text describes, and may try again. Unlike a busy
    /// master, this does not delay the minion's other requests.
    Busy(String),
    /// Whether the job waits for no more minions.
    Finished(bool),
    /// One page of returns.
    Returns {
        /// The returns, in the order of the minions' ordinals.
        returns: Vec<PeerReturn>,
        /// The position from which to read the next page, or `None` after the last page.
        next: Option<Ordinal>,
    },
    /// The value that a runner returned.
    Value(Value),
}

/// The return of one called minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerReturn {
    /// The minion that ran the function.
    pub minion: MinionId,
    /// The function's return value, or its error message.
    pub value: Value,
    /// The exit code, which is 0 on success.
    pub retcode: i32,
    /// Whether the function reported success.
    pub success: bool,
}

/// Returns the name under which the jobs of the calling `minion` are listed and audited. No API
/// token can have this name.
pub fn user_name(minion: &MinionId) -> String {
    format!("minion {minion}").chars().take(NAME_BYTES_MAX).collect()
}
