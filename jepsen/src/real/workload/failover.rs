//! Records over time which master is the leader and to which master each swarm minion is attached.
//! Failover gaps are measured from these records, and the run's report plots them.

use super::WorkloadContext;
use crate::real::testbed::leader_of;
use saltern_history::Op;
use saltern_lab::fleet::swarm::Swarm;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which the leader and the swarm are polled. It is a fraction of the shortest
/// election.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records every change of leader in the history, until the run stops.
pub(super) async fn watch(load: WorkloadContext) {
    let site = &load.site;
    let mut last: Option<(String, u64)> = None;
    while !site.stop.is_cancelled() {
        if let Some((master, term)) = leader_of(site).await
            && last
                .as_ref()
                .is_none_or(|(last_leader, last_term)| *last_leader != master && term > *last_term)
        {
            site.history.note("watch", Op::Leads { master: master.clone(), term }, 0, site.now());
            last = Some((master, term));
        }

        tokio::select! {
            () = site.stop.cancelled() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Copies the swarm's new attach and detach events into the history.
///
/// The events carry this machine's wall-clock time, which no nemesis skews for the swarm. This
/// function converts it to the run's clock.
pub fn record_swarm_events(load: &WorkloadContext, swarm: &mut Swarm) {
    let wall = SystemClock::new().wall_unix_micros();
    let now = load.site.now();
    for event in swarm.take_events() {
        let ago = Duration::from_micros(wall.saturating_sub(event.at_us));
        let op = Op::Works { minion: event.minion, master: event.master };
        load.site.history.note("swarm", op, 0, now.saturating_sub(ago));
    }
}

/// Waits up to `timeout` until every swarm minion is attached to a master, and records their
/// attachments meanwhile.
///
/// A minion that is still detached at the timeout appears as detached in the history, where the
/// checker reports it.
pub async fn wait_for_all(load: &WorkloadContext, swarm: &mut Swarm, timeout: Duration) {
    let site = &load.site;
    let mut records_seen = 0;

    // Whether each minion is attached, or `None` until the history has a record about it.
    let mut attached: BTreeMap<String, Option<bool>> =
        load.swarm.iter().map(|minion| (minion.clone(), None)).collect();
    let deadline = site.now() + timeout;
    loop {
        record_swarm_events(load, swarm);
        let new_records = site.history.since(records_seen);
        records_seen += new_records.len();
        for operation in new_records {
            if let Op::Works { minion, master } = operation.op {
                attached.insert(minion, Some(master.is_some()));
            }
        }

        if attached.values().all(|attached| *attached == Some(true)) {
            return;
        }
        if site.now() > deadline {
            break;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }

    // Detached minions already have a record. Add one for the minions that never reported.
    for (minion, _) in attached.into_iter().filter(|(_, attached)| attached.is_none()) {
        site.history.note("swarm", Op::Works { minion, master: None }, 0, site.now());
    }
}
