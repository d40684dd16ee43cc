//! Filters and tests that use Python's regular expressions.

use super::{Arguments, Result, add_filter};
use crate::data::{Value, fnmatch, iterate, python_str, template_error, tuple};
use crate::jinja::current_renderer;
use fancy_regex::{Expander, Regex};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};
use saltern_wire::master_options::SaltVersion;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// The maximum number of compiled regular expressions that each thread caches. Templates use a few
/// expressions in loops, and compiling costs more than rendering.
const CACHED_MAX: usize = 64;

thread_local! {
    /// This thread's cache of compiled regular expressions, by pattern.
    static COMPILED: RefCell<HashMap<String, Rc<Regex>>> = RefCell::default();
}

/// Registers the `regex_*` filters, `check_whitelist_blacklist` and the test `match`.
pub(super) fn register(environment: &mut Environment<'_>) {
    // The last argument is put before the pattern: nothing to search anywhere, or `\A` to match
    // only at the start.
    add_filter(environment, &["regex_search"], |value, arguments| {
        first_match_groups(&value, arguments, "")
    });
    add_filter(environment, &["regex_match"], |value, arguments| {
        first_match_groups(&value, arguments, r"\A")
    });

    add_filter(environment, &["regex_replace"], |value, arguments| {
        // The arguments `ignorecase` and `multiline` follow the pattern and the replacement.
        let flags_position = 2;
        let regex = compile_regex(arguments, flags_position, "")?;
        let subject = python_str(&value);

        let template = unescape_replacement(&arguments.text(1, "val")?);

        // Replace each match, expanding group references such as `\1`.
        let mut out = String::new();
        let mut copied_to = 0;
        for captures in regex.captures_iter(subject.as_str()) {
            let captures = captures.map_err(|cause| template_error(cause.to_string()))?;
            let Some(matched) = captures.get(0) else { continue };
            out += &subject[copied_to..matched.start()];
            out += &Expander::python().expansion(&template, &captures);
            copied_to = matched.end();
        }

        Ok((out + &subject[copied_to..]).into())
    });

    // `regex_escape` escapes the same characters as Python's `re.escape`.
    add_filter(environment, &["regex_escape"], |value, _| {
        let escaped = |c| {
            "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c".contains(c).then_some('\\').into_iter().chain([c])
        };
        Ok(python_str(&value).chars().flat_map(escaped).collect::<String>().into())
    });

    // A value passes if it is not on the blacklist, and is on the whitelist if there is one.
    add_filter(environment, &["check_whitelist_blacklist"], |value, arguments| {
        let is_on = |position: usize, name: &str| {
            arguments.truthy(position, name).map(|list| matches_any(&value, &list)).transpose()
        };
        let is_allowed = is_on(0, "whitelist")?.unwrap_or(true);
        let is_denied = is_on(1, "blacklist")?.unwrap_or(false);
        Ok((is_allowed && !is_denied).into())
    });

    environment.add_test("match", |value: Value, mut values: Rest<Value>, named: Kwargs| {
        values.push(named.into());
        first_match_groups(&value, &Arguments::from_values(&values), r"\A")
            .map(|captures| !captures.is_none())
    });
}

/// Returns whether `value` is a string that matches one of `patterns`, as a glob or as a regular
/// expression. `patterns` is a string or a list. Fails if a match is too expensive.
fn matches_any(value: &Value, patterns: &Value) -> Result<bool> {
    let patterns =
        if patterns.as_str().is_some() { vec![patterns.clone()] } else { iterate(patterns)? };
    let Some(text) = value.as_str() else { return Ok(false) };

    for pattern in patterns.iter().filter_map(Value::as_str) {
        if fnmatch(pattern, text) {
            return Ok(true);
        }

        // A glob need not be a valid regular expression. As in Salt, only the last alternative of
        // an expression has to reach the end of the text.
        if !pattern.starts_with(['*', '+', '?'])
            && let Ok(regex) = cached_regex(format!(r"\A(?:{pattern}\Z)"))
            && regex.is_match(text).map_err(|cause| template_error(cause.to_string()))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Turns escapes such as `\n` and `\0` in a replacement into the control characters that they mean
/// in Python. Group references and escaped backslashes are left for [`Expander`].
fn unescape_replacement(replacement: &str) -> String {
    let mut out = String::new();
    let mut chars = replacement.chars().peekable();
    while let Some(character) = chars.next() {
        if character != '\\' {
            out.push(character);
            continue;
        }

        match chars.next() {
            Some('a') => out.push('\x07'),
            Some('b') => out.push('\x08'),
            Some('f') => out.push('\x0c'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('v') => out.push('\x0b'),
            // This begins an octal escape, and does not refer to the entire match.
            Some('0') => {
                let digits = std::iter::from_fn(|| chars.next_if(|c| c.is_digit(8))?.to_digit(8));
                out.extend(char::from_u32(digits.take(2).fold(0, |code, digit| code * 8 + digit)));
            }
            other => out.extend([character].into_iter().chain(other)),
        }
    }
    out
}

/// Compiles the regular expression in the call's argument `rgx`, or takes it from this thread's
/// cache. `anchor` is put before it: `\A` to match only at the start, or an empty string.
///
/// `flags_position` is the position of the argument `ignorecase`, which `multiline` follows.
fn compile_regex(arguments: &Arguments, flags_position: usize, anchor: &str) -> Result<Rc<Regex>> {
    let case = if arguments.flag(flags_position, "ignorecase", false) { "(?i)" } else { "" };
    let lines = if arguments.flag(flags_position + 1, "multiline", false) { "(?m)" } else { "" };
    cached_regex(format!("{case}{lines}{anchor}(?:{})", arguments.text(0, "rgx")?))
}

/// Compiles `pattern`, or takes it from this thread's cache. Fails if it is invalid.
pub(in crate::jinja) fn cached_regex(pattern: String) -> Result<Rc<Regex>> {
    COMPILED.with_borrow_mut(|cache| {
        if let Some(regex) = cache.get(&pattern) {
            return Ok(regex.clone());
        }
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }

        let regex = Rc::new(
            Regex::new(&translate(&pattern))
                .map_err(|cause| template_error(format!("invalid regular expression: {cause}")))?,
        );
        Ok(cache.entry(pattern).or_insert(regex).clone())
    })
}

/// Translates a regular expression from Python's syntax to that of `fancy_regex`.
///
/// In Python, `$` also matches before a final line break, `\Z` is the end of the text, `\<` and
/// `\>` are literal characters, and character classes do not nest.
fn translate(pattern: &str) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars().peekable();
    let mut in_class = false;
    while let Some(character) = chars.next() {
        match (character, in_class) {
            ('\\', _) => match chars.next() {
                Some('Z') => out += r"\z",
                Some(bracket @ ('<' | '>')) => out.push(bracket),
                other => out.extend([character].into_iter().chain(other)),
            },
            // Match where `$` does, or before a line break that ends the text.
            ('$', false) => out += r"(?:$|(?=\n\z))",
            // A `]` at the start of a class, even after `^`, does not close the class.
            ('[', false) => {
                in_class = true;
                out.extend(
                    [Some('['), chars.next_if_eq(&'^'), chars.next_if_eq(&']')]
                        .into_iter()
                        .flatten(),
                );
            }

            // Within a class, `fancy_regex` would read these as nesting or as set operations.
            ('[' | '&' | '~', true) => out.extend(['\\', character]),
            _ => {
                in_class &= character != ']';
                out.push(character);
            }
        }
    }

    out
}

/// Searches `value` for the regular expression in `arguments`. `anchor` is `\A` to match only at
/// the start, or else empty.
///
/// Returns a tuple of the first match's groups, or of the entire match if the expression has no
/// groups. Returns none if there is no match.
fn first_match_groups(value: &Value, arguments: &Arguments, anchor: &str) -> Result {
    let subject = python_str(value);
    let captures = compile_regex(arguments, 1, anchor)?
        .captures(subject.as_str())
        .map_err(|cause| template_error(cause.to_string()))?;
    let Some(captures) = captures else { return Ok(().into()) };

    // For a pattern without groups, Salt 3006 returns an empty tuple, which counts as false.
    let is_3006 =
        || current_renderer().is_some_and(|renderer| renderer.salt_version() == SaltVersion::V3006);
    Ok(tuple(
        captures
            .iter()
            .skip(usize::from(captures.len() > 1 || is_3006()))
            .map(|group| group.map(|group| group.as_str()).into()),
    ))
}
