//! The rows of automations, of their memory, and of the history of their work. They share one
//! table, and a tag byte after the shard prefix tells them apart.
//!
//! ```text
//!   h                      the head: the version of the definitions, and the size of the history
//!   a  name                an automation
//!   m  name 0 key          one value of its memory
//!   r  event id, name      the record of a reaction
//!   i  name 0 event id     an empty row that finds the same record by its rule
//!   j  jid                 the result of a runner call
//!   w  jid                 a rollout ([`super::rollout`])
//!   M, L, O, F             machines and the operations on them ([`super::cloud`])
//! ```
//!
//! Records and results are the *history*. Each has a timer whose subject is that of its row.

use super::{bad_key, cloud, decode, decode_value, key, rollout, subject};
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::window::WindowState;
use saltern_model::automation::{Automation, AutomationId};
use saltern_wire::codec::Encoded;
use saltern_wire::event::Cursor;
use saltern_wire::opaque::Opaque;
use saltern_wire::{JobId, LogicalTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const TABLE: Table = Table::Automations;

const HEAD: u8 = b'h';
const AUTOMATION: u8 = b'a';
const MEMORY: u8 = b'm';
const RECORD: u8 = b'r';
const BY_RULE: u8 = b'i';
const RESULT: u8 = b'j';

/// The length of an event id in a row key, in bytes.
const CURSOR_BYTES: usize = 12;

/// The largest memory whose rows are deleted one by one. A range deletion slows later reads, so the
/// few rows of each finished runner must not cause one.
const SINGLE_DELETIONS_MAX: u64 = 64;

/// The in-memory copy of all automations, without their memory and history.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Automations {
    pub(crate) head: HeadRow,
    pub(crate) rows: BTreeMap<AutomationId, AutomationRow>,
    pub(crate) rollouts: rollout::Rollouts,
    pub(crate) cloud: cloud::Cloud,
}

/// The counters that belong to no single automation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeadRow {
    /// The log index of the last push that changed a definition.
    pub(crate) definitions_version: u64,
    /// The total size in bytes of all records and results.
    pub(crate) history_bytes: u64,
}

impl Encoded for HeadRow {
    const KIND: u8 = 150;
}

/// An automation, with the counters that only the state machine uses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AutomationRow {
    pub(crate) automation: Automation,
    /// The number of values in the automation's memory.
    pub(crate) memory_len: u64,
    /// The start of the period for which `chained` counts.
    pub(crate) chained_since: LogicalTime,
    /// The number of events in that period that rules had caused, and on which this rule acted.
    pub(crate) chained: u64,
    /// A copy of a schedule's newest record. The history may not last until its next run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_run: Option<Box<ReactionRecord>>,
    /// The state of a maintenance window, or `None` if no step has stored one since the row was
    /// pushed, paused or resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) window: Option<WindowState>,
    /// The ordinal of the first failed minion of each recent failed job. A minion is removed when a
    /// later job succeeds on it. When none is left, the automation's last error is resolved.
    #[serde(default, skip_serializing_if = "RoaringBitmap::is_empty")]
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) failing_minions: RoaringBitmap,
}

impl Encoded for AutomationRow {
    const KIND: u8 = 151;
}

#[derive(Serialize, Deserialize)]
struct MemoryRow(Opaque);

impl Encoded for MemoryRow {
    const KIND: u8 = 152;
}

#[derive(Serialize, Deserialize)]
struct RecordRow(ReactionRecord);

impl Encoded for RecordRow {
    const KIND: u8 = 153;
}

#[derive(Serialize, Deserialize)]
struct ResultRow(ActionOutcome);

impl Encoded for ResultRow {
    const KIND: u8 = 154;
}

/// Loads the head and all automations.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn load(read: &impl Read) -> Result<Automations, StoreError> {
    let head = super::get(read, TABLE, &key(&[&[HEAD]]))?.unwrap_or_default();
    let range = KeyRange::prefix(key(&[&[AUTOMATION]]));
    let mut rows = BTreeMap::new();
    for (row_key, row) in read.scan(TABLE, &range, Direction::Forward, usize::MAX)? {
        let row: AutomationRow = decode(TABLE, &row_key, &row)?;
        rows.insert(row.automation.definition.id.clone(), row);
    }
    Ok(Automations { head, rows, rollouts: rollout::all(read)?, cloud: cloud::load(read)? })
}

/// Checks that `row` is a valid value for `key_subject`, a row key without its shard prefix.
pub(crate) fn check(key_subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    let is_valid = match key_subject {
        [HEAD] => decode_value::<HeadRow>(TABLE, row).map(|_| true)?,
        [AUTOMATION, id @ ..] => {
            decode_value::<AutomationRow>(TABLE, row)?.automation.definition.id.0.as_bytes() == id
        }
        [MEMORY, rest @ ..] => decode_value::<MemoryRow>(TABLE, row).map(|_| rest.contains(&0))?,
        [RECORD, ..] => {
            let RecordRow(record) = decode_value(TABLE, row)?;
            subject(&record_key(record.event, &record.rule)) == key_subject
        }
        [BY_RULE, rest @ ..] => rest.len() > CURSOR_BYTES && row.is_empty(),
        [RESULT, jid @ ..] => decode_value::<ResultRow>(TABLE, row).map(|_| jid.len() == 16)?,
        [super::orchestration::RECORD | super::orchestration::DETAIL, ..] => {
            super::orchestration::check(key_subject, row).map(|()| true)?
        }
        [rollout::KEY_TAG, id @ ..] => rollout::is_row_of(id, row)?,
        _ => cloud::is_row_of(key_subject, row)?,
    };
    if is_valid { Ok(()) } else { Err(bad_key(TABLE)) }
}

pub(crate) fn put_head(overlay: &mut Overlay, head: &HeadRow) {
    overlay.put(TABLE, key(&[&[HEAD]]), saltern_wire::encode(head));
}

/// Stores `row` in both the table and `all`, its in-memory copy.
pub(crate) fn put(overlay: &mut Overlay, all: &mut Automations, row: AutomationRow) {
    let id = row.automation.definition.id.clone();
    overlay.put(TABLE, key(&[&[AUTOMATION], id.0.as_bytes()]), saltern_wire::encode(&row));
    all.rows.insert(id, row);
}

/// Deletes an automation and its memory, if it exists. Its history stays.
///
/// Fails if the memory cannot be read.
pub(crate) fn delete(
    overlay: &mut Overlay,
    all: &mut Automations,
    id: &AutomationId,
) -> Result<(), StoreError> {
    let Some(row) = all.rows.remove(id) else { return Ok(()) };
    overlay.delete(TABLE, key(&[&[AUTOMATION], id.0.as_bytes()]));

    let memory = KeyRange::prefix(memory_key(id, ""));
    if row.memory_len > SINGLE_DELETIONS_MAX {
        overlay.delete_range(TABLE, memory);
        return Ok(());
    }
    for (row_key, _) in overlay.scan(TABLE, &memory, Direction::Forward, usize::MAX)? {
        overlay.delete(TABLE, row_key.as_slice().into());
    }
    Ok(())
}

/// Returns the whole memory of an automation, sorted by key.
pub(crate) fn memory(
    read: &impl Read,
    id: &AutomationId,
) -> Result<Vec<(String, Opaque)>, StoreError> {
    let prefix = memory_key(id, "");
    let range = KeyRange::prefix(prefix.clone());
    let mut memory = Vec::new();
    for (row_key, row) in read.scan(TABLE, &range, Direction::Forward, usize::MAX)? {
        let name = std::str::from_utf8(row_key.get(prefix.len()..).unwrap_or_default());
        let name = name.map_err(|_| bad_key(TABLE))?;
        memory.push((name.to_owned(), decode::<MemoryRow>(TABLE, &row_key, &row)?.0));
    }
    Ok(memory)
}

pub(crate) fn memory_value(
    read: &impl Read,
    id: &AutomationId,
    name: &str,
) -> Result<Option<Opaque>, StoreError> {
    Ok(super::get::<MemoryRow>(read, TABLE, &memory_key(id, name))?.map(|row| row.0))
}

/// Stores one value of an automation's memory, or deletes it if `value` is `None`.
pub(crate) fn put_memory(
    overlay: &mut Overlay,
    id: &AutomationId,
    name: &str,
    value: Option<&Opaque>,
) {
    let row_key = memory_key(id, name);
    match value {
        Some(value) => {
            overlay.put(TABLE, row_key, saltern_wire::codec::encode_as::<MemoryRow>(value));
        }
        None => overlay.delete(TABLE, row_key),
    }
}

/// Returns the record of what `rule` did about `event`, if there is one.
pub(crate) fn record(
    read: &impl Read,
    event: Cursor,
    rule: &AutomationId,
) -> Result<Option<ReactionRecord>, StoreError> {
    Ok(super::get::<RecordRow>(read, TABLE, &record_key(event, rule))?.map(|row| row.0))
}

/// Returns the records of all rules for `event`, sorted by rule.
pub(crate) fn records_of_event(
    read: &impl Read,
    event: Cursor,
) -> Result<Vec<ReactionRecord>, StoreError> {
    let range = KeyRange::prefix(key(&[&[RECORD], &cursor_bytes(event)]));
    let rows = read.scan(TABLE, &range, Direction::Forward, usize::MAX)?;
    rows.iter().map(|(row_key, row)| Ok(decode::<RecordRow>(TABLE, row_key, row)?.0)).collect()
}

/// Returns up to `limit` records of `rule` for the events before `before`, newest first.
pub(crate) fn records_of_rule(
    read: &impl Read,
    rule: &AutomationId,
    before: Cursor,
    limit: usize,
) -> Result<Vec<ReactionRecord>, StoreError> {
    let range = KeyRange::between(by_rule_key(rule, Cursor::default()), by_rule_key(rule, before));
    let mut records = Vec::new();
    for (row_key, _) in read.scan(TABLE, &range, Direction::Backward, limit)? {
        let event = row_key.last_chunk::<CURSOR_BYTES>().ok_or_else(|| bad_key(TABLE))?;
        let record_key = key(&[&[RECORD], event, rule.0.as_bytes()]);
        records.extend(super::get::<RecordRow>(read, TABLE, &record_key)?.map(|row| row.0));
    }
    Ok(records)
}

/// Stores or replaces a record, and returns the subject of its row. The caller stores `head`.
pub(crate) fn put_record(
    overlay: &mut Overlay,
    head: &mut HeadRow,
    record: &ReactionRecord,
) -> Result<Vec<u8>, StoreError> {
    overlay.put(TABLE, by_rule_key(&record.rule, record.event), []);
    let row = saltern_wire::codec::encode_as::<RecordRow>(record);
    put_history(overlay, head, record_key(record.event, &record.rule), row)
}

/// Returns the result of the finished runner call `jid`, if there is one.
pub(crate) fn result(read: &impl Read, jid: JobId) -> Result<Option<ActionOutcome>, StoreError> {
    Ok(super::get::<ResultRow>(read, TABLE, &result_key(jid))?.map(|row| row.0))
}

/// Stores the result of a runner call, and returns the subject of its row. The caller stores
/// `head`.
pub(crate) fn put_result(
    overlay: &mut Overlay,
    head: &mut HeadRow,
    jid: JobId,
    outcome: &ActionOutcome,
) -> Result<Vec<u8>, StoreError> {
    let row = saltern_wire::codec::encode_as::<ResultRow>(outcome);
    put_history(overlay, head, result_key(jid), row)
}

/// Returns the encoded id of the runner call if `key_subject` is the subject of a result.
pub(crate) fn call_of_result(key_subject: &[u8]) -> Option<&[u8]> {
    key_subject.strip_prefix(&[RESULT])
}

/// Deletes the record or result whose row has the subject `key_subject`. The caller stores `head`.
pub(crate) fn delete_history(
    overlay: &mut Overlay,
    head: &mut HeadRow,
    key_subject: &[u8],
) -> Result<(), StoreError> {
    let row_key = key(&[key_subject]);
    head.history_bytes = head.history_bytes.saturating_sub(stored_bytes(overlay, &row_key)?);
    overlay.delete(TABLE, row_key);

    if let [RECORD, rest @ ..] = key_subject {
        let (event, rule) = rest.split_at_checked(CURSOR_BYTES).ok_or_else(|| bad_key(TABLE))?;
        overlay.delete(TABLE, key(&[&[BY_RULE], rule, &[0], event]));
    }
    Ok(())
}

/// Stores a row of the history, and returns its subject. The caller stores `head`.
pub(crate) fn put_history(
    overlay: &mut Overlay,
    head: &mut HeadRow,
    row_key: Key,
    row: Vec<u8>,
) -> Result<Vec<u8>, StoreError> {
    let replaced_bytes = stored_bytes(overlay, &row_key)?;
    head.history_bytes = (head.history_bytes + row.len() as u64).saturating_sub(replaced_bytes);

    let key_subject = subject(&row_key).to_vec();
    overlay.put(TABLE, row_key, row);
    Ok(key_subject)
}

fn stored_bytes(read: &impl Read, row_key: &[u8]) -> Result<u64, StoreError> {
    Ok(read.get(TABLE, row_key)?.map_or(0, |row| row.len() as u64))
}

fn memory_key(id: &AutomationId, name: &str) -> Key {
    key(&[&[MEMORY], id.0.as_bytes(), &[0], name.as_bytes()])
}

fn record_key(event: Cursor, rule: &AutomationId) -> Key {
    key(&[&[RECORD], &cursor_bytes(event), rule.0.as_bytes()])
}

fn by_rule_key(rule: &AutomationId, event: Cursor) -> Key {
    key(&[&[BY_RULE], rule.0.as_bytes(), &[0], &cursor_bytes(event)])
}

fn result_key(jid: JobId) -> Key {
    key(&[&[RESULT], &jid.to_bytes()])
}

fn cursor_bytes(event: Cursor) -> [u8; CURSOR_BYTES] {
    let mut bytes = [0; CURSOR_BYTES];
    bytes[..8].copy_from_slice(&event.revision.to_be_bytes());
    bytes[8..].copy_from_slice(&event.position.to_be_bytes());
    bytes
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-automation-head-row" => HeadRow,
    "store-automation-row" => AutomationRow,
    "store-automation-memory-row" => MemoryRow,
    "store-automation-record-row" => RecordRow,
    "store-automation-result-row" => ResultRow,
);
