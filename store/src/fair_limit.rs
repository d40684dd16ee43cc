//! A limit on slots that many clients share fairly. A client may take another slot only while it
//! holds fewer slots than are still free.
//!
//! A single client can thus get half of the slots, two competing clients a third each, and so on. A
//! slot remains for a new client. Network switches use the same rule under the name "dynamic
//! thresholds" (Choudhury and Hahne, 1998).

use std::collections::BTreeMap;

/// The usage of a limited number of slots that several owners of type `K` share fairly: an owner
/// gets another slot only while it holds fewer than are free. Slots without an owner count only
/// towards the total.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FairLimit<K> {
    taken: u32,
    by_owner: BTreeMap<K, u32>,
}

/// The reason why a fairly shared limit has no slot for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FairLimitError {
    /// All slots are taken.
    AllTaken,
    /// The client already holds this many slots, which is at least as many as are still free.
    ShareExhausted(u32),
}

impl<K> Default for FairLimit<K> {
    fn default() -> Self {
        Self { taken: 0, by_owner: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> FairLimit<K> {
    /// Returns the total number of slots that are taken.
    pub(crate) fn taken(&self) -> u32 {
        self.taken
    }

    /// Returns the number of slots that `owner` holds.
    pub(crate) fn held_by(&self, owner: &K) -> u32 {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Checks whether `owner` may take one more of the `max` slots. A request without an owner may
    /// take even the last slot.
    ///
    /// Fails if all slots are taken, or if `owner` already holds at least as many as are free.
    pub(crate) fn check(&self, owner: Option<&K>, max: u32) -> Result<(), FairLimitError> {
        let free = max.saturating_sub(self.taken);
        if free == 0 {
            return Err(FairLimitError::AllTaken);
        }
        let held = owner.map_or(0, |owner| self.held_by(owner));
        if held < free { Ok(()) } else { Err(FairLimitError::ShareExhausted(held)) }
    }

    /// Counts one more slot as taken by `owner`, without checking the limit.
    pub(crate) fn take(&mut self, owner: Option<&K>) {
        self.taken += 1;
        if let Some(owner) = owner {
            *self.by_owner.entry(owner.clone()).or_default() += 1;
        }
    }

    /// Counts one slot of `owner` as free again.
    pub(crate) fn release(&mut self, owner: Option<&K>) {
        self.taken = self.taken.saturating_sub(1);
        let Some(owner) = owner else { return };
        if let Some(held) = self.by_owner.get_mut(owner) {
            *held -= 1;
            if *held == 0 {
                self.by_owner.remove(owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shares 60 slots among several owners. Each may take about half of the slots that the others
    /// have left. `fill` takes slots for one owner until it is refused, and returns how many it
    /// got.
    #[test]
    fn a_greedy_client_leaves_slots_for_the_others() {
        let mut shares = FairLimit::default();
        let mut fill = |owner: Option<&'static str>| {
            let mut got = 0;
            while shares.check(owner.as_ref(), 60).is_ok() {
                shares.take(owner.as_ref());
                got += 1;
            }
            got
        };

        assert_eq!(["a", "b", "a", "c"].map(|owner| fill(Some(owner))), [30, 15, 0, 8]);
        assert_eq!(fill(None), 7, "a request without an owner is not held back");
        assert_eq!(shares.check(Some(&"d"), 60), Err(FairLimitError::AllTaken));

        // After releasing one slot, `a` still holds 29, which is above its share. A newcomer may
        // take the free slot.
        shares.release(Some(&"a"));
        assert_eq!(
            (shares.check(Some(&"a"), 60), shares.check(Some(&"d"), 60)),
            (Err(FairLimitError::ShareExhausted(29)), Ok(()))
        );
        for _ in 0..29 {
            shares.release(Some(&"a"));
        }

        assert_eq!(
            (shares.taken(), shares.by_owner.len()),
            (30, 2),
            "an owner without slots is forgotten"
        );
    }
}
