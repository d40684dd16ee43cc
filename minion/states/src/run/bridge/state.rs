//! One state, run by stock Salt. Requisites, conditions, slots and retries stay with our engine.

use crate::run::engine::{Engine, failed};
use saltern_bridge::{Request, exact, state_report};
use saltern_modules::FunctionError;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{text, to_json};
use saltern_sls::run::{Finished, StateCall};
use saltern_wire::{Map, StateResult, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// Arguments that the engine has dealt with, and Salt would again.
const DONE_HERE: [&str; 5] = ["onlyif", "unless", "creates", "retry", "parallel"];

/// What Salt's state modules may know of the run.
#[derive(Default)]
pub(super) struct Progress {
    lowstate: Vec<Value>,
    /// The states that go to Salt, by [`key`].
    bridged: BTreeSet<[String; 3]>,
    /// Results by tag, and how many of them the process has been told.
    results: Vec<(String, Value)>,
    pub told: Option<usize>,
    /// Whether software was installed since Salt chose its modules.
    stale: bool,
}

impl Engine {
    /// Gives these states of a run to Salt, and makes sure that it starts.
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

    pub(in crate::run) fn is_bridged(&self, state: &State) -> bool {
        self.sources.settings.salt.bridge
            && self.sources.bridged.progress.borrow().bridged.contains(&key(state))
    }

    /// Takes note of the states that are done.
    pub(in crate::run) fn note_for_salt(&self, finished: &[Finished]) {
        if !self.sources.settings.salt.bridge {
            return;
        }

        let mut progress = self.sources.bridged.progress.borrow_mut();

        // Under a plan the real run follows one that only looked.
        if finished.len() < progress.results.len() {
            (progress.results, progress.told) = (Vec::new(), None);
        }

        for (number, Finished { state, report, .. }) in
            finished.iter().enumerate().skip(progress.results.len())
        {
            let installs = matches!(state.module.as_str(), "pkg" | "pip")
                || state.flag("reload_modules") == Some(true);
            progress.stale |= installs && report.has_changes() && report.result.is_some();
            let result = json!({
                "name": state.name, "result": report.result, "changes": report.changes, "comment": report.comment,
                "__id__": state.id, "__sls__": state.sls, "__run_num__": number,
            });
            progress.results.push((state.tag(), result));
        }
    }

    pub(in crate::run) fn call_state_in_salt(
        &self,
        call: StateCall,
    ) -> Result<StateResult, FunctionError> {
        let StateCall { state, arguments: mut low, test, changed, .. } = call;

        // Salt's file states check a new file before it replaces the old one.
        let checks_itself =
            matches!(state.full_function().as_str(), "file.managed" | "file.serialize");
        low.retain(|name, _| {
            !DONE_HERE.contains(&name.as_str()) && (name != "check_cmd" || checks_itself)
        });

        for (name, value) in &mut low {
            if let Some(original) =
                state.chunk.get(name).filter(|original| to_json(original) == *value)
            {
                *value = exact(original);
            }
        }

        low.extend(low.get("umask").cloned().map(|umask| ("__umask__".into(), umask)));
        let watch = changed.map(|changed| changed.iter().map(|other| chunk(other)).collect());
        self.tell_progress()?;
        let answer =
            self.host.change(|| self.sources.ask_salt(&Request::State { low, test, watch }))?;
        for input in answer["inputs"].as_array().into_iter().flatten() {
            self.tree.note(format!("salt {input}"), String::new);
        }

        let returned = &answer["returned"];
        state_report(returned).ok_or_else(|| {
            failed(format!(
                "{} gave no result of a state: {:.200}",
                state.full_function(),
                self.sources.secrets.mask(&returned.to_string())
            ))
        })
    }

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
    /// Whether Salt has to choose its modules anew.
    pub(super) fn take_stale(&mut self) -> bool {
        std::mem::take(&mut self.stale)
    }
}

/// Unlike its tag, this is the same for a state and for its reaction to `listen`.
fn key(state: &State) -> [String; 3] {
    [state.module.clone(), text(&state.chunk["__id__"]), state.name.clone()]
}

fn chunk(state: &State) -> Value {
    state.chunk.iter().map(|(name, value)| (name.clone(), exact(value))).collect()
}
