//! Combines the readings of all sources into one sample that is within the protocol's limits.

use saltern_wire::limits::{
    COLLECTOR_PROBLEM_BYTES_MAX, COLLECTOR_PROBLEMS_MAX, SCHEMA_BYTES_MAX, SERIES_MAX,
};
use saltern_wire::statistics::{CollectorProblem, Series, SeriesKind};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// The number of characters of a plugin's output or of a file that a message quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The values of all series of the host at one moment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sample {
    /// The series with their values, built-in series first. They form a valid schema. NaN means
    /// that a series has no value at the moment.
    pub values: Vec<(Series, f64)>,
    /// The sources that have failed, and the Nagios checks that are not OK.
    pub problems: Vec<CollectorProblem>,
}

/// The result of reading one source, such as one plugin or one file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reading {
    /// The name of the source in messages.
    pub source: String,
    /// The series with their values. They have not been validated.
    pub values: Vec<(Series, f64)>,
    /// The number of series that did not fit into `values`.
    pub dropped: usize,
    /// The first thing that went wrong.
    pub problem: Option<String>,
}

impl Reading {
    /// Creates an empty reading of `source`.
    pub fn new(source: impl Into<String>) -> Self {
        Self { source: source.into(), ..Self::default() }
    }

    /// Creates the reading of a source that has yielded nothing.
    pub fn failed(source: impl Into<String>, problem: impl Display) -> Self {
        Self { problem: Some(problem.to_string()), ..Self::new(source) }
    }

    /// Adds a series, or only counts it if this source alone already fills a sample.
    pub fn push(&mut self, mut series: Series, value: f64) {
        if self.values.len() >= SERIES_MAX {
            self.dropped += 1;
            return;
        }

        // To Prometheus, an empty label is the same as none.
        series.labels.retain(|_, value| !value.is_empty());
        self.values.push((series, value));
    }

    /// Adds a gauge.
    pub fn gauge(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.push(Series::new(name, labels, SeriesKind::Gauge), value);
    }

    /// Adds a counter.
    pub fn counter(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.push(Series::new(name, labels, SeriesKind::Counter), value);
    }

    /// Records a problem, unless there already is one.
    pub fn report(&mut self, problem: impl Display) {
        self.problem.get_or_insert_with(|| problem.to_string());
    }
}

impl Sample {
    /// Combines `readings`. Earlier readings win if series collide or do not all fit.
    pub(crate) fn from_readings(readings: impl IntoIterator<Item = Reading>) -> Self {
        // The two series about the sample itself must never be cut, so they come first.
        let mut own = Reading::default();
        own.gauge("statistics_dropped_series", &[], 0.0);
        own.gauge("statistics_failed_sources", &[], 0.0);

        let mut builder = Builder::default();
        for reading in std::iter::once(own).chain(readings) {
            builder.add(reading);
        }

        let Builder { mut values, mut problems, dropped, .. } = builder;
        values[0].1 = dropped as f64;
        values[1].1 = problems.len() as f64;

        if problems.len() > COLLECTOR_PROBLEMS_MAX {
            let unlisted = problems.split_off(COLLECTOR_PROBLEMS_MAX - 1);
            let sources: Vec<&str> =
                unlisted.iter().map(|problem| problem.source.as_str()).collect();
            problems.push(CollectorProblem {
                source: format!("{} more sources", sources.len()),
                message: format!("these have problems too: {}", sources.join(", ")),
            });
        }
        Self { values, problems: problems.iter().map(CollectorProblem::truncated).collect() }
    }
}

/// A sample under construction.
#[derive(Default)]
struct Builder {
    values: Vec<(Series, f64)>,
    problems: Vec<CollectorProblem>,
    /// The number of series that were left out.
    dropped: usize,
    /// The size of the names and labels in `values`.
    bytes: usize,
    /// The series in `values`.
    seen: BTreeSet<Series>,
    /// The kind of each metric in `values`. Prometheus's text format has one type for each name.
    kinds: BTreeMap<String, SeriesKind>,
}

impl Builder {
    /// Adds the series of `reading` that are valid and fit, and its problem.
    fn add(&mut self, mut reading: Reading) {
        let mut cut = reading.dropped;
        for (series, value) in std::mem::take(&mut reading.values) {
            if let Err(problem) = self.check(&series) {
                self.dropped += 1;
                reading.report(problem);
            } else if self.values.len() >= SERIES_MAX
                || self.bytes + series.bytes() > SCHEMA_BYTES_MAX
            {
                cut += 1;
            } else {
                self.bytes += series.bytes();
                self.kinds.insert(series.name.clone(), series.kind);
                self.seen.insert(series.clone());
                self.values.push((series, value));
            }
        }

        if cut > 0 {
            self.dropped += cut;
            reading.report(format_args!(
                "{cut} series are left out, because a host may have at most {SERIES_MAX}, with \
                 {SCHEMA_BYTES_MAX} bytes of names and labels; remove plugins or text files, or \
                 exclude devices with the keys statistics_exclude_*"
            ));
        }

        if let Some(mut message) = reading.problem {
            message.truncate(message.floor_char_boundary(COLLECTOR_PROBLEM_BYTES_MAX));
            // Messages quote the output of plugins, and end up on terminals.
            let message = message.replace(char::is_control, " ");
            self.problems.push(CollectorProblem { source: reading.source, message });
        }
    }

    /// Fails with a message for the operator if `series` is invalid or collides with another.
    fn check(&self, series: &Series) -> Result<(), String> {
        series.validate().map_err(|error| error.to_string())?;

        if self.kinds.get(&series.name).is_some_and(|kind| *kind != series.kind) {
            return Err(format!(
                "the metric {} already exists with another type; rename it",
                series.name
            ));
        }
        if self.seen.contains(series) {
            return Err(format!("the series {series} already exists; rename it or add a label"));
        }
        Ok(())
    }
}

/// Returns the beginning of `text` in quotation marks, for use in a message.
pub(crate) fn quote(text: &str) -> String {
    let beginning: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    format!("{beginning:?}")
}

#[cfg(test)]
impl Reading {
    /// Returns one line for each series, as in `name{label="a"} 1`.
    pub fn lines(&self) -> Vec<String> {
        self.values.iter().map(|(series, value)| format!("{series} {value}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::statistics::Schema;

    fn gauges(source: &str, count: usize, label: &str) -> Reading {
        let mut reading = Reading::new(source);
        for number in 0..count {
            reading.gauge(&format!("{source}_{number}"), &[("label", label)], 1.0);
        }
        reading
    }

    fn assert_valid(sample: &Sample) {
        let series = sample.values.iter().map(|(series, _)| series.clone()).collect();
        assert_eq!(Schema { series }.validate(), Ok(()));
    }

    #[test]
    fn later_sources_are_cut_counted_and_named() {
        let sample = Sample::from_readings([gauges("first", 100, ""), gauges("second", 600, "")]);

        assert_valid(&sample);
        assert_eq!(sample.values.len(), SERIES_MAX);
        assert_eq!(sample.values[101].0.name, "first_99");
        assert_eq!(sample.values[0].1, 202.0);
        assert_eq!(sample.problems.len(), 1);
        assert_eq!(sample.problems[0].source, "second");
        assert!(sample.problems[0].message.starts_with("202 series are left out"));
    }

    #[test]
    fn long_labels_are_cut_at_the_size_of_a_schema() {
        let sample = Sample::from_readings([gauges("wide", 400, &"x".repeat(900))]);

        assert_valid(&sample);
        assert!(sample.values.len() > 100);
        assert_eq!(sample.values[0].1, (402 - sample.values.len()) as f64);
    }

    #[test]
    fn invalid_and_colliding_series_are_left_out() {
        let mut long = Reading::new("long");
        long.gauge(&"n".repeat(201), &[], 1.0);
        long.gauge(&"n".repeat(200), &[], 1.0);
        let mut repeated = Reading::new("repeated");
        repeated.gauge("first_0", &[], 2.0);
        let mut retyped = Reading::new("retyped");
        retyped.counter("first_0", &[("other", "label")], 3.0);

        let sample = Sample::from_readings([gauges("first", 1, ""), long, repeated, retyped]);

        assert_valid(&sample);
        let values: Vec<f64> = sample.values.iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [3.0, 3.0, 1.0, 1.0]);
        let sources: Vec<&str> = sample.problems.iter().map(|it| it.source.as_str()).collect();
        assert_eq!(sources, ["long", "repeated", "retyped"]);
    }

    #[test]
    fn problems_are_bounded_and_free_of_control_characters() {
        let noise = "\u{1b}[2J".repeat(1000);
        let readings = (0..20).map(|number| Reading::failed(format!("p{number}"), &noise));

        let sample = Sample::from_readings(readings);

        assert_eq!(sample.values[1].1, 20.0);
        assert_eq!(sample.problems.len(), COLLECTOR_PROBLEMS_MAX);
        assert_eq!(sample.problems[0].message.len(), COLLECTOR_PROBLEM_BYTES_MAX);
        assert!(!sample.problems[0].message.contains('\u{1b}'));
        assert!(sample.problems[COLLECTOR_PROBLEMS_MAX - 1].message.ends_with("p18, p19"));
    }
}
