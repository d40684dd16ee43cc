//! The rows that record the latest report of each minion about a run of its own schedules.
//!
//! They share the table of facts, where their keys are one byte longer than those of the grains. A
//! row has the record kind 166, and is deleted together with its minion's key.

use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::{JobId, Ordinal};
use serde::{Deserialize, Serialize};

/// The byte that follows the ordinal in a row's key.
const SUFFIX: u8 = b's';

/// The latest scheduled run that one minion has reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReporterRow {
    /// The number of the report.
    pub(crate) number: u64,
    /// The local jid under which the minion knows the run.
    pub(crate) run: JobId,
    /// The job that was opened for the run.
    pub(crate) jid: JobId,
    /// The jobs of the minion's scheduled runs that were open after this report.
    pub(crate) open: Vec<JobId>,
    /// The local jid and the job of the latest runs whose reports had no number, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unnumbered: Vec<(JobId, JobId)>,
}

impl Encoded for ReporterRow {
    const KIND: u8 = 166;
}

/// Returns whether `subject`, a key of the table of facts, belongs to a [`ReporterRow`].
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [_, _, _, _, SUFFIX])
}

fn key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), &[SUFFIX]])
}

/// Returns the row of the minion numbered `ordinal`, or `None` if it has reported no run.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, ordinal: Ordinal) -> Result<Option<ReporterRow>, StoreError> {
    super::get(read, Table::Facts, &key(ordinal))
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, row: &ReporterRow) {
    overlay.put(Table::Facts, key(ordinal), saltern_wire::encode(row));
}

pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete(Table::Facts, key(ordinal));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-reporter-row" => ReporterRow);
