//! The handle through which the rest of a master renders pillars, and the limits on concurrent
//! renderings.
//!
//! Each minion has at most one rendering at a time, so a single minion cannot starve the others. A
//! rendering holds its permits until it finishes, even if its caller has given up. The caller's
//! next attempt then finds the result in the cache.

use crate::error::RenderError;
use crate::master::{PillarMaster, RENDER_THREAD, STACK_BYTES};
use crate::pillar_cache::{CacheEntry, EncodedPillar};
use crate::pillar_permit::RenderPermit;
use crate::pillar_rendering::{RenderRequest, Rendering};
use crate::programs::Programs;
use crate::runners::ReadingRunners;
use crate::snapshot::Revisions;
use crate::vault_reads::VAULT_READS_MAX;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::pki::keyring::Keyring;
use saltern_fileserver::Files;
use saltern_system::lock::Mutex;
use saltern_wire::MinionId;
use saltern_wire::files::TreeKind;
use saltern_wire::io::Io;
use saltern_wire::pillar::PillarVersion;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The maximum number of concurrent renderings, each on its own thread. At most
/// `ACTIVE_RENDERINGS_MAX` of them compute at a time, while the others wait for external sources.
pub(crate) const RENDERINGS_MAX: usize = 64;

/// The maximum number of pillar renderings that compute at a time, not counting those that wait for
/// external sources. This is also the number of worker processes, and the limit on concurrent cache
/// lookups.
pub(crate) const ACTIVE_RENDERINGS_MAX: usize = 8;

/// The maximum number of concurrent pillar renderings that try out pushed files or serve
/// `saltern doctor`. With a slow template, these renderings outlast their requests. The limit keeps
/// the other half of the workers free for minions.
pub(crate) const CHECKS_MAX: usize = ACTIVE_RENDERINGS_MAX / 2;

/// The maximum number of concurrent previews. Each has worker processes of its own.
const PREVIEWS_MAX: usize = 2;

/// The handle for rendering pillars on this master. It is cheap to clone, and starts no thread or
/// process until a pillar is requested.
#[derive(Clone)]
pub struct Pillars {
    pub(crate) master: Arc<PillarMaster>,
    /// The permits for renderings that check a push or serve `doctor`.
    pub(crate) checks: Arc<Semaphore>,
    /// The permits for rendering threads.
    threads: Arc<Semaphore>,
    /// The permits for renderings that are computing rather than waiting.
    pub(crate) active: Arc<Semaphore>,
    /// The permits for previews.
    pub(crate) previews: Arc<Semaphore>,
    /// The permits for minions' reads of Vault.
    pub(crate) vault_reads: Arc<Semaphore>,
    /// The permits for cache lookups.
    lookups: Arc<Semaphore>,
    /// A semaphore with one permit for each minion whose pillar is currently requested.
    minion_locks: Arc<Mutex<MinionLocks>>,
}

/// The semaphores that limit each minion to one rendering at a time.
#[derive(Default)]
struct MinionLocks {
    by_minion: BTreeMap<MinionId, Arc<Semaphore>>,
    /// The number of semaphores that were in use when the others were last removed.
    last_in_use: usize,
}

impl Pillars {
    /// Creates the handle. Must be called inside the Tokio runtime that should run external
    /// programs such as `gpg` and `curl`.
    pub fn new(config: PillarConfig, files: Files, ring: Arc<Keyring>, io: Io) -> Self {
        let master =
            Arc::new(PillarMaster::new(config, files, ring, io, Programs(Handle::current())));
        let [threads, active, lookups] =
            [RENDERINGS_MAX, ACTIVE_RENDERINGS_MAX, ACTIVE_RENDERINGS_MAX]
                .map(|max| Arc::new(Semaphore::new(max)));
        Self {
            master,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            previews: Arc::new(Semaphore::new(PREVIEWS_MAX)),
            vault_reads: Arc::new(Semaphore::new(VAULT_READS_MAX)),
            threads,
            active,
            lookups,
            minion_locks: Arc::default(),
        }
    }

    /// Lets templates call `runners`. Only the first call has an effect.
    pub fn set_runners(&self, runners: Arc<dyn ReadingRunners>) {
        self.master.runners.get_or_init(|| runners);
    }

    /// Returns how many pillars this master has rendered, not counting cache hits.
    pub fn renderings(&self) -> u64 {
        self.master.renderings.load(Ordering::Relaxed)
    }

    /// Returns this master's pillar settings.
    pub fn config(&self) -> &PillarConfig {
        &self.master.config
    }

    /// Returns a digest of the pillar settings. Masters with the same digest render pillars the
    /// same way.
    pub fn settings_digest(&self) -> String {
        self.master.config.digest()
    }

    /// Returns a digest of the current pillar revisions, node groups and options, without rendering
    /// anything. Returns `None` if there are no pillar files and no missing or external sources, so
    /// that every pillar is empty.
    pub fn version(&self) -> Option<PillarVersion> {
        let revisions = self.master.tables().revisions();
        let missing: Vec<_> =
            revisions.stale.iter().filter(|stale| stale.missing.is_some()).collect();
        let has_pillar = !revisions.pillar.is_empty()
            || !missing.is_empty()
            || !self.master.config.external.is_empty()
            || self.master.tables().bad_environment().is_some();
        let inputs = (&revisions.pillar, &revisions.nodegroups, &revisions.options, &missing);
        has_pillar.then(|| PillarVersion::of(&serde_json::to_vec(&inputs).unwrap_or_default()))
    }

    /// Checks the syntax of a state or pillar SLS file, blocking until a worker has parsed it.
    ///
    /// Returns the error message, or `None` if the syntax is valid. If `confidential` is set, the
    /// message gives only the location and quotes nothing from the file.
    ///
    /// Fails if this master cannot run the check right now.
    pub fn syntax_error(
        &self,
        path: &str,
        content: &[u8],
        confidential: bool,
    ) -> std::io::Result<Option<String>> {
        // The check assumes Jinja and YAML for a file that does not name its renderers.
        let renderer = self.master.tables().settings().renderer.replace(' ', "");
        let is_jinja_yaml =
            renderer.starts_with("jinja|yaml") || renderer.starts_with("yaml_jinja");
        if !is_jinja_yaml && !content.starts_with(b"#!") {
            return Ok(None);
        }

        match self.master.workers.check_syntax(path, content) {
            Ok(()) => Ok(None),
            Err(RenderError::Later(cause)) => Err(std::io::Error::other(cause)),
            // A location without a line number means that the worker died, not that the parser
            // found an error.
            Err(RenderError::Broken { cause, place: Some(place), .. }) if place == path => {
                Ok(Some(cause))
            }
            Err(RenderError::Broken { place: Some(place), .. }) if confidential => {
                Ok(Some(format!("{place}: syntax error")))
            }
            Err(RenderError::Broken { cause, .. }) => Ok(Some(cause)),
        }
    }

    /// Returns the current revision of each pillar environment, once their files are on this
    /// master's disk.
    pub(crate) async fn current_revisions(&self) -> Result<Revisions, RenderError> {
        self.require(self.master.tables().revisions().pillar).await
    }

    /// Makes sure that the files of `revisions` are on this master's disk, and returns `revisions`.
    ///
    /// Fails while the row of an environment is bad, because `revisions` may then be incomplete.
    pub(crate) async fn require(&self, revisions: Revisions) -> Result<Revisions, RenderError> {
        if let Some(bad) = self.master.tables().bad_environment() {
            let row = bad.row;
            return Err(RenderError::Later(format!(
                "the stored row {row} cannot be used; run `saltern doctor`"
            )));
        }

        for revision in revisions.values() {
            self.master.files.require(TreeKind::Pillar, *revision).await?;
        }
        Ok(revisions)
    }

    /// Returns the pillar for the minion's request `request_id`, from the cache or by rendering it.
    /// A cache hit does not wait for the renderings of other minions.
    pub(crate) async fn get_or_render(
        &self,
        request: RenderRequest,
        request_id: u64,
    ) -> Result<Arc<EncodedPillar>, RenderError> {
        // The usual hit reads no file, and takes less time than waking another thread.
        if self.master.is_prepared_for(&request.revisions) {
            let cached =
                Rendering::prepare(&self.master, request.clone(), RenderPermit::new(None))?
                    .look_up(Some(request_id), CacheEntry::is_known_valid_for)?;
            if let Some(cached) = cached {
                return Ok(cached);
            }
        }

        let minion_permit = self.minion_lock(&request.minion).acquire_owned().await.ok();
        match self.look_up(request.clone(), request_id).await? {
            Some(cached) => Ok(cached),
            None => {
                self.queue(minion_permit, request, move |rendering| {
                    rendering.cached_or_render(Some(request_id))
                })
                .await
            }
        }
    }

    /// Returns the pillar for the minion's request `request_id` if it is cached, and `None`
    /// otherwise.
    pub(crate) async fn look_up(
        &self,
        request: RenderRequest,
        request_id: u64,
    ) -> Result<Option<Arc<EncodedPillar>>, RenderError> {
        let master = Arc::clone(&self.master);
        let lookup = Arc::clone(&self.lookups).acquire_owned().await.ok();
        let look_up = move || {
            Rendering::prepare(&master, request, RenderPermit::new(lookup))?
                .look_up(Some(request_id), CacheEntry::is_valid_for)
        };
        self.master
            .files
            .consensus()
            .group()
            .machine()
            .disk_work()
            .run(look_up)
            .await
            .map_err(temporary_error)?
    }

    /// Runs `work` on its own thread, as soon as the limits on concurrent renderings allow. The
    /// work is skipped if the caller has dropped this future by then.
    pub(crate) async fn with_rendering<T: Send + 'static>(
        &self,
        request: RenderRequest,
        work: impl FnOnce(Rendering) -> Result<T, RenderError> + Send + 'static,
    ) -> Result<T, RenderError> {
        let minion_permit = self.minion_lock(&request.minion).acquire_owned().await.ok();
        let (caller, _caller_alive) = oneshot::channel::<()>();
        self.queue(minion_permit, request, move |rendering| {
            if caller.is_closed() {
                Err(temporary_error(
                    "pillar rendering was cancelled because the requester disconnected; no action \
                     is needed",
                ))
            } else {
                work(rendering)
            }
        })
        .await
    }

    /// Waits until the limits on threads and on computing renderings allow one more. Then collects
    /// the inputs for `request` and runs `work` with them on a new thread.
    ///
    /// `minion_permit` limits the minion to one rendering at a time, and is held until the work is
    /// done.
    async fn queue<T: Send + 'static>(
        &self,
        minion_permit: Option<OwnedSemaphorePermit>,
        request: RenderRequest,
        work: impl FnOnce(Rendering) -> Result<T, RenderError> + Send + 'static,
    ) -> Result<T, RenderError> {
        if self.master.is_single_threaded() {
            // The deterministic simulation has no Tokio runtime, and its clocks work only on its
            // single thread. Run the work inline.
            return work(Rendering::prepare(&self.master, request, RenderPermit::new(None))?);
        }

        // A weak reference lets the master close its tables while renderings are still queued.
        let master = Arc::downgrade(&self.master);

        // Wait in a separate task, so that the rendering starts even if the caller gives up.
        let threads = Arc::clone(&self.threads);
        let active = Arc::clone(&self.active);
        let (result_sender, result_receiver) = oneshot::channel();
        let start = self.master.programs.0.spawn(async move {
            // Take one permit for a thread, which is held until the work ends, and one for
            // computing.
            let permits = (minion_permit, threads.acquire_owned().await);
            let render_permit = RenderPermit::new(active.acquire_owned().await.ok());
            let master = master.upgrade().ok_or_else(|| {
                temporary_error("this master is shutting down; try again, or use another master")
            })?;
            let render = move || {
                let _permits = permits;
                // Sending fails if the caller has given up, which is fine.
                let _ = result_sender
                    .send(Rendering::prepare(&master, request, render_permit).and_then(work));
            };

            std::thread::Builder::new()
                .name(RENDER_THREAD.into())
                .stack_size(STACK_BYTES)
                .spawn(render)
                .map(drop)
                .map_err(temporary_error)
        });

        // Wait until the thread has started, and then for its result. The sender is dropped without
        // a result only if the thread panics.
        start.await.map_err(temporary_error)??;
        result_receiver.await.unwrap_or_else(|_| {
            Err(RenderError::public_error(
                "the pillar renderer crashed, which is a bug; see the master's log for details, \
                 and please report it",
            ))
        })
    }

    /// Returns the semaphore that limits `minion` to one rendering at a time. Also removes the
    /// semaphores that are no longer in use.
    pub(crate) fn minion_lock(&self, minion: &MinionId) -> Arc<Semaphore> {
        let mut locks = self.minion_locks.lock();
        let MinionLocks { by_minion, last_in_use } = &mut *locks;

        // A whole fleet may be waiting, so look for unused ones only when their number has doubled.
        if by_minion.len() > 2 * *last_in_use {
            by_minion.retain(|_, lock| Arc::strong_count(lock) > 1);
            *last_in_use = by_minion.len();
        }
        Arc::clone(by_minion.entry(minion.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

/// Creates a temporary error, after which the caller may retry.
fn temporary_error(cause: impl ToString) -> RenderError {
    RenderError::Later(cause.to_string())
}
