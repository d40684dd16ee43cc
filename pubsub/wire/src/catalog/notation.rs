//! A compile-time parser for parameter lists that are written like a Python signature.

use super::{Accepts, Parameter, Support, text};

/// Parses a Python-style parameter list into a `&'static [Parameter]` at compile time. An example
/// is `"path, mode=None, recurse=False, env: any=None, *args, **kwargs"`.
///
/// A parameter takes text, unless it is marked `: any`, is `**kwargs`, or has a boolean or a number
/// as its default.
///
/// A parameter of Salt's that the built-in function does not obey begins with a mark for its
/// [`Support`]. `!root=None` accepts only its default, and `~use_vt=False` has no effect.
///
/// A parameter may end with what it [`Accepts`] from a limited caller, as in `name @word`. If
/// Salt's function is safe with less, that follows, as in `path @text stock:path` or
/// `opts='' @text stock:none`.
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

/// Parses one parameter, such as `path @text`, `env: any=None` or `*args`.
const fn parse_parameter(source: &'static str) -> Parameter {
    let (support, source) = match source.as_bytes() {
        [b'!', ..] => (Support::Refused, source.split_at(1).1),
        [b'~', ..] => (Support::Ignored, source.split_at(1).1),
        _ => (Support::Obeyed, source),
    };
    let (source, declaration) = split_unquoted(source, b'@');
    let (declared, default) = split_unquoted(source, b'=');
    let (name, annotation) = split_unquoted(declared, b':');
    let takes_text = annotation.is_empty()
        && !matches!(default.as_bytes(), b"True" | b"False" | [b'0'..=b'9' | b'-', ..]);

    let (native, stock) = split_unquoted(declaration, b' ');
    let on_native = parse_accepts(native);
    let on_stock =
        if stock.is_empty() { on_native } else { parse_accepts(split_unquoted(stock, b':').1) };

    let parameter = Parameter { takes_text, support, on_native, on_stock, ..text(name) };
    match name.as_bytes() {
        [b'*', b'*', ..] => {
            Parameter { name: name.split_at(2).1, takes_text: false, ..parameter }.keywords()
        }
        [b'*', ..] => Parameter { name: name.split_at(1).1, ..parameter }.rest(),
        _ if default.is_empty() => parameter,
        _ => parameter.or(default),
    }
}

/// Parses the name of a variant of [`Accepts`]. An unknown name fails the compilation.
const fn parse_accepts(name: &str) -> Accepts {
    match name.as_bytes() {
        b"" | b"none" => Accepts::Nothing,
        b"flag" => Accepts::Flag,
        b"number" => Accepts::Number,
        b"word" => Accepts::Word,
        b"path" => Accepts::Path,
        b"phrase" => Accepts::Phrase,
        b"grain" => Accepts::Grain,
        b"grain_name" => Accepts::GrainName,
        b"text" => Accepts::Text,
        b"data" => Accepts::Data,
        b"call" => Accepts::Call,
        b"beacon" => Accepts::Beacon,
        _ => panic!("a parameter has an unknown declaration after its @"),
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
