//! Checks promise P14 for orchestrations, from the starts that minions record.
//!
//! - No step starts twice on a host.
//! - A step starts only after its requisites have succeeded on all of their hosts.
//! - A step starts on each of its hosts, unless a requisite has failed, or the masters report that
//!   it was cut short there.
//! - All steps come from one rendering of the orchestration's files.
//! - The orchestration ends, and reports exactly those steps as failed that did not succeed.

use super::Violation;
use crate::history::orchestrations::{ExpectedStep, Fact};
use crate::history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The facts about one orchestration so far. Each pair is the ID of a step and a host.
#[derive(Default)]
struct Ledger<'a> {
    steps: &'a [ExpectedStep],
    starts: BTreeMap<(&'a str, &'a str), usize>,
    successes: BTreeSet<(&'a str, &'a str)>,
    cut_short: BTreeSet<(&'a str, &'a str)>,
    versions: BTreeSet<&'a str>,
    /// The steps that the masters report as succeeded, once the orchestration has ended.
    reported: Option<&'a BTreeSet<String>>,
    /// A description of each violation.
    problems: Vec<String>,
}

impl<'a> Ledger<'a> {
    /// Adds the next `fact`, which `host` has recorded.
    fn add(&mut self, host: &'a str, fact: &'a Fact) {
        match fact {
            Fact::Expected(steps) => self.steps = steps,
            Fact::Started { step, version } => {
                self.check_start(step, host);
                *self.starts.entry((step.as_str(), host)).or_default() += 1;
                self.versions.insert(version);
            }
            Fact::Finished { step, succeeded } => {
                self.successes.extend(succeeded.then_some((step.as_str(), host)));
            }
            Fact::CutShort { step, host } => {
                self.cut_short.insert((step.as_str(), host.as_str()));
            }
            Fact::Ended(succeeded) => self.reported = Some(succeeded),
        }
    }

    fn step(&self, name: &str) -> Option<&'a ExpectedStep> {
        self.steps.iter().find(|step| step.name == name)
    }

    /// Checks that `host` is a target of the step `name`, and that the step's direct and indirect
    /// requisites have succeeded by now.
    fn check_start(&mut self, name: &str, host: &str) {
        let step = self.step(name).filter(|step| step.hosts.iter().any(|target| target == host));
        let Some(step) = step else {
            self.problems.push(format!("{name} started on {host}, which is not its target"));
            return;
        };

        let mut requisites: Vec<&String> = step.requires.iter().collect();
        while let Some(requisite) = requisites.pop().and_then(|name| self.step(name)) {
            requisites.extend(&requisite.requires);
            let earlier = requisite.name.as_str();
            for other in &requisite.hosts {
                if !self.successes.contains(&(earlier, other.as_str())) {
                    self.problems.push(format!(
                        "{name} started on {host} before {earlier} had succeeded on {other}"
                    ));
                }
            }
        }
    }

    /// Makes the checks that need all facts, and returns a description of each violation.
    fn finish(mut self) -> Vec<String> {
        for ((step, host), times) in self.starts.iter().filter(|(_, times)| **times > 1) {
            self.problems.push(format!("{step} started {times} times on {host}"));
        }
        if self.versions.len() > 1 {
            self.problems.push(format!("its steps come from the versions {:?}", self.versions));
        }

        match self.reported {
            Some(reported) => self.steps.iter().for_each(|step| self.check_end(step, reported)),
            None => self.problems.push("it never ended".into()),
        }
        self.problems
    }

    /// Checks that `step` started wherever it had to, and that it is among the steps `reported` as
    /// succeeded exactly if it did succeed.
    fn check_end(&mut self, step: &'a ExpectedStep, reported: &BTreeSet<String>) {
        let name = step.name.as_str();
        let was_due = step.requires.iter().all(|requisite| reported.contains(requisite));

        let mut succeeded = was_due;
        for host in &step.hosts {
            let key = (name, host.as_str());
            let has_started = self.starts.contains_key(&key);
            let was_cut_short = self.cut_short.contains(&key);
            if was_due && !has_started && !was_cut_short {
                self.problems.push(format!("{name} was lost on {host}"));
            } else if !was_due && has_started {
                self.problems.push(format!("{name} started on {host} after a failed requisite"));
            }
            succeeded &= self.successes.contains(&key) && !was_cut_short;
        }

        if succeeded != reported.contains(name) {
            let (actual, claimed) =
                if succeeded { ("succeeded", "failed") } else { ("failed", "succeeded") };
            self.problems.push(format!("{name} {actual}, but is reported as {claimed}"));
        }
    }
}

/// Returns the violations of all orchestrations in `history`, whose lines must be in the order in
/// which they happened. It is also a violation if there are orchestrations, but no step started.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let mut ledgers: BTreeMap<&String, Ledger<'_>> = BTreeMap::new();
    for operation in history {
        if let Op::Orchestration { name, fact } = &operation.op {
            ledgers.entry(name).or_default().add(&operation.process, fact);
        }
    }

    let mut violations = Vec::new();
    if !ledgers.is_empty() && ledgers.values().all(|ledger| ledger.starts.is_empty()) {
        violations.push(Violation::Empty("no step of an orchestration started".into()));
    }
    for (name, ledger) in ledgers {
        let problems = ledger.finish().into_iter();
        violations
            .extend(problems.map(|cause| Violation::Orchestration { name: name.clone(), cause }));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;
    use std::time::Duration;

    /// Checks an orchestration in which `second` on host b requires `first` on host a, through the
    /// step `between` on the masters. Returns the violations as text.
    fn judge(facts: &[(&str, Fact)]) -> Vec<String> {
        let step = |name: &str, hosts: &[&str], requires: &[&str]| ExpectedStep {
            name: name.into(),
            hosts: hosts.iter().map(ToString::to_string).collect(),
            requires: requires.iter().map(ToString::to_string).collect(),
        };
        let steps = vec![
            step("first", &["a"], &[]),
            step("between", &[], &["first"]),
            step("second", &["b"], &["between"]),
        ];

        let history = History::default();
        for (host, fact) in [("script", Fact::Expected(steps))].iter().chain(facts) {
            let op = Op::Orchestration { name: "o1".into(), fact: fact.clone() };
            history.note(*host, op, 0, Duration::ZERO);
        }
        check(&history.operations()).iter().map(ToString::to_string).collect()
    }

    fn started(step: &str, version: &str) -> Fact {
        Fact::Started { step: step.into(), version: version.into() }
    }

    fn finished(step: &str, succeeded: bool) -> Fact {
        Fact::Finished { step: step.into(), succeeded }
    }

    fn ended(succeeded: &[&str]) -> (&'static str, Fact) {
        ("script", Fact::Ended(succeeded.iter().map(ToString::to_string).collect()))
    }

    fn valid() -> Vec<(&'static str, Fact)> {
        vec![
            ("a", started("first", "1")),
            ("a", finished("first", true)),
            ("b", started("second", "1")),
            ("b", finished("second", true)),
            ended(&["first", "between", "second"]),
        ]
    }

    /// Applies `change` to the valid facts, and asserts that a violation contains `expected`.
    fn assert_violation(expected: &str, change: impl FnOnce(&mut Vec<(&'static str, Fact)>)) {
        let mut facts = valid();
        change(&mut facts);
        let violations = judge(&facts);
        assert!(violations.iter().any(|text| text.contains(expected)), "{violations:#?}");
    }

    #[test]
    fn orchestrations_that_succeed_or_fail_for_a_reason_pass() {
        let failed = [("a", started("first", "1")), ("a", finished("first", false)), ended(&[])];
        let cut_short = Fact::CutShort { step: "second".into(), host: "b".into() };
        let interrupted = [&valid()[..2], &[("script", cut_short), ended(&["first", "between"])]];
        for facts in [valid(), failed.to_vec(), interrupted.concat()] {
            assert_eq!(judge(&facts), Vec::<String>::new());
        }
    }

    #[test]
    fn a_doubled_lost_or_misdirected_step_is_found() {
        assert_violation("first started 2 times on a", |facts| facts.push(facts[0].clone()));
        assert_violation("second was lost on b", |facts| drop(facts.drain(2..4)));
        assert_violation("which is not its target", |facts| facts[0].0 = "b");
    }

    #[test]
    fn a_step_that_ignores_its_requisites_is_found() {
        assert_violation("before first had succeeded on a", |facts| facts.swap(1, 2));
        assert_violation("before first had", |facts| facts[1].1 = finished("first", false));
        assert_violation("after a failed requisite", |facts| facts[4] = ended(&[]));
    }

    #[test]
    fn a_second_rendering_is_found() {
        assert_violation("from the versions", |facts| facts[2].1 = started("second", "2"));
    }

    #[test]
    fn a_missing_or_wrong_result_is_found() {
        assert_violation("it never ended", |facts| drop(facts.pop()));
        assert_violation("reported as failed", |facts| facts[4] = ended(&["first", "between"]));
        assert_violation("reported as succeeded", |facts| facts[3].1 = finished("second", false));
        assert_violation("no step of an orchestration started", Vec::clear);
    }
}
