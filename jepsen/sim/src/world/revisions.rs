//! Restores the cluster from an earlier copy of one master's disk, and observes the revisions.

use super::{RunError, Simulation};
use crate::history::Op;
use crate::history::revisions::Fact;
use crate::plan::{Host, NemesisAction};
use std::rc::Rc;
use std::time::Duration;

/// The time for which all masters are down before a restore. Everything that they have sent arrives
/// meanwhile.
const DOWNTIME: Duration = Duration::from_millis(500);

impl Simulation {
    /// Records the revisions that were published or became current in the last step, if the run has
    /// numbered revisions.
    pub(super) fn observe_revisions(&mut self) {
        let now = self.now();
        let Some(observer) = &mut self.revision_observer else { return };
        for master in &self.masters {
            let running = master.running.borrow();
            let Some((_, consensus)) = running.as_ref() else { continue };
            for fact in observer.observe(consensus.tables()) {
                self.history.note(master.host.name(), Op::Revision { fact }, 0, now);
            }
        }
    }

    /// Kills all masters, and recovers the cluster from the earlier copy of the disk of `survivor`.
    /// Returns once the other masters have joined it with empty disks.
    ///
    /// Fails if the recovery fails, or if the cluster does not form again in time.
    pub(super) fn restore_cluster(&mut self, survivor: Host) -> Result<(), RunError> {
        self.require("the end of the faults before a restore", |simulation| {
            simulation.pending.is_empty() && simulation.admin_client.is_idle()
        })?;
        for host in self.shape.masters() {
            self.perform(NemesisAction::Kill(host))?;
        }
        self.run_for(DOWNTIME)?;

        for index in 0..self.masters.len() {
            let master = Rc::clone(&self.masters[index]);
            if master.host == survivor {
                master.restore_disk_copy();
                master
                    .recover(self.now())
                    .map_err(|cause| RunError::Setup { seed: self.seed, cause })?;
            } else {
                self.request_join(index);
            }
        }

        // The new log reuses the terms and the indexes of the lost one.
        self.invariants.forget_log();
        self.newest_term = 0;
        self.history.note("nemesis", Op::Revision { fact: Fact::Restored }, 0, self.now());
        self.perform(NemesisAction::Start(survivor))?;
        self.require("the return of every master after a restore", |simulation| {
            simulation.is_formed() && simulation.membership_is_intact()
        })
    }
}
