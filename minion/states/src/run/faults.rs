//! Fails the states that cannot succeed as they are written, and lets the others run (ADR 136).
//!
//! A *fault* is a reason why one state cannot succeed, such as an invalid argument or a missing
//! source. Most faults are found before the first state runs, but a state fails only at the point
//! where Salt would notice the problem. A faulty state is therefore still skipped by its requisites
//! and, for most faults, by `onlyif` and `unless`.
//!
//! **Invariants.** The main loop asks [`Engine::obstacle_to_call`] before every call. A faulty
//! state is neither aggregated nor run in parallel, because that would bypass this check. Another
//! state's `clean: True` never deletes a file that a faulty state manages, because the faulty state
//! could not write it again.

use super::engine::Engine;
use saltern_sls::Error;
use saltern_sls::compile::{Low, State};
use saltern_sls::data::python_str;
use saltern_sls::run::{Call, FinishedState, LISTEN_ERROR};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The point in the execution of a state at which a fault fails it.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum FailsAt {
    /// Before its conditions, where Salt checks the arguments.
    Start,
    /// When a condition or a slot calls this execution function.
    CallOf(String),
    /// When the state function, or its reaction to `watch` or `listen`, is about to be called.
    Function,
    /// When its reaction to `watch` or `listen` is about to be called. This is for states such as
    /// `cmd.wait`, which do nothing otherwise.
    Reaction,
    /// Not enforced by the engine. The state fails on its own, for example when it reads a missing
    /// source.
    Itself,
}

/// The known faults of a run's states.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Faults {
    /// The messages of each state's faults, by [`state_key`].
    by_state: BTreeMap<String, Vec<(FailsAt, String)>>,
    /// The paths that the faulty states manage.
    paths: BTreeSet<String>,
    /// The paths of the states that will probably fail or be skipped. See [`Self::add_doubtful`].
    doubtful_paths: BTreeSet<String>,
}

impl Faults {
    /// Records that `error` fails `state` at `point`.
    pub(super) fn add(&mut self, state: &State, point: FailsAt, error: &Error) {
        let fault = (point, error.to_string());
        let faults = self.by_state.entry(state_key(state)).or_default();
        if !faults.contains(&fault) {
            faults.push(fault);
        }
        self.paths.extend(managed_path(state));
    }

    /// Protects more files from `clean`: those of the states whose tags are in `doubtful`, and
    /// those of all states in `low` that depend on a doubtful or faulty state. Salt would write
    /// these files again after a `clean`, but this run probably will not.
    pub(super) fn add_doubtful(&mut self, low: &Low, doubtful: &BTreeSet<String>) {
        let stopped =
            low.stopped_by(|state| self.prevents(state) || doubtful.contains(&state.tag()));
        self.doubtful_paths.extend(stopped.into_iter().filter_map(managed_path));
    }

    /// Returns whether `state` has a fault.
    pub(super) fn has(&self, state: &State) -> bool {
        self.describe(state, |_| true).is_some()
    }

    /// Returns whether `state` has a fault for which the engine refuses to call its function or its
    /// reaction. `CallOf` and `Itself` do not count, because the state may never make that call or
    /// read that input.
    pub(super) fn prevents(&self, state: &State) -> bool {
        let prevents = |point: &FailsAt| !matches!(point, FailsAt::CallOf(_) | FailsAt::Itself);
        self.describe(state, prevents).is_some()
    }

    /// Returns the paths of other states that `clean` in `state` must keep.
    pub(super) fn kept_by(&self, state: &State) -> Vec<String> {
        if state.module != "file" || state.flag("clean") != Some(true) {
            return Vec::new();
        }

        // Keeping the cleaned directory itself would keep everything in it. Do that only if another
        // state, which is faulty, manages the same directory.
        let is_own = |path: &str| path == state.name && self.has(state);
        let dir = Path::new(&state.name);
        let faulty = self.paths.iter().filter(|path| !is_own(path));
        let doubtful = self.doubtful_paths.iter().filter(|path| Path::new(path) != dir);
        faulty.chain(doubtful).filter(|path| Path::new(path).starts_with(dir)).cloned().collect()
    }

    /// Returns a warning with the faults of a `finished` state that has not failed, for example
    /// because it was skipped. Returns `None` if there are none. An `Itself` fault, such as a
    /// missing source, is included only in a dry run that predicts that the state may change
    /// something.
    pub(super) fn warning_for(&self, finished: &FinishedState) -> Option<String> {
        let FinishedState { state, report, .. } = finished;
        if report.is_failure() || state.flag("no_log") == Some(true) {
            return None;
        }
        let may_need_inputs = report.result.is_none() || report.may_run;
        self.describe(state, |point| *point != FailsAt::Itself || may_need_inputs)
    }

    /// Returns the messages of the faults of `state` whose [`FailsAt`] satisfies `is_wanted`, one
    /// per line. Returns `None` if there are none.
    fn describe(&self, state: &State, is_wanted: impl Fn(&FailsAt) -> bool) -> Option<String> {
        let faults = self.by_state.get(&state_key(state))?.iter();
        let lines: Vec<&str> =
            faults.filter(|(point, _)| is_wanted(point)).map(|(_, line)| line.as_str()).collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

impl Engine {
    /// Returns the comment with which `state` fails instead of making `call`, or `None` if it may
    /// make the call.
    pub(super) fn obstacle_to_call(&self, state: &State, call: &Call) -> Option<String> {
        let is_reached = |point: &FailsAt| match point {
            FailsAt::Start => true,
            FailsAt::CallOf(name) => matches!(
                call,
                Call::Function(call) | Call::Condition(call) if call.function == *name
            ),
            FailsAt::Function => matches!(call, Call::State(_)),
            FailsAt::Reaction => matches!(call, Call::State(call) if call.changed.is_some()),
            FailsAt::Itself => false,
        };
        let fault = self.faults.borrow().describe(state, is_reached);
        fault.or_else(|| self.lack_in_salt(state))
    }

    /// Returns whether the dry run of a `finished` state shows that it cannot succeed as it is
    /// written. `follows_change` is whether an earlier state would change the host.
    pub(super) fn cannot_succeed(&self, finished: &FinishedState, follows_change: bool) -> bool {
        let FinishedState { state, report, ran, .. } = finished;
        if report.result == Some(true) {
            return false;
        }
        if state.module == LISTEN_ERROR || self.faults.borrow().has(state) {
            return true;
        }
        if !(*ran && report.is_failure() && self.is_bridged(state)) {
            return false;
        }

        // Salt does not say why a state has failed, so a template is blamed if there is one. An
        // earlier change may install a module that Salt lacks now.
        let has_template = state.chunk.get("template").is_some_and(|engine| engine.is_true());
        has_template || (!follows_change && self.lack_in_salt(state).is_some())
    }
}

/// Returns the path that `state` creates or changes, if its name is one.
fn managed_path(state: &State) -> Option<String> {
    (state.name.starts_with('/') && state.function != "absent").then(|| state.name.clone())
}

/// Returns the text that identifies `state`. Unlike the state's tag, it is the same for a state and
/// for its reaction to `listen`.
pub(super) fn state_key(state: &State) -> String {
    let [id, function] = ["__id__", "fun"].map(|key| python_str(&state.chunk[key]));
    [&state.module, &id, &state.name, &function].map(String::as_str).join("_|-")
}

/// Returns an error that gives `reason` with the ID and the location of `state`.
pub(super) fn state_error(state: &State, reason: impl std::fmt::Display) -> Error {
    state.location.error(format!("state '{}': {reason}", state.id))
}
