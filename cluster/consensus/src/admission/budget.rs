//! A budget that many senders share. The total is bounded, and no single sender can take most of
//! it.
//!
//! A reservation is granted only if the sender then holds no more than what remains free (dynamic
//! thresholds, Choudhury and Hahne 1998). A lone sender therefore gets half of the budget. N greedy
//! senders leave 1/(N+1) of it free, so a new sender can still reserve something.
//!
//! Usage never exceeds the budget. A reservation is released when it is dropped.

use saltern_system::lock::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A fixed capacity, such as bytes of memory, that is shared fairly among senders identified by
/// `K`. Clones are cheap and share the same capacity.
#[derive(Debug)]
pub struct FairBudget<K: Ord>(Arc<Mutex<Usage<K>>>);

/// The free capacity of a [`FairBudget`], and the amount that each sender holds.
#[derive(Debug)]
struct Usage<K> {
    free: usize,
    by_sender: BTreeMap<K, usize>,
}

/// An amount of a [`FairBudget`] that one sender holds. Dropping the reservation releases it.
#[derive(Debug)]
pub struct Reservation<K: Ord> {
    budget: FairBudget<K>,
    sender: K,
    bytes: usize,
}

impl<K: Ord> Clone for FairBudget<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: Ord + Clone> FairBudget<K> {
    /// Creates a budget with a total capacity of `bytes`. Any other unit works too, such as slots.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage { free: bytes, by_sender: BTreeMap::new() })))
    }

    /// Reserves `bytes` of the budget for `sender`.
    ///
    /// Returns `None` if the sender would then hold more than what remains free.
    pub fn take(&self, sender: K, bytes: usize) -> Option<Reservation<K>> {
        let mut usage = self.0.lock();
        let free = usage.free.checked_sub(bytes)?;
        let sender_total = usage.by_sender.get(&sender).copied().unwrap_or(0) + bytes;
        if sender_total > free {
            return None;
        }

        usage.free = free;
        usage.by_sender.insert(sender.clone(), sender_total);
        Some(Reservation { budget: self.clone(), sender, bytes })
    }

    /// Returns the amount of the budget that is not reserved.
    pub fn free(&self) -> usize {
        self.0.lock().free
    }
}

impl<K: Ord> Drop for Reservation<K> {
    fn drop(&mut self) {
        let mut usage = self.budget.0.lock();
        usage.free += self.bytes;
        let Some(sender_total) = usage.by_sender.get_mut(&self.sender) else { return };
        *sender_total = sender_total.saturating_sub(self.bytes);
        if *sender_total == 0 {
            usage.by_sender.remove(&self.sender);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_senders_leave_an_equal_share_free_for_a_newcomer() {
        for greedy_senders in 1..=20_u32 {
            let budget = FairBudget::new(64_000);
            let mut reservations = Vec::new();

            // Let the senders reserve 10 bytes each, round after round, until all are refused.
            loop {
                let taken: Vec<Reservation<u32>> =
                    (0..greedy_senders).filter_map(|sender| budget.take(sender, 10)).collect();
                if taken.is_empty() {
                    break;
                }
                reservations.extend(taken);
            }

            // N senders leave 1/(N+1) of the budget free, give or take one round.
            let share = 64_000 / (greedy_senders as usize + 1);
            assert!(
                budget.free().abs_diff(share) <= 10 * (greedy_senders as usize + 1),
                "{greedy_senders}: {} free",
                budget.free()
            );
            assert!(budget.take(1000, share / 3).is_some(), "a new sender can still reserve");

            drop(reservations);
            assert_eq!(budget.free(), 64_000);
            assert!(budget.0.lock().by_sender.is_empty());
        }
    }

    #[test]
    fn an_oversized_reservation_is_refused_and_changes_nothing() {
        let budget = FairBudget::new(100);
        assert!(budget.take(1, 101).is_none());
        assert!(budget.take(1, usize::MAX).is_none());

        let reservation = budget.take(1, 50).expect("half");
        assert!(budget.take(1, 1).is_none(), "no more than is left");
        assert!(budget.take(2, 25).is_some());

        drop(reservation);
        assert_eq!(budget.free(), 100);
    }
}
