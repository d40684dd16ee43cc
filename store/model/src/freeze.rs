//! The [freezes](saltern_wire::freeze) with their scopes, and their changes.

use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::freeze::{Freeze, FreezeOwner};
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a freeze's reason, in bytes. Every refusal repeats the reason.
pub const REASON_BYTES_MAX: usize = 256;

/// The maximum number of minions or freezes that one message names.
pub const NAMED_MAX: usize = 5;

/// The part of the cluster that a freeze covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FreezeScope {
    /// The minions that are listed with the freeze.
    Minions,
    /// One environment.
    Environment {
        /// The tree that the environment belongs to: files, pillar or reactor.
        tree: TreeKind,
        /// The name of the environment.
        name: Environment,
    },
    /// All automations and all minions, including those that are accepted later.
    Cluster,
}

/// A freeze with its scope.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FreezeView {
    /// The freeze.
    #[serde(flatten)]
    pub freeze: Freeze,
    /// The time since the freeze began, in milliseconds of cluster time.
    pub age_ms: u64,
    /// The part of the cluster that the freeze covers.
    pub scope: FreezeScope,
    /// The ids of the frozen minions, sorted. It is empty unless the scope is `minions`.
    pub minions: Vec<MinionId>,
}

/// The state of the targeted minions after freezes were lifted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnfreezeResult {
    /// The targeted minions that no operator has frozen now, sorted.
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
    /// An operator lifted the freeze, or took some minions out of it.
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
    /// Names the scope: the first few minions, the environment, or `the cluster`.
    pub fn scope_text(&self) -> String {
        match &self.scope {
            FreezeScope::Minions => name_some(&self.minions),
            FreezeScope::Environment { tree, name } => format!("{tree}/{name}"),
            FreezeScope::Cluster => "the cluster".into(),
        }
    }

    /// Says how the freeze ends, with the command that lifts it.
    pub fn remedy(&self) -> String {
        let command = match (&self.freeze.owner, &self.scope, &self.minions[..]) {
            (FreezeOwner::Operator(_), FreezeScope::Environment { tree, name }, _) => {
                unfreeze_environment_command(*tree, name)
            }
            (FreezeOwner::Operator(_), _, [minion]) => format!("saltern unfreeze {minion}"),
            (owner, ..) => return owner.remedy(),
        };
        format!("when that work is done, run `{command}`")
    }
}

impl fmt::Display for FreezeView {
    /// Formats the freeze as `web-1 is frozen by alice until further notice (disk swap)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.minions.len() > 1 { "are" } else { "is" };
        write!(out, "{} {verb} {}", self.scope_text(), self.freeze)
    }
}

/// Returns the command that lifts the freeze of the environment `name` of `tree`.
pub fn unfreeze_environment_command(tree: TreeKind, name: &Environment) -> String {
    let tree_option = if tree == TreeKind::Files { String::new() } else { format!(" --{tree}") };
    format!("saltern unfreeze --env {name}{tree_option}")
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
