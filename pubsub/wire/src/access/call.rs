//! Patterns for the arguments of a function, after `args` and `kwargs` of Salt's `publisher_acl`.
//!
//! Two rules are stricter than Salt's: a pattern has to match the whole argument, and an argument without a pattern is refused. Otherwise
//! `uptime` would allow `uptime; id`, and `env=` or `shell=` would turn any command into another one.

use super::{AccessError, PATTERNS_MAX, shown};
use crate::Value;
use crate::function::{Invocation, signature};
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::target::Glob;
use regex::{Regex, RegexBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Memory that one compiled pattern may take, in bytes: apply compiles those of a function for each of its jobs.
const REGEX_BYTES_MAX: usize = 1024 * 1024;

/// Functions that an operator may run with certain arguments only. An argument counts the same by position and by name; one that is left
/// out counts as empty text, and one that is no text as its JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallPattern {
    /// A glob of functions.
    pub function: String,
    /// Regular expressions for the positional arguments, in order.
    #[serde(default)]
    pub args: Vec<String>,
    /// Regular expressions for keyword arguments, by name.
    #[serde(default)]
    pub kwargs: BTreeMap<String, String>,
}

/// Which argument of a call.
#[derive(PartialEq)]
enum Slot<'a> {
    Named(&'a str),
    Position(usize),
}

impl CallPattern {
    /// Refuses patterns that are too many or no regular expressions.
    pub(super) fn check(&self) -> Result<(), AccessError> {
        if !(1..=FUNCTION_NAME_BYTES_MAX).contains(&self.function.len()) {
            return Err(AccessError::Pattern(shown(&self.function), "functions", FUNCTION_NAME_BYTES_MAX));
        }
        let count = self.args.len() + self.kwargs.len();
        if count > PATTERNS_MAX {
            return Err(AccessError::Many(count, "arguments"));
        }
        let wrong = self.args.iter().chain(self.kwargs.values()).find(|pattern| anchored(pattern).is_none());
        wrong.map_or(Ok(()), |pattern| Err(AccessError::Regex(shown(pattern))))
    }

    /// Whether it is about `function`.
    pub(super) fn covers(&self, function: &str) -> bool {
        Glob::new(&self.function).matches(function)
    }

    /// Whether the arguments of `call`, whose function it covers, fit.
    pub(super) fn allows(&self, call: &Invocation) -> bool {
        let patterns = slots(&call.function, &self.args, &self.kwargs);
        let given = slots(&call.function, &call.arguments, &call.keywords);
        let fits = |(slot, pattern): &(Slot<'_>, &String)| {
            let mut values = given.iter().filter(|(at, _)| at == slot).map(|(_, value)| *value);
            let text = match values.next() {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            };
            values.next().is_none() && anchored(pattern).is_some_and(|regex| regex.is_match(&text))
        };
        given.iter().all(|(slot, _)| patterns.iter().any(|(at, _)| at == slot)) && patterns.iter().all(fits)
    }
}

impl fmt::Display for CallPattern {
    /// `cmd.run(uptime, runas=www)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.kwargs.iter().map(|(name, pattern)| format!("{name}={pattern}"));
        write!(out, "{}({})", self.function, self.args.iter().cloned().chain(named).collect::<Vec<_>>().join(", "))
    }
}

/// Positional and named things under the names of the parameters that take them.
fn slots<'a, T>(
    function: &str,
    positional: &'a [T],
    named: impl IntoIterator<Item = (&'a String, &'a T)>,
) -> Vec<(Slot<'a>, &'a T)> {
    let parameters = signature::of(function).unwrap_or_default();
    let slot = |position| match signature::by_position(parameters, position) {
        Some(parameter) if parameter.is_single() => Slot::Named(parameter.name),
        Some(_) | None => Slot::Position(position),
    };
    (0..).map(slot).zip(positional).chain(named.into_iter().map(|(name, thing)| (Slot::Named(name), thing))).collect()
}

fn anchored(pattern: &str) -> Option<Regex> {
    let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(REGEX_BYTES_MAX).build().ok();
    // By itself first: `a)|(b` would break out of the anchors.
    build(pattern).and_then(|_| build(&format!(r"\A(?:{pattern})\z")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_argument_has_to_fit_its_pattern_whole_in_any_spelling() {
        let kwargs = [("cwd".into(), "/srv".into()), ("timeout".into(), "[0-9]*".into())].into();
        let pattern = CallPattern { function: "cmd.*".into(), args: vec!["uptime|df".into()], kwargs };
        for (words, allowed) in [
            (&["uptime", "cwd=/srv"][..], true),
            (&["df", "/srv", "timeout=5"], true),
            (&["cwd=/srv", "cmd=df"], true),
            (&["uptime"], false),
            (&["uptime; id", "/srv"], false),
            (&["id\ndf", "/srv"], false),
            (&["df", "/srv", "cmd=id"], false),
            (&["df", "/srv", "shell=/tmp/mine"], false),
            (&["df", "/srv", "input"], false),
        ] {
            let words: Vec<String> = words.iter().map(|word| (*word).into()).collect();
            assert_eq!(
                pattern.allows(&Invocation::from_words("cmd.run", &words).expect("a call")),
                allowed,
                "{words:?}"
            );
        }
        assert_eq!(pattern.check(), Ok(()));
        assert_eq!(
            CallPattern { args: vec!["a)|(b".into()], ..pattern }.check(),
            Err(AccessError::Regex("a)|(b".into()))
        );
    }
}
