//! Measured latencies between masters. Pure: round trips come in, figures go out.

use saltern_wire::MasterId;
use saltern_wire::api::RoundTrip;
use saltern_wire::cast;
use saltern_wire::profile::Profile;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Probes that figures are made of: four minutes of them, long enough for a rank of one in a
/// hundred to mean something and short enough that a change of latency is seen.
const SAMPLES_MAX: usize = 256;

/// Probes without which nothing is concluded: a fresh process or a busy start says little about a
/// distance.
pub const SAMPLES_MIN: u32 = 20;

/// Probes below which a link is new.
const SAMPLES_NEW: usize = 5;

/// What one master measured of the link to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// To whom.
    pub to: MasterId,
    /// How long a round trip takes.
    pub round_trip: RoundTrip,
    /// Whether it answered the last probe.
    pub reachable: bool,
}

/// Every latency that one master knows: its own, measured, and what the others say of theirs.
#[derive(Debug, Clone, Default)]
pub struct Latencies {
    own: BTreeMap<MasterId, Samples>,
    told: BTreeMap<MasterId, PeerReport>,
}

/// What another master said of itself.
#[derive(Debug, Clone, Default)]
struct PeerReport {
    latencies: Vec<Latency>,
    runs: Option<Profile>,
}

#[derive(Debug, Clone, Default)]
struct Samples {
    round_trips_us: VecDeque<u64>,
    reachable: bool,
}

impl Samples {
    fn figures(&self) -> Option<RoundTrip> {
        let mut sorted: Vec<u64> = self.round_trips_us.iter().copied().collect();
        sorted.sort_unstable();
        let last = sorted.len().checked_sub(1)?;
        let count = cast::saturating::<u32>(sorted.len());

        // Of fewer than a hundred the slowest one alone says nothing: a start, a pause, a lost
        // packet.
        let beyond = (sorted.len() / 100).max(usize::from(count >= SAMPLES_MIN));
        Some(RoundTrip { p50_us: sorted[last / 2], p99_us: sorted[last - beyond], count })
    }
}

impl Latencies {
    /// What `from` says of its own round trips, and the profile that it runs with.
    pub(crate) fn handle_report(
        &mut self,
        from: MasterId,
        latencies: Vec<Latency>,
        runs: Option<Profile>,
    ) {
        self.told.insert(from, PeerReport { latencies, runs });
    }

    /// A probe of `to` came back after so many microseconds, or not at all. The first one after a
    /// silence had to dial, and says nothing of the distance.
    pub(crate) fn handle_round_trip(&mut self, to: MasterId, round_trip_us: Option<u64>) {
        let samples = self.own.entry(to).or_default();
        let dialled = !samples.reachable;
        samples.reachable = round_trip_us.is_some();

        if let Some(round_trip_us) = round_trip_us.filter(|_| !dialled) {
            samples.round_trips_us.push_back(round_trip_us);
            if samples.round_trips_us.len() > SAMPLES_MAX {
                samples.round_trips_us.pop_front();
            }
        }
    }

    /// Forgets masters that are gone.
    pub fn retain(&mut self, masters: &BTreeSet<MasterId>) {
        self.own.retain(|id, _| masters.contains(id));
        self.told.retain(|id, _| masters.contains(id));
    }

    /// This master's own latencies, for the others.
    pub fn own(&self) -> Vec<Latency> {
        let link = |(to, samples): (&MasterId, &Samples)| {
            Some(Latency { to: *to, round_trip: samples.figures()?, reachable: samples.reachable })
        };
        self.own.iter().filter_map(link).collect()
    }

    /// Whether the link to `to` was never looked at, or is open and hardly measured.
    pub fn is_new(&self, to: MasterId) -> bool {
        let few =
            |samples: &Samples| samples.reachable && samples.round_trips_us.len() < SAMPLES_NEW;
        self.own.get(&to).is_none_or(few)
    }

    /// What this master measured of the link to `to`.
    pub fn to(&self, to: MasterId) -> Option<RoundTrip> {
        self.own.get(&to)?.figures()
    }

    /// What `from` says of its latencies.
    pub fn of(&self, from: MasterId) -> &[Latency] {
        self.told.get(&from).map_or(&[], |told| told.latencies.as_slice())
    }

    /// The profile that `from` runs with; `None` if it has a timing of its own, or never said.
    pub fn runs(&self, from: MasterId) -> Option<Profile> {
        self.told.get(&from)?.runs
    }

    /// Every known latency as `self_id` sees the world, by pair. Where both ends have measured, the
    /// slower figure counts, unless only the other one has enough samples: a master that has just
    /// restarted must not hide what its peer knows.
    pub fn pairs(&self, self_id: MasterId) -> BTreeMap<(MasterId, MasterId), RoundTrip> {
        let own = self.own().into_iter().map(|link| (self_id, link));
        let told = self
            .told
            .iter()
            .flat_map(|(from, told)| told.latencies.iter().map(|link| (*from, *link)));

        let mut pairs: BTreeMap<(MasterId, MasterId), RoundTrip> = BTreeMap::new();
        for (from, link) in own.chain(told) {
            let pair = pair(from, link.to);
            let rank =
                |round_trip: &RoundTrip| (round_trip.count >= SAMPLES_MIN, round_trip.p50_us);
            if pairs.get(&pair).is_none_or(|held| rank(held) < rank(&link.round_trip)) {
                pairs.insert(pair, link.round_trip);
            }
        }

        pairs
    }
}

/// A pair is the same whichever master is named first.
pub fn pair(one: MasterId, other: MasterId) -> (MasterId, MasterId) {
    if one <= other { (one, other) } else { (other, one) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: MasterId = MasterId(1);
    const FAR: MasterId = MasterId(2);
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
        latencies.told.insert(peer, PeerReport { latencies: vec![link], runs: None });
        assert_eq!(latencies.pairs(own)[&(own, peer)].count, SAMPLES_MIN);
    }

    #[test]
    fn one_hiccup_is_no_distance_and_two_are() {
        let mut latencies = Latencies::default();
        let mut p99_after = |round_trips_us: &[u64]| {
            round_trips_us.iter().for_each(|us| latencies.handle_round_trip(FAR, Some(*us)));
            latencies.to(FAR).expect("measured").p99_us
        };
        assert_eq!(
            p99_after(&[0, 668_000, 100, 100]),
            668_000,
            "of three, it is not known which one is the hiccup"
        );
        assert_eq!(p99_after(&[100; 20]), 100);
        assert_eq!(p99_after(&[700_000]), 668_000);
    }

    #[test]
    fn figures_are_ranks_over_what_was_seen_lately() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.to(FAR), None);
        latencies.handle_round_trip(FAR, Some(300));
        (1..=100).for_each(|us| latencies.handle_round_trip(FAR, Some(us)));
        assert_eq!(latencies.to(FAR), Some(RoundTrip { p50_us: 50, p99_us: 99, count: 100 }));

        (0..SAMPLES_MAX).for_each(|_| latencies.handle_round_trip(FAR, Some(7)));
        assert_eq!(
            latencies.to(FAR).map(|link| (link.p50_us, link.p99_us)),
            Some((7, 7)),
            "the latency has changed"
        );

        latencies.handle_round_trip(FAR, None);
        assert!(
            !latencies.own()[0].reachable && latencies.own()[0].round_trip.p50_us == 7,
            "silent now, as far as before"
        );
    }

    #[test]
    fn a_pair_has_one_figure_whichever_end_measured_it() {
        let told = |to, p50_us| Latency {
            to,
            round_trip: RoundTrip { p50_us, p99_us: p50_us, count: 20 },
            reachable: true,
        };
        let mut latencies = Latencies::default();
        latencies.handle_round_trip(FAR, Some(300));
        latencies.handle_round_trip(FAR, Some(80));
        latencies.told.insert(
            FAR,
            PeerReport { latencies: vec![told(US, 90), told(THIRD, 220)], runs: None },
        );
        let pairs = latencies.pairs(US);
        assert_eq!(pairs[&(US, FAR)].p50_us, 90);
        assert_eq!(pairs[&(FAR, THIRD)].p50_us, 220);

        latencies.retain(&[THIRD].into());
        assert!(latencies.pairs(US).is_empty());
    }
}
