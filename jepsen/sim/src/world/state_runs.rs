//! Keeps pushing new files and pillar while minions run states, and checks those runs at the end.

use super::Simulation;
use crate::check::Violation;
use crate::requests::OperatorRequest;
use rand::seq::IndexedRandom;

/// The interval between two pushes, in milliseconds. It is short enough for several pushes to
/// happen during each state run.
const PUSH_EVERY_MS: u128 = 400;

impl Simulation {
    /// Sends the next push of files or pillar to a random master, if this run applies states and a
    /// push is due. A failed push is not retried.
    pub(super) fn publish_trees(&mut self) {
        if !self.shape.applies_states || !self.submitting.get() {
            return;
        }

        // A push is due if the last step crossed a multiple of the interval.
        let [before, number] = [self.now().saturating_sub(self.shape.step()), self.now()]
            .map(|at| at.as_millis() / PUSH_EVERY_MS);
        if number > before
            && let Some((requests, _)) = self
                .masters
                .choose(&mut self.rng)
                .and_then(|master| master.running.borrow().clone())
        {
            requests.send(OperatorRequest::Publish { number: number as u64 });
        }
    }

    /// Checks that each state run in the first master's tables used the git revisions of files and
    /// pillar that its job was pinned to. One master is enough, because another check compares the
    /// masters.
    pub(super) fn check_state_runs(&self) -> Vec<Violation> {
        if !self.shape.applies_states {
            return Vec::new();
        }
        let Some((_, consensus)) = self.masters[0].running.borrow().clone() else {
            return Vec::new();
        };

        crate::state_runs::check_all_state_runs(consensus.tables())
            .unwrap_or_else(|error| vec![Violation::Empty(error.to_string())])
    }
}
