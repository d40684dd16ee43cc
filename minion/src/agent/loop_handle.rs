//! The handle through which the agent's own functions send requests to its loop.

use super::agent_functions::AgentLoopError;
use crate::config::MineFunction;
use crate::executor::{Executor, JobSpec};
use crate::mine::Waiter;
use crate::modules::{Args, Context, FunctionError};
use crate::statistics::NewestRow;
use saltern_states::masters::MasterResult;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::pillar::PillarDefinitions;
use saltern_wire::session::Call;
use saltern_wire::{JobId, Map, Value};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A request from a running function to the agent's loop. Most variants carry a channel for the
/// reply.
pub(super) enum LoopRequest {
    /// Report these mine values, and reply when the masters have committed them.
    Report(Vec<(String, Option<Value>)>, Waiter),
    /// Report only the mine values that have changed. There is no reply.
    ReportChanged(Vec<(String, Option<Value>)>),
    /// List the functions that have values in the mine.
    MineNames(oneshot::Sender<Vec<String>>),
    /// Relay a call to the master, and reply with the master's response.
    Master(Call, oneshot::Sender<MasterResult>),
    /// Relays a call like `Master`, but gives up early if the cluster has no quorum.
    Interactive(Call, oneshot::Sender<MasterResult>),
    /// Delete the minion's key. Reply when that is done, or at once if it has to wait for jobs.
    RevokeKey(oneshot::Sender<MasterResult>),
    /// Queue a valid event, and reply when it is on disk.
    Event(Box<MinionEvent>, oneshot::Sender<Result<(), AgentLoopError>>),
    /// Queue valid events of a beacon, and reply when they are on disk.
    BeaconEvents(Vec<MinionEvent>, oneshot::Sender<Result<(), AgentLoopError>>),
    /// Get the context for running a function, such as the minion's ID and grains.
    Context(oneshot::Sender<Context>),
    /// Get the counts of refused jobs and messages, by reason.
    Refusals(oneshot::Sender<Map>),
    /// Reply immediately, to show that the loop is responsive.
    Ping(oneshot::Sender<()>),
    /// Ask the scheduler about the minion's own schedules, or change their runs.
    Schedule(super::scheduler::ScheduleRequest),
    /// List the running jobs.
    Running(oneshot::Sender<Vec<JobSpec>>),
    /// Kill a job. The reply is the pid of the job's process, or `None` if the job is not running.
    Kill(JobId, oneshot::Sender<Result<Option<u32>, AgentLoopError>>),
    /// Run a function that sets grains.
    EditGrains {
        function: String,
        args: Box<Args>,
        /// The channel for the function's value, which is sent once the change is on disk.
        reply: oneshot::Sender<Result<Value, FunctionError>>,
        /// The channel that is notified when the masters have committed the change.
        committed: oneshot::Sender<Result<(), AgentLoopError>>,
    },
    /// Run a function that reads or changes the definitions of schedules or beacons.
    CallDefinitions {
        function: String,
        args: Box<Args>,
        /// The channel for the function's value, in which secrets are not masked yet.
        reply: oneshot::Sender<Result<Value, FunctionError>>,
    },
    /// Replace the schedules and beacons of the pillar. The reply describes the invalid entries.
    PillarDefinitions(Box<PillarDefinitions>, oneshot::Sender<Result<Vec<String>, AgentLoopError>>),
    /// Replace the grains detected on the host. Reply when the masters have committed them.
    NewFacts(Map, oneshot::Sender<Result<(), AgentLoopError>>),
}

/// The handle through which a function that runs inside the agent sends requests to the agent's
/// loop.
#[derive(Clone)]
pub(super) struct LoopHandle {
    pub(super) requests: mpsc::Sender<LoopRequest>,
    pub(super) beacons: crate::beacons::BeaconHandle,
    /// The newest row of the host's statistics.
    pub(super) newest_row: NewestRow,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) mine_functions: Arc<Vec<MineFunction>>,
    pub(super) states: Arc<saltern_states::StateSettings>,
}

impl LoopHandle {
    /// Sends a request to the agent's loop and waits for the reply. `make_request` builds the
    /// request around the reply channel.
    ///
    /// Fails if the agent is stopping.
    pub(super) async fn request<T>(
        &self,
        make_request: impl FnOnce(oneshot::Sender<T>) -> LoopRequest,
    ) -> Result<T, FunctionError> {
        let (reply, response) = oneshot::channel();
        self.send(make_request(reply)).await?;
        response.await.map_err(|_| stopping())
    }

    /// Sends a request to the agent's loop without waiting for a reply.
    ///
    /// Fails if the agent is stopping.
    pub(super) async fn send(&self, request: LoopRequest) -> Result<(), FunctionError> {
        self.requests.send(request).await.map_err(|_| stopping())
    }
}

/// Returns the error for a request that the agent's loop no longer answers.
pub(super) fn stopping() -> FunctionError {
    FunctionError::Failed("the minion is stopping; try again after it has restarted".into())
}
