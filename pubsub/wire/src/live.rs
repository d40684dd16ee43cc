//! The live output of a job: the text that its commands print, while they run (ADR 70).
//!
//! A minion keeps the recent output of a job that was submitted with `follow`. Readers pull it one
//! page at a time. Masters only pass the pages on, and nothing enters the Raft log.
//!
//! Every byte of a job's output on one minion has an **offset**, whether it was kept or dropped. A
//! reader therefore detects both a gap and a repetition by comparing offsets.

use crate::JobId;
use serde::{Deserialize, Serialize};

/// The maximum total [weight](OutputChunk::weight) of the chunks in a page. A page shares its
/// session with the minion's returns and pings, so it has to be short.
pub const PAGE_BYTES_MAX: usize = 32 * 1024;

/// The bytes that each chunk counts for in addition to its text. They cover its encoding.
const CHUNK_OVERHEAD_BYTES: usize = 64;

/// The origin of a piece of live output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputSource {
    /// A command's standard output, or both of its streams if the function merges them.
    Stdout,
    /// A command's standard error.
    Stderr,
    /// The state engine, which reports that a state has started or finished.
    State,
}

/// Returns the sources that the live output of a job with this `function` has. A function without
/// any cannot be followed.
///
/// These are the streams that the function's return contains, so permission to read the return
/// covers them.
pub fn sources_of(function: &str) -> &'static [OutputSource] {
    use OutputSource::{State, Stderr, Stdout};

    match function {
        "cmd.run" | "cmd.shell" | "cmd.run_stdout" | "cmd.exec_code" => &[Stdout],
        "cmd.run_stderr" => &[Stderr],
        "cmd.run_all" | "cmd.script" | "cmd.exec_code_all" => &[Stdout, Stderr],
        _ if crate::catalog::is_in_state_module(function) => &[Stdout, Stderr, State],
        _ => &[],
    }
}

/// A piece of live output, with its secrets masked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputChunk {
    /// The number of bytes of output before this chunk, including those that were dropped.
    pub offset: u64,
    /// The origin of the text.
    pub source: OutputSource,
    /// One or more lines. The last one has no line break if it was too long for one chunk, or if
    /// the command printed none.
    pub text: String,
}

impl OutputChunk {
    /// Returns the offset of the first byte after this chunk.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.text.len() as u64)
    }

    /// Returns the number of bytes that this chunk takes of [`PAGE_BYTES_MAX`].
    pub fn weight(&self) -> usize {
        self.text.len() + CHUNK_OVERHEAD_BYTES
    }
}

/// A request for the next page of one minion's live output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputRequest {
    /// The job whose output to read.
    pub jid: JobId,
    /// The offset up to which the reader has the output already.
    pub offset: u64,
}

/// A minion's response to an [`OutputRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPage {
    /// The oldest chunks that the minion has from the requested offset on, in order.
    pub chunks: Vec<OutputChunk>,
    /// The final offset, if the job has ended and this is the last page.
    pub end: Option<u64>,
}

impl OutputPage {
    /// Returns the total [weight](OutputChunk::weight) of the chunks.
    pub fn weight(&self) -> usize {
        self.chunks.iter().map(OutputChunk::weight).sum()
    }

    /// Returns whether this page is within its size limit, and only moves forward from `offset`.
    /// Masters check this, because minions are not trusted.
    pub fn is_valid_from(&self, mut offset: u64) -> bool {
        for chunk in &self.chunks {
            if chunk.offset < offset || chunk.text.is_empty() {
                return false;
            }
            offset = chunk.end();
        }
        self.weight() <= PAGE_BYTES_MAX && self.end.is_none_or(|end| end >= offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(chunks: &[(u64, &str)], end: Option<u64>) -> OutputPage {
        let chunk = |(offset, text): &(u64, &str)| OutputChunk {
            offset: *offset,
            source: OutputSource::Stdout,
            text: (*text).into(),
        };
        OutputPage { chunks: chunks.iter().map(chunk).collect(), end }
    }

    #[test]
    fn a_valid_page_is_short_and_only_moves_forward() {
        assert!(page(&[], None).is_valid_from(5));
        assert!(page(&[(5, "a\n"), (9, "b\n")], Some(20)).is_valid_from(5));

        assert!(!page(&[(4, "a\n")], None).is_valid_from(5));
        assert!(!page(&[(5, "a\n"), (6, "b\n")], None).is_valid_from(5));
        assert!(!page(&[(5, "a\n")], Some(6)).is_valid_from(5));
        assert!(!page(&[(5, "")], None).is_valid_from(5));
        assert!(!page(&[(5, &"x".repeat(PAGE_BYTES_MAX))], None).is_valid_from(5));
    }
}
