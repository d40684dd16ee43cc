//! The commands with which an operator gets past a bad row or a poisonous log entry (ADR 110).

use crate::bad_row::RowId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A command that repairs the replicated state after a bug.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairCommand {
    /// Deletes a bad row. If the row describes a job, the whole job is deleted.
    ///
    /// Refused if the row has changed, or if a master cannot run without it.
    DiscardRow {
        /// The name of the row.
        row: RowId,
        /// The BLAKE3 hash of the row's value, or `None` if the row is missing.
        #[serde(with = "serde_bytes")]
        digest: Option<[u8; 32]>,
    },
    /// Stands in the place of a log entry that an operator has skipped. It is always refused, and
    /// the refusal is audited. A retry of the skipped request gets the same refusal.
    Skipped {
        /// The entry that was skipped.
        entry: EntryId,
        /// The name of the user or token that had sent the skipped command, if any.
        sender: Option<String>,
    },
}

/// The identity of a log entry, written like `4711-9f86d081884c7d65`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryId {
    /// The log index.
    pub index: u64,
    /// The first eight bytes of the BLAKE3 hash of the encoded proposal.
    pub digest: u64,
}

impl EntryId {
    /// Returns the identity of the log entry `index`, whose encoded proposal is `bytes`.
    pub fn of(index: u64, bytes: &[u8]) -> Self {
        let hash = blake3::hash(bytes);
        let digest = hash.as_bytes().first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
        Self { index, digest }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:016x}", self.index, self.digest)
    }
}

/// The error for a text that is not an [`EntryId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("give the entry as `saltern-master recover skip` shows it, such as 4711-9f86d081884c7d65")]
pub struct InvalidEntryId;

impl FromStr for EntryId {
    type Err = InvalidEntryId;

    fn from_str(text: &str) -> Result<Self, InvalidEntryId> {
        let (index, digest) = text.split_once('-').ok_or(InvalidEntryId)?;
        Ok(Self {
            index: index.parse().map_err(|_| InvalidEntryId)?,
            digest: u64::from_str_radix(digest, 16).map_err(|_| InvalidEntryId)?,
        })
    }
}
