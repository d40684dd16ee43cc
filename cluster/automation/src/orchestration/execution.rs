//! The run of an orchestration with its parallel states, and the journal that can rebuild it.
//!
//! **Invariant.** An execution depends only on its compiled states and on the entries that it has
//! been given. It reads no clock.

use saltern_sls::compile::{Low, State};
use saltern_sls::run::{Call, DetachedState, FinishedState, Outcome, Run, StateRunOptions};
use saltern_wire::cast;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of states with `parallel` that run at once. Each has a run of its own in
/// memory. Raising the limit is safe, but a journal cannot be replayed under a lower one.
const PARALLEL_MAX: usize = 256;

/// The outcome of one call, as the journal stores it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct JournalEntry {
    /// The position of the state that made the call.
    pub(super) position: u32,
    /// The name of the call, from [`Pending::name`]. A replay checks that it gets to the same call.
    pub(super) call: String,
    /// The time since the start of the orchestration, in microseconds.
    pub(super) elapsed_micros: u64,
    pub(super) outcome: Outcome,
}

/// A call that the run waits for.
#[derive(Debug)]
pub(super) struct Pending {
    /// The position of the state that makes the call.
    pub(super) position: u32,
    pub(super) state: Arc<State>,
    pub(super) call: Call,
}

impl Pending {
    /// Names the call, as in `salt.state of deploy`.
    pub(super) fn name(&self) -> String {
        let function = match &self.call {
            Call::State(_) => self.state.full_function(),
            Call::Command { .. } => "a command".into(),
            Call::Function(call) | Call::Condition(call) => call.function.clone(),
            Call::Exists(_) => "creates".into(),
            Call::Sleep { .. } => "retry".into(),
        };
        format!("{function:.200} of {:.200}", self.state.id)
    }
}

/// A state with `parallel` that runs beside the others.
struct Lane {
    detached: DetachedState,
    run: Run,
    pending: Arc<Pending>,
}

/// A run in progress. Each of its states has a *position*: its place in the compiled order. A
/// reaction to `listen` gets the next free position when it becomes due.
pub(super) struct Execution {
    main: Run,
    /// The call of the main run, unless that is over or waits for a lane.
    main_pending: Option<Arc<Pending>>,
    lanes: Vec<Lane>,
    /// The states, by position.
    states: Vec<Arc<State>>,
    /// The position of each state, by its tag.
    positions: BTreeMap<String, u32>,
    /// The positions of the finished states, in the order in which they finished.
    finished: Vec<u32>,
    finished_set: BTreeSet<u32>,
    warnings: Vec<String>,
}

impl Execution {
    /// Creates the execution of `low`, and runs it up to its first calls.
    pub(super) fn new(low: Low, options: StateRunOptions) -> Self {
        let states: Vec<Arc<State>> = low.states().cloned().map(Arc::new).collect();
        let positions = states.iter().map(|state| state.tag()).zip(0..).collect();
        let mut execution = Self {
            warnings: low.warnings.clone(),
            main: Run::new(low, options),
            main_pending: None,
            lanes: Vec::new(),
            states,
            positions,
            finished: Vec::new(),
            finished_set: BTreeSet::new(),
        };
        execution.advance_main(Duration::ZERO);
        execution
    }

    /// Returns the calls that wait for their outcomes, at most one for each state.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Arc<Pending>> {
        self.lanes.iter().map(|lane| &lane.pending).chain(&self.main_pending)
    }

    /// Returns the pending call of the state at `position`, if it has one.
    pub(super) fn pending_at(&self, position: u32) -> Option<&Pending> {
        self.pending().find(|pending| pending.position == position).map(Arc::as_ref)
    }

    /// Returns the mistakes that were tolerated when the states were rendered.
    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the states, by position.
    pub(super) fn states(&self) -> &[Arc<State>] {
        &self.states
    }

    /// Returns the position of `state`, if it has one yet.
    pub(super) fn position_of(&self, state: &State) -> Option<u32> {
        self.positions.get(&state.tag()).copied()
    }

    /// Returns the state that finished as number `index`, with its position.
    pub(super) fn finished(&self, index: usize) -> Option<(u32, &FinishedState)> {
        self.finished.get(index).copied().zip(self.main.finished().get(index))
    }

    /// Passes the outcome in `entry` to its state, and runs up to the next calls. Returns `false`,
    /// and changes nothing, if the entry is not for a pending call.
    pub(super) fn handle(&mut self, entry: &JournalEntry) -> bool {
        if self.pending_at(entry.position).is_none_or(|pending| pending.name() != entry.call) {
            return false;
        }

        let now = Duration::from_micros(entry.elapsed_micros);
        match self.lanes.iter().position(|lane| lane.pending.position == entry.position) {
            Some(index) => {
                let Lane { detached, mut run, .. } = self.lanes.remove(index);
                run.handle(entry.outcome.clone());
                self.advance_lane(detached, run, now);
            }
            None => self.main.handle(entry.outcome.clone()),
        }

        self.advance_main(now);
        true
    }

    /// Runs the main run up to its next call. Each parallel state on the way gets a lane.
    fn advance_main(&mut self, now: Duration) {
        self.main_pending = None;
        while let Some(call) = self.main.next(now) {
            let Some(state) = self.main.current().cloned() else { break };
            if !(matches!(call, Call::State(_)) && self.main.is_current_parallel()) {
                self.main_pending = Some(self.new_pending(state, call));
                break;
            }
            if self.lanes.len() >= PARALLEL_MAX {
                break;
            }

            let Some((detached, run)) = self.main.detach() else { break };
            self.advance_lane(detached, run, now);
        }

        while let Some(finished) = self.main.finished().get(self.finished.len()) {
            let state = Arc::clone(&finished.state);
            let position = self.assign_position(&state);
            self.finished.push(position);
            self.finished_set.insert(position);
        }
    }

    /// Runs a parallel state up to its next call, or gives its result to the main run.
    fn advance_lane(&mut self, detached: DetachedState, mut run: Run, now: Duration) {
        match run.next(now).zip(run.current().cloned()) {
            Some((call, state)) => {
                let pending = self.new_pending(state, call);
                self.lanes.push(Lane { detached, run, pending });
            }
            None => self.main.attach(detached, Some(&run)),
        }
    }

    fn new_pending(&mut self, state: Arc<State>, call: Call) -> Arc<Pending> {
        Arc::new(Pending { position: self.assign_position(&state), state, call })
    }

    /// Returns the position of `state`, which has not finished before. A state that the run has
    /// added gets a new position, even if it has the tag of a finished one.
    fn assign_position(&mut self, state: &Arc<State>) -> u32 {
        let known = self.position_of(state).filter(|known| !self.finished_set.contains(known));
        known.unwrap_or_else(|| {
            let position = cast::saturating::<u32>(self.states.len());
            self.states.push(Arc::clone(state));
            self.positions.insert(state.tag(), position);
            position
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two compiled states, the second of which requires the first. An orchestration continues
    /// through an upgrade of the masters, so every later version must be able to read this.
    const FROZEN_STATES: &str = r#"{
        "states": [
            {"id": "a", "name": "test.ping", "module": "salt", "function": "function", "sls": "o",
             "location": {"environment": null, "file": "o.sls", "line": 1},
             "chunk": [
                ["tgt", {"Scalar": "web-1"}],
                ["arg", {"List": [{"Bytes": [1]}]}],
                ["kwarg", {"Map": {"is_ordered": true,
                                   "entries": [[{"Scalar": "k"}, {"Scalar": 1}]]}}]],
             "name_order": 0, "is_one_of_names": false, "reacts_to_watch": false},
            {"id": "b", "name": "b", "module": "salt", "function": "state", "sls": "o",
             "location": {"environment": null, "file": "o.sls", "line": 5},
             "chunk": [], "name_order": 0, "is_one_of_names": false, "reacts_to_watch": false}],
        "steps": [
            {"state": 0, "is_dry_run": false, "dependencies": []},
            {"state": 1, "is_dry_run": false, "dependencies": [["Require", 0]]}],
        "listeners": [], "missing_listen_targets": [], "reactions": []
    }"#;

    /// The journal entry for the first of those states, which must stay readable, too.
    const FROZEN_ENTRY: &str = r#"{
        "position": 0, "call": "salt.function of a", "elapsed_micros": 5000,
        "outcome": {"State": {
            "result": true, "changes": {"omitted": ""}, "comment": "", "may_run": false,
            "refused": false, "skip_req": false, "still_reacts": false, "warnings": []}}
    }"#;

    #[test]
    fn the_states_and_the_journal_of_an_earlier_version_lead_to_the_same_call() {
        let low = serde_json::from_str(FROZEN_STATES).expect("readable states");
        let entry = serde_json::from_str(FROZEN_ENTRY).expect("a readable entry");
        let mut execution = Execution::new(low, StateRunOptions::default());

        assert!(execution.handle(&entry));
        assert!(!execution.handle(&entry), "an outcome counts only for a pending call");

        let pending: Vec<String> = execution.pending().map(|pending| pending.name()).collect();
        assert_eq!(pending, ["salt.state of b"]);
    }
}
