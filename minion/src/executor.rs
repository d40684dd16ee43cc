//! The interface through which the agent runs jobs.
//!
//! In production, each job gets its own process. Tests and the simulation run jobs inside the
//! agent's process.
//!
//! **The contract.** [`Executor::start`] is called at most once for a jid in the lifetime of a data
//! directory, after the job's journal entry is on disk. The executor writes the job's outcome to
//! the outbox before it reports that the job has ended. Once [`Executor::is_running`] has returned
//! `false`, the job is not running and never will, so the agent may report it as interrupted.
//!
//! The only exception is a job with a [`PendingReboot`]. The agent starts it once more, and its
//! state run then continues where it had stopped.

use crate::config::Config;
use crate::disk_reserve::DataDirProblem;
use crate::modules::{self, Context, Invocation};
use crate::outbox;
use crate::packages::PackageSource;
use crate::statistics::Sampler;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_states::{PendingReboot, RunLocation, StateSettings};
use saltern_wire::args::PUBLICATION_PREFIX;
use saltern_wire::codec::Encoded;
use saltern_wire::fetch::Revisions;
use saltern_wire::freeze::RunSource;
use saltern_wire::io::{Clock, Disk};
use saltern_wire::job::{Job, Outcome, OutcomeKind, ScheduledRun};
use saltern_wire::live::{OutputPage, OutputRequest};
use saltern_wire::peer::{CALLER_KEYWORD, publication_keywords};
use saltern_wire::pillar::PillarVersion;
use saltern_wire::schedule::TimeZone;
use saltern_wire::target::Target;
use saltern_wire::{JobId, Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The return code of a killed job. It is the shell's exit status after SIGTERM (128 + 15).
pub const KILLED_RETCODE: i32 = 143;

/// The description of one job that the agent passes to the executor.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The ID of the job.
    pub jid: JobId,
    /// The generation of the cluster in which the job was opened.
    pub generation: u64,
    /// The ID of this minion.
    pub minion: MinionId,
    /// The function to run, as `module.function`.
    pub function: String,
    /// The function's positional arguments.
    pub arguments: Vec<Value>,
    /// The function's keyword arguments.
    pub keywords: Map,
    /// The git revisions of the files that the job is pinned to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revisions: Option<Revisions>,
    /// The version of the pillar that the job names, if the cluster has a pillar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pillar_version: Option<PillarVersion>,
    /// The state runs that must end before this one starts. `None` unless the job is a state run
    /// that waits for its turn by default, because it was kept for this minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs_after: Option<Vec<JobId>>,
    /// The user who submitted the job.
    pub user: String,
    /// The job's target expression, as the operator wrote it.
    pub target: Target,
    /// The maximum number of bytes to retain from each output stream of a command.
    pub output_bytes_max: u64,
    /// Whether the job's live output is recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
    /// The ID of the process that runs the job (its supervisor), or 0 if that process has not
    /// started yet.
    pub pid: u32,
    /// The minion's grains and its settings for states. They are passed to the process that runs
    /// the job, but left out of the copy of this struct that is stored on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<(Arc<Map>, StateSettings)>,
    /// The schedule and the due time, if this is a run of one of the minion's own schedules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<ScheduledRun>,
    /// Whether the start of the agent has caused this run, through a schedule's `run_on_start`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_startup: bool,
    /// The source of the job, which decides whether a freeze stops its state runs.
    #[serde(default, skip_serializing_if = "RunSource::is_operator")]
    pub source: RunSource,
}

impl Encoded for JobSpec {
    const KIND: u8 = 204;
}

impl JobSpec {
    /// Builds the executor's description of `job` for this minion.
    pub fn from_job(job: &Job, minion: &MinionId, output_bytes_max: usize) -> Self {
        // A function may rely on the caller's id, so only the signed job's `peer` can set it.
        let mut keywords = job.keywords.clone();
        keywords.retain(|name, _| !name.starts_with(PUBLICATION_PREFIX));

        // Among the built-in functions, only these two get every `__pub_*` keyword. The others get
        // only the caller's id.
        let takes_all = || {
            matches!(job.function.as_str(), "test.arg" | "test.kwarg")
                || saltern_wire::catalog::find(&job.function).is_none()
        };
        let publication = publication_keywords(job).into_iter();
        keywords.extend(publication.filter(|(name, _)| name == CALLER_KEYWORD || takes_all()));

        Self {
            jid: job.jid,
            generation: job.generation,
            minion: minion.clone(),
            function: job.function.clone(),
            arguments: job.arguments.clone(),
            keywords,
            revisions: job.revisions.clone(),
            pillar_version: job.pillar_version,
            runs_after: None,
            user: job.user.clone(),
            target: job.target.clone(),
            output_bytes_max: output_bytes_max as u64,
            follow: job.follow,
            pid: 0,
            host: None,
            scheduled: None,
            is_startup: false,
            source: RunSource::of(job),
        }
    }

    /// Returns the copy of this description that may be stored on disk.
    ///
    /// For a state run, each mapping among the arguments is replaced by `{omitted: true}`, because
    /// it may be pillar data. A run that continues after a reboot has that data in its seal. Any
    /// other scheduled run loses all its arguments, because they may come from the pillar.
    pub fn for_disk(&self) -> Self {
        let mut stored = Self { host: None, ..self.clone() };
        if saltern_wire::catalog::is_in_state_module(&self.function) {
            for argument in stored.arguments.iter_mut().chain(stored.keywords.values_mut()) {
                if argument.as_object().is_some_and(|mapping| !mapping.is_empty()) {
                    *argument = serde_json::json!({"omitted": true});
                }
            }
        } else if self.scheduled.is_some() {
            stored.arguments.clear();
            stored.keywords.clear();
        }
        stored
    }

    /// Returns the job's function name and arguments.
    pub fn invocation(&self) -> Invocation {
        Invocation {
            function: self.function.clone(),
            arguments: self.arguments.clone(),
            keywords: self.keywords.clone(),
        }
    }
}

/// A way to run jobs on the minion, such as in separate processes or as tasks.
pub trait Executor: Send + Sync + 'static {
    /// Collects the host's built-in grains. May block for a few milliseconds.
    fn facts(&self) -> Map;

    /// Runs a call inside this process. This is used for functions without side effects and for
    /// mine functions.
    fn call(&self, context: Context, call: Invocation) -> BoxFuture<'static, Outcome> {
        modules::run(context, call).boxed()
    }

    /// Returns the location from which the agent reads the controls in the minion's pillar, such as
    /// a blackout. With `None`, as for simulated minions, the agent itself obeys no controls.
    fn location(&self) -> Option<RunLocation> {
        None
    }

    /// Returns the host's time zone, which applies to schedules that name none.
    fn time_zone(&self) -> TimeZone {
        TimeZone::UTC
    }

    /// Creates the source of the host's statistics, for the minion with the settings `config`. With
    /// `None`, as in the simulation, the agent samples no statistics.
    fn sampler(&self, config: &Config, clock: Arc<dyn Clock>) -> Option<Box<dyn Sampler>> {
        let _ = (config, clock);
        None
    }

    /// Returns the source of the host's packages, for the minion with the settings `config`. With
    /// `None`, as in the simulation, the agent reports no packages.
    fn packages(&self, config: &Config) -> Option<Arc<dyn PackageSource>> {
        let _ = config;
        None
    }

    /// Masks the secrets that the minion knows in `value`.
    fn mask(&self, value: &mut Value) {
        let _ = value;
    }

    /// Repairs the parts of the data directory that jobs need. Returns the problem that remains, or
    /// `None` if the directory is usable.
    fn check_dir(&self) -> Option<DataDirProblem> {
        None
    }

    /// Starts a job. When the job ends, its jid is sent to `ended`. By then its outcome is in the
    /// outbox, unless a crash lost it.
    ///
    /// Fails if the job could not be started.
    fn start(
        &self,
        spec: JobSpec,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> io::Result<()>;

    /// Returns whether a job is still running, even if an earlier agent process started it. After a
    /// result of `false`, the job is not running and never will.
    ///
    /// Fails if the job's status cannot be determined.
    fn is_running(&self, jid: JobId) -> io::Result<bool>;

    /// Kills the processes left behind by a job that died without an outcome, and returns how many
    /// it found.
    ///
    /// The agent repeats this call until it returns 0, and only then reports the job as
    /// interrupted. A job that runs as a task of this process leaves nothing behind.
    ///
    /// Fails if the processes cannot be looked up.
    fn kill_leftover_processes(&self, jid: JobId) -> io::Result<usize> {
        let _ = jid;
        Ok(0)
    }

    /// Returns a description of the Salt state that a running job is currently applying, or `None`
    /// if the job does not run states.
    fn progress(&self, jid: JobId) -> Option<String> {
        let _ = jid;
        None
    }

    /// Returns the reboot that job `jid` has requested and waits for, if any.
    fn pending_reboot(&self, jid: JobId) -> Option<PendingReboot> {
        let _ = jid;
        None
    }

    /// Returns whether job `jid`, whose process has ended, is a guarded run that is neither
    /// confirmed nor undone yet. If so, makes sure that a process works on that verdict.
    fn ensure_guard(&self, jid: JobId) -> bool {
        let _ = jid;
        false
    }

    /// Deletes expired undo journals, and finishes any guarded run that has outlived its job.
    /// `is_running` returns whether a job has not ended. The agent calls this every few seconds.
    fn maintain_undo(&self, is_running: &dyn Fn(JobId) -> bool, clock: &dyn Clock) {
        let _ = (is_running, clock);
    }

    /// Returns a page of a job's live output. The page is empty if there is no such output.
    fn read_output(&self, request: OutputRequest) -> OutputPage {
        let _ = request;
        OutputPage::default()
    }

    /// Deletes the live output of jobs that ended a while ago. `is_running` returns whether a job
    /// has not ended.
    fn prune_output(&self, is_running: &dyn Fn(JobId) -> bool, clock: &dyn Clock) {
        let _ = (is_running, clock);
    }

    /// Adds the results of the states that job `jid` had finished to `outcome`, which reports that
    /// the job was interrupted.
    fn with_partial_results(&self, jid: JobId, outcome: Outcome) -> Outcome {
        let _ = jid;
        outcome
    }

    /// Returns the description of a started job, or `None` if the executor has no record of it.
    fn started_job(&self, jid: JobId) -> Option<JobSpec>;

    /// Kills a running job and its processes. The job's outcome is then a failure. Returns `false`
    /// if the job is not running.
    ///
    /// Fails if the job cannot be looked up or signalled.
    fn kill(&self, jid: JobId) -> io::Result<bool>;
}

/// An executor that runs jobs as tasks of this process, on the async runtime's clock. If the
/// process crashes, its jobs are lost.
pub struct InProcess {
    disk: Arc<dyn Disk>,
    outbox: PathBuf,
    facts: Map,
    jobs: Arc<Mutex<BTreeMap<JobId, (JobSpec, CancellationToken)>>>,
    tasks: TaskTracker,
}

impl InProcess {
    /// Creates an executor that writes outcomes to the directory `outbox` on `disk`, and reports
    /// `facts` as the host's built-in grains.
    pub fn new(disk: Arc<dyn Disk>, outbox: PathBuf, facts: Map) -> Self {
        Self { disk, outbox, facts, jobs: Arc::default(), tasks: TaskTracker::new() }
    }

    /// Starts the job `spec` as a task that awaits `run`. When the job ends or is killed, writes
    /// its outcome to the outbox and sends its jid to `ended`.
    pub fn start_with(
        &self,
        spec: JobSpec,
        run: impl Future<Output = Outcome> + Send + 'static,
        ended: UnboundedSender<JobId>,
    ) {
        let jid = spec.jid;
        let token = CancellationToken::new();
        let jobs = Arc::clone(&self.jobs);
        let disk = Arc::clone(&self.disk);
        let outbox = self.outbox.clone();
        let function = spec.function.clone();
        jobs.lock().insert(jid, (spec, token.clone()));

        self.tasks.spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = token.cancelled() => killed_outcome(&function, ""),
                outcome = run => outcome,
            };
            if let Err(error) = outbox::write(disk.as_ref(), &outbox, jid, &outcome) {
                tracing::error!(%jid, %error, "cannot save a job's result, so the job will be \
                                               reported as interrupted; check that the data \
                                               directory is writable and has free space");
            }

            jobs.lock().remove(&jid);

            // If the agent has exited, the next agent finds the outcome in the outbox.
            let _ = ended.send(jid);
        });
    }
}

impl Executor for InProcess {
    fn facts(&self) -> Map {
        self.facts.clone()
    }

    fn start(
        &self,
        spec: JobSpec,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> io::Result<()> {
        let run = modules::run(context, spec.invocation());
        self.start_with(spec, run, ended);
        Ok(())
    }

    fn is_running(&self, jid: JobId) -> io::Result<bool> {
        Ok(self.jobs.lock().contains_key(&jid))
    }

    fn started_job(&self, jid: JobId) -> Option<JobSpec> {
        self.jobs.lock().get(&jid).map(|(spec, _)| spec.clone())
    }

    fn kill(&self, jid: JobId) -> io::Result<bool> {
        let jobs = self.jobs.lock();
        let Some((_, token)) = jobs.get(&jid) else { return Ok(false) };
        token.cancel();
        Ok(true)
    }
}

/// Returns the outcome of a job that `saltutil.kill_job` has killed. `processes` is a sentence
/// about the job's child processes, or empty if it had none.
pub fn killed_outcome(function: &str, processes: &str) -> Outcome {
    let text =
        format!("{function} was killed by saltutil.kill_job. {processes}").trim_end().to_owned();
    Outcome {
        kind: OutcomeKind::Finished,
        success: false,
        retcode: KILLED_RETCODE,
        value: Value::String(text),
        duration_ms: 0,
    }
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-job-spec" => JobSpec);
