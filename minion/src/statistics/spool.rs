//! The files in which rows of statistics wait while no master takes them, for about a day.
//!
//! Each file is a *segment*: one schema, followed by up to an hour of its rows, as records of
//! `record_file`. A segment is sent as one report, so the minion never holds more than one in
//! memory. Its name is `NUMBER-TIME`, with the time of its first row in Unix milliseconds.
//!
//! Damage costs only the records that it touches, or the segment if it touches the schema.

use super::columns::{PackedSchema, SchemaRecord};
use crate::record_file;
use saltern_wire::codec::{Encoded, encode};
use saltern_wire::io::Disk;
use saltern_wire::limits::{SESSION_MESSAGE_BYTES_MAX, STATISTICS_ROWS_PER_REPORT_MAX};
use saltern_wire::statistics::{Row, Schema, SchemaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The time for which the spool keeps a row at least, in milliseconds.
const RETENTION_MS: u64 = 24 * 3_600_000;

/// The maximum time between the first and the last row of a segment, in milliseconds.
const SEGMENT_SPAN_MS_MAX: u64 = 3_600_000;

/// The maximum number of segments. A day at the shortest interval fills 144, and each change of the
/// schema begins another.
const SEGMENTS_MAX: usize = 300;

/// The maximum size of a segment and of a record in it, in bytes. A segment fits into one message.
const SEGMENT_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX;

/// A row as it is encoded in a segment.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct RowRecord(Row);

impl Encoded for RowRecord {
    const KIND: u8 = 225;
}

/// The segments in one directory.
pub(super) struct Spool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The time of each segment's first row in Unix milliseconds, by the segment's number.
    segments: BTreeMap<u64, u64>,
    next_number: u64,
    /// The segment that can take more rows, if any. A segment that has been read cannot.
    open: Option<OpenSegment>,
}

/// The segment to which rows are appended.
struct OpenSegment {
    number: u64,
    first_ms: u64,
    schema: SchemaId,
    rows: usize,
}

impl Spool {
    /// Finds the segments in `dir`, without reading them. A directory that cannot be listed counts
    /// as empty.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        let names = disk.list(&dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the statistics that wait for a master, so the \
                                    host's graphs may have a gap; check the data directory");
            Vec::new()
        });

        let parse = |name: &String| -> Option<(u64, u64)> {
            let (number, first_ms) = name.split_once('-')?;
            Some((number.parse().ok()?, first_ms.parse().ok()?))
        };
        let segments: BTreeMap<u64, u64> = names.iter().filter_map(parse).collect();
        let next_number = segments.keys().last().map_or(0, |last| last.saturating_add(1));
        Self { disk, dir, segments, next_number, open: None }
    }

    /// Returns the numbers of the segments, oldest first.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.segments.keys().copied()
    }

    /// Writes the first of `rows`, and as many of the following ones as fit into the same segment.
    /// Returns how many rows were written. `schema` must be the schema of the first row.
    ///
    /// Fails if the disk cannot be written.
    pub(super) fn append(&mut self, schema: &PackedSchema, rows: &[&Row]) -> io::Result<usize> {
        let Some(first) = rows.first() else { return Ok(0) };
        let mut bytes = Vec::new();

        let mut segment = match self.open.take().filter(|open| open.takes(first)) {
            Some(open) => open,
            None => {
                self.disk.make_dir(&self.dir)?;
                record_file::append(&mut bytes, &schema.bytes);
                let number = self.next_number;
                self.next_number = number.saturating_add(1);
                OpenSegment { number, first_ms: first.sampled_ms, schema: schema.id, rows: 0 }
            }
        };

        let rows_before = segment.rows;
        for row in rows {
            if !segment.takes(row) {
                break;
            }
            record_file::append(&mut bytes, &encode(&RowRecord(Row::clone(row))));
            segment.rows += 1;
        }

        // After a failure the segment stays closed, so that nothing follows a torn record.
        let path = self.path(segment.number, segment.first_ms);
        if let Err(error) = self.disk.append(&path, &bytes) {
            if rows_before == 0 {
                // If this fails too, the next agent finds the file and removes it in time.
                let _ = self.disk.remove(&path);
            }
            return Err(error);
        }

        let written = segment.rows - rows_before;
        self.segments.insert(segment.number, segment.first_ms);
        self.open = Some(segment);
        Ok(written)
    }

    /// Reads the segment `number`, which takes no more rows from now on. Returns `None` if it is
    /// unreadable, or has no intact schema or no intact row.
    pub(super) fn read(&mut self, number: u64) -> Option<(Schema, Vec<Row>)> {
        self.open.take_if(|open| open.number == number);
        let path = self.path(number, *self.segments.get(&number)?);
        let bytes = self.disk.read(&path, SEGMENT_BYTES_MAX as u64).ok()??;

        // Each scan passes over the records of the other kind.
        let mut schema = None;
        record_file::scan(&bytes, SEGMENT_BYTES_MAX, |record: SchemaRecord| {
            schema = Some(record.0);
        });
        let mut rows = Vec::new();
        record_file::scan(&bytes, SEGMENT_BYTES_MAX, |record: RowRecord| rows.push(record.0));

        (!rows.is_empty()).then_some((schema?, rows))
    }

    /// Deletes the segment `number`, if it exists.
    pub(super) fn remove(&mut self, number: u64) {
        self.open.take_if(|open| open.number == number);
        let Some(first_ms) = self.segments.remove(&number) else { return };

        // A file that stays is sent again by the next agent, which changes nothing on the masters.
        if let Err(error) = self.disk.remove(&self.path(number, first_ms)) {
            tracing::debug!(%error, "cannot delete a file of statistics");
        }
    }

    /// Returns the segments that are too old at the wall clock time `now_ms`, or are too many.
    pub(super) fn expired(&self, now_ms: u64) -> Vec<u64> {
        let excess = self.segments.len().saturating_sub(SEGMENTS_MAX);
        let cutoff_ms = now_ms.saturating_sub(RETENTION_MS + SEGMENT_SPAN_MS_MAX);
        self.segments
            .iter()
            .enumerate()
            .filter(|(position, (_, first_ms))| *position < excess || **first_ms < cutoff_ms)
            .map(|(_, (number, _))| *number)
            .collect()
    }

    fn path(&self, number: u64, first_ms: u64) -> PathBuf {
        self.dir.join(format!("{number}-{first_ms}"))
    }
}

impl OpenSegment {
    /// Returns whether `row` belongs into this segment.
    fn takes(&self, row: &Row) -> bool {
        let age_ms = row.sampled_ms.checked_sub(self.first_ms);
        row.schema == self.schema
            && self.rows < STATISTICS_ROWS_PER_REPORT_MAX
            && age_ms.is_some_and(|age_ms| age_ms < SEGMENT_SPAN_MS_MAX)
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-spool-row-record" => RowRecord);
