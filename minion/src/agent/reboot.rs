//! Starts a job again after the reboot that its state run has requested (ADR 69).
//!
//! The agent only decides when to start the job's next supervisor. The run itself decides whether
//! it may apply further states.

use super::core::AgentCore;
use crate::executor::JobSpec;
use saltern_wire::{JobId, cast};

impl AgentCore {
    /// Puts the reboot that a job waits for, if any, into the status report for the masters.
    pub(super) fn report_reboot(&mut self) {
        let pending = self.state_runs().find_map(|jid| {
            let timeout = self.executor.pending_reboot(jid)?.timeout;
            Some((jid, cast::millis(timeout)))
        });
        self.report.reboot = pending;
    }

    /// Handles the job `jid`, which has neither a process nor an outcome, if it has requested a
    /// reboot. Starts it again once the wait for that reboot is over.
    ///
    /// Returns `false` if the job has to be reported as interrupted instead.
    pub(super) fn continue_after_reboot(&mut self, jid: JobId) -> bool {
        let Some(pending) = self.executor.pending_reboot(jid) else { return false };
        let Some(spec) = self.executor.started_job(jid) else { return false };

        // The run needs a master in order to open its seal. The next poll checks again.
        if !pending.is_over(self.io.clock.wall_unix_micros()) || !self.is_accepted() {
            return true;
        }

        // A supervisor that dies before it has loaded the run would probably do so again.
        let context = self.context();
        let Some(running) = self.running.get_mut(&jid) else { return false };
        if running.continued_after.replace(pending.clone()) == Some(pending) {
            return false;
        }

        tracing::info!(%jid, "continuing a state run after its reboot");
        running.needs_polling = false;
        let host = Some((context.grains.clone(), self.config.states.clone()));
        let started = self.executor.start(JobSpec { host, ..spec }, context, self.ended.clone());
        if let Err(error) = &started {
            running.needs_polling = true;
            tracing::error!(%jid, %error, "cannot start a process to continue a state run after \
                                           its reboot; apply the states again");
        }
        started.is_ok()
    }
}
