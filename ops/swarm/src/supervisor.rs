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

use crate::SwarmConfig;
use crate::orders::Order;
use saltern_wire::testing::swarm::{SwarmCommandResult, SwarmLine, SwarmStats};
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
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(12);

/// The capacity of the queue of lines from the workers. Workers block when it is full.
const LINES_MAX: usize = 4096;

/// The capacity of the queue of commands to the swarm. Senders wait when it is full.
const ORDERS_MAX: usize = 64;

/// An error that ends a swarm. Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum SwarmSupervisorError {
    /// Starting a worker, writing to it or waiting for it failed.
    #[error("cannot start or communicate with worker process {number}: {source}")]
    Worker {
        /// The worker's number, counted from 1.
        number: usize,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A worker exited by itself.
    #[error("worker process {number} exited unexpectedly ({status}); see its error above")]
    Ended {
        /// The worker's number, counted from 1.
        number: usize,
        /// The worker's exit status.
        status: ExitStatus,
    },
    /// The control socket cannot be created.
    #[error("cannot listen on the control socket {}: {source}; check whether another swarm uses \
             it, or pass a different --control", path.display())]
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

/// A command, such as `stop` or `freeze`, that the swarm's parent process has received.
struct OrderRequest {
    order: Order,
    /// The channel for a copy of the reply, if the order came from the control socket.
    reply: Option<oneshot::Sender<SwarmLine>>,
}

/// An output line or the exit of a worker, each with the worker's number.
enum WorkerMessage {
    Line(usize, SwarmLine),
    Exited(usize, std::io::Result<ExitStatus>),
}

/// A command that was sent to the worker processes and has not been answered by all of them.
struct OrderInFlight {
    /// The sum of the replies so far.
    done: SwarmCommandResult,
    /// The number of workers that have not replied yet.
    missing: usize,
    reply: Option<oneshot::Sender<SwarmLine>>,
}

/// The state of the main loop of the swarm's parent process, which starts and controls the workers.
struct Supervisor {
    plan: SwarmConfig,
    workers: Vec<ChildStdin>,
    /// The latest statistics of each worker.
    figures: Vec<SwarmStats>,
    queued_orders: VecDeque<OrderRequest>,
    in_flight: Option<OrderInFlight>,
}

/// Runs a swarm of simulated minions until a `quit` command, SIGTERM or SIGINT. Closing standard
/// input does not stop it.
///
/// Each worker process is started as `program` with `arguments` and `--worker <number>`. Commands
/// are read from standard input and, if `control` is set, from a Unix socket at that path.
///
/// Fails if a worker cannot be started or exits by itself, or if the signal handlers or the socket
/// cannot be set up.
pub async fn run(
    plan: SwarmConfig,
    program: &Path,
    arguments: &[OsString],
    control: Option<PathBuf>,
) -> Result<(), SwarmSupervisorError> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    // Start the workers.
    let tasks = TaskTracker::new();
    let (message_sender, mut messages) = mpsc::channel(LINES_MAX);
    let mut workers = Vec::new();
    for number in 0..plan.workers {
        let failed = |source| SwarmSupervisorError::Worker { number: number + 1, source };
        let mut command = Command::new(program);
        command.args(arguments).arg("--worker").arg(number.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(failed)?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (stdin, stdout) = pipes.ok_or_else(|| {
            failed(std::io::Error::other("its standard input and output are not connected"))
        })?;
        workers.push(stdin);
        tasks.spawn(forward_worker_output(number, child, stdout, message_sender.clone()));
    }

    // Accept orders from standard input and from the control socket.
    let (order_sender, mut orders) = mpsc::channel(ORDERS_MAX);
    tasks.spawn(read_orders(BufReader::new(tokio::io::stdin()), order_sender.clone()));

    if let Some(path) = control {
        let failed = |source| SwarmSupervisorError::Control { path: path.clone(), source };
        // A socket left by a killed swarm refuses connections.
        if UnixStream::connect(&path).await.is_err() && path.exists() {
            std::fs::remove_file(&path).map_err(failed)?;
        }
        let listener = UnixListener::bind(&path).map_err(failed)?;
        tasks.spawn(serve_control_socket(listener, order_sender.clone(), tasks.clone()));
    }

    // Handle worker output and orders, and print statistics at each tick.
    let figures = vec![SwarmStats::default(); plan.workers];
    let mut ticks = tokio::time::interval(plan.report_interval);
    let mut supervisor =
        Supervisor { plan, workers, figures, queued_orders: VecDeque::new(), in_flight: None };
    loop {
        let should_quit = tokio::select! {
            biased;
            _ = term.recv() => true,
            _ = interrupt.recv() => true,
            Some(message) = messages.recv() => {
                supervisor.handle_worker_message(message).await?;
                false
            }
            Some(request) = orders.recv() => supervisor.handle_order(request).await?,
            _ = ticks.tick() => {
                print_line(&SwarmLine::Figures(Box::new(supervisor.total_figures())));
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
                Some(WorkerMessage::Exited(..)) => exited += 1,
                Some(WorkerMessage::Line(..)) => {}
                None => return,
            }
        }
    };

    // A worker that takes longer is killed.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, all_exited).await;
    Ok(())
}

impl Supervisor {
    /// Returns the sum of the latest statistics of all workers.
    fn total_figures(&self) -> SwarmStats {
        let mut sum = SwarmStats::default();
        self.figures.iter().for_each(|figures| sum.add(figures));
        sum
    }

    /// Handles an output line of a worker. Fails if the worker has exited, or if the next order
    /// cannot be sent.
    async fn handle_worker_message(
        &mut self,
        message: WorkerMessage,
    ) -> Result<(), SwarmSupervisorError> {
        match message {
            WorkerMessage::Exited(number, Ok(status)) => {
                Err(SwarmSupervisorError::Ended { number: number + 1, status })
            }
            WorkerMessage::Exited(number, Err(source)) => {
                Err(SwarmSupervisorError::Worker { number: number + 1, source })
            }
            WorkerMessage::Line(number, SwarmLine::Figures(figures)) => {
                self.figures[number] = *figures;
                Ok(())
            }
            WorkerMessage::Line(_, line @ (SwarmLine::Event(_) | SwarmLine::Error(_))) => {
                print_line(&line);
                Ok(())
            }
            WorkerMessage::Line(_, SwarmLine::Done(done)) => {
                let Some(pending) = &mut self.in_flight else { return Ok(()) };
                pending.done.add(done);
                pending.missing -= 1;

                // After the last worker's reply, report the total.
                if pending.missing == 0
                    && let Some(pending) = self.in_flight.take()
                {
                    let line = SwarmLine::Done(pending.done);
                    print_line(&line);
                    // The client may have disconnected.
                    let _ = pending.reply.map(|reply| reply.send(line));
                }
                self.send_next_order().await
            }
        }
    }

    /// Queues a command for the worker processes. Returns `true` if the command is `quit`, which is
    /// not queued.
    async fn handle_order(&mut self, request: OrderRequest) -> Result<bool, SwarmSupervisorError> {
        if request.order == Order::Quit {
            return Ok(true);
        }
        self.queued_orders.push_back(request);
        self.send_next_order().await.map(|()| false)
    }

    /// Sends each worker process its part of the next queued command, unless the previous command
    /// is still unanswered.
    async fn send_next_order(&mut self) -> Result<(), SwarmSupervisorError> {
        if self.in_flight.is_some() {
            return Ok(());
        }

        let Some(OrderRequest { order, reply }) = self.queued_orders.pop_front() else {
            return Ok(());
        };
        for (number, stdin) in self.workers.iter_mut().enumerate() {
            let line =
                format!("{}\n", order.for_worker(number, self.plan.workers, self.plan.count));
            let written = async {
                stdin.write_all(line.as_bytes()).await?;
                stdin.flush().await
            };
            written
                .await
                .map_err(|source| SwarmSupervisorError::Worker { number: number + 1, source })?;
        }

        let done = SwarmCommandResult { order: order.to_string(), ..SwarmCommandResult::default() };
        self.in_flight = Some(OrderInFlight { done, missing: self.workers.len(), reply });
        Ok(())
    }
}

/// Prints `line` to standard output as JSON.
fn print_line(line: &SwarmLine) {
    use std::io::Write;
    // The swarm keeps running even if standard output is closed.
    let _ = writeln!(std::io::stdout(), "{}", serde_json::to_string(line).unwrap_or_default());
}

/// Forwards the output lines of worker `number` to the supervisor, and finally its exit status.
async fn forward_worker_output(
    number: usize,
    mut child: Child,
    stdout: ChildStdout,
    messages: mpsc::Sender<WorkerMessage>,
) {
    let mut lines = BufReader::new(stdout).lines();
    while let Ok(Some(text)) = lines.next_line().await {
        match serde_json::from_str(&text) {
            Ok(line) => {
                if messages.send(WorkerMessage::Line(number, line)).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::error!(number, %error, "ignoring a line from a worker process that cannot \
                                                 be parsed; this is a bug, please report it")
            }
        }
    }

    // The supervisor may have exited.
    let _ = messages.send(WorkerMessage::Exited(number, child.wait().await)).await;
}

/// Reads commands, one per line, from `input` and forwards them to `orders`. Prints an error for
/// each invalid line.
async fn read_orders(input: impl AsyncBufRead + Unpin, orders: mpsc::Sender<OrderRequest>) {
    let mut lines = input.lines();
    while let Ok(Some(line)) = lines.next_line().await {
        match Order::parse(&line) {
            Ok(order) => {
                if orders.send(OrderRequest { order, reply: None }).await.is_err() {
                    return;
                }
            }
            Err(error) => print_line(&SwarmLine::Error(error.to_string())),
        }
    }
}

/// Accepts connections on the control socket, and serves each in its own task.
async fn serve_control_socket(
    listener: UnixListener,
    orders: mpsc::Sender<OrderRequest>,
    tasks: TaskTracker,
) {
    while let Ok((stream, _)) = listener.accept().await {
        tasks.spawn(serve_control_connection(stream, orders.clone()));
    }
}

/// Reads commands from one connection to the control socket and writes one reply for each, until
/// the client disconnects.
async fn serve_control_connection(mut stream: UnixStream, orders: mpsc::Sender<OrderRequest>) {
    let (read, mut write) = stream.split();
    let mut lines = BufReader::new(read).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let response = match Order::parse(&line) {
            Ok(order) => {
                let (reply, reply_receiver) = oneshot::channel();
                if orders.send(OrderRequest { order, reply: Some(reply) }).await.is_err() {
                    return;
                }
                let Ok(response) = reply_receiver.await else { return };
                response
            }
            Err(error) => SwarmLine::Error(error.to_string()),
        };

        let text = format!("{}\n", serde_json::to_string(&response).unwrap_or_default());
        if write.write_all(text.as_bytes()).await.is_err() {
            return;
        }
    }
}
