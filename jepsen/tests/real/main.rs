//! Tests of whole clusters of real processes, with one directory for each subject.
//!
//! `ops/test` runs only some of the slow ones (`jepsen/optional-tests.txt`). The module `long`
//! holds tests at full size, which only `ops/test --all` runs.

mod cli;
mod consensus;
mod files;
mod jobs;
mod long;
mod machines;
mod members;
mod minions;
mod packaged;
mod security;
mod ssh;
mod states;
mod statistics;
mod support;
