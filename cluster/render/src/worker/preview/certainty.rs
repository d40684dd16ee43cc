//! Decides whether placeholders can have affected the result of a comparison.
//!
//! A rendering consists of steps: the top and SLS files together, and then the inputs of each
//! state. A placeholder is harmless in a step that the branch does not touch.

use super::highstate::{CompiledState, Highstate, Step};
use std::collections::HashMap;

/// Returns whether `current` and `branch` differ exactly as they would with real values. `real` is
/// the rendering of the current files with those values. The branch must not change the pillar.
pub(super) fn placeholders_are_harmless(
    real: &Highstate,
    current: &Highstate,
    branch: &Highstate,
) -> bool {
    // Modified grains or pillar would carry a placeholder or a difference into a later step.
    if [real, current, branch].iter().any(|highstate| highstate.has_modified_data) {
        return false;
    }

    let has_real_states = !current.compiling.has_placeholders && !branch.compiling.has_placeholders;
    if !has_real_states && (real.compiling.reads_difference || current.compiling.reads_difference) {
        return false;
    }

    // Each state that the branch really touches must have been compared without a placeholder.
    let [real, current, branch] = [real, current, branch].map(steps_by_state);
    let is_compared = |state| current.get(state).is_some_and(|step| !step.has_placeholders);
    let hides_nothing =
        real.iter().all(|(state, step)| !step.reads_difference || is_compared(state));

    // Each state that the comparison can show must be real.
    let invents_nothing = branch.iter().all(|(state, step)| {
        let is_touched = current.get(state).is_none_or(|old| old.reads_difference);
        !is_touched || (!step.has_placeholders && (has_real_states || real.contains_key(state)))
    });
    hides_nothing && invents_nothing
}

/// Returns the step that has collected the inputs of each state, by its tag and arguments.
fn steps_by_state(highstate: &Highstate) -> HashMap<[&String; 2], Step> {
    let keys = highstate.iter().map(|(CompiledState { tag, arguments, .. }, _)| [tag, arguments]);
    keys.zip(highstate.steps.iter().copied()).collect()
}
