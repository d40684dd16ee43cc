//! The record of the reactions that this host owes (ADR 68).
//!
//! A change makes the `watch`, `listen` and `onchanges` reactions to it due. Salt knows this only
//! until the run ends, so a restart that fails or never starts is forgotten. Here, it stays in a
//! file until a run has performed it or an operator has dismissed it.
//!
//! ```text
//!   check ── record ── change ── … ── reaction ── clear
//!              └── withdrawn again if the state reports no change
//! ```
//!
//! **Invariants.** A reaction is synced to disk before its source changes the host, and is cleared
//! only after it has succeeded. A crash can therefore repeat a reaction, but cannot lose one. A
//! built-in state that needs no change writes nothing. The file has no arguments of states, and its
//! IDs and names are masked.
//!
//! Concurrent runs share the record. Each occurrence of a change has a random stamp, and stays owed
//! until that stamp is cleared. A run clears only its own stamps, and those of the changes that
//! were over when it started. A [`ChangeLock`] tells which changes are still being made.

use super::engine::{Engine, failed};
use super::lock::RunLock;
use super::plan::Digest;
use saltern_modules::{Args, FunctionError, FunctionResult, find_state};
use saltern_sls::compile::{ReactionKind, State};
use saltern_sls::data::{fnmatch, python_str};
use saltern_sls::run::{FinishedState, OwedReaction, Run};
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wire::io::{Disk, draw};
use saltern_wire::{Decoder, StateResult, Value, fault_point};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the record's file in the data directory.
const FILE: &str = "states.owed";

/// The directory, in the data directory, of the files of [`ChangeLock`].
const CHANGING_DIR: &str = "states.changing";

/// The option that turns the record off if it is `false`.
const OPTION: &str = "state_remember_owed";

/// The maximum number of states that owe a reaction. Without a limit, states that leave the tree
/// would accumulate forever. The oldest entry is dropped first.
const REACTORS_MAX: usize = 1000;

/// The maximum number of changes that are recorded for one reaction. Any further change adds
/// its stamp to one of those.
const CHANGES_MAX: usize = 100;

/// The number of interrupted attempts after which an owed reaction is not started again. A reaction
/// such as `reboot -f` ends its own run, and would otherwise do so after every boot.
const INTERRUPTIONS_MAX: u32 = 3;

/// The maximum number of characters that are stored of an ID or a name.
const LABEL_CHARS_MAX: usize = 200;

/// A state that owes a reaction, with the changes that it has not reacted to.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    reactor: StateLabel,
    /// The time of the first change, in RFC 3339 format.
    since: String,
    /// The number of consecutive attempts of later runs that began and never ended.
    interruptions: u32,
    changes: Vec<Change>,
}

/// A change that awaits a reaction.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Change {
    kind: ReactionKind,
    /// The [`StateLabel::key`] of the state that made the change.
    source: Digest,
    source_id: String,
    /// The stamps of the occurrences of this change that no reaction has followed yet.
    stamps: BTreeSet<u64>,
}

/// The stamps of the changes that a run knows of, and so may clear. Its parallel states share them.
#[derive(Clone, Default)]
pub(super) struct KnownStamps(Arc<Mutex<BTreeSet<u64>>>);

/// A locked file that exists while a change is being made, and is named by the change's stamp. The
/// kernel releases the lock if the run is killed.
struct ChangeLock {
    path: PathBuf,
    _file: File,
}

/// The description by which later runs and operators recognise a state.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct StateLabel {
    /// The digest of the state's module, ID and name.
    key: Digest,
    /// The digest of the state's module and name.
    resource: Digest,
    module: String,
    function: String,
    id: String,
    /// The state's name, or `None` if it is a command line or the state sets `no_log`.
    name: Option<String>,
    sls: String,
    /// Whether the state is an entry of a `names` list, so that its ID does not identify it.
    is_one_of_names: bool,
}

/// The reactions that one call of a state function may make due. Its change counts as in progress
/// until it is dropped.
pub(super) struct Promise {
    /// One entry for each reaction, with one change.
    entries: Vec<Entry>,
    /// Whether the source reports its output as changes, even if it fails.
    is_command: bool,
    /// The stamp of the change, or `None` if no state reacts to it.
    pub stamp: Option<u64>,
    known_stamps: KnownStamps,
    /// The outcome of recording the entries, once that has been tried.
    outcome: OnceCell<Result<(), String>>,
    lock: RefCell<Option<ChangeLock>>,
}

impl Engine {
    /// Passes the reactions that earlier runs owe to `run`, unless the option turns this off.
    /// `test` is whether the run must write nothing. A mock run must not call this.
    pub(super) fn load_owed_reactions(&self, run: &mut Run, test: bool) {
        if !self.remembers_reactions() {
            return;
        }

        let entries = load(&self.data_dir).unwrap_or_else(|error| {
            tracing::warn!("{}", record_error(&self.data_dir, &error));
            Vec::new()
        });
        if entries.is_empty() {
            run.remember_reactions(Vec::new());
            return;
        }

        let labels: Vec<StateLabel> = run.states().iter().map(|state| self.label(state)).collect();
        let mut owed = Vec::new();
        let mut edited = Vec::new();
        for entry in entries {
            let Some(reactor) = entry.find_reactor(run, &labels) else { continue };
            let current = entry.adapted(&labels[reactor], &run.sources_of(reactor));

            // This run's reaction may come too early for a change that is still being made.
            for change in &entry.changes {
                self.known_stamps.lock().extend(change.finished_stamps(&self.data_dir));
            }
            owed.extend(current.changes.iter().map(|change| OwedReaction {
                reactor,
                kind: change.kind,
                source: change.find_source(&labels),
                source_id: change.source_id.clone(),
            }));
            if current != entry {
                edited.push((entry.reactor.key, reactor));
            }
        }
        run.remember_reactions(owed);

        // File each entry under its state as the tree now declares it, so that it can be cleared.
        if !test && !edited.is_empty() {
            self.update_or_warn(|entries| {
                for (old_key, reactor) in edited {
                    // A concurrent run may have added to the entry since it was read.
                    let old = entries.extract_if(.., |entry| entry.reactor.key == old_key).next();
                    if let Some(old) = old {
                        add(entries, &old.adapted(&labels[reactor], &run.sources_of(reactor)));
                    }
                }
            });
        }
    }

    /// Returns the reactions that a change of `source` makes due, without recording them yet.
    pub(super) fn promise(
        &self,
        source: &State,
        reactors: &[(Arc<State>, ReactionKind)],
    ) -> Rc<Promise> {
        let stamp = (!reactors.is_empty()).then(|| self.known_stamps.create());
        let mut entries = Vec::new();
        for (reactor, kind) in reactors {
            // A state without a `mod_watch` could never pay such a debt.
            let can_react = *kind == ReactionKind::Onchanges
                || self.is_bridged(reactor)
                || find_state(&reactor.full_function()).is_some_and(|own| own.watch.is_some());
            if can_react {
                let source = self.label(source);
                entries.push(Entry {
                    reactor: self.label(reactor),
                    since: self.wall_time(),
                    interruptions: 0,
                    changes: vec![Change {
                        kind: *kind,
                        source: source.key,
                        source_id: source.id,
                        stamps: stamp.into_iter().collect(),
                    }],
                });
            }
        }

        // `check_cmd` can still turn the failure of a command into a success.
        let is_command = matches!(source.module.as_str(), "cmd" | "module")
            && source.list("check_cmd").is_empty();
        Rc::new(Promise {
            entries,
            is_command,
            stamp,
            known_stamps: self.known_stamps.clone(),
            outcome: OnceCell::new(),
            lock: RefCell::default(),
        })
    }

    /// Runs `work`, and records `promises` before it first changes the host. If they cannot be
    /// recorded, each of its changes fails.
    pub(super) fn with_promises<T>(&self, promises: &[Rc<Promise>], work: impl FnOnce() -> T) -> T {
        if promises.iter().all(|promise| promise.entries.is_empty()) {
            return work();
        }

        let hooked = promises.to_vec();
        let data_dir = self.data_dir.clone();
        let result = self.host.with_before_change(
            Rc::new(move || hooked.iter().try_for_each(|promise| promise.record(&data_dir))),
            work,
        );
        fault_point!("state.change.after");
        result
    }

    /// Withdraws the reactions of `promise` that the source's `report` does not call for. A state
    /// that was stopped may have changed more than it reports, so its reactions stay.
    pub(super) fn review_promise(&self, promise: &Promise, report: &StateResult) {
        if !promise.outcome.get().is_some_and(Result::is_ok) {
            return;
        }
        let was_stopped = self.host.is_stopped() && report.is_failure();

        // As in Salt, only `listen` reacts to a failed command or to a change with `skip_req`.
        let is_hidden = report.skip_req || (promise.is_command && report.is_failure());
        let is_needless = |change: &Change| {
            !was_stopped
                && (!report.has_changes() || (is_hidden && change.kind != ReactionKind::Listen))
        };
        let mut needless = promise.entries.clone();
        needless.retain(|entry| entry.changes.iter().all(is_needless));
        if needless.is_empty() {
            return;
        }

        self.update_or_warn(|entries| {
            for withdrawn in &needless {
                remove(entries, withdrawn.reactor.key, |kind, stamp| {
                    Some(stamp) == promise.stamp
                        && withdrawn.changes.iter().any(|change| change.kind == kind)
                });
            }
        });
    }

    /// Counts an attempt at the owed reaction of `state` as interrupted, until
    /// [`Engine::end_owed_attempt`] says otherwise.
    ///
    /// Fails if too many attempts were interrupted.
    pub(super) fn begin_owed_attempt(&self, state: &State) -> Result<(), FunctionError> {
        let key = self.label(state).key;
        let mut is_exhausted = false;
        self.update_or_warn(|entries| {
            for entry in entries.iter_mut().filter(|entry| entry.reactor.key == key) {
                is_exhausted = entry.interruptions >= INTERRUPTIONS_MAX;
                entry.interruptions += u32::from(!is_exhausted);
            }
        });

        if is_exhausted {
            return Err(failed(format!(
                "the last {INTERRUPTIONS_MAX} runs were interrupted during this owed state, so \
                 it was not started again; perform it by hand if necessary"
            )));
        }
        Ok(())
    }

    /// Records that the attempt at the owed reaction of `state` has ended, unless it was stopped.
    pub(super) fn end_owed_attempt(&self, state: &State) {
        if self.host.is_stopped() {
            return;
        }

        let key = self.label(state).key;
        self.update_or_warn(|entries| {
            for entry in entries.iter_mut().filter(|entry| entry.reactor.key == key) {
                entry.interruptions = 0;
            }
        });
    }

    /// Clears the reactions that the `finished` states of a real run have performed.
    pub(super) fn clear_owed_reactions(&self, finished: &[FinishedState]) {
        for finished in finished.iter().filter(|finished| !finished.settled.is_empty()) {
            // Stopping a run kills the command of a condition, which then seems to skip its state.
            if self.host.is_stopped() && !finished.report.has_changes() {
                continue;
            }

            fault_point!("state.clear.before");
            let key = self.label(&finished.state).key;
            self.update_or_warn(|entries| {
                remove(entries, key, |kind, stamp| {
                    finished.settled.contains(&kind) && self.known_stamps.lock().contains(&stamp)
                });
            });
            fault_point!("state.clear.after");
        }
    }

    /// Clears all reactions that `state` owes, whatever its result will be.
    pub(super) fn forget_owed_reactions(&self, state: &State) {
        if self.remembers_reactions() {
            let key = self.label(state).key;
            self.update_or_warn(|entries| remove(entries, key, |_, _| true));
        }
    }

    /// Implements `state.list_owed`. Fails if the record cannot be read.
    pub(super) fn list_owed(&self) -> FunctionResult {
        let entries =
            load(&self.data_dir).map_err(|error| failed(record_error(&self.data_dir, &error)))?;
        Ok(json!({"owed": entries.iter().map(Entry::describe).collect::<Value>()}).into())
    }

    /// Implements `state.dismiss_owed`: forgets the reactions of the states whose ID or name
    /// matches one of the globs in the argument `states`.
    ///
    /// Fails if a state run is in progress, or if the record cannot be changed.
    pub(super) fn dismiss_owed(&self, args: &Args) -> FunctionResult {
        let globs = args.texts("states")?;
        let is_dismissed = |entry: &mut Entry| {
            let StateLabel { resource, module, id, name, .. } = &entry.reactor;
            globs.iter().any(|glob| {
                // A plan shows a command line, of which the record has only the digest.
                self.resource_digest(module, glob) == *resource
                    || name.iter().chain([id]).any(|text| glob == text || fnmatch(glob, text))
            })
        };

        // A run in progress has already read the record, and would perform the reaction anyway.
        let queue = false;
        let _lock = RunLock::acquire(&self.data_dir, &self.host, "dismiss_owed", queue)?;
        let mut dismissed = Vec::new();
        update(&self.data_dir, |entries| dismissed.extend(entries.extract_if(.., is_dismissed)))
            .map_err(|error| failed(record_error(&self.data_dir, &error)))?;

        Ok(json!({"dismissed": dismissed.iter().map(Entry::describe).collect::<Value>()}).into())
    }

    /// Returns whether this minion uses the record.
    fn remembers_reactions(&self) -> bool {
        self.run_context.option(OPTION) != false
    }

    /// Describes `state` without its secrets. A reaction to `listen` gets the label of the
    /// listening state.
    fn label(&self, state: &State) -> StateLabel {
        let declared = |key: &str| state.chunk.get(key).map(python_str).unwrap_or_default();
        let masked = |text: &str| -> String {
            self.run_context.secrets.mask(text).chars().take(LABEL_CHARS_MAX).collect()
        };
        let id = declared("__id__");
        let hides_name = state.module == "cmd" || state.flag("no_log") == Some(true);

        StateLabel {
            key: self.digest_key().digest_value(&json!([state.module, id, state.name])),
            resource: self.resource_digest(&state.module, &state.name),
            module: state.module.clone(),
            function: declared("fun"),
            id: masked(&id),
            name: (!hides_name).then(|| masked(&state.name)),
            sls: state.sls.clone(),
            is_one_of_names: state.is_one_of_names,
        }
    }

    /// Returns the [`StateLabel::resource`] of the states with this `module` and `name`.
    fn resource_digest(&self, module: &str, name: &str) -> Digest {
        self.digest_key().digest_value(&json!([module, name]))
    }

    /// Returns the current time in RFC 3339 format, in whole seconds.
    fn wall_time(&self) -> String {
        let seconds = self.host.context.clock.wall_unix_micros() / 1_000_000;
        let seconds = i64::try_from(seconds).unwrap_or_default();
        jiff::Timestamp::from_second(seconds).unwrap_or_default().to_string()
    }

    /// Applies `edit` to the record. An error is only logged, because the reactions to a
    /// change were already recorded before it was made.
    fn update_or_warn(&self, edit: impl FnOnce(&mut Vec<Entry>)) {
        if let Err(error) = update(&self.data_dir, edit) {
            tracing::warn!("{}", record_error(&self.data_dir, &error));
        }
    }
}

impl KnownStamps {
    /// Returns a new stamp, which the run knows from now on.
    fn create(&self) -> u64 {
        let stamp = u64::from_be_bytes(draw(&SystemEntropy));
        self.lock().insert(stamp);
        stamp
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Promise {
    /// Adds the reactions to the record in `data_dir`, and syncs it. Later calls only repeat the
    /// outcome of the first.
    fn record(&self, data_dir: &Path) -> Result<(), FunctionError> {
        let outcome = self.outcome.get_or_init(|| {
            fault_point!("state.record.before", cause => {
                return Err(record_error(data_dir, &io::Error::other(cause)));
            });
            self.write(data_dir).map_err(|error| record_error(data_dir, &error))?;
            fault_point!("state.record.after");
            Ok(())
        });
        outcome.clone().map_err(FunctionError::Failed)
    }

    /// Marks the change as in progress, and then writes its reactions to the record in `data_dir`.
    fn write(&self, data_dir: &Path) -> io::Result<()> {
        let Some(stamp) = self.stamp else { return Ok(()) };
        self.lock.replace(Some(ChangeLock::acquire(data_dir, stamp)?));

        update(data_dir, |entries| {
            for entry in &self.entries {
                add(entries, entry);
            }

            // Stamps must not accumulate while a reaction keeps failing. One new stamp can stand
            // for all occurrences that are over, because this run has yet to react.
            let changes = entries.iter_mut().flat_map(|entry| &mut entry.changes);
            for change in changes.filter(|change| change.stamps.contains(&stamp)) {
                let finished = change.finished_stamps(data_dir);
                if finished.len() > 1 {
                    change.stamps.retain(|other| !finished.contains(other));
                    change.stamps.insert(self.known_stamps.create());
                }
            }
        })
    }
}

impl ChangeLock {
    /// Marks the change with `stamp` as in progress, and removes the files of killed runs.
    fn acquire(data_dir: &Path, stamp: u64) -> io::Result<Self> {
        // Another run must not remove the new file before it is locked.
        let _record = lock_record(data_dir)?;

        let dir = data_dir.join(CHANGING_DIR);
        std::fs::create_dir_all(&dir)?;
        for other in std::fs::read_dir(&dir)?.flatten() {
            if !Self::is_held(&other.path()) {
                let _ = std::fs::remove_file(other.path());
            }
        }

        let path = Self::path_of(data_dir, stamp);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        file.lock()?;
        Ok(Self { path, _file: file })
    }

    /// Returns the path of the file for the change with `stamp`.
    fn path_of(data_dir: &Path, stamp: u64) -> PathBuf {
        data_dir.join(CHANGING_DIR).join(stamp.to_string())
    }

    /// Returns whether a run holds the lock at `path`. If that cannot be told, it counts as held.
    fn is_held(path: &Path) -> bool {
        match File::open(path) {
            Ok(file) => file.try_lock_shared().is_err(),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }
}

impl Drop for ChangeLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Change {
    /// Returns the stamps of the occurrences that are over, because their state has ended or their
    /// run was killed.
    fn finished_stamps(&self, data_dir: &Path) -> Vec<u64> {
        let is_over = |stamp: &u64| !ChangeLock::is_held(&ChangeLock::path_of(data_dir, *stamp));
        self.stamps.iter().copied().filter(is_over).collect()
    }

    /// Returns the position of the state that made the change among `labels`. Its name may have
    /// been edited since.
    fn find_source(&self, labels: &[StateLabel]) -> Option<usize> {
        let exact = labels.iter().position(|label| label.key == self.source);
        exact.or_else(|| labels.iter().position(|label| label.id == self.source_id))
    }
}

impl Entry {
    /// Returns the position of the reacting state among the states of `run`, which have these
    /// `labels`.
    ///
    /// A failed reaction is often fixed by editing its state. The state is therefore also
    /// recognised if only its ID or only its name has changed, provided that it still reacts to one
    /// of the changes.
    fn find_reactor(&self, run: &Run, labels: &[StateLabel]) -> Option<usize> {
        if let Some(exact) = labels.iter().position(|label| label.key == self.reactor.key) {
            // A call of `state.single` has other arguments, and must not pass for the restart.
            let StateLabel { function, sls, .. } = &labels[exact];
            let is_same = *function == self.reactor.function && *sls == self.reactor.sls;
            return (is_same || !run.sources_of(exact).is_empty()).then_some(exact);
        }

        let StateLabel { resource, module, id, is_one_of_names, .. } = &self.reactor;
        let has_same_id = |label: &StateLabel| label.module == *module && label.id == *id;

        // The states of a `names` list share their ID, so it does not identify one of them.
        let is_id_unique =
            !is_one_of_names && labels.iter().filter(|label| has_same_id(label)).count() == 1;
        let is_recorded = |source: &StateLabel| {
            let mut changes = self.changes.iter();
            changes.any(|change| change.source == source.key || change.source_id == source.id)
        };

        (0..labels.len()).find(|position| {
            let label = &labels[*position];
            (label.resource == *resource || (is_id_unique && has_same_id(label)))
                && run.sources_of(*position).iter().any(|(source, _)| is_recorded(&labels[*source]))
        })
    }

    /// Returns this entry for the state `reactor`, which now reacts to `sources`. If the state has
    /// switched to another requisite, the entry follows.
    fn adapted(&self, reactor: &StateLabel, sources: &[(usize, ReactionKind)]) -> Self {
        let mut adapted = Self { reactor: reactor.clone(), ..self.clone() };
        for change in &mut adapted.changes {
            if let Some((_, current)) = sources.first()
                && sources.iter().all(|(_, kind)| *kind != change.kind)
            {
                change.kind = *current;
            }
        }
        adapted
    }

    /// Returns the entry as `state.list_owed` shows it.
    fn describe(&self) -> Value {
        let StateLabel { module, function, id, name, sls, .. } = &self.reactor;
        let changes = self.changes.iter();
        let changes =
            changes.map(|change| json!({"id": change.source_id, "requisite": change.kind}));
        json!({
            "id": id,
            "function": format!("{module}.{function}"),
            "name": name,
            "sls": sls,
            "since": self.since,
            "changes": changes.collect::<Value>(),
        })
    }
}

/// Withdraws the reactions to the changes with these `stamps`, which have been undone.
pub(super) fn withdraw(data_dir: &Path, stamps: &BTreeSet<u64>) {
    let withdrawn = update(data_dir, |entries| {
        for reactor in Vec::from_iter(entries.iter().map(|entry| entry.reactor.key)) {
            remove(entries, reactor, |_, stamp| stamps.contains(&stamp));
        }
    });
    if let Err(error) = withdrawn {
        tracing::warn!("{}", record_error(data_dir, &error));
    }
}

/// Adds the changes of `new` to `entries`. A change that was there gets the new stamps too.
fn add(entries: &mut Vec<Entry>, new: &Entry) {
    let Some(entry) = entries.iter_mut().find(|entry| entry.reactor.key == new.reactor.key) else {
        if entries.len() >= REACTORS_MAX {
            let id = entries.remove(0).reactor.id;
            tracing::warn!(
                id,
                "too many states are owed, so the oldest is forgotten; see state.list_owed"
            );
        }
        entries.push(new.clone());
        return;
    };

    for change in &new.changes {
        let count = entry.changes.iter().filter(|other| other.kind == change.kind).count();

        // In a full list, another change carries the stamp.
        let carrier = entry.changes.iter_mut().find(|other| {
            other.kind == change.kind && (other.source == change.source || count >= CHANGES_MAX)
        });
        if let Some(carrier) = carrier {
            carrier.stamps.extend(&change.stamps);
        } else {
            entry.changes.push(change.clone());
        }
    }
}

/// Removes the stamps for which `is_done` holds from the entry of the state `reactor`. A change
/// without stamps is then removed too, and so is an entry without changes.
fn remove(entries: &mut Vec<Entry>, reactor: Digest, is_done: impl Fn(ReactionKind, u64) -> bool) {
    for entry in entries.iter_mut().filter(|entry| entry.reactor.key == reactor) {
        for Change { kind, stamps, .. } in &mut entry.changes {
            stamps.retain(|stamp| !is_done(*kind, *stamp));
        }
        entry.changes.retain(|change| !change.stamps.is_empty());
    }
    entries.retain(|entry| !entry.changes.is_empty());
}

/// Reads the record from `data_dir`, with its oldest entry first. A missing file has no entries.
fn load(data_dir: &Path) -> io::Result<Vec<Entry>> {
    match std::fs::read(data_dir.join(FILE)) {
        Ok(bytes) => Ok(Decoder::ANSWER.json(&bytes)?),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Locks the record in `data_dir`, which parallel states and concurrent runs share, until the
/// returned file is closed.
fn lock_record(data_dir: &Path) -> io::Result<File> {
    std::fs::create_dir_all(data_dir)?;
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let lock = options.open(data_dir.join(format!("{FILE}.lock")))?;
    lock.lock()?;
    Ok(lock)
}

/// Applies `edit` to the record in `data_dir`, and returns once the result is synced.
fn update(data_dir: &Path, edit: impl FnOnce(&mut Vec<Entry>)) -> io::Result<()> {
    let _record = lock_record(data_dir)?;

    let before = load(data_dir)?;
    let mut entries = before.clone();
    edit(&mut entries);

    // Removing the file needs no space, so the last reaction can be cleared on a full disk.
    let path = data_dir.join(FILE);
    if entries != before && entries.is_empty() {
        std::fs::remove_file(path)?;
    } else if entries != before {
        return SystemDisk.replace(&path, &serde_json::to_vec(&entries)?);
    }

    // Sync an unchanged record too, because a run may have been killed right after its rename.
    File::open(data_dir)?.sync_all()
}

/// Returns the message for an `error` in reading or writing the record.
fn record_error(data_dir: &Path, error: &io::Error) -> String {
    format!(
        "cannot use the record of owed states, {}: {error}; check that the disk has space, or \
         remove the file if it is damaged",
        data_dir.join(FILE).display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: Digest, source: Digest) -> Entry {
        let text = String::new;
        Entry {
            reactor: StateLabel {
                key,
                resource: key,
                module: text(),
                function: text(),
                id: text(),
                name: None,
                sls: text(),
                is_one_of_names: false,
            },
            since: text(),
            interruptions: 0,
            changes: vec![Change {
                kind: ReactionKind::Watch,
                source,
                source_id: text(),
                stamps: BTreeSet::new(),
            }],
        }
    }

    #[test]
    fn the_stamps_of_finished_changes_are_merged_and_the_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let record = |stamp: u64| {
            let mut owing = entry(1, 2);
            owing.changes[0].stamps.insert(stamp);
            let promise = Promise {
                entries: vec![owing],
                is_command: false,
                stamp: Some(stamp),
                known_stamps: KnownStamps::default(),
                outcome: OnceCell::new(),
                lock: RefCell::default(),
            };
            promise.write(dir.path()).unwrap();
            promise
        };

        let _in_progress = record(0);
        for stamp in 1..10 {
            drop(record(stamp));
        }

        let change = load(dir.path()).unwrap().remove(0).changes.remove(0);
        assert!(change.stamps.len() == 3 && change.stamps.contains(&0));
        assert_eq!(change.finished_stamps(dir.path()).len(), 2);
    }

    #[test]
    fn the_record_is_bounded() {
        let mut entries = Vec::new();

        for number in 0..2000 {
            add(&mut entries, &entry(number, 0));
            add(&mut entries, &entry(1999, number));
        }

        assert_eq!(entries.len(), REACTORS_MAX);
        assert!(entries.iter().all(|entry| entry.changes.len() <= CHANGES_MAX));
        assert!(entries.iter().any(|entry| entry.reactor.key == 1998));
    }
}
