//! Runs the real state engine inside the simulation. The engine blocks, so it needs its own thread,
//! but it never runs at the same time as the simulation's thread.
//!
//! **Invariant.** The simulation waits while the engine works, and the engine waits while its
//! request to a master is in flight. The engine's clock is stopped and each run gets a new
//! directory, so the seed still determines everything.

use saltern_minion::executor::JobSpec;
use saltern_minion::modules::{self, Context, FunctionError, FunctionResult};
use saltern_states::masters::{Masters, Pending, Relay, Request, RequestError, Response};
use saltern_states::{Engine, RunLocation};
use saltern_wire::io::Clock;
use saltern_wire::job::Outcome;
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

/// Runs the states of a job on the engine's thread, and returns the outcome. The engine's requests
/// are sent to a master through `relay`.
pub async fn run(work: JobSpec, context: Context, relay: Relay) -> Outcome {
    let (sender, messages) = mpsc::channel();
    let function = work.function.clone();
    std::thread::spawn(move || {
        drop(sender.send(EngineMessage::Finished(run_engine(
            work,
            context,
            Lockstep(sender.clone()),
        ))))
    });

    loop {
        let message = messages.recv().unwrap_or_else(|_| {
            EngineMessage::Finished(Err(FunctionError::Failed("the engine panicked".into())))
        });
        let (request, reply) = match message {
            EngineMessage::Request(request, reply) => (request, reply),
            EngineMessage::Finished(result) => return modules::outcome(&function, result, 0),
        };
        tokio::time::sleep(REQUEST_DELAY).await;
        if let Some(response) = relay(request).await {
            let _ = reply.send(response);
        }
    }
}

/// Runs the job in the state engine, below a temporary root directory. Blocks until it is done.
fn run_engine(mut work: JobSpec, context: Context, masters: Lockstep) -> FunctionResult {
    let root = tempfile::tempdir().map_err(|error| FunctionError::Failed(error.to_string()))?;
    let location = RunLocation {
        data_dir: root.path().join("data"),
        root: root.path().into(),
        masters: Some(Arc::new(masters)),
        revisions: work.revisions.clone(),
        pillar_version: None,
        runs_after: None,
        generation: 0,
        is_startup: false,
        source: work.source,
        live: None,
    };

    let (_, settings) = work.host.take().unwrap_or_default();
    let context = Context { job: Some(work.jid), clock: Arc::new(StoppedClock), ..context };
    Engine::at(context, settings, location).call(&work.invocation())
}
