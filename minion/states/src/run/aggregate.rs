//! Implements `aggregate`, which installs the packages of consecutive `pkg.installed` states in one
//! transaction of the package manager.
//!
//! A state takes part only if it is certain to run next and specifies nothing but package names.
//! Each state still runs on its own afterwards. A wrong name therefore fails only its own state,
//! and each state reports its own packages, so that `watch` works as usual.

use super::engine::Engine;
use saltern_modules::find_state;
use saltern_sls::compile::{State, is_requisite};
use saltern_sls::data::python_str;
use saltern_sls::run::Run;
use saltern_wire::{Map, StateResult, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The only state function that is aggregated.
const FUNCTION: &str = "pkg.installed";

/// The package changes of an aggregated installation that have not been reported yet, keyed by the
/// tag of the state to which they belong.
#[derive(Default)]
pub(super) struct Aggregate(BTreeMap<String, Map>);

impl Aggregate {
    /// Installs the packages of the current state and the states directly after it in one
    /// transaction, if at least two of them enable `aggregate`. Does nothing while changes of an
    /// earlier transaction are unreported.
    ///
    /// `by_default` is the option `state_aggregate`, which applies to states without the argument.
    pub(super) fn install(&mut self, engine: &Engine, run: &Run, by_default: bool) {
        // `self.0` holds the unreported changes of the last transaction, by state tag.
        if !self.0.is_empty() {
            return;
        }
        let Some(function) = find_state(FUNCTION) else { return };

        // Collect the consecutive states that can be aggregated. A group needs at least two.
        let candidates =
            run.upcoming().take_while(|state| state.flag("aggregate").unwrap_or(by_default));
        let group: Vec<(String, Vec<String>)> = candidates
            .take_while(|state| !engine.faults.borrow().has(state) && !engine.is_bridged(state))
            .map_while(|state| Some((state.tag(), aggregatable_packages(state)?)))
            .collect();
        let [(first_tag, _), _, ..] = &group[..] else { return };

        // Install all their packages at once, then assign each change to its state.
        let mut seen = BTreeSet::new();
        let names = group.iter().flat_map(|(_, names)| names);
        let all_packages: Value = names.filter(|name| seen.insert(*name)).cloned().collect();
        let dry_run = false;
        let arguments = Map::from_iter([
            ("name".into(), all_packages[0].clone()),
            ("pkgs".into(), all_packages),
        ]);
        let states = run.upcoming().take(group.len());
        let promises: Vec<_> =
            states.map(|state| engine.promise(state, &run.reactors_of(state))).collect();
        let states = run.upcoming().take(group.len());
        let recordings: Vec<_> = states
            .filter_map(|state| engine.record_state(&Arc::new(state.clone()), None))
            .collect();
        let report = engine.with_promises(&promises, || {
            engine.with_recording(&recordings, || function.run(&engine.host, &arguments, dry_run))
        });
        self.0 = group.iter().map(|(tag, _)| (tag.clone(), Map::new())).collect();

        for (package, change) in report.changes.as_object().into_iter().flatten() {
            // A package that no state names is a dependency, and is reported by the first state.
            let owner = group
                .iter()
                .find(|(_, names)| names.contains(package))
                .map_or(first_tag, |(tag, _)| tag);
            self.0.entry(owner.clone()).or_default().insert(package.clone(), change.clone());
        }

        for (position, (tag, _)) in group.iter().enumerate() {
            let mut share = StateResult::new("", self.0.get(tag).cloned().unwrap_or_default());
            engine.review_promise(&promises[position], &share);
            if let Some(recording) = recordings.get(position).filter(|_| !report.is_failure()) {
                recording.finish(&engine.host, &mut share);
            }
        }
    }

    /// Adds the packages that were installed for `state` in an aggregated transaction to the
    /// state's `report`.
    pub(super) fn add_changes_to_report(&mut self, state: &State, report: &mut StateResult) {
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

/// Returns the package names of `state` if it can be aggregated. Returns `None` if it is not
/// `pkg.installed`, or has versions, options, conditions or a repeated name.
fn aggregatable_packages(state: &State) -> Option<Vec<String>> {
    let is_allowed_key = |key: &String| {
        key.starts_with("__")
            || is_requisite(key)
            || ["state", "fun", "name", "pkgs", "order", "aggregate"].contains(&key.as_str())
    };
    let names = state.list(if state.chunk.contains_key("pkgs") { "pkgs" } else { "name" });
    let can_aggregate = state.full_function() == FUNCTION
        && state.chunk.keys().all(is_allowed_key)
        && names.iter().all(|name| name.as_str().is_some())
        && BTreeSet::from_iter(names.iter().map(python_str)).len() == names.len();
    can_aggregate.then(|| names.iter().map(python_str).collect())
}
