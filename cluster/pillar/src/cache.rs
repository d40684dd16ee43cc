//! The last pillar of each minion, with what was read to make it.
//!
//! **Invariants.** Nothing is ever invalidated: an entry is compared with the present each time that it is used. So a push
//! costs a rendering only for those minions that read a file which it changed.

use crate::snapshot::{Revisions, Snapshot};
use saltern_sls::Tree;
use saltern_wire::MinionId;
use saltern_wire::files::ObjectId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Bytes of all entries: 10,000 pillars of the usual size.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// What it takes to remember that a file was read, in bytes, beyond its path.
const READ_BYTES: usize = 128;

/// What a rendering has looked at, beyond what it was given.
#[derive(Default)]
pub(crate) struct Reads {
    /// By environment and path. That a file is absent counts too.
    pub files: BTreeMap<(String, String), Option<ObjectId>>,
    /// Digests of the lists of files, by environment.
    pub lists: BTreeMap<String, blake3::Hash>,
    /// Whether it asked something whose changes cannot be known: a clock, a command, a server, the mine.
    pub volatile: bool,
}

pub(crate) fn digest_of(paths: &[String]) -> blake3::Hash {
    blake3::hash(paths.join("\0").as_bytes())
}

/// A rendered pillar.
pub(crate) struct Entry {
    /// A [`saltern_wire::pillar::Pillar`].
    pub encoded: Zeroizing<Vec<u8>>,
    pub digest: blake3::Hash,
    /// A digest of what the rendering was given.
    pub inputs: blake3::Hash,
    pub revisions: Revisions,
    pub reads: Reads,
    /// The request of the minion that it was made for.
    pub asked: Option<u64>,
    /// When it was made, by the monotonic clock.
    pub made: Duration,
}

impl Entry {
    /// Whether `snapshot` would give the same answers.
    pub(crate) fn holds_at(&self, snapshot: &Snapshot) -> bool {
        let Reads { files, lists, .. } = &self.reads;
        self.revisions == snapshot.revisions
            || self.revisions.keys().eq(snapshot.revisions.keys())
                && files
                    .iter()
                    .all(|((environment, path), id)| snapshot.id(environment, path).is_ok_and(|now| now == *id))
                && lists
                    .iter()
                    .all(|(environment, digest)| snapshot.list(environment).is_ok_and(|now| digest_of(&now) == *digest))
    }

    fn bytes(&self) -> usize {
        self.encoded.len() + self.reads.files.keys().map(|(_, path)| path.len() + READ_BYTES).sum::<usize>()
    }
}

/// One entry a minion; the oldest goes first.
#[derive(Default)]
pub(crate) struct Cache {
    entries: BTreeMap<MinionId, Arc<Entry>>,
    bytes: usize,
}

impl Cache {
    pub(crate) fn get(&self, minion: &MinionId) -> Option<Arc<Entry>> {
        self.entries.get(minion).cloned()
    }

    pub(crate) fn put(&mut self, minion: MinionId, entry: Arc<Entry>) {
        self.bytes += entry.bytes();
        self.bytes -= self.entries.insert(minion, entry).map_or(0, |before| before.bytes());
        while self.bytes > CACHE_BYTES_MAX
            && let Some(oldest) =
                self.entries.iter().min_by_key(|(_, entry)| entry.made).map(|(minion, _)| minion.clone())
        {
            self.bytes -= self.entries.remove(&oldest).map_or(0, |entry| entry.bytes());
        }
    }
}
