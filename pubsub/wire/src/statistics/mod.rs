//! The statistics of a host, as a minion samples them and sends them to its master.
//!
//! A *series* is a metric name with labels, as in Prometheus. A minion reads all of its series at
//! the same moment, and the values form one [`Row`]. The names rarely change, so they travel
//! separately as a [`Schema`], to which each row refers by hash.
//!
//! Statistics are not part of the replicated state, and never enter the Raft log (ADR 86).

mod selector;
mod validate;

pub use selector::{Selector, SelectorError};
pub use validate::{InvalidStatistics, is_label_name, is_metric_name};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::{self, Write};

/// The identity of one time series of a host, such as `node_cpu_seconds_total{mode="user"}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Series {
    /// The metric name.
    pub name: String,
    /// The labels, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// How the values are to be read.
    pub kind: SeriesKind,
}

impl Series {
    /// Creates a series from its metric name and its labels.
    pub fn new(name: impl Into<String>, labels: &[(&str, &str)], kind: SeriesKind) -> Self {
        let labels = labels.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Self { name: name.into(), labels: labels.collect(), kind }
    }

    /// Returns the value of the label `name`, or `None` if the series does not have it.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    /// Returns the total length of the metric name and of the labels' names and values, in bytes.
    pub fn bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(name, value)| name.len() + value.len());
        self.name.len() + labels.sum::<usize>()
    }

    /// Returns a key that is equal for two series exactly if Prometheus takes them for the same.
    /// It ignores the kind, and labels with an empty value.
    pub fn identity(&self) -> (&str, Vec<(&str, &str)>) {
        let labels = self.labels.iter().filter(|(_, value)| !value.is_empty());
        (&self.name, labels.map(|(name, value)| (name.as_str(), value.as_str())).collect())
    }
}

/// Writes the series as in Prometheus's text format, with the label values escaped.
impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.labels.is_empty() {
            return Ok(());
        }

        for (position, (name, value)) in self.labels.iter().enumerate() {
            let separator = if position == 0 { '{' } else { ',' };
            write!(f, "{separator}{name}=\"")?;
            for character in value.chars() {
                match character {
                    '\\' => f.write_str("\\\\")?,
                    '"' => f.write_str("\\\"")?,
                    '\n' => f.write_str("\\n")?,
                    other => f.write_char(other)?,
                }
            }
            f.write_char('"')?;
        }
        f.write_char('}')
    }
}

/// The type of a series, in the terms of Prometheus.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeriesKind {
    /// A total that only grows. It falls only when its source restarts.
    Counter,
    /// A level that may rise and fall.
    Gauge,
    /// A series whose source does not say what it is. It is shown like a gauge.
    Untyped,
}

/// The list of series that gives a row's values their meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    /// The series, in the order of the values. No series is listed twice.
    pub series: Vec<Series>,
}

impl Schema {
    /// Returns the hash of the series, their kinds and their order. The hash is stored on masters
    /// and minions, so its definition must not change.
    pub fn id(&self) -> SchemaId {
        // Each list and each text is preceded by its length, so no two schemas give the same input.
        fn add_text(hasher: &mut blake3::Hasher, text: &str) {
            hasher.update(&(text.len() as u64).to_be_bytes());
            hasher.update(text.as_bytes());
        }

        let mut hasher = blake3::Hasher::new_derive_key("saltern statistics schema 1");
        for series in &self.series {
            add_text(&mut hasher, &series.name);
            hasher.update(&[match series.kind {
                SeriesKind::Counter => 0,
                SeriesKind::Gauge => 1,
                SeriesKind::Untyped => 2,
            }]);
            hasher.update(&(series.labels.len() as u64).to_be_bytes());
            for (name, value) in &series.labels {
                add_text(&mut hasher, name);
                add_text(&mut hasher, value);
            }
        }

        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        SchemaId(id)
    }

    /// Returns the sum of [`Series::bytes`] over all series.
    pub fn bytes(&self) -> usize {
        self.series.iter().map(Series::bytes).sum()
    }
}

/// The hash of a [`Schema`]. Hosts with the same series have the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SchemaId(#[serde(with = "serde_bytes")] pub [u8; 16]);

/// The values of all series of one host at one moment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The time of the sample by the minion's wall clock, in milliseconds since the Unix epoch. It
    /// stays the same when the row is sent again, so masters recognize a repeated row by it.
    pub sampled_ms: u64,
    /// The schema of `values`.
    pub schema: SchemaId,
    /// One value for each series of the schema. NaN means that the series had no value.
    pub values: Vec<f64>,
}

/// A source of statistics that failed at the newest sample, such as a plugin that hangs.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct CollectorProblem {
    /// The source, such as `munin plugin "apache_accesses"`.
    pub source: String,
    /// What went wrong, and what to do about it.
    pub message: String,
}

/// The rows that a minion sends in one call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StatisticsReport {
    /// The time of sending by the minion's wall clock, in milliseconds since the Unix epoch. The
    /// master shifts each row's time by the difference to its own clock.
    pub now_ms: u64,
    /// The time between two of the minion's samples, in milliseconds.
    pub interval_ms: u64,
    /// The schemas of the rows, except for those that were already sent in this session.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<Schema>,
    /// The rows, oldest first.
    pub rows: Vec<Row>,
    /// The sources that failed at the minion's newest sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<CollectorProblem>,
}

/// A master's response to a [`StatisticsReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatisticsVerdict {
    /// The master has stored the rows, or has refused them for good.
    Done,
    /// The master has stored nothing, because it lacks a schema. The minion sends the rows again,
    /// with their schemas.
    UnknownSchema,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauge(name: &str, labels: &[(&str, &str)]) -> Series {
        Series::new(name, labels, SeriesKind::Gauge)
    }

    #[test]
    fn a_series_is_written_as_in_prometheus() {
        assert_eq!(gauge("up", &[]).to_string(), "up");
        let series = gauge("size", &[("path", "C:\\ \"a\"\n"), ("device", "sda")]);
        assert_eq!(series.to_string(), r#"size{device="sda",path="C:\\ \"a\"\n"}"#);
    }

    #[test]
    fn every_difference_between_schemas_changes_the_id() {
        let schemas = [
            vec![],
            vec![gauge("a", &[])],
            vec![Series::new("a", &[], SeriesKind::Counter)],
            vec![gauge("a", &[("b", "c")])],
            vec![gauge("a", &[("bc", "")])],
            vec![gauge("a", &[]), gauge("b", &[])],
            vec![gauge("b", &[]), gauge("a", &[])],
            vec![gauge("ab", &[])],
        ];
        let ids = schemas.iter().map(|series| Schema { series: series.clone() }.id());
        assert_eq!(ids.collect::<std::collections::BTreeSet<_>>().len(), schemas.len());
    }
}
