//! The checks that statistics must pass before a master stores them.
//!
//! Minions leave out whatever would fail, so only a faulty or hostile minion is refused. The checks
//! that need a master's memory, such as how often a host's schema changes, are not here.

use super::{CollectorProblem, Schema, Series, StatisticsReport};
use crate::limits::{
    COLLECTOR_PROBLEM_BYTES_MAX, COLLECTOR_PROBLEMS_MAX, SCHEMA_BYTES_MAX, SERIES_BYTES_MAX,
    SERIES_LABELS_MAX, SERIES_MAX, SERIES_NAME_BYTES_MAX, STATISTICS_INTERVAL_MS_MAX,
    STATISTICS_INTERVAL_MS_MIN, STATISTICS_ROWS_PER_REPORT_MAX, STATISTICS_SCHEMAS_PER_REPORT_MAX,
};
use std::collections::BTreeSet;

/// The number of bytes of an invalid name that an error quotes.
const QUOTED_BYTES_MAX: usize = 60;

/// The reason why a series, a schema or a report is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidStatistics {
    /// A metric name is malformed or too long.
    #[error(
        "{0:?} is not a valid metric name; use at most {SERIES_NAME_BYTES_MAX} letters, digits, \
         underscores and colons, and do not begin with a digit"
    )]
    MetricName(String),
    /// A label name is malformed, reserved or too long.
    #[error(
        "{0:?} is not a valid label name; use at most {SERIES_NAME_BYTES_MAX} letters, digits and \
         underscores, and do not begin with a digit or two underscores"
    )]
    LabelName(String),
    /// A series with this metric name has too many labels, or labels that are too long.
    #[error(
        "a series of {0} is too large; use at most {SERIES_LABELS_MAX} labels, and at most \
         {SERIES_BYTES_MAX} bytes for the name and the labels together"
    )]
    SeriesTooLarge(String),
    /// A schema lists this series more than once.
    #[error("the series {0} is listed twice; give each series other labels")]
    Duplicate(String),
    /// A count or a size exceeds its limit.
    #[error("the statistics have {found} {what}, but at most {max} are allowed")]
    TooMany {
        /// The things that were counted, in the plural.
        what: &'static str,
        /// Their number.
        found: usize,
        /// The limit.
        max: usize,
    },
    /// The interval between samples, in milliseconds, is out of range.
    #[error(
        "the statistics have an interval of {0} ms; set statistics_interval to between \
         {STATISTICS_INTERVAL_MS_MIN} and {STATISTICS_INTERVAL_MS_MAX} ms"
    )]
    Interval(u64),
}

/// Returns whether `name` is a valid metric name in Prometheus, and within the limit of its length.
pub fn is_metric_name(name: &str) -> bool {
    is_name(name, b"_:")
}

/// Returns whether `name` is a valid label name in Prometheus, and within the limit of its length.
/// Names that begin with two underscores are reserved, and therefore invalid.
pub fn is_label_name(name: &str) -> bool {
    is_name(name, b"_") && !name.starts_with("__")
}

impl Series {
    /// Checks the names and the size of the series.
    ///
    /// The labels `instance` and `job` are valid here. A master replaces them when it exports the
    /// series.
    pub fn validate(&self) -> Result<(), InvalidStatistics> {
        let quote = |name: &str| prefix(name, QUOTED_BYTES_MAX).to_owned();
        if !is_metric_name(&self.name) {
            return Err(InvalidStatistics::MetricName(quote(&self.name)));
        }
        if self.labels.len() > SERIES_LABELS_MAX || self.bytes() > SERIES_BYTES_MAX {
            return Err(InvalidStatistics::SeriesTooLarge(self.name.clone()));
        }
        match self.labels.keys().find(|name| !is_label_name(name)) {
            Some(name) => Err(InvalidStatistics::LabelName(quote(name))),
            None => Ok(()),
        }
    }
}

impl Schema {
    /// Checks that the schema is within its limits, and that each series is valid and unique.
    pub fn validate(&self) -> Result<(), InvalidStatistics> {
        check_count("series", self.series.len(), SERIES_MAX)?;
        check_count("bytes of names and labels", self.bytes(), SCHEMA_BYTES_MAX)?;

        let mut seen = BTreeSet::new();
        for series in &self.series {
            series.validate()?;
            if !seen.insert(series.identity()) {
                return Err(InvalidStatistics::Duplicate(series.to_string()));
            }
        }
        Ok(())
    }
}

impl CollectorProblem {
    /// Returns the problem with its source and its message cut to [`COLLECTOR_PROBLEM_BYTES_MAX`].
    pub fn truncated(&self) -> Self {
        Self {
            source: prefix(&self.source, COLLECTOR_PROBLEM_BYTES_MAX).to_owned(),
            message: prefix(&self.message, COLLECTOR_PROBLEM_BYTES_MAX).to_owned(),
        }
    }
}

impl StatisticsReport {
    /// Checks the report's interval, its schemas and all of its limits.
    ///
    /// A row may refer to a schema of an earlier report. The caller therefore still has to check
    /// that each row has as many values as its schema has series.
    pub fn validate(&self) -> Result<(), InvalidStatistics> {
        if !(STATISTICS_INTERVAL_MS_MIN..=STATISTICS_INTERVAL_MS_MAX).contains(&self.interval_ms) {
            return Err(InvalidStatistics::Interval(self.interval_ms));
        }

        check_count("rows", self.rows.len(), STATISTICS_ROWS_PER_REPORT_MAX)?;
        for row in &self.rows {
            check_count("values in a row", row.values.len(), SERIES_MAX)?;
        }

        check_count("problems", self.problems.len(), COLLECTOR_PROBLEMS_MAX)?;
        for problem in &self.problems {
            let bytes = problem.source.len().max(problem.message.len());
            check_count("bytes in a problem", bytes, COLLECTOR_PROBLEM_BYTES_MAX)?;
        }

        check_count("lists of series", self.schemas.len(), STATISTICS_SCHEMAS_PER_REPORT_MAX)?;
        self.schemas.iter().try_for_each(Schema::validate)
    }
}

/// Returns whether `name` consists of ASCII letters, digits and `punctuation`, and begins with no
/// digit.
fn is_name(name: &str, punctuation: &[u8]) -> bool {
    name.len() <= SERIES_NAME_BYTES_MAX
        && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
}

fn check_count(what: &'static str, found: usize, max: usize) -> Result<(), InvalidStatistics> {
    if found > max { Err(InvalidStatistics::TooMany { what, found, max }) } else { Ok(()) }
}

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes.
fn prefix(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::limits::SESSION_MESSAGE_BYTES_MAX;
    use crate::session::{Call, ToMaster};
    use crate::statistics::{Row, SeriesKind};

    fn gauge(name: &str, labels: &[(&str, &str)]) -> Series {
        Series::new(name, labels, SeriesKind::Gauge)
    }

    /// Returns a report that reaches every limit, with as many labels as the bytes allow.
    fn largest_report() -> StatisticsReport {
        let labels: Vec<String> = (0..SERIES_LABELS_MAX).map(|n| format!("l{n:02}")).collect();
        let labels: Vec<_> = labels.iter().map(|name| (name.as_str(), "1234567")).collect();
        let series = (0..SERIES_MAX).map(|n| gauge(&format!("m{n:021}"), &labels)).collect();
        let schema = Schema { series };
        let row = Row { sampled_ms: u64::MAX, schema: schema.id(), values: vec![0.1; SERIES_MAX] };
        let text = "é".repeat(COLLECTOR_PROBLEM_BYTES_MAX);
        let problem = CollectorProblem { source: text.clone(), message: text }.truncated();

        StatisticsReport {
            now_ms: u64::MAX,
            interval_ms: STATISTICS_INTERVAL_MS_MAX,
            schemas: vec![schema; STATISTICS_SCHEMAS_PER_REPORT_MAX],
            rows: vec![row; STATISTICS_ROWS_PER_REPORT_MAX],
            problems: vec![problem; COLLECTOR_PROBLEMS_MAX],
        }
    }

    #[test]
    fn the_largest_valid_report_fits_into_a_message() {
        let report = largest_report();
        assert_eq!(report.validate(), Ok(()));

        let call = Call::Statistics(Box::new(report));
        let message = ToMaster::Call { sequence: 1, deadline_ms: 1, call };
        assert!(encode(&message).len() < SESSION_MESSAGE_BYTES_MAX);
    }

    #[test]
    fn a_report_beyond_any_limit_is_invalid() {
        fn check(change: impl Fn(&mut StatisticsReport), expect: &str) {
            let mut report = largest_report();
            change(&mut report);
            let message = report.validate().expect_err(expect).to_string();
            assert!(message.contains(expect), "{message}");
        }

        check(|report| report.interval_ms = 9_999, "the statistics have an interval of 9999 ms");
        check(|report| report.interval_ms += 1, "1800001 ms");
        check(|report| report.rows.push(report.rows[0].clone()), "the statistics have 61 rows");
        check(|report| report.rows[0].values.push(0.0), "501 values");
        check(|report| report.problems.push(report.problems[0].clone()), "17 problems");
        check(|report| report.problems[0].message.push('a'), "401 bytes");
        check(|report| report.schemas.push(Schema::default()), "3 lists");
        check(|report| report.schemas[1].series.push(gauge("a", &[])), "501 series");
        check(|report| report.schemas[1].series[0].name += &"a".repeat(100), "bytes of names");
    }

    #[test]
    fn a_schema_has_only_valid_and_unique_series() {
        fn check(series: &[Series], expect: &str) {
            let error = Schema { series: series.to_vec() }.validate().expect_err(expect);
            assert!(error.to_string().contains(expect), "{error}");
        }

        for name in ["", "1a", "a b", "a\nb", "é", &"a".repeat(201)] {
            check(&[gauge(name, &[])], "not a valid metric name");
        }
        for name in ["", "a:b", "__name__", "a\"b"] {
            check(&[gauge("a", &[(name, "b")])], "not a valid label name");
        }
        check(&[gauge("a", &[("b", &"c".repeat(1023))])], "too large");
        check(&[gauge("a", &[]), Series::new("a", &[], SeriesKind::Counter)], "listed twice");
        check(&[gauge("a", &[]), gauge("a", &[("b", "")])], "listed twice");
    }
}
