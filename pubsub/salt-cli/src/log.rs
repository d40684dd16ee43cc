//! Salt's options for logging: `--log-level`, `--log-file` and `--log-file-level`.

use crate::options::CommonOptions;
use saltern_wire::LogicalTime;
use saltern_wire::io::Clock;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;

/// The `tracing` filter for Salt's level `quiet`.
const OFF: &str = "off";

/// The reason why the options for logging cannot be followed.
#[derive(Debug, thiserror::Error)]
pub enum LogOptionError {
    /// Salt has no such level.
    #[error("invalid {flag} {level:?}; use quiet, error, warning, info or debug")]
    Level {
        /// The option that names the level.
        flag: &'static str,
        /// The value of the option.
        level: String,
    },
    /// The log file has a level, but no path.
    #[error("there is no default log file for --log-file-level; pass --log-file")]
    NoFile,
    /// The log file is the URL of a syslog.
    #[error("invalid --log-file {path}: syslog is not supported; name a file")]
    Syslog {
        /// The value of `--log-file`.
        path: String,
    },
    /// The log file cannot be opened.
    #[error("cannot open the --log-file {path}: {error}; check its directory")]
    Open {
        /// The value of `--log-file`.
        path: String,
        /// The error of the operating system.
        error: std::io::Error,
    },
}

/// The open `--log-file` of a command.
#[derive(Debug)]
pub struct LogFile {
    /// The file, which is open for appending.
    pub file: File,
    /// The `tracing` filter that selects the file's messages, such as `warn`.
    pub level: &'static str,
}

impl LogFile {
    /// Appends the `error` with which the command fails. A write error is ignored, because the
    /// command also prints `error`.
    pub fn record_error(&self, clock: &dyn Clock, error: &str) {
        let time = LogicalTime::from_unix_micros(clock.wall_unix_micros());
        for line in error.lines() {
            let _ = (&self.file).write_all(format!("{time} ERROR {line}\n").as_bytes());
        }
    }
}

impl CommonOptions {
    /// Returns the `tracing` filter for `--log-level`. Fails with a message if Salt has no such
    /// level.
    pub fn console_level(&self) -> Result<&'static str, LogOptionError> {
        filter_of("--log-level", self.log_level.as_deref().unwrap_or("warning"))
    }

    /// Opens the `--log-file`. Returns `None` if there is none, or if its level is `quiet`.
    ///
    /// Fails with a message if the level is invalid or lacks a file, or if the file cannot be
    /// opened.
    pub fn open_log_file(&self) -> Result<Option<LogFile>, LogOptionError> {
        let level = match &self.log_file_level {
            Some(level) => filter_of("--log-file-level", level)?,
            None if self.log_file.is_some() => self.console_level()?,
            None => OFF,
        };
        if level == OFF {
            return Ok(None);
        }

        let Some(path) = &self.log_file else {
            return Err(LogOptionError::NoFile);
        };
        if path.contains("://") {
            return Err(LogOptionError::Syslog { path: path.clone() });
        }

        match File::options().create(true).append(true).mode(0o640).open(path) {
            Ok(file) => Ok(Some(LogFile { file, level })),
            Err(error) => Err(LogOptionError::Open { path: path.clone(), error }),
        }
    }
}

/// Converts `level`, the value of `flag`, into a `tracing` filter.
fn filter_of(flag: &'static str, level: &str) -> Result<&'static str, LogOptionError> {
    match level {
        "quiet" => Ok(OFF),
        "error" | "critical" | "fatal" => Ok("error"),
        "warning" | "warn" => Ok("warn"),
        "info" | "profile" => Ok("info"),
        "debug" | "trace" | "garbage" | "all" => Ok("debug"),
        _ => Err(LogOptionError::Level { flag, level: level.into() }),
    }
}
