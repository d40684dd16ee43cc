//! Measures snapshots of a large replicated state: creating one, installing it on a member that
//! fell too far behind, and restarting with it.

use super::group::{REQUEST_TIMEOUT, RaftGroup};
use anyhow::Context;
use saltern_wire::io::Clock;
use serde_json::json;
use std::time::Duration;

/// The timeout for each step of the snapshot measurement.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of concurrent writers that keep the cluster busy during the measurement.
const WRITERS: u32 = 16;

/// The durations of the steps of the snapshot measurement, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotTimings {
    /// The time to create the snapshot under write load.
    pub create_seconds: f64,
    /// The time from starting a Raft member that needs the snapshot until it has caught up with the
    /// log index that the leader had applied at that moment. Writes continue meanwhile.
    pub transfer_seconds: f64,
    /// The time from restarting a member that has the large state until it serves requests.
    pub restart_seconds: f64,
    /// Whether the leader stayed the same throughout, without an election.
    pub leader_unchanged: bool,
}

/// Fills the replicated state with `mib` MiB of job returns while one member is down, then brings
/// that member back through a snapshot. Returns how long each step took.
///
/// Fails if a member reports an error or a step times out.
pub async fn measure(
    group: &mut RaftGroup,
    mib: u64,
    clock: &impl Clock,
) -> anyhow::Result<SnapshotTimings> {
    let leader = group.leader().await?.clone();
    let lagging = group.others(leader.number).last().context("there are others")?.number;
    let term = group.status(leader.number).await?.number("term")?;

    // Grow the state while one member is down.
    group.kill(lagging)?;
    eprintln!("… filling the state with {mib} MiB");
    leader.request(json!({ "do": "fill", "mib": mib }), STEP_TIMEOUT).await?;

    // Keep writing in the background until the snapshot is installed.
    let load = tokio::spawn({
        let leader = leader.clone();
        async move {
            loop {
                // `single` has concurrent writers commit one entry per write, here for a second.
                let request = json!({ "do": "single", "writers": WRITERS, "millis": 1000 });
                // The task is aborted below. It only ends here if the leader fails.
                if leader.request(request, STEP_TIMEOUT).await.is_err() {
                    return;
                }
            }
        }
    });

    eprintln!("… making a snapshot");
    let create_seconds =
        leader.request(json!({ "do": "snapshot" }), STEP_TIMEOUT).await?.number("seconds")?;

    // The log is purged up to the snapshot, so the member can only catch up by installing it.
    let target_index = group.status(leader.number).await?.number("applied")?;
    let started = clock.monotonic();
    eprintln!("… shipping it");
    group.restart(lagging)?;
    group.wait_for_applied(lagging, target_index, STEP_TIMEOUT).await?;
    let transfer_seconds = clock.monotonic().saturating_sub(started).as_secs_f64();
    load.abort();
    let leader_unchanged = group.status(leader.number).await?.number("term")? <= term;

    // Time a restart of the member, now that it has the large state.
    eprintln!("… restarting with it");
    group.kill(lagging)?;
    let started = clock.monotonic();
    group.restart(lagging)?;
    group.cluster.wait_for_serving(lagging, STEP_TIMEOUT).await?;
    let restart_seconds = clock.monotonic().saturating_sub(started).as_secs_f64();

    let applied = group.status(leader.number).await?.number("applied")?;
    group.wait_for_applied(lagging, applied, REQUEST_TIMEOUT).await?;
    Ok(SnapshotTimings { create_seconds, transfer_seconds, restart_seconds, leader_unchanged })
}
