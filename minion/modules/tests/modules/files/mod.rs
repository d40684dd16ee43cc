//! Tests of the states and functions that work on files and run commands. Each test has its own
//! root directory.

mod archive;
mod cmd;
mod dirs;
mod edits;
mod faults;
mod functions;
mod git;
mod managed;
pub mod random;
pub mod sandbox;
