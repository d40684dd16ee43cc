//! Tells minions attached to this master to move to another one, at an operator's request.
//!
//! The minion is not disconnected. It uses this master until it has switched, and stays if it
//! reaches no other master. Duplicate requests within a short time reach the minion only once. They
//! occur when a client contacts two masters or repeats a message.

use super::Sessions;
use super::roster::SessionId;
use saltern_api_types::moves::MOVE_WITHIN_MS;
use saltern_consensus::mesh::presence::DispatchOutcome;
use saltern_wire::session::{MoveReason, ToMinion};
use saltern_wire::{MasterId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The destination and the time of each session's most recent move request, for suppressing
/// duplicates. There is at most one entry per session.
#[derive(Debug, Default)]
pub(super) struct RecentMoveRequests(BTreeMap<SessionId, (Option<MasterId>, Duration)>);

impl RecentMoveRequests {
    /// Records a request for `session` to move to `to`. Returns `false` if the same request was
    /// already made within the time that a move may take.
    fn is_new(&mut self, session: SessionId, to: Option<MasterId>, now: Duration) -> bool {
        let within = Duration::from_millis(MOVE_WITHIN_MS);
        self.0.retain(|_, (_, requested_at)| now.saturating_sub(*requested_at) < within);
        let previous = self.0.insert(session, (to, now));
        let repeated = previous.filter(|(destination, _)| *destination == to);
        if let Some((_, requested_at)) = repeated {
            // Keep the original time, so that duplicates do not extend the period of suppression.
            self.0.insert(session, (to, requested_at));
        }
        repeated.is_none()
    }
}

impl Sessions {
    /// Tells `minions` to move to the master `to`, or to the best other master for each if `to` is
    /// `None`. Returns, for each minion, whether it was told or is not attached to this master.
    pub fn dispatch(
        &self,
        minions: &[Ordinal],
        to: Option<MasterId>,
    ) -> Vec<(Ordinal, DispatchOutcome)> {
        let message =
            Arc::new(ToMinion::Move { to, reason: MoveReason::Asked, within_ms: MOVE_WITHIN_MS });
        let now = self.shared.io.clock.monotonic();
        let mut dispatched = self.shared.dispatched.lock();
        let mut request_move = |ordinal| match self.shared.roster.by_ordinal(ordinal) {
            None => DispatchOutcome::Absent,
            Some(session) => {
                if dispatched.is_new(session.id, to, now) {
                    session.send_queue.push(Arc::clone(&message));
                }
                DispatchOutcome::Asked
            }
        };
        minions.iter().map(|ordinal| (*ordinal, request_move(*ordinal))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_move_requests_are_suppressed_for_a_while() {
        let mut dispatched = RecentMoveRequests::default();
        let second = Duration::from_secs(1);
        let a = SessionId(1);
        let b = SessionId(2);
        let to = Some(MasterId(3));
        assert!(dispatched.is_new(a, to, second));
        assert!(!dispatched.is_new(a, to, 2 * second));
        assert!(dispatched.is_new(b, to, 2 * second));
        assert!(dispatched.is_new(a, None, 3 * second), "another destination is a new request");
        assert!(!dispatched.is_new(a, None, 12 * second));
        assert!(dispatched.is_new(a, None, 13 * second), "the suppression has expired");
    }
}
