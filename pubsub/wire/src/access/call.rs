//! Patterns for the arguments of a function, after `args` and `kwargs` of Salt's `publisher_acl`.
//!
//! Two rules are stricter than Salt's: a pattern has to match the whole argument, and an argument
//! without a pattern is refused. Otherwise `uptime` would allow `uptime; id`, and `env=` or
//! `shell=` would turn any command into another one.

use super::{AccessError, PATTERNS_MAX, shown};
use crate::Value;
use crate::catalog;
use crate::function::Invocation;
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::target::regex_cost::{self, ParseError, Subject};
use crate::target::{Budget, Glob, OverBudget};
use regex::{Regex, RegexBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Memory that one compiled pattern may take, in bytes: apply compiles those of a function for each
/// of its jobs.
const REGEX_BYTES_MAX: usize = 1024 * 1024;

/// How many times the compilation of a pattern is charged. It happens in apply, where it delays
/// every other write, so a token's patterns get only this fraction of the time that a target may
/// take: about 30 ms.
const COMPILE_WEIGHT: u64 = 8;

/// Functions that an operator may run with certain arguments only. An argument counts the same by
/// position and by name; one that is left out counts as empty text, and one that is no text as its
/// JSON.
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
    /// Refuses patterns that are too many, no regular expressions, or too expensive to compile.
    pub(super) fn check(&self, budget: &mut Budget) -> Result<(), AccessError> {
        if !(1..=FUNCTION_NAME_BYTES_MAX).contains(&self.function.len()) {
            return Err(AccessError::Pattern(
                shown(&self.function),
                "functions",
                FUNCTION_NAME_BYTES_MAX,
            ));
        }

        let count = self.args.len() + self.kwargs.len();
        if count > PATTERNS_MAX {
            return Err(AccessError::Many(count, "arguments"));
        }

        for pattern in self.args.iter().chain(self.kwargs.values()) {
            if anchored(pattern, budget)
                .map_err(|over| AccessError::Cost("arguments", over))?
                .is_none()
            {
                return Err(AccessError::Regex(shown(pattern)));
            }
        }

        Ok(())
    }

    /// Whether it is about `function`.
    pub(super) fn covers(&self, function: &str) -> bool {
        Glob::new(&self.function).matches(function)
    }

    /// Whether the arguments of `call`, whose function it covers, fit.
    pub(super) fn allows(
        &self,
        call: &Invocation,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let patterns = slots(&call.function, &self.args, &self.kwargs);
        let given = slots(&call.function, &call.arguments, &call.keywords);
        if !given.iter().all(|(slot, _)| patterns.iter().any(|(at, _)| at == slot)) {
            return Ok(false);
        }

        for (slot, pattern) in &patterns {
            let mut values = given.iter().filter(|(at, _)| at == slot).map(|(_, value)| *value);
            let text = match values.next() {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            };
            if values.next().is_some() {
                return Ok(false);
            }

            // This runs in apply. It charges for the worst case, which does not depend on the
            // version of the engine.
            let Some((regex, steps_per_byte)) = anchored(pattern, budget)? else {
                return Ok(false);
            };

            budget.spend(steps_per_byte.saturating_mul(text.len() as u64))?;
            if !regex.is_match(&text) {
                return Ok(false);
            }
        }

        Ok(true)
    }
}

impl fmt::Display for CallPattern {
    /// `cmd.run(uptime, runas=www)`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.kwargs.iter().map(|(name, pattern)| format!("{name}={pattern}"));
        write!(
            out,
            "{}({})",
            self.function,
            self.args.iter().cloned().chain(named).collect::<Vec<_>>().join(", ")
        )
    }
}

/// Positional and named things under the names of the parameters that take them.
fn slots<'a, T>(
    function: &str,
    positional: &'a [T],
    named: impl IntoIterator<Item = (&'a String, &'a T)>,
) -> Vec<(Slot<'a>, &'a T)> {
    let parameters = catalog::parameters_of(function).unwrap_or_default();
    let slot = |position| match catalog::by_position(parameters, position) {
        Some(parameter) if parameter.is_single() => Slot::Named(parameter.name),
        Some(_) | None => Slot::Position(position),
    };
    (0..)
        .map(slot)
        .zip(positional)
        .chain(named.into_iter().map(|(name, thing)| (Slot::Named(name), thing)))
        .collect()
}

/// Compiles `pattern` to match all of a text, and returns it with the most steps that it takes for
/// a byte. `None` if it is invalid.
fn anchored(pattern: &str, budget: &mut Budget) -> Result<Option<(Regex, u64)>, OverBudget> {
    let steps_before = budget.steps();

    // By itself first: `a)|(b` would break out of the anchors.
    let nodes = match regex_cost::parse(pattern, Subject::Argument, budget) {
        Ok(parsed) => parsed.nodes,
        Err(ParseError::Syntax(_)) => return Ok(None),
        Err(ParseError::Cost(over)) => return Err(over),
    };
    budget.spend((budget.steps() - steps_before).saturating_mul(COMPILE_WEIGHT - 1))?;

    let regex =
        RegexBuilder::new(&format!(r"\A(?:{pattern})\z")).size_limit(REGEX_BYTES_MAX).build();
    Ok(regex.ok().map(|regex| (regex, nodes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_that_would_hold_up_apply_are_refused_and_ordinary_ones_are_not() {
        let check = |pattern: &str| {
            let args = vec![pattern.to_owned(); 32];
            CallPattern { function: "test.arg".into(), args, kwargs: BTreeMap::new() }
                .check(&mut Budget::full())
        };

        assert_eq!(check(r"[\w.-]+"), Ok(()));
        assert!(matches!(check(r"\w{15}"), Err(AccessError::Cost(..))));
    }

    #[test]
    fn every_argument_has_to_fit_its_pattern_whole_in_any_spelling() {
        let kwargs = [("cwd".into(), "/srv".into()), ("timeout".into(), "[0-9]*".into())].into();
        let pattern =
            CallPattern { function: "cmd.*".into(), args: vec!["uptime|df".into()], kwargs };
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
                pattern.allows(
                    &Invocation::from_words("cmd.run", &words).expect("a call"),
                    &mut Budget::full()
                ),
                Ok(allowed),
                "{words:?}"
            );
        }

        assert_eq!(pattern.check(&mut Budget::full()), Ok(()));
        assert_eq!(
            CallPattern { args: vec!["a)|(b".into()], ..pattern }.check(&mut Budget::full()),
            Err(AccessError::Regex("a)|(b".into()))
        );
    }
}
