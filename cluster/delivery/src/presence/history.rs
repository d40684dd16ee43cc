//! Records each minion's most recent arrivals, departures and moves, as this master has observed
//! them since it started.
//!
//! The history is not complete. It is built from presence, which is in memory, and it may miss
//! changes. A client that needs a full record should store the event stream.

use super::{Presence, PresenceChange, PresenceTransition};
use saltern_consensus::replica::Replica;
use saltern_system::lock::{Mutex, MutexGuard};
use saltern_wire::{LogicalTime, MinionId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

/// The number of connects, disconnects and moves between masters that are retained per minion. A
/// flapping minion would fill any list overnight, and the last dozen are enough to show the
/// problem. For ten thousand minions, they take a few megabytes.
const TRANSITIONS_MAX: usize = 12;

/// One change in a minion's presence, with the time at which this master observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PresenceRecord {
    /// The cluster time at which the change was observed.
    pub at: LogicalTime,
    /// The masters that the minion was attached to before and after the change.
    pub step: PresenceTransition,
}

/// The most recent presence transitions of every minion, oldest first.
#[derive(Debug, Default)]
struct RecentTransitions(BTreeMap<MinionId, VecDeque<PresenceRecord>>);

impl RecentTransitions {
    fn note(&mut self, change: &PresenceChange, at: LogicalTime) {
        for (minion, step) in change.steps() {
            let records = self.0.entry(minion.clone()).or_default();
            if records.len() == TRANSITIONS_MAX {
                records.pop_front();
            }
            records.push_back(PresenceRecord { at, step: *step });
        }
    }

    fn forget(&mut self, is_known: impl Fn(&MinionId) -> bool) {
        self.0.retain(|minion, _| is_known(minion));
    }
}

/// A shared record of each minion's most recent arrivals, departures and moves. It is cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Mutex<RecentTransitions>>);

impl History {
    /// Returns the most recent presence transitions of `minion`, oldest first.
    pub fn of(&self, minion: &MinionId) -> Vec<PresenceRecord> {
        self.lock().0.get(minion).into_iter().flatten().copied().collect()
    }

    /// Records when minions connect, move or disconnect, until `cancel` is triggered. Drops the
    /// history of minions that are no longer accepted.
    pub async fn listen(
        self,
        presence: Presence,
        replica: Arc<dyn Replica>,
        cancel: CancellationToken,
    ) {
        let mut changes = presence.subscribe();
        loop {
            let received = tokio::select! {
                () = cancel.cancelled() => return,
                received = changes.recv() => received,
            };

            match received {
                Ok(change) => {
                    let at = replica.now();
                    let tables = Arc::clone(replica.tables());
                    let mut histories = self.lock();
                    histories.note(&change, at);

                    // More histories than accepted minions means that some keys were removed.
                    if histories.0.len() as u64 > tables.counts().accepted {
                        histories.forget(|minion| tables.ordinal_of(minion).is_some());
                    }
                }
                // Missed changes are absent from the history; later ones are recorded.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, RecentTransitions> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MasterId;

    #[test]
    fn newest_transitions_of_known_minions_are_retained() {
        let mut steps = RecentTransitions::default();
        let id = |name: &str| MinionId::new(name).expect("an id");
        for round in 0..20 {
            let mut change = PresenceChange::default();
            change.note(id("web-1"), Some(MasterId(round)), Some(MasterId(round + 1)));
            if round == 3 {
                change.note(id("web-2"), None, Some(MasterId(1)));
            }
            steps.note(&change, LogicalTime::from_unix_micros(round));
        }

        let held: Vec<u64> =
            steps.0[&id("web-1")].iter().map(|past| past.at.unix_micros()).collect();
        assert_eq!(held, (20 - TRANSITIONS_MAX as u64..20).collect::<Vec<_>>());
        assert_eq!(
            steps.0[&id("web-2")][0].step,
            PresenceTransition { from: None, to: Some(MasterId(1)) }
        );

        steps.forget(|minion| *minion == id("web-2"));
        assert_eq!(steps.0.len(), 1);
    }
}
