//! Measures for how long writes stop when the Raft leader dies or transfers its leadership.

use super::group::{REQUEST_TIMEOUT, RaftGroup};
use anyhow::Context;
use saltern_fleet::measure::percentile;
use serde_json::json;
use std::time::Duration;

/// The time for which writers run before the leader is changed.
const WARM_UP: Duration = Duration::from_millis(500);

/// The way in which the benchmark forces a change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderChange {
    /// Kills the leader with SIGKILL.
    Kill,
    /// Has the leader transfer its leadership to another member.
    Transfer,
}

/// Changes the leader `rounds` times. In each round, another member writes for the duration
/// `window` and records its longest gap between writes.
///
/// Returns the median and the maximum of these gaps, in milliseconds.
///
/// Fails if a member does not respond, nothing is written, or a killed member does not catch up.
pub async fn measure_rounds(
    group: &mut RaftGroup,
    change: LeaderChange,
    rounds: u32,
    window: Duration,
) -> anyhow::Result<(f64, f64)> {
    let mut gaps = Vec::new();
    for round in 1..=rounds {
        let gap = measure_round(group, change, window).await?;
        eprintln!("… {change:?} {round} of {rounds}: {gap:.0} ms");
        gaps.push(gap);
    }
    Ok((percentile(gaps.clone(), 50), percentile(gaps, 100)))
}

/// Changes the leader once and returns the longest gap in another member's writes, in milliseconds.
async fn measure_round(
    group: &mut RaftGroup,
    change: LeaderChange,
    window: Duration,
) -> anyhow::Result<f64> {
    let leader = group.leader().await?.number;
    let survivor = (*group.others(leader).first().context("there are survivors")?).clone();
    let survivor_id = group.status(survivor.number).await?.number("id")?;

    // Start writing through a surviving member before the leader changes. The `gap` command writes
    // for `window`, and reports the number of writes and the longest pause.
    let request = json!({ "do": "gap", "millis": window.as_millis() as u64 });
    let probe = tokio::spawn({
        let survivor = survivor.clone();
        async move { survivor.request(request, window + REQUEST_TIMEOUT).await }
    });
    tokio::time::sleep(WARM_UP).await;

    match change {
        LeaderChange::Kill => group.kill(leader)?,
        LeaderChange::Transfer => {
            group
                .member(leader)
                .request(json!({ "do": "transfer", "to": survivor_id as u64 }), REQUEST_TIMEOUT)
                .await?;
        }
    }

    let response = probe.await??;
    anyhow::ensure!(response.number("count")? > 0.0, "nothing was written at all");

    // Bring a killed leader back and let it catch up, ready for the next round.
    if change == LeaderChange::Kill {
        let applied = group.status(survivor.number).await?.number("applied")?;
        group.restart(leader)?;
        group.wait_for_applied(leader, applied, REQUEST_TIMEOUT).await?;
    }

    response.number("gap_ms")
}
