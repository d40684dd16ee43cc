//! Freezes, which stop state runs on minions during an incident or maintenance (ADR 71).
//!
//! Freezes may overlap, and a minion is frozen while any of them covers it. One operator's short
//! freeze therefore never ends another's. A freeze expires by the cluster's logical time, and a
//! minion only learns whether it still exists.

use crate::excerpt::DescribedCall;
use crate::function::Invocation;
use crate::target::Target;
use crate::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a freeze's reason, in bytes. Every refusal repeats the reason.
pub const REASON_BYTES_MAX: usize = 256;

/// The maximum number of minions or freezes that one message names.
pub const NAMED_MAX: usize = 5;

/// A ban on state runs, with its author and its reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Freeze {
    /// The index of the Raft log entry that created the freeze.
    pub id: u64,
    /// The operator who froze the minions.
    pub by: String,
    /// The reason that the operator gave.
    pub reason: String,
    /// The cluster time at which the freeze began.
    pub since: LogicalTime,
    /// The cluster time at which the freeze expires. Null if it lasts until it is lifted.
    pub until: Option<LogicalTime>,
}

/// A freeze with the minions that it covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FreezeView {
    /// The freeze.
    #[serde(flatten)]
    pub freeze: Freeze,
    /// The time since the freeze began, in milliseconds of cluster time.
    pub age_ms: u64,
    /// The ids of the frozen minions, sorted.
    pub minions: Vec<MinionId>,
}

/// A request to stop state runs on minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeRequest {
    /// The minions to freeze. The target is resolved once, and includes offline minions.
    pub target: Target,
    /// The reason, as one line of at most 256 bytes.
    pub reason: String,
    /// The duration of the freeze, in milliseconds. Without it, the freeze lasts until it is
    /// lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
}

/// A request to lift freezes from minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnfreezeRequest {
    /// The minions to unfreeze.
    pub target: Target,
    /// Whether to lift other operators' freezes, too.
    #[serde(default)]
    pub force: bool,
}

/// The state of the targeted minions after freezes were lifted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnfreezeResult {
    /// The targeted minions that are not frozen now, sorted.
    pub unfrozen: Vec<MinionId>,
    /// The freezes that still cover targeted minions.
    pub remaining: Vec<FreezeView>,
    /// The open state jobs that unfrozen minions have not started yet, and may now run.
    pub waiting_jobs: Vec<JobId>,
}

/// A change to a freeze.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FreezeChange {
    /// The freeze was created.
    Started,
    /// An operator lifted the freeze from some of its minions.
    Lifted,
    /// The freeze reached the end of its duration.
    Expired,
}

impl FreezeChange {
    /// Returns the name of the change in event tags.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Lifted => "lifted",
            Self::Expired => "expired",
        }
    }
}

impl Freeze {
    /// Returns the end of the freeze as text: a time, or `further notice`.
    pub fn until_text(&self) -> String {
        self.until.map_or_else(|| "further notice".into(), |until| until.to_string())
    }
}

impl fmt::Display for Freeze {
    /// Formats the freeze as `frozen by alice until further notice (disk swap)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "frozen by {} until {} ({})", self.by, self.until_text(), self.reason)
    }
}

impl FreezeView {
    /// Returns the ids of the first few minions, followed by the number of the others.
    pub fn minions_text(&self) -> String {
        name_some(&self.minions)
    }
}

impl fmt::Display for FreezeView {
    /// Formats the freeze as `web-1 is frozen by alice until further notice (disk swap)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.minions.len() == 1 { "is" } else { "are" };
        write!(out, "{} {verb} {}", self.minions_text(), self.freeze)
    }
}

/// Returns the call that a token must be allowed to run on a minion in order to freeze it and to
/// lift its own freezes or, with `overrides_others`, to lift the freezes of other operators.
pub fn permission(overrides_others: bool) -> DescribedCall {
    let function = if overrides_others { "state.enable" } else { "state.disable" };

    // A token that may disable only certain states must not stop all of them.
    let arguments = vec!["*".into()];
    let call = Invocation { function: function.into(), arguments, ..Invocation::default() };

    // The state machine checks this call, so the parameter's name cannot come from the catalog.
    DescribedCall { call, parameters: vec!["states".into()], excesses: Vec::new() }
}

/// Joins the first [`NAMED_MAX`] of `items` with commas, and appends the number of the others.
pub fn name_some(items: &[impl ToString]) -> String {
    name_first(items, items.len())
}

/// Formats a list of `count` items like [`name_some`], given only its `first` items.
pub fn name_first(first: &[impl ToString], count: usize) -> String {
    let named: Vec<String> = first.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match count.saturating_sub(named.len()) {
        0 => named.join(", "),
        others => format!("{} and {others} more", named.join(", ")),
    }
}
