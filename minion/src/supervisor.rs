//! The supervisor: one process a job, which outlives the agent and writes the job's outcome into
//! the outbox itself.
//!
//! ```text
//!   agent ── spawn, work on stdin ──▶ supervise: session of its own → lock jobs/JID.lock → jobs/JID.started on disk
//!                                        → run the function → outbox/JID on disk → exit
//! ```
//!
//! **Invariants.** The lock is held only by the living supervisor, whatever pids are reused.
//! `started` is on disk before the function runs, and a supervisor that finds it there never runs
//! the job. An agent that gets the lock writes `started` itself before it reports the job as
//! interrupted, so that a supervisor that comes late does nothing.
//!
//! An unwritable disk loses no outcome. A supervisor that cannot write `started` runs nothing and
//! says why; one that cannot write its outcome keeps it in memory and retries, until it succeeds or
//! the data directory is gone. A killed supervisor leaves its command behind; the agent ends it
//! (see [`crate::modules::remains`]) before it reports the job as interrupted.

use crate::dir::Directory;
use crate::executor::{Executor, Work, killed};
use crate::modules::remains::{self, JOB_VARIABLE};
use crate::modules::{self, Context, FunctionError};
use crate::reserve::{Reserve, Trouble};
use crate::{grains, outbox};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use saltern_states::masters::Socket;
use saltern_states::{KnownSecrets, Site};
use saltern_wire::cast;
use saltern_wire::io::Clock;
use saltern_wire::job::Outcome;
use saltern_wire::limits::JOB_BYTES_MAX;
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

/// Largest work that a supervisor reads, in bytes: a job, its envelope, and the grains and settings
/// of the minion.
const WORK_BYTES_MAX: usize = 2 * JOB_BYTES_MAX + (4 << 20);

/// First pause before an outcome that the disk refused is written again; it doubles.
const KEEP_AGAIN_FIRST: Duration = Duration::from_millis(100);

/// Longest pause between two tries: a disk that has room again is used soon, and one that never
/// will costs nothing.
const KEEP_AGAIN_MAX: Duration = Duration::from_secs(5);

/// Starts supervisors from this program.
pub struct Supervised {
    program: PathBuf,
    dir: Directory,
    tasks: TaskTracker,
}

impl Supervised {
    /// Supervisors are `program supervise`. `/proc/self/exe` is this very program, even after an
    /// upgrade replaced its file.
    pub fn new(program: impl Into<PathBuf>, dir: Directory) -> Self {
        Self { program: program.into(), dir, tasks: TaskTracker::new() }
    }

    /// The lock of a job, if no process holds it.
    fn free_lock(&self, jid: JobId) -> io::Result<Option<File>> {
        try_lock(&self.dir, jid)
    }
}

impl Executor for Supervised {
    fn facts(&self) -> Map {
        grains::facts_with_tree(&self.dir)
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

    fn check_dir(&self) -> Option<Trouble> {
        Reserve::of(self.dir.root()).repair(&self.dir)
    }

    fn start(&self, work: Work, _: Context, ended: UnboundedSender<JobId>) -> io::Result<()> {
        let jid = work.jid;
        let mut command = tokio::process::Command::new(&self.program);
        command.arg("supervise").arg("--data-dir").arg(self.dir.root());
        command.env(JOB_VARIABLE, jid.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(false);

        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        self.tasks.spawn(async move {
            if let Some(mut stdin) = stdin
                && let Err(error) = stdin.write_all(&encode(&work)).await
            {
                tracing::error!(%jid, %error, "the supervisor did not take its work");
            }

            match child.wait().await {
                Ok(status) if status.success() => tracing::debug!(%jid, "the supervisor is done"),
                Ok(status) => tracing::warn!(%jid, %status, "the supervisor died"),
                Err(error) => tracing::error!(%jid, %error, "the supervisor cannot be waited for"),
            }

            // An agent that is gone finds the outcome in the outbox.
            let _ = ended.send(jid);
        });

        Ok(())
    }

    fn is_living(&self, jid: JobId) -> io::Result<bool> {
        let Some(lock) = self.free_lock(jid)? else { return Ok(true) };
        let path = self.dir.job_started(jid);
        if self.dir.disk().read(&path, WORK_BYTES_MAX as u64)?.is_none() {
            // Not an encoded `Work`: the file only says that the job must not start any more.
            self.dir.disk().replace(&path, b"void")?;
        }

        drop(lock);
        Ok(false)
    }

    fn progress(&self, jid: JobId) -> Option<String> {
        saltern_states::progress(self.dir.root(), jid)
    }

    fn started(&self, jid: JobId) -> Option<Work> {
        let read = self.dir.disk().read(&self.dir.job_started(jid), WORK_BYTES_MAX as u64);
        decode(&read.ok()??).ok()
    }

    fn end_remains(&self, jid: JobId) -> io::Result<usize> {
        match self.started(jid) {
            Some(work) if work.pid != 0 => remains::end(jid, work.pid),
            // It never came to run anything.
            Some(_) | None => Ok(0),
        }
    }

    fn end(&self, jid: JobId) -> io::Result<bool> {
        if self.free_lock(jid)?.is_some() {
            return Ok(false);
        }

        // The lock is held, so the pid that its holder wrote is that of a living process.
        let pid = self.started(jid).and_then(|work| Pid::from_raw(i32::try_from(work.pid).ok()?));
        let Some(pid) = pid else { return Ok(false) };
        match kill_process(pid, Signal::TERM) {
            Ok(()) => Ok(true),
            Err(Errno::SRCH) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// Takes the lock of a job, whose file is made if need be; `None` if another process holds it.
fn try_lock(dir: &Directory, jid: JobId) -> io::Result<Option<File>> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = Reserve::of(dir.root()).spend_on(0, || options.open(dir.job_lock(jid)))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Why a supervisor did not run its job.
#[derive(Debug, thiserror::Error)]
pub enum SuperviseError {
    /// The data directory cannot be used.
    #[error("{}: {source}", path.display())]
    Disk {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// What came on standard input is no work.
    #[error("no work on standard input: {0}; supervisors are started by the minion, not by hand")]
    Work(String),
    /// The job has a supervisor, or had one.
    #[error("job {0} was started before")]
    Started(JobId),
    /// The outcome could not be written.
    #[error(transparent)]
    Outbox(#[from] outbox::OutboxError),
}

/// The supervisor process: reads its work from standard input and runs it once.
pub async fn supervise(dir: Directory, clock: Arc<dyn Clock>) -> Result<(), SuperviseError> {
    // A terminal that closes, or a Ctrl-C meant for the agent, does not reach a session of our own.
    // It fails only for a process that leads its group, which was then started by hand and keeps
    // its terminal.
    let _ = rustix::process::setsid();
    let mut work = read_work()?;
    let jid = work.jid;
    let disk_error = |path: PathBuf| move |source| SuperviseError::Disk { path, source };
    let path = dir.job_lock(jid);
    let Some(lock) = try_lock(&dir, jid).map_err(disk_error(path.clone()))? else {
        return Err(SuperviseError::Started(jid));
    };

    let path = dir.job_started(jid);
    let found = dir.disk().read(&path, WORK_BYTES_MAX as u64).map_err(disk_error(path.clone()))?;
    if found.is_some() {
        return Err(SuperviseError::Started(jid));
    }

    // From here on a second SIGTERM handler would be too late: a job that started has to have an
    // outcome.
    let mut term = signal(SignalKind::terminate()).map_err(disk_error("SIGTERM".into()))?;
    let (grains, settings) = work.host.take().unwrap_or_default();
    work.pid = std::process::id();

    if let Err(error) = dir.disk().replace(&path, &encode(&work)) {
        let text = format!("the job was not started, because its mark cannot be written: {error}");
        let outcome = modules::outcome(&work.function, Err(FunctionError::Failed(text)), 0);
        keep(&dir, jid, &outcome).await?;
        return Ok(());
    }

    let context = Context {
        id: work.minion.clone(),
        job: Some(jid),
        grains,
        clock,
        output_bytes_max: cast::saturating::<usize>(work.output_bytes_max),
    };

    let masters = Arc::new(Socket::of(dir.root()));
    let site = Site {
        masters: Some(masters),
        revisions: work.revisions.clone(),
        ..Site::local(dir.root().into())
    };
    fault_point!("job.run.before");

    let outcome = tokio::select! {
        biased;
        _ = term.recv() => {
            let outcome = killed(&work.function, &remains::end_own(&jid.to_string()));
            KnownSecrets::load(dir.root()).masked(outcome)
        }
        outcome = saltern_states::run(context, settings, site, work.invocation()) => outcome,
    };

    fault_point!("job.run.after");
    keep(&dir, jid, &outcome).await?;
    drop(lock);
    Ok(())
}

/// Writes the outcome, retrying while the disk refuses it. Gives up only if the data directory is
/// gone: no agent will look for it then.
async fn keep(dir: &Directory, jid: JobId, outcome: &Outcome) -> Result<(), SuperviseError> {
    let mut pause = KEEP_AGAIN_FIRST;
    loop {
        let Err(error) = outbox::write(dir.disk().as_ref(), &dir.outbox(), jid, outcome) else {
            return Ok(());
        };
        if !dir.root().is_dir() {
            return Err(error.into());
        }

        // The agent that would read it may be gone.
        let _ = writeln!(
            io::stderr(),
            "saltern-minion: the outcome of job {jid} cannot be written, again in {} ms: {error}",
            pause.as_millis()
        );
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(KEEP_AGAIN_MAX);
    }
}

fn read_work() -> Result<Work, SuperviseError> {
    let mut bytes = Vec::new();
    let limit = WORK_BYTES_MAX as u64 + 1;
    io::stdin()
        .take(limit)
        .read_to_end(&mut bytes)
        .map_err(|error| SuperviseError::Work(error.to_string()))?;
    if bytes.len() > WORK_BYTES_MAX {
        return Err(SuperviseError::Work(format!("it is longer than {WORK_BYTES_MAX} bytes")));
    }
    decode(&bytes).map_err(|error| SuperviseError::Work(error.to_string()))
}
