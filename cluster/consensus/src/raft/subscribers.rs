//! Who hears of applied entries. Waking a thread costs more than applying a small entry, so a
//! subscriber may say what it waits for, and an observer is called by the thread that has applied
//! them.

use parking_lot::Mutex;
use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use std::sync::Arc;
use tokio::sync::broadcast;

/// Applied entries that a slow subscriber may lag behind before it is told to read the tables
/// instead.
pub const LAG_MAX: usize = 8192;

/// Whether a subscriber wants the entries with this effect.
pub type Filter = fn(&Effect) -> bool;

/// Is called with every applied entry, in order, before any subscriber or writer hears of it. The
/// next entries wait for it.
pub type Observer = Box<dyn Fn(&[Arc<AppliedEntry>]) + Send>;

type Sender = broadcast::Sender<Arc<AppliedEntry>>;

pub(crate) struct Subscribers {
    all: Sender,
    filtered: Mutex<Vec<(Filter, Sender)>>,
    observers: Mutex<Vec<Observer>>,
}

impl Subscribers {
    /// A subscriber to all entries may lag behind by `lag_max` of them.
    pub(crate) fn new(lag_max: usize) -> Self {
        Self { all: Sender::new(lag_max), filtered: Mutex::default(), observers: Mutex::default() }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.all.subscribe()
    }

    pub(crate) fn subscribe_to(
        &self,
        filter: Filter,
        lag_max: usize,
    ) -> broadcast::Receiver<Arc<AppliedEntry>> {
        let (sender, receiver) = broadcast::channel(lag_max);
        self.filtered.lock().push((filter, sender));
        receiver
    }

    pub(crate) fn observe(&self, observer: Observer) {
        self.observers.lock().push(observer);
    }

    /// Calls the observers, and returns the entries for [`Subscribers::send`].
    pub(crate) fn notify_observers(&self, entries: Vec<AppliedEntry>) -> Vec<Arc<AppliedEntry>> {
        let entries: Vec<_> = entries.into_iter().map(Arc::new).collect();
        for observer in self.observers.lock().iter() {
            observer(&entries);
        }
        entries
    }

    pub(crate) fn send(&self, entries: &[Arc<AppliedEntry>]) {
        let mut filtered = self.filtered.lock();
        for entry in entries {
            // A subscriber that has gone is forgotten.
            filtered.retain(|(filter, sender)| {
                !entry.effects.iter().any(filter) || sender.send(Arc::clone(entry)).is_ok()
            });
            // Having no subscriber is fine: effects are hints.
            let _ = self.all.send(Arc::clone(entry));
        }
    }
}
