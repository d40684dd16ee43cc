//! The agent: one loop that keeps a minion attached to a master, takes jobs, and delivers their
//! outcomes.
//!
//! ```text
//!              ┌────────────────────────── run: the loop ──────────────────────────┐
//!   master ◀──▶│ connection   session + fan-out of one attached master             │
//!  another ◀──▶│ standby      the standby session, and moves                       │
//!              │ core         rules, journal, outbox, delivery: what is decided    │──▶ executor (supervisors)
//!              │ outcomes     what is over: to the disk, and off it once committed │
//!              │ calls        what is asked of the master, and its answers         │
//!              │ hear         what the master says; standstill: how old that may be│
//!              └── loop_handle ◀── inside: mine.*, saltutil.*, grains.setval ──────┘
//! ```
//!
//! **Invariants.** One task owns all state; nothing is shared. What was decided is on disk before
//! it is done, and what was done is told only after it is on disk. Nothing depends on a message
//! arriving: masters offer again, the agent asks again.
//!
//! **It refuses** to obey a master that is not in the master list, and to forget an outcome that is
//! not committed.

mod asks;
mod calls;
mod connection;
mod core;
mod facts;
mod hear;
mod inside;
mod loop_handle;
mod outcomes;
mod relay;
mod run;
mod standby;
mod standstill;
mod startup;
mod subscription;

use crate::config::Config;
use crate::dir::DirectoryError;
use crate::executor::Executor;
use crate::journal::JournalError;
use crate::outbox::OutboxError;
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_states::masters::Relay;
use saltern_wire::MasterId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::{Address, Io};
use saltern_wire::session::KeyStatus;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Why an agent does not start. One line each.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// No CA is pinned.
    #[error(
        "ca_fingerprint is not set: put the fingerprint that `saltern cluster status` shows into \
         the configuration"
    )]
    NoPin,
    /// No master is configured.
    #[error(
        "no master is configured: set `master: [HOST, …]` in the configuration or give --master"
    )]
    NoMaster,
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The journal cannot be used.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The outbox cannot be used.
    #[error(transparent)]
    Outbox(#[from] OutboxError),
}

/// How an agent is doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The fingerprint of its key.
    pub fingerprint: Fingerprint,
    /// The master that it is attached to and obeys.
    pub attached: Option<Attached>,
    /// What the truth thinks of its key, as far as it has heard.
    pub standing: Option<KeyStatus>,
    /// Whether it gets its master's broadcasts: over the fan-out, or through the session if it
    /// cannot reach the fan-out.
    pub subscribed: bool,
    /// The master with which a second session waits.
    pub standby: Option<Attached>,
    /// How often it has dialled a master to work through; a second session that is waited with does
    /// not count.
    pub attempts: u64,
    /// Journalled jobs without an outcome.
    pub running: usize,
    /// Outcomes that are not committed yet.
    pub waiting: usize,
}

/// An attached master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// Its number.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// Where it was dialled.
    pub address: Address,
}

/// A minion.
pub struct Agent;

impl Agent {
    /// Opens the data directory, settles what an earlier life left open, and starts the loop. `io`
    /// and `executor` are all that differs between production, a test and the simulation. Has to be
    /// called inside a runtime.
    pub fn start(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
    ) -> Result<AgentHandle, StartError> {
        Self::start_inside(config, io, executor, |agent| agent)
    }

    /// As [`Agent::start`], with the loop inside of another future, which decides when it is
    /// polled.
    pub fn start_inside(
        config: Config,
        io: Io,
        executor: Arc<dyn Executor>,
        inside: impl FnOnce(BoxFuture<'static, ()>) -> BoxFuture<'static, ()>,
    ) -> Result<AgentHandle, StartError> {
        let (core, inlets) = core::Core::open(config, io, executor)?;
        let (tell, status) = watch::channel(Status {
            fingerprint: core.identity.public_key().fingerprint(),
            attached: None,
            standing: None,
            subscribed: false,
            standby: None,
            attempts: 0,
            running: core.running.len(),
            waiting: core.delivery.len(),
        });

        let loop_handle = core.loop_handle.clone();
        let token = CancellationToken::new();
        let tasks = TaskTracker::new();
        tasks.spawn(inside(run::run(core, inlets, tell, token.clone(), tasks.clone()).boxed()));
        tasks.close();
        Ok(AgentHandle { status, loop_handle, token, tasks })
    }
}

/// A running agent. Dropping it does not stop the agent; [`AgentHandle::stop`] does.
pub struct AgentHandle {
    status: watch::Receiver<Status>,
    loop_handle: loop_handle::LoopHandle,
    token: CancellationToken,
    tasks: TaskTracker,
}

impl AgentHandle {
    /// How it is doing now.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Waits until the loop has answered; for ever if it does not any more.
    pub async fn pulse(&self) {
        if self.loop_handle.ask(loop_handle::Ask::Pulse).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The way of running functions to this agent and its masters.
    pub fn relay(&self) -> Relay {
        inside::relay(self.loop_handle.clone())
    }

    /// Follows how it is doing.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Waits until the status fits `wanted` and gives it; `None` if the agent stopped before.
    pub async fn wait_for(&self, wanted: impl FnMut(&Status) -> bool) -> Option<Status> {
        self.status.clone().wait_for(wanted).await.ok().map(|status| status.clone())
    }

    /// Waits until the loop has ended, which it does by itself only when it panics.
    pub async fn ended(&self) {
        let mut status = self.status.clone();
        // Only the loop's end closes the channel.
        while status.changed().await.is_ok() {}
    }

    /// Ends the loop and waits for it. Supervised jobs run on.
    pub async fn stop(self) {
        self.token.cancel();
        self.tasks.wait().await;
    }
}
