//! `aggregate`: the packages of neighbouring `pkg.installed` states in one transaction of the
//! package manager.
//!
//! **Invariants.** Only states that are certain to run next, and that name nothing but packages,
//! take part. Each of them still runs by itself afterwards, so one wrong name fails one state, and
//! each reports its own packages, so `watch` works as ever.

use saltern_modules::{HostMut, find_state};
use saltern_sls::compile::{State, is_requisite};
use saltern_sls::data::text;
use saltern_sls::run::Run;
use saltern_wire::{Map, StateResult, Value};
use std::collections::BTreeMap;

const FUNCTION: &str = "pkg.installed";

/// The changes of a transaction that wait for their states, by tag.
#[derive(Default)]
pub(super) struct Aggregate(BTreeMap<String, Map>);

impl Aggregate {
    /// Installs for the current state and its neighbours, if they ask for that. `by_default` is the
    /// option `state_aggregate`.
    pub(super) fn install(&mut self, host: &HostMut, run: &Run, by_default: bool) {
        let Some(function) = find_state(FUNCTION).filter(|_| self.0.is_empty()) else { return };
        let willing =
            run.upcoming().take_while(|state| state.flag("aggregate").unwrap_or(by_default));
        let group: Vec<(String, Vec<String>)> =
            willing.map_while(|state| Some((state.tag(), packages(state)?))).collect();
        let [(first, _), _, ..] = &group[..] else { return };
        let all: Value = group.iter().flat_map(|(_, names)| names.clone()).collect();
        let report = function.run(
            host,
            &Map::from_iter([("name".into(), all[0].clone()), ("pkgs".into(), all)]),
            false,
        );
        self.0 = group.iter().map(|(tag, _)| (tag.clone(), Map::new())).collect();

        for (package, change) in report.changes.as_object().into_iter().flatten() {
            // Dependencies go to the first state.
            let owner = group
                .iter()
                .find(|(_, names)| names.contains(package))
                .map_or(first, |(tag, _)| tag);
            self.0.entry(owner.clone()).or_default().insert(package.clone(), change.clone());
        }
    }

    /// Adds what was installed for a state to its own report.
    pub(super) fn credit(&mut self, state: &State, report: &mut StateResult) {
        let Some(mut changes) = self.0.remove(&state.tag()).filter(|changes| !changes.is_empty())
        else {
            return;
        };
        if !report.is_failure() {
            report.comment =
                "The packages were installed together with those of neighbouring states".into();
        }

        changes.extend(report.changes.as_object().cloned().unwrap_or_default());
        report.changes = changes.into();
    }
}

/// The names of a state that has no versions, options or conditions.
fn packages(state: &State) -> Option<Vec<String>> {
    let plain = |key: &String| {
        key.starts_with("__")
            || is_requisite(key)
            || ["state", "fun", "name", "pkgs", "order", "aggregate"].contains(&key.as_str())
    };
    let names = state.list(if state.chunk.contains_key("pkgs") { "pkgs" } else { "name" });
    let simple = state.full_function() == FUNCTION
        && state.chunk.keys().all(plain)
        && names.iter().all(|name| name.as_str().is_some());
    simple.then(|| names.iter().map(text).collect())
}
