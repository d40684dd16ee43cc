//! Where each minion was, as this master noticed it since it started: a few steps for each, the
//! newest kept.
//!
//! **It refuses** to be a complete record: it is built from presence, which is in memory, and may
//! miss changes. A client that needs a record stores the event stream.

use super::{Change, Presence, Step};
use parking_lot::{Mutex, MutexGuard};
use saltern_consensus::replica::Replica;
use saltern_wire::{LogicalTime, MinionId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

/// Steps that are kept of one minion: a night of one that flaps would fill any list, the last dozen
/// shows that it does. With ten thousand minions they are some megabytes.
const STEPS_MAX: usize = 12;

/// One step and when it was noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Past {
    /// When, in the truth's time.
    pub at: LogicalTime,
    /// From where to where.
    pub step: Step,
}

/// The last steps of every minion.
#[derive(Debug, Default)]
struct Steps(BTreeMap<MinionId, VecDeque<Past>>);

impl Steps {
    fn note(&mut self, change: &Change, at: LogicalTime) {
        for (minion, step) in change.steps() {
            let held = self.0.entry(minion.clone()).or_default();
            if held.len() == STEPS_MAX {
                held.pop_front();
            }
            held.push_back(Past { at, step: *step });
        }
    }

    fn forget(&mut self, is_known: impl Fn(&MinionId) -> bool) {
        self.0.retain(|minion, _| is_known(minion));
    }
}

/// Remembers. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Mutex<Steps>>);

impl History {
    /// The last steps of `minion`, oldest first.
    pub fn of(&self, minion: &MinionId) -> Vec<Past> {
        self.lock().0.get(minion).into_iter().flatten().copied().collect()
    }

    /// Listens until `cancel`. Who is no minion any more is forgotten.
    pub async fn listen(
        self,
        presence: Presence,
        replica: Arc<dyn Replica>,
        cancel: CancellationToken,
    ) {
        let mut changes = presence.subscribe();
        loop {
            let heard = tokio::select! {
                () = cancel.cancelled() => return,
                heard = changes.recv() => heard,
            };

            match heard {
                Ok(change) => {
                    let at = replica.now();
                    let state = Arc::clone(replica.tables());
                    let mut steps = self.lock();
                    steps.note(&change, at);
                    if steps.0.len() as u64 > state.counts().accepted {
                        steps.forget(|minion| state.ordinal_of(minion).is_some());
                    }
                }
                // Missed changes are absent from the history; later ones are recorded.
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Steps> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::MasterId;

    #[test]
    fn the_newest_steps_of_those_who_are_minions_are_kept() {
        let mut steps = Steps::default();
        let id = |name: &str| MinionId::new(name).expect("an id");
        for round in 0..20 {
            let mut change = Change::default();
            change.note(id("web-1"), Some(MasterId(round)), Some(MasterId(round + 1)));
            if round == 3 {
                change.note(id("web-2"), None, Some(MasterId(1)));
            }
            steps.note(&change, LogicalTime::from_unix_micros(round));
        }

        let held: Vec<u64> =
            steps.0[&id("web-1")].iter().map(|past| past.at.unix_micros()).collect();
        assert_eq!(held, (20 - STEPS_MAX as u64..20).collect::<Vec<_>>());
        assert_eq!(steps.0[&id("web-2")][0].step, Step { from: None, to: Some(MasterId(1)) });

        steps.forget(|minion| *minion == id("web-2"));
        assert_eq!(steps.0.len(), 1);
    }
}
