//! Which profile fits what is measured. Pure.
//!
//! An operator's choice is checked against the 99th percentile of round trips, because a heartbeat
//! that comes too late is as good as none. What `auto` chooses follows the median: a distance is in
//! every round trip, a busy moment only in some, and a cluster must not change its timing because a
//! machine was busy.

use saltern_consensus::mesh::latency::{SAMPLES_MIN, pair};
use saltern_wire::MasterId;
use saltern_wire::api::RoundTrip;
use saltern_wire::profile::{Profile, Timing};
use saltern_wire::time::latency;
use std::collections::{BTreeMap, BTreeSet};

/// The link that decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Longest {
    /// Between whom.
    pub pair: (MasterId, MasterId),
    /// What is measured of it.
    pub round_trip: RoundTrip,
}

/// Why a profile does not fit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// A link is slower than the profile bears.
    #[error(
        "p99 latency between {one} and {other} is {}, and the profile {profile} supports at most {} ms. Check the network and \
         the CPU load of both masters; if they are this far apart, set the profile {fitting}",
        latency(*p99_us, 1), profile.round_trip_us_max() / 1_000
    )]
    Profile {
        /// What was to be.
        profile: Profile,
        /// One end of the link, by name.
        one: String,
        /// The other.
        other: String,
        /// What is measured, in microseconds.
        p99_us: u64,
        /// What would do.
        fitting: Profile,
    },
    /// It is not known yet whether a faster profile would fit.
    #[error(
        "whether the profile {profile} fits is not known: the link between {one} and {other} was \
         not measured often enough. Both have to answer for half a minute; try again then"
    )]
    Unmeasured {
        /// What was to be.
        profile: Profile,
        /// One end of the link, by name.
        one: String,
        /// The other.
        other: String,
    },
    /// A link is slower than any profile bears.
    #[error(
        "p99 latency between {one} and {other} is {}; at most {} ms is supported. Check the network and the CPU load of \
         both masters",
        latency(*p99_us, 1), Profile::Geo.round_trip_us_max() / 1_000
    )]
    Every {
        /// One end of the link, by name.
        one: String,
        /// The other.
        other: String,
        /// What is measured, in microseconds.
        p99_us: u64,
    },
}

/// The slowest link between `members` by the given figure; only links that were measured often
/// enough count.
fn longest(
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    figure: fn(&RoundTrip) -> u64,
) -> Option<Longest> {
    let ours =
        |(one, other): &(MasterId, MasterId)| members.contains(one) && members.contains(other);
    let measured = pairs.iter().filter(|(pair, link)| ours(pair) && link.count >= SAMPLES_MIN);
    let longest = measured.max_by_key(|(_, link)| figure(link))?;
    Some(Longest { pair: *longest.0, round_trip: *longest.1 })
}

/// Whether `profile` bears every measured link between `members`.
pub fn fits(
    profile: Profile,
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    name: impl Fn(MasterId) -> String,
) -> Result<(), Unfit> {
    let Some(Longest { pair: (one, other), round_trip }) =
        longest(pairs, members, |link| link.p99_us)
    else {
        return Ok(());
    };

    let p99_us = round_trip.p99_us;
    let one = name(one);
    let other = name(other);
    match Profile::fastest_for(p99_us) {
        Some(fitting) if fitting <= profile => Ok(()),
        Some(fitting) => Err(Unfit::Profile { profile, one, other, p99_us, fitting }),
        None => Err(Unfit::Every { one, other, p99_us }),
    }
}

/// Whether `profile` may take the place of `current`: it fits, and if it is the faster one, every
/// link between `members` was measured. Too slow a timing costs a longer pause; too fast a one
/// costs elections without end.
pub fn may_follow(
    profile: Profile,
    current: Profile,
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    name: impl Fn(MasterId) -> String,
) -> Result<(), Unfit> {
    fits(profile, pairs, members, &name)?;
    if profile >= current {
        return Ok(());
    }

    let measured =
        |ends: (MasterId, MasterId)| pairs.get(&ends).is_some_and(|link| link.count >= SAMPLES_MIN);
    let latencies = members
        .iter()
        .flat_map(|one| members.range(one..).skip(1).map(move |other| (*one, *other)));
    match latencies.into_iter().find(|ends| !measured(*ends)) {
        Some((one, other)) => {
            Err(Unfit::Unmeasured { profile, one: name(one), other: name(other) })
        }
        None => Ok(()),
    }
}

/// The fastest profile that bears the median of every measured link between `members`; the slowest
/// there is, if even that does not. `None` while nothing is measured.
pub fn measured(
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
) -> Option<Profile> {
    let Longest { round_trip, .. } = longest(pairs, members, |link| link.p50_us)?;
    Some(Profile::fastest_for(round_trip.p50_us).unwrap_or(Profile::Geo))
}

/// Probes without which no master is made a voter: enough to tell a distance from a busy moment,
/// and a third of a second.
const SAMPLES_TO_VOTE: u32 = 3;

/// Whether `id` is near enough to the master that leads, and to every other voter that it has
/// measured, for heartbeats of `timing`. One that is not must not vote: its votes and
/// acknowledgements would come too late.
pub fn near_enough(
    timing: Timing,
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    leader: MasterId,
    id: MasterId,
    voters: &BTreeSet<MasterId>,
) -> bool {
    let link = |other: &MasterId| {
        pairs.get(&pair(id, *other)).filter(|link| link.count >= SAMPLES_TO_VOTE)
    };
    let near = |link: &RoundTrip| link.p50_us <= timing.heartbeat_ms * 1_000 / 2;
    link(&leader).is_some() && voters.iter().filter_map(link).all(near)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(ms: u64, p99_ms: u64) -> RoundTrip {
        RoundTrip { p50_us: ms * 1_000, p99_us: p99_ms * 1_000, count: 100 }
    }

    fn world(latencies: &[(u64, u64, RoundTrip)]) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
        latencies
            .iter()
            .map(|(one, other, link)| (pair(MasterId(*one), MasterId(*other)), *link))
            .collect()
    }

    fn members(ids: &[u64]) -> BTreeSet<MasterId> {
        ids.iter().copied().map(MasterId).collect()
    }

    fn name(id: MasterId) -> String {
        format!("m{id}")
    }

    #[test]
    fn a_profile_that_does_not_bear_the_longest_way_is_refused_with_the_one_that_does() {
        let pairs = world(&[(1, 2, link(80, 83)), (1, 3, link(100, 101)), (2, 3, link(1, 2))]);
        let refused = fits(Profile::Lan, &pairs, &members(&[1, 2, 3]), name)
            .expect_err("too far")
            .to_string();
        assert_eq!(
            refused,
            "p99 latency between m1 and m3 is 101.0 ms, and the profile lan supports at most 25 \
             ms. Check the network and the CPU load of both masters; \
             if they are this far apart, set the profile geo"
        );

        assert_eq!(fits(Profile::Geo, &pairs, &members(&[1, 2, 3]), name), Ok(()));
        assert_eq!(
            fits(Profile::Lan, &pairs, &members(&[2, 3]), name),
            Ok(()),
            "the far one is not among them"
        );
    }

    #[test]
    fn beyond_every_profile_says_so() {
        let pairs = world(&[(1, 2, link(260, 300))]);
        let refused =
            fits(Profile::Geo, &pairs, &members(&[1, 2]), name).expect_err("too far").to_string();
        assert!(
            refused.contains(
                "m1 and m2 is 300.0 ms; at most 250 ms is supported. \
                 Check the network and the CPU load"
            ),
            "{refused}"
        );
        assert_eq!(measured(&pairs, &members(&[1, 2])), Some(Profile::Geo), "the best there is");
    }

    #[test]
    fn a_busy_moment_does_not_change_what_is_chosen_but_is_told_to_an_operator() {
        let pairs = world(&[(1, 2, link(1, 120))]);
        assert_eq!(measured(&pairs, &members(&[1, 2])), Some(Profile::Lan));
        assert!(fits(Profile::Lan, &pairs, &members(&[1, 2]), name).is_err());
    }

    #[test]
    fn a_faster_profile_has_to_be_known_to_fit_and_a_slower_one_need_not() {
        let known = world(&[(1, 2, link(1, 2)), (1, 3, link(1, 2)), (2, 3, link(1, 2))]);
        let unknown = world(&[(1, 2, link(1, 2)), (1, 3, link(1, 2))]);
        let may = |pairs, profile, current| {
            may_follow(profile, current, pairs, &members(&[1, 2, 3]), name)
        };
        assert_eq!(may(&known, Profile::Lan, Profile::Geo), Ok(()));

        let refused =
            may(&unknown, Profile::Lan, Profile::Geo).expect_err("not measured").to_string();
        assert!(refused.contains("between m2 and m3 was not measured often enough"), "{refused}");
        assert_eq!(may(&unknown, Profile::Geo, Profile::Lan), Ok(()));
        assert_eq!(may(&unknown, Profile::Lan, Profile::Lan), Ok(()));
    }

    #[test]
    fn who_is_too_far_does_not_vote_and_who_was_not_measured_does_not_yet() {
        let near = |latencies: &[(u64, u64, RoundTrip)], profile: Profile| {
            near_enough(
                profile.timing(),
                &world(latencies),
                MasterId(1),
                MasterId(3),
                &members(&[1, 2]),
            )
        };

        assert!(
            near(&[(1, 3, link(1, 90)), (2, 3, link(1, 2))], Profile::Lan),
            "a busy moment is no distance"
        );
        assert!(!near(&[(1, 3, link(100, 101))], Profile::Lan));
        assert!(near(&[(1, 3, link(100, 101))], Profile::Geo));
        assert!(
            !near(&[(1, 3, link(1, 1)), (2, 3, link(100, 101))], Profile::Lan),
            "far from another voter"
        );
        assert!(!near(&[(1, 3, RoundTrip { count: 2, ..link(1, 1) })], Profile::Lan));
        assert!(!near(&[], Profile::Geo));
    }

    #[test]
    fn little_is_concluded_from_little() {
        let few = RoundTrip { count: SAMPLES_MIN - 1, ..link(300, 300) };
        let pairs = world(&[(1, 2, few)]);
        assert_eq!(measured(&pairs, &members(&[1, 2])), None);
        assert_eq!(fits(Profile::Lan, &pairs, &members(&[1, 2]), name), Ok(()));
    }
}
