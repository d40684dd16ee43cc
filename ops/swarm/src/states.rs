//! Runs states for the minions of a swarm. The real state engine runs on a thread, and each minion
//! has its own root directory.
//!
//! **Caveat.** Files are written below that directory, but programs are not confined to it.
//! `cmd.run` and `pkg.installed` affect this machine.

use saltern_minion::config::Config;
use saltern_minion::executor::JobSpec;
use saltern_minion::guard::handshake::handshake;
use saltern_minion::modules::{self, Context, FunctionError};
use saltern_states::masters::{InProcessMasters, Relay};
use saltern_states::undo::{ProbeFailure, Prober};
use saltern_states::{self as states, RunLocation};
use saltern_wire::io::Io;
use saltern_wire::job::Outcome;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

/// The limit on concurrent state runs in one worker. Each run occupies a blocking thread, and the
/// agents need the same threads for disk access.
static RUN_PERMITS: Semaphore = Semaphore::const_new(24);

/// The prober of a simulated minion, which has no program or service to check.
pub struct HandshakeProber {
    /// The configuration of the minion's agent.
    pub config: Config,
    /// The I/O interfaces of that agent.
    pub io: Io,
    /// The runtime of that agent.
    pub runtime: Handle,
}

impl Prober for HandshakeProber {
    fn probe(&self) -> Result<(), ProbeFailure> {
        self.runtime.block_on(handshake(&self.config, &self.io, None))
    }
}

/// The runner of one minion's states, with a root directory that takes the place of a host.
#[derive(Clone)]
pub struct RootedStateRunner {
    /// The directory that the minion's states treat as `/`.
    pub root: PathBuf,
    /// The relay through which the agent sends requests to its master. `None` until the agent has
    /// started.
    pub relay: watch::Receiver<Option<Relay>>,
    /// The prober of the minion's guarded runs.
    pub prober: Arc<HandshakeProber>,
}

impl RootedStateRunner {
    /// Returns whether `function` belongs to a module that this runner handles: `state`, `cp`,
    /// `pillar` or `config`.
    pub fn handles(function: &str) -> bool {
        matches!(function.split('.').next(), Some("state" | "cp" | "pillar" | "config"))
    }

    /// Runs a job's states below the minion's root directory, and returns the outcome. First waits
    /// until the limit on concurrent state runs allows another, and until the minion's agent has
    /// started.
    pub async fn run(mut self, mut work: JobSpec, context: Context) -> Outcome {
        let _permit = RUN_PERMITS.acquire().await;
        let Some(relay) =
            self.relay.wait_for(Option::is_some).await.ok().and_then(|relay| relay.clone())
        else {
            return modules::outcome(
                &work.function,
                Err(FunctionError::Failed(
                    "the minion is stopping, so this job was not run".into(),
                )),
                0,
            );
        };

        let (_, settings) = work.host.take().unwrap_or_default();
        let location = RunLocation {
            masters: Some(Arc::new(InProcessMasters { relay, runtime: Handle::current() })),
            revisions: work.revisions.clone(),
            root: self.root.clone(),
            source: work.source,
            prober: Some(self.prober.clone()),
            ..RunLocation::local(self.root.join("var/lib/saltern-minion"))
        };

        states::run(
            Context { job: Some(work.jid), ..context },
            settings,
            location,
            work.invocation(),
        )
        .await
    }
}
