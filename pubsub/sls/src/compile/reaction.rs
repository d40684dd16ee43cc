//! The relations through which a change of one state makes another state act.

use super::order::Step;
use super::requisite::Requisite;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The requisite through which a state reacts to a change. It includes the `_in` and `_any` forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReactionKind {
    /// The state's function runs.
    Onchanges,
    /// The state's `mod_watch` runs after its function.
    Watch,
    /// The state's `mod_watch` runs at the end of the run.
    Listen,
}

/// The relation between two states, which are given by their indices in the low state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reaction {
    /// The state that changes.
    pub source: usize,
    /// The state that reacts.
    pub reactor: usize,
    pub kind: ReactionKind,
}

/// Returns the reactions that the dependencies of `steps` declare.
pub(super) fn of_steps<'a>(steps: impl Iterator<Item = &'a Step>) -> BTreeSet<Reaction> {
    let mut reactions = BTreeSet::new();
    for step in steps {
        for &(requisite, source) in &step.dependencies {
            let kind = match requisite {
                Requisite::Onchanges | Requisite::OnchangesAny => ReactionKind::Onchanges,
                Requisite::Watch | Requisite::WatchAny => ReactionKind::Watch,
                Requisite::Onfail
                | Requisite::OnfailAny
                | Requisite::OnfailAll
                | Requisite::Require
                | Requisite::RequireAny
                | Requisite::Prereq => continue,
            };
            reactions.insert(Reaction { source, reactor: step.state, kind });
        }
    }
    reactions
}

/// Returns a reaction for each of `listeners`. A pair has the index of the listening state, and
/// then that of the state that it listens to.
pub(super) fn of_listeners(listeners: &[(usize, usize)]) -> impl Iterator<Item = Reaction> {
    listeners.iter().map(|&(reactor, source)| Reaction {
        source,
        reactor,
        kind: ReactionKind::Listen,
    })
}
