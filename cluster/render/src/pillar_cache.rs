//! Caches the latest pillars of each minion, with a record of what was read to render them.
//!
//! Entries are never invalidated. Instead, each use compares an entry with the current inputs and
//! files. After a push, only the minions whose pillar read a changed file need a new rendering.

use crate::error::RenderError;
use crate::snapshot::{Revisions, Snapshot};
use lru::LruCache;
use saltern_system::lock::Mutex;
use saltern_wire::MinionId;
use saltern_wire::files::ObjectId;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// The maximum total size of the cache, in bytes. This holds 10,000 pillars of typical size.
const CACHE_BYTES_MAX: usize = 256 << 20;

/// The maximum number of cached pillars per minion. A minion needs several, because its jobs fetch
/// their pillars concurrently, while targeting and the checks of pushed files render other
/// revisions of the pillar tree.
const ENTRIES_PER_MINION_MAX: usize = 8;

/// The age at which a cached pillar is dropped when a newer one supersedes it. It is longer than
/// the transfer of a pillar to the minion takes.
const SUPERSEDED_RETENTION: Duration = Duration::from_secs(300);

/// The estimated memory for recording that a cached pillar read one file, in bytes, not counting
/// the path.
const READ_OVERHEAD_BYTES: usize = 128;

/// The files and other data that a pillar rendering has read. They determine whether the cached
/// result is still valid.
#[derive(Default)]
pub(crate) struct Reads {
    /// The git object id of each file that was read, by environment and path. `None` records that
    /// the file did not exist.
    pub files: BTreeMap<(String, String), Option<ObjectId>>,
    /// The digest of each environment's file list, if the rendering has listed its files.
    pub lists: BTreeMap<String, blake3::Hash>,
    /// Whether any environment had `git_pillar` repositories. The first one adds a top file.
    pub has_repositories: bool,
    /// Whether the rendering used a source whose changes cannot be tracked: a clock, a command, a
    /// server or the mine.
    pub volatile: bool,
    /// Whether the rendering decrypted a value or a file, or read from Vault or `sdb`.
    pub has_decrypted: bool,
    /// The answers of Vault and Python as external sources, as JSON, by the digest of their inputs.
    pub answers: HashMap<blake3::Hash, Zeroizing<Vec<u8>>>,
}

/// Returns a digest of a list of file paths.
pub(crate) fn digest_of(paths: &[String]) -> blake3::Hash {
    blake3::hash(paths.join("\0").as_bytes())
}

/// An encoded [`saltern_wire::pillar::Pillar`] with its digest.
pub(crate) struct EncodedPillar {
    pub encoded: Zeroizing<Vec<u8>>,
    pub digest: blake3::Hash,
    /// The pillar's [`saltern_wire::pillar::PillarControls`] as JSON.
    pub controls: Vec<u8>,
    /// The mistakes that were tolerated, with the full text that only admins may see.
    pub warnings: Vec<RenderError>,
}

/// The cached result of one pillar rendering.
pub(crate) struct CacheEntry {
    /// The pillar or the error. An error is cached only for the request that caused it, because the
    /// caller may have timed out and will retry.
    pub result: Result<Arc<EncodedPillar>, RenderError>,
    /// A digest of the rendering's inputs, such as the minion's grains.
    pub inputs: blake3::Hash,
    /// A digest of the inputs that a call chooses, such as `pillarenv`. A call with other arguments
    /// does not supersede the pillar of the minion's regular highstate.
    pub arguments: blake3::Hash,
    /// The revision of each pillar environment for which the entry was last found to be valid.
    pub revisions: Mutex<Revisions>,
    pub reads: Reads,
    /// The id of the minion's request that caused the rendering, if any.
    pub request_id: Option<u64>,
    /// The time of the rendering, on the monotonic clock.
    pub created_at: Duration,
}

impl CacheEntry {
    /// Returns whether this entry is still valid for the pillar files in `snapshot`.
    ///
    /// An entry is valid for the revisions that it was rendered from. A successful entry is also
    /// valid for other revisions of the same environments, if every file and file list that it read
    /// is unchanged.
    pub(crate) fn is_valid_for(&self, snapshot: &Snapshot) -> bool {
        if self.is_known_valid_for(snapshot) {
            return true;
        }

        let Reads { files, lists, has_repositories, .. } = &self.reads;
        let has_same_environments = self.revisions.lock().keys().eq(snapshot.revisions.keys());
        let is_valid = self.result.is_ok()
            && has_same_environments
            && *has_repositories == snapshot.parts().next().is_some()
            && files.iter().all(|((environment, path), id)| {
                snapshot.fingerprint(environment, path).is_ok_and(|current| current == *id)
            })
            && lists.iter().all(|(environment, digest)| {
                snapshot.all_paths(environment).is_ok_and(|current| digest_of(&current) == *digest)
            });
        if is_valid {
            self.revisions.lock().clone_from(&snapshot.revisions);
        }
        is_valid
    }

    /// Returns whether [`Self::is_valid_for`] holds without reading any file.
    pub(crate) fn is_known_valid_for(&self, snapshot: &Snapshot) -> bool {
        *self.revisions.lock() == snapshot.revisions
    }

    /// Returns whether this entry is no longer needed once the `newer` one is cached.
    fn is_superseded_by(&self, newer: &Self) -> bool {
        let is_single_use = self.result.is_err() || self.reads.volatile;
        (is_single_use || self.arguments == newer.arguments)
            && newer.created_at >= self.created_at + SUPERSEDED_RETENTION
    }

    /// Estimates the memory that this entry uses, in bytes.
    fn bytes(&self) -> usize {
        let result_bytes = match &self.result {
            Ok(pillar) => {
                let warnings: usize = pillar.warnings.iter().map(|one| one.cause().len()).sum();
                pillar.encoded.len() + pillar.controls.len() + warnings
            }
            Err(error) => error.cause().len(),
        };
        let paths = self.reads.files.keys();
        let read_bytes: usize = paths
            .map(|(environment, path)| environment.len() + path.len() + READ_OVERHEAD_BYTES)
            .sum();
        let answer_bytes: usize = self.reads.answers.values().map(|answer| answer.len()).sum();
        result_bytes + read_bytes + answer_bytes
    }
}

/// A size-limited cache of rendered pillars. When it is full, it evicts the entries of the minion
/// that has not used it for the longest time.
pub(crate) struct Cache {
    /// The entries of each minion, newest first.
    entries: LruCache<MinionId, VecDeque<Arc<CacheEntry>>>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Cache {
    fn default() -> Self {
        Self { entries: LruCache::unbounded(), bytes: 0, bytes_max: CACHE_BYTES_MAX }
    }
}

impl Cache {
    /// Returns the cached entries of `minion`, newest first.
    pub(crate) fn get(&mut self, minion: &MinionId) -> VecDeque<Arc<CacheEntry>> {
        self.entries.get(minion).cloned().unwrap_or_default()
    }

    /// Adds `entry` as the newest of `minion`, and evicts old entries to stay within the limits.
    pub(crate) fn put(&mut self, minion: &MinionId, entry: CacheEntry) {
        let minion_entries = self.entries.get_or_insert_mut(minion.clone(), VecDeque::new);
        self.bytes -= bytes_of(minion_entries);
        minion_entries.retain(|old| !old.is_superseded_by(&entry));
        minion_entries.push_front(Arc::new(entry));
        minion_entries.truncate(ENTRIES_PER_MINION_MAX);
        self.bytes += bytes_of(minion_entries);

        while self.bytes > self.bytes_max
            && let Some((_, evicted)) = self.entries.pop_lru()
        {
            self.bytes -= bytes_of(&evicted);
        }
    }
}

/// Estimates the memory that `entries` use, in bytes.
fn bytes_of(entries: &VecDeque<Arc<CacheEntry>>) -> usize {
    entries.iter().map(|entry| entry.bytes()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an entry of 10 bytes with the creation time `created_at`.
    fn entry(created_at: Duration) -> CacheEntry {
        let encoded = vec![0; 10];
        let rendered = EncodedPillar {
            digest: blake3::hash(&encoded),
            encoded: encoded.into(),
            controls: Vec::new(),
            warnings: Vec::new(),
        };
        CacheEntry {
            result: Ok(Arc::new(rendered)),
            inputs: blake3::hash(b""),
            arguments: blake3::hash(b""),
            revisions: Mutex::default(),
            reads: Reads::default(),
            request_id: None,
            created_at,
        }
    }

    fn times(cache: &Cache, minion: &MinionId) -> Vec<Duration> {
        cache.entries.peek(minion).into_iter().flatten().map(|entry| entry.created_at).collect()
    }

    #[test]
    fn a_minion_keeps_only_its_newest_entries() {
        let minion = MinionId::new("web-1").unwrap();
        let mut cache = Cache::default();
        let made: Vec<_> = (0..20).map(Duration::from_secs).collect();

        for time in &made {
            cache.put(&minion, entry(*time));
        }

        let newest: Vec<_> = made.into_iter().rev().take(ENTRIES_PER_MINION_MAX).collect();
        assert_eq!(times(&cache, &minion), newest);
        assert_eq!(cache.bytes, 10 * ENTRIES_PER_MINION_MAX);
    }

    #[test]
    fn a_full_cache_evicts_the_minion_that_has_not_used_it_for_longest() {
        let minions = ["a", "b", "c"].map(|name| MinionId::new(name).unwrap());
        let mut cache = Cache { bytes_max: 20, ..Cache::default() };
        cache.put(&minions[0], entry(Duration::ZERO));
        cache.put(&minions[1], entry(Duration::ZERO));
        cache.get(&minions[0]);

        cache.put(&minions[2], entry(Duration::ZERO));

        assert_eq!(minions.map(|minion| times(&cache, &minion).len()), [1, 0, 1]);
    }

    #[test]
    fn a_new_entry_drops_the_old_ones_of_its_own_minion_only() {
        let web = MinionId::new("web-1").unwrap();
        let db = MinionId::new("db-1").unwrap();
        let mut cache = Cache::default();
        cache.put(&web, entry(Duration::ZERO));
        cache.put(&db, entry(Duration::ZERO));

        cache.put(&web, entry(SUPERSEDED_RETENTION));

        assert_eq!(times(&cache, &web), [SUPERSEDED_RETENTION]);
        assert_eq!(times(&cache, &db), [Duration::ZERO]);
    }
}
