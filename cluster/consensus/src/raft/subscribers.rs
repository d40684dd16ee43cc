//! Who hears of applied entries. Waking a thread costs more than applying a small entry, so a subscriber may say what it waits for.

use saltern_store::AppliedEntry;
use saltern_store::command::Effect;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::broadcast;

/// Applied entries that a slow subscriber may lag behind before it is told to read the tables instead.
pub const LAG_MAX: usize = 8192;

/// Whether a subscriber wants the entries with this effect.
pub type Filter = fn(&Effect) -> bool;

type Sender = broadcast::Sender<Arc<AppliedEntry>>;

pub(super) struct Subscribers {
    all: Sender,
    filtered: Mutex<Vec<(Filter, Sender)>>,
}

impl Subscribers {
    pub(super) fn new() -> Self {
        Self { all: Sender::new(LAG_MAX), filtered: Mutex::default() }
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.all.subscribe()
    }

    pub(super) fn subscribe_to(&self, filter: Filter, lag_max: usize) -> broadcast::Receiver<Arc<AppliedEntry>> {
        let (sender, receiver) = broadcast::channel(lag_max);
        self.filtered.lock().unwrap_or_else(PoisonError::into_inner).push((filter, sender));
        receiver
    }

    pub(super) fn send(&self, entry: AppliedEntry) {
        let entry = Arc::new(entry);
        let mut filtered = self.filtered.lock().unwrap_or_else(PoisonError::into_inner);
        // A subscriber that has gone is forgotten.
        filtered
            .retain(|(filter, sender)| !entry.effects.iter().any(filter) || sender.send(Arc::clone(&entry)).is_ok());
        // Having no subscriber is fine: effects are hints.
        let _ = self.all.send(entry);
    }
}
