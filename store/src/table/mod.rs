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
//! entry, 84 head of the audit log, 85 planned master list, 100 environment, 111 secret, 112
//! labels, 113 last change of secrets, 115 enrolment, 116 freeze, 140 events, 141 deleted events,
//! 142 webhook, 150 to 154 automations with their memory and history, 155 to 158 machines with
//! their listings and operations, 206 hold, 240 to 242 the health of minions, 246 saved command,
//! 86 access rules, 87 login.

pub(crate) mod access;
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
pub(crate) mod hold;
pub(crate) mod job;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod master;
pub(crate) mod meta;
pub(crate) mod mine;
pub(crate) mod minion;
pub(crate) mod minion_events;
pub(crate) mod orchestration;
pub mod overlay;
pub(crate) mod pillar;
pub(crate) mod request;
pub(crate) mod returns;
pub(crate) mod rollout;
pub(crate) mod saved_command;
pub(crate) mod scheduled_runs;
pub(crate) mod template_answers;
pub(crate) mod timeline;
pub(crate) mod webhook;

pub(crate) use check::check;

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::Read;
use saltern_wire::codec::Encoded;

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
    read.get(table, key)?.map(|row| decode(table, &row)).transpose()
}

/// Decodes the value of a row from `table`.
///
/// Fails if the value is corrupt or a newer build wrote it.
pub(crate) fn decode<T: Encoded>(table: Table, row: &[u8]) -> Result<T, StoreError> {
    saltern_wire::decode(row).map_err(|error| {
        StoreError::from_decode_error(format!("a row of database table {}", table.name()), &error)
    })
}

/// Returns the corruption error for a malformed row key in `table`.
pub(crate) fn bad_key(table: Table) -> StoreError {
    StoreError::corrupt(
        format!("a key of database table {}", table.name()),
        "it has an invalid format",
    )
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
