//! The settings that are [options of Salt's master](saltern_wire::master_options).

use super::Settings;
use saltern_wire::Map;
use saltern_wire::master_options::DEFAULTS;
use serde_json::json;

impl Settings {
    /// Returns the options that differ from their defaults, by name.
    pub fn master_options(&self) -> Map {
        let mut options = all_of(self);
        options.retain(|name, value| DEFAULTS.get(name) != Some(&*value));
        options
    }
}

/// Returns the value of every option in `settings`, by name.
fn all_of(settings: &Settings) -> Map {
    let options = [
        ("allow_undefined", json!(settings.allow_undefined)),
        ("default_top", json!(settings.default_top)),
        ("env_order", json!(settings.env_order)),
        ("failhard", json!(settings.failhard)),
        ("jinja_env", json!(settings.jinja_env)),
        ("jinja_lstrip_blocks", json!(settings.jinja_lstrip_blocks)),
        ("jinja_sls_env", json!(settings.jinja_sls_env)),
        ("jinja_trim_blocks", json!(settings.jinja_trim_blocks)),
        ("pillar_includes_override_sls", json!(settings.pillar_includes_override_sls)),
        ("pillar_merge_lists", json!(settings.pillar_merge_lists)),
        ("pillar_source_merging_strategy", json!(settings.pillar_source_merging_strategy)),
        ("pillarenv", json!(settings.pillarenv)),
        ("pillarenv_from_saltenv", json!(settings.pillarenv_from_saltenv)),
        ("renderer", json!(settings.renderer)),
        ("salt_compatibility", json!(settings.salt_compatibility)),
        ("state_aggregate", json!(settings.state_aggregate)),
        ("state_auto_order", json!(settings.state_auto_order)),
        ("state_events", json!(settings.state_events)),
        ("state_top", json!(settings.state_top)),
        ("state_top_saltenv", json!(settings.state_top_saltenv)),
        ("strict", json!(settings.strict)),
        ("top_file_merging_strategy", json!(settings.top_file_merging_strategy)),
    ];
    options.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::Value;
    use saltern_wire::master_options::check;

    #[test]
    fn every_option_is_the_setting_of_the_same_name() {
        assert_eq!(all_of(&Settings::default()), *DEFAULTS);

        for (name, default) in DEFAULTS.iter() {
            let value = match default {
                Value::Bool(default) => json!(!default),
                Value::Array(_) => json!(["other"]),
                Value::Object(_) => json!({"trim_blocks": true}),
                Value::Number(_) => json!(3006),
                Value::Null | Value::String(_) => json!("other"),
            };
            let settings = Settings::default().with(name, &value).expect(name);
            assert_eq!(Value::from(settings.master_options()), json!({ name: value }));
        }
    }

    #[test]
    fn a_value_that_is_not_obeyed_is_refused() {
        for (name, value, expected) in [
            ("state_aggregate", json!(["pkg"]), "it must have the same type as its default, false"),
            ("renderer", json!("a".repeat(5000)), "it must not be longer than 4096 bytes"),
            ("state_top", json!(""), "it must not be empty"),
            ("top_file_merging_strategy", json!("all"), "is not supported; use one of merge,"),
            ("pillar_source_merging_strategy", json!("aggregate"), "'aggregate' is not supported"),
            ("env_order", json!(["base", ""]), "environment"),
            ("jinja_env", json!({"trim_blocks": "%"}), "is not supported; use true or false"),
        ] {
            let error = Settings::check_range(name, &value).expect_err(name).to_string();
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }

        let spelled_out = json!({"block_start_string": "{%", "trim_blocks": true});
        assert_eq!(check("jinja_sls_env", &spelled_out), Ok(()));
    }
}
