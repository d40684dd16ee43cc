//! Decides which results of a state on different minions are the same change.
//!
//! Two results are equal if they differ only in the lines around the changed ones in a diff, or in
//! the minion's own id or host name. The shared text then has `<id>` or `<host>` in those places.
//! A name that is the same on all minions, as in a list of servers, is kept. If the unchanged
//! lines of a diff differ in any other way, a line in the diff says whose they are.

use super::changes::{GroupedChange, StateSummary};
use super::preview::ID_PLACEHOLDER;
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The text that stands for the part of a minion's id before its first dot.
const HOST_PLACEHOLDER: &str = "<host>";

/// The groups of equal results.
#[derive(Debug, Default)]
pub(crate) struct EqualChanges {
    /// The groups, by the [`key`] that their results have without the minions' own names.
    groups: BTreeMap<String, Group>,
}

/// The minions that have one change.
#[derive(Debug)]
struct Group {
    /// The result of the first minion, and all minions.
    change: GroupedChange,
    /// The highest position at which the state has run on any minion.
    position: usize,
    /// The [`key`] of the first minion's result as it was returned.
    exact_key: String,
    /// The first minion's result without its own names.
    general: StateSummary,
    /// Whether the minions' own names make their changes differ.
    change_varies: bool,
    /// Whether the results differ in any way, if only in the unchanged lines of a diff.
    result_varies: bool,
    /// Whether the results differ even without the minions' own names.
    general_varies: bool,
}

impl EqualChanges {
    /// Adds the result `state`, which had `position` in the run of `minion`. Returns the
    /// approximate number of bytes that this has taken.
    pub(crate) fn add(&mut self, minion: &MinionId, position: usize, state: StateSummary) -> usize {
        // A text may contain `<id>` itself, so the key has placeholders with a control character.
        let exact_key = key(&state);
        let general = without_own_names(&state, minion, "\0");

        let mut bytes = minion.as_str().len();
        let group = self.groups.entry(key(&general)).or_insert_with(|| {
            bytes += json!(state).to_string().len();
            Group {
                change: GroupedChange { state: state.clone(), minions: Vec::new() },
                position,
                exact_key: exact_key.clone(),
                general: general.clone(),
                change_varies: false,
                result_varies: false,
                general_varies: false,
            }
        });
        group.change_varies |= group.exact_key != exact_key;
        group.result_varies |= group.change.state != state;
        group.general_varies |= group.general != general;
        group.position = group.position.max(position);
        group.change.minions.push(minion.clone());
        bytes
    }

    /// Returns each distinct change, with the highest position at which it has run.
    pub(crate) fn finish(self) -> Vec<(usize, GroupedChange)> {
        let (mut groups, uniform): (Vec<_>, Vec<_>) =
            self.groups.into_values().partition(|group| group.change_varies);

        // A text that all minions get may happen to name one of them.
        let mut by_exact_key = BTreeMap::<String, Group>::new();
        for group in uniform {
            match by_exact_key.entry(group.exact_key.clone()) {
                Entry::Vacant(entry) => _ = entry.insert(group),
                Entry::Occupied(entry) => entry.into_mut().merge(group),
            }
        }

        groups.extend(by_exact_key.into_values());
        groups.into_iter().map(|group| (group.position, group.into_change())).collect()
    }
}

impl Group {
    /// Adds the minions of `other`, whose changed lines are exactly those of this group.
    fn merge(&mut self, other: Self) {
        let differs = other.result_varies || other.change.state != self.change.state;
        self.result_varies |= differs;
        self.general_varies |= differs;
        self.position = self.position.max(other.position);
        self.change.minions.extend(other.change.minions);
    }

    /// Returns the change with the texts that stand for all of its minions.
    fn into_change(self) -> GroupedChange {
        let GroupedChange { mut state, mut minions } = self.change;
        if let Some(first) = minions.first().filter(|_| self.result_varies) {
            if self.change_varies {
                state = without_own_names(&state, first, "");
            }
            for diff in unified_diffs(&mut state.changes) {
                if self.general_varies {
                    *diff += &format!("@@ the unchanged lines are those of {first}\n");
                } else {
                    *diff = generalise_context(diff, first);
                }
            }
        }

        minions.sort();
        GroupedChange { state, minions }
    }
}

/// Returns `text` with the names of the minion `id` in place of the placeholders.
pub fn with_own_names(text: &str, id: &str) -> String {
    let host = id.split('.').next().unwrap_or(id);
    text.replace(ID_PLACEHOLDER, id).replace(HOST_PLACEHOLDER, host)
}

/// Returns `text` with `replacement` wherever it has `word` as a whole word.
pub fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let mut replaced = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(word) {
        let end = start + word.len();
        if !text[..start].ends_with(char::is_alphanumeric)
            && !text[end..].starts_with(char::is_alphanumeric)
        {
            replaced.extend([&text[copied..start], replacement]);
            copied = end;
        }
    }
    replaced + &text[copied..]
}

/// Returns a text that is equal for two results if they differ at most in the context of a diff.
fn key(state: &StateSummary) -> String {
    let mut state = state.clone();
    for diff in unified_diffs(&mut state.changes) {
        *diff = diff.split_inclusive('\n').filter(|line| !is_context(line)).collect();
    }
    json!(state).to_string()
}

/// Returns the diffs with hunks in a state's `changes`, at any depth. Salt also calls sentences
/// such as `Replace binary file` a diff.
fn unified_diffs(changes: &mut Value) -> Vec<&mut String> {
    let mut diffs = Vec::new();
    for (key, value) in changes.as_object_mut().into_iter().flatten() {
        let Value::String(text) = value else {
            diffs.extend(unified_diffs(value));
            continue;
        };
        if key == "diff" && text.lines().any(|line| line.starts_with("@@ ")) {
            diffs.push(text);
        }
    }
    diffs
}

/// Returns whether `line` of a diff only says where the change is.
fn is_context(line: &str) -> bool {
    line.starts_with(' ') || line.starts_with("@@ ")
}

/// Returns `diff` with placeholders for the names of `minion` in its unchanged lines.
fn generalise_context(diff: &str, minion: &MinionId) -> String {
    let generalise = |line: &str| {
        if line.starts_with(' ') { replace_names(line, minion, "") } else { line.to_owned() }
    };
    diff.split_inclusive('\n').map(generalise).collect()
}

/// Returns `state` with placeholders, each after `prefix`, for the names of `minion`.
fn without_own_names(state: &StateSummary, minion: &MinionId, prefix: &str) -> StateSummary {
    let replace = |text: &str| replace_names(text, minion, prefix);
    StateSummary {
        id: replace(&state.id),
        name: replace(&state.name),
        comment: replace(&state.comment),
        changes: replace_texts(&state.changes, &replace),
        function: state.function.clone(),
        source: state.source.clone(),
        irreversible: state.irreversible.as_deref().map(replace),
        ..*state
    }
}

/// Returns `text` with placeholders, each after `prefix`, for the id and the host name of `minion`.
fn replace_names(text: &str, minion: &MinionId, prefix: &str) -> String {
    let text = replace_word(text, minion.as_str(), &format!("{prefix}{ID_PLACEHOLDER}"));

    // An id such as an IP address has no host name.
    match minion.as_str().split_once('.') {
        Some((host, _)) if host.contains(char::is_alphabetic) => {
            replace_word(&text, host, &format!("{prefix}{HOST_PLACEHOLDER}"))
        }
        Some(_) | None => text,
    }
}

/// Applies `replace` to every string in `value`. Keys are kept, because two of them could merge.
fn replace_texts(value: &Value, replace: &impl Fn(&str) -> String) -> Value {
    match value {
        Value::String(text) => replace(text).into(),
        Value::Array(items) => items.iter().map(|item| replace_texts(item, replace)).collect(),
        Value::Object(map) => Value::Object(
            map.iter().map(|(key, item)| (key.clone(), replace_texts(item, replace))).collect(),
        ),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::state_run::StateStatus;

    /// Groups the diffs that `diff_of` returns for three minions, and returns each distinct diff
    /// with its number of minions.
    fn groups(diff_of: impl Fn(&str) -> String) -> Vec<(String, usize)> {
        let mut changes = EqualChanges::default();
        for id in ["web-1.example.org", "web-2.example.org", "web-3.example.org"] {
            let state = StateSummary {
                id: "config".into(),
                function: "file.managed".into(),
                name: "/etc/shop.conf".into(),
                source: "shop.sls:2".into(),
                status: StateStatus::Changed,
                cause: None,
                comment: String::new(),
                changes: json!({"diff": diff_of(id)}),
                irreversible: None,
                in_undone_run: false,
            };
            changes.add(&id.parse().unwrap(), 0, state);
        }

        let describe = |(_, change): (usize, GroupedChange)| {
            (change.state.changes["diff"].as_str().unwrap().to_owned(), change.minions.len())
        };
        changes.finish().into_iter().map(describe).collect()
    }

    #[test]
    fn the_lines_around_a_change_do_not_split_it() {
        let with_own_name = groups(|id| format!("@@ -1 +1 @@\n+gzip\n name {id}\n"));
        let with_number = groups(|id| format!("@@ -1 +1 @@\n+gzip\n rack {}\n", &id[4..5]));

        assert_eq!(with_own_name, [("@@ -1 +1 @@\n+gzip\n name <id>\n".into(), 3)]);
        let note = "@@ the unchanged lines are those of web-1.example.org\n";
        assert_eq!(with_number, [(format!("@@ -1 +1 @@\n+gzip\n rack 1\n{note}"), 3)]);
    }

    #[test]
    fn a_minions_own_names_do_not_split_a_change() {
        let groups = groups(|id| format!("@@ -1 +1 @@\n+{id} {}\n", &id[..5]));

        assert_eq!(groups, [("@@ -1 +1 @@\n+<id> <host>\n".into(), 3)]);
    }

    #[test]
    fn a_name_that_all_minions_get_is_kept() {
        let diff = "@@ -1 +1 @@\n+primary web-2.example.org\n server web-1.example.org\n";

        assert_eq!(groups(|_| diff.into()), [(diff.into(), 3)]);
    }

    #[test]
    fn distinct_changes_stay_apart() {
        assert_eq!(groups(|id| format!("@@ -1 +1 @@\n+workers {}\n", &id[4..5])).len(), 3);
        assert_eq!(groups(|id| format!(" is not a diff {}", &id[4..5])).len(), 3);

        let literal = |id: &str| if id.starts_with("web-1") { "<id>" } else { id }.to_owned();
        assert_eq!(groups(|id| format!("@@ -1 +1 @@\n+{}\n", literal(id))).len(), 2);
    }
}
