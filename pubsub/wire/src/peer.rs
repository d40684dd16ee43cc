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

use crate::function::{ArgumentParseError, Invocation, WordRule};
use crate::limits::{MINION_ID_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
use crate::runner::RunnerCall;
use crate::target::Target;
use crate::{Map, MinionId, Ordinal, Value};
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

/// The maximum total size of the returns of one call, in bytes of JSON. It bounds the memory that
/// other minions can make the caller use.
pub const RETURNS_BYTES_MAX: usize = 8 << 20;

/// The maximum length of a [`user_name`], in bytes.
pub const CALLER_NAME_BYTES_MAX: usize = CALLER_PREFIX.len() + MINION_ID_BYTES_MAX;

/// The text that precedes the id in a [`user_name`].
const CALLER_PREFIX: &str = "minion ";

/// The key with which Salt marks a map of keyword arguments in a list of arguments.
const KEYWORDS_MARKER: &str = "__kwarg__";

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

/// Builds a call of `function` from the `items` of Salt's argument `arg`.
///
/// A string is read by `rule` like a word of a command line, so `name=value` is a keyword argument.
/// Any other value is passed as it is.
///
/// Fails if [`Invocation::read`] does.
pub fn parse_call(
    rule: WordRule,
    function: String,
    items: Vec<Value>,
    is_runner: bool,
) -> Result<Invocation, ArgumentParseError> {
    let mut marked = Map::new();
    let mut others = Vec::new();
    for item in items {
        match item.as_object().filter(|map| map.contains_key(KEYWORDS_MARKER)) {
            Some(keywords) => marked.extend(keywords.clone()),
            None => others.push(item),
        }
    }
    marked.shift_remove(KEYWORDS_MARKER);

    let mut call = if is_runner {
        let RunnerCall { arguments, keywords, .. } = RunnerCall::read(rule, &function, &others)?;
        Invocation { function, arguments, keywords }
    } else {
        Invocation::read(rule, &function, &others)?
    };
    call.keywords.extend(marked);
    Ok(call)
}

/// Returns the name under which the jobs of the calling `minion` are listed and audited. No API
/// token can have this name.
///
/// Rules identify the caller by this name, so it must contain the whole id.
pub fn user_name(minion: &MinionId) -> String {
    format!("{CALLER_PREFIX}{minion}")
}

/// Returns the minion whose [`user_name`] is `user`, or `None` if `user` is not such a name.
pub fn caller_of(user: &str) -> Option<MinionId> {
    MinionId::new(user.strip_prefix(CALLER_PREFIX)?).ok()
}
