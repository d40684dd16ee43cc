//! A swarm beside the masters of a [`World`]: hundreds of minions with keys, sessions and journals
//! of their own in one process.

use super::World;
use saltern_lab::fleet::swarm::Swarm;

/// Starts `count` minions in one worker process, which counts for all of them, accepts their keys,
/// and waits until all work.
pub async fn attach(world: &World, count: usize, extra: &str) -> anyhow::Result<Swarm> {
    Swarm::attach(&world.cluster, world.dir.path().join("swarm"), count, extra).await
}
