//! Transfers git objects between a master and this minion. Many small objects share one message,
//! and a large object is fetched in pipelined parts.
//!
//! A master sends only the bytes that the minion requests. The minion never has more bytes
//! outstanding than its [`Window`] allows.

use super::cache::{ObjectCache, hash_object_file};
use super::window::Window;
use crate::masters::{Masters, Pending, READS_MAX};
use parking_lot::Mutex;
use saltern_system::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::fetch::{
    FileRequest, FileResponse, FileUploadPart, ObjectName, ObjectPart, ObjectReadRequest,
};
use saltern_wire::files::{ObjectId, ObjectKind};
use saltern_wire::io::Clock;
use saltern_wire::limits::{FETCH_PART_BYTES_MAX, FILE_BYTES_MAX, OBJECTS_PER_READ_MAX};
use saltern_wire::session::{Call, CallResponse};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The number of responses without progress after which a file upload gives up. Such a response
/// comes when the minion switches to another master, which lacks the parts that were already sent.
const SETBACKS_MAX: u32 = 8;

/// A git object to fetch. The master looks it up by `name`, and the minion verifies its content
/// against `kind` and `id`.
pub(super) struct WantedObject {
    pub name: ObjectName,
    pub kind: ObjectKind,
    pub id: ObjectId,
}

/// A downloader that fetches the git objects of one commit of the state tree from the masters into
/// the minion's cache.
pub(super) struct Transfer<'a> {
    pub masters: &'a dyn Masters,
    pub cache: &'a ObjectCache,
    pub revision: ObjectId,
    /// The flow-control window. All transfers of one revision share it, so that each file starts
    /// with the size that earlier files found suitable for the link.
    pub window: &'a Mutex<Window>,
    pub clock: SystemClock,
}

/// A read request that was sent to a master, and whose response has not been collected yet.
struct PendingRead<'a> {
    pending: Pending<'a>,
    /// The number of bytes requested.
    length: usize,
    /// The monotonic time at which the request was sent.
    sent: Duration,
}

impl Transfer<'_> {
    /// Downloads those `wanted` objects that are not in the cache yet.
    ///
    /// Fails if no master responds, a response is invalid, or the cache cannot be written.
    pub(super) fn fetch(&self, mut wanted: Vec<WantedObject>) -> io::Result<()> {
        self.cache.open()?;
        let mut seen = BTreeSet::new();
        wanted.retain(|object| seen.insert(object.id) && !self.cache.has(object.kind, object.id));

        // Request the first parts of many objects at once, then finish each object. A response may
        // cover only some of the objects, and the others are requested again.
        let mut missing = wanted.as_slice();
        while !missing.is_empty() {
            let batch = &missing[..missing.len().min(OBJECTS_PER_READ_MAX)];
            let request = self.send_read(batch, 0, self.window().single_request_bytes());
            for (object, first_part) in batch.iter().zip(self.receive(request)?) {
                self.cache.add(object.kind, object.id, |file, downloaded| {
                    self.download_rest(object, &first_part, file, downloaded)
                })?;
                missing = &missing[1..];
            }
        }

        Ok(())
    }

    /// Returns those `wanted` objects that have at most `bytes_max` bytes. The sizes of objects
    /// that are not cached are requested from a master.
    pub(super) fn filter_by_size(
        &self,
        wanted: Vec<WantedObject>,
        bytes_max: u64,
    ) -> io::Result<Vec<WantedObject>> {
        let mut small = Vec::new();
        let mut uncached = Vec::new();
        for object in wanted {
            match self.cache.path(object.id).metadata() {
                Ok(cached) => small.extend((cached.len() <= bytes_max).then_some(object)),
                Err(_) => uncached.push(object),
            }
        }

        // A read of zero bytes returns only the sizes of the objects.
        while !uncached.is_empty() {
            let batch = &uncached[..uncached.len().min(OBJECTS_PER_READ_MAX)];
            let (offset, length) = (0, 0);
            let sizes = self.receive(self.send_read(batch, offset, length))?;
            let objects_with_sizes = uncached.drain(..sizes.len().min(uncached.len())).zip(sizes);
            small.extend(
                objects_with_sizes
                    .filter(|(_, part)| part.size <= bytes_max)
                    .map(|(object, _)| object),
            );
        }

        Ok(small)
    }

    /// Downloads the rest of `object` and appends it to `file`, which already holds `downloaded`
    /// bytes.
    ///
    /// `first_part` is the master's response for offset 0, which also gives the object's total
    /// size. Further parts are requested in a pipeline, as far as the flow-control window allows.
    fn download_rest(
        &self,
        object: &WantedObject,
        first_part: &ObjectPart,
        mut file: &File,
        mut downloaded: u64,
    ) -> io::Result<()> {
        if downloaded == 0 {
            file.write_all(&first_part.body)?;
            downloaded = first_part.body.len() as u64;
        }

        let mut requests: VecDeque<PendingRead<'_>> = VecDeque::new();
        let mut requested_bytes = 0;
        loop {
            // Fill the window.
            let window = self.window();
            while requests.len() < READS_MAX && window.can_request_more(requested_bytes) {
                let offset = downloaded + requested_bytes as u64;
                let remaining = cast::saturating::<usize>(first_part.size.saturating_sub(offset));
                if remaining == 0 {
                    break;
                }

                let length = window.part_bytes().min(remaining);
                requests.push_back(self.send_read(std::slice::from_ref(object), offset, length));
                requested_bytes += length;
            }

            // Append the oldest part.
            let Some(request) = requests.pop_front() else { return Ok(()) };
            let length = request.length;
            let part = self
                .receive(request)?
                .pop()
                .filter(|part| !part.body.is_empty())
                .ok_or_else(unexpected_response)?;
            file.write_all(&part.body)?;
            downloaded += part.body.len() as u64;
            requested_bytes -= length;

            // A master may send fewer bytes than requested. The outstanding requests then have the
            // wrong offsets, so discard them.
            if part.body.len() != length {
                requests.clear();
                requested_bytes = 0;
                *self.window.lock() = Window::default();
            }
        }
    }

    /// Sends a request for up to `length` bytes of `objects`, starting at `offset`. Does not wait
    /// for the response.
    fn send_read(&self, objects: &[WantedObject], offset: u64, length: usize) -> PendingRead<'_> {
        let objects = objects.iter().map(|object| object.name.clone()).collect();
        let read = ObjectReadRequest { revision: self.revision, objects, offset, length };
        PendingRead {
            sent: self.clock.monotonic(),
            pending: send(self.masters, FileRequest::Read(read)),
            length,
        }
    }

    /// Waits for the response to `request` and returns its parts. Also adapts the flow-control
    /// window, which limits the bytes in flight, to the response's latency.
    fn receive(&self, request: PendingRead<'_>) -> io::Result<Vec<ObjectPart>> {
        let parts = wait_for_parts(request.pending)?;

        let bytes = parts.iter().map(|part| part.body.len()).sum();
        let latency = self.clock.monotonic().saturating_sub(request.sent);
        self.window.lock().handle_answer(bytes, latency);
        Ok(parts)
    }

    fn window(&self) -> Window {
        *self.window.lock()
    }
}

/// Uploads `file` to a master in parts. The master stores it under `path`. Returns the name of that
/// master.
///
/// Fails if the file cannot be read, the master rejects it or does not respond, or the minion
/// changes masters too often during the upload.
pub fn push(masters: &dyn Masters, file: &File, path: &str) -> io::Result<String> {
    let size = file.metadata()?.len();
    let id = hash_object_file(file, ObjectKind::Blob)?;
    let mut offset = 0;
    let mut setbacks = 0;
    while setbacks < SETBACKS_MAX {
        let mut body = vec![0; cast::saturating::<usize>(size - offset).min(FETCH_PART_BYTES_MAX)];
        file.read_exact_at(&mut body, offset)?;
        let request = FileRequest::Push(FileUploadPart {
            path: path.into(),
            id: Some(id),
            offset,
            part: ObjectPart { size, body },
        });
        let FileResponse::Received { master, bytes } =
            wait_for_file_response(send(masters, request))?
        else {
            return Err(unexpected_response());
        };
        if bytes >= size {
            return Ok(master);
        }

        // Continue from the length that the master has. After a failover, this may be lower.
        setbacks += u32::from(bytes <= offset);
        offset = bytes;
    }

    Err(io::Error::other("the minion switched masters too often during the upload; try again"))
}

/// Sends a file request to a master without waiting for the response.
pub(super) fn send(masters: &dyn Masters, request: FileRequest) -> Pending<'_> {
    masters.send(Call::Files(request))
}

/// Waits for the response to a file request. Fails if the request failed or the response is of
/// another type.
pub(super) fn wait_for_file_response(pending: Pending<'_>) -> io::Result<FileResponse> {
    if let CallResponse::Files(response) = pending().map_err(io::Error::other)? {
        Ok(response)
    } else {
        Err(unexpected_response())
    }
}

/// Waits for the response to a read request and returns its parts. Fails if there are none, or if
/// an object exceeds the maximum file size.
fn wait_for_parts(pending: Pending<'_>) -> io::Result<Vec<ObjectPart>> {
    let FileResponse::Parts(parts) = wait_for_file_response(pending)? else {
        return Err(unexpected_response());
    };
    if parts.is_empty() || parts.iter().any(|part| part.size > FILE_BYTES_MAX) {
        Err(unexpected_response())
    } else {
        Ok(parts)
    }
}

/// Returns the error for a response that does not match its request.
pub(super) fn unexpected_response() -> io::Error {
    io::Error::other("the master sent an unexpected response to a file request; this is a bug")
}
