//! One worker process of a swarm. It reads orders from standard input and writes lines of JSON to
//! standard output.
//!
//! **Invariants.** Orders are carried out one at a time, and each gets one line as its reply. The
//! worker exits when standard input is closed, so no process is left behind if the supervisor dies.

use crate::SwarmConfig;
use crate::minions::{SwarmMinions, WorkerResources};
use crate::orders::{HowMany, Order};
use crate::pool::Pool;
use crate::status_table::StatusTable;
use procfs::process::Process;
use saltern_minion::agent::StartError;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::MinionId;
use saltern_wire::id::IdError;
use saltern_wire::io::{Clock, Io, TransportKind};
use saltern_wire::testing::signature_cache;
use saltern_wire::testing::swarm::{SwarmCommandResult, SwarmLine, SwarmStats};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio_util::task::TaskTracker;

/// The time that the agents get to stop when the worker exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The capacity of the cache of verified signatures, which all minions of a worker share. It is
/// enough for several minutes of jobs.
const SIGNATURES_MAX: usize = 100_000;

/// An error that ends a worker. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The prefix does not yield a valid minion id.
    #[error("invalid --prefix: {0}")]
    Id(#[from] IdError),
    /// Files or sockets cannot be used.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A minion failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// The counters from which a worker's statistics are collected.
struct WorkerCounters {
    status_table: Arc<StatusTable>,
    tally: Arc<crate::executor::ExecutionCounters>,
    dials: Arc<crate::faults::Dials>,
    pool: Arc<Pool>,
}

impl WorkerCounters {
    fn figures(&self) -> SwarmStats {
        SwarmStats {
            executed: self.tally.executed.load(Relaxed),
            failed: self.tally.failed.load(Relaxed),
            jobs: self.tally.jobs.load(Relaxed),
            doubled: self.tally.doubled.load(Relaxed),
            dials: self.dials.tried.load(Relaxed),
            dials_failed: self.dials.failed.load(Relaxed),
            syncs: self.pool.syncs(),
            resident_kib: resident_kib(),
            processor_us: processor_us().unwrap_or(0),
            ..self.status_table.figures()
        }
    }
}

/// Returns the resident memory of this process in KiB, or 0 if it cannot be read.
fn resident_kib() -> u64 {
    let status = Process::myself().and_then(|process| process.status());
    status.ok().and_then(|status| status.vmrss).unwrap_or(0)
}

/// Returns the user and system CPU time of this process in microseconds, or `None` if it cannot be
/// read.
fn processor_us() -> Option<u64> {
    let stat = Process::myself().ok()?.stat().ok()?;
    Some((stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second().max(1))
}

/// Runs worker process `number` (counted from 0) with its share of the simulated minions, until a
/// `quit` command or the end of standard input.
///
/// Fails if the configured id prefix yields invalid minion ids, if files or sockets cannot be used,
/// or if a minion does not start.
pub async fn run(plan: SwarmConfig, number: usize) -> Result<(), WorkerError> {
    // Let the minions share signature checks, since they all receive the same broadcasts.
    signature_cache::enable(SIGNATURES_MAX);
    let ids =
        plan.minions_of(number).map(|minion| MinionId::new(format!("{}-{minion}", plan.prefix)));
    let ids = ids.collect::<Result<Vec<MinionId>, _>>()?;
    let dir = plan.dir_of(number);
    std::fs::create_dir_all(&dir)?;

    // All minions of the worker share one disk, one transport and one clock.
    let pool = Arc::new(Pool::open(dir.join("pool"))?);
    let clock = Arc::new(SystemClock::new());
    let mut transport = ZmqTransport::new(ConnectionLimits::default())?;
    if plan.config.transport == TransportKind::Quic {
        transport.prefer_quic();
    }
    let io = Io {
        transport: Arc::new(transport),
        clock: clock.clone(),
        entropy: Arc::new(SystemEntropy),
        disk: pool.clone(),
    };

    let (lines, line_receiver) = mpsc::unbounded_channel();
    let names = ids.iter().map(ToString::to_string);
    let status_table =
        Arc::new(StatusTable::new(names, clock.clone(), plan.events.then(|| lines.clone())));
    let resources = WorkerResources::new(&plan, io, status_table.clone());
    let counters = Arc::new(WorkerCounters {
        status_table,
        tally: resources.tally.clone(),
        dials: resources.dials.clone(),
        pool,
    });

    // Write output in the background while this task carries out the orders.
    let tasks = TaskTracker::new();
    tasks.spawn(write_lines(line_receiver));
    tasks.spawn(report_figures(plan.report_interval, counters.clone(), lines.clone()));
    let mut minions = SwarmMinions::new(resources, ids);
    run_orders(&plan, &mut minions, &counters, &lines, clock.as_ref()).await?;

    // Stop the minions, with a timeout. The last reply is still being written, and the supervisor
    // may already be gone.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, minions.stop(usize::MAX)).await;
    Ok(())
}

/// Starts all minions, then carries out the commands from standard input until `quit` or the end of
/// the input. Sends one reply per command to `lines`.
async fn run_orders(
    plan: &SwarmConfig,
    minions: &mut SwarmMinions,
    counters: &WorkerCounters,
    lines: &UnboundedSender<SwarmLine>,
    clock: &dyn Clock,
) -> Result<(), WorkerError> {
    // Each worker starts minions at its share of the swarm's rate.
    minions.start((plan.per_second / plan.workers.max(1)).max(1)).await?;
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = orders.next_line().await? {
        let order = match Order::parse(&line) {
            Ok(Order::Quit) => break,
            Ok(order) => order,
            Err(error) => {
                drop(lines.send(SwarmLine::Error(error.to_string())));
                continue;
            }
        };

        let mut done = SwarmCommandResult {
            order: order.to_string(),
            at_us: clock.wall_unix_micros(),
            ..SwarmCommandResult::default()
        };
        match &order {
            Order::Stop(count) => done.minions = minions.stop(minion_count(*count)).await,
            // Start all stopped minions, without a rate limit.
            Order::Start => done.minions = minions.start(usize::MAX).await?,
            Order::Restart(count) => done.minions = minions.restart(minion_count(*count)).await?,
            Order::Cut(count) => done.minions = minions.cut(minion_count(*count)),
            Order::Freeze(count) => done.minions = minions.freeze(minion_count(*count)),
            Order::Thaw => done.minions = minions.thaw(),
            // These two report how often the minions have echoed a marker or started a job.
            Order::Mark(name) => done.mark = Some(counters.tally.mark(name)),
            Order::Job(jid) => done.mark = Some(counters.tally.job(*jid)),
            Order::Figures => done.figures = Some(Box::new(counters.figures())),
            Order::Quit => break,
        }

        // Sending fails only when the worker is exiting.
        let _ = lines.send(SwarmLine::Done(done));
    }

    Ok(())
}

/// Converts the count in a command to a number of minions. The parent process has already resolved
/// percentages and `all`.
fn minion_count(how_many: HowMany) -> usize {
    how_many.of(crate::MINIONS_MAX)
}

/// Sends the worker's statistics to `lines` at a fixed interval, until the channel is closed.
async fn report_figures(
    every: Duration,
    counters: Arc<WorkerCounters>,
    lines: UnboundedSender<SwarmLine>,
) {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        if lines.send(SwarmLine::Figures(Box::new(counters.figures()))).is_err() {
            return;
        }
    }
}

/// Writes `lines` to standard output as JSON, in batches when several are queued.
async fn write_lines(mut lines: UnboundedReceiver<SwarmLine>) {
    let mut stdout = tokio::io::stdout();
    let mut waiting = Vec::new();
    while lines.recv_many(&mut waiting, 256).await > 0 {
        let mut text = String::new();
        for line in waiting.drain(..) {
            text.push_str(&serde_json::to_string(&line).unwrap_or_default());
            text.push('\n');
        }

        if stdout.write_all(text.as_bytes()).await.is_err() || stdout.flush().await.is_err() {
            return;
        }
    }
}
