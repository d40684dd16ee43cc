//! The [freezes](saltern_wire::freeze) with the minions that they cover, and their changes.

use saltern_wire::freeze::Freeze;
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a freeze's reason, in bytes. Every refusal repeats the reason.
pub const REASON_BYTES_MAX: usize = 256;

/// The maximum number of minions or freezes that one message names.
pub const NAMED_MAX: usize = 5;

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
