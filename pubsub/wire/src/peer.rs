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

use crate::args::{Args, ArgumentError, PUBLICATION_PREFIX};
use crate::function::{ArgumentParseError, Invocation, WordRule};
use crate::job::Job;
use crate::limits::{MINION_ID_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
use crate::runner::RunnerCall;
use crate::target::{Target, TargetKind};
use crate::{Map, MinionId, Ordinal, Value, sensitive};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The keyword argument in which the function of a peer's job gets the caller's id, as in Salt.
pub const CALLER_KEYWORD: &str = "__pub_id";

/// The function with which a minion deletes its own key.
pub const REVOKE_AUTH: &str = "saltutil.revoke_auth";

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

/// The random number that a minion draws for one call that must not take effect twice.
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
    /// Calls a wheel function that only reads. The response is `Value` or `Busy`.
    Wheel(Invocation),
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
    /// `peer` or `peer_run` does not allow the call, for the reason in the text. Salt's `publish.*`
    /// returns an empty mapping for such a call. Every other refusal is an error.
    Denied(String),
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

/// The arguments with which Salt's `salt-ssh` chooses whom `mine.get` and `publish.*` ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SshKeywords {
    /// Whether the hosts of the roster are asked.
    pub ssh_minions: bool,
    /// Whether the minions of a cluster are asked.
    pub regular_minions: bool,
}

impl PeerReturn {
    /// Returns this minion's entry in the result of `function`. For `publish.full_data`, that is a
    /// map with `ret`, `retcode` and `success`, and with `is_over_ssh` also `return` and `id`. For
    /// any other function, it is the returned value alone.
    pub fn into_value(self, function: &str, is_over_ssh: bool) -> Value {
        let Self { minion, value, retcode, success } = self;
        if function != "publish.full_data" {
            return value;
        }

        let mut entry = json!({"ret": value, "retcode": retcode, "success": success});
        if is_over_ssh {
            entry["return"] = value;
            entry["id"] = minion.as_str().into();
        }
        entry
    }
}

impl SshKeywords {
    /// Reads the arguments. Fails if one is invalid, or if `roster` is set to anything but `flat`.
    pub fn from_args(args: &Args) -> Result<Self, ArgumentError> {
        if let Some(roster) = args.non_empty_text("roster")?.filter(|roster| roster != "flat") {
            return Err(ArgumentError(format!(
                "a function cannot choose the roster {roster:?}; pass --roster to salt-ssh instead"
            )));
        }
        Ok(Self {
            ssh_minions: args.flag("ssh_minions", true)?,
            regular_minions: args.flag("regular_minions", false)?,
        })
    }
}

/// Returns `keywords` without the [`SshKeywords`], for a call that a host makes over SSH.
///
/// Fails unless they ask only the hosts of the roster.
pub fn without_ssh_keywords(keywords: &Map) -> Result<Map, ArgumentError> {
    let mut others = keywords.clone();
    let mut args = Args::default();
    for name in ["roster", "ssh_minions", "regular_minions"] {
        args = args.with(name, others.shift_remove(name).unwrap_or_default());
    }

    let SshKeywords { ssh_minions, regular_minions } = SshKeywords::from_args(&args)?;
    if regular_minions || !ssh_minions {
        let message = "a host can ask only the hosts of the roster; remove regular_minions and \
                       ssh_minions, or connect the host to the cluster with `saltern ssh attach`";
        return Err(ArgumentError(message.into()));
    }
    Ok(others)
}

/// Reads the target in the arguments `tgt` and `tgt_type`. Fails if either is invalid.
pub fn target_of(args: &Args) -> Result<Target, ArgumentError> {
    let kind = TargetKind::parse(args.text("tgt_type")?.as_deref().unwrap_or("glob"))
        .map_err(|error| ArgumentError(format!("invalid tgt_type: {error}")))?;
    let expression = if kind == TargetKind::List && args.get("tgt").is_some_and(Value::is_array) {
        args.texts("tgt")?.join(",")
    } else {
        args.required_text("tgt")?
    };
    Ok(Target::new(kind, expression))
}

/// Builds the call that the arguments `fun` and `arg` describe. `rule` decides how strings in `arg`
/// are parsed.
///
/// As in Salt, `arg` is one argument or a list of them. A string is read as a whole, and then each
/// argument is read again. Fails if a list or mapping is too complex.
pub fn remote_call(
    rule: WordRule,
    args: &Args,
    is_runner: bool,
) -> Result<Invocation, ArgumentError> {
    let function = args.required_text("fun")?;

    let mut arg = args.get("arg").cloned().unwrap_or_default();
    if let Some(word) = arg.as_str() {
        let read = rule.value(&function, None, word);
        let read = read.map_err(|error| ArgumentError(error.to_string()))?;

        // Any other value is left to the second reading, which knows the parameter that gets it.
        if read.is_null() || read.is_array() || read.is_string() {
            arg = read;
        }
    }
    let items = match arg {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => vec![arg],
    };

    parse_call(rule, function, items, is_runner).map_err(|error| ArgumentError(error.to_string()))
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

/// Returns the `__pub_*` keyword arguments with which Salt describes a peer's `job` to its
/// function. The map is empty unless a minion has opened the job. Credentials in the copy of the
/// arguments are masked.
pub fn publication_keywords(job: &Job) -> Map {
    let Some(caller) = &job.peer else { return Map::new() };

    let mut arguments = job.arguments.clone();
    let mut keywords = job.keywords.clone();
    sensitive::mask(&mut arguments, &mut keywords);
    if !keywords.is_empty() {
        let marker = (KEYWORDS_MARKER.to_owned(), Value::from(true));
        arguments.push(Value::Object([marker].into_iter().chain(keywords).collect()));
    }

    let described = [
        ("arg", Value::from(arguments)),
        ("fun", job.function.as_str().into()),
        ("id", caller.as_str().into()),
        ("jid", job.jid.to_string().into()),
        ("ret", "".into()),
        ("tgt", job.target.expression.as_str().into()),
        ("tgt_type", job.target.kind.as_str().into()),
        ("user", job.user.as_str().into()),
    ];
    let prefixed = described.map(|(name, value)| (format!("{PUBLICATION_PREFIX}{name}"), value));
    Map::from_iter(prefixed)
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
