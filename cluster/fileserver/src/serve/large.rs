//! Serves large files by extracting them from git into plain temporary files, because git cannot
//! read from the middle of an object.
//!
//! A part is served as soon as it has been extracted, so a minion never waits for the end of a
//! large file. The temporary files have no names. The kernel frees their space when they leave the
//! cache, and also after a crash.

use crate::handle::Files;
use saltern_repository::{ObjectCache, RepositoryError};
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

/// The maximum total size of the large files that are extracted from git into temporary files for
/// serving, in bytes.
const BYTES_MAX: u64 = 4 << 30;

/// The maximum number of large files that are extracted from git into temporary files. Each one
/// uses a file descriptor.
const FILES_MAX: u64 = 64;

/// The maximum number of files that are extracted at the same time. Each extraction uses a git
/// process and a CPU core.
const WRITERS_MAX: usize = 2;

/// The time for which a large file stays extracted from git for serving. A rollout is over by then,
/// and the Raft log needs the space on the same disk.
const RETENTION: Duration = Duration::from_secs(30 * 60);

/// A cache of large git blobs that have been extracted into temporary files.
#[derive(Clone)]
pub(super) struct LargeFiles {
    files: Files,
    dir: PathBuf,
    extracted: Arc<ObjectCache<ExtractedFile>>,
    writers: Arc<Semaphore>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A temporary file that a blob is extracted into, with the number of bytes written so far.
#[derive(Clone)]
struct ExtractedFile {
    file: Arc<File>,
    written: watch::Receiver<u64>,
}

/// The writer of an [`ExtractedFile`]. Writing fails once the file is neither cached nor being
/// read, or the master stops.
struct ExtractionWriter {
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
        let extracted = Arc::new(ObjectCache::new(BYTES_MAX));
        let writers = Arc::new(Semaphore::new(WRITERS_MAX));
        Self {
            files,
            dir: dir.into(),
            extracted,
            writers,
            tasks: tasks.clone(),
            stop: stop.clone(),
        }
    }

    /// Returns the bytes in `range` of the blob `id` of `tree`, whose total size is `size`. Starts
    /// extracting the blob if it is not cached, and waits until the range has been written.
    ///
    /// Fails if the disk is too full or the extraction fails.
    pub(super) async fn read(
        &self,
        tree: TreeKind,
        id: ObjectId,
        size: u64,
        range: Range<u64>,
    ) -> Result<Vec<u8>, RepositoryError> {
        let ExtractedFile { file, mut written } =
            self.extracted.get(id).map_or_else(|| self.start_extraction(tree, id, size), Ok)?;
        written
            .wait_for(|written| *written >= range.end)
            .await
            .map_err(|_| RepositoryError::Missing(id))?;

        let mut body = vec![0; (range.end - range.start) as usize];
        self.files
            .with_repository(tree, move |_| {
                Ok(file.read_exact_at(&mut body, range.start).map(|()| body)?)
            })
            .await
    }

    /// Starts extracting the blob `id` in a background task, and adds the file to the cache. Fails
    /// if that would use the disk's reserve.
    fn start_extraction(
        &self,
        tree: TreeKind,
        id: ObjectId,
        size: u64,
    ) -> io::Result<ExtractedFile> {
        // The reserve is for the Raft log, which is on the same disk.
        let disk = self.files.consensus().space().disk_space();
        if disk.free_bytes.saturating_sub(size) < disk.reserve_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let file = Arc::new(tempfile::tempfile_in(&self.dir)?);
        let (progress, written) = watch::channel(0);
        let writer = ExtractionWriter {
            file: Arc::clone(&file),
            written: progress,
            stop: self.stop.clone(),
        };

        // Every file has a minimum weight in the cache, which also limits the number of files.
        let extracted = self.extracted.insert(
            id,
            ExtractedFile { file, written },
            size.max(BYTES_MAX / FILES_MAX),
        );
        self.tasks.spawn(
            self.stop.clone().run_until_cancelled_owned(self.clone().extract(tree, id, writer)),
        );
        Ok(extracted)
    }

    /// Extracts the blob `id` through `writer`, and removes it from the cache after the retention
    /// time or a failure. Returns early if the file is evicted and has no readers.
    async fn extract(self, tree: TreeKind, id: ObjectId, mut writer: ExtractionWriter) {
        let readers = writer.written.clone();
        let write_and_keep = async {
            let permit = self.writers.acquire().await;
            let copied = self
                .files
                .with_repository(tree, move |repository| repository.copy(id, &mut writer))
                .await;
            drop(permit);

            match copied {
                Ok(()) => tokio::time::sleep(RETENTION).await,
                Err(error) => {
                    tracing::warn!(%id, %error, "cannot extract a large file from the repository \
                                                 to serve it to minions; check this master's disk")
                }
            }
        };

        tokio::select! {
            biased;
            () = readers.closed() => {}
            () = write_and_keep => self.extracted.remove(id),
        }
    }
}

impl Write for ExtractionWriter {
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
