//! Keeps files and pillar moving under runs of states, and judges those at the end.

use super::World;
use crate::check::Violation;
use crate::requests::Ask;
use rand::seq::IndexedRandom;

/// Time between two pushes, in milliseconds: several fall into each run.
const PUSH_EVERY_MS: u128 = 400;

impl World {
    /// Asks any master for the next push, if one is due. A push that fails is not repeated.
    pub(super) fn publish_trees(&mut self) {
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

    /// The runs as the first master holds them; another checker compares the masters.
    pub(super) fn judge_runs(&self) -> Vec<Violation> {
        let Some((_, consensus)) =
            self.masters[0].open.borrow().clone().filter(|_| self.shape.runs)
        else {
            return Vec::new();
        };
        crate::runs::judge_all(consensus.tables())
            .unwrap_or_else(|error| vec![Violation::Empty(error.to_string())])
    }
}
