//! A fixed number of slots for expensive work, of which one caller may hold only half.

use saltern_consensus::admission::semaphore::{FairSemaphore, Permit};
use saltern_system::lock::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// A pool of slots for expensive work, of which one caller may hold at most half. Waiting callers
/// are served round robin.
pub(crate) struct WorkSlots {
    all: FairSemaphore<String>,
    /// The semaphore of each caller that holds or waits for a slot. It limits the caller to its
    /// share.
    shares: Mutex<BTreeMap<String, Weak<FairSemaphore<()>>>>,
    /// The maximum number of slots that one caller may hold.
    share: usize,
    waiting_max: usize,
}

/// A slot for expensive work. Dropping it frees the slot.
pub(crate) struct WorkSlot {
    _slot: Permit<String>,
    _of_share: Permit<()>,
    _share: Arc<FairSemaphore<()>>,
}

impl WorkSlots {
    /// Creates a pool of `slots` slots, which must be at least two. Each caller may have
    /// `waiting_max` requests waiting.
    pub(crate) fn new(slots: usize, waiting_max: usize) -> Self {
        Self {
            all: FairSemaphore::new(slots, waiting_max),
            shares: Mutex::default(),
            share: slots / 2,
            waiting_max,
        }
    }

    /// Waits for a slot. Returns `None` if too many requests of `caller` are waiting. Cancel safe.
    pub(crate) async fn enter(&self, caller: &str) -> Option<WorkSlot> {
        let share = self.share_of(caller);
        let of_share = share.acquire(()).await.ok()?;
        let slot = self.all.acquire(caller.to_owned()).await.ok()?;
        Some(WorkSlot { _slot: slot, _of_share: of_share, _share: share })
    }

    /// Returns the semaphore that limits `caller` to its share, and creates it if necessary.
    fn share_of(&self, caller: &str) -> Arc<FairSemaphore<()>> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        if let Some(share) = shares.get(caller).and_then(Weak::upgrade) {
            return share;
        }

        let share = Arc::new(FairSemaphore::new(self.share, self.waiting_max));
        shares.insert(caller.to_owned(), Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn one_caller_leaves_half_of_the_slots_to_the_others() {
        let slots = WorkSlots::new(4, 8);
        let enter_now = async |caller| {
            tokio::time::timeout(Duration::ZERO, slots.enter(caller)).await.ok().flatten()
        };

        let held = [enter_now("ada").await, enter_now("ada").await];

        assert!(held.iter().all(Option::is_some));
        assert!(enter_now("ada").await.is_none());
        assert!(enter_now("root").await.is_some());

        drop(held);
        assert!(enter_now("ada").await.is_some());
    }
}
