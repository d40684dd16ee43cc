//! The acceptance criteria of a test campaign (many simulated and real runs), each compared with
//! its measured value. The criteria are minimum volumes of testing and maximum gaps in
//! availability. This module does no I/O.
//!
//! A criterion that was not measured counts as missed, so an incomplete campaign fails and reports
//! what is missing.

use saltern_fleet::measure::Spread;
use std::fmt;

/// The minimum number of simulation seeds in a campaign.
const SEEDS_MIN: u64 = 500;

/// The minimum number of client operations on real processes in a campaign.
const OPERATIONS_MIN: u64 = 300_000;

/// The minimum number of leader changes forced by a fault. It is also the minimum number of
/// measured write gaps after a leader was killed.
const FAILOVERS_MIN: u64 = 200;

/// The minimum number of simulated power failures of a disk in a campaign.
const POWER_CYCLES_MIN: u64 = 60;

/// The minimum number of mixes (named combinations of workloads and faults) that must run both with
/// and without power loss.
const MIXES_MIN: u64 = 12;

/// The limits for the gap in writes after the leader is killed, in milliseconds: the median, the
/// 99th percentile and the maximum.
const WRITE_GAP_MS_MAX: [u64; 3] = [700, 2_000, 5_000];

/// The limit for the 99th percentile of the time that minions are detached after their master is
/// killed, in milliseconds.
const MINION_GAP_MS_MAX: u64 = 5_000;

/// The maximum time to the first write after a power failure of the whole cluster, in milliseconds.
/// It is measured from the return of the last master.
const WHOLE_CLUSTER_MS_MAX: u64 = 10_000;

/// The measurements of a test campaign that are compared with its acceptance criteria.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CampaignFigures {
    /// The number of simulation seeds that have a result.
    pub seeds: u64,
    /// The number of client operations on real processes.
    pub operations: u64,
    /// The number of leader changes that a fault forced.
    pub failovers: u64,
    /// The number of simulated power failures of a disk.
    pub power_cycles: u64,
    /// The number of mixes (named combinations of workloads and faults) that ran both with and
    /// without power loss.
    pub mixes: u64,
    /// The number of planted (deliberate) bugs that were caught, and the total number of planted
    /// bugs.
    pub planted: [u64; 2],
    /// The gap in writes after each kill of a leader's process, in milliseconds.
    pub leader_kills_ms: Vec<u64>,
    /// The time that each minion was detached after its master's process was killed, in
    /// milliseconds.
    pub minions_ms: Vec<u64>,
    /// The time to the first write after each power failure of all masters, in milliseconds from
    /// the return of the last master.
    pub whole_cluster_ms: Vec<u64>,
}

/// One acceptance criterion of a test campaign, with its measured value. It is displayed as a row
/// of a Markdown table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    /// The name of the criterion.
    name: &'static str,
    /// The required value, as text.
    required: String,
    /// The measured value, as text.
    measured: String,
    /// Whether the criterion is met, or `None` if it was not measured.
    is_met: Option<bool>,
}

impl Limit {
    /// Returns whether the criterion was measured and is met.
    pub fn is_met(&self) -> bool {
        self.is_met == Some(true)
    }

    /// Returns whether the campaign produced a measurement for this criterion.
    pub fn is_measured(&self) -> bool {
        self.is_met.is_some()
    }

    /// Creates a criterion that requires a count of at least `min`. A count of zero means that it
    /// was not measured.
    fn volume(name: &'static str, min: u64, measured: u64) -> Self {
        let is_met = (measured > 0).then_some(measured >= min);
        Self { name, required: format!("≥ {min}"), measured: measured.to_string(), is_met }
    }

    /// Creates a criterion for availability gaps in milliseconds, which is met if `is_met` accepts
    /// their percentiles. An empty list means that it was not measured.
    fn gap(
        name: &'static str,
        required: String,
        gaps: &[u64],
        is_met: impl Fn(Spread) -> bool,
    ) -> Self {
        let spread = Spread::of(gaps);
        let measured = spread.map_or("–".into(), |Spread { count, p50, p99, max, .. }| {
            format!("p50 {p50} ms, p99 {p99} ms, longest {max} ms, of {count}")
        });
        Self { name, required, measured, is_met: spread.map(is_met) }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = match self.is_met {
            Some(true) => "yes",
            Some(false) => "**no**",
            None => "not measured",
        };
        write!(f, "| {} | {} | {} | {kept} |", self.name, self.required, self.measured)
    }
}

/// Returns every acceptance criterion of a test campaign (many simulated and real runs), evaluated
/// against `measurements`.
pub fn limits(measurements: &CampaignFigures) -> Vec<Limit> {
    let [p50_max, p99_max, longest_max] = WRITE_GAP_MS_MAX;
    let [caught, total_bugs] = measurements.planted;
    let write_gap_required = format!(
        "p50 ≤ {p50_max} ms, p99 ≤ {p99_max} ms, longest ≤ {longest_max} ms, of ≥ {FAILOVERS_MIN}"
    );
    let write_gaps_ok = |gaps: Spread| {
        let enough = gaps.count as u64 >= FAILOVERS_MIN;
        enough && gaps.p50 <= p50_max && gaps.p99 <= p99_max && gaps.max <= longest_max
    };

    let minion_gap_required = format!("p99 ≤ {MINION_GAP_MS_MAX} ms");
    let restart_required = format!("longest ≤ {WHOLE_CLUSTER_MS_MAX} ms");

    // A volume is a count with a required minimum. A gap is the length of an outage. A mix is a
    // test scenario, and planted bugs are deliberate ones that test the checkers.
    vec![
        Limit::volume("simulated seeds", SEEDS_MIN, measurements.seeds),
        Limit::volume("operations on real processes", OPERATIONS_MIN, measurements.operations),
        Limit::volume("leaders struck and replaced", FAILOVERS_MIN, measurements.failovers),
        Limit::volume("power cycles of a disk", POWER_CYCLES_MIN, measurements.power_cycles),
        Limit::volume("mixes with and without power loss", MIXES_MIN, measurements.mixes),
        Limit::volume("planted bugs caught", total_bugs, caught),
        Limit::gap(
            "write gap after a leader's kill",
            write_gap_required,
            &measurements.leader_kills_ms,
            write_gaps_ok,
        ),
        Limit::gap(
            "minion gap after its master's kill",
            minion_gap_required,
            &measurements.minions_ms,
            |gaps| gaps.p99 <= MINION_GAP_MS_MAX,
        ),
        Limit::gap(
            "first write after the whole cluster lost power",
            restart_required,
            &measurements.whole_cluster_ms,
            |gaps| gaps.max <= WHOLE_CLUSTER_MS_MAX,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns measurements that just meet every acceptance criterion.
    fn passing() -> CampaignFigures {
        CampaignFigures {
            seeds: 500,
            operations: 300_000,
            failovers: 200,
            power_cycles: 60,
            mixes: 12,
            planted: [12, 12],
            leader_kills_ms: [vec![700; 198], vec![2_000, 5_000]].concat(),
            minions_ms: vec![5_000],
            whole_cluster_ms: vec![10_000],
        }
    }

    /// Returns the table row of each acceptance criterion that `measurements` does not meet.
    fn unmet_limits(measurements: &CampaignFigures) -> Vec<String> {
        limits(measurements)
            .iter()
            .filter(|limit| !limit.is_met())
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_complete_campaign_meets_every_limit() {
        assert_eq!(unmet_limits(&passing()), Vec::<String>::new());
        assert_eq!(
            unmet_limits(&CampaignFigures { planted: [0, 12], ..CampaignFigures::default() }).len(),
            9,
            "nothing was measured"
        );
    }

    /// Checks that each acceptance criterion of a test campaign depends only on its own figure.
    /// `passing` returns figures that meet all criteria.
    #[test]
    fn each_limit_fails_on_its_own_figure_only() {
        // Builds 200 outage lengths with the given median, 99th percentile and maximum.
        let gaps = |median: u64, high: u64, longest: u64| {
            [vec![median; 150], vec![high; 49], vec![longest]].concat()
        };

        // Each case makes one figure just too bad, and gives text from the row that must then fail.
        for (measurements, expected) in [
            (
                CampaignFigures { seeds: 499, ..passing() },
                "| simulated seeds | ≥ 500 | 499 | **no** |",
            ),
            (CampaignFigures { operations: 299_999, ..passing() }, "operations"),
            (CampaignFigures { failovers: 199, ..passing() }, "replaced"),
            (CampaignFigures { power_cycles: 0, ..passing() }, "| 0 | not measured |"),
            (CampaignFigures { mixes: 11, ..passing() }, "mixes"),
            (CampaignFigures { planted: [11, 12], ..passing() }, "| ≥ 12 | 11 |"),
            (CampaignFigures { leader_kills_ms: gaps(701, 900, 900), ..passing() }, "p50 701 ms"),
            (
                CampaignFigures { leader_kills_ms: gaps(500, 2_001, 2_001), ..passing() },
                "p99 2001 ms",
            ),
            (
                CampaignFigures { leader_kills_ms: gaps(500, 900, 5_001), ..passing() },
                "longest 5001 ms",
            ),
            (CampaignFigures { leader_kills_ms: vec![100; 199], ..passing() }, "of 199 |"),
            (CampaignFigures { minions_ms: vec![5_001], ..passing() }, "minion gap"),
            (CampaignFigures { whole_cluster_ms: Vec::new(), ..passing() }, "| – | not measured |"),
        ] {
            let broken = unmet_limits(&measurements);
            assert!(broken.len() == 1 && broken[0].contains(expected), "{expected} in {broken:?}");
        }
    }
}
