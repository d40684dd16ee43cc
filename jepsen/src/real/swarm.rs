//! Adds a swarm to a test cluster. A swarm runs hundreds of minions in one process, each with its
//! own key, session and journal.

use super::RealCluster;
use saltern_lab::fleet::swarm::Swarm;

/// Starts a swarm of `count` minions in one process, accepts their keys, and waits until all are
/// attached to a master. That process also keeps the counters for all of them. `extra` holds
/// additional configuration lines for the minions.
///
/// Fails if the process does not start or the minions do not attach in time.
pub async fn attach(world: &RealCluster, count: usize, extra: &str) -> anyhow::Result<Swarm> {
    Swarm::attach(&world.cluster, world.dir.path().join("swarm"), count, extra).await
}
