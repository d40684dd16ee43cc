//! The stored form of a [`StateTable`], in which similar data lies together and compresses well.

use super::{
    Column, MIDNIGHT, MOVED, NAME, Numbers, Row, Shape, StateTable, TAG, TEXT_COLUMNS,
    parse_duration, parse_time,
};
use crate::decoder::{VALUE_BYTES, memory_of};
use crate::value::check_return_depth;
use crate::{Decoder, Value, cast};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;

/// The numbers of states that a table may have. A shorter run has little to save, and the upper
/// limit bounds the memory of the rows.
const STATES: RangeInclusive<usize> = 16..=0xffff;

/// The length of MessagePack's header for a mapping with any number of entries in [`STATES`].
const MAPPING_HEADER_BYTES: usize = 3;

/// The character that ends each text of a column.
const END: char = '\0';

/// The character that stands for the state's name, which its tag, ID and comment usually repeat.
const SAME_NAME: &str = "\u{1}";

/// The results of a state run by column. Each list except `shapes` has one item per state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Columns {
    /// The list of distinct shapes.
    shapes: Value,
    texts: [TextColumn; TEXT_COLUMNS],
    /// The positions in `shapes`.
    rows: Vec<u16>,
    /// The run numbers, as differences from their predictions.
    run_numbers: Vec<i64>,
    /// The start times, as differences from their predictions in microseconds.
    starts: Vec<i64>,
    /// The durations, in microseconds.
    durations: Vec<u32>,
}

/// A list of texts, each without the beginning that it shares with the one before it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct TextColumn {
    /// The length of each shared beginning, in bytes.
    #[serde(with = "serde_bytes")]
    shared: Vec<u8>,
    /// The rest of each text, followed by [`END`].
    rests: String,
    #[serde(skip)]
    last: String,
}

/// A shape that borrows from its entry.
struct Fields<'a>(Vec<(&'a str, &'a Value)>);

/// A writer that only counts bytes.
struct ByteCount(usize);

impl Columns {
    /// Arranges the return `value` by column. Returns `None` if it is not the return of a state
    /// run, or if columns cannot represent it exactly.
    pub(super) fn of(value: &Value) -> Option<Self> {
        let entries = value.as_object().filter(|entries| STATES.contains(&entries.len()))?;
        let mut columns = Self::default();
        let mut shapes = Vec::new();
        let mut positions = BTreeMap::new();
        let mut predicted = Numbers::default();

        for (tag, entry) in entries {
            let mut texts = [""; TEXT_COLUMNS];
            texts[TAG] = fitting_text(tag).filter(|tag| tag.contains("_|-"))?;
            let mut numbers = predicted;
            let shape = take_fields(entry, &mut texts, &mut numbers)?;

            // Shapes are compared as bytes, because equal mappings may differ in their order.
            let position = positions.entry(rmp_serde::to_vec(&shape).ok()?).or_insert_with(|| {
                shapes.push(serde_json::json!(shape));
                cast::saturating::<u16>(shapes.len() - 1)
            });
            columns.rows.push(*position);

            let name = texts[NAME];
            for (column, text) in texts.into_iter().enumerate() {
                let is_literal = column == NAME || name.is_empty();
                let text = if is_literal { text.to_owned() } else { text.replace(name, SAME_NAME) };
                columns.texts[column].push(text);
            }

            columns.run_numbers.push(numbers.run_number.wrapping_sub(predicted.run_number));
            columns.starts.push(numbers.start_micros.wrapping_sub(predicted.start_micros));
            columns.durations.push(numbers.duration_micros);
            predicted = numbers.predict_next();
        }

        columns.shapes = shapes.into();
        Some(columns)
    }

    /// Builds the table, which must have exactly `bytes` bytes as plain MessagePack. Returns `None`
    /// if it has not, if the columns are malformed or exceed the limits of a return, or if a tag
    /// occurs twice.
    pub(super) fn into_table(self, bytes: usize) -> Option<StateTable> {
        check_return_depth(&self.shapes).ok()?;
        let Value::Array(shapes) = self.shapes else { return None };
        if !STATES.contains(&self.rows.len()) || shapes.len() > self.rows.len() {
            return None;
        }
        let shapes: Vec<Shape> = shapes.into_iter().map(to_shape).collect::<Option<_>>()?;

        let mut rows = Vec::with_capacity(self.rows.len());
        let mut predicted = Numbers::default();
        for (position, shape) in self.rows.into_iter().enumerate() {
            let numbers = Numbers {
                run_number: predicted.run_number.wrapping_add(*self.run_numbers.get(position)?),
                start_micros: predicted.start_micros.wrapping_add(*self.starts.get(position)?),
                duration_micros: *self.durations.get(position)?,
            };
            rows.push(Row { shape: shape.into(), texts: Default::default(), numbers });
            predicted = numbers.predict_next();
        }

        // A shape is sent once, but is copied for each of its rows when the table is expanded.
        let shape_memory: Vec<usize> = shapes.iter().map(|shape| memory_of(&shape.entry)).collect();
        let mut memory = 0;
        for row in &rows {
            memory += VALUE_BYTES + shape_memory.get(row.shape)?;
            Decoder::RETURN.check_memory(memory).ok()?;
        }

        let mut table = StateTable { shapes, rows, text: String::with_capacity(bytes) };
        for (column, texts) in self.texts.iter().enumerate() {
            texts.expand_into(&mut table, column, bytes)?;
        }

        let tags: HashSet<&str> = table.rows.iter().map(|row| table.text_of(row, TAG)).collect();
        (tags.len() == table.rows.len() && has_size(&table, bytes)).then_some(table)
    }
}

impl TextColumn {
    fn push(&mut self, text: String) {
        let pairs = text.bytes().zip(self.last.bytes()).take(u8::MAX.into());
        let shared = text.floor_char_boundary(pairs.take_while(|(new, old)| new == old).count());

        self.shared.push(cast::saturating::<u8>(shared));
        self.rests.push_str(&text[shared..]);
        self.rests.push(END);
        self.last = text;
    }

    /// Fills the text column `column` of `table`. Returns `None` if the texts are malformed, or if
    /// the table's texts would exceed `bytes_max` bytes.
    fn expand_into(&self, table: &mut StateTable, column: usize, bytes_max: usize) -> Option<()> {
        let mut stored = self.shared.iter().zip(self.rests.split(END));
        let mut current = String::new();
        let mut markers = Vec::new();

        for row in &mut table.rows {
            // Most texts share their markers with the one before, so only the rest is searched.
            let (shared, rest) = stored.next()?;
            let shared = current.get(..usize::from(*shared))?.len();
            current.truncate(shared);
            current.push_str(rest);
            markers.retain(|position| *position < shared);
            let new =
                (shared..).zip(rest.bytes()).filter(|(_, byte)| [*byte] == SAME_NAME.as_bytes());
            markers.extend(new.map(|(position, _)| position));

            // A marker for an empty name would cost time without counting towards the size.
            let name = &row.texts[NAME];
            let start = table.text.len();
            let growth = markers.len().checked_mul(name.len().saturating_sub(1))?;
            let bytes_left = bytes_max.checked_sub(start + current.len())?;
            if growth > bytes_left || (name.is_empty() && !markers.is_empty()) {
                return None;
            }

            let mut copied = 0;
            for marker in &markers {
                table.text.push_str(&current[copied..*marker]);
                table.text.extend_from_within(name.clone());
                copied = marker + SAME_NAME.len();
            }
            table.text.push_str(&current[copied..]);
            row.texts[column] = start..table.text.len();
        }
        Some(())
    }
}

impl Serialize for Fields<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

impl std::io::Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Puts the fields of `entry` that fit their columns into `texts` and `numbers`, and returns the
/// shape. Returns `None` if `entry` is no mapping, or has a field that would look moved.
fn take_fields<'a>(
    entry: &'a Value,
    texts: &mut [&'a str; TEXT_COLUMNS],
    numbers: &mut Numbers,
) -> Option<Fields<'a>> {
    let mut shape = Vec::new();
    for (key, value) in entry.as_object()? {
        let moved = match Column::of(key) {
            None => None,
            Some(_) if *value == MOVED => return None,
            Some(Column::Text(column)) => {
                value.as_str().and_then(fitting_text).map(|text| texts[column] = text)
            }
            Some(Column::RunNumber) => value.as_i64().map(|number| numbers.run_number = number),
            Some(Column::StartTime) => {
                value.as_str().and_then(parse_time).map(|micros| numbers.start_micros = micros)
            }
            Some(Column::Duration) => {
                parse_duration(value).map(|micros| numbers.duration_micros = micros)
            }
        };
        shape.push((key.as_str(), if moved.is_some() { const { &MOVED } } else { value }));
    }
    Some(Fields(shape))
}

/// Returns `text`, unless it has a character with a special meaning in a column.
fn fitting_text(text: &str) -> Option<&str> {
    (!text.contains(END) && !text.contains(SAME_NAME)).then_some(text)
}

fn to_shape(entry: Value) -> Option<Shape> {
    let fields = entry.as_object()?.iter();
    let columns = fields.map(|(key, value)| Column::of(key).filter(|_| *value == MOVED)).collect();
    Some(Shape { entry, columns })
}

/// Returns whether every row of `table` has a shape, and the table has `bytes` bytes as plain
/// MessagePack. Each shape is measured only once.
fn has_size(table: &StateTable, bytes: usize) -> bool {
    let shape_sizes: Vec<usize> = table.shapes.iter().map(|shape| size(&shape.entry)).collect();
    let moved_size = size(&MOVED);

    let mut total = MAPPING_HEADER_BYTES;
    for row in &table.rows {
        let Some(shape) = table.shapes.get(row.shape) else { return false };
        total += size(&table.text_of(row, TAG)) + shape_sizes[row.shape];
        for column in shape.columns.iter().flatten() {
            total -= moved_size;
            total += match column {
                Column::StartTime => 1 + MIDNIGHT.len(),
                Column::Text(_) | Column::RunNumber | Column::Duration => {
                    size(&table.cell(row, *column))
                }
            };
        }
        if total > bytes {
            return false;
        }
    }
    total == bytes
}

/// Returns the length of `value` as MessagePack, in bytes.
fn size(value: &impl Serialize) -> usize {
    let mut count = ByteCount(0);
    // Counting cannot fail, and MessagePack can represent every JSON value.
    let _ = rmp_serde::encode::write(&mut count, value);
    count.0
}
