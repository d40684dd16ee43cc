//! Measures the longest time without an acknowledged write, for example during a leader failover.

use crate::load;
use crate::request::{Bench, into_object};
use saltern_consensus::handle::ProposeRequest;
use saltern_system::lock::Mutex;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// The number of concurrent writers. Even with a round trip of 100 ms, they get an acknowledgement
/// every few milliseconds.
const WRITERS: u32 = 16;

/// The pause after a write was refused.
const REFUSED_PAUSE: Duration = Duration::from_millis(2);

/// Statistics of the acknowledged writes so far.
struct AckStats {
    /// The time of the latest acknowledgement.
    last: Duration,
    /// The longest gap between two acknowledgements.
    longest: Duration,
    count: u64,
}

/// Measures how long writes stall, for example during a failover, by writing continuously for
/// `duration`. Returns the longest gap between two acknowledgements as `gap_ms`, and the number of
/// acknowledgements as `count`.
///
/// Never fails, because refused writes are retried.
pub async fn longest(bench: &Bench, duration: Duration) -> anyhow::Result<Map<String, Value>> {
    let clock = Arc::clone(&bench.io.clock);
    let started = clock.monotonic();

    let end = started + duration;
    let stats = Arc::new(Mutex::new(AckStats { last: started, longest: Duration::ZERO, count: 0 }));
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let bench = bench.clone();
        let clock = Arc::clone(&clock);
        let stats = Arc::clone(&stats);
        writers.spawn(async move {
            while clock.monotonic() < end {
                let write = bench
                    .consensus
                    .propose(ProposeRequest::control(load::mine_write(&bench, number)));

                // A write that outlasts the measurement does not count.
                let remaining = end.saturating_sub(clock.monotonic());
                match tokio::time::timeout(remaining, write).await {
                    Ok(Ok(_)) => {
                        let now = clock.monotonic();
                        let mut stats = stats.lock();
                        stats.longest = stats.longest.max(now.saturating_sub(stats.last));
                        stats.last = stats.last.max(now);
                        stats.count += 1;
                    }
                    Ok(Err(_)) => tokio::time::sleep(REFUSED_PAUSE).await,
                    Err(_) => return,
                }
            }
        });
    }

    writers.join_all().await;
    let stats = stats.lock();

    // The time from the last acknowledgement to the end also counts as a gap.
    let longest = stats.longest.max(end.saturating_sub(stats.last));
    Ok(into_object(json!({ "gap_ms": longest.as_secs_f64() * 1e3, "count": stats.count })))
}
