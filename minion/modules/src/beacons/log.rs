//! The beacon `log`, which reports the new lines of a file that match regular expressions.
//!
//! The file stays open between checks. When it is rotated, the beacon finishes the old file and
//! then reads the new one from its start. Lines that were written before the first check are not
//! reported.

use super::options::{Options, absolute_path, regex};
use super::{Monitor, ParseResult, Report};
use crate::host::cannot;
use crate::python::Regex;
use crate::{FunctionError, HostMut};
use saltern_wire::Map;
use serde_json::json;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

/// The maximum number of bytes that one check reads. A longer line is split.
const READ_BYTES_MAX: u64 = 256 << 10;

/// The beacon `log`.
struct Log {
    path: PathBuf,
    /// The end of the events' tag, and the expression that a line must match for it.
    patterns: Vec<(String, Regex)>,
    /// The open file, if it has been found.
    file: Option<File>,
    /// The offset of the first unread line in `file`.
    offset: u64,
    is_first_check: bool,
}

pub(super) fn parse(options: &mut Options) -> ParseResult {
    let path: String = options.require("file", "the path of a log file")?;
    let tags: Map = options.require("tags", "a mapping such as {failure: {regex: '.*failed'}}")?;
    options.take_implied_on_change_only()?;

    let mut patterns = Vec::new();
    for (tag, value) in tags {
        let mut options = Options::of_item("tags", &tag, &value)?;
        let pattern: String = options.require("regex", "a regular expression")?;
        options.finish()?;
        patterns.push((tag, regex(&pattern)?));
    }

    let path = absolute_path(&path)?;
    Ok(Some(Box::new(Log { path, patterns, file: None, offset: 0, is_first_check: true })))
}

impl Log {
    /// Reports the complete lines that the open file has gained.
    fn read_lines(&mut self, report: &mut Report) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };

        // A file that has shrunk was truncated, as by logrotate's `copytruncate`.
        let length = file.metadata()?.len();
        if length < self.offset {
            self.offset = 0;
        }

        let unread = length - self.offset;
        report.has_more = unread > READ_BYTES_MAX;
        let mut bytes = vec![0; saltern_wire::cast::saturating(unread.min(READ_BYTES_MAX))];
        let count = file.read_at(&mut bytes, self.offset)?;
        bytes.truncate(count);

        // Leave a line that is still being written for the next check.
        let complete = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            None if report.has_more => count,
            None => 0,
        };
        self.offset += complete as u64;

        for line in String::from_utf8_lossy(&bytes[..complete]).lines() {
            for (tag, pattern) in &self.patterns {
                if report.attempt(pattern.matches_at_start(line)) == Some(true) {
                    let event = json!({"tag": tag, "match": "yes", "raw": line, "error": ""});
                    report.events.push(event);
                }
            }
        }
        Ok(())
    }

    /// Continues with `current`, the file that is now at the path, unless it is already open.
    /// Returns whether the open file has changed.
    fn switch_to(&mut self, current: File, is_first_check: bool) -> io::Result<bool> {
        let metadata = current.metadata()?;
        let open = self.file.as_ref().map(File::metadata).transpose()?;
        if open.is_some_and(|open| (open.dev(), open.ino()) == (metadata.dev(), metadata.ino())) {
            return Ok(false);
        }

        // A program keeps writing to a rotated file until it is told to open the new one.
        if self.file.is_some() && metadata.len() == 0 {
            return Ok(false);
        }

        self.offset = if is_first_check { metadata.len() } else { 0 };
        self.file = Some(current);
        Ok(true)
    }
}

impl Monitor for Log {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        // Find the current file first, so that no line is added to the old one after it was read.
        let path = self.path.clone();
        let current = host.open_existing(&path);
        self.read_lines(report).map_err(cannot("read", &path))?;
        if report.has_more {
            return Ok(());
        }

        let is_first_check = std::mem::take(&mut self.is_first_check);
        if self.switch_to(current?, is_first_check).map_err(cannot("read", &path))? {
            self.read_lines(report).map_err(cannot("read", &path))?;
        }
        Ok(())
    }
}
