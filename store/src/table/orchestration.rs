//! The rows of orchestrations. They are in the table of automations, under tags of their own.
//!
//! ```text
//!   o  jid              the record
//!   p                   the totals of the orchestrations that have ended
//!   p  jid c 0          the request                       ┐
//!   p  jid k number     a part of the compiled states     │ deleted at the end
//!   p  jid j number     an entry of the journal           ┘
//!   p  jid s position   a step
//!   p  jid e number     the result of a state
//! ```

use super::{bad_key, decode, decode_value, key};
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::automation::orchestration::{
    OrchestrationRecord, OrchestrationRequest, OrchestrationStatus, OrchestrationTotals,
    SealedPart, StateEntry, StepRecord,
};
use saltern_wire::codec::{Encoded, encode_as};
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::Form;
use saltern_wire::{JobId, Value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const TABLE: Table = Table::Automations;

/// The tag of the records.
pub(crate) const RECORD: u8 = b'o';
/// The tag of all other rows.
pub(crate) const DETAIL: u8 = b'p';

/// The length of a jid in a row key, in bytes.
const JID_BYTES: usize = 16;

/// The largest number of rows that are deleted one by one. A range deletion slows later reads, so
/// a short orchestration must not cause one.
const SINGLE_DELETIONS_MAX: usize = 256;

/// A value of which an orchestration has a numbered list.
pub(crate) trait Detail: Serialize + DeserializeOwned {
    /// The byte that follows the jid in the keys of these rows.
    const TAG: u8;
    /// The kind of their encoding.
    const KIND: u8;
}

impl Detail for OrchestrationRequest {
    const TAG: u8 = b'c';
    const KIND: u8 = 186;
}

impl Detail for SealedPart {
    const TAG: u8 = b'k';
    const KIND: u8 = 187;
}

/// An entry of the journal.
impl Detail for String {
    const TAG: u8 = b'j';
    const KIND: u8 = 188;
}

impl Detail for StepRecord {
    const TAG: u8 = b's';
    const KIND: u8 = 189;
}

impl Detail for StateEntry {
    const TAG: u8 = b'e';
    const KIND: u8 = 190;
}

#[derive(Serialize, Deserialize)]
struct RecordRow(OrchestrationRecord);

impl Encoded for RecordRow {
    const KIND: u8 = 185;
}

#[derive(Serialize, Deserialize)]
struct TotalsRow(OrchestrationTotals);

impl Encoded for TotalsRow {
    const KIND: u8 = 194;
}

#[derive(Serialize, Deserialize)]
struct DetailRow<T>(T);

impl<T: Detail> Encoded for DetailRow<T> {
    const KIND: u8 = <T as Detail>::KIND;
}

/// Checks that `row` is a valid value for `key_subject`, a row key without its shard prefix.
pub(crate) fn check(key_subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    fn is_valid<T: Detail>(tag: u8, row: &[u8]) -> Result<bool, StoreError> {
        if tag == T::TAG {
            decode_value::<DetailRow<T>>(TABLE, row).map(|_| true)
        } else {
            Ok(false)
        }
    }

    let is_valid = match key_subject {
        [RECORD, jid @ ..] => {
            decode_value::<RecordRow>(TABLE, row)?.0.summary.jid.to_bytes() == jid
        }
        [DETAIL] => decode_value::<TotalsRow>(TABLE, row).map(|_| true)?,
        [DETAIL, jid @ .., tag, _, _, _, _] if jid.len() == JID_BYTES => {
            is_valid::<OrchestrationRequest>(*tag, row)?
                || is_valid::<SealedPart>(*tag, row)?
                || is_valid::<String>(*tag, row)?
                || is_valid::<StepRecord>(*tag, row)?
                || is_valid::<StateEntry>(*tag, row)?
        }
        _ => false,
    };
    if is_valid { Ok(()) } else { Err(bad_key(TABLE)) }
}

/// Returns the record of the orchestration `jid`, if there is one.
pub(crate) fn record(
    read: &impl Read,
    jid: JobId,
) -> Result<Option<OrchestrationRecord>, StoreError> {
    Ok(super::get::<RecordRow>(read, TABLE, &record_key(jid))?.map(|row| row.0))
}

/// Returns up to `limit` records whose jid is below `before`, newest first.
pub(crate) fn records_before(
    read: &impl Read,
    before: Option<JobId>,
    limit: usize,
) -> Result<Vec<OrchestrationRecord>, StoreError> {
    let first = key(&[&[RECORD]]);
    let range = match before {
        Some(before) => KeyRange::between(first, record_key(before)),
        None => KeyRange::prefix(first),
    };
    let rows = read.scan(TABLE, &range, Direction::Backward, limit)?;
    rows.iter().map(|(row_key, row)| Ok(decode::<RecordRow>(TABLE, row_key, row)?.0)).collect()
}

/// Returns the error for the open orchestration `jid`, whose record is missing.
pub(crate) fn missing_record(jid: JobId) -> StoreError {
    super::bad_row(TABLE, &record_key(jid), format!("the record of orchestration {jid} is missing"))
}

pub(crate) fn put_record(overlay: &mut Overlay, record: &OrchestrationRecord) {
    overlay.put(TABLE, record_key(record.summary.jid), encode_as::<RecordRow>(record));
}

/// Returns the numbers of orchestrations that have ended.
pub(crate) fn totals(read: &impl Read) -> Result<OrchestrationTotals, StoreError> {
    let row = super::get::<TotalsRow>(read, TABLE, &key(&[&[DETAIL]]))?;
    Ok(row.map(|row| row.0).unwrap_or_default())
}

/// Adds an orchestration that has just ended to the totals, unless it is a dry run, a child, or a
/// single command such as `salt.execute`.
pub(crate) fn count_ended(
    overlay: &mut Overlay,
    record: &OrchestrationRecord,
) -> Result<(), StoreError> {
    let summary = &record.summary;
    if summary.test || summary.parent.is_some() || !record.form.has_states() {
        return Ok(());
    }

    let mut totals = totals(&*overlay)?;
    match summary.status {
        OrchestrationStatus::Succeeded => totals.succeeded += 1,
        OrchestrationStatus::Failed => totals.failed += 1,
        OrchestrationStatus::Killed => totals.killed += 1,
        OrchestrationStatus::Stopped => totals.stopped += 1,
        OrchestrationStatus::Starting
        | OrchestrationStatus::Running
        | OrchestrationStatus::Paused => {}
    }
    overlay.put(TABLE, key(&[&[DETAIL]]), encode_as::<TotalsRow>(&totals));
    Ok(())
}

/// Returns the item `number` of one of the lists of the orchestration `jid`.
pub(crate) fn get<T: Detail>(
    read: &impl Read,
    jid: JobId,
    number: u32,
) -> Result<Option<T>, StoreError> {
    Ok(super::get::<DetailRow<T>>(read, TABLE, &detail_key::<T>(jid, number))?.map(|row| row.0))
}

/// Returns one of the lists of the orchestration `jid`.
pub(crate) fn all<T: Detail>(read: &impl Read, jid: JobId) -> Result<Vec<T>, StoreError> {
    let rows = read.scan(TABLE, &list_range::<T>(jid), Direction::Forward, usize::MAX)?;
    rows.iter().map(|(row_key, row)| Ok(decode::<DetailRow<T>>(TABLE, row_key, row)?.0)).collect()
}

/// Stores `item` as the item `number` of its list.
pub(crate) fn put<T: Detail>(overlay: &mut Overlay, jid: JobId, number: u32, item: &T) {
    overlay.put(TABLE, detail_key::<T>(jid, number), encode_as::<DetailRow<T>>(item));
}

/// Deletes one of the lists of the orchestration `jid`, which has `len` items.
pub(crate) fn delete_list<T: Detail>(overlay: &mut Overlay, jid: JobId, len: u32) {
    if len as usize > SINGLE_DELETIONS_MAX {
        overlay.delete_range(TABLE, list_range::<T>(jid));
        return;
    }
    for number in 0..len {
        overlay.delete(TABLE, detail_key::<T>(jid, number));
    }
}

/// Deletes all that is left of an orchestration that has ended.
pub(crate) fn delete(overlay: &mut Overlay, record: &OrchestrationRecord) {
    let jid = record.summary.jid;
    delete_list::<StepRecord>(overlay, jid, record.summary.total_steps);
    delete_list::<StateEntry>(overlay, jid, record.results);
    overlay.delete(TABLE, record_key(jid));
}

/// Returns the value that Salt's runner returns for the orchestration in `record`, with the states
/// that have finished so far.
pub(crate) fn return_value(
    read: &impl Read,
    record: &OrchestrationRecord,
) -> Result<Opaque, StoreError> {
    let jid = record.summary.jid;
    let results = if !record.errors.is_empty() {
        Opaque::of(&record.errors)
    } else if !record.form.has_states() {
        get::<StateEntry>(read, jid, 0)?.map_or_else(|| Value::Null.into(), |result| result.entry)
    } else {
        let results = all::<StateEntry>(read, jid)?.into_iter();
        Opaque::mapping(results.map(|result| (result.tag, result.entry)))
    };
    let of_master = |states: Opaque| Opaque::mapping([(record.summary.master_id(), states)]);

    let retcode = u8::from(record.summary.status != OrchestrationStatus::Succeeded);
    Ok(match record.form {
        Form::Sls => Opaque::mapping([
            ("data", of_master(results)),
            ("outputter", Opaque::of(&"highstate")),
            ("retcode", Opaque::of(&retcode)),
        ]),
        Form::Single | Form::High => of_master(results),
        Form::Execute | Form::Rollout => results,
    })
}

fn record_key(jid: JobId) -> Key {
    key(&[&[RECORD], &jid.to_bytes()])
}

fn detail_key<T: Detail>(jid: JobId, number: u32) -> Key {
    key(&[&[DETAIL], &jid.to_bytes(), &[T::TAG], &number.to_be_bytes()])
}

fn list_range<T: Detail>(jid: JobId) -> KeyRange {
    KeyRange::prefix(key(&[&[DETAIL], &jid.to_bytes(), &[T::TAG]]))
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-orchestration-record-row" => RecordRow,
    "store-orchestration-totals-row" => TotalsRow,
    "store-orchestration-request" => DetailRow<OrchestrationRequest>,
    "store-orchestration-part" => DetailRow<SealedPart>,
    "store-orchestration-text" => DetailRow<String>,
    "store-orchestration-step" => DetailRow<StepRecord>,
    "store-orchestration-state" => DetailRow<StateEntry>,
);
