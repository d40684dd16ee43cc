//! One worker process of a swarm: orders on standard input, lines of JSON on standard output.
//!
//! **Invariants.** Orders are carried out one after the other, each answered with one line. The end
//! of standard input is the end of the worker: a swarm whose parent died leaves nothing behind.

use crate::Plan;
use crate::members::{Members, Shared};
use crate::orders::{HowMany, Order};
use crate::pool::Pool;
use crate::status_table::StatusTable;
use procfs::process::Process;
use saltern_minion::agent::StartError;
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::MinionId;
use saltern_wire::id::IdError;
use saltern_wire::io::{Clock, Io};
use saltern_wire::testing::memo;
use saltern_wire::testing::swarm::{Done, Figures, Line};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio_util::task::TaskTracker;

/// How long agents may take to end at the end.
const FAREWELL: Duration = Duration::from_secs(10);

/// Signatures that the minions of a worker check once for all of them: those of the jobs of some
/// minutes.
const SIGNATURES_MAX: usize = 100_000;

/// Why a worker does not work. One line each.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The prefix makes no id.
    #[error("--prefix: {0}")]
    Id(#[from] IdError),
    /// Files or sockets cannot be used.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A minion does not start.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// What figures are made of.
struct Sources {
    status_table: Arc<StatusTable>,
    tally: Arc<crate::work::Tally>,
    dials: Arc<crate::held::Dials>,
    pool: Arc<Pool>,
}

impl Sources {
    fn figures(&self) -> Figures {
        Figures {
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

/// Resident memory of this process.
fn resident_kib() -> u64 {
    let status = Process::myself().and_then(|process| process.status());
    status.ok().and_then(|status| status.vmrss).unwrap_or(0)
}

/// Processor time of this process: user and system.
fn processor_us() -> Option<u64> {
    let stat = Process::myself().ok()?.stat().ok()?;
    Some((stat.utime + stat.stime) * 1_000_000 / procfs::ticks_per_second().max(1))
}

/// Runs worker `number` of `plan` until it is told to quit.
pub async fn run(plan: Plan, number: usize) -> Result<(), WorkerError> {
    memo::turn_on(SIGNATURES_MAX);
    let ids =
        plan.minions_of(number).map(|minion| MinionId::new(format!("{}-{minion}", plan.prefix)));
    let ids = ids.collect::<Result<Vec<MinionId>, _>>()?;
    let dir = plan.dir_of(number);
    std::fs::create_dir_all(&dir)?;

    let pool = Arc::new(Pool::open(dir.join("pool"))?);
    let clock = Arc::new(SystemClock::new());
    let io = Io {
        transport: Arc::new(ZmqTransport::new(ConnectionLimits::default())?),
        clock: clock.clone(),
        entropy: Arc::new(SystemEntropy),
        disk: pool.clone(),
    };

    let (lines, written) = mpsc::unbounded_channel();
    let names = ids.iter().map(ToString::to_string);
    let status_table =
        Arc::new(StatusTable::new(names, clock.clone(), plan.events.then(|| lines.clone())));
    let shared = Shared::new(&plan, io, status_table.clone());
    let sources = Arc::new(Sources {
        status_table,
        tally: shared.tally.clone(),
        dials: shared.dials.clone(),
        pool,
    });

    let tasks = TaskTracker::new();
    tasks.spawn(write(written));
    tasks.spawn(tell_figures(plan.every, sources.clone(), lines.clone()));
    let mut members = Members::new(shared, ids);
    obey(&plan, &mut members, &sources, &lines, clock.as_ref()).await?;

    // What was asked for last is still on its way out; the supervisor may be gone.
    let _ = tokio::time::timeout(FAREWELL, members.stop(usize::MAX)).await;
    Ok(())
}

/// Starts all minions, and carries out what comes in.
async fn obey(
    plan: &Plan,
    members: &mut Members,
    sources: &Sources,
    lines: &UnboundedSender<Line>,
    clock: &dyn Clock,
) -> Result<(), WorkerError> {
    members.start((plan.per_second / plan.workers.max(1)).max(1)).await?;
    let mut orders = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = orders.next_line().await? {
        let order = match Order::parse(&line) {
            Ok(Order::Quit) => break,
            Ok(order) => order,
            Err(error) => {
                drop(lines.send(Line::Error(error.to_string())));
                continue;
            }
        };

        let mut done =
            Done { order: order.to_string(), at_us: clock.wall_unix_micros(), ..Done::default() };
        match &order {
            Order::Stop(count) => done.minions = members.stop(number_of(*count)).await,
            Order::Start => done.minions = members.start(usize::MAX).await?,
            Order::Restart(count) => done.minions = members.restart(number_of(*count)).await?,
            Order::Cut(count) => done.minions = members.cut(number_of(*count)),
            Order::Freeze(count) => done.minions = members.freeze(number_of(*count)),
            Order::Thaw => done.minions = members.thaw(),
            Order::Mark(name) => done.mark = Some(sources.tally.mark(name)),
            Order::Job(jid) => done.mark = Some(sources.tally.job(*jid)),
            Order::Figures => done.figures = Some(Box::new(sources.figures())),
            Order::Quit => break,
        }

        // The writer ends with the worker.
        let _ = lines.send(Line::Done(done));
    }

    Ok(())
}

/// The supervisor has made it a number.
fn number_of(how_many: HowMany) -> usize {
    how_many.of(crate::MINIONS_MAX)
}

async fn tell_figures(every: Duration, sources: Arc<Sources>, lines: UnboundedSender<Line>) {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        if lines.send(Line::Figures(Box::new(sources.figures()))).is_err() {
            return;
        }
    }
}

/// Writes lines; many at a time when many wait.
async fn write(mut lines: UnboundedReceiver<Line>) {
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
