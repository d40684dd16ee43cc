//! What the records of one run add up to.

pub(crate) use super::log::{Record, RunInfo, StateInfo};

use super::log::{self, Backup, CONTENT_FILE, LOG_FILE};
use super::snapshot::{Content, Snapshot};
use super::{DIR, run_dir};
use saltern_modules::undo::Reversal;
use saltern_wire::undo::STEP_MODULE;
use saltern_wire::{JobId, cast};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The reason why a path stays that [`Record::Private`] names.
pub(super) const IS_PRIVATE: &str = "a state with `undo: false` has changed it";

/// The state functions that move no file. Their content comes from their source or their arguments.
const WRITING_FUNCTIONS: [&str; 3] = ["file.managed", "file.recurse", "file.serialize"];

/// The recorded changes of one run.
#[derive(Debug, Clone, Default)]
pub(crate) struct Journal {
    pub(super) dir: PathBuf,
    pub run: RunInfo,
    pub states: Vec<ChangedState>,
    pub(super) paths: BTreeMap<PathBuf, ChangedPath>,
    /// The paths that states with `undo: false` have changed.
    pub(super) private: BTreeSet<PathBuf>,
    /// The calls, by the position of their records.
    pub(super) calls: BTreeMap<usize, RecordedCall>,
    pub(super) is_closed: bool,
    /// The last undo of this run, if there was one.
    pub undone_by: Option<JobId>,
    record_count: usize,
}

/// A state that has begun to change the host.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChangedState {
    pub info: StateInfo,
    /// The reason why some of its changes cannot be undone.
    pub irreversible: Option<String>,
    /// The number of its paths and calls.
    pub step_count: usize,
    /// Whether some of its records may be missing.
    pub(super) is_unsynced: bool,
    pub(super) is_unchanged: bool,
}

/// A path that the run has changed once or more.
#[derive(Debug, Clone)]
pub(super) struct ChangedPath {
    /// The position of its first record.
    pub position: usize,
    pub state: usize,
    pub before: Snapshot,
    pub backup: Backup,
    /// What the run has left there, or `None` if it was killed before it could record that.
    pub after: Option<Snapshot>,
    /// Whether a state may have copied another file of the host to it.
    pub is_copy: bool,
    /// Whether a state may have moved another file of the host to it.
    pub may_be_moved: bool,
    /// Whether a program or a person has written to it during the run, after one of its states.
    pub has_foreign_content: bool,
    /// The content that its state has left there, if that state's result has a diff.
    pub shown_content: Option<Content>,
}

/// A call that reverses a change.
#[derive(Debug, Clone)]
pub(super) struct RecordedCall {
    pub state: usize,
    pub reversal: Reversal,
    /// The undo that has made the call, if any.
    pub made_by: Option<JobId>,
}

impl Journal {
    /// Returns the journal in `dir` that has these `records`.
    pub(super) fn new(dir: &Path, records: impl IntoIterator<Item = Record>) -> Self {
        let mut journal = Self { dir: dir.into(), ..Self::default() };
        for record in records {
            journal.add(record);
        }
        journal
    }

    /// Reads the journal in `dir`. Fails if there is none, or if it cannot be read.
    pub(crate) fn load(dir: &Path) -> io::Result<Self> {
        let (records, _) = log::decode(&std::fs::read(dir.join(LOG_FILE))?)?;
        Ok(Self::new(dir, records))
    }

    /// Reads the journals of all runs, newest first. One that cannot be read is empty.
    ///
    /// An undo that has itself been undone counts as never made.
    pub(crate) fn load_all(data_dir: &Path) -> Vec<(JobId, Self)> {
        let entries = std::fs::read_dir(data_dir.join(DIR)).into_iter().flatten().flatten();
        let jids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut runs = Vec::from_iter(jids.map(|jid| {
            let dir = run_dir(data_dir, jid);
            (jid, Self::load(&dir).unwrap_or_else(|_| Self::new(&dir, [])))
        }));
        runs.sort_by_key(|(jid, journal)| {
            std::cmp::Reverse((journal.run.sequence, journal.run.started_micros, *jid))
        });

        let mut undone = BTreeSet::new();
        for (jid, journal) in &mut runs {
            let marks = journal.calls.values_mut().map(|call| &mut call.made_by);
            for mark in marks.chain([&mut journal.undone_by]) {
                mark.take_if(|by| undone.contains(&*by));
            }
            undone.extend(journal.undone_by.map(|_| *jid));
        }
        runs
    }

    /// Returns the [sequence](RunInfo::sequence) that puts a new journal after all others.
    pub(crate) fn next_sequence(data_dir: &Path) -> u64 {
        let runs = Self::load_all(data_dir);
        runs.first().map_or(0, |(_, newest)| newest.run.sequence).saturating_add(1)
    }

    /// Iterates over the states that have changed something, or may have.
    pub(crate) fn changed_states(&self) -> impl Iterator<Item = &ChangedState> {
        let changed = self.paths.values().filter(|path| path.after.as_ref() != Some(&path.before));
        let with_paths = BTreeSet::from_iter(changed.map(|path| path.state));
        let states = self.states.iter().enumerate();
        states.filter_map(move |(index, state)| {
            (!state.is_unchanged || with_paths.contains(&index)).then_some(state)
        })
    }

    /// Returns the environment and the name of each SLS that has changed something.
    pub(crate) fn changed_sls(&self) -> BTreeSet<(String, String)> {
        let states = self.changed_states().filter(|state| !state.info.sls.is_empty());
        states.map(|state| (state.info.environment.clone(), state.info.sls.clone())).collect()
    }

    /// Returns the copy of `content` at `offset`. Fails if it cannot be read or is damaged.
    pub(super) fn read_backup(&self, offset: u64, content: Content) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; cast::saturating(content.bytes)];
        File::open(self.dir.join(CONTENT_FILE))?.read_exact_at(&mut bytes, offset)?;
        if Content::copy(&bytes[..], io::sink())? != content {
            return Err(io::Error::other("its copy in the undo journal is damaged"));
        }
        Ok(bytes)
    }

    /// Takes in the next record of the log.
    pub(super) fn add(&mut self, record: Record) {
        let position = self.record_count;
        self.record_count += 1;

        match record {
            Record::Run(run) => self.run = run,
            Record::State(info) => self.states.push(ChangedState { info, ..Default::default() }),
            Record::Before { state, path, snapshot, backup } => {
                self.edit_state(state, |state| state.step_count += 1);
                let is_copy = self.copies_host_files(state);
                let may_be_moved = self.may_move_files(state);
                let new = ChangedPath {
                    position,
                    state,
                    before: snapshot,
                    backup,
                    after: None,
                    is_copy,
                    may_be_moved,
                    has_foreign_content: false,
                    shown_content: None,
                };
                let known = self.paths.entry(path).or_insert_with(|| new.clone());

                // The first record counts, but it may have needed only the attributes.
                if !known.before.is_complete() && known.backup == Backup::Needless {
                    known.state = state;
                    known.before.kind = new.before.kind;
                    known.backup = new.backup;
                }
                known.is_copy |= is_copy;
                known.may_be_moved |= may_be_moved;
                known.after = None;
            }
            Record::Again { state, path } => {
                self.edit_state(state, |state| state.step_count += 1);
                let is_copy = self.copies_host_files(state);
                let may_be_moved = self.may_move_files(state);
                let Some(known) = self.paths.get_mut(&path) else { return };
                known.is_copy |= is_copy;
                known.may_be_moved |= may_be_moved;
                known.after = None;

                // The reverse diff would show what this state has hidden.
                if self.states.get(state).is_some_and(|state| state.info.is_hidden) {
                    known.state = state;
                }
            }
            Record::Final { path, reason } => {
                let Some(known) = self.paths.get_mut(&path) else { return };
                known.backup = Backup::Missing(reason);
                known.after = None;
            }
            Record::After { path, snapshot } => {
                let Some(known) = self.paths.get_mut(&path) else { return };

                // A state announces its change, which clears the earlier snapshot.
                known.has_foreign_content |= snapshot.content().is_some()
                    && known.after.as_ref().is_some_and(|earlier| earlier.kind != snapshot.kind);
                known.after = Some(snapshot);
            }
            Record::Call { state, reversal } => {
                self.edit_state(state, |state| state.step_count += 1);
                self.calls.insert(position, RecordedCall { state, reversal, made_by: None });
            }
            Record::Irreversible { state, reason } => {
                self.edit_state(state, |state| state.irreversible = Some(reason));
            }
            Record::Unsynced { state } => self.edit_state(state, |state| state.is_unsynced = true),
            Record::Finished { state, is_unchanged, has_shown_diff } => {
                self.edit_state(state, |state| {
                    state.is_unsynced = false;
                    state.is_unchanged = is_unchanged;
                });
                if has_shown_diff {
                    for known in self.paths.values_mut().filter(|known| known.state == state) {
                        known.shown_content = known.after.as_ref().and_then(Snapshot::content);
                    }
                }
            }
            Record::Closed => self.is_closed = true,
            Record::Called { position, by } => {
                self.calls.entry(position).and_modify(|call| call.made_by = Some(by));
            }
            Record::Undone { by } => self.undone_by = Some(by),
            Record::Private { path } => {
                if let Some(known) = self.paths.get_mut(&path) {
                    known.backup = Backup::Missing(IS_PRIVATE.into());
                    known.after = None;
                }
                self.private.insert(path);
            }
        }
    }

    fn copies_host_files(&self, state: usize) -> bool {
        self.states.get(state).is_some_and(|state| state.info.copies_host_files)
    }

    fn may_move_files(&self, state: usize) -> bool {
        let state = self.states.get(state);
        state.is_none_or(|state| !WRITING_FUNCTIONS.contains(&state.info.function.as_str()))
    }

    fn edit_state(&mut self, state: usize, edit: impl FnOnce(&mut ChangedState)) {
        if let Some(state) = self.states.get_mut(state) {
            edit(state);
        }
    }
}

impl std::fmt::Display for StateInfo {
    /// Formats the state as `cmd.run "notify the team"`, and a step of an operator's undo as
    /// `the undo of "notify the team"`.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let is_step = self.function.split('.').next() == Some(STEP_MODULE);
        let function = if is_step { "the undo of" } else { self.function.as_str() };
        write!(out, "{function} {:?}", self.id)
    }
}
