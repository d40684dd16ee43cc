//! Finds misspelt state functions in a branch.
//!
//! A master does not contain the minion's modules. It takes their names from `state_functions.txt`,
//! which a test in `jepsen/tests/documentation/functions.rs` generates from them.

use super::files::StateFiles;
use super::highstate::Highstate;
use saltern_sls::Error;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The names of the built-in state functions.
static BUILT_IN: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("state_functions.txt").lines().collect());

/// Returns an error for the first state of `branch` whose function is not built in, not used in
/// `current`, and not from a custom module in `files`. Only stock Salt can have such a function.
pub(super) fn first_unknown(
    current: &Highstate,
    branch: &Highstate,
    files: &StateFiles,
) -> Option<Error> {
    let is_used = |name: &str| current.iter().any(|(old, _)| old.state.full_function() == name);
    branch.iter().find_map(|(new, _)| {
        let name = new.state.full_function();
        let is_custom = || files.any_modules(|own| own.may_provide_state(&name));
        if BUILT_IN.contains(name.as_str()) || is_used(&name) || is_custom() {
            return None;
        }
        Some(new.state.location.error(format!(
            "the state function '{name:.100}' is not built in; check its spelling, and that the \
             minion has the Python bridge"
        )))
    })
}
