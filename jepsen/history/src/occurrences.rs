//! Checks promise P14 for schedules: each occurrence runs once, or is recorded as skipped.
//!
//! The check compares the due times that a test expects with the starts that minions recorded. The
//! test computes those due times without Saltern's calendar, so that a bug in the calendar cannot
//! hide itself. The masters' records only serve to explain an occurrence that did not start. Both
//! the simulation and the runs on real processes use this check.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

/// The time by which a start may precede its due time, in milliseconds. The wall clocks of a test's
/// healthy hosts differ from the correct time by less than this.
pub const CLOCK_ERROR_MS: u64 = 1_000;

/// One due time of one schedule on one minion.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Occurrence {
    /// The name of the schedule.
    pub schedule: String,
    /// The minion that runs the job.
    pub minion: String,
    /// The due time, in Unix milliseconds.
    pub due_ms: u64,
}

impl Occurrence {
    /// Creates the occurrence of `schedule` on `minion` that is due at `due_ms`.
    pub fn new(schedule: &str, minion: &str, due_ms: u64) -> Self {
        Self { schedule: schedule.into(), minion: minion.into(), due_ms }
    }
}

impl fmt::Display for Occurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { schedule, minion, due_ms } = self;
        write!(f, "the occurrence {due_ms} of the schedule {schedule} on {minion}")
    }
}

/// The due times of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DueTimes {
    /// One due time in each period of this many milliseconds. The periods count from the earliest
    /// due time in the history, because a test does not know exactly when a schedule began.
    Every(u64),
    /// Exactly these due times, in Unix milliseconds.
    At(BTreeSet<u64>),
}

/// The occurrences that a schedule is allowed to skip.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Skipping {
    /// Every occurrence has to run.
    Never,
    /// Of several occurrences that are missed together, the last one has to run.
    AllButLast,
    /// Any occurrence may be skipped.
    Allowed,
    /// Every occurrence has to be skipped, because the test makes the schedule miss it.
    Required,
}

/// The runs that a test expects of one schedule on one minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timetable {
    /// The name of the schedule.
    pub schedule: String,
    /// The minion that runs the jobs.
    pub minion: String,
    /// The schedule's due times.
    pub due: DueTimes,
    /// The period in which the schedule was certainly active, in Unix milliseconds. An occurrence
    /// outside of it need not run.
    pub active_ms: RangeInclusive<u64>,
    /// The occurrences that the schedule may skip.
    pub skipping: Skipping,
}

/// One observation about a schedule, as a history stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The test expects these runs.
    Expected(Timetable),
    /// A minion started a run.
    Started {
        /// The occurrence that the run belongs to.
        occurrence: Occurrence,
        /// The correct time of the start, in Unix milliseconds. It ignores steps back of the clock.
        clock_ms: u64,
    },
    /// The masters report that the job of this occurrence was opened, but was interrupted or has
    /// expired.
    CutShort(Occurrence),
    /// The masters report that a schedule skipped consecutive occurrences.
    Skipped {
        /// The name of the schedule.
        schedule: String,
        /// The minion on which they were skipped.
        minion: String,
        /// The period with all skipped due times, in Unix milliseconds. It starts at the first.
        due_ms: RangeInclusive<u64>,
    },
    /// A restore has erased the records of this period, or has frozen the schedule during it. Its
    /// occurrences need not run, but still must not run twice.
    Excused {
        /// The name of the schedule.
        schedule: String,
        /// The minion that runs the jobs.
        minion: String,
        /// The period, in Unix milliseconds.
        due_ms: RangeInclusive<u64>,
    },
}

/// The ways in which an occurrence can violate promise P14.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BreachKind {
    /// The occurrence neither ran nor is recorded as skipped.
    Lost,
    /// The occurrence started this many times.
    Doubled(u64),
    /// A run started for a due time that the schedule does not have.
    Unscheduled,
    /// The occurrence started this many milliseconds before its due time.
    Early(u64),
    /// The occurrence ran, and is also recorded as skipped.
    SkippedButRan,
    /// The occurrence was skipped although the policy requires a run, or the reverse.
    AgainstPolicy,
}

/// A violation of promise P14 by one occurrence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Breach {
    /// The occurrence that the violation concerns.
    pub occurrence: Occurrence,
    /// The kind of violation.
    pub kind: BreachKind,
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "P14: {} ", self.occurrence)?;
        match self.kind {
            BreachKind::Lost => f.write_str("was lost"),
            BreachKind::Doubled(times) => write!(f, "started {times} times"),
            BreachKind::Unscheduled => f.write_str("started, but is not in the timetable"),
            BreachKind::Early(ms) => write!(f, "started {ms} ms early"),
            BreachKind::SkippedButRan => f.write_str("started, but is recorded as skipped"),
            BreachKind::AgainstPolicy => f.write_str("did not follow the policy for missed runs"),
        }
    }
}

/// The numbers of expected occurrences that ran and that were skipped, counted for each minion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of occurrences that started.
    pub ran: usize,
    /// The number of occurrences that are recorded as skipped.
    pub skipped: usize,
}

/// The observations about one schedule on one minion.
#[derive(Debug, Clone, Default)]
struct Account {
    timetable: Option<Timetable>,
    /// The correct time of each start, by due time.
    starts: BTreeMap<u64, Vec<u64>>,
    cut_short: BTreeSet<u64>,
    skips: Vec<RangeInclusive<u64>>,
    excused: Vec<RangeInclusive<u64>>,
}

impl Account {
    /// Returns the earliest due time that any observation names.
    fn first_due(&self) -> Option<u64> {
        let skipped = self.skips.iter().map(RangeInclusive::start);
        self.starts.keys().chain(&self.cut_short).chain(skipped).min().copied()
    }

    /// Returns the due times at which the schedule had to run or to record a skip, in order.
    fn expected(&self) -> Vec<u64> {
        let Some(Timetable { due, active_ms, .. }) = &self.timetable else { return Vec::new() };
        let is_required = |due_ms: &u64| {
            active_ms.contains(due_ms) && !self.excused.iter().any(|period| period.contains(due_ms))
        };
        match due {
            DueTimes::At(times) => times.iter().copied().filter(is_required).collect(),
            DueTimes::Every(period_ms) => {
                let phase_ms = self.first_due().unwrap_or_default() % period_ms;
                let periods = active_ms.start() / period_ms..=active_ms.end() / period_ms;
                let times = periods.map(|number| number * period_ms + phase_ms);
                times.filter(is_required).collect()
            }
        }
    }

    /// Returns whether the timetable has the due time `due_ms`.
    fn is_scheduled(&self, due_ms: u64) -> bool {
        match self.timetable.as_ref().map(|timetable| &timetable.due) {
            Some(DueTimes::At(times)) => times.contains(&due_ms),
            Some(DueTimes::Every(period_ms)) => {
                self.first_due().is_some_and(|first| first % period_ms == due_ms % period_ms)
            }
            None => false,
        }
    }

    fn is_skipped(&self, due_ms: u64) -> bool {
        self.skips.iter().any(|skip| skip.contains(&due_ms))
    }

    /// Returns the violations among the runs that started, each with its due time.
    fn wrong_starts(&self) -> Vec<(u64, BreachKind)> {
        let mut found = Vec::new();
        for (&due_ms, clocks) in &self.starts {
            let early_ms = clocks.iter().map(|clock_ms| due_ms.saturating_sub(*clock_ms)).max();
            let kinds = [
                (clocks.len() > 1).then_some(BreachKind::Doubled(clocks.len() as u64)),
                (!self.is_scheduled(due_ms)).then_some(BreachKind::Unscheduled),
                early_ms.filter(|ms| *ms > CLOCK_ERROR_MS).map(BreachKind::Early),
                self.is_skipped(due_ms).then_some(BreachKind::SkippedButRan),
            ];
            found.extend(kinds.into_iter().flatten().map(|kind| (due_ms, kind)));
        }
        found
    }

    /// Returns the expected occurrences that were lost or broke the policy, each with its due time.
    fn wrong_omissions(&self) -> Vec<(u64, BreachKind)> {
        let Some(timetable) = &self.timetable else { return Vec::new() };
        let mut found = Vec::new();
        let mut previous_ms: Option<u64> = None;
        for due_ms in self.expected() {
            let is_skipped = self.is_skipped(due_ms);
            let has_run = self.starts.contains_key(&due_ms) || self.cut_short.contains(&due_ms);
            let follows_skip = previous_ms.is_some_and(|previous_ms| {
                self.skips.iter().any(|skip| skip.contains(&previous_ms) && !skip.contains(&due_ms))
            });
            previous_ms = Some(due_ms);

            let breaks_policy = match timetable.skipping {
                Skipping::Never => is_skipped,
                Skipping::AllButLast => is_skipped && follows_skip,
                Skipping::Allowed => false,
                Skipping::Required => has_run,
            };
            if breaks_policy {
                found.push((due_ms, BreachKind::AgainstPolicy));
            } else if !is_skipped && !has_run {
                found.push((due_ms, BreachKind::Lost));
            }
        }
        found
    }
}

/// The expected and the observed occurrences of all schedules in one test run.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// The observations, by schedule and minion.
    accounts: BTreeMap<(String, String), Account>,
}

impl Ledger {
    /// Collects `facts`, whose order does not matter.
    pub fn of<'a>(facts: impl IntoIterator<Item = &'a Fact>) -> Self {
        let mut ledger = Self::default();
        for fact in facts {
            match fact {
                Fact::Expected(timetable) => {
                    let account = ledger.account(&timetable.schedule, &timetable.minion);
                    account.timetable = Some(timetable.clone());
                }
                Fact::Started { occurrence: Occurrence { schedule, minion, due_ms }, clock_ms } => {
                    let starts = &mut ledger.account(schedule, minion).starts;
                    starts.entry(*due_ms).or_default().push(*clock_ms);
                }
                Fact::CutShort(Occurrence { schedule, minion, due_ms }) => {
                    ledger.account(schedule, minion).cut_short.insert(*due_ms);
                }
                Fact::Skipped { schedule, minion, due_ms } => {
                    ledger.account(schedule, minion).skips.push(due_ms.clone());
                }
                Fact::Excused { schedule, minion, due_ms } => {
                    ledger.account(schedule, minion).excused.push(due_ms.clone());
                }
            }
        }
        ledger
    }

    fn account(&mut self, schedule: &str, minion: &str) -> &mut Account {
        self.accounts.entry((schedule.into(), minion.into())).or_default()
    }

    /// Returns every violation of promise P14.
    pub fn breaches(&self) -> Vec<Breach> {
        let mut breaches = Vec::new();
        for ((schedule, minion), account) in &self.accounts {
            for (due_ms, kind) in [account.wrong_starts(), account.wrong_omissions()].concat() {
                let occurrence = Occurrence::new(schedule, minion, due_ms);
                breaches.push(Breach { occurrence, kind });
            }
        }
        breaches
    }

    /// Returns whether every expected occurrence has run or is recorded as skipped.
    pub fn is_complete(&self) -> bool {
        self.breaches().iter().all(|breach| breach.kind != BreachKind::Lost)
    }

    /// Returns the reason why the test run proves too little, if a schedule with an interval never
    /// started on one of its minions.
    pub fn lack_of_evidence(&self) -> Option<String> {
        let is_idle = |account: &Account| {
            let due = account.timetable.as_ref().map(|timetable| &timetable.due);
            matches!(due, Some(DueTimes::Every(_)))
                && account.starts.is_empty()
                && !account.expected().is_empty()
        };
        let ((schedule, minion), _) = self.accounts.iter().find(|(_, account)| is_idle(account))?;
        Some(format!("the schedule {schedule} never started on {minion}"))
    }

    /// Counts the expected occurrences that ran, and those that were skipped.
    pub fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        for account in self.accounts.values() {
            for due_ms in account.expected() {
                tally.ran += usize::from(account.starts.contains_key(&due_ms));
                tally.skipped += usize::from(account.is_skipped(due_ms));
            }
        }
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use BreachKind::{AgainstPolicy, Doubled, Early, Lost, SkippedButRan, Unscheduled};

    fn occurrence(due_ms: u64) -> Occurrence {
        Occurrence::new("tick", "web-1", due_ms)
    }

    fn skip(due_ms: RangeInclusive<u64>) -> Fact {
        Fact::Skipped { schedule: "tick".into(), minion: "web-1".into(), due_ms }
    }

    /// Returns a ledger for a schedule that is active from 10 to 50, with one punctual start for
    /// each due time in `starts` and with the facts `more`.
    fn ledger(due: DueTimes, skipping: Skipping, starts: &[u64], more: &[Fact]) -> Ledger {
        let schedule = "tick".into();
        let minion = "web-1".into();
        let timetable = Timetable { schedule, minion, due, active_ms: 10..=50, skipping };

        let mut facts = vec![Fact::Expected(timetable)];
        for &due_ms in starts {
            facts.push(Fact::Started { occurrence: occurrence(due_ms), clock_ms: due_ms });
        }
        Ledger::of(facts.iter().chain(more))
    }

    fn kinds(ledger: &Ledger) -> Vec<(u64, BreachKind)> {
        ledger.breaches().iter().map(|breach| (breach.occurrence.due_ms, breach.kind)).collect()
    }

    /// Returns the violations of a schedule with a period of 10 ms.
    fn judge(skipping: Skipping, starts: &[u64], more: &[Fact]) -> Vec<(u64, BreachKind)> {
        kinds(&ledger(DueTimes::Every(10), skipping, starts, more))
    }

    #[test]
    fn each_occurrence_of_an_interval_needs_exactly_one_start() {
        assert_eq!(judge(Skipping::Never, &[13, 23, 33, 43], &[]), []);
        assert_eq!(judge(Skipping::Never, &[3, 13, 23, 33, 43, 53], &[]), []);
        assert_eq!(judge(Skipping::Never, &[23, 33], &[]), [(13, Lost), (43, Lost)]);
        assert_eq!(judge(Skipping::Never, &[13, 23, 23, 33, 43], &[]), [(23, Doubled(2))]);
    }

    #[test]
    fn an_excused_occurrence_may_be_missing_but_not_doubled() {
        let excused =
            [Fact::Excused { schedule: "tick".into(), minion: "web-1".into(), due_ms: 20..=40 }];
        assert_eq!(judge(Skipping::Never, &[13, 43], &excused), []);
        assert_eq!(judge(Skipping::Never, &[13, 23, 23], &excused), [(23, Doubled(2)), (43, Lost)]);
    }

    #[test]
    fn an_interval_that_starts_again_from_another_time_is_detected() {
        assert_eq!(judge(Skipping::Never, &[13, 23, 33, 47], &[]), [(47, Unscheduled), (43, Lost)]);
    }

    #[test]
    fn a_time_of_day_that_runs_in_both_halves_of_a_repeated_hour_is_detected() {
        let judge =
            |starts| kinds(&ledger(DueTimes::At([20].into()), Skipping::Never, starts, &[]));
        assert_eq!(judge(&[20]), []);
        assert_eq!(judge(&[20, 40]), [(40, Unscheduled)]);
        assert_eq!(judge(&[40]), [(40, Unscheduled), (20, Lost)]);
    }

    #[test]
    fn a_skip_must_be_allowed_by_the_policy() {
        let one = [skip(23..=33)];
        assert_eq!(judge(Skipping::AllButLast, &[13, 43], &one), []);
        assert_eq!(
            judge(Skipping::Never, &[13, 43], &one),
            [(23, AgainstPolicy), (33, AgainstPolicy)]
        );

        let two = [skip(23..=32), skip(33..=42)];
        assert_eq!(judge(Skipping::Allowed, &[13, 43], &two), []);
        assert_eq!(judge(Skipping::AllButLast, &[13, 43], &two), [(33, AgainstPolicy)]);
        assert_eq!(judge(Skipping::Required, &[43], &[skip(13..=33)]), [(43, AgainstPolicy)]);
    }

    #[test]
    fn a_skipped_occurrence_must_not_start() {
        assert_eq!(judge(Skipping::Allowed, &[13, 23], &[skip(23..=43)]), [(23, SkippedButRan)]);
    }

    #[test]
    fn a_start_before_the_due_time_is_detected() {
        let early = [Fact::Started { occurrence: occurrence(5_003), clock_ms: 3 }];
        assert_eq!(judge(Skipping::Never, &[13, 23, 33, 43], &early), [(5_003, Early(5_000))]);
    }

    #[test]
    fn jobs_that_were_cut_short_are_not_lost_but_prove_nothing() {
        let cut_short = [13, 23, 33, 43].map(|due_ms| Fact::CutShort(occurrence(due_ms)));
        let ledger = ledger(DueTimes::Every(10), Skipping::Never, &[], &cut_short);
        assert!(ledger.is_complete());
        assert_eq!(ledger.tally(), Tally::default());
        assert_eq!(
            ledger.lack_of_evidence().as_deref(),
            Some("the schedule tick never started on web-1")
        );
    }
}
