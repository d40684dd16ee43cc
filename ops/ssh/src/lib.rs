//! Runs the minion on hosts that have no agent, through `ssh`.

pub mod call;
pub mod login;
pub mod roster;
pub mod template;
