//! The features of Salt's `file` module that are not built in.

use super::retention::NameFormat;
use crate::limit::{Query, other_template_engine, source_in_object_store};
use crate::{Limit, python};
use saltern_wire::Map;
use serde_json::json;

pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(other_template_engine).of_states(&["file.*"]).of_functions(&[
        "cp.get_dir",
        "cp.get_file",
        "cp.get_template",
        "file.check_managed_changes",
        "file.get_managed",
    ]),
    Limit::check(source_in_object_store).of_states(&["file.*"]).of_functions(&[
        "file.check_file_meta",
        "file.check_managed_changes",
        "file.get_managed",
        "file.get_source_sum",
        "file.manage_file",
        "file.source_list",
    ]),
    Limit::check(path_in_object_store).of_states(&["file.cached", "file.not_cached"]).of_functions(
        &["archive.list", "cp.cache_file", "cp.get_file", "cp.get_template", "cp.get_url"],
    ),
    Limit::check(other_signature_backend).of_states(&[
        "archive.extracted",
        "file.cached",
        "file.managed",
    ]),
    Limit::check(other_time_format).of_states(&["file.retention_schedule"]),
    // A function returns JSON, which cannot hold bytes.
    Limit::arguments(&["binary"])
        .of_functions(&["file.read"])
        .never_bridged("copy the file with cp.push, or print it with the program base64"),
    // Shadow mode allows `file.find` as read-only, so an action such as `delete` must not reach
    // stock Salt.
    Limit::check(action_of_find)
        .of_functions(&["file.find"])
        .never_bridged("pass criteria as NAME=VALUE, and delete with file.remove or file.tidied"),
    Limit::check(empty_mode)
        .of_states(&["file.directory", "file.managed", "file.recurse", "file.serialize"])
        .never_bridged("Salt reads it as 0000, so give that or another mode, or remove it"),
    Limit::check(other_serializer).of_states(&["file.serialize"]),
];

/// The options that the built-in YAML serializer obeys.
const YAML_OPTIONS: [&str; 7] = [
    "default_flow_style",
    "default_style",
    "sort_keys",
    "allow_unicode",
    "explicit_start",
    "indent",
    "width",
];

/// The options that the built-in JSON serializer obeys.
const JSON_OPTIONS: [&str; 3] = ["sort_keys", "ensure_ascii", "indent"];

/// Returns the kind of object store, such as S3, that the argument `path` or `name` refers to.
fn path_in_object_store(query: &Query<'_>) -> Option<String> {
    let url = query.text("path").or_else(|| query.text("name"))?;
    let scheme = ["s3://", "swift://"].into_iter().find(|scheme| url.starts_with(scheme))?;
    Some(format!("a source in {scheme}"))
}

/// Returns the first word after the path of `file.find`, other than the default action `print`.
fn action_of_find(query: &Query<'_>) -> Option<String> {
    let word = query.args.rest().iter().find(|word| **word != "print")?;
    Some(format!("the argument '{}' of file.find", python::text(word)))
}

/// Returns the first argument for a mode that is an empty string.
fn empty_mode(query: &Query<'_>) -> Option<String> {
    let is_empty = |name: &&str| query.args.get(name).is_some_and(|mode| mode == "");
    let is_declared = |name: &&str| query.parameters.iter().any(|known| known.name == *name);
    let name = ["mode", "dir_mode", "file_mode"].into_iter().filter(is_declared).find(is_empty)?;
    Some(format!("an empty string as '{name}'"))
}

/// Returns the argument `strptime_format` if it has a directive that is not built in.
fn other_time_format(query: &Query<'_>) -> Option<String> {
    let format = query.text("strptime_format").filter(|text| NameFormat::parse(text).is_err())?;
    Some(format!("the strptime_format '{format}'"))
}

/// Returns the module that the argument `sig_backend` names, if it is not built in.
fn other_signature_backend(query: &Query<'_>) -> Option<String> {
    let backend = query.text("sig_backend").filter(|name| name != "gpg" && name != "asymmetric")?;
    Some(format!("the signature backend '{backend}'"))
}

/// Returns the serializer of `file.serialize`, or its first option, if it is not built in.
fn other_serializer(query: &Query<'_>) -> Option<String> {
    let serializer = query.text("serializer").or_else(|| query.text("formatter"));
    let serializer = serializer.unwrap_or_else(|| "yaml".into()).to_lowercase();
    let mut options = query.args.mapping("serializer_opts").unwrap_or_default();

    // The state indents JSON unless it is told otherwise.
    if serializer == "json" {
        options.entry("indent").or_insert(2.into());
    }

    let merges = query.args.non_empty("merge_if_exists").is_some();
    let parsing = query.args.mapping("deserializer_opts").ok().filter(|_| merges);
    let parsing = parsing.unwrap_or_default();
    let is_supported = |name: &str| serializer == "configparser" && name == "defaults";
    unsupported_serialization(&serializer, &options).or_else(|| {
        let option = parsing.keys().find(|name| !is_supported(name))?;
        Some(format!("the option '{option}' of the deserializer '{serializer}'"))
    })
}

/// Returns `serializer`, or the first of its `options`, if it is not built in.
pub(crate) fn unsupported_serialization(serializer: &str, options: &Map) -> Option<String> {
    let supported: &[&str] = match serializer {
        "yaml" => &YAML_OPTIONS,
        "json" => &JSON_OPTIONS,
        "configparser" => &["defaults"],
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
