//! Runs the minion on hosts that have no agent, through `ssh`.

pub mod login;
pub mod roster;
