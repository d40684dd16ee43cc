//! Moves objects between a master and this host: many small ones in a message, a large one in pipelined parts.
//!
//! **Invariant.** A master sends only what was asked for, and at most [`WINDOW`] parts are asked for at a time.

use super::cache::{Cache, id_of};
use crate::masters::{Masters, Pending, WINDOW};
use saltern_wire::fetch::{FileAnswer, FileCall, ObjectName, Part, Push, Read};
use saltern_wire::files::{ObjectId, ObjectKind};
use saltern_wire::limits::{FETCH_PART_BYTES_MAX, FILE_BYTES_MAX, OBJECTS_PER_READ_MAX};
use saltern_wire::session::{Answer, Call};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

/// How often a push may make no progress: each change of masters sets it back.
const SETBACKS_MAX: u32 = 8;

/// Whole parts after which twice their length is tried. It doubles with each cut: a trial costs a slow link its session.
const WHOLE_PARTS_MIN: u32 = 8;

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
            for (object, first) in asked.iter().zip(parts(self.read(asked, 0, FETCH_PART_BYTES_MAX))?) {
                self.cache.add(object.kind, object.id, |file, held| self.complete(object, &first, file, held))?;
                lacking = &lacking[1..];
            }
        }
        Ok(())
    }

    /// Those of `wanted` that have at most `bytes_max`. The master is asked for the sizes of those that are not cached.
    pub(super) fn at_most(&self, wanted: Vec<Wanted>, bytes_max: u64) -> io::Result<Vec<Wanted>> {
        let (mut small, mut unknown) = (Vec::new(), Vec::new());
        for object in wanted {
            match self.cache.path(object.id).metadata() {
                Ok(cached) => small.extend((cached.len() <= bytes_max).then_some(object)),
                Err(_) => unknown.push(object),
            }
        }
        while !unknown.is_empty() {
            let sizes = parts(self.read(&unknown[..unknown.len().min(OBJECTS_PER_READ_MAX)], 0, 0))?;
            let answered = unknown.drain(..sizes.len().min(unknown.len())).zip(sizes);
            small.extend(answered.filter(|(_, part)| part.size <= bytes_max).map(|(object, _)| object));
        }
        Ok(small)
    }

    /// Appends the rest of an object to the `held` bytes of `file`.
    fn complete(&self, object: &Wanted, first: &Part, mut file: &File, mut held: u64) -> io::Result<()> {
        if held == 0 {
            file.write_all(&first.body)?;
            held = first.body.len() as u64;
        }
        let (mut pending, mut offset, mut length) = (VecDeque::new(), held, PartLength::new());
        loop {
            while pending.len() < WINDOW && offset < first.size {
                pending.push_back((length.bytes, self.read(std::slice::from_ref(object), offset, length.bytes)));
                offset += length.bytes as u64;
            }
            let Some((asked, next)) = pending.pop_front() else { return Ok(()) };
            let Part { body, .. } = parts(next)?.pop().filter(|part| !part.body.is_empty()).ok_or_else(unfitting)?;
            file.write_all(&body)?;
            held += body.len() as u64;
            if body.len() == asked {
                length.handle_whole();
            } else {
                // The agent asks for less where a link is slow. What is on its way then begins at the wrong places.
                length.handle_cut(body.len());
                pending.clear();
                offset = held;
            }
        }
    }

    fn read(&self, objects: &[Wanted], offset: u64, length: usize) -> Pending<'_> {
        let objects = objects.iter().map(|object| object.name.clone()).collect();
        send(self.masters, FileCall::Read(Read { revision: self.revision, objects, offset, length }))
    }
}

/// How much to ask for at a time: what the link has carried last, and more again after a while.
struct PartLength {
    bytes: usize,
    whole_parts: u32,
    whole_parts_needed: u32,
}

impl PartLength {
    fn new() -> Self {
        Self { bytes: FETCH_PART_BYTES_MAX, whole_parts: 0, whole_parts_needed: WHOLE_PARTS_MIN }
    }

    fn handle_whole(&mut self) {
        self.whole_parts += 1;
        if self.whole_parts >= self.whole_parts_needed {
            (self.bytes, self.whole_parts) = ((self.bytes * 2).min(FETCH_PART_BYTES_MAX), 0);
        }
    }

    fn handle_cut(&mut self, bytes: usize) {
        *self = Self { bytes, whole_parts: 0, whole_parts_needed: self.whole_parts_needed.saturating_mul(2) };
    }
}

/// Sends `file` to a master, which keeps it under `path`. Gives that master's name.
pub fn push(masters: &dyn Masters, file: &File, path: &str) -> io::Result<String> {
    let (size, id) = (file.metadata()?.len(), id_of(file, ObjectKind::Blob)?);
    let (mut offset, mut setbacks) = (0, 0);
    while setbacks < SETBACKS_MAX {
        let mut body = vec![0; usize::try_from(size - offset).unwrap_or(usize::MAX).min(FETCH_PART_BYTES_MAX)];
        file.read_exact_at(&mut body, offset)?;
        let call = FileCall::Push(Push { path: path.into(), id, offset, part: Part { size, body } });
        let FileAnswer::Received { master, bytes } = file_answer(send(masters, call))? else { return Err(unfitting()) };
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
    if let Answer::Files(answer) = pending().map_err(io::Error::other)? { Ok(answer) } else { Err(unfitting()) }
}

fn parts(pending: Pending<'_>) -> io::Result<Vec<Part>> {
    let FileAnswer::Parts(parts) = file_answer(pending)? else { return Err(unfitting()) };
    if parts.is_empty() || parts.iter().any(|part| part.size > FILE_BYTES_MAX) { Err(unfitting()) } else { Ok(parts) }
}

pub(super) fn unfitting() -> io::Error {
    io::Error::other("the master's answer does not fit the question")
}
