//! The limits on the pillar targets of callers who may not read pillar, such as minions.
//!
//! The matches of a target reveal the values that it compares. Such a caller may therefore use only
//! the keys in the setting `pillar_target_keys`, and only with whole values. The limits are checked
//! when the target is compiled, so a refusal says nothing about any pillar.

use super::grain::Comparison;
use super::{DEFAULT_DELIMITER, TargetError, truncate_for_message};
use crate::{Map, Value};

/// The maximum number of listed keys. Each key of a pillar is compared with all of them.
const KEYS_MAX: usize = 64;

/// The maximum length of a listed key, in bytes. The list is part of the replicated settings.
const KEY_BYTES_MAX: usize = 256;

/// The characters that make a glob a pattern.
const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The pillar keys by which every caller may target, such as `role` or `app:tier`. A key includes
/// everything below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PillarKeys(Vec<String>);

/// What the pillar terms of a target may use, and how they are compared.
#[derive(Debug, Clone, Copy)]
pub struct PillarRules<'a> {
    /// The only keys that may be used, and then without patterns. `None` allows everything.
    pub keys: Option<&'a PillarKeys>,
    /// Whether wildcards and regular expressions are ordinary text, as in Salt's `mine.get`.
    pub is_literal: bool,
}

/// The error for a value of the setting `pillar_target_keys` that is not a list of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "it must be a list of at most {KEYS_MAX} pillar keys without wildcards, such as [\"role\", \
     \"app:tier\"]"
)]
pub struct PillarKeysError;

impl PillarKeys {
    /// Checks a value of the setting. Fails unless it is a short list of valid keys.
    pub fn check(value: &Value) -> Result<(), PillarKeysError> {
        let keys = value.as_array().filter(|keys| keys.len() <= KEYS_MAX).ok_or(PillarKeysError)?;
        let is_valid = |key: &Value| key.as_str().is_some_and(Self::is_valid_key);
        if keys.iter().all(is_valid) { Ok(()) } else { Err(PillarKeysError) }
    }

    /// Returns whether `key` can be listed.
    pub fn is_valid_key(key: &str) -> bool {
        key.len() <= KEY_BYTES_MAX
            && !key.contains(WILDCARDS)
            && !key.split(DEFAULT_DELIMITER).any(str::is_empty)
    }

    /// Returns the part of `pillar` that a target with these keys is matched against. Lists and
    /// scalars on the way to a key are kept, because Salt also looks for the key in those.
    pub fn project(&self, pillar: &Map) -> Map {
        let keys: Vec<&str> = self.0.iter().map(String::as_str).collect();
        project(pillar, &keys)
    }

    /// Returns whether the pillar target `text` begins with a listed key and `delimiter`.
    fn covers(&self, text: &str, delimiter: &str) -> bool {
        // With another delimiter, the colon of a nested key would be part of a name.
        let is_usable =
            |key: &&String| delimiter == DEFAULT_DELIMITER || !key.contains(DEFAULT_DELIMITER);
        let mut rests = self.0.iter().filter(is_usable).filter_map(|key| text.strip_prefix(&**key));
        rests.any(|rest| rest.starts_with(delimiter))
    }
}

impl From<Vec<String>> for PillarKeys {
    fn from(keys: Vec<String>) -> Self {
        Self(keys)
    }
}

impl PillarRules<'_> {
    /// The rules for a caller who may read pillar.
    pub const ANY: Self = Self { keys: None, is_literal: false };

    /// Returns the comparison to use for the pillar target `text`. `written` is the comparison that
    /// the target's syntax asks for.
    ///
    /// Fails if these rules do not allow its key or its pattern.
    pub(super) fn comparison(
        self,
        text: &str,
        delimiter: &str,
        written: Comparison,
    ) -> Result<Comparison, TargetError> {
        let comparison = if self.is_literal { Comparison::Exact } else { written };
        let Some(keys) = self.keys else { return Ok(comparison) };
        if !keys.covers(text, delimiter) {
            return Err(TargetError::PillarKeyNotListed { word: truncate_for_message(text) });
        }

        let is_pattern = match comparison {
            Comparison::Glob => text.contains(WILDCARDS),
            Comparison::Regex { .. } => true,
            Comparison::Exact => false,
        };
        if is_pattern {
            return Err(TargetError::PillarPattern { word: truncate_for_message(text) });
        }
        Ok(comparison)
    }
}

/// Returns the entries of `mapping` that are on the way to one of `keys`, or below one.
fn project(mapping: &Map, keys: &[&str]) -> Map {
    let mut kept = Map::new();
    for (name, value) in mapping {
        let is_listed = keys.contains(&name.as_str());
        let below: Vec<&str> = keys
            .iter()
            .filter_map(|key| key.strip_prefix(name.as_str())?.strip_prefix(DEFAULT_DELIMITER))
            .collect();
        if !is_listed && below.is_empty() {
            continue;
        }

        let value = if is_listed { value.clone() } else { project_value(value, &below) };
        kept.insert(name.clone(), value);
    }
    kept
}

/// Returns `value`, which is on the way to `keys`, without the other entries of its mappings.
fn project_value(value: &Value, keys: &[&str]) -> Value {
    let begins_with_index = |key: &&str| {
        key.split(DEFAULT_DELIMITER).next().is_some_and(|first| first.parse::<isize>().is_ok())
    };

    if let Some(mapping) = value.as_object() {
        return Value::Object(project(mapping, keys));
    }
    match value.as_array() {
        Some(items) if !keys.iter().any(begins_with_index) => {
            items.iter().map(|item| project_value(item, keys)).collect()
        }
        Some(_) | None => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MinionId;
    use crate::target::{Budget, NodeGroups, Target, TargetKind};
    use proptest::prelude::*;
    use serde_json::json;

    fn keys() -> PillarKeys {
        vec!["role".to_owned(), "app:tier".to_owned()].into()
    }

    fn pillar(secret: &str) -> Map {
        let app = json!({"tier": "front", "tier_key": secret, "key": secret});
        let all = json!({"role": ["web"], "roles": secret, "r": {"le": secret}, "app": app});
        serde_json::from_value(all).unwrap()
    }

    /// Matches the compound target `expression` as for a caller who may not read pillar.
    fn matches(expression: &str, is_literal: bool, secret: &str) -> Result<bool, TargetError> {
        let keys = keys();
        let definitions = json!({"webs": "I@role:web", "spies": "I@app:key:a"});
        let groups = NodeGroups::from(definitions.as_object().unwrap().clone());
        let rules = PillarRules { keys: Some(&keys), is_literal };
        let mut budget = Budget::full();
        let target = Target::new(TargetKind::Compound, expression);
        let matcher = target.pillar_matcher(&groups, rules, &mut budget)?;

        let id = MinionId::new("web-1").unwrap();
        let listed = keys.project(&pillar(secret));
        Ok(matcher.matches_with_pillar(&id, &Map::new(), Some(&listed), &mut budget)? == Some(true))
    }

    #[test]
    fn a_listed_key_matches_its_whole_value() {
        for target in ["I@role:web", "I%@role%web", "I@app:tier:front", "N@webs"] {
            assert_eq!(matches(target, false, "a"), Ok(true), "{target}");
        }
        assert_eq!(matches("I@role:we", false, "a"), Ok(false));
    }

    #[test]
    fn an_unlisted_key_is_refused() {
        for target in [
            "I@roles:a",
            "I@*:a",
            "I@app:key:a",
            "I@app:tier",
            "I_@app_tier_key:a",
            "web-1 or not J@app:key:a",
            "N@spies",
        ] {
            let result = matches(target, true, "a");
            assert!(matches!(result, Err(TargetError::PillarKeyNotListed { .. })), "{target}");
        }
    }

    #[test]
    fn a_pattern_is_text_if_literal_and_refused_otherwise() {
        for target in ["I@role:w*", "I@role:we?", "I@role:[w]eb", "J@role:w.b"] {
            assert_eq!(matches(target, true, "a"), Ok(false), "{target}");
            let result = matches(target, false, "a");
            assert!(matches!(result, Err(TargetError::PillarPattern { .. })), "{target}");
        }
        assert_eq!(matches("J@role:web", true, "a"), Ok(true));
    }

    #[test]
    fn a_list_on_the_way_to_a_key_loses_its_unlisted_entries() {
        let whole = json!({"app": [{"tier": "front", "key": "a"}, {"key": "b"}]});
        let listed = keys().project(whole.as_object().unwrap());
        assert_eq!(Value::Object(listed), json!({"app": [{"tier": "front"}, {}]}));
    }

    #[test]
    fn the_setting_is_a_list_of_keys_without_wildcards() {
        assert_eq!(PillarKeys::check(&json!(["role", "app:tier"])), Ok(()));
        for value in [json!("role"), json!(["*"]), json!([""]), json!(["a::b"]), json!([1])] {
            assert_eq!(PillarKeys::check(&value), Err(PillarKeysError), "{value}");
        }
    }

    proptest! {
        #[test]
        fn an_unlisted_value_never_changes_the_result(
            target in "[IJ][o_%]?@(role|app:tier|app_tier)([:o_%](s|key|\\*|a)?){1,3}",
            is_literal in any::<bool>(),
        ) {
            prop_assert_eq!(matches(&target, is_literal, "a"), matches(&target, is_literal, "b"));
        }
    }
}
