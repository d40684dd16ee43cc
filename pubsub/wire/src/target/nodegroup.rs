//! Node groups, which give names to targets (ADR 61).
//!
//! A group is expanded into the words of a compound target before that target is parsed. The
//! expansion follows Salt's rules:
//!
//! - A group without operators, stars and prefixes such as `G@` is a list of ids. If it contains a
//!   bracket, a backslash or a `?`, it is a regular expression instead.
//! - A group is put in parentheses if it names another group, or if another group names it.
//! - Any other group is inserted as it is. If `web` is `a or b`, then `not N@web` is `not a or b`.

use super::{Budget, Target, TargetError, TargetKind, truncate_for_message};
use crate::limits::{NODEGROUPS_BYTES_MAX, TARGET_DEPTH_MAX};
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum length of an expanded group in a job, in bytes. Every minion of the job receives it.
const RECORDED_BYTES_MAX: usize = 1024;

/// A glob that matches no minion, because no id contains an `@`.
pub(super) const NO_MINION: &str = "@";

/// The words of a compound target that are not terms.
const OPERATORS: [&str; 5] = ["and", "or", "not", "(", ")"];

/// The characters that make a group without operators a regular expression.
const REGEX_CHARS: [char; 8] = ['(', ')', '[', ']', '{', '}', '\\', '?'];

/// The work charged to a request's [`Budget`] per byte of a group, each time it is expanded.
const EXPAND_STEPS: u64 = 32;

/// The memory charged to a request's [`Budget`] for each expanded word in addition to its text, in
/// bytes.
const WORD_BYTES: usize = 128;

/// Named targets. Each value is a compound target, a list of its words, or a list of minion ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Map", into = "Map")]
pub struct NodeGroups(Arc<Map>);

/// The reason why a set of node groups was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeGroupsError {
    /// The groups are larger than [`NODEGROUPS_BYTES_MAX`].
    #[error(
        "the node groups take {0} bytes and exceed the limit of {NODEGROUPS_BYTES_MAX}; use \
         labels instead of long lists of ids"
    )]
    TooLarge(usize),
    /// One group is not a valid target.
    #[error("in the node group {0:?}: {1}")]
    Group(String, TargetError),
}

impl From<Map> for NodeGroups {
    fn from(groups: Map) -> Self {
        Self(Arc::new(groups))
    }
}

impl From<NodeGroups> for Map {
    fn from(groups: NodeGroups) -> Self {
        Arc::unwrap_or_clone(groups.0)
    }
}

impl NodeGroups {
    /// Returns whether there are no groups.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the definition of each group, by name.
    pub fn definitions(&self) -> &Map {
        &self.0
    }

    /// Checks that every group is a valid target.
    ///
    /// Fails if the groups are too large, or if one is malformed, too expensive, part of a cycle,
    /// or names an unknown group.
    pub fn check(&self) -> Result<(), NodeGroupsError> {
        let bytes = Value::Object(Map::clone(&self.0)).to_string().len();
        if bytes > NODEGROUPS_BYTES_MAX {
            return Err(NodeGroupsError::TooLarge(bytes));
        }

        // One budget covers all groups, so that their number does not multiply the work.
        let mut budget = Budget::full();
        for name in self.0.keys() {
            Target::new(TargetKind::NodeGroup, name.as_str())
                .tree_matcher(self, &mut budget)
                .map_err(|error| NodeGroupsError::Group(truncate_for_message(name), error))?;
        }
        Ok(())
    }

    /// Returns `target` as a job records it. As in Salt, a node group becomes the compound target
    /// that it stands for at this moment.
    ///
    /// A group keeps its name if its expansion is too long, or has a space within a word.
    pub fn recorded(&self, target: Target) -> Target {
        if target.kind != TargetKind::NodeGroup {
            return target;
        }

        let Ok(words) = self.expand(&target.expression, &mut Budget::small()) else {
            return target;
        };
        let expression = words.join(" ");
        if expression.len() > RECORDED_BYTES_MAX
            || expression.split_whitespace().count() != words.len()
        {
            return target;
        }
        Target { kind: TargetKind::Compound, expression, ..target }
    }

    /// Returns the words of the compound target that the group `name` stands for. None of them
    /// names a group.
    pub(super) fn expand(
        &self,
        name: &str,
        budget: &mut Budget,
    ) -> Result<Vec<String>, TargetError> {
        let mut words = Vec::new();
        self.expand_into(&mut words, name, &mut Vec::new(), budget)?;
        Ok(words)
    }

    /// Appends the words of the group `name` to `expanded`. `outer` holds the groups that are being
    /// expanded, from the outermost inwards.
    fn expand_into(
        &self,
        expanded: &mut Vec<String>,
        name: &str,
        outer: &mut Vec<String>,
        budget: &mut Budget,
    ) -> Result<(), TargetError> {
        if outer.len() == TARGET_DEPTH_MAX || outer.iter().any(|group| group == name) {
            let chain = format!("{} -> {name}", outer.join(" -> "));
            return Err(TargetError::NodeGroupCycle { chain: truncate_for_message(&chain) });
        }

        let words = self.words(name)?;
        let bytes: usize = words.iter().map(String::len).sum();
        budget.spend(EXPAND_STEPS * (bytes + words.len() + name.len()) as u64)?;

        if let Some(term) = single_term(&words) {
            budget.charge_memory(WORD_BYTES + term.len())?;
            expanded.push(term);
            return Ok(());
        }

        budget.charge_memory(bytes + WORD_BYTES * (words.len() + 2))?;
        let is_enclosed = !outer.is_empty() || words.iter().any(|word| group_name(word).is_some());
        expanded.extend(is_enclosed.then(|| "(".to_owned()));

        outer.push(name.to_owned());
        for word in words {
            match group_name(&word) {
                Some(inner) => self.expand_into(expanded, inner, outer, budget)?,
                None => expanded.push(word),
            }
        }
        outer.pop();

        expanded.extend(is_enclosed.then(|| ")".to_owned()));
        Ok(())
    }

    /// Returns the words of the group `name` as they are written. An item of a list is one word,
    /// even if it contains spaces.
    fn words(&self, name: &str) -> Result<Vec<String>, TargetError> {
        let malformed = || TargetError::MalformedNodeGroup { name: truncate_for_message(name) };
        let word = |item: &Value| match item {
            Value::String(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => Err(malformed()),
        };

        match self.0.get(name) {
            Some(Value::String(text)) => Ok(text.split_whitespace().map(str::to_owned).collect()),
            Some(Value::Array(items)) => items.iter().map(word).collect(),
            Some(_) => Err(malformed()),
            None => Err(TargetError::UnknownNodeGroup { name: truncate_for_message(name) }),
        }
    }
}

/// Returns the name of the group if `word` has the form `N@name`.
pub(super) fn group_name(word: &str) -> Option<&str> {
    word.strip_prefix("N@").filter(|name| !name.is_empty())
}

/// Returns the `L@` or `E@` term that a group stands for, or `None` if its `words` are a compound
/// target.
fn single_term(words: &[String]) -> Option<String> {
    let is_compound = |word: &String| {
        OPERATORS.contains(&word.as_str())
            || word.contains('*')
            || matches!(word.as_bytes(), [b'A'..=b'Z', b'@', ..])
    };
    if words.iter().any(is_compound) {
        return None;
    }

    let joined = words.join(",");
    Some(if joined.is_empty() {
        NO_MINION.to_owned()
    } else if joined.contains(REGEX_CHARS) {
        format!("E@{joined}")
    } else {
        format!("L@{joined}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn groups(definitions: Value) -> NodeGroups {
        serde_json::from_value(definitions).expect("a map")
    }

    #[test]
    fn each_form_of_a_group_expands_as_in_salt() {
        let groups = groups(json!({
            "compound": "G@role:web and not web-2",
            "ids": ["web-1", 7],
            "spaced": "web-1 web-2",
            "regex": ["web-[12]"],
            "words": ["G@os:Rocky Linux", "or", "db*"],
            "nested": "N@ids and not N@compound",
            "empty": [],
        }));

        for (name, expected) in [
            ("compound", "G@role:web|and|not|web-2"),
            ("ids", "L@web-1,7"),
            ("spaced", "L@web-1,web-2"),
            ("regex", "E@web-[12]"),
            ("words", "G@os:Rocky Linux|or|db*"),
            ("nested", "(|L@web-1,7|and|not|(|G@role:web|and|not|web-2|)|)"),
            ("empty", NO_MINION),
        ] {
            assert_eq!(groups.expand(name, &mut Budget::full()).expect(name).join("|"), expected);
        }
        assert_eq!(groups.check(), Ok(()));
    }

    #[test]
    fn invalid_groups_are_rejected() {
        // Each group names the next one twice, so the first has a billion words.
        let mut doubling: Map =
            (0..30).map(|n| (format!("g{n}"), json!(format!("N@g{0} or N@g{0}", n + 1)))).collect();
        doubling.insert("g30".into(), json!("web*"));

        for (definitions, expected) in [
            (json!({"a": "N@b", "b": "x or N@a"}), "refer to each other in a cycle, or are nested"),
            (json!({"a": "N@b"}), "in the node group \"a\": unknown node group \"b\"; define it"),
            (json!({"a": {"b": 1}}), "must be a target or a list of words or minion ids"),
            (json!({"a": ["web*", "db*"]}), "unexpected \"db*\""),
            (json!({"a": "a".repeat(NODEGROUPS_BYTES_MAX)}), "use labels instead of long lists"),
            (doubling.into(), "too expensive"),
        ] {
            let error = groups(definitions).check().expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
