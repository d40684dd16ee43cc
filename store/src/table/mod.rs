//! The encoding of records as table rows. Each submodule defines the keys and values of one family
//! of records, with functions to read and write them.
//!
//! Every key begins with the shard number, a big-endian `u16` that is always 0 for now. Adding a
//! second Raft group will thus need only a migration. The rest of a key is called its *subject*.
//! Numbers in keys are big-endian, so that byte order equals numeric order. A string in the middle
//! of a key ends with a zero byte, which no name contains. Values are records in the envelope of
//! [`saltern_wire::codec`].
//!
//! Each type of record has a persisted kind number. New numbers may be added, but existing ones
//! must never change: 60 proposal, 61 key, 62 facts, 63 job, 64 job end, 65 return, 66 assembly, 67
//! job status, 68 mine, 69 master, 70 join token, 71 request, 72 CA, 73 settings, 74 snapshot
//! manifest, 75 minion, 76 master list, 77 durable mark, 78 API token, 79 state secrets, 83 audit
//! entry, 84 head of the audit log, 85 planned master list, 86 access rules, 87 login, 100
//! environment, 111 secret, 112 labels, 113 last change of secrets, 115 enrolment, 116 freeze, 120
//! to 122 the inventory of packages, 140 events, 141 deleted events, 142 webhook, 146 a minion's
//! last event, 149 answers to templates, 150 to 154 automations with their memory and history, 155
//! to 158 machines with their listings and operations, 166 a minion's last scheduled run, 184
//! clock, 185 to 190 orchestrations with their details, 194 totals of orchestrations, 195 rollout,
//! 232 the gateway's key, 233 claims of stock minions, 236 last good revisions, 240 to 243 the
//! health of minions, 246 saved job.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod audit;
pub(crate) mod automation;
pub mod chain;
mod check;
pub(crate) mod cloud;
pub(crate) mod enrolment;
pub(crate) mod environment;
pub(crate) mod event;
pub(crate) mod facts;
pub(crate) mod freeze;
pub(crate) mod gateway;
pub(crate) mod grain_history;
pub(crate) mod health;
pub(crate) mod job;
pub(crate) mod key;
pub(crate) mod last_good;
pub(crate) mod login;
pub(crate) mod master;
pub(crate) mod meta;
pub(crate) mod mine;
pub(crate) mod minion;
pub(crate) mod minion_events;
pub(crate) mod orchestration;
pub mod overlay;
pub(crate) mod packages;
pub(crate) mod pillar;
pub(crate) mod request;
pub(crate) mod returns;
pub(crate) mod rollout;
pub(crate) mod saved_command;
pub(crate) mod scheduled_runs;
pub(crate) mod template_answers;
pub(crate) mod timeline;
pub(crate) mod usable;
pub(crate) mod webhook;

pub(crate) use check::check;

use crate::bad_row::{BadRow, RowId};
use crate::error::StoreError;
use crate::kv::{Batch, Key, Op, Table};
use crate::table::overlay::Read;
use saltern_wire::JobId;
use saltern_wire::codec::{CodecError, Encoded};
use saltern_wire::testing::planted::{self, Planted};

/// The shard number that prefixes every row key. There is only one shard so far.
const SHARD: [u8; 2] = 0u16.to_be_bytes();

/// Builds a row key from the shard prefix followed by `parts`.
pub(crate) fn key(parts: &[&[u8]]) -> Key {
    let mut key = Key::from(SHARD.as_slice());
    for part in parts {
        key.append(part);
    }
    key
}

/// Returns the part of the row key `key` that follows the shard prefix. This part is called the
/// subject.
pub(crate) fn subject(key: &[u8]) -> &[u8] {
    key.get(SHARD.len()..).unwrap_or_default()
}

/// Reads and decodes the row with `key`. Returns `None` if there is no such row.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get<T: Encoded>(
    read: &impl Read,
    table: Table,
    key: &[u8],
) -> Result<Option<T>, StoreError> {
    read.get(table, key)?.map(|row| decode(table, key, &row)).transpose()
}

/// Decodes `row`, the value of the row `key` in `table`.
///
/// Fails with `Newer` if a newer build wrote the value, and with `BadRow` if it is malformed.
pub(crate) fn decode<T: Encoded>(table: Table, key: &[u8], row: &[u8]) -> Result<T, StoreError> {
    // The fuzzers have to find this bug, which tests can switch on.
    let row = planted::cut_if_special_key(Planted::RowWithKeyUnreadable, row);

    saltern_wire::decode(row).map_err(|error| {
        if matches!(error, CodecError::Newer { .. }) && row.get(1) == Some(&T::KIND) {
            let what = format!("a row of database table {}", table.name());
            return StoreError::from_decode_error(what, &error);
        }

        // The codec's own message would call the row corrupt.
        if let CodecError::Body { cause, .. } = &error {
            return bad_row(table, key, format!("it does not decode: {cause}"));
        }
        bad_row(table, key, "it has the header of another kind of record, or none")
    })
}

/// Decodes a value like [`decode`], for the callees of [`check`], which adds the key to the error.
fn decode_value<T: Encoded>(table: Table, row: &[u8]) -> Result<T, StoreError> {
    decode(table, &[], row)
}

/// Returns the error for the row `key` of `table`, which has the defect `cause`.
pub(crate) fn bad_row(table: Table, key: &[u8], cause: impl ToString) -> StoreError {
    let mut cause = cause.to_string();

    // Operators know a job by its id, which they cannot see in the key.
    let jid = subject(key).first_chunk().and_then(|bytes| JobId::from_bytes(*bytes).ok());
    if let Some(jid) = jid.filter(|_| job::TABLES_BY_JID.contains(&table)) {
        cause = format!("{cause} (job {jid})");
    }
    StoreError::BadRow(Box::new(BadRow { row: row_id(table, key), cause }))
}

/// Returns the result of reading a row, but `None` if the row is bad. It is for the callers that
/// can do without the row, and whose failure would harm others.
pub(crate) fn absent_if_bad<T>(
    read: Result<Option<T>, StoreError>,
) -> Result<Option<T>, StoreError> {
    if matches!(read, Err(StoreError::BadRow(_))) { Ok(None) } else { read }
}

/// Returns the error for a malformed row key in `table`.
pub(crate) fn bad_key(table: Table) -> StoreError {
    bad_row(table, &[], "its key has an invalid format")
}

/// Returns the name of the row `key` in `table`.
pub(crate) fn row_id(table: Table, key: &[u8]) -> RowId {
    RowId { table: table.name().into(), subject: subject(key).to_vec() }
}

/// Returns the table of the replicated state that is called `name`, if there is one.
pub(crate) fn by_name(name: &str) -> Option<Table> {
    Table::OF_STATE.into_iter().find(|table| table.name() == name)
}

/// Returns whether `batch` replaces or deletes `row`.
pub(crate) fn is_changed_by(row: &RowId, batch: &Batch) -> bool {
    let row_key = key(&[&row.subject]);
    let mut ops = batch.ops.iter().filter(|op| op.table().name() == row.table);
    ops.any(|op| match op {
        Op::Put(_, changed, _) | Op::Delete(_, changed) => **changed == *row_key,
        Op::DeleteRange(_, start, end) => **start <= *row_key && *row_key < **end,
    })
}

/// Returns the row key of the log entry at `index`.
pub(crate) fn log_key(index: u64) -> Key {
    key(&[&index.to_be_bytes()])
}

/// Returns a row key that is greater than the row key of every Raft log entry.
pub(crate) fn log_end() -> Key {
    key(&[&[u8::MAX; 9]])
}

/// Returns the log index in a key built by [`log_key`].
///
/// Fails with [`StoreError::Corrupt`] if the key has the wrong length.
pub(crate) fn log_index(key: &[u8]) -> Result<u64, StoreError> {
    let bytes = subject(key).try_into().map_err(|_| {
        StoreError::corrupt("the Raft log", "it contains a key that is not a log index")
    })?;
    Ok(u64::from_be_bytes(bytes))
}
