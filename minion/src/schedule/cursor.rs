//! The position of one schedule in its calendar, with the record of its last run and its missed
//! occurrences. This module does no I/O. All times are in Unix milliseconds.

use saltern_wire::JobId;
use saltern_wire::schedule::Calendar;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of occurrences of one schedule that may be skipped or postponed at a time.
const EXCEPTIONS_MAX: usize = 100;

/// The number of future occurrences among which an operator may choose one to skip or postpone.
const LOOK_AHEAD_MAX: usize = 10_000;

/// The durable state of one schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The digest of the timing for which `next_due_ms` was computed, or `None` while the schedule
    /// is disabled.
    pub(super) timing: Option<String>,
    /// The due time of the next occurrence, or `None` if there is none.
    pub(super) next_due_ms: Option<u64>,
    /// The time on the minion's clock when `next_due_ms` was last set.
    pub(super) moved_ms: u64,
    /// The due times of future occurrences that an operator has skipped or postponed.
    pub(super) skipped: BTreeSet<u64>,
    /// The times to which an operator has postponed occurrences.
    pub(super) postponed: BTreeSet<u64>,
    /// The time at which the last run started.
    pub(super) last_run_ms: Option<u64>,
    /// The job of the last run that was reported.
    pub(super) last_jid: Option<JobId>,
    /// The number of occurrences that did not run.
    pub(super) missed: u64,
    /// The reason why the last of those occurrences did not run.
    pub(super) last_miss: Option<String>,
    /// Whether an occurrence was missed, and no run has started since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_last_missed: bool,
}

impl Cursor {
    /// Starts the schedule again at `now_ms`, and forgets skipped and postponed occurrences.
    /// `calendar` is `None` if the schedule is disabled.
    pub(super) fn restart(&mut self, calendar: Option<&Calendar>, now_ms: u64) {
        self.next_due_ms = calendar.and_then(|calendar| calendar.first(now_ms));
        self.moved_ms = now_ms;
        self.skipped.clear();
        self.postponed.clear();
    }

    /// Returns the due times of the future occurrences that are not skipped, oldest first.
    pub(super) fn upcoming(&self, calendar: &Calendar) -> impl Iterator<Item = u64> {
        std::iter::successors(self.next_due_ms, move |due_ms| calendar.next_after(*due_ms))
            .filter(move |due_ms| !self.skipped.contains(due_ms))
    }

    /// Skips the occurrence that is due in the same second as `due_ms`. With `to_ms`, a run at that
    /// time replaces it.
    ///
    /// Fails if there is no such occurrence, or if too many are skipped or postponed already.
    pub(super) fn skip(
        &mut self,
        calendar: &Calendar,
        due_ms: u64,
        to_ms: Option<u64>,
    ) -> Result<(), String> {
        if self.skipped.len().max(self.postponed.len()) >= EXCEPTIONS_MAX {
            return Err(format!(
                "{EXCEPTIONS_MAX} runs of this schedule are already skipped or postponed; disable \
                 the schedule instead"
            ));
        }

        let second = due_ms / 1000;
        let postponed = self.postponed.iter().copied().find(|time_ms| time_ms / 1000 == second);
        if let Some(time_ms) = postponed {
            self.postponed.remove(&time_ms);
        } else {
            let found = self
                .upcoming(calendar)
                .take(LOOK_AHEAD_MAX)
                .find(|time_ms| time_ms / 1000 >= second)
                .filter(|time_ms| time_ms / 1000 == second);
            self.skipped.insert(found.ok_or(
                "no run of this schedule is due at that time; schedule.show_next_fire_time shows \
                 the next one",
            )?);
        }

        self.postponed.extend(to_ms);
        Ok(())
    }
}
