//! The methods of Python's text that `minijinja_contrib` lacks or does differently.

use super::arguments::Arguments;
use crate::data::{Value, ValueKind, error, iterate, list_of, text, tuple};
use minijinja::{Error, ErrorKind, State};
use minijinja_contrib::pycompat::unknown_method_callback;

pub(super) fn call(
    state: &mut State<'_, '_>,
    value: &Value,
    method: &str,
    values: &[Value],
) -> Result<Value, Error> {
    let Some(own) = value.as_str() else {
        return unknown_method_callback(state, value, method, values);
    };

    let arguments = Arguments::of(values);
    let width = || arguments.number(0, "width", 0);
    let fill = || arguments.text_or(1, "fillchar", " ");
    let padding = |fill: &str| fill.repeat(width().saturating_sub(own.chars().count()));
    Ok(match method {
        "partition" | "rpartition" => {
            let between = text(&arguments.given(0, "sep").ok_or_else(|| error("empty separator"))?);
            let cut = if method == "partition" {
                own.split_once(&between)
            } else {
                own.rsplit_once(&between)
            };
            let whole = if method == "partition" { [own, "", ""] } else { ["", "", own] };
            tuple(cut.map_or(whole, |(before, after)| [before, &between, after]).map(Value::from))
        }
        "split" | "rsplit" => list_of(split(own, &arguments, method == "rsplit")?),
        "splitlines" if arguments.flag(0, "keepends", false) => list_of(own.split_inclusive('\n')),
        "splitlines" => list_of(own.lines()),
        "removeprefix" => own.strip_prefix(&arguments.text(0, "prefix")?).unwrap_or(own).into(),
        "removesuffix" => own.strip_suffix(&arguments.text(0, "suffix")?).unwrap_or(own).into(),
        "ljust" => format!("{own}{}", padding(&fill())).into(),
        "rjust" => format!("{}{own}", padding(&fill())).into(),
        "center" => center(own, width(), &fill()).into(),
        "zfill" => {
            let (sign, digits) = own.split_at(usize::from(own.starts_with(['-', '+'])));
            format!("{sign}{}{digits}", padding("0")).into()
        }
        "expandtabs" => expand_tabs(own, arguments.number(0, "tabsize", 8)).into(),
        "index" | "rindex" => {
            let found =
                unknown_method_callback(state, value, &method.replace("index", "find"), values)?;
            found.as_usize().ok_or_else(|| error("substring not found"))?.into()
        }
        "encode" => Value::from_bytes(own.into()),
        "decode" if value.kind() == ValueKind::Bytes => own.into(),
        "title" => own
            .split_inclusive(|c: char| !c.is_alphabetic())
            .map(capitalize)
            .collect::<String>()
            .into(),
        "swapcase" => {
            let swap = |c: char| {
                if c.is_lowercase() {
                    c.to_uppercase().to_string()
                } else {
                    c.to_lowercase().to_string()
                }
            };
            own.chars().map(swap).collect::<String>().into()
        }
        "join" => {
            let parts = iterate(&arguments.needed(0, "iterable")?)?;
            let parts: Option<Vec<&str>> = parts.iter().map(Value::as_str).collect();
            parts.ok_or_else(|| error("join takes text only"))?.join(own).into()
        }
        "startswith" | "endswith"
            if values.iter().any(|value| value.kind() == ValueKind::Seq && !value.is_tuple()) =>
        {
            return Err(error(format!("{method} takes text or a tuple of text, not a list")));
        }
        "format" if values.iter().any(Value::is_undefined) => {
            return Err(ErrorKind::UndefinedError.into());
        }
        _ => return unknown_method_callback(state, value, method, values),
    })
}

pub(super) fn capitalize(word: &str) -> String {
    let (first, rest) = word.split_at(word.chars().next().map_or(0, char::len_utf8));
    first.to_uppercase() + &rest.to_lowercase()
}

pub(super) fn center(text: &str, width: usize, fill: &str) -> String {
    let margin = width.saturating_sub(text.chars().count());
    // An odd margin leans to the left only in an odd width.
    let left = margin / 2 + (margin & width & 1);
    format!("{}{text}{}", fill.repeat(left), fill.repeat(margin - left))
}

fn expand_tabs(text: &str, size: usize) -> String {
    let mut parts = text.split('\t');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let column = out.chars().rev().take_while(|c| *c != '\n').count();
        out += &(" ".repeat(size - column.checked_rem(size).unwrap_or(0)) + part);
    }
    out
}

fn split<'a>(own: &'a str, arguments: &Arguments, from_end: bool) -> Result<Vec<&'a str>, Error> {
    let most = arguments.number(1, "maxsplit", usize::MAX).saturating_add(1);
    let mut parts = match arguments.get(0, "sep").as_ref().and_then(Value::as_str) {
        Some("") => return Err(error("empty separator")),
        Some(between) if from_end => own.rsplitn(most, between).collect(),
        Some(between) => own.splitn(most, between).collect(),
        None => {
            let trim = if from_end { str::trim_end } else { str::trim_start };
            let mut parts = Vec::new();
            let mut rest = trim(own);
            while !rest.is_empty() {
                let last =
                    || rest.rsplit_once(char::is_whitespace).map(|(rest, word)| (word, rest));
                let cut = if from_end { last() } else { rest.split_once(char::is_whitespace) };
                let (word, others) = cut.filter(|_| parts.len() + 1 < most).unwrap_or((rest, ""));
                parts.push(word);
                rest = trim(others);
            }
            parts
        }
    };

    if from_end {
        parts.reverse();
    }

    Ok(parts)
}
