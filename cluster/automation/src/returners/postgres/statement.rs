//! Builds the one SQL statement that writes a batch and moves the returner's position.
//!
//! All data travels in parameters, as one array of texts for each column. The statement names only
//! the tables for which the batch has rows, so a database needs only the tables that are used.

use super::OWN_ROW;
use crate::returners::Batch;
use saltern_model::automation::returner::postgres::Columns;
use saltern_model::event::Event;
use saltern_wire::Value;

/// The number of parameters before the arrays: four for the key of the returner's row, the expected
/// position (`$5`), the new position (`$6`) and the master's name (`$7`).
const TEXT_PARAMETERS: usize = 7;

/// The replacement for a NUL character, which PostgreSQL cannot store in `jsonb`.
const REPLACEMENT: &str = "\u{fffd}";

/// A statement that returns one row if it has written the batch, and none if the position differed.
pub(super) struct Statement {
    pub(super) sql: String,
    /// The parameters from `$8` on.
    pub(super) arrays: Vec<Vec<String>>,
}

impl Statement {
    pub(super) fn new(batch: &Batch<'_>, columns: Columns) -> Self {
        let json = match columns {
            Columns::Jsonb => "jsonb",
            Columns::Text => "text",
        };
        let sql = format!(
            "WITH moved AS (UPDATE saltern_cursor SET last_event = $6 \
             WHERE {OWN_ROW} AND last_event = $5 RETURNING 1)"
        );
        let mut statement = Self { sql, arrays: Vec::new() };

        statement.insert(
            "jids (jid, load)",
            &format!("c0, c1::{json}"),
            "ON CONFLICT DO NOTHING",
            batch.jobs().map(|event| job_row(event, columns)),
        );
        statement.insert(
            "salt_returns (fun, jid, return, id, success, full_ret, alter_time)",
            &format!("c0, c1, c2::{json}, c3, c4, c5::{json}, c6::timestamptz"),
            "",
            batch.returns().map(|event| return_row(event, columns)),
        );
        statement.insert(
            "salt_events (tag, data, alter_time, master_id)",
            &format!("c0, c1::{json}, c2::timestamptz, $7"),
            "",
            batch.events().map(|event| event_row(event, columns)),
        );

        statement.sql.push_str(" SELECT 1 FROM moved");
        statement
    }

    /// Adds the insertion of `rows` into `table`, unless there are none. `values` computes the
    /// table's columns from the fields of a row, which are called `c0`, `c1` and so on.
    fn insert<const FIELDS: usize>(
        &mut self,
        table: &str,
        values: &str,
        on_conflict: &str,
        rows: impl Iterator<Item = [String; FIELDS]>,
    ) {
        let mut arrays = vec![Vec::new(); FIELDS];
        for row in rows {
            for (array, field) in arrays.iter_mut().zip(row) {
                array.push(field);
            }
        }
        if arrays.iter().all(Vec::is_empty) {
            return;
        }

        let first = TEXT_PARAMETERS + self.arrays.len() + 1;
        let parameters: Vec<String> = (0..FIELDS).map(|at| format!("${}", first + at)).collect();
        let names: Vec<String> = (0..FIELDS).map(|at| format!("c{at}")).collect();
        self.sql.push_str(&format!(
            ", insert{first} AS (INSERT INTO {table} SELECT {values} FROM unnest({}) AS batch ({}) \
             WHERE EXISTS (SELECT 1 FROM moved) {on_conflict})",
            parameters.join(", "),
            names.join(", ")
        ));
        self.arrays.extend(arrays);
    }
}

fn job_row(event: &Event, columns: Columns) -> [String; 2] {
    [text(&event.data["jid"]), json_text(&event.data, columns)]
}

fn return_row(event: &Event, columns: Columns) -> [String; 7] {
    let data = &event.data;
    [
        text(&data["fun"]),
        text(&data["jid"]),
        json_text(&data["return"], columns),
        text(&data["id"]),
        (data["success"] == true).to_string(),
        json_text(data, columns),
        event.time.salt_stamp(),
    ]
}

fn event_row(event: &Event, columns: Columns) -> [String; 3] {
    [event.tag.clone(), json_text(&event.data, columns), event.time.salt_stamp()]
}

/// Returns the text in `value`. It is empty for a field whose job has been deleted.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns `value` as JSON that `columns` can store.
fn json_text(value: &Value, columns: Columns) -> String {
    let json = value.to_string();
    match columns {
        Columns::Text => json,
        Columns::Jsonb => {
            // JSON writes a NUL as `\u0000`. Split at escaped backslashes first, because `\\u0000`
            // is a backslash followed by ordinary text.
            let pieces = json.split(r"\\").map(|piece| piece.replace(r"\u0000", REPLACEMENT));
            pieces.collect::<Vec<_>>().join(r"\\")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_nul_is_replaced_and_only_for_jsonb() {
        let value = json!({ "a\0": ["b\0c", "\\u0000", "\\\0"] });

        let expected = json!({ "a\u{fffd}": ["b\u{fffd}c", "\\u0000", "\\\u{fffd}"] });
        assert_eq!(json_text(&value, Columns::Jsonb), expected.to_string());
        assert_eq!(json_text(&value, Columns::Text), value.to_string());
    }
}
