//! The results of a state run as a table, which is small to store and cheap to read (ADR 99).
//!
//! The entries of a state run differ mostly in a few fields, such as the name and the duration.
//! These fields are moved into *columns*. What remains of an entry is its *shape*, and equal shapes
//! are stored once. A highstate that changes nothing usually has a single shape. The sender of a
//! return packs the table, and the masters store those bytes. Limits count the expanded size.
//!
//! **Invariants.** A table serializes exactly like the value from which it was made, including the
//! order of keys and the types of numbers. Columns come from minions, and are checked completely
//! when a table is built from them. Reading a table cannot fail.

mod columns;
mod packed;

pub(crate) use packed::{pack, stated_bytes, unpack};

use crate::Value;
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use std::ops::Range;

/// The fields that have a column. The order of the text columns is part of the stored format.
const COLUMNS: [(&str, Column); 9] = [
    ("name", Column::Text(NAME)),
    ("__id__", Column::Text(2)),
    ("comment", Column::Text(3)),
    ("__sls__", Column::Text(4)),
    ("__source__", Column::Text(5)),
    ("__hash__", Column::Text(6)),
    ("__run_num__", Column::RunNumber),
    ("start_time", Column::StartTime),
    ("duration", Column::Duration),
];

/// The text column of the states' names.
const NAME: usize = 0;
/// The text column of the states' tags, which are the keys of the return.
const TAG: usize = 1;
const TEXT_COLUMNS: usize = 7;

/// The value that a shape has for a field that was moved into its column.
const MOVED: Value = Value::Bool(false);

/// The form of a start time.
const MIDNIGHT: [u8; 15] = *b"00:00:00.000000";

/// The position and the base of each digit of a start time.
const TIME_DIGITS: [(usize, u8); 12] = [
    (0, 10),
    (1, 10),
    (3, 6),
    (4, 10),
    (6, 6),
    (7, 10),
    (9, 10),
    (10, 10),
    (11, 10),
    (12, 10),
    (13, 10),
    (14, 10),
];

/// The results of a state run. It serializes as Salt's mapping from tags to entries.
#[derive(Debug)]
pub struct StateTable {
    shapes: Vec<Shape>,
    rows: Vec<Row>,
    /// The texts of all rows.
    text: String,
}

#[derive(Debug, Clone, Copy)]
enum Column {
    Text(usize),
    RunNumber,
    StartTime,
    Duration,
}

#[derive(Debug)]
struct Shape {
    /// A mapping with all keys of the entry.
    entry: Value,
    /// For each field of `entry`, the column into which it was moved.
    columns: Vec<Option<Column>>,
}

/// One state. The columns that its shape does not use are ignored.
#[derive(Debug)]
struct Row {
    shape: usize,
    texts: [Range<usize>; TEXT_COLUMNS],
    numbers: Numbers,
}

#[derive(Debug, Clone, Copy, Default)]
struct Numbers {
    run_number: i64,
    /// The start time, in microseconds since midnight.
    start_micros: i64,
    duration_micros: u32,
}

/// The value of one field of an entry.
#[derive(Serialize)]
#[serde(untagged)]
enum Cell<'a> {
    OfShape(&'a Value),
    Text(&'a str),
    Integer(i64),
    Float(f64),
    #[serde(serialize_with = "serialize_time")]
    Time(i64),
}

/// The complete entry of one state.
struct Entry<'a> {
    table: &'a StateTable,
    row: &'a Row,
}

impl StateTable {
    /// Builds the return as a value. This costs several allocations for each field of each state.
    pub fn to_value(&self) -> Value {
        serde_json::json!(self)
    }

    /// Returns the tag and the shape of each state. A shape has `result`, `changes` and all other
    /// fields that decide the state's status.
    pub(crate) fn shapes(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.rows.iter().map(|row| (self.text_of(row, TAG), &self.shapes[row.shape].entry))
    }

    /// Returns the field `key` of the state at `position` in [`Self::shapes`], or null if the state
    /// has no such field.
    pub(crate) fn field(&self, position: usize, key: &str) -> Cow<'_, Value> {
        let row = &self.rows[position];
        let in_shape = &self.shapes[row.shape].entry[key];
        match Column::of(key).filter(|_| *in_shape == MOVED) {
            Some(column) => Cow::Owned(serde_json::json!(self.cell(row, column))),
            None => Cow::Borrowed(in_shape),
        }
    }

    fn text_of(&self, row: &Row, column: usize) -> &str {
        &self.text[row.texts[column].clone()]
    }

    fn cell(&self, row: &Row, column: Column) -> Cell<'_> {
        match column {
            Column::Text(column) => Cell::Text(self.text_of(row, column)),
            Column::RunNumber => Cell::Integer(row.numbers.run_number),
            Column::StartTime => Cell::Time(row.numbers.start_micros),
            Column::Duration => Cell::Float(to_millis(row.numbers.duration_micros)),
        }
    }
}

impl Serialize for StateTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries =
            self.rows.iter().map(|row| (self.text_of(row, TAG), Entry { table: self, row }));
        serializer.collect_map(entries)
    }
}

impl Serialize for Entry<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let shape = &self.table.shapes[self.row.shape];
        let Value::Object(fields) = &shape.entry else { return shape.entry.serialize(serializer) };

        serializer.collect_map(fields.iter().zip(&shape.columns).map(|((key, value), column)| {
            (key, column.map_or(Cell::OfShape(value), |column| self.table.cell(self.row, column)))
        }))
    }
}

impl Column {
    fn of(key: &str) -> Option<Self> {
        COLUMNS.iter().find(|(known, _)| *known == key).map(|(_, column)| *column)
    }
}

impl Numbers {
    /// Returns the likely numbers of the next state, which begins when this one ends.
    fn predict_next(self) -> Self {
        Self {
            run_number: self.run_number.wrapping_add(1),
            start_micros: self.start_micros.wrapping_add(self.duration_micros.into()),
            duration_micros: 0,
        }
    }
}

fn to_millis(micros: u32) -> f64 {
    f64::from(micros) / 1000.0
}

/// Returns the microseconds of a duration in milliseconds, unless they would lose a bit of it.
fn parse_duration(value: &Value) -> Option<u32> {
    let millis = value.as_f64().filter(|_| value.is_f64())?;
    let micros = (millis * 1000.0).round() as u32;
    (to_millis(micros).to_bits() == millis.to_bits()).then_some(micros)
}

/// Formats a start time. Every number gives a text in the form of [`MIDNIGHT`].
fn format_time(micros: i64) -> [u8; 15] {
    let mut text = MIDNIGHT;
    let mut rest = micros.unsigned_abs();
    for (position, base) in TIME_DIGITS.into_iter().rev() {
        text[position] += (rest % u64::from(base)) as u8;
        rest /= u64::from(base);
    }
    text
}

/// Returns the number for which [`format_time`] gives `text`, if there is one.
fn parse_time(text: &str) -> Option<i64> {
    let mut micros = 0;
    for (position, base) in TIME_DIGITS {
        let digit = text.as_bytes().get(position)?.wrapping_sub(b'0');
        micros = micros * i64::from(base) + i64::from(digit);
    }
    (format_time(micros) == text.as_bytes()).then_some(micros)
}

fn serialize_time<S: Serializer>(micros: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(str::from_utf8(&format_time(*micros)).unwrap_or_default())
}
