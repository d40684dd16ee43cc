//! Runs a drill from its first lease to its last note.
//!
//! A drill acquires a lease at every master, observes the steady state, and performs the plan's
//! steps. It then undoes the faults, waits for the cluster to recover, and collects the final state
//! of its test jobs. If the guard finds a reason to abort, the drill skips ahead to the undo.
//!
//! A single loop owns the notes and the guard. Once the leases are held, every path leads through
//! the undo, and an undo that is not acknowledged is reported. If this process dies, the leases
//! expire, and the masters revert the faults and undo the changes themselves.

use crate::actions::{DownedMasters, StepExecutor};
use crate::clients::MasterClients;
use crate::guard::{AbortReason, Guard, GuardLimits};
use crate::note::{Note, Phase};
use crate::plan::{Plan, VoterFloor};
use crate::probe::{self, ProbeContext};
use crate::scenario::Scenario;
use crate::undo::{self, LEASE_MS, PendingUndos};
use crate::{health, tally};
use parking_lot::Mutex;
use saltern_api_types::drill::DrillRequest;
use saltern_client::ClientError;
use saltern_wire::io::Clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The interval at which a running drill renews its lease at every master. A master whose lease
/// expires reverts the drill's faults by itself.
const RENEW_INTERVAL: Duration = Duration::from_millis(1_500);

/// The capacity of the channel that carries recorded actions and observations to the drill's main
/// loop. A drill produces a few hundred per second.
const NOTES_MAX: usize = 16_384;

/// The interval at which a drill checks its time-based limits for aborting, and at which it polls
/// the masters while undoing its faults.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time to wait for a healthy cluster before faults are injected. One late response on
/// a busy machine should not abort the drill.
const STEADY_TIMEOUT: Duration = Duration::from_secs(15);

/// The time for which an undo is retried before it is reported as failed.
const UNDO_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum time to wait for the last test jobs at the end of a drill.
const LAST_JOBS_TIMEOUT: Duration = Duration::from_secs(25);

/// A receiver of a running drill's progress, such as the terminal.
pub trait DrillObserver: Send {
    /// Receives a message for the operator. `at_ms` is its time in milliseconds since the drill
    /// began.
    fn on_message(&mut self, at_ms: u64, message: &str);
    /// Receives every note that the drill records, for example to update a status line.
    fn on_note(&mut self, note: &Note);
}

/// A planned drill with everything that is needed to run it.
pub struct DrillRunner {
    /// The clients for the cluster's masters.
    pub clients: MasterClients,
    /// The id of this run of the drill.
    pub drill: String,
    /// The scenario to run.
    pub scenario: Scenario,
    /// The scenario's steps, resolved for this cluster.
    pub plan: Plan,
    /// The rule for how many voters must stay up.
    pub floor: VoterFloor,
    /// The canaries: the minions that receive test jobs during the drill.
    pub canaries: Vec<String>,
    /// The minion that the drill may revoke or lock out, if the operator named one.
    pub sacrificed_minion: Option<String>,
    /// The number of minions that were connected before the drill. At least as many must be
    /// connected at its end.
    pub minions: u64,
    /// The starting value of the counter from which canary writes (the drill's test writes) take
    /// their values.
    pub first_value: u64,
    /// The clock that timestamps the notes.
    pub clock: Arc<dyn Clock>,
}

/// The raw result of running a drill, before it is compared with the scenario's objectives.
pub struct DrillOutcome {
    /// All recorded actions and observations, in the order in which they arrived.
    pub notes: Vec<Note>,
    /// The reason why the drill was aborted, or `None` if it ran to its end.
    pub aborted: Option<AbortReason>,
}

impl DrillRunner {
    /// Acquires the drill's lease at every master. A master accepts faults only while the lease is
    /// held, and reverts them if it expires.
    ///
    /// Fails if any master refuses or does not respond. The leases at the other masters are then
    /// released again.
    pub async fn begin(&self) -> Result<(), ClientError> {
        let drill = self.drill.clone();
        let title = self.scenario.title.clone();
        let responses = self
            .clients
            .send_to_all(&DrillRequest::Begin { drill, title, lease_ms: LEASE_MS })
            .await;
        for (_, response) in responses {
            if let Err(error) = response {
                self.end().await;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Releases the drill's lease at every master. If a master misses the request, its lease
    /// expires by itself.
    pub async fn end(&self) {
        drop(self.clients.send_to_all(&DrillRequest::End { drill: self.drill.clone() }).await);
    }

    /// Runs the drill, undoes its faults and releases its lease at every master. Returns the
    /// recorded actions and observations (notes), and the reason if the drill was aborted.
    ///
    /// [`Self::begin`] must have acquired the leases first. A lease is a master's time-limited
    /// permission for this drill to inject faults. Cancelling `interrupted` aborts the drill, but
    /// the undo still runs.
    pub async fn run(
        &self,
        interrupted: CancellationToken,
        observer: &mut dyn DrillObserver,
    ) -> DrillOutcome {
        let (sender, mut receiver) = mpsc::channel(NOTES_MAX);
        let stop_probes = CancellationToken::new();
        let stop_renewing = CancellationToken::new();

        let context = ProbeContext {
            clients: self.clients.clone(),
            drill: self.drill.clone(),
            notes: sender,
            clock: Arc::clone(&self.clock),
            began: self.clock.monotonic(),
            last_value: Arc::new(AtomicU64::new(self.first_value)),
            stop: stop_probes.clone(),
        };

        // Start the probes that observe the cluster, and keep renewing the leases in the
        // background.
        let mut probe_tasks = JoinSet::new();
        probe::start(&context, &self.scenario.probes, &self.canaries, &mut probe_tasks);
        let mut renew_task = JoinSet::new();
        let pending_undos = PendingUndos::new(&self.drill, &self.scenario.title);
        renew_task.spawn(renew_leases(
            self.clients.clone(),
            pending_undos.clone(),
            stop_renewing.clone(),
        ));

        // Set up the executor of the steps, and the guard, which watches the notes for reasons to
        // abort.
        let downed = DownedMasters::default();
        let abort = CancellationToken::new();

        let executor = StepExecutor {
            context: context.clone(),
            downed: downed.clone(),
            floor: self.floor.clone(),
            pending_undos: pending_undos.clone(),
            sacrificed_minion: self.sacrificed_minion.clone(),
            masters: self.clients.names(),
            canaries: self.canaries.clone(),
            failure: Mutex::default(),
        };

        let mut recorder =
            NoteRecorder { guard: Guard::new(self.limits()), notes: Vec::new(), observer };
        let injection = self.run_steady_and_injection(&executor, &abort);
        tokio::pin!(injection);

        // Run the steady phase, which observes the healthy cluster, and then the faults. Meanwhile,
        // record notes and abort if the guard finds a reason.
        loop {
            tokio::select! {
                biased;
                () = &mut injection => break,
                Some(note) = receiver.recv() => recorder.record(note),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }

            if interrupted.is_cancelled() {
                recorder.guard.handle_interrupt();
            }

            recorder.guard.handle_time(context.elapsed_ms(), &downed.names());
            if recorder.guard.reason().is_some() {
                abort.cancel();
            }
        }

        // Undo the faults and wait for recovery, whether or not the drill was aborted.
        let finishing = self.finish(&context, &pending_undos, &stop_probes, probe_tasks, &abort);
        tokio::pin!(finishing);

        let unacknowledged = loop {
            tokio::select! {
                biased;
                unacknowledged = &mut finishing => break unacknowledged,
                Some(note) = receiver.recv() => {
                    recorder.record(note);
                    recorder.guard.handle_time(context.elapsed_ms(), &downed.names());
                }
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    recorder.guard.handle_time(context.elapsed_ms(), &downed.names());
                }
            }
        };

        // Stop renewing before releasing the leases, and then collect the last notes.
        stop_renewing.cancel();
        while renew_task.join_next().await.is_some() {}
        self.end().await;
        while let Ok(note) = receiver.try_recv() {
            recorder.record(note);
        }

        // Report the guard's reason, or else a failed step, or else an undo that was not confirmed.
        let aborted = recorder
            .guard
            .reason()
            .cloned()
            .or(executor.failure_reason())
            .or(unacknowledged.map(AbortReason::Undo));
        DrillOutcome { notes: recorder.notes, aborted }
    }

    /// Returns the limits beyond which this drill is aborted, taken from its scenario and plan.
    fn limits(&self) -> GuardLimits {
        GuardLimits {
            write_gap_ms: self.scenario.objectives.write_gap_ms,
            error_percent: self.scenario.abort.error_percent,
            error_s: self.scenario.abort.error_s,
            free_space_percent_min: self.scenario.abort.free_space_percent_min,
            below_quorum: self.scenario.preconditions.below_quorum,
            disks: self.plan.disks.clone(),
        }
    }

    /// Runs the first two phases of the drill: observes the steady state, and then performs the
    /// plan's steps. Returns early if `abort` is cancelled, or if the cluster is unhealthy before
    /// the first step.
    async fn run_steady_and_injection(&self, executor: &StepExecutor, abort: &CancellationToken) {
        let context = &executor.context;
        context.record(Note::Phase { at_ms: context.elapsed_ms(), phase: Phase::Steady }).await;
        let steady = async {
            tokio::time::sleep(Duration::from_secs(self.scenario.probes.steady_s)).await;
            health::wait_until_healthy(&self.clients, STEADY_TIMEOUT, None).await
        };
        let health = tokio::select! {
            health = steady => health,
            () = abort.cancelled() => return,
        };
        if let Err(problem) = health {
            executor.fail(AbortReason::Steady(problem));
            return;
        }

        context.record(Note::Phase { at_ms: context.elapsed_ms(), phase: Phase::Injection }).await;
        tokio::select! {
            () = executor.perform(&self.plan.steps) => {}
            () = abort.cancelled() => context.remark("drill aborted; undoing all faults and \
                                                      changes").await,
        }
    }

    /// Runs the last phases of the drill: undoes all faults, waits for the cluster to recover, and
    /// stops the probes. Returns a description of the undos that were not acknowledged, or `None`
    /// if all were.
    async fn finish(
        &self,
        context: &ProbeContext,
        pending_undos: &PendingUndos,
        stop_probes: &CancellationToken,
        mut probe_tasks: JoinSet<()>,
        abort: &CancellationToken,
    ) -> Option<String> {
        context.record(Note::Phase { at_ms: context.elapsed_ms(), phase: Phase::Undo }).await;
        let unacknowledged = self.undo(context, pending_undos).await;

        context.record(Note::Phase { at_ms: context.elapsed_ms(), phase: Phase::Recovery }).await;
        let recovery_timeout = Duration::from_secs(self.scenario.recovery_s);
        if let Err(problem) =
            health::wait_until_healthy(&self.clients, recovery_timeout, Some(self.minions)).await
        {
            context.record(Note::Unwell { at_ms: context.elapsed_ms(), words: problem }).await;
        }
        if !abort.is_cancelled() {
            // Observe the recovered cluster for as long as the steady state was observed before.
            tokio::time::sleep(Duration::from_secs(self.scenario.probes.steady_s)).await;
        }

        // Stop the probes. They still follow their last test (canary) jobs for a while. The `Tally`
        // phase collects the results of those jobs.
        stop_probes.cancel();
        context.record(Note::Phase { at_ms: context.elapsed_ms(), phase: Phase::Tally }).await;
        let jobs = async { while probe_tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(LAST_JOBS_TIMEOUT, jobs).await.is_err() {
            context
                .remark(
                    "timed out waiting for the last test jobs to finish; checking the results so \
                     far",
                )
                .await;
        }

        unacknowledged
    }

    /// Collects the final state of every test job of the drill, both from the masters and from the
    /// minions' own logs, and appends it to the notes in `outcome`.
    pub async fn tally(&self, outcome: &mut DrillOutcome) {
        let run_time = Duration::from_millis(self.scenario.probes.mark_runs_ms);
        let notes = tally::collect_job_results(
            &self.clients,
            self.clock.as_ref(),
            &self.drill,
            &outcome.notes,
            &self.canaries,
            run_time,
        )
        .await;
        outcome.notes.extend(notes);
    }

    /// Reverts the faults on every master and then undoes the cluster-wide changes, retrying each
    /// for a limited time. Returns a description of the undos that failed, or `None` if all
    /// succeeded.
    async fn undo(&self, context: &ProbeContext, pending_undos: &PendingUndos) -> Option<String> {
        // Repeat the revert request until every master reports no faults.
        let mut unconfirmed: BTreeSet<String> = self.clients.names().into_iter().collect();
        let mut last_problem = String::new();
        let revert_all = async {
            while !unconfirmed.is_empty() {
                for name in unconfirmed.clone() {
                    // A restarted master has no lease until the next renewal, so it refuses to
                    // revert. That is fine if its status shows no faults.
                    match self
                        .clients
                        .send(&name, &DrillRequest::Revert { drill: self.drill.clone() })
                        .await
                    {
                        Ok(view) if view.faults.is_empty() => drop(unconfirmed.remove(&name)),
                        Ok(_) => last_problem = format!("a fault is still active on master {name}"),
                        Err(error) => match self.clients.view(&name).await {
                            Ok(view) if view.faults.is_empty() => drop(unconfirmed.remove(&name)),
                            Ok(_) | Err(_) => last_problem = format!("{name}: {error}"),
                        },
                    }
                }

                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };

        if tokio::time::timeout(UNDO_TIMEOUT, revert_all).await.is_err() {
            context
                .remark(format!(
                    "no confirmation that the faults were undone on {}",
                    unconfirmed.iter().cloned().collect::<Vec<_>>().join(", ")
                ))
                .await;
        }

        let mut failed: Vec<String> =
            unconfirmed.into_iter().map(|name| format!("{name} ({last_problem})")).collect();

        // Undo the remaining cluster-wide changes, such as drains and rejected keys.
        for pending in pending_undos.remaining() {
            match undo::perform(&pending, &self.clients, UNDO_TIMEOUT).await {
                Ok(()) => pending_undos.remove(&pending),
                // The masters keep retrying this undo themselves after the drill has ended.
                Err(error) => failed.push(format!("{pending}: {error}")),
            }
        }

        (!failed.is_empty()).then(|| failed.join("; "))
    }
}

/// The collector of a drill's notes (its actions and observations). It also passes each note to the
/// guard, which decides whether to abort, and to the observer, which shows progress.
struct NoteRecorder<'a> {
    guard: Guard,
    notes: Vec<Note>,
    observer: &'a mut dyn DrillObserver,
}

impl NoteRecorder<'_> {
    /// Stores `note`, after checking it for a reason to abort the drill and reporting it to the
    /// progress display.
    fn record(&mut self, note: Note) {
        self.guard.handle_note(&note);
        match &note {
            Note::Phase { at_ms, phase } => {
                self.observer.on_message(*at_ms, &format!("— {} —", phase.name()))
            }
            Note::Remark { at_ms, words } => self.observer.on_message(*at_ms, words),
            Note::Unwell { at_ms, words } => {
                self.observer.on_message(*at_ms, &format!("the cluster did not recover: {words}"))
            }
            Note::Fault { .. }
            | Note::Write { .. }
            | Note::Read { .. }
            | Note::Job { .. }
            | Note::Status { .. }
            | Note::Silent { .. }
            | Note::Moved { .. }
            | Note::Hash { .. }
            | Note::FreeSpace { .. }
            | Note::Revoked { .. }
            | Note::Served { .. }
            | Note::JobRecord { .. }
            | Note::Ran { .. }
            | Note::Workload { .. }
            | Note::LockedOut { .. }
            | Note::Restored { .. } => {}
        }

        self.observer.on_note(&note);
        self.notes.push(note);
    }
}

/// Renews the drill's lease at every master until `stop` is cancelled. A renewal also restores the
/// lease of a master that lost it in a restart.
async fn renew_leases(
    clients: MasterClients,
    pending_undos: PendingUndos,
    stop: CancellationToken,
) {
    loop {
        let request = pending_undos.renewal_request();
        let mut requests = JoinSet::new();
        for name in clients.names() {
            let clients = clients.clone();
            let request = request.clone();
            // Use one task per master, so that an unresponsive master delays only its own renewal.
            requests.spawn(async move { drop(clients.send(&name, &request).await) });
        }

        tokio::select! {
            () = tokio::time::sleep(RENEW_INTERVAL) => {}
            () = stop.cancelled() => {
                // Wait for the renewals in flight. If one arrived after the drill's end, it would
                // acquire a lease that is never released.
                while requests.join_next().await.is_some() {}
                return;
            }
        }
    }
}
