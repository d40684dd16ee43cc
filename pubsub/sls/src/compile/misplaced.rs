//! Fails the states that have lost a safeguard through wrong indentation (ADR 136).
//!
//! A *safeguard* is an argument such as `unless` or `runas`. It has no effect in Salt if it is
//! indented like `cmd.run:`, where Salt takes it for a state module, or if it is a second key in a
//! requisite's item, as in `require: [{pkg: a, unless: b}]`.
//!
//! Other misplaced arguments only cause a warning. Without its safeguard, however, a state would do
//! more than its author meant.

use super::high::High;
use super::low::State;
use super::requisite::is_requisite;
use crate::data::{Value, get, pairs, python_str};
use saltern_wire::conditions::own_conditions;
use std::collections::BTreeSet;

/// Sets [`State::defect`] on each of `states` that has a misplaced safeguard, so that the run fails
/// it. Returns the indices of those states.
pub(super) fn fail_unguarded_states(states: &mut [State], high: &High) -> BTreeSet<usize> {
    let mut failed = BTreeSet::new();
    for (index, state) in states.iter_mut().enumerate() {
        let Some(mistake) = beside_function(state, high).or_else(|| inside_requisite(state)) else {
            continue;
        };

        let defect = format!("{mistake}, where it has no effect; make it an argument, with a dash");
        let warning = format!("state '{}' fails, because {defect}", state.id);
        high.warnings.add(state.location.error(warning));
        state.defect = Some(defect);
        failed.insert(index);
    }
    failed
}

/// Returns whether the argument `name` decides whether its state runs, or as which user.
fn is_safeguard(name: &str) -> bool {
    own_conditions().chain(["creates", "runas"]).any(|known| known == name)
}

/// Returns a message if a safeguard is written directly under the ID of `state`, where a state
/// module belongs.
fn beside_function(state: &State, high: &High) -> Option<String> {
    if is_safeguard(&state.module) {
        return None;
    }

    // With `clean: True`, `require` is a safeguard too: the files of the required states are the
    // ones that are not deleted.
    let cleans = state.module == "file" && state.flag("clean") == Some(true);
    let may_be_file = |item: &Value| get(item, "file").is_some() || get(item, "sls").is_some();

    let (key, _) = high.declarations.get(&state.id)?.bodies.iter().find(|(key, body)| {
        is_safeguard(key.as_str())
            || (cleans && key.as_str() == "require" && body.items.iter().any(may_be_file))
    })?;
    Some(format!("'{key}' is beside the function"))
}

/// Returns a message if an item of a requisite of `state` has a safeguard after its first key, as
/// in `require: [{pkg: a, unless: b}]`.
fn inside_requisite(state: &State) -> Option<String> {
    state.chunk.keys().filter(|name| is_requisite(name)).find_map(|requisite| {
        let items = state.list(requisite);
        let further_keys = items.iter().flat_map(|item| pairs(item).into_iter().skip(1));
        let mut names = further_keys.map(|(key, _)| python_str(&key));
        let key = names.find(|name| is_safeguard(name))?;
        Some(format!("'{key}' is inside an item of {requisite}"))
    })
}
