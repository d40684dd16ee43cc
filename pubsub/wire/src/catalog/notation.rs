//! A compile-time parser for parameter lists that are written like a Python signature.

use super::{Parameter, ParameterKind, text};

/// Parses a Python-style parameter list into a `&'static [Parameter]` at compile time. An example
/// is `"path, mode=None, recurse=False, env: any=None, *args, **kwargs"`.
///
/// A parameter takes text, unless it is marked `: any`, is `**kwargs`, or has a boolean or a number
/// as its default.
#[macro_export]
macro_rules! parameters {
    ($list:expr) => {
        &const {
            $crate::catalog::notation::parse::<{ $crate::catalog::notation::count($list) }>($list)
        }
    };
}

/// Returns the number of parameters in the comma-separated `list`.
pub const fn count(mut list: &str) -> usize {
    let mut count = 0;
    while !list.is_empty() {
        count += 1;
        list = split_unquoted(list, b',').1;
    }
    count
}

/// Parses the first `N` parameters of the comma-separated `list`.
pub const fn parse<const N: usize>(mut list: &'static str) -> [Parameter; N] {
    let mut parameters = [text(""); N];
    let mut at = 0;
    while at < N {
        let (first, rest) = split_unquoted(list, b',');
        parameters[at] = parse_parameter(first);
        at += 1;
        list = rest;
    }
    parameters
}

/// Parses one parameter, such as `path`, `env: any=None` or `*args`.
const fn parse_parameter(source: &'static str) -> Parameter {
    let (declared, default) = split_unquoted(source, b'=');
    let (name, annotation) = split_unquoted(declared, b':');
    let takes_text = annotation.is_empty()
        && !matches!(default.as_bytes(), b"True" | b"False" | [b'0'..=b'9' | b'-', ..]);
    match name.as_bytes() {
        [b'*', b'*', ..] => {
            Parameter { name: name.split_at(2).1, form: ParameterKind::Keywords, takes_text: false }
        }
        [b'*', ..] => Parameter { name: name.split_at(1).1, form: ParameterKind::Rest, takes_text },
        _ if default.is_empty() => Parameter { name, form: ParameterKind::Required, takes_text },
        _ => Parameter { name, form: ParameterKind::Optional(default), takes_text },
    }
}

/// Splits `text` at the first `separator` outside of single quotes, and trims both parts. The
/// second part is empty if there is no separator.
const fn split_unquoted(text: &str, separator: u8) -> (&str, &str) {
    let bytes = text.as_bytes();
    let mut at = 0;
    let mut quoted = false;
    while at < bytes.len() {
        if bytes[at] == separator && !quoted {
            return (text.split_at(at).0.trim_ascii(), text.split_at(at + 1).1.trim_ascii());
        }
        quoted ^= bytes[at] == b'\'';
        at += 1;
    }
    (text.trim_ascii(), "")
}
