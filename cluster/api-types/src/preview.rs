//! The API types of `saltern plan --branch`, which shows what a branch would change on every minion
//! without contacting any (ADR 101).

use saltern_wire::MinionId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The text that stands for a minion's id in a change or reason that several minions share.
pub const ID_PLACEHOLDER: &str = "<id>";

/// The effect that a branch would have. Each minion is in exactly one of `changed`, `unchanged`,
/// `failed` and `unknown`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// The distinct changes, grouped by the minions that they affect, with the largest group first.
    /// Each change appears once, so a minion can be in several groups.
    pub groups: Vec<PreviewGroup>,
    /// The minions with at least one change.
    pub changed: Vec<MinionId>,
    /// Those of `changed` whose real changes may differ from the ones shown, for example because of
    /// a placeholder. `notices` gives the reasons.
    pub uncertain: Vec<MinionId>,
    /// The minions whose states and pillar stay the same.
    pub unchanged: Vec<MinionId>,
    /// The minions for which the branch does not render or makes a state fail, grouped by error.
    /// If only a state fails, `groups` has the other changes of the minion.
    pub failed: Vec<PreviewReason>,
    /// The minions for which the effect cannot be determined, grouped by reason.
    pub unknown: Vec<PreviewReason>,
    /// Remarks on the whole preview, such as that a part of it was left out because of its size.
    pub notices: Vec<String>,
}

/// The changes that affect exactly the same minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewGroup {
    /// The affected minions, sorted by id.
    pub minions: Vec<MinionId>,
    /// The changes, in the order in which their states run.
    pub changes: Vec<PreviewChange>,
}

/// One difference between the current revisions and a branch. The branch's author controls all of
/// its texts. If several minions share it, `<id>` stands for the id of each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewChange {
    /// The kind of difference.
    pub kind: PreviewChangeKind,
    /// The id of the state, or the pillar key, such as `nginx:port`.
    pub id: String,
    /// The state's function, such as `file.managed`. Empty for a pillar key.
    pub function: String,
    /// The state's `name` argument. Empty for a pillar key.
    pub name: String,
    /// The SLS that declares the state. Empty for a pillar key.
    pub sls: String,
    /// The parts of the state that differ. Empty for a pillar key and for a removed state.
    pub details: Vec<PreviewDetail>,
}

/// A kind of difference between the current revisions and a branch.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PreviewChangeKind {
    /// Only the branch has the state.
    Added,
    /// The state's arguments differ, or a file or pillar value that it reads.
    Changed,
    /// The branch no longer has the state. The minion keeps what the state has created.
    Removed,
    /// Only the state's requisites or its place in the order differ.
    Reordered,
    /// Only the branch has the pillar key.
    PillarAdded,
    /// The pillar key has another value.
    PillarChanged,
    /// The branch no longer has the pillar key.
    PillarRemoved,
}

/// One part of a state that differs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewDetail {
    /// The part, such as `arguments`, `requisites`, `salt://nginx/nginx.conf` or `pillar motd`.
    pub subject: String,
    /// The lines of a unified diff, without file names and line numbers. Each begins with `+`, `-`,
    /// a space or `@@`. The unchanged lines are those of one minion of the group.
    pub diff: String,
}

/// The minions that failed or are unknown for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewReason {
    /// The reason, as one line. It can quote text from the branch.
    pub reason: String,
    /// The minions, sorted by id.
    pub minions: Vec<MinionId>,
}

/// The progress of a running preview.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewProgress {
    /// The number of minions that have been compared.
    pub done: u64,
    /// The number of minions in the preview.
    pub total: u64,
}

impl PreviewChangeKind {
    /// Returns whether `saltern plan` calls this kind of difference an intended change.
    pub fn is_intended(self) -> bool {
        matches!(self, Self::Added | Self::Changed)
    }
}
