//! Tests of whole clusters of real processes, with one directory for each subject.
//!
//! `jepsen/runner/stages.py` assigns each directory to a stage, and lists the tests that plain
//! `ops/test` runs. The module `long` holds tests at full size.

mod cli;
mod consensus;
mod everything;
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
