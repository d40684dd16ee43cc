//! Queues the log for the caller, because nothing on the host would keep it.

use crate::cli::{MinionCliError, start_logging_to};
use crate::config::Config;
use saltern_tunnel::attach::TEXT_CHARS_MAX;
use std::io::{self, Write};
use tokio::sync::mpsc;

/// A writer that queues each log message for the caller.
struct LogWriter(mpsc::Sender<String>);

/// Starts the log with the level and the format of `config`, and returns its lines. If `lines_max`
/// lines are waiting, further lines are dropped.
///
/// Fails if the level or the format is invalid.
pub(super) fn start(
    config: &Config,
    lines_max: usize,
) -> Result<mpsc::Receiver<String>, MinionCliError> {
    let (sender, lines) = mpsc::channel(lines_max);
    start_logging_to(&config.log_level, &config.log_format, move || LogWriter(sender.clone()))?;
    Ok(lines)
}

/// Cuts `text` to the length that the caller accepts.
pub(super) fn shorten(text: &str) -> String {
    text.trim().chars().take(TEXT_CHARS_MAX).collect()
}

impl Write for LogWriter {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let _ = self.0.try_send(shorten(&String::from_utf8_lossy(message)));
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
