//! The `table` output format: columns under upper-case headings. Cells are never wrapped or
//! truncated, so that other tools can process the lines. Only [`Table::shortened`], which is for
//! terminals, leaves anything out.

use super::style;
use saltern_wire::text::plural;

/// The number of rows of a shortened table. With its notes, it fits on one screen.
pub const ROWS_MAX: usize = 40;

/// The number of characters to which a shortened table cuts the cells of a wide column.
const CELL_CHARS_MAX: usize = 40;

/// A text table under construction, with optional lines above and below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The lines that are printed above the headings.
    lead: Vec<String>,
    heading: Vec<&'static str>,
    rows: Vec<Row>,
    /// The headings of the columns whose cells may be cut.
    wide_columns: Vec<&'static str>,
    footer: Vec<String>,
}

/// One row of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Row {
    cells: Vec<String>,
    /// Whether the row reports a failure, and is therefore never left out.
    is_failure: bool,
}

impl Table {
    /// Creates an empty table with the given column headings.
    pub fn new(heading: &[&'static str]) -> Self {
        Self {
            lead: Vec::new(),
            heading: heading.to_vec(),
            rows: Vec::new(),
            wide_columns: Vec::new(),
            footer: Vec::new(),
        }
    }

    /// Lets [`Self::shortened`] cut the cells below `heading`. This is for a column such as a
    /// target, which can name every minion, and never for the reason of a failure.
    pub fn with_wide_column(mut self, heading: &'static str) -> Self {
        self.wide_columns.push(heading);
        self
    }

    /// Adds a row, which must have one cell per heading. Newlines and control characters in the
    /// cells are replaced with `?`.
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.row_with_verdict(cells, false);
    }

    /// Adds a row like [`Self::row`]. If it `is_failure`, a shortened table keeps it.
    pub fn row_with_verdict<const N: usize>(&mut self, cells: [String; N], is_failure: bool) {
        self.row_from_slice(&cells, is_failure);
    }

    /// Adds a row like [`Self::row_with_verdict`], to a table whose number of columns varies.
    pub fn row_from_slice(&mut self, cells: &[String], is_failure: bool) {
        let cells = cells.iter().map(|cell| style::sanitize(cell)).collect();
        self.rows.push(Row { cells, is_failure });
    }

    /// Returns whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the table with every failure, and with as many of its first other rows as make
    /// `rows_max`. The cells of wide columns are cut. Returns `None` if nothing would be left out.
    pub fn shortened(&self, rows_max: usize) -> Option<Self> {
        let mut short = self.clone();

        let failures = self.rows.iter().filter(|row| row.is_failure).count();
        let mut room = rows_max.saturating_sub(failures);
        short.rows.retain(|row| {
            let fits = room > 0;
            room -= usize::from(fits && !row.is_failure);
            fits || row.is_failure
        });
        let left_out = self.rows.len() - short.rows.len();
        if left_out > 0 {
            short.footer.insert(0, format!("… and {}", plural(left_out, "more row")));
        }

        for row in &mut short.rows {
            for (cell, heading) in row.cells.iter_mut().zip(&self.heading) {
                if self.wide_columns.contains(heading) && cell.chars().count() > CELL_CHARS_MAX {
                    *cell = cell.chars().take(CELL_CHARS_MAX - 1).chain(['…']).collect();
                }
            }
        }

        (short != *self).then_some(short)
    }

    /// Adds lines to print above the headings.
    pub fn add_preamble<'a>(&mut self, lines: impl Iterator<Item = &'a str>) {
        self.lead.extend(lines.map(str::to_owned));
    }

    /// Adds a line to print below the rows, or directly below the headings if there are no rows.
    pub fn note(&mut self, line: impl Into<String>) {
        self.footer.push(line.into());
    }

    /// Renders the table. Empty cells are shown as `-`, and every line ends with a newline.
    pub fn text(&self) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_header(self.heading.iter().copied());
        for Row { cells, .. } in &self.rows {
            table.add_row(
                cells.iter().map(|cell| if cell.is_empty() { "-" } else { cell.as_str() }),
            );
        }

        // `comfy_table` pads each cell on both sides. Remove the leading space, which would get in
        // the way of tools such as `cut`.
        let mut out: String = self.lead.iter().map(|line| format!("{line}\n")).collect();
        for line in table.lines() {
            out.push_str(line.strip_prefix(' ').unwrap_or(&line).trim_end());
            out.push('\n');
        }

        for line in &self.footer {
            out.push_str(line);
            out.push('\n');
        }

        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(&["MINION", "STATE"]);
        table.row(["web-a".into(), "accepted".into()]);
        table.row(["a-much-longer-name".into(), String::new()]);
        table.row(["x\ny".into(), "\u{1b}[31mred".into()]);
        table.note("3 in all");

        let expect = "\
MINION              STATE
web-a               accepted
a-much-longer-name  -
x?y                 ?[31mred
3 in all
";
        assert_eq!(table.text(), expect);
    }

    #[test]
    fn a_shortened_table_keeps_every_failure() {
        let mut table = Table::new(&["MINION"]);
        for name in ["a", "b", "failed-c", "d", "failed-e"] {
            table.row_with_verdict([name.into()], name.starts_with("failed"));
        }
        let shortened = |rows_max| table.shortened(rows_max).map(|table| table.text());

        assert_eq!(shortened(5), None);
        assert_eq!(shortened(3).unwrap(), "MINION\na\nfailed-c\nfailed-e\n… and 2 more rows\n");
        assert_eq!(shortened(1).unwrap(), "MINION\nfailed-c\nfailed-e\n… and 3 more rows\n");
    }

    #[test]
    fn a_shortened_table_cuts_only_its_wide_columns() {
        let mut table = Table::new(&["TARGET", "REASON"]).with_wide_column("TARGET");
        table.row(["t".repeat(50), "r".repeat(50)]);

        let text = table.shortened(ROWS_MAX).unwrap().text();

        assert!(text.ends_with(&format!("\n{}…  {}\n", "t".repeat(39), "r".repeat(50))), "{text}");
    }
}
