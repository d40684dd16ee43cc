//! The format of a run's log: records in MessagePack, each after its length and its checksum.
//!
//! A power cut may damage the records after the last sync. The log ends before the first of them.
//! A run may upgrade the minion, so give each field that is added to these types a default.

use super::holds::RunRevisions;
use super::snapshot::{Snapshot, path_bytes};
use saltern_modules::undo::Reversal;
use saltern_wire::codec::Encoded;
use saltern_wire::{JobId, cast};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;

/// The name of the log in a run's directory.
pub(super) const LOG_FILE: &str = "log";

/// The name of the file, beside the log, that holds the copies of files one after another.
pub(super) const CONTENT_FILE: &str = "content";

/// One fact about a run. The field `state` counts the log's [`Record::State`] records from 0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The first record.
    Run(RunInfo),
    /// A state is about to make its first change.
    State(StateInfo),
    /// A path is about to change.
    Before {
        state: usize,
        #[serde(with = "path_bytes")]
        path: PathBuf,
        snapshot: Snapshot,
        backup: Backup,
    },
    /// A recorded path is about to change again.
    Again {
        state: usize,
        #[serde(with = "path_bytes")]
        path: PathBuf,
    },
    /// A recorded path must stay as the run leaves it, although the journal has its former content.
    Final {
        #[serde(with = "path_bytes")]
        path: PathBuf,
        reason: String,
    },
    /// The run has left a path like this.
    After {
        #[serde(with = "path_bytes")]
        path: PathBuf,
        snapshot: Snapshot,
    },
    /// A change is about to be made that this call reverses.
    Call { state: usize, reversal: Reversal },
    /// A change is about to be made that cannot be undone.
    Irreversible { state: usize, reason: String },
    /// The state's further records are not synced, so some may be missing unless it has finished.
    Unsynced { state: usize },
    /// A state has ended.
    Finished {
        state: usize,
        /// Whether it is known to have changed nothing.
        is_unchanged: bool,
        /// Whether its result has a diff.
        has_shown_diff: bool,
    },
    /// The run has ended, and its secrets have been dealt with.
    Closed,
    /// The undo `by` has made the call of the record at `position`.
    Called { position: usize, by: JobId },
    /// The undo `by` has ended. An automatic undo has the jid of the run itself.
    Undone { by: JobId },
    /// A state with `undo: false` is about to change a path. No undo may reverse that change, and
    /// the journal keeps no content of the path.
    Private {
        #[serde(with = "path_bytes")]
        path: PathBuf,
    },
}

impl Encoded for Record {
    const KIND: u8 = 238;
}

/// The facts about a whole run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RunInfo {
    /// The time on the host's wall clock at which the run began, in Unix microseconds.
    pub started_micros: u64,
    pub revisions: RunRevisions,
    /// The key under which the record of applied states notes that the run's plan is done.
    pub plan_key: Option<u64>,
    /// The place of the run in the order of the host's journals. The wall clock can go back.
    pub sequence: u64,
}

/// The description of a state, without its arguments.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StateInfo {
    /// The state function, such as `file.managed`.
    pub function: String,
    /// The state's ID, with its secrets masked.
    pub id: String,
    pub environment: String,
    /// The name of the SLS, or nothing for a state from the arguments of a call.
    pub sls: String,
    /// The key of the state's resource in the record of applied states.
    pub resource: u64,
    /// The stamp of the reactions that the state makes due, if there are any.
    pub stamp: Option<u64>,
    /// Whether the state asks that its changes are not shown.
    pub is_hidden: bool,
    /// Whether the state may write content that it has taken from another file of the host.
    pub copies_host_files: bool,
}

/// The copy of what was at a path.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Backup {
    /// The snapshot says everything.
    Needless,
    /// The content is at this offset of [`CONTENT_FILE`].
    At(u64),
    /// There is no copy, for this reason. The path stays as the run has left it.
    Missing(String),
}

/// Returns `record` as it is appended to a log.
pub(super) fn encode(record: &Record) -> Vec<u8> {
    let body = saltern_wire::encode(record);
    let length: u32 = cast::saturating(body.len());
    [&length.to_be_bytes()[..], &checksum(&body), &body].concat()
}

/// Returns the intact records at the start of `log`, and their size in bytes.
///
/// Fails if an intact record cannot be read, because a newer version has written it.
pub(super) fn decode(log: &[u8]) -> io::Result<(Vec<Record>, u64)> {
    let mut records = Vec::new();
    let mut unread = log;
    while let Some((length, rest)) = unread.split_first_chunk()
        && let Some((expected, rest)) = rest.split_first_chunk()
        && let Some((body, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        && checksum(body) == *expected
    {
        records.push(saltern_wire::decode(body).map_err(io::Error::other)?);
        unread = rest;
    }
    Ok((records, (log.len() - unread.len()) as u64))
}

fn checksum(body: &[u8]) -> [u8; 8] {
    let hash = blake3::hash(body);
    std::array::from_fn(|at| hash.as_bytes()[at])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-undo-record" => Record);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_ends_before_its_first_damaged_record() {
        let first = encode(&Record::Closed);
        let log = [first.clone(), encode(&Record::Unsynced { state: 7 })].concat();
        assert_eq!(decode(&log).unwrap().0.len(), 2);

        for length in first.len()..log.len() {
            let mut damaged = log[..length].to_vec();
            assert_eq!(decode(&damaged).unwrap(), (vec![Record::Closed], first.len() as u64));
            damaged.resize(4096, 0);
            assert_eq!(decode(&damaged).unwrap(), (vec![Record::Closed], first.len() as u64));
        }
    }
}
