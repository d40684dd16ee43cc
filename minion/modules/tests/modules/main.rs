//! Integration tests that call execution functions and state functions the way a minion does.

mod common;
mod faults;
mod files;
mod fuzz;
mod links;
mod long;
mod system;
