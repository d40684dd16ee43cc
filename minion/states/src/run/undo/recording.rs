//! Journals the changes of a run while its states make them, and keeps its guard probing.
//!
//! **Invariant.** A change is made only after the way to undo it is on disk, or after the journal
//! says that there is none. A run without a journal cannot be undone at all, so an unguarded one
//! does not create it just to say so.

use super::former::FormerRevisions;
use super::guard::{
    Guard, SETTLE_TIME, close_journal, record_kept_undo, runs_package_manager, undo_unguarded,
};
use crate::run::engine::{Engine, failed};
use crate::run::plan::resource_of;
use crate::run::prefetch::environment_of;
use crate::run::time_limit::{EndRun, Ending};
use crate::undo::contact::{Contact, PROBE_INTERVAL, spread};
use crate::undo::journal::{Journal, Record, RunInfo, StateInfo};
use crate::undo::writer::{SaveError, TOO_LARGE, Writer, is_too_large};
use crate::undo::{ProbeFailure, Prober, run_dir};
use parking_lot::Mutex;
use saltern_modules::undo::{Coverage, Extent, Intent, coverage};
use saltern_modules::{FunctionError, Host, HostMut};
use saltern_sls::compile::State;
use saltern_sls::data::{python_str, to_json};
use saltern_sls::run::FinishedState;
use saltern_wire::time::human;
use saltern_wire::undo::UndoReport;
use saltern_wire::{JobId, StateResult, Value, fault_point};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

/// The time for which a state may go on after the period has ended.
const GRACE_TIME: Duration = Duration::from_secs(600);

/// The maximum number of characters that are stored of a state's ID.
const ID_CHARS_MAX: usize = 200;

/// The reason why a change that no module has described cannot be undone.
const UNKNOWN_CHANGE: &str = "it has made a change that the undo journal cannot record";

/// The choices of a run about its undo.
#[derive(Default)]
pub(super) struct Terms {
    /// The period, if the run is guarded.
    pub period: Option<Duration>,
    pub undo_on_failure: bool,
    /// Whether the run goes on without a guard if its first probe fails, because it may be the
    /// repair.
    pub is_rollback: bool,
    /// The names of the states with `undo: false`.
    pub private_paths: Vec<PathBuf>,
}

/// The journal and the guard of a real run. Its parallel states share it.
pub(in crate::run) struct Recording {
    pub(super) jid: JobId,
    data_dir: PathBuf,
    run: RunInfo,
    terms: Terms,
    prober: Option<Arc<dyn Prober>>,
    end_run: EndRun,
    /// The journal, from the first change on.
    writer: Mutex<Option<Writer>>,
    /// The records from before the run, until the journal is on disk.
    former: Mutex<Option<FormerRevisions>>,
    /// The guard from the first change on, or the reason why the run must not change anything.
    watch: Mutex<Option<Result<Watch, String>>>,
    /// Whether a state has run a program, whose effects may be anywhere and may come late.
    has_run_programs: AtomicBool,
    /// The warning of a rollback that goes on without a guard.
    unguarded: OnceLock<String>,
}

/// The guard of a run in progress.
struct Watch {
    /// It is declared first, so that no probe outlives the guard's lock.
    _probes: ProbeThread,
    guard: Guard,
    prober: Arc<dyn Prober>,
    contact: Arc<Contact>,
    /// The outcome of the last wait for contact, unless the run has gone on since.
    verdict: Option<Result<(), ProbeFailure>>,
}

/// The thread that probes while states run. Dropping it ends the thread.
struct ProbeThread(Option<(Sender<()>, JoinHandle<()>)>);

/// The part of a [`Recording`] for one call of a state function.
pub(in crate::run) struct StateRecording {
    run: Arc<Recording>,
    /// The function that describes the state. Most states change nothing, and never need it.
    describe: Box<dyn Fn() -> (StateInfo, Coverage)>,
    description: OnceCell<(StateInfo, Coverage)>,
    /// Whether the check phase is over. Templates may run commands in it.
    is_applying: Cell<bool>,
    /// Whether the state belongs to an operator's undo, which destroys nothing without a copy.
    must_copy: bool,
    /// Whether the state has `undo: false`.
    is_private: bool,
    /// The state's index in the journal, once it has one.
    index: Cell<Option<usize>>,
    paths: RefCell<BTreeSet<PathBuf>>,
    /// The first reason why a change that should have been journaled was not.
    warning: OnceCell<String>,
}

/// Returns whether `state` has `undo: false`.
pub(super) fn refuses_undo(state: &State) -> bool {
    state.chunk.get("undo").is_some_and(|value| to_json(value) == false)
}

impl Engine {
    /// Prepares to journal one real call of the function of `state`, whose reactions have `stamp`.
    /// Returns `None` outside of a real run.
    pub(in crate::run) fn record_state(
        &self,
        state: &Arc<State>,
        stamp: Option<u64>,
    ) -> Option<Rc<StateRecording>> {
        let run = self.recording()?;
        let is_undo = self.undoing.borrow().is_some();
        let is_bridged = self.is_bridged(state);
        let is_private = refuses_undo(state);

        let state = Arc::clone(state);
        let secrets = Arc::clone(&self.run_context.secrets);
        let tree = Rc::clone(&self.tree);
        let describe = move || {
            let is_off = |name: &str| state.flag(name) == Some(false);
            let info = StateInfo {
                function: declared_function(&state),
                id: secrets.mask(&state.id).chars().take(ID_CHARS_MAX).collect(),
                environment: environment_of(&state),
                sls: state.sls.clone(),
                resource: resource_of(&tree.key, &state),
                stamp,
                is_hidden: state.flag("no_log") == Some(true)
                    || is_off("show_changes")
                    || is_off("show_diff"),
                copies_host_files: copies_host_files(&state),
            };
            (info, if is_undo { Coverage::Complete } else { coverage_of(&state, is_bridged) })
        };

        Some(Rc::new(StateRecording {
            run,
            describe: Box::new(describe),
            description: OnceCell::new(),
            is_applying: Cell::new(is_undo || is_bridged),
            must_copy: is_undo,
            is_private,
            index: Cell::default(),
            paths: RefCell::default(),
            warning: OnceCell::new(),
        }))
    }

    /// Runs `work`, and journals each of its changes as one of the `states`.
    pub(in crate::run) fn with_recording<T>(
        &self,
        states: &[Rc<StateRecording>],
        work: impl FnOnce() -> T,
    ) -> T {
        if states.is_empty() {
            return work();
        }

        let states = states.to_vec();
        let hook = move |host: &HostMut, intent: Intent<'_>| {
            states.iter().try_for_each(|state| state.before_change(host, intent))
        };
        self.host.with_journal(Rc::new(hook), work)
    }

    /// Returns the reason why the change that a plan shows for `finished` could not be undone.
    pub(in crate::run) fn irreversible_reason(
        &self,
        FinishedState { state, report, .. }: &FinishedState,
    ) -> Option<&'static str> {
        if self.undoing.borrow().is_some() {
            return None;
        }
        if let Coverage::Partial(reason) | Coverage::None(reason) =
            coverage_of(state, self.is_bridged(state))
        {
            return Some(reason);
        }

        let exceeds = |key: &str, extent: Extent| {
            report.changes.get(key).is_some()
                && is_too_large(&self.host, Path::new(&state.name), extent)
        };
        let is_large = state.module == "file"
            && (exceeds("diff", Extent::Content)
                || (state.function == "absent" && exceeds("removed", Extent::Tree)));
        is_large.then_some(TOO_LARGE)
    }
}

impl Recording {
    /// Prepares to record the run `jid` of `engine`. Nothing is written yet.
    pub(super) fn new(
        engine: &Engine,
        ending: &Ending,
        jid: JobId,
        run: RunInfo,
        terms: Terms,
    ) -> Self {
        Self {
            jid,
            data_dir: engine.data_dir.clone(),
            run,
            terms,
            prober: engine.run_context.location.prober.clone(),
            end_run: ending.for_other_threads(),
            writer: Mutex::default(),
            former: Mutex::default(),
            watch: Mutex::default(),
            has_run_programs: AtomicBool::new(false),
            unguarded: OnceLock::new(),
        }
    }

    /// Continues the journal and the guard from before the run's reboot.
    pub(super) fn resumed(mut self, host: &Host) -> io::Result<Self> {
        if let Some(guard) = Guard::resume(&self.data_dir, self.jid)? {
            let prober = self.prober.clone().ok_or_else(|| io::Error::other("it has no guard"))?;
            self.terms.period = Some(guard.run.period);
            self.watch = Mutex::new(Some(Ok(self.start_watch(host, guard, prober)?)));
        }

        self.has_run_programs = AtomicBool::new(true);
        drop(self.with_writer(|_| Ok(())));
        Ok(self)
    }

    /// Takes the `former` records, to store them with the run's first change.
    pub(in crate::run) fn keep_former(&self, former: FormerRevisions) {
        *self.former.lock() = Some(former);
    }

    /// Returns whether the run has changed something that the host may still undo by itself.
    pub(in crate::run) fn may_be_undone(&self) -> bool {
        self.is_strict() && self.writer.lock().is_some()
    }

    /// Returns whether an undo of the run would reverse or name anything.
    pub(super) fn has_steps(&self) -> bool {
        self.writer.lock().as_ref().is_some_and(|writer| !writer.journal().steps().is_empty())
    }

    /// Returns the directory of the journal, and the resources whose changes it can undo. Returns
    /// `None` if there are none.
    pub(in crate::run) fn journaled_resources(&self) -> Option<(PathBuf, Vec<u64>)> {
        let writer = self.writer.lock();
        let states =
            writer.as_ref().filter(|writer| writer.has_files())?.journal().changed_states();
        let resources = Vec::from_iter(
            states.filter(|state| state.step_count > 0).map(|state| state.info.resource),
        );
        (!resources.is_empty()).then(|| (run_dir(&self.data_dir, self.jid), resources))
    }

    /// Returns the reason why the run must not go on, as the end of "Not run, because …".
    pub(in crate::run) fn reason_to_stop(&self, host: &Host) -> Option<String> {
        match self.watch.lock().as_mut()? {
            Err(_) => Some("the run could not be guarded".into()),
            Ok(watch) => {
                // An earlier success says nothing about what the run does next.
                watch.verdict.take_if(|verdict| verdict.is_ok());
                watch.contact.lost_for()?;
                let verdict = watch.wait_for_contact(host);
                watch.verdict.take_if(|verdict| verdict.is_ok());
                verdict.err().map(|_| loss_reason(watch.guard.run.period))
            }
        }
    }

    /// Brings the journal up to date, and waits until a guarded host has made a new connection. The
    /// run calls this after its last state, and before a reboot.
    ///
    /// Fails with the reason if the period ends first.
    pub(in crate::run) fn checkpoint(&self, host: &HostMut, ending: &Ending) -> Result<(), String> {
        let has_run_programs = self.has_run_programs.load(Ordering::Relaxed);
        if let Some(writer) = self.writer.lock().as_mut().filter(|writer| writer.has_files()) {
            if has_run_programs {
                writer.add_results(host, None);
            }
            drop(writer.write());
        }

        let mut watch = self.watch.lock();
        let Some(Ok(watch)) = &mut *watch else { return Ok(()) };
        if has_run_programs && !watch.contact.is_failing() && !ending.is_signalled() {
            // The time limit may have stopped the run's own handle, but a verdict still follows.
            drop(host.detached().sleep(SETTLE_TIME));
        }
        watch.prober.expose_changes();
        watch.verdict.take_if(|verdict| verdict.is_ok());
        watch.wait_for_contact(host).map_err(|_| loss_reason(watch.guard.run.period))
    }

    /// Fails with the reason if the last [checkpoint](Self::checkpoint) has failed.
    pub(in crate::run) fn verdict(&self) -> Result<(), String> {
        match &*self.watch.lock() {
            Some(Ok(Watch { verdict: Some(Err(_)), guard, .. })) => {
                Err(loss_reason(guard.run.period))
            }
            _ => Ok(()),
        }
    }

    /// Confirms or undoes the run, which has failed if there is a `failure`, and closes its
    /// journal. Returns the report if it was undone.
    ///
    /// Fails if a guarded run stays unconfirmed, because its record cannot be removed.
    pub(super) fn conclude(
        &self,
        engine: &Engine,
        ending: &Ending,
        failure: Option<&str>,
    ) -> io::Result<Option<UndoReport>> {
        let writer = self.writer.lock().take();
        let watch = self.watch.lock().take().and_then(Result::ok);
        if (writer.is_none() && watch.is_none()) || (ending.is_signalled() && watch.is_some()) {
            return Ok(None);
        }

        // A run that goes down for its reboot continues its journal afterwards.
        if ending.is_signalled() && engine.pending_reboot().is_some() {
            return Ok(None);
        }

        // The run's own handle may have been stopped.
        let host = engine.host.detached();
        let has_changes =
            writer.iter().any(|writer| writer.journal().changed_states().next().is_some());
        let cause = failure.filter(|_| self.terms.undo_on_failure && has_changes);
        drop(engine.run_context.save_secrets());

        if let Some(mut watch) = watch {
            let verdict = watch.wait_for_contact(&host);
            let Watch { _probes: probes, guard, prober, .. } = watch;
            drop(probes);

            if let Err(failure) = verdict {
                drop(writer);
                return guard.undo_after_loss(&host, &*prober, &failure).map(Some);
            } else if let Some(cause) = cause {
                drop(writer);
                return guard.undo(&host, &*prober, cause).map(Some);
            }
            guard.confirm(&host, &*prober)?;
        } else if let Some(cause) = cause.filter(|_| !ending.is_signalled()) {
            drop(writer);
            return Ok(Some(undo_unguarded(&host, &self.data_dir, self.jid, cause)));
        } else {
            record_kept_undo(&self.data_dir, self.jid);
        }

        if let Some(writer) = writer.filter(|writer| has_changes || writer.has_files()) {
            close_journal(&host, &self.data_dir, Ok(writer), &engine.run_context.secrets);
        }
        Ok(None)
    }

    /// Returns whether the host may undo the run by itself, and so depends on the journal.
    fn is_strict(&self) -> bool {
        self.terms.period.is_some() || self.terms.undo_on_failure
    }

    /// Calls `work` with the run's journal.
    fn with_writer<T>(
        &self,
        work: impl FnOnce(&mut Writer) -> Result<T, SaveError>,
    ) -> Result<T, SaveError> {
        let open = || {
            let mut writer = Writer::open(&run_dir(&self.data_dir, self.jid))?;
            if writer.journal().states.is_empty() {
                let sequence = Journal::next_sequence(&self.data_dir);
                writer.add(Record::Run(RunInfo { sequence, ..self.run.clone() }));
            }
            io::Result::Ok(writer)
        };

        let mut slot = self.writer.lock();
        let writer = slot.take().map_or_else(open, Ok)?;
        let writer = slot.insert(writer);
        let result = work(writer);

        let former = self.former.lock().take_if(|_| writer.has_files());
        if let Some(former) = former {
            former.store(&self.data_dir, self.jid);
        }
        result
    }

    /// Starts the guard of a guarded run, unless that has been tried. Fails with the comment for
    /// the state if the run must not change anything.
    fn require_guard(&self, host: &HostMut) -> Result<(), String> {
        let (Some(period), Some(prober)) = (self.terms.period, &self.prober) else { return Ok(()) };
        let mut watch = self.watch.lock();
        if watch.is_none() && self.unguarded.get().is_none() {
            *watch = self.start_guard(host, period, prober).transpose();
        }
        match &*watch {
            Some(Err(comment)) => Err(comment.clone()),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    /// Returns `None` if the run is a rollback on a host that is cut off already.
    fn start_guard(
        &self,
        host: &HostMut,
        period: Duration,
        prober: &Arc<dyn Prober>,
    ) -> Result<Option<Watch>, String> {
        let unwritable = |error: io::Error| self.unwritable("Nothing was changed", &error);
        let mut guard =
            Guard::new(host, &self.data_dir, self.jid, period, self.terms.undo_on_failure)
                .map_err(unwritable)?;

        let contact = Contact::new(host.context.clock.clone(), period);
        let armed = contact.wait_for(host, || prober.arm());
        if let Err(failure) = armed.and_then(|()| contact.wait_for(host, || prober.probe())) {
            drop(guard.finish(&**prober));
            let cause = format!(
                "because the host could not make a new connection to a master even before the \
                 run: {failure}"
            );
            if self.terms.is_rollback {
                self.unguarded.get_or_init(|| format!("This rollback was not guarded, {cause}"));
                return Ok(None);
            }
            return Err(format!(
                "Nothing was changed, {cause}; repair that with a run that is not guarded"
            ));
        }

        if let Err(error) = guard.prepare(&host.detached(), &**prober, &self.terms.private_paths) {
            drop(guard.finish(&**prober));
            return Err(unwritable(error));
        }
        self.start_watch(host, guard, Arc::clone(prober)).map(Some).map_err(unwritable)
    }

    /// Starts the thread that probes for `guard`. It cuts off a state that does not end long after
    /// the period. Otherwise the run stops by itself, between two states.
    fn start_watch(&self, host: &Host, guard: Guard, prober: Arc<dyn Prober>) -> io::Result<Watch> {
        let period = guard.run.period;
        let jid = self.jid;
        let contact = Arc::new(Contact::new(host.context.clock.clone(), period));
        let (canceller, cancelled) = channel();

        let work = {
            let contact = Arc::clone(&contact);
            let prober = Arc::clone(&prober);
            let end_run = Arc::clone(&self.end_run);
            move || {
                while cancelled.recv_timeout(spread(PROBE_INTERVAL))
                    == Err(RecvTimeoutError::Timeout)
                {
                    contact.probe_if_idle(&*prober);
                    if contact.lost_for().is_some_and(|time| time >= GRACE_TIME)
                        && !runs_package_manager(jid, std::process::id())
                    {
                        end_run(loss_reason(period));
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("guard".into()).spawn(work)?;

        let probes = ProbeThread(Some((canceller, thread)));
        Ok(Watch { _probes: probes, guard, prober, contact, verdict: None })
    }

    /// Returns the message that explains `consequence` with an `error` in writing the journal.
    fn unwritable(&self, consequence: &str, error: &io::Error) -> String {
        format!(
            "{consequence}, because the undo journal cannot be written: {error}; check the free \
             space of {}",
            self.data_dir.display()
        )
    }
}

impl Watch {
    /// Waits until a probe succeeds or the period is over, unless there is a verdict already.
    fn wait_for_contact(&mut self, host: &Host) -> Result<(), ProbeFailure> {
        // The other thread may have learnt more since.
        self.verdict.take_if(|verdict| verdict.is_err() != self.contact.is_failing());
        if let Some(verdict) = &self.verdict {
            return verdict.clone();
        }

        let verdict = self.contact.wait_for(host, || self.prober.probe());
        self.verdict = (!host.is_stopped()).then(|| verdict.clone());
        verdict
    }
}

impl Drop for ProbeThread {
    fn drop(&mut self) {
        if let Some((canceller, thread)) = self.0.take() {
            drop(canceller);
            drop(thread.join());
        }
    }
}

impl StateRecording {
    /// Ends the record of the call, whose result is `report`. That gets a warning if a change could
    /// not be journaled.
    pub(in crate::run) fn finish(&self, host: &Host, report: &mut StateResult) {
        if self.index.get().is_none()
            && (!report.has_changes()
                || report.result.is_none()
                || self.must_copy
                || self.description().1 == Coverage::Needless)
        {
            return;
        }

        // A state that fails may have changed more than it reports, unless it only pretends.
        let is_unchanged = !report.has_changes()
            && (!report.is_failure() || self.description().0.function.starts_with("test."));
        let has_announced = self.index.get().is_some();
        let has_shown_diff = report.changes.to_string().contains("@@ -");
        let finished = self.run.with_writer(|writer| {
            let state = self.index_in(writer);
            if !has_announced {
                self.add_irreversible(writer, state);
            }
            writer.add_results(host, Some(self.paths.take().into_iter().collect()));
            writer.add(Record::Finished { state, is_unchanged, has_shown_diff });
            if writer.has_files() || !is_unchanged {
                writer.write()?;
            }
            Ok(())
        });

        if let Err(SaveError::Journal(error)) = finished {
            tracing::debug!(%error, "cannot record the end of a state in the undo journal");
        }
        if report.has_changes() {
            report.warnings.extend(self.warning.get().cloned());
            report.warnings.extend(self.run.unguarded.get().cloned());
        }
    }

    /// Journals the change `intent`. Fails if the change must not be made.
    fn before_change(&self, host: &HostMut, intent: Intent<'_>) -> Result<(), FunctionError> {
        self.is_applying.set(self.is_applying.get() || matches!(intent, Intent::Apply));
        if !self.is_applying.get() {
            return Ok(());
        }
        if matches!(intent, Intent::Unknown | Intent::Reversible(_)) {
            self.run.has_run_programs.store(true, Ordering::Relaxed);
        }

        // Another state may change the same path, and its undo must not reverse this change.
        let private = if self.is_private { paths_of(intent) } else { Vec::new() };

        // A state that is not covered may change the host in any way, even without a word.
        let intent = match (self.description().1, intent) {
            (Coverage::Complete | Coverage::Needless, Intent::Apply)
            | (_, Intent::Reversible([])) => return Ok(()),
            (Coverage::None(_), _) | (_, Intent::Apply) => Intent::Unknown,
            (_, intent) => intent,
        };
        self.run.require_guard(host).map_err(FunctionError::Failed)?;

        fault_point!("undo.record.before");
        let recorded = self.run.with_writer(|writer| {
            for (path, extent) in private {
                writer.add_private(path, extent);
            }
            self.record(host, writer, intent)
        });
        match recorded {
            Ok(()) => {}
            Err(SaveError::Uncopyable(reason)) => return Err(failed(reason)),
            Err(SaveError::Journal(error)) if self.run.is_strict() || self.must_copy => {
                return Err(failed(self.run.unwritable("The change was not made", &error)));
            }
            Err(SaveError::Journal(error)) => {
                self.warning
                    .get_or_init(|| self.run.unwritable("This change cannot be undone", &error));
                drop(self.run.with_writer(|writer| {
                    let state = self.index_in(writer);
                    let reason = "the undo journal could not be written".into();
                    writer.add(Record::Irreversible { state, reason });
                    Ok(writer.sync()?)
                }));
            }
        }
        fault_point!("undo.record.after");
        Ok(())
    }

    /// Adds the records for `intent` to `writer`, and syncs them.
    fn record(
        &self,
        host: &Host,
        writer: &mut Writer,
        intent: Intent<'_>,
    ) -> Result<(), SaveError> {
        let state = self.index_in(writer);
        for (path, extent) in paths_of(intent) {
            writer.add_foreign_changes(host, path, extent);
        }

        let (saved, locations, extent) = match intent {
            Intent::Path(path, extent) => (writer.save(state, path, extent), vec![path], extent),
            Intent::Rename { from, to } => {
                (writer.save_rename(state, from, to), vec![from, to], Extent::Content)
            }
            Intent::Reversible(reversals) => {
                for reversal in reversals {
                    writer.add(Record::Call { state, reversal: reversal.clone() });
                }
                return Ok(writer.sync()?);
            }
            Intent::Apply | Intent::Unknown => {
                self.add_irreversible(writer, state);
                if writer.has_files() || self.run.is_strict() {
                    writer.sync()?;
                }
                return Ok(());
            }
        };

        match saved {
            Ok(paths) => self.paths.borrow_mut().extend(paths),
            Err(SaveError::Uncopyable(reason)) if !self.must_copy => {
                self.warning
                    .get_or_init(|| format!("This change cannot be undone, because {reason}"));
                for location in locations {
                    writer.add_unsaved(state, location.path(), reason.clone());
                }

                // Restoring the former files would overwrite the only copy of the moved ones.
                if let Intent::Rename { to, .. } = intent {
                    writer.add(Record::Final { path: to.path().into(), reason });
                }
            }
            Err(error) => return Err(error),
        }
        Ok(writer.sync_change(state, extent)?)
    }

    /// Adds that the state cannot be undone completely, unless the journal says so already.
    fn add_irreversible(&self, writer: &mut Writer, state: usize) {
        let reason = match self.description().1 {
            Coverage::Complete | Coverage::Needless => UNKNOWN_CHANGE,
            Coverage::Partial(reason) | Coverage::None(reason) => reason,
        };
        if writer.journal().states[state].irreversible.is_none() {
            writer.add(Record::Irreversible { state, reason: reason.into() });
        }
    }

    /// Returns the index of the state in the journal, after adding it if necessary.
    fn index_in(&self, writer: &mut Writer) -> usize {
        let index = self.index.get().unwrap_or_else(|| {
            writer.add(Record::State(self.description().0.clone()));
            writer.journal().states.len() - 1
        });
        self.index.set(Some(index));
        index
    }

    fn description(&self) -> &(StateInfo, Coverage) {
        self.description.get_or_init(&self.describe)
    }
}

/// Returns how much of the change of `state` can be undone.
fn coverage_of(state: &State, is_bridged: bool) -> Coverage {
    if refuses_undo(state) {
        Coverage::None("it has `undo: false`")
    } else if is_bridged {
        Coverage::Partial("it runs in Python")
    } else {
        coverage(&declared_function(state), &state.arguments())
    }
}

/// Returns whether `state` may copy a file of the host. The journal does not follow the original,
/// as it does in a rename, so the copy may be the last one by the time of an undo.
fn copies_host_files(state: &State) -> bool {
    let function = declared_function(state);
    if function == "file.hardlink" || state.module == "module" {
        return true;
    }

    let is_local = |source: &Value| {
        source.as_str().is_some_and(|url| url.starts_with('/') || url.starts_with("file://"))
    };
    let mut sources = ["source", "sources"].into_iter().filter_map(|name| state.chunk.get(name));
    function != "file.rename"
        && sources.any(|source| {
            let source = to_json(source);
            is_local(&source) || source.as_array().is_some_and(|list| list.iter().any(is_local))
        })
}

/// Returns the paths that `intent` changes, each with the extent of its change.
fn paths_of(intent: Intent<'_>) -> Vec<(&Path, Extent)> {
    match intent {
        Intent::Path(location, extent) => vec![(location.path(), extent)],
        Intent::Rename { from, to } => vec![(from.path(), Extent::Tree), (to.path(), Extent::Tree)],
        Intent::Apply | Intent::Reversible(_) | Intent::Unknown => Vec::new(),
    }
}

/// Returns the function with which `state` was declared. That of a listener is `mod_watch`.
fn declared_function(state: &State) -> String {
    format!("{}.{}", state.module, state.chunk.get("fun").map(python_str).unwrap_or_default())
}

fn loss_reason(period: Duration) -> String {
    format!("no master could be reached for {}", human(period))
}
