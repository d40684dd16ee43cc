//! The `table` output format: columns under upper-case headings. Cells are never wrapped or
//! truncated, so that other tools can process the lines.

use super::style;

/// A text table under construction, with optional lines above and below it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The lines that are printed above the headings.
    lead: Vec<String>,
    heading: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    footer: Vec<String>,
}

impl Table {
    /// Creates an empty table with the given column headings.
    pub fn new(heading: &[&'static str]) -> Self {
        Self { lead: Vec::new(), heading: heading.to_vec(), rows: Vec::new(), footer: Vec::new() }
    }

    /// Adds a row, which must have one cell per heading. Newlines and control characters in the
    /// cells are replaced with `?`.
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.iter().map(|cell| style::sanitize(cell)).collect());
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
        for row in &self.rows {
            table.add_row(row.iter().map(|cell| if cell.is_empty() { "-" } else { cell.as_str() }));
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
}
