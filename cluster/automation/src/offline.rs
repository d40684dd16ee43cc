//! Lets the ordered jobs of rules expire for minions that are offline (ADR 131).
//!
//! The time to live of an ordered job starts only when the job is offered to the minion, which is
//! after the rule's earlier jobs have ended there. The jobs for a dead host would thus expire one
//! at a time. Meanwhile they would pile up, until the rule reached its limit of open jobs and
//! stopped for all hosts. So the leader also lets a queued job expire once its minion has been
//! offline for the time to live.
//!
//! The leader measures that time in its own memory, and a new leader starts at zero. After an
//! outage of the masters, every minion therefore has the whole time to live to reconnect.

use crate::context::Context;
use saltern_api_types::Presence;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::period;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::Ordinal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between two checks of which minions are connected.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of (job, minion) pairs that one log entry lets expire. It bounds the work of
/// applying the entry, which writes a row and sends a notification for each pair.
const EXPIRIES_MAX: usize = 4096;

/// The upper limit on the duration that a minion announces for its reboot. The announced time does
/// not count as time offline, so the limit keeps a minion from holding its jobs for ever.
const REBOOT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Proposes the expiry of ordered jobs for offline minions, whenever this master leads. Runs until
/// the future is dropped.
pub(crate) async fn run(context: Arc<Context>) {
    let mut offline_since = BTreeMap::new();
    loop {
        period::next(&*context.io.clock, WATCH_INTERVAL).await;
        if !context.is_leader() {
            offline_since.clear();
            continue;
        }

        let offline = look(&context, &mut offline_since);
        if offline.is_empty() {
            continue;
        }

        // A failed proposal needs no handling, because the next check finds the same jobs.
        let overdue = context.tables().overdue_turns(&offline, EXPIRIES_MAX);
        if !overdue.is_empty() {
            let command = Command::Automation(AutomationCommand::ExpireOffline(overdue));
            let _ = context.replica.propose(ProposeRequest::control(command)).await;
        }
    }
}

/// Returns the offline minions that have yet to start an ordered job, by ordinal, each with the
/// time for which it has been offline. An announced reboot is subtracted from that time.
///
/// Updates `offline_since`, which holds the monotonic time at which each was first seen offline.
fn look(context: &Context, offline_since: &mut BTreeMap<u32, Duration>) -> BTreeMap<u32, Duration> {
    let tables = context.tables();
    let now = context.io.clock.monotonic();
    let before = std::mem::take(offline_since);

    let mut offline = BTreeMap::new();
    for minion in &tables.minions_awaiting_turns() {
        let Some(id) = tables.name_of(Ordinal(minion)) else { continue };
        let whereabouts = context.presence.where_is(&id);
        if whereabouts.presence == Presence::Connected {
            continue;
        }

        let since = before.get(&minion).copied().unwrap_or(now);
        offline_since.insert(minion, since);

        let reboot = Duration::from_millis(whereabouts.reboot.map_or(0, |(_, millis)| millis));
        offline.insert(minion, now.saturating_sub(since + reboot.min(REBOOT_MAX)));
    }
    offline
}
