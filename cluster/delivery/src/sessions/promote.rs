//! Detects dead or frozen masters, and tells their minions to fail over to their standby sessions
//! here. Also tells minions to fail back to this master if they prefer it.
//!
//! ```text
//!   a peer misses a probe ─▶ suspected: probed once more ─▶ dead
//!     ─▶ Promote to every standby session whose minion uses that peer
//!   a standby session is `failback_seconds` old, and its minion prefers this master
//!     ─▶ Move, at a limited rate, and only while no minion waits to attach
//! ```
//!
//! [`FailureDetector`] makes the decisions, and [`run_failover`] sends the probes and messages. A
//! minion pings its master once more before it fails over, so a false alarm costs only one ping.
//!
//! A master without contact with a majority reports no other master as dead, because it is probably
//! the one that is cut off.

use super::{Sessions, standby};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::period;
use saltern_system::token_bucket::Bucket;
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::{MoveReason, ToMinion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval between checks while another master is unresponsive or minions are failing back.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of the extra probe to a suspected master. It is twice the longest round trip between
/// regions.
const PROBE_TIMEOUT: Duration = Duration::from_millis(600);

/// The interval at which minions that still use a dead master are told again to fail over. They may
/// have attached since the last notice, or could still reach that master then.
const RENOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// The number of minions per second that fail over to this master when another one dies. A failover
/// costs an admission and a fan-out connection, but no handshake.
const PROMOTIONS_PER_SECOND: u64 = 1_000;

/// The time in milliseconds that a minion is given to fail back to this master.
const FAILBACK_WITHIN_MS: u64 = 10_000;

/// This master's assessment of whether another master is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerLiveness {
    /// The master responds to probes.
    Alive,
    /// The master has missed a probe, and is being probed once more.
    Suspected,
    /// The master has missed the extra probe too. The field is the monotonic time at which its
    /// minions were last told to fail over.
    Dead { notified_at: Option<Duration> },
}

/// An action to take about another master that does not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverAction {
    /// Probe the master once more.
    Probe(MasterId),
    /// Tell the master's minions to fail over.
    NotifyMinions(MasterId),
}

/// The failure detector for the other masters, without I/O. A master can be considered dead only if
/// it was once seen alive.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector(BTreeMap<MasterId, PeerLiveness>);

impl FailureDetector {
    /// Updates the state of each master in `listed`, given that those in `reachable` answered their
    /// last probe. Returns the actions to take. Minions are told to fail over only if
    /// `has_majority` is set, which means that this master is in contact with a majority.
    pub fn handle_probe_results(
        &mut self,
        listed: &BTreeSet<MasterId>,
        reachable: &BTreeSet<MasterId>,
        has_majority: bool,
        now: Duration,
    ) -> Vec<FailoverAction> {
        self.0.retain(|id, _| listed.contains(id));
        let mut actions = Vec::new();
        for id in listed {
            if reachable.contains(id) {
                self.0.insert(*id, PeerLiveness::Alive);
                continue;
            }

            // A master that was never seen alive has no entry, and is not suspected.
            let Some(health) = self.0.get_mut(id) else { continue };
            match health {
                PeerLiveness::Alive => {
                    *health = PeerLiveness::Suspected;
                    actions.push(FailoverAction::Probe(*id));
                }

                // The result of the extra probe is still outstanding.
                PeerLiveness::Suspected => {}
                PeerLiveness::Dead { notified_at } => {
                    if has_majority
                        && notified_at.is_none_or(|notified_at| {
                            now.saturating_sub(notified_at) >= RENOTIFY_INTERVAL
                        })
                    {
                        *notified_at = Some(now);
                        actions.push(FailoverAction::NotifyMinions(*id));
                    }
                }
            }
        }

        actions
    }

    /// Records whether the suspected master `id` answered the extra probe.
    pub(crate) fn handle_extra_probe(&mut self, id: MasterId, answered: bool) {
        if let Some(health @ PeerLiveness::Suspected) = self.0.get_mut(&id) {
            // A master that responded is suspected again if it misses the next regular probe.
            *health = if answered {
                PeerLiveness::Alive
            } else {
                PeerLiveness::Dead { notified_at: None }
            };
        }
    }
}

/// Tells minions that have a standby session (a spare connection) with this master to switch to it,
/// when their own master dies or when they prefer this one. Runs until `stop` is triggered.
pub async fn run_failover(consensus: Consensus, sessions: Sessions, stop: CancellationToken) {
    let both = async {
        tokio::join!(watch_peers(&consensus, &sessions), run_failback(&consensus, &sessions));
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = both => {}
    }
}

/// Monitors the other masters forever, and tells the minions of a dead one to fail over.
async fn watch_peers(consensus: &Consensus, sessions: &Sessions) {
    let mut peers = FailureDetector::default();
    loop {
        // Create this future first, so that a probe that is missed during the checks wakes the
        // loop.
        let missed_probe = consensus.missed_probe();
        let mut listed = consensus.mesh().listed();
        listed.remove(&consensus.id());
        let has_majority = consensus.quorum().contact;
        let now = consensus.clock().monotonic();
        let actions =
            peers.handle_probe_results(&listed, &consensus.responding_peers(), has_majority, now);

        // Probe all suspected masters concurrently.
        let probes = actions.iter().filter_map(|action| match action {
            FailoverAction::Probe(id) => {
                Some(async move { (*id, responds_to_probe(consensus, *id).await) })
            }
            FailoverAction::NotifyMinions(_) => None,
        });
        for (id, answered) in futures::future::join_all(probes).await {
            peers.handle_extra_probe(id, answered);
        }

        for action in &actions {
            if let FailoverAction::NotifyMinions(peer) = action {
                notify_standbys(sessions, *peer, now);
            }
        }

        // Check often while a master is unresponsive, and at once when a probe is missed.
        let pause = if listed.is_subset(&consensus.responding_peers()) {
            period::IDLE
        } else {
            CHECK_INTERVAL
        };
        tokio::select! {
            () = consensus.next_period(pause) => {}
            () = missed_probe => {}
        }
    }
}

/// Probes the master `id`, and returns whether it responded in time.
async fn responds_to_probe(consensus: &Consensus, id: MasterId) -> bool {
    let reply = consensus.mesh().call(id, Channel::Control, &Request::Probe, PROBE_TIMEOUT).await;
    matches!(reply, Ok(Response::Probe { .. }))
}

/// Tells each minion that uses the dead master `peer`, and has a standby session here, to fail
/// over. The minions get staggered delays, which limits the rate at which they arrive.
fn notify_standbys(sessions: &Sessions, peer: MasterId, now: Duration) {
    let affected = sessions.roster().standbys(|standby| standby.primary == peer);
    let count = affected.len();
    sessions.shared.failover_priority.begin(count, now);
    for (index, (_, standby)) in affected.into_iter().enumerate() {
        let slot = standby::failover_delay(index, PROMOTIONS_PER_SECOND);
        let slot_ms = cast::millis(slot);
        standby.send_queue.push(Arc::new(ToMinion::Promote { peer, slot_ms }));
    }

    if count > 0 {
        tracing::warn!(
            %peer,
            minions = count,
            "another master is not responding; notifying its minions that have a standby \
             connection (a spare) to this master, so that they can fail over; check that master \
             with `saltern cluster status`"
        );
    }
}

/// Tells minions that prefer this master to return (fail back) to it. Such a minion works through
/// another master, and keeps a spare (standby) session here. It is asked once that session has
/// lasted `failback_seconds`.
///
/// Runs forever, and moves at most `failback_per_second` minions per second.
async fn run_failback(consensus: &Consensus, sessions: &Sessions) {
    let mut requested_at: BTreeMap<PublicKey, Duration> = BTreeMap::new();
    let mut budget = Bucket::new(0, 0, consensus.clock().monotonic());
    let mut unlogged_count = 0;
    loop {
        consensus.next_period(if unlogged_count > 0 { CHECK_INTERVAL } else { period::IDLE }).await;
        let now = consensus.clock().monotonic();
        let settings = consensus.tables().settings();
        let per_second = f64::from(settings.failback_per_second);

        // Refill the budget of moves. It holds at most one second's worth.
        budget.set_limits(per_second, per_second);
        budget.refill(now);

        // A move costs a handshake and an admission, which minions without a master need more.
        let is_busy = sessions.is_overloaded() || sessions.are_minions_waiting();
        if is_busy || consensus.is_draining() || !consensus.quorum().fresh {
            continue;
        }

        let min_age = Duration::from_secs(settings.failback_seconds);
        let standbys = sessions.roster().preferring_standbys();
        requested_at.retain(|_, at| now.saturating_sub(*at) < standby::FAILBACK_RETRY_INTERVAL);

        // Use the whole part of the budget. The fraction carries over to the next check.
        let moves_max = budget.available(now) as usize;
        let due = standby::select_for_failback(&standbys, &requested_at, min_age, moves_max, now);
        for (key, standby) in standbys.iter().filter(|(key, _)| due.contains(key)) {
            let to = Some(consensus.id());
            let reason = MoveReason::Failback;
            standby.send_queue.push(Arc::new(ToMinion::Move {
                to,
                reason,
                within_ms: FAILBACK_WITHIN_MS,
            }));
            requested_at.insert(*key, now);
            budget.spend(1, now);
        }

        // Log once at the end of a wave of failbacks, rather than on every check.
        unlogged_count += due.len();

        if due.is_empty() && unlogged_count > 0 {
            tracing::info!(
                minions = std::mem::take(&mut unlogged_count),
                "requested minions to move back to this master after a failover"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MasterId = MasterId(1);
    const B: MasterId = MasterId(2);

    fn set(ids: &[MasterId]) -> BTreeSet<MasterId> {
        ids.iter().copied().collect()
    }

    /// Checks that a master counts as dead only after it has missed both a regular and an extra
    /// probe. Only then are its minions told to fail over.
    #[test]
    fn master_is_probed_again_before_its_minions_are_notified() {
        let mut peers = FailureDetector::default();
        let all = set(&[A, B]);
        let at = Duration::from_secs;

        // The arguments are the listed masters, those that respond, whether this master has a
        // majority, and the time.
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[]), true, at(0)),
            [],
            "a master that was never seen alive is not suspected"
        );
        assert_eq!(peers.handle_probe_results(&all, &all, true, at(1)), []);
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(2)),
            [FailoverAction::Probe(A)]
        );

        // A answers the extra probe, so another missed probe only makes it suspected again.
        peers.handle_extra_probe(A, true);
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(3)),
            [FailoverAction::Probe(A)],
            "it answered, and is silent again"
        );

        // A misses the extra probe. Its minions are notified, and again after five seconds.
        peers.handle_extra_probe(A, false);
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(4)),
            [FailoverAction::NotifyMinions(A)]
        );
        assert_eq!(peers.handle_probe_results(&all, &set(&[B]), true, at(5)), []);
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(9)),
            [FailoverAction::NotifyMinions(A)],
            "the notice is repeated for minions that attached meanwhile"
        );
        assert_eq!(peers.handle_probe_results(&all, &all, true, at(10)), [], "it is back");
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(11)),
            [FailoverAction::Probe(A)]
        );
    }

    #[test]
    fn master_without_a_majority_notifies_no_minions() {
        let mut peers = FailureDetector::default();
        let all = set(&[A, B]);
        let at = Duration::from_secs;
        peers.handle_probe_results(&all, &all, true, at(1));
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[]), false, at(2)),
            [FailoverAction::Probe(A), FailoverAction::Probe(B)]
        );

        peers.handle_extra_probe(A, false);
        peers.handle_extra_probe(B, false);
        assert_eq!(peers.handle_probe_results(&all, &set(&[]), false, at(3)), []);
        assert_eq!(
            peers.handle_probe_results(&all, &set(&[B]), true, at(4)),
            [FailoverAction::NotifyMinions(A)],
            "minions are notified once the majority is back"
        );
    }
}
