//! Connects the minion's beacons to the agent's loop and its event outbox.

use super::core::{AgentCore, FinishedWork};
use super::events::SendEventError;
use super::loop_handle::{LoopHandle, LoopRequest};
use crate::beacons::{BeaconAgent, BeaconHandle};
use crate::modules::Context;
use crate::modules::beacons::StatisticsSource;
use crate::statistics::NewestRow;
use futures::FutureExt;
use saltern_states::{RunLocation, StateSettings};
use saltern_wire::Value;
use saltern_wire::minion_event::MinionEvent;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The channel through which beacons reach the agent's loop.
struct BeaconRequests(mpsc::Sender<LoopRequest>);

#[async_trait::async_trait]
impl BeaconAgent for BeaconRequests {
    async fn context(&self) -> Option<Context> {
        let (reply, response) = oneshot::channel();
        self.0.send(LoopRequest::Context(reply)).await.ok()?;
        response.await.ok()
    }

    async fn queue(&self, events: Vec<MinionEvent>) -> Result<(), String> {
        self.put(events).await.map_err(|error| error.to_string())
    }
}

impl BeaconRequests {
    /// Puts `events` into the event outbox, and returns when they are on disk.
    async fn put(&self, events: Vec<MinionEvent>) -> Result<(), SendEventError> {
        // If the loop has ended, the request is dropped together with the channel for its reply.
        let (reply, response) = oneshot::channel();
        let _ = self.0.send(LoopRequest::BeaconEvents(events, reply)).await;
        response.await.map_err(|_| SendEventError::Stopping)?.map_err(SendEventError::Outbox)
    }
}

/// Creates the handle of the beacons of the agent whose loop receives `requests`.
pub(super) fn handle(
    requests: &mpsc::Sender<LoopRequest>,
    settings: &StateSettings,
    location: Option<RunLocation>,
    newest_row: NewestRow,
) -> BeaconHandle {
    let agent = Arc::new(BeaconRequests(requests.clone()));
    let statistics: Arc<dyn StatisticsSource> = Arc::new(newest_row);
    BeaconHandle::new(agent, Arc::new(settings.clone()), location, statistics)
}

impl AgentCore {
    /// Starts to run the minion's beacons, which stop with the agent's loop.
    pub(super) fn start_beacons(&mut self) {
        if self.executor.location().is_some() {
            let beacons = self.loop_handle.beacons.clone().run(self.definitions.beacons());
            self.futures.push(beacons.map(|()| FinishedWork::Nothing).boxed());
        }
    }
}

impl LoopHandle {
    /// Puts an event of the beacon `name` into the event outbox, and returns when it is on disk.
    ///
    /// Fails if the outbox cannot be written, or if the agent is stopping.
    pub(super) async fn send_beacon_event(
        &self,
        name: &str,
        data: Value,
    ) -> Result<(), SendEventError> {
        let agent = BeaconRequests(self.requests.clone());
        let context = agent.context().await.ok_or(SendEventError::Stopping)?;
        agent.put(vec![MinionEvent::of_beacon(&context.id, name, data)]).await
    }
}
