//! Records over time which master is the leader and to which master each swarm minion is attached.
//! Failover gaps are measured from these records, and the run's report plots them.

use super::WorkloadContext;
use crate::real::testbed::leader_of;
use saltern_fleet::swarm::Swarm;
use saltern_history::Op;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which the current leader and the simulated minions' connections are polled. It
/// is a fraction of the shortest election.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records every change of leader in the history, until the run stops.
pub(super) async fn watch(context: WorkloadContext) {
    let client_context = &context.client_context;
    let mut last: Option<(String, u64)> = None;
    while !client_context.stop.is_cancelled() {
        if let Some((master, term)) = leader_of(client_context).await
            && last
                .as_ref()
                .is_none_or(|(last_leader, last_term)| *last_leader != master && term > *last_term)
        {
            client_context.history.note(
                "watch",
                Op::Leads { master: master.clone(), term },
                0,
                client_context.now(),
            );
            last = Some((master, term));
        }

        tokio::select! {
            () = client_context.stop.cancelled() => {}
            () = tokio::time::sleep(POLL_INTERVAL + client_context.extra_pause) => {}
        }
    }
}

/// Copies the new connect and disconnect events of `swarm`, the simulated minions, into the
/// history.
///
/// The events carry this machine's wall-clock time, which no nemesis skews for the swarm. This
/// function converts it to the run's clock.
pub fn record_swarm_events(context: &WorkloadContext, swarm: &mut Swarm) {
    let wall = SystemClock::new().wall_unix_micros();
    let now = context.client_context.now();
    for event in swarm.take_events() {
        let ago = Duration::from_micros(wall.saturating_sub(event.at_us));
        let op = Op::Works { minion: event.minion, master: event.master };
        context.client_context.history.note("swarm", op, 0, now.saturating_sub(ago));
    }
}

/// Waits up to `timeout` until every minion of the swarm (one process that simulates many minions)
/// is attached to a master. Records their attachments meanwhile, as `Op::Works`.
///
/// A minion that is still detached at the timeout appears as detached in the history, where the
/// checker reports it.
pub async fn wait_for_all(context: &WorkloadContext, swarm: &mut Swarm, timeout: Duration) {
    let client_context = &context.client_context;
    let mut records_seen = 0;

    // Whether each minion is attached, or `None` until the history has a record about it.
    let mut attached: BTreeMap<String, Option<bool>> =
        context.swarm.iter().map(|minion| (minion.clone(), None)).collect();
    let mut wait = Wait::new("the swarm attaches").within(timeout).every(POLL_INTERVAL);
    loop {
        record_swarm_events(context, swarm);
        let new_records = client_context.history.since(records_seen);
        records_seen += new_records.len();
        for operation in new_records {
            if let Op::Works { minion, master } = operation.op {
                attached.insert(minion, Some(master.is_some()));
            }
        }

        if attached.values().all(|attached| *attached == Some(true)) {
            return;
        }
        if wait.pause("a minion is detached").await.is_err() {
            break;
        }
    }

    // Detached minions already have a record. Add one for the minions that never reported.
    for (minion, _) in attached.into_iter().filter(|(_, attached)| attached.is_none()) {
        client_context.history.note(
            "swarm",
            Op::Works { minion, master: None },
            0,
            client_context.now(),
        );
    }
}
