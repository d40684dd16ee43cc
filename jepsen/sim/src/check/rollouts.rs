//! Checks promise P14 for rollouts, from the starts and results that minions record.
//!
//! - A minion starts only while the failed and the unfinished minions are fewer than the budget, or
//!   than the concurrency if that is larger. A minion that has crashed stays unfinished.
//! - A minion starts only while the unfinished minions are fewer than the concurrency. Those that
//!   the masters report as failed do not count here, because the masters may have given them up.
//! - After a wave with no healthy minion, no minion starts and the rollout does not succeed.
//! - A late failure, which is the failure of a minion that had passed, stops the rollout even below
//!   the budget.
//! - A wave begins only after the earlier ones have been checked again, and after its approval.
//! - No minion applies the plan twice, or rolls back twice.
//! - The rollout ends. It succeeds only below its budget, and after it has reached every minion
//!   that it does not report as absent or failed. It stops only at its budget, after a late
//!   failure, after a wave with no healthy minion, or if all minions are absent.
//! - Only changed minions are rolled back, and all of them are if the rollout says so.

use super::Violation;
use crate::history::rollouts::{Ending, Fact, Report, Stage};
use crate::history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};

/// The facts about one rollout so far.
#[derive(Default)]
struct Ledger<'a> {
    /// The masters' final report. It is known from the beginning, because it has the waves.
    report: Option<&'a Report>,
    budget: usize,
    concurrency: usize,
    /// The number of waves that may have begun.
    allowed_waves: usize,
    starts: BTreeMap<(Stage, &'a str), usize>,
    successes: BTreeMap<(Stage, &'a str), usize>,
    /// The minions that have started to apply the plan, and have not finished.
    unfinished: BTreeSet<&'a str>,
    /// The minions that have failed to apply the plan, or have failed a later check.
    failed: BTreeSet<&'a str>,
    /// The first minion that has failed a later check.
    late_failure: Option<&'a str>,
    /// A description of each violation.
    problems: Vec<String>,
}

impl<'a> Ledger<'a> {
    /// Adds the next `fact`, which `minion` or the operator has recorded.
    fn add(&mut self, minion: &'a str, fact: &Fact) {
        match *fact {
            Fact::Expected { budget, concurrency, needs_approval } => {
                self.budget = budget;
                self.concurrency = concurrency;
                self.allowed_waves = if needs_approval { 1 } else { usize::MAX };
            }
            Fact::Approved => self.allowed_waves = self.allowed_waves.saturating_add(1),
            Fact::Started(stage) => {
                if stage == Stage::Apply {
                    self.check_budget(minion);
                    self.check_concurrency(minion);
                    self.check_wave(minion);
                    self.unfinished.insert(minion);
                }
                *self.starts.entry((stage, minion)).or_default() += 1;
            }
            Fact::Finished { stage, succeeded } => {
                if stage == Stage::Apply {
                    self.unfinished.remove(minion);
                }
                if succeeded {
                    *self.successes.entry((stage, minion)).or_default() += 1;
                } else if stage != Stage::RollBack {
                    self.failed.insert(minion);
                }
                if stage == Stage::Check && !succeeded {
                    self.late_failure.get_or_insert(minion);
                }
            }
            Fact::Ended(_) => {}
        }
    }

    /// Checks that the failures so far allow `minion` to start, which it does now.
    fn check_budget(&mut self, minion: &str) {
        if let Some(late) = self.late_failure {
            self.problems.push(format!("{minion} started after the late failure of {late}"));
        }

        let Self { budget, concurrency, failed, unfinished, .. } = &*self;
        if failed.union(unfinished).count() >= (*budget).max(*concurrency) {
            let problem = format!(
                "{minion} started beyond the budget of {budget}, with {failed:?} failed and \
                 {unfinished:?} unfinished"
            );
            self.problems.push(problem);
        }
    }

    /// Checks that the unfinished minions allow `minion` to start, which it does now.
    fn check_concurrency(&mut self, minion: &str) {
        let Some(report) = self.report else { return };
        let mut running = self.unfinished.clone();
        running.retain(|other| !report.failed.contains(*other));

        let concurrency = self.concurrency;
        if running.len() >= concurrency {
            self.problems.push(format!(
                "{minion} started beyond the concurrency of {concurrency}, with {running:?} \
                 unfinished"
            ));
        }
    }

    /// Returns the number of the first of `waves` in which minions have started to apply the plan,
    /// and none has succeeded so far.
    fn unhealthy_wave(&self, waves: &'a [Vec<String>]) -> Option<usize> {
        first_unhealthy_wave(
            waves,
            |minion| self.starts.contains_key(&(Stage::Apply, minion)),
            |minion| self.successes.contains_key(&(Stage::Apply, minion)),
        )
    }

    /// Checks that the wave of `minion`, which starts to apply the plan now, may have begun.
    fn check_wave(&mut self, minion: &str) {
        let Some(report) = self.report else { return };
        let is_its_wave = |wave: &Vec<String>| wave.iter().any(|member| member == minion);
        let Some(wave) = report.waves.iter().position(is_its_wave) else {
            self.problems.push(format!("{minion} started, but is in no wave"));
            return;
        };
        if wave >= self.allowed_waves {
            self.problems.push(format!("{minion} started before its wave was approved"));
        }
        if let Some(number) = self.unhealthy_wave(&report.waves[..wave]) {
            self.problems
                .push(format!("{minion} started after wave {number}, which had no healthy minion"));
        }

        // A healthy minion is checked after its own wave, and after each later one that has changed
        // a minion.
        let starts = &self.starts;
        let is_changed = |member: &'a String| starts.contains_key(&(Stage::Apply, member.as_str()));
        for (earlier_wave, members) in report.waves[..wave].iter().enumerate() {
            let waves_since = report.waves[earlier_wave..wave].iter();
            let due = waves_since.filter(|members| members.iter().any(is_changed)).count();
            for member in members.iter().filter(|member| report.claims_healthy(member)) {
                let checks = self.successes.get(&(Stage::Check, member.as_str())).copied();
                if checks.unwrap_or(0) < due.max(1) {
                    self.problems.push(format!("{minion} started before {member} was checked"));
                }
            }
        }
    }

    /// Makes the checks that need all facts, and returns a description of each violation.
    fn finish(mut self) -> Vec<String> {
        for ((stage, minion), times) in &self.starts {
            if *times > 1 && *stage != Stage::Check {
                self.problems.push(format!("{stage:?} started {times} times on {minion}"));
            }
        }

        let Some(report) = self.report else {
            self.problems.push("it never ended".into());
            return self.problems;
        };
        for minion in report.waves.iter().flatten() {
            self.problems.extend(self.problem_of_minion(report, minion));
        }

        self.problems.extend(self.problem_of_ending(report));
        self.problems
    }

    /// Returns a description of the violation if the rollout has succeeded although it had to stop,
    /// or has stopped without a reason.
    fn problem_of_ending(&self, report: &'a Report) -> Option<String> {
        let Self { budget, failed, .. } = self;
        let failed_after = |stage: Stage| {
            let mut reported = report.failed.iter().map(String::as_str);
            reported.find(|minion| self.successes.contains_key(&(stage, *minion)))
        };

        // The masters may miss a successful apply, but they check only minions that have passed.
        if report.ending == Ending::Succeeded {
            if let Some(late) = self.late_failure.or(failed_after(Stage::Check)) {
                return Some(format!("it succeeded after the late failure of {late}"));
            }
            if let Some(number) = self.unhealthy_wave(&report.waves) {
                return Some(format!(
                    "it succeeded after wave {number}, which had no healthy minion"
                ));
            }
            return (failed.len().max(report.failed.len()) >= *budget).then(|| {
                format!("it succeeded at its budget of {budget}, with {failed:?} failed")
            });
        }

        let has_failed = |members: &Vec<String>| {
            members.iter().any(|member| report.failed.contains(member))
                && !members.iter().any(|member| report.claims_healthy(member))
        };
        let has_reason = report.failed.len() >= *budget
            || report.waves.iter().any(has_failed)
            || failed_after(Stage::Apply).is_some()
            || report.waves.iter().flatten().all(|minion| report.absent.contains(minion));
        (!has_reason).then(|| format!("it stopped below its budget of {budget}"))
    }

    /// Returns a description of the first way in which the records of `minion` contradict `report`.
    fn problem_of_minion(&self, report: &Report, minion: &'a str) -> Option<String> {
        let has_started = |stage| self.starts.contains_key(&(stage, minion));
        let has_passed = |stage| self.successes.contains_key(&(stage, minion));
        let is_changed = has_started(Stage::Apply);
        let has_succeeded = report.ending == Ending::Succeeded;

        // A minion that the masters count as failed may have crashed just before it started.
        let may_roll_back = !has_succeeded && (is_changed || report.failed.contains(minion));
        let is_healthy =
            has_passed(Stage::Apply) && has_passed(Stage::Check) && !self.failed.contains(minion);

        let problem = if is_changed && report.absent.contains(minion) {
            "is reported as absent, but applied the plan"
        } else if has_succeeded && report.claims_healthy(minion) && !is_healthy {
            "is reported as healthy, but did not apply the plan and pass every check"
        } else if has_started(Stage::RollBack) && !may_roll_back {
            "was rolled back without a reason"
        } else if report.ending == Ending::RolledBack && is_changed && !has_passed(Stage::RollBack)
        {
            "is reported as rolled back, but still has the change"
        } else {
            return None;
        };
        Some(format!("{minion} {problem}"))
    }
}

/// Returns the number, from 1, of the first of `waves` in which a minion has started to apply the
/// plan, and none has succeeded. A rollout must stop at that wave.
pub(super) fn first_unhealthy_wave<'a>(
    waves: &'a [Vec<String>],
    has_started: impl Fn(&'a str) -> bool,
    has_succeeded: impl Fn(&'a str) -> bool,
) -> Option<usize> {
    let position = waves.iter().position(|members| {
        members.iter().any(|member| has_started(member.as_str()))
            && !members.iter().any(|member| has_succeeded(member.as_str()))
    });
    position.map(|position| position + 1)
}

/// Returns the violations of all rollouts in `history`, whose lines must be in the order in which
/// they happened. It is also a violation if there are rollouts, but no minion started.
pub fn check(history: &[Operation]) -> Vec<Violation> {
    let facts = history.iter().filter_map(|operation| {
        let Op::Rollout { name, fact } = &operation.op else { return None };
        Some((name, operation.process.as_str(), fact))
    });

    let mut ledgers: BTreeMap<&String, Ledger<'_>> = BTreeMap::new();
    for (name, _, fact) in facts.clone() {
        if let Fact::Ended(report) = fact {
            ledgers.entry(name).or_default().report = Some(report);
        }
    }
    for (name, minion, fact) in facts {
        ledgers.entry(name).or_default().add(minion, fact);
    }

    let mut violations = Vec::new();
    if !ledgers.is_empty() && ledgers.values().all(|ledger| ledger.starts.is_empty()) {
        violations.push(Violation::Empty("no minion of a rollout started".into()));
    }
    for (name, ledger) in ledgers {
        let problems = ledger.finish().into_iter();
        violations.extend(problems.map(|cause| Violation::Rollout { name: name.clone(), cause }));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;
    use std::time::Duration;

    /// Checks a rollout with the waves `a` and `b, c`, and returns the violations as text.
    ///
    /// Each word of `words` is an approval (`ok`), or a minion and what it does. `+`, `?` and `<`
    /// start to apply, to check and to roll back. A following `y` or `n` finishes that job instead,
    /// with or without success. `failed` lists the minions that the masters report as failed.
    fn judge(budget: usize, words: &str, ending: Option<Ending>, failed: &str) -> Vec<String> {
        judge_with_concurrency(budget, budget, words, ending, failed)
    }

    /// Does the same as [`judge`] for a rollout whose `concurrency` differs from its budget.
    fn judge_with_concurrency(
        budget: usize,
        concurrency: usize,
        words: &str,
        ending: Option<Ending>,
        failed: &str,
    ) -> Vec<String> {
        let history = History::default();
        let note = |process: &str, fact| {
            history.note(process, Op::Rollout { name: "r1".into(), fact }, 0, Duration::ZERO);
        };

        note("script", Fact::Expected { budget, concurrency, needs_approval: true });
        for word in words.split_whitespace() {
            let stage = match &word[1..2] {
                "+" => Stage::Apply,
                "?" => Stage::Check,
                _ => Stage::RollBack,
            };
            match (word, &word[2..]) {
                ("ok", _) => note("script", Fact::Approved),
                (_, "") => note(&word[..1], Fact::Started(stage)),
                (_, end) => note(&word[..1], Fact::Finished { stage, succeeded: end == "y" }),
            }
        }

        if let Some(ending) = ending {
            let waves = vec![vec!["a".into()], vec!["b".into(), "c".into()]];
            let failed = failed.chars().map(String::from).collect();
            note("script", Fact::Ended(Report { ending, waves, failed, absent: BTreeSet::new() }));
        }
        check(&history.operations()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rollouts_within_their_budget_pass() {
        for (budget, words, ending, failed) in [
            (1, "a+ a+y a?y ok b+ b+y c+ c+y a?y b?y c?y", Ending::Succeeded, ""),
            (2, "a+ a+y a?y ok b+ c+ b+n c+y a?y c?y", Ending::Succeeded, "b"),
            (2, "a+ a+y a?n", Ending::Stopped, "a"),
            (2, "a+ a+y", Ending::Stopped, "a"),
            (1, "a+", Ending::Stopped, "a"),
            (3, "a+ a+n", Ending::Stopped, "a"),
            (1, "a+ a+y a?y ok b+ b+n b< b<y a< a<y", Ending::RolledBack, "b"),
        ] {
            assert_eq!(judge(budget, words, Some(ending), failed), Vec::<String>::new(), "{words}");
        }
    }

    #[test]
    fn an_ignored_late_failure_is_found_below_the_budget() {
        for (words, expected) in [
            ("a+ a+y a?n ok b+", "b started after the late failure of a"),
            ("a+ a+y a?y ok b+ b+y c+ c+y a?n b?y c?y", "it succeeded after the late failure of a"),
            ("a+ a+y a?y ok b+ b+y c+ c+y b?y c?y", "it succeeded after the late failure of a"),
        ] {
            let violations = judge(3, words, Some(Ending::Succeeded), "a");
            assert!(violations.iter().any(|text| text.contains(expected)), "{violations:#?}");
        }
    }

    #[test]
    fn a_wave_with_no_healthy_minion_must_stop_the_rollout() {
        for (words, failed, expected) in [
            ("a+ a+n ok b+", "a", "b started after wave 1, which had no healthy minion"),
            ("a+ ok b+", "a", "b started after wave 1, which had no healthy minion"),
            ("a+ a+y a?y ok b+ b+n c+ c+n a?y", "bc", "it succeeded after wave 2, which had no"),
        ] {
            let violations = judge(3, words, Some(Ending::Succeeded), failed);
            assert!(violations.iter().any(|text| text.contains(expected)), "{violations:#?}");
        }
    }

    #[test]
    fn the_concurrency_limits_the_unfinished_minions_whatever_the_budget() {
        let words = "a+ a+y a?y ok b+ c+ b+y c+y a?y b?y c?y";
        let succeeded = Some(Ending::Succeeded);
        assert_eq!(judge_with_concurrency(1, 2, words, succeeded, ""), Vec::<String>::new());

        let violations = judge_with_concurrency(3, 1, words, succeeded, "");
        let expected = "c started beyond the concurrency of 1";
        assert!(violations.iter().any(|text| text.contains(expected)), "{violations:#?}");
    }

    #[test]
    fn each_falsified_history_is_found() {
        let [succeeded, stopped, rolled_back] =
            [Ending::Succeeded, Ending::Stopped, Ending::RolledBack].map(Some);
        for (words, ending, failed, expected) in [
            ("a+ a+y a?y ok b+ c+", stopped, "b", "c started beyond the budget of 1"),
            ("a+ a+y a?y ok b+ b+n c+", stopped, "b", "c started beyond the budget of 1"),
            ("a+ a+y a?n ok b+", stopped, "a", "b started beyond the budget of 1"),
            ("a+ a+y a?y ok b+ b+y c+ c+n b?y", succeeded, "c", "it succeeded at its budget"),
            ("a+ a+y a?y ok b+ b+y b?y", succeeded, "", "c is reported as healthy, but did not"),
            ("a+ a+y ok b+", stopped, "b", "b started before a was checked"),
            ("a+ a+y a?y b+", stopped, "b", "b started before its wave was approved"),
            ("a+ a+y a+", stopped, "a", "Apply started 2 times on a"),
            ("d+", stopped, "d", "d started, but is in no wave"),
            ("a+ a+y", stopped, "", "it stopped below its budget"),
            ("a+ a+n a< a<y b< b<y", rolled_back, "a", "b was rolled back without a reason"),
            ("a+ a+n a< a<n", rolled_back, "a", "a is reported as rolled back, but still has"),
            ("a+ a+y", None, "", "it never ended"),
            ("", stopped, "a", "no minion of a rollout started"),
        ] {
            let violations = judge(1, words, ending, failed);
            assert!(violations.iter().any(|text| text.contains(expected)), "{violations:#?}");
        }
    }
}
