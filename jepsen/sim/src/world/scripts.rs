//! Starts the operators' scripts, and waits for their end.

use super::{LIVENESS_MAX, RunError, STREAM, Simulation};
use crate::check::Violation;
use crate::plan::Host;
use crate::plan::shape::ScriptKind;
use crate::script::{Script, Session, machines, orchestrations, revisions, rollouts};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::rc::Rc;

/// The first of the scripts' ChaCha streams. It follows those of the other simulated clients.
const FIRST_STREAM: u64 = STREAM + 130;

/// The number of operators who run orchestrations at the same time.
const ORCHESTRATORS: u64 = 2;

/// The number of operators who create and destroy machines at the same time.
const MACHINE_OPERATORS: u64 = 3;

impl Simulation {
    /// Returns the session for the script with this `number`.
    pub(super) fn session(&self, number: u64) -> Session {
        let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
        rng.set_stream(FIRST_STREAM + number);
        let is_active = Rc::clone(&self.submitting);
        Session::new(rng, self.masters.clone(), self.history.clone(), is_active)
    }

    /// Creates the scripts of this run, if it has any. They begin with the next step.
    pub(super) fn start_scripts(&mut self) {
        let orchestrator = |number| {
            Script::new(self.session(number), |session| orchestrations::operate(session, number))
        };
        let minions = self.shape.minions;
        self.scripts = match self.shape.scripts {
            Some(ScriptKind::Orchestrations) => (1..=ORCHESTRATORS).map(orchestrator).collect(),
            Some(ScriptKind::Rollouts) => {
                vec![Script::new(self.session(1), |session| rollouts::operate(session, minions))]
            }
            Some(ScriptKind::Machines) => {
                let cloud_minions = self.shape.minions().map(Host::name).collect();
                let admin = Script::new(self.session(MACHINE_OPERATORS + 1), |session| {
                    machines::administer(session, self.cloud.clone(), cloud_minions)
                });
                let operator = |number| {
                    Script::new(self.session(number), |session| {
                        machines::operate(session, self.cloud.clone())
                    })
                };
                (1..=MACHINE_OPERATORS).map(operator).chain([admin]).collect()
            }
            Some(ScriptKind::Revisions) => {
                let names = self.shape.minions().map(Host::name).collect();
                vec![
                    Script::new(self.session(1), |session| revisions::publish(session, names)),
                    Script::new(self.session(2), revisions::deploy),
                ]
            }
            None => Vec::new(),
        };
    }

    /// Waits until every script has ended. After a timeout, the checkers report the orchestration
    /// or the rollout that is still open.
    ///
    /// Fails if a machine's software fails.
    pub(super) fn settle_scripts(&mut self) -> Result<(), RunError> {
        self.run_until(LIVENESS_MAX, Self::scripts_have_ended).map(drop)
    }

    pub(super) fn scripts_have_ended(&self) -> bool {
        self.scripts.iter().all(Script::has_ended)
    }

    /// Returns a violation for each script that has failed.
    pub(super) fn script_failures(&self) -> impl Iterator<Item = Violation> {
        self.scripts.iter().filter_map(|script| script.failure.clone()).map(Violation::Script)
    }
}
