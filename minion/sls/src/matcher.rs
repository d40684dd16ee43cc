//! Whether a target of a top file means this minion.
//!
//! The targets of jobs (`saltern_wire::target`) come from the network and know ids and grains only.
//! These come from a trusted tree, and have all of Salt's kinds: pillar, subnets, node groups, and
//! regular expressions with look-around. The grains that they match are the minion's own choice, so
//! each target has a budget of steps, and spending it is an error. On a master, the worker process
//! bounds the memory.

use crate::data::{Value, ValueKind, find, get, items, pairs, text};
use fancy_regex::{Error as RegexError, RegexBuilder};
use ipnet::IpNet;
use saltern_wire::target::{Budget, Glob, OverBudget, TargetError};
use std::iter::Peekable;
use std::net::IpAddr;
use std::str::SplitWhitespace;

/// How deep brackets and node groups nest: a node group may name itself.
const DEPTH_MAX: usize = 32;

/// Steps to visit one value, and to compile a regular expression.
const VALUE_STEPS: u64 = 16;
const COMPILE_STEPS: u64 = 5_000;

/// How often a regular expression may backtrack, in its first and its second attempt. The engine
/// does not say how many it used, so each attempt is charged in full.
const BACKTRACKS: [usize; 2] = [1_000, 1_000_000];

/// Compares a pattern with a text.
type Compare = fn(&str, &str, &mut Budget) -> Result<bool, String>;

/// The kinds of targets, each with its letter in a compound one.
const LETTERS: [(char, &str); 8] = [
    ('G', "grain"),
    ('P', "grain_pcre"),
    ('I', "pillar"),
    ('J', "pillar_pcre"),
    ('L', "list"),
    ('S', "ipcidr"),
    ('E', "pcre"),
    ('N', "nodegroup"),
];

type Words<'a> = Peekable<SplitWhitespace<'a>>;

/// What targets are matched against.
pub(crate) struct Matcher<'a> {
    pub id: String,
    pub grains: &'a Value,
    pub pillar: &'a Value,
    pub nodegroups: Value,
}

impl Matcher<'_> {
    /// `delimiter` divides the path of a grain or pillar key.
    pub(crate) fn matches(
        &self,
        kind: &str,
        target: &str,
        delimiter: &str,
    ) -> Result<bool, String> {
        self.nested(kind, target, delimiter, 0, &mut Budget::full())
    }

    fn nested(
        &self,
        kind: &str,
        target: &str,
        delimiter: &str,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        // The pattern after a delimiter that is not the dividing one need not compile.
        let regex: Compare =
            |pattern, text, budget| Ok(begins_with(pattern, text, budget)?.unwrap_or(false));
        Ok(match kind {
            "glob" => fits(target, &self.id, budget)?,
            "pcre" => begins_with(target, &self.id, budget)??,
            "list" => target.split(',').any(|id| id == self.id),
            "grain" => holds(self.grains, target, delimiter, fits, budget)?,
            "grain_pcre" => holds(self.grains, target, delimiter, regex, budget)?,
            "pillar" => holds(self.pillar, target, delimiter, fits, budget)?,
            "pillar_pcre" => holds(self.pillar, target, delimiter, regex, budget)?,
            "pillar_exact" => holds(
                self.pillar,
                target,
                delimiter,
                |pattern, text, _| Ok(pattern == text),
                budget,
            )?,
            "ipcidr" => {
                let network = network(target)
                    .ok_or_else(|| format!("'{target}' is no address and no network"))?;
                let own = ["ipv4", "ipv6"].into_iter().filter_map(|grain| get(self.grains, grain));
                let mut own = own
                    .flat_map(|list| items(&list))
                    .filter_map(|address| text(&address).parse().ok());
                own.any(|address: IpAddr| network.contains(&address))
            }
            "nodegroup" => {
                let Some(group) = get(&self.nodegroups, target) else { return Ok(false) };
                let words: Vec<String> = items(&group).iter().map(text).collect();
                let is_id = |word: &String| {
                    !word.contains(['@', ' ']) && !["and", "or", "not"].contains(&word.as_str())
                };
                self.nested(
                    "compound",
                    &words.join(if words.iter().all(is_id) { " or " } else { " " }),
                    ":",
                    depth + 1,
                    budget,
                )?
            }
            "compound" => {
                let mut words = target.split_whitespace().peekable();
                let found = self.any(&mut words, depth, budget)?;
                words.next().map_or(Ok(found), |word| {
                    Err(format!("expected 'and' or 'or' before '{word}'"))
                })?
            }
            _ => return Err(format!("the matcher '{kind}' is not built in")),
        })
    }

    fn any(
        &self,
        words: &mut Words<'_>,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        let mut any = false;
        loop {
            let mut all = self.word(words, depth, budget)?;
            while words.next_if_eq(&"and").is_some() || words.peek() == Some(&"not") {
                all &= self.word(words, depth, budget)?;
            }

            any |= all;
            if words.next_if_eq(&"or").is_none() {
                return Ok(any);
            }
        }
    }

    fn word(
        &self,
        words: &mut Words<'_>,
        depth: usize,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        if depth > DEPTH_MAX {
            return Err(format!("brackets and node groups nest deeper than {DEPTH_MAX}"));
        }

        budget.spend(VALUE_STEPS).map_err(too_expensive)?;
        match words.next() {
            None | Some("and" | "or" | ")") => Err("an operator lacks its target".into()),
            Some("not") => Ok(!self.word(words, depth + 1, budget)?),
            Some("(") => {
                let found = self.any(words, depth + 1, budget)?;
                words
                    .next_if_eq(&")")
                    .map(|_| found)
                    .ok_or_else(|| "a bracket is not closed".into())
            }
            Some(word) => {
                let (prefix, target) = word
                    .split_once('@')
                    .filter(|(prefix, _)| prefix.len() <= 2)
                    .unwrap_or_default();

                match LETTERS
                    .iter()
                    .find_map(|(letter, kind)| Some((kind, prefix.strip_prefix(*letter)?)))
                {
                    Some((kind, "")) => self.nested(kind, target, ":", depth, budget),
                    Some((kind, delimiter)) => self.nested(kind, target, delimiter, depth, budget),
                    None => fits(word, &self.id, budget),
                }
            }
        }
    }
}

/// An address, alone or with the length or mask of its network.
pub(crate) fn network(text: &str) -> Option<IpNet> {
    let Some((address, mask)) = text.split_once('/') else {
        return text.parse::<IpAddr>().ok().map(IpNet::from);
    };
    text.parse()
        .ok()
        .or_else(|| IpNet::with_netmask(address.parse().ok()?, mask.parse().ok()?).ok())
}

fn too_expensive(over: OverBudget) -> String {
    TargetError::Cost(over).to_string()
}

/// Returns whether `text` fits the glob `pattern`.
fn fits(pattern: &str, text: &str, budget: &mut Budget) -> Result<bool, String> {
    budget.spend(pattern.len() as u64).map_err(too_expensive)?;
    Glob::new(pattern).matches_within(text, budget).map_err(too_expensive)
}

/// Returns whether `pattern` matches at the start of `text`. The inner error says why `pattern`
/// does not compile, and the outer one why matching did not finish.
fn begins_with(
    pattern: &str,
    text: &str,
    budget: &mut Budget,
) -> Result<Result<bool, String>, String> {
    let anchored = format!(r"\A(?:{pattern})");
    let mut cause = String::new();
    for backtracks in BACKTRACKS {
        budget
            .spend(COMPILE_STEPS + (backtracks + pattern.len() + text.len()) as u64)
            .map_err(too_expensive)?;

        match RegexBuilder::new(&anchored)
            .backtrack_limit(backtracks)
            .build()
            .and_then(|regex| regex.is_match(text))
        {
            Ok(found) => return Ok(Ok(found)),
            Err(RegexError::RuntimeError(error)) => cause = error.to_string(),
            Err(error) => return Ok(Err(error.to_string())),
        }
    }

    Err(format!("the regular expression is too expensive for this text ({cause}): simplify it"))
}

/// Whether `path:pattern` is found in `data`. Each delimiter may be the one between the two.
fn holds(
    data: &Value,
    target: &str,
    delimiter: &str,
    compare: Compare,
    budget: &mut Budget,
) -> Result<bool, String> {
    for (at, _) in target.match_indices(delimiter) {
        budget.spend(VALUE_STEPS + target.len() as u64).map_err(too_expensive)?;
        let path = &target[..at];
        let pattern = &target[at + delimiter.len()..];
        let found: Vec<Value> = match path {
            "*" => pairs(data).into_iter().map(|(_, value)| value).collect(),
            path => find(data, &path.into(), delimiter).into_iter().collect(),
        };

        let lower_pattern = pattern.to_lowercase();
        for value in found.iter().flat_map(items) {
            // A map matches by one of its keys, or by the rest of the target as a path into it.
            let is_map = value.kind() == ValueKind::Map;
            let candidates = if is_map {
                pairs(&value).into_iter().map(|(key, _)| key).collect()
            } else {
                vec![value.clone()]
            };

            for candidate in candidates {
                let candidate = text(&candidate).to_lowercase();
                budget.spend(VALUE_STEPS + candidate.len() as u64).map_err(too_expensive)?;
                if compare(&lower_pattern, &candidate, budget)? {
                    return Ok(true);
                }
            }

            if is_map && holds(&value, pattern, delimiter, compare, budget)? {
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
