//! Compares the target matcher with stock Salt's, on the random targets and minions that
//! `jepsen/salt/random-targets` generates.

use super::bridge::salt_python;
use saltern_wire::target::{Budget, NodeGroups, Target, TargetKind};
use saltern_wire::{Map, MinionId};
use std::collections::BTreeMap;
use std::process::Command;

const CASES: usize = 10_000;

/// A target, a minion, and Salt's verdict on whether they match.
#[derive(serde::Deserialize)]
struct Case {
    kind: String,
    expression: String,
    delimiter: Option<String>,
    id: MinionId,
    grains: Map,
    pillar: Map,
    nodegroups: NodeGroups,
    /// `None` if Salt raised an exception.
    verdict: Option<bool>,
}

impl Case {
    /// Returns the verdicts for the target of a job and for a top file. `None` is a refusal.
    fn our_verdicts(&self) -> [Option<bool>; 2] {
        let Self { id, grains, pillar, nodegroups, .. } = self;
        let target = Target {
            kind: TargetKind::parse(&self.kind).expect("a supported kind"),
            expression: self.expression.clone(),
            delimiter: self.delimiter.clone(),
        };

        let budget = &mut Budget::full();
        let job = target.job_matcher(nodegroups, budget).ok().and_then(|matcher| {
            matcher.matches_with_pillar(id, grains, Some(pillar), budget).ok().flatten()
        });

        let budget = &mut Budget::full();
        let tree = target
            .tree_matcher(nodegroups, budget)
            .ok()
            .and_then(|matcher| matcher.matches_own_data(id.as_str(), grains, pillar, budget).ok());
        [job, tree]
    }
}

#[test]
fn random_targets_match_as_in_salt_or_are_refused() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/random-targets");
    let output =
        Command::new(salt_python()).args([script, "1", &CASES.to_string()]).output().expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).expect("JSON");
    assert_eq!(lines.lines().count(), CASES);

    let mut disagreements = Vec::new();
    let mut verdicts_by_kind = BTreeMap::<String, Vec<Option<bool>>>::new();
    for line in lines.lines() {
        let case: Case = serde_json::from_str(line).expect("a case");
        let verdicts = case.our_verdicts();
        if verdicts.iter().any(|verdict| verdict.is_some() && *verdict != case.verdict) {
            disagreements.push(line);
        }
        verdicts_by_kind.entry(case.kind).or_default().extend(verdicts);
    }

    let examples = disagreements[..disagreements.len().min(10)].join("\n");
    assert!(disagreements.is_empty(), "{} verdicts differ:\n{examples}", disagreements.len());

    // Agreement means little if most targets are refused, or if nearly all have the same verdict.
    assert_eq!(verdicts_by_kind.len(), TargetKind::ALL.len());
    for (kind, verdicts) in verdicts_by_kind {
        let [refused, matched, unmatched] = [None, Some(true), Some(false)].map(|wanted| {
            100 * verdicts.iter().filter(|verdict| **verdict == wanted).count() / verdicts.len()
        });
        let shares = format!("{kind}: {refused}% refused, {matched}% match, {unmatched}% do not");
        println!("{shares}");
        assert!(refused <= 25 && matched >= 10 && unmatched >= 10, "{shares}");
    }
}
