//! Describes network partitions. As in Jepsen, a grudge lists the pairs of hosts between which
//! traffic is blocked. This module builds grudges in the following shapes, and does no I/O.
//!
//! ```text
//!   halves    1 2 | 3 4 5
//!   one way   1 receives nothing, but all hosts receive from 1
//!   bridge    1 2 ─ 3 ─ 4 5
//!   ring      each host reaches a majority, and no two reach the same one
//!   flaky     some packets are lost
//!   alone     the leader | all other hosts
//! ```
//!
//! A pair is (sender, receiver) and affects only that direction. Hosts are plain numbers, whose
//! meaning is up to the caller.

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

/// One direction of traffic between two hosts: the indexes of the sender and the receiver.
pub type Pair = (usize, usize);

/// A network partition (Jepsen's term is grudge): the pairs of hosts between which packets are
/// dropped or refused. Packets between all other pairs get through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grudge {
    /// The (sender, receiver) pairs whose packets are all dropped silently.
    pub cut: BTreeSet<Pair>,
    /// The (sender, receiver) pairs whose packets are dropped with a probability of
    /// [`LOSS_PERCENT`].
    pub lossy: BTreeSet<Pair>,
    /// The (sender, receiver) pairs whose packets are answered with a TCP reset, or for UDP with
    /// "port unreachable", instead of delivered.
    pub refused: BTreeSet<Pair>,
}

/// The percentage of packets that a lossy link drops. At this rate a connection survives but is
/// slow.
pub const LOSS_PERCENT: u32 = 20;

impl Grudge {
    /// Returns whether this partition blocks no packets at all.
    pub fn is_empty(&self) -> bool {
        self.cut.is_empty() && self.lossy.is_empty() && self.refused.is_empty()
    }

    /// Returns a partition that drops all packets between the hosts in `these` and those in
    /// `those`, in both directions.
    pub fn apart(these: &[usize], those: &[usize]) -> Self {
        let both = |one: &usize| {
            those.iter().flat_map(|other| [(*one, *other), (*other, *one)]).collect::<Vec<_>>()
        };
        Self { cut: these.iter().flat_map(both).collect(), ..Self::default() }
    }

    /// Returns the hosts among `all` that this partition may cut off from a leader with a majority.
    ///
    /// These are the hosts that cannot reach a majority, plus any of the remaining hosts that
    /// cannot reach another remaining host. That other host could be the leader. An unreachable
    /// leader is as useless as a dead one, and no other master is elected while it keeps its
    /// majority.
    pub fn possibly_without_leader(&self, all: &[usize]) -> BTreeSet<usize> {
        let mut affected = self.without_majority(all);
        let rest: Vec<usize> = all.iter().copied().filter(|one| !affected.contains(one)).collect();
        let is_blocked = |one: usize, other: usize| {
            [(one, other), (other, one)]
                .iter()
                .any(|pair| self.cut.contains(pair) || self.refused.contains(pair))
        };
        let misses_a_peer = |one: &usize| rest.iter().any(|other| is_blocked(*one, *other));
        affected.extend(rest.iter().copied().filter(misses_a_peer));
        affected
    }

    /// Returns the hosts among `all` that cannot communicate in both directions with a majority of
    /// `all`. Each host counts itself towards that majority.
    pub fn without_majority(&self, all: &[usize]) -> BTreeSet<usize> {
        let is_blocked = |from: usize, to: usize| {
            self.cut.contains(&(from, to)) || self.refused.contains(&(from, to))
        };
        let reachable_count = |one: usize| {
            all.iter()
                .filter(|other| !is_blocked(one, **other) && !is_blocked(**other, one))
                .count()
        };
        all.iter().copied().filter(|one| 2 * reachable_count(*one) <= all.len()).collect()
    }
}

/// The shape of a partition among masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionShape {
    /// The masters are split into a minority and a majority.
    Halves,
    /// One master can send but receives nothing.
    OneWay,
    /// The masters are split into two halves, and one master can still reach both.
    Bridge,
    /// Each master reaches a majority, but no two masters reach the same one.
    Ring,
    /// Some packets are lost between all masters.
    Flaky,
    /// The leader is cut off from all other hosts.
    Alone,
    /// Connections between the leader and the other masters are reset rather than dropped.
    Refused,
}

impl PartitionShape {
    /// All partition shapes.
    pub const ALL: [Self; 7] = [
        Self::Halves,
        Self::OneWay,
        Self::Bridge,
        Self::Ring,
        Self::Flaky,
        Self::Alone,
        Self::Refused,
    ];

    /// Returns the shape's name for reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Halves => "halves",
            Self::OneWay => "one way",
            Self::Bridge => "bridge",
            Self::Ring => "majorities ring",
            Self::Flaky => "flaky",
            Self::Alone => "leader alone",
            Self::Refused => "leader refused",
        }
    }

    /// Builds a partition of this shape among the hosts in `masters`, whose current leader is
    /// `leader`. `rng` decides which masters end up on which side.
    ///
    /// `others` are hosts that are not masters, such as minions. In the shapes `Halves`, `OneWay`
    /// and `Alone`, they are on the majority's side. Other shapes do not affect them.
    pub fn grudge(
        self,
        masters: &[usize],
        leader: usize,
        others: &[usize],
        rng: &mut ChaCha8Rng,
    ) -> Grudge {
        let mut shuffled = masters.to_vec();
        shuffled.shuffle(rng);

        let minority = (shuffled.len() - 1) / 2;
        let masters_except =
            |one: usize| masters.iter().copied().filter(|other| *other != one).collect::<Vec<_>>();
        let with_others = |hosts: &[usize]| hosts.iter().chain(others).copied().collect::<Vec<_>>();
        match self {
            // A minority and a majority that cannot reach each other.
            Self::Halves => {
                Grudge::apart(&shuffled[..minority], &with_others(&shuffled[minority..]))
            }

            // One master receives nothing, but can still send.
            Self::OneWay => {
                let deaf = shuffled[rng.random_range(0..shuffled.len())];
                Grudge {
                    cut: with_others(&masters_except(deaf))
                        .into_iter()
                        .map(|from| (from, deaf))
                        .collect(),
                    ..Grudge::default()
                }
            }

            // The master at index `minority` is in neither half, so it reaches both.
            Self::Bridge => Grudge::apart(&shuffled[..minority], &shuffled[minority + 1..]),
            Self::Ring => {
                let count = shuffled.len();
                let mut grudge = Grudge::default();

                // Each master reaches just enough neighbours on either side to make a majority. Cut
                // it off from all masters that are farther around the ring.
                let reach = (count / 2).div_ceil(2);
                for one in 0..count {
                    for step in reach + 1..count - reach {
                        grudge.cut.insert((shuffled[one], shuffled[(one + step) % count]));
                    }
                }
                grudge
            }

            // Every link between masters loses some packets.
            Self::Flaky => {
                let all =
                    masters.iter().flat_map(|one| masters.iter().map(move |other| (*one, *other)));
                Grudge {
                    lossy: all.filter(|(one, other)| one != other).collect(),
                    ..Grudge::default()
                }
            }

            // The leader is isolated. With `Refused`, the other masters' connections are reset
            // instead of dropped.
            Self::Alone => Grudge::apart(&[leader], &with_others(&masters_except(leader))),
            Self::Refused => Grudge {
                refused: Grudge::apart(&[leader], &masters_except(leader)).cut,
                ..Grudge::default()
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    /// Builds a partition of `shape` among `masters` masters with a fixed seed. Host 1 is the
    /// leader, and the host after the last master is a minion.
    fn grudge(shape: PartitionShape, masters: usize) -> Grudge {
        let all: Vec<usize> = (0..masters).collect();
        shape.grudge(&all, 1, &[masters], &mut ChaCha8Rng::seed_from_u64(7))
    }

    #[test]
    fn each_shape_leaves_the_expected_number_of_masters_without_a_majority() {
        for (shape, masters, expected_count) in [
            (PartitionShape::Halves, 5, 2),
            (PartitionShape::Halves, 3, 1),
            (PartitionShape::OneWay, 5, 1),
            (PartitionShape::Bridge, 5, 0),
            (PartitionShape::Ring, 5, 0),
            (PartitionShape::Flaky, 5, 0),
            (PartitionShape::Alone, 5, 1),
            (PartitionShape::Refused, 5, 1),
        ] {
            let all: Vec<usize> = (0..masters).collect();
            let grudge = grudge(shape, masters);
            assert!(!grudge.is_empty(), "{shape:?} does nothing");
            assert_eq!(
                grudge.without_majority(&all).len(),
                expected_count,
                "{shape:?} of {masters}: {grudge:?}"
            );
        }
    }

    #[test]
    fn each_shape_may_cut_the_expected_number_of_masters_off_from_the_leader() {
        for (shape, expected_count) in [
            (PartitionShape::Halves, 2),
            (PartitionShape::OneWay, 1),
            (PartitionShape::Bridge, 4),
            (PartitionShape::Ring, 5),
            (PartitionShape::Flaky, 0),
        ] {
            let all: Vec<usize> = (0..5).collect();
            assert_eq!(
                grudge(shape, 5).possibly_without_leader(&all).len(),
                expected_count,
                "{shape:?}"
            );
        }
    }

    #[test]
    fn in_a_ring_no_two_masters_reach_the_same_majority() {
        let grudge = grudge(PartitionShape::Ring, 5);
        let reachable_from = |one: usize| {
            (0..5).filter(|other| !grudge.cut.contains(&(one, *other))).collect::<BTreeSet<_>>()
        };
        let majorities: BTreeSet<_> = (0..5).map(reachable_from).collect();
        assert_eq!(majorities.len(), 5, "{majorities:?}");
        assert!(majorities.iter().all(|majority| majority.len() == 3), "{majorities:?}");
        assert!(
            grudge.cut.iter().all(|(one, other)| grudge.cut.contains(&(*other, *one))),
            "in both directions"
        );
    }

    #[test]
    fn minions_are_cut_off_from_an_isolated_leader_and_from_a_minority() {
        assert!(
            grudge(PartitionShape::Alone, 5).cut.contains(&(1, 5))
                && grudge(PartitionShape::Alone, 5).cut.contains(&(5, 1))
        );
        assert!(grudge(PartitionShape::Halves, 5).cut.iter().any(|(from, _)| *from == 5));
    }
}
