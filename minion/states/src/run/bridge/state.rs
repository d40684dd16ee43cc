//! Runs single states in stock Salt.
//!
//! Only the state function runs in Salt. Saltern's engine still handles requisites, conditions,
//! slots and retries.

use crate::run::engine::{Engine, failed};
use saltern_bridge::{Request, exact, state_report};
use saltern_modules::FunctionError;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{text, to_json};
use saltern_sls::run::{Finished, StateCall};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// The state arguments that Saltern's engine handles itself. They are removed before a state goes
/// to stock Salt, which would otherwise handle them a second time.
const DONE_HERE: [&str; 5] = ["onlyif", "unless", "creates", "retry", "parallel"];

/// The progress of a state run, which is shared with stock Salt's state modules.
#[derive(Default)]
pub(super) struct Progress {
    /// All states of the run, as Salt's low chunks.
    lowstate: Vec<Value>,
    /// The states that stock Salt runs, identified by [`state_key`].
    bridged: BTreeSet<[String; 3]>,
    /// The tag and result of each finished state, in run order.
    results: Vec<(String, Value)>,
    /// The number of `results` that the Salt process has received. `None` if the process has
    /// received nothing yet, not even `lowstate`.
    pub told: Option<usize>,
    /// Whether software has been installed since Salt last loaded its modules.
    stale: bool,
}

impl Engine {
    /// Marks `states`, a subset of the run `low`, to be run by stock Salt, and checks that the Salt
    /// process starts.
    ///
    /// Fails if Salt cannot be started. Also fails if `state_root` is set, because Salt would
    /// ignore that setting and change the real root directory.
    pub(in crate::run) fn hand_to_salt(
        &self,
        low: &Low,
        states: &[&State],
    ) -> Result<(), FunctionError> {
        if let Some(state) = states.first().filter(|_| self.host.root().parent().is_some()) {
            return Err(failed(format!(
                "{}: stock Salt would change / instead of state_root",
                state.place
            )));
        }

        let lowstate = low.states().map(chunk).collect();
        let bridged = states.iter().copied().map(key).collect();
        self.sources.bridged.progress.replace(Progress {
            lowstate,
            bridged,
            ..Progress::default()
        });
        self.tell_progress()
    }

    /// Returns whether `state` is run by stock Salt instead of a built-in function.
    pub(in crate::run) fn is_bridged(&self, state: &State) -> bool {
        self.sources.settings.salt.bridge
            && self.sources.bridged.progress.borrow().bridged.contains(&key(state))
    }

    /// Records the results of newly finished states, to be sent to stock Salt with the next state.
    /// `finished` lists all states that have finished so far.
    pub(in crate::run) fn note_for_salt(&self, finished: &[Finished]) {
        if !self.sources.settings.salt.bridge {
            return;
        }

        let mut progress = self.sources.bridged.progress.borrow_mut();

        // The list shrinks when a plan is applied: the real run starts over after the dry run.
        if finished.len() < progress.results.len() {
            (progress.results, progress.told) = (Vec::new(), None);
        }

        for (number, Finished { state, report, .. }) in
            finished.iter().enumerate().skip(progress.results.len())
        {
            // Newly installed software may make more of Salt's modules available.
            let installs = matches!(state.module.as_str(), "pkg" | "pip")
                || state.flag("reload_modules") == Some(true);
            progress.stale |= installs && report.has_changes() && report.result.is_some();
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

    /// Runs one state function in stock Salt and returns its result.
    ///
    /// Fails if the request fails or if Salt's response is not a state result.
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
            !DONE_HERE.contains(&name.as_str()) && (name != "check_cmd" || runs_check_cmd)
        });

        // Plain JSON loses some YAML types. Send each argument that the engine has not changed in
        // the exact encoding of its original value.
        for (name, value) in &mut low {
            if let Some(original) =
                state.chunk.get(name).filter(|original| to_json(original) == *value)
            {
                *value = exact(original);
            }
        }

        if let Some(umask) = low.get("umask").cloned() {
            low.insert("__umask__".into(), umask);
        }

        let watch = changed.map(|changed| changed.iter().map(|other| chunk(other)).collect());
        self.tell_progress()?;
        let response =
            self.host.change(|| self.sources.ask_salt(&Request::State { low, test, watch }))?;

        // Record the inputs that Salt read for this state, so that a plan's hash covers them.
        for input in response["inputs"].as_array().into_iter().flatten() {
            self.tree.note(format!("salt {input}"), String::new);
        }

        let returned = &response["returned"];
        state_report(returned).ok_or_else(|| {
            failed(format!(
                "{} gave no result of a state: {:.200}",
                state.full_function(),
                self.sources.secrets.mask(&returned.to_string())
            ))
        })
    }

    /// Sends Salt the state results that it has not yet received. A new Salt process also gets the
    /// list of all states.
    fn tell_progress(&self) -> Result<(), FunctionError> {
        let mut progress = self.sources.bridged.progress.borrow_mut();
        let running: Map = progress.results[progress.told.unwrap_or(0)..].iter().cloned().collect();
        let lowstate = if progress.told.is_none() { progress.lowstate.clone() } else { Vec::new() };
        progress.told = Some(progress.results.len());
        drop(progress);
        self.sources.ask_salt(&Request::Progress { running, lowstate }).map(drop)
    }
}

impl Progress {
    /// Returns whether Salt must reload its modules, and clears the flag.
    pub(super) fn take_stale(&mut self) -> bool {
        std::mem::take(&mut self.stale)
    }
}

/// Returns the module, ID and name that identify `state`. Unlike the state's tag, this key is the
/// same for a state and for its reaction to `listen`.
fn key(state: &State) -> [String; 3] {
    [state.module.clone(), text(&state.chunk["__id__"]), state.name.clone()]
}

/// Returns the low chunk of `state` (its arguments and metadata), encoded for stock Salt.
fn chunk(state: &State) -> Value {
    state.chunk.iter().map(|(name, value)| (name.clone(), exact(value))).collect()
}
