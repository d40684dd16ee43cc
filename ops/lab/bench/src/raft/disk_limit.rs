//! Measures the sync rate of the disk, which limits the rate of single Raft writes. One loop per
//! Raft member repeatedly writes and syncs one page.

use saltern_wire::io::Clock;
use std::fs::File;
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

/// The number of bytes that are written before each sync.
const PAGE_BYTES: usize = 4096;

/// The number of pages in the test file. Writing wraps around to the start, so that the file never
/// grows during the measurement.
const PAGES: u64 = 256;

/// Runs `loops` concurrent write-and-sync loops in `dir` for `duration`, and returns the average
/// number of syncs per second of one loop.
///
/// Fails if a file cannot be written or synced.
pub async fn fdatasync_per_s(
    dir: &Path,
    loops: usize,
    duration: Duration,
    clock: &(impl Clock + Clone + 'static),
) -> anyhow::Result<f64> {
    let mut running = tokio::task::JoinSet::new();
    for number in 0..loops {
        let path = dir.join(format!("limit-{number}"));
        let clock = clock.clone();
        running.spawn_blocking(move || sync_loop(&path, duration, &clock));
    }

    let mut sum = 0.0;
    while let Some(rate) = running.join_next().await {
        sum += rate??;
    }
    Ok(sum / loops as f64)
}

/// Writes and syncs pages of a new file at `path` for `duration`, and returns the syncs per second.
fn sync_loop(path: &Path, duration: Duration, clock: &impl Clock) -> anyhow::Result<f64> {
    let mut file = File::options().create(true).truncate(true).write(true).open(path)?;
    file.write_all(&vec![1; PAGE_BYTES * usize::try_from(PAGES)?])?;
    file.sync_all()?;

    let page = [7; PAGE_BYTES];
    let started = clock.monotonic();
    let mut count = 0_u64;
    while clock.monotonic().saturating_sub(started) < duration {
        file.seek(SeekFrom::Start(count % PAGES * PAGE_BYTES as u64))?;
        file.write_all(&page)?;
        file.sync_data()?;
        count += 1;
    }

    let rate = count as f64 / clock.monotonic().saturating_sub(started).as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(rate)
}
