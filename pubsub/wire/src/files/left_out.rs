//! The paths that a source has, but that could not be published (ADR 137).
//!
//! **Invariant.** Such a path is never mistaken for one that does not exist. Code that finds no
//! entry at a path calls [`LeftOut::check`], which fails if the path was left out. Otherwise a
//! pillar would silently lose data, and `file.recurse` with `clean` would delete the file on every
//! host.

use super::{entries_below, split_path};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The message for each path that was left out of a revision. A path may have been a file or a
/// directory. Neither paths nor messages contain control characters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut(pub BTreeMap<String, String>);

impl LeftOut {
    /// A made-up file name for listings. If `web` was left out, it may be a directory with SLS
    /// files, so the listing gets the entry `web/*.sls`.
    pub const UNKNOWN_CONTENT: &str = "*.sls";

    /// The effect on stock minions of a path of the state tree that
    /// [may be a directory](Self::may_be_directory).
    pub const EFFECT_ON_STOCK_MINIONS: &str =
        "on stock minions, every file.recurse and every list of sources fails in this environment";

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

    /// Fails if `dir`, a directory above it, or any path below it was left out.
    pub fn check_directory(&self, dir: &str) -> io::Result<()> {
        let Ok(names) = split_path(dir) else { return Ok(()) };
        match entries_below(&self.0, &names.join("/")).next() {
            Some((_, message)) => Err(io::Error::other(message.as_str())),
            None => self.check(dir),
        }
    }

    /// Fails if `dir`, a directory above it, or a possible Python module or package below it was
    /// left out.
    pub fn check_modules(&self, dir: &str) -> io::Result<()> {
        let mut below = entries_below(&self.0, dir);
        match below.find(|(path, _)| path.ends_with(".py") || Self::may_be_package(path)) {
            Some((_, message)) => Err(io::Error::other(message.as_str())),
            None => self.check(dir),
        }
    }

    /// Returns whether `path`, which was left out, may be a directory. The record does not say, and
    /// other extensions prove nothing: `conf.d` and `example.com` are common names of directories.
    pub fn may_be_directory(path: &str) -> bool {
        !path.ends_with(".sls")
    }

    /// Returns whether `path`, which was left out, may be a directory with Python modules.
    pub fn may_be_package(path: &str) -> bool {
        Path::new(path).extension().is_none() && !path.contains("__pycache__")
    }

    /// Returns the entries to add to a listing: each path that was left out, and `PATH/*.sls`
    /// unless the path is an SLS file. A search for SLS files then finds these entries and fails to
    /// read them, instead of silently skipping them.
    pub fn listed(&self) -> impl Iterator<Item = String> {
        let dirs = self.0.keys().filter(|path| Self::may_be_directory(path));
        self.0.keys().cloned().chain(dirs.map(|dir| format!("{dir}/{}", Self::UNKNOWN_CONTENT)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_that_may_hold_a_module_fails_the_search_for_modules() {
        for (path, fails) in [
            ("_modules", true),
            ("_modules/shop.py", true),
            ("_modules/shop", true),
            ("_modules/README.md", false),
            ("_modules/__pycache__", false),
            ("_states/shop.py", false),
        ] {
            let mut left_out = LeftOut::default();
            left_out.add(path, "it cannot be read");

            assert_eq!(left_out.check_modules("_modules").is_err(), fails, "{path}");
        }
    }
}
