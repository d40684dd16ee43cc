//! The last pillars of each minion, with what was read to make it.
//!
//! **Invariants.** Nothing is ever invalidated: an entry is compared with the present each time
//! that it is used. So a push costs a rendering only for those minions that read a file which it
//! changed.

use crate::error::Unrendered;
use crate::snapshot::{Revisions, Snapshot};
use saltern_sls::Tree;
use saltern_wire::MinionId;
use saltern_wire::files::ObjectId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Bytes of all entries: 10,000 pillars of the usual size.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// Entries of one minion: its jobs fetch their parts side by side, while targets and pushes ask for
/// other revisions.
const OF_MINION_MAX: usize = 8;

/// For how long an entry stays beside a newer one of its minion: longer than a transfer takes.
const SUPERSEDED_FOR: Duration = Duration::from_secs(300);

/// What it takes to remember that a file was read, in bytes, beyond its path.
const READ_BYTES: usize = 128;

/// What a rendering has looked at, beyond what it was given.
#[derive(Default)]
pub(crate) struct Reads {
    /// By environment and path. That a file is absent counts too.
    pub files: BTreeMap<(String, String), Option<ObjectId>>,
    /// Digests of the lists of files, by environment.
    pub lists: BTreeMap<String, blake3::Hash>,
    /// Whether it asked something whose changes cannot be known: a clock, a command, a server, the
    /// mine.
    pub volatile: bool,
}

pub(crate) fn digest_of(paths: &[String]) -> blake3::Hash {
    blake3::hash(paths.join("\0").as_bytes())
}

/// A [`saltern_wire::pillar::Pillar`], encoded.
pub(crate) struct Rendered {
    pub encoded: Zeroizing<Vec<u8>>,
    pub digest: blake3::Hash,
}

/// What came of one rendering.
pub(crate) struct Entry {
    /// An error is kept for the request that met it, whose caller may have left meanwhile.
    pub result: Result<Arc<Rendered>, Unrendered>,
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
            || self.result.is_ok()
                && self.revisions.keys().eq(snapshot.revisions.keys())
                && files.iter().all(|((environment, path), id)| {
                    snapshot.id(environment, path).is_ok_and(|now| now == *id)
                })
                && lists.iter().all(|(environment, digest)| {
                    snapshot.list(environment).is_ok_and(|now| digest_of(&now) == *digest)
                })
    }

    fn bytes(&self) -> usize {
        let own = self
            .result
            .as_ref()
            .map_or_else(|error| error.cause().len(), |pillar| pillar.encoded.len());

        own + self
            .reads
            .files
            .keys()
            .map(|(environment, path)| environment.len() + path.len() + READ_BYTES)
            .sum::<usize>()
    }
}

/// The oldest entry goes first.
#[derive(Default)]
pub(crate) struct Cache {
    /// The newest first, and never none.
    entries: BTreeMap<MinionId, VecDeque<Arc<Entry>>>,
    bytes: usize,
}

impl Cache {
    /// The newest first.
    pub(crate) fn get(&self, minion: &MinionId) -> VecDeque<Arc<Entry>> {
        self.entries.get(minion).cloned().unwrap_or_default()
    }

    pub(crate) fn put(&mut self, minion: &MinionId, entry: Entry) {
        let own = self.entries.entry(minion.clone()).or_default();
        let kept = own
            .iter()
            .take(OF_MINION_MAX - 1)
            .take_while(|old| entry.made < old.made + SUPERSEDED_FOR)
            .count();
        self.bytes -= own.drain(kept..).map(|old| old.bytes()).sum::<usize>();
        self.bytes += entry.bytes();
        own.push_front(Arc::new(entry));

        while self.bytes > CACHE_BYTES_MAX
            && let Some((minion, own)) =
                self.entries.iter_mut().min_by_key(|(_, own)| own.back().map(|entry| entry.made))
        {
            self.bytes -= own.pop_back().map_or(0, |entry| entry.bytes());
            if own.is_empty() {
                let minion = minion.clone();
                self.entries.remove(&minion);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an entry of 10 bytes that was made at `made`.
    fn entry(made: Duration) -> Entry {
        let encoded = vec![0; 10];
        let rendered = Rendered { digest: blake3::hash(&encoded), encoded: encoded.into() };
        Entry {
            result: Ok(Arc::new(rendered)),
            inputs: blake3::hash(b""),
            revisions: Revisions::new(),
            reads: Reads::default(),
            asked: None,
            made,
        }
    }

    fn times(cache: &Cache, minion: &MinionId) -> Vec<Duration> {
        cache.get(minion).iter().map(|entry| entry.made).collect()
    }

    #[test]
    fn a_minion_keeps_only_its_newest_entries() {
        let minion = MinionId::new("web-1").unwrap();
        let mut cache = Cache::default();
        let made: Vec<_> = (0..20).map(Duration::from_secs).collect();

        for time in &made {
            cache.put(&minion, entry(*time));
        }

        let newest: Vec<_> = made.into_iter().rev().take(OF_MINION_MAX).collect();
        assert_eq!(times(&cache, &minion), newest);
        assert_eq!(cache.bytes, 10 * OF_MINION_MAX);
    }

    #[test]
    fn a_new_entry_drops_the_old_ones_of_its_own_minion_only() {
        let web = MinionId::new("web-1").unwrap();
        let db = MinionId::new("db-1").unwrap();
        let mut cache = Cache::default();
        cache.put(&web, entry(Duration::ZERO));
        cache.put(&db, entry(Duration::ZERO));

        cache.put(&web, entry(SUPERSEDED_FOR));

        assert_eq!(times(&cache, &web), [SUPERSEDED_FOR]);
        assert_eq!(times(&cache, &db), [Duration::ZERO]);
    }
}
