//! The methods of Python's strings and numbers that `minijinja_contrib` lacks or implements
//! differently.

use super::arguments::Arguments;
use crate::data::{Map, Value, ValueKind, iterate, list_of, python_str, template_error, tuple};
use minijinja::{Error, ErrorKind, State};
use minijinja_contrib::pycompat::unknown_method_callback;

/// Calls the Python method `method` on `value` with the arguments `values`. Other methods than the
/// string methods listed here are left to `minijinja_contrib`.
pub(super) fn call_python_method(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    values: &[Value],
) -> Result<Value, Error> {
    let Some(string) = value.as_str() else {
        return match call_number_method(value, method).filter(|_| values.is_empty()) {
            Some(result) => Ok(result),
            None => unknown_method_callback(state, value, method, values),
        };
    };

    let arguments = Arguments::from_values(values);
    let width = || arguments.number(0, "width", 0);
    let fill = || arguments.text_or(1, "fillchar", " ");
    let padding = |fill: &str| fill.repeat(width().saturating_sub(string.chars().count()));

    Ok(match method {
        "partition" | "rpartition" => {
            let separator = python_str(
                &arguments.truthy(0, "sep").ok_or_else(|| template_error("empty separator"))?,
            );
            let halves = if method == "partition" {
                string.split_once(&separator)
            } else {
                string.rsplit_once(&separator)
            };
            let unsplit = if method == "partition" { [string, "", ""] } else { ["", "", string] };
            tuple(
                halves
                    .map_or(unsplit, |(before, after)| [before, &separator, after])
                    .map(Value::from),
            )
        }
        "split" | "rsplit" => list_of(split(string, &arguments, method == "rsplit")?),
        "splitlines" => list_of(split_lines(string, arguments.flag(0, "keepends", false))),
        "removeprefix" => {
            string.strip_prefix(&arguments.text(0, "prefix")?).unwrap_or(string).into()
        }
        "removesuffix" => {
            string.strip_suffix(&arguments.text(0, "suffix")?).unwrap_or(string).into()
        }
        "ljust" => format!("{string}{}", padding(&fill())).into(),
        "rjust" => format!("{}{string}", padding(&fill())).into(),
        "center" => center(string, width(), &fill()).into(),
        "zfill" => {
            let (sign, digits) = string.split_at(usize::from(string.starts_with(['-', '+'])));
            format!("{sign}{}{digits}", padding("0")).into()
        }
        "expandtabs" => expand_tabs(string, arguments.number(0, "tabsize", 8)).into(),
        // These are `find` and `rfind`, except that a result of -1 becomes an error.
        "index" | "rindex" => {
            let position =
                unknown_method_callback(state, value, &method.replace("index", "find"), values)?;
            position.as_usize().ok_or_else(|| template_error("substring not found"))?.into()
        }
        "encode" => Value::from_bytes(string.into()),
        "decode" if value.kind() == ValueKind::Bytes => string.into(),
        "title" => string
            .split_inclusive(|c: char| !c.is_alphabetic())
            .map(capitalize)
            .collect::<String>()
            .into(),
        "casefold" => casefold(string).into(),
        "swapcase" => {
            let swap = |c: char| {
                if c.is_lowercase() {
                    c.to_uppercase().to_string()
                } else {
                    c.to_lowercase().to_string()
                }
            };
            string.chars().map(swap).collect::<String>().into()
        }
        "join" => {
            let parts = iterate(&arguments.required(0, "iterable")?)?;
            let parts: Option<Vec<&str>> = parts.iter().map(Value::as_str).collect();
            parts
                .ok_or_else(|| {
                    template_error(
                        "join() needs a list of strings; convert the items first, for example with \
                         `| map('string')`",
                    )
                })?
                .join(string)
                .into()
        }

        // minijinja would accept the next two cases, but Python and Jinja raise an error.
        "startswith" | "endswith"
            if values.iter().any(|value| value.kind() == ValueKind::Seq && !value.is_tuple()) =>
        {
            return Err(template_error(format!(
                "{method}() needs a string or a tuple of strings, not a list"
            )));
        }
        "format" if values.iter().any(Value::is_undefined) => {
            return Err(ErrorKind::UndefinedError.into());
        }
        _ => return unknown_method_callback(state, value, method, values),
    })
}

/// Calls a method without arguments on a number. Returns `None` if `value` is not a number or lacks
/// the method.
fn call_number_method(value: &Value, method: &str) -> Option<Value> {
    match method {
        "bit_length" if value.is_integer() => {
            let magnitude = i128::try_from(value.clone()).ok()?.unsigned_abs();
            Some((u128::BITS - magnitude.leading_zeros()).into())
        }
        "is_integer" if value.kind() == ValueKind::Number && !value.is_integer() => {
            Some((f64::try_from(value.clone()).ok()?.fract() == 0.0).into())
        }
        _ => None,
    }
}

/// Returns whether it is certain that the Python type of `value` has no method called `name`.
pub(super) fn python_lacks_method(value: &Value, name: &str) -> bool {
    let methods = match value.kind() {
        ValueKind::Number | ValueKind::Bool => {
            "as_integer_ratio bit_count bit_length conjugate from_bytes from_number fromhex hex \
             is_integer to_bytes"
        }
        ValueKind::String => {
            "capitalize casefold center count encode endswith expandtabs find format format_map \
             index isalnum isalpha isascii isdecimal isdigit isidentifier islower isnumeric \
             isprintable isspace istitle isupper join ljust lower lstrip maketrans partition \
             removeprefix removesuffix replace rfind rindex rjust rpartition rsplit rstrip split \
             splitlines startswith strip swapcase title translate upper zfill"
        }
        ValueKind::Seq => "append clear copy count extend index insert pop remove reverse sort",
        _ if value.downcast_object_ref::<Map>().is_some() => {
            "clear copy fromkeys get items keys move_to_end pop popitem setdefault update values"
        }
        _ => return false,
    };
    !name.starts_with('_') && !methods.split(' ').any(|method| method == name)
}

/// Returns `word` with its first character in upper case and the rest in lower case.
pub(super) fn capitalize(word: &str) -> String {
    let (first, rest) = word.split_at(word.chars().next().map_or(0, char::len_utf8));
    first.to_uppercase() + &rest.to_lowercase()
}

/// Applies Unicode's full case folding to `text`, like Python's `str.casefold`.
fn casefold(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match character {
            // The dotless i has no folding, and Cherokee folds to upper case.
            'ı' => out.push(character),
            '\u{13a0}'..='\u{13fd}' | '\u{ab70}'..='\u{abbf}' => {
                out.extend(character.to_uppercase())
            }
            // The step through upper case expands letters such as `ß`, and unifies those such as
            // the two forms of sigma.
            _ => out.extend(
                character.to_lowercase().flat_map(char::to_uppercase).flat_map(char::to_lowercase),
            ),
        }
    }
    out
}

/// Splits `text` at all characters that end a line in Python, like `str.splitlines`.
pub(super) fn split_lines(text: &str, keep_ends: bool) -> Vec<&str> {
    let is_break =
        |c: char| matches!(c, '\n'..='\r' | '\x1c'..='\x1e' | '\u{85}' | '\u{2028}' | '\u{2029}');

    let mut lines = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (length, ending) = rest.match_indices(is_break).next().unwrap_or((rest.len(), ""));
        let end = length + if rest[length..].starts_with("\r\n") { 2 } else { ending.len() };
        lines.push(&rest[..if keep_ends { end } else { length }]);
        rest = &rest[end..];
    }
    lines
}

/// Centers `text` in `width` characters by padding it with `fill`, like Python's `str.center`.
pub(super) fn center(text: &str, width: usize, fill: &str) -> String {
    let margin = width.saturating_sub(text.chars().count());
    // As in Python, an odd padding puts its extra character on the left only if the width is odd
    // too.
    let left = margin / 2 + (margin & width & 1);
    format!("{}{text}{}", fill.repeat(left), fill.repeat(margin - left))
}

/// Replaces each tab with spaces up to the next multiple of `size` columns, like Python's
/// `str.expandtabs`.
fn expand_tabs(text: &str, size: usize) -> String {
    let mut parts = text.split('\t');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let column = out.chars().rev().take_while(|c| *c != '\n').count();
        out += &(" ".repeat(size - column.checked_rem(size).unwrap_or(0)) + part);
    }
    out
}

/// Implements Python's `str.split`, or `str.rsplit` if `from_end` is set. Without a separator, the
/// string is split at runs of whitespace.
fn split<'a>(
    string: &'a str,
    arguments: &Arguments,
    from_end: bool,
) -> Result<Vec<&'a str>, Error> {
    let parts_max = arguments.number(1, "maxsplit", usize::MAX).saturating_add(1);
    let mut parts = match arguments.get(0, "sep").as_ref().and_then(Value::as_str) {
        Some("") => return Err(template_error("empty separator")),
        Some(separator) if from_end => string.rsplitn(parts_max, separator).collect(),
        Some(separator) => string.splitn(parts_max, separator).collect(),
        None => {
            // Take one word at a time. The last allowed part keeps all of the remaining text.
            let trim = if from_end { str::trim_end } else { str::trim_start };
            let mut parts = Vec::new();
            let mut rest = trim(string);
            while !rest.is_empty() {
                let split_last_word =
                    || rest.rsplit_once(char::is_whitespace).map(|(rest, word)| (word, rest));
                let cut =
                    if from_end { split_last_word() } else { rest.split_once(char::is_whitespace) };
                let (word, remainder) =
                    cut.filter(|_| parts.len() + 1 < parts_max).unwrap_or((rest, ""));
                parts.push(word);
                rest = trim(remainder);
            }
            parts
        }
    };

    if from_end {
        parts.reverse();
    }

    Ok(parts)
}
