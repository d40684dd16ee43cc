//! The task that stands in for a beacon on a simulated minion.

use super::SimContext;
use crate::history::{Op, Stream, simulated_now};
use crate::plan::Host;
use crate::plan::schedules::CUT_OFF_MINION;
use crate::plan::shape::Automation;
use crate::schedules::BEACON;
use saltern_minion::AgentHandle;
use serde_json::json;
use std::time::Duration;

/// The pause between two beacon events.
const PAUSE: Duration = Duration::from_millis(700);

/// The pause between two beacon events in a run that lasts an hour.
const OUTAGE_PAUSE: Duration = Duration::from_secs(10);

/// The size of a large event's data. An hour of them exceeds the 8 MiB that a minion keeps.
const LARGE_BYTES: usize = 28 * 1024;

/// Sends beacon events from the minion `host` through its `agent`, whenever the run's clients are
/// active. Runs until the minion's boot number `boot` ends.
pub(super) async fn send_events(context: &SimContext, host: Host, boot: u64, agent: &AgentHandle) {
    let SimContext { shape, history, .. } = context;
    let pause = if shape.has_outage() { OUTAGE_PAUSE } else { PAUSE };
    let overflows = shape.automation == Some(Automation::Outage { overflows: true });
    let padding = "x".repeat(if overflows && host == CUT_OFF_MINION { LARGE_BYTES } else { 0 });

    for number in 1..=u64::MAX {
        tokio::time::sleep(pause).await;
        if !context.clients_are_active.get() {
            continue;
        }

        // Record the attempt first, because the minion may crash at any time.
        let item = format!("{host}-boot{boot}-{number}");
        let data = json!({"item": item, "padding": padding});
        let op = Op::Store { stream: Stream::Beacons, item };
        history.mark(host.name(), op.clone(), false, simulated_now());
        if agent.send_beacon_event(BEACON, data).await.is_ok() {
            history.note(host.name(), op, 0, simulated_now());
        }
    }
}
