//! The options and the outputters of Salt's command-line programs.
//!
//! `saltern` acts as `salt`, `salt-key`, `salt-run`, `salt-cp`, `salt-ssh` and `salt-cloud`, and
//! `saltern-minion` acts as `salt-call`. This crate holds what the two share, so that neither has
//! to link the other. It parses command lines and formats values, and runs nothing. The masters'
//! salt-api shares its YAML format and its rule for waiting.

pub mod form;
pub mod highstate;
pub mod json;
pub mod log;
pub mod ndjson;
pub mod nested;
pub mod options;
pub mod salt_call;
pub mod style;
pub mod versions;
pub mod yaml;
