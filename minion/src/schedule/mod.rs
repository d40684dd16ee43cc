//! The minion's scheduler, which decides when its own schedules run and remembers each run until
//! the masters have a job for it (ADR 79). `agent::scheduler` carries out the decisions.
//!
//! ```text
//!   due ─▶ run log ─┬─ a function ──▶ start ─▶ outcome ─▶ report ─▶ job ─▶ outbox
//!                   └─ a state run ─▶ report ─▶ job ─▶ journal ─▶ start ─▶ outbox
//! ```
//!
//! A function needs no master, so it runs under a local jid and is reported afterwards. A state run
//! needs the masters anyway. It gets its job first, and then runs like any other job.
//!
//! **Invariants.** A run starts only after its schedule's cursor has moved past it on disk, so no
//! occurrence runs twice. Each occurrence either runs or is counted as missed. A report is sent
//! only after its number is on disk, and no other report is sent until a master has responded.

mod cursor;
mod run_log;

pub use run_log::Run;

use crate::definitions::Schedules;
use cursor::Cursor;
use run_log::{Change, RunLog};
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::io::{Disk, Entropy};
use saltern_wire::minion_schedule::MinionSchedule;
use saltern_wire::run_report::RunReport;
use saltern_wire::schedule::{Calendar, Missed, TimeZone};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, MinionId};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum number of runs that wait to be reported. It is almost a week of runs at one a
/// minute.
const UNREPORTED_MAX: usize = 10_000;

/// The maximum total size of the reports that wait to be sent, in bytes.
const UNREPORTED_BYTES_MAX: usize = 4 << 20;

/// The time by which a cursor may have moved in the future before it counts as a result of a wrong
/// clock, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The reason for occurrences that the policy `missed` does not make up for.
const TOO_LATE: &str = "the minion was not running or its clock jumped when the run was due; set \
                        `missed` and `catch_up` to make up for such runs";

/// The reason for an occurrence that comes while earlier runs are still in progress.
pub const STILL_RUNNING: &str = "earlier runs of the schedule are still in progress or waiting for \
                                 a master; raise its maxrunning to let runs overlap";

/// The error for a name that belongs to no schedule.
const NO_SCHEDULE: &str = "this minion has no valid schedule with that name; see schedule.list";

/// The past and the future of one schedule. Times are in Unix milliseconds by the minion's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunStatus {
    /// The time at which the last run started.
    pub last_run_ms: Option<u64>,
    /// The job of the last run that was reported to the masters.
    pub last_jid: Option<JobId>,
    /// The time at which the next run starts, including its splay. `None` if the schedule is
    /// disabled or has ended.
    pub next_run_ms: Option<u64>,
    /// The number of occurrences that did not run.
    pub missed: u64,
    /// The reason why the last of those occurrences did not run.
    pub last_miss: Option<String>,
    /// The number of runs that are in progress or waiting for a master.
    pub running: usize,
}

/// An occurrence that should run now.
#[derive(Debug, Clone, PartialEq)]
pub struct Occurrence {
    /// The schedule of the occurrence.
    pub schedule: MinionSchedule,
    /// The due time, in Unix milliseconds.
    pub due_ms: u64,
    /// Whether the start of the agent has caused this occurrence, through `run_on_start: true`.
    pub is_startup: bool,
}

/// A schedule with its calendar, which is `None` while the schedule is disabled.
struct Entry {
    schedule: MinionSchedule,
    calendar: Option<Calendar>,
}

/// The schedules of one minion, their cursors, and their runs that are not reported yet.
///
/// Changes reach the disk with [`Self::sync`]. All times are in Unix milliseconds.
pub struct Scheduler {
    minion: MinionId,
    log: RunLog,
    entries: BTreeMap<String, Entry>,
    /// Whether this agent process has received its schedules yet.
    is_defined: bool,
    /// Whether the start of this agent causes the runs of `run_on_start`.
    runs_on_start: bool,
    /// The time at which this agent process first received its schedules.
    started_ms: u64,
    /// The schedules whose next occurrence was caused by the start of this agent process.
    starting: BTreeSet<String>,
    /// The schedules that have missed an occurrence since the last [`Self::take_misses`], each with
    /// the reason.
    misses: Vec<(String, String)>,
}

impl Scheduler {
    /// Opens the scheduler of `minion`, whose run log is the file `path`. It has no schedules until
    /// [`Self::define`] is called. `sealer` and `entropy` encrypt the arguments in that file.
    ///
    /// Fails if the file exists but cannot be read.
    pub fn open(
        minion: MinionId,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        sealer: Sealer,
        entropy: Arc<dyn Entropy>,
    ) -> io::Result<Self> {
        let log = RunLog::open(disk, path, sealer, entropy)?;
        Ok(Self {
            minion,
            log,
            entries: BTreeMap::new(),
            is_defined: false,
            runs_on_start: true,
            started_ms: 0,
            starting: BTreeSet::new(),
            misses: Vec::new(),
        })
    }

    /// Makes every schedule keep its next due time at this start, even with `run_on_start: true`.
    pub fn skip_runs_on_start(&mut self) {
        self.runs_on_start = false;
    }

    /// Returns whether the minion has no schedules.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Replaces the schedules. `zone` is the time zone of those that name none.
    ///
    /// A schedule with an unchanged timing keeps its next due time, also across a restart of the
    /// agent, unless it sets `run_on_start: true`. Any other schedule starts at `now_ms`.
    pub fn define(&mut self, schedules: &Schedules, zone: &TimeZone, now_ms: u64) {
        let is_start = !std::mem::replace(&mut self.is_defined, true);
        if is_start {
            self.started_ms = now_ms;
        }

        let names = self.log.contents().cursors.keys();
        let removed: Vec<String> =
            names.filter(|name| !schedules.entries.contains_key(*name)).cloned().collect();
        for name in removed {
            self.log.change(Change::Cursor(name, None));
        }

        self.entries.clear();
        for (name, schedule) in &schedules.entries {
            let can_be_due = schedules.enabled && schedule.enabled && schedule.timing.has_times();
            let calendar = can_be_due.then(|| Calendar::new(&schedule.timing, zone.clone()));
            let calendar = calendar.transpose().unwrap_or_else(|error| {
                self.miss(name, 1, &error.to_string());
                None
            });

            let timing = calendar.as_ref().map(|_| {
                let text = serde_json::json!(schedule.timing).to_string();
                blake3::hash(text.as_bytes()).to_hex().to_string()
            });
            let runs_at_start =
                is_start && self.runs_on_start && schedule.timing.run_on_start == Some(true);
            if runs_at_start {
                self.starting.insert(name.clone());
            }
            self.update(name, |cursor| {
                if cursor.timing != timing || runs_at_start {
                    cursor.timing = timing;
                    cursor.restart(calendar.as_ref(), now_ms);
                }
            });
            self.entries.insert(name.clone(), Entry { schedule: schedule.clone(), calendar });
        }
    }

    /// Returns an occurrence that should run at `now_ms`, and moves its schedule's cursor past it.
    /// Counts the occurrences that must not run as missed. `running` returns the number of runs of
    /// the named schedule that are in progress.
    ///
    /// The caller must pass the occurrence to [`Self::begin`] or [`Self::miss`], and repeats the
    /// call until it returns `None`.
    pub fn take_due(&mut self, now_ms: u64, running: &dyn Fn(&str) -> usize) -> Option<Occurrence> {
        // The clock may have stepped back since the start.
        self.started_ms = self.started_ms.min(now_ms);

        loop {
            let is_full = |entry: &Entry| {
                running(&entry.schedule.name) >= entry.schedule.max_running as usize
            };

            // With `missed: all`, an occurrence waits for the run before it.
            let (name, entry) = self.entries.iter().find(|(name, entry)| {
                self.next_step_ms(name).is_some_and(|time_ms| time_ms <= now_ms)
                    && !(entry.schedule.timing.missed == Some(Missed::All) && is_full(entry))
            })?;
            let name = name.clone();
            let schedule = entry.schedule.clone();
            let has_room = !is_full(entry);
            let is_startup = self.starting.remove(&name);

            match self.advance(&name, now_ms) {
                Some(due_ms) if has_room => {
                    return Some(Occurrence { schedule, due_ms, is_startup });
                }
                Some(_) => self.miss(&name, 1, STILL_RUNNING),
                None => {}
            }
        }
    }

    /// Moves the cursor of the schedule `name` past the occurrences that have come at `now_ms`.
    /// Returns the due time of the one to run, if any.
    fn advance(&mut self, name: &str, now_ms: u64) -> Option<u64> {
        let calendar = self.entries.get(name)?.calendar.as_ref()?;
        let mut cursor = self.log.contents().cursors.get(name)?.clone();
        let mut missed = 0;

        let run = if cursor.postponed.first().is_some_and(|time_ms| *time_ms <= now_ms) {
            cursor.postponed.pop_first()
        } else {
            let next_due_ms = cursor.next_due_ms?;
            let splay_ms = calendar.splay_ms(name, Some(&self.minion), next_due_ms);
            let due = calendar.due(next_due_ms, now_ms.saturating_sub(splay_ms));
            let run = due.run.filter(|due_ms| !cursor.skipped.contains(due_ms));

            missed = due.missed;
            cursor.next_due_ms = due.next;
            cursor.moved_ms = now_ms;
            cursor.skipped.retain(|due_ms| due.next.is_some_and(|next_ms| *due_ms >= next_ms));
            run
        };

        self.update(name, |stored| *stored = cursor);
        if missed > 0 {
            self.miss(name, missed, TOO_LATE);
        }
        run
    }

    /// Returns the time at which the cursor of the schedule `name` must move next.
    fn next_step_ms(&self, name: &str) -> Option<u64> {
        let cursor = self.log.contents().cursors.get(name)?;
        self.start_ms(name, cursor, cursor.next_due_ms)
    }

    /// Returns the start of the occurrence `due_ms` including its splay, or the time of a postponed
    /// run if that is earlier. Returns `None` if the schedule is disabled.
    fn start_ms(&self, name: &str, cursor: &Cursor, due_ms: Option<u64>) -> Option<u64> {
        let calendar = self.entries.get(name)?.calendar.as_ref()?;
        let with_splay = due_ms.map(|due_ms| {
            let splay_ms = calendar.splay_ms(name, Some(&self.minion), due_ms);
            let start_ms = due_ms.saturating_add(splay_ms);

            // After a power cut, the overdue runs of all hosts would otherwise start together.
            if start_ms < self.started_ms {
                self.started_ms.saturating_add(splay_ms)
            } else {
                start_ms
            }
        });
        with_splay.into_iter().chain(cursor.postponed.first().copied()).min()
    }

    /// Returns the first time after `now_ms` at which [`Self::take_due`] has work to do.
    pub fn wake_ms(&self, now_ms: u64) -> Option<u64> {
        let steps = self.entries.keys().filter_map(|name| self.next_step_ms(name));
        steps.filter(|time_ms| *time_ms > now_ms).min()
    }

    /// Starts those schedules again whose cursors were moved by a clock that was ahead. `now_ms` is
    /// the time on the minion's clock, and `cluster_ms` the time that a master has just sent.
    ///
    /// Both clocks must agree that the move lies in the future. A step back of the minion's clock
    /// alone therefore repeats no occurrence.
    pub fn handle_cluster_time(&mut self, now_ms: u64, cluster_ms: u64) {
        let limit_ms = now_ms.max(cluster_ms).saturating_add(CLOCK_TOLERANCE_MS);
        let cursors = self.log.contents().cursors.iter();
        let ahead: Vec<String> = cursors
            .filter(|(_, cursor)| cursor.moved_ms > limit_ms)
            .map(|(name, _)| name.clone())
            .collect();

        for name in ahead {
            tracing::warn!(
                schedule = name,
                "the host's clock was ahead when this schedule last moved on, so the schedule \
                 starts again from now; check the host's time synchronisation"
            );
            let calendar = self.entries.get(&name).and_then(|entry| entry.calendar.clone());
            self.update(&name, |cursor| cursor.restart(calendar.as_ref(), now_ms));
        }
    }

    /// Returns the schedule `name`.
    ///
    /// Fails if there is no such schedule.
    pub(crate) fn schedule(&self, name: &str) -> Result<&MinionSchedule, String> {
        Ok(&self.entries.get(name).ok_or(NO_SCHEDULE)?.schedule)
    }

    /// Returns the status of the schedule `name`, which has `running` runs in progress, or `None`
    /// if there is no such schedule.
    pub fn status(&self, name: &str, running: usize) -> Option<RunStatus> {
        let entry = self.entries.get(name)?;
        let cursor = self.log.contents().cursors.get(name).cloned().unwrap_or_default();
        let due_ms = entry.calendar.as_ref().and_then(|calendar| cursor.upcoming(calendar).next());
        Some(RunStatus {
            last_run_ms: cursor.last_run_ms,
            last_jid: cursor.last_jid,
            next_run_ms: self.start_ms(name, &cursor, due_ms),
            missed: cursor.missed,
            last_miss: cursor.last_miss,
            running,
        })
    }

    /// Skips the run of the schedule `name` that is due or starts in the same second as `time_ms`.
    /// With `to_ms`, a run at that time replaces it.
    ///
    /// Fails if the schedule is unknown or disabled, or if it has no such run.
    pub(crate) fn skip(
        &mut self,
        name: &str,
        time_ms: u64,
        to_ms: Option<u64>,
    ) -> Result<(), String> {
        let calendar = self.entries.get(name).ok_or(NO_SCHEDULE)?.calendar.as_ref();
        let calendar = calendar.ok_or("the schedule is disabled; enable it first")?;
        let mut cursor = self.log.contents().cursors.get(name).cloned().unwrap_or_default();

        // Operators see the start of the next run, which includes its splay.
        let next_due_ms = cursor.upcoming(calendar).next().filter(|due_ms| {
            (due_ms + calendar.splay_ms(name, Some(&self.minion), *due_ms)) / 1000 == time_ms / 1000
        });
        cursor.skip(calendar, next_due_ms.unwrap_or(time_ms), to_ms)?;
        self.update(name, |stored| *stored = cursor);
        Ok(())
    }

    /// Counts `count` occurrences of the schedule `name` as missed, for `reason`.
    pub fn miss(&mut self, name: &str, count: u64, reason: &str) {
        self.update(name, |cursor| {
            cursor.missed = cursor.missed.saturating_add(count);
            cursor.last_miss = Some(reason.to_owned());
            cursor.is_last_missed = true;
        });
        self.misses.push((name.to_owned(), reason.to_owned()));
    }

    /// Returns the number of enabled schedules that have missed an occurrence, and have not run
    /// since.
    pub fn count_missed(&self) -> usize {
        let cursors = &self.log.contents().cursors;
        let enabled = self.entries.iter().filter(|(_, entry)| entry.calendar.is_some());
        enabled
            .filter_map(|(name, _)| cursors.get(name))
            .filter(|cursor| cursor.is_last_missed)
            .count()
    }

    /// Returns the schedules that have missed an occurrence since the last call, each with the
    /// reason.
    pub fn take_misses(&mut self) -> Vec<(String, String)> {
        std::mem::take(&mut self.misses)
    }

    /// Returns the local jid for a run that begins at `now_ms`.
    pub fn next_local_jid(&self, now_ms: u64) -> JobId {
        let now = LogicalTime::from_unix_micros(now_ms.saturating_mul(1000));
        JobId::local(now, self.log.contents().last_run)
    }

    /// Adds `run`, and returns when it is on disk with all earlier changes. The run may start then.
    ///
    /// Fails with the reason if too many runs are not reported yet, or if the disk fails.
    pub(crate) fn begin(&mut self, run: Run) -> Result<(), String> {
        let contents = self.log.contents();
        let is_full =
            contents.runs.len() >= UNREPORTED_MAX || contents.report_bytes >= UNREPORTED_BYTES_MAX;
        if is_full && run.return_job {
            return Err(format!(
                "{} earlier runs are still waiting to be reported; check that the minion is \
                 connected and that the cluster has a quorum",
                contents.runs.len()
            ));
        }

        let id = run.report.run;
        self.log.change(Change::Begin(Box::new(run)));
        self.log.sync().map_err(|error| {
            self.log.change(Change::End(id));
            format!(
                "cannot record the run in the minion's data directory: {error}; check the \
                 directory's free space and permissions"
            )
        })
    }

    /// Records that a run of the schedule `name` has started at `now_ms`.
    pub fn handle_started(&mut self, name: &str, now_ms: u64) {
        self.update(name, |cursor| {
            cursor.last_run_ms = Some(now_ms);
            cursor.is_last_missed = false;
        });
    }

    /// Forgets the run with the local jid `id`. `jid` is the job that the masters opened for it.
    pub fn end(&mut self, id: JobId, jid: Option<JobId>) {
        let name = self.run(id).map(|run| run.report.scheduled.name.clone());
        if let (Some(name), Some(_)) = (name, jid) {
            self.update(&name, |cursor| cursor.last_jid = jid);
        }
        self.log.change(Change::End(id));
    }

    /// Returns the run with the local jid `id`, unless it has been forgotten.
    pub fn run(&self, id: JobId) -> Option<&Run> {
        self.log.contents().runs.get(&id)
    }

    /// Returns the local jids of the runs that are in progress or not reported yet, oldest first.
    pub fn runs(&self) -> impl Iterator<Item = JobId> {
        self.log.contents().runs.keys().copied()
    }

    /// Returns the run whose report may have reached a master, and has had no response yet.
    pub fn reporting(&self) -> Option<JobId> {
        self.log.contents().reporting
    }

    /// Returns the report to send now with its number, or `None` if there is none. That is the
    /// report that awaits its response, or otherwise the one about the run `candidate`.
    ///
    /// Fails if the number cannot be written to disk.
    pub fn next_report(
        &mut self,
        candidate: Option<JobId>,
    ) -> io::Result<Option<(u64, RunReport)>> {
        let Some(id) = self.reporting().or(candidate) else { return Ok(None) };
        if self.reporting().is_none() {
            self.renumber(id, self.log.contents().last_number);
        }

        self.log.sync()?;
        Ok(self.run(id).map(|run| (self.log.contents().last_number, run.report.clone())))
    }

    /// Gives the report about the run `id` the number after `last_number`.
    pub fn renumber(&mut self, id: JobId, last_number: u64) {
        self.log.change(Change::Report(last_number.saturating_add(1), Some(id)));
    }

    /// Returns whether there are changes that no [`Self::sync`] has tried to write yet.
    pub fn has_new_changes(&self) -> bool {
        self.log.has_new_changes()
    }

    /// Returns whether the last write has failed, so that the next one replaces the whole run log.
    pub fn is_behind(&self) -> bool {
        self.log.is_behind()
    }

    /// Writes all changes so far, and returns when they are on disk.
    ///
    /// Fails if the run log cannot be written. The changes then stay in memory.
    pub fn sync(&mut self) -> io::Result<()> {
        self.log.sync()
    }

    /// Changes the cursor of the schedule `name` with `edit`.
    fn update(&mut self, name: &str, edit: impl FnOnce(&mut Cursor)) {
        let stored = self.log.contents().cursors.get(name).cloned().unwrap_or_default();
        let mut cursor = stored.clone();
        edit(&mut cursor);
        if cursor == stored {
            return;
        }

        let is_redefined = cursor.timing != stored.timing;
        let change = Change::Cursor(name.to_owned(), Some(Box::new(cursor)));
        if planted::is(Planted::DueTimeNotJournalled) && !is_redefined {
            self.log.change_without_writing(change);
        } else {
            self.log.change(change);
        }
    }
}

#[cfg(test)]
mod tests;
