//! A fair semaphore, in which each client waits in its own queue.
//!
//! Permits go to the waiting clients round-robin, and first in, first out within one client. A
//! client with a thousand requests therefore delays mostly itself, and delays each other client by
//! only one permit. A waiter holds no permit, and a cancelled waiter leaves its queue.

use saltern_system::lock::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A semaphore that hands out permits round-robin among clients identified by `K`. Clones are cheap
/// and share the same permits.
pub struct FairSemaphore<K: Ord + Clone>(Arc<Mutex<Waiters<K>>>);

/// The free permits and the wait queues of a [`FairSemaphore`].
struct Waiters<K: Ord + Clone> {
    free: usize,
    queues: BTreeMap<K, VecDeque<oneshot::Sender<Permit<K>>>>,
    /// The clients that have a queue, in the order in which they will be served.
    order: VecDeque<K>,
    queue_max: usize,
}

/// A permit from a [`FairSemaphore`]. Dropping it passes it on to the next waiter.
pub struct Permit<K: Ord + Clone>(Option<FairSemaphore<K>>);

/// The error for a client that already has the maximum number of requests waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many requests from this client are already waiting; try again when they have finished"
)]
pub struct QueueFull;

impl<K: Ord + Clone> Clone for FairSemaphore<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: Ord + Clone> FairSemaphore<K> {
    /// Creates a semaphore with `permits` permits. Each client may have at most `queue_max`
    /// requests waiting.
    pub fn new(permits: usize, queue_max: usize) -> Self {
        let waiters =
            Waiters { free: permits, queues: BTreeMap::new(), order: VecDeque::new(), queue_max };
        Self(Arc::new(Mutex::new(waiters)))
    }

    /// Waits for a permit on behalf of `client`. Cancel safe.
    ///
    /// Fails with [`QueueFull`] if the client already has the maximum number of requests waiting.
    pub async fn acquire(&self, client: K) -> Result<Permit<K>, QueueFull> {
        let permit_receiver = {
            let mut waiters = self.lock();
            if waiters.free > 0 {
                waiters.free -= 1;
                return Ok(self.new_permit());
            }

            // A client that starts waiting joins the end of the round-robin order.
            let queue_max = waiters.queue_max;
            if waiters.queues.get(&client).is_none_or(VecDeque::is_empty) {
                waiters.order.push_back(client.clone());
            }

            // Cancelled waiters do not count against the limit.
            let queue = waiters.queues.entry(client).or_default();
            queue.retain(|waiter| !waiter.is_closed());
            if queue.len() >= queue_max {
                return Err(QueueFull);
            }

            let (sender, receiver) = oneshot::channel();
            queue.push_back(sender);
            receiver
        };

        // Receiving cannot fail, because the sender stays queued until it delivers a permit, and
        // `self` keeps the queues alive.
        permit_receiver.await.map_err(|_| QueueFull)
    }

    fn new_permit(&self) -> Permit<K> {
        Permit(Some(self.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, Waiters<K>> {
        self.0.lock()
    }

    /// Hands a released permit to the next waiter, or marks it as free if there is no waiter.
    fn release(&self) {
        let mut waiters = self.lock();
        while let Some(client) = waiters.order.pop_front() {
            let Some(queue) = waiters.queues.get_mut(&client) else { continue };
            let next = queue.pop_front();
            if queue.is_empty() {
                waiters.queues.remove(&client);
            } else {
                waiters.order.push_back(client);
            }

            let Some(next) = next else { continue };

            // If the waiter was cancelled, disarm the returned permit and try the next waiter.
            // Dropping an armed permit would call this function again while the lock is held.
            match next.send(self.new_permit()) {
                Ok(()) => return,
                Err(mut unwanted) => _ = unwanted.0.take(),
            }
        }

        waiters.free += 1;
    }
}

impl<K: Ord + Clone> Drop for Permit<K> {
    fn drop(&mut self) {
        if let Some(semaphore) = self.0.take() {
            semaphore.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that permits go to the waiting clients in turn, so that one client's long queue does
    /// not delay the others.
    #[tokio::test]
    async fn a_client_with_many_requests_waits_behind_itself() {
        let (permits, waiting_per_client_max) = (2, 1000);
        let semaphore = FairSemaphore::new(permits, waiting_per_client_max);
        let served = Arc::new(Mutex::new(Vec::new()));
        let held =
            (semaphore.acquire(0).await.expect("free"), semaphore.acquire(0).await.expect("free"));

        // With both permits held, client 1 queues 500 requests before clients 2 and 3 queue two
        // each.
        let mut tasks = Vec::new();
        for client in std::iter::repeat_n(1, 500).chain([2, 3, 2, 3]) {
            let semaphore = semaphore.clone();
            let served = Arc::clone(&served);
            tasks.push(tokio::spawn(async move {
                let _permit = semaphore.acquire(client).await.expect("the queue has capacity");
                served.lock().push(client);
                tokio::task::yield_now().await;
            }));
            tokio::task::yield_now().await;
        }

        drop(held);
        for task in tasks {
            task.await.expect("served");
        }

        // Clients 2 and 3 were served early, although they arrived last.
        let served = served.lock();
        assert_eq!(served.len(), 504);
        let last_of_others =
            served.iter().rposition(|client| *client != 1).expect("they were served");
        assert!(last_of_others < 10, "the last of the others was number {last_of_others}");
        assert_eq!(semaphore.lock().free, 2);
        assert!(semaphore.lock().queues.is_empty() && semaphore.lock().order.is_empty());
    }

    #[tokio::test]
    async fn a_queue_is_bounded_and_a_cancelled_waiter_costs_nothing() {
        let semaphore = FairSemaphore::new(1, 2);
        let held = semaphore.acquire("a").await.expect("free");
        let mut waiting: Vec<_> = (0..2).map(|_| Box::pin(semaphore.acquire("a"))).collect();
        for waiting in &mut waiting {
            assert!(futures::poll!(waiting).is_pending());
        }

        // The client's queue is full until one of its waiters is cancelled.
        assert_eq!(semaphore.acquire("a").await.err(), Some(QueueFull));
        waiting.pop();
        let mut again = Box::pin(semaphore.acquire("a"));
        assert!(futures::poll!(&mut again).is_pending(), "the queue has capacity again");

        drop(waiting);
        let mut other = Box::pin(semaphore.acquire("b"));
        assert!(futures::poll!(&mut other).is_pending());

        // The released permit skips the cancelled waiters of "a" and goes to "b".
        drop(again);
        drop(held);
        let permit = other.await.expect("a permit");
        drop(permit);
        assert_eq!(semaphore.lock().free, 1);
    }
}
