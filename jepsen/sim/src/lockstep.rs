//! Runs the real state engine inside the simulation. The engine blocks, so it needs its own thread,
//! but it never runs at the same time as the simulation's thread.
//!
//! **Invariant.** The simulation waits while the engine works, and the engine waits while its
//! request to a master is in flight. The engine's clock is stopped and no two runs use a
//! directory at the same time, so the seed still determines everything.

use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, Context, FunctionError, FunctionResult};
use saltern_states::masters::{Masters, Pending, Relay, Request, RequestError, Response};
use saltern_states::{Engine, RunLocation};
use saltern_wire::io::Clock;
use saltern_wire::job::Outcome;
use saltern_wire::session::Call;
use saltern_wire::testing::planted;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The simulated delay before each request, so that faults can strike in the middle of a state run.
const REQUEST_DELAY: Duration = Duration::from_millis(100);

/// The message with which the engine's thread hands control back to the simulation.
enum EngineMessage {
    /// The engine needs a master's response to this request.
    Request(Request, mpsc::Sender<Response>),
    /// The engine has finished the job.
    Finished(FunctionResult),
}

/// The engine's connection to the masters. It hands each request to the simulation and blocks until
/// the response arrives.
struct Lockstep(mpsc::Sender<EngineMessage>);

impl Masters for Lockstep {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        Box::new(|| {
            let (reply, response) = mpsc::channel();
            let _ = self.0.send(EngineMessage::Request(request, reply));
            response.recv().map_err(|_| RequestError::Failed("the minion has crashed".into()))
        })
    }
}

struct StoppedClock;

impl Clock for StoppedClock {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall_unix_micros(&self) -> u64 {
        0
    }
}

/// Runs the states of a job below a new directory, and returns the outcome. The engine's requests
/// are sent to a master through `relay`.
pub async fn run(work: JobSpec, context: Context, relay: Relay) -> Outcome {
    EngineRun::start(work, context, None).finish(&relay, REQUEST_DELAY).await
}

/// A job on the engine's thread.
pub struct EngineRun {
    function: String,
    messages: mpsc::Receiver<EngineMessage>,
    /// The sender of the response for which the engine waits, if it does.
    reply: Option<mpsc::Sender<Response>>,
    is_finished: bool,
    is_reported: bool,
}

impl EngineRun {
    /// Starts `work` below the directory `root`, or below a new one. Call [`Self::finish`] at once.
    pub fn start(work: JobSpec, context: Context, root: Option<PathBuf>) -> Self {
        let (sender, messages) = mpsc::channel();
        let function = work.function.clone();
        let bug = planted::ALL.into_iter().map(|(bug, _)| bug).find(|bug| planted::is(*bug));
        std::thread::spawn(move || {
            let _bug = planted::choose(bug);
            let result = run_engine(work, context, root, Lockstep(sender.clone()));
            drop(sender.send(EngineMessage::Finished(result)));
        });
        Self { function, messages, reply: None, is_finished: false, is_reported: false }
    }

    /// Passes each request of the engine to `relay` after `delay`, and returns the outcome.
    pub async fn finish(&mut self, relay: &Relay, delay: Duration) -> Outcome {
        loop {
            let request = match self.resume() {
                ControlFlow::Continue(request) => request,
                ControlFlow::Break(outcome) => return outcome,
            };
            let is_report = matches!(request, Request::Master(Call::LastGood(_)));
            tokio::time::sleep(delay).await;

            let response = relay(request).await;
            if is_report {
                self.is_reported = matches!(response, Some(Response::Master(Ok(_))));
            }
            if let (Some(reply), Some(response)) = (self.reply.take(), response) {
                let _ = reply.send(response);
            }
        }
    }

    /// Fails all further requests, and waits for the engine's end. Returns the outcome, or `None`
    /// if the job had already finished.
    pub fn abandon(&mut self) -> Option<Outcome> {
        while !self.is_finished {
            self.reply = None;
            self.is_reported = false;
            if let ControlFlow::Break(outcome) = self.resume() {
                return Some(outcome);
            }
        }
        None
    }

    /// Returns whether the agent has confirmed the run's latest report of last good revisions.
    pub fn is_reported(&self) -> bool {
        self.is_reported
    }

    /// Blocks until the engine has a request or has finished.
    fn resume(&mut self) -> ControlFlow<Outcome, Request> {
        let message = self.messages.recv().unwrap_or_else(|_| {
            EngineMessage::Finished(Err(FunctionError::Failed("the engine panicked".into())))
        });
        match message {
            EngineMessage::Request(request, reply) => {
                self.reply = Some(reply);
                ControlFlow::Continue(request)
            }
            EngineMessage::Finished(result) => {
                self.is_finished = true;
                ControlFlow::Break(modules::outcome(&self.function, result, 0))
            }
        }
    }
}

/// Runs the job in the state engine, below `root` or a temporary directory. Blocks until it is
/// done.
fn run_engine(
    mut work: JobSpec,
    context: Context,
    root: Option<PathBuf>,
    masters: Lockstep,
) -> FunctionResult {
    let scratch = tempfile::tempdir().map_err(|error| FunctionError::Failed(error.to_string()))?;
    let root = root.unwrap_or_else(|| scratch.path().into());
    let location = RunLocation {
        data_dir: root.join("data"),
        root,
        masters: Some(Arc::new(masters)),
        revisions: work.revisions.clone(),
        pillar_version: None,
        runs_after: None,
        generation: work.generation,
        is_startup: false,
        source: work.source,
        live: None,
        prober: None,
    };

    let (_, settings) = work.host.take().unwrap_or_default();
    let context = Context { job: Some(work.jid), clock: Arc::new(StoppedClock), ..context };
    Engine::at(context, settings, location).call(&work.invocation())
}
