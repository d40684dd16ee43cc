//! What the minions of a swarm do: harmless functions, inside the worker, counted.
//!
//! **Invariants.** Nothing that thousands of minions would do to the one host under them is done:
//! whatever is neither pure nor `test.*` nor carried out by the agent itself is answered with a
//! failure that says so, but for states with `--roots`. A journalled job that began twice on one
//! minion is counted, for as far back as [`STARTS_MAX`] reaches.

use crate::call_scheduler::CallScheduler;
use crate::orders::MARK_LETTERS_MAX;
use crate::states::Rooted;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use saltern_minion::executor::{Executor, InProcess, Work};
use saltern_minion::modules::{self, Context, FunctionError, Invocation};
use saltern_minion::outbox;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::io::{Clock, Disk};
use saltern_wire::job::Outcome;
use saltern_wire::testing::swarm::Mark;
use saltern_wire::{JobId, Map};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_util::task::TaskTracker;

/// Starts of journalled jobs that are remembered: 170 jobs on 6,000 minions in one worker.
const STARTS_MAX: usize = 1 << 20;

/// Marks that are remembered.
const MARKS_MAX: usize = 10_000;

/// How the text of a marked call begins.
const MARK_PREFIX: &str = "mark:";

/// What the minions of one worker did.
#[derive(Default)]
pub struct Tally {
    /// Functions that ran.
    pub executed: AtomicU64,
    /// Those that failed.
    pub failed: AtomicU64,
    /// Journalled jobs that began.
    pub jobs: AtomicU64,
    /// Journalled jobs that began twice on one minion.
    pub doubled: AtomicU64,
    starts: Mutex<Starts>,
}

#[derive(Default)]
struct Starts {
    starts: BTreeSet<(JobId, usize)>,
    marks: BTreeMap<String, Mark>,
    /// Journalled jobs, and how many run each at present.
    jobs: BTreeMap<JobId, (Mark, u64)>,
}

impl Tally {
    /// Who ran the call that is marked `name`.
    pub fn mark(&self, name: &str) -> Mark {
        self.starts.lock().marks.get(name).copied().unwrap_or_default()
    }

    /// Who ran the journalled job `jid`.
    pub fn job(&self, jid: JobId) -> Mark {
        self.starts.lock().jobs.get(&jid).map(|(mark, _)| *mark).unwrap_or_default()
    }

    fn note_call(&self, call: &Invocation, clock: &dyn Clock) {
        self.executed.fetch_add(1, Relaxed);
        let marked =
            call.arguments.first().and_then(|text| text.as_str()?.strip_prefix(MARK_PREFIX));
        let Some(name) = marked.filter(|name| name.len() <= MARK_LETTERS_MAX) else { return };
        let mut starts = self.starts.lock();
        if starts.marks.len() >= MARKS_MAX && !starts.marks.contains_key(name) {
            starts.marks.pop_first();
        }
        starts.marks.entry(name.to_owned()).or_default().note(clock.wall_unix_micros());
    }

    fn note_outcome(&self, outcome: &Outcome) {
        self.failed.fetch_add(u64::from(!outcome.success), Relaxed);
    }

    fn note_start(&self, jid: JobId, minion: usize, clock: &dyn Clock) {
        self.executed.fetch_add(1, Relaxed);
        self.jobs.fetch_add(1, Relaxed);
        let mut starts = self.starts.lock();
        if starts.jobs.len() >= MARKS_MAX && !starts.jobs.contains_key(&jid) {
            starts.jobs.pop_first();
        }

        let (mark, running) = starts.jobs.entry(jid).or_default();
        *running += 1;
        mark.note(clock.wall_unix_micros());
        mark.most = mark.most.max(*running);
        if !starts.starts.insert((jid, minion)) {
            self.doubled.fetch_add(1, Relaxed);
        }
        if starts.starts.len() > STARTS_MAX {
            starts.starts.pop_first();
        }
    }
}

impl Tally {
    /// A journalled job has its outcome, which the agent has not been told yet.
    fn note_end(&self, jid: JobId) {
        if let Some((_, running)) = self.starts.lock().jobs.get_mut(&jid) {
            *running = running.saturating_sub(1);
        }
    }
}

/// Runs the functions of one minion of a swarm.
pub struct Harmless {
    inner: InProcess,
    disk: Arc<dyn Disk>,
    outbox: PathBuf,
    tally: Arc<Tally>,
    call_scheduler: Arc<CallScheduler>,
    /// One for each job that runs: it notes the end before the agent hears of it.
    ends: TaskTracker,
    /// The minion's number in its worker.
    minion: usize,
    rooted: Option<Rooted>,
}

impl Harmless {
    /// For the minion `minion`, whose outcomes go to the directory `outbox` on `disk` and whose
    /// host has `facts`.
    pub fn new(
        disk: Arc<dyn Disk>,
        outbox: PathBuf,
        facts: Map,
        tally: Arc<Tally>,
        call_scheduler: Arc<CallScheduler>,
        minion: usize,
        rooted: Option<Rooted>,
    ) -> Self {
        Self {
            inner: InProcess::new(disk.clone(), outbox.clone(), facts),
            disk,
            outbox,
            tally,
            call_scheduler,
            ends: TaskTracker::new(),
            minion,
            rooted,
        }
    }
}

fn is_harmless(function: &str) -> bool {
    function.starts_with("test.")
        || catalog::find(function).is_none_or(|entry| entry.has(Flag::Pure))
}

impl Executor for Harmless {
    fn facts(&self) -> Map {
        self.inner.facts()
    }

    fn call(&self, context: Context, call: Invocation) -> BoxFuture<'static, Outcome> {
        self.tally.note_call(&call, context.clock.as_ref());
        let tally = self.tally.clone();
        let run = self.call_scheduler.wait(self.minion).then(move |()| modules::run(context, call));
        run.inspect(move |outcome| tally.note_outcome(outcome)).boxed()
    }

    fn start(&self, work: Work, context: Context, ended: UnboundedSender<JobId>) -> io::Result<()> {
        let jid = work.jid;
        let tally = self.tally.clone();
        tally.note_start(jid, self.minion, context.clock.as_ref());

        let rooted = self.rooted.clone().filter(|_| Rooted::runs(&work.function));
        if rooted.is_some() || is_harmless(&work.function) {
            let (tell, mut told) = unbounded_channel();
            self.ends.spawn(async move {
                let over = told.recv().await;
                tally.note_end(jid);
                if let Some(jid) = over {
                    // An agent that is gone finds the outcome in the outbox.
                    let _ = ended.send(jid);
                }
            });

            let Some(rooted) = rooted else { return self.inner.start(work, context, tell) };
            self.inner.start_with(work.clone(), rooted.run(work, context), tell);
            return Ok(());
        }

        tally.note_end(jid);
        self.tally.failed.fetch_add(1, Relaxed);
        let text = format!(
            "a minion of a swarm does not run {}: it runs test.* and what changes nothing",
            work.function
        );
        let outcome = modules::outcome(&work.function, Err(FunctionError::Failed(text)), 0);
        outbox::write(self.disk.as_ref(), &self.outbox, work.jid, &outcome)
            .map_err(|error| error.source)?;

        // An agent that is gone finds the outcome in the outbox.
        let _ = ended.send(work.jid);
        Ok(())
    }

    fn is_living(&self, jid: JobId) -> io::Result<bool> {
        self.inner.is_living(jid)
    }

    fn started(&self, jid: JobId) -> Option<Work> {
        self.inner.started(jid)
    }

    fn end(&self, jid: JobId) -> io::Result<bool> {
        self.inner.end(jid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::clock::SystemClock;
    use saltern_wire::LogicalTime;
    use serde_json::json;

    #[test]
    fn commands_are_not_run_thousands_of_times_on_one_host() {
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

    #[test]
    fn marks_and_second_starts_are_counted() {
        let tally = Tally::default();
        let clock = SystemClock::new();
        let call = |text: &str| Invocation {
            function: "test.echo".into(),
            arguments: vec![json!(text)],
            keywords: Map::new(),
        };
        for text in ["mark:a", "mark:a", "mark:b", "hello"] {
            tally.note_call(&call(text), &clock);
        }

        assert_eq!(["a", "b", "c"].map(|name| tally.mark(name).count), [2, 1, 0]);
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);
        for minion in [1, 2, 1] {
            tally.note_start(jid, minion, &clock);
        }

        assert_eq!((tally.jobs.load(Relaxed), tally.doubled.load(Relaxed)), (3, 1));
        for minion in 3..9 {
            tally.note_end(jid);
            tally.note_start(jid, minion, &clock);
        }

        let mark = tally.job(jid);
        assert_eq!((mark.count, mark.most), (9, 3), "three at one time");
    }
}
