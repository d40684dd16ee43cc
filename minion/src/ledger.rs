//! The minion's in-memory record of the jobs that it has accepted or refused. The journal stores
//! the same contents on disk.
//!
//! The ledger cannot grow forever, so it forgets old jobs. It then raises its *floor*, a time limit
//! below which all unknown jobs are refused.
//!
//! All of its times belong to one *generation* of the cluster. A restored cluster may have an
//! earlier time than the former one, so a new generation begins without a floor. No job runs twice
//! because of that, since the jobs of other generations never start.
//!
//! Times and job ids are compared only within one generation. The minion tells its master about
//! each job that it ignores, except for duplicates and the jobs of other minions (ADR 114).
//!
//! **Invariants.** An accepted jid stays in the ledger until the job is below the floor. So a job
//! may start exactly if it is neither in the ledger nor below the floor, and no sequence of offers,
//! restarts and compactions starts a job twice.

use saltern_wire::{JobId, LogicalTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The default time for which the minion remembers a job after the job has expired, in the
/// cluster's logical time.
///
/// A master that is cut off from the others keeps offering its jobs for `auth_max_stale` (24 h),
/// and its logical time may lag by the same amount. The floor makes a shorter time safe too.
pub const RETENTION_DEFAULT: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of jobs that the minion remembers, which takes about 10 MiB of memory.
///
/// Above this limit, finished jobs are forgotten early: first those that have expired, and then
/// those that were opened first.
pub const JOBS_MAX: usize = 100_000;

/// One record in the minion's journal of jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// The minion has accepted the job. The job starts only after this entry is on disk.
    Accepted {
        /// The ID of the job.
        jid: JobId,
        /// The generation of the cluster in which the job was opened.
        generation: u64,
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The name of the job's function, for use in messages.
        function: String,
    },
    /// The minion is asking to be one of the minions that run this batched job now. The job does
    /// not start before an [`Entry::Confirmed`].
    Claimed {
        /// The ID of the job.
        jid: JobId,
        /// The generation of the cluster in which the job was opened.
        generation: u64,
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The name of the job's function, for use in messages.
        function: String,
    },
    /// The masters have confirmed that this minion may run a batched job now. The job starts after
    /// this entry is on disk.
    Confirmed {
        /// The ID of the job.
        jid: JobId,
    },
    /// The minion has refused the job and will never start it.
    Refused {
        /// The ID of the job.
        jid: JobId,
        /// The generation of the cluster in which the job was opened.
        generation: u64,
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The reason for the refusal, which is shown to the operator.
        reason: String,
    },
    /// The masters have committed the job's outcome, or have denied its slot in a batch.
    Settled {
        /// The ID of the job.
        jid: JobId,
    },
    /// A marker that journal records are missing. No job may start until a later `Floor` entry sets
    /// the time from which the journal is complete again.
    Lost,
    /// A lower time limit for new jobs. A job that is not in the journal is refused if it is at or
    /// below either of the two times, because the minion can no longer determine whether it already
    /// ran.
    Floor {
        /// The generation of the cluster to which the times belong.
        generation: u64,
        /// The latest expiry time at which unknown jobs are refused.
        expires: LogicalTime,
        /// The latest creation time at which unknown jobs are refused.
        opened: LogicalTime,
    },
}

/// The status of a job on this minion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerStatus {
    /// The minion has accepted the job. Its outcome is in the outbox, is still to come, or was lost
    /// in a crash.
    Accepted {
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The name of the job's function.
        function: String,
    },
    /// A batched job that has not started, because the masters have not confirmed yet that this
    /// minion may run it now.
    Claimed {
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The name of the job's function.
        function: String,
    },
    /// The minion has refused the job and will never start it.
    Refused {
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
        /// The reason for the refusal, which is shown to the operator.
        reason: String,
    },
    /// The masters have committed the job's outcome, or have denied its slot in a batch.
    Settled {
        /// The cluster time at which the job was created.
        opened: LogicalTime,
        /// The cluster time after which minions may no longer accept the job.
        expires: LogicalTime,
    },
}

impl LedgerStatus {
    fn opened(&self) -> LogicalTime {
        match self {
            Self::Accepted { opened, .. }
            | Self::Claimed { opened, .. }
            | Self::Refused { opened, .. }
            | Self::Settled { opened, .. } => *opened,
        }
    }

    fn expires(&self) -> LogicalTime {
        match self {
            Self::Accepted { expires, .. }
            | Self::Claimed { expires, .. }
            | Self::Refused { expires, .. }
            | Self::Settled { expires, .. } => *expires,
        }
    }

    /// Returns whether the masters may still wait for this minion, so that the job must not be
    /// forgotten.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Accepted { .. } | Self::Claimed { .. })
    }

    /// Marks a batched job that was waiting for the masters' confirmation as one that may have
    /// started.
    fn confirm(&mut self) {
        if let Self::Claimed { opened, expires, function } = self {
            *self = Self::Accepted {
                opened: *opened,
                expires: *expires,
                function: std::mem::take(function),
            };
        }
    }
}

/// The minion's in-memory record of the jobs that it has accepted or refused, built from the
/// entries of its journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The generation of the cluster to which the times and the floor belong.
    generation: u64,
    jobs: BTreeMap<JobId, LedgerStatus>,
    /// The latest expiry time at which unknown jobs are refused.
    floor_expires: LogicalTime,
    /// The latest creation time at which unknown jobs are refused.
    floor_opened: LogicalTime,
    /// Whether journal records are missing, and the time from which the journal is complete again
    /// has not been set yet.
    lost: bool,
}

impl Ledger {
    /// Updates the ledger, the in-memory status of each known job, with one entry of the on-disk
    /// journal.
    pub fn apply(&mut self, entry: &Entry) {
        match entry.clone() {
            Entry::Accepted { jid, generation, opened, expires, function } => {
                self.enter_generation(generation);
                self.jobs.insert(jid, LedgerStatus::Accepted { opened, expires, function });
            }

            // The job waits for the masters to confirm its slot in a batch.
            Entry::Claimed { jid, generation, opened, expires, function } => {
                self.enter_generation(generation);
                self.jobs.insert(jid, LedgerStatus::Claimed { opened, expires, function });
            }
            Entry::Confirmed { jid } => {
                if let Some(status) = self.jobs.get_mut(&jid) {
                    status.confirm();
                }
            }
            Entry::Refused { jid, generation, opened, expires, reason } => {
                self.enter_generation(generation);
                self.jobs.insert(jid, LedgerStatus::Refused { opened, expires, reason });
            }

            // The masters have the job's outcome. Only its times are still needed. A scheduled
            // run is dated by the minion's clock, which must not reach the floor.
            Entry::Settled { jid } => {
                if let Some(status) = self.jobs.get_mut(&jid) {
                    let expires = status.expires();
                    let opened = status.opened().min(expires);
                    *status = LedgerStatus::Settled { opened, expires };
                }
            }

            // Unknown jobs below these times are never started. This makes a lost journal safe
            // again.
            Entry::Floor { generation, expires, opened } => {
                self.enter_generation(generation);
                self.floor_expires = self.floor_expires.max(expires);
                self.floor_opened = self.floor_opened.max(opened);
                self.lost = false;
            }
            Entry::Lost => {
                self.lost = true;
                // A confirmation may be among the missing records, so any claimed job may have
                // started.
                self.jobs.values_mut().for_each(LedgerStatus::confirm);
            }
        }
    }

    /// Returns the generation of the cluster to which the ledger belongs. A job of any other
    /// generation must not start.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Moves the ledger to `generation`, and returns whether that is a change. The generation 0
    /// stands for an unknown one, and changes nothing.
    ///
    /// This drops the floor and the finished jobs. It needs no entry of its own in the journal,
    /// because each entry that relies on it names the generation.
    pub fn enter_generation(&mut self, generation: u64) -> bool {
        if generation == 0 || generation == self.generation {
            return false;
        }

        // A lower generation means that the minion was moved to another cluster, or has lost its
        // master list. It may have run and forgotten jobs of that generation.
        self.lost |= generation < self.generation;
        self.generation = generation;
        self.floor_expires = LogicalTime::ZERO;
        self.floor_opened = LogicalTime::ZERO;

        // An open job still owes its outcome, but its times must never raise the new floor.
        self.jobs.retain(|_, status| match status {
            LedgerStatus::Accepted { expires, .. } | LedgerStatus::Claimed { expires, .. } => {
                *expires = LogicalTime::ZERO;
                true
            }
            LedgerStatus::Refused { .. } | LedgerStatus::Settled { .. } => false,
        });
        true
    }

    /// Returns the status of job `jid`, or `None` if the minion has never seen it or has forgotten
    /// it.
    pub fn get(&self, jid: JobId) -> Option<&LedgerStatus> {
        self.jobs.get(&jid)
    }

    /// Returns whether journal records are missing, and the time from which the journal is complete
    /// again has not been set yet. No job may start in that case.
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Returns whether a job with these creation and expiry times is so old that the ledger may
    /// have forgotten it. Such a job must be refused, because it may already have run.
    pub fn is_below_floor(&self, opened: LogicalTime, expires: LogicalTime) -> bool {
        expires <= self.floor_expires || opened <= self.floor_opened
    }

    /// Removes job `jid` from the ledger, after writing its entry to the journal has failed.
    pub fn retract(&mut self, jid: JobId) {
        self.jobs.remove(&jid);
    }

    /// Undoes an [`Entry::Confirmed`] that could not be written to the journal, so that the job
    /// goes back to waiting for its batch slot.
    pub fn retract_confirmation(&mut self, jid: JobId) {
        if let Some(LedgerStatus::Accepted { opened, expires, function }) =
            self.jobs.get(&jid).cloned()
        {
            self.jobs.insert(jid, LedgerStatus::Claimed { opened, expires, function });
        }
    }

    /// Returns the batched jobs that still wait for the masters' confirmation to start, oldest
    /// first.
    pub fn claimed_jobs(&self) -> impl Iterator<Item = JobId> {
        self.jobs
            .iter()
            .filter(|(_, status)| matches!(status, LedgerStatus::Claimed { .. }))
            .map(|(jid, _)| *jid)
    }

    /// Returns the accepted jobs whose outcomes are not committed yet, oldest first. Each item has
    /// the job's ID, creation time and function name.
    pub fn open_jobs(&self) -> impl Iterator<Item = (JobId, LogicalTime, &str)> {
        self.jobs.iter().filter_map(|(jid, status)| match status {
            LedgerStatus::Accepted { opened, function, .. } => {
                Some((*jid, *opened, function.as_str()))
            }
            LedgerStatus::Claimed { .. }
            | LedgerStatus::Refused { .. }
            | LedgerStatus::Settled { .. } => None,
        })
    }

    /// Returns the number of remembered jobs.
    pub fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Returns whether the ledger remembers no jobs.
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Forgets the settled and refused jobs that have expired more than `retention` before the
    /// cluster time `time`. Returns the number of forgotten jobs.
    ///
    /// If more than [`JOBS_MAX`] jobs remain, also forgets other settled and refused jobs. Raises
    /// the floor (the time limit below which unknown jobs are refused) so that no forgotten job can
    /// run again, but never so far that it bars a job that is opened after `time`.
    pub fn forget_old_jobs(&mut self, time: LogicalTime, retention: Duration) -> usize {
        let before = self.jobs.len();
        let mut floor = self.floor_expires;
        self.jobs.retain(|_, status| {
            let is_obsolete = !status.is_open() && status.expires().plus(retention) < time;
            if is_obsolete {
                floor = floor.max(status.expires());
            }
            !is_obsolete
        });
        self.floor_expires = floor;

        if self.jobs.len() > JOBS_MAX {
            // Remove an extra tenth of the limit, so that the next job does not exceed it again.
            self.forget_early(self.jobs.len() - JOBS_MAX + JOBS_MAX / 10, time);
        }
        before - self.jobs.len()
    }

    /// Forgets up to `count` settled or refused jobs that a master may still offer.
    ///
    /// A floor at the expiry of a job that lives for days would bar all shorter jobs until then. So
    /// a job that has not expired at `time` raises the floor only to the time of its opening.
    fn forget_early(&mut self, count: usize, time: LogicalTime) {
        let mut closed = Vec::new();
        for (jid, status) in self.jobs.iter().filter(|(_, status)| !status.is_open()) {
            let is_live = status.expires() > time;
            let floor = if is_live { status.opened() } else { status.expires() };
            closed.push((is_live, floor, *jid));
        }
        closed.sort();

        for (is_live, floor, jid) in closed.into_iter().take(count) {
            if is_live {
                self.floor_opened = self.floor_opened.max(floor);
            } else {
                self.floor_expires = self.floor_expires.max(floor);
            }
            self.jobs.remove(&jid);
        }
    }

    /// Returns the shortest list of journal entries that rebuilds this ledger.
    pub fn entries(&self) -> Vec<Entry> {
        let generation = self.generation;
        let floor =
            Entry::Floor { generation, expires: self.floor_expires, opened: self.floor_opened };
        let mut entries = vec![floor];
        if self.lost {
            entries.push(Entry::Lost);
        }

        for (jid, status) in &self.jobs {
            let jid = *jid;
            match status.clone() {
                LedgerStatus::Accepted { opened, expires, function } => {
                    entries.push(Entry::Accepted { jid, generation, opened, expires, function });
                }
                LedgerStatus::Claimed { opened, expires, function } => {
                    entries.push(Entry::Claimed { jid, generation, opened, expires, function });
                }
                LedgerStatus::Refused { opened, expires, reason } => {
                    entries.push(Entry::Refused { jid, generation, opened, expires, reason })
                }
                LedgerStatus::Settled { opened, expires } => {
                    // A `Settled` entry only updates a known job, so an `Accepted` entry must come
                    // first. Only its times matter.
                    let function = String::new();
                    entries.push(Entry::Accepted { jid, generation, opened, expires, function });
                    entries.push(Entry::Settled { jid });
                }
            }
        }

        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(hours: u32) -> LogicalTime {
        LogicalTime::from_unix_micros(1_795_392_390_000_000).plus(HOUR * hours)
    }

    fn accepted(hours: u32) -> Entry {
        let opened = at(hours);
        let expires = at(hours).plus(HOUR);
        let jid = JobId::mint(opened, 1);
        Entry::Accepted { jid, generation: 1, opened, expires, function: "cmd.run".into() }
    }

    /// Adds a settled job of generation 1 with these times, and returns its id.
    fn add_settled(ledger: &mut Ledger, opened: LogicalTime, expires: LogicalTime) -> JobId {
        let jid = JobId::mint(opened, 1);
        let function = String::new();
        ledger.apply(&Entry::Accepted { jid, generation: 1, opened, expires, function });
        ledger.apply(&Entry::Settled { jid });
        jid
    }

    #[test]
    fn a_ledger_that_is_full_of_batch_jobs_bars_them_but_no_new_short_job() {
        let mut ledger = Ledger::default();
        let opened = |number: usize| at(0).plus(Duration::from_secs(5 * number as u64));
        let week = HOUR * 24 * 7;
        for number in 0..=JOBS_MAX {
            add_settled(&mut ledger, opened(number), opened(number).plus(week));
        }

        let now = opened(JOBS_MAX);
        let forgotten = ledger.forget_old_jobs(now, RETENTION_DEFAULT);

        assert!(forgotten > 0 && ledger.len() <= JOBS_MAX);
        assert!(!ledger.is_below_floor(now, now.plus(Duration::from_secs(60))));
        for opened in (0..=JOBS_MAX).map(opened) {
            let is_known = ledger.get(JobId::mint(opened, 1)).is_some();
            assert_ne!(is_known, ledger.is_below_floor(opened, opened.plus(week)), "{opened}");
        }
    }

    #[test]
    fn a_ledger_that_is_full_of_expired_jobs_does_not_bar_an_older_deployment() {
        let mut ledger = Ledger::default();
        for number in 0..=JOBS_MAX {
            let opened = at(1).plus(Duration::from_millis(number as u64));
            add_settled(&mut ledger, opened, opened.plus(HOUR));
        }

        assert!(ledger.forget_old_jobs(at(3), RETENTION_DEFAULT) > 0);
        assert!(!ledger.is_below_floor(at(0), at(24 * 90)));
    }

    #[test]
    fn no_time_of_an_earlier_generation_bars_the_jobs_of_a_new_one() {
        let mut ledger = Ledger::default();
        add_settled(&mut ledger, at(0), at(24 * 7));
        ledger.apply(&accepted(9000));
        ledger.forget_old_jobs(at(9000), RETENTION_DEFAULT);
        assert!(ledger.is_below_floor(at(1), at(2)));

        // The job that was running during the restore finishes afterwards.
        assert!(ledger.enter_generation(1001));
        assert_eq!(ledger.open_jobs().count(), 1);
        ledger.apply(&Entry::Settled { jid: JobId::mint(at(9000), 1) });
        ledger.forget_old_jobs(at(1), RETENTION_DEFAULT);

        assert!(ledger.is_empty());
        assert!(!ledger.is_below_floor(at(1), at(2)));
    }

    #[test]
    fn a_ledger_that_returns_to_an_earlier_generation_counts_as_lost() {
        let mut ledger = Ledger::default();
        ledger.enter_generation(1001);
        assert!(!ledger.enter_generation(0) && !ledger.is_lost());

        assert!(ledger.enter_generation(1));
        assert!(ledger.is_lost());
    }

    #[test]
    fn a_forgotten_job_is_below_the_floor_and_an_open_job_is_never_forgotten() {
        let mut ledger = Ledger::default();
        for hours in [0, 1, 2] {
            ledger.apply(&accepted(hours));
        }

        for hours in [0, 1] {
            ledger.apply(&Entry::Settled { jid: JobId::mint(at(hours), 1) });
        }

        assert_eq!(ledger.forget_old_jobs(at(25), RETENTION_DEFAULT), 0, "it may still be offered");
        assert_eq!(ledger.forget_old_jobs(at(26), RETENTION_DEFAULT), 1);
        assert!(ledger.get(JobId::mint(at(0), 1)).is_none());
        assert!(ledger.is_below_floor(at(0), at(1)), "the forgotten job is below the floor");
        assert!(!ledger.is_below_floor(at(1), at(2)));
        assert_eq!(
            ledger.forget_old_jobs(at(1000), RETENTION_DEFAULT),
            1,
            "an open job is never forgotten"
        );
        assert_eq!(ledger.open_jobs().count(), 1);
    }

    #[test]
    fn without_retention_a_job_is_remembered_until_it_has_expired() {
        let mut ledger = Ledger::default();
        ledger.apply(&accepted(0));
        ledger.apply(&Entry::Settled { jid: JobId::mint(at(0), 1) });

        assert_eq!(ledger.forget_old_jobs(at(1), Duration::ZERO), 0);
        assert_eq!(ledger.forget_old_jobs(at(2), Duration::ZERO), 1);
        assert!(ledger.is_below_floor(at(0), at(1)));
    }

    #[test]
    fn the_shortest_journal_has_the_same_contents() {
        let mut ledger = Ledger::default();
        ledger.apply(&Entry::Floor { generation: 1, expires: at(0), opened: at(0) });
        ledger.apply(&accepted(1));
        ledger.apply(&accepted(2));
        ledger.apply(&Entry::Settled { jid: JobId::mint(at(2), 1) });
        ledger.apply(&Entry::Refused {
            jid: JobId::mint(at(3), 1),
            generation: 1,
            opened: at(3),
            expires: at(4),
            reason: "full".into(),
        });
        let mut again = Ledger::default();
        ledger.entries().iter().for_each(|entry| again.apply(entry));
        assert_eq!(again, ledger);
    }
}
