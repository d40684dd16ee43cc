//! Takes events from running functions into the event outbox, and sends the minion's start event.
//!
//! A minion in shadow mode sends no events. The stock salt-minion beside it sends the same ones, so
//! reactions would run twice.

use super::core::AgentCore;
use super::loop_handle::{LoopHandle, LoopRequest, stopping};

use saltern_states::masters::MasterCallError;
use saltern_wire::minion_event::{MinionEvent, check_tag_owner, start_tag};
use saltern_wire::session::Call;
use saltern_wire::{LogicalTime, Map};

/// The reason why an event is not in the event outbox.
#[derive(Debug, thiserror::Error)]
pub enum SendEventError {
    /// The minion is in shadow mode.
    #[error(
        "the event was not sent, because this minion is in read-only shadow mode; set `shadow: \
         false` to send events"
    )]
    Shadow,
    /// The event's tag or data is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The masters have refused the tag, or could not be asked about it.
    #[error("{0}")]
    TagNotConfirmed(MasterCallError),
    /// The outbox is full, or cannot be written.
    #[error("{0}")]
    Outbox(String),
    /// The agent is stopping. The event may still be sent.
    #[error("{}", stopping())]
    Stopping,
}

impl LoopHandle {
    /// Puts `event` into the event outbox.
    ///
    /// Fails with the reason why it is not sent.
    pub(super) async fn send_event(&self, event: MinionEvent) -> Result<(), SendEventError> {
        if self.states.salt.shadow {
            return Err(SendEventError::Shadow);
        }
        event.check().map_err(|error| SendEventError::Invalid(error.to_string()))?;

        // Only the masters know `minion_event_tags`. They would drop the event later, when its
        // sender can no longer be told.
        let stopped = |_| SendEventError::Stopping;
        let minion = self.request(LoopRequest::Context).await.map_err(stopped)?.id;
        if check_tag_owner(&event.tag, &minion, &[]).is_err() {
            let call = Call::CheckEventTag(event.tag.clone());
            let response = self.request(|reply| LoopRequest::Master(call, reply)).await;
            response.map_err(stopped)?.map_err(SendEventError::TagNotConfirmed)?;
        }

        let queued = self.request(|reply| LoopRequest::Event(Box::new(event), reply)).await;
        queued.map_err(stopped)?.map_err(SendEventError::Outbox)
    }
}

impl AgentCore {
    /// Queues the event `salt/minion/ID/start`, unless this agent process has already done so.
    ///
    /// Must be called after the minion has reported its grains, because a reaction to this event
    /// usually needs the minion's pillar.
    pub(super) fn announce_start(&mut self) {
        if std::mem::replace(&mut self.has_announced_start, true) {
            return;
        }
        if self.config.states.salt.shadow {
            tracing::info!("not sending the start event, because the minion is in shadow mode");
            return;
        }

        let id = &self.config.id;
        let time = LogicalTime::from_unix_micros(self.io.clock.wall_unix_micros());
        let mut event =
            MinionEvent::new(start_tag(id), format!("Minion {id} started at {time}").into());

        let names = &self.config.startup.event_grains;
        if !names.is_empty() {
            let grains = self.facts.current();
            let chosen: Map = names
                .iter()
                .filter_map(|name| Some((name.clone(), grains.get(name)?.clone())))
                .collect();
            event.preload.insert("grains".into(), chosen.into());
        }

        if let Err(error) = event.check() {
            tracing::warn!(%error, "sending the start event without grains; list fewer of them in \
                                    start_event_grains");
            event.preload.clear();
        }
        self.events.push_own(event);
    }
}
