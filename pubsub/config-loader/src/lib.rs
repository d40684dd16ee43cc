//! The configuration loader that the master and the minion share.
//!
//! A program gets its keys from several layers. A later layer overrides an earlier one, key by key:
//!
//! 1. the main file, such as `/etc/saltern/master.yaml`;
//! 2. the drop-in files, such as `/etc/saltern/master.d/*.yaml`, in the order of their names;
//! 3. environment variables, such as `SALTERN_MASTER_ID`;
//! 4. command-line flags.
//!
//! A program declares its keys once with [`keys!`], and implements [`Schema`] to say where they
//! are read from. [`load`] then returns the keys that the operator has set. Filling in defaults,
//! and checking that the keys fit together, is left to the program.
//!
//! No key is ignored. An unknown key or an invalid value is an error of one line, which names the
//! file and line, the variable or the flag. The advice for one of Salt's keys comes from [`salt`].

mod error;
mod file;
mod key;
pub mod salt;
mod schema;
mod text;
mod unknown;

pub use error::{ConfigLoadError, TextValueError};
pub use file::{FILE_BYTES_MAX, list_files, parse_file, read_valid_keys};
pub use key::{Change, Key, KeySet, Section, ValueType};
pub use schema::Schema;
pub use text::{flag_name, read_environment, read_flags};
pub use unknown::nearest_key;

use std::path::Path;

/// Reads the main file, its drop-in files and the environment, and merges them in that order.
///
/// `main_file` is the file that the operator named, which must exist. If it is `None`, the file
/// [`Schema::DEFAULT_FILE`] is read if it exists. `environment` holds the names and values of all
/// variables of the process. The caller merges its flags over the result.
///
/// Fails if a file cannot be read, or if a file or a variable has an unknown key or an invalid
/// value. The unknown keys of all files are reported together.
pub fn load<S: Schema>(
    main_file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<S, ConfigLoadError> {
    let from_files = file::read_files(main_file)?;
    let from_environment = read_environment(environment)?;
    Ok(S::merge(from_files, from_environment))
}

#[cfg(test)]
mod tests;
