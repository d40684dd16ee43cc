//! The parts of loading that differ between programs.

use crate::key::KeySet;
use std::path::{Path, PathBuf};

/// The keys of a program, together with the rules for finding and reading them.
pub trait Schema: KeySet {
    /// The main file, unless the operator names another one.
    const DEFAULT_FILE: &'static str;

    /// The file name extensions of drop-in files. Other files in their directory are skipped.
    const DROP_IN_EXTENSIONS: &'static [&'static str];

    /// The prefix of the environment variables that set keys.
    const VARIABLE_PREFIX: &'static str;

    /// Environment variables that have the prefix but serve another purpose.
    const RESERVED_VARIABLES: &'static [&'static str] = &[];

    /// Returns the directory of the drop-in files that belong to `main_file`.
    fn drop_in_dir(main_file: &Path) -> PathBuf;

    /// Parses the text of one file, which is not blank.
    ///
    /// Fails if the text is not valid YAML, or has an unknown key or an invalid value.
    fn parse_yaml(text: &str) -> Result<Self, Box<serde_saphyr::Error>>;

    /// Merges two layers. By default, a key of `later` replaces the same key of `earlier`.
    fn merge(earlier: Self, later: Self) -> Self {
        earlier.overridden_by(later)
    }

    /// Returns the program's own message about an unknown key, or `None` for the usual message.
    fn explain_unknown_key(_key: &str) -> Option<String> {
        None
    }
}
