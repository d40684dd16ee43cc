//! Notifies the rest of a master of applied log entries.
//!
//! Waking a thread costs more than applying a small entry, so there are two ways to avoid needless
//! wake-ups. A subscriber, which receives entries through a channel, can filter them by effect. An
//! observer is a callback that runs directly on the thread that applied the entries.

use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use saltern_system::lock::Mutex;
use std::sync::Arc;
use tokio::sync::broadcast;

/// The number of applied entries by which a subscriber may fall behind. A slower subscriber gets a
/// lag error, and must read the tables instead.
pub const LAG_MAX: usize = 8192;

/// A predicate that returns whether a subscriber wants a log entry, given one of the entry's
/// effects (the changes that applying it made).
pub type Filter = fn(&Effect) -> bool;

/// A callback that receives every applied log entry, in order, before any subscriber or writer
/// does. It blocks the application of later entries, so it must be quick.
pub type Observer = Box<dyn Fn(&[Arc<AppliedEntry>]) + Send>;

type Sender = broadcast::Sender<Arc<AppliedEntry>>;

/// The subscribers and observers of applied log entries.
pub(crate) struct Subscribers {
    all: Sender,
    filtered: Mutex<Vec<(Filter, Sender)>>,
    observers: Mutex<Vec<Observer>>,
}

impl Subscribers {
    /// Creates an empty set. Unfiltered subscribers may fall behind by `lag_max` entries.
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

    /// Passes `entries` to every observer, and returns them in shared form for
    /// [`Subscribers::send`].
    pub(crate) fn notify_observers(&self, entries: Vec<AppliedEntry>) -> Vec<Arc<AppliedEntry>> {
        let entries: Vec<_> = entries.into_iter().map(Arc::new).collect();
        for observer in self.observers.lock().iter() {
            observer(&entries);
        }
        entries
    }

    /// Sends each entry to the unfiltered subscribers, and to those whose filter matches one of the
    /// changes that the entry made.
    pub(crate) fn send(&self, entries: &[Arc<AppliedEntry>]) {
        let mut filtered = self.filtered.lock();
        for entry in entries {
            // Remove a filtered subscriber once a send shows that its receiver is gone.
            filtered.retain(|(filter, sender)| {
                !entry.effects.iter().any(filter) || sender.send(Arc::clone(entry)).is_ok()
            });
            // The send fails if there is no subscriber, which is harmless.
            let _ = self.all.send(Arc::clone(entry));
        }
    }
}
