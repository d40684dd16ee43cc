//! Helpers that are shared by tests of several subjects.

pub mod backup_steps;
pub mod machine;
pub mod mariadb;
pub mod minion_builds;
pub mod namespace;
pub mod packet_filter;
pub mod prometheus;
pub mod shell;
