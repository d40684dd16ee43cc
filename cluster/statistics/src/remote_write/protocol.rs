//! The requests and responses of Prometheus remote write 1.0, without any I/O.
//!
//! The specification is at <https://prometheus.io/docs/specs/remote_write_spec/>.

use crate::export::exported;
use prost::Message;
use saltern_model::remote_write::DropReason;
use saltern_wire::MinionId;
use saltern_wire::cast;
use saltern_wire::statistics::Schema;
use std::sync::Arc;

/// The headers of every request.
pub const HEADERS: [(&str, &str); 4] = [
    ("Content-Encoding", "snappy"),
    ("Content-Type", "application/x-protobuf"),
    ("User-Agent", concat!("saltern/", env!("CARGO_PKG_VERSION"))),
    ("X-Prometheus-Remote-Write-Version", "0.1.0"),
];

/// The statuses with which a receiver refuses the content of a request: malformed, in conflict
/// with stored samples, too large, and not processable. Any other error may pass.
const REFUSING_STATUSES: [u16; 4] = [400, 409, 413, 422];

/// The whole responses with which Prometheus refuses a sample that is too old for any series.
const TOO_OLD_RESPONSES: [&str; 2] = ["out of bounds", "too old sample"];

/// Phrases with which Prometheus, Mimir and Thanos refuse a sample that is late.
const LATE_PHRASES: [&str; 4] = ["out of order sample", "out-of-order", "out of bounds", "too old"];

/// A row with everything that is needed to send it.
#[derive(Debug, Clone)]
pub(super) struct HostRow {
    pub minion: MinionId,
    /// The time of the sample, in Unix milliseconds.
    pub time_ms: u64,
    pub schema: Arc<Schema>,
    pub values: Vec<f64>,
}

/// The response of a receiver.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The body, which explains an error.
    pub body: String,
}

/// The meaning of a [`Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    /// The receiver will never take this request. It may take a part of it.
    Refused(DropReason),
    /// The receiver takes nothing that is as old as the request's oldest row, from any host.
    TooOld,
    /// The same request may succeed later.
    Unavailable,
}

impl Reply {
    /// Returns what the response means for the request.
    pub(super) fn verdict(&self) -> Verdict {
        if (200..300).contains(&self.status) {
            return Verdict::Accepted;
        }

        // Prometheus 2.42 sends "too old sample" with status 500, which no retry ever changes.
        if TOO_OLD_RESPONSES.contains(&self.body.trim()) {
            return Verdict::TooOld;
        }
        if !REFUSING_STATUSES.contains(&self.status) {
            return Verdict::Unavailable;
        }

        let is_late = LATE_PHRASES.iter().any(|phrase| self.body.contains(phrase));
        Verdict::Refused(if is_late { DropReason::Late } else { DropReason::Refused })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct WriteRequest {
    #[prost(message, repeated, tag = "1")]
    pub timeseries: Vec<TimeSeries>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TimeSeries {
    /// The labels, sorted by name.
    #[prost(message, repeated, tag = "1")]
    pub labels: Vec<Label>,
    /// The samples, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Label {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Sample {
    #[prost(double, tag = "1")]
    pub value: f64,
    /// The time in Unix milliseconds.
    #[prost(int64, tag = "2")]
    pub timestamp: i64,
}

/// Returns the body of the request that sends `rows` with the label `job`. The rows must be sorted
/// by host and then by time. Values that are NaN are left out.
///
/// Fails if the body would exceed 4 GiB.
pub(super) fn encode(rows: &[HostRow], job: &str) -> Result<Vec<u8>, snap::Error> {
    let is_same_source =
        |one: &HostRow, other: &HostRow| one.minion == other.minion && one.schema == other.schema;

    // Encoded requests can be concatenated, so only one host's messages are in memory at a time.
    let mut message = Vec::new();
    for run in rows.chunk_by(is_same_source) {
        message.extend(WriteRequest { timeseries: time_series(run, job) }.encode_to_vec());
    }
    snap::raw::Encoder::new().compress_vec(&message)
}

/// Returns the series of `rows`, which all have the same host and the same schema.
fn time_series(rows: &[HostRow], job: &str) -> Vec<TimeSeries> {
    let Some(first) = rows.first() else { return Vec::new() };

    let mut all = Vec::new();
    for (column, series) in first.schema.series.iter().enumerate() {
        let sample = |row: &HostRow| {
            let value = *row.values.get(column).filter(|value| !value.is_nan())?;
            Some(Sample { value, timestamp: cast::saturating::<i64>(row.time_ms) })
        };
        let samples: Vec<Sample> = rows.iter().filter_map(sample).collect();
        if samples.is_empty() {
            continue;
        }

        let series = exported(series);
        let mut labels = series.labels;
        labels.insert("__name__".into(), series.name);
        labels.insert("instance".into(), first.minion.as_str().into());
        labels.insert("job".into(), job.into());
        let labels = labels.into_iter().map(|(name, value)| Label { name, value }).collect();
        all.push(TimeSeries { labels, samples });
    }
    all
}
