//! Builds the two states of a patch run, and decides on its reboot (ADR 150).
//!
//! **Invariant.** A real run gets its changes from a master, which has them from this host's return
//! for the plan. They take the place of the hashes of an ordinary plan, because they stay valid
//! when newer versions are published, or when another program installs some of them first.

mod master_host;

use super::apply::Applying;
use super::engine::{Engine, failed};
use super::phases::{StateRunError, refuse};
use super::rendering::Rendering;
use saltern_modules::{self as modules, FunctionError, Invocation};
use saltern_sls::run::{Call, Run};
use saltern_wire::patch::{
    PATCHED, PATCHED_NAME, PATCHED_TAG, Patch, PatchScope, PlannedPatch, REBOOT, REBOOT_NAME,
    REBOOT_TAG, RUNS_MASTER_KEY, RebootPolicy, STATE_ID,
};
use saltern_wire::session::{self, CallResponse};
use saltern_wire::state_run::REFUSED_PREFIX;
use saltern_wire::{StateResult, Value};
use serde_json::json;
use std::time::Duration;

/// The warning of a plan whose host would pass the rollout with a broken service.
const NO_CHECKS: &str = "The highstate has no health checks, so the rollout notices only a failed \
    installation or a lost connection";

/// The number of times that a master's host asks again whether the cluster can lose a voter, two
/// seconds apart. An update may just have restarted its master.
const QUORUM_RETRIES: u32 = 30;

impl Rendering<'_> {
    /// Returns the high data of `patch`.
    ///
    /// Fails if the health checks cannot be loaded, or if a real run does not get its plan
    /// while the window is open.
    pub(super) fn declare_patch(&self, patch: &Patch) -> Result<Value, StateRunError> {
        // Checks that cannot be loaded would otherwise fail the host after it has been changed.
        let has_checks = self.engine.has_health_checks(self.options.args).map_err(|error| {
            refuse(format!("The health checks of the highstate cannot be loaded: {error}"))
        })?;

        let mut arguments = vec![json!({"name": PATCHED_NAME})];
        let mut may_reboot = patch.reboot != RebootPolicy::Never;
        if self.options.is_patch_plan() {
            arguments.push(json!({"security": patch.scope == PatchScope::Security}));
            if !patch.packages.is_empty() {
                arguments.push(json!({"only": patch.packages}));
            }
            if !has_checks {
                self.engine.run_context.notes.warn(NO_CHECKS.to_owned());
            }
        } else {
            let planned = self.engine.fetch_patch();
            let planned = planned.map_err(|reason| refuse(format!("{REFUSED_PREFIX}{reason}")))?;

            // The window was open at this host's turn, but the run may have waited for another.
            if let Some(window) = &planned.closed_window {
                return Err(refuse(format!(
                    "{REFUSED_PREFIX}the window '{window}' has closed before the installation \
                     could begin; patch the host again"
                )));
            }

            arguments.push(json!({"planned": planned.changes}));
            may_reboot &= planned.may_reboot;
        }

        let mut states = json!({PATCHED: arguments});
        if may_reboot {
            states[REBOOT] = json!([{"name": REBOOT_NAME}, {"require": [{"pkg": STATE_ID}]}]);
        }
        Ok(json!({STATE_ID: states}))
    }
}

impl Applying<'_> {
    /// Returns the result to report instead of making `call`, if that is the reboot of a patch
    /// `run` and the host must not simply reboot.
    ///
    /// Fails if the need for a reboot or the state of the window cannot be determined.
    pub(super) fn intercept_patch_reboot(
        &self,
        call: &Call,
        run: &Run,
    ) -> Result<Option<StateResult>, FunctionError> {
        let (Some(patch), Call::State(call)) = (&self.options.patch, call) else { return Ok(None) };
        if call.state.tag() != REBOOT_TAG {
            return Ok(None);
        }

        if patch.reboot == RebootPolicy::IfNeeded && self.engine.reboot_reasons()?.is_empty() {
            // Only the scripts of the packages know whether they will ask for a reboot.
            let has_updates = run.finished().iter().any(|finished| finished.report.has_changes());
            return Ok(Some(if call.test && has_updates {
                let comment = "The host would be rebooted if the updates need it";
                StateResult { result: None, ..StateResult::unchanged(comment) }
            } else {
                StateResult::unchanged("The host needs no reboot")
            }));
        }
        if call.test {
            return Ok(None);
        }

        // The window was open when this run started, but the updates may have taken long.
        let planned = self.engine.fetch_patch();
        let planned =
            planned.map_err(|cause| failed(format!("Cannot reboot the host: {cause}")))?;
        Ok(planned.closed_window.map(|window| {
            StateResult::failure(format!(
                "The host has not been rebooted, because the window '{window}' has closed; its \
                 next patch run will reboot it"
            ))
        }))
    }

    /// Says in the `results` of a patch plan if this host also runs a master.
    ///
    /// Fails if masking a secret would change the updates, which the real run would then miss.
    pub(super) fn complete_patch_plan(&self, results: &mut Value) -> Result<(), String> {
        let Some(entry) = results.get_mut(PATCHED_TAG) else { return Ok(()) };
        if master_host::runs_master(&self.engine.host) {
            entry[RUNS_MASTER_KEY] = true.into();
        }

        let changes = entry["changes"].to_string();
        if self.engine.run_context.secrets.mask(&changes) == changes {
            return Ok(());
        }
        Err("The plan cannot list the updates, because the name or version of one contains a \
             secret of this minion; choose a less common value for that secret"
            .into())
    }
}

impl Engine {
    /// Turns the `report` of a patch run's reboot into a failure if the host still needs one. Its
    /// boot loader may have fallen back on the old kernel, because the new one does not work.
    pub(super) fn verify_patch_reboot(&self, report: StateResult) -> StateResult {
        let problem = match self.reboot_reasons() {
            Ok(reasons) if reasons.is_empty() => return report,
            Ok(reasons) => format!("still needs a reboot: {reasons}; check its boot loader"),
            Err(error) => format!("cannot tell whether it still needs a reboot: {error}"),
        };
        StateResult::new(format!("{}, but {problem}", report.comment), report.changes).failed()
    }

    /// Returns this host's part of the patch plan that the current job applies, as soon as changing
    /// the host does not endanger the masters' quorum. Fails with the reason for the operator.
    fn fetch_patch(&self) -> Result<PlannedPatch, String> {
        for _ in 0..QUORUM_RETRIES {
            let planned = self.request_patch()?;
            if !planned.endangers_quorum {
                return Ok(planned);
            }
            self.host.sleep(Duration::from_secs(2)).map_err(|error| error.to_string())?;
        }

        Err("this host runs a master, and the cluster cannot lose a voter now; see `saltern \
             cluster status`, and then patch the host again"
            .into())
    }

    /// Asks a master once for the result of [`Self::fetch_patch`].
    fn request_patch(&self) -> Result<PlannedPatch, String> {
        let (Some(jid), Some(masters)) =
            (self.host.context.job, &self.run_context.templates.masters)
        else {
            return Err("only a rollout can apply a patch plan; use `saltern apply --waves`".into());
        };

        let response = masters.send_and_wait(session::Call::Patch(jid));
        let CallResponse::Patch(planned) = response.map_err(|reason| reason.to_string())? else {
            return Err("the master sent an unexpected response; this is a bug".into());
        };
        Ok(planned)
    }

    /// Returns the reasons why the host needs a reboot, separated by commas. The text is empty if
    /// it needs none.
    fn reboot_reasons(&self) -> Result<String, FunctionError> {
        let call = Invocation { function: "pkg.reboot_reasons".into(), ..Invocation::default() };
        let reasons = modules::call(&self.host, &call)?.value;
        let texts = reasons.as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(Vec::from_iter(texts).join(", "))
    }
}
