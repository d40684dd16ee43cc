//! Execution and state functions, called as a minion calls them.

mod common;
mod files;
mod long;
mod system;
