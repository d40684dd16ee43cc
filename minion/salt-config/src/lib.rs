//! Reads the configuration of a Salt master or minion, and converts it to Saltern's.
//!
//! ```text
//!   /etc/salt ── read ──▶ SaltConfig ── convert ──▶ Conversion ── Import ──▶ files
//! ```
//!
//! [`read()`] follows Salt's rules for includes, merging and YAML. [`convert()`] follows the table
//! in [`saltern_config_loader::salt`], and gives a [`Finding`] for every key that is set.
//!
//! **Invariants.** Nothing in Salt's directory is changed. The converted keys always load, because
//! the program that will load them checks them first; a value that it refuses is reported as
//! unsupported. A finding never contains a secret.

pub mod cloud;
mod convert;
mod glob;
mod import;
pub mod pki;
mod read;
mod takeover;

pub use convert::{Check, Class, Conversion, Finding, Secret, SecretValue, TREES, convert};
pub use glob::expand as expand_glob;
pub use import::{Import, ImportError, ImportOptions, ImportReport, OUTPUT_DIR_DEFAULT};
pub use read::{DIR_DEFAULT, ReadError, SaltConfig, merge, read, read_yaml};
pub use saltern_config_loader::salt::Role;

#[cfg(test)]
mod tests;
