//! Blackouts, and the end of a run in which operators create and destroy machines.

use super::{RunError, Simulation};
use crate::plan::shape::ScriptKind;
use crate::plan::{Host, NemesisAction};
use crate::script::{Script, machines};
use saltern_model::cloud::LISTING_LAG_MAX;
use saltern_wire::cast;
use std::time::Duration;

/// The duration of a blackout. It just outlasts the masters' wait for a lagging listing.
const BLACKOUT: Duration = LISTING_LAG_MAX.saturating_add(Duration::from_secs(5));

/// The time for which the last operations may run before a blackout shortens their wait.
const PATIENCE: Duration = Duration::from_secs(10);

/// The number of blackouts after which an operation that is still open counts as stuck. Several
/// operations may be queued behind each other.
const BLACKOUTS_MAX: usize = 8;

impl Simulation {
    /// Cuts the power of all hosts for [`BLACKOUT`]. Nothing runs meanwhile, so the clocks skip
    /// that time. Simulating it step by step would take longer than the rest of the run.
    pub(super) fn black_out(&mut self) {
        let running: Vec<Host> =
            self.shape.hosts().filter(|host| !self.down.contains(host)).collect();
        for host in running {
            self.power_off(host);
            self.schedule(1, NemesisAction::Start(host));
        }

        let micros = cast::saturating(cast::micros(BLACKOUT));
        self.masters.iter().for_each(|master| master.wall.step(micros));
        self.minions.iter().for_each(|minion| minion.wall.step(micros));
        self.cloud.skip(BLACKOUT);
    }

    /// Heals the providers, lets the open operations end, and has an operator remove all machines.
    /// Does nothing in a run without machines.
    ///
    /// Fails if a machine's software fails.
    pub(super) fn settle_machines(&mut self) -> Result<(), RunError> {
        if self.shape.scripts != Some(ScriptKind::Machines) {
            return Ok(());
        }

        self.cloud.heal();
        self.hurry_scripts()?;
        self.scripts.push(Script::new(self.session(0), machines::clean_up));
        self.hurry_scripts()
    }

    /// Waits for the scripts to end, with a blackout whenever that takes long.
    fn hurry_scripts(&mut self) -> Result<(), RunError> {
        for _ in 0..BLACKOUTS_MAX {
            if self.run_until(PATIENCE, Self::scripts_have_ended)? {
                break;
            }
            self.perform(NemesisAction::Blackout)?;
        }
        Ok(())
    }
}
