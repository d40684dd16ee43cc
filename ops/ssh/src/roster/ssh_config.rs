//! The roster `sshconfig`, whose hosts are the aliases in the `Host` lines of `ssh`'s
//! configuration.
//!
//! Only the aliases and the paths of the private keys are read here. `ssh` reads the same file, and
//! applies all settings.

use super::{Entry, Roster, RosterError};
use crate::template::read_text;
use saltern_wire::MinionId;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A walk through a configuration file and the files that it includes.
struct Reader<'a> {
    home: &'a Path,
    /// The files that have been read. Reading none twice ends a cycle of includes.
    files: BTreeSet<PathBuf>,
    ids: BTreeSet<MinionId>,
    entries: Vec<Entry>,
    identity_files: Vec<PathBuf>,
}

impl Roster {
    /// Reads the aliases in `file`, or else in `.ssh/config` of the directory `home`. Patterns, and
    /// aliases that are not valid minion ids, are left out.
    ///
    /// Fails if the file, or one that it includes, cannot be read.
    pub fn ssh_config(file: Option<&Path>, home: &Path) -> Result<Self, RosterError> {
        let path = file.map_or_else(|| home.join(".ssh/config"), Path::to_path_buf);
        let mut reader = Reader {
            home,
            files: BTreeSet::new(),
            ids: BTreeSet::new(),
            entries: Vec::new(),
            identity_files: Vec::new(),
        };
        reader.read(&path)?;

        Ok(Self {
            path: Some(path),
            entries: reader.entries,
            other_files: reader.files.into_iter().chain(reader.identity_files).collect(),
            leaves_user_to_ssh: true,
            ssh_config_file: file.map(Path::to_path_buf),
            has_secrets: false,
        })
    }
}

impl Reader<'_> {
    fn read(&mut self, path: &Path) -> Result<(), RosterError> {
        let unreadable = |cause| RosterError::Unreadable { path: path.into(), cause };
        if !self.files.insert(path.canonicalize().map_err(unreadable)?) {
            return Ok(());
        }

        for (index, line) in read_text(path).map_err(unreadable)?.lines().enumerate() {
            self.identity_files.extend(identity_file(line));
            let Some((keyword, words)) = split_option(line) else { continue };

            if keyword.eq_ignore_ascii_case("host") {
                self.add_aliases(words, &format!("{}:{}", path.display(), index + 1));
            } else if keyword.eq_ignore_ascii_case("include") {
                words.iter().try_for_each(|pattern| self.include(pattern))?;
            }
        }
        Ok(())
    }

    fn add_aliases(&mut self, aliases: Vec<String>, origin: &str) {
        for id in aliases.into_iter().filter_map(|alias| MinionId::new(alias).ok()) {
            if self.ids.insert(id.clone()) {
                self.entries.push(Entry { id, origin: origin.into(), settings: Vec::new() });
            }
        }
    }

    /// Reads the files that match `pattern`. As in `ssh`, a relative one starts at `~/.ssh`.
    fn include(&mut self, pattern: &str) -> Result<(), RosterError> {
        let (base, pattern) = match pattern.strip_prefix("~/") {
            Some(rest) => (self.home.to_path_buf(), rest),
            None => (self.home.join(".ssh"), pattern),
        };
        let mut paths = saltern_salt_config::expand_glob(&base, pattern)
            .map_err(|cause| RosterError::Unreadable { path: base.join(pattern), cause })?;

        paths.sort();
        paths.iter().filter(|path| path.is_file()).try_for_each(|path| self.read(path))
    }
}

/// Returns the private key that `option`, a line of the configuration of `ssh`, names. Returns
/// `None` for any other option than `IdentityFile`.
pub(super) fn identity_file(option: &str) -> Option<PathBuf> {
    let (keyword, words) = split_option(option)?;
    words.first().filter(|_| keyword.eq_ignore_ascii_case("identityfile")).map(PathBuf::from)
}

/// Splits `option` into its keyword and its arguments. Returns `None` if it is only one word.
fn split_option(option: &str) -> Option<(&str, Vec<String>)> {
    // A keyword ends at white space or at an equals sign.
    let (keyword, rest) = option.trim().split_once([' ', '\t', '='])?;
    Some((keyword, shlex::split(rest.trim_start_matches([' ', '\t', '='])).unwrap_or_default()))
}
