//! Observes a cluster during a fault. The probes measure for how long no write is acknowledged, and
//! when minions attach to another master.

use crate::bring_up::Cluster;
use crate::measure::longest_gap;
use anyhow::Context;
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListMinions, ShowClusterStatus};
use saltern_api_types::{Answer, ClusterStatus, MinionList, Presence};
use saltern_client::Client;
use saltern_model::settings::Settings;
use saltern_wire::MinionId;
use saltern_wire::io::Clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// The pause between two writes or polls, and so the resolution of the measured gaps.
const PAUSE: Duration = Duration::from_millis(10);

/// The longest wait for an acknowledged write. An election across regions takes five seconds.
const WRITE_TIMEOUT: Duration = Duration::from_secs(40);

/// Commits a log entry that changes nothing, by setting `job_ttl_ms` to its default.
///
/// Fails if the cluster does not acknowledge the write.
pub async fn write(client: &mut Client) -> anyhow::Result<()> {
    let value = Settings::default().job_ttl_ms;
    client
        .send(ChangeSetting { name: "job_ttl_ms".into() }.body(&serde_json::json!(value)))
        .await?;
    Ok(())
}

/// A background task that keeps writing to the cluster, failing over between masters, and records
/// when each write is acknowledged.
pub struct WriteProbe {
    stop: Arc<AtomicBool>,
    /// The monotonic time of each acknowledged write.
    acknowledged: tokio::sync::watch::Receiver<Vec<Duration>>,
    writer: tokio::task::JoinHandle<()>,
}

impl WriteProbe {
    /// Starts writing through `client` in the background.
    pub fn start(mut client: Client, clock: impl Clock) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (sender, acknowledged) = tokio::sync::watch::channel(Vec::new());
        let stop_flag = Arc::clone(&stop);
        let writer = tokio::spawn(async move {
            while !stop_flag.load(Ordering::Relaxed) {
                if write(&mut client).await.is_ok() {
                    sender.send_modify(|times: &mut Vec<Duration>| times.push(clock.monotonic()));
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
        Self { stop, acknowledged, writer }
    }

    /// Returns the number of writes that were acknowledged so far.
    pub fn written(&self) -> usize {
        self.acknowledged.borrow().len()
    }

    /// Waits until `count` writes in total have been acknowledged.
    ///
    /// Fails on a timeout, or if the writing task has ended.
    pub async fn wait_for_writes(&self, count: usize) -> anyhow::Result<()> {
        let mut acknowledged = self.acknowledged.clone();
        let wait = acknowledged.wait_for(|times| times.len() >= count);
        let seen = tokio::time::timeout(WRITE_TIMEOUT, wait).await;
        let seen = seen.with_context(|| {
            format!(
                "timed out after {WRITE_TIMEOUT:?} waiting for the cluster to acknowledge test \
                 writes"
            )
        })?;
        seen.map(drop).context("the task that sends test writes stopped unexpectedly")
    }

    /// Stops writing and returns the longest time between two acknowledged writes. With fewer than
    /// two such writes, returns the probe's timeout of 40 seconds.
    pub async fn end(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        // The task stops after its current write.
        let _ = self.writer.await;
        longest_gap(&self.acknowledged.borrow()).unwrap_or(WRITE_TIMEOUT)
    }
}

/// Observes a failover through the surviving masters. One task keeps writing, and one task per
/// survivor records when the failed master's minions attach to that survivor.
pub struct FailoverProbe {
    stop: Arc<AtomicBool>,
    writes: WriteProbe,
    moves: JoinSet<BTreeMap<MinionId, Duration>>,
}

/// The observations during a master's failure: how long writes stopped, and when its minions
/// attached to other masters.
pub struct FailoverObservations {
    /// The longest time between two acknowledged writes.
    pub longest_gap: Duration,
    /// The monotonic time at which each watched minion was first seen attached to a surviving
    /// master.
    pub moves: BTreeMap<MinionId, Duration>,
}

impl FailoverProbe {
    /// Starts writing through the masters with the indexes `survivors`, and watching for the failed
    /// master's minions, `orphaned`, to attach to one of them.
    pub fn start(
        cluster: &Cluster,
        survivors: &[usize],
        orphaned: &BTreeSet<MinionId>,
        clock: &(impl Clock + Clone),
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut moves = JoinSet::new();
        let writes = WriteProbe::start(cluster.client_of(survivors), clock.clone());

        for number in survivors {
            let survivor = cluster.fleet.masters[*number].name.clone();
            let failed_master =
                (0..cluster.fleet.masters.len()).find(|other| !survivors.contains(other));
            let failed_master = failed_master
                .map(|other| cluster.fleet.masters[other].name.clone())
                .unwrap_or_default();
            let client = cluster.client(*number);
            moves.spawn(watch_moves(
                client,
                survivor,
                failed_master,
                orphaned.clone(),
                clock.clone(),
                Arc::clone(&stop),
            ));
        }

        Self { stop, writes, moves }
    }

    /// Waits until every watched minion has attached to a surviving master, but no longer than
    /// `within`. Then stops the probe and returns its measurements.
    pub async fn wait_for_moves(mut self, within: Duration) -> FailoverObservations {
        let mut moves = BTreeMap::new();
        let all = async {
            while let Some(Ok(seen)) = self.moves.join_next().await {
                merge(&mut moves, seen);
            }
        };

        // Each watcher ends by itself once all minions have moved. After a timeout, `end` stops the
        // remaining watchers.
        let _ = tokio::time::timeout(within, all).await;
        let mut seen = self.end().await;
        merge(&mut seen.moves, moves);
        seen
    }

    /// Stops the probe and returns its measurements.
    pub async fn end(mut self) -> FailoverObservations {
        self.stop.store(true, Ordering::Relaxed);
        let longest_gap = self.writes.end().await;
        let mut moves = BTreeMap::new();
        while let Some(Ok(seen)) = self.moves.join_next().await {
            merge(&mut moves, seen);
        }
        FailoverObservations { longest_gap, moves }
    }
}

/// Merges the times in `seen` into `into`, keeping the earliest time for each minion.
fn merge(into: &mut BTreeMap<MinionId, Duration>, seen: BTreeMap<MinionId, Duration>) {
    for (minion, at) in seen {
        let earliest = into.entry(minion).or_insert(at);
        *earliest = (*earliest).min(at);
    }
}

/// Polls the master `survivor` through `client`, and returns when each of the `orphaned` minions
/// (those of `failed_master`) was first seen attached to it.
///
/// Ends when all those minions are attached to masters other than `failed_master`, or when `stop`
/// is set.
async fn watch_moves(
    mut client: Client,
    survivor: String,
    failed_master: String,
    orphaned: BTreeSet<MinionId>,
    clock: impl Clock,
    stop: Arc<AtomicBool>,
) -> BTreeMap<MinionId, Duration> {
    let mut seen = BTreeMap::new();

    // The orphaned minions that are connected to any master but the failed one.
    let mut elsewhere: BTreeSet<MinionId> = BTreeSet::new();
    while !stop.load(Ordering::Relaxed) && elsewhere.len() < orphaned.len() {
        if let Ok(list) = client.send(ListMinions).await {
            let now = clock.monotonic();
            for minion in list.value.minions {
                if minion.presence != Presence::Connected || !orphaned.contains(&minion.id) {
                    continue;
                }
                if minion.master.as_deref() == Some(survivor.as_str()) {
                    seen.entry(minion.id.clone()).or_insert(now);
                }
                if minion.master.as_deref() != Some(failed_master.as_str()) {
                    elsewhere.insert(minion.id);
                }
            }
        }

        tokio::time::sleep(PAUSE).await;
    }

    seen
}

/// Returns the index of the master that the first master reports as the leader.
///
/// Fails if the first master does not respond or knows no leader.
pub async fn leader_of(cluster: &Cluster) -> anyhow::Result<usize> {
    let status: Answer<ClusterStatus> = cluster.client(0).send(ShowClusterStatus).await?;
    let leader = status.value.leader.context("the cluster has no leader")?;
    cluster
        .fleet
        .masters
        .iter()
        .position(|master| master.name == leader)
        .context("the leader is not one of the masters that this test started")
}

/// Returns the minions that are attached to the master with index `master`, according to the master
/// with index `queried`.
///
/// Fails if the queried master does not respond.
pub async fn attached_to(
    cluster: &Cluster,
    queried: usize,
    master: usize,
) -> anyhow::Result<BTreeSet<MinionId>> {
    let list: Answer<MinionList> = cluster.client(queried).send(ListMinions).await?;
    let name = cluster.fleet.masters[master].name.as_str();
    let attached =
        list.value.minions.into_iter().filter(|minion| minion.master.as_deref() == Some(name));
    Ok(attached.map(|minion| minion.id).collect())
}
