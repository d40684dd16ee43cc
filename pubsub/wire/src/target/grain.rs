//! Matches `name:pattern` against a minion's grains or pillar, with Salt's rules for nested values.
//!
//! Any colon may be the one that separates the path from the value, so all are tried from left to
//! right. For example, `ip6:fe80::1` matches if `ip6` has the value `fe80::1`, and `disk:sda:*`
//! matches if `disk` has the key `sda`.
//!
//! A list matches if one of its elements does. A mapping matches only `*`, which tests that the
//! grain exists. As in Salt, values are compared case-insensitively, so `True` and `true` both
//! match a boolean. The names of grains are case-sensitive.
//!
//! The grain `id` is always the id under which the minion's key was accepted, whatever the minion
//! has reported.

use super::TargetError;
use super::budget::{Budget, OverBudget};
use super::glob::Glob;
use super::regex::Regex;
use super::regex_cost::Subject;
use crate::limits::SECRET_CHARS_MIN;
use crate::value::MASK;
use crate::{Map, Value};
use std::borrow::Cow;

/// The maximum number of colons that are tried as the separator between a grain's path and its
/// value. Grains nest two or three levels deep, and an IPv6 address adds seven colons.
const SPLITS_MAX: usize = 16;

/// The work charged to a request's [`Budget`] for looking up a short key in a map, in steps (about
/// one character comparison each).
const LOOKUP_STEPS: u64 = 8;

/// The work charged to a request's [`Budget`] for visiting one grain or pillar value, in steps
/// (about one character comparison each).
const VALUE_STEPS: u64 = 4;

/// The result of matching a pattern against grains or pillar. `Ok(None)` means that the result is
/// unknown, because it depends on a secret that was replaced by a placeholder.
type MatchResult = Result<Option<bool>, OverBudget>;

/// A parsed grain or pillar target such as `a:b:c`. Any colon may separate the path from the value,
/// and the target matches if one of these readings does.
#[derive(Debug, Clone)]
pub(super) struct GrainPattern(Vec<Split>);

/// One way to read a target such as `a:b:c`, as a path of nested keys and a pattern for the value
/// there.
#[derive(Debug, Clone)]
struct Split {
    path: Vec<String>,
    value: Pattern,
    /// Whether the pattern is `*`, which matches any value that exists.
    matches_any_value: bool,
}

/// The pattern that a lowercased grain or pillar value must match.
#[derive(Debug, Clone)]
enum Pattern {
    Glob(Glob),
    Regex(Regex),
}

impl GrainPattern {
    /// Returns whether `text` has a colon, with a name before it and a value after it.
    pub(super) fn is_well_formed(text: &str) -> bool {
        text.split_once(':').is_some_and(|(name, value)| !name.is_empty() && !value.is_empty())
    }

    /// Parses `name:glob`. Fails if that exceeds `budget`.
    pub(super) fn glob(text: &str, budget: &mut Budget) -> Result<Self, OverBudget> {
        let mut splits = Vec::new();
        for (path, value) in split_at_each_colon(text) {
            let glob = Glob::new_within(&value.to_lowercase(), budget)?;
            splits.push(Split::new(path, value, Pattern::Glob(glob), budget)?);
        }
        splits.shrink_to_fit();
        Ok(Self(splits))
    }

    /// Parses `name:regex`. Fails if the text after the first colon does not compile, or if
    /// `budget` runs out. A later colon counts as a separator only if the text after it compiles
    /// too.
    pub(super) fn regex(
        text: &str,
        position: usize,
        budget: &mut Budget,
    ) -> Result<Self, TargetError> {
        let mut splits = Vec::new();
        for (path, value) in split_at_each_colon(text) {
            match Regex::new(value, position, Subject::Value, budget) {
                Ok(regex) => splits.push(Split::new(path, value, Pattern::Regex(regex), budget)?),
                Err(TargetError::Regex { .. }) if !splits.is_empty() => {}
                Err(error) => return Err(error),
            }
        }

        splits.shrink_to_fit();
        Ok(Self(splits))
    }

    /// Returns whether the pattern matches the minion's `grains`. The grain `id` is taken from
    /// `id`, not from `grains`.
    pub(super) fn matches(
        &self,
        id: &str,
        grains: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let matched = any_match(self.0.iter().map(|split| match split.path.split_first() {
            Some((name, rest)) if name == "id" => {
                split.matches_at_path(&id.into(), rest, false, budget)
            }
            Some(_) | None => split.matches_in_map(grains, &split.path, false, budget),
        }));
        Ok(matched? == Some(true))
    }

    /// Returns whether the pattern matches `pillar`, in which secrets are masked. Returns `None` if
    /// the result depends on a secret.
    pub(super) fn matches_pillar(&self, pillar: &Map, budget: &mut Budget) -> MatchResult {
        any_match(
            self.0.iter().map(|split| split.matches_in_map(pillar, &split.path, true, budget)),
        )
    }
}

/// Returns each way to split `text` at a colon into a path and a value.
fn split_at_each_colon(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices(':').take(SPLITS_MAX).map(|(at, _)| (&text[..at], &text[at + 1..]))
}

/// Combines results with a three-valued `or`. Returns true if any result is true, otherwise `None`
/// (unknown) if any is unknown, and otherwise false.
fn any_match(results: impl IntoIterator<Item = MatchResult>) -> MatchResult {
    let mut joined = Some(false);
    for result in results {
        let result = result?;
        if result == Some(true) {
            return Ok(result);
        }
        joined = joined.and(result);
    }
    Ok(joined)
}

impl Split {
    fn new(
        path: &str,
        value: &str,
        pattern: Pattern,
        budget: &mut Budget,
    ) -> Result<Self, OverBudget> {
        let names: Vec<String> = path.split(':').map(str::to_owned).collect();
        budget.spend(16 * names.len() as u64)?;
        budget.charge_memory(
            size_of::<Self>() + names.capacity() * size_of::<String>() + path.len(),
        )?;
        Ok(Self { path: names, value: pattern, matches_any_value: value == "*" })
    }

    /// Follows `path` into `map` and matches the value there. The path has at most [`SPLITS_MAX`]
    /// keys, which bounds the recursion.
    ///
    /// If `masked` is set, secrets in the data have been replaced by a mask, so a key or value that
    /// contains the mask gives an unknown result.
    fn matches_in_map(
        &self,
        map: &Map,
        path: &[String],
        masked: bool,
        budget: &mut Budget,
    ) -> MatchResult {
        let Some((name, rest)) = path.split_first() else {
            return Ok(Some(self.matches_any_value));
        };
        budget.spend(LOOKUP_STEPS + name.len() as u64 / 8)?;
        if let Some(inner) = map.get(name) {
            return self.matches_at_path(inner, rest, masked, budget);
        }

        // The key is absent. But if it is long enough to be a secret, a masked key may hide it.
        if masked && name.len() >= SECRET_CHARS_MIN {
            for key in map.keys() {
                budget.spend(VALUE_STEPS + key.len() as u64 / 4)?;
                if key.contains(MASK) {
                    return Ok(None);
                }
            }
        }

        Ok(Some(false))
    }

    /// Follows `path` into `value` and matches the value there. In a list, a path component is
    /// tried both as an index and as a key of each mapping in the list. `masked` means that secrets
    /// in `value` were replaced by a placeholder, which gives an unknown result.
    fn matches_at_path(
        &self,
        value: &Value,
        path: &[String],
        masked: bool,
        budget: &mut Budget,
    ) -> MatchResult {
        let Some((name, rest)) = path.split_first() else {
            return self.matches_value(value, masked, budget);
        };

        match value {
            Value::Object(map) => self.matches_in_map(map, path, masked, budget),
            Value::Array(items) => {
                budget.spend((name.len() + items.len()) as u64)?;
                let numbered = name.parse::<usize>().ok().and_then(|index| items.get(index));
                let by_number =
                    numbered.map(|item| self.matches_at_path(item, rest, masked, budget));
                let maps = items.iter().filter_map(Value::as_object);
                any_match(
                    by_number
                        .into_iter()
                        .chain(maps.map(|map| self.matches_in_map(map, path, masked, budget))),
                )
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(Some(false)),
        }
    }

    /// Matches `value` against the pattern. A scalar is compared as Python would print it, in lower
    /// case. A list matches if one of its elements does. `masked` means that secrets in `value`
    /// were replaced by a placeholder, which gives an unknown result.
    fn matches_value(&self, value: &Value, masked: bool, budget: &mut Budget) -> MatchResult {
        budget.spend(VALUE_STEPS)?;
        let text: Cow<'_, str> = match value {
            Value::Object(_) => return Ok(Some(self.matches_any_value)),
            Value::Array(items) => {
                budget.spend(items.len() as u64)?;
                // A nested list, like a mapping, matches only `*`.
                let matches_item = |item: &Value| {
                    if item.is_array() {
                        Ok(Some(self.matches_any_value))
                    } else {
                        self.matches_value(item, masked, budget)
                    }
                };
                return any_match(items.iter().map(matches_item));
            }
            Value::Null => "none".into(),
            Value::Bool(true) => "true".into(),
            Value::Bool(false) => "false".into(),
            Value::Number(number) => number.to_string().into(),
            Value::String(text) => {
                // Lowercasing non-ASCII text costs more, because it needs a table lookup per
                // character.
                let steps = if text.is_ascii() { text.len() / 4 } else { text.len() * 2 };
                budget.spend(steps as u64)?;

                // A masked secret matches `*`. For any other pattern the result is unknown.
                if masked && text.contains(MASK) {
                    return Ok(self.matches_any_value.then_some(true));
                }
                text.to_lowercase().into()
            }
        };

        match &self.value {
            Pattern::Glob(glob) => glob.matches_within(&text, budget).map(Some),
            Pattern::Regex(regex) => regex.matches(&text, budget).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Checks Salt's grain targets of the form `path:glob`, where colons also separate the steps of
    /// the path. Keys are case-sensitive, and values are not.
    #[test]
    fn grains_match_by_path_list_and_text() {
        let grains = json!({
            "os": "Debian", "osrelease": "12", "cpus": 8, "load": 1.5, "virtual": true,
            "none": null, "roles": ["web", "db"], "ip6": ["fe80::1", "fd00::2"], "empty": {},
            "disk": {"sda": {"size": 40, "tags": ["fast", "Boot"]}},
            "nets": [{"name": "eth0"}, {"name": "eth1"}],
        });

        let Value::Object(grains) = grains else { unreachable!("an object was written") };
        for (text, expected) in [
            ("os:Debian", true),
            ("os:debian", true),
            ("os:Deb*", true),
            ("os:Ubuntu", false),
            ("OS:Debian", false),
            ("osrelease:12", true),
            ("cpus:8", true),
            ("cpus:[0-9]", true),
            ("cpus:80", false),
            ("load:1.5", true),
            ("virtual:True", true),
            ("virtual:true", true),
            ("virtual:False", false),
            ("none:None", true),
            ("roles:db", true),
            ("roles:d?", true),
            ("roles:mail", false),
            ("roles:0:web", true),
            ("roles:9:web", false),
            ("ip6:fe80::1", true),
            ("ip6:fe80::*", true),
            ("disk:sda:size:40", true),
            ("disk:sda:size:4", false),
            ("disk:sda:tags:boot", true),
            ("disk:sda:*", true),
            ("disk:*", true),
            ("disk:sda", false),
            ("disk:sdb:*", false),
            ("empty:*", true),
            ("nets:name:eth1", true),
            ("nets:name:eth2", false),
            ("nets:1:name:eth1", true),
            ("absent:*", false),
        ] {
            let pattern = GrainPattern::glob(text, &mut Budget::full()).expect(text);
            assert_eq!(
                pattern.matches("web-1", &grains, &mut Budget::full()),
                Ok(expected),
                "{text}"
            );
        }

        for bad in ["", "os", ":", "os:", ":Debian"] {
            assert!(!GrainPattern::is_well_formed(bad), "{bad:?}");
        }
    }
}
