//! Detects dead or frozen masters and promotes the standby sessions of their minions; asks minions
//! to fail back.
//!
//! ```text
//!   a peer misses a probe ─▶ doubted: asked once more ─▶ gone ─▶ Promote to every session here whose minion works through it
//!   a standby is `failback_seconds` old, and its minion prefers this master ─▶ Move, at a limited rate
//! ```
//!
//! [`Peers`] decides, [`follow`] probes and sends. A minion pings its master once more before it
//! fails over, so a false alarm costs one ping.
//!
//! **Invariants.** A master that has no contact to a majority says nothing of others: it is
//! probably the one that is cut off.

use super::{Sessions, standby};
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::period;
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::{MoveReason, ToMinion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Pause between two looks, while a master is missed or minions are called home.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a doubted master may take to say that it lives: the longest round trip between regions,
/// twice.
const DENY_WITHIN: Duration = Duration::from_millis(600);

/// How often those who still work through a dead master are told again: they attached meanwhile, or
/// reached it that time.
const TELL_AGAIN: Duration = Duration::from_secs(5);

/// Minions that change to this master a second when another one dies. A change costs a seat and a
/// connection to the fan-out, and no handshake.
const PROMOTIONS_PER_SECOND: u64 = 1_000;

/// How long a minion may take to come home, in milliseconds.
const HOME_WITHIN_MS: u64 = 10_000;

/// What is thought of one other master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    /// It answers.
    Well,
    /// It missed a probe, and is asked once more.
    Doubted,
    /// It did not answer then either. When its minions were told last.
    Gone { told: Option<Duration> },
}

/// What to do about another master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Ask it whether it lives.
    Ask(MasterId),
    /// Tell its minions that it does not.
    Tell(MasterId),
}

/// What is thought of the other masters. Pure. Only who was well once can be missed.
#[derive(Debug, Default)]
pub(crate) struct Peers(BTreeMap<MasterId, Health>);

impl Peers {
    /// These answered their last probe, of these; `sure` says whether this master may judge.
    pub fn handle_look(
        &mut self,
        listed: &BTreeSet<MasterId>,
        reachable: &BTreeSet<MasterId>,
        sure: bool,
        now: Duration,
    ) -> Vec<Step> {
        self.0.retain(|id, _| listed.contains(id));
        let mut steps = Vec::new();
        for id in listed {
            if reachable.contains(id) {
                self.0.insert(*id, Health::Well);
                continue;
            }

            let Some(health) = self.0.get_mut(id) else { continue };
            match health {
                Health::Well => {
                    *health = Health::Doubted;
                    steps.push(Step::Ask(*id));
                }
                Health::Doubted => {}
                Health::Gone { told } => {
                    if sure && told.is_none_or(|told| now.saturating_sub(told) >= TELL_AGAIN) {
                        *told = Some(now);
                        steps.push(Step::Tell(*id));
                    }
                }
            }
        }

        steps
    }

    /// A doubted master was asked once more.
    pub(crate) fn handle_asked(&mut self, id: MasterId, answered: bool) {
        if let Some(health @ Health::Doubted) = self.0.get_mut(&id) {
            // One that answers late is looked at again with the next probe.
            *health = if answered { Health::Well } else { Health::Gone { told: None } };
        }
    }
}

/// Watches the other masters for the sessions that wait here, and calls minions home, until `stop`.
pub async fn follow(consensus: Consensus, sessions: Sessions, stop: CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        ((), ()) = async { tokio::join!(watch(&consensus, &sessions), call_home(&consensus, &sessions)) } => {}
    }
}

async fn watch(consensus: &Consensus, sessions: &Sessions) {
    let mut peers = Peers::default();
    loop {
        let missed_probe = consensus.missed_probe();
        let mut listed = consensus.mesh().listed();
        listed.remove(&consensus.id());
        let sure = consensus.quorum().contact;
        let now = consensus.clock().monotonic();
        let steps = peers.handle_look(&listed, &consensus.answering(), sure, now);
        let asked = steps.iter().filter_map(|step| match step {
            Step::Ask(id) => Some(async move { (*id, answers(consensus, *id).await) }),
            Step::Tell(_) => None,
        });
        for (id, answered) in futures::future::join_all(asked).await {
            peers.handle_asked(id, answered);
        }

        for step in &steps {
            if let Step::Tell(peer) = step {
                tell(sessions, *peer, now);
            }
        }

        let pause =
            if listed.is_subset(&consensus.answering()) { period::IDLE } else { LOOK_EVERY };
        tokio::select! {
            () = consensus.next_period(pause) => {}
            () = missed_probe => {}
        }
    }
}

async fn answers(consensus: &Consensus, id: MasterId) -> bool {
    let reply = consensus.mesh().ask(id, Channel::Control, &Request::Probe, DENY_WITHIN).await;
    matches!(reply, Ok(Response::Probe { .. }))
}

/// Tells every session that waits here for `peer` that it may be its turn.
fn tell(sessions: &Sessions, peer: MasterId, now: Duration) {
    let meant = sessions.roster().standbys(|standby| standby.primary == peer);
    let count = meant.len();
    sessions.shared.failover_priority.begin(count, now);
    for (place, (_, standby)) in meant.into_iter().enumerate() {
        let slot = standby::slot(place, PROMOTIONS_PER_SECOND);
        let slot_ms = cast::millis(slot);
        standby.send_queue.push(Arc::new(ToMinion::Promote { peer, slot_ms }));
    }

    if count > 0 {
        tracing::warn!(%peer, minions = count, "a master does not answer: notifying its minions on standby here");
    }
}

/// Calls minions home that would rather be here, once this master has been well for long enough.
async fn call_home(consensus: &Consensus, sessions: &Sessions) {
    let mut asked: BTreeMap<PublicKey, Duration> = BTreeMap::new();
    let mut last = consensus.clock().monotonic();
    let mut budget = 0.0_f64;
    let mut called = 0;
    loop {
        consensus.next_period(if called > 0 { LOOK_EVERY } else { period::IDLE }).await;
        let now = consensus.clock().monotonic();
        let settings = consensus.tables().settings();
        let per_second = f64::from(settings.failback_per_second);

        // What was not used is not saved up for more than a second.
        budget = (budget + per_second * now.saturating_sub(last).as_secs_f64()).min(per_second);
        last = now;
        if consensus.is_draining() || !consensus.quorum().fresh {
            continue;
        }

        let after = Duration::from_secs(settings.failback_seconds);

        // The others are many, and a copy of them all each time is what a master of a large fleet
        // does not have to spare.
        let standbys = sessions
            .roster()
            .standbys(|standby| standby.preferred && now.saturating_sub(standby.since) >= after);
        asked.retain(|_, at| now.saturating_sub(*at) < standby::ASK_AGAIN);

        // Whole minions: the rest is for the next look.
        let due = standby::homecoming(&standbys, &asked, after, budget as usize, now);
        for (key, standby) in standbys.iter().filter(|(key, _)| due.contains(key)) {
            let to = Some(consensus.id());
            let reason = MoveReason::Failback;
            standby.send_queue.push(Arc::new(ToMinion::Move {
                to,
                reason,
                within_ms: HOME_WITHIN_MS,
            }));
            asked.insert(*key, now);
            budget -= 1.0;
        }

        // One line for a fleet that comes home, not one for each look.
        called += due.len();

        if due.is_empty() && called > 0 {
            tracing::info!(
                minions = std::mem::take(&mut called),
                "asked minions to fail back to this master"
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

    #[test]
    fn a_master_that_misses_a_probe_is_asked_once_more_before_its_minions_are_told() {
        let mut peers = Peers::default();
        let all = set(&[A, B]);
        let at = Duration::from_secs;
        assert_eq!(
            peers.handle_look(&all, &set(&[]), true, at(0)),
            [],
            "never seen well: not missed"
        );
        assert_eq!(peers.handle_look(&all, &all, true, at(1)), []);
        assert_eq!(peers.handle_look(&all, &set(&[B]), true, at(2)), [Step::Ask(A)]);

        peers.handle_asked(A, true);
        assert_eq!(
            peers.handle_look(&all, &set(&[B]), true, at(3)),
            [Step::Ask(A)],
            "it answered, and is silent again"
        );

        peers.handle_asked(A, false);
        assert_eq!(peers.handle_look(&all, &set(&[B]), true, at(4)), [Step::Tell(A)]);
        assert_eq!(peers.handle_look(&all, &set(&[B]), true, at(5)), []);
        assert_eq!(
            peers.handle_look(&all, &set(&[B]), true, at(9)),
            [Step::Tell(A)],
            "those who came meanwhile"
        );
        assert_eq!(peers.handle_look(&all, &all, true, at(10)), [], "it is back");
        assert_eq!(peers.handle_look(&all, &set(&[B]), true, at(11)), [Step::Ask(A)]);
    }

    #[test]
    fn a_master_that_is_itself_cut_off_says_nothing_of_others() {
        let mut peers = Peers::default();
        let all = set(&[A, B]);
        let at = Duration::from_secs;
        peers.handle_look(&all, &all, true, at(1));
        assert_eq!(peers.handle_look(&all, &set(&[]), false, at(2)), [Step::Ask(A), Step::Ask(B)]);

        peers.handle_asked(A, false);
        peers.handle_asked(B, false);
        assert_eq!(peers.handle_look(&all, &set(&[]), false, at(3)), []);
        assert_eq!(
            peers.handle_look(&all, &set(&[B]), true, at(4)),
            [Step::Tell(A)],
            "the leader was the dead one"
        );
    }
}
