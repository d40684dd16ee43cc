//! Runs and counts the functions of a swarm's minions, inside the worker process.
//!
//! **Invariants.** Thousands of minions share one host, so they must not change it. Only pure
//! functions, `test.*` and the agent's own functions run, and states if `--roots` is given. Any
//! other function fails with a message that explains this. A journalled job that starts twice on
//! one minion is counted, as long as its first start is among the last [`STARTS_MAX`].

use crate::call_scheduler::CallScheduler;
use crate::orders::MARK_LEN_MAX;
use crate::states::RootedStateRunner;
use crate::synthetic_host::SyntheticHost;
use crate::synthetic_packages::SyntheticPackages;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_minion::config::Config;
use saltern_minion::executor::{Executor, InProcess, JobSpec};
use saltern_minion::modules::{self, Context, FunctionError, Invocation};
use saltern_minion::outbox;
use saltern_minion::packages::PackageSource;
use saltern_minion::statistics::Sampler;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::io::{Clock, Disk};
use saltern_wire::job::Outcome;
use saltern_wire::testing::swarm::RunStats;
use saltern_wire::{JobId, Map};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_util::task::TaskTracker;

/// The maximum number of job starts that are remembered in order to detect a job that starts twice
/// on one minion. This covers 170 jobs on 6,000 minions in one worker process.
const STARTS_MAX: usize = 1 << 20;

/// The maximum number of jobs, and of marks (the names in `test.echo mark:NAME` calls), for which
/// statistics are remembered.
const MARKS_MAX: usize = 10_000;

/// The prefix of a call's first argument that marks the call for counting, as in
/// `test.echo mark:NAME`.
const MARK_PREFIX: &str = "mark:";

/// The counters of the calls and jobs that the minions of one worker have run.
#[derive(Default)]
pub struct ExecutionCounters {
    /// The number of functions that have run.
    pub executed: AtomicU64,
    /// The number of functions that failed.
    pub failed: AtomicU64,
    /// The number of starts of journalled jobs, which are those that a minion records on disk so as
    /// never to run them twice.
    pub jobs: AtomicU64,
    /// The number of times that a job that must run at most once started again on the same minion.
    pub doubled: AtomicU64,
    starts: Mutex<RecentStarts>,
}

/// The recent starts of jobs, and of calls that are marked for counting (`test.echo mark:NAME`).
#[derive(Default)]
struct RecentStarts {
    /// The job and the minion's number of each start, to detect duplicates.
    starts: BTreeSet<(JobId, usize)>,
    /// The statistics of marked calls, by the mark's name.
    marks: BTreeMap<String, RunStats>,
    /// The statistics of each journalled job, and the number of minions that are running it now.
    jobs: BTreeMap<JobId, (RunStats, u64)>,
}

impl ExecutionCounters {
    /// Returns how many minions ran `test.echo mark:<name>`, and when. The count is 0 for an
    /// unknown name.
    pub fn mark(&self, name: &str) -> RunStats {
        self.starts.lock().marks.get(name).copied().unwrap_or_default()
    }

    /// Returns how many minions started the journalled job `jid`, and when. The count is 0 for an
    /// unknown job.
    pub fn job(&self, jid: JobId) -> RunStats {
        self.starts.lock().jobs.get(&jid).map(|(mark, _)| *mark).unwrap_or_default()
    }

    /// Counts a call that runs without being recorded in the minion's journal. If its first
    /// argument is `mark:NAME`, also counts it under that name.
    fn record_call(&self, call: &Invocation, clock: &dyn Clock) {
        self.executed.fetch_add(1, Relaxed);
        let marked =
            call.arguments.first().and_then(|text| text.as_str()?.strip_prefix(MARK_PREFIX));
        let Some(name) = marked.filter(|name| name.len() <= MARK_LEN_MAX) else { return };

        let mut starts = self.starts.lock();
        if starts.marks.len() >= MARKS_MAX && !starts.marks.contains_key(name) {
            starts.marks.pop_first();
        }
        starts.marks.entry(name.to_owned()).or_default().record(clock.wall_unix_micros());
    }

    fn record_outcome(&self, outcome: &Outcome) {
        self.failed.fetch_add(u64::from(!outcome.success), Relaxed);
    }

    /// Counts the start of a journalled job on `minion`, and detects whether the job has started
    /// there before.
    fn record_start(&self, jid: JobId, minion: usize, clock: &dyn Clock) {
        self.executed.fetch_add(1, Relaxed);
        self.jobs.fetch_add(1, Relaxed);
        let mut starts = self.starts.lock();
        if starts.jobs.len() >= MARKS_MAX && !starts.jobs.contains_key(&jid) {
            starts.jobs.pop_first();
        }

        let (stats, running) = starts.jobs.entry(jid).or_default();
        *running += 1;
        stats.record(clock.wall_unix_micros());
        stats.most = stats.most.max(*running);

        if !starts.starts.insert((jid, minion)) {
            self.doubled.fetch_add(1, Relaxed);
        }
        if starts.starts.len() > STARTS_MAX {
            starts.starts.pop_first();
        }
    }
}

impl ExecutionCounters {
    /// Records that a minion has finished a journalled job. This is called before its agent is
    /// notified.
    fn record_end(&self, jid: JobId) {
        if let Some((_, running)) = self.starts.lock().jobs.get_mut(&jid) {
            *running = running.saturating_sub(1);
        }
    }
}

/// The executor of one simulated minion. It refuses functions that would change the host.
pub struct HarmlessExecutor {
    inner: InProcess,
    disk: Arc<dyn Disk>,
    outbox: PathBuf,
    counters: Arc<ExecutionCounters>,
    call_scheduler: Arc<CallScheduler>,
    /// One task per running job, which records the job's end before it notifies the agent.
    end_watchers: TaskTracker,
    /// The minion's number in its worker.
    minion: usize,
    /// The runner for states, if the swarm was started with `--roots`.
    state_runner: Option<RootedStateRunner>,
}

impl HarmlessExecutor {
    /// Creates the executor of the simulated minion with number `minion`.
    ///
    /// Outcomes are written to the directory `outbox` on `disk`, and `facts` are the host's grains.
    /// Without a `state_runner`, the minion refuses to run states.
    pub fn new(
        disk: Arc<dyn Disk>,
        outbox: PathBuf,
        facts: Map,
        counters: Arc<ExecutionCounters>,
        call_scheduler: Arc<CallScheduler>,
        minion: usize,
        state_runner: Option<RootedStateRunner>,
    ) -> Self {
        Self {
            inner: InProcess::new(disk.clone(), outbox.clone(), facts),
            disk,
            outbox,
            counters,
            call_scheduler,
            end_watchers: TaskTracker::new(),
            minion,
            state_runner,
        }
    }
}

/// Returns whether `function` cannot change the host. This holds for `test.*`, for pure functions
/// and for unknown ones, which just fail.
fn is_harmless(function: &str) -> bool {
    function.starts_with("test.")
        || catalog::find(function).is_none_or(|entry| entry.has(Flag::Pure))
}

impl Executor for HarmlessExecutor {
    fn facts(&self) -> Map {
        self.inner.facts()
    }

    fn sampler(&self, config: &Config, clock: Arc<dyn Clock>) -> Option<Box<dyn Sampler>> {
        Some(Box::new(SyntheticHost::new(&config.id, clock)))
    }

    fn packages(&self, config: &Config) -> Option<Arc<dyn PackageSource>> {
        Some(Arc::new(SyntheticPackages::of(config)?))
    }

    fn call(&self, context: Context, call: Invocation) -> BoxFuture<'static, Outcome> {
        self.counters.record_call(&call, context.clock.as_ref());
        let counters = self.counters.clone();
        let run = self.call_scheduler.wait(self.minion).then(move |()| modules::run(context, call));
        run.inspect(move |outcome| counters.record_outcome(outcome)).boxed()
    }

    /// Starts a job on a simulated minion, and sends its jid to `ended` when it is over.
    ///
    /// Such minions share the real host. They therefore run only harmless functions, and states
    /// that are confined to the minion's own directory. Any other job fails without running.
    fn start(
        &self,
        work: JobSpec,
        context: Context,
        ended: UnboundedSender<JobId>,
    ) -> io::Result<()> {
        let jid = work.jid;
        let counters = self.counters.clone();
        counters.record_start(jid, self.minion, context.clock.as_ref());

        let state_runner =
            self.state_runner.clone().filter(|_| RootedStateRunner::handles(&work.function));
        if state_runner.is_some() || is_harmless(&work.function) {
            // Intercept the end of the job, so that it is counted before the agent is notified.
            let (end_sender, mut end_receiver) = unbounded_channel();
            self.end_watchers.spawn(async move {
                let finished = end_receiver.recv().await;
                counters.record_end(jid);
                if let Some(jid) = finished {
                    // If the agent has stopped, it finds the outcome in the outbox when it
                    // restarts.
                    let _ = ended.send(jid);
                }
            });

            let Some(state_runner) = state_runner else {
                return self.inner.start(work, context, end_sender);
            };
            self.inner.start_with(work.clone(), state_runner.run(work, context), end_sender);
            return Ok(());
        }

        // The function could change the host, so the job fails without running.
        counters.record_end(jid);
        self.counters.failed.fetch_add(1, Relaxed);
        let text = format!(
            "cannot run {} on a simulated minion: saltern-swarm only runs functions that do not \
             change the host, such as test.*",
            work.function
        );
        let outcome = modules::outcome(&work.function, Err(FunctionError::Failed(text)), 0);
        outbox::write(self.disk.as_ref(), &self.outbox, work.jid, &outcome)
            .map_err(|error| error.source)?;

        // If the agent has stopped, it finds the outcome in the outbox when it restarts.
        let _ = ended.send(work.jid);
        Ok(())
    }

    fn is_running(&self, jid: JobId) -> io::Result<bool> {
        self.inner.is_running(jid)
    }

    fn started_job(&self, jid: JobId) -> Option<JobSpec> {
        self.inner.started_job(jid)
    }

    fn kill(&self, jid: JobId) -> io::Result<bool> {
        self.inner.kill(jid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemClock;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    #[test]
    fn only_functions_that_cannot_change_the_host_are_harmless() {
        for (function, expect) in [
            ("test.ping", true),
            ("test.sleep", true),
            ("grains.items", true),
            ("no.such", true),
            ("cmd.run", false),
        ] {
            assert_eq!(is_harmless(function), expect, "{function}");
        }
    }

    /// Checks the counters that simulated minions share. A mark is a `test.echo` of `mark:NAME`,
    /// which is counted by name. A job that starts twice on one minion counts as `doubled`.
    #[test]
    fn marks_and_duplicate_starts_are_counted() {
        let counters = ExecutionCounters::default();
        let clock = SystemClock::new();
        let call = |text: &str| Invocation {
            function: "test.echo".into(),
            arguments: vec![json!(text)],
            keywords: Map::new(),
        };
        for text in ["mark:a", "mark:a", "mark:b", "hello"] {
            counters.record_call(&call(text), &clock);
        }

        assert_eq!(["a", "b", "c"].map(|name| counters.mark(name).count), [2, 1, 0]);

        // Minion 1 starts the same job twice.
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);
        for minion in [1, 2, 1] {
            counters.record_start(jid, minion, &clock);
        }

        assert_eq!((counters.jobs.load(Relaxed), counters.doubled.load(Relaxed)), (3, 1));

        // Each further start follows an end, so never more than three run at once.
        for minion in 3..9 {
            counters.record_end(jid);
            counters.record_start(jid, minion, &clock);
        }

        let mark = counters.job(jid);
        assert_eq!((mark.count, mark.most), (9, 3), "nine starts, at most three running at once");
    }
}
