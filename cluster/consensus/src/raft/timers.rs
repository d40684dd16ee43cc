//! Switches openraft's tick off while the group is well.
//!
//! The tick wakes the core five times in each heartbeat interval, to look whether a heartbeat or an
//! election is due. A leader that hears a majority needs one timer per heartbeat instead, and a
//! follower that hears its leader one per election timeout.
//!
//! A leader whose log has not grown for a while leaves out two heartbeats after one that a majority
//! has answered.
//!
//! **Invariant.** The tick runs whenever an election could be due: openraft alone decides on
//! elections.

use crate::raft::leader_contact::LeaderContact;
use crate::raft::metrics_view::MetricsView;
use crate::raft::types::Raft;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// Heartbeats without a new entry after which the group counts as idle.
const IDLE_AFTER_BEATS: u32 = 20;

/// Heartbeat intervals that an idle leader pauses, if an election timeout is at least one more.
const IDLE_INTERVALS: u32 = 3;

/// Runs until the core has stopped.
pub(super) async fn run(
    raft: Raft,
    metrics: MetricsView,
    contact: Arc<LeaderContact>,
    clock: Arc<dyn Clock>,
) {
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    let election = Duration::from_millis(raft.config().election_timeout_min);

    // openraft counts a follower's election timeout from the end of this.
    let leader_lease = Duration::from_millis(raft.config().election_timeout_max);

    let mut last_log = None;
    let mut idle_beats = 0_u32;
    let mut leader_changes = metrics.leader_changes();
    loop {
        let leading = metrics.leading();
        let leads = leading.is_self && leading.quorum_age.is_some_and(|age| age < election);

        // Half a timeout early: the core hears of its leader before `contact` does.
        let until_election =
            (contact.heard().at + leader_lease + election / 2).saturating_sub(clock.monotonic());
        let follows = !leading.is_self && leading.leader.is_some() && !until_election.is_zero();
        raft.runtime_config().tick(!leads && !follows);
        if leading.is_stopped || (leads && raft.trigger().heartbeat().await.is_err()) {
            return;
        }

        let log = metrics.metrics().last_log_index;
        idle_beats = if leads && log == last_log { idle_beats.saturating_add(1) } else { 0 };
        last_log = log;

        let pause = async {
            if idle_beats >= IDLE_AFTER_BEATS && heartbeat * (IDLE_INTERVALS + 1) <= election {
                idle_pause(heartbeat, answered_within(&metrics, heartbeat)).await;
            } else {
                tokio::time::sleep(if follows { until_election } else { heartbeat }).await;
            }
        };

        tokio::select! {
            biased;
            changed = leader_changes.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}

/// Ends when a majority has answered a message that is younger than `age_max`.
async fn answered_within(metrics: &MetricsView, age_max: Duration) {
    loop {
        let changed = metrics.changed();
        if metrics.leading().quorum_age.is_some_and(|age| age < age_max) {
            return;
        }
        changed.await;
    }
}

/// The pause after an idle leader's heartbeat: one interval, or [`IDLE_INTERVALS`] if it is
/// `answered` in the first.
async fn idle_pause(interval: Duration, answered: impl Future<Output = ()>) {
    let all = tokio::time::sleep(interval * IDLE_INTERVALS);
    if tokio::time::timeout(interval, answered).await.is_ok() {
        all.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::clock::SystemClock;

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
