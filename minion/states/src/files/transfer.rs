//! Moves objects between a master and this host: many small ones in a message, a large one in
//! pipelined parts.
//!
//! **Invariant.** A master sends only what was asked for, and no more is asked for at a time than
//! the [`Window`] allows.

use super::cache::{Cache, id_of};
use super::window::Window;
use crate::masters::{Masters, Pending, READS_MAX};
use parking_lot::Mutex;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::cast;
use saltern_wire::fetch::{FileAnswer, FileCall, ObjectName, Part, Push, Read};
use saltern_wire::files::{ObjectId, ObjectKind};
use saltern_wire::io::Clock;
use saltern_wire::limits::{FETCH_PART_BYTES_MAX, FILE_BYTES_MAX, OBJECTS_PER_READ_MAX};
use saltern_wire::session::{Answer, Call};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// How often a push may make no progress: each change of masters sets it back.
const SETBACKS_MAX: u32 = 8;

/// An object: by what it is asked for, and by what it is checked.
pub(super) struct Wanted {
    pub name: ObjectName,
    pub kind: ObjectKind,
    pub id: ObjectId,
}

/// Fetches objects of one revision.
pub(super) struct Transfer<'a> {
    pub masters: &'a dyn Masters,
    pub cache: &'a Cache,
    pub revision: ObjectId,
    /// Shared by the transfers of one revision, so that each file starts with what the last one has
    /// learned of the link.
    pub window: &'a Mutex<Window>,
    pub clock: SystemClock,
}

/// A read whose answer has not been taken yet.
struct Request<'a> {
    pending: Pending<'a>,
    /// The bytes that were asked for.
    length: usize,
    sent: Duration,
}

impl Transfer<'_> {
    /// Brings into the cache what it lacks of `wanted`.
    pub(super) fn fetch(&self, mut wanted: Vec<Wanted>) -> io::Result<()> {
        self.cache.open()?;
        let mut seen = BTreeSet::new();
        wanted.retain(|object| seen.insert(object.id) && !self.cache.has(object.kind, object.id));

        let mut lacking = wanted.as_slice();
        while !lacking.is_empty() {
            let asked = &lacking[..lacking.len().min(OBJECTS_PER_READ_MAX)];
            let request = self.read(asked, 0, self.window().single_request_bytes());
            for (object, first) in asked.iter().zip(self.receive(request)?) {
                self.cache.add(object.kind, object.id, |file, held| {
                    self.complete(object, &first, file, held)
                })?;
                lacking = &lacking[1..];
            }
        }

        Ok(())
    }

    /// Those of `wanted` that have at most `bytes_max`. The master is asked for the sizes of those
    /// that are not cached.
    pub(super) fn at_most(&self, wanted: Vec<Wanted>, bytes_max: u64) -> io::Result<Vec<Wanted>> {
        let mut small = Vec::new();
        let mut unknown = Vec::new();
        for object in wanted {
            match self.cache.path(object.id).metadata() {
                Ok(cached) => small.extend((cached.len() <= bytes_max).then_some(object)),
                Err(_) => unknown.push(object),
            }
        }

        while !unknown.is_empty() {
            let sizes =
                self.receive(self.read(&unknown[..unknown.len().min(OBJECTS_PER_READ_MAX)], 0, 0))?;
            let answered = unknown.drain(..sizes.len().min(unknown.len())).zip(sizes);
            small.extend(
                answered.filter(|(_, part)| part.size <= bytes_max).map(|(object, _)| object),
            );
        }

        Ok(small)
    }

    /// Appends the rest of an object to the `held` bytes of `file`.
    fn complete(
        &self,
        object: &Wanted,
        first: &Part,
        mut file: &File,
        mut held: u64,
    ) -> io::Result<()> {
        if held == 0 {
            file.write_all(&first.body)?;
            held = first.body.len() as u64;
        }

        let mut requests: VecDeque<Request<'_>> = VecDeque::new();
        let mut requested_bytes = 0;
        loop {
            // Fill the window.
            let window = self.window();
            while requests.len() < READS_MAX && window.has_room(requested_bytes) {
                let offset = held + requested_bytes as u64;
                let remaining = cast::saturating::<usize>(first.size.saturating_sub(offset));
                if remaining == 0 {
                    break;
                }

                let length = window.part_bytes().min(remaining);
                requests.push_back(self.read(std::slice::from_ref(object), offset, length));
                requested_bytes += length;
            }

            // Append the oldest part.
            let Some(request) = requests.pop_front() else { return Ok(()) };
            let length = request.length;
            let part = self
                .receive(request)?
                .pop()
                .filter(|part| !part.body.is_empty())
                .ok_or_else(unfitting)?;
            file.write_all(&part.body)?;
            held += part.body.len() as u64;
            requested_bytes -= length;

            // A master may send less than was asked for. The other requests then begin at the wrong
            // offsets.
            if part.body.len() != length {
                requests.clear();
                requested_bytes = 0;
                *self.window.lock() = Window::default();
            }
        }
    }

    fn read(&self, objects: &[Wanted], offset: u64, length: usize) -> Request<'_> {
        let objects = objects.iter().map(|object| object.name.clone()).collect();
        let read = Read { revision: self.revision, objects, offset, length };
        Request {
            sent: self.clock.monotonic(),
            pending: send(self.masters, FileCall::Read(read)),
            length,
        }
    }

    /// Waits for the answer to `request`, and adapts the window to how long it took.
    fn receive(&self, request: Request<'_>) -> io::Result<Vec<Part>> {
        let parts = parts(request.pending)?;

        let bytes = parts.iter().map(|part| part.body.len()).sum();
        let latency = self.clock.monotonic().saturating_sub(request.sent);
        self.window.lock().handle_answer(bytes, latency);
        Ok(parts)
    }

    fn window(&self) -> Window {
        *self.window.lock()
    }
}

/// Sends `file` to a master, which keeps it under `path`. Gives that master's name.
pub fn push(masters: &dyn Masters, file: &File, path: &str) -> io::Result<String> {
    let size = file.metadata()?.len();
    let id = id_of(file, ObjectKind::Blob)?;
    let mut offset = 0;
    let mut setbacks = 0;
    while setbacks < SETBACKS_MAX {
        let mut body = vec![0; cast::saturating::<usize>(size - offset).min(FETCH_PART_BYTES_MAX)];
        file.read_exact_at(&mut body, offset)?;
        let call =
            FileCall::Push(Push { path: path.into(), id, offset, part: Part { size, body } });
        let FileAnswer::Received { master, bytes } = file_answer(send(masters, call))? else {
            return Err(unfitting());
        };
        if bytes >= size {
            return Ok(master);
        }

        setbacks += u32::from(bytes <= offset);
        offset = bytes;
    }

    Err(io::Error::other("the minion changed masters too often meanwhile: try again"))
}

pub(super) fn send(masters: &dyn Masters, call: FileCall) -> Pending<'_> {
    masters.send(Call::Files(call))
}

pub(super) fn file_answer(pending: Pending<'_>) -> io::Result<FileAnswer> {
    if let Answer::Files(answer) = pending().map_err(io::Error::other)? {
        Ok(answer)
    } else {
        Err(unfitting())
    }
}

fn parts(pending: Pending<'_>) -> io::Result<Vec<Part>> {
    let FileAnswer::Parts(parts) = file_answer(pending)? else { return Err(unfitting()) };
    if parts.is_empty() || parts.iter().any(|part| part.size > FILE_BYTES_MAX) {
        Err(unfitting())
    } else {
        Ok(parts)
    }
}

pub(super) fn unfitting() -> io::Error {
    io::Error::other("the master's answer does not fit the question")
}
