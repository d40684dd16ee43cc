//! A swarm beside the masters of a [`World`]: hundreds of minions with keys, sessions and journals of their own in one process.

use super::{SETTLE, World};
use anyhow::ensure;
use saltern_lab::fleet::swarm::{Swarm, SwarmPlan};

/// Starts `count` minions in one worker process, which counts for all of them, accepts their keys, and waits until all work.
pub async fn attach(world: &World, count: usize, extra: &str) -> anyhow::Result<Swarm> {
    let fleet = &world.cluster.fleet;
    let session = fleet.ports().session;
    let mut swarm = Swarm::start(&SwarmPlan {
        program: fleet.binaries().swarm.clone(),
        count,
        workers: Some(1),
        folder: world.folder.path().join("swarm"),
        masters: fleet.masters.iter().map(|master| format!("{}:{session}", master.address)).collect(),
        ca_fingerprint: world.cluster.ca_fingerprint.clone(),
        extra: extra.into(),
        per_second: count,
    })?;
    swarm.wait("every key to be pending", SETTLE, |figures| figures.pending == count).await?;
    let accepted = world.cluster.accept_all(0).await?;
    ensure!(accepted.changed.len() == count, "{} keys were accepted", accepted.changed.len());
    swarm.wait("every minion to work", SETTLE, |figures| figures.ready == count).await?;
    Ok(swarm)
}
