//! A buffer of row changes, layered over the stored tables.
//!
//! The state machine applies several commands before it writes their changes as one batch. Reading
//! through the overlay lets each command see the changes of the earlier ones.

use crate::bad_row::BadRow;
use crate::error::StoreError;
use crate::kv::{Batch, Direction, Key, KeyRange, Kv, Row, RowVisitor, Table};
use crate::table::account::{Lifetime, Meter, row_bytes};
use crate::table::chain::ChangeHasher;
use crate::table::timeline::Horizons;
use crate::table::usable::LeftOutRows;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// Read access to table rows, either directly in a database instance or through an [`Overlay`] of
/// buffered changes.
pub(crate) trait Read {
    /// Returns the value of `key` in `table`, or `None` if there is no such row.
    ///
    /// Fails if the storage engine cannot read the row.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Calls `visit` with each row of `table` whose key is in `span`, in the order `direction`.
    ///
    /// Fails if the storage engine cannot read the rows.
    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError>;

    /// Returns up to `limit` rows of `table` whose keys are in `span`, in the order `direction`.
    ///
    /// Fails if the storage engine cannot read the rows.
    fn scan(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        if limit == 0 {
            return Ok(rows);
        }

        self.visit(table, span, direction, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(rows)
    }
}

impl Read for Arc<dyn Kv> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.as_ref().get(table, key)
    }

    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        self.as_ref().visit(table, span, direction, visit)
    }
}

/// The key and the new value of a changed row. A value of `None` marks a deleted row.
type BufferedRow<'a> = (&'a [u8], Option<&'a [u8]>);

/// The buffered row changes of a group of log entries that are applied together, layered over the
/// stored tables.
///
/// Rows are written in key order, so the resulting batch does not depend on the order in which
/// different rows were changed.
pub(crate) struct Overlay {
    base: Arc<dyn Kv>,
    /// The running hash of the changes that the current log entry has made.
    pub(crate) trace: ChangeHasher,
    /// The times at which scans of the table of timers can start, for each kind of timer.
    pub(crate) horizons: Horizons,
    /// The meter of the account that pays for the rows that are being written, if one does.
    pub(crate) meter: Option<Meter>,
    /// The changed rows of each table. `None` marks a deleted row.
    rows: BTreeMap<Table, BTreeMap<Key, Option<Vec<u8>>>>,
    /// The key ranges that are deleted from `base`. Rows inserted there afterwards are in `rows`.
    deleted_ranges: Vec<(Table, KeyRange)>,
    /// The bad rows that the in-memory index lacks, so that commands would take them for absent.
    protected: Arc<LeftOutRows>,
    /// The first row that should not have been written.
    bad_write: Option<Box<BadRow>>,
}

/// The tables whose rows are also held in memory. A row that is written there must decode again,
/// or else a master that has restarted would decide differently from the others.
const TABLES_IN_MEMORY: [Table; 10] = [
    Table::Meta,
    Table::Keys,
    Table::Minions,
    Table::Jobs,
    Table::OpenJobs,
    Table::JobEnds,
    Table::Tokens,
    Table::Environments,
    Table::Pillar,
    Table::Automations,
];

impl Overlay {
    pub(crate) fn new(base: Arc<dyn Kv>, horizons: Horizons) -> Self {
        Self {
            base,
            trace: ChangeHasher::default(),
            horizons,
            meter: None,
            rows: BTreeMap::new(),
            deleted_ranges: Vec::new(),
            protected: Arc::default(),
            bad_write: None,
        }
    }

    /// Makes [`Self::check_writes`] fail after one of `rows` is replaced or deleted.
    pub(crate) fn protect_rows(&mut self, rows: Arc<LeftOutRows>) {
        self.protected = rows;
    }

    /// Allows all rows to be replaced and deleted again.
    pub(crate) fn unprotect_rows(&mut self) {
        self.protected = Arc::default();
    }

    /// Fails with `BadRow` if a protected row was changed, or if a row that is also held in memory
    /// was written but does not decode. The changes must then not be stored.
    pub(crate) fn check_writes(&self) -> Result<(), StoreError> {
        self.bad_write.clone().map_or(Ok(()), |bad| Err(StoreError::BadRow(bad)))
    }

    /// Notes a change of the row `key` for [`Self::check_writes`]. `value` is `None` for a
    /// deletion.
    fn inspect_write(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        if !self.protected.is_empty()
            && let Some((row, cause)) = self.protected.get_key_value(&super::row_id(table, key))
        {
            let bad = BadRow { row: row.clone(), cause: cause.clone() };
            self.bad_write.get_or_insert(Box::new(bad));
        }

        if let Some(value) = value.filter(|_| TABLES_IN_MEMORY.contains(&table))
            && let Err(StoreError::BadRow(mut bad)) = super::check(table, key, value)
        {
            bad.cause = format!("a new value was not stored, because of this error: {}", bad.cause);
            self.bad_write.get_or_insert(bad);
        }
    }

    pub(crate) fn put(&mut self, table: Table, key: Key, value: impl Into<Vec<u8>>) {
        let value = value.into();
        self.inspect_write(table, &key, Some(&value));
        self.measure(table, &key, Some(&value));
        self.trace.put(table, &key, &value);
        self.rows.entry(table).or_default().insert(key, Some(value));
    }

    pub(crate) fn delete(&mut self, table: Table, key: Key) {
        self.inspect_write(table, &key, None);
        self.measure(table, &key, None);
        self.trace.delete(table, &key);
        self.rows.entry(table).or_default().insert(key, None);
    }

    pub(crate) fn delete_range(&mut self, table: Table, span: KeyRange) {
        self.trace.clear(table, &span);
        self.rows.entry(table).or_default().retain(|key, _| !span.contains(key));
        self.deleted_ranges.push((table, span));
    }

    /// Converts the buffered changes into a write batch. Range deletions come first, followed by
    /// the changed rows in key order.
    pub(crate) fn into_batch(self) -> Batch {
        let mut batch = Batch::default();
        for (table, span) in self.deleted_ranges {
            // All keys begin with the shard prefix, so every range that is deleted has an upper
            // bound.
            if let Some(end) = span.end {
                batch.delete_range(table, span.start, end);
            }
        }

        for (table, rows) in self.rows {
            for (key, value) in rows {
                match value {
                    Some(value) => batch.put(table, key, value),
                    None => batch.delete(table, key),
                }
            }
        }

        batch
    }

    /// Adds the new `value` of a row to the meter, if one runs. `None` stands for a deletion.
    fn measure(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let Some(meter) = &self.meter else { return };
        let Some(lifetime) = Lifetime::of(table, key, &meter.account) else { return };

        // A row that never expires is paid for only once, however often it is replaced.
        let replaced = if lifetime == Lifetime::Minion { self.get(table, key) } else { Ok(None) };
        let Some(meter) = &mut self.meter else { return };
        match replaced {
            Ok(old) => meter.add(lifetime, row_bytes(key, value) - row_bytes(key, old.as_deref())),
            Err(error) => meter.failure = Some(error),
        }
    }

    /// Returns whether a buffered range deletion covers `key`.
    fn is_range_deleted(&self, table: Table, key: &[u8]) -> bool {
        self.deleted_ranges
            .iter()
            .any(|(range_table, span)| *range_table == table && span.contains(key))
    }

    /// Iterates over the buffered rows in `span`, in the order `direction`. A value of `None` marks
    /// a deleted row.
    ///
    /// The iterator is lazy, because there may be thousands of rows when the caller needs only one.
    fn buffered_rows<'a>(
        &'a self,
        table: Table,
        span: &'a KeyRange,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = BufferedRow<'a>> + 'a> {
        let Some(rows) = self.rows.get(&table) else { return Box::new(std::iter::empty()) };
        let end = match &span.end {
            Some(end) if *end <= span.start => return Box::new(std::iter::empty()),
            Some(end) => Bound::Excluded(end.as_slice()),
            None => Bound::Unbounded,
        };
        let rows = rows.range::<[u8], _>((Bound::Included(span.start.as_slice()), end));
        let rows = rows.map(|(key, value)| (&**key, value.as_deref()));
        match direction {
            Direction::Forward => Box::new(rows),
            Direction::Backward => Box::new(rows.rev()),
        }
    }
}

impl Read for Overlay {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(value) = self.rows.get(&table).and_then(|rows| rows.get(key)) {
            return Ok(value.clone());
        }
        if self.is_range_deleted(table, key) {
            return Ok(None);
        }
        self.base.get(table, key)
    }

    /// Calls `visit` with each row of `table` in `span`, as if the buffered changes had been
    /// written to the underlying store. A buffered change of `None` is a deletion.
    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        // Merge two sorted sequences: the stored rows and the buffered changes.
        let mut buffered = self.buffered_rows(table, span, direction).peekable();
        let mut flow = ControlFlow::Continue(());
        self.base.visit(table, span, direction, &mut |key, value| {
            let comes_first = |buffered_key: &[u8]| match direction {
                Direction::Forward => buffered_key < key,
                Direction::Backward => buffered_key > key,
            };

            // First visit the buffered rows that come before this stored row.
            while let Some((buffered_key, change)) =
                buffered.next_if(|(buffered_key, _)| comes_first(buffered_key))
            {
                if let Some(change) = change {
                    flow = visit(buffered_key, change);
                    if flow.is_break() {
                        return flow;
                    }
                }
            }

            // Then visit the stored row, unless a buffered change replaces or deletes it.
            let replaced = buffered.next_if(|(buffered_key, _)| *buffered_key == key);
            flow = match replaced {
                Some((_, Some(change))) => visit(key, change),
                Some((_, None)) => ControlFlow::Continue(()),
                None if self.is_range_deleted(table, key) => ControlFlow::Continue(()),
                None => visit(key, value),
            };

            flow
        })?;

        if flow.is_break() {
            return Ok(());
        }

        // Finally visit the buffered rows that come after the last stored row.
        for (buffered_key, change) in buffered {
            if let Some(change) = change
                && visit(buffered_key, change).is_break()
            {
                return Ok(());
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Engine;
    use crate::kv::memory::MemoryEngine;
    use std::path::Path;

    fn keys(overlay: &Overlay, span: &KeyRange, direction: Direction) -> Vec<u8> {
        let rows = overlay.scan(Table::Meta, span, direction, usize::MAX).expect("memory");
        rows.into_iter().map(|(key, _)| key[0]).collect()
    }

    /// Checks that an overlay, which buffers the changes of a transaction, shows them merged with
    /// the stored rows.
    #[test]
    fn reads_see_base_and_changes_as_one() {
        let kv = MemoryEngine::new().open_state(Path::new("state")).expect("opens");
        let mut batch = Batch::default();
        for key in [1u8, 3, 5, 7, 9] {
            batch.put(Table::Meta, [key], [key]);
        }

        kv.write(batch).expect("writes");

        // Insert, replace and delete rows in the overlay. Key 7 is inserted again after its range
        // was deleted.
        let mut overlay = Overlay::new(kv.clone(), Horizons::default());
        overlay.put(Table::Meta, [4][..].into(), [40]);
        overlay.put(Table::Meta, [5][..].into(), [50]);
        overlay.delete(Table::Meta, [1][..].into());
        overlay.put(Table::Meta, [8][..].into(), [80]);
        overlay.delete_range(Table::Meta, KeyRange::between([7], [9]));
        overlay.put(Table::Meta, [7][..].into(), [70]);

        assert_eq!(keys(&overlay, &KeyRange::all(), Direction::Forward), [3, 4, 5, 7, 9]);
        assert_eq!(keys(&overlay, &KeyRange::all(), Direction::Backward), [9, 7, 5, 4, 3]);
        assert_eq!(keys(&overlay, &KeyRange::between([4], [9]), Direction::Backward), [7, 5, 4]);
        assert_eq!(overlay.get(Table::Meta, &[7]).expect("memory"), Some(vec![70]));
        assert_eq!(overlay.get(Table::Meta, &[8]).expect("memory"), None);

        // Writing the batch gives the same rows that the overlay showed.
        let expected = overlay
            .scan(Table::Meta, &KeyRange::all(), Direction::Forward, usize::MAX)
            .expect("memory");
        kv.write(overlay.into_batch()).expect("writes");
        assert_eq!(
            kv.scan(Table::Meta, &KeyRange::all(), Direction::Forward, 99).expect("memory"),
            expected
        );
    }
}
