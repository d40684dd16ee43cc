//! The labels of minions, and the rule by which ids and labels select the readers of a secret.

use crate::id::MinionId;
use crate::target::Glob;
use std::collections::BTreeMap;

/// Name-value pairs that operators attach to a minion. Unlike grains, they cannot be set by the
/// minion.
pub type Labels = BTreeMap<String, String>;

/// Returns whether the minion `id` with `labels` matches one of `globs` and has all `required`
/// labels. An empty condition always holds, but no minion is a reader if both are empty.
pub fn is_reader(globs: &[String], required: &Labels, id: &MinionId, labels: &Labels) -> bool {
    let by_id = globs.is_empty() || globs.iter().any(|glob| Glob::new(glob).matches(id.as_str()));
    let by_label = required.iter().all(|(name, value)| labels.get(name) == Some(value));
    !(globs.is_empty() && required.is_empty()) && by_id && by_label
}
