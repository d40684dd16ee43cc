//! The task with which a simulated minion sends events to the reactor.

use super::SimContext;
use crate::history::simulated_now;
use crate::plan::Host;
use crate::reactor::{SEND_PAUSE_MS, record_acknowledgement, record_attempt, rules};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_minion::AgentHandle;
use saltern_wire::minion_event::MinionEvent;
use std::cell::Cell;
use std::time::Duration;

/// The first ChaCha stream of the minions' senders. Each boot of each minion has its own stream.
const STREAM: u64 = 1 << 32;

/// The pause between two events that the plan has asked for.
const BURST_PAUSE: Duration = Duration::from_millis(10);

/// Sends events from the minion `host` through its `agent`, whenever the run's clients are active.
/// In a run with a backlog, it sends only the events that are `due`, and counts those down. Runs
/// until the minion's boot number `boot` ends.
pub(super) async fn send_events(
    context: &SimContext,
    host: Host,
    boot: u64,
    agent: &AgentHandle,
    due: &Cell<usize>,
) {
    let mut rng = ChaCha8Rng::seed_from_u64(context.seed);
    rng.set_stream(STREAM * host.number() + boot);

    let sender = host.name();
    for number in 1..=u64::MAX {
        let pause = Duration::from_millis(rng.random_range(SEND_PAUSE_MS));
        tokio::time::sleep(if due.get() > 0 { BURST_PAUSE } else { pause }).await;
        if !context.clients_are_active.get() || (context.shape.backlog && due.get() == 0) {
            continue;
        }

        let event = format!("{sender}-boot{boot}-{number}");
        let minion = Host::Minion(rng.random_range(1..=context.shape.minions));
        record_attempt(&context.history, &sender, &event, minion, simulated_now());

        let sent = MinionEvent::new(rules::tag(&event, minion), serde_json::json!({}));
        if agent.send_event(sent).await.is_ok() {
            due.set(due.get().saturating_sub(1));
            record_acknowledgement(&context.history, &sender, &event, minion, simulated_now());
        }
    }
}
