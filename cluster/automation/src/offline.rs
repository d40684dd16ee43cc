//! Lets the ordered jobs of rules expire for minions that are offline (ADR 131).
//!
//! A job's time to live starts when its minion's turn comes. The jobs for a dead host would thus
//! expire one after the other, and fill their rule's share of open jobs meanwhile. So the leader
//! also counts the time for which such a minion is offline.
//!
//! A new leader counts from its own first look. After an outage of the masters, every minion
//! therefore has the whole time to reconnect.

use crate::context::Context;
use saltern_api_types::Presence;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::period;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::Ordinal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time between two looks at which minions are connected.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of expiries in one log entry. Each costs a row and a notification.
const EXPIRIES_MAX: usize = 4096;

/// The longest reboot that a minion may announce, and for which it does not count as offline.
const REBOOT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Watches the minions that wait for their turn, whenever this master leads. Runs until the future
/// is dropped.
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

        // A failure needs no handling, because the next look finds the same jobs.
        let overdue = context.tables().overdue_turns(&offline, EXPIRIES_MAX);
        if !overdue.is_empty() {
            let command = Command::Automation(AutomationCommand::ExpireOffline(overdue));
            let _ = context.replica.propose(ProposeRequest::control(command)).await;
        }
    }
}

/// Returns for how long each minion that awaits a turn has been offline, by ordinal. Updates
/// `offline_since`, which has the monotonic time at which each was first seen offline.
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
