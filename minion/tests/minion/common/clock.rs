//! A clock for tests whose runtime is paused.

use saltern_system::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::io::Clock;
use std::time::Duration;

/// The time on the host's clock when a test starts: 2026-11-23 00:00:00 UTC.
pub const START_MS: u64 = 1_795_392_000_000;

/// A clock whose wall time follows the paused clock of the runtime.
#[derive(Debug, Default)]
pub struct PausedClock(SystemClock);

impl Clock for PausedClock {
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn wall_unix_micros(&self) -> u64 {
        START_MS * 1000 + cast::micros(self.monotonic())
    }
}
