//! Watches a cluster through a fault: how long no write is acknowledged, and when minions work
//! through another master.

use crate::fleet::bring_up::Cluster;
use crate::measure::longest_gap;
use anyhow::Context;
use saltern_client::Client;
use saltern_wire::api::{Answer, ClusterStatus, MinionList, Presence};
use saltern_wire::io::Clock;
use saltern_wire::settings::Settings;
use saltern_wire::{MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// Pause between two writes or looks; also the resolution of the gaps.
const PAUSE: Duration = Duration::from_millis(10);

/// How long writes may be away. An election over regions takes five seconds.
const PATIENCE: Duration = Duration::from_secs(40);

/// Commits an entry that changes nothing.
pub async fn write(client: &mut Client) -> anyhow::Result<()> {
    let value = Settings::default().job_ttl_ms;
    client.put::<_, Value>("/v1/config/job_ttl_ms", &serde_json::json!(value)).await?;
    Ok(())
}

/// A writer that goes from master to master and notes when it was answered.
pub struct WriteProbe {
    over: Arc<AtomicBool>,
    acknowledged: tokio::sync::watch::Receiver<Vec<Duration>>,
    writer: tokio::task::JoinHandle<()>,
}

impl WriteProbe {
    /// Starts to write through `client`.
    pub fn start(mut client: Client, clock: impl Clock) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let (sender, acknowledged) = tokio::sync::watch::channel(Vec::new());
        let until = Arc::clone(&over);
        let writer = tokio::spawn(async move {
            while !until.load(Ordering::Relaxed) {
                if write(&mut client).await.is_ok() {
                    sender.send_modify(|times: &mut Vec<Duration>| times.push(clock.monotonic()));
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
        Self { over, acknowledged, writer }
    }

    /// How many writes were acknowledged.
    pub fn written(&self) -> usize {
        self.acknowledged.borrow().len()
    }

    /// Waits until so many writes were acknowledged.
    pub async fn has_written(&self, count: usize) -> anyhow::Result<()> {
        let mut acknowledged = self.acknowledged.clone();
        let wait = acknowledged.wait_for(|times| times.len() >= count);
        let seen = tokio::time::timeout(PATIENCE, wait).await;
        let seen = seen.with_context(|| format!("nothing could be written for {PATIENCE:?}"))?;
        seen.map(drop).context("the writer ended")
    }

    /// Stops, and gives the longest time between two acknowledged writes.
    pub async fn end(self) -> Duration {
        self.over.store(true, Ordering::Relaxed);
        // It ends with the write that it is at.
        let _ = self.writer.await;
        longest_gap(&self.acknowledged.borrow()).unwrap_or(PATIENCE)
    }
}

/// A writer that goes from survivor to survivor, and on each survivor a watcher of who is attached
/// to it.
pub struct FailoverProbe {
    over: Arc<AtomicBool>,
    writes: WriteProbe,
    moves: JoinSet<BTreeMap<MinionId, Duration>>,
}

/// What a [`FailoverProbe`] saw.
pub struct Seen {
    /// Longest time between two acknowledged writes.
    pub longest_gap: Duration,
    /// When each watched minion was first seen attached to a survivor, monotonic.
    pub moves: BTreeMap<MinionId, Duration>,
}

impl FailoverProbe {
    /// Starts to watch through `survivors` for the minions in `orphaned`.
    pub fn start(
        cluster: &Cluster,
        survivors: &[usize],
        orphaned: &BTreeSet<MinionId>,
        clock: &(impl Clock + Clone),
    ) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let mut moves = JoinSet::new();
        let writes = WriteProbe::start(cluster.client_of(survivors), clock.clone());

        for number in survivors {
            let here = cluster.fleet.masters[*number].name.clone();
            let struck = (0..cluster.fleet.masters.len()).find(|other| !survivors.contains(other));
            let struck =
                struck.map(|other| cluster.fleet.masters[other].name.clone()).unwrap_or_default();
            let client = cluster.client(*number);
            moves.spawn(see_moves(
                client,
                here,
                struck,
                orphaned.clone(),
                clock.clone(),
                Arc::clone(&over),
            ));
        }

        Self { over, writes, moves }
    }

    /// Goes on until one survivor has seen every watched minion, or the survivors together have, at
    /// most `within`.
    pub async fn until_all_seen(mut self, within: Duration) -> Seen {
        let mut moves = BTreeMap::new();
        let all = async {
            while let Some(Ok(seen)) = self.moves.join_next().await {
                merge(&mut moves, seen);
            }
        };

        // The watchers end by themselves once every minion was seen somewhere; the shared flag ends
        // the rest.
        let _ = tokio::time::timeout(within, all).await;
        let mut seen = self.end().await;
        merge(&mut seen.moves, moves);
        seen
    }

    /// Stops watching.
    pub async fn end(mut self) -> Seen {
        self.over.store(true, Ordering::Relaxed);
        let longest_gap = self.writes.end().await;
        let mut moves = BTreeMap::new();
        while let Some(Ok(seen)) = self.moves.join_next().await {
            merge(&mut moves, seen);
        }
        Seen { longest_gap, moves }
    }
}

fn merge(into: &mut BTreeMap<MinionId, Duration>, seen: BTreeMap<MinionId, Duration>) {
    for (minion, at) in seen {
        let earliest = into.entry(minion).or_insert(at);
        *earliest = (*earliest).min(at);
    }
}

/// Looks who is attached to the master that is asked; gives when each orphaned minion was first
/// seen there.
async fn see_moves(
    mut client: Client,
    here: String,
    struck: String,
    orphaned: BTreeSet<MinionId>,
    clock: impl Clock,
    over: Arc<AtomicBool>,
) -> BTreeMap<MinionId, Duration> {
    let mut seen = BTreeMap::new();

    // Minions that are connected anywhere but on the master that was struck.
    let mut elsewhere: BTreeSet<MinionId> = BTreeSet::new();
    while !over.load(Ordering::Relaxed) && elsewhere.len() < orphaned.len() {
        if let Ok(list) = client.get::<MinionList>("/v1/minions", "").await {
            let now = clock.monotonic();
            for minion in list.value.minions {
                if minion.presence != Presence::Connected || !orphaned.contains(&minion.id) {
                    continue;
                }
                if minion.master.as_deref() == Some(here.as_str()) {
                    seen.entry(minion.id.clone()).or_insert(now);
                }
                if minion.master.as_deref() != Some(struck.as_str()) {
                    elsewhere.insert(minion.id);
                }
            }
        }

        tokio::time::sleep(PAUSE).await;
    }

    seen
}

/// The number of the master that leads.
pub async fn leader_of(cluster: &Cluster) -> anyhow::Result<usize> {
    let status: Answer<ClusterStatus> = cluster.client(0).get("/v1/cluster/status", "").await?;
    let leader = status.value.leader.context("the cluster has no leader")?;
    cluster
        .fleet
        .masters
        .iter()
        .position(|master| master.name == leader)
        .context("the leader is one of ours")
}

/// The minions that are attached to one master, as another sees it.
pub async fn attached_to(
    cluster: &Cluster,
    asked: usize,
    master: usize,
) -> anyhow::Result<BTreeSet<MinionId>> {
    let list: Answer<MinionList> = cluster.client(asked).get("/v1/minions", "").await?;
    let wanted = cluster.fleet.masters[master].name.as_str();
    let there =
        list.value.minions.into_iter().filter(|minion| minion.master.as_deref() == Some(wanted));
    Ok(there.map(|minion| minion.id).collect())
}
