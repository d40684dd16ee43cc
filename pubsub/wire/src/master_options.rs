//! The options of Salt's master that decide how states and pillar are rendered.
//!
//! Each option is a cluster setting, so every master gives the same answer. A job that pins
//! revisions also carries the options that differ from their defaults (ADR 65). A minion has keys
//! of the same names, for runs without masters. This module has the rules that both share: which
//! values are obeyed, and whose value wins.

use crate::files::Environment;
use crate::{Map, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::LazyLock;

/// The maximum size of one option as JSON, in bytes. Every state job carries the options.
const OPTION_BYTES_MAX: usize = 4096;

/// The options for which the cluster's value replaces the minion's, even if it is the default.
const REPLACED: [&str; 12] = [
    "default_top",
    "env_order",
    "jinja_env",
    "jinja_lstrip_blocks",
    "jinja_sls_env",
    "jinja_trim_blocks",
    "renderer",
    "salt_compatibility",
    "state_auto_order",
    "state_top",
    "state_top_saltenv",
    "top_file_merging_strategy",
];

/// The options that are on if either the cluster or the minion turns them on.
const COMBINED: [&str; 4] = ["failhard", "state_aggregate", "state_events", "strict"];

/// The Jinja options that can also be turned on outside `jinja_env`, by a Salt option with the
/// prefix `jinja_`, such as `jinja_trim_blocks`.
pub const JINJA_SWITCHES: [&str; 2] = ["trim_blocks", "lstrip_blocks"];

/// The reason why the value of an option cannot be obeyed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOption(String);

/// The release of Salt that decides where the releases give conflicting results for the same input.
/// It is the value of the option `salt_compatibility` (ADR 136).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SaltVersion {
    /// Salt 3006. Salt 3007 compiles and orders states in the same way.
    V3006,
    /// Salt 3008.
    #[default]
    V3008,
}

impl SaltVersion {
    /// Returns the version that behaves most like Salt's major `release`, such as 3007.
    pub fn nearest_to(release: u64) -> Self {
        if release < 3008 { Self::V3006 } else { Self::V3008 }
    }

    /// Returns the version that `value` of the option `salt_compatibility` selects, or the default
    /// if the option is not set.
    pub fn from_option(value: &Value) -> Self {
        value.as_u64().map(Self::nearest_to).unwrap_or_default()
    }

    /// Returns the number of the release, as the option has it.
    pub fn number(self) -> u64 {
        match self {
            Self::V3006 => 3006,
            Self::V3008 => 3008,
        }
    }
}

/// The default of every option, by name.
pub static DEFAULTS: LazyLock<Map> = LazyLock::new(|| {
    let defaults = [
        ("allow_undefined", json!(false)),
        ("default_top", json!("base")),
        ("env_order", json!([])),
        ("failhard", json!(false)),
        ("jinja_env", json!({})),
        ("jinja_lstrip_blocks", json!(false)),
        ("jinja_sls_env", json!({})),
        ("jinja_trim_blocks", json!(false)),
        ("pillar_includes_override_sls", json!(false)),
        ("pillar_merge_lists", json!(false)),
        ("pillar_source_merging_strategy", json!("smart")),
        ("pillarenv", json!("")),
        ("pillarenv_from_saltenv", json!(false)),
        ("renderer", json!("jinja|yaml")),
        ("salt_compatibility", json!(SaltVersion::default().number())),
        ("state_aggregate", json!(false)),
        ("state_auto_order", json!(true)),
        ("state_events", json!(false)),
        ("state_top", json!("top.sls")),
        ("state_top_saltenv", json!("")),
        ("strict", json!(false)),
        ("top_file_merging_strategy", json!("merge")),
    ];
    defaults.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
});

/// Returns the names of all options.
pub fn names() -> impl Iterator<Item = &'static str> {
    DEFAULTS.keys().map(String::as_str)
}

/// Returns the value of every option that a minion takes from its master, including the defaults.
/// `cluster` has the cluster's options that differ from their defaults.
pub fn for_minions(cluster: &Map) -> Map {
    let value = |name: &str| cluster.get(name).unwrap_or(&DEFAULTS[name]).clone();
    REPLACED.into_iter().chain(COMBINED).map(|name| (name.to_owned(), value(name))).collect()
}

/// Returns the path of the top file in an environment, given the value of the option `state_top`.
pub fn top_file_path(state_top: Option<&str>) -> &str {
    let path = state_top.unwrap_or("top.sls");
    path.strip_prefix("salt://").unwrap_or(path).trim_start_matches('/')
}

/// Applies the `cluster`'s options, as [`of`] returns them, to the options of a `minion`.
///
/// Returns the names of the minion's options whose values were neither the default nor the
/// cluster's, and are therefore not in effect.
pub fn adopt(minion: &mut Map, cluster: &Map) -> Vec<&'static str> {
    let mut overridden = Vec::new();
    for name in REPLACED {
        let own = minion.shift_remove(name).filter(|own| DEFAULTS.get(name) != Some(own));
        if own.is_some() && own.as_ref() != cluster.get(name) {
            overridden.push(name);
        }
        minion.extend(cluster.get(name).map(|value| (name.to_owned(), value.clone())));
    }

    for name in COMBINED {
        if cluster.contains_key(name) {
            minion.insert(name.into(), true.into());
        }
    }
    overridden
}

/// Checks that `value` of the option `name` is obeyed. Accepts any value of other names.
///
/// Fails if the value has the wrong type, is too large, or is not supported.
pub fn check(name: &str, value: &Value) -> Result<(), InvalidOption> {
    let Some(default) = DEFAULTS.get(name) else { return Ok(()) };
    let refuse = |reason: String| Err(InvalidOption(reason));
    if std::mem::discriminant(default) != std::mem::discriminant(value) {
        return refuse(format!("it must have the same type as its default, {default}"));
    }
    if value.to_string().len() > OPTION_BYTES_MAX {
        return refuse(format!("it must not be longer than {OPTION_BYTES_MAX} bytes"));
    }

    let text = value.as_str().unwrap_or_default();
    let one_of = |choices: &[&str]| {
        if choices.contains(&text) {
            return Ok(());
        }
        refuse(format!("'{text}' is not supported; use one of {}", choices.join(", ")))
    };
    match name {
        "top_file_merging_strategy" => one_of(&["merge", "merge_all", "same"]),
        "pillar_source_merging_strategy" => one_of(&["smart", "recurse", "overwrite", "none"]),
        "salt_compatibility" if !matches!(value.as_u64(), Some(3006..=3008)) => {
            refuse(format!("{value} is not supported; use 3008, or 3006 for any earlier release"))
        }
        "renderer" | "state_top" if text.is_empty() => refuse("it must not be empty".into()),
        "state_top_saltenv" | "pillarenv" if text.is_empty() => Ok(()),
        "state_top_saltenv" | "pillarenv" | "default_top" => check_environment(value),
        "env_order" => value.as_array().into_iter().flatten().try_for_each(check_environment),
        "jinja_env" | "jinja_sls_env" => {
            let mut options = value.as_object().into_iter().flatten();
            options.try_for_each(|(name, value)| check_jinja_option(name, value))
        }
        _ => Ok(()),
    }
}

/// Returns the default of the Jinja option `name`, or `None` if Salt ignores that option. As in
/// Salt, the case of the name does not matter.
pub fn jinja_default(name: &str) -> Option<Value> {
    Some(match name.to_lowercase().as_str() {
        "block_start_string" => "{%".into(),
        "block_end_string" => "%}".into(),
        "variable_start_string" => "{{".into(),
        "variable_end_string" => "}}".into(),
        "comment_start_string" => "{#".into(),
        "comment_end_string" => "#}".into(),
        "line_statement_prefix" | "line_comment_prefix" => Value::Null,
        "newline_sequence" => "\n".into(),
        "trim_blocks" | "lstrip_blocks" | "keep_trailing_newline" => false.into(),
        _ => return None,
    })
}

/// Fails unless `name` is a Jinja option that Salt obeys, and `value` is valid for it.
pub fn check_jinja_option(name: &str, value: &Value) -> Result<(), InvalidOption> {
    let text = value.as_str().unwrap_or_default();
    let (is_valid, advice) = match jinja_default(name) {
        // Escaping is off anyway.
        None => (name == "autoescape" && *value == false, "remove it, because Salt ignores it too"),
        Some(Value::Bool(_)) => (value.is_boolean(), "use true or false"),
        Some(Value::Null) => (value.is_null() || !text.is_empty(), "use a string or null"),
        Some(default) if default == "\n" => {
            (["\n", "\r\n", "\r"].contains(&text), r#"use "\n", "\r\n" or "\r""#)
        }
        Some(_) => (!text.is_empty(), "use a string that is not empty"),
    };
    if is_valid {
        return Ok(());
    }
    Err(InvalidOption(format!("the Jinja option `{name}: {value}` is not supported; {advice}")))
}

/// Fails unless `value` is a valid name of an environment.
fn check_environment(value: &Value) -> Result<(), InvalidOption> {
    let name = Environment::new(value.as_str().unwrap_or_default());
    name.map(drop).map_err(|error| InvalidOption(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(value: Value) -> Map {
        value.as_object().expect("a mapping").clone()
    }

    #[test]
    fn the_cluster_wins_over_the_minion_and_keeps_its_pillar_options_to_itself() {
        let mut minion = map(json!({
            "jinja_env": {"trim_blocks": true},
            "state_top": "own.sls",
            "renderer": "jinja|yaml",
            "failhard": true,
        }));
        let cluster =
            map(json!({"state_top": "all.sls", "state_aggregate": true, "pillarenv": "prod"}));

        let overridden = adopt(&mut minion, &cluster);

        assert_eq!(overridden, ["jinja_env", "state_top"]);
        let expected = json!({"state_top": "all.sls", "failhard": true, "state_aggregate": true});
        assert_eq!(minion, map(expected));
    }
}
