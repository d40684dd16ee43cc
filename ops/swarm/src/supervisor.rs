//! The parent process of a swarm. It starts the workers, forwards orders to them and merges their
//! output.
//!
//! ```text
//!   stdin, control socket ──▶ one order at a time ──▶ each worker's stdin (its part of HOW-MANY)
//!   each worker's stdout ──▶ events unchanged, statistics and replies summed ──▶ stdout
//! ```
//!
//! **Invariants.** An order gets its reply once every worker has replied. If a worker exits by
//! itself, the swarm exits with an error. The workers exit when the supervisor does, for whatever
//! reason.

use crate::Plan;
use crate::orders::Order;
use saltern_wire::testing::swarm::{Done, Figures, Line};
use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;

/// The time that workers get to exit before they are killed. It is a little more than the 10 s that
/// a worker gives its minions to stop.
const FAREWELL: Duration = Duration::from_secs(12);

/// The capacity of the queue of lines from the workers. Workers block when it is full.
const LINES_MAX: usize = 4096;

/// The capacity of the queue of orders. Senders wait when it is full.
const ORDERS_MAX: usize = 64;

/// An error that ends a swarm. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum CrewError {
    /// Starting a worker, writing to it or waiting for it failed.
    #[error("worker {number}: {source}")]
    Worker {
        /// The worker's number, counted from 1.
        number: usize,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A worker exited by itself.
    #[error("worker {number} has ended ({status}); what it complained of stands above")]
    Ended {
        /// The worker's number, counted from 1.
        number: usize,
        /// The worker's exit status.
        status: ExitStatus,
    },
    /// The control socket cannot be created.
    #[error("--control {}: {source}; another swarm may be listening there", path.display())]
    Control {
        /// The path of the socket.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Another I/O operation failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// An order that the supervisor has received.
struct Given {
    order: Order,
    /// The channel for a copy of the reply, if the order came from the control socket.
    reply: Option<oneshot::Sender<Line>>,
}

/// An output line or the exit of a worker, each with the worker's number.
enum Heard {
    Line(usize, Line),
    Ended(usize, std::io::Result<ExitStatus>),
}

/// An order that was sent to the workers and has not been answered by all of them.
struct Pending {
    /// The sum of the replies so far.
    done: Done,
    /// The number of workers that have not replied yet.
    missing: usize,
    reply: Option<oneshot::Sender<Line>>,
}

/// The state of the supervisor's main loop.
struct Supervisor {
    plan: Plan,
    workers: Vec<ChildStdin>,
    /// The latest statistics of each worker.
    figures: Vec<Figures>,
    waiting: VecDeque<Given>,
    pending: Option<Pending>,
}

/// Runs a swarm until a `quit` order, SIGTERM or SIGINT. Closing standard input does not stop it.
/// Each worker is started as `program` with `arguments` and `--worker <number>`.
///
/// Fails if a worker cannot be started or exits by itself, or if the signal handlers or the
/// `control` socket cannot be set up.
pub async fn run(
    plan: Plan,
    program: &Path,
    arguments: &[OsString],
    control: Option<PathBuf>,
) -> Result<(), CrewError> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    // Start the workers.
    let tasks = TaskTracker::new();
    let (message_sender, mut messages) = mpsc::channel(LINES_MAX);
    let mut workers = Vec::new();
    for number in 0..plan.workers {
        let failed = |source| CrewError::Worker { number: number + 1, source };
        let mut command = Command::new(program);
        command.args(arguments).arg("--worker").arg(number.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(failed)?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (stdin, stdout) =
            pipes.ok_or_else(|| failed(std::io::Error::other("it has no pipes")))?;
        workers.push(stdin);
        tasks.spawn(listen(number, child, stdout, message_sender.clone()));
    }

    // Accept orders from standard input and from the control socket.
    let (order_sender, mut orders) = mpsc::channel(ORDERS_MAX);
    tasks.spawn(take(BufReader::new(tokio::io::stdin()), order_sender.clone()));

    if let Some(path) = control {
        let failed = |source| CrewError::Control { path: path.clone(), source };
        // A socket left by a killed swarm refuses connections.
        if UnixStream::connect(&path).await.is_err() && path.exists() {
            std::fs::remove_file(&path).map_err(failed)?;
        }
        let listener = UnixListener::bind(&path).map_err(failed)?;
        tasks.spawn(serve(listener, order_sender.clone(), tasks.clone()));
    }

    // Handle worker output and orders, and print statistics at each tick.
    let figures = vec![Figures::default(); plan.workers];
    let mut ticks = tokio::time::interval(plan.every);
    let mut supervisor =
        Supervisor { plan, workers, figures, waiting: VecDeque::new(), pending: None };
    loop {
        let should_quit = tokio::select! {
            biased;
            _ = term.recv() => true,
            _ = interrupt.recv() => true,
            Some(message) = messages.recv() => {
                supervisor.handle_heard(message).await?;
                false
            }
            Some(request) = orders.recv() => supervisor.handle_given(request).await?,
            _ = ticks.tick() => {
                say(&Line::Figures(Box::new(supervisor.sum())));
                false
            }
        };

        if should_quit {
            break;
        }
    }

    let count = supervisor.workers.len();
    let worker_stdins = std::mem::take(&mut supervisor.workers);

    // A worker exits when its standard input is closed.
    drop(worker_stdins);

    let all_exited = async {
        let mut exited = 0;
        while exited < count {
            match messages.recv().await {
                Some(Heard::Ended(..)) => exited += 1,
                Some(Heard::Line(..)) => {}
                None => return,
            }
        }
    };

    // A worker that takes longer is killed.
    let _ = tokio::time::timeout(FAREWELL, all_exited).await;
    Ok(())
}

impl Supervisor {
    /// Returns the sum of the latest statistics of all workers.
    fn sum(&self) -> Figures {
        let mut sum = Figures::default();
        self.figures.iter().for_each(|figures| sum.add(figures));
        sum
    }

    /// Handles an output line of a worker. Fails if the worker has exited, or if the next order
    /// cannot be sent.
    async fn handle_heard(&mut self, message: Heard) -> Result<(), CrewError> {
        match message {
            Heard::Ended(number, Ok(status)) => {
                Err(CrewError::Ended { number: number + 1, status })
            }
            Heard::Ended(number, Err(source)) => {
                Err(CrewError::Worker { number: number + 1, source })
            }
            Heard::Line(number, Line::Figures(figures)) => {
                self.figures[number] = *figures;
                Ok(())
            }
            Heard::Line(_, line @ (Line::Event(_) | Line::Error(_))) => {
                say(&line);
                Ok(())
            }
            Heard::Line(_, Line::Done(done)) => {
                let Some(pending) = &mut self.pending else { return Ok(()) };
                pending.done.add(done);
                pending.missing -= 1;

                // After the last worker's reply, report the total.
                if pending.missing == 0
                    && let Some(pending) = self.pending.take()
                {
                    let line = Line::Done(pending.done);
                    say(&line);
                    // The client may have disconnected.
                    let _ = pending.reply.map(|reply| reply.send(line));
                }
                self.next().await
            }
        }
    }

    /// Queues an order for the workers. Returns `true` if the order is `quit`, which is not queued.
    async fn handle_given(&mut self, request: Given) -> Result<bool, CrewError> {
        if request.order == Order::Quit {
            return Ok(true);
        }
        self.waiting.push_back(request);
        self.next().await.map(|()| false)
    }

    /// Sends each worker its part of the next queued order, unless an order is still in flight.
    async fn next(&mut self) -> Result<(), CrewError> {
        if self.pending.is_some() {
            return Ok(());
        }

        let Some(Given { order, reply }) = self.waiting.pop_front() else { return Ok(()) };
        for (number, stdin) in self.workers.iter_mut().enumerate() {
            let line = format!("{}\n", order.share(number, self.plan.workers, self.plan.count));
            let written = async {
                stdin.write_all(line.as_bytes()).await?;
                stdin.flush().await
            };
            written.await.map_err(|source| CrewError::Worker { number: number + 1, source })?;
        }

        let done = Done { order: order.to_string(), ..Done::default() };
        self.pending = Some(Pending { done, missing: self.workers.len(), reply });
        Ok(())
    }
}

/// Prints `line` to standard output as JSON.
fn say(line: &Line) {
    use std::io::Write;
    // The swarm keeps running even if standard output is closed.
    let _ = writeln!(std::io::stdout(), "{}", serde_json::to_string(line).unwrap_or_default());
}

/// Forwards the output lines of worker `number` to the supervisor, and finally its exit status.
async fn listen(
    number: usize,
    mut child: Child,
    stdout: ChildStdout,
    messages: mpsc::Sender<Heard>,
) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(text)) = lines.next_line().await {
        match serde_json::from_str(&text) {
            Ok(line) => {
                if messages.send(Heard::Line(number, line)).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::error!(number, %error, "a worker printed a line that cannot be parsed")
            }
        }
    }

    // The supervisor may have exited.
    let _ = messages.send(Heard::Ended(number, child.wait().await)).await;
}

/// Reads orders from standard input and forwards them to the supervisor. Prints an error for each
/// invalid line.
async fn take(input: impl AsyncBufRead + Unpin, orders: mpsc::Sender<Given>) {
    let mut lines = input.lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match Order::parse(&line) {
            Ok(order) => {
                if orders.send(Given { order, reply: None }).await.is_err() {
                    return;
                }
            }
            Err(error) => say(&Line::Error(error.to_string())),
        }
    }
}

/// Accepts connections on the control socket, and serves each in its own task.
async fn serve(listener: UnixListener, orders: mpsc::Sender<Given>, tasks: TaskTracker) {
    while let Ok((stream, _)) = listener.accept().await {
        tasks.spawn(converse(stream, orders.clone()));
    }
}

/// Reads orders from one control connection and writes one reply for each, until the client
/// disconnects.
async fn converse(mut stream: UnixStream, orders: mpsc::Sender<Given>) {
    let (read, mut write) = stream.split();
    let mut lines = BufReader::new(read).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let response = match Order::parse(&line) {
            Ok(order) => {
                let (reply, reply_receiver) = oneshot::channel();
                if orders.send(Given { order, reply: Some(reply) }).await.is_err() {
                    return;
                }
                let Ok(response) = reply_receiver.await else { return };
                response
            }
            Err(error) => Line::Error(error.to_string()),
        };

        let text = format!("{}\n", serde_json::to_string(&response).unwrap_or_default());
        if write.write_all(text.as_bytes()).await.is_err() {
            return;
        }
    }
}
