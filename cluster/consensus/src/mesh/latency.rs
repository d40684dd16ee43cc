//! Latency statistics for the links between masters, computed from the round-trip times of probes.
//! This module does no I/O.

use saltern_api_types::RoundTrip;
use saltern_model::profile::Profile;
use saltern_wire::MasterId;
use saltern_wire::cast;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of recent probes (periodic status requests) from which the latency to another master
/// is computed, about four minutes' worth. This is enough for a meaningful 99th percentile, and few
/// enough to notice a change.
const SAMPLES_MAX: usize = 256;

/// The minimum number of round-trip samples for a latency between masters to be trusted. The first
/// samples after a start are often slow for reasons unrelated to the network.
pub const SAMPLES_MIN: u32 = 20;

/// The number of round-trip samples below which a link between two masters counts as newly opened.
const SAMPLES_NEW: usize = 5;

/// One master's latency measurement of its link to another master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// The master at the other end of the link.
    pub to: MasterId,
    /// The median and 99th percentile of the round-trip time.
    pub round_trip: RoundTrip,
    /// Whether the other master responded to the latest probe.
    pub reachable: bool,
}

/// All latencies between masters that this master knows, both from its own probes and from its
/// peers' reports.
#[derive(Debug, Clone, Default)]
pub struct Latencies {
    own: BTreeMap<MasterId, Samples>,
    reported: BTreeMap<MasterId, PeerReport>,
}

/// The latencies and the Raft timing profile that a peer reported in its probe response.
#[derive(Debug, Clone, Default)]
struct PeerReport {
    latencies: Vec<Latency>,
    profile: Option<Profile>,
}

/// The recent round-trip times to one peer, and whether it responded to the latest probe.
#[derive(Debug, Clone, Default)]
struct Samples {
    round_trips_us: VecDeque<u64>,
    reachable: bool,
}

impl Samples {
    /// Returns the median and 99th percentile of the samples, or `None` if there are none.
    fn percentiles(&self) -> Option<RoundTrip> {
        let mut sorted: Vec<u64> = self.round_trips_us.iter().copied().collect();
        sorted.sort_unstable();
        let last = sorted.len().checked_sub(1)?;
        let count = cast::saturating::<u32>(sorted.len());

        // Skip the slowest 1 % of the samples. Once there are enough samples, skip at least one,
        // because a single slow probe may be due to a start, a pause or a lost packet.
        let outliers = (sorted.len() / 100).max(usize::from(count >= SAMPLES_MIN));
        Some(RoundTrip { p50_us: sorted[last / 2], p99_us: sorted[last - outliers], count })
    }
}

impl Latencies {
    /// Stores the latencies and the Raft timing profile that the peer `from` reported.
    pub(crate) fn handle_report(
        &mut self,
        from: MasterId,
        latencies: Vec<Latency>,
        profile: Option<Profile>,
    ) {
        self.reported.insert(from, PeerReport { latencies, profile });
    }

    /// Records the round-trip time of a probe to `to`, or `None` if the probe got no response.
    ///
    /// The first successful probe after an outage is not used as a sample, because it includes the
    /// time to connect.
    pub(crate) fn handle_round_trip(&mut self, to: MasterId, round_trip_us: Option<u64>) {
        let samples = self.own.entry(to).or_default();
        let had_to_connect = !samples.reachable;
        samples.reachable = round_trip_us.is_some();

        if !had_to_connect && let Some(round_trip_us) = round_trip_us {
            samples.round_trips_us.push_back(round_trip_us);
            if samples.round_trips_us.len() > SAMPLES_MAX {
                samples.round_trips_us.pop_front();
            }
        }
    }

    /// Discards the measurements and reports of all peers that are not in `masters`.
    pub fn retain(&mut self, masters: &BTreeSet<MasterId>) {
        self.own.retain(|id, _| masters.contains(id));
        self.reported.retain(|id, _| masters.contains(id));
    }

    /// Returns the latencies that this master measured itself, for reporting to its peers.
    pub fn own(&self) -> Vec<Latency> {
        let link = |(to, samples): (&MasterId, &Samples)| {
            Some(Latency {
                to: *to,
                round_trip: samples.percentiles()?,
                reachable: samples.reachable,
            })
        };
        self.own.iter().filter_map(link).collect()
    }

    /// Returns whether the link to master `to` has never been probed, or is up but has fewer than
    /// five samples.
    pub fn is_new(&self, to: MasterId) -> bool {
        let few =
            |samples: &Samples| samples.reachable && samples.round_trips_us.len() < SAMPLES_NEW;
        self.own.get(&to).is_none_or(few)
    }

    /// Returns this master's measurement of the round-trip time to master `to`, or `None` if there
    /// are no samples.
    pub fn to(&self, to: MasterId) -> Option<RoundTrip> {
        self.own.get(&to)?.percentiles()
    }

    /// Returns the latencies that the peer `from` reported. Empty if it has not reported any.
    pub fn of(&self, from: MasterId) -> &[Latency] {
        self.reported.get(&from).map_or(&[], |report| report.latencies.as_slice())
    }

    /// Returns the Raft timing profile that the peer `from` runs with. Returns `None` if it uses a
    /// custom timing or has not reported.
    pub fn profile_of(&self, from: MasterId) -> Option<Profile> {
        self.reported.get(&from)?.profile
    }

    /// Returns one latency for each measured pair of masters. `self_id` is the id of this master.
    ///
    /// If both ends have measured a link, the slower median is used. But a measurement with enough
    /// samples always wins over one with too few, so that a restarted master does not mask its
    /// peer's data.
    pub fn pairs(&self, self_id: MasterId) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
        let own = self.own().into_iter().map(|link| (self_id, link));
        let reported = self
            .reported
            .iter()
            .flat_map(|(from, report)| report.latencies.iter().map(|link| (*from, *link)));

        let mut pairs: BTreeMap<(MasterId, MasterId), RoundTrip> = BTreeMap::new();
        for (from, link) in own.chain(reported) {
            let pair = pair(from, link.to);
            let rank =
                |round_trip: &RoundTrip| (round_trip.count >= SAMPLES_MIN, round_trip.p50_us);
            if pairs.get(&pair).is_none_or(|best| rank(best) < rank(&link.round_trip)) {
                pairs.insert(pair, link.round_trip);
            }
        }

        pairs
    }
}

/// Returns the two ids in ascending order, as a key that is the same for both directions of a link.
pub fn pair(one: MasterId, other: MasterId) -> (MasterId, MasterId) {
    if one <= other { (one, other) } else { (other, one) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MasterId = MasterId(1);
    const PEER: MasterId = MasterId(2);
    const THIRD: MasterId = MasterId(3);

    #[test]
    fn a_few_slow_probes_of_a_restarted_master_do_not_hide_a_full_measurement() {
        let own = MasterId(1);
        let peer = MasterId(2);
        let mut latencies = Latencies::default();
        (0..=SAMPLES_MIN).for_each(|_| latencies.handle_round_trip(peer, Some(100)));
        let link = Latency {
            to: own,
            round_trip: RoundTrip { p50_us: 101, p99_us: 101, count: 3 },
            reachable: true,
        };
        latencies.reported.insert(peer, PeerReport { latencies: vec![link], profile: None });
        assert_eq!(latencies.pairs(own)[&(own, peer)].count, SAMPLES_MIN);
    }

    #[test]
    fn p99_ignores_one_outlier_but_not_two() {
        let mut latencies = Latencies::default();
        let mut p99_after = |round_trips_us: &[u64]| {
            round_trips_us.iter().for_each(|us| latencies.handle_round_trip(PEER, Some(*us)));
            latencies.to(PEER).expect("measured").p99_us
        };
        assert_eq!(
            p99_after(&[0, 668_000, 100, 100]),
            668_000,
            "three samples are too few to discard an outlier"
        );
        assert_eq!(p99_after(&[100; 20]), 100);
        assert_eq!(p99_after(&[700_000]), 668_000);
    }

    #[test]
    fn percentiles_are_computed_over_recent_probes() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.to(PEER), None);

        // The first probe includes connecting, and is not counted.
        latencies.handle_round_trip(PEER, Some(300));
        (1..=100).for_each(|us| latencies.handle_round_trip(PEER, Some(us)));
        assert_eq!(latencies.to(PEER), Some(RoundTrip { p50_us: 50, p99_us: 99, count: 100 }));

        (0..SAMPLES_MAX).for_each(|_| latencies.handle_round_trip(PEER, Some(7)));
        assert_eq!(
            latencies.to(PEER).map(|link| (link.p50_us, link.p99_us)),
            Some((7, 7)),
            "the latency has changed"
        );

        latencies.handle_round_trip(PEER, None);
        assert!(
            !latencies.own()[0].reachable && latencies.own()[0].round_trip.p50_us == 7,
            "an unreachable peer keeps its last latency"
        );
    }

    #[test]
    fn a_pair_has_one_latency_whichever_end_measured_it() {
        let reported = |to, p50_us| Latency {
            to,
            round_trip: RoundTrip { p50_us, p99_us: p50_us, count: 20 },
            reachable: true,
        };
        let mut latencies = Latencies::default();
        latencies.handle_round_trip(PEER, Some(300));
        latencies.handle_round_trip(PEER, Some(80));
        latencies.reported.insert(
            PEER,
            PeerReport { latencies: vec![reported(OWN, 90), reported(THIRD, 220)], profile: None },
        );
        let pairs = latencies.pairs(OWN);
        assert_eq!(pairs[&(OWN, PEER)].p50_us, 90);
        assert_eq!(pairs[&(PEER, THIRD)].p50_us, 220);

        latencies.retain(&[THIRD].into());
        assert!(latencies.pairs(OWN).is_empty());
    }
}
