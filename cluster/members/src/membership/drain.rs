//! Lets a master leave without interrupting service, by asking its minions to move to other masters
//! one after another.
//!
//! There are two cases. A master that the master list marks as *draining* spreads the moves over
//! `drain_spread_ms` and remains a member ([`move_minions_while_draining`]). A master that is
//! shutting down moves its minions within about a second, hands over leadership, and waits for
//! pending proposals ([`prepare_shutdown`]).
//!
//! A minion that moves attaches to another master and repeats its unanswered requests there. Its
//! jobs run in separate processes and are not affected. An accepted minion connects to the other
//! master before it leaves this one, and stays if it reaches none. A minion that still waits for
//! acceptance is disconnected and finds another master by itself.
//!
//! A minion that stays or comes back after a request evidently cannot reach another master, so it
//! is left alone for a while. No minion is asked to move while no other master is reachable. A
//! small fleet moves in less than the full time.
//!
//! Stock minions cannot be asked to move. The gateway closes all their connections instead.

use super::reconcile::{MembershipView, best_successor};
use saltern_consensus::handle::Consensus;
use saltern_consensus::period;
use saltern_delivery::sessions::Sessions;
use saltern_delivery::sessions::roster::SessionId;
use saltern_wire::LogicalTime;
use saltern_wire::cast;
use saltern_wire::session::{MoveReason, ToMinion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval between two checks while a drain or a leadership transfer is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time that a minion which a drain has disconnected must stay away, in milliseconds. After
/// that it may reconnect if it has found no other master.
const STAY_AWAY_MS: u64 = 10_000;

/// The time that a drain takes per minion, until the total reaches `drain_spread_ms`. With the
/// default setting, a thousand or more minions take the full time, and ten take a third of a
/// second.
const SPREAD_PER_MINION: Duration = Duration::from_millis(30);

/// The time that a minion is given to move to another master, in milliseconds.
const MOVE_WITHIN_MS: u64 = 10_000;

/// The time before a minion that was asked to move, and did not, is asked again.
const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// The maximum time that a master which is shutting down waits for its minions to finish moving.
const SHUTDOWN_MOVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a minion that connected to a draining master is not asked to move to another
/// master.
///
/// The value is a compromise. A minion that can reach no other master works here undisturbed for
/// this long. But most late minions simply had not learnt of the drain yet, and they delay its
/// completion.
const NEW_SESSION_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// The maximum time over which a master that is shutting down spreads the moves of its minions.
/// Below this limit, it takes one millisecond per minion.
const LEAVE_SPREAD_MAX: Duration = Duration::from_secs(1);

/// The maximum time that a leader which is shutting down waits for its successor to take over.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The maximum time that a master which is shutting down waits for its pending proposals.
const PENDING_WRITES_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns how many of `total` minions should have been asked to move after `elapsed`, if the
/// requests are spread evenly over `spread`. Rounds up.
pub fn moves_due(total: usize, elapsed: Duration, spread: Duration) -> usize {
    if elapsed >= spread {
        return total;
    }
    let asked =
        (total as u128).saturating_mul(elapsed.as_millis()).div_ceil(spread.as_millis().max(1));
    usize::try_from(asked).unwrap_or(total).min(total)
}

/// Returns how long a drain of `minions` minions takes: a fixed time per minion, but at most `max`.
pub fn drain_duration(minions: usize, max: Duration) -> Duration {
    let minions = cast::saturating::<u32>(minions);
    SPREAD_PER_MINION.saturating_mul(minions).min(max)
}

/// The progress of a drain, which moves this master's minions to other masters.
struct Drain {
    /// The monotonic time at which the drain began.
    since: Duration,
    /// The number of minions that were attached when the drain began.
    total: usize,
    /// The number of minions that have been asked to move so far.
    asked_count: usize,
    mover: MinionMover,
}

/// The sender of a drain's move requests. It remembers which minions it has asked recently.
struct MinionMover {
    /// The cluster time at which the drain began.
    began: LogicalTime,
    /// The monotonic time at which each session was last asked to move.
    asked: BTreeMap<SessionId, Duration>,
    /// The reason that is sent to minions which are disconnected.
    reason: &'static str,
}

impl MinionMover {
    fn new(began: LogicalTime, reason: &'static str) -> Self {
        Self { began, asked: BTreeMap::new(), reason }
    }

    /// Asks up to `limit` minions to move to another master, and returns how many it asked.
    ///
    /// A minion is eligible if it connected before the drain began, or at least
    /// [`NEW_SESSION_GRACE_PERIOD`] ago. A minion that still waits for acceptance is disconnected
    /// instead, so that it waits at another master. `cluster_time` is the logical time, and `now`
    /// is monotonic.
    fn request_moves(
        &mut self,
        sessions: &Sessions,
        limit: usize,
        cluster_time: LogicalTime,
        now: Duration,
    ) -> usize {
        if limit == 0 {
            return 0;
        }

        let attached = sessions.roster().list();
        let began = self.began;
        let is_eligible = |since: LogicalTime| {
            since <= began || cluster_time.since(since) >= NEW_SESSION_GRACE_PERIOD
        };

        // Forget old requests, so that minions that have not moved are asked again.
        self.asked.retain(|_, at| now.saturating_sub(*at) < MOVE_RETRY_INTERVAL);

        let mut count = 0;
        for session in attached
            .iter()
            .filter(|session| !session.send_queue.is_ended() && is_eligible(session.since))
        {
            if count == limit {
                break;
            }
            if self.asked.contains_key(&session.id) {
                continue;
            }

            // Only an accepted minion has a seat, and can be asked to move. Any other is
            // disconnected.
            if session.admission.is_some() {
                self.asked.insert(session.id, now);
                let message = ToMinion::Move {
                    to: None,
                    reason: MoveReason::Drain,
                    within_ms: MOVE_WITHIN_MS,
                };
                session.send_queue.push(Arc::new(message));
            } else {
                let bye =
                    ToMinion::Bye { reason: self.reason.into(), retry_after_ms: STAY_AWAY_MS };
                session.send_queue.end(vec![bye]);
            }

            count += 1;
        }

        count
    }
}

/// Moves minions to other masters whenever the master list marks this master as draining. Runs
/// until `stop` is cancelled.
pub async fn move_minions_while_draining(
    consensus: Consensus,
    sessions: Sessions,
    stop: CancellationToken,
) {
    let mut drain: Option<Drain> = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = consensus.next_period(if drain.is_some() { POLL_INTERVAL } else { period::IDLE }) => {}
        }

        if !consensus.is_draining() {
            if drain.take().is_some() {
                tracing::info!("this master is no longer draining and accepts minions again");
            }
            continue;
        }

        // The minions have nowhere to go unless another master is reachable. The count includes
        // this master.
        if consensus.reachable().len() < 2 {
            continue;
        }

        let now = consensus.clock().monotonic();
        let drain = drain.get_or_insert_with(|| {
            let total = sessions.roster().list().len();
            tracing::info!(
                minions = total,
                "this master is draining; asking its minions to move to other masters"
            );

            Drain {
                since: now,
                total,
                asked_count: 0,
                mover: MinionMover::new(consensus.now(), "this master is draining"),
            }
        });

        // Ask as many minions as are due by now, so that the moves are spread evenly.
        let spread = drain_duration(
            drain.total,
            Duration::from_millis(consensus.tables().settings().drain_spread_ms),
        );
        let due = moves_due(drain.total, now.saturating_sub(drain.since), spread)
            .saturating_sub(drain.asked_count);
        drain.asked_count += drain.mover.request_moves(&sessions, due, consensus.now(), now);
        if drain.asked_count >= drain.total {
            // Only a few minions attach during a drain. Ask each as soon as its grace period is
            // over.
            drain.mover.request_moves(&sessions, usize::MAX, consensus.now(), now);
        }
    }
}

/// Prepares this master for a graceful shutdown: hands over leadership, moves the minions to other
/// masters, and waits for pending writes.
///
/// Each step has a timeout. An unfinished step leaves the same state as a crash would, which is
/// safe.
pub async fn prepare_shutdown(consensus: &Consensus, sessions: &Sessions) {
    sessions.close();
    tokio::join!(hand_over(consensus), move_all(consensus, sessions));
    let finished = async {
        while consensus.pending_proposals() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };

    if tokio::time::timeout(PENDING_WRITES_TIMEOUT, finished).await.is_err() {
        tracing::warn!(
            under_way = consensus.pending_proposals(),
            "shutting down with writes still in progress; their clients may have to retry them"
        );
    }
}

/// Transfers leadership to another voter before a shutdown, if this master leads, and waits briefly
/// for the transfer. Failures are only logged.
async fn hand_over(consensus: &Consensus) {
    let group = consensus.group().leader_state();
    if !group.is_self || group.voters.len() < 2 {
        return;
    }

    match choose_successor(consensus) {
        Some(successor) => {
            tracing::info!(%successor, "transferring leadership before shutting down");
            if let Err(error) = consensus.group().transfer(successor).await {
                tracing::warn!(%error, "cannot transfer leadership before shutting down; the other \
                                        masters will elect a new leader, so no action is needed");
                return;
            }

            // This master stops leading as soon as it sees the successor's request for votes. If it
            // exited then, its vote could be lost, and writes would wait for an election timeout.
            let handed = async {
                while consensus.group().leading().leader.is_none_or(|id| id == consensus.id()) {
                    consensus.group().changed(POLL_INTERVAL).await;
                }
            };
            if tokio::time::timeout(HAND_OVER_TIMEOUT, handed).await.is_err() {
                tracing::warn!(
                    "shutting down before another master has taken over leadership; the other \
                     masters will elect a new leader, so no action is needed"
                );
            }
        }
        None => {
            tracing::warn!(
                "no other voter is reachable and up to date, so leadership is not transferred \
                 before shutting down; the other masters will elect a leader if they have a \
                 quorum, so check `saltern cluster status` on one of them"
            )
        }
    }
}

/// Chooses the voter to which this master, as the leader, should hand over leadership. Returns
/// `None` if no voter is suitable.
pub(crate) fn choose_successor(consensus: &Consensus) -> Option<saltern_wire::MasterId> {
    let master_list = consensus.tables().decoded_master_list()?;
    let group = consensus.group().leader_state();
    let reachable = consensus.reachable();
    best_successor(&MembershipView {
        own: consensus.id(),
        master_list: &master_list,
        group: &group,
        reachable: &reachable,
        ineligible: &BTreeSet::new(),
    })
}

/// Asks all minions to move to other masters before a shutdown, and waits briefly until they have.
/// Does nothing if no other master is reachable.
async fn move_all(consensus: &Consensus, sessions: &Sessions) {
    if consensus.reachable().len() < 2 {
        return;
    }

    let total = sessions.roster().list().len();
    let mut mover = MinionMover::new(consensus.now(), "this master is shutting down");

    // Spread the requests over one millisecond per minion. Stop early if no minion is left to ask.
    let spread = Duration::from_millis(cast::saturating::<u64>(total)).min(LEAVE_SPREAD_MAX);
    let started = consensus.clock().monotonic();
    let mut asked = 0;
    while asked < total {
        let now = consensus.clock().monotonic();
        let due = moves_due(total, now.saturating_sub(started), spread).saturating_sub(asked);
        if mover.request_moves(sessions, due, consensus.now(), now) == 0 && due > 0 {
            break;
        }
        asked += due;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    // A moving minion keeps using this master until it has attached to the other one.
    let moved = async {
        while sessions.roster().counts().accepted > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };

    if tokio::time::timeout(SHUTDOWN_MOVE_TIMEOUT, moved).await.is_err() {
        tracing::warn!(
            minions = sessions.roster().counts().accepted,
            "shutting down before all minions have moved; they will reconnect to other masters \
             automatically"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_duration_grows_with_the_fleet_up_to_the_maximum() {
        let max = Duration::from_secs(30);
        let spreads: Vec<u128> = [0, 10, 999, 1_000, 20_000]
            .map(|minions| drain_duration(minions, max).as_millis())
            .into();
        assert_eq!(spreads, [0, 300, 29_970, 30_000, 30_000]);
    }

    #[test]
    fn minions_are_asked_evenly_and_all_of_them_by_the_end() {
        let second = Duration::from_secs(1);
        let asked: Vec<usize> = (0..=5).map(|at| moves_due(100, second * at, second * 4)).collect();
        assert_eq!(asked, [0, 25, 50, 75, 100, 100]);
        assert_eq!(moves_due(3, Duration::ZERO, Duration::ZERO), 3, "no spread: all at once");
        assert_eq!(moves_due(1, Duration::from_millis(1), second), 1, "the first goes at once");
    }
}
