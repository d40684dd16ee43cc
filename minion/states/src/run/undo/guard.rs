//! Confirms a guarded run, or undoes it in stages until the host reaches a master again.
//!
//! The run's own process does this. If it dies, or the host boots, [`recover`] takes over.
//!
//! **Invariant.** An undo that has begun is finished, even if contact returns meanwhile.

use super::former::FormerRevisions;
use crate::run::owed;
use crate::run::plan::restore_applied;
use crate::run::reboot::{BOOT_ID_FILE, PendingReboot};
use crate::secrets::KnownSecrets;
use crate::undo::contact::{Contact, PROBE_INTERVAL, spread};
use crate::undo::holds::{self, Hold};
use crate::undo::journal::{Journal, Record};
use crate::undo::perform::{AutomaticUndo, sync_configuration};
use crate::undo::unconfirmed::{GuardLock, Stage, Unconfirmed, UndoneRun, store_report};
use crate::undo::writer::Writer;
use crate::undo::{ProbeFailure, Prober, StepOutcome, baseline, prune, run_dir};
use saltern_modules::job_processes::{job_runs, kill_job_processes};
use saltern_modules::{Context, Host, HostMut, NoTree};
use saltern_sls::secrets::Secrets;
use saltern_wire::time::human;
use saltern_wire::undo::UndoReport;
use saltern_wire::{JobId, fault_point};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// The cause of an undo after a run has been killed or could not continue.
pub(super) const INTERRUPTED: &str = "The run was interrupted";

/// The time between a run's last program and the probe that confirms it. A program such as
/// systemd-networkd reports that it has started before it changes the network.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The time after a stage of an undo within which a probe must begin to succeed. It is enough for
/// a service to start or for DHCP to answer.
const STAGE_TIME: Duration = Duration::from_secs(5);

/// The pause between two probes within [`STAGE_TIME`].
const STAGE_PAUSE: Duration = Duration::from_millis(500);

/// The time after which a reboot that the undo has requested counts as failed.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(600);

/// The programs that get all the time they need, because a kill can leave a host unable to boot.
const PACKAGE_MANAGERS: &[&str] =
    &["apk", "apt", "apt-get", "dnf", "dnf5", "dpkg", "pacman", "rpm", "yum", "zypper"];

/// The number of successful steps that a report lists. Everything that stays is always listed.
const UNDONE_LINES_MAX: usize = 200;

/// The guard of the unconfirmed run. Dropping it leaves the verdict to [`recover`].
pub(super) struct Guard {
    data_dir: PathBuf,
    pub run: Unconfirmed,
    _lock: GuardLock,
}

/// Waits until no process guards the unconfirmed run in `data_dir`, and then confirms or undoes it.
/// Returns at once if there is none. A run that has requested a reboot continues after it, if the
/// host then reaches a master.
///
/// An interrupted run is kept if a probe succeeds, unless it has `undo_on_failure`. Several
/// processes may call this at once. It blocks, so call it outside of an async runtime.
///
/// Fails if the run's record cannot be locked or removed.
pub fn recover(context: Context, data_dir: &Path, prober: &dyn Prober) -> io::Result<()> {
    let mut contact = None;
    loop {
        let lock = GuardLock::acquire(data_dir)?;
        let Some(run) = Unconfirmed::load(data_dir) else {
            baseline::discard(data_dir);
            prober.disarm();
            return Ok(());
        };

        let host = HostMut::new(context.clone(), &run.root, Rc::new(NoTree));
        let guard = Guard { data_dir: data_dir.into(), run, _lock: lock };
        let Unconfirmed { jid, period, stage, .. } = guard.run;
        let pending = PendingReboot::load(data_dir, jid).filter(|_| stage == Stage::Changing);

        // Even after an overdue reboot, the agent gets a period to let the run report that.
        let now = context.clock.wall_unix_micros();
        let then = now.saturating_sub(saltern_wire::cast::micros(period));
        let Some(pending) = pending.filter(|pending| !pending.is_overdue(then)) else {
            return guard.conclude_interrupted(&host, prober);
        };

        let contact = contact.get_or_insert_with(|| Contact::new(context.clock.clone(), period));
        if pending.is_over(now)
            && let Err(failure) = contact.wait_for(&host, || prober.probe())
        {
            return guard.undo_after_loss(&host, prober, &failure).map(drop);
        }

        // The process that continues the run needs the lock.
        drop(guard);
        drop(host.sleep(PROBE_INTERVAL));
    }
}

impl Guard {
    /// Records the run `jid` on `host` as unconfirmed. It must not change anything before
    /// [`Guard::prepare`] has succeeded.
    pub(super) fn new(
        host: &Host,
        data_dir: &Path,
        jid: JobId,
        period: Duration,
        undo_on_failure: bool,
    ) -> io::Result<Self> {
        let lock = GuardLock::acquire(data_dir)?;
        let run = Unconfirmed {
            jid,
            pid: std::process::id(),
            root: host.root().into(),
            boot_id: boot_id(host),
            period,
            undo_on_failure,
            stage: Stage::Starting,
            has_failed_step: false,
            report: UndoReport::default(),
        };
        run.store(data_dir)?;
        fault_point!("guard.record.after");
        Ok(Self { data_dir: data_dir.into(), run, _lock: lock })
    }

    /// Takes up the guard of the run `jid` after its reboot. Returns `None` if it has none.
    ///
    /// Fails if the run is being undone, or if its record cannot be written.
    pub(super) fn resume(data_dir: &Path, jid: JobId) -> io::Result<Option<Self>> {
        let load = || Unconfirmed::load(data_dir).filter(|run| run.jid == jid);
        if load().is_none() {
            return Ok(None);
        }

        let lock = GuardLock::acquire(data_dir)?;
        let run = load().filter(|run| run.stage == Stage::Changing);
        let mut run = run.ok_or_else(|| io::Error::other("its guard has ended it"))?;
        run.pid = std::process::id();
        run.store(data_dir)?;
        Ok(Some(Self { data_dir: data_dir.into(), run, _lock: lock }))
    }

    /// Saves the host's baseline without the `private` paths, and lets the run make changes.
    pub(super) fn prepare(
        &mut self,
        host: &Host,
        prober: &dyn Prober,
        private: &[PathBuf],
    ) -> io::Result<()> {
        baseline::save(host, &self.data_dir, prober.essential_files(), private)?;
        self.run.stage = Stage::Changing;
        self.run.store(&self.data_dir)?;
        fault_point!("guard.armed.after");
        Ok(())
    }

    /// Lets the host keep the run's changes.
    pub(super) fn confirm(self, host: &Host, prober: &dyn Prober) -> io::Result<()> {
        // After a power cut, no guard would repair a file that was only half written.
        sync_configuration(host);
        fault_point!("guard.confirm.before");
        record_kept_undo(&self.data_dir, self.run.jid);
        self.finish(prober)
    }

    /// Undoes the run, because its period has ended with this `failure` of a probe.
    pub(super) fn undo_after_loss(
        mut self,
        host: &HostMut,
        prober: &dyn Prober,
        failure: &ProbeFailure,
    ) -> io::Result<UndoReport> {
        let period = human(self.run.period);
        self.run.report.contact_returned = Some(false);
        let cause =
            format!("No master could be reached for {period} after the changes ({failure})");
        self.undo(host, prober, &cause)
    }

    /// Undoes the run because of `cause`.
    pub(super) fn undo(
        mut self,
        host: &HostMut,
        prober: &dyn Prober,
        cause: &str,
    ) -> io::Result<UndoReport> {
        fault_point!("guard.undo.before");
        self.run.report.cause = cause.into();
        self.enter(Stage::Journal);
        self.finish_undo(host, prober)
    }

    /// Gives the verdict on a run whose states have no process any more.
    fn conclude_interrupted(self, host: &HostMut, prober: &dyn Prober) -> io::Result<()> {
        let Unconfirmed { jid, pid, period, .. } = self.run;

        while pid != std::process::id() && runs_package_manager(jid, pid) {
            drop(host.sleep(Duration::from_secs(1)));
        }

        // A command of the run must not change anything after the verdict.
        let deadline = host.context.clock.monotonic() + period;
        while pid != std::process::id()
            && kill_job_processes(jid, pid).is_ok_and(|count| count > 0)
            && host.context.clock.monotonic() < deadline
        {
            drop(host.sleep(Duration::from_millis(100)));
        }

        match self.run.stage {
            Stage::Starting => return self.finish(prober),
            Stage::Changing if self.run.undo_on_failure => {
                return self.undo(host, prober, INTERRUPTED).map(drop);
            }
            Stage::Changing => {}
            Stage::Journal | Stage::EssentialFiles | Stage::Network | Stage::Reboot => {
                return self.finish_undo(host, prober).map(drop);
            }
        }

        drop(host.sleep(SETTLE_TIME));
        prober.expose_changes();
        let contact = Contact::new(host.context.clock.clone(), period);
        if let Err(failure) = contact.wait_for(host, || prober.probe()) {
            return self.undo_after_loss(host, prober, &failure).map(drop);
        }

        // The run may have written a harmful file and not loaded it yet. The next run would do so.
        let data_dir = self.data_dir.clone();
        let sls = Journal::load(&run_dir(&data_dir, jid)).unwrap_or_default().changed_sls();
        holds::add(
            &data_dir,
            Hold { jid, sls, revisions: Default::default(), period: Some(period) },
        );

        self.confirm(host, prober)?;
        let writer = Writer::open(&run_dir(&data_dir, jid));
        close_journal(host, &data_dir, writer, &KnownSecrets::load(&data_dir));
        Ok(())
    }

    /// Goes through the stages of the undo, from the current one until contact is back.
    fn finish_undo(mut self, host: &HostMut, prober: &dyn Prober) -> io::Result<UndoReport> {
        let jid = self.run.jid;
        tracing::warn!(%jid, cause = self.run.report.cause, "undoing a guarded run");
        drop(PendingReboot::discard(&self.data_dir, jid));

        loop {
            let outcomes = self.perform_stage(host, prober);
            sync_configuration(host);
            let has_acted = outcomes.iter().any(Result::is_ok);
            add_outcomes(&self.data_dir, &mut self.run.report, outcomes);

            if self.is_contact_back(host, prober, has_acted) {
                self.run.report.contact_returned = self.run.report.contact_returned.map(|_| true);
                break;
            }
            self.run.report.contact_returned = Some(false);

            match self.run.stage {
                Stage::Starting | Stage::Changing | Stage::Journal => {
                    self.enter(Stage::EssentialFiles)
                }
                Stage::EssentialFiles => self.enter(Stage::Network),
                Stage::Network if boot_id(host) != self.run.boot_id => {
                    self.run.boot_id = boot_id(host);
                    self.run.stage = Stage::Reboot;

                    // A reboot that is not on record would be repeated after every boot.
                    if self.run.store(&self.data_dir).is_err() {
                        break;
                    }
                }
                Stage::Network | Stage::Reboot => break,
            }
        }

        let report = self.run.report.clone();
        tracing::warn!(%jid, "{report}");
        store_report(&self.data_dir, jid, &report);
        fault_point!("guard.report.after");

        let data_dir = self.data_dir.clone();
        let has_failed = self.run.has_failed_step;
        self.finish(prober)?;
        close_undone_journal(host, &data_dir, jid, has_failed);
        Ok(report)
    }

    /// Performs the current stage.
    fn perform_stage(&mut self, host: &HostMut, prober: &dyn Prober) -> Vec<StepOutcome> {
        let Unconfirmed { jid, period, .. } = self.run;
        let mut outcomes = match self.run.stage {
            Stage::Starting | Stage::Changing | Stage::Journal => {
                undo_journal(host, &self.data_dir, jid, Some(period), &mut self.run.has_failed_step)
            }
            Stage::EssentialFiles => baseline::restore_files(host, &self.data_dir, jid),
            Stage::Network => {
                fault_point!("guard.network.before");
                baseline::restore_network(host, &self.data_dir)
            }
            Stage::Reboot if boot_id(host) != self.run.boot_id => {
                vec![Ok("rebooted the host".into())]
            }
            Stage::Reboot => {
                // The shutdown may kill the program, and ends this process during the wait.
                if host.run(&host.tool("shutdown -r now")).is_ok_and(|output| output.retcode <= 0) {
                    drop(host.sleep(REBOOT_TIMEOUT));
                }
                vec![Err("the effects of the last boot, because the host did not reboot".into())]
            }
        };
        outcomes.extend(prober.repair());
        outcomes
    }

    /// Returns whether a probe succeeds soon after the current stage.
    fn is_contact_back(&self, host: &Host, prober: &dyn Prober, has_acted: bool) -> bool {
        let clock = &host.context.clock;

        // Nothing gentler than a reboot is left after the network, so it gets a whole period.
        let is_last_resort =
            self.run.stage == Stage::Reboot || (self.run.stage == Stage::Network && has_acted);
        if self.run.report.contact_returned.is_none() || is_last_resort {
            let contact = Contact::new(clock.clone(), self.run.period);
            return contact.wait_for(host, || prober.probe()).is_ok();
        }
        if !has_acted && self.run.stage == Stage::EssentialFiles {
            return false;
        }

        let start = clock.monotonic();
        loop {
            let elapsed = clock.monotonic() - start;
            let (limit, pause) = match prober.probe() {
                Ok(()) => return true,
                // The next stage would not make the masters less busy, and discards more.
                Err(ProbeFailure::Busy) => (self.run.period, spread(PROBE_INTERVAL)),
                Err(ProbeFailure::Failed(_)) if has_acted => (STAGE_TIME, STAGE_PAUSE),
                Err(ProbeFailure::Failed(_)) => return false,
            };
            if elapsed >= limit || host.sleep(pause).is_err() {
                return false;
            }
        }
    }

    /// Moves on to `stage`. A full disk must not keep the host cut off, so an error is only logged.
    fn enter(&mut self, stage: Stage) {
        self.run.stage = stage;
        if let Err(error) = self.run.store(&self.data_dir) {
            tracing::error!(%error, "cannot record the progress of an undo; check that the data \
                                     directory is writable");
        }
    }

    /// Removes the record of the run, and everything that was set up for it.
    pub(super) fn finish(self, prober: &dyn Prober) -> io::Result<()> {
        Unconfirmed::remove(&self.data_dir)?;
        baseline::discard(&self.data_dir);
        fault_point!("guard.disarm.before");
        prober.disarm();
        Ok(())
    }
}

/// Returns whether the run `jid`, which the process `pid` has begun, is running a package manager.
pub(super) fn runs_package_manager(jid: JobId, pid: u32) -> bool {
    job_runs(jid, pid, PACKAGE_MANAGERS)
}

/// Undoes the journal of the run `jid`, which has no guard, because of `cause`.
pub(super) fn undo_unguarded(
    host: &HostMut,
    data_dir: &Path,
    jid: JobId,
    cause: &str,
) -> UndoReport {
    let mut has_failed = false;
    let outcomes = undo_journal(host, data_dir, jid, None, &mut has_failed);

    let mut report = UndoReport { cause: cause.into(), ..UndoReport::default() };
    add_outcomes(data_dir, &mut report, outcomes);
    store_report(data_dir, jid, &report);
    close_undone_journal(host, data_dir, jid, has_failed);
    report
}

/// Makes the host's other records agree with the undo of the run `jid`, and keeps automatic runs
/// from repeating it. With a `period`, those of later revisions are guarded.
///
/// The states for whose index `is_undone` holds no longer count as applied, and are owed nothing.
/// If it holds for all of them, the SLS may run at their former revisions again.
pub(super) fn record_undo(
    data_dir: &Path,
    jid: JobId,
    journal: &Journal,
    period: Option<Duration>,
    is_undone: impl Fn(usize) -> bool,
) {
    let revisions = journal.run.revisions.clone();
    holds::add(data_dir, Hold { jid, sls: journal.changed_sls(), revisions, period });

    let states = journal.states.iter().enumerate();
    let undone =
        Vec::from_iter(states.filter_map(|(index, state)| is_undone(index).then_some(&state.info)));
    let resources = undone.iter().map(|state| state.resource);
    restore_applied(data_dir, &run_dir(data_dir, jid), resources, journal.run.plan_key);
    owed::withdraw(data_dir, &undone.iter().filter_map(|state| state.stamp).collect());

    if undone.len() == journal.states.len()
        && let Some(former) = FormerRevisions::load(data_dir, jid)
    {
        former.restore_sls_uses(data_dir, jid);
    }
}

/// Calls [`record_undo`] for the run that the operator's undo `jid` has reversed, now that the host
/// keeps this undo. Does nothing if `jid` has stored no [`UndoneRun`].
pub(super) fn record_kept_undo(data_dir: &Path, jid: JobId) {
    if let Some(undone) = UndoneRun::load(data_dir, jid)
        && let Ok(journal) = Journal::load(&run_dir(data_dir, undone.jid))
    {
        record_undo(data_dir, undone.jid, &journal, None, |state| !undone.staying.contains(&state));
    }
}

/// Closes the journal of a run without its `secrets`, and applies the limits of the undo journal.
pub(super) fn close_journal(
    host: &Host,
    data_dir: &Path,
    writer: io::Result<Writer>,
    secrets: &Secrets,
) {
    if let Err(error) = writer.and_then(|writer| writer.close(secrets)) {
        tracing::warn!(%error, "cannot close the undo journal of a run; check that the data \
                                directory is writable");
    }
    prune(data_dir, host.context.clock.wall_unix_micros());
}

/// Closes the journal of the undone run `jid`. If a step `has_failed`, even its secrets stay.
fn close_undone_journal(host: &Host, data_dir: &Path, jid: JobId, has_failed: bool) {
    let known = KnownSecrets::load(data_dir);
    let secrets = if has_failed { &Secrets::default() } else { &*known };
    close_journal(host, data_dir, Writer::open(&run_dir(data_dir, jid)), secrets);
}

/// Performs the steps of the journal of the run `jid`. Sets `has_failed` if one of them fails.
fn undo_journal(
    host: &HostMut,
    data_dir: &Path,
    jid: JobId,
    period: Option<Duration>,
    has_failed: &mut bool,
) -> Vec<StepOutcome> {
    let dir = run_dir(data_dir, jid);
    let journal = match Journal::load(&dir) {
        Ok(journal) => journal,
        Err(error) => {
            return vec![Err(format!("the states, because the undo journal is lost ({error})"))];
        }
    };

    // A journal that cannot be written any more can still be undone.
    let mut writer = Writer::open(&dir).ok();
    let mut undo = AutomaticUndo::new(host, data_dir, jid);
    let outcomes = undo.perform_all(&journal, writer.as_mut());
    *has_failed = undo.has_failed;

    let steps = journal.steps().into_iter().zip(&outcomes);
    let staying =
        Vec::from_iter(steps.filter(|(_, outcome)| outcome.is_err()).map(|(step, _)| step.state));
    record_undo(data_dir, jid, &journal, period, |state| !staying.contains(&state));
    if let Some(writer) = &mut writer {
        writer.add(Record::Undone { by: jid });
        drop(writer.sync());
    }
    outcomes
}

/// Adds the `outcomes` of one stage to `report`, without the secrets that the minion knows.
fn add_outcomes(data_dir: &Path, report: &mut UndoReport, outcomes: Vec<StepOutcome>) {
    let secrets = KnownSecrets::load(data_dir);
    let mut undone = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(step) => undone.push(secrets.mask(&step)),
            Err(change) if report.not_undone.contains(&change) => {}
            Err(change) => report.not_undone.push(secrets.mask(&change)),
        }
    }

    if let Some(excess @ 1..) = undone.len().checked_sub(UNDONE_LINES_MAX) {
        undone.truncate(UNDONE_LINES_MAX);
        undone.push(format!("and {excess} more"));
    }
    report.undone.extend(undone);
}

/// Returns the id of the current boot, or nothing if `host` has none.
fn boot_id(host: &Host) -> String {
    host.read_text(Path::new("/").join(BOOT_ID_FILE)).ok().flatten().unwrap_or_default()
}
