//! Packs on their way to other masters.
//!
//! **Invariants.** Each master has at most one pack of a tree here. A pack is made whole before its
//! first part leaves, so that its reader can go on at any offset after a broken link. It goes when
//! its last part has left, or when its reader stays away.

use crate::local::{Local, spool};
use crate::peers::WORKING_AFTER;
use parking_lot::Mutex;
use saltern_consensus::mesh::files::FilesReply;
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

/// Bytes of one part.
const PART_BYTES: u64 = 512 * 1024;

/// How long a pack waits for its reader to come back.
const KEPT_FOR: Duration = Duration::from_secs(120);

/// An offset, and where to send the part that begins there.
type PartRequest = (u64, oneshot::Sender<Result<FilesReply, String>>);

/// The way to the task that owns a pack. Dropping it ends that task.
struct Pack {
    transfer: u64,
    requests: mpsc::Sender<PartRequest>,
}

pub(crate) struct Packs {
    open: Mutex<BTreeMap<(MasterId, TreeKind), Pack>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Packs {
    pub(crate) fn new(tasks: TaskTracker, stop: CancellationToken) -> Self {
        Self { open: Mutex::default(), tasks, stop }
    }

    /// Begins to make a pack for `reader`, unless it is the one that it asked for last.
    pub(crate) fn begin(
        &self,
        local: &Arc<Local>,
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

        let (requests, queue) = mpsc::channel(1);
        let out = Bounded {
            file: spool(&local.data_dir),
            room_bytes: local.room_bytes(),
            reader: requests.downgrade(),
        };
        open.insert((reader, local.tree), Pack { transfer, requests });

        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(serve(
            Arc::clone(local),
            want,
            have,
            out,
            queue,
        )));
    }

    /// The part of `reader`'s pack that begins at `offset`.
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
            Ok(part) => part.unwrap_or_else(|| Err("it no longer has the pack".into())),
            Err(_) => Ok(FilesReply::Working),
        }
    }
}

/// Makes a pack and hands out its parts.
async fn serve(
    local: Arc<Local>,
    want: Vec<ObjectId>,
    have: Vec<ObjectId>,
    mut out: Bounded,
    mut queue: mpsc::Receiver<PartRequest>,
) {
    let made = local
        .with(move |repository| repository.pack(&want, &have, &mut out).map(|()| out.file))
        .await;
    let made = made.map(|file| Arc::new(Mutex::new(file)));
    while let Ok(Some((offset, reply))) = tokio::time::timeout(KEPT_FOR, queue.recv()).await {
        let part = match made.clone() {
            Ok(file) => local.with(move |_| Ok(read_part(&file, offset)?)).await,
            Err(error) => Err(error),
        };
        let more = part.as_ref().is_ok_and(|(size, _)| offset.saturating_add(PART_BYTES) < *size);
        let part = part
            .map(|(size, data)| FilesReply::Part { size, data })
            .map_err(|error| error.to_string());
        if reply.send(part).is_ok() && !more {
            return;
        }
    }
}

/// The size of the whole pack, and one part of it.
fn read_part(file: &Mutex<SpooledTempFile>, offset: u64) -> io::Result<(u64, Vec<u8>)> {
    let file = &mut *file.lock();
    let size = file.seek(SeekFrom::End(0))?;
    let mut data = Vec::new();
    file.seek(SeekFrom::Start(offset.min(size)))?;
    file.take(PART_BYTES).read_to_end(&mut data)?;
    Ok((size, data))
}

/// A pack in the making. It ends at the disk's reserve, and when its reader has asked for another
/// one.
struct Bounded {
    file: SpooledTempFile,
    room_bytes: u64,
    reader: mpsc::WeakSender<PartRequest>,
}

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.reader.upgrade().is_none_or(|reader| reader.is_closed()) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }

        if self.file.is_rolled() {
            self.room_bytes = self
                .room_bytes
                .checked_sub(bytes.len() as u64)
                .ok_or(io::ErrorKind::StorageFull)?;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
