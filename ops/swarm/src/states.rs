//! State runs of a swarm's minions: the real engine, on a thread, below a root directory of each
//! minion's own.
//!
//! **Caveat.** Files go below that directory, but programs are not confined to it: `cmd.run` and
//! `pkg.installed` act on this machine.

use saltern_minion::executor::Work;
use saltern_minion::modules::{self, Context, FunctionError};
use saltern_states::masters::{Direct, Relay};
use saltern_states::{self as states, Site};
use saltern_wire::job::Outcome;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

/// Runs of one worker at a time. Each holds one of the threads that the agents need for their disk
/// as well.
static RUNS: Semaphore = Semaphore::const_new(24);

/// What stands for the host of one minion.
#[derive(Clone)]
pub struct Rooted {
    /// Its root directory.
    pub root: PathBuf,
    /// The way to its agent, once that has started.
    pub relay: watch::Receiver<Option<Relay>>,
}

impl Rooted {
    /// Whether `function` runs here.
    pub fn runs(function: &str) -> bool {
        matches!(function.split('.').next(), Some("state" | "cp" | "pillar" | "config"))
    }

    /// Runs a job as a supervisor would.
    pub async fn run(mut self, mut work: Work, context: Context) -> Outcome {
        let _turn = RUNS.acquire().await;
        let Some(relay) =
            self.relay.wait_for(Option::is_some).await.ok().and_then(|relay| relay.clone())
        else {
            return modules::outcome(
                &work.function,
                Err(FunctionError::Failed("the minion is stopping".into())),
                0,
            );
        };

        let (_, settings) = work.host.take().unwrap_or_default();
        let site = Site {
            masters: Some(Arc::new(Direct { relay, runtime: Handle::current() })),
            revisions: work.revisions.clone(),
            root: self.root.clone(),
            ..Site::local(self.root.join("var/lib/saltern-minion"))
        };

        states::run(Context { job: Some(work.jid), ..context }, settings, site, work.invocation())
            .await
    }
}
