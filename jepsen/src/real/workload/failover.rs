//! Who leads and where minions work, over time: what gaps are measured by, and what the page of a
//! run draws.

use super::Load;
use crate::real::testbed::leader_of;
use saltern_history::Op;
use saltern_lab::fleet::swarm::Swarm;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause between two looks at who leads: a fraction of the shortest election.
const LOOK: Duration = Duration::from_millis(100);

/// Watches who leads, until the end.
pub(super) async fn watch(load: Load) {
    let site = &load.site;
    let mut last: Option<(String, u64)> = None;
    while !site.stop.is_cancelled() {
        if let Some((master, term)) = leader_of(site).await
            && last.as_ref().is_none_or(|(before, newest)| *before != master && term > *newest)
        {
            site.history.note("watch", Op::Leads { master: master.clone(), term }, 0, site.now());
            last = Some((master, term));
        }

        tokio::select! {
            () = site.stop.cancelled() => {}
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

/// Writes down where the swarm's minions worked since it was asked last. They tell wall-clock time
/// of this machine, which nothing in a run turns for them.
pub fn write_down(load: &Load, swarm: &mut Swarm) {
    let wall = SystemClock::new().wall_unix_micros();
    let now = load.site.now();
    for event in swarm.events() {
        let ago = Duration::from_micros(wall.saturating_sub(event.at_us));
        let op = Op::Works { minion: event.minion, master: event.master };
        load.site.history.note("swarm", op, 0, now.saturating_sub(ago));
    }
}

/// Waits until every minion of the swarm works through a master, and writes down where they worked
/// meanwhile. A minion that does not within this time is recorded so in the history, and the
/// checker finds it.
pub async fn wait_for_all(load: &Load, swarm: &mut Swarm, within: Duration) {
    let site = &load.site;
    let mut read = 0;

    // `None` until there is a report about the minion.
    let mut works: BTreeMap<String, Option<bool>> =
        load.swarm.iter().map(|minion| (minion.clone(), None)).collect();
    let end = site.now() + within;
    loop {
        write_down(load, swarm);
        let fresh = site.history.since(read);
        read += fresh.len();
        for operation in fresh {
            if let Op::Works { minion, master } = operation.op {
                works.insert(minion, Some(master.is_some()));
            }
        }

        if works.values().all(|works| *works == Some(true)) {
            return;
        }
        if site.now() > end {
            break;
        }

        tokio::time::sleep(LOOK).await;
    }

    for (minion, _) in works.into_iter().filter(|(_, works)| works.is_none()) {
        site.history.note("swarm", Op::Works { minion, master: None }, 0, site.now());
    }
}
