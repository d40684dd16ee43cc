//! Queues items for the log and decides when to propose a batch. This part of the inbox does no
//! I/O.
//!
//! The queue has no timer. While fewer than `eager_max` batches are in flight, queued items are
//! proposed at once. While fewer than `in_flight_max` are, items are proposed once they fill half a
//! batch. Otherwise they accumulate and make the next batch larger. So a lone return is not
//! delayed, a trickle does not cost one log entry per item, and a burst shares one fsync among
//! hundreds.
//!
//! Each sender has its own queue. The queues are served in turn, [`QUANTUM_BYTES`] at a time
//! (deficit round robin, Shreedhar and Varghese 1995), so a minion that floods the master delays
//! only itself.
//!
//! A sender's items stay in order. A batch is never empty, and respects the limits on items and
//! bytes unless it consists of one oversized item. While other senders wait, no sender gets ahead
//! of them by more than one quantum and one item.

use std::collections::{BTreeMap, VecDeque};

/// The number of bytes that a sender may add to batches in each round of the round robin. It fits
/// about a hundred ordinary job returns. The largest possible part of a return has to save up for
/// sixteen rounds.
const QUANTUM_BYTES: usize = 16 * 1024;

/// The limits on the size of a batch and on the number of batches in flight.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// The maximum number of items in one batch.
    pub items_max: usize,
    /// The maximum size of one batch in bytes.
    pub bytes_max: usize,
    /// The maximum number of batches in flight.
    pub in_flight_max: usize,
    /// The number of batches in flight at or above which a new batch starts only if it is at least
    /// half full.
    pub eager_max: usize,
}

/// A queue that groups items into batches, sharing each batch fairly among the senders.
#[derive(Debug)]
pub struct BatchQueue<T> {
    bounds: BatchLimits,
    queues: BTreeMap<u32, SenderQueue<T>>,
    /// The senders that have queued items, in the order in which they will be served.
    rotation: VecDeque<u32>,
    /// Whether the first sender in the rotation has received its allowance of bytes for this round.
    quantum_granted: bool,
    len: usize,
    /// The total size of the queued items in bytes.
    bytes: usize,
    in_flight: usize,
}

/// The queued items of one sender, each with its size in bytes.
#[derive(Debug)]
struct SenderQueue<T> {
    items: VecDeque<(T, usize)>,
    /// The number of bytes that the sender may still add to batches.
    credit: usize,
}

impl<T> BatchQueue<T> {
    /// Creates an empty queue with the given limits.
    pub fn new(bounds: BatchLimits) -> Self {
        Self {
            bounds,
            queues: BTreeMap::new(),
            rotation: VecDeque::new(),
            quantum_granted: false,
            len: 0,
            bytes: 0,
            in_flight: 0,
        }
    }

    /// Adds `item`, whose size is `bytes`, to the end of the queue of `sender`.
    pub fn push(&mut self, sender: u32, item: T, bytes: usize) {
        let queue = self.queues.entry(sender).or_insert_with(|| {
            self.rotation.push_back(sender);
            SenderQueue { items: VecDeque::new(), credit: 0 }
        });
        queue.items.push_back((item, bytes));
        self.len += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Removes and returns the next batch, which counts as in flight until the caller reports its
    /// completion.
    ///
    /// Senders share batches by deficit round robin: in its turn, a sender gets a fixed number of
    /// bytes (a quantum) added to its credit, and spends that on its items.
    ///
    /// Returns `None` if nothing is queued or too many batches are in flight. Once `eager_max`
    /// batches are in flight, another one starts only if it is at least half full.
    pub fn poll_batch(&mut self) -> Option<Vec<T>> {
        if self.in_flight >= self.bounds.in_flight_max
            || (self.in_flight >= self.bounds.eager_max && !self.is_half_full())
        {
            return None;
        }

        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while let Some(sender) = self.rotation.front().copied() {
            let Some(queue) = self.queues.get_mut(&sender) else {
                self.rotation.pop_front();
                continue;
            };

            // A sender gets one quantum per round, even if its turn spans several batches.
            if !self.quantum_granted {
                self.quantum_granted = true;
                queue.credit += QUANTUM_BYTES;
            }

            // Take the sender's items while its credit lasts and the batch has space.
            let mut full = false;
            while let Some((item, bytes)) =
                queue.items.pop_front_if(|(_, bytes)| *bytes <= queue.credit)
            {
                let fits = batch.len() < self.bounds.items_max
                    && batch_bytes + bytes <= self.bounds.bytes_max;
                if !batch.is_empty() && !fits {
                    queue.items.push_front((item, bytes));
                    full = true;
                    break;
                }

                queue.credit -= bytes;
                batch_bytes += bytes;
                self.len -= 1;
                self.bytes = self.bytes.saturating_sub(bytes);
                batch.push(item);
            }

            if full {
                break;
            }

            // Move on to the next sender.
            self.rotation.pop_front();
            self.quantum_granted = false;

            if queue.items.is_empty() {
                // A sender with no more items loses its unused credit.
                self.queues.remove(&sender);
            } else {
                self.rotation.push_back(sender);
            }
        }

        if batch.is_empty() {
            return None;
        }

        self.in_flight += 1;
        Some(batch)
    }

    /// Returns whether the queued items would fill at least half of a batch.
    pub fn is_half_full(&self) -> bool {
        self.len >= self.bounds.items_max / 2 || self.bytes >= self.bounds.bytes_max / 2
    }

    /// Records that a batch is no longer in flight, whether it succeeded or failed.
    pub fn handle_completed(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no items are queued.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: BatchLimits =
        BatchLimits { items_max: 3, bytes_max: 10, in_flight_max: 2, eager_max: 2 };

    #[test]
    fn lone_item_is_sent_at_once_and_a_burst_is_batched() {
        let mut batch_queue = BatchQueue::new(BOUNDS);

        // The arguments of `push` are the sender, the item and its size in bytes.
        batch_queue.push(1, 'a', 1);
        assert_eq!(batch_queue.poll_batch(), Some(vec!['a']));

        batch_queue.push(1, 'b', 1);
        assert_eq!(batch_queue.poll_batch(), Some(vec!['b']));
        for item in ['c', 'd', 'e', 'f'] {
            batch_queue.push(1, item, 1);
            assert_eq!(batch_queue.poll_batch(), None, "two are under way");
        }

        batch_queue.handle_completed();
        assert_eq!(batch_queue.poll_batch(), Some(vec!['c', 'd', 'e']));
        batch_queue.handle_completed();
        assert_eq!(batch_queue.poll_batch(), Some(vec!['f']));
        assert!(batch_queue.is_empty());
    }

    /// Checks that once `eager_max` batches are in flight, the next one waits until it is half
    /// full, in items or in bytes.
    #[test]
    fn small_batch_waits_while_two_are_in_flight_unless_half_full() {
        let mut batch_queue = BatchQueue::new(BatchLimits {
            items_max: 8,
            bytes_max: 100,
            in_flight_max: 4,
            eager_max: 2,
        });

        // The first two items each become a batch at once. `push` takes a sender, an item and its
        // size in bytes.
        for item in 0..2 {
            batch_queue.push(1, item, 1);
            assert_eq!(batch_queue.poll_batch(), Some(vec![item]));
        }

        // With two batches in flight, items wait until they fill half a batch.
        for item in 2..5 {
            batch_queue.push(1, item, 1);
            assert_eq!(batch_queue.poll_batch(), None, "{item}");
        }

        batch_queue.push(1, 5, 1);
        assert_eq!(batch_queue.poll_batch(), Some(vec![2, 3, 4, 5]));
        batch_queue.push(1, 6, 50);
        assert_eq!(batch_queue.poll_batch(), Some(vec![6]), "50 bytes fill half a batch");

        // A small batch starts only when fewer than two are in flight.
        batch_queue.push(1, 7, 1);
        batch_queue.handle_completed();
        batch_queue.handle_completed();
        assert_eq!(batch_queue.poll_batch(), None, "two are under way");

        batch_queue.handle_completed();
        assert_eq!(
            batch_queue.poll_batch(),
            Some(vec![7]),
            "a small batch starts once only one is in flight"
        );
        assert_eq!((batch_queue.len(), batch_queue.bytes), (0, 0));
    }

    #[test]
    fn bytes_bound_a_batch_unless_one_item_is_larger() {
        let mut batch_queue = BatchQueue::new(BOUNDS);
        for (item, bytes) in [('a', 6), ('b', 5), ('c', 50), ('d', 1)] {
            batch_queue.push(1, item, bytes);
        }

        let mut batches = Vec::new();
        while let Some(batch) = batch_queue.poll_batch() {
            batches.push(batch);
            batch_queue.handle_completed();
        }
        assert_eq!(batches, [vec!['a'], vec!['b'], vec!['c'], vec!['d']]);
    }

    /// Checks that senders share batches fairly by bytes. In its turn, each sender may add
    /// `QUANTUM_BYTES`.
    #[test]
    fn flooding_senders_do_not_delay_others() {
        const LARGE: usize = 256 * 1024;
        let mut batch_queue = BatchQueue::new(BatchLimits {
            items_max: 512,
            bytes_max: LARGE,
            in_flight_max: usize::MAX,
            eager_max: usize::MAX,
        });

        // Sender 1 floods with large items and sender 2 with small ones. Then thirty others queue
        // one item each. Each item is a pair of its sender and its size.
        for _ in 0..100 {
            batch_queue.push(1, (1, LARGE), LARGE);
        }

        for _ in 0..10_000 {
            batch_queue.push(2, (2, 200), 200);
        }

        for sender in 10..40 {
            batch_queue.push(sender, (sender, 300), 300);
        }

        let mut batches = Vec::new();
        while let Some(batch) = batch_queue.poll_batch() {
            batches.push(batch);
        }

        let first: Vec<_> = batches[0].iter().filter(|(sender, _)| *sender >= 10).collect();
        assert_eq!(first.len(), 30, "every minion that sends little is in the first entry");
        let total_items: usize = batches.iter().map(Vec::len).sum();
        assert_eq!(total_items, 100 + 10_000 + 30, "nothing is lost");

        // While both floods are queued, they get the same number of bytes, give or take one item.
        let early: Vec<_> = batches[..8].iter().flatten().collect();
        let bytes = |sender| {
            early
                .iter()
                .filter(|(item_sender, _)| *item_sender == sender)
                .map(|(_, bytes)| bytes)
                .sum::<usize>()
        };
        assert!(
            bytes(1).abs_diff(bytes(2)) <= LARGE + 2 * QUANTUM_BYTES,
            "{} {}",
            bytes(1),
            bytes(2)
        );
    }

    /// Checks that batching keeps each sender's items in order and loses none. The large primes
    /// only scatter the senders and the sizes.
    #[test]
    fn items_of_each_sender_stay_in_order() {
        let mut batch_queue = BatchQueue::new(BatchLimits {
            items_max: 7,
            bytes_max: 3000,
            in_flight_max: usize::MAX,
            eager_max: usize::MAX,
        });

        let mut sent = BTreeMap::<u32, Vec<usize>>::new();
        let mut taken = BTreeMap::<u32, Vec<usize>>::new();

        // Queue items of scattered sizes from 13 senders, taking a batch after every third item.
        for round in 0..2000_usize {
            let sender = u32::try_from((round * 7919) % 13).expect("small");
            batch_queue.push(sender, (sender, round), (round * 104_729) % 5000);
            sent.entry(sender).or_default().push(round);
            if round % 3 == 0 {
                for (sender, round) in batch_queue.poll_batch().unwrap_or_default() {
                    taken.entry(sender).or_default().push(round);
                }
            }
        }

        // Drain the rest.
        while let Some(batch) = batch_queue.poll_batch() {
            assert!(batch.len() <= 7);
            for (sender, round) in batch {
                taken.entry(sender).or_default().push(round);
            }
        }

        assert_eq!(taken, sent);
        assert_eq!(batch_queue.len(), 0);
    }
}
