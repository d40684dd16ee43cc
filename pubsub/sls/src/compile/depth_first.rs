//! Orders the steps of a run as Salt 3006 does, and finds the cycles among them.
//!
//! Salt 3006 goes through the states by their `order`, and runs the requisites of each just before
//! it. That is a depth-first search. It has a stack of its own, because a chain of requisites can
//! be as long as the run.

use super::order::StepKey;
use indexmap::IndexMap;
use std::collections::{BTreeMap, BTreeSet};

/// The result of the search.
#[derive(Default)]
pub(super) struct Traversal {
    /// The steps in the order in which they run.
    pub order: Vec<StepKey>,
    /// The steps that had to run one of their requisites first.
    pub had_to_wait: BTreeSet<StepKey>,
    /// The cycles. In each, a step waits for the next one, and the last for the first. The search
    /// has dropped the remaining requisites of the last step.
    pub cycles: Vec<Vec<StepKey>>,
}

/// Searches from each of `roots` in turn, and puts every step after the steps that it waits for.
/// `awaited` maps a step to those steps, in the order in which the search must visit them.
pub(super) fn traverse(
    roots: impl Iterator<Item = StepKey>,
    awaited: &BTreeMap<StepKey, Vec<StepKey>>,
) -> Traversal {
    let awaited_by = |step: StepKey| awaited.get(&step).into_iter().flatten().copied();
    let mut traversal = Traversal::default();
    let mut finished = BTreeSet::new();

    // The steps from the root to the current one, each with the requisites that it has left.
    let mut path = IndexMap::new();
    for root in roots {
        if !finished.contains(&root) {
            path.insert(root, awaited_by(root));
        }

        while let Some((&step, remaining)) = path.last_mut() {
            if let Some(next) = remaining.find(|next| !finished.contains(next)) {
                let Some(start) = path.get_index_of(&next) else {
                    traversal.had_to_wait.insert(step);
                    path.insert(next, awaited_by(next));
                    continue;
                };
                traversal.cycles.push(path.keys().skip(start).copied().collect());
            }

            path.pop();
            finished.insert(step);
            traversal.order.push(step);
        }
    }

    traversal
}
