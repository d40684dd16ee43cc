//! The importer of `saltern migrate import` and `saltern migrate assess`, which converts a Salt
//! master's configuration and reads its keys.
//!
//! ```text
//!   convert     the master's keys, and its automations, access rules and secrets
//!   output      the files that an import writes, and the operator's next steps
//!   pillar_keys the pillar keys by which templates target, which the operator has to list
//!   pki         the RSA keys of the master and its minions, for the gateway
//!   takeover    the options with which the gateway cannot take over the minions
//!   template    what the source of a Jinja template reads and calls, and its branches
//!   trees       what a master would not publish of the imported trees
//! ```
//!
//! [`saltern_salt_config`] reads Salt's files, and has the converter that these rules drive. It
//! also converts the files of a minion and of salt-cloud. Its invariants hold here too.

mod convert;
mod output;
mod pillar_keys;
pub mod pki;
mod takeover;
mod template;
mod trees;

pub use convert::{MasterConversion, Secret, SecretValue, convert_master};
pub use output::prepare_master;

#[cfg(test)]
mod tests;
