//! Caches the part of each minion's pillar that the setting `pillar_target_keys` lists.
//!
//! In a highstate, every minion may read the mine with a pillar target. Without this cache, N
//! minions would make a master decode and mask N² whole pillars. Secrets are masked in an entry.

use crate::error::RenderError;
use crate::snapshot::Revisions;
use lru::LruCache;
use saltern_model::settings::Settings;
use saltern_store::Tables;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::pillar::Labels;
use saltern_wire::target::PillarKeys;
use saltern_wire::{LogicalTime, MinionId, Value};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of entries. A master has at most as many sessions.
const ENTRIES_MAX: usize = 20_000;

/// The maximum size of an entry, in bytes. It limits the cache to 80 MiB.
const ENTRY_BYTES_MAX: usize = 4 << 10;

/// The time for which an entry is used. It bounds the delay with which a target sees a change in an
/// untracked source, in addition to that of the cache of whole pillars.
const ENTRY_TTL: Duration = Duration::from_secs(60);

/// The listed parts of the pillars that targets have used most recently.
pub(crate) struct ListedPillars(LruCache<MinionId, Entry>);

/// The inputs that the listed parts of all minions' pillars share.
#[derive(PartialEq, Eq)]
pub(crate) struct SharedInputs {
    pub keys: PillarKeys,
    revisions: Revisions,
    settings: Arc<Settings>,
    secrets_changed: Option<LogicalTime>,
}

/// The inputs of the listed part of one minion's pillar.
#[derive(PartialEq, Eq)]
pub(crate) struct Inputs {
    shared: Arc<SharedInputs>,
    /// The stamp of the minion's grains and labels.
    grains: (blake3::Hash, Labels),
}

struct Entry {
    inputs: Inputs,
    /// The time at which the entry was stored, on the monotonic clock.
    created_at: Duration,
    data: Value,
}

impl SharedInputs {
    /// Collects the current inputs. Fails if the tables cannot be read.
    pub(crate) fn new(
        tables: &Tables,
        keys: &PillarKeys,
        revisions: &Revisions,
    ) -> Result<Arc<Self>, RenderError> {
        Ok(Arc::new(Self {
            keys: keys.clone(),
            revisions: revisions.clone(),
            settings: tables.settings(),
            secrets_changed: tables.secrets_changed()?,
        }))
    }
}

impl Inputs {
    /// Collects the current inputs of `minion`. Fails if the tables cannot be read.
    pub(crate) fn new(
        tables: &Tables,
        shared: &Arc<SharedInputs>,
        minion: &MinionId,
    ) -> Result<Self, RenderError> {
        Ok(Self { shared: Arc::clone(shared), grains: tables.grains_stamp(minion)? })
    }
}

impl Default for ListedPillars {
    fn default() -> Self {
        Self(LruCache::unbounded())
    }
}

impl ListedPillars {
    /// Returns the data of `minion`, if it is recent and was made from `inputs`.
    pub(crate) fn get(
        &mut self,
        minion: &MinionId,
        inputs: &Inputs,
        now: Duration,
    ) -> Option<Value> {
        let entry = self.0.get(minion)?;
        (now < entry.created_at + ENTRY_TTL && entry.inputs == *inputs).then(|| entry.data.clone())
    }

    /// Stores the `data` of `minion`, unless it is large.
    pub(crate) fn put(&mut self, minion: &MinionId, inputs: Inputs, data: &Value, now: Duration) {
        if counted_bytes(data) > ENTRY_BYTES_MAX {
            return;
        }

        self.0.put(minion.clone(), Entry { inputs, created_at: now, data: data.clone() });
        if self.0.len() > ENTRIES_MAX {
            self.0.pop_lru();
        }
    }
}
