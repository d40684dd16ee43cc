//! Tests of the states and functions that work on files and run commands. Each test has its own
//! root directory.

mod archive;
mod cache;
mod cleanup;
mod cmd;
mod dirs;
mod edits;
mod faults;
mod functions;
mod git;
mod managed;
mod nodes;
mod patch;
pub mod random;
pub mod sandbox;
mod signatures;
