//! Who does not hear whom: grudges, and the shapes of partitions. Pure.
//!
//! ```text
//!   halves      1 2 | 3 4 5          one way     1 hears no host, all hosts hear 1
//!   bridge      1 2 ─ 3 ─ 4 5        ring        each hears a majority, no two the same one
//!   flaky       packets get lost     alone       the leader | all other hosts
//! ```
//!
//! A pair is (sender, receiver): what the first sends does not reach the second. Hosts are numbers;
//! who they are, the caller knows.

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

/// What the first sends does not reach the second.
pub type Pair = (usize, usize);

/// What becomes of packets between hosts. Whatever is not named goes through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grudge {
    /// Dropped without a word.
    pub cut: BTreeSet<Pair>,
    /// Dropped with a chance of [`LOSS_PERCENT`].
    pub lossy: BTreeSet<Pair>,
    /// Answered with a reset in place of the receiver.
    pub refused: BTreeSet<Pair>,
}

/// How many of a hundred packets a lossy way loses: a connection lives, and is slow.
pub const LOSS_PERCENT: u32 = 20;

impl Grudge {
    /// Whether everything goes through.
    pub fn is_none(&self) -> bool {
        self.cut.is_empty() && self.lossy.is_empty() && self.refused.is_empty()
    }

    /// Nothing goes between `these` and `those`, in either direction.
    pub fn apart(these: &[usize], those: &[usize]) -> Self {
        let both = |one: &usize| {
            those.iter().flat_map(|other| [(*one, *other), (*other, *one)]).collect::<Vec<_>>()
        };
        Self { cut: these.iter().flat_map(both).collect(), ..Self::default() }
    }

    /// The hosts among `all` that may be kept from a leader with a majority: those without a
    /// majority, and, where the rest do not all talk with each other, those of the rest that cannot
    /// reach a peer. A leader on the other side of a bridge is as far away as one that is dead, and
    /// as long as it leads no other master does.
    pub fn doubtful(&self, all: &[usize]) -> BTreeSet<usize> {
        let mut doubtful = self.without_majority(all);
        let rest: Vec<usize> = all.iter().copied().filter(|one| !doubtful.contains(one)).collect();
        let cut = |one: usize, other: usize| {
            [(one, other), (other, one)]
                .iter()
                .any(|pair| self.cut.contains(pair) || self.refused.contains(pair))
        };
        let lacks = |one: &usize| rest.iter().any(|other| cut(*one, *other));
        doubtful.extend(rest.iter().copied().filter(lacks));
        doubtful
    }

    /// The hosts among `all` that do not talk in both directions with a majority of `all`,
    /// themselves included.
    pub fn without_majority(&self, all: &[usize]) -> BTreeSet<usize> {
        let deaf = |from: usize, to: usize| {
            self.cut.contains(&(from, to)) || self.refused.contains(&(from, to))
        };
        let talks = |one: usize| {
            all.iter().filter(|other| !deaf(one, **other) && !deaf(**other, one)).count()
        };
        all.iter().copied().filter(|one| 2 * talks(*one) <= all.len()).collect()
    }
}

/// The shape of a partition among masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A minority and a majority.
    Halves,
    /// One of them sends, and hears nothing.
    OneWay,
    /// Two halves that only one of them talks with.
    Bridge,
    /// Each talks with a majority, and no two with the same one.
    Ring,
    /// Packets get lost between all of them.
    Flaky,
    /// The leader talks with no other host.
    Alone,
    /// The leader's connections are refused rather than lost.
    Refused,
}

impl Shape {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Halves,
        Self::OneWay,
        Self::Bridge,
        Self::Ring,
        Self::Flaky,
        Self::Alone,
        Self::Refused,
    ];

    /// For people.
    pub fn word(self) -> &'static str {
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

    /// The grudge of this shape among `masters`, of whom `leader` leads. `others` are hosts that
    /// lose the masters of the minority as well as the other masters do.
    pub fn grudge(
        self,
        masters: &[usize],
        leader: usize,
        others: &[usize],
        rng: &mut ChaCha8Rng,
    ) -> Grudge {
        let mut order = masters.to_vec();
        order.shuffle(rng);

        let minority = (order.len() - 1) / 2;
        let rest =
            |one: usize| masters.iter().copied().filter(|other| *other != one).collect::<Vec<_>>();
        let with_others = |some: &[usize]| some.iter().chain(others).copied().collect::<Vec<_>>();
        match self {
            Self::Halves => Grudge::apart(&order[..minority], &with_others(&order[minority..])),
            Self::OneWay => {
                let deaf = order[rng.random_range(0..order.len())];
                Grudge {
                    cut: with_others(&rest(deaf)).into_iter().map(|from| (from, deaf)).collect(),
                    ..Grudge::default()
                }
            }
            Self::Bridge => Grudge::apart(&order[..minority], &order[minority + 1..]),
            Self::Ring => {
                let count = order.len();
                let mut grudge = Grudge::default();

                // Each talks with as many neighbours on either side as a majority needs.
                let reach = (count / 2).div_ceil(2);
                for one in 0..count {
                    for step in reach + 1..count - reach {
                        grudge.cut.insert((order[one], order[(one + step) % count]));
                    }
                }
                grudge
            }
            Self::Flaky => {
                let all =
                    masters.iter().flat_map(|one| masters.iter().map(move |other| (*one, *other)));
                Grudge {
                    lossy: all.filter(|(one, other)| one != other).collect(),
                    ..Grudge::default()
                }
            }
            Self::Alone => Grudge::apart(&[leader], &with_others(&rest(leader))),
            Self::Refused => {
                Grudge { refused: Grudge::apart(&[leader], &rest(leader)).cut, ..Grudge::default() }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn grudge(shape: Shape, masters: usize) -> Grudge {
        let all: Vec<usize> = (0..masters).collect();
        shape.grudge(&all, 1, &[masters], &mut ChaCha8Rng::seed_from_u64(7))
    }

    #[test]
    fn every_shape_leaves_those_without_a_majority_that_it_says() {
        for (shape, masters, lonely) in [
            (Shape::Halves, 5, 2),
            (Shape::Halves, 3, 1),
            (Shape::OneWay, 5, 1),
            (Shape::Bridge, 5, 0),
            (Shape::Ring, 5, 0),
            (Shape::Flaky, 5, 0),
            (Shape::Alone, 5, 1),
            (Shape::Refused, 5, 1),
        ] {
            let all: Vec<usize> = (0..masters).collect();
            let grudge = grudge(shape, masters);
            assert!(!grudge.is_none(), "{shape:?} does nothing");
            assert_eq!(
                grudge.without_majority(&all).len(),
                lonely,
                "{shape:?} of {masters}: {grudge:?}"
            );
        }
    }

    #[test]
    fn behind_a_bridge_and_in_a_ring_only_the_middle_is_sure_of_a_leader() {
        for (shape, doubtful) in [
            (Shape::Halves, 2),
            (Shape::OneWay, 1),
            (Shape::Bridge, 4),
            (Shape::Ring, 5),
            (Shape::Flaky, 0),
        ] {
            let all: Vec<usize> = (0..5).collect();
            assert_eq!(grudge(shape, 5).doubtful(&all).len(), doubtful, "{shape:?}");
        }
    }

    #[test]
    fn in_a_ring_no_two_talk_with_the_same_majority() {
        let grudge = grudge(Shape::Ring, 5);
        let talks = |one: usize| {
            (0..5).filter(|other| !grudge.cut.contains(&(one, *other))).collect::<BTreeSet<_>>()
        };
        let majorities: BTreeSet<_> = (0..5).map(talks).collect();
        assert_eq!(majorities.len(), 5, "{majorities:?}");
        assert!(majorities.iter().all(|majority| majority.len() == 3), "{majorities:?}");
        assert!(
            grudge.cut.iter().all(|(one, other)| grudge.cut.contains(&(*other, *one))),
            "in both directions"
        );
    }

    #[test]
    fn minions_lose_a_leader_that_is_alone_and_masters_of_a_minority() {
        assert!(
            grudge(Shape::Alone, 5).cut.contains(&(1, 5))
                && grudge(Shape::Alone, 5).cut.contains(&(5, 1))
        );
        assert!(grudge(Shape::Halves, 5).cut.iter().any(|(from, _)| *from == 5));
    }
}
