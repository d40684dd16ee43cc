//! Lets a run perform the reactions that earlier runs owe.
//!
//! The run stores nothing. Its caller learns from each [`StateCall`](super::StateCall) which
//! reactions a change would make due, and from each [`FinishedState`](super::FinishedState) which
//! of them are done. It passes the others to the next run.
//!
//! An owed reaction counts as a change of its source. It therefore waits while that source fails,
//! or has to wait with a reaction of its own.

use super::Run;
use crate::compile::{Reaction, ReactionKind, State, Step};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A reaction to a change that an earlier run has made. States are given by their positions in
/// [`Run::states`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OwedReaction {
    /// The state that has to react.
    pub reactor: usize,
    /// The way in which the state has to react.
    pub kind: ReactionKind,
    /// The state that made the change, or `None` if this run does not have it.
    pub source: Option<usize>,
    /// The ID of the state that made the change.
    pub source_id: String,
}

impl Run {
    /// Makes this run perform the reactions in `owed`, and report those that its own changes make
    /// due. Call it before the first state starts. A run without this call behaves as Salt's does.
    pub fn remember_reactions(&mut self, owed: Vec<OwedReaction>) {
        self.owed = Some(owed);
    }

    /// Returns all compiled states, including those that `state.sls_id` has left out of this run.
    pub fn states(&self) -> &[Arc<State>] {
        &self.low.states
    }

    /// Returns the position of each state to which the state at position `reactor` reacts, with the
    /// kind of the reaction.
    pub fn sources_of(&self, reactor: usize) -> Vec<(usize, ReactionKind)> {
        let reactions = self.low.reactions.iter().filter(|reaction| reaction.reactor == reactor);
        reactions.map(|reaction| (reaction.source, reaction.kind)).collect()
    }

    /// Returns the states that have to react if `state` changes something. The list is empty unless
    /// the run remembers reactions.
    pub fn reactors_of(&self, state: &State) -> Vec<(Arc<State>, ReactionKind)> {
        let position = self.low.states.iter().position(|other| std::ptr::eq(&**other, state));
        position.map(|source| self.reactors_at(source)).unwrap_or_default()
    }

    /// Returns the states that have to react if the state at position `source` changes something.
    pub(super) fn reactors_at(&self, source: usize) -> Vec<(Arc<State>, ReactionKind)> {
        if self.owed.is_none() {
            return Vec::new();
        }

        self.reactions_to(source)
            .map(|reaction| (Arc::clone(&self.low.states[reaction.reactor]), reaction.kind))
            .collect()
    }

    /// Returns the reactions to the state at position `source`.
    pub(super) fn reactions_to(&self, source: usize) -> impl Iterator<Item = &Reaction> {
        let first = Reaction { source, reactor: 0, kind: ReactionKind::Onchanges };
        self.low.reactions.range(first..).take_while(move |reaction| reaction.source == source)
    }

    /// Returns the owed reactions of this `kind` that the state at position `reactor` can perform
    /// now.
    pub(super) fn due_from_earlier_runs(
        &self,
        reactor: usize,
        kind: ReactionKind,
    ) -> impl Iterator<Item = &OwedReaction> {
        self.owed.iter().flatten().filter(move |owed| {
            owed.reactor == reactor
                && owed.kind == kind
                && !owed.source.is_some_and(|source| self.holds_back_reactions(source))
        })
    }

    /// Returns whether the owed reactions to the state at position `source` have to wait. They do
    /// if that state has failed, or if it owes a reaction itself and could not attempt it.
    fn holds_back_reactions(&self, source: usize) -> bool {
        let Some(finished) = self.result_of(source) else { return false };
        let is_own = |owed: &OwedReaction| owed.reactor == source;
        finished.report.is_failure()
            || (!finished.ran && !finished.was_owed && self.owed.iter().flatten().any(is_own))
    }

    /// Returns the positions of the states that owe a reaction to `listen` and can perform it now.
    /// A state that has failed or has not run must not be restarted for an earlier run.
    pub(super) fn owed_listeners(&self) -> Vec<usize> {
        let can_react = |listener: &usize| {
            self.result_of(*listener).is_some_and(|own| !own.report.is_failure())
                && self.due_from_earlier_runs(*listener, ReactionKind::Listen).next().is_some()
        };
        let listeners = self.owed.iter().flatten().filter(|owed| owed.kind == ReactionKind::Listen);
        listeners.map(|owed| owed.reactor).filter(can_react).collect()
    }

    /// Returns the kinds of reaction that `step` is responsible for, with the position of the
    /// reacting state.
    fn duties_of(&self, step: &Step) -> (usize, &'static [ReactionKind]) {
        match self.listener_origins.get(&step.state) {
            Some(listener) => (*listener, &[ReactionKind::Listen]),
            None => (step.state, &[ReactionKind::Onchanges, ReactionKind::Watch]),
        }
    }

    /// Returns the kinds of reaction that are due in `step`, because of this run or an earlier one.
    pub(super) fn due_kinds(&self, step: &Step) -> Vec<ReactionKind> {
        if self.owed.is_none() {
            return Vec::new();
        }

        let (reactor, kinds) = self.duties_of(step);
        let is_due = |kind: &ReactionKind| {
            self.is_triggered(step, *kind)
                || self.due_from_earlier_runs(reactor, *kind).next().is_some()
        };
        kinds.iter().copied().filter(is_due).collect()
    }

    /// Returns whether a call in `step` performs an owed reaction. `is_mod_watch` is whether it
    /// calls the state's `mod_watch` instead of its function.
    pub(super) fn is_owed_call(&self, step: &Step, is_mod_watch: bool) -> bool {
        let (reactor, kinds) = self.duties_of(step);
        kinds.iter().any(|kind| {
            (*kind != ReactionKind::Onchanges) == is_mod_watch
                && self.due_from_earlier_runs(reactor, *kind).next().is_some()
        })
    }

    /// Returns the line for the comment of `step` that names the earlier changes to which it
    /// reacts, or `None` if it owes nothing.
    pub(super) fn owed_comment(&self, step: &Step) -> Option<String> {
        let (reactor, kinds) = self.duties_of(step);
        let owed = kinds.iter().flat_map(|kind| self.due_from_earlier_runs(reactor, *kind));
        let mut ids: Vec<String> = owed.map(|owed| format!("'{}'", owed.source_id)).collect();
        ids.sort();
        ids.dedup();

        (!ids.is_empty())
            .then(|| format!("This state was owed since an earlier run changed {}", ids.join(", ")))
    }
}
