//! A compact list of the stored jobs in memory, which lets a search skip jobs without reading them.
//!
//! Each run of a minion's own schedule is a job, so a fleet stores millions. To find the few that
//! failed, or that targeted one host, a search goes through this list and reads only those.
//!
//! The catalog is derived from the rows that this replica writes, so it is neither stored nor
//! replicated. After a start it is empty, and is filled in the background, newest jobs first.
//!
//! **Invariant.** The catalog lists exactly the stored jobs above [`JobCatalog::unlisted_upto`]. A
//! search reads all older jobs, so an incomplete catalog makes it slower but never wrong.

use crate::error::StoreError;
use crate::kv::{Batch, Op, Table};
use crate::table::job::{self, JobEndRow, JobRow};
use crate::table::{self, overlay::Read};
use roaring::RoaringBitmap;
use saltern_model::job::JobOutcome;
use saltern_wire::job::Job;
use saltern_wire::{JobId, LogicalTime};
use std::collections::{BTreeMap, VecDeque};

/// The size above which the oldest entries are dropped. It holds two million one-host jobs.
const BYTES_MAX: usize = 92 * 1024 * 1024;

/// The maximum number of kinds. Jobs of further kinds pass every filter on kinds.
const KINDS_MAX: u16 = 16_384;

/// The maximum number of kinds that one user, or the schedules of one minion, can add. A job may
/// name any function, so one of them could otherwise use up all kinds.
const KINDS_PER_AUTHOR_MAX: u16 = 256;

/// The approximate memory that a bitmap needs in addition to its serialized size.
const BITMAP_OVERHEAD_BYTES: usize = 160;

/// The properties that many jobs have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKind {
    /// The function that the jobs run.
    pub function: String,
    /// The name of the user or token that submitted the jobs.
    pub user: String,
}

/// The party that has chosen a job's function.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Author {
    User(String),
    /// The minion with this ordinal, which has reported a run of its own schedule.
    Minion(u32),
}

/// The conditions by which a search may skip jobs. The default skips none.
#[derive(Debug, Clone, Copy, Default)]
pub struct JobSearch<'a> {
    /// The ordinals (numeric ids) of the minions of which a job must target at least one.
    pub minions: Option<&'a RoaringBitmap>,
    /// The outcome that a job must have, on all of its minions or on some of them.
    pub outcome: Option<JobOutcome>,
    /// Whether a job must be a run of a minion's own schedule, or must not be one.
    pub is_scheduled: Option<bool>,
    /// The earliest time at which a job may have been opened.
    pub since: Option<LogicalTime>,
    /// The latest time at which a job may have been opened.
    pub until: Option<LogicalTime>,
}

/// The list of the newest stored jobs.
#[derive(Debug)]
pub(crate) struct JobCatalog {
    /// The jobs, sorted by jid. Jobs are added and deleted near the ends, where that is cheap.
    entries: VecDeque<Entry>,
    /// The highest jid that an unlisted job may have, or `None` if all jobs are listed.
    pub(crate) unlisted_upto: Option<JobId>,
    kinds: Vec<JobKind>,
    /// The position of each kind in `kinds`.
    kind_numbers: BTreeMap<JobKind, u16>,
    /// The number of kinds that each author has added.
    kinds_by_author: BTreeMap<Author, u16>,
    /// The approximate memory of `entries`.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    jid: JobId,
    opened: LogicalTime,
    targets: Targets,
    /// The position of the job's kind in the catalog, or `None` if there are too many kinds.
    kind: Option<u16>,
    is_scheduled: bool,
    /// Whether the job applies a plan, and could not be sent to some of the plan's minions.
    misses_planned: bool,
    /// The counts of a finished job, or `None` while it is open.
    end: Option<End>,
}

/// The ordinals of a job's minions. Most jobs have only one, which needs no allocation.
#[derive(Debug)]
enum Targets {
    One(u32),
    Many(Box<RoaringBitmap>),
}

/// The facts from which the outcome of a finished job follows.
#[derive(Debug, Clone, Copy)]
struct End {
    has_success: bool,
    has_failure: bool,
    lacks_return: bool,
}

impl JobCatalog {
    /// Creates an empty catalog for tables in which no jid is above `newest_job`.
    pub(crate) fn new(newest_job: Option<JobId>) -> Self {
        Self {
            entries: VecDeque::new(),
            unlisted_upto: newest_job,
            kinds: Vec::new(),
            kind_numbers: BTreeMap::new(),
            kinds_by_author: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Returns up to `limit` listed jobs below `before` that may match, newest first. Calls
    /// `wants_kind` at most once for each kind.
    pub(crate) fn search(
        &self,
        before: Option<JobId>,
        limit: usize,
        search: &JobSearch<'_>,
        wants_kind: &mut dyn FnMut(&JobKind) -> bool,
    ) -> Vec<JobId> {
        let end = before.map_or(self.entries.len(), |before| self.position(before));
        let only_minion = search.minions.filter(|set| set.len() == 1).and_then(RoaringBitmap::min);
        let mut verdicts = vec![None; self.kinds.len()];

        let mut found = Vec::new();
        for entry in self.entries.range(..end).rev() {
            if found.len() == limit {
                break;
            }

            let is_targeted = || match (&entry.targets, search.minions, only_minion) {
                (_, None, _) => true,
                (Targets::One(target), Some(_), Some(minion)) => *target == minion,
                (Targets::One(target), Some(minions), None) => minions.contains(*target),
                (Targets::Many(targets), Some(minions), _) => !targets.is_disjoint(minions),
            };
            let is_wanted =
                |kind: usize| *verdicts[kind].get_or_insert_with(|| wants_kind(&self.kinds[kind]));
            if search.since.is_none_or(|since| entry.opened >= since)
                && search.until.is_none_or(|until| entry.opened <= until)
                && search.outcome.is_none_or(|outcome| entry.may_have(outcome))
                && search.is_scheduled.is_none_or(|wanted| wanted == entry.is_scheduled)
                && is_targeted()
                && entry.kind.map(usize::from).is_none_or(is_wanted)
            {
                found.push(entry.jid);
            }
        }
        found
    }

    /// Returns the changes in `batch` that concern the catalog.
    pub(crate) fn changes_in(batch: &Batch) -> Vec<Op> {
        let is_about_jobs = |op: &&Op| matches!(op.table(), Table::Jobs | Table::JobEnds);
        batch.ops.iter().filter(is_about_jobs).cloned().collect()
    }

    /// Follows the `changes` that a batch has made to the rows of jobs.
    ///
    /// Fails if such a row cannot be decoded.
    pub(crate) fn apply(&mut self, changes: &[Op]) -> Result<(), StoreError> {
        // A batch is sorted by table, so a job's row comes before the row of its end.
        for op in changes {
            match op {
                Op::Put(Table::Jobs, key, row) => {
                    let jid = job::jid_of(Table::Jobs, key)?;
                    if Some(jid) > self.unlisted_upto {
                        self.insert(jid, &table::decode(Table::Jobs, key, row)?)?;
                    }
                }
                Op::Put(Table::JobEnds, key, row) => {
                    let jid = job::jid_of(Table::JobEnds, key)?;
                    self.finish(jid, &table::decode(Table::JobEnds, key, row)?);
                }
                Op::DeleteRange(Table::Jobs, start, end) => {
                    let [start, end] = [start, end].map(|bound| {
                        self.entries.partition_point(|entry| *job::key(entry.jid) < **bound)
                    });
                    let deleted = self.entries.drain(start..end);
                    self.bytes -= deleted.map(|entry| entry.bytes()).sum::<usize>();
                }
                Op::Put(..) | Op::Delete(..) | Op::DeleteRange(..) => {}
            }
        }

        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.unlisted_upto = Some(oldest.jid);
        }
        Ok(())
    }

    /// Returns the lowest listed jid, or `None` if no job is listed.
    pub(crate) fn oldest(&self) -> Option<JobId> {
        self.entries.front().map(|entry| entry.jid)
    }

    /// Returns whether jobs may be unlisted although there is room for them.
    pub(crate) fn can_be_filled(&self) -> bool {
        self.unlisted_upto.is_some() && self.bytes < BYTES_MAX
    }

    /// Lists the newest `count` of the unlisted jobs.
    ///
    /// Fails if their rows cannot be read or decoded.
    pub(crate) fn fill(&mut self, read: &impl Read, count: usize) -> Result<(), StoreError> {
        let rows = job::newest(read, self.oldest(), count + 1)?;
        self.unlisted_upto = rows.first().map(|(jid, _)| *jid);

        // The invariant holds after each job, in case that the next one cannot be read.
        for (position, (jid, row)) in rows.iter().take(count).enumerate() {
            let end = job::get_end(read, *jid)?;
            self.insert(*jid, row)?;
            if let Some(end) = end {
                self.finish(*jid, &end);
            }
            self.unlisted_upto = rows.get(position + 1).map(|(jid, _)| *jid);
        }
        Ok(())
    }

    /// Returns the number of listed jobs below `jid`.
    fn position(&self, jid: JobId) -> usize {
        self.entries.partition_point(|entry| entry.jid < jid)
    }

    /// Adds a job to the catalog as open. Does nothing if the job is already listed, because no
    /// later change of its row affects its entry.
    fn insert(&mut self, jid: JobId, row: &JobRow) -> Result<(), StoreError> {
        let position = self.position(jid);
        if self.entries.get(position).is_some_and(|entry| entry.jid == jid) {
            return Ok(());
        }

        let job = job::decode_job(jid, &row.job)?;
        let misses_planned = job.missed_planned_count() > 0;
        let Job { function, user, scheduled, targets, .. } = job;
        let is_scheduled = scheduled.is_some();
        let reporter = targets.min().filter(|_| is_scheduled);
        let kind = self.kind_number(JobKind { function, user }, reporter);
        let targets = match targets.min() {
            Some(target) if targets.len() == 1 => Targets::One(target),
            Some(_) | None => Targets::Many(Box::new(targets)),
        };

        let entry = Entry {
            jid,
            opened: row.opened,
            targets,
            kind,
            is_scheduled,
            misses_planned,
            end: None,
        };
        self.bytes += entry.bytes();
        self.entries.insert(position, entry);
        Ok(())
    }

    /// Records the counts of a finished job, if the job is listed.
    fn finish(&mut self, jid: JobId, end: &JobEndRow) {
        let position = self.position(jid);
        let Some(entry) = self.entries.get_mut(position).filter(|entry| entry.jid == jid) else {
            return;
        };

        let returned = u64::from(end.returned);
        let targeted = match &entry.targets {
            Targets::One(_) => 1,
            Targets::Many(targets) => targets.len(),
        };
        entry.end = Some(End {
            has_success: returned > end.failed.len(),
            has_failure: !end.failed.is_empty(),
            lacks_return: returned < targeted || entry.misses_planned,
        });
    }

    /// Returns the position of `kind`, or `None` if it is new and there is no room for it.
    /// `reporter` is the ordinal of the minion, if the job is a run of that minion's own schedule.
    fn kind_number(&mut self, kind: JobKind, reporter: Option<u32>) -> Option<u16> {
        if let Some(number) = self.kind_numbers.get(&kind) {
            return Some(*number);
        }

        let number = u16::try_from(self.kinds.len()).ok().filter(|number| *number < KINDS_MAX)?;
        let author = reporter.map_or_else(|| Author::User(kind.user.clone()), Author::Minion);
        let added = self.kinds_by_author.entry(author).or_default();
        if *added == KINDS_PER_AUTHOR_MAX {
            return None;
        }

        *added += 1;
        self.kinds.push(kind.clone());
        self.kind_numbers.insert(kind, number);
        Some(number)
    }
}

impl Entry {
    /// Returns whether the job may have `outcome` on some of its minions.
    fn may_have(&self, outcome: JobOutcome) -> bool {
        match outcome {
            JobOutcome::Running => self.end.is_none(),
            JobOutcome::Failed => self.end.is_none_or(|end| end.has_failure),
            JobOutcome::Succeeded => self.end.is_some_and(|end| end.has_success),
            JobOutcome::Incomplete => self.end.is_some_and(|end| end.lacks_return),
        }
    }

    /// Returns the approximate memory of the entry.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.targets {
                Targets::One(_) => 0,
                Targets::Many(targets) => BITMAP_OVERHEAD_BYTES + targets.serialized_size(),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_minion_or_user_cannot_use_up_the_kinds() {
        let mut catalog = JobCatalog::new(None);
        let mut add = |function: &str, user: &str, reporter| {
            catalog.kind_number(JobKind { function: function.into(), user: user.into() }, reporter)
        };

        for number in 0..KINDS_MAX {
            add(&format!("made.up{number}"), "schedule", Some(1));
            add(&format!("made.up{number}"), "mallory", None);
        }

        assert!(add("test.ping", "schedule", Some(2)).is_some());
        assert!(add("test.ping", "schedule", Some(1)).is_some());
        assert!(add("test.ping", "root", None).is_some());
    }
}
