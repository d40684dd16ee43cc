//! The processes in which a master parses and renders templates (ADR 48).
//!
//! ```text
//!   master: Workers ── process ── Task ──▶ program ── templates: compiled once a revision
//!           Answers ◀─────────── Question ─────────── remote: files, functions, keys
//! ```
//!
//! **Invariants.** A template that exhausts memory, stack or time ends its worker and fails its own
//! task. What it can hand to the master is bounded. No worker outlives its master.
//!
//! **Caveats.** A worker limits resources and is no sandbox: it runs as the master's user, and
//! serves one minion after another.

mod process;
mod program;
mod protocol;
mod remote;
mod templates;

pub use program::run_worker_if_asked;
pub(crate) use protocol::{Answer, Answers, Output, Question, Subject, Task};

use crate::error::Unrendered;
use crate::large::LargePlace;
use parking_lot::Mutex;
use process::Process;
use saltern_config::pillar::WorkerConfig;
use saltern_wire::io::Clock;
use std::sync::{Arc, Weak};
use std::time::Duration;
use templates::Templates;

/// A worker ends after it was idle for this long, or up to twice as long.
const IDLE: Duration = Duration::from_secs(60);

/// The workers of a master. Callers bound how many are busy.
pub(crate) struct Workers {
    config: WorkerConfig,
    clock: Arc<dyn Clock>,
    /// Each with the time of its last task, the warmest last.
    idle: Mutex<Vec<(Process, Duration)>>,
    pub large: LargePlace,
}

/// For tasks that ask nothing.
struct NoAnswers;

impl Workers {
    /// Call it within a runtime. It starts no process yet.
    pub(crate) fn new(config: WorkerConfig, clock: Arc<dyn Clock>) -> Arc<Self> {
        let workers =
            Arc::new(Self { config, clock, idle: Mutex::default(), large: LargePlace::default() });
        if workers.config.program.is_some() {
            tokio::spawn(end_idle(Arc::downgrade(&workers)));
        }
        workers
    }

    /// Blocks until the task is done.
    pub(crate) fn perform(
        &self,
        task: Task,
        master: Arc<dyn Answers>,
    ) -> Result<Output, Unrendered> {
        let has_no_files =
            matches!(&task, Task::Render { subject, .. } if subject.revisions.is_empty());
        let Some(program) = self.config.program.as_ref().filter(|_| !has_no_files) else {
            return Templates::new(master).perform(task);
        };

        let mut process = self
            .take()
            .map_or_else(|| Process::start(program, &self.config), Ok)
            .map_err(|error| {
                tracing::warn!(%error, "no process for templates can be started");
                Unrendered::Later(format!(
                    "this master cannot start a process for templates: {error}"
                ))
            })?;

        let done = process.perform(task, &*master, &*self.clock, &self.large)?;
        if !process.is_swollen() {
            self.idle.lock().push((process, self.clock.monotonic()));
        }

        done
    }

    pub(crate) fn check_syntax(&self, path: &str, content: &[u8]) -> Result<(), Unrendered> {
        self.perform(
            Task::Syntax { path: path.into(), content: content.into() },
            Arc::new(NoAnswers),
        )
        .map(drop)
    }

    fn take(&self) -> Option<Process> {
        std::iter::from_fn(|| self.idle.lock().pop())
            .find_map(|(mut process, _)| process.is_alive().then_some(process))
    }
}

/// Ends with the workers.
async fn end_idle(workers: Weak<Workers>) {
    loop {
        tokio::time::sleep(IDLE).await;
        let Some(workers) = workers.upgrade() else { return };
        let now = workers.clock.monotonic();
        let ended: Vec<_> =
            workers.idle.lock().extract_if(.., |(_, since)| *since + IDLE <= now).collect();
        if !ended.is_empty() {
            tokio::task::spawn_blocking(move || drop(ended));
        }
    }
}

impl Answers for NoAnswers {
    fn answer(&self, _: Question) -> Result<Answer, String> {
        Err("no pillar is being rendered".into())
    }
}
