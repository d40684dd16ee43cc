//! Stands in for the masters of a minion that has `file_client: local` and no `master`.
//!
//! The agent of such a minion runs its schedules, beacons and `startup_states`, and never connects
//! to a master.
//!
//! **Invariants.** A request for a master is answered at once. The results of runs and the events
//! go to the log, and nothing is kept for a master that may be configured later.

use super::core::AgentCore;
use super::loop_handle::LoopHandle;
use crate::modules::Context;
use saltern_states::current_controls;
use saltern_states::masters::{MasterCallError, MasterResult};
use saltern_wire::freeze::MinionFreezes;
use saltern_wire::job::Outcome;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::run_report::RunReport;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{LogicalTime, Value, catalog};

/// The maximum number of characters of a result or an event in the log, which keeps one line below
/// the limits of syslog and journald. It does not apply to events at the level `debug`.
const LOGGED_CHARS_MAX: usize = 4000;

/// Returns the response to a `call` that a function makes to the masters.
///
/// Fails for every call that needs a real master.
pub(super) fn answer(call: &Call) -> MasterResult {
    if matches!(call, Call::Freeze { .. }) {
        let now = LogicalTime::from_unix_micros(0);
        return Ok(CallResponse::Freezes(MinionFreezes { freezes: Vec::new(), now }));
    }
    if matches!(call, Call::CheckEventTag(_) | Call::LastGood(_) | Call::TemplateAnswers(_)) {
        return Ok(CallResponse::Done);
    }

    let reason = "this minion has no master; set `master` in its configuration to use this feature";
    Err(MasterCallError::Refused(reason.into()))
}

/// Renders the local pillar, so that the agent receives the pillar's schedules and beacons.
pub(super) async fn refresh_pillar(handle: LoopHandle, context: Context) {
    let Some(location) = handle.executor.location() else { return };
    if !matches!(current_controls(&context, &handle.states, &location).await, Ok(Some(_))) {
        tracing::warn!(
            "the pillar does not render, so its previous schedules and beacons stay in effect; \
             run `salt-call pillar.ls` to see the error"
        );
    }
}

impl AgentCore {
    /// Returns whether the minion runs without masters.
    pub(super) fn is_masterless(&self) -> bool {
        self.config.states.is_masterless
    }

    /// Applies `startup_states`, which a minion with masters does once its key is accepted.
    pub(super) fn start_without_masters(&mut self) {
        tracing::info!("running without masters; results and events go to this log");

        if let Some(states) = self.config.startup.states.take()
            && !self.config.startup.is_repeated
            && let Err(reason) = self.begin_startup_run(states.into_call())
        {
            tracing::error!(
                reason,
                "cannot apply startup_states; check that the data directory is writable, and \
                 restart the minion"
            );
        }
    }

    /// Writes `event` to the log, with secrets masked.
    pub(super) fn log_event(&self, event: MinionEvent) {
        let mut tag = Value::from(event.tag);
        let mut data = event.data;
        self.executor.mask(&mut tag);
        self.executor.mask(&mut data);

        // The log is the only place where an operator can read the whole event.
        let text = data.to_string();
        let text = if tracing::enabled!(tracing::Level::DEBUG) { text } else { shortened(&text) };
        tracing::info!(%tag, data = %text, "event");
    }

    /// Writes the outcome of the finished run that `report` describes to the log. The outcome is in
    /// the outbox, and its secrets are masked already.
    pub(super) fn log_outcome(&mut self, report: &RunReport) {
        let schedule = report.scheduled.name.as_str();
        let function = report.call.function.as_str();
        if !report.returners.is_empty() {
            tracing::warn!(
                schedule,
                "no returner gets the result, because this minion has no master; remove `returner` \
                 from the schedule"
            );
        }

        let parts = self.outbox.load(report.run).unwrap_or_default();
        let body: Vec<u8> = parts.into_iter().flat_map(|part| part.body).collect();
        let Ok(outcome) = Outcome::from_body(&body) else {
            tracing::error!(schedule, "cannot read the result of a scheduled run; check the disk");
            return;
        };

        let Outcome { success, retcode, value, duration_ms, .. } = outcome;
        let states = value.as_object().filter(|_| catalog::is_in_state_module(function));
        let states: Vec<&Value> = states.into_iter().flat_map(|states| states.values()).collect();
        for warning in states.iter().filter_map(|state| state["warnings"].as_array()).flatten() {
            tracing::warn!(schedule, %warning, "a scheduled run has a warning");
        }

        if success && retcode == 0 {
            let changed = states.iter().filter_map(|state| state["changes"].as_object());
            let changed = changed.filter(|changes| !changes.is_empty()).count();
            tracing::info!(schedule, function, duration_ms, changed, "a scheduled run succeeded");
            return;
        }

        let failed = states.iter().filter(|state| state["result"] == false);
        let failed: Vec<String> =
            failed.map(|state| format!("{}: {}", state["__id__"], state["comment"])).collect();
        let cause = if failed.is_empty() { value.to_string() } else { failed.join(", ") };
        tracing::error!(
            schedule,
            function,
            retcode,
            duration_ms,
            cause = %shortened(&cause),
            "a scheduled run failed; run its function with salt-call to see the whole result"
        );
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(LOGGED_CHARS_MAX).collect()
}
