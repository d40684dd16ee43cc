//! The rows of job returns.
//!
//! Besides complete returns, there are the parts of large returns, *conflicts* (returns that differ
//! from the one already recorded) and *orphans* (returns for unknown jobs). Conflicts and orphans
//! are stored part by part, and such a stored part is called a *piece*.

use super::timeline::{self, TimerKind};
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::returns::{DriverReply, ReturnDefect};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_wire::codec::Encoded;
use saltern_wire::job::{OutcomeKind, ReturnPart};
use saltern_wire::{JobId, LogicalTime, MasterId, Ordinal};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The estimated space that a return for an unknown job takes in addition to its row, in bytes.
/// This covers its timer and the storage engine's indexes.
const ORPHAN_OVERHEAD: u64 = 256;

/// A complete job return, or one part of a return that is stored separately because its job is
/// unknown or it conflicts with an earlier return.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReturnRow {
    /// The BLAKE3 hash of the complete return, as the minion sent it.
    #[serde(with = "serde_bytes")]
    pub(crate) digest: [u8; 32],
    /// The number of parts in which the return was sent. If a recorded return has several, they are
    /// in the table of parts and `body` is empty.
    pub(crate) parts: u16,
    #[serde(with = "serde_bytes")]
    pub(crate) body: Vec<u8>,
    /// The master that proposed the return.
    pub(crate) via: MasterId,
    pub(crate) recorded: LogicalTime,
    /// The kind of a recorded return's outcome, unless the job has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unfinished: Option<OutcomeKind>,
    /// The reason why the return counts as a failure. Its bytes are then not stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) defect: Option<ReturnDefect>,
    /// The content of the return, if an operation on machines may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) driver_reply: Option<Box<DriverReply>>,
}

impl ReturnRow {
    /// Creates the row for `part`, which the master `via` has proposed, without a summary.
    pub(crate) fn of_part(part: &ReturnPart, via: MasterId, recorded: LogicalTime) -> Self {
        Self { body: part.body.clone(), ..Self::empty(part.digest, part.parts, via, recorded) }
    }

    /// Creates the row for a return of `parts` parts, without a body or a summary.
    pub(crate) fn empty(
        digest: [u8; 32],
        parts: u16,
        via: MasterId,
        recorded: LogicalTime,
    ) -> Self {
        Self {
            digest,
            parts,
            body: Vec::new(),
            via,
            recorded,
            unfinished: None,
            defect: None,
            driver_reply: None,
        }
    }

    /// Returns whether the minion refused to run the job. A refusal always has a single part.
    pub(crate) fn is_refusal(&self) -> bool {
        self.parts == 1 && self.unfinished == Some(OutcomeKind::Refused)
    }
}

impl Encoded for ReturnRow {
    const KIND: u8 = 65;
}

/// The progress of a multi-part return that waits for further parts, or for its summary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AssemblyRow {
    #[serde(with = "serde_bytes")]
    pub(crate) digest: [u8; 32],
    pub(crate) parts: u16,
    /// The numbers of the parts that have arrived, in ascending order.
    pub(crate) have: Vec<u16>,
    /// The total length of the parts that have arrived, in bytes.
    pub(crate) bytes: u64,
}

impl AssemblyRow {
    /// Returns whether all parts have arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.have.len() == usize::from(self.parts)
    }
}

impl Encoded for AssemblyRow {
    const KIND: u8 = 66;
}

fn key(jid: JobId, ordinal: Ordinal) -> Key {
    super::key(&[&jid.to_bytes(), &ordinal.0.to_be_bytes()])
}

fn part_key(jid: JobId, ordinal: Ordinal, part: u16) -> Key {
    super::key(&[&jid.to_bytes(), &ordinal.0.to_be_bytes(), &part.to_be_bytes()])
}

/// Returns the row key, without the shard prefix, of one part of a return in the table of
/// conflicting returns or of orphans (returns for unknown jobs).
pub(crate) fn piece_subject(jid: JobId, ordinal: Ordinal, digest: &[u8; 32], part: u16) -> Vec<u8> {
    [jid.to_bytes().as_slice(), &ordinal.0.to_be_bytes(), digest, &part.to_be_bytes()].concat()
}

/// Returns the recorded return of a minion for a job, or `None` if there is none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(
    read: &impl Read,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<ReturnRow>, StoreError> {
    super::get(read, Table::Returns, &key(jid, ordinal))
}

pub(crate) fn put(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal, row: &ReturnRow) {
    overlay.put(Table::Returns, key(jid, ordinal), saltern_wire::encode(row));
}

/// Returns up to `limit` recorded returns of a job, ordered by minion ordinal and starting after
/// the ordinal `after`.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn page(
    read: &impl Read,
    jid: JobId,
    after: Option<Ordinal>,
    limit: usize,
) -> Result<Vec<(Ordinal, ReturnRow)>, StoreError> {
    let mut span = KeyRange::prefix(super::key(&[&jid.to_bytes()]));
    if let Some(after) = after {
        span.start = [&*key(jid, after), &[0]].concat();
    }

    let rows = read.scan(Table::Returns, &span, Direction::Forward, limit)?;
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        Ok((super::job::ordinal_of(Table::Returns, key)?, super::decode(Table::Returns, key, row)?))
    };
    rows.iter().map(parse).collect()
}

/// Returns the progress of a minion's incomplete multi-part return for a job, if there is one.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn assembly(
    read: &impl Read,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<AssemblyRow>, StoreError> {
    super::get(read, Table::Parts, &key(jid, ordinal))
}

/// Returns the ordinals of the minions that have an incomplete multi-part return for `jid`.
///
/// Fails if the table cannot be read or has a malformed key.
pub(crate) fn incomplete(read: &impl Read, jid: JobId) -> Result<RoaringBitmap, StoreError> {
    let mut ordinals = RoaringBitmap::new();
    let mut span = KeyRange::prefix(super::key(&[&jid.to_bytes()]));
    loop {
        let Some((first, _)) = read.scan(Table::Parts, &span, Direction::Forward, 1)?.pop() else {
            return Ok(ordinals);
        };

        // An incomplete return has a row that tracks its progress, which sorts before its parts.
        // Reading the first row of each minion is therefore enough.
        let ordinal = super::job::ordinal_of(Table::Parts, &first)?;
        if *first == *key(jid, ordinal) {
            ordinals.insert(ordinal.0);
        }
        let Some(next) = ordinal.0.checked_add(1) else { return Ok(ordinals) };
        span.start = key(jid, Ordinal(next)).into();
    }
}

pub(crate) fn put_assembly(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal, row: &AssemblyRow) {
    overlay.put(Table::Parts, key(jid, ordinal), saltern_wire::encode(row));
}

/// Deletes the row that tracks a multi-part return's progress, once the return is recorded. The
/// parts themselves stay.
pub(crate) fn delete_assembly(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal) {
    overlay.delete(Table::Parts, key(jid, ordinal));
}

pub(crate) fn put_part(
    overlay: &mut Overlay,
    jid: JobId,
    ordinal: Ordinal,
    part: u16,
    body: &[u8],
) {
    overlay.put(Table::Parts, part_key(jid, ordinal, part), body);
}

/// Deletes all stored parts of a minion's return for a job, and the row that tracks their progress.
pub(crate) fn clear_parts(overlay: &mut Overlay, jid: JobId, ordinal: Ordinal) {
    overlay.delete_range(Table::Parts, KeyRange::prefix(key(jid, ordinal)));
}

/// Returns the concatenation of the stored parts of a minion's return, in the order of their
/// numbers.
///
/// Fails if the table cannot be read.
pub(crate) fn join(read: &impl Read, jid: JobId, ordinal: Ordinal) -> Result<Vec<u8>, StoreError> {
    Ok(bodies(read, jid, ordinal)?.concat())
}

/// Returns the stored parts of a minion's return, in the order of their numbers.
///
/// Fails if the table cannot be read.
pub(crate) fn bodies(
    read: &impl Read,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut span = KeyRange::prefix(key(jid, ordinal));
    span.start = part_key(jid, ordinal, 0).into();
    let rows = read.scan(Table::Parts, &span, Direction::Forward, usize::MAX)?;
    Ok(rows.into_iter().map(|(_, body)| body).collect())
}

/// Returns the number of stored parts of conflicting returns for this job and minion, but at most
/// `limit`.
///
/// Fails if the table cannot be read.
pub(crate) fn count_conflicts(
    read: &impl Read,
    jid: JobId,
    ordinal: Ordinal,
    limit: usize,
) -> Result<usize, StoreError> {
    Ok(read
        .scan(Table::Conflicts, &KeyRange::prefix(key(jid, ordinal)), Direction::Forward, limit)?
        .len())
}

/// Returns the size in bytes of a row in `table`, which holds either conflicting returns or returns
/// for unknown jobs. `subject` is the row key without the shard prefix. Returns `None` if there is
/// no such row.
///
/// Fails if the table cannot be read.
pub(crate) fn piece_bytes(
    read: &impl Read,
    table: Table,
    subject: &[u8],
) -> Result<Option<usize>, StoreError> {
    Ok(read.get(table, &super::key(&[subject]))?.map(|row| row.len()))
}

/// Returns the space that one stored part of an orphan (a return for an unknown job) takes, in
/// bytes and including overhead. Returns 0 if the part is not stored.
///
/// Fails if the table cannot be read.
pub(crate) fn orphan_cost(read: &impl Read, subject: &[u8]) -> Result<u64, StoreError> {
    Ok(piece_bytes(read, Table::Orphans, subject)?
        .map_or(0, |bytes| bytes as u64 + ORPHAN_OVERHEAD))
}

/// Returns the number of the minion that sent a return for an unknown job. `subject` is that
/// return's row key without the shard prefix.
///
/// Fails if `subject` is malformed.
pub(crate) fn orphan_sender(subject: &[u8]) -> Result<Ordinal, StoreError> {
    super::job::ordinal_of(Table::Orphans, &super::key(&[subject]))
}

/// Returns the space that each minion's orphans (returns for unknown jobs) take, in bytes.
///
/// Fails if the orphans or their expiry timers cannot be read.
pub(crate) fn orphans_bytes_by(read: &impl Read) -> Result<BTreeMap<Ordinal, u64>, StoreError> {
    let mut bytes_by_minion = BTreeMap::new();
    for (_, subject) in timeline::all(read, TimerKind::Orphan)? {
        *bytes_by_minion.entry(orphan_sender(&subject)?).or_default() +=
            orphan_cost(read, &subject)?;
    }
    Ok(bytes_by_minion)
}

pub(crate) fn put_piece(overlay: &mut Overlay, table: Table, subject: &[u8], row: &ReturnRow) {
    overlay.put(table, super::key(&[subject]), saltern_wire::encode(row));
}

pub(crate) fn delete_piece(overlay: &mut Overlay, table: Table, subject: &[u8]) {
    overlay.delete(table, super::key(&[subject]));
}

/// Returns the error for the return of the minion `ordinal` to the job `jid`, which has the defect
/// `cause`.
pub(crate) fn bad_return(jid: JobId, ordinal: Ordinal, cause: impl ToString) -> StoreError {
    super::bad_row(Table::Returns, &key(jid, ordinal), cause)
}

/// Returns up to `limit` stored return parts for the job `jid` from `table`, which holds either
/// conflicting returns or returns for unknown jobs. Each item is the minion's number, the part's
/// number and the row.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn pieces(
    read: &impl Read,
    table: Table,
    jid: JobId,
    limit: usize,
) -> Result<Vec<(Ordinal, u16, ReturnRow)>, StoreError> {
    let rows = read.scan(
        table,
        &KeyRange::prefix(super::key(&[&jid.to_bytes()])),
        Direction::Forward,
        limit,
    )?;

    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let part = key.last_chunk::<2>().ok_or_else(|| super::bad_key(table))?;
        Ok((
            super::job::ordinal_of(table, key)?,
            u16::from_be_bytes(*part),
            super::decode(table, key, row)?,
        ))
    };
    rows.iter().map(parse).collect()
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-return-row" => ReturnRow,
    "store-assembly-row" => AssemblyRow,
);
