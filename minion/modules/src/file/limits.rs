//! The features of Salt's `file` module that are not built in.

use crate::limit::{Query, other_template_engine, source_in_object_store};
use crate::{Limit, python};
use saltern_wire::Map;
use serde_json::json;

pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(other_template_engine).of_states(&["file.*"]),
    Limit::check(source_in_object_store).of_states(&["file.*"]),
    Limit::check(other_serializer).of_states(&["file.serialize"]),
];

/// The options that the built-in YAML serializer obeys.
const YAML_OPTIONS: [&str; 6] =
    ["default_flow_style", "sort_keys", "allow_unicode", "explicit_start", "indent", "width"];

/// The options that the built-in JSON serializer obeys.
const JSON_OPTIONS: [&str; 3] = ["sort_keys", "ensure_ascii", "indent"];

/// Returns the serializer of `file.serialize`, or its first option, if it is not built in.
fn other_serializer(query: &Query<'_>) -> Option<String> {
    let serializer = query.text("serializer").or_else(|| query.text("formatter"));
    let mut options = query.args.mapping("serializer_opts").unwrap_or_default();

    // The state indents JSON unless it is told otherwise.
    options.entry("indent").or_insert(2.into());
    unsupported_serialization(&serializer.unwrap_or_else(|| "yaml".into()).to_lowercase(), &options)
}

/// Returns `serializer`, or the first of its `options`, if it is not built in.
pub(crate) fn unsupported_serialization(serializer: &str, options: &Map) -> Option<String> {
    let supported: &[&str] = match serializer {
        "yaml" => &YAML_OPTIONS,
        "json" => &JSON_OPTIONS,
        other => return Some(format!("the serializer '{other}'")),
    };

    // These separators are Python's default when there is an indent.
    let has_default_separators = serializer == "json"
        && options.get("separators") == Some(&json!([",", ": "]))
        && options.get("indent").is_some_and(python::is_true);
    let is_supported =
        |name: &str| supported.contains(&name) || (name == "separators" && has_default_separators);

    let option = options.keys().find(|name| !is_supported(name))?;
    Some(format!("the option '{option}' of the serializer '{serializer}'"))
}
