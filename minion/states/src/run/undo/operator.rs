//! Turns the journal of a finished run into states, one for each step of its undo.
//!
//! An operator's undo is therefore a run like any other. It can be planned, obeys freezes, has a
//! guard, and writes a journal of its own. These states exist only here, so no SLS can call them.

use super::former::{FormerRevisions, later_runs};
use super::guard::record_undo;
use crate::run::apply::Applying;
use crate::run::engine::{Engine, failed};
use crate::undo::holds::{self, RunRevisions};
use crate::undo::journal::{Journal, Record};
use crate::undo::perform::OperatorUndo;
use crate::undo::unconfirmed::UndoneRun;
use saltern_modules::undo::UndoPhase;
use saltern_modules::{FunctionError, FunctionResult};
use saltern_sls::compile::{Low, State};
use saltern_sls::data::to_json;
use saltern_sls::run::{Run, StateCall};
use saltern_wire::state_run::REFUSED_PREFIX;
use saltern_wire::undo::{NOT_UNDONE_FUNCTION, STEP_MODULE};
use saltern_wire::{JobId, LogicalTime, Map, StateResult, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The word for the newest run in the undo journal.
const LAST: &str = "last";

/// The argument that holds the index of a state's step.
const STEP_ARGUMENT: &str = "step";

/// The warning for the undo of a run whose revisions are no longer the current ones.
const NOT_HELD: &str = "The files or the pillar have changed since the run, so automatic runs are \
    not refused after this undo; make sure that the tree no longer has the change";

/// The warning for the undo of a run at the current revisions.
const HELD: &str = "An undo does not change the state tree, so automatic runs of the undone SLS \
    are refused at these revisions; correct the tree, or run `saltern files rollback`";

/// The warning for the undo of a run whose revisions are newer than the current ones.
const STAGED: &str = "The run has used a newer revision than the current one, such as a staged \
    one, and an undo does not withdraw it; correct it before you promote or publish it";

impl Engine {
    /// Implements `state.list_undoable`.
    pub(in crate::run) fn list_undoable(&self) -> FunctionResult {
        let mut runs = Vec::new();
        for (jid, journal) in Journal::load_all(&self.data_dir) {
            let states = Vec::from_iter(journal.changed_states().map(|state| &state.info.id));
            let time = LogicalTime::from_unix_micros(journal.run.started_micros).to_the_second();
            let undone = journal.undone_by.is_some();
            if !states.is_empty() {
                runs.push(json!({"jid": jid, "time": time, "states": states, "undone": undone}));
            }
        }
        Ok(json!({"runs": runs}).into())
    }

    /// Returns the states that undo the newest of `runs`, which lists jids or is `last`.
    ///
    /// Fails with a message for the user if the undo journal has none of them.
    pub(in crate::run) fn states_of_undo(&self, runs: &str) -> Result<Low, String> {
        let is_wanted =
            |jid: JobId| runs == LAST || runs.split(',').any(|run| run.trim() == jid.to_string());
        let undo = OperatorUndo::find(&self.host, &self.data_dir, is_wanted).ok_or_else(|| {
            format!(
                "{REFUSED_PREFIX}this host's undo journal has no run {runs}, which has changed \
                 nothing here or has expired; see state.list_undoable"
            )
        })?;

        let current = self.job_revisions().unwrap_or_default();
        if let Some(advice) = advice_after_undo(&undo.journal.run.revisions, &current) {
            self.run_context.notes.warn(advice.to_owned());
        }

        let mut counts = BTreeMap::new();
        let mut states = Vec::new();
        for (index, step) in undo.steps.iter().enumerate() {
            let function = match undo.journal.phase_of(step) {
                Some(UndoPhase::Stop) => "stop",
                Some(UndoPhase::Restore) => "restore",
                Some(UndoPhase::Repeat) => "repeat",
                None => {
                    self.run_context.notes.warn(undo.perform(&self.host, step, None).comment);
                    NOT_UNDONE_FUNCTION
                }
            };

            // Each result needs a tag of its own.
            let id = &undo.journal.states[step.state].info.id;
            let mut name = undo.journal.subject_of(step);
            let count = counts.entry((id, name.clone(), function)).or_insert(0);
            *count += 1;
            if *count > 1 {
                name = format!("{name} ({count})");
            }

            let arguments = Map::from_iter([
                (STEP_ARGUMENT.into(), index.into()),
                ("show_changes".into(), Value::Bool(!undo.is_hidden(step))),
            ]);
            states.push(State::new(STEP_MODULE, function, id, &name, &arguments));
        }

        self.undoing.replace(Some(Rc::new(undo)));
        Ok(Low::in_sequence(states))
    }

    /// Performs or predicts the step of `undo` that `call` stands for.
    pub(in crate::run) fn call_step(
        &self,
        undo: &OperatorUndo,
        call: &StateCall,
    ) -> Result<StateResult, FunctionError> {
        let step = step_index(&call.state)
            .and_then(|index| undo.steps.get(index))
            .ok_or_else(|| failed("this state is not a step of the undo; this is a bug"))?;
        let by = self.recording().filter(|_| !call.test).map(|recording| recording.jid);
        Ok(undo.perform(&self.host, step, by))
    }

    /// Takes the run that the job `by` has reversed with `undo` out of the last good runs. Only
    /// if the undo `is_complete` do the SLS that the run has taken back get their good runs again.
    fn withdraw_good_run(&self, undo: &OperatorUndo, by: JobId, is_complete: bool) {
        let Some(founding_cluster) = self.founding_cluster() else { return };
        let former = FormerRevisions::load(&self.data_dir, undo.jid)
            .filter(|former| former.founding_cluster == founding_cluster);
        let changed = undo.journal.changed_sls();
        let is_last_change = later_runs(&self.data_dir, undo.jid).iter().all(|(jid, _)| *jid == by);

        self.update_last_good(founding_cluster, |record| {
            let Some(former) = &former else {
                record.forget(&changed);
                return;
            };

            let earlier = if is_complete { &former.last_good_before } else { &former.last_good };
            if is_last_change {
                record.withdraw_last_change(&former.run, earlier);
            } else {
                record.withdraw(&former.run, earlier, &changed);
            }
        });
    }
}

impl Applying<'_> {
    /// Records what the real `run` has undone, if it is an operator's undo.
    pub(in crate::run) fn finish_undo(&self, run: &Run) {
        let engine = self.engine;
        let (Some(undo), Some(recording)) = (engine.undoing.take(), engine.recording()) else {
            return;
        };
        if !run.finished().iter().any(|finished| finished.report.has_changes()) {
            return;
        }

        // A step that the run has not reached stays too.
        let done = run.finished().iter().filter(|finished| {
            !finished.report.is_failure() && finished.state.function != NOT_UNDONE_FUNCTION
        });
        let done = BTreeSet::from_iter(done.filter_map(|finished| step_index(&finished.state)));
        let staying = undo.steps.iter().enumerate().filter(|(index, _)| !done.contains(index));
        let staying = BTreeSet::from_iter(staying.map(|(_, step)| step.state));

        undo.note(Record::Undone { by: recording.jid });
        let is_complete = staying.is_empty() && !recording.may_be_undone();
        engine.withdraw_good_run(&undo, recording.jid, is_complete);

        // If the host may still reverse this undo, the other records wait for the verdict.
        let undone = UndoneRun { jid: undo.jid, staying };
        if !recording.may_be_undone() || undone.store(&engine.data_dir, recording.jid).is_err() {
            let is_undone = |state| !undone.staying.contains(&state);
            record_undo(&engine.data_dir, undo.jid, &undo.journal, None, is_undone);
        }
    }
}

/// Returns what the operator must still do about the tree after the undo of a run at the `undone`
/// revisions. Returns `None` if these or the `current` revisions are unknown.
fn advice_after_undo(undone: &RunRevisions, current: &RunRevisions) -> Option<&'static str> {
    if undone.is_empty() || current.is_empty() {
        None
    } else if holds::is_ahead(undone, current) {
        Some(STAGED)
    } else if holds::is_ahead(current, undone) {
        Some(NOT_HELD)
    } else {
        Some(HELD)
    }
}

/// Returns the index of the step that `state` stands for.
fn step_index(state: &State) -> Option<usize> {
    let index = to_json(state.chunk.get(STEP_ARGUMENT)?).as_u64()?;
    usize::try_from(index).ok()
}
