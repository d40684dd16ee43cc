//! Large files, laid out as plain files: git cannot read from the middle of an object.
//!
//! **Invariants.** A part is served as soon as it is written, so no minion waits for the end of a
//! gigabyte. The files have no names: the kernel frees their room when they leave the cache, and
//! after a crash.

use crate::handle::Files;
use saltern_repository::{Recent, RepositoryError};
use saltern_wire::files::{ObjectId, TreeKind};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Bytes of all files that are laid out.
const BYTES_MAX: u64 = 4 << 30;

/// Files that are laid out: each holds a descriptor.
const FILES_MAX: u64 = 64;

/// Files that are being written at one time: each takes a process of git, and a core.
const WRITERS_MAX: usize = 2;

/// How long a file stays: a rollout is over by then, and the disk is the log's.
const KEEP: Duration = Duration::from_secs(30 * 60);

#[derive(Clone)]
pub(super) struct LargeFiles {
    files: Files,
    dir: PathBuf,
    plain: Arc<Recent<Plain>>,
    writers: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// One file, and how many of its bytes are written.
#[derive(Clone)]
struct Plain {
    file: Arc<File>,
    written: watch::Receiver<u64>,
}

/// Writes a [`Plain`] file for as long as it is cached or read.
struct Writer {
    file: Arc<File>,
    written: watch::Sender<u64>,
    stop: CancellationToken,
}

impl LargeFiles {
    pub(super) fn new(
        files: Files,
        dir: &Path,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let plain = Arc::new(Recent::new(BYTES_MAX));
        let writers = Arc::new(Semaphore::new(WRITERS_MAX));
        Self { files, dir: dir.into(), plain, writers, tasks: tasks.clone(), stop: stop.clone() }
    }

    /// Some bytes of the blob `id`, which has `size` in all.
    pub(super) async fn read(
        &self,
        id: ObjectId,
        size: u64,
        range: Range<u64>,
    ) -> Result<Vec<u8>, RepositoryError> {
        let Plain { file, mut written } =
            self.plain.get(id).map_or_else(|| self.begin(id, size), Ok)?;
        written
            .wait_for(|written| *written >= range.end)
            .await
            .map_err(|_| RepositoryError::Missing(id))?;
        let mut body = vec![0; (range.end - range.start) as usize];
        self.files
            .with(TreeKind::Files, move |_| {
                Ok(file.read_exact_at(&mut body, range.start).map(|()| body)?)
            })
            .await
    }

    fn begin(&self, id: ObjectId, size: u64) -> io::Result<Plain> {
        // The log is on the same disk.
        let room = self.files.consensus().space().room();
        if room.free_bytes.saturating_sub(size) < room.reserve_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let file = Arc::new(tempfile::tempfile_in(&self.dir)?);
        let (tell, written) = watch::channel(0);
        let writer = Writer { file: Arc::clone(&file), written: tell, stop: self.stop.clone() };
        let plain = self.plain.insert(id, Plain { file, written }, size.max(BYTES_MAX / FILES_MAX));
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(self.clone().lay_out(id, writer)));
        Ok(plain)
    }

    async fn lay_out(self, id: ObjectId, mut writer: Writer) {
        let readers = writer.written.clone();
        let write_and_keep = async {
            let turn = self.writers.acquire().await;
            let copied = self
                .files
                .with(TreeKind::Files, move |repository| repository.copy(id, &mut writer))
                .await;
            drop(turn);

            match copied {
                Ok(()) => tokio::time::sleep(KEEP).await,
                Err(error) => {
                    tracing::warn!(%id, %error, "a large file cannot be laid out for minions")
                }
            }
        };

        tokio::select! {
            biased;
            () = readers.closed() => {}
            () = write_and_keep => self.plain.remove(id),
        }
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written.is_closed() || self.stop.is_cancelled() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let count = self.file.write(bytes)?;
        self.written.send_modify(|written| *written += count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
