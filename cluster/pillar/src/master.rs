//! What all renderings of one master share. Every method may block.

use crate::bridge::Bridges;
use crate::cache::Cache;
use crate::decrypt::Decrypter;
use crate::error::Unrendered;
use crate::programs::Programs;
use crate::snapshot::{Revisions, Snapshot};
use crate::worker::Workers;
use lru::LruCache;
use parking_lot::Mutex;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::pki::ring::Keyring;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_fileserver::Files;
use saltern_sls::BASE;
use saltern_store::Tables;
use saltern_wire::environment::Source;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::io::Io;
use saltern_wire::pillar::{Labels, SecretRecord};
use saltern_wire::{LogicalTime, MinionId};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use zeroize::Zeroizing;

/// Snapshots that are kept: the current one, one that is being pushed, and those of jobs from
/// before.
const SNAPSHOTS_MAX: NonZeroUsize = NonZeroUsize::new(4).expect("not zero");

pub(crate) struct Master {
    pub config: PillarConfig,
    pub files: Files,
    pub ring: Arc<Keyring>,
    pub io: Io,
    pub programs: Programs,
    pub decrypter: Decrypter,
    pub bridges: Bridges,
    pub workers: Arc<Workers>,
    pub cache: Mutex<Cache>,
    /// How often a pillar was rendered.
    pub renderings: AtomicU64,
    snapshots: Mutex<LruCache<Revisions, Arc<Snapshot>>>,
    secrets: Mutex<Opened>,
}

/// The secrets of the truth, as they were when they last `changed`.
#[derive(Default)]
struct Opened {
    changed: Option<LogicalTime>,
    values: Vec<(SecretRecord, Zeroizing<String>)>,
}

impl Master {
    pub(crate) fn new(
        config: PillarConfig,
        files: Files,
        ring: Arc<Keyring>,
        io: Io,
        programs: Programs,
    ) -> Self {
        let decrypter =
            Decrypter::new(programs.clone(), config.gpg_keydir.clone(), config.host_access);
        let workers = Workers::new(config.worker.clone(), io.clock.clone());

        let (cache, renderings, secrets) = Default::default();
        let snapshots = Mutex::new(LruCache::new(SNAPSHOTS_MAX));
        let bridges = Bridges::new(config.bridge.clone(), io.clock.clone());
        Self {
            bridges,
            workers,
            config,
            files,
            ring,
            io,
            programs,
            decrypter,
            cache,
            renderings,
            snapshots,
            secrets,
        }
    }

    pub(crate) fn tables(&self) -> &Tables {
        self.files.consensus().tables()
    }

    /// The files at these revisions.
    pub(crate) fn snapshot(&self, revisions: &Revisions) -> Result<Arc<Snapshot>, Unrendered> {
        let mut snapshots = self.snapshots.lock();
        if let Some(cached) = snapshots.get(revisions)
            && !cached.is_damaged()
        {
            return Ok(Arc::clone(cached));
        }

        let snapshot = Snapshot::open(&self.files, revisions)
            .map_err(|error| Unrendered::Later(error.to_string()))?;
        let snapshot = Arc::new(snapshot);
        snapshots.put(revisions.clone(), Arc::clone(&snapshot));
        Ok(snapshot)
    }

    /// The environments whose top file counts only under an admin's `pillarenv`: the right to push
    /// one must not reach every minion.
    pub(crate) fn unmerged(&self, revisions: &Revisions) -> Vec<String> {
        let others = revisions.iter().filter(|(name, _)| name.as_str() != BASE);
        let unmerged = others.filter(|(name, commit)| {
            !self.config.merges_tops.unwrap_or_else(|| self.is_configured(name, **commit))
        });
        unmerged.map(|(name, _)| name.to_string()).collect()
    }

    /// Whether all of a revision comes from sources that `master.yaml` names, as everything does in
    /// Salt.
    fn is_configured(&self, environment: &Environment, commit: ObjectId) -> bool {
        let Some(record) = self.tables().environment(TreeKind::Pillar, environment) else {
            return false;
        };
        let is_named = |source: &Source| source.kind.is_configured();
        record
            .revisions()
            .any(|revision| revision.commit == commit && revision.sources.iter().all(is_named))
    }

    /// The secrets that are given to a minion. One that does not open is missing, which fails the
    /// templates that read it.
    pub(crate) fn secrets_of(
        &self,
        minion: &MinionId,
        labels: &Labels,
    ) -> Result<BTreeMap<String, String>, Unrendered> {
        let mut opened = self.secrets.lock();
        let changed = self.tables().secrets_changed()?;
        if changed != opened.changed {
            let sealed = self.tables().sealed_secrets()?;
            let keys = DataKeys::of(self.tables(), &self.ring)?;
            let values = sealed
                .iter()
                .filter_map(|secret| Some((secret.record.clone(), keys.open(secret).ok()?)));
            *opened = Opened { changed, values: values.collect() };
        }

        let given =
            opened.values.iter().filter(|(record, _)| record.readers.include(minion, labels));
        Ok(given.map(|(record, value)| (record.name.clone(), value.to_string())).collect())
    }
}
