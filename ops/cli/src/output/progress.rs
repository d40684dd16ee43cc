//! The progress display for orchestrations and rollouts, which goes to stderr.
//!
//! A command describes its work as a [`Frame`]. On a terminal, each frame replaces the previous
//! one. Anywhere else, such as in the log of a CI job, every row that has changed is printed as a
//! plain line. All text is sanitized here, because it may come from minions.

use super::{Screen, style};
use anstyle::Style;
use indicatif::{ProgressBar, ProgressStyle};
use saltern_wire::text::fit_width;
use saltern_wire::time::human;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

/// The columns and lines that are assumed if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// The lines of the terminal that are not available for rows: the title, two counts of hidden rows,
/// and the line of the cursor.
const LINES_RESERVED: usize = 4;

/// The width up to which names are padded, so that one long name does not push away all details.
const NAME_WIDTH_MAX: usize = 40;

/// The width of the longest label of a [`Mark`].
const LABEL_WIDTH: usize = 7;

/// The maximum number of current rows whose details are wrapped if they do not fit.
const WRAPPED_ROWS_MAX: usize = 3;

/// The maximum number of lines for the wrapped detail of one row.
const WRAPPED_LINES_MAX: usize = 3;

/// The indentation of a wrapped detail, which is a little more than that of its row's name.
const WRAPPED_INDENT: usize = LABEL_WIDTH + 6;

/// The status of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// The work has not begun.
    Pending,
    /// The work is in progress.
    Running,
    /// The work waits for an operator, an event or a certain time.
    Waiting,
    /// The work has succeeded.
    Succeeded,
    /// The work has failed.
    Failed,
    /// The work was ended before it had a result.
    Stopped,
    /// The work was left out.
    Skipped,
}

impl Mark {
    fn label(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Succeeded => "ok",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Skipped => "skipped",
        }
    }

    fn style(self) -> Style {
        match self {
            Self::Pending | Self::Skipped => Style::new().dimmed(),
            Self::Running => style::KEY,
            Self::Waiting | Self::Stopped => style::WARN,
            Self::Succeeded => style::TEXT,
            Self::Failed => style::BAD,
        }
    }
}

/// One unit of work, such as a step, a wave or a minion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The status of the work.
    pub mark: Mark,
    /// The name of the work.
    pub name: String,
    /// The result of the work, or what it waits for. Every change is a new plain line, so this
    /// should not contain a countdown.
    pub detail: String,
    /// The time that the work has taken so far.
    pub elapsed: Option<Duration>,
    /// The parts of the work, which are indented below it.
    pub children: Vec<Row>,
}

impl Row {
    /// Creates a row without a time and without children.
    pub fn new(mark: Mark, name: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { mark, name: name.into(), detail: detail.into(), elapsed: None, children: Vec::new() }
    }

    /// Returns the first line of the detail, followed by the elapsed time.
    fn detail_with_time(&self) -> String {
        let detail = self.detail.lines().next().unwrap_or_default();
        match self.elapsed {
            Some(elapsed) => format!("{detail} ({})", human(elapsed)).trim_start().to_owned(),
            None => detail.to_owned(),
        }
    }
}

/// The state of an orchestration or a rollout at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    /// The line above the rows. Plain output has it only once.
    pub title: String,
    /// The units of work, in the order in which they run.
    pub rows: Vec<Row>,
    /// The lines below the rows, such as the command that resumes paused work.
    pub notes: Vec<String>,
}

impl Frame {
    /// Renders the whole frame with colours. Every line ends with a newline.
    pub fn text(&self) -> String {
        self.lines(usize::MAX, usize::MAX).iter().map(|line| format!("{line}\n")).collect()
    }

    /// Renders the frame for a terminal of `width` columns and `height` lines. If the rows do not
    /// fit, those around the current work are shown, and the others are counted. Long details are
    /// cut, except that those of the current work continue below their rows.
    fn lines(&self, width: usize, height: usize) -> Vec<String> {
        let rows = self.flatten();
        let indented = |(parents, row): &(Vec<&str>, &Row)| {
            format!("{}{}", "  ".repeat(parents.len()), row.name)
        };
        let widths = rows.iter().map(|row| indented(row).chars().count());
        let name_width = widths.max().unwrap_or(0).min(NAME_WIDTH_MAX);
        let text_width = width.saturating_sub(LABEL_WIDTH + 4);
        let row_text = |entry: &(Vec<&str>, &Row)| {
            let text = format!("{:name_width$}  {}", indented(entry), entry.1.detail_with_time());
            text.trim_end().to_owned()
        };

        // A parent is running for as long as its children are, so look for a row without children.
        let is_current = |(_, row): &(Vec<&str>, &Row)| {
            matches!(row.mark, Mark::Running | Mark::Waiting) && row.children.is_empty()
        };
        let mut wrapped: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        let current_rows = rows.iter().enumerate().filter(|&(_, entry)| is_current(entry));
        for (position, entry) in current_rows.take(WRAPPED_ROWS_MAX) {
            if row_text(entry).chars().count() > text_width {
                let detail = entry.1.detail_with_time();
                wrapped.insert(position, wrap(&detail, width.saturating_sub(WRAPPED_INDENT)));
            }
        }

        let note_height = |note: &String| note.chars().count().div_ceil(width.max(1));
        let used = self.notes.iter().map(note_height).chain(wrapped.values().map(Vec::len));
        let room = height.saturating_sub(LINES_RESERVED + used.sum::<usize>()).max(1);
        let first_pending = rows.iter().position(|(_, row)| row.mark == Mark::Pending);
        let current = rows.iter().position(is_current).or(first_pending).unwrap_or(rows.len());
        let start = current.saturating_sub(room / 3).min(rows.len().saturating_sub(room));
        let end = start.saturating_add(room).min(rows.len());

        let mut lines = vec![style::paint(style::HEAD, &fit(&self.title, width))];
        if start > 0 {
            lines.push(format!("  … {start} more above"));
        }
        for (position, entry) in rows.iter().enumerate().take(end).skip(start) {
            let (_, row) = entry;
            let label = format!("{:LABEL_WIDTH$}", row.mark.label());
            let below = wrapped.get(&position);
            let text = if below.is_some() { indented(entry) } else { row_text(entry) };
            let text = fit(&text, text_width);
            lines.push(format!("  {}  {text}", style::paint(row.mark.style(), &label)));
            for line in below.into_iter().flatten() {
                lines.push(format!("{}{line}", " ".repeat(WRAPPED_INDENT)));
            }
        }
        if end < rows.len() {
            lines.push(format!("  … {} more below", rows.len() - end));
        }

        // A note may hold a command to copy, so the terminal wraps it.
        lines.extend(self.notes.iter().map(|note| style::sanitize(note)));
        lines
    }

    /// Returns all rows in the order in which they are shown, each with the names of its parents.
    fn flatten(&self) -> Vec<(Vec<&str>, &Row)> {
        let mut stack: Vec<(Vec<&str>, &Row)> =
            self.rows.iter().rev().map(|row| (Vec::new(), row)).collect();
        let mut rows = Vec::new();
        while let Some((parents, row)) = stack.pop() {
            let path = [parents.as_slice(), &[row.name.as_str()]].concat();
            stack.extend(row.children.iter().rev().map(|child| (path.clone(), child)));
            rows.push((parents, row));
        }
        rows
    }
}

/// Sanitizes `text`, and shortens it with an ellipsis if it has more than `width` characters.
fn fit(text: &str, width: usize) -> String {
    fit_width(&style::sanitize(text), width)
}

/// Sanitizes `text`, and breaks it at spaces into a few lines of at most `width` characters. The
/// last line is shortened if necessary.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_last = lines.len() == WRAPPED_LINES_MAX;
        match lines.last_mut() {
            Some(line) if is_last || line.chars().count() + word.chars().count() < width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| fit(line, width)).collect()
}

/// The record of the previous frame, from which plain output finds what has changed.
#[derive(Debug, Default)]
struct PlainLog {
    has_title: bool,
    /// The notes and the rows of the previous frame, without their times.
    printed: BTreeSet<String>,
}

impl PlainLog {
    /// Returns a line for each row and note that is new or has changed. Pending rows are left out.
    fn changes(&mut self, frame: &Frame) -> Vec<String> {
        let mut lines = Vec::new();
        if !frame.title.is_empty() && !std::mem::replace(&mut self.has_title, true) {
            lines.push(style::sanitize(&frame.title));
        }

        let previous = std::mem::take(&mut self.printed);
        for (mut path, row) in frame.flatten() {
            path.push(&row.name);
            let start = format!("  {:LABEL_WIDTH$}  {}", row.mark.label(), path.join(" / "));
            let key = format!("{start}  {}", row.detail);
            if row.mark != Mark::Pending && !previous.contains(&key) {
                let line = format!("{start}  {}", row.detail_with_time());
                lines.push(style::sanitize(line.trim_end()));
            }
            self.printed.insert(key);
        }

        for note in &frame.notes {
            if !previous.contains(note) {
                lines.push(style::sanitize(note));
            }
            self.printed.insert(note.clone());
        }
        lines
    }
}

/// A display of successive frames on stderr. Dropping it erases the frame from the terminal.
pub struct ProgressDisplay {
    /// The area of the terminal that is redrawn. It is hidden if stderr is not a terminal.
    area: ProgressBar,
    log: PlainLog,
}

impl Default for ProgressDisplay {
    fn default() -> Self {
        let only_message = ProgressStyle::with_template("{msg}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        Self { area: ProgressBar::no_length().with_style(only_message), log: PlainLog::default() }
    }
}

impl ProgressDisplay {
    /// Shows `frame` in the place of the previous one.
    ///
    /// Fails if stderr cannot be written.
    pub fn show(&mut self, frame: &Frame, screen: &mut Screen) -> io::Result<()> {
        if self.area.is_hidden() {
            return self.log.changes(frame).iter().try_for_each(|line| screen.note(line));
        }

        let (width, height) = match rustix::termios::tcgetwinsize(io::stderr()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (usize::from(size.ws_col), usize::from(size.ws_row))
            }
            Ok(_) | Err(_) => SIZE_DEFAULT,
        };
        let text = frame.lines(width, height).join("\n");
        let has_colors = screen.colors_messages();
        self.area.set_message(if has_colors { text } else { style::strip_colors(&text) });
        Ok(())
    }

    /// Shows the last frame, which stays on the terminal with all of its rows.
    ///
    /// Fails if stderr cannot be written.
    pub fn finish(mut self, frame: &Frame, screen: &mut Screen) -> io::Result<()> {
        if self.area.is_hidden() {
            return self.show(frame, screen);
        }
        self.area.finish_and_clear();
        screen.note(frame.text().trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(rows: Vec<Row>) -> Frame {
        Frame { title: "Rollout 1".into(), rows, notes: Vec::new() }
    }

    #[test]
    fn plain_output_has_one_line_for_each_change() {
        let wave = |mark, seconds| Row {
            elapsed: Some(Duration::from_secs(seconds)),
            children: vec![Row::new(mark, "web-1", "\u{1b}[2Jhello\nworld")],
            ..Row::new(Mark::Running, "wave 1", "1 minion")
        };
        let later = Row::new(Mark::Pending, "wave 2", "");
        let mut log = PlainLog::default();

        let first = log.changes(&frame(vec![wave(Mark::Pending, 2), later.clone()]));
        let second = log.changes(&frame(vec![wave(Mark::Pending, 3), later.clone()]));
        let third = log.changes(&frame(vec![wave(Mark::Failed, 4), later]));

        assert_eq!(first, ["Rollout 1", "  running  wave 1  1 minion (2 s)"]);
        assert!(second.is_empty(), "{second:?}");
        assert_eq!(third, ["  failed   wave 1 / web-1  ?[2Jhello"]);
    }

    #[test]
    fn a_small_terminal_shows_the_rows_around_the_current_one() {
        let row = |number: u32| match number {
            ..50 => Row::new(Mark::Succeeded, format!("s{number}"), "States ran successfully."),
            50 => Row::new(Mark::Running, "s50", "waits for web-1 and web-2"),
            _ => Row::new(Mark::Pending, format!("s{number}"), ""),
        };

        let lines = frame((0..100).map(row).collect()).lines(30, 9);

        let expected = "\
Rollout 1
  … 49 more above
  ok       s49  States ran su…
  running  s50
             waits for web-1
             and web-2
  pending  s51
  … 48 more below";
        assert_eq!(style::strip_colors(&lines.join("\n")), expected);
    }
}
