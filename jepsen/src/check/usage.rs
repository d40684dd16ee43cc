//! Checks that the resources of the measured processes level off during the soak test.
//!
//! The samples of each resource are divided into thirds. In the first third, caches fill and
//! nothing has expired yet. The level of the last third may exceed that of the second by a tenth,
//! plus a small constant.
//!
//! Sizes rise and fall as logs are compacted, so their level is the 90th percentile. It hardly
//! depends on where a cycle begins, provided that a third holds a whole cycle. A size counts only
//! if it lasts for half a minute. A compaction or a new snapshot holds a second copy of a table for
//! some seconds, and how often that is sampled depends on the machine's load. Counts jump briefly
//! with each fault, so their level is the median.

use super::Violation;
use saltern_history::{Op, Operation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The time between two samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The number of samples that a verdict needs, which take half an hour. A third then holds the
/// ten minutes between two garbage collections of a git repository.
const SAMPLES_MIN: usize = 360;

/// The number of consecutive samples in about half a minute. Of each such series of sizes only the
/// smallest counts, so that a brief peak is not taken for growth.
const LASTING_SAMPLES: usize = 6;

/// The unit of a resource, which determines how it is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    Kib,
    Count,
}

impl Unit {
    /// Returns one value that stands for consecutive `samples`: the median of counts, or the 90th
    /// percentile of the sizes that lasted for half a minute.
    ///
    /// It is 0 if there is no count, or less than half a minute of sizes. Such a short run gets the
    /// verdict unknown.
    fn level(self, samples: &[u64]) -> u64 {
        let (window, percentile) = match self {
            Self::Kib => (LASTING_SAMPLES, 90),
            Self::Count => (1, 50),
        };
        let mut lasting: Vec<u64> =
            samples.windows(window).filter_map(|values| values.iter().min().copied()).collect();
        lasting.sort_unstable();
        lasting.get(lasting.len() * percentile / 100).copied().unwrap_or_default()
    }

    /// Returns the growth that is allowed besides the tenth, because small values vary by more.
    fn slack(self) -> u64 {
        match self {
            Self::Kib => 1024,
            Self::Count => 3,
        }
    }
}

/// How much of one resource, such as memory, a process used in each third of the run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trend {
    process: String,
    resource: String,
    unit: Unit,
    samples: usize,
    /// The level in each third of the run.
    levels: [u64; 3],
}

impl Trend {
    /// Returns the highest level that the last third may have.
    fn limit(&self) -> u64 {
        self.levels[1] + self.levels[1] / 10 + self.unit.slack()
    }
}

impl fmt::Display for Trend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, resource, levels: [first, second, last], .. } = self;
        let unit = if self.unit == Unit::Kib { " KiB" } else { "" };
        write!(f, "{process}, {resource}: {first}, {second}, {last}{unit} (limit {})", self.limit())
    }
}

/// Returns the trend of every resource that was measured in a history.
pub fn trends(operations: &[Operation]) -> Vec<Trend> {
    let mut series: BTreeMap<(&str, Unit, &str), Vec<u64>> = BTreeMap::new();
    for operation in operations {
        let Op::Usage { sizes_kib, counts } = &operation.op else { continue };
        for (unit, values) in [(Unit::Kib, sizes_kib), (Unit::Count, counts)] {
            for (resource, value) in values {
                let key = (operation.process.as_str(), unit, resource.as_str());
                series.entry(key).or_default().push(*value);
            }
        }
    }

    let mut trends = Vec::new();
    for ((process, unit, resource), values) in series {
        let samples = values.len();
        let levels = [0, 1, 2]
            .map(|third| unit.level(&values[samples * third / 3..samples * (third + 1) / 3]));
        let process = process.to_owned();
        trends.push(Trend { process, resource: resource.to_owned(), unit, samples, levels });
    }
    trends
}

/// Adds a violation for each resource that kept growing, and for each process with too few samples.
pub(super) fn check(operations: &[Operation], violations: &mut BTreeSet<Violation>) {
    for trend in trends(operations) {
        if trend.samples < SAMPLES_MIN {
            let cause = format!("{} was measured for less than half an hour", trend.process);
            violations.insert(Violation::Empty(cause));
        } else if trend.levels[2] > trend.limit() {
            violations.insert(Violation::Growth(trend));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::Verdict;
    use saltern_history::History;

    /// Returns the verdict on `samples` samples, whose values are functions of their number.
    fn judge(samples: u64, memory_mib: fn(u64) -> u64, descriptors: fn(u64) -> u64) -> Verdict {
        let history = History::default();
        for number in 0..samples {
            let sizes_kib = [("memory".to_owned(), 1024 * memory_mib(number))].into();
            let counts = [("descriptors".to_owned(), descriptors(number))].into();
            history.note("master-1", Op::Usage { sizes_kib, counts }, 0, Duration::ZERO);
        }

        let mut violations = BTreeSet::new();
        check(&history.operations(), &mut violations);
        Verdict::of(&Vec::from_iter(violations))
    }

    #[test]
    fn a_cache_that_fills_a_cycle_and_a_burst_are_no_leaks() {
        assert_eq!(judge(360, |n| n.min(150), |_| 50), Verdict::Pass);
        assert_eq!(judge(360, |n| n % 100, |_| 50), Verdict::Pass);
        assert_eq!(judge(360, |_| 100, |n| if n > 340 { 500 } else { 50 }), Verdict::Pass);
    }

    #[test]
    fn copies_that_take_longer_on_a_busy_machine_are_no_leak_and_hide_none() {
        /// Returns the size of a copy that is in a fourteenth of the samples, and in two sevenths
        /// of those of the last third.
        fn copy_mib(number: u64) -> u64 {
            let is_copying = if number < 240 { number % 14 < 1 } else { number % 7 < 2 };
            if is_copying { 64 } else { 0 }
        }

        assert_eq!(judge(360, |n| 80 + copy_mib(n), |_| 50), Verdict::Pass);
        assert_eq!(judge(360, |n| 80 + copy_mib(n) + n / 8, |_| 50), Verdict::Fail);
    }

    #[test]
    fn a_leak_is_found_even_below_a_cycle_or_if_it_begins_late() {
        assert_eq!(judge(360, |n| 100 + n / 6, |_| 50), Verdict::Fail);
        assert_eq!(judge(360, |n| n % 100 + n / 4, |_| 50), Verdict::Fail);
        assert_eq!(judge(360, |n| 100 + n.saturating_sub(300), |_| 50), Verdict::Fail);
        assert_eq!(judge(360, |_| 100, |n| 40 + n / 12), Verdict::Fail);
    }

    #[test]
    fn a_short_run_does_not_pass() {
        assert_eq!(judge(359, |_| 100, |_| 50), Verdict::Unknown);
    }
}
