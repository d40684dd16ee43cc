//! Brings a host's rows onto a time grid, and turns counters into rates.
//!
//! A row describes the time since the row before it, and counts for each step by its overlap with
//! that step. The jitter of sample times therefore leaves no holes, and the average rate of a
//! counter is the same at every resolution. If two rows are unusually far apart, the time between
//! them is a gap. So is the time in which a counter fell, because its source restarted then.

use super::columns::Columns;
use super::grid::Grid;
use saltern_wire::limits::{SERIES_MAX, STATISTICS_INTERVAL_MS_MAX};
use saltern_wire::statistics::{Schema, SchemaId, Series, SeriesKind};
use std::collections::BTreeMap;

/// The maximum number of series of one host in one period. A host can replace all of its series
/// every few minutes, so those that were seen longest ago make room.
const COLUMNS_MAX: usize = 2 * SERIES_MAX;

/// The distance between two rows, as a multiple of the usual one, beyond which a row is missing.
const GAP_FACTOR: f64 = 1.75;

/// A consumer of one host's rows that produces its columns.
pub(super) struct Resampler<'a> {
    grid: Grid,
    /// The usual time between two rows, in milliseconds.
    spacing_ms: u64,
    /// The filter for the series that get a column.
    wanted: &'a dyn Fn(&Series) -> bool,
    /// The schema of the previous row.
    schema: Option<SchemaId>,
    /// The wanted series of that schema, each with its position in a row.
    active: Vec<(usize, Series, Accumulator)>,
    /// The series of earlier schemas that the current one lacks.
    retired: BTreeMap<Series, Accumulator>,
    /// The time of the previous row, in milliseconds since the Unix epoch.
    previous_ms: Option<u64>,
    /// The distance between the previous row and the one before it, in milliseconds.
    previous_distance_ms: u64,
    /// Whether a row has touched the grid.
    has_rows: bool,
}

/// The weighted sums of one series.
struct Accumulator {
    /// For each step, the sum of the values times their weights, and the sum of the weights.
    steps: Vec<(f64, f64)>,
    /// The value in the previous row, or NaN if it had none.
    previous: f64,
    /// The time of the last row that had the series, in milliseconds since the Unix epoch.
    seen_ms: u64,
}

impl<'a> Resampler<'a> {
    /// Creates a resampler for rows that are usually `spacing_ms` milliseconds apart.
    pub fn new(grid: Grid, spacing_ms: u64, wanted: &'a dyn Fn(&Series) -> bool) -> Self {
        Self {
            grid,
            spacing_ms,
            wanted,
            schema: None,
            active: Vec::new(),
            retired: BTreeMap::new(),
            previous_ms: None,
            previous_distance_ms: 0,
            has_rows: false,
        }
    }

    /// Adds a row. It is ignored unless it is newer than the previous one.
    pub fn add(&mut self, time_ms: u64, id: SchemaId, schema: &Schema, values: &[f64]) {
        if self.previous_ms.is_some_and(|previous_ms| previous_ms >= time_ms) {
            return;
        }
        if self.schema != Some(id) {
            self.change_schema(id, schema);
        }

        // The host may have had a longer interval in the past, which shows as equal distances.
        let earlier_spacing_ms = Some(self.previous_distance_ms)
            .filter(|&distance_ms| distance_ms <= STATISTICS_INTERVAL_MS_MAX);
        let usual_ms = self.spacing_ms.max(earlier_spacing_ms.unwrap_or(0));
        let distance_ms = self.previous_ms.map(|previous_ms| time_ms - previous_ms);
        let covered_ms = distance_ms.filter(|&ms| ms as f64 <= GAP_FACTOR * usual_ms as f64);
        self.previous_ms = Some(time_ms);
        self.previous_distance_ms = distance_ms.unwrap_or(0);

        // After a gap, a row counts only for the step in which it was taken.
        let overlaps = self.grid.overlaps(time_ms.saturating_sub(covered_ms.unwrap_or(1)), time_ms);
        let seconds = covered_ms.map_or(f64::NAN, |ms| ms as f64 / 1_000.0);
        self.has_rows |= !overlaps.is_empty();

        for (position, series, accumulator) in &mut self.active {
            let sampled = values.get(*position).copied().unwrap_or(f64::NAN);
            let previous = std::mem::replace(&mut accumulator.previous, sampled);
            accumulator.seen_ms = time_ms;

            let value = match series.kind {
                SeriesKind::Counter if sampled >= previous => (sampled - previous) / seconds,
                SeriesKind::Counter => f64::NAN,
                SeriesKind::Gauge | SeriesKind::Untyped => sampled,
            };
            if value.is_finite() {
                for &(index, weight) in &overlaps {
                    accumulator.steps[index].0 += value * weight;
                    accumulator.steps[index].1 += weight;
                }
            }
        }
    }

    /// Returns the columns, or `None` if no row has touched the grid.
    pub fn finish(mut self) -> Option<Columns> {
        self.retire_all();

        let mut columns = Columns::default();
        for (series, accumulator) in self.retired {
            // A step without any weight becomes 0 / 0, which is NaN.
            let averages = accumulator.steps.iter().map(|(sum, weight)| sum / weight);
            columns.push(series, averages.collect());
        }
        self.has_rows.then_some(columns)
    }

    /// Switches to rows of `schema`. A series that both schemas have continues without a gap.
    fn change_schema(&mut self, id: SchemaId, schema: &Schema) {
        self.retire_all();
        self.schema = Some(id);

        for (position, series) in schema.series.iter().enumerate() {
            if !(self.wanted)(series) {
                continue;
            }
            let accumulator = self.retired.remove(series).unwrap_or_else(|| Accumulator {
                steps: vec![(0.0, 0.0); self.grid.steps],
                previous: f64::NAN,
                seen_ms: 0,
            });
            self.active.push((position, series.clone(), accumulator));
        }

        for accumulator in self.retired.values_mut() {
            accumulator.previous = f64::NAN;
        }
        if self.active.len() + self.retired.len() > COLUMNS_MAX {
            let mut retired: Vec<_> = std::mem::take(&mut self.retired).into_iter().collect();
            retired.sort_by_key(|(_, accumulator)| std::cmp::Reverse(accumulator.seen_ms));
            retired.truncate(COLUMNS_MAX.saturating_sub(self.active.len()));
            self.retired = retired.into_iter().collect();
        }
    }

    fn retire_all(&mut self) {
        let active = self.active.drain(..);
        self.retired.extend(active.map(|(_, series, accumulator)| (series, accumulator)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Six steps of one minute, beginning at minute 10.
    const GRID: Grid = Grid { start_ms: 600_000, step_ms: 60_000, steps: 6 };

    /// Resamples one series from pairs of a time in seconds and a value.
    fn resample(kind: SeriesKind, spacing_s: u64, rows: &[(u64, f64)]) -> Vec<Option<f64>> {
        let schema = Schema { series: vec![Series::new("a", &[], kind)] };
        let mut resampler = Resampler::new(GRID, spacing_s * 1_000, &|_| true);
        for &(seconds, value) in rows {
            resampler.add(seconds * 1_000, schema.id(), &schema, &[value]);
        }
        GRID.line_values(resampler.finish().unwrap().plain("a"))
    }

    #[test]
    fn a_counter_becomes_a_rate_and_a_reset_becomes_a_gap() {
        let rows = [(600, 0.0), (660, 60.0), (720, 180.0), (780, 5.0), (840, 185.0)];

        let rates = resample(SeriesKind::Counter, 60, &rows);

        assert_eq!(rates, [Some(1.0), Some(2.0), None, Some(3.0), None, None]);
    }

    #[test]
    fn jitter_across_the_border_of_a_step_leaves_no_hole() {
        let rows = [599, 661, 719, 781, 839, 901, 960].map(|seconds| (seconds, 4.0));

        assert_eq!(resample(SeriesKind::Gauge, 60, &rows), [Some(4.0); 6]);
    }

    #[test]
    fn missing_rows_are_a_gap() {
        let rows = [600, 660, 900, 960].map(|seconds| (seconds, seconds as f64));

        let rates = resample(SeriesKind::Counter, 60, &rows);

        assert_eq!(rates, [Some(1.0), None, None, None, None, Some(1.0)]);
    }

    #[test]
    fn the_history_from_before_a_shorter_interval_has_no_gaps() {
        let rows: Vec<_> = (8..=16).map(|minute| (minute * 60, minute as f64 * 60.0)).collect();

        assert_eq!(resample(SeriesKind::Counter, 10, &rows), [Some(1.0); 6]);
    }

    #[test]
    fn a_counter_continues_across_a_change_of_schema() {
        let counter = Series::new("a", &[], SeriesKind::Counter);
        let before = Schema { series: vec![counter.clone()] };
        let after = Schema { series: vec![Series::new("b", &[], SeriesKind::Gauge), counter] };
        let mut resampler = Resampler::new(GRID, 60_000, &|_| true);

        resampler.add(600_000, before.id(), &before, &[0.0]);
        resampler.add(660_000, after.id(), &after, &[7.0, 120.0]);

        let columns = resampler.finish().unwrap();
        assert_eq!((columns.plain("a")[0], columns.plain("b")[0]), (2.0, 7.0));
    }

    #[test]
    fn a_host_that_keeps_replacing_its_series_keeps_only_the_newest() {
        let mut resampler = Resampler::new(GRID, 60_000, &|_| true);

        for round in 0..5 {
            let name = |index| format!("round{round}_{index}");
            let series = (0..SERIES_MAX).map(|at| Series::new(name(at), &[], SeriesKind::Gauge));
            let schema = Schema { series: series.collect() };
            resampler.add(660_000 + round * 60_000, schema.id(), &schema, &[1.0; SERIES_MAX]);
        }

        let columns = resampler.finish().unwrap();
        assert_eq!(columns.metrics().count(), COLUMNS_MAX);
        assert!(!columns.plain("round3_0").is_empty() && !columns.plain("round4_0").is_empty());
    }
}
