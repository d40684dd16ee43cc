//! Keeps pushing new files and pillar while minions run states, and checks those runs at the end.

use super::World;
use crate::check::Violation;
use crate::requests::Ask;
use rand::seq::IndexedRandom;

/// The interval between two pushes, in milliseconds. It is short enough for several pushes to
/// happen during each state run.
const PUSH_EVERY_MS: u128 = 400;

impl World {
    /// Sends the next push of files or pillar to a random master, if this run applies states and a
    /// push is due. A failed push is not retried.
    pub(super) fn publish_trees(&mut self) {
        // A push is due if the last step crossed a multiple of the interval.
        let [before, number] = [self.now().saturating_sub(self.shape.step()), self.now()]
            .map(|at| at.as_millis() / PUSH_EVERY_MS);
        if self.shape.runs
            && self.submitting
            && number > before
            && let Some((requests, _)) =
                self.masters.choose(&mut self.rng).and_then(|master| master.open.borrow().clone())
        {
            requests.ask(Ask::Publish { number: number as u64 });
        }
    }

    /// Checks the state runs in the first master's tables against the revisions that their jobs
    /// name. One master is enough, because another check compares the masters.
    pub(super) fn judge_runs(&self) -> Vec<Violation> {
        if !self.shape.runs {
            return Vec::new();
        }
        let Some((_, consensus)) = self.masters[0].open.borrow().clone() else {
            return Vec::new();
        };

        crate::runs::judge_all(consensus.tables())
            .unwrap_or_else(|error| vec![Violation::Empty(error.to_string())])
    }
}
