//! The history of a test run: one line of JSON for each operation, in the order of completion. Runs
//! on real processes and the simulation use the same format.
//!
//! ```text
//!   {"p": process, "f": what, "k": about what, "v": argument, "v2": second argument,
//!    "r": observed, "ok": true|false, "ver": revision, "t0": ns, "t1": ns or -1}
//! ```
//!
//! `t1 = -1` marks an operation whose outcome the client never learned. All times are measured from
//! the start of the run on one monotonic clock (the machine's or the simulated one), so they can be
//! compared. Nothing else in a line depends on the machine that wrote it.
//!
//! The [`edn`] module converts a history to Jepsen's EDN format, for third-party tools.
//!
//! A history never guesses. An operation without a response stays unknown, and the checker decides
//! what follows from that.

pub mod edn;
pub mod occurrences;
mod op;
pub mod overlap;
pub mod reactions;

pub use op::{ExpectedJob, ObservedJob, Op, ReadMode, digest};

use parking_lot::Mutex;
use saltern_wire::cast;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

/// The end time recorded for an operation that never got a response.
pub const NEVER: i64 = -1;

/// One operation of a test run, with its outcome and timing. It is one line of the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation<D = Op> {
    /// The actor that performed the operation: a client, `nemesis`, `disk`, or the name of a master
    /// for a final read.
    #[serde(rename = "p")]
    pub process: String,
    /// The kind of operation, with its arguments and its result.
    #[serde(flatten)]
    pub op: D,
    /// Whether the operation succeeded. If false, the operation was refused if it has an end time,
    /// and its outcome is unknown if it has none.
    pub ok: bool,
    /// The revision (log index) in the response, or 0 if there was none.
    #[serde(rename = "ver")]
    pub revision: u64,
    /// The start time, in nanoseconds since the start of the run.
    #[serde(rename = "t0")]
    pub begun_ns: u64,
    /// The end time, in nanoseconds since the start of the run, or [`NEVER`] if no response
    /// arrived.
    #[serde(rename = "t1")]
    pub ended_ns: i64,
}

impl<D> Operation<D> {
    /// Returns the end time in nanoseconds, or `None` if the client got no response.
    pub fn ended(&self) -> Option<u64> {
        u64::try_from(self.ended_ns).ok()
    }

    /// Returns whether the client got a response that refused the operation.
    pub fn is_refused(&self) -> bool {
        !self.ok && self.ended_ns != NEVER
    }

    /// Returns whether the client never learned the outcome of the operation.
    pub fn is_unknown(&self) -> bool {
        !self.ok && self.ended_ns == NEVER
    }
}

/// A recorder for the operations of a test run. All clones append to the same history.
#[derive(Debug, Clone)]
pub struct History<D = Op> {
    operations: Arc<Mutex<Vec<Operation<D>>>>,
}

impl<D> Default for History<D> {
    fn default() -> Self {
        Self { operations: Arc::default() }
    }
}

/// Converts a time since the start of the run to nanoseconds, the unit of a history.
pub fn nanos(time: Duration) -> u64 {
    cast::nanos(time)
}

impl<D: Clone> History<D> {
    /// Appends an operation to the history.
    pub fn push(&self, operation: Operation<D>) {
        self.operations.lock().push(operation);
    }

    /// Records an instantaneous, successful operation of the actor `process`, at time `at` since
    /// the start of the test run. `revision` is the Raft log index that it observed, or 0.
    pub fn note(&self, process: impl Into<String>, op: D, revision: u64, at: Duration) {
        let begun_ns = nanos(at);
        let ended_ns = cast::saturating::<i64>(begun_ns);
        self.push(Operation {
            process: process.into(),
            op,
            ok: true,
            revision,
            begun_ns,
            ended_ns,
        });
    }

    /// Records an instantaneous operation of the actor `process` that observed no Raft log index,
    /// at time `at` since the start of the test run. `ok` is whether it succeeded.
    pub fn mark(&self, process: impl Into<String>, op: D, ok: bool, at: Duration) {
        let begun_ns = nanos(at);
        let ended_ns = cast::saturating::<i64>(begun_ns);
        self.push(Operation { process: process.into(), op, ok, revision: 0, begun_ns, ended_ns });
    }

    /// Returns a copy of all operations except the first `from`.
    pub fn since(&self, from: usize) -> Vec<Operation<D>> {
        self.operations.lock().get(from..).map(<[_]>::to_vec).unwrap_or_default()
    }

    /// Returns a copy of all operations recorded so far.
    pub fn operations(&self) -> Vec<Operation<D>> {
        self.operations.lock().clone()
    }
}

/// Writes each operation to `out` as one line of JSON.
///
/// Fails if `out` cannot be written or an operation cannot be serialized.
pub fn write<D: Serialize>(
    operations: &[Operation<D>],
    out: &mut impl Write,
) -> std::io::Result<()> {
    for operation in operations {
        serde_json::to_writer(&mut *out, operation)?;
        out.write_all(b"\n")?;
    }
    Ok(())
}

/// Serializes the operations as JSON lines.
pub fn to_bytes<D: Serialize>(operations: &[Operation<D>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Writing to memory cannot fail, and all map keys in an operation are strings.
    let written = write(operations, &mut bytes);
    debug_assert!(written.is_ok(), "{written:?}");
    bytes
}

/// Parses a history from JSON lines, skipping empty lines.
///
/// Fails if a line is not a valid operation.
pub fn read<D: DeserializeOwned>(text: &str) -> Result<Vec<Operation<D>>, serde_json::Error> {
    text.lines().filter(|line| !line.trim().is_empty()).map(serde_json::from_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_serialize_in_the_documented_format_and_round_trip() {
        let history = History::default();
        history.push(Operation {
            process: "keys".into(),
            op: Op::Decide { minion: "a".into(), decision: "accept".into(), changed: false },
            ok: false,
            revision: 0,
            begun_ns: 5,
            ended_ns: NEVER,
        });

        let phase = Op::Phase { phase: "faults".into() };
        history.mark("nemesis", phase, true, Duration::from_nanos(7));

        let bytes = to_bytes(&history.operations());
        let text = String::from_utf8(bytes).expect("text");
        assert_eq!(
            text,
            "{\"p\":\"keys\",\"f\":\"decide\",\"k\":\"a\",\"v\":\"accept\",\"r\":false,\"ok\":\
             false,\"ver\":0,\"t0\":5,\"t1\":-1}\n{\"p\":\"nemesis\",\"f\":\"phase\",\"k\":\"\
             faults\",\"ok\":true,\"ver\":0,\"t0\":7,\"t1\":7}\n"
        );

        assert_eq!(read::<Op>(&text).expect("reads"), history.operations());
    }
}
