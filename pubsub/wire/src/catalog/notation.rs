//! Parameters written as in Python, and read while compiling.

use super::{Form, Parameter, text};

/// The parameters of `"path, mode=None, recurse=False, env: any=None, *args, **kwargs"`, as a
/// `&'static [Parameter]`.
///
/// A parameter takes text, unless it is marked `: any`, is `**kwargs`, or has a truth value or a
/// number as its default.
#[macro_export]
macro_rules! parameters {
    ($list:expr) => {
        &const { $crate::catalog::notation::parse::<{ $crate::catalog::notation::count($list) }>($list) }
    };
}

/// How many parameters `list` has.
pub const fn count(mut list: &str) -> usize {
    let mut count = 0;
    while !list.is_empty() {
        (count, list) = (count + 1, cut(list, b',').1);
    }
    count
}

/// The first `N` parameters of `list`.
pub const fn parse<const N: usize>(mut list: &'static str) -> [Parameter; N] {
    let mut parameters = [text(""); N];
    let mut at = 0;
    while at < N {
        let (first, rest) = cut(list, b',');
        parameters[at] = parameter(first);
        (at, list) = (at + 1, rest);
    }
    parameters
}

const fn parameter(written: &'static str) -> Parameter {
    let (declared, default) = cut(written, b'=');
    let (name, mark) = cut(declared, b':');
    let takes_text = mark.is_empty()
        && !matches!(default.as_bytes(), b"True" | b"False" | [b'0'..=b'9' | b'-', ..]);
    match name.as_bytes() {
        [b'*', b'*', ..] => {
            Parameter { name: name.split_at(2).1, form: Form::Keywords, takes_text: false }
        }
        [b'*', ..] => Parameter { name: name.split_at(1).1, form: Form::Rest, takes_text },
        _ if default.is_empty() => Parameter { name, form: Form::Required, takes_text },
        _ => Parameter { name, form: Form::Optional(default), takes_text },
    }
}

/// What stands before and behind the first `sign` outside of single quotes, trimmed.
const fn cut(text: &str, sign: u8) -> (&str, &str) {
    let bytes = text.as_bytes();
    let mut at = 0;
    let mut quoted = false;
    while at < bytes.len() {
        if bytes[at] == sign && !quoted {
            return (text.split_at(at).0.trim_ascii(), text.split_at(at + 1).1.trim_ascii());
        }
        quoted ^= bytes[at] == b'\'';
        at += 1;
    }
    (text.trim_ascii(), "")
}
