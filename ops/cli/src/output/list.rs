//! The output of every command that lists something: a table for people, and the items for
//! programs.

use super::table::{ROWS_MAX, Table};
use super::{Printable, document};
use saltern_wire::Value;
use serde::Serialize;

/// A list that people see as a table, and that programs get as its items.
pub struct List {
    items: Vec<Value>,
    /// The document for `json` and `yaml`, unless that is the array of the items.
    envelope: Option<Value>,
    table: Table,
    /// The number of rows that a terminal gets, apart from failures.
    rows_max: usize,
}

impl List {
    /// Creates the list of `items`, which `table` shows. A terminal gets a shortened table.
    pub fn new<T: Serialize>(items: &[T], table: Table) -> Self {
        let items = items.iter().map(document).collect();
        Self { items, envelope: None, table, rows_max: ROWS_MAX }
    }

    /// Creates one page of a list that `--limit` bounds. No row is left out, because the next page
    /// begins after the last one.
    pub fn page<T: Serialize>(items: &[T], table: Table) -> Self {
        Self { rows_max: usize::MAX, ..Self::new(items, table) }
    }

    /// Makes `envelope`, which contains the items, the document for `json` and `yaml`.
    pub fn within<T: Serialize>(self, envelope: &T) -> Self {
        Self { envelope: Some(document(envelope)), ..self }
    }
}

impl Printable for List {
    fn document(&self) -> Value {
        self.envelope.clone().unwrap_or_else(|| self.items.clone().into())
    }

    fn lines(&self) -> Vec<Value> {
        self.items.clone()
    }

    fn text(&self) -> String {
        if self.table.is_empty() { String::new() } else { self.table.text() }
    }

    fn short_text(&self) -> Option<String> {
        self.table.shortened(self.rows_max).map(|table| table.text())
    }

    fn table(&self) -> Table {
        self.table.clone()
    }
}
