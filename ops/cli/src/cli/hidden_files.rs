//! Finds the files that a Salt master hides from its minions, and that Saltern's masters serve.
//!
//! Salt hides them with `file_ignore_regex` and `fileserver_ignoresymlinks`. Most such rules match
//! nothing that a host uses, so `saltern migrate assess` refuses only the hosts that would get such
//! a file.

use regex::RegexSet;
use saltern_config_loader::salt::is_true;
use saltern_salt_config::{SaltConfig, items};
use saltern_wire::Value;
use saltern_wire::migration::Roots;
use saltern_wire::target::Glob;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The rules by which Salt and Saltern leave files out of the state tree.
pub(super) struct HiddenFiles {
    /// Salt's `file_ignore_regex`.
    patterns: RegexSet,
    /// Salt's `fileserver_ignoresymlinks`.
    hides_links: bool,
    /// The `file_ignore_glob` that both obey.
    ignored: Vec<Glob>,
}

impl HiddenFiles {
    /// Reads the rules of the master `salt`. Fails if a pattern uses syntax that only Python has.
    pub(super) fn of(salt: &SaltConfig, ignored: &[String]) -> Result<Self, regex::Error> {
        let patterns = items(salt.get("file_ignore_regex"));
        Ok(Self {
            patterns: RegexSet::new(patterns.iter().filter_map(Value::as_str))?,
            hides_links: is_true(salt.get("fileserver_ignoresymlinks")),
            ignored: ignored.iter().map(|glob| Glob::new(glob)).collect(),
        })
    }

    /// Returns the paths in `roots` that only Salt hides, each with a message.
    pub(super) fn find_in(&self, roots: &Roots) -> Vec<(PathBuf, String)> {
        let mut found = Vec::new();
        if self.hides_links || !self.patterns.is_empty() {
            for root in BTreeSet::from_iter(roots.values().flatten()) {
                self.search(root, Path::new(""), &mut found);
            }
        }
        found
    }

    /// Adds the hidden paths below the directory `dir` of `root` to `found`.
    fn search(&self, root: &Path, dir: &Path, found: &mut Vec<(PathBuf, String)>) {
        // The masters' own check of the roots reports what cannot be read.
        for entry in root.join(dir).read_dir().into_iter().flatten().flatten() {
            let path = dir.join(entry.file_name());
            let text = path.to_string_lossy();
            let Ok(kind) = entry.file_type() else { continue };
            if entry.file_name() == ".git" || self.ignored.iter().any(|glob| glob.matches(&text)) {
                continue;
            }

            // Salt matches the relative path when it lists files, and the full one when it reads.
            let key = if kind.is_dir() {
                self.search(root, &path, found);
                continue;
            } else if self.hides_links && kind.is_symlink() {
                "fileserver_ignoresymlinks"
            } else if self.patterns.is_match(&text)
                || self.patterns.is_match(&entry.path().to_string_lossy())
            {
                "file_ignore_regex"
            } else {
                continue;
            };

            let message = format!(
                "masters serve {text}, which Salt hides with `{key}`; exclude it with \
                 `file_ignore_glob`"
            );
            found.push((path, message));
        }
    }
}
