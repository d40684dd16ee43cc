//! Execution and state functions, called as a minion calls them.

mod cmd;
mod common;
