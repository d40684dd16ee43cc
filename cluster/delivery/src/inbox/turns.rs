//! Lets the calls of one minion take turns, in the order of their arrival.
//!
//! A minion never waits for another one, and takes memory only while it has calls.

use saltern_wire::Ordinal;
use saltern_wire::lock::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The queues of the minions that have calls.
#[derive(Default)]
pub(super) struct Turns(Mutex<BTreeMap<Ordinal, Queue>>);

/// A call's place in its minion's queue. Dropping it lets the next call go on.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    minion: Ordinal,
    permit: Option<OwnedSemaphorePermit>,
}

struct Queue {
    /// The number of calls that have the permit or wait for it.
    calls: usize,
    semaphore: Arc<Semaphore>,
}

impl Turns {
    /// Waits until the earlier calls of `minion` have ended their turns. Cancel safe.
    pub(super) async fn wait(&self, minion: Ordinal) -> Turn<'_> {
        let semaphore = {
            let mut queues = self.0.lock();
            let empty = || Queue { calls: 0, semaphore: Arc::new(Semaphore::new(1)) };
            let queue = queues.entry(minion).or_insert_with(empty);
            queue.calls += 1;
            Arc::clone(&queue.semaphore)
        };

        // The guard exists during the wait, so that a cancelled call leaves the queue too.
        let mut turn = Turn { turns: self, minion, permit: None };
        turn.permit = semaphore.acquire_owned().await.ok();
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        drop(self.permit.take());

        let mut queues = self.turns.0.lock();
        let Some(queue) = queues.get_mut(&self.minion) else { return };
        queue.calls -= 1;
        if queue.calls == 0 {
            queues.remove(&self.minion);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_call_waits_only_for_its_own_minion_and_leaves_nothing_behind() {
        let turns = Turns::default();
        let first = turns.wait(Ordinal(1)).await;

        assert!(turns.wait(Ordinal(1)).now_or_never().is_none());
        assert!(turns.wait(Ordinal(2)).now_or_never().is_some());

        drop(first);
        assert!(turns.0.lock().is_empty());
    }
}
