//! Draws a graph as text. Each character is a Braille pattern, which holds two by four points.

use crate::axis::{Tick, format_time};
use crate::plot::{Grid, Plot, PlottedMark, Point};
use crate::units::format_value;
use anstyle::{AnsiColor, Style};
use saltern_api_types::statistics::{Graph, Line, Mark, MarkKind, Unit};
use saltern_wire::value::is_hidden;

/// The number of columns that the labels of the value axis take, as in `1000 KiB/s`.
const LABEL_COLUMNS: usize = 10;

/// The number of columns from one time label to the next, at least.
const TIME_LABEL_COLUMNS: usize = 12;

/// The maximum number of marks that are explained below a graph. The newest ones are chosen.
const LISTED_MARKS_MAX: usize = 5;

/// The colours of the lines. They repeat if a graph has more lines.
const COLOURS: [AnsiColor; 6] = [
    AnsiColor::Blue,
    AnsiColor::Yellow,
    AnsiColor::Green,
    AnsiColor::Magenta,
    AnsiColor::Cyan,
    AnsiColor::Red,
];

/// The bit of each dot of a Braille pattern, by row and column (Unicode block U+2800).
const DOT_BITS: [[u8; 2]; 4] = [[0x01, 0x08], [0x02, 0x10], [0x04, 0x20], [0x40, 0x80]];

/// The room for a graph, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// The width, including the labels of the value axis.
    pub columns: usize,
    /// The height of the plot alone. The title, the time axis and the legend take further rows.
    pub rows: usize,
}

/// Draws `graphs` of the same period below each other, with a blank line between them. Each has a
/// title, axes, a legend and `marks`, which are explained once at the end. Every line of the text
/// ends with a line feed.
///
/// A legend gives each line's newest, average and highest value. With `colour`, the text has ANSI
/// escape sequences. A `size` that is too small or too large is adjusted.
pub fn draw(graphs: &[&Graph], marks: &[Mark], size: Size, colour: bool) -> String {
    let mut texts = Vec::new();
    for (index, graph) in graphs.iter().enumerate() {
        let is_last = index + 1 == graphs.len();
        texts.push(draw_graph(graph, marks, size, Painter { colour }, is_last));
    }
    texts.join("\n")
}

/// Draws one graph, and explains the `marks` below it if it `is_last`.
fn draw_graph(
    graph: &Graph,
    marks: &[Mark],
    size: Size,
    painter: Painter,
    is_last: bool,
) -> String {
    let stacked = if graph.stacked { " (stacked)" } else { "" };
    let title = painter.paint(Style::new().bold(), &printable(&graph.title));
    let mut lines = vec![format!("{title}{stacked}")];

    if graph.lines.iter().all(|line| line.values.iter().all(Option::is_none)) {
        return format!("{}\n  No samples in this period.\n", lines[0]);
    }

    let columns = size.columns.saturating_sub(LABEL_COLUMNS + 2).clamp(20, 1000);
    let mut canvas = Canvas::new(columns, size.rows.clamp(3, 100));
    let plot = Plot::new(graph, marks, canvas.grid());

    // The first line is drawn last, so that its colour wins where lines cross.
    for (number, segments) in plot.lines.iter().enumerate().rev() {
        for segment in segments {
            canvas.draw_segment(segment, number);
        }
    }

    lines.extend(canvas.rows_with_labels(&plot.value_ticks, painter));
    lines.extend(time_axis(&plot, columns, painter));
    lines.extend(legend(graph, painter));
    if is_last {
        lines.extend(mark_list(&plot.marks, painter));
    }
    lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Applies styles to text, unless colour is off.
#[derive(Debug, Clone, Copy)]
struct Painter {
    colour: bool,
}

impl Painter {
    fn paint(self, style: Style, text: &str) -> String {
        if self.colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Paints `text` in the colour of the graph's line with this `number`.
    fn paint_line(self, number: usize, text: &str) -> String {
        self.paint(COLOURS[number % COLOURS.len()].on_default(), text)
    }

    fn mark_symbol(self, kind: MarkKind) -> String {
        match kind {
            MarkKind::StateRun => self.paint(AnsiColor::Green.on_default(), "▲"),
            MarkKind::FailedStateRun => self.paint(AnsiColor::Red.on_default(), "✗"),
            MarkKind::Drill => self.paint(AnsiColor::Yellow.on_default(), "◆"),
        }
    }
}

/// One character of the plot.
#[derive(Debug, Clone, Copy, Default)]
struct Cell {
    dots: u8,
    /// The number of the line that was last drawn here.
    line: usize,
}

/// The characters of the plot, row by row.
struct Canvas {
    rows: Vec<Vec<Cell>>,
    columns: usize,
}

impl Canvas {
    fn new(columns: usize, rows: usize) -> Self {
        Self { rows: vec![vec![Cell::default(); columns]; rows], columns }
    }

    fn grid(&self) -> Grid {
        Grid {
            width: u16::try_from(self.columns * 2).unwrap_or(u16::MAX),
            height: u16::try_from(self.rows.len() * 4).unwrap_or(u16::MAX),
            time_ticks_max: self.columns / TIME_LABEL_COLUMNS,
            value_ticks_max: (self.rows.len() / 2 + 1).max(3),
        }
    }

    fn draw_segment(&mut self, segment: &[Point], line: usize) {
        let Some(mut from) = segment.first() else { return };

        for to in segment {
            let steps = (to.x - from.x).abs().max((to.y - from.y).abs()).max(1);
            for step in 0..=steps {
                let x = from.x + (to.x - from.x) * step / steps;
                let y = from.y + (to.y - from.y) * step / steps;
                self.set_dot(index(x), index(y), line);
            }
            from = to;
        }
    }

    fn set_dot(&mut self, x: usize, y: usize, line: usize) {
        if let Some(cell) = self.rows.get_mut(y / 4).and_then(|row| row.get_mut(x / 2)) {
            cell.dots |= DOT_BITS[y % 4][x % 2];
            cell.line = line;
        }
    }

    /// Returns the rows as text, each behind its part of the value axis.
    fn rows_with_labels(&self, ticks: &[Tick], painter: Painter) -> Vec<String> {
        let mut texts = Vec::new();

        for (number, row) in self.rows.iter().enumerate() {
            let mut text = match ticks.iter().find(|tick| index(tick.position) / 4 == number) {
                Some(tick) => format!("{:>LABEL_COLUMNS$} ┤", tick.label),
                None => format!("{:LABEL_COLUMNS$} │", ""),
            };
            let used = row.iter().rposition(|cell| cell.dots != 0).map_or(0, |last| last + 1);
            for run in row[..used].chunk_by(|one, next| one.line == next.line) {
                let patterns: String = run.iter().map(|cell| braille(cell.dots)).collect();
                text.push_str(&painter.paint_line(run[0].line, &patterns));
            }
            texts.push(text);
        }
        texts
    }
}

/// Returns the line of the time axis, with its ticks and marks, and the line of its labels.
fn time_axis(plot: &Plot<'_>, columns: usize, painter: Painter) -> [String; 2] {
    let column_of = |x: i32| (index(x) / 2).min(columns - 1);
    let mut axis = vec!["─".to_owned(); columns];
    let mut labels = format!("{:>LABEL_COLUMNS$}", "UTC");

    for tick in &plot.time_ticks {
        let column = column_of(tick.position);
        axis[column] = "┬".to_owned();

        // A label is left out if it would touch the previous one or pass the right edge.
        let start = (LABEL_COLUMNS + 2 + column).saturating_sub(tick.label.len() / 2);
        if start > labels.len() && start + tick.label.len() <= LABEL_COLUMNS + 2 + columns {
            labels = format!("{labels:start$}{}", tick.label);
        }
    }

    // A failure must stay visible if several marks share a column.
    let mut marks = plot.marks.clone();
    marks.sort_by_key(|plotted| plotted.mark.kind == MarkKind::FailedStateRun);
    for plotted in marks {
        axis[column_of(plotted.x)] = painter.mark_symbol(plotted.mark.kind);
    }

    [format!("{:LABEL_COLUMNS$} └{}", "", axis.concat()), labels]
}

/// Returns one row for each line of `graph`.
fn legend(graph: &Graph, painter: Painter) -> Vec<String> {
    let labels: Vec<String> = graph.lines.iter().map(|line| printable(&line.label)).collect();
    let width = labels.iter().map(|label| label.chars().count()).max().unwrap_or(0);

    let row = |(number, (line, label)): (usize, (&Line, &String))| {
        let key = painter.paint_line(number, "━━");
        format!("  {key} {label:width$}  {}", figures(line, graph.unit))
    };
    graph.lines.iter().zip(&labels).enumerate().map(row).collect()
}

/// Returns the newest, the average and the highest value of `line`.
fn figures(line: &Line, unit: Unit) -> String {
    let values: Vec<f64> = line.values.iter().flatten().copied().collect();
    let Some(&last) = values.last() else { return "no samples".to_owned() };

    let average = values.iter().sum::<f64>() / values.len() as f64;
    let highest = values.iter().copied().fold(last, f64::max);
    let column = |value| format!("{:>LABEL_COLUMNS$}", format_value(value, unit));
    format!("last {}   avg {}   max {}", column(last), column(average), column(highest))
}

/// Returns one row for each of the newest marks, oldest first.
fn mark_list(marks: &[PlottedMark<'_>], painter: Painter) -> Vec<String> {
    let mut marks: Vec<&Mark> = marks.iter().map(|plotted| plotted.mark).collect();
    marks.sort_by_key(|mark| mark.time);
    let omitted = marks.len().saturating_sub(LISTED_MARKS_MAX);

    let mut rows = Vec::new();
    if omitted > 0 {
        rows.push(format!("  … {omitted} earlier"));
    }
    for mark in &marks[omitted..] {
        let symbol = painter.mark_symbol(mark.kind);
        rows.push(format!("  {symbol} {}  {}", format_time(mark.time), printable(&mark.label)));
    }
    rows
}

fn braille(dots: u8) -> char {
    if dots == 0 { ' ' } else { char::from_u32(0x2800 + u32::from(dots)).unwrap_or(' ') }
}

/// Converts a coordinate of a plot, which is never negative, to an index.
fn index(coordinate: i32) -> usize {
    usize::try_from(coordinate).unwrap_or(0)
}

/// Replaces the characters of `text` that could control the terminal or hide other text.
fn printable(text: &str) -> String {
    let is_unsafe = |character: char| character.is_control() || is_hidden(character);
    text.replace(is_unsafe, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plot::tests::{graph, mark};

    const SIZE: Size = Size { columns: 32, rows: 3 };

    #[test]
    fn a_graph_has_axes_a_gap_a_mark_and_a_legend() {
        let graph = graph(&[&[100.0, 100.0, f64::NAN, 0.0, 0.0]]);

        let text = draw(&[&graph], &[mark(&graph, 2)], SIZE, false);

        let expected = [
            "Processor",
            "     100 % ┤⠉⠉⠉⠉⠉",
            "      50 % ┤",
            "         0 ┤              ⢀⣀⣀⣀⣀⣀",
            "           └┬────────✗──────────",
            "       UTC",
            "  ━━ line 0  last        0 %   avg       50 %   max      100 %",
            "  ✗ Dec 27 12:02  state.apply: 1 failed",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn marks_are_shown_on_every_graph_and_explained_once() {
        let graph = graph(&[&[1.0; 5]]);

        let text = draw(&[&graph, &graph], &[mark(&graph, 2)], SIZE, false);

        assert_eq!((text.matches('✗').count(), text.matches("1 failed").count()), (3, 1));
    }

    #[test]
    fn a_graph_without_values_says_so() {
        let text = draw(&[&graph(&[&[f64::NAN]])], &[], SIZE, false);

        assert_eq!(text, "Processor\n  No samples in this period.\n");
    }

    #[test]
    fn a_label_cannot_control_the_terminal() {
        let mut graph = graph(&[&[1.0, 2.0]]);
        graph.title = "\u{1b}[2J".to_owned();
        graph.lines[0].label = "a\rb\u{202e}".to_owned();

        let text = draw(&[&graph], &[], SIZE, false);

        assert!(!text.contains(['\u{1b}', '\r', '\u{202e}']), "{text:?}");
    }
}
