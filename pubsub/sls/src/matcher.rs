//! Matches the targets of top files and of the `match` functions against the minion of a rendering.
//!
//! The rules are those of `saltern_wire::target`. The minion chooses the grains that are matched,
//! so it could make a match expensive. Each target therefore has a budget of steps, and exceeding
//! it is an error.

use crate::data::{Value, to_json};
use ipnet::IpNet;
use saltern_wire::Map;
use saltern_wire::target::{self, Budget, NodeGroups, Target, TargetError, TargetKind};
use std::net::IpAddr;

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
    ) -> Result<bool, TargetError> {
        let mut budget = Budget::full();
        let compiled = self.compile(kind, target, delimiter, &mut budget)?;

        // Templates can change the grains and the pillar, so they are converted for each match.
        let grains =
            if compiled.grain_names().is_empty() { Map::new() } else { to_map(self.grains) };
        let pillar = if compiled.needs_pillar() { to_map(self.pillar) } else { Map::new() };
        Ok(compiled.matches_own_data(&self.id, &grains, &pillar, &mut budget)?)
    }

    /// Compiles `target` with this minion's node groups. Fails if it is invalid or exceeds
    /// `budget`.
    pub(crate) fn compile(
        &self,
        kind: &str,
        target: &str,
        delimiter: &str,
        budget: &mut Budget,
    ) -> Result<target::Matcher, TargetError> {
        let kind = TargetKind::parse(kind)?;
        let names_group = kind == TargetKind::NodeGroup || target.contains("N@");
        let groups = if names_group { to_map(&self.nodegroups) } else { Map::new() };

        let delimiter = kind.has_delimiter().then(|| delimiter.to_owned());
        Target { kind, expression: target.to_owned(), delimiter }
            .tree_matcher(&NodeGroups::from(groups), budget)
    }
}

/// Converts a mapping to JSON. Any other value gives an empty map.
pub(crate) fn to_map(value: &Value) -> Map {
    if let saltern_wire::Value::Object(map) = to_json(value) { map } else { Map::new() }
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

        for target in [r"not P@short:(a|a?)+\1b", "not P@many:(?!a)"] {
            let error = matcher.matches("compound", target, ":").expect_err(target).to_string();
            assert!(error.contains("too expensive"), "{error}");
        }
    }
}
