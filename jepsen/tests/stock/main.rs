//! Tests of Salt's own minions, unmodified, on a cluster of real masters.
//!
//! A stock minion needs seconds of processor time to start, so each test checks many things with
//! one minion of Salt 3008. The module `long` repeats the checks with every release.

mod clock;
mod commands;
mod failover;
mod fleet;
mod held_job;
mod hostile;
mod jobs;
mod keys;
mod long;
#[expect(dead_code, reason = "the tests in `real` use the rest")]
#[path = "../real/support/machine.rs"]
mod machine;
#[expect(dead_code, reason = "the tests in `real` use the rest")]
#[path = "../real/support/namespace.rs"]
mod namespace;
mod packaged;
mod plans;
mod poison;
mod promises;
mod reports;
mod restore;
#[path = "../real/support/shell.rs"]
mod shell;
mod signatures;
mod silence;
mod states;
mod visibility;
mod wrapping_functions;
