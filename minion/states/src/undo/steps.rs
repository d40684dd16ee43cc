//! Decides which steps undo a run, and in which order. Nothing here looks at the host.
//!
//! An undo stops what the run has started, restores files and values backwards, and then repeats
//! the run's reloads. A path that the run has changed several times is restored once.

use super::journal::{ChangedPath, Journal, RecordedCall};
use super::log::Backup;
use super::snapshot::Kind;
use saltern_modules::undo::UndoPhase;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// One step of an undo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// The index in [`Journal::states`] of the state whose change this concerns.
    pub state: usize,
    pub action: Action,
}

/// The work of a [`Step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// Restores this path.
    Restore(PathBuf),
    /// Makes the call that is recorded at this position.
    Call(usize),
    /// Only names a change that stays: that of a path, or else that of the whole state.
    Skip { path: Option<PathBuf>, reason: String },
}

impl Journal {
    /// Returns the steps that undo this run. Those that only name a change come last.
    pub(crate) fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::from_iter(self.calls_in(UndoPhase::Stop).into_values().rev());
        let mut restores = self.calls_in(UndoPhase::Restore);
        let mut skips = self.skipped_states();

        let unsaved: Vec<&ChangedPath> =
            self.paths.values().filter(|known| known.reason_to_stay().is_some()).collect();
        for (path, known) in &self.paths {
            // A file that the run has moved or copied may be all that is left of unsaved content.
            let new_content = known.after.as_ref().and_then(|after| after.content());
            let original = new_content.and_then(|new_content| {
                unsaved.iter().find(|other| other.before.content() == Some(new_content))
            });

            // `undo: false` on a directory says nothing about the files of other states in it.
            let parents = path
                .ancestors()
                .filter(|parent| *parent == path.as_path() || !self.private.contains(*parent))
                .filter_map(|parent| self.paths.get(parent));
            let reason = parents.chain(original.copied()).find_map(ChangedPath::reason_to_stay);

            let state = known.state;
            if known.after.as_ref() == Some(&known.before) {
                continue;
            } else if let Some(reason) = reason {
                let action = Action::Skip { path: Some(path.clone()), reason: reason.into() };
                skips.push(Step { state, action });
            } else {
                let action = Action::Restore(path.clone());
                restores.insert(known.position, Step { state, action });
            }
        }

        while let Some((_, step)) = restores.pop_last() {
            if let Action::Restore(path) = &step.action {
                let parents = self.former_directories_of(path).into_iter();
                steps.extend(parents.filter_map(|position| restores.remove(&position)));
            }
            steps.push(step);
        }

        steps.extend(self.calls_in(UndoPhase::Repeat).into_values());
        steps.extend(skips);
        steps
    }

    /// Returns the phase of `step`, or `None` if it does nothing.
    pub(crate) fn phase_of(&self, step: &Step) -> Option<UndoPhase> {
        match &step.action {
            Action::Restore(_) => Some(UndoPhase::Restore),
            Action::Call(position) => Some(self.calls[position].reversal.phase),
            Action::Skip { .. } => None,
        }
    }

    /// Returns the path, the thing or else the state that `step` concerns.
    pub(crate) fn subject_of(&self, step: &Step) -> String {
        match &step.action {
            Action::Restore(path) | Action::Skip { path: Some(path), .. } => {
                path.display().to_string()
            }
            Action::Call(position) if !self.calls[position].reversal.subject.is_empty() => {
                self.calls[position].reversal.subject.clone()
            }
            Action::Call(_) | Action::Skip { path: None, .. } => {
                self.states[step.state].info.to_string()
            }
        }
    }

    /// Returns the steps for the calls of `phase`, by the position of their records.
    fn calls_in(&self, phase: UndoPhase) -> BTreeMap<usize, Step> {
        // The first call tells whether a service was running before the run.
        let first_phase = |subject: &str| {
            let calls = self.calls.values().map(|call| &call.reversal);
            let mut phases = calls.filter(|call| call.subject == subject).map(|call| call.phase);
            phases.find(|phase| *phase != UndoPhase::Restore)
        };

        let mut seen = BTreeSet::new();
        let mut steps = BTreeMap::new();
        for (position, RecordedCall { state, reversal, .. }) in self.calls.iter().rev() {
            let is_needed = reversal.phase == phase
                && (phase == UndoPhase::Restore
                    || reversal.subject.is_empty()
                    || (first_phase(&reversal.subject) == Some(phase)
                        && seen.insert((&reversal.subject, &reversal.summary))));
            if is_needed && !self.states[*state].is_unchanged {
                steps.insert(*position, Step { state: *state, action: Action::Call(*position) });
            }
        }
        steps
    }

    /// Returns a step for each state that has changed more than the journal can undo.
    fn skipped_states(&self) -> Vec<Step> {
        let changed = self.states.iter().enumerate().filter(|(_, known)| !known.is_unchanged);
        let steps = changed.filter_map(|(state, known)| {
            let interrupted = "it was interrupted, and some of its files may not be recorded";
            let reason = known.irreversible.as_deref().or(known.is_unsynced.then_some(interrupted));
            Some(Step { state, action: Action::Skip { path: None, reason: reason?.into() } })
        });
        steps.collect()
    }

    /// Returns the positions of the directories above `path` that may have to be created again,
    /// outermost first.
    fn former_directories_of(&self, path: &Path) -> Vec<usize> {
        let parents = path.ancestors().skip(1).filter_map(|parent| self.paths.get(parent));
        let removed = parents.filter(|known| {
            known.before.kind == Kind::Directory
                && known.after.as_ref().is_none_or(|after| after.kind != Kind::Directory)
        });

        let mut positions = Vec::from_iter(removed.map(|known| known.position));
        positions.reverse();
        positions
    }
}

impl ChangedPath {
    /// Returns the reason why the journal cannot restore this path, if there is one.
    fn reason_to_stay(&self) -> Option<&str> {
        if let Backup::Missing(reason) = &self.backup { Some(reason) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::undo::log::{Record, StateInfo};
    use crate::undo::snapshot::Snapshot;
    use UndoPhase::{Repeat, Restore, Stop};
    use saltern_modules::undo::Reversal;

    fn call(phase: UndoPhase, subject: &str) -> Record {
        let reversal = Reversal::state(phase, subject, "", "test.nop", &serde_json::json!({}));
        Record::Call { state: 0, reversal }
    }

    fn path(path: &str, kind: Kind) -> Record {
        let snapshot = Snapshot { kind, ..Snapshot::default() };
        Record::Before { state: 0, path: path.into(), snapshot, backup: Backup::Needless }
    }

    fn check(records: &[Record], expected: &str) {
        let state = Record::State(StateInfo::default());
        let journal = Journal::new(Path::new(""), [&[state], records].concat());
        let describe = |step: &Step| {
            format!("{:?} {}", journal.phase_of(step).unwrap(), journal.subject_of(step))
        };
        assert_eq!(Vec::from_iter(journal.steps().iter().map(describe)).join(", "), expected);
    }

    #[test]
    fn services_stop_first_and_reload_last() {
        check(
            &[
                path("/a", Kind::Absent),
                call(Repeat, "x"),
                call(Restore, "v"),
                call(Stop, "z"),
                path("/b", Kind::Absent),
                call(Repeat, "y"),
            ],
            "Stop z, Restore /b, Restore v, Restore /a, Repeat x, Repeat y",
        );
    }

    #[test]
    fn a_service_ends_as_it_was_before_its_first_change() {
        check(&[call(Stop, "x"), call(Repeat, "x")], "Stop x");
        check(&[call(Repeat, "x"), call(Stop, "x"), call(Repeat, "x")], "Repeat x");
    }

    #[test]
    fn a_directory_returns_before_its_files_and_goes_after_them() {
        let file = || path("/d/f", Kind::Link("x".into()));
        check(&[path("/d", Kind::Directory), file()], "Restore /d, Restore /d/f");
        check(&[path("/d", Kind::Absent), path("/d/f", Kind::Absent)], "Restore /d/f, Restore /d");
    }
}
