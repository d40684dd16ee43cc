//! Records the live output of a followed job, for the agent to serve (ADR 70).
//!
//! ```text
//!   command ─▶ LiveQueue ─▶ recorder thread ─▶ output/JID ─▶ agent ─▶ master
//!              raw bytes    masks secrets      masked text
//! ```
//!
//! **Invariants.** Only masked text reaches the file. A command never waits for the recorder, and
//! the recorder never waits for a reader. Each stage is bounded, and counts what it drops. The
//! output shows nothing that the return would not.

mod file;

pub use file::{prune, read_page};

use crate::secrets::KnownSecrets;
use file::OutputFile;
use saltern_modules::process::{LiveEntry, LiveQueue, LiveTarget};
use saltern_sls::secrets::{Piece, Secrets, StreamMasker};
use saltern_wire::JobId;
use saltern_wire::live::OutputSource;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// The interval at which the recorder reads the queue.
const RECORD_INTERVAL: Duration = Duration::from_millis(100);

/// The time that the recorder rests for each byte that it has read, in microseconds. It limits the
/// work of masking to a megabyte per second, which is more than a reader fetches.
const REST_MICROS_PER_BYTE: u64 = 1;

/// The longest time for which a job's outcome waits for the last output to be recorded.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle through which a running job adds to its live output.
#[derive(Clone)]
pub struct LiveOutput {
    queue: LiveQueue,
    /// The secrets that the recorder masks.
    secrets: Arc<KnownSecrets>,
}

impl LiveOutput {
    /// Returns the target for these `sources` of a command. `secrets` are those of the calling
    /// engine, which are masked from now on even if they are not stored.
    pub(crate) fn target(&self, sources: &'static [OutputSource], secrets: &Secrets) -> LiveTarget {
        self.hide(secrets);
        LiveTarget { queue: self.queue.clone(), sources }
    }

    /// Masks `secrets` in this job's output from now on.
    pub(crate) fn hide(&self, secrets: &Secrets) {
        self.secrets.hide(secrets.hidden());
    }

    /// Adds a line about the progress of a state run. The caller has masked its secrets.
    pub(crate) fn note(&self, line: &str) {
        self.queue.note(format!("{line}\n"));
    }
}

/// The owner of the thread that records one job's live output.
pub struct Recorder {
    output: LiveOutput,
    /// The channel that stops the thread. Closing it without a message marks the output as
    /// complete.
    stop: mpsc::Sender<()>,
    /// The channel that closes when the thread has finished.
    finished: oneshot::Receiver<()>,
}

impl Recorder {
    /// Starts recording the output of job `jid` in `data_dir`. If the job has recorded output
    /// before, the new output follows it.
    ///
    /// Returns `None` if no thread can be started. The job then runs without live output.
    pub fn start(data_dir: &Path, jid: JobId) -> Option<Self> {
        let secrets = Arc::new(KnownSecrets::load(data_dir));
        let output = LiveOutput { queue: LiveQueue::default(), secrets };
        let (stop, stopped) = mpsc::channel();
        let (finished_sender, finished) = oneshot::channel();

        let input = output.clone();
        let data_dir = data_dir.to_owned();
        let work = move || {
            record(&input, OutputFile::open(&data_dir, jid), &stopped);
            drop(finished_sender);
        };
        std::thread::Builder::new().name("live-output".into()).spawn(work).ok()?;
        Some(Self { output, stop, finished })
    }

    /// Returns the handle for the job's engine.
    pub fn output(&self) -> LiveOutput {
        self.output.clone()
    }

    /// Records the remaining output and marks it as complete. If that takes too long, returns
    /// anyway, and readers are told that the output is incomplete.
    pub async fn finish(self) {
        drop(self.stop);
        let _ = tokio::time::timeout(FINISH_TIMEOUT, self.finished).await;
    }

    /// Records the remaining output of a job that continues after a reboot. Readers keep waiting
    /// for more.
    pub async fn suspend(self) {
        let _ = self.stop.send(());
        self.finish().await;
    }
}

/// Moves the output from the queue to `file`, until `stopped` has a message or is closed.
fn record(input: &LiveOutput, mut file: OutputFile, stopped: &mpsc::Receiver<()>) {
    let secrets = input.secrets.as_ref();
    let mut secrets_version = None;
    let mut streams = BTreeMap::new();
    let mut rest = RECORD_INTERVAL;
    loop {
        let received = stopped.recv_timeout(rest);
        let is_last = received != Err(mpsc::RecvTimeoutError::Timeout);
        let (entries, dropped) = input.queue.take();

        // Any job stores a new secret before a command can print it. So the stored secrets cover
        // the entries if they are read after them.
        secrets.reload_if_changed(&mut secrets_version);

        let mut bytes = 0;
        for entry in entries {
            bytes += record_entry(entry, &mut streams, secrets, &mut file);
        }
        file.skip(dropped);

        // A stream that is still open at the end belongs to a killed job, and may stop in the
        // middle of a secret.
        for (source, masker) in streams.values_mut() {
            let pieces = if is_last { masker.gap(secrets, 0) } else { masker.release(secrets) };
            write(&mut file, *source, pieces);
        }

        match received {
            Err(mpsc::RecvTimeoutError::Disconnected) => return file.finish(),
            Ok(()) => return file.flush(),
            Err(mpsc::RecvTimeoutError::Timeout) => file.flush(),
        }
        rest = RECORD_INTERVAL.max(Duration::from_micros(bytes as u64 * REST_MICROS_PER_BYTE));
    }
}

/// Passes `entry` to the masker of its stream, and writes the output that this releases. `streams`
/// holds the maskers of the open streams. Returns the number of bytes in the entry.
fn record_entry(
    entry: LiveEntry,
    streams: &mut BTreeMap<u64, (OutputSource, StreamMasker)>,
    secrets: &Secrets,
    file: &mut OutputFile,
) -> usize {
    match entry {
        LiveEntry::Note(line) => {
            file.append(OutputSource::State, &secrets.mask(&line));
            line.len()
        }
        LiveEntry::Output { stream, source, dropped, buffer, is_closed } => {
            let (_, mut masker) = streams.remove(&stream).unwrap_or((source, Default::default()));
            let (head, dropped_between, tail) = buffer.into_parts();
            for (dropped_before, bytes) in [(dropped, &head), (dropped_between, &tail)] {
                if dropped_before > 0 {
                    write(file, source, masker.gap(secrets, dropped_before));
                }
                masker.push(bytes);
            }

            if is_closed {
                write(file, source, masker.finish(secrets));
            } else {
                streams.insert(stream, (source, masker));
            }
            head.len() + tail.len()
        }
    }
}

fn write(file: &mut OutputFile, source: OutputSource, pieces: Vec<Piece>) {
    for piece in pieces {
        match piece {
            Piece::Text(text) => file.append(source, &text),
            Piece::Dropped(bytes) => file.skip(bytes),
        }
    }
}
