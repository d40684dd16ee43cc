//! Values as text: as Python prints them, and as its `json` module writes them.

use super::values::{List, Map, error, pairs, sort};
use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use saltern_wire::value::quoted;

/// Python's `str()`.
pub fn text(value: &Value) -> String {
    plain_text(value).map_or_else(|| show(value, false), str::to_owned)
}

/// Not `as_str` alone: that gives the text of bytes too.
fn plain_text(value: &Value) -> Option<&str> {
    value.as_str().filter(|_| value.kind() == ValueKind::String)
}

/// Python's `repr()`.
pub fn repr(value: &Value) -> String {
    show(value, false)
}

/// What `{{ value }}` prints. Salt prints text with a line break or a tab in a map in double
/// quotes, because YAML reads those back, where it would take Python's `\n` in single quotes for
/// two characters.
pub fn printed(value: &Value) -> String {
    plain_text(value).map_or_else(
        || if value.is_undefined() { String::new() } else { show(value, true) },
        str::to_owned,
    )
}

fn show(value: &Value, for_yaml: bool) -> String {
    let items = || {
        value.try_iter().into_iter().flatten().map(|item| show(&item, for_yaml)).collect::<Vec<_>>()
    };
    match value.kind() {
        ValueKind::Undefined => "Undefined".into(),
        ValueKind::None => "None".into(),
        ValueKind::Bool => if value.is_true() { "True" } else { "False" }.into(),
        ValueKind::Number => number(value),
        ValueKind::String => quoted(value.as_str().unwrap_or_default()),
        ValueKind::Bytes => {
            format!("b{}", quoted(&String::from_utf8_lossy(value.as_bytes().unwrap_or_default())))
        }
        ValueKind::Map if value.is_kwargs() || value.downcast_object_ref::<Map>().is_some() => {
            let entry = |(key, value): (Value, Value)| {
                let breaks =
                    value.as_str().filter(|text| for_yaml && text.contains(['\n', '\r', '\t']));
                format!(
                    "{}: {}",
                    repr(&key),
                    breaks.map_or_else(|| show(&value, for_yaml), |text| json_text(text, false))
                )
            };
            format!("{{{}}}", pairs(value).into_iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        ValueKind::Seq if value.is_tuple() => match &items()[..] {
            [one] => format!("({one},)"),
            many => format!("({})", many.join(", ")),
        },
        // The sum of two lists is an iterator in minijinja.
        ValueKind::Seq | ValueKind::Iterable => {
            match value.downcast_object_ref::<List>().and_then(|list| list.view) {
                Some(view) => format!("{view}([{}])", items().join(", ")),
                None => format!("[{}]", items().join(", ")),
            }
        }
        _ => value.to_string(),
    }
}

/// A number as Python prints it: whole floats with `.0`, large and small ones with an exponent of
/// two digits or more.
pub(crate) fn number(value: &Value) -> String {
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

    let short = format!("{float:e}");
    let Some((digits, exponent)) = short.split_once('e') else { return short };
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..16).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        _ => format!("{float:?}"),
    }
}

/// How JSON is written.
#[derive(Clone, Copy, Default)]
pub struct Json {
    /// Keys in order, at every depth.
    pub sort_keys: bool,
    /// Everything beyond ASCII as an escape.
    pub ascii: bool,
    /// A line for every item, indented by so many spaces for each depth.
    pub indent: Option<usize>,
}

/// JSON as Python's `json.dumps` writes it, spaces included.
///
/// # Errors
/// Undefined, functions and bytes have no JSON, and keys that cannot be compared cannot be sorted.
pub fn json(value: &Value, style: Json) -> Result<String, Error> {
    let mut out = String::new();
    write_json(&mut out, value, style, 1)?;
    Ok(out)
}

fn write_json(out: &mut String, value: &Value, style: Json, depth: usize) -> Result<(), Error> {
    match value.kind() {
        ValueKind::None => out.push_str("null"),
        ValueKind::Bool => out.push_str(if value.is_true() { "true" } else { "false" }),
        ValueKind::Number => {
            out.push_str(&number(value).replace("inf", "Infinity").replace("nan", "NaN"))
        }
        ValueKind::String => {
            out.push_str(&json_text(value.as_str().unwrap_or_default(), style.ascii))
        }
        ValueKind::Map => {
            let entries = if style.sort_keys { sorted_pairs(value)? } else { pairs(value) };
            write_items(out, ['{', '}'], entries, style, depth, |out, (key, value)| {
                let key = match key.kind() {
                    ValueKind::String => text(&key),
                    ValueKind::None => "null".into(),
                    ValueKind::Bool | ValueKind::Number => json(&key, style)?,
                    kind => return Err(error(format!("keys must be text, not {kind}"))),
                };

                out.push_str(&json_text(&key, style.ascii));
                out.push_str(": ");
                write_json(out, &value, style, depth + 1)
            })?;
        }
        ValueKind::Seq | ValueKind::Iterable => {
            let items: Vec<Value> = value.try_iter()?.collect();
            write_items(out, ['[', ']'], items, style, depth, |out, item| {
                write_json(out, &item, style, depth + 1)
            })?;
        }
        kind => return Err(error(format!("Object of type {kind} is not JSON serializable"))),
    }

    Ok(())
}

fn write_items<T>(
    out: &mut String,
    [open, close]: [char; 2],
    items: Vec<T>,
    style: Json,
    depth: usize,
    one: impl Fn(&mut String, T) -> Result<(), Error>,
) -> Result<(), Error> {
    let line = |depth: usize| {
        style.indent.map(|width| format!("\n{}", " ".repeat(width * depth))).unwrap_or_default()
    };
    let empty = items.is_empty();
    out.push(open);

    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push_str(if style.indent.is_some() { "," } else { ", " });
        }
        out.push_str(&line(depth));
        one(out, item)?;
    }

    if !empty {
        out.push_str(&line(depth - 1));
    }

    out.push(close);
    Ok(())
}

/// The pairs of a map in the order of their keys.
pub(crate) fn sorted_pairs(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let mut keys: Vec<Value> = map.try_iter()?.collect();
    sort(&mut keys, Value::clone, false)?;
    keys.into_iter().map(|key| map.get_item(&key).map(|value| (key, value))).collect()
}

/// Text as JSON has it.
pub(crate) fn json_text(text: &str, ascii: bool) -> String {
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
