//! Code that tests of several subjects share.

pub mod backup_steps;
pub mod namespace;
pub mod packet_filter;
pub mod shell;
