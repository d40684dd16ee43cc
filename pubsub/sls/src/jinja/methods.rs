//! The methods of Python's strings, bytes, numbers and tuples. Lists and maps have theirs in
//! [`crate::data::values`].

use super::arguments::Arguments;
use super::filters::{cached_regex, escape_html};
use super::{encodings, formatting, tracking};
use crate::data::values::{identity, listed};
use crate::data::{
    Value, ValueKind, get, items, iterate, list_of, map_of, pairs, python_str, template_error,
    to_mutable, tuple,
};
use minijinja::{Error, ErrorKind, State};

/// Calls the Python method `method` on `value` with the arguments `values`.
pub(super) fn call_python_method(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    values: &[Value],
) -> Result<Value, Error> {
    let mut arguments = Arguments::from_values(values);
    let bytes = value.as_bytes().unwrap_or_default();
    match (value.kind(), method) {
        (ValueKind::Bytes, "decode") => encodings::decode(bytes, &arguments),
        (ValueKind::Bytes, "hex") if values.is_empty() => Ok(hex::encode(bytes).into()),
        (ValueKind::String, "format") => {
            formatting::format(state, value, &arguments.positional, &map_of(arguments.keywords))
        }
        (ValueKind::String, "format_map") => {
            formatting::format(state, value, &[], &arguments.required(0, "mapping")?)
        }
        (ValueKind::String, _) => {
            // As in Jinja2, a string that is marked as safe for HTML keeps that mark, so the text
            // that `replace` inserts must be escaped.
            if value.is_safe()
                && method == "replace"
                && let Some(new) = arguments.positional.get_mut(1)
            {
                *new = escape_html(new);
            }
            let result =
                call_string_method(value.as_str().unwrap_or_default(), method, &arguments)?;
            let is_safe = value.is_safe() && result.kind() == ValueKind::String;
            Ok(if is_safe { Value::from_safe_string(python_str(&result)) } else { result })
        }
        (ValueKind::Seq, "count" | "index") => {
            list_of(items(value)).call_method(state, method, values)
        }
        _ => {
            // minijinja's own lists and maps lack Python's methods, so call the method on a copy
            // that has this crate's type.
            let mutable = to_mutable(value);
            if identity(&mutable) != identity(value) {
                return mutable.call_method(state, method, values);
            }
            let result = call_number_method(value, method).filter(|_| values.is_empty());
            result.ok_or_else(|| ErrorKind::UnknownMethod.into())
        }
    }
}

fn call_string_method(string: &str, method: &str, arguments: &Arguments) -> Result<Value, Error> {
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
        "split" | "rsplit" => list_of(split(string, arguments, method == "rsplit")?),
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
        "find" | "rfind" | "index" | "rindex" | "count" | "startswith" | "endswith" => {
            search(string, method, arguments)?
        }
        "encode" => encodings::encode(string, arguments)?,
        "lower" => string.to_lowercase().into(),
        "upper" => string.to_uppercase().into(),
        "capitalize" => capitalize(string).into(),
        "title" => title(string).into(),
        "strip" | "lstrip" | "rstrip" => strip(string, method, arguments).into(),
        "replace" => {
            let count = arguments.number(2, "count", usize::MAX);
            string.replacen(&arguments.text(0, "old")?, &arguments.text(1, "new")?, count).into()
        }
        "maketrans" => translation_table(arguments)?,
        "translate" => translate(string, &arguments.required(0, "table")?)?.into(),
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
            let parts = iterate(&listed(&arguments.required(0, "iterable")?))?;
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
        _ => classify(string, method)?.into(),
    })
}

/// Implements the methods that search the part of `string` between a start and an end.
fn search(string: &str, method: &str, arguments: &Arguments) -> Result<Value, Error> {
    let needle = arguments.required(0, "sub")?;
    let needles =
        if needle.is_tuple() && method.ends_with("with") { items(&needle) } else { vec![needle] };
    let needles: Option<Vec<&str>> = needles.iter().map(Value::as_str).collect();
    let needles = needles.ok_or_else(|| template_error(format!("{method}() needs a string")))?;

    // The bounds count characters, from the end if they are negative.
    let length = string.chars().count();
    let bound = |position, name| {
        let index = arguments.get(position, name)?.as_i64()?;
        Some(usize::try_from(index).unwrap_or(length.saturating_add_signed(index as isize)))
    };
    let start = bound(1, "start").unwrap_or(0);
    let count = bound(2, "end").unwrap_or(length).min(length).checked_sub(start);
    let part: String = string.chars().skip(start).take(count.unwrap_or(0)).collect();

    // Not even an empty string is found if the start is after the end.
    let mut needles = needles.into_iter().filter(|_| count.is_some());
    let offset = match method {
        "startswith" => return Ok(needles.any(|needle| part.starts_with(needle)).into()),
        "endswith" => return Ok(needles.any(|needle| part.ends_with(needle)).into()),
        "count" => return Ok(needles.flat_map(|needle| part.matches(needle)).count().into()),
        "find" | "index" => needles.find_map(|needle| part.find(needle)),
        _ => needles.find_map(|needle| part.rfind(needle)),
    };
    match offset {
        Some(offset) => Ok((start + part[..offset].chars().count()).into()),
        None if method.ends_with("find") => Ok((-1).into()),
        None => Err(template_error("substring not found")),
    }
}

/// Implements the methods such as `isdigit`. Fails if `method` is none of them.
fn classify(string: &str, method: &str) -> Result<bool, Error> {
    let pattern = match method {
        "isascii" => return Ok(string.is_ascii()),
        "isspace" => return Ok(!string.is_empty() && string.chars().all(is_space)),
        "islower" => return Ok(is_in_case(string, char::is_lowercase)),
        "isupper" => return Ok(is_in_case(string, char::is_uppercase)),
        "istitle" => return Ok(string.contains(has_case) && title(string) == string),
        "isalpha" => r"\p{L}+",
        "isalnum" => r"[\p{L}\p{N}]+",
        "isdecimal" => r"\d+",
        "isdigit" => r"[\d⁰¹²³⁴-⁹₀-₉①-⑨]+",
        "isnumeric" => r"\p{N}+",
        "isidentifier" => r"[_\p{XID_Start}]\p{XID_Continue}*",
        "isprintable" => r"(?: |[^\p{C}\p{Z}])*",
        _ => return Err(ErrorKind::UnknownMethod.into()),
    };
    let is_match = cached_regex(format!(r"\A{pattern}\z"))?.is_match(string);
    is_match.map_err(|cause| template_error(cause.to_string()))
}

/// Returns whether `text` has letters with a case, and all of them are `in_case`.
pub(super) fn is_in_case(text: &str, in_case: fn(char) -> bool) -> bool {
    text.contains(has_case) && text.chars().filter(|c| has_case(*c)).all(in_case)
}

fn has_case(character: char) -> bool {
    character.is_lowercase() || character.is_uppercase()
}

/// Returns whether `character` is whitespace in Python, which includes four separators of ASCII.
fn is_space(character: char) -> bool {
    character.is_whitespace() || ('\x1c'..='\x1f').contains(&character)
}

fn title(text: &str) -> String {
    text.split_inclusive(|c| !has_case(c)).map(capitalize).collect()
}

/// Implements `strip`, `lstrip` or `rstrip`, as `method` says.
pub(super) fn strip<'a>(text: &'a str, method: &str, arguments: &Arguments) -> &'a str {
    let characters = arguments.given(0, "chars").as_ref().map(python_str);
    let is_removed = |c| characters.as_ref().map_or(is_space(c), |listed| listed.contains(c));
    match method {
        "lstrip" => text.trim_start_matches(is_removed),
        "rstrip" => text.trim_end_matches(is_removed),
        _ => text.trim_matches(is_removed),
    }
}

/// Implements `maketrans`, which returns a map from the codes of characters to their replacements.
fn translation_table(arguments: &Arguments) -> Result<Value, Error> {
    let code = |key: Value| match key.as_str().and_then(|text| text.parse::<char>().ok()) {
        Some(character) => Value::from(u32::from(character)),
        None => key,
    };

    // The table holds character codes, and the guard cannot mark those as foreign. `translate`
    // would turn them back into foreign text without a mark.
    let guard = tracking::active_guard().unwrap_or_default();
    if arguments.positional.iter().any(|value| guard.source_in(value).is_some()) {
        return Err(template_error("maketrans() does not accept a foreign value; use replace()"));
    }

    let from = arguments.required(0, "x")?;
    let Some(to) = arguments.get(1, "y") else {
        return Ok(map_of(pairs(&from).into_iter().map(|(key, value)| (code(key), value))));
    };
    if from.len() != to.len() {
        return Err(template_error("maketrans() needs two strings of the same length"));
    }

    let removed = iterate(&arguments.text_or(2, "z", "").into())?;
    let replacements = iterate(&to)?.into_iter().map(code).chain(std::iter::repeat(().into()));
    Ok(map_of(iterate(&from)?.into_iter().chain(removed).map(code).zip(replacements)))
}

/// Implements `translate`, which replaces each character that `table` has.
fn translate(text: &str, table: &Value) -> Result<String, Error> {
    let mut out = String::new();
    for character in text.chars() {
        match get(table, u32::from(character)) {
            None => out.push(character),
            Some(code) if code.is_integer() => out.extend(char::from_u32(u32::try_from(code)?)),
            Some(replacement) => out.extend(replacement.as_str()),
        }
    }
    Ok(out)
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
        let column = out.chars().rev().take_while(|c| !matches!(c, '\n' | '\r')).count();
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
