//! A limit that many clients share: each must leave at least as many places free as it holds.
//!
//! One client alone gets half of the places, two that take all they can a third each, and so on:
//! there always is one left for a new client. (In switches this is known as dynamic thresholds:
//! Choudhury and Hahne, 1998.)

use std::collections::BTreeMap;

/// How many places of one limit are taken, and by whom. Places without an owner count in the sum
/// only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shares<K> {
    taken: u32,
    by: BTreeMap<K, u32>,
}

/// Why there is no place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    /// All are taken.
    All,
    /// The asker has so many, and no more than that are left.
    Own(u32),
}

impl<K> Default for Shares<K> {
    fn default() -> Self {
        Self { taken: 0, by: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> Shares<K> {
    /// How many places are taken.
    pub(crate) fn taken(&self) -> u32 {
        self.taken
    }

    /// Whether one of `max` places is left for `whose`. A request without an owner may take the
    /// last one, too.
    pub(crate) fn check(&self, whose: Option<&K>, max: u32) -> Result<(), Full> {
        let free = max.saturating_sub(self.taken);
        if free == 0 {
            return Err(Full::All);
        }
        let own = whose.and_then(|whose| self.by.get(whose)).copied().unwrap_or(0);
        if own < free { Ok(()) } else { Err(Full::Own(own)) }
    }

    /// Notes that `whose` has one more.
    pub(crate) fn take(&mut self, whose: Option<&K>) {
        self.taken += 1;
        if let Some(whose) = whose {
            *self.by.entry(whose.clone()).or_default() += 1;
        }
    }

    /// Notes that `whose` has one less.
    pub(crate) fn give_back(&mut self, whose: Option<&K>) {
        self.taken = self.taken.saturating_sub(1);
        let Some(whose) = whose else { return };
        if let Some(own) = self.by.get_mut(whose) {
            *own -= 1;
            if *own == 0 {
                self.by.remove(whose);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_client_leaves_places_for_the_others() {
        let mut shares = Shares::default();
        let mut fill = |whose: Option<&'static str>| {
            let mut got = 0;
            while shares.check(whose.as_ref(), 60).is_ok() {
                shares.take(whose.as_ref());
                got += 1;
            }
            got
        };

        assert_eq!(["a", "b", "a", "c"].map(|whose| fill(Some(whose))), [30, 15, 0, 8]);
        assert_eq!(fill(None), 7, "a request without an owner is not held back");
        assert_eq!(shares.check(Some(&"d"), 60), Err(Full::All));

        shares.give_back(Some(&"a"));
        assert_eq!(
            (shares.check(Some(&"a"), 60), shares.check(Some(&"d"), 60)),
            (Err(Full::Own(29)), Ok(()))
        );
        for _ in 0..29 {
            shares.give_back(Some(&"a"));
        }

        assert_eq!((shares.taken(), shares.by.len()), (30, 2), "who has nothing is not remembered");
    }
}
