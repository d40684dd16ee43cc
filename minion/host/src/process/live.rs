//! Copies the output of running commands into a queue, for the live output of a job.
//!
//! **Invariant.** Writing to the queue never waits for its reader, and the queue is bounded. Output
//! that does not fit is counted and dropped.
//!
//! The queue holds raw bytes. Its reader has to mask the secrets in them.

use super::output::OutputBuffer;
use saltern_wire::live::OutputSource;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The number of bytes of one stream that the queue holds. If there are more, it keeps the first
/// and the last ones.
const STREAM_BYTES_MAX: usize = 512 << 10;

/// The number of queued bytes from which no further stream gets an entry.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The number of entries from which no further stream or note gets one. A fast state run writes
/// about a thousand notes before the queue is read again.
const ENTRIES_MAX: usize = 8192;

/// The live output of a job that has not been recorded yet. Clones share one queue.
#[derive(Debug, Clone, Default)]
pub struct LiveQueue(Arc<Mutex<QueueState>>);

#[derive(Debug, Default)]
struct QueueState {
    entries: Vec<LiveEntry>,
    /// The number of bytes that `entries` hold.
    bytes: usize,
    /// The number of dropped bytes that belong to no entry.
    dropped: u64,
    /// The number of streams that have been opened.
    streams: u64,
}

/// An item of a [`LiveQueue`].
#[derive(Debug)]
pub enum LiveEntry {
    /// A line about the progress of a state run.
    Note(String),
    /// The bytes that a command has written to one of its streams since the queue was last read.
    Output {
        /// The number of the stream, which is unique within the job.
        stream: u64,
        /// Whether the stream is the standard output or the standard error.
        source: OutputSource,
        /// The number of bytes that were dropped before those in `buffer`.
        dropped: u64,
        /// The bytes.
        buffer: OutputBuffer,
        /// Whether the stream has ended.
        is_closed: bool,
    },
}

impl LiveQueue {
    /// Adds a line about the progress of a state run.
    pub fn note(&self, line: String) {
        let mut state = self.lock();
        if state.is_full() {
            state.dropped += line.len() as u64;
        } else {
            state.bytes += line.len();
            state.entries.push(LiveEntry::Note(line));
        }
    }

    /// Empties the queue. Returns its entries, and the number of further bytes that were dropped.
    pub fn take(&self) -> (Vec<LiveEntry>, u64) {
        let mut state = self.lock();
        state.bytes = 0;
        (std::mem::take(&mut state.entries), std::mem::take(&mut state.dropped))
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueueState {
    fn is_full(&self) -> bool {
        self.bytes >= QUEUE_BYTES_MAX || self.entries.len() >= ENTRIES_MAX
    }
}

/// The queue to which a command's output is copied, and the streams that are copied.
#[derive(Debug, Clone)]
pub struct LiveTarget {
    /// The job's queue.
    pub queue: LiveQueue,
    /// The streams to copy.
    pub sources: &'static [OutputSource],
}

impl LiveTarget {
    /// Opens a stream for the command's `source`. Returns `None` if that source is not copied.
    pub(super) fn open(&self, source: OutputSource) -> Option<LiveStream> {
        if !self.sources.contains(&source) {
            return None;
        }

        let mut state = self.queue.lock();
        state.streams += 1;
        let queue = self.queue.clone();
        Some(LiveStream { queue, number: state.streams, source, dropped: 0, was_queued: false })
    }
}

/// The writing end of one stream of a command.
///
/// A stream that is dropped without [`LiveStream::close`] was cut off, possibly in the middle of a
/// secret. It stays open for the reader, which therefore never shows its unfinished end.
pub(super) struct LiveStream {
    queue: LiveQueue,
    number: u64,
    source: OutputSource,
    /// The number of bytes that were dropped since the stream's last entry.
    dropped: u64,
    /// Whether the stream has ever had an entry, so that the reader has to learn of its end.
    was_queued: bool,
}

impl LiveStream {
    /// Appends the next bytes of the stream.
    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.append(bytes, false);
    }

    /// Ends the stream, after the command has closed it.
    pub(super) fn close(mut self) {
        self.append(&[], true);
    }

    /// Appends `bytes` to the stream's entry, and marks the entry as the last one if `closes`.
    fn append(&mut self, bytes: &[u8], closes: bool) {
        let state = &mut *self.queue.lock();
        let number = self.number;
        let is_own = |entry: &LiveEntry| match entry {
            LiveEntry::Output { stream, .. } => *stream == number,
            LiveEntry::Note(_) => false,
        };

        let position = match state.entries.iter().rposition(is_own) {
            Some(position) => position,
            None if closes && !self.was_queued => return,
            None if !closes && state.is_full() => {
                self.dropped += bytes.len() as u64;
                return;
            }
            None => {
                self.was_queued = true;
                state.entries.push(LiveEntry::Output {
                    stream: number,
                    source: self.source,
                    dropped: std::mem::take(&mut self.dropped),
                    buffer: OutputBuffer::new(STREAM_BYTES_MAX),
                    is_closed: false,
                });
                state.entries.len() - 1
            }
        };

        if let LiveEntry::Output { buffer, is_closed, .. } = &mut state.entries[position] {
            let retained_before = buffer.retained();
            buffer.feed(bytes);
            state.bytes += buffer.retained() - retained_before;
            *is_closed = closes;
        }
    }
}

impl Drop for LiveStream {
    fn drop(&mut self) {
        self.queue.lock().dropped += self.dropped;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_nobody_reads_is_bounded_and_counts_what_it_drops() {
        let target = LiveTarget { queue: LiveQueue::default(), sources: &[OutputSource::Stdout] };
        assert!(target.open(OutputSource::Stderr).is_none());

        let megabyte = vec![b'x'; 1 << 20];
        for _ in 0..50 {
            let mut stream = target.open(OutputSource::Stdout).expect("stdout is copied");
            stream.feed(&megabyte);
            stream.close();
        }

        let (entries, mut lost) = target.queue.take();
        let mut retained = 0;
        for entry in entries {
            let LiveEntry::Output { buffer, dropped, is_closed, .. } = entry else { continue };
            assert!(is_closed);
            retained += buffer.retained();
            lost += dropped + buffer.into_parts().1;
        }
        assert_eq!(retained, QUEUE_BYTES_MAX);
        assert_eq!(retained as u64 + lost, 50 << 20);
    }
}
