//! Times the heartbeats of a healthy leader, so that an idle group wakes up less often.
//!
//! A leader whose log has hardly grown for a while counts as idle. It skips two heartbeats after
//! each one that a majority has answered.
//!
//! openraft alone decides on elections.

use crate::raft::metrics_view::MetricsView;
use crate::raft::types::Raft;
use std::time::Duration;

/// The number of quiet heartbeats in a row after which the group counts as idle.
const IDLE_AFTER_BEATS: u32 = 20;

/// The most log entries between two heartbeats that still count as quiet. This covers the ticks of
/// an open job, and one entry of lingering returns from each of five masters (ADR 100).
const QUIET_ENTRIES_MAX: u64 = 6;

/// The time between an idle leader's heartbeats, in heartbeat intervals. It applies only if the
/// minimum election timeout is at least one interval longer.
const IDLE_INTERVALS: u32 = 3;

/// Triggers the heartbeats while this master is a leader in contact with a majority. At other
/// times, openraft's own timer (its tick) is on instead. Runs until the Raft core stops.
pub(super) async fn run(raft: Raft, metrics: MetricsView) {
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    let election_timeout = Duration::from_millis(raft.config().election_timeout_min);

    let mut was_healthy_leader = false;
    let mut last_log = 0;
    let mut idle_beats = 0_u32;
    let mut leader_changes = metrics.leader_changes();
    loop {
        let leading = metrics.leading();
        let is_healthy_leader =
            leading.is_self && leading.quorum_age.is_some_and(|age| age < election_timeout);

        // Without the tick, the leader's heartbeats must be triggered from here.
        if is_healthy_leader != was_healthy_leader {
            raft.runtime_config().tick(!is_healthy_leader);
            was_healthy_leader = is_healthy_leader;
        }
        if leading.is_stopped || (is_healthy_leader && raft.trigger().heartbeat().await.is_err()) {
            return;
        }

        // Count the heartbeats since the last burst of writes.
        let log = metrics.metrics().last_log_index.unwrap_or(0);
        let is_quiet = is_healthy_leader && log.saturating_sub(last_log) <= QUIET_ENTRIES_MAX;
        idle_beats = if is_quiet { idle_beats.saturating_add(1) } else { 0 };
        last_log = log;

        // Sleep until the next heartbeat, or until the leadership changes. An idle leader sends
        // heartbeats less often, if the election timeout leaves room for that.
        let pause = async {
            if !leading.is_self {
                std::future::pending().await
            } else if idle_beats >= IDLE_AFTER_BEATS
                && heartbeat * (IDLE_INTERVALS + 1) <= election_timeout
            {
                idle_pause(heartbeat, wait_for_quorum_ack(&metrics, heartbeat)).await;
            } else {
                tokio::time::sleep(heartbeat).await;
            }
        };

        tokio::select! {
            biased;
            changed = leader_changes.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}

/// Waits until a majority has acknowledged a message that was sent less than `age_max` ago.
async fn wait_for_quorum_ack(metrics: &MetricsView, age_max: Duration) {
    loop {
        let changed = metrics.changed();
        if metrics.leading().quorum_age.is_some_and(|age| age < age_max) {
            return;
        }
        changed.await;
    }
}

/// Sleeps between an idle leader's heartbeats. The pause lasts [`IDLE_INTERVALS`] intervals if
/// `answered` completes within the first interval, and one interval otherwise.
async fn idle_pause(interval: Duration, answered: impl Future<Output = ()>) {
    let long_pause = tokio::time::sleep(interval * IDLE_INTERVALS);
    if tokio::time::timeout(interval, answered).await.is_ok() {
        long_pause.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemClock;
    use saltern_wire::io::Clock;

    #[tokio::test(start_paused = true)]
    async fn heartbeats_are_left_out_only_after_one_that_was_answered_in_time() {
        let ms = Duration::from_millis;
        for (answered_ms, pause_ms) in [(1, 150), (49, 150), (51, 50)] {
            let clock = SystemClock::new();
            idle_pause(ms(50), tokio::time::sleep(ms(answered_ms))).await;
            assert_eq!(clock.monotonic(), ms(pause_ms));
        }
    }
}
