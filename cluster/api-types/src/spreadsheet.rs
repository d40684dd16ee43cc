//! Writes lists as comma-separated values.
//!
//! Minions choose much of the text, and a spreadsheet runs a cell that looks like a formula. Such
//! cells therefore get a leading apostrophe.

use std::io;

/// Returns `rows` below `headings`, as CSV. Fails if a row has the wrong number of cells.
pub fn encode(
    headings: impl IntoIterator<Item = impl Into<String>>,
    rows: impl IntoIterator<Item = impl IntoIterator<Item = String>>,
) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(headings.into_iter().map(Into::into).map(defuse))?;
    for row in rows {
        writer.write_record(row.into_iter().map(defuse))?;
    }
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

/// Makes `cell` safe for a terminal and for a spreadsheet. Control characters become spaces, and
/// text that would be read as a formula gets a leading apostrophe.
fn defuse(cell: String) -> String {
    let cell =
        if cell.contains(char::is_control) { cell.replace(char::is_control, " ") } else { cell };
    let is_formula =
        cell.trim_start().starts_with(['=', '+', '-', '@']) && cell.parse::<i64>().is_err();
    if is_formula { format!("'{cell}") } else { cell }
}
