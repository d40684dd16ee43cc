//! The handle through which the agent's own functions send requests to its loop.

use super::inside::AgentLoopError;
use crate::config::MineFunction;
use crate::executor::{Executor, Work};
use crate::mine::Waiter;
use crate::modules::{Context, FunctionError};
use saltern_states::masters::Answered;
use saltern_wire::session::Call;
use saltern_wire::{JobId, Map, Value};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// What the loop is asked.
pub(super) enum Ask {
    /// Report these mine values; told when they are committed.
    Report(Vec<(String, Option<Value>)>, Waiter),
    /// Report those of these mine values that changed; the caller does not wait for the commit.
    ReportChanged(Vec<(String, Option<Value>)>),
    /// Which functions have values in the mine.
    MineNames(oneshot::Sender<Vec<String>>),
    /// Ask a master.
    Master(Call, oneshot::Sender<Answered>),
    /// What a function may look at.
    Context(oneshot::Sender<Context>),
    /// What was refused, by reason.
    Refusals(oneshot::Sender<Map>),
    /// Whether the loop answers.
    Pulse(oneshot::Sender<()>),
    /// What runs.
    Running(oneshot::Sender<Vec<Work>>),
    /// End a job; the pid that was told, if it runs.
    Kill(JobId, oneshot::Sender<Result<Option<u32>, AgentLoopError>>),
    /// Set or remove a grain; told when it is committed.
    SetGrain(String, Option<Value>, oneshot::Sender<Result<(), AgentLoopError>>),
    /// New facts of the host; told when they are committed.
    NewFacts(Map, oneshot::Sender<Result<(), AgentLoopError>>),
}

/// The way to the loop.
#[derive(Clone)]
pub(super) struct LoopHandle {
    pub(super) asks: mpsc::Sender<Ask>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) mine_functions: Arc<Vec<MineFunction>>,
}

impl LoopHandle {
    /// Asks, and waits for the answer.
    pub(super) async fn ask<T>(
        &self,
        make: impl FnOnce(oneshot::Sender<T>) -> Ask,
    ) -> Result<T, FunctionError> {
        let (reply, answer) = oneshot::channel();
        self.tell(make(reply)).await?;
        answer.await.map_err(|_| FunctionError::Failed("the minion is stopping".into()))
    }

    /// Asks for something that has no answer.
    pub(super) async fn tell(&self, ask: Ask) -> Result<(), FunctionError> {
        self.asks
            .send(ask)
            .await
            .map_err(|_| FunctionError::Failed("the minion is stopping".into()))
    }
}
