//! What the tests share.

use saltern_modules::Context;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// A clock that stands at noon of 1 June 2026.
struct Stopped;

impl Clock for Stopped {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        1_780_315_200_000_000
    }
}

/// The minion `web-1`, without grains.
pub fn context() -> Context {
    let id = "web-1".parse().expect("an id");
    Context { id, job: None, grains: Arc::default(), clock: Arc::new(Stopped), output_bytes_max: 1 << 20 }
}
