//! The agent's state, and the code that carries out the decisions of the job rules. The agent's
//! loop owns this state.
//!
//! No method here awaits anything. A slow operation becomes a future in [`AgentCore::futures`] or a
//! call to the master, and its result comes back through the loop. Disk operations do block for the
//! duration of an fsync. That is acceptable, because a minion journals only a few jobs per second.

use super::calls::Calls;
use super::grain_store::GrainStore;
use super::loop_handle::{LoopHandle, LoopRequest};
use super::outcomes::PendingCleanup;
use super::packages::{FinishedCollection, PackageWatch};
use super::revocation::Revocation;
use super::scheduler::ScheduledRuns;
use super::stall::StallDetector;
use super::statistics::{FinishedSample, Sampling};
use super::{StartError, agent_functions};
use crate::attach::{
    Candidates, LivenessTimeouts, MinionLocation, NO_QUORUM_SPREAD, NO_QUORUM_TIMEOUT, jittered,
};
use crate::config::Config;
use crate::delivery::{Delivery, OutcomeLocation};
use crate::dir::MinionDataDir;
use crate::disk_reserve::DataDirProblem;
use crate::event_outbox::EventOutbox;
use crate::executor::{Executor, JobSpec, killed_outcome};
use crate::freshness::Freshness;
use crate::job_rules::{Action, JobCapacity, Rules};
use crate::journal::{Journal, JournalError, JournalHealth};
use crate::ledger::LedgerStatus;
use crate::mine::MineValues;
use crate::modules::{self, Context, Invocation};
use crate::outbox::Outbox;
use crate::refusals::{Refusals, RefusedFrameTotals, reason_of_job};
use crate::schedule::Scheduler;
use crate::trust::Trust;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use saltern_states::definitions::DefinitionStore;
use saltern_states::masters::MasterCallError;
use saltern_wire::agent::AgentReport;
use saltern_wire::catalog::{self, Runner};
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::io::{Io, draw};
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart};
use saltern_wire::peer::PeerCallId;
use saltern_wire::session::KeyStatus;
use saltern_wire::{JobId, fault_point};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The file in the data directory that records which masters answered at which address.
const ROUTES_FILE: &str = "routes";

/// The file in the data directory that records the due times and the runs of the minion's
/// schedules.
const RUN_LOG_FILE: &str = "scheduled_runs";

/// The context with which the key of that file is derived from the minion's identity.
const RUN_LOG_KEY_CONTEXT: &str = "saltern 2026 scheduled runs of a minion";

/// The interval for polling jobs whose processes were started by an earlier agent process. This
/// agent gets no notification when they end.
const ADOPTED_POLL: Duration = Duration::from_millis(250);

/// The minimum time between two checks of the data directory while no job arrives. The loop does
/// not wake up just for these checks.
const CHECK_DIR_EVERY: Duration = Duration::from_secs(5);

/// The interval for reporting the progress of a state run to the masters. A shorter run reports no
/// progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// The maximum number of bytes of uncommitted outcomes held in memory. Above this limit, pure jobs
/// (those without side effects) are refused until some outcomes are committed.
const MEMORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The result of a future that the agent's loop has run to completion.
pub(super) enum FinishedWork {
    /// The outcome of a pure job, which has no side effects and is not in the journal.
    Pure(JobId, Outcome),
    /// The outcome of a journalled job that ran inside the agent's process.
    InAgent(JobId, Outcome),
    /// A sample of the host's statistics.
    Sample(Box<FinishedSample>),
    /// A collection of the host's packages.
    Packages(Box<FinishedCollection>),
    /// The result of an attempt to carry out a deferred `saltutil.revoke_auth`.
    Revocation(PeerCallId, Result<(), MasterCallError>),
    /// The end of a background operation that reports its own result, such as a mine update.
    Nothing,
}

/// A job that is in the journal and has no outcome on disk yet.
#[derive(Default)]
pub(super) struct RunningJob {
    /// The job's description and pid, for `saltutil.running` and similar functions.
    pub(super) spec: Option<JobSpec>,
    /// Whether the agent must poll the job, because it gets no notification when the job ends.
    pub(super) needs_polling: bool,
    /// The outcome of a finished job that could not be written to disk. The write is retried.
    pub(super) unwritten_outcome: Option<Box<Outcome>>,
    /// The token that cancels the job, if the job runs inside the agent's process.
    pub(super) token: Option<CancellationToken>,
    /// The latest reboot after which this agent has started the job again.
    pub(super) continued_after: Option<saltern_states::PendingReboot>,
}

/// The complete state of the minion's agent, which its event loop owns.
pub(super) struct AgentCore {
    pub(super) config: Config,
    pub(super) io: Io,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) dir: MinionDataDir,
    pub(super) identity: Identity,
    pub(super) incarnation: u64,
    /// The status report that the agent sends to its masters.
    pub(super) report: AgentReport,
    pub(super) rules: Rules,
    /// The proof that the minion's master list is the newest one.
    pub(super) freshness: Freshness,
    pub(super) journal: Journal,
    pub(super) outbox: Outbox,
    pub(super) events: EventOutbox,
    /// Whether this agent process has queued its start event.
    pub(super) has_announced_start: bool,
    pub(super) delivery: Delivery,
    pub(super) settling: PendingCleanup,
    pub(super) refusals: Refusals,
    pub(super) frames_refused: RefusedFrameTotals,
    /// The accepted jobs whose acceptance the masters may not have committed yet.
    pub(super) to_accept: BTreeSet<JobId>,
    /// The batched jobs that are waiting for the masters to allow or deny their start on this
    /// minion.
    pub(super) to_claim: BTreeSet<JobId>,
    pub(super) candidates: Candidates,
    pub(super) calls: Calls,
    pub(super) mine: MineValues,
    /// The time of the next periodic mine update, if any.
    mine_due: Option<Duration>,
    /// Whether the first mine update still waits for the report of the grains, without which the
    /// masters cannot render the pillar.
    pub(super) mine_awaits_grains: bool,
    pub(super) facts: GrainStore,
    /// The minion's schedules and beacons.
    pub(super) definitions: DefinitionStore,
    pub(super) scheduled: ScheduledRuns,
    /// The host's statistics, or `None` if this minion samples none.
    pub(super) sampling: Option<Sampling>,
    /// The watch on the host's packages, or `None` if this minion collects none.
    pub(super) packages: Option<PackageWatch>,
    pub(super) running: BTreeMap<JobId, RunningJob>,
    /// The time at which the minion last connected to a master for its primary session.
    pub(super) connected_at: Duration,
    /// The last job that was submitted before the minion could receive it.
    pub(super) kept_job: Option<JobId>,
    /// The time at which the jobs that need polling are next checked.
    next_job_poll: Duration,
    /// The time at which the progress of a state run is next reported to the masters.
    next_progress: Option<Duration>,
    /// The time at which the data directory is next checked.
    next_dir_check: Duration,
    /// The detector for pauses of the agent, after which buffered messages may be stale.
    pub(super) stall: StallDetector,
    /// The status of the minion's key, as last reported by a master.
    pub(super) key_status: Option<KeyStatus>,
    /// The deletion of the minion's own key, while it waits for the returns of jobs.
    pub(super) revocation: Option<Revocation>,
    /// The jobs and background operations that run as futures inside the agent's loop.
    pub(super) futures: FuturesUnordered<BoxFuture<'static, FinishedWork>>,
    pub(super) loop_handle: LoopHandle,
    /// The channel on which the executor reports jobs that have ended.
    pub(super) ended: mpsc::UnboundedSender<JobId>,
}

/// The channels on which the agent's loop receives requests from running functions and the IDs of
/// jobs that have ended.
pub(super) struct LoopReceivers {
    pub(super) requests: mpsc::Receiver<LoopRequest>,
    pub(super) ended: mpsc::UnboundedReceiver<JobId>,
}

impl AgentCore {
    /// Builds the agent's state from the data directory, and recovers the jobs that an earlier
    /// agent process left unfinished.
    ///
    /// Fails like [`super::check_masters`], or if the files in the data directory cannot be opened.
    pub(super) fn open(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
    ) -> Result<(Self, LoopReceivers), StartError> {
        super::check_masters(&config)?;

        // A minion without masters trusts no cluster, even if it belonged to one earlier.
        let has_masters = !config.states.is_masterless;
        let pinned = config.ca_fingerprint.filter(|_| has_masters).unwrap_or(Fingerprint([0; 32]));

        let dir = MinionDataDir::open(io.disk.clone(), &config.data_dir)?;
        let identity = dir.identity(io.entropy.as_ref())?;
        let (mut incarnation_record, is_new_dir) =
            dir.load_or_create_incarnation(io.clock.as_ref(), io.entropy.as_ref())?;
        let (mut journal, ledger, health) = Journal::open(io.disk.clone(), dir.journal())?;
        dir.mark_masterless(config.masterless_trees().as_ref())?;

        // Start from the master list that was stored on disk, if there is one.
        let mut trust = Trust::new(pinned);
        if has_masters && let Some(stored) = dir.master_list()? {
            // The list may have been stored under another `ca_fingerprint`. The current
            // configuration takes precedence.
            if let Err(error) = trust.handle_master_list(stored.ca, &stored.master_list) {
                tracing::warn!(%error, "ignoring the saved master list, which cannot be verified; \
                                        connecting to the configured masters instead, no action is \
                                        needed if that succeeds");
            }
        }

        // The rules decide what to do with each offered job. The ledger is their record of known
        // jobs, which the journal persists.
        let mut rules = Rules::new(trust, ledger);
        rules.salt = config.states.salt.clone();
        rules.retention = config.journal_retention;

        // Without a complete journal, the minion cannot tell which jobs have already run. Choose a
        // new incarnation (the number that identifies this data directory's history), and refuse
        // all older jobs.
        if health == JournalHealth::Damaged || (health == JournalHealth::New && !is_new_dir) {
            tracing::error!(
                "the journal that records which jobs have run is corrupt or missing; jobs created \
                 before the next contact with a master are skipped so that none runs twice; check \
                 the disk, and submit those jobs again if they are still needed"
            );
            incarnation_record = dir.create_incarnation(
                Some(incarnation_record),
                io.clock.as_ref(),
                io.entropy.as_ref(),
            )?;
            let entries = rules.handle_journal_lost();
            journal.append(&entries, rules.ledger())?;
        }

        // Collect the masters to dial, from the configuration, the master list and the addresses
        // that worked before.
        let home = MinionLocation { region: config.region.clone(), zone: config.zone.clone() };
        let mut candidates = Candidates::new(config.id.clone(), home, &config.masters);
        candidates.handle_master_list(rules.trust.masters());

        match dir.load_record(ROUTES_FILE).map(Option::unwrap_or_default) {
            Ok(routes) => candidates.restore_routes(routes),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "ignoring the saved addresses of masters; they will be discovered again, no \
                     action is needed"
                );
            }
        }

        let has_bridge = config.states.salt.bridge;
        let definitions =
            DefinitionStore::open(dir.clone(), &config.schedule, &config.beacons, has_bridge)?;

        let path = dir.root().join(RUN_LOG_FILE);
        let sealer =
            Sealer::new(blake3::derive_key(RUN_LOG_KEY_CONTEXT, identity.seed().as_slice()));
        let mut scheduler = Scheduler::open(
            config.id.clone(),
            io.disk.clone(),
            path.clone(),
            sealer,
            io.entropy.clone(),
        )
        .map_err(|source| JournalError { path, source })?;
        if config.startup.is_repeated {
            scheduler.skip_runs_on_start();
        }

        let (request_sender, request_receiver) = mpsc::channel(64);
        let (ended, ended_receiver) = mpsc::unbounded_channel();
        let mine_functions = Arc::new(config.mine_functions.clone());
        let now = io.clock.monotonic();
        let has_pillar = executor.location().is_some();
        let sampling = Sampling::open(&config, &io, executor.as_ref());
        let newest_row =
            sampling.as_ref().map(|sampling| sampling.newest.clone()).unwrap_or_default();
        let mut core = Self {
            outbox: Outbox::open(io.disk.clone(), dir.outbox())?,
            events: EventOutbox::open(io.disk.clone(), io.clock.clone(), dir.event_outbox())?,
            has_announced_start: config.startup.is_repeated,
            scheduled: ScheduledRuns::new(scheduler),
            mine: MineValues::open(dir.clone(), incarnation_record.incarnation)?,
            facts: GrainStore::open(
                dir.clone(),
                config.id.clone(),
                config.grains.clone(),
                executor.facts(),
            )?,
            loop_handle: LoopHandle {
                beacons: super::beacons::handle(
                    &request_sender,
                    &config.states,
                    executor.location(),
                    newest_row.clone(),
                ),
                newest_row,
                requests: request_sender,
                executor: executor.clone(),
                mine_functions,
                states: Arc::new(config.states.clone()),
            },
            mine_due: (!config.mine_functions.is_empty() || has_pillar).then_some(now),
            mine_awaits_grains: has_pillar,
            incarnation: incarnation_record.incarnation,
            // The random number identifies this agent process, so that masters can notice two
            // agents with the same key.
            report: AgentReport {
                number: u64::from_be_bytes(draw(io.entropy.as_ref())),
                ..AgentReport::default()
            },
            freshness: Freshness::default(),
            delivery: Delivery::default(),
            settling: PendingCleanup::default(),
            refusals: Refusals::default(),
            frames_refused: RefusedFrameTotals::default(),
            to_accept: BTreeSet::new(),
            to_claim: BTreeSet::new(),
            calls: Calls::default(),
            running: BTreeMap::new(),
            connected_at: now,
            kept_job: None,
            next_job_poll: now,
            next_progress: None,
            next_dir_check: now,
            stall: StallDetector::default(),
            key_status: None,
            revocation: None,
            futures: FuturesUnordered::new(),
            sampling,
            packages: PackageWatch::open(&config, &dir, executor.as_ref()),
            definitions,
            config,
            io,
            executor,
            dir,
            identity,
            rules,
            journal,
            candidates,
            ended,
        };

        core.recover()?;
        core.start_beacons();
        core.recover_schedules()?;
        core.report_invalid_definitions();
        Ok((core, LoopReceivers { requests: request_receiver, ended: ended_receiver }))
    }

    /// Resumes the work of an earlier agent process: queues its uncommitted outcomes, and takes
    /// over its unfinished jobs, including batched jobs that still wait for permission to start. A
    /// job that is no longer running and has no outcome is reported as interrupted.
    fn recover(&mut self) -> Result<(), StartError> {
        // Queue the outcomes in the on-disk outbox for delivery. Delete those that the masters have
        // already committed (`Settled`). An outcome under a local jid has no job yet.
        for jid in self.outbox.jobs().filter(|jid| !jid.is_local()).collect::<Vec<_>>() {
            if matches!(self.rules.ledger().get(jid), Some(LedgerStatus::Settled { .. })) {
                self.outbox.remove(jid)?;
                self.dir.remove_job_markers(jid)?;
            } else {
                self.delivery.add(jid, OutcomeLocation::Disk);
            }
        }

        // Report all open jobs as accepted again, and adopt those that have no outcome.
        let open: Vec<JobId> = self.rules.ledger().open_jobs().map(|(jid, _, _)| jid).collect();
        for jid in open {
            self.to_accept.insert(jid);
            if self.delivery.contains(jid) {
                continue;
            }

            let running = RunningJob {
                spec: self.executor.started_job(jid),
                needs_polling: true,
                ..RunningJob::default()
            };
            self.running.insert(jid, running);
            self.check_job(jid);
        }

        // Ask again for permission to start the batched jobs that have no outcome.
        self.to_claim = self
            .rules
            .ledger()
            .claimed_jobs()
            .filter(|jid| !self.delivery.contains(*jid))
            .collect();
        Ok(())
    }

    /// Returns the context for running a function: the minion's ID, grains, clock and output limit.
    pub(super) fn context(&self) -> Context {
        Context {
            id: self.config.id.clone(),
            grains: self.facts.current(),
            clock: self.io.clock.clone(),
            output_bytes_max: self.config.output_bytes_max,
            reference: self.config.reference,
            job: None,
        }
    }

    /// Returns the timeouts for judging whether a master is alive, with fresh random jitter.
    pub(super) fn liveness_timeouts(&self) -> LivenessTimeouts {
        let random = u64::from_be_bytes(draw(self.io.entropy.as_ref()));
        let interval = self.config.ping_interval;
        LivenessTimeouts {
            no_quorum: NO_QUORUM_TIMEOUT + jittered(NO_QUORUM_SPREAD, random),
            ping_interval: interval,
            ping_phase: jittered(interval, random.rotate_left(32)),
            ping_timeout: self.config.ping_timeout,
            keepalive_silence_max: self.config.keepalive_silence_max,
        }
    }

    /// Checks whether the minion can accept another job. The result holds a reason for refusal if
    /// the data directory is unwritable, the outbox is too large or too old, or too many jobs are
    /// running.
    pub(super) fn check_capacity(&mut self) -> JobCapacity {
        if let Some(reason) = self.refusal_of_host() {
            return JobCapacity {
                refusal_reason: Some(reason),
                too_many_running: self.too_many_running(),
            };
        }

        // The outbox holds the job outcomes that the masters have not committed yet. Find its size
        // and the age of its oldest job.
        let config = &self.config;
        let outbox_bytes = self.outbox.bytes();
        let oldest = self.rules.ledger().open_jobs().find(|(jid, _, _)| self.outbox.contains(*jid));
        let age = oldest.map_or(Duration::ZERO, |(_, opened, _)| self.rules.time().since(opened));

        let reason = if outbox_bytes >= config.outbox_bytes_max {
            Some(format!(
                "its unsent job results ({outbox_bytes} bytes) have reached outbox_bytes_max \
                 ({}); check that the minion is connected and that the cluster has a quorum",
                config.outbox_bytes_max
            ))
        } else if age >= config.outbox_age_max {
            let age = saltern_wire::time::human(age);
            Some(format!(
                "a job result has been waiting for {age} to be stored by the masters, which \
                 exceeds outbox_age_seconds_max; check that the minion is connected and that the \
                 cluster has a quorum"
            ))
        } else {
            None
        };

        JobCapacity { refusal_reason: reason, too_many_running: None }
    }

    /// Returns the reason why the host cannot start a job now, or `None` if it can. The reason is
    /// that the data directory is unwritable, or that too many jobs are running.
    pub(super) fn refusal_of_host(&mut self) -> Option<String> {
        if let Some(DataDirProblem { text, refuses_jobs: true }) = self.check_dir() {
            return Some(text);
        }

        self.too_many_running().map(|running| {
            format!(
                "the number of running jobs ({running}) has reached jobs_running_max ({}); try \
                 again later, or raise the limit",
                self.config.jobs_running_max
            )
        })
    }

    /// Returns the number of running jobs, if it has reached `jobs_running_max`.
    fn too_many_running(&self) -> Option<usize> {
        // Count the batched jobs that wait for a slot too, because they start without another
        // check.
        let running = self.running.len() + self.to_claim.len();
        (running >= self.config.jobs_running_max).then_some(running)
    }

    /// Checks and repairs the data directory, and returns any remaining problem. Logs each change
    /// of the problem, and puts it in the status report for the masters.
    fn check_dir(&mut self) -> Option<DataDirProblem> {
        let problem = self.executor.check_dir();
        let text = problem.as_ref().map(|problem| problem.text.clone());
        match &text {
            same if *same == self.report.trouble => {}
            Some(text) => tracing::error!("{}: {text}", self.config.id),
            None => tracing::info!("data directory is writable again"),
        }

        self.report.trouble = text;
        problem
    }

    /// Carries out the job rules' `actions`, in order. If a write to the journal fails, skips all
    /// remaining actions and refuses the affected jobs instead.
    pub(super) fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            if let Some(jid) = action.taken_job() {
                self.report.forget_ignored(jid);
            }

            match action {
                Action::Journal(entries) => {
                    if let Err(error) = self.journal.append(&entries, self.rules.ledger()) {
                        self.log_refusal("journal_unwritable", &error);
                        let refusals = self.rules.handle_unwritable(&entries, &error.to_string());
                        self.perform(refusals);
                        return;
                    }
                }

                // Run the job in a supervisor, a separate process that outlives the agent.
                Action::Start(job) => {
                    fault_point!("job.start.before");
                    self.start(&job);
                    fault_point!("job.start.after");
                }
                Action::RunInAgent(job) => {
                    fault_point!("job.start.before");
                    self.start_in_agent(&job);
                    fault_point!("job.start.after");
                }

                // A pure job has no side effects, so it runs in this process without a journal
                // entry.
                Action::RunPure(job) => self.run_pure(&job),
                // Queue a report to the masters that the minion has accepted the job.
                Action::Accept(jid) => drop(self.to_accept.insert(jid)),
                // Queue a request for permission to start a batched job.
                Action::Claim(jid) => drop(self.to_claim.insert(jid)),
                // The job is in the journal but will not start. Store its outcome on disk.
                Action::Conclude(jid, outcome) => self.store_outcome(jid, *outcome),
                // The job was refused, and its outcome is held only in memory.
                Action::SendOutcome(jid, outcome) => {
                    tracing::warn!(%jid, reason = %outcome.value, "minion refused a job and will not run it; fix the reported \
                                 reason, then submit the job again");
                    self.deliver_from_memory(jid, &outcome);
                }
                Action::Ignore(jid, reason) => {
                    if let Some((jid, cause)) = jid.zip(reason.cause()) {
                        self.report.record_ignored(jid, cause);
                    }
                    self.log_ignored(jid, &reason);
                }
            }
        }
    }

    /// Logs an ignored job. Unless ignoring it is routine, also counts it as a refusal.
    fn log_ignored(&mut self, jid: Option<JobId>, ignored: &crate::job_rules::IgnoreReason) {
        let jid = jid.map_or_else(|| "?".to_owned(), |jid| jid.to_string());
        match reason_of_job(ignored) {
            None => tracing::debug!(jid, reason = %ignored, "ignored a job"),
            Some(reason) => {
                if let Some(more) = self.refusals.count(reason, self.io.clock.monotonic()) {
                    tracing::warn!(jid, reason = %ignored, more, "ignored a job, so it does not run now; if `saltern job show` \
                                 still lists no result from this minion later, fix the reported \
                                 reason and submit the job again");
                }
            }
        }
    }

    /// Counts a refusal under the counter name `reason`, and logs `cause` as an error, subject to a
    /// rate limit.
    pub(super) fn log_refusal(&mut self, reason: &'static str, cause: &dyn std::fmt::Display) {
        if let Some(more) = self.refusals.count(reason, self.io.clock.monotonic()) {
            tracing::error!(reason, %cause, more, "cannot access job data, so jobs may be refused \
                                                   or their results delayed; check the minion's \
                                                   data directory");
        }
    }

    /// Starts a journalled job in the executor. If that fails, stores the failure as the job's
    /// outcome.
    fn start(&mut self, job: &Job) {
        let mut job_spec = JobSpec::from_job(job, &self.config.id, self.config.output_bytes_max);
        job_spec.runs_after = self.runs_before(job.jid, &job.function);
        let trace = job.trace.as_ref().map(|trace| trace.trace_id());
        tracing::info!(
            jid = %job.jid,
            function = %job.function,
            user = %job.user,
            trace,
            "starting job"
        );
        self.start_spec(job_spec);
    }

    /// Starts `job_spec` in the executor. If that fails, stores the failure as the job's outcome.
    pub(super) fn start_spec(&mut self, job_spec: JobSpec) {
        let jid = job_spec.jid;
        let context = self.context();
        let host = Some((context.grains.clone(), self.config.states.clone()));
        match self.executor.start(JobSpec { host, ..job_spec.clone() }, context, self.ended.clone())
        {
            Ok(()) => {
                self.running
                    .insert(jid, RunningJob { spec: Some(job_spec), ..RunningJob::default() });
            }
            Err(error) => {
                let text = format!("the minion could not start a process for the job: {error}");
                let result = Err(modules::FunctionError::Failed(text));
                self.store_outcome(jid, modules::outcome(&job_spec.function, result, 0));
            }
        }
    }

    /// Returns the state runs for which the job `jid` of `function` waits, or `None` if it does not
    /// wait for its turn.
    ///
    /// Jobs that were kept for an offline minion arrive together, oldest first, and no operator is
    /// there to repeat one that finds another running. So they wait, and so does every state run
    /// that arrives before they have ended.
    pub(super) fn runs_before(&self, jid: JobId, function: &str) -> Option<Vec<JobId>> {
        let mut specs = self.running.values().filter_map(|running| running.spec.as_ref());
        let waits = self.kept_job == Some(jid) || specs.any(|spec| spec.runs_after.is_some());
        (waits && catalog::is_in_state_module(function)).then(|| self.state_runs().collect())
    }

    /// Starts a journalled job as a cancellable future in the agent's loop. This is for functions
    /// that need the agent's state.
    fn start_in_agent(&mut self, job: &Job) {
        let mut job_spec = JobSpec::from_job(job, &self.config.id, self.config.output_bytes_max);
        job_spec.pid = std::process::id();
        let token = CancellationToken::new();
        let jid = job.jid;
        let call = job_spec.invocation();
        let function = call.function.clone();
        let context = self.context();
        let run = |handle, call| agent_functions::run_agent_function(handle, context, call);
        let future = agent_functions::run_opened(self.loop_handle.clone(), jid, call, run);
        let future =
            self.unless_in_blackout(job, future.map(modules::with_reported_failure).boxed());
        let running = RunningJob {
            spec: Some(job_spec),
            token: Some(token.clone()),
            ..RunningJob::default()
        };
        self.running.insert(jid, running);

        self.futures.push(
            async move {
                tokio::select! {
                    biased;
                    () = token.cancelled() => FinishedWork::InAgent(jid, killed_outcome(&function, "")),
                    outcome = future => FinishedWork::InAgent(jid, outcome),
                }
            }
            .boxed(),
        );
    }

    /// Runs a pure job (one without side effects) in the agent's process, without a journal entry.
    /// Refuses the job if too many outcomes are already held in memory.
    fn run_pure(&mut self, job: &Job) {
        let jid = job.jid;
        if self.delivery.memory_bytes() > MEMORY_BYTES_MAX {
            self.rules.handle_pure_done(jid);
            let text = "too many job results are waiting in memory to be stored by the masters; \
                        check that the cluster has a quorum, then try again";
            self.deliver_from_memory(jid, &crate::job_rules::refused_outcome(text));
            return;
        }

        let context = self.context();
        let run = |handle: LoopHandle, call: Invocation| {
            if catalog::runner_of(&call.function) == Some(Runner::Agent) {
                agent_functions::run_agent_function(handle, context, call).boxed()
            } else {
                handle.executor.call(context, call)
            }
        };
        // Take the call from the spec, which adds the `__pub_*` keywords if a peer sent the job.
        let job_spec = JobSpec::from_job(job, &self.config.id, self.config.output_bytes_max);
        let outcome =
            agent_functions::run_opened(self.loop_handle.clone(), jid, job_spec.invocation(), run);
        let outcome =
            self.unless_in_blackout(job, outcome.boxed()).map(modules::with_reported_failure);
        self.futures.push(outcome.map(move |outcome| FinishedWork::Pure(jid, outcome)).boxed());
    }

    /// Queues `outcome` for delivery without writing it to disk. An outcome that is too large is
    /// replaced by a failure.
    fn deliver_from_memory(&mut self, jid: JobId, outcome: &Outcome) {
        let parts = ReturnPart::split(jid, outcome).or_else(|error| {
            let value = saltern_wire::Value::String(error.to_string());
            let failure = Outcome {
                kind: OutcomeKind::Finished,
                success: false,
                retcode: 1,
                value,
                duration_ms: 0,
            };
            ReturnPart::split(jid, &failure)
        });
        self.delivery.add(jid, OutcomeLocation::Memory(Arc::new(parts.unwrap_or_default())));
    }

    /// Stores or queues the outcome of a future that has finished in the agent's loop.
    pub(super) fn handle_done(&mut self, done: FinishedWork) {
        match done {
            FinishedWork::Pure(jid, outcome) => {
                self.rules.handle_pure_done(jid);
                self.deliver_from_memory(jid, &outcome);
            }
            FinishedWork::InAgent(jid, outcome) => self.store_outcome(jid, outcome),
            FinishedWork::Sample(finished) => self.handle_sample(*finished),
            FinishedWork::Packages(finished) => self.handle_collection(*finished),
            FinishedWork::Revocation(id, result) => self.handle_revocation_result(id, result),
            FinishedWork::Nothing => {}
        }
    }

    /// Runs the agent's periodic tasks that are due at `now`.
    pub(super) fn poll(&mut self, now: Duration) {
        if let Some(routes) = self.candidates.take_changed_routes()
            && let Err(error) = self.dir.store_record(ROUTES_FILE, &routes)
        {
            tracing::warn!(%error, "cannot save the addresses of masters, so they must be \
                                    discovered again after a restart; check that the data \
                                    directory is writable");
        }

        // Check on the jobs whose end the agent would not be notified of, such as those that it
        // adopted from an earlier agent process.
        if self.running.values().any(|running| running.needs_polling) && now >= self.next_job_poll {
            self.next_job_poll = now + ADOPTED_POLL;
            let adopted = self.running.iter().filter(|(_, running)| running.needs_polling);
            for jid in adopted.map(|(jid, _)| *jid).collect::<Vec<_>>() {
                self.check_job(jid);
            }
        }

        self.poll_schedules(now);
        self.poll_statistics(now);
        self.poll_packages(now);
        self.poll_revocation(now);

        // Update the reported progress of state runs, and schedule the next update.
        if self.next_progress.is_some_and(|due| now >= due) {
            let progress =
                self.state_runs().find_map(|jid| Some((jid, self.executor.progress(jid)?)));
            self.report.progress = progress;
            self.report_reboot();
            self.next_progress = None;
        }
        if self.next_progress.is_none() && self.state_runs().next().is_some() {
            self.next_progress = Some(now + PROGRESS_EVERY);
        }

        if now >= self.next_dir_check {
            self.next_dir_check = now + CHECK_DIR_EVERY;
            self.check_dir();
            self.report_problems();
            let is_running = |jid: JobId| self.running.contains_key(&jid);
            self.executor.prune_output(&is_running, self.io.clock.as_ref());
            self.executor.maintain_undo(&is_running, self.io.clock.as_ref());
        }

        // Journal and delete the outcomes that the masters have committed.
        if self.settling.is_due(now) {
            self.finish_settled(now);
        }

        // Start the periodic mine update, which also reads the pillar's schedules and beacons. A
        // minion without masters has no mine, so it only refreshes the pillar.
        if self.next_mine_update().is_some_and(|due| now >= due) {
            self.mine_due = self.config.mine_interval.map(|interval| now + interval);
            let handle = self.loop_handle.clone();
            let update = if self.is_masterless() {
                super::masterless::refresh_pillar(handle, self.context()).boxed()
            } else {
                agent_functions::periodic_mine_update(handle, self.context()).boxed()
            };
            self.futures.push(update.map(|()| FinishedWork::Nothing).boxed());
        }
    }

    /// Returns the time of the next periodic mine update, or `None` if none can start now.
    fn next_mine_update(&self) -> Option<Duration> {
        let awaits_grains = self.mine_awaits_grains && !self.facts.was_refused();
        self.mine_due.filter(|_| self.is_masterless() || (self.is_accepted() && !awaits_grains))
    }

    /// Returns the running jobs whose function is in the `state` module.
    pub(super) fn state_runs(&self) -> impl Iterator<Item = JobId> {
        let specs = self.running.values().filter_map(|running| running.spec.as_ref());
        specs
            .filter(|job_spec| catalog::is_in_state_module(&job_spec.function))
            .map(|job_spec| job_spec.jid)
    }

    /// Returns the next time at which [`Self::poll`] has work to do, or `None` if nothing is
    /// scheduled.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let job_poll = self
            .running
            .values()
            .any(|running| running.needs_polling)
            .then_some(self.next_job_poll);
        let mine = self.next_mine_update();
        job_poll
            .into_iter()
            .chain(mine)
            .chain(self.next_progress)
            .chain(self.scheduled.deadline())
            .chain(self.settling.deadline())
            .chain(self.revocation.as_ref().and_then(Revocation::deadline))
            .chain(self.sampling.as_ref().and_then(Sampling::deadline))
            .chain(self.packages.as_ref().and_then(|watch| watch.next_check))
            .min()
    }

    /// Returns whether the minion's key is accepted, according to the last report from a master.
    pub(super) fn is_accepted(&self) -> bool {
        matches!(self.key_status, Some(KeyStatus::Accepted { .. }))
    }
}
