//! Ranks the masters for one minion. This module does no I/O.
//!
//! A master in the minion's zone comes first, then one in its region, and then any other, with
//! shorter round-trip times first. Within each of these groups, weighted rendezvous hashing
//! decides.
//!
//! Rendezvous hashing gives each minion its own order of masters. Together, these orders distribute
//! the minions in proportion to the masters' weights. When a master joins or leaves, only the
//! minions that it gains or had must move.
//!
//! **Invariants.** Of two masters, at most one is better than the other, so no minion moves back
//! and forth. Round-trip times matter only between masters outside the minion's zone and region. A
//! round trip must be shorter both by [`ROUND_TRIP_MARGIN`] and by a third, because smaller
//! differences are noise.

use saltern_wire::MasterId;
use std::cmp::Reverse;
use std::time::Duration;

/// The minimum difference in round-trip time for one master to count as nearer than another.
const ROUND_TRIP_MARGIN: Duration = Duration::from_millis(10);

/// The location of this minion, from its configuration. An empty label matches nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MinionLocation {
    /// The minion's region, a failure domain about the size of a country.
    pub region: String,
    /// The minion's zone, a failure domain about the size of a building.
    pub zone: String,
}

/// The location and weight of a master, from the master list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterLocation {
    /// The ID of the master.
    pub master: MasterId,
    /// The master's region.
    pub region: String,
    /// The master's zone within its region.
    pub zone: String,
    /// The master's share of minions, relative to other equally near masters. The normal value is
    /// 100.
    pub weight: u32,
}

/// The nearness of a master to this minion, by their region and zone labels. Nearer tiers sort
/// first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// The master is in this minion's zone.
    Zone,
    /// The master is in this minion's region, but not known to be in its zone.
    Region,
    /// The master is anywhere else, or the labels are not set.
    Elsewhere,
}

/// The failure domain that separates two masters. The variants are ordered from best to worst for
/// choosing a standby master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MasterSeparation {
    /// The masters are in different zones of the same region.
    Zones,
    /// The masters are in different regions.
    Regions,
    /// The masters are not known to be in different zones or regions.
    Masters,
}

impl MinionLocation {
    /// Returns how near the master at `location` is to this minion.
    pub fn tier(&self, location: &MasterLocation) -> Tier {
        let is_region = !self.region.is_empty() && self.region == location.region;
        // Zone names are local to a region. If neither side has a region, the zone name alone
        // decides.
        let is_zone =
            !self.zone.is_empty() && self.zone == location.zone && self.region == location.region;
        match (is_zone, is_region) {
            (true, _) => Tier::Zone,
            (false, true) => Tier::Region,
            (false, false) => Tier::Elsewhere,
        }
    }
}

/// Returns the largest failure domain that separates two masters.
pub fn separation_between(one: &MasterLocation, other: &MasterLocation) -> MasterSeparation {
    if one.region != other.region {
        MasterSeparation::Regions
    } else if one.zone != other.zone {
        MasterSeparation::Zones
    } else {
        MasterSeparation::Masters
    }
}

/// The properties by which a minion compares masters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct MasterMerit {
    pub(super) tier: Tier,
    /// The shortest recent round-trip time, or `None` if there are too few measurements.
    pub(super) round_trip: Option<Duration>,
    /// The master's rendezvous hashing score for this minion, from [`score`]. Higher is better.
    pub(super) score: f64,
}

/// Returns whether the round-trip time `one` is so much shorter than `other` that it is worth
/// moving to another master.
fn is_nearer(one: Duration, other: Duration) -> bool {
    one + ROUND_TRIP_MARGIN <= other && one * 3 < other * 2
}

impl MasterMerit {
    /// Returns whether this master is worth leaving the master `other` for.
    pub(super) fn is_better_than(&self, other: &Self) -> bool {
        if self.tier != other.tier {
            return self.tier < other.tier;
        }

        if let (Tier::Elsewhere, Some(one), Some(two)) =
            (self.tier, self.round_trip, other.round_trip)
        {
            if is_nearer(one, two) {
                return true;
            }
            if is_nearer(two, one) {
                return false;
            }
        }

        self.score > other.score
    }

    /// Returns a key that sorts masters from best to worst. `shortest` is the shortest round-trip
    /// time among the masters being sorted.
    ///
    /// A master without measurements counts as near, so that it gets tried and measured.
    pub(super) fn rank(&self, shortest: Option<Duration>) -> (Tier, bool, Reverse<u64>) {
        let is_far = match (self.tier, self.round_trip, shortest) {
            (Tier::Elsewhere, Some(own), Some(shortest)) => is_nearer(shortest, own),
            (Tier::Zone | Tier::Region | Tier::Elsewhere, ..) => false,
        };
        // Positive floating-point numbers sort in the same order as their bits.
        (self.tier, is_far, Reverse(self.score.to_bits()))
    }
}

/// Returns the weighted rendezvous hashing score of `master` for `minion`. A minion prefers the
/// master with the highest score.
///
/// The score is `weight / -ln(u)`, where `u` is a hash of the two names, uniform between 0 and 1.
/// This distributes minions in proportion to the weights (Schindelhauer and Schomaker, SPAA 2005).
pub(super) fn score(minion: &str, master: &str, weight: u32) -> f64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(minion.as_bytes());
    hasher.update(b"\0");
    hasher.update(master.as_bytes());
    let mut hash_prefix = [0; 8];
    hash_prefix.copy_from_slice(&hasher.finalize().as_bytes()[..8]);

    // Use 53 bits, the precision of an `f64`. Adding a half avoids the values 0 and 1.
    let uniform = ((u64::from_be_bytes(hash_prefix) >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
    f64::from(weight.max(1)) / -uniform.ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master_at(master: u64, region: &str, zone: &str) -> MasterLocation {
        MasterLocation {
            master: MasterId(master),
            region: region.into(),
            zone: zone.into(),
            weight: 100,
        }
    }

    fn home(region: &str, zone: &str) -> MinionLocation {
        MinionLocation { region: region.into(), zone: zone.into() }
    }

    #[test]
    fn region_and_zone_labels_determine_nearness() {
        for (home, place, tier) in [
            (home("eu", "a"), master_at(1, "eu", "a"), Tier::Zone),
            (home("eu", "a"), master_at(1, "eu", "b"), Tier::Region),
            (home("eu", "a"), master_at(1, "us", "a"), Tier::Elsewhere),
            (home("eu", ""), master_at(1, "eu", ""), Tier::Region),
            (home("", "a"), master_at(1, "", "a"), Tier::Zone),
            (home("", ""), master_at(1, "", ""), Tier::Elsewhere),
        ] {
            assert_eq!(home.tier(&place), tier, "{home:?} {place:?}");
        }

        assert_eq!(
            separation_between(&master_at(1, "eu", "a"), &master_at(2, "eu", "b")),
            MasterSeparation::Zones
        );
        assert_eq!(
            separation_between(&master_at(1, "eu", "a"), &master_at(2, "us", "a")),
            MasterSeparation::Regions
        );
        assert_eq!(
            separation_between(&master_at(1, "", ""), &master_at(2, "", "")),
            MasterSeparation::Masters
        );
    }

    #[test]
    fn minions_are_distributed_by_weight_and_move_only_to_a_new_master() {
        let best_master = |minion: usize, masters: &[(&str, u32)]| {
            let score =
                |(name, weight): &(&str, u32)| score(&format!("web-{minion}"), name, *weight);
            let best = masters.iter().max_by(|one, other| score(one).total_cmp(&score(other)));
            best.expect("some").0.to_owned()
        };

        let before = [("a", 100), ("b", 50)];
        let after = [("a", 100), ("b", 50), ("c", 150)];
        let mut on_a = 0;
        let mut moved = 0;
        for minion in 0..3000 {
            let old_master = best_master(minion, &before);
            let new_master = best_master(minion, &after);
            on_a += u32::from(old_master == "a");
            moved += u32::from(old_master != new_master);
            assert!(
                old_master == new_master || new_master == "c",
                "only the new master takes minions"
            );
        }

        assert!((1900..2100).contains(&on_a), "two thirds, not {on_a}");
        assert!((1400..1600).contains(&moved), "half, not {moved}");
    }

    #[test]
    fn the_order_of_a_minion_is_the_same_in_every_version() {
        // If a new version computed another order, installing it would move the whole fleet.
        let order = |minion: &str| {
            let mut masters = ["m1:4506", "m2:4506", "m3:4506", "m4:4506"];
            masters.sort_by(|one, other| {
                score(minion, other, 100).total_cmp(&score(minion, one, 100))
            });
            masters.map(|name| name.as_bytes()[1] - b'0')
        };

        let orders: Vec<[u8; 4]> =
            ["web-1", "web-2", "db.example", "x"].into_iter().map(order).collect();
        assert_eq!(orders, GOLDEN_ORDERS);
    }

    const GOLDEN_ORDERS: [[u8; 4]; 4] = [[1, 2, 3, 4], [3, 1, 4, 2], [1, 2, 3, 4], [4, 3, 2, 1]];

    #[test]
    fn of_two_masters_at_most_one_is_better() {
        let round_trips =
            [None, Some(1), Some(9), Some(11), Some(20), Some(29), Some(31), Some(200)];
        let mut all = Vec::new();
        for tier in [Tier::Zone, Tier::Region, Tier::Elsewhere] {
            for round_trip in round_trips {
                for score in [1.0, 2.0, 3.0] {
                    all.push(MasterMerit {
                        tier,
                        round_trip: round_trip.map(Duration::from_millis),
                        score,
                    });
                }
            }
        }

        for one in &all {
            for other in &all {
                assert!(
                    !(one.is_better_than(other) && other.is_better_than(one)),
                    "{one:?} {other:?}"
                );
                assert!(
                    one.tier <= other.tier || !one.is_better_than(other),
                    "further away: {one:?} {other:?}"
                );
            }
        }
    }

    #[test]
    fn a_round_trip_is_worth_a_move_only_beyond_noise() {
        let merit = |ms, score| MasterMerit {
            tier: Tier::Elsewhere,
            round_trip: Some(Duration::from_millis(ms)),
            score,
        };

        // In every case, the faster master has the lower rendezvous score, so it wins only by its
        // round-trip time.
        for (fast, slow, better) in [
            (1, 10, false),
            (1, 11, true),
            (20, 30, false),
            (19, 30, true),
            (100, 140, false),
            (90, 140, true),
        ] {
            assert_eq!(
                merit(fast, 1.0).is_better_than(&merit(slow, 2.0)),
                better,
                "{fast} ms for {slow} ms"
            );
        }
    }
}
