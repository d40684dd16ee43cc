//! Patterns that restrict the arguments of a function, modelled on `args` and `kwargs` in Salt's
//! `publisher_acl`.
//!
//! Two rules are stricter than in Salt. A pattern must match the whole argument, or else `uptime`
//! would allow `uptime; id`. An argument without a pattern is rejected, or else `env=` or `shell=`
//! could turn an allowed command into a different one.
//!
//! A pattern narrows what the catalog declares. It widens that only for a value that it spells out.

use super::PatternList;
use super::{AccessError, PATTERNS_MAX, excerpt};
use saltern_wire::Value;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::limits::FUNCTION_NAME_BYTES_MAX;
use saltern_wire::sensitive::{self, Sensitive};
use saltern_wire::target::{Budget, Glob, OverBudget, compile_anchored};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A permission to run certain functions only with arguments that match regular expressions. An
/// argument is checked in the same way whether it is passed by position or by name. A missing
/// argument is matched as an empty string, and an argument that is not a string is matched as JSON.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallPattern {
    /// A glob of the function names that this permission applies to.
    pub function: String,
    /// Regular expressions for the positional arguments, in order.
    #[serde(default)]
    pub args: Vec<String>,
    /// Regular expressions for keyword arguments, by name.
    #[serde(default)]
    pub kwargs: BTreeMap<String, String>,
}

/// The name or position that identifies one argument of a call.
#[derive(PartialEq)]
enum ArgumentKey<'a> {
    Named(&'a str),
    Position(usize),
}

impl CallPattern {
    /// Validates the function glob and the argument patterns.
    ///
    /// Fails if the glob is empty or too long, or if the patterns are too many, are not valid
    /// regular expressions, or are too expensive to compile within `budget`.
    pub fn check(&self, budget: &mut Budget) -> Result<(), AccessError> {
        if !(1..=FUNCTION_NAME_BYTES_MAX).contains(&self.function.len()) {
            return Err(AccessError::Pattern(
                excerpt(&self.function),
                PatternList::Functions,
                FUNCTION_NAME_BYTES_MAX,
            ));
        }

        let count = self.args.len() + self.kwargs.len();
        if count > PATTERNS_MAX {
            return Err(AccessError::TooManyPatterns(count, PatternList::Arguments));
        }

        for pattern in self.args.iter().chain(self.kwargs.values()) {
            let compiled = compile_anchored(pattern, budget)
                .map_err(|over| AccessError::Cost(PatternList::Arguments, over))?;
            if compiled.is_none() {
                return Err(AccessError::Regex(excerpt(pattern)));
            }
        }

        Ok(())
    }

    /// Returns whether this pattern's function glob matches `function`.
    pub(super) fn covers(&self, function: &str) -> bool {
        Glob::new(&self.function).matches(function)
    }

    /// Returns whether the arguments of a call match these patterns. The caller must already have
    /// checked that the function matches.
    ///
    /// Fails if compiling or matching the patterns exceeds `budget`.
    pub fn allows(
        &self,
        described: &DescribedCall,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let call = &described.call;
        let parameters = described.parameters();

        // Key both sides by parameter, so that an argument meets its pattern whether it is passed
        // by position or by name.
        let patterns = key_by_parameter(parameters, &self.args, &self.kwargs);
        let given = key_by_parameter(parameters, &call.arguments, &call.keywords);

        // Reject any argument that has no pattern.
        if !given.iter().all(|(key, _)| patterns.iter().any(|(other_key, _)| other_key == key)) {
            return Ok(false);
        }

        // Each pattern must match its argument. A missing argument counts as an empty string.
        for (key, pattern) in &patterns {
            let mut values =
                given.iter().filter(|(other_key, _)| other_key == key).map(|(_, value)| *value);
            let value = values.next().unwrap_or(&Value::Null);

            // Reject an argument that is passed both by position and by name.
            if values.next().is_some() {
                return Ok(false);
            }

            // The master that sealed a value has matched it. No master has matched an argument
            // that only contains a sealed value.
            if sensitive::is_within(value) {
                if Sensitive::of(value).is_some_and(|sealed| sealed.matches(pattern)) {
                    continue;
                }
                return Ok(false);
            }

            // This runs in the state machine and must be deterministic. So charge for the worst
            // case, which does not depend on the version of the regex engine.
            let Some((regex, steps_per_byte)) = compile_anchored(pattern, budget)? else {
                return Ok(false);
            };

            let text = matched_text(value);
            budget.spend(steps_per_byte.saturating_mul(text.len() as u64))?;
            if !regex.is_match(&text) {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Returns the names of the arguments whose values these patterns spell out. The patterns must
    /// [allow](Self::allows) the call.
    pub fn pinned(&self, described: &DescribedCall) -> Vec<String> {
        let call = &described.call;
        let parameters = described.parameters();
        let patterns = key_by_parameter(parameters, &self.args, &self.kwargs);

        let mut names = Vec::new();
        for (key, value) in key_by_parameter(parameters, &call.arguments, &call.keywords) {
            let ArgumentKey::Named(name) = key else { continue };
            let sealed = Sensitive::of(value);
            let text = matched_text(value);
            let pins = |pattern: &str| match &sealed {
                Some(sealed) => sealed.is_spelled_out_by(pattern),
                None => spells_out(pattern, &text),
            };
            if patterns.iter().any(|(other, pattern)| *other == key && pins(pattern.as_str())) {
                names.push(name.to_owned());
            }
        }
        names
    }
}

/// Returns the text of an argument that its pattern must match.
fn matched_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Returns whether the regular expression `pattern`, read without its escapes, is `text` or has
/// `text` as one of its alternatives. Its author has then chosen that text, and not a caller.
pub fn spells_out(pattern: &str, text: &str) -> bool {
    let pattern = pattern.strip_prefix('^').unwrap_or(pattern);
    let mut characters = pattern.strip_suffix('$').unwrap_or(pattern).chars();

    let mut alternative = String::new();
    while let Some(character) = characters.next() {
        match character {
            '|' if alternative == text => return true,
            '|' => alternative.clear(),
            '\\' => alternative.extend(characters.next()),
            _ => alternative.push(character),
        }
    }
    alternative == text
}

/// The error for a text that is not a [`CallPattern`] in YAML. It holds the parser's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid call pattern: {0}; use the form {{function: GLOB, args: [REGEX, …], kwargs: {{NAME: \
     REGEX}}}}"
)]
pub struct CallPatternError(String);

impl FromStr for CallPattern {
    type Err = CallPatternError;

    fn from_str(yaml: &str) -> Result<Self, CallPatternError> {
        serde_saphyr::from_str(yaml)
            .map_err(|error| CallPatternError(error.without_snippet().to_string()))
    }
}

impl fmt::Display for CallPattern {
    /// Formats the pattern like a call, such as `cmd.run(uptime, runas=www)`. Refusals and the
    /// audit log store this notation, so changing it needs a new feature level.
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

/// Records in `sealed`, which holds `value`, which of the argument patterns `regexes` match it and
/// which spell it out. A pattern that is too expensive does not match.
pub(crate) fn match_sealed(sealed: Sensitive, value: &Value, regexes: &[String]) -> Sensitive {
    let text = matched_text(value);
    let mut budget = Budget::full();

    let mut matching = Vec::new();
    for pattern in regexes {
        if let Ok(Some((regex, steps_per_byte))) = compile_anchored(pattern, &mut budget)
            && budget.spend(steps_per_byte.saturating_mul(text.len() as u64)).is_ok()
            && regex.is_match(&text)
        {
            matching.push(pattern);
        }
    }

    let spelling = regexes.iter().filter(|pattern| spells_out(pattern, &text));
    sealed.matching(matching).spelled_out_by(spelling)
}

/// Labels each positional and named item (an argument, or the pattern for one) with the parameter
/// that it belongs to.
///
/// A positional item is labelled with the name that `parameters` has at its position, or else with
/// the position. This makes positional and keyword arguments comparable.
fn key_by_parameter<'a, T>(
    parameters: &'a [String],
    positional: &'a [T],
    named: impl IntoIterator<Item = (&'a String, &'a T)>,
) -> Vec<(ArgumentKey<'a>, &'a T)> {
    let key_at = |position: usize| match parameters.get(position) {
        Some(name) => ArgumentKey::Named(name),
        None => ArgumentKey::Position(position),
    };
    (0..)
        .map(key_at)
        .zip(positional)
        .chain(named.into_iter().map(|(name, item)| (ArgumentKey::Named(name), item)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::function::Invocation;

    #[test]
    fn only_patterns_that_are_expensive_to_compile_are_rejected() {
        let check = |pattern: &str| {
            let args = vec![pattern.to_owned(); 32];
            CallPattern { function: "test.arg".into(), args, kwargs: BTreeMap::new() }
                .check(&mut Budget::full())
        };

        assert_eq!(check(r"[\w.-]+"), Ok(()));
        assert!(matches!(check(r"\w{15}"), Err(AccessError::Cost(..))));
    }

    /// Checks the argument patterns of a permission, which are regular expressions. Here the
    /// command must be `uptime` or `df`, `cwd` must be `/srv`, `timeout` is an optional number, and
    /// no other argument is allowed.
    #[test]
    fn every_positional_or_named_argument_must_fully_match_its_pattern() {
        let kwargs = [("cwd".into(), "/srv".into()), ("timeout".into(), "[0-9]*".into())].into();
        let pattern =
            CallPattern { function: "cmd.*".into(), args: vec!["uptime|df".into()], kwargs };

        // The second positional parameter of `cmd.run` is `cwd`.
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
                    &DescribedCall::look_up(
                        &Invocation::from_words("cmd.run", &words).expect("a call")
                    ),
                    &mut Budget::full()
                ),
                Ok(allowed),
                "{words:?}"
            );
        }

        // A pattern that would break out of the anchors is invalid.
        assert_eq!(pattern.check(&mut Budget::full()), Ok(()));
        assert_eq!(
            CallPattern { args: vec!["a)|(b".into()], ..pattern }.check(&mut Budget::full()),
            Err(AccessError::Regex("a)|(b".into()))
        );
    }
}
