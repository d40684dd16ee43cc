//! The simulated round-trip times between regions. Error messages call a region a place.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The simulated round-trip time between each pair of regions, and the pairs that are cut off from
/// each other. A pair without its own time has a default time. Within a region the time is zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Distances {
    pairs: BTreeMap<(String, String), Duration>,
    /// The round-trip time of pairs that are not in `pairs`.
    default_round_trip: Duration,
    cut: BTreeSet<(String, String)>,
}

/// An error in a list of regions and the round-trip times between them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DistancesError {
    /// The number of round-trip times differs from the number of pairs of regions.
    #[error(
        "wrong number of round-trip times for {places} regions: expected {wanted}, got {given}; \
         specify one for each of {}",
        pairs.join(", ")
    )]
    Count {
        /// The number of regions.
        places: usize,
        /// The number of pairs of regions.
        wanted: usize,
        /// The number of round-trip times that were given.
        given: usize,
        /// The names of the pairs, in the order in which their times are expected.
        pairs: Vec<String>,
    },
    /// A region is listed twice.
    #[error("region {0:?} is listed twice; list each region once")]
    Twice(String),
}

impl Distances {
    /// Returns distances with the same round-trip time between every two regions.
    pub fn equal(round_trip: Duration) -> Self {
        Self { default_round_trip: round_trip, ..Self::default() }
    }

    /// Builds distances from one round-trip time per pair of `regions`. For regions a, b and c, the
    /// order of the times is a-b, a-c, b-c.
    ///
    /// Fails if a region is listed twice or the number of times is wrong.
    pub fn between(regions: &[String], round_trips: &[Duration]) -> Result<Self, DistancesError> {
        let mut seen = BTreeSet::new();
        if let Some(twice) = regions.iter().find(|region| !seen.insert(*region)) {
            return Err(DistancesError::Twice(twice.clone()));
        }

        let pairs: Vec<(&String, &String)> = pairs_of(regions);
        if pairs.len() != round_trips.len() {
            let pairs: Vec<String> =
                pairs.into_iter().map(|(one, other)| format!("{one}-{other}")).collect();
            let regions = regions.len();
            let given = round_trips.len();
            return Err(DistancesError::Count {
                places: regions,
                wanted: pairs.len(),
                given,
                pairs,
            });
        }

        let mut distances = Self::default();
        for ((one, other), round_trip) in pairs.into_iter().zip(round_trips) {
            distances.set(one, other, *round_trip);
        }

        Ok(distances)
    }

    /// Returns the round-trip time between two regions, which is zero if they are the same.
    pub fn round_trip(&self, one: &str, other: &str) -> Duration {
        if one == other {
            return Duration::ZERO;
        }
        self.pairs.get(&pair(one, other)).copied().unwrap_or(self.default_round_trip)
    }

    /// Sets the round-trip time between two regions.
    pub fn set(&mut self, one: &str, other: &str, round_trip: Duration) {
        self.pairs.insert(pair(one, other), round_trip);
    }

    /// Silently holds back all traffic between two regions until [`Self::join`] is called. The data
    /// that was held back is delivered then.
    pub fn cut(&mut self, one: &str, other: &str) {
        self.cut.insert(pair(one, other));
    }

    /// Ends a cut between two regions, so that traffic flows again.
    pub fn join(&mut self, one: &str, other: &str) {
        self.cut.remove(&pair(one, other));
    }

    /// Returns whether the traffic between two regions is being held back.
    pub fn is_cut(&self, one: &str, other: &str) -> bool {
        self.cut.contains(&pair(one, other))
    }
}

/// Returns every pair of `regions`, in the order a-b, a-c, b-c.
fn pairs_of(regions: &[String]) -> Vec<(&String, &String)> {
    let rest = |index: usize| regions.iter().skip(index + 1);
    regions
        .iter()
        .enumerate()
        .flat_map(|(index, one)| rest(index).map(move |other| (one, other)))
        .collect()
}

/// Returns the map key for two regions, which is the same in either order.
fn pair(one: &str, other: &str) -> (String, String) {
    let (low, high) = if one <= other { (one, other) } else { (other, one) };
    (low.to_owned(), high.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(counts: &[u64]) -> Vec<Duration> {
        counts.iter().copied().map(Duration::from_millis).collect()
    }

    fn places(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn pairs_come_in_the_order_of_the_places() {
        let distances = Distances::between(&places(&["eu", "us", "ap"]), &ms(&[80, 150, 220]))
            .expect("three pairs");
        assert_eq!(distances.round_trip("eu", "us"), Duration::from_millis(80));
        assert_eq!(distances.round_trip("ap", "eu"), Duration::from_millis(150));
        assert_eq!(distances.round_trip("us", "ap"), Duration::from_millis(220));
        assert_eq!(distances.round_trip("us", "us"), Duration::ZERO);
    }

    #[test]
    fn a_wrong_number_of_round_trips_names_the_pairs() {
        let refused = Distances::between(&places(&["eu", "us", "ap"]), &ms(&[80, 150]))
            .expect_err("a pair lacks one");
        assert_eq!(
            refused.to_string(),
            "wrong number of round-trip times for 3 regions: expected 3, got 2; \
             specify one for each of eu-us, eu-ap, us-ap"
        );

        let refused =
            Distances::between(&places(&["eu", "eu"]), &ms(&[80])).expect_err("one place");
        assert_eq!(refused.to_string(), "region \"eu\" is listed twice; list each region once");
    }

    #[test]
    fn pairs_have_the_default_round_trip_until_set_and_changes_apply_both_ways() {
        let mut distances = Distances::equal(Duration::from_millis(100));
        assert_eq!(distances.round_trip("a", "b"), Duration::from_millis(100));
        distances.set("b", "a", Duration::from_millis(5));
        assert_eq!(distances.round_trip("a", "b"), Duration::from_millis(5));

        distances.cut("a", "b");
        assert!(distances.is_cut("b", "a"));
        distances.join("b", "a");
        assert!(!distances.is_cut("a", "b"));
    }
}
