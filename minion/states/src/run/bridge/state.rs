//! Runs single states in Python.
//!
//! Only the state function runs there. Saltern's engine still handles requisites, conditions,
//! slots and retries.

use crate::run::engine::{Engine, failed};
use crate::run::faults::state_key;
use saltern_bridge::{Request, parse_state_result, to_lossless_json};
use saltern_modules::validate::parse_umask;
use saltern_modules::{FunctionError, python};
use saltern_sls::compile::{Low, State, is_global_argument};
use saltern_sls::data::{python_str, to_json};
use saltern_sls::run::{FinishedState, StateCall};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// The state arguments that Saltern's engine handles itself. They are removed before a state goes
/// to Python, where Salt would otherwise handle them a second time.
const ENGINE_ARGUMENTS: [&str; 5] = ["onlyif", "unless", "creates", "retry", "parallel"];

/// The progress of a state run, which is shared with Python's state modules.
#[derive(Default)]
pub(super) struct Progress {
    /// All states of the run, as Salt's low chunks.
    lowstate: Vec<Value>,
    /// The states that Python runs, identified by [`state_key`].
    bridged: BTreeSet<String>,
    /// The tag and result of each finished state, in run order.
    results: Vec<(String, Value)>,
    /// The number of `results` that Python has received. `None` if the process has
    /// received nothing yet, not even `lowstate`.
    pub results_sent: Option<usize>,
    /// Whether software has been installed since Salt last loaded its modules.
    needs_reload: bool,
}

impl Engine {
    /// Marks `states`, a subset of the run `low`, to be run by Python. With `salt_bridge`, checks
    /// that Salt starts.
    ///
    /// Fails if Salt cannot be started. Also fails if `state_root` is set, because Salt would
    /// ignore that setting and change the real root directory.
    pub(in crate::run) fn delegate_to_salt(
        &self,
        low: &Low,
        states: &[&State],
    ) -> Result<(), FunctionError> {
        if !states.is_empty() && self.host.root().parent().is_some() {
            return Err(failed(
                "cannot run this state with Python, which would ignore state_root and change \
                 the real root directory; unset state_root, or use a built-in state",
            ));
        }

        let lowstate = low.states().map(encode_chunk).collect();
        let bridged = states.iter().copied().map(state_key).collect();
        self.run_context.bridged.progress.replace(Progress {
            lowstate,
            bridged,
            ..Progress::default()
        });

        // An earlier state of the run may install the `python3` that the custom states need.
        if self.run_context.settings.salt.bridge { self.send_progress() } else { Ok(()) }
    }

    /// Returns whether `state` is run by Python instead of a built-in function.
    pub(in crate::run) fn is_bridged(&self, state: &State) -> bool {
        let bridged = &self.run_context.bridged.progress.borrow().bridged;
        !bridged.is_empty() && bridged.contains(&state_key(state))
    }

    /// Returns the failure comment for a bridged `state` whose function Python does not have
    /// either, or `None` for any other state. Call this only when `state` is about to run, because
    /// an earlier state may install the missing module.
    pub(in crate::run) fn lack_in_salt(&self, state: &State) -> Option<String> {
        if !self.is_bridged(state) {
            return None;
        }

        // If Salt does not answer, the state's own request reports the reason.
        let function = format!("{}.{}", state.module, python_str(&state.chunk["fun"]));
        let request = Request::Lacks { function: &function, state: true };
        let answer = self.run_context.request_salt(&request).ok()?;
        if !self.run_context.settings.salt.bridge {
            return Some(state.location.error(answer.as_str()?).to_string());
        }

        let error = state.location.error(format!(
            "the state function '{function}' was not found: it is not built in, and the installed \
             Salt lacks it too ({})",
            answer.as_str()?
        ));
        Some(error.to_string())
    }

    /// Records the results of newly finished states, to be sent to Python with the next state.
    /// `finished` lists all states that have finished so far.
    pub(in crate::run) fn record_results_for_salt(&self, finished: &[FinishedState]) {
        if !self.run_context.python_may_have(|own| !own.files.is_empty()) {
            return;
        }

        let mut progress = self.run_context.bridged.progress.borrow_mut();

        // The list shrinks when a plan is applied: the real run starts over after the dry run.
        if finished.len() < progress.results.len() {
            (progress.results, progress.results_sent) = (Vec::new(), None);
        }

        for (number, FinishedState { state, report, .. }) in
            finished.iter().enumerate().skip(progress.results.len())
        {
            // Newly installed software may make more of Salt's modules available.
            let installs = matches!(state.module.as_str(), "pkg" | "pip")
                || state.flag("reload_modules") == Some(true);
            progress.needs_reload |= installs && report.has_changes() && report.result.is_some();
            let result = json!({
                "name": state.name,
                "result": report.result,
                "changes": report.changes,
                "comment": report.comment,
                "__id__": state.id,
                "__sls__": state.sls,
                "__run_num__": number,
            });
            progress.results.push((state.tag(), result));
        }
    }

    /// Runs one state function in Python and returns its result.
    ///
    /// Fails if the request fails or if the response is not a state result.
    pub(in crate::run) fn call_state_in_salt(
        &self,
        call: StateCall,
    ) -> Result<StateResult, FunctionError> {
        let StateCall { state, arguments: mut low, test, changed, .. } = call;

        // Remove the arguments that the engine handles. Two of Salt's file states keep `check_cmd`,
        // because they run it on the new file before replacing the old one.
        let runs_check_cmd =
            matches!(state.full_function().as_str(), "file.managed" | "file.serialize");
        low.retain(|name, _| {
            !ENGINE_ARGUMENTS.contains(&name.as_str()) && (name != "check_cmd" || runs_check_cmd)
        });

        // Plain JSON loses some YAML types. Send each argument that the engine has not changed in
        // the exact encoding of its original value.
        for (name, value) in &mut low {
            if let Some(original) =
                state.chunk.get(name).filter(|original| to_json(original) == *value)
            {
                *value = to_lossless_json(original);
            }
        }

        if let Some(umask) = low.get("umask").cloned() {
            low.insert("__umask__".into(), umask);
        }

        let watch =
            changed.map(|changed| changed.iter().map(|other| encode_chunk(other)).collect());
        self.send_progress()?;
        low.retain(|key, value| key != "undo" || *value != false);
        let engine_keys = low.keys().filter(|key| is_global_argument(key)).cloned().collect();

        // `runas` and `umask` also apply to the built-in functions that the state calls.
        let [runas, umask] = ["runas", "umask"]
            .map(|key| low.get(key).filter(|value| !value.is_null()).map(python::text));
        self.host.set_login(runas, umask.as_deref().and_then(parse_umask));
        let request = Request::State { low, test, watch, engine_keys };
        let response = self.host.change(|| self.run_context.request_salt(&request));
        self.host.set_login(None, None);
        let response = response?;

        // Record the inputs that Salt read for this state, so that a plan's hash covers them.
        for input in response["inputs"].as_array().into_iter().flatten() {
            self.tree.record_read(format!("salt {input}"), String::new);
        }

        let returned = &response["returned"];
        let report = parse_state_result(returned).ok_or_else(|| {
            failed(format!(
                "{} did not return a valid state result: {:.200}",
                state.full_function(),
                self.run_context.secrets.mask(&returned.to_string())
            ))
        })?;

        let still_reacts = was_already_running(&state.full_function(), &report);
        Ok(StateResult { still_reacts, ..report })
    }

    /// Sends Python the state results that it has not yet received. A new process also gets the
    /// list of all states.
    fn send_progress(&self) -> Result<(), FunctionError> {
        let mut progress = self.run_context.bridged.progress.borrow_mut();
        let running: Map =
            progress.results[progress.results_sent.unwrap_or(0)..].iter().cloned().collect();
        let lowstate =
            if progress.results_sent.is_none() { progress.lowstate.clone() } else { Vec::new() };
        progress.results_sent = Some(progress.results.len());
        drop(progress);
        self.run_context.request_salt(&Request::Progress { running, lowstate }).map(drop)
    }
}

impl Progress {
    /// Returns whether Salt must reload its modules, and clears the flag.
    pub(super) fn take_needs_reload(&mut self) -> bool {
        std::mem::take(&mut self.needs_reload)
    }
}

/// Returns whether Salt's `report` for the state `function` is that of a running service of which
/// only the setting for the boot has changed. Such a service still has to react to its `watch`.
///
/// Salt's changes are the same as for a service that it has started, so only the comment tells.
fn was_already_running(function: &str, report: &StateResult) -> bool {
    let endings = ["and is in the desired state", "set to be enabled", "set to be disabled"];
    function == "service.running"
        && report.has_changes()
        && endings.iter().any(|ending| report.comment.ends_with(*ending))
}

/// Returns the low chunk of `state` (its arguments and metadata), encoded for Python.
fn encode_chunk(state: &State) -> Value {
    state.chunk.iter().map(|(name, value)| (name.clone(), to_lossless_json(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_salt_has_only_enabled_still_reacts() {
        let enabled = "Service app has been enabled, and is in the desired state";

        for (function, comment, expected) in [
            ("service.running", enabled, true),
            ("service.running", "Service app set to be disabled", true),
            ("service.running", "Service app has been enabled, and is running", false),
            ("service.running", "Started service app", false),
            ("service.dead", enabled, false),
        ] {
            let report = StateResult::new(comment, json!({"app": true}));

            assert_eq!(was_already_running(function, &report), expected, "{function}: {comment}");
        }
    }
}
