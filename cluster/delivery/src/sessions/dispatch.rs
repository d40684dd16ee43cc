//! Minions that an operator sends to another master: asked here, where they are attached.
//!
//! **Invariants.** A minion is asked to move, not disconnected: it uses this master until it has
//! switched to the other one, and stays if it reaches none. Duplicate requests within a moment (a
//! client that asks two masters, a repeated message) reach it once.

use super::Sessions;
use super::roster::SessionId;
use saltern_consensus::mesh::presence::Dispatch;
use saltern_wire::api::moves::MOVE_WITHIN_MS;
use saltern_wire::session::{MoveReason, ToMinion};
use saltern_wire::{MasterId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Which sessions were lately asked to go where. Bounded by the sessions there are.
#[derive(Debug, Default)]
pub(super) struct Dispatched(BTreeMap<SessionId, (Option<MasterId>, Duration)>);

impl Dispatched {
    /// Whether this is the first time that it is asked this for as long as a move may take.
    fn is_new(&mut self, session: SessionId, to: Option<MasterId>, now: Duration) -> bool {
        let within = Duration::from_millis(MOVE_WITHIN_MS);
        self.0.retain(|_, (_, asked)| now.saturating_sub(*asked) < within);
        let before = self.0.insert(session, (to, now));
        let repeated = before.filter(|(asked_to, _)| *asked_to == to);
        if let Some((_, asked)) = repeated {
            // Repeated asking does not make the time longer after which it is asked again.
            self.0.insert(session, (to, asked));
        }
        repeated.is_none()
    }
}

impl Sessions {
    /// Asks these minions to work through `to`, or through whichever other master is best for each.
    pub fn dispatch(&self, minions: &[Ordinal], to: Option<MasterId>) -> Vec<(Ordinal, Dispatch)> {
        let wish =
            Arc::new(ToMinion::Move { to, reason: MoveReason::Asked, within_ms: MOVE_WITHIN_MS });
        let now = self.shared.io.clock.monotonic();
        let mut dispatched = self.shared.dispatched.lock();
        let mut ask = |ordinal| match self.shared.roster.seated(ordinal) {
            None => Dispatch::Absent,
            Some(session) => {
                if dispatched.is_new(session.id, to, now) {
                    session.send_queue.push(Arc::clone(&wish));
                }
                Dispatch::Asked
            }
        };
        minions.iter().map(|ordinal| (*ordinal, ask(*ordinal))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_twice_within_a_moment_is_asked_once() {
        let mut dispatched = Dispatched::default();
        let second = Duration::from_secs(1);
        let a = SessionId(1);
        let b = SessionId(2);
        let to = Some(MasterId(3));
        assert!(dispatched.is_new(a, to, second));
        assert!(!dispatched.is_new(a, to, 2 * second));
        assert!(dispatched.is_new(b, to, 2 * second));
        assert!(dispatched.is_new(a, None, 3 * second), "elsewhere: another wish");
        assert!(!dispatched.is_new(a, None, 12 * second));
        assert!(dispatched.is_new(a, None, 13 * second), "it did not go: it may be asked again");
    }
}
