//! Decides whether a target in a top file matches this minion.
//!
//! This matcher is separate from the one for jobs (`saltern_wire::target`), whose targets come from
//! the network and support only ids and grains. Top files come from a trusted tree, and may use all
//! of Salt's target types: pillar, subnets, node groups, and regular expressions with look-around.
//!
//! The minion chooses the grains that are matched, so it could make a match expensive. Each target
//! therefore has a budget of steps, and exceeding it is an error. On a master, the worker process
//! limits the memory.

use crate::data::{Value, ValueKind, get, items, lookup_path, pairs, python_str};
use fancy_regex::{Error as RegexError, RegexBuilder};
use ipnet::IpNet;
use saltern_wire::target::{Budget, Glob, OverBudget, TargetError};
use std::iter::Peekable;
use std::net::IpAddr;
use std::str::SplitWhitespace;

/// The maximum nesting depth of brackets and node groups in a target. A limit is needed because a
/// node group may name itself.
const DEPTH_MAX: usize = 32;

/// The cost of visiting one value, counted against the limit on the work for matching one target.
const VALUE_STEPS: u64 = 16;
/// The cost of compiling a regular expression, counted against the limit on the work for matching
/// one target.
const COMPILE_STEPS: u64 = 5_000;

/// The backtracking limits for the first and the second attempt to match a regular expression.
///
/// The regex engine does not report how often it backtracked, so each attempt is charged its full
/// limit.
const BACKTRACK_LIMITS: [usize; 2] = [1_000, 1_000_000];

/// A function that returns whether a pattern (first argument) matches a text (second argument). It
/// charges its work to the `Budget`, and fails if that runs out.
type CompareFn = fn(&str, &str, &mut Budget) -> Result<bool, String>;

/// The letters that prefix a word of a compound target, as in `G@os:Debian`, each with the name of
/// the matcher that it selects.
const COMPOUND_PREFIXES: [(char, &str); 8] = [
    ('G', "grain"),
    ('P', "grain_pcre"),
    ('I', "pillar"),
    ('J', "pillar_pcre"),
    ('L', "list"),
    ('S', "ipcidr"),
    ('E', "pcre"),
    ('N', "nodegroup"),
];

/// The words of a compound target that have not been parsed yet.
type Words<'a> = Peekable<SplitWhitespace<'a>>;

/// The data of one minion against which the targets of a top file are matched.
pub(crate) struct Matcher<'a> {
    pub id: String,
    pub grains: &'a Value,
    pub pillar: &'a Value,
    /// The `nodegroups` option: a map from group names to their targets.
    pub nodegroups: Value,
}

impl Matcher<'_> {
    /// Returns whether `target` matches this minion. `kind` names Salt's matcher, such as `glob` or
    /// `compound`. `delimiter` separates the parts of a grain or pillar key.
    ///
    /// Fails if the matcher is unknown, or if the target is malformed or too expensive to match.
    pub(crate) fn matches(
        &self,
        kind: &str,
        target: &str,
        delimiter: &str,
    ) -> Result<bool, String> {
        self.matches_at_depth(kind, target, delimiter, 0, &mut Budget::full())
    }

    /// Returns whether `target`, read by Salt's matcher `kind`, matches this minion.
    ///
    /// `delimiter` separates the parts of a grain or pillar key. `depth` is the current nesting of
    /// brackets and node groups, and `budget` limits the work. Fails if the target is malformed or
    /// too expensive.
    fn matches_at_depth(
        &self,
        kind: &str,
        target: &str,
        delimiter: &str,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        // A `key:pattern` target is split at each delimiter in turn. A wrong split may give a
        // pattern that does not compile, which only counts as no match.
        let regex: CompareFn = |pattern, text, budget| {
            Ok(regex_matches_start(pattern, text, budget)?.unwrap_or(false))
        };

        Ok(match kind {
            "glob" => glob_matches(target, &self.id, budget)?,
            // The outer error means that matching was too expensive, and the inner one that the
            // pattern does not compile.
            "pcre" => regex_matches_start(target, &self.id, budget)??,
            "list" => target.split(',').any(|id| id == self.id),
            "grain" => data_matches(self.grains, target, delimiter, glob_matches, budget)?,
            "grain_pcre" => data_matches(self.grains, target, delimiter, regex, budget)?,
            "pillar" => data_matches(self.pillar, target, delimiter, glob_matches, budget)?,
            "pillar_pcre" => data_matches(self.pillar, target, delimiter, regex, budget)?,
            "pillar_exact" => data_matches(
                self.pillar,
                target,
                delimiter,
                |pattern, text, _| Ok(pattern == text),
                budget,
            )?,
            "ipcidr" => {
                let network = parse_network(target)
                    .ok_or_else(|| format!("'{target}' is not a valid IP address or network"))?;
                let address_lists =
                    ["ipv4", "ipv6"].into_iter().filter_map(|grain| get(self.grains, grain));
                let mut addresses = address_lists
                    .flat_map(|list| items(&list))
                    .filter_map(|address| python_str(&address).parse().ok());
                addresses.any(|address: IpAddr| network.contains(&address))
            }
            "nodegroup" => {
                let Some(group) = get(&self.nodegroups, target) else { return Ok(false) };
                let words: Vec<String> = items(&group).iter().map(python_str).collect();
                let is_id = |word: &String| {
                    !word.contains(['@', ' ']) && !["and", "or", "not"].contains(&word.as_str())
                };

                // A group is either a list of minion ids or the words of a compound target.
                let separator = if words.iter().all(is_id) { " or " } else { " " };
                self.matches_at_depth("compound", &words.join(separator), ":", depth + 1, budget)?
            }
            "compound" => {
                let mut words = target.split_whitespace().peekable();
                let matched = self.eval_expression(&mut words, depth, budget)?;
                if let Some(word) = words.next() {
                    return Err(format!("expected 'and' or 'or' before '{word}'"));
                }
                matched
            }
            _ => {
                return Err(format!(
                    "the matcher '{kind}' is not supported; see reference/targets.md in the \
                     documentation"
                ));
            }
        })
    }

    /// Consumes and evaluates operands of a compound target that are joined by `and` and `or`.
    ///
    /// `and` binds more tightly than `or`, and `a not b` means `a and not b`.
    fn eval_expression(
        &self,
        words: &mut Words<'_>,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        let mut any = false;
        loop {
            let mut all = self.eval_operand(words, depth, budget)?;
            while words.next_if_eq(&"and").is_some() || words.peek() == Some(&"not") {
                all &= self.eval_operand(words, depth, budget)?;
            }

            any |= all;
            if words.next_if_eq(&"or").is_none() {
                return Ok(any);
            }
        }
    }

    /// Consumes and evaluates one operand of a compound target: a negation, an expression in
    /// brackets, or a single target such as `G@os:Debian`.
    fn eval_operand(
        &self,
        words: &mut Words<'_>,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "brackets and node groups exceed the nesting limit of {DEPTH_MAX}; check for a \
                 node group that refers to itself"
            ));
        }

        budget.spend(VALUE_STEPS).map_err(too_expensive)?;
        match words.next() {
            None | Some("and" | "or" | ")") => {
                Err("`and`, `or` or `not` is missing its operand".into())
            }
            Some("not") => Ok(!self.eval_operand(words, depth + 1, budget)?),
            Some("(") => {
                let matched = self.eval_expression(words, depth + 1, budget)?;
                match words.next_if_eq(&")") {
                    Some(_) => Ok(matched),
                    None => {
                        Err("a bracket is not closed in the compound target; add the missing `)`"
                            .into())
                    }
                }
            }
            Some(word) => {
                // The prefix before `@` is a matcher's letter, optionally followed by a custom
                // delimiter. A word without such a prefix is a glob on the minion id.
                let (prefix, target) = word
                    .split_once('@')
                    .filter(|(prefix, _)| prefix.len() <= 2)
                    .unwrap_or_default();

                // Find the matcher by its letter. The rest of the prefix is the delimiter.
                match COMPOUND_PREFIXES
                    .iter()
                    .find_map(|(letter, kind)| Some((kind, prefix.strip_prefix(*letter)?)))
                {
                    Some((kind, "")) => self.matches_at_depth(kind, target, ":", depth, budget),
                    Some((kind, delimiter)) => {
                        self.matches_at_depth(kind, target, delimiter, depth, budget)
                    }
                    None => glob_matches(word, &self.id, budget),
                }
            }
        }
    }
}

/// Parses an IP address, optionally followed by `/` and a prefix length or a netmask. Returns
/// `None` if `text` has neither form.
pub(crate) fn parse_network(text: &str) -> Option<IpNet> {
    let Some((address, mask)) = text.split_once('/') else {
        return text.parse::<IpAddr>().ok().map(IpNet::from);
    };
    text.parse()
        .ok()
        .or_else(|| IpNet::with_netmask(address.parse().ok()?, mask.parse().ok()?).ok())
}

/// Returns the error message for a target that has exceeded its matching budget.
fn too_expensive(over: OverBudget) -> String {
    TargetError::TooExpensive(over).to_string()
}

/// Returns whether `text` matches the glob `pattern`. Fails if the budget runs out.
fn glob_matches(pattern: &str, text: &str, budget: &mut Budget) -> Result<bool, String> {
    budget.spend(pattern.len() as u64).map_err(too_expensive)?;
    Glob::new(pattern).matches_within(text, budget).map_err(too_expensive)
}

/// Returns whether the regular expression `pattern` matches at the start of `text`.
///
/// The inner error means that `pattern` does not compile. The outer error means that matching was
/// too expensive.
fn regex_matches_start(
    pattern: &str,
    text: &str,
    budget: &mut Budget,
) -> Result<Result<bool, String>, String> {
    let anchored = format!(r"\A(?:{pattern})");
    let mut last_error = String::new();

    // Try a small backtracking limit first, because each attempt is charged its full limit.
    for backtracks in BACKTRACK_LIMITS {
        budget
            .spend(COMPILE_STEPS + (backtracks + pattern.len() + text.len()) as u64)
            .map_err(too_expensive)?;

        match RegexBuilder::new(&anchored)
            .backtrack_limit(backtracks)
            .build()
            .and_then(|regex| regex.is_match(text))
        {
            Ok(matched) => return Ok(Ok(matched)),
            Err(RegexError::RuntimeError(error)) => last_error = error.to_string(),
            Err(error) => return Ok(Err(error.to_string())),
        }
    }

    Err(format!("the regular expression is too expensive to match ({last_error}); simplify it"))
}

/// Returns whether a target of the form `path:pattern` matches the grains or pillar in `data`,
/// ignoring case. `compare` matches the pattern against one value. Fails if the work exceeds
/// `budget`.
///
/// Both the path and the pattern may contain the delimiter, so the target is split at each
/// delimiter in turn.
fn data_matches(
    data: &Value,
    target: &str,
    delimiter: &str,
    compare: CompareFn,
    budget: &mut Budget,
) -> Result<bool, String> {
    for (at, _) in target.match_indices(delimiter) {
        budget.spend(VALUE_STEPS + target.len() as u64).map_err(too_expensive)?;
        let path = &target[..at];
        let pattern = &target[at + delimiter.len()..];
        let values_at_path: Vec<Value> = match path {
            "*" => pairs(data).into_iter().map(|(_, value)| value).collect(),
            path => lookup_path(data, &path.into(), delimiter).into_iter().collect(),
        };

        let lower_pattern = pattern.to_lowercase();
        for value in values_at_path.iter().flat_map(items) {
            // A map matches if one of its keys does. Any other value is compared itself.
            let is_map = value.kind() == ValueKind::Map;
            let candidates = if is_map {
                pairs(&value).into_iter().map(|(key, _)| key).collect()
            } else {
                vec![value.clone()]
            };

            for candidate in candidates {
                let candidate = python_str(&candidate).to_lowercase();
                budget.spend(VALUE_STEPS + candidate.len() as u64).map_err(too_expensive)?;
                if compare(&lower_pattern, &candidate, budget)? {
                    return Ok(true);
                }
            }

            // The pattern may also be a further `path:pattern` within the map.
            if is_map && data_matches(&value, pattern, delimiter, compare, budget)? {
                return Ok(true);
            }
        }
    }

    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::from_json;
    use serde_json::json;

    #[test]
    fn a_grain_that_makes_a_target_too_expensive_is_an_error_and_not_a_non_match() {
        let grains =
            from_json(&json!({"short": "a".repeat(40) + "-b", "many": vec!["a"; 20_000]}), false);
        let matcher = Matcher {
            id: "web-1".into(),
            grains: &grains,
            pillar: &grains,
            nodegroups: Value::UNDEFINED,
        };

        for target in [r"not P@short:(a|a?)+\1b", "not P@many:b"] {
            let error = matcher.matches("compound", target, ":").expect_err(target);
            assert!(error.contains("too expensive"), "{error}");
        }
    }
}
