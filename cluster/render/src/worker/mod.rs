//! The worker processes in which a master parses and renders templates (ADR 48).
//!
//! ```text
//!   master                              worker process
//!   Workers ────────── task ──────────▶ templates: compiled once per revision
//!   MasterAccess ◀──── request ──────── remote: files, functions, decryption
//! ```
//!
//! A template that exhausts memory, stack or time kills only its worker and fails only its own
//! task. The data that it can send to the master is limited in size. No worker outlives its master.
//!
//! A worker limits resources, but it is not a sandbox. It runs as the master's user and serves one
//! minion after another.

mod link;
mod orchestrations;
pub(crate) mod preview;
mod process;
mod program;
mod protocol;
mod reactions;
mod remote;
mod templates;

pub(crate) use orchestrations::{OrchestrationFailure, OrchestrationTask, Stage, has_secret};
pub use program::run_worker_if_asked;
pub(crate) use protocol::{
    MasterAccess, MasterResponse, TaskInputs, TaskOutput, WorkerRequest, WorkerTask,
};
pub(crate) use reactions::{Calls, ReactionTask, TreeVersion};

use crate::error::RenderError;
use crate::large_pillars::LargePillarLimit;
use process::WorkerProcess;
use saltern_config::pillar::WorkerConfig;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use std::sync::{Arc, Weak};
use std::time::Duration;
use templates::Templates;

/// The idle time after which a worker is stopped. The check runs at the same interval, so a worker
/// may stay idle for up to twice as long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The pool of processes that render templates for a master. The callers limit how many are busy at
/// once.
pub(crate) struct Workers {
    config: WorkerConfig,
    clock: Arc<dyn Clock>,
    /// The idle workers, each with the time at which it finished its last task. The most recently
    /// used one is last.
    idle: Mutex<Vec<(WorkerProcess, Duration)>>,
    pub large: LargePillarLimit,
}

/// A stand-in for the master that rejects every request. It is used for syntax checks, which make
/// none.
struct NoMasterAccess;

impl Workers {
    /// Creates an empty pool. Must be called inside a Tokio runtime.
    pub(crate) fn new(config: WorkerConfig, clock: Arc<dyn Clock>) -> Arc<Self> {
        let workers = Arc::new(Self {
            config,
            clock,
            idle: Mutex::default(),
            large: LargePillarLimit::default(),
        });
        if workers.config.program.is_some() {
            tokio::spawn(stop_idle_workers(Arc::downgrade(&workers)));
        }
        workers
    }

    /// Runs `task` in an idle or new worker process, and blocks until it is done. `master` handles
    /// the worker's requests for files, functions and decryption.
    ///
    /// The task runs in this process instead if no worker program is configured or there are no
    /// pillar files to render. Fails if a template fails, or if the worker cannot start, dies or
    /// times out.
    pub(crate) fn perform(
        &self,
        task: WorkerTask,
        master: Arc<dyn MasterAccess>,
    ) -> Result<TaskOutput, RenderError> {
        let has_no_files =
            matches!(&task, WorkerTask::Render { subject, .. } if subject.revisions.is_empty());
        let program = match &self.config.program {
            Some(program) if !has_no_files => program,
            _ => return Templates::new(master).perform(task),
        };

        let mut process = self
            .take_idle()
            .map_or_else(|| WorkerProcess::start(program, &self.config), Ok)
            .map_err(|error| {
                tracing::warn!(%error, "cannot start a process to render pillar templates; check \
                                        this master's task and memory limits");
                RenderError::Later(format!(
                    "this master cannot start a process to render pillar templates: {error}; \
                     check its task and memory limits"
                ))
            })?;

        // The outer error, which `?` returns, means that the worker is unusable. Otherwise keep the
        // worker for reuse, unless it retains too much memory.
        let result = process.perform(task, &*master, &*self.clock, &self.large)?;
        if !process.retains_too_much_memory() {
            self.idle.lock().push((process, self.clock.monotonic()));
        }

        result
    }

    /// Parses the SLS file `content` in a worker, and fails if its syntax is invalid.
    pub(crate) fn check_syntax(&self, path: &str, content: &[u8]) -> Result<(), RenderError> {
        self.perform(
            WorkerTask::Syntax { path: path.into(), content: content.into() },
            Arc::new(NoMasterAccess),
        )
        .map(drop)
    }

    /// Takes the most recently used idle worker that is still alive, discarding dead ones.
    fn take_idle(&self) -> Option<WorkerProcess> {
        std::iter::from_fn(|| self.idle.lock().pop())
            .find_map(|(mut process, _)| process.is_alive().then_some(process))
    }
}

/// Runs a `task` that needs neither files nor functions in this process.
pub(crate) fn perform_without_master(task: WorkerTask) -> Result<TaskOutput, RenderError> {
    Templates::new(Arc::new(NoMasterAccess)).perform(task)
}

/// Periodically stops the workers that have been idle for too long. Returns when the pool is
/// dropped.
async fn stop_idle_workers(workers: Weak<Workers>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        let Some(workers) = workers.upgrade() else { return };
        let now = workers.clock.monotonic();
        let expired: Vec<_> =
            workers.idle.lock().extract_if(.., |(_, since)| *since + IDLE_TIMEOUT <= now).collect();
        if !expired.is_empty() {
            tokio::task::spawn_blocking(move || drop(expired));
        }
    }
}

impl MasterAccess for NoMasterAccess {
    fn handle(&self, _: WorkerRequest) -> Result<MasterResponse, String> {
        Err("a template requested data from the master while no pillar was being rendered; this \
             is a bug, please report it"
            .into())
    }
}
