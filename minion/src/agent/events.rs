//! Takes events from running functions into the event outbox, and sends the minion's start event.
//!
//! A minion in shadow mode sends no events. The stock salt-minion beside it sends the same ones, so
//! reactions would run twice.

use super::core::AgentCore;
use super::loop_handle::{LoopHandle, LoopRequest};
use crate::modules::FunctionError;
use saltern_wire::minion_event::{MinionEvent, check_tag_owner, start_tag};
use saltern_wire::session::Call;
use saltern_wire::{LogicalTime, Map};

const SHADOW_REFUSAL: &str = "the event was not sent, because this minion is in read-only shadow \
                              mode; set `shadow: false` to send events";

impl LoopHandle {
    /// Puts `event` into the event outbox. The inner error is the reason why it is not sent.
    ///
    /// Fails if the agent is stopping.
    pub(super) async fn send_event(
        &self,
        event: MinionEvent,
    ) -> Result<Result<(), String>, FunctionError> {
        if self.states.salt.shadow {
            return Ok(Err(SHADOW_REFUSAL.into()));
        }
        if let Err(error) = event.check() {
            return Ok(Err(error.to_string()));
        }

        // Only the masters know `minion_event_tags`. They would drop the event later, when its
        // sender can no longer be told.
        let minion = self.request(LoopRequest::Context).await?.id;
        if check_tag_owner(&event.tag, &minion, &[]).is_err() {
            let call = Call::CheckEventTag(event.tag.clone());
            if let Err(reason) = self.request(|reply| LoopRequest::Master(call, reply)).await? {
                return Ok(Err(reason));
            }
        }

        self.request(|reply| LoopRequest::Event(Box::new(event), reply)).await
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
