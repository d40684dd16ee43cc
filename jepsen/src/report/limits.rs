//! What a campaign has to show: its volumes and its limits, each beside what was measured. Pure.
//!
//! **Invariant.** A limit that was not measured counts as missed: an incomplete campaign fails, and
//! says what it lacks.

use saltern_lab::measure::Spread;
use std::fmt;

/// Simulated seeds of a campaign.
const SEEDS_MIN: u64 = 500;

/// Operations on real processes.
const OPERATIONS_MIN: u64 = 300_000;

/// Leaders that were struck and replaced. The gaps after a leader's kill are over as many.
const FAILOVERS_MIN: u64 = 200;

/// Power cycles of disks.
const POWER_CYCLES_MIN: u64 = 60;

/// Mixes that ran, with and without power loss.
const MIXES_MIN: u64 = 12;

/// Writes after a leader's kill: half of the gaps, 99 % of them, and the longest, in milliseconds.
const WRITE_GAP_MS_MAX: [u64; 3] = [700, 2_000, 5_000];

/// Minions after their master's kill: 99 % of the gaps, in milliseconds.
const MINION_GAP_MS_MAX: u64 = 5_000;

/// The first write after the whole cluster lost its power and the last master is back, in
/// milliseconds.
const WHOLE_CLUSTER_MS_MAX: u64 = 10_000;

/// What a campaign came to, as far as there are limits for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Figures {
    /// Seeds of the simulation that came to their end.
    pub seeds: u64,
    /// Operations on real processes.
    pub operations: u64,
    /// Changes of the leader that a fault forced.
    pub failovers: u64,
    /// Power cycles of disks.
    pub power_cycles: u64,
    /// Mixes that ran both with and without power loss.
    pub mixes: u64,
    /// Planted bugs that were caught, and how many there are.
    pub planted: [u64; 2],
    /// Write gaps after a leader's process was killed.
    pub leader_kills_ms: Vec<u64>,
    /// Minion gaps after their master's process was killed.
    pub minions_ms: Vec<u64>,
    /// First writes after all masters lost their power, from the last one's return.
    pub whole_cluster_ms: Vec<u64>,
}

/// One thing that is asked of a campaign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    what: &'static str,
    asked: String,
    measured: String,
    /// Nothing: it was not measured.
    is_kept: Option<bool>,
}

impl Limit {
    /// Whether it was measured, and is as it should be.
    pub fn is_kept(&self) -> bool {
        self.is_kept == Some(true)
    }

    /// Whether there is anything to hold against it.
    pub fn is_measured(&self) -> bool {
        self.is_kept.is_some()
    }

    /// So many or more; none at all were not measured.
    fn volume(what: &'static str, min: u64, measured: u64) -> Self {
        let is_kept = (measured > 0).then_some(measured >= min);
        Self { what, asked: format!("≥ {min}"), measured: measured.to_string(), is_kept }
    }

    fn gap(
        what: &'static str,
        asked: String,
        gaps: &[u64],
        is_kept: impl Fn(Spread) -> bool,
    ) -> Self {
        let spread = Spread::of(gaps);
        let measured = spread.map_or("–".into(), |Spread { count, p50, p99, max, .. }| {
            format!("p50 {p50} ms, p99 {p99} ms, longest {max} ms, of {count}")
        });
        Self { what, asked, measured, is_kept: spread.map(is_kept) }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kept = match self.is_kept {
            Some(true) => "yes",
            Some(false) => "**no**",
            None => "not measured",
        };
        write!(f, "| {} | {} | {} | {kept} |", self.what, self.asked, self.measured)
    }
}

/// Everything that is asked of a campaign, held against these figures.
pub fn limits(figures: &Figures) -> Vec<Limit> {
    let [p50_max, p99_max, longest_max] = WRITE_GAP_MS_MAX;
    let [caught, bugs] = figures.planted;
    let killed = format!(
        "p50 ≤ {p50_max} ms, p99 ≤ {p99_max} ms, longest ≤ {longest_max} ms, of ≥ {FAILOVERS_MIN}"
    );
    let is_short = |gaps: Spread| {
        let enough = gaps.count as u64 >= FAILOVERS_MIN;
        enough && gaps.p50 <= p50_max && gaps.p99 <= p99_max && gaps.max <= longest_max
    };

    let minions = format!("p99 ≤ {MINION_GAP_MS_MAX} ms");
    let whole = format!("longest ≤ {WHOLE_CLUSTER_MS_MAX} ms");
    vec![
        Limit::volume("simulated seeds", SEEDS_MIN, figures.seeds),
        Limit::volume("operations on real processes", OPERATIONS_MIN, figures.operations),
        Limit::volume("leaders struck and replaced", FAILOVERS_MIN, figures.failovers),
        Limit::volume("power cycles of a disk", POWER_CYCLES_MIN, figures.power_cycles),
        Limit::volume("mixes with and without power loss", MIXES_MIN, figures.mixes),
        Limit::volume("planted bugs caught", bugs, caught),
        Limit::gap("write gap after a leader's kill", killed, &figures.leader_kills_ms, is_short),
        Limit::gap("minion gap after its master's kill", minions, &figures.minions_ms, |gaps| {
            gaps.p99 <= MINION_GAP_MS_MAX
        }),
        Limit::gap(
            "first write after the whole cluster lost power",
            whole,
            &figures.whole_cluster_ms,
            |gaps| gaps.max <= WHOLE_CLUSTER_MS_MAX,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole() -> Figures {
        Figures {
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

    /// The limits that are not kept, by their words.
    fn broken(figures: &Figures) -> Vec<String> {
        limits(figures).iter().filter(|limit| !limit.is_kept()).map(ToString::to_string).collect()
    }

    #[test]
    fn a_campaign_that_has_everything_keeps_every_limit() {
        assert_eq!(broken(&whole()), Vec::<String>::new());
        assert_eq!(
            broken(&Figures { planted: [0, 12], ..Figures::default() }).len(),
            9,
            "nothing was measured"
        );
    }

    #[test]
    fn each_limit_is_broken_by_its_own_figure() {
        let gaps = |median: u64, high: u64, longest: u64| {
            [vec![median; 150], vec![high; 49], vec![longest]].concat()
        };
        for (spoilt, wanted) in [
            (Figures { seeds: 499, ..whole() }, "| simulated seeds | ≥ 500 | 499 | **no** |"),
            (Figures { operations: 299_999, ..whole() }, "operations"),
            (Figures { failovers: 199, ..whole() }, "replaced"),
            (Figures { power_cycles: 0, ..whole() }, "| 0 | not measured |"),
            (Figures { mixes: 11, ..whole() }, "mixes"),
            (Figures { planted: [11, 12], ..whole() }, "| ≥ 12 | 11 |"),
            (Figures { leader_kills_ms: gaps(701, 900, 900), ..whole() }, "p50 701 ms"),
            (Figures { leader_kills_ms: gaps(500, 2_001, 2_001), ..whole() }, "p99 2001 ms"),
            (Figures { leader_kills_ms: gaps(500, 900, 5_001), ..whole() }, "longest 5001 ms"),
            (Figures { leader_kills_ms: vec![100; 199], ..whole() }, "of 199 |"),
            (Figures { minions_ms: vec![5_001], ..whole() }, "minion gap"),
            (Figures { whole_cluster_ms: Vec::new(), ..whole() }, "| – | not measured |"),
        ] {
            let broken = broken(&spoilt);
            assert!(broken.len() == 1 && broken[0].contains(wanted), "{wanted} in {broken:?}");
        }
    }
}
