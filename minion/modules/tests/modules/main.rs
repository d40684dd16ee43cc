//! Execution and state functions, called as a minion calls them.

mod common;
mod faults;
mod files;
mod fuzz;
mod links;
mod long;
mod system;
