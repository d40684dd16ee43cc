//! Formats values as Python prints them, and as its `json` module writes them.

use super::values::{List, Map, listed, listed_pairs, sort, template_error};
use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use saltern_wire::value::quoted;

/// Formats `value` as Python's `str()` does.
pub fn python_str(value: &Value) -> String {
    plain_text(value).map_or_else(|| format_repr(value, false), str::to_owned)
}

/// Returns the text of `value` if it is a string. Unlike `Value::as_str`, returns `None` for bytes.
fn plain_text(value: &Value) -> Option<&str> {
    value.as_str().filter(|_| value.kind() == ValueKind::String)
}

/// Formats `value` as Python's `repr()` does.
pub fn repr(value: &Value) -> String {
    format_repr(value, false)
}

/// Returns the text that `{{ value }}` prints in a template.
///
/// This is Python's `str()`, except that Salt puts a map's string values in double quotes if they
/// contain a line break or a tab. YAML reads those back correctly, whereas it would read Python's
/// `\n` in single quotes as two characters.
pub fn printed(value: &Value) -> String {
    match plain_text(value) {
        Some(text) => text.to_owned(),
        None if value.is_undefined() => String::new(),
        None => format_repr(value, true),
    }
}

/// Formats `bytes` as a Python literal, in which each byte outside ASCII is a numeric escape.
fn format_bytes(bytes: &[u8]) -> String {
    let text: String = bytes.iter().copied().map(char::from).collect();
    format!("b{}", escape_non_ascii(&quoted(&text)))
}

/// Returns `text` with a numeric escape for each character outside ASCII, as Python's `ascii()`.
pub(crate) fn escape_non_ascii(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match u32::from(character) {
            ..0x80 => out.push(character),
            code @ 0x80..0x100 => out += &format!("\\x{code:02x}"),
            code @ 0x100..0x10000 => out += &format!("\\u{code:04x}"),
            code => out += &format!("\\U{code:08x}"),
        }
    }
    out
}

/// Formats `value` as Python's `repr()` does. If `for_yaml` is set, a map's string values that
/// contain a line break or a tab are written as JSON strings, which YAML can read back.
fn format_repr(value: &Value, for_yaml: bool) -> String {
    let formatted_items = || {
        value
            .try_iter()
            .into_iter()
            .flatten()
            .map(|item| format_repr(&item, for_yaml))
            .collect::<Vec<_>>()
    };
    match value.kind() {
        ValueKind::Undefined => "Undefined".into(),
        ValueKind::None => "None".into(),
        ValueKind::Bool => if value.is_true() { "True" } else { "False" }.into(),
        ValueKind::Number => format_number(value),
        ValueKind::String => quoted(value.as_str().unwrap_or_default()),
        ValueKind::Bytes => format_bytes(value.as_bytes().unwrap_or_default()),
        ValueKind::Map if value.is_kwargs() || value.downcast_object_ref::<Map>().is_some() => {
            let format_entry = |(key, value): (Value, Value)| {
                let text_to_json_quote =
                    value.as_str().filter(|text| for_yaml && text.contains(['\n', '\r', '\t']));
                format!(
                    "{}: {}",
                    repr(&key),
                    text_to_json_quote.map_or_else(
                        || format_repr(&value, for_yaml),
                        |text| json_string(text, /* ascii */ false)
                    )
                )
            };
            format!(
                "{{{}}}",
                listed_pairs(value).into_iter().map(format_entry).collect::<Vec<_>>().join(", ")
            )
        }
        ValueKind::Seq if value.downcast_object_ref::<super::Range>().is_some() => {
            value.to_string()
        }
        ValueKind::Seq if value.is_tuple() => match &formatted_items()[..] {
            [one] => format!("({one},)"),
            many => format!("({})", many.join(", ")),
        },
        // minijinja represents the sum of two lists as an iterable, which must print as a list too.
        // A list that stands for a Python dict view prints as `dict_keys([…])` or similar.
        ValueKind::Seq | ValueKind::Iterable => {
            match value.downcast_object_ref::<List>().and_then(|list| list.view) {
                Some(view) => format!("{view}([{}])", formatted_items().join(", ")),
                None => format!("[{}]", formatted_items().join(", ")),
            }
        }
        _ => value.to_string(),
    }
}

/// Formats a number as Python does. Integral floats end in `.0`, and very large or small floats get
/// an exponent of at least two digits.
pub(crate) fn format_number(value: &Value) -> String {
    if value.is_integer() {
        return value.to_string();
    }

    let Ok(float) = f64::try_from(value.clone()) else { return value.to_string() };
    if !float.is_finite() {
        return if float.is_nan() {
            "nan"
        } else if float > 0.0 {
            "inf"
        } else {
            "-inf"
        }
        .into();
    }

    // Python uses scientific notation below 1e-4 and from 1e16 on.
    let scientific = format!("{float:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..16).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => format!("{float:?}"),
    }
}

/// The options for writing JSON, as in Python's `json.dumps`.
#[derive(Clone, Copy, Default)]
pub struct JsonStyle<'a> {
    /// Whether map keys are sorted, at every depth.
    pub sort_keys: bool,
    /// Whether non-ASCII characters are escaped.
    pub ascii: bool,
    /// The number of spaces for each level of indentation, with one item on each line. `None`
    /// writes everything on one line.
    pub indent: Option<usize>,
    /// Python's `separators`: the text between items and the text after a key, such as
    /// `(",", ":")`. `None` selects Python's defaults.
    pub separators: Option<(&'a str, &'a str)>,
}

/// Writes `value` exactly as Python's `json.dumps` does, including the spaces.
///
/// Fails if `value` contains an undefined value, a function or bytes, or if keys that cannot be
/// compared have to be sorted.
pub fn json_dumps(value: &Value, style: JsonStyle<'_>) -> Result<String, Error> {
    let mut out = String::new();
    write_json(&mut out, value, style, 1)?;
    Ok(out)
}

/// Appends `value` to `out` as JSON. `depth` is the indentation level of the value's items, which
/// is 1 at the top.
fn write_json(
    out: &mut String,
    value: &Value,
    style: JsonStyle<'_>,
    depth: usize,
) -> Result<(), Error> {
    match value.kind() {
        ValueKind::None => out.push_str("null"),
        ValueKind::Bool => out.push_str(if value.is_true() { "true" } else { "false" }),
        ValueKind::Number => {
            out.push_str(&format_number(value).replace("inf", "Infinity").replace("nan", "NaN"))
        }
        ValueKind::String => {
            out.push_str(&json_string(value.as_str().unwrap_or_default(), style.ascii))
        }
        ValueKind::Map => {
            let entries = if style.sort_keys { sorted_pairs(value)? } else { listed_pairs(value) };
            write_items(out, ['{', '}'], entries, style, depth, |out, (key, value)| {
                // JSON keys are strings, so Python converts the other scalars.
                let key = match key.kind() {
                    ValueKind::String => python_str(&key),
                    ValueKind::None => "null".into(),
                    ValueKind::Bool | ValueKind::Number => json_dumps(&key, style)?,
                    kind => {
                        return Err(template_error(format!(
                            "cannot serialize the value as JSON: keys must be strings, not {kind}"
                        )));
                    }
                };

                out.push_str(&json_string(&key, style.ascii));
                out.push_str(style.separators.map_or(": ", |(_, colon)| colon));
                write_json(out, &value, style, depth + 1)
            })?;
        }
        ValueKind::Seq | ValueKind::Iterable => {
            let items: Vec<Value> = value.try_iter()?.collect();
            write_items(out, ['[', ']'], items, style, depth, |out, item| {
                write_json(out, &item, style, depth + 1)
            })?;
        }
        kind => {
            return Err(template_error(format!("Object of type {kind} is not JSON serializable")));
        }
    }

    Ok(())
}

/// Appends a JSON array or object to `out`, with its brackets, separators and indentation.
/// `write_item` appends one item.
fn write_items<T>(
    out: &mut String,
    [open, close]: [char; 2],
    items: Vec<T>,
    style: JsonStyle<'_>,
    depth: usize,
    write_item: impl Fn(&mut String, T) -> Result<(), Error>,
) -> Result<(), Error> {
    let line_break = |depth: usize| {
        style.indent.map(|width| format!("\n{}", " ".repeat(width * depth))).unwrap_or_default()
    };
    let is_empty = items.is_empty();
    out.push(open);

    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            let usual = if style.indent.is_some() { "," } else { ", " };
            out.push_str(style.separators.map_or(usual, |(comma, _)| comma));
        }
        out.push_str(&line_break(depth));
        write_item(out, item)?;
    }

    if !is_empty {
        out.push_str(&line_break(depth - 1));
    }

    out.push(close);
    Ok(())
}

/// Returns the entries of a map, sorted by key. Fails if the keys cannot be compared.
pub(crate) fn sorted_pairs(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let map = listed(map);
    let mut keys: Vec<Value> = map.try_iter()?.collect();
    sort(&mut keys, Value::clone, false)?;
    keys.into_iter().map(|key| map.get_item(&key).map(|value| (key, value))).collect()
}

/// Returns `text` as a quoted JSON string. If `ascii` is set, non-ASCII characters are escaped.
pub(crate) fn json_string(text: &str, ascii: bool) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            c if (c as u32) < 0x20 || ascii && (c as u32) > 0x7e => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    out.push_str(&format!("\\u{unit:04x}"));
                }
            }
            c => out.push(c),
        }
    }

    out.push('"');
    out
}
