//! Starts the scripts that run orchestrations and rollouts, and waits for their end.

use super::{LIVENESS_MAX, RunError, STREAM, Simulation};
use crate::check::Violation;
use crate::plan::shape::ScriptKind;
use crate::script::{Script, Session, orchestrations, rollouts};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::rc::Rc;

/// The first of the scripts' ChaCha streams. It follows those of the other simulated clients.
const FIRST_STREAM: u64 = STREAM + 130;

/// The number of operators who run orchestrations at the same time.
const ORCHESTRATORS: u64 = 2;

impl Simulation {
    /// Creates the scripts of this run, if it has any. They begin with the next step.
    pub(super) fn start_scripts(&mut self) {
        let session = |number: u64| {
            let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
            rng.set_stream(FIRST_STREAM + number);
            let is_active = Rc::clone(&self.submitting);
            Session::new(rng, self.masters.clone(), self.history.clone(), is_active)
        };

        let orchestrator = |number| {
            Script::new(session(number), |session| orchestrations::operate(session, number))
        };
        let minions = self.shape.minions;
        self.scripts = match self.shape.scripts {
            Some(ScriptKind::Orchestrations) => (1..=ORCHESTRATORS).map(orchestrator).collect(),
            Some(ScriptKind::Rollouts) => {
                vec![Script::new(session(1), |session| rollouts::operate(session, minions))]
            }
            None => Vec::new(),
        };
    }

    /// Waits until every script has ended. After a timeout, the checkers report the orchestration
    /// or the rollout that is still open.
    ///
    /// Fails if a machine's software fails.
    pub(super) fn settle_scripts(&mut self) -> Result<(), RunError> {
        let have_ended = |simulation: &Self| simulation.scripts.iter().all(Script::has_ended);
        self.run_until(LIVENESS_MAX, have_ended).map(drop)
    }

    /// Returns a violation for each script that has failed.
    pub(super) fn script_failures(&self) -> impl Iterator<Item = Violation> {
        self.scripts.iter().filter_map(|script| script.failure.clone()).map(Violation::Script)
    }
}
