//! Filters and tests with Python's regular expressions.

use super::{Arguments, Result, filter};
use crate::data::{Value, error, text, tuple};
use fancy_regex::{Expander, Regex};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// Compiled expressions that a thread keeps. Templates use a few of them in loops, and compiling
/// costs more than rendering.
const CACHED_MAX: usize = 64;

thread_local! {
    static COMPILED: RefCell<HashMap<String, Rc<Regex>>> = RefCell::default();
}

pub(super) fn add(environment: &mut Environment<'_>) {
    filter(environment, &["regex_search"], |value, arguments| groups(&value, arguments, ""));
    filter(environment, &["regex_match"], |value, arguments| groups(&value, arguments, r"\A"));

    filter(environment, &["regex_replace"], |value, arguments| {
        let regex = compiled(arguments, 2, "")?;
        let subject = text(&value);
        let unescape =
            |part: &str| part.replace(r"\n", "\n").replace(r"\t", "\t").replace(r"\r", "\r");

        let template =
            arguments.text(1, "val")?.split(r"\\").map(unescape).collect::<Vec<_>>().join(r"\\");
        let mut out = String::new();
        let mut done = 0;
        for found in regex.captures_iter(subject.as_str()) {
            let found = found.map_err(|cause| error(cause.to_string()))?;
            let Some(whole) = found.get(0) else { continue };
            out += &subject[done..whole.start()];
            out += &Expander::python().expansion(&template, &found);
            done = whole.end();
        }

        Ok((out + &subject[done..]).into())
    });

    filter(environment, &["regex_escape"], |value, _| {
        let escaped = |c| {
            "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c".contains(c).then_some('\\').into_iter().chain([c])
        };
        Ok(text(&value).chars().flat_map(escaped).collect::<String>().into())
    });

    environment.add_test("match", |value: Value, mut values: Rest<Value>, named: Kwargs| {
        values.push(named.into());
        groups(&value, &Arguments::of(&values), r"\A").map(|found| !found.is_none())
    });
}

fn compiled(arguments: &Arguments, flags_place: usize, anchor: &str) -> Result<Rc<Regex>> {
    let case = if arguments.flag(flags_place, "ignorecase", false) { "(?i)" } else { "" };
    let lines = if arguments.flag(flags_place + 1, "multiline", false) { "(?m)" } else { "" };
    let pattern = format!("{case}{lines}{anchor}(?:{})", arguments.text(0, "rgx")?);
    COMPILED.with_borrow_mut(|cache| {
        if let Some(regex) = cache.get(&pattern) {
            return Ok(regex.clone());
        }
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }

        let regex = Rc::new(
            Regex::new(&translate(&pattern))
                .map_err(|cause| error(format!("regular expression: {cause}")))?,
        );
        Ok(cache.entry(pattern).or_insert(regex).clone())
    })
}

/// Python's syntax in that of `fancy_regex`: `$` also matches before a last line break, and classes
/// do not nest.
fn translate(pattern: &str) -> String {
    let mut out = String::new();
    let mut letters = pattern.chars().peekable();
    let mut in_class = false;
    while let Some(letter) = letters.next() {
        match (letter, in_class) {
            ('\\', _) => match letters.next() {
                Some('Z') => out += r"\z",
                Some(sign @ ('<' | '>')) => out.push(sign),
                other => out.extend([letter].into_iter().chain(other)),
            },
            ('$', false) => out += r"(?:$|(?=\n\z))",
            ('[', false) => {
                in_class = true;
                out.extend(
                    [Some('['), letters.next_if_eq(&'^'), letters.next_if_eq(&']')]
                        .into_iter()
                        .flatten(),
                );
            }
            ('[' | '&' | '~', true) => out.extend(['\\', letter]),
            _ => {
                in_class &= letter != ']';
                out.push(letter);
            }
        }
    }

    out
}

/// The groups of the first match, the whole of it where there are none, or nothing.
fn groups(value: &Value, arguments: &Arguments, anchor: &str) -> Result {
    let subject = text(value);
    let found = compiled(arguments, 1, anchor)?
        .captures(subject.as_str())
        .map_err(|cause| error(cause.to_string()))?;
    let Some(found) = found else { return Ok(().into()) };
    Ok(tuple(
        found
            .iter()
            .skip(usize::from(found.len() > 1))
            .map(|group| group.map(|group| group.as_str()).into()),
    ))
}
