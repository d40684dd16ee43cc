//! Decides when the agent lists the host's packages, and when it refreshes their index.
//!
//! A host refreshes at its own offset within the day, which follows from a hash of its id. Offsets
//! refer to the wall clock and the plan is stored, so restarts neither postpone nor repeat a
//! refresh.

use saltern_wire::MinionId;
use saltern_wire::codec::Encoded;
use saltern_wire::packages::PackageReport;
use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 3600 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The period over which hosts spread a first or an overdue refresh. It protects a mirror when a
/// whole fleet starts.
const SOON_MS: u64 = 10 * 60 * 1000;

/// The number of times that a failed refresh or listing is repeated before its next regular turn.
const RETRIES_MAX: u8 = 3;

/// The number of checks after which files that keep changing are read anyway, and after which a
/// failed listing is repeated.
const PATIENCE_CHECKS: u32 = 60;

/// The work that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Collection {
    /// Listing the packages with the present index.
    List,
    /// Refreshing the index, and then listing the packages.
    Refresh,
}

/// The plan for the next refresh, which the agent keeps in its data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefreshPlan {
    /// The time of the refresh, in Unix milliseconds.
    due_ms: u64,
    /// The number of attempts that have failed before it.
    failures: u8,
}

/// The state of one host's decisions.
pub(crate) struct Watcher {
    /// The plan, which the agent stores before a collection and after a refresh.
    pub(crate) plan: RefreshPlan,
    may_refresh: bool,
    host_hash: u64,
    /// The fingerprint at the last check.
    seen: Option<u64>,
    /// The fingerprint at the start of the last collection.
    collected: Option<u64>,
    /// The number of checks for which a listing has been put off.
    waited_checks: u32,
    /// The number of collections in a row that have given no complete report.
    failures: u8,
    /// Whether the last collection was incomplete or had an error.
    had_problem: bool,
}

impl Encoded for RefreshPlan {
    const KIND: u8 = 123;
}

impl Watcher {
    /// Creates the watcher of the minion `id`, with the `plan` of an earlier agent or the default.
    pub(crate) fn new(id: &MinionId, plan: RefreshPlan, may_refresh: bool) -> Self {
        Self {
            plan,
            may_refresh,
            host_hash: crate::statistics::host_hash(id),
            seen: None,
            collected: None,
            waited_checks: 0,
            failures: 0,
            had_problem: false,
        }
    }

    /// Handles a periodic check at the Unix time `now_ms`, and returns the work to start, if any.
    pub(crate) fn handle_check(&mut self, fingerprint: u64, now_ms: u64) -> Option<Collection> {
        let previous = self.seen.replace(fingerprint);

        // A plan is over a day ahead only if the clock has gone back.
        let was_missed = previous.is_none() && self.plan.due_ms <= now_ms;
        if was_missed || self.plan.due_ms > now_ms + DAY_MS {
            self.plan.due_ms = self.next_turn(now_ms, SOON_MS);
        }

        let has_changed = self.collected != Some(fingerprint);
        if has_changed || (1..=RETRIES_MAX).contains(&self.failures) {
            self.waited_checks += 1;
        }
        let is_overdue = self.waited_checks >= PATIENCE_CHECKS;
        let has_settled = previous.is_none_or(|previous| previous == fingerprint);
        let is_refresh_due = self.may_refresh && now_ms >= self.plan.due_ms;
        let is_due = is_overdue || (has_settled && (has_changed || is_refresh_due));
        if !is_due {
            return None;
        }

        self.collected = Some(fingerprint);
        self.waited_checks = 0;
        if !is_refresh_due {
            return Some(Collection::List);
        }

        // The attempt counts as failed until it has succeeded, in case it kills the agent.
        self.plan = if self.plan.failures < RETRIES_MAX {
            RefreshPlan { due_ms: now_ms + HOUR_MS, failures: self.plan.failures + 1 }
        } else {
            self.daily_plan(now_ms)
        };
        Some(Collection::Refresh)
    }

    /// Records the `report` of a collection, if it has given one, at the Unix time `now_ms`.
    pub(crate) fn handle_collected(&mut self, report: Option<&PackageReport>, now_ms: u64) {
        let is_complete = report.is_some_and(|report| report.updates.is_some());
        let has_problem = !is_complete || report.is_some_and(|report| report.error.is_some());

        // The index may have been deleted, as by `dnf clean all`, or a state's refresh has failed.
        if has_problem && !self.had_problem && self.plan.failures == 0 {
            self.plan.due_ms = self.plan.due_ms.min(self.next_turn(now_ms, SOON_MS));
        }
        self.had_problem = has_problem;
        self.failures = if is_complete { 0 } else { self.failures.saturating_add(1) };
    }

    /// Records that a refresh has succeeded at the Unix time `now_ms`.
    pub(crate) fn handle_refreshed(&mut self, now_ms: u64) {
        self.plan = self.daily_plan(now_ms);
    }

    fn daily_plan(&self, now_ms: u64) -> RefreshPlan {
        RefreshPlan { due_ms: self.next_turn(now_ms, DAY_MS), failures: 0 }
    }

    /// Returns the first time after `now_ms` that has this host's offset within `period_ms`.
    fn next_turn(&self, now_ms: u64, period_ms: u64) -> u64 {
        now_ms + period_ms - (now_ms + self.host_hash % period_ms) % period_ms
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-refresh-plan" => RefreshPlan);

#[cfg(test)]
mod tests {
    use super::Collection::{List, Refresh};
    use super::*;

    const START_MS: u64 = 20_000 * DAY_MS;

    fn watcher(plan: RefreshPlan, may_refresh: bool) -> Watcher {
        Watcher::new(&MinionId::new("web-1").unwrap(), plan, may_refresh)
    }

    fn report(error: Option<&str>) -> PackageReport {
        let error = error.map(str::to_owned);
        PackageReport { updates: Some(Vec::new()), error, ..PackageReport::default() }
    }

    /// Checks unchanged files every ten seconds in `period`, and returns the work that was started.
    fn run(watcher: &mut Watcher, period: std::ops::Range<u64>, works: bool) -> Vec<Collection> {
        let mut started = Vec::new();
        for now_ms in period.step_by(10_000) {
            let Some(collection) = watcher.handle_check(1, now_ms) else { continue };
            watcher.handle_collected(works.then(|| report(None)).as_ref(), now_ms);
            if collection == Refresh && works {
                watcher.handle_refreshed(now_ms);
            }
            started.push(collection);
        }
        started
    }

    fn refreshes(started: &[Collection]) -> usize {
        started.iter().filter(|collection| **collection == Refresh).count()
    }

    #[test]
    fn an_idle_host_refreshes_soon_and_then_only_once_a_day() {
        let mut watcher = watcher(RefreshPlan::default(), true);
        let soon = START_MS + SOON_MS + 10_000;

        assert_eq!(run(&mut watcher, START_MS..soon, true), [List, Refresh]);
        assert_eq!(run(&mut watcher, soon..soon + 7 * DAY_MS, true), [Refresh; 7]);
    }

    #[test]
    fn a_change_is_read_once_it_has_settled_or_has_lasted_too_long() {
        let mut watcher = watcher(RefreshPlan::default(), false);
        let mut check = |fingerprint| watcher.handle_check(fingerprint, START_MS);

        assert_eq!([1, 2, 3, 3, 3].map(&mut check), [Some(List), None, None, Some(List), None]);
        assert_eq!((10..10 + u64::from(PATIENCE_CHECKS)).filter_map(check).count(), 1);
    }

    #[test]
    fn a_failure_brings_the_refresh_forward_and_is_repeated_a_few_times() {
        let mut listing = watcher(RefreshPlan::default(), false);
        assert_eq!(run(&mut listing, START_MS..START_MS + DAY_MS, false), [List; 4]);

        let turn = listing.daily_plan(START_MS);
        let before_turn = turn.due_ms - 23 * HOUR_MS..turn.due_ms;
        assert_eq!(refreshes(&run(&mut watcher(turn, true), before_turn, false)), 4);
    }

    #[test]
    fn a_failed_refresh_of_a_state_is_repeated_soon_if_the_host_may_refresh() {
        for may_refresh in [true, false] {
            let plan = watcher(RefreshPlan::default(), true).daily_plan(START_MS);
            let now_ms = plan.due_ms - 23 * HOUR_MS;
            let mut watcher = watcher(plan, may_refresh);

            watcher.handle_collected(Some(&report(Some("unreachable"))), now_ms);

            let started = run(&mut watcher, now_ms..now_ms + 2 * SOON_MS, true);
            assert_eq!(refreshes(&started), usize::from(may_refresh));
        }
    }

    #[test]
    fn restarts_neither_postpone_nor_repeat_the_refresh() {
        let mut plan = RefreshPlan::default();
        let mut count = 0;
        for start_ms in (START_MS..START_MS + 3 * DAY_MS).step_by(70_000) {
            let mut watcher = watcher(plan, true);
            count += refreshes(&run(&mut watcher, start_ms..start_ms + 60_000, true));
            plan = watcher.plan;
        }

        assert_eq!(count, 4);
    }

    #[test]
    fn a_clock_that_has_gone_back_does_not_postpone_the_refresh() {
        let mut watcher = watcher(RefreshPlan { due_ms: 2 * START_MS, failures: 0 }, true);

        assert!(run(&mut watcher, START_MS..START_MS + HOUR_MS, true).contains(&Refresh));
    }
}
