//! The state that all pillar renderings of one master share. Every method may block.

use crate::bridge::BridgePool;
use crate::decrypt::Decrypter;
use crate::error::RenderError;
use crate::listed_pillars::ListedPillars;
use crate::pillar_cache::Cache;
use crate::programs::Programs;
use crate::runners::ReadingRunners;
use crate::snapshot::{Revisions, Snapshot};
use crate::worker::Workers;
use futures::FutureExt;
use futures::future::BoxFuture;
use lru::LruCache;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::pillar::{PillarConfig, WorkerConfig};
use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_fileserver::Files;
use saltern_model::access::Grant;
use saltern_model::secret::SecretRecord;
use saltern_sls::BASE;
use saltern_sls::master_calls::InnerCall;
use saltern_store::Tables;
use saltern_system::lock::{Mutex, MutexGuard, PrivateMutex};
use saltern_system::token_bucket::Buckets;
use saltern_wire::files::{Environment, ObjectId, Source, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::id::MASTER_ID;
use saltern_wire::io::Io;
use saltern_wire::pillar::{LABELS_GRAIN, Labels};
use saltern_wire::runner::RunnerCall;
use saltern_wire::{LogicalTime, Map, MinionId, Value};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use zeroize::Zeroizing;

/// The name of the threads that render pillars, by waiting for worker processes and merging
/// sources.
///
/// These threads parse data from external servers and hold no replicated state. A panic in such a
/// thread must therefore fail only that pillar, and not stop the master.
pub const RENDER_THREAD: &str = "pillar";

/// The stack size of a rendering thread, in bytes. YAML aliases can nest values 10,000 levels deep.
/// The size stays below 40 MiB, up to which the C library reuses stacks.
pub(crate) const STACK_BYTES: usize = 32 << 20;

/// The number of cached snapshots of the pillar tree. This covers the current revision, one that is
/// being pushed, and those of older jobs.
const SNAPSHOTS_MAX: NonZeroUsize = NonZeroUsize::new(4).expect("not zero");

/// The number of cached snapshots of the environments that hold reaction files.
const REACTION_SNAPSHOTS_MAX: NonZeroUsize = NonZeroUsize::new(8).expect("not zero");

/// The maximum number of concurrent renderings of reactions, and thus of their worker processes.
const REACTION_RENDERINGS_MAX: usize = 8;

/// The maximum number of concurrent renderings of orchestrations. They use the workers and the
/// limits of pillar, so that a large one neither delays reactions nor needs to be as quick.
const ORCHESTRATION_RENDERINGS_MAX: usize = 4;

/// The time after which a worker that renders reactions is killed, in seconds. The limit on a
/// template's steps usually ends it much sooner, so this allows for a master that is very busy.
pub(crate) const REACTION_TIMEOUT_SECONDS: u64 = 10;

/// The time for which a template waits for a runner. It is shorter than the time limit of a worker,
/// so that the error names the runner.
const RUNNER_TIMEOUT: Duration = Duration::from_secs(REACTION_TIMEOUT_SECONDS - 2);

/// The number of changed or deleted secrets whose former values are remembered for masking.
const FORMER_SECRETS_MAX: usize = 1024;

/// The number of minions whose external pillars one caller's previews may read at once. It allows
/// two previews of 10,000 minions.
const PREVIEW_READS_BURST: u32 = 20_000;

/// The rate at which a caller regains those reads.
const PREVIEW_READS_PER_SECOND: u32 = 5;

/// The maximum number of callers whose recent reads are counted. A cluster has as many API tokens.
const PREVIEW_CALLERS_MAX: usize = 1024;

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
    pub reaction_workers: Arc<Workers>,
    /// The permits for renderings of reactions.
    pub reaction_permits: Arc<Semaphore>,
    /// The permits for renderings of orchestrations.
    pub orchestration_permits: Arc<Semaphore>,
    /// The reads of external pillars that previews may still cause, by the name of their caller.
    pub preview_reads: Mutex<Buckets<String>>,
    /// A lock that is held while a preview lists a state tree, because a large tree takes much
    /// memory meanwhile. It guards no data.
    pub preview_listing: PrivateMutex<()>,
    /// The runners that templates may call, once the master has started them.
    pub runners: OnceLock<Arc<dyn ReadingRunners>>,
    pub cache: Mutex<Cache>,
    pub listed_pillars: Mutex<ListedPillars>,
    /// The number of pillars rendered so far.
    pub renderings: AtomicU64,
    snapshots: Mutex<SnapshotCache>,
    reaction_snapshots: Mutex<SnapshotCache>,
    secrets: Mutex<DecryptedSecrets>,
}

/// The result of a runner that a template waits for.
type RunnerFuture = BoxFuture<'static, Result<Value, ApiError>>;

/// The recently used snapshots, by their tree and revisions.
type SnapshotCache = LruCache<(TreeKind, Revisions), Arc<Snapshot>>;

/// A cache of the decrypted secrets of the replicated state.
#[derive(Default)]
struct DecryptedSecrets {
    /// The time of the last change to the secrets when this cache was filled.
    changed: Option<LogicalTime>,
    values: Vec<(SecretRecord, Zeroizing<String>)>,
    /// The entries that `values` had earlier, newest first.
    former: Vec<(SecretRecord, Zeroizing<String>)>,
    /// The error of the last attempt to read the secrets. It is kept so that it is logged once.
    failure: Option<String>,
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
        let for_reactions =
            WorkerConfig { timeout_seconds: REACTION_TIMEOUT_SECONDS, ..config.worker.clone() };

        let (cache, renderings, secrets) = Default::default();
        let snapshots = Mutex::new(LruCache::new(SNAPSHOTS_MAX));
        let bridges = BridgePool::new(config.bridge.clone(), io.clock.clone());
        Self {
            bridges,
            workers,
            reaction_workers: Workers::new(for_reactions, io.clock.clone()),
            reaction_permits: Arc::new(Semaphore::new(REACTION_RENDERINGS_MAX)),
            orchestration_permits: Arc::new(Semaphore::new(ORCHESTRATION_RENDERINGS_MAX)),
            reaction_snapshots: Mutex::new(LruCache::new(REACTION_SNAPSHOTS_MAX)),
            preview_listing: PrivateMutex::default(),
            preview_reads: Mutex::new(Buckets::new(
                PREVIEW_READS_PER_SECOND,
                PREVIEW_READS_BURST,
                PREVIEW_CALLERS_MAX,
            )),
            runners: OnceLock::new(),
            listed_pillars: Mutex::default(),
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

    /// Returns whether this master runs in the deterministic simulation, which has only one thread.
    pub(crate) fn is_single_threaded(&self) -> bool {
        self.files.consensus().group().machine().disk_work().runtime().is_none()
    }

    /// Runs `work` on a thread of its own, once one of the `permits` is free. Fails if the thread
    /// cannot start, or panics.
    pub(crate) async fn on_thread<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        if self.is_single_threaded() {
            return Ok(work());
        }

        let permit = Arc::clone(permits).acquire_owned().await;
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name(RENDER_THREAD.into()).stack_size(STACK_BYTES);
        let started = thread.spawn(move || {
            let _permit = permit;
            // Sending fails if the caller has given up, which is fine.
            let _ = sender.send(work());
        });

        started.map_err(|error| error.to_string())?;
        receiver.await.map_err(|error| error.to_string())
    }

    /// Returns the grains that `minion` has reported, with its labels.
    ///
    /// The masters' id has the grains of `orchestration_minion`, without its labels. If there is no
    /// such minion, the only grain is `id`.
    pub(crate) fn grains_of(&self, minion: &MinionId) -> Result<Map, RenderError> {
        let tables = self.tables();
        if minion.as_str() != MASTER_ID {
            return Ok(tables.grains(minion)?);
        }

        let borrowed = tables.orchestration_minion().map(|stand_in| tables.grains(&stand_in));
        let mut grains = borrowed.transpose()?.unwrap_or_default();
        grains.shift_remove(LABELS_GRAIN);
        grains.insert("id".into(), MASTER_ID.into());
        Ok(grains)
    }

    /// Runs the reading runner or wheel function that a template's `call` asks for, under `grant`.
    pub(crate) fn read_runner(&self, call: Invocation, grant: Grant) -> Result<Value, ApiError> {
        self.wait_for_runner(call, |runners, call| runners.read(call, grant))
    }

    /// Runs the function that a pillar template's `call` asks for, like [`Self::read_runner`].
    pub(crate) fn read_runner_for_pillar(&self, call: Invocation) -> Result<Value, ApiError> {
        self.wait_for_runner(call, |runners, call| runners.read_for_pillar(call))
    }

    /// Passes the runner call in a template's `call` to `start`, and waits for its result.
    fn wait_for_runner(
        &self,
        call: Invocation,
        start: impl FnOnce(&dyn ReadingRunners, RunnerCall) -> RunnerFuture,
    ) -> Result<Value, ApiError> {
        let invalid = |message: String| ApiError::new(ApiErrorCode::Invalid, message);
        let inner = InnerCall::of(call).map_err(|error| invalid(error.to_string()))?;
        let call = inner.parsed().map_err(|error| invalid(error.to_string()))?;
        let function = &inner.call.function;

        let read = self.runners.get().map(|runners| async move { start(&**runners, call).await });
        let result = read.and_then(|read| {
            if self.is_single_threaded() {
                return read.now_or_never();
            }
            let limited = async { tokio::time::timeout(RUNNER_TIMEOUT, read).await };
            self.programs.0.block_on(limited).ok()
        });

        let value = result.ok_or_else(|| {
            invalid(format!(
                "{function} did not answer the template in time; check `saltern status`"
            ))
        })??;
        Ok(inner.wrap(value))
    }

    /// Returns whether the pillar files at `revisions` are open and the secrets are decrypted, so
    /// that the inputs of a rendering can be collected at once. This method does not block.
    pub(crate) fn is_prepared_for(&self, revisions: &Revisions) -> bool {
        let key = (TreeKind::Pillar, revisions.clone());
        let is_open = self.snapshots.lock().get(&key).is_some_and(|open| !open.is_damaged());
        let decrypted_at = self.secrets.try_lock().map(|decrypted| decrypted.changed);
        is_open && self.tables().secrets_changed().is_ok_and(|time| decrypted_at == Some(time))
    }

    /// Returns the pillar files at `revisions`.
    pub(crate) fn snapshot(&self, revisions: &Revisions) -> Result<Arc<Snapshot>, RenderError> {
        self.cached_snapshot(&self.snapshots, TreeKind::Pillar, revisions)
    }

    /// Returns the files of `tree` at `revisions`, for rendering reactions.
    pub(crate) fn reaction_snapshot(
        &self,
        tree: TreeKind,
        revisions: &Revisions,
    ) -> Result<Arc<Snapshot>, RenderError> {
        self.cached_snapshot(&self.reaction_snapshots, tree, revisions)
    }

    /// Returns the files of `tree` at `revisions`. A snapshot in `cache` is reused unless a read
    /// from it has failed.
    fn cached_snapshot(
        &self,
        cache: &Mutex<SnapshotCache>,
        tree: TreeKind,
        revisions: &Revisions,
    ) -> Result<Arc<Snapshot>, RenderError> {
        let key = (tree, revisions.clone());
        if let Some(cached) = cache.lock().get(&key)
            && !cached.is_damaged()
        {
            return Ok(Arc::clone(cached));
        }

        // The cache is not locked meanwhile, because the threads of sessions use it too.
        let snapshot = Snapshot::open(&self.files, tree, revisions)
            .map_err(|error| RenderError::Later(error.to_string()))?;
        let snapshot = Arc::new(snapshot);
        cache.lock().put(key, Arc::clone(&snapshot));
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
        let decrypted = self.decrypted_secrets()?;
        let readable =
            decrypted.values.iter().filter(|(record, _)| record.readers.include(minion, labels));
        Ok(readable.map(|(record, value)| (record.name.clone(), value.to_string())).collect())
    }

    /// Returns the current and the remembered former values of the secrets that `minion` may read.
    pub(crate) fn secrets_ever_given(&self, minion: &MinionId) -> Result<Vec<String>, RenderError> {
        let labels = self.tables().labels(minion)?;
        let decrypted = self.decrypted_secrets()?;
        let all = decrypted.values.iter().chain(&decrypted.former);
        let readable = all.filter(|(record, _)| record.readers.include(minion, &labels));
        Ok(readable.map(|(_, value)| value.to_string()).collect())
    }

    /// Reads the secrets if they have changed. After a failure, the next call tries again.
    pub(crate) fn note_secrets(&self) {
        drop(self.decrypted_secrets());
    }

    /// Returns the cache of decrypted secrets, after bringing it up to date.
    fn decrypted_secrets(&self) -> Result<MutexGuard<'_, DecryptedSecrets>, RenderError> {
        let mut decrypted = self.secrets.lock();
        let Err(error) = self.refresh_secrets(&mut decrypted) else {
            decrypted.failure = None;
            return Ok(decrypted);
        };

        // Minions retry several times a second, so each reason is logged only once.
        let cause = error.cause();
        if decrypted.failure.as_deref() != Some(cause) {
            tracing::warn!(
                %cause,
                "this master cannot read the secrets, so it tells minions to retry their requests \
                 for pillar; if this persists, run `saltern doctor`"
            );
            decrypted.failure = Some(cause.to_owned());
        }
        Err(error)
    }

    /// Decrypts the secrets into `decrypted` if they have changed.
    fn refresh_secrets(&self, decrypted: &mut DecryptedSecrets) -> Result<(), RenderError> {
        let changed = self.tables().secrets_changed()?;
        if changed != decrypted.changed {
            let sealed = self.tables().sealed_secrets()?;
            let keys = DataKeys::load(self.tables(), &self.ring)?;
            let values = sealed
                .iter()
                .filter_map(|secret| Some((secret.record.clone(), keys.open(secret).ok()?)));
            let values: Vec<_> = values.collect();

            let previous = std::mem::take(decrypted);
            let replaced = previous.values.into_iter().filter(|entry| !values.contains(entry));
            let former = replaced.chain(previous.former).take(FORMER_SECRETS_MAX).collect();
            *decrypted = DecryptedSecrets { changed, values, former, failure: None };
        }
        Ok(())
    }
}
