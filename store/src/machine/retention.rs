//! Deletes finished jobs, with everything recorded for them, when their retention period is over.
//!
//! ```text
//!   jids rise with time:   … [ done  done  done  done ] open [ done  done ] │ not due yet …
//!                              └─ one range deletion ──┘       └─ another ─┘
//! ```
//!
//! All rows of a job have keys that start with its jid. A *run* of adjacent expired jobs can
//! therefore be removed with one range deletion per table, even if it has thousands of jobs with a
//! million returns.
//!
//! To keep range deletions rare, jobs expire in time *buckets* of a twenty-fourth of the retention
//! period. A job is due once the retention period has passed since the end of the bucket in which
//! it finished. [`crate::tables::Tables::reclaim`] later frees the disk space of deleted ranges.
//!
//! # Invariants
//!
//! - No job is deleted early, and a run never includes a job that must be retained.
//! - One tick deletes a bounded number of jobs. The rest are still due at the next tick.

use super::Transaction;
use super::tick::time_before;
use crate::error::StoreError;
use crate::kv::{Direction, Table};
use crate::table::job;
use crate::table::overlay::Read;
use crate::table::timeline::{self, TimerKind};
use saltern_wire::cast;
use saltern_wire::{JobId, LogicalTime};
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

/// The maximum number of expired jobs that one periodic `Tick` command deletes. Two rows are read
/// for each job, which takes about ten milliseconds in total.
const JOBS_PER_TICK_MAX: usize = 2048;

/// The maximum number of finished jobs that one periodic `Tick` command scans to find ranges of
/// expired jobs. Expired jobs beyond the scanned ones are deleted individually.
const SCANNED_PER_TICK_MAX: usize = 4 * JOBS_PER_TICK_MAX;

/// The number of time buckets into which the retention period is divided. All jobs that finished in
/// one bucket expire together.
const BUCKETS: u64 = 24;

/// The minimum length of a retention bucket, a time span whose finished jobs all expire together.
/// This limits how often ranges of jobs are deleted.
const BUCKET_MIN: Duration = Duration::from_secs(1);

/// The maximum length of a retention bucket, a time span whose finished jobs all expire together.
/// This is also the longest time by which that delays a job's deletion.
const BUCKET_MAX: Duration = Duration::from_secs(3600);

/// Returns the length, in microseconds, of the time spans whose finished jobs all expire together,
/// for the retention period `retention`.
pub(super) fn bucket_micros(retention: Duration) -> u64 {
    let length = Duration::from_secs(retention.as_secs() / BUCKETS).clamp(BUCKET_MIN, BUCKET_MAX);
    cast::micros(length)
}

/// Returns the time at which a job that finished at `done` is due for deletion. This is `done`
/// rounded up to the end of its time bucket, so that jobs expire in groups, plus the retention
/// period `retention`.
pub(super) fn deletion_time(done: LogicalTime, retention: Duration) -> LogicalTime {
    let bucket = bucket_micros(retention);
    LogicalTime::from_unix_micros((done.unix_micros() / bucket + 1).saturating_mul(bucket))
        .plus(retention)
}

/// Deletes up to [`JOBS_PER_TICK_MAX`] finished jobs that have outlived the retention period
/// `retention`, with all their rows.
///
/// Fails if the expiry timers or the jobs cannot be read.
pub(super) fn delete_expired_jobs(
    tx: &mut Transaction<'_>,
    retention: Duration,
) -> Result<(), StoreError> {
    // Only jobs that finished before the cutoff are due. The cutoff is rounded down to a multiple
    // of `bucket` microseconds, so that jobs are deleted in groups.
    let bucket = bucket_micros(retention);
    let Some(cutoff_micros) =
        time_before(tx.time, retention).map(|end| end.unix_micros() / bucket * bucket)
    else {
        return Ok(());
    };
    let Some(latest_due) = cutoff_micros.checked_sub(1).map(LogicalTime::from_unix_micros) else {
        return Ok(());
    };
    let latest_due = tx.index.clock.latest_stamp(latest_due);

    // Delete the due jobs' timers, and note in the transaction's cache that the jobs are gone.
    let due = timeline::upto(
        &tx.overlay,
        &tx.overlay.horizons,
        TimerKind::Retention,
        latest_due,
        JOBS_PER_TICK_MAX,
    )?;
    let Some((time, subject)) = due.last() else { return Ok(()) };
    timeline::delete_upto(&mut tx.overlay, TimerKind::Retention, *time, subject);
    let jids =
        due.iter().map(|(_, subject)| job::parse_jid(subject)).collect::<Result<Vec<_>, _>>()?;
    let jids = super::automation::workflow::retain_jobs(tx, jids)?;
    let jids = super::given_up::retain_jobs(tx, jids);
    for jid in &jids {
        tx.closed_jobs.insert(*jid, None);
    }

    // Delete each range of jobs, and extend the span whose disk space is to be reclaimed later.
    for (first, last) in deletable_ranges(tx, jids)? {
        job::purge_range(&mut tx.overlay, first, last);
        job::widen(&mut tx.freed, (first, last));
    }

    Ok(())
}

/// Groups the expired jobs in `due` into ranges of jids that can each be removed with one range
/// deletion, because no retained job lies between them. Returns the first and the last jid of each
/// range.
fn deletable_ranges(
    tx: &Transaction<'_>,
    mut due: Vec<JobId>,
) -> Result<Vec<(JobId, JobId)>, StoreError> {
    due.sort_unstable();
    due.dedup();
    let (Some(first), Some(last)) = (due.first(), due.last()) else { return Ok(Vec::new()) };

    // Find the finished jobs that lie between the due jobs but must still be retained. The scan is
    // bounded, so nothing is known about the jobs after `scanned_upto`.
    let mut retained = Vec::new();
    let mut scanned = 0;

    let mut failure = None;
    let mut remaining_due = due.iter().peekable();
    let mut scanned_upto = *last;
    tx.overlay.visit(
        Table::JobEnds,
        &job::span(*first, *last),
        Direction::Forward,
        &mut |key, _| {
            let jid = match job::jid_of(Table::JobEnds, key) {
                Ok(jid) => jid,
                Err(error) => {
                    failure = Some(error);
                    return ControlFlow::Break(());
                }
            };

            scanned += 1;
            if scanned > SCANNED_PER_TICK_MAX {
                scanned_upto = jid;
                return ControlFlow::Break(());
            }

            // Both lists are sorted, so skip the due jobs before this one and compare the next.
            while remaining_due.next_if(|due| **due < jid).is_some() {}
            if remaining_due.peek() != Some(&&jid) {
                retained.push(jid);
            }

            ControlFlow::Continue(())
        },
    )?;

    if let Some(error) = failure {
        return Err(error);
    }

    // The index lacks an open job that has a bad row, so the stored list of open jobs decides then.
    if !tx.index.left_out.is_empty() {
        let span = job::span(*first, *last);
        for (key, _) in tx.overlay.scan(Table::OpenJobs, &span, Direction::Forward, usize::MAX)? {
            retained.push(job::jid_of(Table::OpenJobs, &key)?);
        }
        retained.sort_unstable();
    }

    // Checks whether a retained job, either finished or open, lies strictly between two jids.
    let has_retained_between = |low: JobId, high: JobId| {
        let next = retained.partition_point(|jid| *jid <= low);
        let has_finished = retained.get(next).is_some_and(|jid| *jid < high);
        has_finished
            || tx.index.open.range((Bound::Excluded(low), Bound::Excluded(high))).next().is_some()
    };

    // Extend the current range wherever that is known to be safe. Otherwise start a new range.
    let mut ranges: Vec<(JobId, JobId)> = Vec::new();
    for jid in due {
        match ranges.last_mut() {
            Some((_, end)) if jid <= scanned_upto && !has_retained_between(*end, jid) => *end = jid,
            Some(_) | None => ranges.push((jid, jid)),
        }
    }

    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_kept_for_its_time_and_at_most_one_bucket_longer() {
        let second = 1_000_000;
        for (retention, bucket_seconds) in
            [(0, 1), (23, 1), (240, 10), (86_400, 3600), (30 * 86_400, 3600)]
        {
            let retention = Duration::from_secs(retention);
            assert_eq!(bucket_micros(retention), bucket_seconds * second, "{retention:?}");

            for done in [0, 1, 17 * second + 5, 86_400 * second - 1, 86_400 * second] {
                let done = LogicalTime::from_unix_micros(done);
                let delay = deletion_time(done, retention).since(done.plus(retention));
                assert!(
                    delay > Duration::ZERO && delay <= Duration::from_secs(bucket_seconds),
                    "{retention:?} {done} {delay:?}"
                );
            }
        }
    }
}
