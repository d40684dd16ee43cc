//! Adds a swarm to a test cluster. A swarm runs hundreds of minions in one process, each with its
//! own key, session and journal.

use super::RealCluster;
use saltern_fleet::swarm::Swarm;

/// Starts `count` simulated minions in one process, accepts their keys, and waits until all are
/// connected to a master. `extra` holds additional configuration lines for the minions.
///
/// Fails if the process does not start or the minions do not connect in time.
pub async fn attach(
    real_cluster: &RealCluster,
    count: usize,
    extra: &str,
) -> anyhow::Result<Swarm> {
    Swarm::attach(&real_cluster.cluster, real_cluster.dir.path().join("swarm"), count, extra).await
}
