//! Runs the real state engine inside the simulation. The engine blocks, so it needs its own thread,
//! but it never runs at the same time as the simulation's thread.
//!
//! **Invariant.** The simulation waits while the engine works, and the engine waits while its
//! request to a master is in flight. The engine's clock is stopped and each run gets a new
//! directory, so the seed still determines everything.

use saltern_minion::executor::Work;
use saltern_minion::modules::{self, Context, FunctionError, Outcomes};
use saltern_states::masters::{Masters, Pending, Relay, Request, Response};
use saltern_states::{Engine, Site};
use saltern_wire::io::Clock;
use saltern_wire::job::Outcome;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The simulated delay before each request, so that faults can strike in the middle of a state run.
const PAUSE: Duration = Duration::from_millis(100);

/// The message with which the engine's thread hands control back to the simulation.
enum Turn {
    /// The engine needs a master's response to this request.
    Asks(Request, mpsc::Sender<Response>),
    /// The engine has finished the job.
    Ended(Outcomes),
}

/// The engine's connection to the masters. It hands each request to the simulation and blocks until
/// the response arrives.
struct Lockstep(mpsc::Sender<Turn>);

impl Masters for Lockstep {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        Box::new(|| {
            let (reply, response) = mpsc::channel();
            let _ = self.0.send(Turn::Asks(request, reply));
            response.recv().map_err(|_| "the minion has crashed".into())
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
pub async fn run(work: Work, context: Context, relay: Relay) -> Outcome {
    let (sender, messages) = mpsc::channel();
    let function = work.function.clone();
    std::thread::spawn(move || {
        drop(sender.send(Turn::Ended(call(work, context, Lockstep(sender.clone())))))
    });

    loop {
        let message = messages.recv().unwrap_or_else(|_| {
            Turn::Ended(Err(FunctionError::Failed("the engine panicked".into())))
        });
        let (request, reply) = match message {
            Turn::Asks(request, reply) => (request, reply),
            Turn::Ended(result) => return modules::outcome(&function, result, 0),
        };
        tokio::time::sleep(PAUSE).await;
        if let Some(response) = relay(request).await {
            let _ = reply.send(response);
        }
    }
}

/// Runs the job in the state engine, below a temporary root directory. Blocks until it is done.
fn call(mut work: Work, context: Context, masters: Lockstep) -> Outcomes {
    let root = tempfile::tempdir().map_err(|error| FunctionError::Failed(error.to_string()))?;
    let location = Site {
        data_dir: root.path().join("data"),
        root: root.path().into(),
        masters: Some(Arc::new(masters)),
        revisions: work.revisions.clone(),
    };

    let (_, settings) = work.host.take().unwrap_or_default();
    let context = Context { job: Some(work.jid), clock: Arc::new(StoppedClock), ..context };
    Engine::at(context, settings, location).call(&work.invocation())
}
