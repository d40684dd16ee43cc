//! States and functions that work on files and run commands, each in a root directory of its own.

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
