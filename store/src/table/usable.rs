//! A view of the tables without their bad rows, from which the in-memory index is loaded, for
//! example.

use crate::bad_row::RowId;
use crate::error::StoreError;
use crate::kv::{Direction, KeyRange, RowVisitor, Table};
use crate::table::overlay::Read;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The bad rows that the in-memory index leaves out, each with a description of its defect.
pub(crate) type LeftOutRows = BTreeMap<RowId, String>;

/// A reader whose scans skip the rows that do not decode, and which remembers those rows.
///
/// A row that is read by its key is returned as it is, so that the caller decides whether it can do
/// without the row.
pub(crate) struct UsableRows<'a, R> {
    read: &'a R,
    left_out: RefCell<LeftOutRows>,
}

impl<'a, R: Read> UsableRows<'a, R> {
    pub(crate) fn new(read: &'a R) -> Self {
        Self { read, left_out: RefCell::default() }
    }

    /// Returns the value in `result`, or `None` if a bad row has prevented it. That row then counts
    /// as left out.
    ///
    /// Fails with any other error in `result`.
    pub(crate) fn or_leave_out<T>(
        &self,
        result: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        if let Err(StoreError::BadRow(bad)) = result {
            self.left_out.borrow_mut().insert(bad.row, bad.cause);
            return Ok(None);
        }
        result.map(Some)
    }

    /// Returns the rows that were left out so far, and forgets them.
    pub(crate) fn take_left_out(&self) -> LeftOutRows {
        self.left_out.take()
    }
}

impl<R: Read> Read for UsableRows<'_, R> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.read.get(table, key)
    }

    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let mut failure = None;
        self.read.visit(table, span, direction, &mut |key, row| match self
            .or_leave_out(super::check(table, key, row))
        {
            Ok(Some(())) => visit(key, row),
            Ok(None) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        })?;
        failure.map_or(Ok(()), Err)
    }
}
