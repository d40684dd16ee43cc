//! Tests that the loop of an idle minion sleeps. Time is paused, so the load does not matter.

use crate::common::FakeCluster;
use saltern_minion::{Agent, Executor, InProcess};
use saltern_system::disk::SystemDisk;
use saltern_wire::Map;
use saltern_wire::io::{Clock, Io};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The maximum number of clock readings in a minute. A loop that wakes every millisecond exceeds
/// it.
const READINGS_MAX: u32 = 20_000;

/// A clock that counts its readings. The agent's loop reads it at each wake-up.
struct CountingClock {
    inner: Arc<dyn Clock>,
    readings: AtomicU32,
}

impl Clock for CountingClock {
    fn monotonic(&self) -> Duration {
        // A loop that spins would keep the paused time from advancing, so end it here.
        assert!(self.readings.fetch_add(1, Ordering::Relaxed) < READINGS_MAX, "the loop spins");
        self.inner.monotonic()
    }

    fn wall_unix_micros(&self) -> u64 {
        self.inner.wall_unix_micros()
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_minion_without_masters_does_not_spin() {
    let cluster = FakeCluster::new(&[1]);
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[]);
    config.states.local = true;
    config.states.is_masterless = true;
    let clock = Arc::new(CountingClock { inner: cluster.io().clock, readings: AtomicU32::new(0) });
    let io = Io { clock: clock.clone(), ..cluster.io() };
    let executor: Arc<dyn Executor> =
        Arc::new(InProcess::new(Arc::new(SystemDisk), dir.path().join("outbox"), Map::new()));

    let minion = Agent::start(config, io, executor).expect("starts");
    tokio::time::sleep(Duration::from_secs(60)).await;

    let readings = clock.readings.load(Ordering::Relaxed);
    assert!((1..READINGS_MAX).contains(&readings), "{readings}");
    minion.stop().await;
}
