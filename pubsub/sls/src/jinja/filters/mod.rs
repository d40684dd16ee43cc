//! The filters and tests of Jinja and Salt that minijinja lacks or implements differently.

mod addresses;
mod combinations;
mod hashes;
mod host;
mod items;
mod lists;
mod maps;
mod numbers;
mod patterns;
mod pprint;
mod predicates;
mod random;
mod strings;
mod wordwrap;
mod xml;

pub(super) use addresses::parse_subnet;
pub(super) use hashes::{base64_decode, base64_encode, digest, hmac};
pub(super) use host::{random_string, strftime};
pub(super) use items::item_of;
pub(super) use patterns::cached_regex;
pub(super) use strings::escape_html;

use super::arguments::{Arguments, KEYWORD_ONLY};
use super::tracking;
use crate::data::python::{JsonStyle, format_number, json_dumps};
use crate::data::values::is_list;
use crate::data::{
    List, Range, Value, ValueKind, YamlStyle, dump, from_json, iterate, list_of, load, lookup_path,
    map_of, pairs, python_str, template_error, to_mutable,
};
use crate::guard::{Guard, ParseError};
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, ErrorKind, State};
use saltern_wire::Decoder;
use std::sync::Arc;

type Result<T = Value> = std::result::Result<T, Error>;

/// The implementation of a filter, which takes the state of the rendering, the filtered value and
/// the filter's arguments.
type FilterFn = dyn Fn(&mut State<'_, '_>, Value, &Arguments) -> Result + Send + Sync;

/// The filters that keep Jinja's `safe` mark, which exempts a string from HTML escaping.
const KEEP_SAFETY: [&str; 8] =
    ["capitalize", "center", "indent", "lower", "string", "trim", "truncate", "upper"];

/// Registers all of this crate's filters and tests.
pub(super) fn register_all(environment: &mut Environment<'_>) {
    // Register the filters that call stock Salt first, so that a built-in filter of the same name
    // replaces them.
    super::foreign::add_filters(environment);
    add_data_filters(environment);
    addresses::register(environment);
    combinations::register(environment);
    hashes::register(environment);
    host::register(environment);
    items::register(environment);
    lists::register(environment);
    maps::register(environment);
    numbers::register(environment);
    patterns::register(environment);
    pprint::register(environment);
    predicates::register(environment);
    random::register(environment);
    strings::register(environment);
    wordwrap::register(environment);
    xml::register(environment);
}

/// Registers `apply` as a filter under each of `names`. Templates may pass its arguments by
/// position or by keyword.
fn add_filter(
    environment: &mut Environment<'_>,
    names: &[&'static str],
    apply: impl Fn(Value, &Arguments) -> Result + Send + Sync + 'static,
) {
    let apply: Arc<FilterFn> =
        Arc::new(move |_: &mut State<'_, '_>, value: Value, arguments: &Arguments| {
            apply(value, arguments)
        });
    for name in names {
        add_wrapped_filter(environment, name, apply.clone());
    }
}

/// Registers `apply` as the filter `name`, wrapped in the steps that all filters share.
///
/// The wrapper handles undefined input and rejects unknown arguments. It also tracks values
/// that derive from secrets, which must be masked in output.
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
            let mut result = apply(state, value.clone(), &arguments)?;
            if value.is_safe() && KEEP_SAFETY.contains(&name) {
                result = Value::from_safe_string(python_str(&result));
            }

            // Track secrets, unless the filter only selects values without
            // changing them. `join` does change a string, which it treats as a list of characters.
            let only_picks = matches!(name, "default" | "d" | "traverse" | "json_query")
                || (name == "join" && value.as_str().is_none());
            if !only_picks {
                super::secrets::track_derived(Some(&value), &values, &result);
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
        let indent = json_indent(arguments, 1)?;
        json_dumps(&value, JsonStyle { sort_keys, indent, ..JsonStyle::default() })
            .map(Value::from_safe_string)
    });

    add_filter(environment, &["tojson"], |value, arguments| {
        let indent = json_indent(arguments, 0)?;
        let sort_keys = arguments.flag(KEYWORD_ONLY, "sort_keys", false);
        let ascii = arguments.flag(KEYWORD_ONLY, "ensure_ascii", true);
        let given =
            arguments.given(KEYWORD_ONLY, "separators").as_ref().map(iterate).transpose()?;
        let given: Option<Vec<String>> = given.map(|pair| pair.iter().map(python_str).collect());
        let separators = match given.as_deref() {
            Some([comma, colon]) => Some((comma.as_str(), colon.as_str())),
            Some(_) => return Err(template_error("the separators of tojson must be two strings")),
            None => None,
        };
        let mut out = json_dumps(&value, JsonStyle { sort_keys, indent, ascii, separators })?;

        // Jinja's `tojson` escapes the characters that are special in HTML.
        for character in ['<', '>', '&', '\''] {
            out = out.replace(character, &format!("\\u{:04x}", character as u32));
        }
        Ok(out.into())
    });

    add_filter(environment, &["yaml"], |value, arguments| {
        let text = to_yaml(&value, arguments.get(0, "flow_style").unwrap_or_else(|| true.into()))?;
        if has_view_or_range(&value) {
            super::warn(
                "the filter yaml writes the result of keys(), values(), items() or range() as a \
                 list, whereas Salt writes NULL; add `| list`",
            );
        }
        Ok(text)
    });

    // `dict_to_sls_yaml_params` writes a map as the arguments of a state: a list of one-entry maps.
    add_filter(environment, &["dict_to_sls_yaml_params"], |value, arguments| {
        let entries = maps::require_pairs("dict_to_sls_yaml_params", &value)?;
        let parameters = list_of(entries.into_iter().map(|entry| map_of([entry])));
        to_yaml(&parameters, arguments.get(0, "flow_style").unwrap_or_else(|| false.into()))
    });

    environment.add_filter("skip", |_: Value| "");

    // The method itself tracks what it derives from secrets. As in Salt, a
    // method that does not exist gives none. One that only Python has is an error.
    environment.add_filter(
        "method_call",
        |state: &mut State<'_, '_>,
         value: Value,
         name: String,
         Rest(mut values): Rest<Value>,
         named: Kwargs| {
            if named.args().next().is_some() {
                values.push(named.into());
            }

            let result = value.call_method(state, &name, &values);
            let is_unknown =
                result.as_ref().is_err_and(|error| error.kind() == ErrorKind::UnknownMethod);
            if is_unknown && super::members::has_method(&value, &name) == Some(false) {
                return Ok(Value::from(()));
            }
            result
        },
    );

    for (name, format) in [("load_yaml", "yaml"), ("load_json", "json")] {
        environment.add_filter(name, move |state: &mut State<'_, '_>, value: Value| {
            // An imported template stands for its output.
            let is_template = crate::data::objects::is_module(&value);

            if value.is_undefined() {
                parse_content(format, state.format(value)?.into())
            } else if value.as_str().is_some() {
                parse_content(format, value)
            } else if is_template {
                parse_content(format, value.to_string().into())
            } else {
                Err(template_error(format!(
                    "the filter {name} parses a string, but got a value of type {}",
                    value.kind()
                )))
            }
        });
    }
    environment.add_filter("load_text", |text: String| text);
    add_filter(environment, &["yaml_dquote"], |value, _| {
        Ok(double_quoted(&python_str(&value)).into())
    });
    add_filter(environment, &["yaml_squote"], |value, _| {
        Ok(single_quoted(&python_str(&value)).into())
    });
    add_filter(environment, &["yaml_encode"], |value, _| yaml_scalar(&value).map(Value::from));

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
        let key = arguments.get(0, "key").unwrap_or_default();
        let mut root = value.clone();
        if let Some(map) = value.downcast_object_ref::<crate::data::Map>() {
            let first = match key.as_str() {
                Some(path) => path.split(&delimiter).next().map(Value::from),
                None => crate::data::items(&key).into_iter().next(),
            };
            map.report_read(first.as_ref());

            // `opts` gets some of its values only when they are read.
            if let Some(first) = first
                && let Some(entry) = map.read(&first).transpose()?
            {
                root = map_of([(first, entry)]);
            }
        }

        let found = lookup_path(&root, &key, &delimiter);
        Ok(found.or(arguments.get(1, "default")).into())
    });

    environment.add_filter("to_bool", |value: Value| match value.kind() {
        ValueKind::String => {
            ["yes", "1", "true"].contains(&python_str(&value).to_lowercase().as_str())
        }
        // Salt treats every float and every tuple as false.
        ValueKind::Number => value.is_integer() && value > Value::from(0),
        _ if value.is_tuple() => false,
        _ => value.is_true(),
    });
}

/// Returns the number of spaces in the argument `indent` at `position`, or `None` if JSON is to be
/// written on one line. Fails if the argument is not an integer.
fn json_indent(arguments: &Arguments, position: usize) -> Result<Option<usize>> {
    let Some(indent) = arguments.get(position, "indent").filter(|indent| !indent.is_none()) else {
        return Ok(None);
    };
    let spaces = indent.as_i64().ok_or_else(|| {
        template_error("the argument 'indent' of json and tojson must be a number of spaces")
    })?;
    Ok(Some(usize::try_from(spaces).unwrap_or(0)))
}

/// Returns whether `value` is or contains a view of a map, or a range.
fn has_view_or_range(value: &Value) -> bool {
    let is_view = value.downcast_object_ref::<List>().is_some_and(List::is_view);
    match value.kind() {
        _ if is_view || value.downcast_object_ref::<Range>().is_some() => true,
        ValueKind::Map => pairs(value).iter().any(|(_, inner)| has_view_or_range(inner)),
        ValueKind::Seq => iterate(value).unwrap_or_default().iter().any(has_view_or_range),
        _ => false,
    }
}

/// Writes `value` as YAML. A `flow_style` of none uses brackets only for the lists and maps that
/// contain nothing but scalars.
fn to_yaml(value: &Value, flow_style: Value) -> Result {
    let flow_style = (!flow_style.is_none()).then(|| flow_style.is_true());
    let text = dump(value, YamlStyle { flow_style, ..YamlStyle::default() })?;
    Ok(Value::from_safe_string(text.trim_end().into()))
}

/// Writes `value` as a YAML scalar, with a string in double quotes. Fails if it is not a scalar.
fn yaml_scalar(value: &Value) -> Result<String> {
    if value.as_object().is_some() {
        return Err(template_error("yaml_encode() only works with YAML scalar data"));
    }
    if value.kind() == ValueKind::String {
        return Ok(double_quoted(&python_str(value)));
    }
    if value.kind() != ValueKind::Number {
        return json_dumps(value, JsonStyle::default());
    }

    // YAML 1.1 reads a number as a float only if it has a dot.
    let number = format_number(value);
    Ok(if number.contains('.') {
        number
    } else {
        number.replace('e', ".0e").replace("inf", ".inf").replace("nan", ".nan")
    })
}

/// Returns `text` as a double-quoted YAML string that contains only printable ASCII characters.
fn double_quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            ' '..='~' => out.push(character),
            '\0' => out += r"\0",
            '\x07' => out += r"\a",
            '\x08' => out += r"\b",
            '\t' => out += r"\t",
            '\n' => out += r"\n",
            '\x0b' => out += r"\v",
            '\x0c' => out += r"\f",
            '\r' => out += r"\r",
            '\x1b' => out += r"\e",
            '\u{85}' => out += r"\N",
            '\u{a0}' => out += r"\_",
            '\u{2028}' => out += r"\L",
            '\u{2029}' => out += r"\P",
            _ => match u32::from(character) {
                code @ ..=0xff => out += &format!("\\x{code:02X}"),
                code @ 0x100..=0xffff => out += &format!("\\u{code:04X}"),
                code => out += &format!("\\U{code:08X}"),
            },
        }
    }
    out + "\""
}

/// Returns `text` as a single-quoted YAML string.
fn single_quoted(text: &str) -> String {
    let mut out = String::from('\'');
    for character in text.chars() {
        // A quote is written twice. So is the first of several line breaks, because YAML drops it.
        let is_first_break =
            character == '\n' && !out.ends_with(['\n', '\u{85}', '\u{2028}', '\u{2029}']);
        if character == '\'' || is_first_break {
            out.push(character);
        }
        out.push(character);
    }
    out + "'"
}

/// Parses `content` in the format `kind` (`text`, `json` or `yaml`), for tags and filters such as
/// `load_yaml`.
///
/// Fails if the content is invalid, or if foreign text would change the structure of the data.
pub(super) fn parse_content(kind: &str, content: Value) -> Result {
    match kind {
        "text" => Ok(tracking::with_guard(content, Guard::restore)),
        "json" => parse_guarded(content, &|text| {
            let json = Decoder::RECORD.json(text);
            json.map(|json| from_json(&json, false))
                .map_err(|cause| format!("invalid JSON: {cause}"))
        }),
        "yaml" => {
            parse_guarded(content, &|text| load(text, false).map_err(|cause| cause.to_string()))
        }
        other => Err(template_error(format!(
            "the serializer '{other}' is not built in; use yaml or json"
        ))),
    }
}

/// Parses `content` with `parse`, and keeps its foreign text from becoming structure.
pub(super) fn parse_guarded(
    content: Value,
    parse: &dyn Fn(&str) -> std::result::Result<Value, String>,
) -> Result {
    let text = content.as_str().map_or_else(|| python_str(&content), str::to_owned);
    let guard = tracking::active_guard().unwrap_or_default();
    guard.parse(&guard.print(&content, text), parse).map_err(|error| match error {
        ParseError::Syntax(message) => template_error(message),
        ParseError::Refused(_, refusal) => refusal.into(),
    })
}
