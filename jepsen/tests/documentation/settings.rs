//! Generates `ops/docs/reference/settings.md` from the doc comments of the cluster settings.

use crate::markdown::{begin_page, code_list, paragraphs};
use crate::page;
use saltern_config::MasterKeys;
use saltern_config_loader::{Change, KeySet};
use saltern_model::settings::Settings;
use saltern_wire::Value;

const INTRODUCTION: &str = "\
Cluster settings are stored in the cluster, so they have the same value on every master. You change
a setting once, through any master, and you do not have to restart anything. Changing a setting
requires the admin role.

```console
$ saltern config get job_ttl_ms
NAME        VALUE
job_ttl_ms  60000
$ saltern config set job_ttl_ms 120000
NAME        VALUE
job_ttl_ms  120000
```

`saltern config get` without a name shows all settings. A few settings are also keys of
`master.yaml`. [Change settings](../how-to/change-settings.md) explains which value wins. Options that
concern only one master or minion are in [Configuration files](configuration.md).
";

/// The words with which the last paragraph of a setting's doc comment begins.
const CHANGE_PREFIX: &str = "A change ";

/// Returns the type and range of the setting `name` with the schema `property`. `root` is the
/// schema of all settings.
fn type_and_range(name: &str, property: &Value, root: &Value) -> String {
    if let Some(range) = Settings::range(name) {
        return match *range.end() {
            u64::MAX => format!("integer, {} or greater", range.start()),
            end => format!("integer from {} to {end}", range.start()),
        };
    }

    if let Some(reference) = property["$ref"].as_str() {
        let definition = root.pointer(reference.trim_start_matches('#')).expect("a definition");
        let variants = definition["oneOf"].as_array().expect("an enum with doc comments");
        let names = variants.iter().filter_map(|variant| variant["const"].as_str());
        return format!("one of {}", code_list(names));
    }

    match property["type"].as_str() {
        Some("boolean") => "`true` or `false`".into(),
        Some("string") => "string".into(),
        Some("array") => "list".into(),
        Some("object") => "mapping".into(),
        _ => panic!("the reference cannot describe the type {property}"),
    }
}

/// Returns a default value as an operator would type it.
fn render_default(value: &Value) -> String {
    match value.as_str() {
        Some(text) if !text.is_empty() => format!("`{text}`"),
        Some(_) | None => format!("`{value}`"),
    }
}

#[test]
fn the_settings_reference_is_up_to_date() {
    let root = schemars::schema_for!(Settings).to_value();
    let mut properties = Vec::from_iter(root["properties"].as_object().expect("a struct"));
    properties.sort_by_key(|(name, _)| *name);

    let mut text = begin_page("Cluster settings", INTRODUCTION);
    for (name, property) in properties {
        let comment = property["description"].as_str().unwrap_or_default();
        let parts = comment.rsplit_once("\n\n");
        let Some((description, change)) = parts.filter(|parts| parts.1.starts_with(CHANGE_PREFIX))
        else {
            panic!("describe `{name}`, and end with a paragraph that begins {CHANGE_PREFIX:?}");
        };
        let default = Settings::default().get(name).expect("every setting has a default");

        text += &format!("\n## `{name}`\n\n{}\n\n", paragraphs(description));
        text += &format!("{}\n\n", paragraphs(change));
        text += &format!("- Type: {}\n", type_and_range(name, property, &root));
        text += &format!("- Default: {}\n", render_default(&default));
        if MasterKeys::keys().any(|key| key.name == name.as_str()) {
            text += &format!("- Key in `master.yaml`: [`{name}`](configuration.md#{name})\n");
        }
    }

    page::assert_up_to_date("reference/settings.md", &text);
}

#[test]
fn exactly_the_keys_that_are_cluster_settings_are_documented_as_such() {
    for key in MasterKeys::keys() {
        let is_setting = Settings::default().get(key.name).is_some();

        assert_eq!(key.change == Change::ClusterSetting, is_setting, "`{}`", key.name);
    }
}
