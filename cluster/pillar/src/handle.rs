//! The handle through which the rest of a master uses pillar, and the bounds on rendering.
//!
//! **Invariants.** A minion has one rendering at a time, so it cannot take the turns of others. A rendering keeps its turn until
//! it ends, also if its caller has left: the caller's next attempt finds the result in the cache.

use crate::config::PillarConfig;
use crate::error::Unrendered;
use crate::master::{Master, lock};
use crate::programs::Programs;
use crate::render::{Order, Rendering};
use crate::snapshot::Revisions;
use saltern_consensus::pki::ring::Keyring;
use saltern_files::Files;
use saltern_wire::MinionId;
use saltern_wire::files::TreeKind;
use saltern_wire::io::Io;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The name of the threads that render. They hold nothing of the truth and work on what minions wrote, so a panic in one must fail
/// that pillar and not end the master.
pub const RENDER_THREAD: &str = "pillar";

/// Stack of such a thread, in bytes: macros and includes recurse. Only what is used is backed by memory.
const STACK_BYTES: usize = 64 << 20;

/// Renderings at one time. More than there may be cores: with external sources they mostly wait.
pub(crate) const RENDERINGS_MAX: usize = 8;

/// Renders pillars. Cloning is cheap, and it costs nothing until one is asked for.
#[derive(Clone)]
pub struct Pillars {
    pub(crate) master: Arc<Master>,
    turns: Arc<Semaphore>,
    /// One turn for each minion whose pillar is being asked for.
    own_turns: Arc<Mutex<BTreeMap<MinionId, Arc<Semaphore>>>>,
}

impl Pillars {
    /// Call it within the runtime that is to wait for programs.
    pub fn new(config: PillarConfig, files: Files, ring: Arc<Keyring>, io: Io) -> Self {
        let master = Arc::new(Master::new(config, files, ring, io, Programs(Handle::current())));
        Self { master, turns: Arc::new(Semaphore::new(RENDERINGS_MAX)), own_turns: Arc::default() }
    }

    /// How often this master has rendered a pillar rather than found it in its cache.
    pub fn renderings(&self) -> u64 {
        self.master.renderings.load(Ordering::Relaxed)
    }

    /// Equal on masters that render alike.
    pub fn settings_digest(&self) -> String {
        self.master.config.digest()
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

    /// Runs `work` on a thread of its own, when its turn has come.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        order: Order,
        work: impl FnOnce(Rendering) -> Result<T, Unrendered> + Send + 'static,
    ) -> Result<T, Unrendered> {
        let turns = (self.own_turn(&order.minion).acquire_owned().await, Arc::clone(&self.turns).acquire_owned().await);
        let master = Arc::clone(&self.master);
        let render = move || {
            let _turns = turns;
            work(Rendering::prepare(&master, order)?)
        };
        let disk_work = self.master.files.truth().group().machine().disk_work();
        if disk_work.runtime().is_none() {
            // The simulation, whose clocks belong to its one thread.
            return render();
        }
        let thread = std::thread::Builder::new().name(RENDER_THREAD.into()).stack_size(STACK_BYTES);
        let done = disk_work.run(|| Ok(thread.spawn(render)?.join()));
        let joined = done.await.flatten().map_err(|error| Unrendered::Later(error.to_string()))?;
        joined.unwrap_or_else(|_| Err(Unrendered::plainly("the renderer has crashed: see the master's log")))
    }

    fn own_turn(&self, minion: &MinionId) -> Arc<Semaphore> {
        let mut turns = lock(&self.own_turns);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(minion.clone()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }
}
