//! A program's output on stdout and stderr.
//!
//! Unlike `println!` and `eprintln!`, these functions do not panic if the reader has closed the
//! pipe.
//!
//! If stderr is connected to the systemd journal, each line of a log message, warning or error
//! begins with its syslog priority, such as `<4>`. The journal removes this prefix and stores the
//! priority, so that `journalctl -p warning` finds the line. See sd-daemon(3).

use std::backtrace::Backtrace;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::LazyLock;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Whether stderr is connected to the systemd journal.
///
/// systemd puts the device and inode numbers of the journal's stream into `JOURNAL_STREAM`. They
/// must be compared, because a child process inherits the variable even if its stderr is
/// redirected.
static STDERR_IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stderr())
        .is_ok_and(|stderr| stream == format!("{}:{}", stderr.st_dev, stderr.st_ino))
});

/// The error for output that could not be written to stdout, for example to a full disk.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output: {0}")]
pub struct StdoutError(io::Error);

/// The destination of a program's log, for `with_writer` of `tracing_subscriber`.
#[derive(Debug, Clone, Copy)]
pub struct StderrLog;

/// The writer for one log message. `tracing_subscriber` passes the whole message in one write.
#[derive(Debug)]
pub struct LogMessageWriter(Level);

impl MakeWriter<'_> for StderrLog {
    type Writer = LogMessageWriter;

    fn make_writer(&self) -> Self::Writer {
        LogMessageWriter(Level::INFO)
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Self::Writer {
        LogMessageWriter(*metadata.level())
    }
}

impl Write for LogMessageWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        write_stderr(self.0, message);
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prints `text` to stdout. Discards it if the reader has closed the pipe, as `head` does, so that
/// the command can finish its work.
///
/// Fails if the write fails for any other reason.
pub fn print(text: impl Display) -> Result<(), StdoutError> {
    let mut stdout = io::stdout().lock();
    let written = write!(stdout, "{text}").and_then(|()| stdout.flush());
    ignore_closed_pipe(written).map_err(StdoutError)
}

/// Returns the result of a write, but treats it as a success if the reader has closed the pipe.
pub fn ignore_closed_pipe(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// Prints `line` and a newline to stdout. Fails as [`print()`] does.
pub fn print_line(line: impl Display) -> Result<(), StdoutError> {
    print(format_args!("{line}\n"))
}

/// Prints a progress message and a newline to stderr.
pub fn print_progress(message: impl Display) {
    write_stderr(Level::INFO, format!("{message}\n").as_bytes());
}

/// Prints an error and a newline to stderr.
pub fn print_error(message: impl Display) {
    write_stderr(Level::ERROR, format!("{message}\n").as_bytes());
}

/// Prints a warning and a newline to stderr.
pub fn print_warning(message: impl Display) {
    write_stderr(Level::WARN, format!("{message}\n").as_bytes());
}

/// Makes panics appear as errors in the journal, by replacing the default panic hook. Does nothing
/// if stderr is not the journal.
pub fn log_panics_as_errors() {
    if *STDERR_IS_JOURNAL {
        std::panic::set_hook(Box::new(|panic| {
            let thread = std::thread::current();
            let name = thread.name().unwrap_or("unnamed");
            print_error(format_args!("thread '{name}' {panic}\n{}", Backtrace::capture()));
        }));
    }
}

/// Writes whole lines to stderr. Ignores a failure, because there is nowhere to report it.
fn write_stderr(level: Level, lines: &[u8]) {
    let _ = if *STDERR_IS_JOURNAL {
        io::stderr().write_all(&with_priority(level, lines))
    } else {
        io::stderr().write_all(lines)
    };
}

/// Returns `lines` with the syslog priority for `level` in front of each line.
fn with_priority(level: Level, lines: &[u8]) -> Vec<u8> {
    let prefix: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    lines.split_inclusive(|byte| *byte == b'\n').flat_map(|line| [prefix, line].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_of_a_message_gets_the_priority() {
        assert_eq!(with_priority(Level::ERROR, b"a\nb\n"), b"<3>a\n<3>b\n");
        assert_eq!(with_priority(Level::WARN, b"a\n"), b"<4>a\n");
        assert_eq!(with_priority(Level::TRACE, b"a\n"), b"<7>a\n");
    }
}
