//! The health checks of a rollout, which are the checks that `state.check` runs.
//!
//! They run in the same job as the states, so a minion keeps its place in the rollout's budget
//! until it has proved healthy.
//!
//! **Invariant.** A check that cannot be made has not passed.

use super::on_host::CheckResults;
use crate::run::engine::Engine;
use crate::run::options::RunOptions;
use saltern_modules::{Args, FunctionError, FunctionOutput};
use saltern_sls::Host;
use saltern_wire::health_check::{HEALTH_TAG, UNCHECKED_KEY};
use saltern_wire::patch::REBOOT_TAG;
use saltern_wire::text::plural;
use saltern_wire::time::human;
use saltern_wire::{Value, cast};
use serde_json::json;
use std::time::Duration;

/// The pause between two rounds of checks.
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// The time that services get to start after the reboot of a patch run. The minion is among the
/// first of them, and no state waits for the others.
const STARTUP_TIME_MAX: Duration = Duration::from_secs(300);

/// Salt's return code for a run in which a state has failed.
const RETCODE_FAILED: i32 = 2;

impl Engine {
    /// Runs the health checks after a rollout's successful state run, and adds their result to
    /// `returned` like that of a state. Does nothing for any other call.
    pub(in crate::run) fn add_health(
        &self,
        options: &RunOptions<'_>,
        returned: &mut FunctionOutput,
    ) {
        let Some(period) = options.health_period else { return };
        let has_succeeded = returned.retcode == 0;
        let Some(states) = returned.value.as_object_mut().filter(|_| has_succeeded) else { return };

        let start_time = self.run_context.templates.now().strftime("%H:%M:%S.%6f").to_string();
        let started = self.host.context.clock.monotonic();
        let has_rebooted =
            states.get(REBOOT_TAG).is_some_and(|state| state["changes"] != json!({}));
        let healthy_by = if has_rebooted { started + STARTUP_TIME_MAX } else { started };
        let results = self.check_for(options.args, period, healthy_by);
        let elapsed = self.host.context.clock.monotonic().saturating_sub(started);

        let is_healthy = results.as_ref().is_ok_and(|results| results.failed.is_empty());
        let mut entry = json!({
            "name": "Health checks",
            "changes": {},
            "result": is_healthy,
            "comment": comment(&results, period),
            "start_time": start_time,
            "duration": cast::millis(elapsed),
            "__id__": "health_checks",
            "__run_num__": states.len(),
        });
        if results.as_ref().is_ok_and(CheckResults::is_empty) {
            entry[UNCHECKED_KEY] = Value::Bool(true);
        }

        states.insert(HEALTH_TAG.into(), entry);
        if !is_healthy {
            returned.retcode = RETCODE_FAILED;
        }
    }

    /// Returns whether the call's SLS files have any checks. Fails if they cannot be loaded.
    pub(in crate::run) fn has_health_checks(&self, args: &Args) -> Result<bool, FunctionError> {
        Ok(!self.load_checks(&self.rendered_sls(args)?, args)?.is_empty())
    }

    /// Repeats the checks of the call's SLS files until one fails or `period` has passed, and
    /// returns the results of the last round. Without checks, it still waits, so that a change that
    /// soon cuts the host off keeps this result from arriving. Until the monotonic time
    /// `healthy_by`, failures before the first success do not count.
    ///
    /// Fails if the checks cannot be loaded, if the job is killed, or if the host is cut off.
    fn check_for(
        &self,
        args: &Args,
        period: Duration,
        healthy_by: Duration,
    ) -> Result<CheckResults, FunctionError> {
        self.recording().map_or(Ok(()), |run| run.verdict()).map_err(FunctionError::Failed)?;
        let checks = self.load_checks(&self.rendered_sls(args)?, args)?;
        let clock = &self.host.context.clock;
        let mut first_passed = None;
        loop {
            let results = self.run_round(&checks);
            let now = clock.monotonic();
            let remaining = match (results.failed.is_empty(), first_passed) {
                (true, _) => period.saturating_sub(now - *first_passed.get_or_insert(now)),
                (false, None) => healthy_by.saturating_sub(now),
                (false, Some(_)) => Duration::ZERO,
            };
            if remaining.is_zero() {
                return Ok(results);
            }

            // Sleeping inside `change` makes the next round read the host again.
            self.host.change(|| self.host.sleep(remaining.min(ROUND_PAUSE)))?;
            if let Some(reason) = self.recording().and_then(|run| run.reason_to_stop(&self.host)) {
                return Err(FunctionError::Failed(reason));
            }
        }
    }
}

/// Describes the `results` of health checks that had to pass for `period`.
fn comment(results: &Result<CheckResults, FunctionError>, period: Duration) -> String {
    match results {
        Err(error) => format!("The health checks could not be made: {error}"),
        Ok(results) if results.is_empty() => {
            "The applied SLS files have no health checks".to_owned()
        }
        Ok(results) if !results.failed.is_empty() => results.failed.join("\n"),
        Ok(results) if period.is_zero() => {
            format!("{} passed", plural(results.passed.len(), "check"))
        }
        Ok(results) => {
            format!("{} passed for {}", plural(results.passed.len(), "check"), human(period))
        }
    }
}
