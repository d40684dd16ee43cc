//! Jinja's and Salt's filters and tests, as far as minijinja lacks them or does something else.

mod addresses;
mod hashes;
mod host;
mod lists;
mod maps;
mod numbers;
mod patterns;
mod strings;

pub(super) use addresses::subnet;
pub(super) use hashes::digest;
pub(super) use host::{random_text, strftime};

use super::arguments::Arguments;
use crate::data::python::{Json, json, json_text};
use crate::data::{
    Style, Value, ValueKind, changeable, dump, error, find, from_json, iterate, load, text,
};
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

type Result<T = Value> = std::result::Result<T, Error>;

type Filter = dyn Fn(Value, &Arguments) -> Result + Send + Sync;

pub(super) fn add(environment: &mut Environment<'_>) {
    // First, so that a filter that is built in wins.
    super::foreign::add_filters(environment);
    add_data(environment);
    add_tests(environment);
    addresses::add(environment);
    hashes::add(environment);
    host::add(environment);
    lists::add(environment);
    maps::add(environment);
    numbers::add(environment);
    patterns::add(environment);
    strings::add(environment);
}

/// Adds a filter with optional arguments, each by place or by name.
fn filter(
    environment: &mut Environment<'_>,
    names: &[&'static str],
    work: impl Fn(Value, &Arguments) -> Result + Send + Sync + 'static,
) {
    let work: Arc<Filter> = Arc::new(work);
    for name in names {
        register(environment, name, work.clone());
    }
}

/// Not generic, so that minijinja's conversion of arguments is compiled once for all filters.
fn register(environment: &mut Environment<'_>, name: &'static str, work: Arc<Filter>) {
    environment.add_filter(
        name,
        move |state: &mut State<'_, '_>,
              mut value: Value,
              mut values: Rest<Value>,
              named: Kwargs| {
            if value.is_undefined() && !matches!(name, "default" | "d") {
                // An error wherever printing it would be one.
                value = state.format(value)?.into();
            }

            values.push(named.into());
            let arguments = Arguments::of(&values);
            let result = work(value.clone(), &arguments)?;

            // These pick values and change none. `join` does change a text, which it takes as a
            // list of characters.
            let only_picks = matches!(name, "default" | "d" | "traverse" | "json_query")
                || (name == "join" && value.as_str().is_none());
            if !only_picks {
                super::secrets::follow(Some(&value), &values, &result);
                super::secrets::follow_collection(name, &value, &result);
            }

            if matches!(name, "json" | "tojson")
                && value.as_object().is_some()
                && let Some((renderer, json)) = super::current_renderer().zip(result.as_str())
            {
                renderer.0.untrusted.add_serialized(json);
            }

            arguments.end().map(|()| result)
        },
    );
}

fn add_data(environment: &mut Environment<'_>) {
    filter(environment, &["json"], |value, arguments| {
        let sort_keys = arguments.get(0, "sort_keys").is_none_or(|value| value.is_true());
        let indent = arguments.get(1, "indent").and_then(|value| value.as_usize());
        json(&value, Json { sort_keys, indent, ascii: false }).map(Value::from)
    });

    filter(environment, &["tojson"], |value, arguments| {
        let indent = arguments.get(0, "indent").filter(|value| !value.is_none());
        let indent = indent.map(|value| value.as_usize().unwrap_or(usize::from(value.is_true())));
        let mut out = json(&value, Json { sort_keys: false, indent, ascii: true })?;
        for sign in ['<', '>', '&', '\''] {
            out = out.replace(sign, &format!("\\u{:04x}", sign as u32));
        }
        Ok(out.into())
    });

    filter(environment, &["yaml"], |value, arguments| {
        let brackets = Some(arguments.get(0, "flow_style").is_none_or(|value| value.is_true()));
        Ok(dump(&value, Style { brackets, ..Style::default() })?.trim_end().into())
    });
    environment.add_filter("load_yaml", |text: String| read("yaml", &text));
    environment.add_filter("load_json", |text: String| read("json", &text));
    environment.add_filter("load_text", |text: String| text);
    filter(environment, &["yaml_dquote"], |value, _| Ok(json_text(&text(&value), false).into()));
    filter(environment, &["yaml_squote"], |value, _| {
        Ok(format!("'{}'", text(&value).replace('\'', "''").replace('\n', "\n\n")).into())
    });

    environment.add_filter("yaml_encode", |value: Value| match value.kind() {
        ValueKind::Map | ValueKind::Seq => {
            Err(error("yaml_encode() only works with YAML scalar data"))
        }
        _ => json(&value, Json::default()),
    });

    filter(environment, &["default", "d"], |value, arguments| {
        let default = arguments.get(0, "default_value").unwrap_or_else(|| "".into());
        let empty_too = arguments.given(1, "boolean").is_some();
        Ok(if value.is_undefined() || empty_too && !value.is_true() {
            changeable(&default)
        } else {
            value
        })
    });

    filter(environment, &["traverse"], |value, arguments| {
        let delimiter = arguments.delimiter(2);
        let found = find(&value, &arguments.get(0, "key").unwrap_or_default(), &delimiter);
        Ok(found.or(arguments.get(1, "default")).into())
    });
    environment.add_filter("to_bool", |value: Value| match value.kind() {
        ValueKind::String => ["yes", "1", "true"].contains(&text(&value).to_lowercase().as_str()),
        ValueKind::Number => f64::try_from(value).is_ok_and(|number| number >= 1.0),
        _ => value.is_true(),
    });
}

/// Data from a template's text, for the tags and filters that load it.
pub(super) fn read(kind: &str, content: &str) -> Result {
    let data = match kind {
        "text" => return Ok(content.into()),
        "json" => serde_json::from_str(content)
            .map(|json| from_json(&json, false))
            .map_err(|cause| error(format!("JSON: {cause}")))?,
        "yaml" => load(content, false).map_err(|cause| error(cause.to_string()))?,
        other => return Err(error(format!("the serializer '{other}' is not built in"))),
    };

    super::outline::check_loaded(content, &data)?;
    Ok(data)
}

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

/// Sums and slices of lists are iterators in minijinja.
fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) && !value.is_tuple()
}
