//! A fair semaphore: each client waits in a queue of its own.
//!
//! **Invariants.** No more than `places` are taken at a time. Waiters are served round robin over
//! the clients, first in, first out within one: a client with a thousand requests waits behind
//! itself, and every other client for one turn. Waiting costs no permit, and a cancelled waiter
//! leaves its queue.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The places. Cheap to clone.
pub struct FairSemaphore<K: Ord + Clone>(Arc<Mutex<Waiters<K>>>);

struct Waiters<K: Ord + Clone> {
    free: usize,
    lines: BTreeMap<K, VecDeque<oneshot::Sender<Permit<K>>>>,
    /// Clients with a queue, in the order of their turns.
    order: VecDeque<K>,
    line_max: usize,
}

/// A place; given back when it is dropped.
pub struct Permit<K: Ord + Clone>(Option<FairSemaphore<K>>);

/// The client has as many waiting as it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many requests of this client wait already")]
pub struct QueueFull;

impl<K: Ord + Clone> Clone for FairSemaphore<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: Ord + Clone> FairSemaphore<K> {
    /// So many places; of each client at most `line_max` wait.
    pub fn new(places: usize, line_max: usize) -> Self {
        let waiters =
            Waiters { free: places, lines: BTreeMap::new(), order: VecDeque::new(), line_max };
        Self(Arc::new(Mutex::new(waiters)))
    }

    /// Waits for a place. Cancel safe.
    pub async fn enter(&self, client: K) -> Result<Permit<K>, QueueFull> {
        let waiting = {
            let mut waiters = self.lock();
            if waiters.free > 0 {
                waiters.free -= 1;
                return Ok(self.place());
            }

            let line_max = waiters.line_max;
            if waiters.lines.get(&client).is_none_or(VecDeque::is_empty) {
                waiters.order.push_back(client.clone());
            }

            let line = waiters.lines.entry(client).or_default();
            line.retain(|waiting| !waiting.is_closed());
            if line.len() >= line_max {
                return Err(QueueFull);
            }

            let (turn, waiting) = oneshot::channel();
            line.push_back(turn);
            waiting
        };

        // The sender stands in a line until its turn comes: this never fails while the places live,
        // and they live here.
        waiting.await.map_err(|_| QueueFull)
    }

    fn place(&self) -> Permit<K> {
        Permit(Some(self.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, Waiters<K>> {
        self.0.lock()
    }

    /// Hands a released permit to the next waiter.
    fn leave(&self) {
        let mut waiters = self.lock();
        while let Some(client) = waiters.order.pop_front() {
            let Some(line) = waiters.lines.get_mut(&client) else { continue };
            let next = line.pop_front();
            if line.is_empty() {
                waiters.lines.remove(&client);
            } else {
                waiters.order.push_back(client);
            }

            let Some(next) = next else { continue };

            // One who waits no longer gives the place back without coming here again: the lock is
            // held.
            match next.send(self.place()) {
                Ok(()) => return,
                Err(mut unwanted) => _ = unwanted.0.take(),
            }
        }

        waiters.free += 1;
    }
}

impl<K: Ord + Clone> Drop for Permit<K> {
    fn drop(&mut self) {
        if let Some(turns) = self.0.take() {
            turns.leave();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_with_many_requests_waits_behind_itself() {
        let turns = FairSemaphore::new(2, 1000);
        let served = Arc::new(Mutex::new(Vec::new()));
        let held = (turns.enter(0).await.expect("free"), turns.enter(0).await.expect("free"));

        let mut tasks = Vec::new();
        for client in std::iter::repeat_n(1, 500).chain([2, 3, 2, 3]) {
            let turns = turns.clone();
            let served = Arc::clone(&served);
            tasks.push(tokio::spawn(async move {
                let _place = turns.enter(client).await.expect("a line");
                served.lock().push(client);
                tokio::task::yield_now().await;
            }));
            tokio::task::yield_now().await;
        }

        drop(held);
        for task in tasks {
            task.await.expect("served");
        }

        let served = served.lock();
        assert_eq!(served.len(), 504);
        let last_of_others =
            served.iter().rposition(|client| *client != 1).expect("they were served");
        assert!(last_of_others < 10, "the last of the others was number {last_of_others}");
        assert_eq!(turns.lock().free, 2);
        assert!(turns.lock().lines.is_empty() && turns.lock().order.is_empty());
    }

    #[tokio::test]
    async fn a_queue_is_bounded_and_a_cancelled_waiter_costs_nothing() {
        let turns = FairSemaphore::new(1, 2);
        let held = turns.enter("a").await.expect("free");
        let mut waiting: Vec<_> = (0..2).map(|_| Box::pin(turns.enter("a"))).collect();
        for waiting in &mut waiting {
            assert!(futures::poll!(waiting).is_pending());
        }

        assert_eq!(turns.enter("a").await.err(), Some(QueueFull));
        waiting.pop();
        let mut again = Box::pin(turns.enter("a"));
        assert!(futures::poll!(&mut again).is_pending(), "there is room in the line again");

        drop(waiting);
        let mut other = Box::pin(turns.enter("b"));
        assert!(futures::poll!(&mut other).is_pending());

        drop(again);
        drop(held);
        let place = other.await.expect("its turn");
        drop(place);
        assert_eq!(turns.lock().free, 1);
    }
}
