//! The filters and tests of Jinja and Salt that minijinja lacks or implements differently.

mod addresses;
mod hashes;
mod host;
mod lists;
mod maps;
mod numbers;
mod patterns;
mod strings;

pub(super) use addresses::parse_subnet;
pub(super) use hashes::digest;
pub(super) use host::{random_string, strftime};

use super::arguments::Arguments;
use crate::data::python::{JsonStyle, json_dumps, json_string};
use crate::data::{
    Value, ValueKind, YamlStyle, dump, from_json, iterate, load, lookup_path, python_str,
    template_error, to_mutable,
};
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

type Result<T = Value> = std::result::Result<T, Error>;

/// The implementation of a filter, which takes the filtered value and the filter's arguments.
type FilterFn = dyn Fn(Value, &Arguments) -> Result + Send + Sync;

/// Registers all of this crate's filters and tests.
pub(super) fn register_all(environment: &mut Environment<'_>) {
    // Register the filters that call stock Salt first, so that a built-in filter of the same name
    // replaces them.
    super::foreign::add_filters(environment);
    add_data_filters(environment);
    add_tests(environment);
    addresses::register(environment);
    hashes::register(environment);
    host::register(environment);
    lists::register(environment);
    maps::register(environment);
    numbers::register(environment);
    patterns::register(environment);
    strings::register(environment);
}

/// Registers `apply` as a filter under each of `names`. Templates may pass its arguments by
/// position or by keyword.
fn add_filter(
    environment: &mut Environment<'_>,
    names: &[&'static str],
    apply: impl Fn(Value, &Arguments) -> Result + Send + Sync + 'static,
) {
    let apply: Arc<FilterFn> = Arc::new(apply);
    for name in names {
        add_wrapped_filter(environment, name, apply.clone());
    }
}

/// Registers `apply` as the filter `name`, wrapped in the steps that all filters share.
///
/// The wrapper handles undefined input and rejects unknown keyword arguments. It also tracks values
/// that derive from secrets, which must be masked in output, and from untrusted strings, which a
/// minion controls and could use to inject YAML.
fn add_wrapped_filter(environment: &mut Environment<'_>, name: &'static str, apply: Arc<FilterFn>) {
    environment.add_filter(
        name,
        move |state: &mut State<'_, '_>,
              mut value: Value,
              mut values: Rest<Value>,
              named: Kwargs| {
            if value.is_undefined() && !matches!(name, "default" | "d") {
                // Treat an undefined value as printing it would: fail in strict mode, and otherwise
                // use an empty string.
                value = state.format(value)?.into();
            }

            // `Arguments` expects the keyword arguments as the last value.
            values.push(named.into());
            let arguments = Arguments::from_values(&values);
            let result = apply(value.clone(), &arguments)?;

            // Track secrets and untrusted strings, unless the filter only selects values without
            // changing them. `join` does change a string, which it treats as a list of characters.
            let only_picks = matches!(name, "default" | "d" | "traverse" | "json_query")
                || (name == "join" && value.as_str().is_none());
            if !only_picks {
                super::secrets::track_derived(Some(&value), &values, &result);
                super::secrets::track_stringified_collection(name, &value, &result);
            }

            // JSON quotes every string, so a list or map that was serialized to it is safe to
            // print.
            if matches!(name, "json" | "tojson")
                && value.as_object().is_some()
                && let Some((renderer, json)) = super::current_renderer().zip(result.as_str())
            {
                renderer.0.untrusted.add_serialized(json);
            }

            arguments.reject_unused().map(|()| result)
        },
    );
}

/// Registers the filters that serialize, parse and look up data. A filter looks up each of its
/// `arguments` by position or by keyword.
fn add_data_filters(environment: &mut Environment<'_>) {
    add_filter(environment, &["json"], |value, arguments| {
        let sort_keys = arguments.get(0, "sort_keys").is_none_or(|value| value.is_true());
        let indent = arguments.get(1, "indent").and_then(|value| value.as_usize());
        json_dumps(&value, JsonStyle { sort_keys, indent, ascii: false }).map(Value::from)
    });

    add_filter(environment, &["tojson"], |value, arguments| {
        let indent = arguments.get(0, "indent").filter(|value| !value.is_none());
        let indent = indent.map(|value| value.as_usize().unwrap_or(usize::from(value.is_true())));
        let mut out = json_dumps(&value, JsonStyle { sort_keys: false, indent, ascii: true })?;

        // Jinja's `tojson` escapes the characters that are special in HTML.
        for character in ['<', '>', '&', '\''] {
            out = out.replace(character, &format!("\\u{:04x}", character as u32));
        }
        Ok(out.into())
    });

    add_filter(environment, &["yaml"], |value, arguments| {
        let flow_style = Some(arguments.get(0, "flow_style").is_none_or(|value| value.is_true()));
        Ok(dump(&value, YamlStyle { flow_style, ..YamlStyle::default() })?.trim_end().into())
    });

    environment.add_filter("load_yaml", |text: String| parse_content("yaml", &text));
    environment.add_filter("load_json", |text: String| parse_content("json", &text));
    environment.add_filter("load_text", |text: String| text);
    add_filter(environment, &["yaml_dquote"], |value, _| {
        Ok(json_string(&python_str(&value), /* ascii */ false).into())
    });

    // In YAML's single quotes, a quote and a line break are each written twice.
    add_filter(environment, &["yaml_squote"], |value, _| {
        Ok(format!("'{}'", python_str(&value).replace('\'', "''").replace('\n', "\n\n")).into())
    });

    environment.add_filter("yaml_encode", |value: Value| match value.kind() {
        ValueKind::Map | ValueKind::Seq => {
            Err(template_error("yaml_encode() only works with YAML scalar data"))
        }
        _ => json_dumps(&value, JsonStyle::default()),
    });

    add_filter(environment, &["default", "d"], |value, arguments| {
        let default = arguments.get(0, "default_value").unwrap_or_else(|| "".into());
        let replace_falsy = arguments.truthy(1, "boolean").is_some();
        Ok(if value.is_undefined() || replace_falsy && !value.is_true() {
            to_mutable(&default)
        } else {
            value
        })
    });

    add_filter(environment, &["traverse"], |value, arguments| {
        let delimiter = arguments.delimiter(2);
        let found = lookup_path(&value, &arguments.get(0, "key").unwrap_or_default(), &delimiter);
        Ok(found.or(arguments.get(1, "default")).into())
    });

    environment.add_filter("to_bool", |value: Value| match value.kind() {
        ValueKind::String => {
            ["yes", "1", "true"].contains(&python_str(&value).to_lowercase().as_str())
        }
        ValueKind::Number => f64::try_from(value).is_ok_and(|number| number >= 1.0),
        _ => value.is_true(),
    });
}

/// Parses `content` in the format `kind` (`text`, `json` or `yaml`), for tags and filters such as
/// `load_yaml`.
///
/// Fails if the content is invalid, or if a string that the minion controls would change the
/// structure of the data.
pub(super) fn parse_content(kind: &str, content: &str) -> Result {
    let data = match kind {
        "text" => return Ok(content.into()),
        "json" => serde_json::from_str(content)
            .map(|json| from_json(&json, false))
            .map_err(|cause| template_error(format!("invalid JSON: {cause}")))?,
        "yaml" => load(content, false).map_err(|cause| template_error(cause.to_string()))?,
        other => {
            return Err(template_error(format!(
                "the serializer '{other}' is not built in; use yaml or json"
            )));
        }
    };

    super::outline::check_loaded(content, &data)?;
    Ok(data)
}

/// Registers the Jinja tests that have to follow Python's types: `iterable`, `sequence`, `list` and
/// `callable`.
fn add_tests(environment: &mut Environment<'_>) {
    environment.add_test("iterable", |value: Value| iterate(&value).is_ok());
    environment.add_test("sequence", |value: Value| {
        matches!(
            value.kind(),
            ValueKind::Seq | ValueKind::Iterable | ValueKind::String | ValueKind::Map
        )
    });

    environment.add_test("list", |value: Value| is_list(&value));
    environment.add_test("callable", |value: Value| {
        value.kind() == ValueKind::Plain
            || value.as_object().is_some_and(|object| object.type_name().ends_with("::Macro"))
    });
}

/// Returns whether `value` would be a `list` in Python. This includes the sums and slices of lists,
/// which are iterables in minijinja.
fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) && !value.is_tuple()
}
