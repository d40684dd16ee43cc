//! The stream of the [live output](saltern_wire::live) of a job.

use saltern_wire::MinionId;
use saltern_wire::live::OutputChunk;
use serde::{Deserialize, Serialize};

/// A server-sent event of `GET /v1/jobs/{jid}/output`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum OutputEvent {
    /// A minion has printed something.
    Output {
        /// The minion that printed the text.
        minion: MinionId,
        /// The text and its position.
        #[serde(flatten)]
        chunk: OutputChunk,
    },
    /// A part of a minion's output was dropped, because it came faster than it was read.
    Dropped {
        /// The minion whose output has the gap.
        minion: MinionId,
        /// The offset at which the gap begins.
        offset: u64,
        /// The length of the gap, in bytes.
        bytes: u64,
    },
    /// No more output follows from a minion.
    End {
        /// The minion whose job has ended.
        minion: MinionId,
        /// Whether the stream has accounted for all of the minion's output, as text or as gaps.
        complete: bool,
    },
    /// No more output follows from any minion. This is the last event of the stream.
    Done,
}
