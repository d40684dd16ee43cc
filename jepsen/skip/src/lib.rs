//! Ends a test that cannot run on this machine, such as one that needs root.
//!
//! Rust's test harness cannot skip a test that has started, and a test that returns early counts as
//! passed. [`skip`] therefore fails the test with a marked line, and `ops/test` reports a failure
//! with that line as skipped. Other test runners report it as failed, but never as passed.

use std::fmt::Display;

/// The beginning of the line that gives the reason. `jepsen/runner/nextest.py` looks for it.
const MARK: &str = "saltern-skip: ";

/// Ends the current test as skipped. `reason` completes the sentence "The test was skipped
/// because …", on one line.
///
/// Call this only for something that the machine lacks, and never for a fault of Saltern.
#[track_caller]
pub fn skip(reason: impl Display) -> ! {
    eprintln!("\n{MARK}{reason}");
    panic!("this test cannot run here, because {reason}");
}

/// Skips the current test unless it runs as root.
#[track_caller]
pub fn unless_root() {
    if !rustix::process::geteuid().is_root() {
        skip("it needs root");
    }
}
