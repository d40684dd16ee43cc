//! The real state engine inside the simulation. It blocks, so it gets a thread; but only one of the
//! two threads runs at a time.
//!
//! **Invariant.** The simulation waits while the engine works, and the engine waits while its
//! request travels. Its clock stands still, and its directory is new for each run, so a seed still
//! decides everything.

use saltern_minion::executor::Work;
use saltern_minion::modules::{self, Context, FunctionError, Outcomes};
use saltern_states::masters::{Masters, Pending, Relay, Request, Response};
use saltern_states::{Engine, Site};
use saltern_wire::io::Clock;
use saltern_wire::job::Outcome;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Simulated time before each request, so that faults strike in the middle of runs.
const PAUSE: Duration = Duration::from_millis(100);

enum Turn {
    Asks(Request, mpsc::Sender<Response>),
    Ended(Outcomes),
}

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

/// Runs the states of a job.
pub async fn run(work: Work, context: Context, relay: Relay) -> Outcome {
    let (tell, turns) = mpsc::channel();
    let function = work.function.clone();
    std::thread::spawn(move || {
        drop(tell.send(Turn::Ended(call(work, context, Lockstep(tell.clone())))))
    });

    loop {
        let turn = turns.recv().unwrap_or_else(|_| {
            Turn::Ended(Err(FunctionError::Failed("the engine panicked".into())))
        });
        let (request, reply) = match turn {
            Turn::Asks(request, reply) => (request, reply),
            Turn::Ended(result) => return modules::outcome(&function, result, 0),
        };
        tokio::time::sleep(PAUSE).await;
        if let Some(response) = relay(request).await {
            let _ = reply.send(response);
        }
    }
}

fn call(mut work: Work, context: Context, masters: Lockstep) -> Outcomes {
    let root = tempfile::tempdir().map_err(|error| FunctionError::Failed(error.to_string()))?;
    let site = Site {
        data_dir: root.path().join("data"),
        root: root.path().into(),
        masters: Some(Arc::new(masters)),
        revisions: work.revisions.clone(),
    };

    let (_, settings) = work.host.take().unwrap_or_default();
    let context = Context { job: Some(work.jid), clock: Arc::new(StoppedClock), ..context };
    Engine::at(context, settings, site).call(&work.invocation())
}
