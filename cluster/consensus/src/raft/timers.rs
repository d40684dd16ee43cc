//! Switches openraft's tick off while the group is well.
//!
//! The tick wakes the core five times in each heartbeat interval, to look whether a heartbeat or an election is due. A leader that
//! hears a majority needs one timer per heartbeat instead, and a follower that hears its leader one per election timeout.
//!
//! A leader whose log has not grown for a while leaves out the heartbeat after one that a majority has answered.
//!
//! **Invariant.** The tick runs whenever an election could be due: openraft alone decides on elections.

use crate::raft::leader_contact::LeaderContact;
use crate::raft::metrics_view::MetricsView;
use crate::raft::types::Raft;
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// Heartbeats without a new entry after which the group counts as idle.
const IDLE_AFTER_BEATS: u32 = 20;

/// Runs until the core has stopped.
pub(super) async fn run(raft: Raft, metrics: MetricsView, contact: Arc<LeaderContact>, clock: Arc<dyn Clock>) {
    let heartbeat = Duration::from_millis(raft.config().heartbeat_interval);
    let election = Duration::from_millis(raft.config().election_timeout_min);
    // openraft counts a follower's election timeout from the end of this.
    let leader_lease = Duration::from_millis(raft.config().election_timeout_max);
    let mut beats = Beats { interval: heartbeat, election, ..Beats::default() };
    let mut leader_changes = metrics.leader_changes();
    loop {
        let leading = metrics.leading();
        let leads = leading.is_self && leading.quorum_age.is_some_and(|age| age < election);
        // Half a timeout early: the core hears of its leader before `contact` does.
        let until_election = (contact.heard().at + leader_lease + election / 2).saturating_sub(clock.monotonic());
        let follows = !leading.is_self && leading.leader.is_some() && !until_election.is_zero();
        raft.runtime_config().tick(!leads && !follows);
        let is_due = leads && beats.is_due(metrics.metrics().last_log_index, leading.quorum_age);
        if leading.is_stopped || (is_due && raft.trigger().heartbeat().await.is_err()) {
            return;
        }
        let pause = if follows { until_election } else { heartbeat };
        if let Ok(Err(_)) = tokio::time::timeout(pause, leader_changes.changed()).await {
            return;
        }
    }
}

/// Decides, once an interval, whether a leader sends a heartbeat.
#[derive(Default)]
struct Beats {
    interval: Duration,
    election: Duration,
    last_log: Option<u64>,
    /// Intervals since the log grew.
    idle: u32,
}

impl Beats {
    /// `quorum_age` is the time since the newest heartbeat was sent that a majority has answered.
    fn is_due(&mut self, last_log: Option<u64>, quorum_age: Option<Duration>) -> bool {
        self.idle = if last_log == self.last_log { self.idle.saturating_add(1) } else { 0 };
        self.last_log = last_log;
        let is_answered = quorum_age.is_some_and(|age| age < self.interval * 3 / 2);
        let has_margin = self.interval * 4 <= self.election;
        !(self.idle >= IDLE_AFTER_BEATS && is_answered && has_margin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_idle_leader_leaves_out_a_heartbeat_and_only_after_an_answered_one() {
        let ms = Duration::from_millis;
        let mut beats = Beats { interval: ms(50), election: ms(200), ..Beats::default() };
        assert!((0..IDLE_AFTER_BEATS).all(|_| beats.is_due(Some(7), Some(ms(51)))));
        assert_eq!([51, 102, 153, 51].map(|age| beats.is_due(Some(7), Some(ms(age)))), [false, true, true, false]);
        assert!(beats.is_due(Some(8), Some(ms(51))));
    }
}
