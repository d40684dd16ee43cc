//! Fails the states that have lost a safeguard through wrong indentation (ADR 136).
//!
//! Salt takes a key beside the function for a state module, and ignores the second key of a
//! requisite's item. That only causes a warning, unless the state would then do more than its
//! author meant.

use super::high::High;
use super::low::State;
use super::requisite::is_requisite;
use crate::data::{Value, get, pairs, python_str};
use std::collections::BTreeSet;

/// The arguments that decide whether a state runs, or as which user.
const SAFEGUARDS: [&str; 10] = [
    "creates",
    "onchanges",
    "onchanges_any",
    "onfail",
    "onfail_all",
    "onfail_any",
    "onlyif",
    "prereq",
    "runas",
    "unless",
];

/// Gives a defect to each of `states` that has a misplaced safeguard, and returns their indices.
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

/// Describes a safeguard that the declaration of `state` has in the place of a state module.
fn beside_function(state: &State, high: &High) -> Option<String> {
    if SAFEGUARDS.contains(&state.module.as_str()) {
        return None;
    }

    // `clean` keeps the files of the required states.
    let cleans = state.module == "file" && state.flag("clean") == Some(true);
    let may_be_file = |item: &Value| get(item, "file").is_some() || get(item, "sls").is_some();

    let (key, _) = high.declarations.get(&state.id)?.bodies.iter().find(|(key, body)| {
        SAFEGUARDS.contains(&key.as_str())
            || (cleans && key.as_str() == "require" && body.items.iter().any(may_be_file))
    })?;
    Some(format!("'{key}' is beside the function"))
}

/// Describes a safeguard that is a further key in an item of one of the requisites of `state`.
fn inside_requisite(state: &State) -> Option<String> {
    state.chunk.keys().filter(|name| is_requisite(name)).find_map(|requisite| {
        let items = state.list(requisite);
        let further_keys = items.iter().flat_map(|item| pairs(item).into_iter().skip(1));
        let mut names = further_keys.map(|(key, _)| python_str(&key));
        let key = names.find(|name| SAFEGUARDS.contains(&name.as_str()))?;
        Some(format!("'{key}' is inside an item of {requisite}"))
    })
}
