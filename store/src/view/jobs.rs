//! Reads jobs, their progress on each minion, and their returns.

use crate::error::StoreError;
use crate::index::Index;
use crate::job_catalog::{JobKind, JobSearch};
use crate::kv::{Kv, Table};
use crate::machine::gateway::conflicting_run;
use crate::machine::given_up::blocking_run;
use crate::returns::{ReturnDefect, decode_opaque_body};
use crate::table::{job, returns};
use crate::tables::Tables;
use crate::view::batch;
use roaring::RoaringBitmap;
use saltern_model::batch::{BatchPolicy, BatchView};
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, Progress, ReturnRecord, Unexpanded};
use saltern_wire::{JobId, LogIndex, LogicalTime, MasterId, MinionId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of returns that are read under one lock. Log entries can be applied between two
/// pages.
const RETURNS_PER_PAGE: usize = 256;

/// The number of jobs that are read under one lock. Log entries can be applied between two pages.
const JOBS_PER_PAGE: usize = 64;

/// A stored job with the progress of its minions.
#[derive(Debug, Clone, PartialEq)]
pub struct JobRecord {
    /// The job's id.
    pub jid: JobId,
    /// The job with its signature.
    pub signed: Signed<Job>,
    /// The decoded content of `signed`. The signature is not verified again, because the job comes
    /// from the log.
    pub job: Job,
    /// The time at which the job's log entry was applied.
    pub opened: LogicalTime,
    /// The index of the log entry that opened the job.
    pub revision: LogIndex,
    /// The ordinals (numeric ids) of the minions that must return: the targets whose keys were
    /// accepted when the job was opened.
    pub expected: RoaringBitmap,
    /// The ordinals (numeric ids) of the minions that have stored the job on disk and have not
    /// returned yet.
    pub accepted: RoaringBitmap,
    /// The ordinals (numeric ids) of the minions that have returned a result, successful or not.
    pub answered: RoaringBitmap,
    /// Those of `answered` that were left out, and therefore do not count as returned.
    pub left_out: RoaringBitmap,
    /// The time at which the last minion reached a final state, or `None` while a return is
    /// outstanding.
    pub done: Option<LogicalTime>,
    /// The progress of the batch, if the job is batched.
    pub batch: Option<BatchView>,
    /// The rules for the job's slots. Unlike `batch`, this is also set for an ordered job that does
    /// not limit concurrency.
    pub batch_policy: Option<BatchPolicy>,
}

/// A job as it appears in a list of jobs.
#[derive(Debug, Clone, PartialEq)]
pub struct JobSummary {
    /// The job's id.
    pub jid: JobId,
    /// The decoded content of the signed job.
    pub job: Job,
    /// The time at which the job's log entry was applied.
    pub opened: LogicalTime,
    /// The number of minions that must return, including those of a plan that have lost their keys.
    pub targeted: u32,
    /// The number of minions that have returned a result.
    pub returned: u32,
    /// The ordinals (numeric ids) of the minions whose return is a failure.
    pub failed: RoaringBitmap,
    /// The time at which the last minion reached a final state, or `None` while a return is
    /// outstanding.
    pub done: Option<LogicalTime>,
    /// The progress of the batch, if the job is batched.
    pub batch: Option<BatchView>,
}

/// An open job for which a particular minion has not returned yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutstandingJob {
    /// The job's id.
    pub jid: JobId,
    /// Whether the minion has already stored the job on disk. If so, the job is not offered again.
    pub accepted: bool,
    /// The time at which the job was opened. A reinstalled minion is only offered jobs that were
    /// opened since it enrolled again.
    pub opened: LogicalTime,
    /// The deadline for accepting the job.
    pub expires: LogicalTime,
}

/// One part of a return that arrived for a job which is not in the tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrphanPart {
    /// The minion that sent the return.
    pub minion: MinionId,
    /// The minion's numeric id.
    pub ordinal: Ordinal,
    /// The number of this part, and the total number of parts.
    pub part: (u16, u16),
    /// The BLAKE3 hash of the complete encoded outcome.
    pub digest: [u8; 32],
    /// The bytes of this part.
    pub body: Vec<u8>,
    /// The master that proposed this part to the log.
    pub via: MasterId,
    /// The time at which this part was recorded.
    pub recorded: LogicalTime,
}

impl Tables {
    /// Returns the job `jid` with the progress of its minions, or `None` if it is not stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn job(&self, jid: &JobId) -> Result<Option<JobRecord>, StoreError> {
        self.read_checked(|live| {
            let Some(row) = job::get(&live.kv, *jid)? else { return Ok(None) };

            // Collect the numbers (ordinals) of the minions that are running the job, and of those
            // that have returned. The `bool` that each arm yields is ignored.
            let mut accepted = RoaringBitmap::new();
            let mut answered = RoaringBitmap::new();
            let mut left_out = RoaringBitmap::new();
            for (ordinal, row) in job::progress_of(&live.kv, *jid)? {
                match row.progress {
                    Progress::Accepted => accepted.insert(ordinal.0),
                    Progress::Returned | Progress::Failed | Progress::Interrupted => {
                        answered.insert(ordinal.0)
                    }
                    Progress::LeftOut => answered.insert(ordinal.0) | left_out.insert(ordinal.0),
                    Progress::Waiting
                    | Progress::Expired
                    | Progress::Unreachable
                    | Progress::Cancelled
                    | Progress::GivenUp
                    | Progress::Held
                    | Progress::Skipped
                    | Progress::Superseded
                    | Progress::Killed => false,
                };
            }

            let batch = batch::batch_progress(&live.kv, &live.index, *jid, &row)?;
            Ok(Some(JobRecord {
                jid: *jid,
                job: job::decode_job(*jid, &row.job)?,
                signed: row.job,
                opened: row.opened,
                revision: LogIndex(row.revision),
                expected: row.expected,
                accepted,
                answered,
                left_out,
                done: job::get_end(&live.kv, *jid)?.map(|end| end.done),
                batch,
                batch_policy: row.batch_policy,
            }))
        })
    }

    /// Returns the ordinals (numeric ids) of the minions whose return for the job `jid` is a
    /// failure. The set is empty if the job is not stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn failed_minions(&self, jid: &JobId) -> Result<RoaringBitmap, StoreError> {
        self.read_checked(|live| match live.index.open.get(jid) {
            Some(open) => Ok(open.failed.clone()),
            None => Ok(job::get_end(&live.kv, *jid)?.map(|end| end.failed).unwrap_or_default()),
        })
    }

    /// Returns the time at which the job `jid` was opened, or `None` if it is not stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn job_opened_at(&self, jid: &JobId) -> Result<Option<LogicalTime>, StoreError> {
        self.read_checked(|live| Ok(job::get(&live.kv, *jid)?.map(|row| row.opened)))
    }

    /// Returns the job `jid` in the signed form that is offered to minions, or `None` if it is not
    /// stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn signed_job(&self, jid: &JobId) -> Result<Option<Signed<Job>>, StoreError> {
        self.read_checked(|live| Ok(job::get(&live.kv, *jid)?.map(|row| row.job)))
    }

    /// Returns the content of the job `jid`, or `None` if it is not stored. Only a master can put a
    /// job into the log, so its signature is not verified.
    ///
    /// Fails if the tables cannot be read, or if the job is malformed.
    pub fn decoded_job(&self, jid: &JobId) -> Result<Option<Job>, StoreError> {
        self.read_checked(|live| {
            let row = job::get(&live.kv, *jid)?;
            row.map(|row| job::decode_job(*jid, &row.job)).transpose()
        })
    }

    /// Returns the progress of each minion that the job `jid` targets, sorted by ordinal. The list
    /// is empty if the job is not stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn progress(&self, jid: &JobId) -> Result<Vec<(Ordinal, MinionId, Progress)>, StoreError> {
        self.read_checked(|live| {
            let Some(row) = job::get(&live.kv, *jid)? else { return Ok(Vec::new()) };
            let mut stored = job::progress_of(&live.kv, *jid)?.into_iter().peekable();

            // Both sequences are sorted by ordinal. A minion has no row until its progress changes.
            let mut minions = Vec::new();
            for ordinal in row.expected.iter().map(Ordinal) {
                let progress = match stored.next_if(|(other, _)| *other == ordinal) {
                    Some((_, progress_row)) => progress_row.progress,
                    None => initial_progress(&row),
                };
                if let Some(minion) = live.index.names.get(&ordinal) {
                    minions.push((ordinal, minion.clone(), progress));
                }
            }
            Ok(minions)
        })
    }

    /// Returns one minion's progress in the job `jid`, and the time of its last change. Returns
    /// `None` if the job is not stored or does not target the minion.
    ///
    /// Fails if the tables cannot be read.
    pub fn progress_of(
        &self,
        jid: &JobId,
        ordinal: Ordinal,
    ) -> Result<Option<(Progress, LogicalTime)>, StoreError> {
        self.read_checked(|live| {
            if let Some(row) = job::progress(&live.kv, *jid, ordinal)? {
                return Ok(Some((row.progress, row.since)));
            }
            let row = job::get(&live.kv, *jid)?.filter(|row| row.expected.contains(ordinal.0));
            Ok(row.map(|row| (initial_progress(&row), row.opened)))
        })
    }

    /// Reads all returns of the job `jid`, sorted by minion ordinal. They are read in pages, and
    /// log entries may be applied in between.
    ///
    /// Fails if the tables cannot be read.
    pub fn returns(&self, jid: &JobId) -> Result<Vec<ReturnRecord>, StoreError> {
        let mut all: Vec<ReturnRecord> = Vec::new();
        loop {
            let page =
                self.returns_after(jid, all.last().map(|record| record.ordinal), RETURNS_PER_PAGE)?;
            let is_last_page = page.len() < RETURNS_PER_PAGE;
            all.extend(page);
            if is_last_page {
                return Ok(all);
            }
        }
    }

    /// Reads up to `limit` returns of the job `jid`, from minions whose ordinal is above `after`.
    ///
    /// Fails if the tables cannot be read.
    pub fn returns_after(
        &self,
        jid: &JobId,
        after: Option<Ordinal>,
        limit: usize,
    ) -> Result<Vec<ReturnRecord>, StoreError> {
        let records: Vec<_> = self.read_checked(|live| {
            let rows = returns::page(&live.kv, *jid, after, limit)?;
            rows.iter()
                .map(|(ordinal, row)| return_record(&live.kv, &live.index, *jid, *ordinal, row))
                .collect()
        })?;
        Ok(records.into_iter().map(Unexpanded::<ReturnRecord>::expand).collect())
    }

    /// Reads one minion's return for the job `jid`, if there is one.
    ///
    /// Fails if the tables cannot be read.
    pub fn return_of(
        &self,
        jid: &JobId,
        ordinal: Ordinal,
    ) -> Result<Option<ReturnRecord>, StoreError> {
        Ok(self.unexpanded_return_of(jid, ordinal)?.map(Unexpanded::<ReturnRecord>::expand))
    }

    /// Reads a return like [`Self::return_of`], but leaves a packed state run as a table.
    pub fn unexpanded_return_of(
        &self,
        jid: &JobId,
        ordinal: Ordinal,
    ) -> Result<Option<Unexpanded<ReturnRecord>>, StoreError> {
        self.read_checked(|live| {
            let row = returns::get(&live.kv, *jid, ordinal)?;
            row.map(|row| return_record(&live.kv, &live.index, *jid, ordinal, &row)).transpose()
        })
    }

    /// Counts the stored parts of returns from this minion that contradict its recorded return for
    /// the job `jid`.
    ///
    /// Fails if the tables cannot be read.
    pub fn conflicts_of(&self, jid: &JobId, ordinal: Ordinal) -> Result<usize, StoreError> {
        self.read_checked(|live| returns::count_conflicts(&live.kv, *jid, ordinal, usize::MAX))
    }

    /// Reads up to `limit` parts of returns that arrived for `jid` while no such job was stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn orphans(&self, jid: &JobId, limit: usize) -> Result<Vec<OrphanPart>, StoreError> {
        self.read_checked(|live| {
            let stored_parts = returns::pieces(&live.kv, Table::Orphans, *jid, limit)?;
            let to_orphan = |(ordinal, part, row): (Ordinal, u16, returns::ReturnRow)| {
                let minion = live.index.names.get(&ordinal)?.clone();
                let returns::ReturnRow { digest, parts, body, via, recorded, .. } = row;
                Some(OrphanPart {
                    minion,
                    ordinal,
                    part: (part, parts),
                    digest,
                    body,
                    via,
                    recorded,
                })
            };
            Ok(stored_parts.into_iter().filter_map(to_orphan).collect())
        })
    }

    /// Returns up to `limit` jobs with a jid below `before`, newest first. With `only_open`,
    /// finished jobs are skipped.
    ///
    /// Fails if the tables cannot be read.
    pub fn jobs(
        &self,
        before: Option<JobId>,
        limit: usize,
        only_open: bool,
    ) -> Result<Vec<JobSummary>, StoreError> {
        self.read_checked(|live| {
            let rows = if only_open {
                let newest_first = live.index.open.keys().rev().copied();
                let jids = newest_first.filter(|jid| before.is_none_or(|before| *jid < before));
                let mut rows = Vec::new();
                for jid in jids.take(limit) {
                    if let Some(row) = job::get(&live.kv, jid)? {
                        rows.push((jid, row));
                    }
                }
                rows
            } else {
                job::newest(&live.kv, before, limit)?
            };
            rows.into_iter().map(|(jid, row)| summary(&live.kv, &live.index, jid, row)).collect()
        })
    }

    /// Returns up to `limit` jobs with a jid below `before`, newest first. Skips the jobs that are
    /// known, without reading them, to fail `search` or to have a kind that `wants_kind` rejects.
    ///
    /// The result may still contain such jobs, so the caller has to check each one. No entry is
    /// applied while `wants_kind` runs.
    ///
    /// Fails if the tables cannot be read.
    pub fn search_jobs(
        &self,
        before: Option<JobId>,
        limit: usize,
        search: &JobSearch<'_>,
        mut wants_kind: impl FnMut(&JobKind) -> bool,
    ) -> Result<Vec<JobSummary>, StoreError> {
        self.read_checked(|live| {
            let catalog = live.job_catalog.read();
            let mut rows = Vec::new();
            for jid in catalog.search(before, limit, search, &mut wants_kind) {
                let missing = || job::bad_job(jid, "it is missing");
                rows.push((jid, job::get(&live.kv, jid)?.ok_or_else(missing)?));
            }

            // Nothing is known about the jobs that are older than the catalog.
            if catalog.unlisted_upto.is_some() {
                let before = before.into_iter().chain(catalog.oldest()).min();
                rows.extend(job::newest(&live.kv, before, limit - rows.len())?);
            }
            rows.into_iter().map(|(jid, row)| summary(&live.kv, &live.index, jid, row)).collect()
        })
    }

    /// Returns whether [`Tables::fill_job_catalog`] has work to do, as it has after a start and
    /// after a snapshot was installed.
    pub fn can_fill_job_catalog(&self) -> bool {
        self.live().job_catalog.read().can_be_filled()
    }

    /// Reads one more page of old jobs into memory, so that [`Tables::search_jobs`] can skip them.
    ///
    /// Fails if the tables cannot be read.
    pub fn fill_job_catalog(&self) -> Result<(), StoreError> {
        self.read_checked(|live| live.job_catalog.write().fill(&live.kv, JOBS_PER_PAGE))
    }

    /// Returns, for each of `minions`, the newest job that targets it. Only the newest
    /// `scanned_max` jobs are searched, and a minion that none of them targets is left out.
    ///
    /// Fails if the tables cannot be read.
    pub fn newest_jobs_of(
        &self,
        minions: &RoaringBitmap,
        scanned_max: usize,
    ) -> Result<BTreeMap<Ordinal, JobId>, StoreError> {
        let mut newest_jobs = BTreeMap::new();
        let mut remaining = minions.clone();
        let mut before = None;
        let mut scanned = 0;
        while scanned < scanned_max && !remaining.is_empty() {
            let page_size = JOBS_PER_PAGE.min(scanned_max - scanned);
            let rows = self.read_checked(|live| job::newest(&live.kv, before, page_size))?;
            let Some((last, _)) = rows.last() else { break };
            before = Some(*last);
            scanned += rows.len();

            for (jid, row) in rows {
                newest_jobs.extend(
                    (&remaining & &row.expected).iter().map(|ordinal| (Ordinal(ordinal), jid)),
                );
                remaining -= row.expected;
            }
        }

        Ok(newest_jobs)
    }

    /// Returns whether any open job needs frequent ticks (log entries that advance time). A
    /// deployment, which applies states and may wait a long time for offline minions, does not
    /// unless it was killed.
    pub fn needs_ticks(&self) -> bool {
        self.live().index.open.values().any(|open| open.scope.is_none() || open.is_killed())
    }

    /// Returns the ids of the jobs that still wait for a return, oldest first.
    pub fn open_jobs(&self) -> Vec<JobId> {
        self.live().index.open.keys().copied().collect()
    }

    /// Returns the open jobs for which the minion numbered `ordinal` has not returned yet, oldest
    /// first. Batched jobs that have not been offered to the minion yet are left out.
    ///
    /// This checks every open job, but only in its in-memory bitmaps.
    pub fn open_jobs_for(&self, ordinal: Ordinal) -> Vec<OutstandingJob> {
        let live = self.live();
        let jobs = live.index.open.iter();
        let jobs = jobs.filter(|(_, open)| {
            let may_accept = open.waiting.contains(ordinal.0) && !open.is_killed();
            may_accept || open.accepted.contains(ordinal.0)
        });

        let jobs = jobs.map(|(jid, open)| OutstandingJob {
            jid: *jid,
            accepted: open.accepted.contains(ordinal.0),
            opened: open.opened,
            expires: open.expires,
        });
        jobs.collect()
    }

    /// Returns the jobs that the minion `ordinal` may still be running after an operator has given
    /// up on it, each with the time at which its run started. The jobs may have closed.
    pub fn given_up_runs(&self, ordinal: Ordinal) -> BTreeMap<JobId, LogicalTime> {
        let live = self.live();
        let runs = live.index.given_up.get(&ordinal).into_iter().flatten();
        runs.map(|(jid, run)| (*jid, run.started)).collect()
    }

    /// Returns the given-up state run that must end before the stock minion `ordinal` can be sent
    /// the job `jid`, if there is one. The minion's progress in `jid` is not considered.
    ///
    /// Fails if the tables cannot be read.
    pub fn blocking_given_up_run(
        &self,
        jid: JobId,
        ordinal: Ordinal,
    ) -> Result<Option<JobId>, StoreError> {
        self.read_checked(|live| blocking_run(&live.kv, &live.index, jid, ordinal))
    }

    /// Returns the job that the stock minion `ordinal` must finish before it can be sent the job
    /// `jid`, because one of the two belongs to a plan or a rollout.
    ///
    /// Fails if the tables cannot be read.
    pub fn conflicting_run(
        &self,
        jid: JobId,
        ordinal: Ordinal,
    ) -> Result<Option<JobId>, StoreError> {
        self.read_checked(|live| conflicting_run(&live.kv, &live.index, jid, ordinal))
    }

    /// Returns the minions that may accept the job `jid` but have not yet, so that it can be
    /// offered to them again. Returns `None` if the job is not open.
    pub fn waiting_for(&self, jid: &JobId) -> Option<RoaringBitmap> {
        let live = self.live();
        let open = live.index.open.get(jid)?;
        Some(if open.is_killed() { RoaringBitmap::new() } else { open.waiting.clone() })
    }

    /// Returns the number of minions on which the open job `jid` runs states all at once. Returns 0
    /// if the job is not open, runs no states, or runs in batches.
    pub fn state_run_width(&self, jid: &JobId) -> u64 {
        let live = self.live();
        let open = live.index.open.get(jid);
        open.filter(|open| open.state_call.is_some() && !open.limits_concurrency())
            .map_or(0, |open| open.expected.len())
    }

    /// Counts the `jids` that are not open, because they are unknown, purged or finished.
    pub fn count_closed<'a>(&self, jids: impl Iterator<Item = &'a JobId>) -> usize {
        let live = self.live();
        jids.filter(|jid| !live.index.open.contains_key(jid)).count()
    }

    /// Returns the largest jid that was ever opened, even if that job has been purged.
    pub fn newest_job(&self) -> Option<JobId> {
        self.live().index.newest_job
    }
}

/// Builds the public record of a return from its stored `row`, adding the minion's id. A return
/// that is unusable or cannot be decoded becomes a failure that says so.
pub(super) fn return_record(
    kv: &Arc<dyn Kv>,
    index: &Index,
    jid: JobId,
    ordinal: Ordinal,
    row: &returns::ReturnRow,
) -> Result<Unexpanded<ReturnRecord>, StoreError> {
    let unnamed = || returns::bad_return(jid, ordinal, "the id of its minion is unknown");

    let minion = index.names.get(&ordinal).ok_or_else(unnamed)?;
    let decoded = match row.defect {
        Some(defect) => Err(defect),
        None if row.body.is_empty() => {
            decode_opaque_body(&returns::join(kv, jid, ordinal)?, row.parts)
        }
        None => decode_opaque_body(&row.body, row.parts),
    };
    let failure = |defect: ReturnDefect| Unexpanded { head: defect.outcome(), states: None };
    let Unexpanded { head: outcome, states } = decoded.unwrap_or_else(failure);

    let head = ReturnRecord {
        jid,
        minion: minion.clone(),
        ordinal,
        outcome,
        via: row.via,
        recorded: row.recorded,
    };
    Ok(Unexpanded { head, states })
}

/// Returns the progress of a targeted minion that has no progress row yet.
fn initial_progress(row: &job::JobRow) -> Progress {
    if row.queues_minions() { Progress::Held } else { Progress::Waiting }
}

/// Builds the list entry for the job `jid`. Fails with `Corrupt` if the job is neither open nor
/// finished.
fn summary(
    kv: &Arc<dyn Kv>,
    index: &Index,
    jid: JobId,
    row: job::JobRow,
) -> Result<JobSummary, StoreError> {
    let (returned, failed, done) = match index.open.get(&jid) {
        Some(open) => (open.returned, open.failed.clone(), None),
        None => match job::get_end(kv, jid)? {
            Some(end) => (end.returned, end.failed, Some(end.done)),
            None => return Err(job::bad_job(jid, "the job is neither open nor finished")),
        },
    };

    let job = job::decode_job(jid, &row.job)?;
    let targeted = cast::saturating::<u32>(row.expected.len() + job.missed_planned_count() as u64);
    let batch = batch::batch_progress(kv, index, jid, &row)?;
    Ok(JobSummary { jid, job, opened: row.opened, targeted, returned, failed, done, batch })
}
