//! The state that all pillar renderings of one master share. Every method may block.

use crate::bridge::BridgePool;
use crate::cache::Cache;
use crate::decrypt::Decrypter;
use crate::error::RenderError;
use crate::programs::Programs;
use crate::snapshot::{Revisions, Snapshot};
use crate::worker::Workers;
use lru::LruCache;
use parking_lot::Mutex;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::pki::keyring::Keyring;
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

/// The number of cached snapshots of the pillar tree. This covers the current revision, one that is
/// being pushed, and those of older jobs.
const SNAPSHOTS_MAX: NonZeroUsize = NonZeroUsize::new(4).expect("not zero");

/// The configuration, caches and helper processes that all pillar renderings of one master share.
pub(crate) struct PillarMaster {
    pub config: PillarConfig,
    pub files: Files,
    pub ring: Arc<Keyring>,
    pub io: Io,
    pub programs: Programs,
    pub decrypter: Decrypter,
    pub bridges: BridgePool,
    pub workers: Arc<Workers>,
    pub cache: Mutex<Cache>,
    /// The number of pillars rendered so far.
    pub renderings: AtomicU64,
    snapshots: Mutex<LruCache<Revisions, Arc<Snapshot>>>,
    secrets: Mutex<DecryptedSecrets>,
}

/// A cache of the decrypted secrets of the replicated state.
#[derive(Default)]
struct DecryptedSecrets {
    /// The time of the last change to the secrets when this cache was filled.
    changed: Option<LogicalTime>,
    values: Vec<(SecretRecord, Zeroizing<String>)>,
}

impl PillarMaster {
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
        let bridges = BridgePool::new(config.bridge.clone(), io.clock.clone());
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

    /// Returns the pillar files at `revisions`. A cached snapshot is reused unless a read from it
    /// has failed.
    pub(crate) fn snapshot(&self, revisions: &Revisions) -> Result<Arc<Snapshot>, RenderError> {
        let mut snapshots = self.snapshots.lock();
        if let Some(cached) = snapshots.get(revisions)
            && !cached.is_damaged()
        {
            return Ok(Arc::clone(cached));
        }

        let snapshot = Snapshot::open(&self.files, revisions)
            .map_err(|error| RenderError::Later(error.to_string()))?;
        let snapshot = Arc::new(snapshot);
        snapshots.put(revisions.clone(), Arc::clone(&snapshot));
        Ok(snapshot)
    }

    /// Returns the environments whose top file applies only if an admin selects them with
    /// `pillarenv`. Otherwise, the permission to push one environment would affect every minion.
    ///
    /// `base` is always merged. By default, so is an environment whose sources are all named in
    /// `master.yaml`. `pillar_merge_top_files` overrides this default.
    pub(crate) fn unmerged_environments(&self, revisions: &Revisions) -> Vec<String> {
        let others = revisions.iter().filter(|(name, _)| name.as_str() != BASE);
        let unmerged = others.filter(|(name, commit)| {
            !self.config.merges_tops.unwrap_or_else(|| self.is_configured(name, **commit))
        });
        unmerged.map(|(name, _)| name.to_string()).collect()
    }

    /// Returns whether all files of the revision `commit` come from sources that `master.yaml`
    /// names. In Salt, that is true of all files.
    fn is_configured(&self, environment: &Environment, commit: ObjectId) -> bool {
        let Some(record) = self.tables().environment(TreeKind::Pillar, environment) else {
            return false;
        };
        let is_named = |source: &Source| source.kind.is_configured();
        record
            .revisions()
            .any(|revision| revision.commit == commit && revision.sources.iter().all(is_named))
    }

    /// Returns the decrypted secrets that `minion` may read, by name.
    ///
    /// A secret that cannot be decrypted is left out, so the templates that read it fail.
    pub(crate) fn secrets_of(
        &self,
        minion: &MinionId,
        labels: &Labels,
    ) -> Result<BTreeMap<String, String>, RenderError> {
        let mut decrypted = self.secrets.lock();
        let changed = self.tables().secrets_changed()?;
        if changed != decrypted.changed {
            let sealed = self.tables().sealed_secrets()?;
            let keys = DataKeys::load(self.tables(), &self.ring)?;
            let values = sealed
                .iter()
                .filter_map(|secret| Some((secret.record.clone(), keys.open(secret).ok()?)));
            *decrypted = DecryptedSecrets { changed, values: values.collect() };
        }

        let readable =
            decrypted.values.iter().filter(|(record, _)| record.readers.include(minion, labels));
        Ok(readable.map(|(record, value)| (record.name.clone(), value.to_string())).collect())
    }
}
