//! Reads the configuration of a Salt master, a minion or salt-cloud, and converts it to Saltern's.
//!
//! ```text
//!   /etc/salt ── read ──▶ SaltConfig ── convert ──▶ Conversion ── Import ──▶ files
//! ```
//!
//! [`read()`] follows Salt's rules for includes, merging and YAML. [`convert`] follows the table
//! in [`saltern_config_loader::salt`], and gives a [`convert::Finding`] for every key that is set.
//! The rules for a master are in `saltern-import`, which minions do not link.
//!
//! **Invariants.** Nothing in Salt's directory is changed. The converted keys always load, because
//! the program that will load them checks them first; a value that it refuses is reported as
//! unsupported. A finding never contains a secret.

pub mod cloud;
pub mod convert;
mod glob;
mod import;
mod locate;
mod read;
pub mod version;

pub use glob::{expand as expand_glob, has_wildcard};
pub use import::{
    Import, ImportError, ImportOptions, ImportReport, OUTPUT_DIR_DEFAULT, OutputFile,
};
pub use read::{
    DIR_DEFAULT, ReadError, SKIPPED, SaltConfig, items, merge, read, read_text, read_yaml,
};
pub use saltern_config_loader::salt::Role;

#[cfg(test)]
mod tests;
