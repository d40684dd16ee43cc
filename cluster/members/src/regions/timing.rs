//! Decides which timing profile fits the measured latencies between masters. The module is pure.
//!
//! An operator's choice is checked against the 99th percentile of round trips, because a late
//! heartbeat is as bad as a lost one. The `auto` profile follows the median instead. Distance
//! affects every round trip but a load spike only some, and a cluster must not change its timing
//! just because a machine was busy.

use saltern_api_types::RoundTrip;
use saltern_consensus::mesh::latency::{SAMPLES_MIN, pair};
use saltern_model::profile::{Profile, Timing};
use saltern_wire::MasterId;
use saltern_wire::time::latency;
use std::collections::{BTreeMap, BTreeSet};

/// The slowest link between a set of masters. It determines which timing profile fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowestLink {
    /// The masters at the two ends of the link.
    pub pair: (MasterId, MasterId),
    /// The measured round-trip times of the link.
    pub round_trip: RoundTrip,
}

/// The reason why a timing profile cannot be used with the measured latencies.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProfileMismatch {
    /// A link is too slow for the requested profile, but a slower profile would fit.
    #[error(
        "p99 latency between {one} and {other} is {}, and the profile {profile} supports at most \
         {} ms; check the network and the CPU load of both masters, or set the profile {fitting} \
         if they are this far apart",
        latency(*p99_us, 1), profile.round_trip_us_max() / 1_000
    )]
    ProfileTooFast {
        /// The requested profile.
        profile: Profile,
        /// The name of the master at one end of the link.
        one: String,
        /// The name of the master at the other end of the link.
        other: String,
        /// The link's 99th percentile round-trip time, in microseconds.
        p99_us: u64,
        /// The fastest profile that fits the link.
        fitting: Profile,
    },
    /// The requested profile is faster than the current one, and a link has too few measurements to
    /// show that it fits.
    #[error(
        "cannot check whether the profile {profile} is suitable: there are too few latency \
         measurements between {one} and {other}; try again when both have been reachable for 30 \
         seconds"
    )]
    Unmeasured {
        /// The requested profile.
        profile: Profile,
        /// The name of the master at one end of the link.
        one: String,
        /// The name of the master at the other end of the link.
        other: String,
    },
    /// A link is too slow for every profile.
    #[error(
        "p99 latency between {one} and {other} is {}, but at most {} ms is supported; check the \
         network and the CPU load of both masters",
        latency(*p99_us, 1), Profile::Geo.round_trip_us_max() / 1_000
    )]
    NoProfileFits {
        /// The name of the master at one end of the link.
        one: String,
        /// The name of the master at the other end of the link.
        other: String,
        /// The link's 99th percentile round-trip time, in microseconds.
        p99_us: u64,
    },
}

/// Returns the link between `members` with the highest value of `metric`. Ignores links with too
/// few measurements, and returns `None` if none is left.
fn slowest_link(
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    metric: fn(&RoundTrip) -> u64,
) -> Option<SlowestLink> {
    let is_between_members =
        |(one, other): &(MasterId, MasterId)| members.contains(one) && members.contains(other);
    let measured =
        pairs.iter().filter(|(pair, link)| is_between_members(pair) && link.count >= SAMPLES_MIN);
    let slowest = measured.max_by_key(|(_, link)| metric(link))?;
    Some(SlowestLink { pair: *slowest.0, round_trip: *slowest.1 })
}

/// Checks that `profile` supports the 99th percentile latency of every measured link between
/// `members`. `name` returns a master's name for the error.
///
/// Fails with `ProfileTooFast` or `NoProfileFits` if a link is too slow.
pub fn check_fits(
    profile: Profile,
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    name: impl Fn(MasterId) -> String,
) -> Result<(), ProfileMismatch> {
    let Some(SlowestLink { pair: (one, other), round_trip }) =
        slowest_link(pairs, members, |link| link.p99_us)
    else {
        return Ok(());
    };

    let p99_us = round_trip.p99_us;
    let one = name(one);
    let other = name(other);
    match Profile::fastest_for(p99_us) {
        Some(fitting) if fitting <= profile => Ok(()),
        Some(fitting) => {
            Err(ProfileMismatch::ProfileTooFast { profile, one, other, p99_us, fitting })
        }
        None => Err(ProfileMismatch::NoProfileFits { one, other, p99_us }),
    }
}

/// Checks that the cluster can switch from the profile `current` to `profile`.
///
/// Fails if a link between `members` is too slow for `profile`. A switch to a faster profile also
/// fails, with `Unmeasured`, unless every link has been measured. Timing that is too slow only
/// lengthens a failover, but timing that is too fast causes endless elections.
pub fn check_switch(
    profile: Profile,
    current: Profile,
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
    name: impl Fn(MasterId) -> String,
) -> Result<(), ProfileMismatch> {
    check_fits(profile, pairs, members, &name)?;
    if profile >= current {
        return Ok(());
    }

    let is_measured =
        |ends: (MasterId, MasterId)| pairs.get(&ends).is_some_and(|link| link.count >= SAMPLES_MIN);
    let all_links = members
        .iter()
        .flat_map(|one| members.range(one..).skip(1).map(move |other| (*one, *other)));
    match all_links.into_iter().find(|ends| !is_measured(*ends)) {
        Some((one, other)) => {
            Err(ProfileMismatch::Unmeasured { profile, one: name(one), other: name(other) })
        }
        None => Ok(()),
    }
}

/// Returns the fastest profile that supports the median latency of every measured link between
/// `members`, or the slowest profile if none does. Returns `None` if no link has enough
/// measurements.
pub fn profile_for_median_latency(
    pairs: &BTreeMap<(MasterId, MasterId), RoundTrip>,
    members: &BTreeSet<MasterId>,
) -> Option<Profile> {
    let SlowestLink { round_trip, .. } = slowest_link(pairs, members, |link| link.p50_us)?;
    Some(Profile::fastest_for(round_trip.p50_us).unwrap_or(Profile::Geo))
}

/// The number of round trips to a master that must be measured before it can become a voter. Three
/// are enough to tell distance from a load spike, and take a third of a second.
const SAMPLES_TO_VOTE: u32 = 3;

/// Returns whether the master `id` is near enough to vote under `timing`. Its link to `leader` must
/// have been measured. Each of its measured links to `voters` must have a median round trip of at
/// most half the heartbeat interval.
///
/// A master that is farther away must not vote, because its votes and acknowledgements would arrive
/// too late.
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
    let is_near = |link: &RoundTrip| link.p50_us <= timing.heartbeat_ms * 1_000 / 2;
    link(&leader).is_some() && voters.iter().filter_map(link).all(is_near)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(p50_ms: u64, p99_ms: u64) -> RoundTrip {
        RoundTrip { p50_us: p50_ms * 1_000, p99_us: p99_ms * 1_000, count: 100 }
    }

    /// Builds the latency table from `(master, master, round trip)` rows.
    fn latency_table(
        latencies: &[(u64, u64, RoundTrip)],
    ) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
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
    fn a_profile_too_fast_for_the_slowest_link_is_rejected_with_one_that_fits() {
        let pairs =
            latency_table(&[(1, 2, link(80, 83)), (1, 3, link(100, 101)), (2, 3, link(1, 2))]);
        let refused = check_fits(Profile::Lan, &pairs, &members(&[1, 2, 3]), name)
            .expect_err("too far")
            .to_string();
        assert_eq!(
            refused,
            "p99 latency between m1 and m3 is 101.0 ms, and the profile lan supports at most 25 \
             ms; check the network and the CPU load of both masters, \
             or set the profile geo if they are this far apart"
        );

        assert_eq!(check_fits(Profile::Geo, &pairs, &members(&[1, 2, 3]), name), Ok(()));
        assert_eq!(
            check_fits(Profile::Lan, &pairs, &members(&[2, 3]), name),
            Ok(()),
            "the distant master is not a member"
        );
    }

    #[test]
    fn a_link_too_slow_for_every_profile_is_reported_as_unsupported() {
        let pairs = latency_table(&[(1, 2, link(260, 300))]);
        let refused = check_fits(Profile::Geo, &pairs, &members(&[1, 2]), name)
            .expect_err("too far")
            .to_string();
        assert!(
            refused.contains(
                "m1 and m2 is 300.0 ms, but at most 250 ms is supported; \
                 check the network and the CPU load"
            ),
            "{refused}"
        );
        assert_eq!(
            profile_for_median_latency(&pairs, &members(&[1, 2])),
            Some(Profile::Geo),
            "the slowest profile is the fallback"
        );
    }

    #[test]
    fn a_latency_spike_fails_the_check_but_does_not_change_the_automatic_profile() {
        let pairs = latency_table(&[(1, 2, link(1, 120))]);
        assert_eq!(profile_for_median_latency(&pairs, &members(&[1, 2])), Some(Profile::Lan));
        assert!(check_fits(Profile::Lan, &pairs, &members(&[1, 2]), name).is_err());
    }

    #[test]
    fn a_faster_profile_has_to_be_known_to_fit_and_a_slower_one_need_not() {
        let all_measured =
            latency_table(&[(1, 2, link(1, 2)), (1, 3, link(1, 2)), (2, 3, link(1, 2))]);
        let one_unmeasured = latency_table(&[(1, 2, link(1, 2)), (1, 3, link(1, 2))]);
        let try_switch = |pairs, profile, current| {
            check_switch(profile, current, pairs, &members(&[1, 2, 3]), name)
        };
        assert_eq!(try_switch(&all_measured, Profile::Lan, Profile::Geo), Ok(()));

        let refused = try_switch(&one_unmeasured, Profile::Lan, Profile::Geo)
            .expect_err("not measured")
            .to_string();
        assert!(refused.contains("too few latency measurements between m2 and m3"), "{refused}");
        assert_eq!(try_switch(&one_unmeasured, Profile::Geo, Profile::Lan), Ok(()));
        assert_eq!(try_switch(&one_unmeasured, Profile::Lan, Profile::Lan), Ok(()));
    }

    #[test]
    fn a_distant_or_unmeasured_master_may_not_vote() {
        let may_vote = |latencies: &[(u64, u64, RoundTrip)], profile: Profile| {
            near_enough(
                profile.timing(),
                &latency_table(latencies),
                MasterId(1),
                MasterId(3),
                &members(&[1, 2]),
            )
        };

        assert!(
            may_vote(&[(1, 3, link(1, 90)), (2, 3, link(1, 2))], Profile::Lan),
            "a latency spike does not count as distance"
        );
        assert!(!may_vote(&[(1, 3, link(100, 101))], Profile::Lan));
        assert!(may_vote(&[(1, 3, link(100, 101))], Profile::Geo));
        assert!(
            !may_vote(&[(1, 3, link(1, 1)), (2, 3, link(100, 101))], Profile::Lan),
            "far from another voter"
        );
        assert!(!may_vote(&[(1, 3, RoundTrip { count: 2, ..link(1, 1) })], Profile::Lan));
        assert!(!may_vote(&[], Profile::Geo));
    }

    #[test]
    fn a_link_with_too_few_samples_is_ignored() {
        let few = RoundTrip { count: SAMPLES_MIN - 1, ..link(300, 300) };
        let pairs = latency_table(&[(1, 2, few)]);
        assert_eq!(profile_for_median_latency(&pairs, &members(&[1, 2])), None);
        assert_eq!(check_fits(Profile::Lan, &pairs, &members(&[1, 2]), name), Ok(()));
    }
}
