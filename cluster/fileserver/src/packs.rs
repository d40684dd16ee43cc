//! Creates git packs for other masters and serves them in parts.
//!
//! Each other master has at most one open pack for each tree. A pack is written completely before
//! its first part is sent, so the reader can resume at any offset after a broken connection. The
//! pack is deleted when its last part has been sent, or when the reader does not come back in time.

use crate::local::{LocalTree, spool};
use crate::peers::WORKING_AFTER;
use saltern_consensus::mesh::files::FilesReply;
use saltern_system::lock::Mutex;
use saltern_wire::MasterId;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The size of one part of a git pack that is sent to another master, in bytes.
const PART_BYTES: u64 = 512 * 1024;

/// The time for which a git pack is retained after the last request of the master that downloads
/// it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A request for the part of a pack at an offset, with the channel for the reply.
type PartRequest = (u64, oneshot::Sender<Result<FilesReply, String>>);

/// A handle to the task that owns one pack. Dropping the handle ends the task.
struct PackHandle {
    transfer: u64,
    requests: mpsc::Sender<PartRequest>,
}

/// The packs that other masters are downloading from this master, by reader and tree.
pub(crate) struct Packs {
    open: Mutex<BTreeMap<(MasterId, TreeKind), PackHandle>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Packs {
    pub(crate) fn new(tasks: TaskTracker, stop: CancellationToken) -> Self {
        Self { open: Mutex::default(), tasks, stop }
    }

    /// Starts creating a Git pack that the master `reader` will download. The pack has the
    /// revisions `want`, without the objects of `have`.
    ///
    /// This replaces the reader's previous pack of the same tree (files or pillar). Does nothing if
    /// the pack with this `transfer` id already exists.
    pub(crate) fn begin(
        &self,
        local: &Arc<LocalTree>,
        reader: MasterId,
        transfer: u64,
        want: Vec<ObjectId>,
        have: Vec<ObjectId>,
    ) {
        let mut open = self.open.lock();
        open.retain(|_, pack| !pack.requests.is_closed());
        if open.get(&(reader, local.tree)).is_some_and(|pack| pack.transfer == transfer) {
            return;
        }

        // The writer gets only a weak sender, through which it notices that the pack has been
        // replaced.
        let (requests, queue) = mpsc::channel(1);
        let out = PackWriter {
            file: spool(&local.data_dir),
            remaining_bytes: local.writable_bytes(),
            reader: requests.downgrade(),
        };
        open.insert((reader, local.tree), PackHandle { transfer, requests });

        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(serve(
            Arc::clone(local),
            want,
            have,
            out,
            queue,
        )));
    }

    /// Returns the part of `reader`'s pack that begins at `offset`, or `Working` if it is not ready
    /// within a second.
    ///
    /// Fails if the pack has been replaced or deleted, or could not be created.
    pub(crate) async fn read(
        &self,
        tree: TreeKind,
        reader: MasterId,
        transfer: u64,
        offset: u64,
    ) -> Result<FilesReply, String> {
        let part = async {
            let requests = self
                .open
                .lock()
                .get(&(reader, tree))
                .filter(|pack| pack.transfer == transfer)?
                .requests
                .clone();
            let (reply, part) = oneshot::channel();
            requests.send((offset, reply)).await.ok()?;
            part.await.ok()
        };

        match tokio::time::timeout(WORKING_AFTER, part).await {
            Ok(part) => part.unwrap_or_else(|| {
                Err("the prepared download is no longer available on that master; the download of \
                     the file revisions is retried"
                    .into())
            }),
            Err(_) => Ok(FilesReply::Working),
        }
    }
}

/// Creates a Git pack for another master and then answers that master's requests for its parts. The
/// pack has the commits `want`, without the objects of `have`.
///
/// Returns when the last part has been sent, the reader has been idle for too long, or the pack has
/// been replaced.
async fn serve(
    local: Arc<LocalTree>,
    want: Vec<ObjectId>,
    have: Vec<ObjectId>,
    mut out: PackWriter,
    mut queue: mpsc::Receiver<PartRequest>,
) {
    let pack = local
        .with_repository(move |repository| {
            repository.pack(&want, &have, &mut out).map(|()| out.file)
        })
        .await;
    let pack = pack.map(|file| Arc::new(Mutex::new(file)));

    // If creating the pack failed, the error is the reply. `size` is the size of the whole pack.
    while let Ok(Some((offset, reply))) = tokio::time::timeout(IDLE_TIMEOUT, queue.recv()).await {
        let part = match pack.clone() {
            Ok(file) => local.with_repository(move |_| Ok(read_part(&file, offset)?)).await,
            Err(error) => Err(error),
        };

        let has_more =
            part.as_ref().is_ok_and(|(size, _)| offset.saturating_add(PART_BYTES) < *size);
        let part = part
            .map(|(size, data)| FilesReply::Part { size, data })
            .map_err(|error| error.to_string());
        if reply.send(part).is_ok() && !has_more {
            return;
        }
    }
}

/// Returns the total size of the pack in `file` and the part that begins at `offset`.
fn read_part(file: &Mutex<SpooledTempFile>, offset: u64) -> io::Result<(u64, Vec<u8>)> {
    let file = &mut *file.lock();
    let size = file.seek(SeekFrom::End(0))?;
    let mut data = Vec::new();
    file.seek(SeekFrom::Start(offset.min(size)))?;
    file.take(PART_BYTES).read_to_end(&mut data)?;
    Ok((size, data))
}

/// A writer for a pack under construction. Writing fails if it would use the disk's reserve, or if
/// the reader has requested a different pack meanwhile.
struct PackWriter {
    file: SpooledTempFile,
    /// The number of bytes that may still be written to disk.
    remaining_bytes: u64,
    /// The reader's request channel, which closes when the pack is no longer wanted.
    reader: mpsc::WeakSender<PartRequest>,
}

impl Write for PackWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.reader.upgrade().is_none_or(|reader| reader.is_closed()) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }

        // Only count bytes once the buffer has spilled from memory to disk.
        if self.file.is_rolled() {
            self.remaining_bytes = self
                .remaining_bytes
                .checked_sub(bytes.len() as u64)
                .ok_or(io::ErrorKind::StorageFull)?;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
