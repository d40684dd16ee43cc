//! The paths that a source has, but that could not be published (ADR 137).
//!
//! **Invariant.** Such a path never passes for an absent one. A reader that finds no entry asks
//! [`LeftOut::check`], and fails. Otherwise a pillar would lose data in silence, and `file.recurse`
//! with `clean` would delete the file on every host.

use super::{entries_below, split_path};
use std::collections::BTreeMap;
use std::io;

/// The message for each path that was left out of a revision. A path may have been a file or a
/// directory. Neither paths nor messages contain control characters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut(pub BTreeMap<String, String>);

impl LeftOut {
    /// The name that stands in a listing for the unknown content of a path that was left out.
    pub const UNKNOWN_CONTENT: &str = "*.sls";

    /// Records that `path` is left out for `reason`.
    pub fn add(&mut self, path: &str, reason: &str) {
        let printable = |text: &str| text.replace(char::is_control, "\u{fffd}");
        self.0.insert(printable(path), printable(&format!("{path} is not published: {reason}")));
    }

    /// Returns the message for `path` if it, or a directory above it, was left out.
    pub fn find(&self, path: &str) -> Option<&str> {
        let names = split_path(path).ok().filter(|_| !self.0.is_empty())?;
        let found = (1..=names.len()).find_map(|depth| self.0.get(&names[..depth].join("/")));
        found.map(String::as_str)
    }

    /// Fails if `path`, or a directory above it, was left out.
    pub fn check(&self, path: &str) -> io::Result<()> {
        self.find(path).map_or(Ok(()), |message| Err(io::Error::other(message)))
    }

    /// Fails if the directory `dir` may have more content than the revision shows.
    pub fn check_directory(&self, dir: &str) -> io::Result<()> {
        let Ok(names) = split_path(dir) else { return Ok(()) };
        match entries_below(&self.0, &names.join("/")).next() {
            Some((_, message)) => Err(io::Error::other(message.as_str())),
            None => self.check(dir),
        }
    }

    /// Returns the files to add to a listing, so that a search for SLS files finds what was left
    /// out, and then fails to read it.
    pub fn listed(&self) -> impl Iterator<Item = String> {
        let dirs = self.0.keys().filter(|path| !path.ends_with(".sls"));
        self.0.keys().cloned().chain(dirs.map(|dir| format!("{dir}/{}", Self::UNKNOWN_CONTENT)))
    }
}
