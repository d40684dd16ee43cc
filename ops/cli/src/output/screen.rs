//! The program's two output streams. Data goes to stdout, and all other messages go to stderr.

use super::table::Table;
use super::{ColorWhen, Format, Printable, style};
use saltern_system::stdio;
use saltern_wire::Value;
use std::io::{self, IsTerminal, Write};

/// The line that follows a shortened text.
const SHORTENED: &str = "This output is shortened. To see all of it, add --full";

/// The destination of all output: stdout and stderr, with the chosen format and colour settings.
pub struct Screen {
    out: Box<dyn Write + Send>,
    err: Box<dyn Write + Send>,
    color_out: bool,
    color_err: bool,
    format: Format,
    /// Whether results are shown with their [`Printable::short_text`].
    shortens: bool,
    /// Whether the operator has confirmed every question in advance, with `--yes`.
    assumes_yes: bool,
    /// An object that says how fresh the data is (such as the time and the master that responded).
    /// If set, JSON and YAML documents are printed as its `value` field.
    stamp: Option<Value>,
}

impl AsMut<Self> for Screen {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl Screen {
    /// Creates a screen that writes to the process's stdout and stderr. `when` and the environment
    /// decide for each stream whether it is coloured.
    pub fn standard(format: Format, when: ColorWhen) -> Self {
        let choice = match when {
            ColorWhen::Auto => anstream::ColorChoice::Auto,
            ColorWhen::Always => anstream::ColorChoice::AlwaysAnsi,
            ColorWhen::Never => anstream::ColorChoice::Never,
        };
        let out = io::stdout();
        let err = io::stderr();
        let uses_color = |detected: anstream::ColorChoice| {
            when == ColorWhen::Always || detected != anstream::ColorChoice::Never
        };
        let color_out =
            uses_color(anstream::AutoStream::new(&mut out.lock(), choice).current_choice());
        let color_err =
            uses_color(anstream::AutoStream::new(&mut err.lock(), choice).current_choice());
        Self::new(Box::new(out), Box::new(err), format, color_out, color_err)
    }

    /// Creates a screen that writes data to `out` and messages to `err`. `color_out` and
    /// `color_err` enable colours for each of them.
    pub fn new(
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        format: Format,
        color_out: bool,
        color_err: bool,
    ) -> Self {
        Self {
            out,
            err,
            color_out,
            color_err,
            format,
            shortens: false,
            assumes_yes: false,
            stamp: None,
        }
    }

    /// Sets whether long results are shortened in the `text` format.
    pub fn set_shortens(&mut self, shortens: bool) {
        self.shortens = shortens;
    }

    /// Sets whether questions count as confirmed without being asked.
    pub fn set_assumes_yes(&mut self, assumes_yes: bool) {
        self.assumes_yes = assumes_yes;
    }

    /// Returns whether the operator has passed `--yes`, so that no question will be asked.
    pub fn assumes_yes(&self) -> bool {
        self.assumes_yes
    }

    /// Returns a second screen that writes messages to the process's stderr and discards data.
    pub fn for_messages(&self) -> Self {
        Self::new(Box::new(io::sink()), Box::new(io::stderr()), self.format, false, self.color_err)
    }

    /// Wraps all later JSON and YAML documents in `stamp`, an object that describes how fresh the
    /// data is. The document becomes that object's `value` field.
    pub fn set_freshness_stamp(&mut self, stamp: Value) {
        self.stamp = Some(stamp);
    }

    /// Returns whether output to stdout is coloured.
    pub fn colors(&self) -> bool {
        self.color_out
    }

    /// Returns whether messages to stderr are coloured.
    pub fn colors_messages(&self) -> bool {
        self.color_err
    }

    /// Writes a terminal control sequence to stdout, unchanged.
    ///
    /// Fails if stdout cannot be written.
    pub fn write_control_sequence(&mut self, code: &str) -> io::Result<()> {
        self.out.write_all(code.as_bytes())?;
        self.out.flush()
    }

    /// Returns the format in which data is printed.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Renders a command's result in the screen's format and writes it to stdout.
    ///
    /// Fails if stdout cannot be written.
    pub fn show(&mut self, result: &dyn Printable) -> io::Result<()> {
        if self.format == Format::Text
            && let Some(short) = self.shorten(result)
        {
            self.write_data(&short)?;
            return self.note(SHORTENED);
        }

        let text = match (&self.stamp, self.format) {
            (Some(stamp), Format::Json | Format::Yaml) => {
                super::text(&Stamped { stamp, page: result }, self.format)
            }
            (Some(_), Format::Text | Format::Ndjson | Format::Table) | (None, _) => {
                super::text(result, self.format)
            }
        };
        self.write_data(&text)
    }

    /// Shows the operator what a question is about. The text goes to stderr, because stdout may be
    /// a file, and is for the command's result.
    ///
    /// Fails if stderr cannot be written.
    pub fn show_for_review(&mut self, subject: &dyn Printable) -> io::Result<()> {
        match self.shorten(subject) {
            Some(short) => self.note(&format!("{short}{SHORTENED}")),
            None => self.note(subject.text().trim_end()),
        }
    }

    /// Repeats `subject`, which was just shown, if stdout is not a terminal and a question about it
    /// follows.
    ///
    /// Fails if stderr cannot be written.
    pub fn repeat_for_review(&mut self, subject: &dyn Printable) -> io::Result<()> {
        let will_ask = !self.assumes_yes && io::stdin().is_terminal();
        if !will_ask || io::stdout().is_terminal() {
            return Ok(());
        }
        self.show_for_review(subject)
    }

    /// Returns the short text of `result`, or `None` if the complete text is to be shown.
    fn shorten(&self, result: &dyn Printable) -> Option<String> {
        self.shortens.then(|| result.short_text()).flatten()
    }

    /// Shows a list like [`Self::show`]. If the list has no items and the format is for people,
    /// also writes `if_empty` to stderr.
    ///
    /// Fails if stdout or stderr cannot be written.
    pub fn show_list(&mut self, list: &dyn Printable, if_empty: &str) -> io::Result<()> {
        self.show(list)?;
        if self.format.is_human_readable() && list.lines().is_empty() {
            self.note(if_empty)?;
        }
        Ok(())
    }

    /// Writes `text` to stdout and flushes it. If colours are disabled, they are stripped from the
    /// human-readable formats. The other formats have no colours and are written unchanged.
    ///
    /// Fails if stdout cannot be written.
    pub fn write_data(&mut self, text: &str) -> io::Result<()> {
        write_and_flush(&mut self.out, text, self.color_out || !self.format.is_human_readable())
    }

    /// Writes raw bytes, such as the content of a file, to stdout.
    ///
    /// Fails if stdout cannot be written.
    pub fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        self.out.flush()
    }

    /// Shows a progress message on stderr, replacing the previous one. An empty `line` clears the
    /// message. Does nothing if stderr is not a terminal.
    ///
    /// Fails if stderr cannot be written.
    pub fn progress(&mut self, line: &str) -> io::Result<()> {
        if !io::stderr().is_terminal() {
            return Ok(());
        }
        self.err.write_all(format!("\r\u{1b}[K{line}").as_bytes())?;
        self.err.flush()
    }

    /// Writes a line to stderr. Discards it if the reader has closed the pipe, so that a progress
    /// message cannot interrupt a change.
    ///
    /// Fails if stderr cannot be written for any other reason.
    pub fn note(&mut self, line: &str) -> io::Result<()> {
        let written = write_and_flush(&mut self.err, &format!("{line}\n"), self.color_err);
        stdio::ignore_closed_pipe(written)
    }

    /// Writes `WARNING: <line>` to stderr.
    ///
    /// Fails if stderr cannot be written.
    pub fn warn(&mut self, line: &str) -> io::Result<()> {
        self.note(&format!("{}: {line}", style::paint(style::WARN, "WARNING")))
    }

    /// Writes `ERROR: <line>` to stderr.
    ///
    /// Fails if stderr cannot be written.
    pub fn error(&mut self, line: &str) -> io::Result<()> {
        self.note(&format!("{}: {line}", style::paint(style::BAD, "ERROR")))
    }

    /// Writes a question for the operator to stderr, without a newline.
    ///
    /// Fails if stderr cannot be written.
    pub fn prompt(&mut self, question: &str) -> io::Result<()> {
        write_and_flush(&mut self.err, question, self.color_err)
    }
}

/// A command's result together with metadata on its freshness. In JSON and YAML the result becomes
/// the `value` field of the metadata, as in the API's responses.
struct Stamped<'a> {
    stamp: &'a Value,
    page: &'a dyn Printable,
}

impl Printable for Stamped<'_> {
    fn document(&self) -> Value {
        let mut document = self.stamp.clone();
        if let Value::Object(map) = &mut document {
            map.insert("value".into(), self.page.document());
        }
        document
    }

    fn text(&self) -> String {
        self.page.text()
    }

    fn table(&self) -> Table {
        self.page.table()
    }
}

/// Writes `text` to `stream` and flushes it. Colour codes are stripped unless `color` is set.
fn write_and_flush(stream: &mut dyn Write, text: &str, color: bool) -> io::Result<()> {
    if color {
        stream.write_all(text.as_bytes())?;
    } else {
        stream.write_all(style::strip_colors(text).as_bytes())?;
    }
    stream.flush()
}
