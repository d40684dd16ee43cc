//! The handle through which the rest of a master uses pillar, and the bounds on rendering.
//!
//! **Invariants.** A minion has one rendering at a time, so it cannot take the turns of others. A
//! rendering keeps its place until it ends, also if its caller has left: the caller's next attempt
//! finds the result in the cache.

use crate::cache::Rendered;
use crate::error::Unrendered;
use crate::master::Master;
use crate::programs::Programs;
use crate::render::{Order, Rendering};
use crate::snapshot::Revisions;
use crate::turn::Turn;
use parking_lot::Mutex;
use saltern_config::pillar::PillarConfig;
use saltern_consensus::pki::ring::Keyring;
use saltern_fileserver::Files;
use saltern_wire::MinionId;
use saltern_wire::files::TreeKind;
use saltern_wire::io::Io;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The name of the threads that wait for workers and merge sources. They hold nothing of the truth
/// and parse what servers wrote, so a panic in one must fail that pillar and not end the master.
pub const RENDER_THREAD: &str = "pillar";

/// Stack of such a thread, in bytes: aliases let YAML nest 10,000 deep. The C library reuses stacks
/// of up to 40 MiB.
const STACK_BYTES: usize = 32 << 20;

/// Renderings at one time, each with a thread. Beyond [`TURNS_MAX`] they wait for external sources.
pub(crate) const RENDERINGS_MAX: usize = 64;

/// Renderings that have a [`Turn`], and so the number of workers. Also that of looks into the
/// cache.
pub(crate) const TURNS_MAX: usize = 8;

/// Renderings for all pushes and doctors together, which outlast them if a template is slow. The
/// other turns stay with minions.
pub(crate) const CHECKS_MAX: usize = TURNS_MAX / 2;

/// Renders pillars. Cloning is cheap, and it costs nothing until one is asked for.
#[derive(Clone)]
pub struct Pillars {
    pub(crate) master: Arc<Master>,
    pub(crate) checks: Arc<Semaphore>,
    threads: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    lookups: Arc<Semaphore>,
    /// One turn for each minion whose pillar is being asked for.
    own_turns: Arc<Mutex<BTreeMap<MinionId, Arc<Semaphore>>>>,
}

impl Pillars {
    /// Call it within the runtime that is to wait for programs.
    pub fn new(config: PillarConfig, files: Files, ring: Arc<Keyring>, io: Io) -> Self {
        let master = Arc::new(Master::new(config, files, ring, io, Programs(Handle::current())));
        let [threads, turns, lookups] =
            [RENDERINGS_MAX, TURNS_MAX, TURNS_MAX].map(|max| Arc::new(Semaphore::new(max)));
        Self {
            master,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            threads,
            turns,
            lookups,
            own_turns: Arc::default(),
        }
    }

    /// How often this master has rendered a pillar rather than found it in its cache.
    pub fn renderings(&self) -> u64 {
        self.master.renderings.load(Ordering::Relaxed)
    }

    /// Equal on masters that render alike.
    pub fn settings_digest(&self) -> String {
        self.master.config.digest()
    }

    /// What is wrong with the syntax of an SLS of either tree; only its place if it is
    /// `confidential`. It blocks.
    ///
    /// # Errors
    ///
    /// If this master cannot tell now.
    pub fn syntax_error(
        &self,
        path: &str,
        content: &[u8],
        confidential: bool,
    ) -> std::io::Result<Option<String>> {
        match self.master.workers.check_syntax(path, content) {
            Ok(()) => Ok(None),
            Err(Unrendered::Later(cause)) => Err(std::io::Error::other(cause)),
            // Without a line it is no error of the parser, but the end of its worker.
            Err(Unrendered::Broken { cause, place: Some(place), .. }) if place == path => {
                Ok(Some(format!("{cause}; or exempt it by sls_check_ignore")))
            }
            Err(Unrendered::Broken { place: Some(place), .. }) if confidential => {
                Ok(Some(format!("{place}: syntax error")))
            }
            Err(Unrendered::Broken { cause, .. }) => Ok(Some(cause)),
        }
    }

    /// The current revisions, which are on this disk.
    pub(crate) async fn current(&self) -> Result<Revisions, Unrendered> {
        self.require(self.master.tables().revisions().pillar).await
    }

    pub(crate) async fn require(&self, revisions: Revisions) -> Result<Revisions, Unrendered> {
        for revision in revisions.values() {
            self.master.files.require(TreeKind::Pillar, *revision).await?;
        }
        Ok(revisions)
    }

    /// The pillar for the request `asked`. What the cache has does not wait for the renderings of
    /// others.
    pub(crate) async fn rendered(
        &self,
        order: Order,
        asked: u64,
    ) -> Result<Arc<Rendered>, Unrendered> {
        let own = self.own_turn(&order.minion).acquire_owned().await.ok();
        match self.look_up(order.clone(), asked).await? {
            Some(found) => Ok(found),
            None => self.queue(own, order, move |rendering| rendering.cached(Some(asked))).await,
        }
    }

    /// Returns the pillar for the request `asked` if the cache has it.
    pub(crate) async fn look_up(
        &self,
        order: Order,
        asked: u64,
    ) -> Result<Option<Arc<Rendered>>, Unrendered> {
        let master = Arc::clone(&self.master);
        let lookup = Arc::clone(&self.lookups).acquire_owned().await.ok();
        let look_up =
            move || Rendering::prepare(&master, order, Turn::new(lookup))?.look_up(Some(asked));
        self.master
            .files
            .consensus()
            .group()
            .machine()
            .disk_work()
            .run(look_up)
            .await
            .map_err(later)?
    }

    /// Runs `work` on a thread of its own, when its turn has come, unless the caller has left by
    /// then.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        order: Order,
        work: impl FnOnce(Rendering) -> Result<T, Unrendered> + Send + 'static,
    ) -> Result<T, Unrendered> {
        let own = self.own_turn(&order.minion).acquire_owned().await.ok();
        let (caller, _waits) = oneshot::channel::<()>();
        self.queue(own, order, move |rendering| {
            if caller.is_closed() { Err(later("its caller has left")) } else { work(rendering) }
        })
        .await
    }

    async fn queue<T: Send + 'static>(
        &self,
        own: Option<OwnedSemaphorePermit>,
        order: Order,
        work: impl FnOnce(Rendering) -> Result<T, Unrendered> + Send + 'static,
    ) -> Result<T, Unrendered> {
        if self.master.files.consensus().group().machine().disk_work().runtime().is_none() {
            // The simulation, whose clocks belong to its one thread.
            return work(Rendering::prepare(&self.master, order, Turn::new(None))?);
        }

        // What only waits does not keep a master from closing its tables.
        let master = Arc::downgrade(&self.master);

        let threads = Arc::clone(&self.threads);
        let turns = Arc::clone(&self.turns);
        let (finish, finished) = oneshot::channel();
        let start = self.master.programs.0.spawn(async move {
            let places = (own, threads.acquire_owned().await);
            let turn = Turn::new(turns.acquire_owned().await.ok());
            let master = master.upgrade().ok_or_else(|| later("this master is stopping"))?;
            let render = move || {
                let _places = places;
                // The caller may have left.
                let _ = finish.send(Rendering::prepare(&master, order, turn).and_then(work));
            };

            std::thread::Builder::new()
                .name(RENDER_THREAD.into())
                .stack_size(STACK_BYTES)
                .spawn(render)
                .map(drop)
                .map_err(later)
        });

        start.await.map_err(later)??;
        finished.await.unwrap_or_else(|_| {
            Err(Unrendered::plainly("the renderer has crashed: see the master's log"))
        })
    }

    fn own_turn(&self, minion: &MinionId) -> Arc<Semaphore> {
        let mut turns = self.own_turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(minion.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}

fn later(cause: impl ToString) -> Unrendered {
    Unrendered::Later(cause.to_string())
}
