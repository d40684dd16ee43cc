//! The rows of jobs: each job as it was submitted, the status of open jobs, the end of finished
//! jobs, and the progress of each minion.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::JobFailure;
use saltern_model::batch::{BatchPolicy, EndReason, JobStatus};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Signed;
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, Progress};
use saltern_wire::{JobId, LogicalTime, Ordinal};
use serde::{Deserialize, Serialize};

/// The tables that hold rows of a finished job. Their row keys begin with the jid.
pub(crate) const TABLES_BY_JID: [Table; 6] =
    [Table::Jobs, Table::JobEnds, Table::Progress, Table::Returns, Table::Parts, Table::Conflicts];

/// A job as it was opened. Only `postponed_until`, `first_failure` and `retried` change later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobRow {
    pub(crate) job: Signed<Job>,
    /// The logical time at which the job was opened.
    pub(crate) opened: LogicalTime,
    /// The log index of the command that opened the job.
    pub(crate) revision: u64,
    /// The ordinals (numeric ids) of the minions that are expected to return.
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) expected: RoaringBitmap,
    /// The job's batch policy, or `None` if the job goes to all its minions at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) batch_policy: Option<BatchPolicy>,
    /// The maintenance window outside of which a batch job offers no slot, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) window: Option<AutomationId>,
    /// The API token that submitted the job, if any. Revoking that token kills the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<TokenId>,
    /// An identifier of what the job deploys, if the job is a deployment (one that applies states
    /// and waits for offline minions). A newer deployment of the same scope supersedes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<String>,
    /// The expiry that replaces the signed one, if the job was opened during a jump of the masters'
    /// clocks that has been confirmed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) postponed_until: Option<LogicalTime>,
    /// The first minion on which the job did not succeed, if a rule or a schedule has opened it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) first_failure: Option<JobFailure>,
    /// The ordinals of the minions on which this job has failed, and for which `saltern automation
    /// retry` has since opened a new job.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty")]
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) retried: RoaringBitmap,
}

impl JobRow {
    /// Returns whether the job is held back from its minions at first. That is so for a batched
    /// job, and for a deployment, which waits for each minion's earlier deployments.
    pub(crate) fn queues_minions(&self) -> bool {
        self.batch_policy.is_some() || self.scope.is_some()
    }
}

impl Encoded for JobRow {
    const KIND: u8 = 63;
}

/// The status of an open job that was paused or ended early.
///
/// This is the value of the job's row in the table of open jobs. That value is empty while the job
/// has the default status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobStatusRow {
    pub(crate) status: JobStatus,
}

impl Encoded for JobStatusRow {
    const KIND: u8 = 67;
}

/// The summary of a finished job, which no longer waits for any minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobEndRow {
    /// The logical time at which the job finished.
    pub(crate) done: LogicalTime,
    /// The number of minions that have returned, including late returns.
    pub(crate) returned: u32,
    /// The reason why the job was ended early (a kill or `failhard`), or `None` if it ran its
    /// course.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end_reason: Option<EndReason>,
    /// The ordinals (numeric ids) of the minions whose return is a failure, including late returns.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty")]
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) failed: RoaringBitmap,
}

impl Encoded for JobEndRow {
    const KIND: u8 = 64;
}

/// A minion's state in a job, and the time at which the minion entered that state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProgressRow {
    pub(crate) progress: Progress,
    pub(crate) since: LogicalTime,
}

/// Decodes a stored job without verifying its signature. Fails with `BadRow` if it is malformed.
pub(crate) fn decode_job(jid: JobId, job: &Signed<Job>) -> Result<Job, StoreError> {
    job.decode_unverified().map_err(|error| bad_job(jid, error))
}

/// Returns the error for the row of the job `jid`, which has the defect `cause`.
pub(crate) fn bad_job(jid: JobId, cause: impl ToString) -> StoreError {
    super::bad_row(Table::Jobs, &key(jid), cause)
}

/// Returns the row key of the job `jid`.
pub(crate) fn key(jid: JobId) -> Key {
    super::key(&[&jid.to_bytes()])
}

/// Returns the jid with which a row key of `table` begins.
///
/// Fails with [`StoreError::BadRow`] if the key is malformed.
pub(crate) fn jid_of(table: Table, key: &[u8]) -> Result<JobId, StoreError> {
    let (digits, _) =
        super::subject(key).split_first_chunk::<16>().ok_or_else(|| super::bad_key(table))?;
    JobId::from_bytes(*digits).map_err(|_| super::bad_key(table))
}

/// Returns the minion ordinal that follows the jid in a row key of `table`.
///
/// Fails with [`StoreError::BadRow`] if the key is too short.
pub(crate) fn ordinal_of(table: Table, key: &[u8]) -> Result<Ordinal, StoreError> {
    let number = super::subject(key).get(16..20).and_then(|bytes| bytes.try_into().ok());
    number.map(|bytes| Ordinal(u32::from_be_bytes(bytes))).ok_or_else(|| super::bad_key(table))
}

/// Returns the job `jid`, or `None` if it is not stored.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, jid: JobId) -> Result<Option<JobRow>, StoreError> {
    super::get(read, Table::Jobs, &key(jid))
}

/// Stores a new job and lists it as open.
pub(crate) fn put(overlay: &mut Overlay, jid: JobId, row: &JobRow) {
    overlay.put(Table::Jobs, key(jid), saltern_wire::encode(row));
    overlay.put(Table::OpenJobs, key(jid), []);
}

/// Replaces the row of a stored job, which stays open or closed and keeps its status.
pub(crate) fn replace(overlay: &mut Overlay, jid: JobId, row: &JobRow) {
    overlay.put(Table::Jobs, key(jid), saltern_wire::encode(row));
}

/// Stores the status of an open job, which shows whether it is paused or was ended early.
pub(crate) fn put_status(overlay: &mut Overlay, jid: JobId, status: JobStatus) {
    let row = if status == JobStatus::default() {
        Vec::new()
    } else {
        saltern_wire::encode(&JobStatusRow { status })
    };
    overlay.put(Table::OpenJobs, key(jid), row);
}

/// Decodes a job's status from its row in the table of open jobs. An empty row means the default
/// status.
///
/// Fails if the row cannot be decoded.
pub(crate) fn parse_status(row_key: &[u8], row: &[u8]) -> Result<JobStatus, StoreError> {
    if row.is_empty() {
        Ok(JobStatus::default())
    } else {
        Ok(super::decode::<JobStatusRow>(Table::OpenJobs, row_key, row)?.status)
    }
}

/// Returns up to `limit` jobs, newest first. With `before`, only jobs with a lower jid are
/// returned.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn newest(
    read: &impl Read,
    before: Option<JobId>,
    limit: usize,
) -> Result<Vec<(JobId, JobRow)>, StoreError> {
    let span = match before {
        Some(before) => KeyRange::between(super::key(&[]), key(before)),
        None => KeyRange::prefix(super::key(&[])),
    };
    let rows = read.scan(Table::Jobs, &span, Direction::Backward, limit)?;
    rows.iter()
        .map(|(key, row)| Ok((jid_of(Table::Jobs, key)?, super::decode(Table::Jobs, key, row)?)))
        .collect()
}

/// Returns the jid and status of every open job, ordered by jid.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn open_jobs(read: &impl Read) -> Result<Vec<(JobId, JobStatus)>, StoreError> {
    let rows = read.scan(Table::OpenJobs, &KeyRange::all(), Direction::Forward, usize::MAX)?;
    rows.iter()
        .map(|(key, row)| Ok((jid_of(Table::OpenJobs, key)?, parse_status(key, row)?)))
        .collect()
}

/// Returns the summary of a finished job, or `None` if the job is still open or not stored.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get_end(read: &impl Read, jid: JobId) -> Result<Option<JobEndRow>, StoreError> {
    super::get(read, Table::JobEnds, &key(jid))
}

/// Stores the summary of a finished job, and removes the job from the open jobs.
pub(crate) fn put_end(overlay: &mut Overlay, jid: JobId, row: &JobEndRow) {
    overlay.delete(Table::OpenJobs, key(jid));
    overlay.put(Table::JobEnds, key(jid), saltern_wire::encode(row));
}

/// Returns the range of row keys that covers the jobs `first` to `last` inclusive, in any table
/// whose row keys begin with a jid.
pub(crate) fn span(first: JobId, last: JobId) -> KeyRange {
    KeyRange { start: key(first).into(), end: KeyRange::prefix(key(last)).end }
}

/// Deletes the jobs `first` to `last` inclusive, with everything recorded for them. All jobs in
/// that range must be finished.
pub(crate) fn purge_range(overlay: &mut Overlay, first: JobId, last: JobId) {
    for table in TABLES_BY_JID {
        overlay.delete_range(table, span(first, last));
    }
}

/// Encodes a jid and a minion's number as the identifier of a timer for that minion's slot in a
/// batched job.
pub(crate) fn slot_subject(jid: JobId, ordinal: Ordinal) -> Vec<u8> {
    [jid.to_bytes().as_slice(), &ordinal.0.to_be_bytes()].concat()
}

/// Parses `subject`, the identifier stored with a timer, as a jid.
///
/// Fails with [`StoreError::BadRow`] if the subject is malformed.
pub(crate) fn parse_jid(subject: &[u8]) -> Result<JobId, StoreError> {
    let digits = subject.try_into().map_err(|_| super::bad_key(Table::Timeline))?;
    JobId::from_bytes(digits).map_err(|_| super::bad_key(Table::Timeline))
}

/// Parses a timer's identifier, built by [`slot_subject`], into the jid and the minion's number.
///
/// Fails with [`StoreError::BadRow`] if the subject is malformed.
pub(crate) fn parse_slot_subject(subject: &[u8]) -> Result<(JobId, Ordinal), StoreError> {
    let corrupt = || super::bad_key(Table::Timeline);
    let (digits, number) = subject.split_first_chunk::<16>().ok_or_else(corrupt)?;
    Ok((parse_jid(digits)?, Ordinal(u32::from_be_bytes(number.try_into().map_err(|_| corrupt())?))))
}

/// Encodes the identifier of the timer for a given-up run. It includes the time at which the run
/// has `started`, because the minion's progress no longer has that time.
pub(crate) fn given_up_subject(jid: JobId, ordinal: Ordinal, started: LogicalTime) -> Vec<u8> {
    let mut subject = slot_subject(jid, ordinal);
    subject.extend_from_slice(&started.unix_micros().to_be_bytes());
    subject
}

/// Parses a timer's identifier that [`given_up_subject`] has built.
///
/// Fails with [`StoreError::BadRow`] if the subject is malformed.
pub(crate) fn parse_given_up_subject(
    subject: &[u8],
) -> Result<(JobId, Ordinal, LogicalTime), StoreError> {
    let (slot, started) =
        subject.split_last_chunk::<8>().ok_or_else(|| super::bad_key(Table::Timeline))?;
    let (jid, ordinal) = parse_slot_subject(slot)?;
    Ok((jid, ordinal, LogicalTime::from_unix_micros(u64::from_be_bytes(*started))))
}

/// Stores a minion's progress in a job. The value is a format version byte (1), the progress code,
/// and the time in microseconds.
pub(crate) fn put_progress(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal, row: ProgressRow) {
    let mut value = vec![1, encode_progress(row.progress)];
    value.extend_from_slice(&row.since.unix_micros().to_be_bytes());
    overlay.put(Table::Progress, super::key(&[&jid.to_bytes(), &ordinal.0.to_be_bytes()]), value);
}

/// Deletes a minion's progress in a job, which puts the minion back into its initial state.
pub(crate) fn delete_progress(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal) {
    overlay.delete(Table::Progress, super::key(&[&jid.to_bytes(), &ordinal.0.to_be_bytes()]));
}

/// Returns a minion's stored progress in a job. `None` means that the minion is still in its
/// initial state, or that the job does not target it.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn progress(
    read: &impl Read,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<ProgressRow>, StoreError> {
    let row_key = super::key(&[&jid.to_bytes(), &ordinal.0.to_be_bytes()]);
    let row = read.get(Table::Progress, &row_key)?;
    row.map(|row| parse_progress(&row_key, &row)).transpose()
}

/// Returns the stored progress of a job's minions, ordered by minion number. A targeted minion
/// without a row is still in its initial state: queued if the job is a batch or a deployment, and
/// waiting otherwise.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn progress_of(
    read: &impl Read,
    jid: JobId,
) -> Result<Vec<(Ordinal, ProgressRow)>, StoreError> {
    let rows =
        read.scan(Table::Progress, &KeyRange::prefix(key(jid)), Direction::Forward, usize::MAX)?;
    rows.iter()
        .map(|(key, row)| Ok((ordinal_of(Table::Progress, key)?, parse_progress(key, row)?)))
        .collect()
}

/// Decodes a row written by [`put_progress`].
///
/// Fails with [`StoreError::BadRow`] if the row is malformed.
pub(crate) fn parse_progress(row_key: &[u8], row: &[u8]) -> Result<ProgressRow, StoreError> {
    let corrupt =
        || super::bad_row(Table::Progress, row_key, format!("it has the invalid content {row:?}"));
    let Some((&[1, code], since)) = row.split_first_chunk::<2>() else { return Err(corrupt()) };
    let since = u64::from_be_bytes(since.try_into().map_err(|_| corrupt())?);
    let progress = decode_progress(code).ok_or_else(corrupt)?;
    Ok(ProgressRow { progress, since: LogicalTime::from_unix_micros(since) })
}

/// Returns the persisted code of `progress`. Codes may be added but never changed.
///
/// A minion's initial state has no row. `Waiting` is therefore only written in a batch or
/// deployment, where minions start out queued.
fn encode_progress(progress: Progress) -> u8 {
    match progress {
        Progress::Waiting => 0,
        Progress::Accepted => 1,
        Progress::Returned => 2,
        Progress::Failed => 3,
        Progress::Interrupted => 4,
        Progress::Expired => 5,
        Progress::Unreachable => 6,
        Progress::Cancelled => 7,
        Progress::Held => 8,
        Progress::Skipped => 9,
        Progress::Killed => 10,
        Progress::Superseded => 11,
        Progress::LeftOut => 12,
        Progress::GivenUp => 13,
    }
}

fn decode_progress(code: u8) -> Option<Progress> {
    Some(match code {
        0 => Progress::Waiting,
        1 => Progress::Accepted,
        2 => Progress::Returned,
        3 => Progress::Failed,
        4 => Progress::Interrupted,
        5 => Progress::Expired,
        6 => Progress::Unreachable,
        7 => Progress::Cancelled,
        8 => Progress::Held,
        9 => Progress::Skipped,
        10 => Progress::Killed,
        11 => Progress::Superseded,
        12 => Progress::LeftOut,
        13 => Progress::GivenUp,
        _ => return None,
    })
}

/// The lowest and the highest jid of the jobs that retention has deleted, or `None` if there are
/// none.
pub(crate) type PurgedJobRange = Option<(JobId, JobId)>;

/// Extends the jid range `purged` so that it also covers `range`, the first and last of some newly
/// deleted jobs.
pub(crate) fn widen(purged: &mut PurgedJobRange, range: (JobId, JobId)) {
    let (first, last) = purged.unwrap_or(range);
    *purged = Some((first.min(range.0), last.max(range.1)));
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-job-row" => JobRow,
    "store-job-status-row" => JobStatusRow,
    "store-job-end-row" => JobEndRow,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_codes_are_frozen() {
        use Progress::{
            Accepted, Cancelled, Expired, Failed, Held, Interrupted, Killed, Returned, Skipped,
            Unreachable, Waiting,
        };

        let frozen = [
            Waiting,
            Accepted,
            Returned,
            Failed,
            Interrupted,
            Expired,
            Unreachable,
            Cancelled,
            Held,
            Skipped,
            Killed,
        ];

        for (number, progress) in (0u8..).zip(frozen) {
            assert_eq!(
                (encode_progress(progress), decode_progress(number)),
                (number, Some(progress))
            );
        }

        assert_eq!(
            [11, 12, 13, 14].map(decode_progress),
            [Some(Progress::Superseded), Some(Progress::LeftOut), Some(Progress::GivenUp), None]
        );
    }
}
