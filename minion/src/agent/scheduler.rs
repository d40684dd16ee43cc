//! Starts the runs of the minion's own schedules, and reports them to the masters (ADR 79).
//! [`crate::schedule`] decides when a run is due.
//!
//! A function runs under a local jid, and its outcome waits in the outbox under that jid. Once the
//! masters have opened a job for the run, the outcome moves to that job and is delivered like any
//! other. A state run waits for its job, and then enters the journal like a job that was offered.

use super::core::{AgentCore, FinishedWork, RunningJob};
use super::loop_handle::{LoopHandle, LoopRequest};
use crate::definitions::Schedules;
use crate::delivery::OutcomeLocation;
use crate::executor::JobSpec;
use crate::job_rules::PILLAR_VERSION_AGE_MS_MAX;
use crate::job_rules::refused_outcome;
use crate::ledger::LedgerStatus;
use crate::modules::{FunctionError, Invocation};
use crate::outbox::OutboxError;
use crate::schedule::{Occurrence, Run, RunStatus, STILL_RUNNING, Scheduler};
use futures::FutureExt;
use saltern_states::masters::FinishedCall;
use saltern_states::policy;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::ScheduledRun;
use saltern_wire::pillar::PillarVersion;
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::run_report::{RunReport, RunVerdict, SALT_CALL, USER};
use saltern_wire::schedule::TimeZone;
use saltern_wire::session::Call;
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, Map, Value, catalog, fault_point};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The time for which a state run waits for the masters before it counts as missed. It covers a
/// failover, and the connection of a whole fleet after a power cut.
const STATE_RUN_WAIT: Duration = Duration::from_secs(300);

/// The pause before the agent tries again after the disk has failed.
const DISK_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The reason for a state run that has waited in vain.
const NO_MASTER: &str = "a state run needs the masters, and this one got no job from them within 5 \
                         minutes or before the minion restarted; check that the minion is \
                         connected and that the cluster has a quorum";

/// The name under which `status.refusals` counts the times that a schedule missed occurrences.
const MISSED_COUNTER: &str = "scheduled_run_missed";

/// The name under which `status.refusals` counts the failed writes of scheduled runs.
const UNWRITABLE_COUNTER: &str = "scheduled_runs_unwritable";

/// The reply to a request that changes a schedule. The error is a message for the operator.
type Reply = oneshot::Sender<Result<(), String>>;

/// A request to the scheduler in the agent's loop.
pub(super) enum ScheduleRequest {
    /// Take over the current schedules, which have changed.
    Reload,
    /// Get the status of the named schedule.
    Status(String, oneshot::Sender<Option<RunStatus>>),
    /// Begin a run of the named schedule now.
    RunNow(String, Reply),
    /// Report a finished call of `salt-call --return` like a run of a schedule.
    Record(Box<FinishedCall>, Reply),
    /// Skip one run of a schedule, or postpone it to `to_ms`.
    Skip { name: String, due_ms: u64, to_ms: Option<u64>, reply: Reply },
}

/// The handle through which the `schedule.*` functions reach the scheduler. Each method fails if
/// the agent is stopping.
pub struct ScheduleHandle(LoopHandle);

impl LoopHandle {
    /// Returns the handle of the minion's scheduler.
    pub(super) fn schedules(&self) -> ScheduleHandle {
        ScheduleHandle(self.clone())
    }
}

impl ScheduleHandle {
    /// Returns the status of the schedule `name`, or `None` if there is no such valid schedule.
    pub async fn status(&self, name: &str) -> Result<Option<RunStatus>, FunctionError> {
        let request = |reply| LoopRequest::Schedule(ScheduleRequest::Status(name.into(), reply));
        self.0.request(request).await
    }

    /// Begins a run of the schedule `name`, even if it is disabled. Its next due time stays.
    ///
    /// Fails if there is no such schedule, or if the run cannot begin now.
    pub async fn run_now(&self, name: &str) -> Result<(), FunctionError> {
        self.change(|reply| ScheduleRequest::RunNow(name.into(), reply)).await
    }

    /// Skips the run of the schedule `name` in the same second as `due_ms`, in Unix milliseconds.
    ///
    /// Fails if the schedule is unknown or disabled, or if it has no such run.
    pub async fn skip(&self, name: &str, due_ms: u64) -> Result<(), FunctionError> {
        let to_ms = None;
        self.change(|reply| ScheduleRequest::Skip { name: name.into(), due_ms, to_ms, reply }).await
    }

    /// Moves the run of the schedule `name` in the same second as `due_ms` to `to_ms`. Both are in
    /// Unix milliseconds.
    ///
    /// Fails if the schedule is unknown or disabled, or if it has no such run.
    pub async fn postpone(&self, name: &str, due_ms: u64, to_ms: u64) -> Result<(), FunctionError> {
        let to_ms = Some(to_ms);
        self.change(|reply| ScheduleRequest::Skip { name: name.into(), due_ms, to_ms, reply }).await
    }

    async fn change(
        &self,
        make_request: impl FnOnce(Reply) -> ScheduleRequest,
    ) -> Result<(), FunctionError> {
        let reply = self.0.request(|reply| LoopRequest::Schedule(make_request(reply))).await?;
        reply.map_err(FunctionError::Failed)
    }
}

/// A state run that waits for the masters.
struct WaitingRun {
    /// The run with its real arguments, which are never written to disk.
    spec: JobSpec,
    /// The monotonic time at which the run counts as missed.
    deadline: Duration,
}

/// The scheduler, and the agent's progress with its runs.
pub(super) struct ScheduledRuns {
    scheduler: Scheduler,
    /// The schedules that the scheduler has, or `None` before it has any.
    defined: Option<Arc<Schedules>>,
    /// The state runs that wait for the masters, by local jid.
    waiting: BTreeMap<JobId, WaitingRun>,
    /// The local jids of the runs whose outcomes wait in the outbox for their jobs.
    finished: BTreeSet<JobId>,
    /// The monotonic time at which the next run is due.
    next_due: Option<Duration>,
    /// The monotonic time before which no report is sent, while the minion has to wait.
    paused_until: Option<Duration>,
    /// The monotonic time at which a failed write of the run log is retried.
    sync_retry: Option<Duration>,
}

impl ScheduledRuns {
    pub(super) fn new(scheduler: Scheduler) -> Self {
        Self {
            scheduler,
            defined: None,
            waiting: BTreeMap::new(),
            finished: BTreeSet::new(),
            next_due: None,
            paused_until: None,
            sync_retry: None,
        }
    }

    /// Returns the next monotonic time at which [`AgentCore::poll_schedules`] has work to do.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let timers = [self.next_due, self.paused_until, self.sync_retry].into_iter().flatten();
        timers.chain(self.waiting.values().map(|run| run.deadline)).min()
    }

    /// Returns the number of schedules that have missed an occurrence, and have not run since.
    pub(super) fn count_missed(&self) -> usize {
        self.scheduler.count_missed()
    }

    /// Returns whether a finished run waits for its job.
    pub(super) fn has_unreported_runs(&self) -> bool {
        !self.finished.is_empty()
    }

    /// Sends no report before the monotonic time `until`.
    pub(super) fn pause_reports(&mut self, until: Duration) {
        self.paused_until = Some(until);
    }
}

/// Returns the number of runs of the schedule `name` among the `running` jobs and `waiting` runs.
fn count_runs(
    running: &BTreeMap<JobId, RunningJob>,
    waiting: &BTreeMap<JobId, WaitingRun>,
    name: &str,
) -> usize {
    let specs = running.values().filter_map(|job| job.spec.as_ref());
    let specs = specs.chain(waiting.values().map(|run| &run.spec));
    specs.filter_map(|spec| spec.scheduled.as_ref()).filter(|run| run.name == name).count()
}

/// Adds the three times to `metadata` that Salt adds: the offset of `zone`, the local time and the
/// time in UTC. Empty metadata stays empty.
fn add_salt_times(metadata: &mut Map, zone: TimeZone, now_ms: u64) {
    if metadata.is_empty() {
        return;
    }

    let micros = now_ms.saturating_mul(1000).cast_signed();
    let now = jiff::Timestamp::from_microsecond(micros).unwrap_or_default();
    let local = now.to_zoned_datetime(zone);
    metadata.insert("_TOS".into(), local.strftime("%z").to_string().into());
    metadata.insert("_TS".into(), local.strftime("%a %b %e %H:%M:%S %Y").to_string().into());
    metadata.insert("_TT".into(), now.strftime("%Y %B %d %a %H %m").to_string().into());
}

impl AgentCore {
    /// Returns whether a run of `function` must wait for the masters.
    fn needs_masters(&self, function: &str) -> bool {
        catalog::is_in_state_module(function) && !self.is_masterless()
    }

    /// Takes over the schedules and the runs that an earlier agent process left unfinished, and
    /// follows later changes of the schedules.
    pub(super) fn recover_schedules(&mut self) -> Result<(), OutboxError> {
        // Only a damaged run log can have lost the run of an outcome.
        for id in self.outbox.jobs().filter(|jid| jid.is_local()).collect::<Vec<_>>() {
            if self.scheduled.scheduler.run(id).is_none() {
                self.outbox.set_aside(id)?;
            }
        }

        let reporting = self.scheduled.scheduler.reporting();
        for id in self.scheduled.scheduler.runs().collect::<Vec<_>>() {
            let Some(Run { report, return_job }) = self.scheduled.scheduler.run(id).cloned() else {
                continue;
            };

            if self.outbox.contains(id) {
                self.handle_run_finished(id);
            } else if reporting == Some(id) {
                // The response to the repeated report settles this run.
            } else if return_job && self.needs_masters(&report.call.function) {
                self.scheduled.scheduler.miss(&report.scheduled.name, 1, NO_MASTER);
                self.scheduled.scheduler.end(id, None);
            } else {
                let spec = Some(self.run_spec(id, report.call, report.scheduled));
                self.running.insert(id, RunningJob { spec, ..RunningJob::default() });
                self.check_job(id);
            }
        }

        let mut schedules = self.definitions.schedules();
        self.reload_schedules();
        let handle = self.loop_handle.clone();
        let follow = async move {
            while schedules.changed().await.is_ok()
                && handle.send(LoopRequest::Schedule(ScheduleRequest::Reload)).await.is_ok()
            {
            }
            FinishedWork::Nothing
        };
        self.futures.push(follow.boxed());
        Ok(())
    }

    /// Gives the current schedules to the scheduler, unless it has them already.
    fn reload_schedules(&mut self) {
        let schedules = Arc::clone(&self.definitions.schedules().borrow());
        if self.scheduled.defined.as_ref().is_some_and(|known| Arc::ptr_eq(known, &schedules)) {
            return;
        }

        let is_empty = schedules.entries.is_empty();
        let zone = if is_empty { TimeZone::UTC } else { self.executor.time_zone() };
        let now_ms = self.wall_ms();
        self.scheduled.scheduler.define(&schedules, &zone, now_ms);
        self.scheduled.defined = Some(schedules);
    }

    /// Handles a request to the scheduler. It sees every earlier change of the schedules.
    pub(super) fn handle_schedule_request(&mut self, request: ScheduleRequest) {
        self.reload_schedules();
        match request {
            ScheduleRequest::Reload => {}
            ScheduleRequest::Status(name, reply) => {
                let running = count_runs(&self.running, &self.scheduled.waiting, &name);
                drop(reply.send(self.scheduled.scheduler.status(&name, running)));
            }
            ScheduleRequest::RunNow(name, reply) => drop(reply.send(self.run_schedule_now(&name))),
            ScheduleRequest::Record(finished, reply) => drop(reply.send(self.record(*finished))),
            ScheduleRequest::Skip { name, due_ms, to_ms, reply } => {
                let scheduler = &mut self.scheduled.scheduler;
                let skipped = scheduler.skip(&name, due_ms, to_ms);
                let synced = skipped.and_then(|()| scheduler.sync().map_err(|e| e.to_string()));
                drop(reply.send(synced));
            }
        }
    }

    fn run_schedule_now(&mut self, name: &str) -> Result<(), String> {
        let schedule = self.scheduled.scheduler.schedule(name)?.clone();
        let running = count_runs(&self.running, &self.scheduled.waiting, name);
        if running >= schedule.max_running as usize {
            return Err(STILL_RUNNING.into());
        }
        let due_ms = self.wall_ms();
        self.begin_run(Occurrence { schedule, due_ms, is_startup: false })
    }

    /// Repairs the schedules that a wrong clock has moved into the future. `time` is the cluster
    /// time that a master has just sent.
    pub(super) fn check_schedule_clock(&mut self, time: LogicalTime) {
        if !self.scheduled.scheduler.is_empty() {
            let now_ms = self.wall_ms();
            self.scheduled.scheduler.handle_cluster_time(now_ms, time.unix_micros() / 1000);
        }
    }

    /// Begins the runs that are due at the monotonic time `now`, gives up on state runs that have
    /// waited too long, and writes the scheduler's changes to disk.
    pub(super) fn poll_schedules(&mut self, now: Duration) {
        self.scheduled.paused_until.take_if(|until| now >= *until);
        self.expire_waiting_runs(now);

        self.scheduled.next_due = None;
        if !self.scheduled.scheduler.is_empty() {
            let now_ms = self.wall_ms();
            while let Some(occurrence) = self.take_due(now_ms) {
                let name = occurrence.schedule.name.clone();
                if let Err(reason) = self.begin_run(occurrence) {
                    self.scheduled.scheduler.miss(&name, 1, &reason);
                }
            }

            let wake_ms = self.scheduled.scheduler.wake_ms(now_ms);
            self.scheduled.next_due =
                wake_ms.map(|wake_ms| now + Duration::from_millis(wake_ms - now_ms));
        }

        for (schedule, reason) in self.scheduled.scheduler.take_misses() {
            if let Some(more) = self.refusals.count(MISSED_COUNTER, now) {
                tracing::warn!(
                    schedule,
                    reason,
                    more,
                    "a scheduled run was missed; check the schedule with schedule.job_status"
                );
            }
        }
        self.sync_run_log(now);
    }

    fn take_due(&mut self, now_ms: u64) -> Option<Occurrence> {
        let ScheduledRuns { scheduler, waiting, .. } = &mut self.scheduled;
        let running = &self.running;
        scheduler.take_due(now_ms, &|name| count_runs(running, waiting, name))
    }

    /// Writes the scheduler's changes to disk. After a failure, waits before it tries again.
    fn sync_run_log(&mut self, now: Duration) {
        self.scheduled.sync_retry.take_if(|retry| now >= *retry);
        let scheduler = &mut self.scheduled.scheduler;
        let is_retry_due = scheduler.is_behind() && self.scheduled.sync_retry.is_none();
        if (scheduler.has_new_changes() || is_retry_due)
            && let Err(error) = scheduler.sync()
        {
            self.log_refusal(UNWRITABLE_COUNTER, &error);
            self.scheduled.sync_retry = Some(now + DISK_RETRY_PAUSE);
        }
    }

    /// Counts the state runs as missed that have waited for the masters until `now`.
    fn expire_waiting_runs(&mut self, now: Duration) {
        let ScheduledRuns { scheduler, waiting, .. } = &mut self.scheduled;
        waiting.retain(|id, run| {
            // A run whose report is under way may have a job, which then gets a refusal.
            let is_expired = now >= run.deadline;
            if is_expired && scheduler.reporting() != Some(*id) {
                if let Some(scheduled) = &run.spec.scheduled {
                    scheduler.miss(&scheduled.name, 1, NO_MASTER);
                }
                scheduler.end(*id, None);
            }
            !is_expired
        });
    }

    /// Records the run for `occurrence` on disk. Then starts it, or lets it wait for the masters.
    ///
    /// Fails with the reason if the run cannot begin.
    fn begin_run(&mut self, occurrence: Occurrence) -> Result<(), String> {
        let Occurrence { schedule, due_ms, is_startup } = occurrence;

        // The stock salt-minion runs the same schedule, so a refusal is not worth a failed job.
        if let Some(reason) = policy::refusal(&self.config.states.salt, &schedule.call) {
            return Err(reason);
        }
        let return_job = schedule.return_job && !self.is_masterless();
        if return_job {
            self.check_outbox_room()?;
        }
        if let Some(reason) = self.refusal_of_host() {
            return Err(reason);
        }

        let now_ms = self.wall_ms();
        let id = self.scheduled.scheduler.next_local_jid(now_ms);
        let scheduled = ScheduledRun { name: schedule.name, due_ms, metadata: Map::new() };
        let spec = JobSpec { is_startup, ..self.run_spec(id, schedule.call, scheduled.clone()) };

        let mut report = RunReport {
            run: id,
            call: self.shown_call(&spec),
            scheduled: ScheduledRun { metadata: self.masked(schedule.metadata), ..scheduled },
            returners: schedule.returners,
            age_ms: 0,
        };
        if !report.scheduled.metadata.is_empty() {
            add_salt_times(&mut report.scheduled.metadata, self.executor.time_zone(), now_ms);
        }
        report.shorten();
        report.check().map_err(|error| error.to_string())?;
        self.scheduled.scheduler.begin(Run { report, return_job })?;
        fault_point!("schedule.start.before");

        if self.needs_masters(&spec.function) {
            let deadline = self.io.clock.monotonic() + STATE_RUN_WAIT;
            self.scheduled.waiting.insert(id, WaitingRun { spec, deadline });
        } else {
            self.start_run(spec);
        }
        Ok(())
    }

    /// Starts `call`, the `startup_states` of a minion without masters, like a run of a schedule.
    ///
    /// Fails with the reason if the run cannot be recorded.
    pub(super) fn begin_startup_run(&mut self, call: Invocation) -> Result<(), String> {
        let due_ms = self.wall_ms();
        let id = self.scheduled.scheduler.next_local_jid(due_ms);
        let scheduled = ScheduledRun { name: STARTUP_USER.into(), due_ms, metadata: Map::new() };
        let spec = JobSpec { is_startup: true, ..self.run_spec(id, call, scheduled.clone()) };

        let call = self.shown_call(&spec);
        let mut report = RunReport { run: id, call, scheduled, returners: Vec::new(), age_ms: 0 };
        report.shorten();
        self.scheduled.scheduler.begin(Run { report, return_job: false })?;
        self.start_run(spec);
        Ok(())
    }

    /// Checks that the results of the minion's own runs leave half of the outbox to operators'
    /// jobs.
    fn check_outbox_room(&self) -> Result<(), String> {
        let outbox_bytes = self.outbox.bytes();
        if outbox_bytes >= self.config.outbox_bytes_max / 2 {
            return Err(format!(
                "unsent job results ({outbox_bytes} bytes) fill half of outbox_bytes_max; check \
                 that the minion is connected and that the cluster has a quorum"
            ));
        }
        Ok(())
    }

    /// Stores a call that `salt-call` has finished as a run that waits for its report.
    ///
    /// Fails with the reason if the call or its outcome is not on disk.
    fn record(&mut self, finished: FinishedCall) -> Result<(), String> {
        let FinishedCall { call, outcome, returners } = finished;
        self.check_outbox_room()?;

        let now_ms = self.wall_ms();
        let id = self.scheduled.scheduler.next_local_jid(now_ms);
        let due_ms = now_ms.saturating_sub(outcome.duration_ms);
        let scheduled = ScheduledRun { name: SALT_CALL.into(), due_ms, metadata: Map::new() };
        let call = self.shown_call(&self.run_spec(id, call, scheduled.clone()));
        let mut report = RunReport { run: id, call, scheduled, returners, age_ms: 0 };
        report.shorten();
        report.check().map_err(|error| error.to_string())?;

        self.scheduled.scheduler.begin(Run { report, return_job: true })?;
        if let Err(error) = self.outbox.put(id, &outcome) {
            self.scheduled.scheduler.end(id, None);
            return Err(error.to_string());
        }
        self.handle_run_finished(id);
        Ok(())
    }

    /// Returns the executor's description of the run `id`.
    fn run_spec(&self, id: JobId, call: Invocation, scheduled: ScheduledRun) -> JobSpec {
        JobSpec {
            jid: id,
            generation: self.rules.trust.generation(),
            minion: self.config.id.clone(),
            // A state run checks the current pillar for a blackout. A function must run without a
            // master, so the minion's last knowledge of a blackout decides.
            pillar_version: self.needs_masters(&call.function).then_some(PillarVersion::UNKNOWN),
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            revisions: None,
            runs_after: None,
            user: USER.into(),
            target: Target::glob(self.config.id.as_str()),
            output_bytes_max: self.config.output_bytes_max as u64,
            follow: false,
            pid: 0,
            host: None,
            scheduled: Some(scheduled),
            is_startup: false,
            source: saltern_wire::freeze::RunSource::Automatic,
        }
    }

    /// Returns the call of the scheduled run `spec` as operators may see it. Secrets are masked,
    /// and a state run omits its mappings, which may be pillar data.
    pub(super) fn shown_call(&self, spec: &JobSpec) -> Invocation {
        let mut call = if catalog::is_in_state_module(&spec.function) {
            spec.for_disk().invocation()
        } else {
            spec.invocation()
        };

        let mut arguments = Value::Array(std::mem::take(&mut call.arguments));
        self.executor.mask(&mut arguments);
        call.arguments = arguments.as_array_mut().map(std::mem::take).unwrap_or_default();
        call.keywords = self.masked(call.keywords);
        call
    }

    fn masked(&self, map: Map) -> Map {
        if map.is_empty() {
            return map;
        }
        let mut value = Value::Object(map);
        self.executor.mask(&mut value);
        value.as_object_mut().map(std::mem::take).unwrap_or_default()
    }

    fn start_run(&mut self, spec: JobSpec) {
        let now_ms = self.wall_ms();
        if let Some(scheduled) = &spec.scheduled {
            tracing::info!(
                jid = %spec.jid,
                function = %spec.function,
                schedule = %scheduled.name,
                "starting a scheduled run"
            );
            self.scheduled.scheduler.handle_started(&scheduled.name, now_ms);
        }
        self.start_spec(spec);
    }

    /// Handles the end of the run with the local jid `id`, whose outcome is in the outbox.
    pub(super) fn handle_run_finished(&mut self, id: JobId) {
        if self.is_masterless() {
            if let Some(run) = self.scheduled.scheduler.run(id).cloned() {
                self.log_outcome(&run.report);
            }
        } else if self.scheduled.scheduler.run(id).is_some_and(|run| run.return_job) {
            self.scheduled.finished.insert(id);
            return;
        }

        // If the files cannot be removed, the next agent process tries again.
        match self.remove_markers(id).and_then(|()| self.outbox.remove(id)) {
            Ok(()) => self.scheduled.scheduler.end(id, None),
            Err(error) => self.log_refusal(UNWRITABLE_COUNTER, &error),
        }
    }

    fn remove_markers(&self, id: JobId) -> Result<(), OutboxError> {
        let failed =
            |error| OutboxError { path: self.dir.jobs(), source: std::io::Error::other(error) };
        self.dir.remove_job_markers(id).map_err(failed)
    }

    /// Returns the call that reports the next run, with the run's local jid. Also starts the state
    /// runs that need a master but no job. Must be called only while attached to a trusted master,
    /// and while no other report is in flight.
    pub(super) fn next_run_report(&mut self, now: Duration) -> Option<(JobId, Call)> {
        // The masters cannot render the pillar of a state run before they have the grains.
        let mut state_run = None;
        if self.has_announced_start {
            for id in self.scheduled.waiting.keys().copied().collect::<Vec<_>>() {
                if self.scheduled.scheduler.run(id).is_some_and(|run| run.return_job) {
                    state_run.get_or_insert(id);
                } else if let Some(run) = self.scheduled.waiting.remove(&id) {
                    self.start_run(run.spec);
                }
            }
        }
        if self.scheduled.paused_until.is_some() {
            return None;
        }

        let candidate = state_run.or(self.scheduled.finished.first().copied());
        let (number, mut report) =
            self.scheduled.scheduler.next_report(candidate).unwrap_or_else(|error| {
                self.log_refusal(UNWRITABLE_COUNTER, &error);
                self.scheduled.pause_reports(now + DISK_RETRY_PAUSE);
                None
            })?;
        if report.scheduled.name == SALT_CALL {
            report.age_ms = self.wall_ms().saturating_sub(report.scheduled.due_ms);
        }
        Some((report.run, Call::ScheduledRun { number, report: Box::new(report) }))
    }

    /// Handles the masters' response to the report about the run `id`.
    pub(super) fn handle_run_verdict(&mut self, id: JobId, verdict: RunVerdict) {
        let Some(Run { report, .. }) = self.scheduled.scheduler.run(id).cloned() else { return };
        let (jid, revisions) = match verdict {
            RunVerdict::Opened(jid) => (jid, None),
            RunVerdict::Pinned(jid, revisions) => (jid, Some(*revisions)),
            RunVerdict::NumberUsed { last_number } => {
                return self.scheduled.scheduler.renumber(id, last_number);
            }
        };

        fault_point!("schedule.verdict.before");

        // A state run of `salt-call` has its outcome already.
        if self.needs_masters(&report.call.function) && !self.outbox.contains(id) {
            self.start_state_run(id, jid, revisions, &report.scheduled.name);
        } else if let Err(error) = self.hand_over_outcome(id, jid) {
            self.log_refusal(UNWRITABLE_COUNTER, &error);
            return self.scheduled.pause_reports(self.io.clock.monotonic() + DISK_RETRY_PAUSE);
        }
        fault_point!("schedule.verdict.after");
        self.scheduled.scheduler.end(id, Some(jid));
    }

    /// Makes the outcome of the finished run `id` the outcome of the job `jid`. An earlier agent
    /// process may have done so already.
    fn hand_over_outcome(&mut self, id: JobId, jid: JobId) -> Result<(), OutboxError> {
        self.remove_markers(id)?;
        if self.outbox.contains(id) {
            self.outbox.rename(id, jid)?;
            self.delivery.add(jid, OutcomeLocation::Disk);
        }
        self.scheduled.finished.remove(&id);
        Ok(())
    }

    /// Starts the state run `id` of the schedule `name` as the job `jid` at its `revisions`, or
    /// refuses that job if the run no longer waits.
    fn start_state_run(&mut self, id: JobId, jid: JobId, revisions: Option<Revisions>, name: &str) {
        let waiting = self.scheduled.waiting.remove(&id);

        // An earlier agent process has started or refused the job already.
        if self.rules.ledger().get(jid).is_some() || self.outbox.contains(jid) {
            return;
        }
        let Some(WaitingRun { mut spec, deadline }) = waiting else {
            self.scheduled.scheduler.miss(name, 1, NO_MASTER);
            return self.store_outcome(jid, refused_outcome(NO_MASTER));
        };

        // The job was opened while the run waited, so its revisions are no older than that.
        let waited = (self.io.clock.monotonic() + STATE_RUN_WAIT).saturating_sub(deadline);
        if revisions.is_some() && waited <= Duration::from_millis(PILLAR_VERSION_AGE_MS_MAX) {
            spec.pillar_version = Some(PillarVersion::PINNED);
        }

        // If the journal cannot be written, the job is refused with the reason.
        let now = LogicalTime::from_unix_micros(self.io.clock.wall_unix_micros());
        let actions = self.rules.handle_scheduled_run(jid, &spec.function, now);
        self.perform(actions);
        if matches!(self.rules.ledger().get(jid), Some(LedgerStatus::Accepted { .. })) {
            let runs_after = self.runs_before(jid, &spec.function);
            let generation = self.rules.trust.generation();
            self.start_run(JobSpec { jid, generation, revisions, runs_after, ..spec });
        }
    }

    /// Gives up on the run `id`, whose report the masters have rejected for `reason`.
    pub(super) fn handle_run_rejected(&mut self, id: JobId, reason: &str) {
        tracing::error!(
            run = %id,
            reason,
            "master rejected the report of a scheduled run; its result, if any, is kept as an \
             .aside file in the data directory, check the schedule and that the minion and the \
             masters run the same version"
        );

        if let Some(WaitingRun { spec, .. }) = self.scheduled.waiting.remove(&id)
            && let Some(scheduled) = spec.scheduled
        {
            self.scheduled.scheduler.miss(&scheduled.name, 1, reason);
        }
        if let Err(error) = self.remove_markers(id).and_then(|()| self.outbox.set_aside(id)) {
            self.log_refusal(UNWRITABLE_COUNTER, &error);
        }
        self.scheduled.finished.remove(&id);
        self.scheduled.scheduler.end(id, None);
    }

    /// Returns the time on the host's clock, in Unix milliseconds.
    fn wall_ms(&self) -> u64 {
        self.io.clock.wall_unix_micros() / 1000
    }
}
