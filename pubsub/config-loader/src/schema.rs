//! The parts of loading that differ between programs.

use crate::key::KeySet;
use crate::salt::Role;
use std::path::{Path, PathBuf};

/// The configuration keys of a program, together with the rules for finding and reading them.
pub trait Schema: KeySet {
    /// The program, which determines the advice for keys of Salt's configuration.
    const ROLE: Role;

    /// The path of the main configuration file, unless the operator names another one.
    const DEFAULT_FILE: &'static str;

    /// The file name extensions of drop-in files. Other files in their directory are skipped.
    const DROP_IN_EXTENSIONS: &'static [&'static str];

    /// The prefix of the environment variables that set configuration keys.
    const VARIABLE_PREFIX: &'static str;

    /// Environment variables that begin with [`Self::VARIABLE_PREFIX`] but do not set a
    /// configuration key.
    const RESERVED_VARIABLES: &'static [&'static str] = &[];

    /// Returns the directory of the drop-in files that belong to `main_file`.
    fn drop_in_dir(main_file: &Path) -> PathBuf;

    /// Parses the text of one file, which is not blank.
    ///
    /// Fails if the text is not valid YAML, or has an unknown key or an invalid value.
    fn parse_yaml(text: &str) -> Result<Self, Box<serde_saphyr::Error>>;

    /// Merges the settings from two sources, such as a file and the environment. By default, a
    /// setting in `later` replaces the same one in `earlier`.
    fn merge(earlier: Self, later: Self) -> Self {
        earlier.overridden_by(later)
    }

    /// Returns the program's own message about an unknown configuration key, or `None` to use the
    /// loader's general message.
    fn explain_unknown_key(_key: &str) -> Option<String> {
        None
    }
}
