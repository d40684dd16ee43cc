//! Runs each job in its own supervisor process, which outlives the agent and writes the job's
//! outcome to the outbox.
//!
//! The agent spawns `supervise` and passes the job on standard input. The supervisor starts a new
//! Unix session, locks `jobs/JID.lock`, and writes the start marker `jobs/JID.started`. It then
//! runs the function, writes `outbox/JID`, and exits.
//!
//! **Invariants.** The lock shows whether the supervisor is alive, even if pids are reused. The
//! start marker is on disk before the function runs, and a supervisor that finds the marker never
//! runs the job from its start. It only continues a state run that has a [`PendingReboot`]. An
//! agent that gets the lock writes the marker itself before it reports the job as interrupted, so
//! that a late supervisor does nothing.
//!
//! The agent kills a job with SIGINT. SIGTERM comes from a host that is shutting down, and
//! interrupts the job unless the job has requested that reboot.
//!
//! The outcome of a guarded run waits until the run is confirmed or undone. After SIGINT the
//! supervisor reaches that verdict itself. After SIGTERM it leaves it to [`crate::guard`].
//!
//! An unwritable disk loses no outcome. A supervisor that cannot write the start marker runs
//! nothing and reports the reason. A supervisor that cannot write the outcome retries from memory
//! until it succeeds, the data directory is gone or SIGTERM arrives. A killed supervisor leaves its
//! command running. The agent kills that command (see [`crate::modules::job_processes`]) before it
//! reports the job as interrupted.

use crate::config::Config;
use crate::dir::MinionDataDir;
use crate::disk_reserve::{DataDirProblem, Reserve};
use crate::executor::{Executor, JobSpec, KILLED_RETCODE, killed_outcome};
use crate::guard::HostProber;
use crate::guard::baseline::Baseline;
use crate::guard::launcher::Launcher;
use crate::job_rules::terminated_outcome;
use crate::modules::job_processes::{self, JOB_VARIABLE};
use crate::modules::{self, Context, FunctionError, Reference};
use crate::packages::{PackageSource, SystemPackages};
use crate::statistics::Sampler;
use crate::{grains, outbox};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use saltern_collectors::Collectors;
use saltern_states::live::{self, Recorder};
use saltern_states::masters::SocketMasters;
use saltern_states::undo::{self, Prober, unconfirmed_run};
use saltern_states::upgrade::Programs;
use saltern_states::{KnownSecrets, PendingReboot, RunLocation};
use saltern_system::stdio::print_warning;
use saltern_wire::cast;
use saltern_wire::freeze::RunSource;
use saltern_wire::io::Clock;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::limits::JOB_BYTES_MAX;
use saltern_wire::live::{OutputPage, OutputRequest};
use saltern_wire::{JobId, Map, decode, encode, fault_point};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::task::TaskTracker;

/// The maximum size in bytes of the input that a job's process reads from the agent. It covers a
/// job, its envelope, and the minion's grains and settings.
const JOB_SPEC_BYTES_MAX: usize = 2 * JOB_BYTES_MAX + (4 << 20);

/// The pause before the first retry of writing a job's outcome. It doubles with each retry.
const WRITE_RETRY_PAUSE_FIRST: Duration = Duration::from_millis(100);

/// The longest pause between two attempts to write a job's outcome. It is short enough to use freed
/// disk space soon, and long enough that endless retries cost almost nothing.
const WRITE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The time between two searches for expired undo journals, which are kept for days.
const PRUNE_UNDO_EVERY: Duration = Duration::from_secs(3600);

/// The production executor, which runs each job in a separate supervisor process.
pub struct SupervisedExecutor {
    program: PathBuf,
    dir: MinionDataDir,
    tasks: TaskTracker,
    /// Whether the minion reaches its masters only through an SSH login.
    is_attached: bool,
    launcher: Launcher,
    /// The monotonic time of the next search for expired undo journals.
    next_undo_prune: Mutex<Duration>,
}

impl SupervisedExecutor {
    /// Creates an executor that runs each job in a process started as `<program> supervise`.
    ///
    /// Pass `/proc/self/exe` to run the agent's own binary, even after an upgrade has replaced its
    /// file.
    pub fn new(program: impl Into<PathBuf>, dir: MinionDataDir) -> Self {
        Self {
            program: program.into(),
            dir,
            tasks: TaskTracker::new(),
            is_attached: false,
            launcher: Launcher::default(),
            next_undo_prune: Mutex::default(),
        }
    }

    /// Sets whether the minion reaches its masters only through an SSH login. Such a host cannot
    /// make a connection by itself, so its runs cannot be guarded.
    pub(crate) fn attached(self, is_attached: bool) -> Self {
        Self { is_attached, ..self }
    }

    /// Takes the lock of job `jid`. Returns `None` if the process that runs the job is alive and
    /// holds it.
    fn try_lock_job(&self, jid: JobId) -> io::Result<Option<File>> {
        try_lock(&self.dir, jid)
    }
}

impl Executor for SupervisedExecutor {
    fn facts(&self) -> Map {
        let mut facts = grains::facts_with_tree(&self.dir);
        if let Some(sha256) = Programs::at(self.dir.root()).running() {
            facts.insert("saltern_sha256".into(), sha256.into());
        }
        facts
    }

    fn call(
        &self,
        context: Context,
        call: modules::Invocation,
    ) -> futures::future::BoxFuture<'static, Outcome> {
        let data_dir = self.dir.root().to_owned();
        Box::pin(async move {
            let outcome = modules::run(context, call).await;
            KnownSecrets::load(&data_dir).masked(outcome)
        })
    }

    fn location(&self) -> Option<RunLocation> {
        let masters = Arc::new(SocketMasters::new(self.dir.root()));
        Some(RunLocation {
            masters: Some(masters),
            source: RunSource::Automatic,
            ..RunLocation::local(self.dir.root().into())
        })
    }

    fn time_zone(&self) -> saltern_wire::schedule::TimeZone {
        grains::local_time_zone()
    }

    fn sampler(&self, config: &Config, clock: Arc<dyn Clock>) -> Option<Box<dyn Sampler>> {
        Some(Box::new(Collectors::new(config.collectors.clone(), clock)))
    }

    fn packages(&self, config: &Config) -> Option<Arc<dyn PackageSource>> {
        let settings = config.states.clone();
        Some(Arc::new(SystemPackages::new(settings, self.location()?)))
    }

    fn mask(&self, value: &mut saltern_wire::Value) {
        KnownSecrets::load(self.dir.root()).mask_json(value);
    }

    fn check_dir(&self) -> Option<DataDirProblem> {
        Reserve::of(self.dir.root()).repair(&self.dir)
    }

    fn start(&self, spec: JobSpec, _: Context, ended: UnboundedSender<JobId>) -> io::Result<()> {
        let jid = spec.jid;

        // After a reboot, the pid in the start marker may belong to any process.
        if spec.pid != 0 {
            let marker = JobSpec { pid: 0, ..spec.for_disk() };
            self.dir.disk().replace(&self.dir.job_started(jid), &encode(&marker))?;
        }

        let mut command = tokio::process::Command::new(&self.program);
        command.arg("supervise").arg("--data-dir").arg(self.dir.root());
        command.args(self.is_attached.then_some("--attached"));
        command.env(JOB_VARIABLE, jid.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(false);

        // Later state runs wait while this file exists, so it must not appear only once the
        // supervisor has started. If it cannot be created, the supervisor reports that.
        let _ = File::options().append(true).create(true).mode(0o600).open(self.dir.job_lock(jid));

        // Send the job to the supervisor and wait for its exit in the background.
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        self.tasks.spawn(async move {
            if let Some(mut stdin) = stdin
                && let Err(error) = stdin.write_all(&encode(&spec)).await
            {
                tracing::error!(%jid, %error, "cannot pass a job to the process that should run \
                                               it; check the job's result with `saltern job show`");
            }

            match child.wait().await {
                Ok(status) if status.success() => tracing::debug!(%jid, "job process exited"),
                Ok(status) => tracing::warn!(%jid, %status, "job process exited abnormally; check \
                                                             the job's result with `saltern job \
                                                             show`"),
                Err(error) => tracing::error!(%jid, %error, "cannot get the exit status of a job \
                                                             process; check the job's result with \
                                                             `saltern job show`"),
            }

            // If the agent has exited, the next agent finds the outcome in the outbox.
            let _ = ended.send(jid);
        });

        Ok(())
    }

    fn is_running(&self, jid: JobId) -> io::Result<bool> {
        let Some(lock) = self.try_lock_job(jid)? else { return Ok(true) };
        let path = self.dir.job_started(jid);
        if self.dir.disk().read(&path, JOB_SPEC_BYTES_MAX as u64)?.is_none() {
            // Write a placeholder start marker, so that a late supervisor does not run the job.
            self.dir.disk().replace(&path, b"void")?;
        }

        drop(lock);
        Ok(false)
    }

    fn progress(&self, jid: JobId) -> Option<String> {
        saltern_states::progress(self.dir.root(), jid)
    }

    fn pending_reboot(&self, jid: JobId) -> Option<PendingReboot> {
        PendingReboot::load(self.dir.root(), jid)
    }

    fn ensure_guard(&self, jid: JobId) -> bool {
        let is_unconfirmed = unconfirmed_run(self.dir.root()) == Some(jid);
        if is_unconfirmed {
            self.launcher.ensure_guard(&self.program, self.dir.root());
        }
        is_unconfirmed
    }

    fn maintain_undo(&self, is_running: &dyn Fn(JobId) -> bool, clock: &dyn Clock) {
        // A baseline outlives its run if a process dies right after the verdict.
        let data_dir = self.dir.root();
        let guarded = unconfirmed_run(data_dir).or_else(|| Baseline::load(data_dir)?.jid);
        if guarded.is_some_and(|jid| !is_running(jid)) {
            self.launcher.ensure_guard(&self.program, data_dir);
        }

        let now = clock.monotonic();
        let mut next_prune = self.next_undo_prune.lock();
        if now >= *next_prune {
            *next_prune = now + PRUNE_UNDO_EVERY;
            undo::prune(data_dir, clock.wall_unix_micros());
        }
    }

    fn read_output(&self, request: OutputRequest) -> OutputPage {
        live::read_page(self.dir.root(), request)
    }

    fn prune_output(&self, is_running: &dyn Fn(JobId) -> bool, clock: &dyn Clock) {
        live::prune(self.dir.root(), is_running, clock.wall_unix_micros() / 1_000_000);
    }

    fn with_partial_results(&self, jid: JobId, outcome: Outcome) -> Outcome {
        saltern_states::with_partial_results(self.dir.root(), jid, outcome)
    }

    fn started_job(&self, jid: JobId) -> Option<JobSpec> {
        read_start_marker(&self.dir, jid)
    }

    fn kill_leftover_processes(&self, jid: JobId) -> io::Result<usize> {
        match self.started_job(jid) {
            Some(spec) if spec.pid != 0 => job_processes::kill_job_processes(jid, spec.pid),
            // The supervisor never started the job, so there are no processes.
            Some(_) | None => Ok(0),
        }
    }

    fn kill(&self, jid: JobId) -> io::Result<bool> {
        if let Some(_lock) = self.try_lock_job(jid)? {
            // A job that waits for its reboot has no process.
            let waiting = self.pending_reboot(jid).and_then(|_| self.started_job(jid));
            let Some(spec) = waiting else { return Ok(false) };
            PendingReboot::discard(self.dir.root(), jid)?;

            // The agent reports a guarded run as interrupted once the verdict is known.
            if self.ensure_guard(jid) {
                return Ok(true);
            }

            let outcome = self.with_partial_results(jid, killed_outcome(&spec.function, ""));
            outbox::write(self.dir.disk().as_ref(), &self.dir.outbox(), jid, &outcome)
                .map_err(io::Error::other)?;
            return Ok(true);
        }

        // The lock is held, so the pid in the start marker belongs to the live supervisor.
        let pid =
            self.started_job(jid).and_then(|spec| Pid::from_raw(i32::try_from(spec.pid).ok()?));
        let Some(pid) = pid else { return Ok(false) };
        match kill_process(pid, Signal::INT) {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the description of the job `jid` from its start marker, if that can be read.
fn read_start_marker(dir: &MinionDataDir, jid: JobId) -> Option<JobSpec> {
    let read = dir.disk().read(&dir.job_started(jid), JOB_SPEC_BYTES_MAX as u64);
    decode(&read.ok()??).ok()
}

/// Returns the source of the running job whose command has started this process, as a schedule
/// does with `cmd.run 'salt-call state.apply'`. Outside a job, the source is `Local`.
pub(crate) fn source_of_enclosing_job(dir: &MinionDataDir) -> RunSource {
    let jid = std::env::var(JOB_VARIABLE).ok().and_then(|jid| jid.parse::<JobId>().ok());
    let spec = jid.and_then(|jid| read_start_marker(dir, jid));
    spec.map_or(RunSource::Local, |spec| spec.source)
}

/// Takes the lock of job `jid`, creating the lock file if necessary. Returns `None` if another
/// process holds the lock.
fn try_lock(dir: &MinionDataDir, jid: JobId) -> io::Result<Option<File>> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file =
        Reserve::of(dir.root()).write_using_reserve(0, || options.open(dir.job_lock(jid)))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The reason why a supervisor process could not run its job or store the outcome.
#[derive(Debug, thiserror::Error)]
pub enum SuperviseError {
    /// A file in the data directory could not be accessed.
    #[error("cannot access {}: {source}", path.display())]
    Disk {
        /// The path of the file.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// Standard input did not contain a valid job.
    #[error(
        "no valid job on standard input: {0}; `saltern-minion supervise` is for internal use and \
         should not be run by hand"
    )]
    InvalidInput(String),
    /// Another process is running this job or has already run it.
    #[error("job {0} was already started on this minion and is not run again")]
    AlreadyStarted(JobId),
    /// The job's outcome could not be written to the outbox.
    #[error(transparent)]
    Outbox(#[from] outbox::OutboxError),
}

/// Runs the supervisor process: reads one job from standard input, runs it at most once, and writes
/// its outcome to the outbox. `is_attached` tells whether the minion reaches its masters only
/// through an SSH login.
///
/// Fails if the input is invalid, the job was started before, its lock or start marker cannot be
/// accessed, or the outcome is still unwritten when the data directory disappears or SIGTERM
/// arrives.
pub async fn supervise(
    dir: MinionDataDir,
    clock: Arc<dyn Clock>,
    reference: Reference,
    is_attached: bool,
) -> Result<(), SuperviseError> {
    // Start a new Unix session, so that a closing terminal or a Ctrl-C for the agent does not reach
    // the job. This fails only for a process group leader, which means that the supervisor was
    // started by hand and may keep its terminal.
    let _ = rustix::process::setsid();

    let mut spec = read_job_spec()?;
    let jid = spec.jid;
    let disk_error = |path: PathBuf| move |source| SuperviseError::Disk { path, source };

    // Make sure that no other supervisor is running this job or has already started it.
    let path = dir.job_lock(jid);
    let Some(lock) = try_lock(&dir, jid).map_err(disk_error(path.clone()))? else {
        return Err(SuperviseError::AlreadyStarted(jid));
    };

    let path = dir.job_started(jid);
    let marker =
        dir.disk().read(&path, JOB_SPEC_BYTES_MAX as u64).map_err(disk_error(path.clone()))?;
    let is_continued = PendingReboot::load(dir.root(), jid).is_some();
    if marker.is_some() && !is_continued {
        return Err(SuperviseError::AlreadyStarted(jid));
    }

    // Handle signals before writing the start marker, because every started job must get an
    // outcome.
    let mut kill = signal(SignalKind::interrupt()).map_err(disk_error("SIGINT".into()))?;
    let mut sigterm = signal(SignalKind::terminate()).map_err(disk_error("SIGTERM".into()))?;
    let (grains, settings) = spec.host.take().unwrap_or_default();
    spec.pid = std::process::id();

    // Write the start marker. Without it, the job could run twice, so fail the job instead.
    if let Err(error) = dir.disk().replace(&path, &encode(&spec.for_disk())) {
        let text = format!(
            "the job was not started, because its start cannot be recorded in the minion's data \
             directory: {error}; check the directory's free space and permissions"
        );
        let duration_ms = 0;
        let outcome =
            modules::outcome(&spec.function, Err(FunctionError::Failed(text)), duration_ms);
        write_outcome_with_retries(&dir, jid, &outcome, sigterm.recv()).await?;
        return Ok(());
    }

    let context = Context {
        id: spec.minion.clone(),
        job: Some(jid),
        grains,
        clock,
        output_bytes_max: cast::saturating::<usize>(spec.output_bytes_max),
        reference,
    };

    let guard_context = Context { job: None, ..context.clone() };
    let is_unconfirmed = || unconfirmed_run(dir.root()) == Some(jid);
    let prober: Arc<dyn Prober> = Arc::new(HostProber::new(dir.root()));

    let recorder = if spec.follow { Recorder::start(dir.root(), jid) } else { None };
    let masters = Arc::new(SocketMasters::new(dir.root()));
    let location = RunLocation {
        live: recorder.as_ref().map(Recorder::output),
        masters: Some(masters),
        revisions: spec.revisions.clone(),
        pillar_version: spec.pillar_version,
        runs_after: spec.runs_after.clone(),
        generation: spec.generation,
        is_startup: spec.is_startup,
        source: spec.source,
        prober: (!is_attached && !settings.is_masterless).then_some(prober),
        ..RunLocation::local(dir.root().into())
    };
    fault_point!("job.run.before");

    // Run the function, unless a signal arrives first.
    let mut is_terminated = false;
    let mut is_killed = false;
    let mut outcome = tokio::select! {
        biased;
        _ = sigterm.recv() => {
            // The run has asked for this shutdown, and the next agent continues it. Or the run
            // needs a verdict, for which a shutdown leaves no time.
            if PendingReboot::load(dir.root(), jid).is_some() || is_unconfirmed() {
                if let Some(recorder) = recorder {
                    recorder.suspend().await;
                }
                return Ok(());
            }

            is_terminated = true;
            let processes = job_processes::kill_in_own_session(&jid.to_string());
            let outcome = terminated_outcome(&spec.function, &processes);
            let outcome = KnownSecrets::load(dir.root()).masked(outcome);
            saltern_states::with_partial_results(dir.root(), jid, outcome)
        }
        _ = kill.recv() => {
            is_killed = true;
            let processes = job_processes::kill_in_own_session(&jid.to_string());
            KnownSecrets::load(dir.root()).masked(killed_outcome(&spec.function, &processes))
        }
        outcome = saltern_states::run(context, settings, location, spec.invocation()) => {
            modules::with_reported_failure(outcome)
        }
    };

    // A guarded run has no verdict yet if it was killed, or could not continue after its reboot.
    if !is_terminated && is_unconfirmed() {
        tokio::select! {
            _ = sigterm.recv() => return Ok(()),
            () = reach_verdict(guard_context, dir.root().into(), jid) => {}
        }
    }
    if is_killed {
        outcome = saltern_states::with_partial_results(dir.root(), jid, outcome);
    }

    // If a run could not continue after its reboot, report the states from before it.
    if is_continued && !outcome.value.is_object() && outcome.retcode != KILLED_RETCODE {
        let message = outcome.value.get(0).unwrap_or(&outcome.value).clone();
        let interrupted = Outcome { kind: OutcomeKind::Interrupted, value: message, ..outcome };
        outcome = saltern_states::with_partial_results(dir.root(), jid, interrupted);
    }

    fault_point!("job.run.after");

    // A reader takes the return as the sign that no more output follows.
    if let Some(recorder) = recorder {
        recorder.finish().await;
    }

    let termination = async {
        if !is_terminated {
            sigterm.recv().await;
        }
    };
    write_outcome_with_retries(&dir, jid, &outcome, termination).await?;

    // If this fails, the files are removed with the job's markers.
    drop(PendingReboot::discard(dir.root(), jid));
    drop(lock);
    Ok(())
}

/// Confirms or undoes the guarded run `jid`, which will apply no further state. If that fails, the
/// agent starts a guard when it finds the outcome.
async fn reach_verdict(context: Context, data_dir: PathBuf, jid: JobId) {
    let recovery = tokio::task::spawn_blocking(move || {
        PendingReboot::discard(&data_dir, jid)?;
        saltern_states::recover(context, &data_dir, &HostProber::new(&data_dir))
    });
    if let Ok(Err(error)) = recovery.await {
        print_warning(format_args!(
            "saltern-minion: cannot confirm or undo the state run {jid}: {error}; retrying"
        ));
    }
}

/// Writes a job's outcome to the outbox, and retries with growing pauses while that fails.
///
/// Gives up if the data directory is gone, because then no agent will look for the outcome. Also
/// gives up after one more attempt once `termination` completes, so that a full disk does not delay
/// the host's shutdown. The agent then reports the job as interrupted.
async fn write_outcome_with_retries(
    dir: &MinionDataDir,
    jid: JobId,
    outcome: &Outcome,
    termination: impl Future,
) -> Result<(), SuperviseError> {
    let mut termination = std::pin::pin!(termination);
    let mut is_last_attempt = false;
    let mut pause = WRITE_RETRY_PAUSE_FIRST;
    loop {
        let Err(error) = outbox::write(dir.disk().as_ref(), &dir.outbox(), jid, outcome) else {
            return Ok(());
        };
        if is_last_attempt || !dir.root().is_dir() {
            return Err(error.into());
        }

        // Ignore errors, because the agent that reads our standard error may have exited.
        let _ = writeln!(
            io::stderr(),
            "saltern-minion: cannot save the result of job {jid} (retrying in {} ms): {error}",
            pause.as_millis()
        );
        is_last_attempt = tokio::time::timeout(pause, &mut termination).await.is_ok();
        pause = (pause * 2).min(WRITE_RETRY_PAUSE_MAX);
    }
}

/// Reads and decodes the job that the agent has written to standard input.
fn read_job_spec() -> Result<JobSpec, SuperviseError> {
    let mut bytes = Vec::new();
    let limit = JOB_SPEC_BYTES_MAX as u64 + 1;
    io::stdin()
        .take(limit)
        .read_to_end(&mut bytes)
        .map_err(|error| SuperviseError::InvalidInput(error.to_string()))?;
    if bytes.len() > JOB_SPEC_BYTES_MAX {
        return Err(SuperviseError::InvalidInput(format!(
            "the job description exceeds the limit of {JOB_SPEC_BYTES_MAX} bytes"
        )));
    }
    decode(&bytes).map_err(|error| SuperviseError::InvalidInput(error.to_string()))
}
