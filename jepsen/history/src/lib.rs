//! What happened, one line of JSON for every operation, in the order in which they ended. One form
//! for the mixes and the simulation.
//!
//! ```text
//!   {"p": process, "f": what, "k": about what, "v": argument, "v2": second argument, "r": observed,
//!    "ok": true|false, "ver": revision, "t0": ns, "t1": ns or -1}
//! ```
//!
//! `t1 = -1` marks an operation whose outcome the client never learned. Times count from the
//! beginning of the run on one monotonic clock (the machine's, or the simulated one), so they
//! compare. Nothing else in a line is of the machine that wrote it.
//!
//! The same as Jepsen's EDN, for third-party tools: [`edn`].
//!
//! **It refuses** to guess: what was not heard stays unknown, and the checker decides what follows.

pub mod edn;
mod op;
pub mod overlap;

pub use op::{JobAsked, JobSeen, Op, ReadMode, digest};

use parking_lot::Mutex;
use saltern_wire::cast;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

/// The end time of an operation that got no answer.
pub const NEVER: i64 = -1;

/// One line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation<D = Op> {
    /// Who did it: a client, a master for a final read, `nemesis`, `disk`.
    #[serde(rename = "p")]
    pub process: String,
    /// What was done.
    #[serde(flatten)]
    pub op: D,
    /// Whether it was carried out. False with an end is a refusal, false without one is unknown.
    pub ok: bool,
    /// The revision of the answer, 0 where there is none.
    #[serde(rename = "ver")]
    pub revision: u64,
    /// Nanoseconds at the beginning.
    #[serde(rename = "t0")]
    pub begun_ns: u64,
    /// Nanoseconds at the end, or [`NEVER`].
    #[serde(rename = "t1")]
    pub ended_ns: i64,
}

impl<D> Operation<D> {
    /// The end time, if the client got an answer.
    pub fn ended(&self) -> Option<u64> {
        u64::try_from(self.ended_ns).ok()
    }

    /// Whether it was refused: heard of, and not carried out.
    pub fn is_refused(&self) -> bool {
        !self.ok && self.ended_ns != NEVER
    }

    /// Whether the client never learned the outcome.
    pub fn is_unknown(&self) -> bool {
        !self.ok && self.ended_ns == NEVER
    }
}

/// A history that is being written. Clones write the same one.
#[derive(Debug, Clone)]
pub struct History<D = Op> {
    operations: Arc<Mutex<Vec<Operation<D>>>>,
}

impl<D> Default for History<D> {
    fn default() -> Self {
        Self { operations: Arc::default() }
    }
}

/// A point in time as it stands in a history.
pub fn nanos(time: Duration) -> u64 {
    cast::nanos(time)
}

impl<D: Clone> History<D> {
    /// Adds a line.
    pub fn push(&self, operation: Operation<D>) {
        self.operations.lock().push(operation);
    }

    /// Adds something that happened at one moment and needs no answer.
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

    /// Adds something that was to happen at one moment, and whether it did.
    pub fn mark(&self, process: impl Into<String>, op: D, ok: bool, at: Duration) {
        let begun_ns = nanos(at);
        let ended_ns = cast::saturating::<i64>(begun_ns);
        self.push(Operation { process: process.into(), op, ok, revision: 0, begun_ns, ended_ns });
    }

    /// The lines behind the first `from`.
    pub fn since(&self, from: usize) -> Vec<Operation<D>> {
        self.operations.lock().get(from..).map(<[_]>::to_vec).unwrap_or_default()
    }

    /// All lines so far.
    pub fn operations(&self) -> Vec<Operation<D>> {
        self.operations.lock().clone()
    }
}

/// Writes JSON lines.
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

/// The lines as bytes.
pub fn to_bytes<D: Serialize>(operations: &[Operation<D>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Writing into memory cannot fail, and every key of every map here is text.
    let written = write(operations, &mut bytes);
    debug_assert!(written.is_ok(), "{written:?}");
    bytes
}

/// Reads JSON lines.
pub fn read<D: DeserializeOwned>(text: &str) -> Result<Vec<Operation<D>>, serde_json::Error> {
    text.lines().filter(|line| !line.trim().is_empty()).map(serde_json::from_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_reads_as_outsiders_expect_it_and_comes_back() {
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
