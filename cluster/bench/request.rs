//! Serves the benchmark's requests on a Unix socket. Each request and each response is one line of
//! JSON.

use crate::job_pool::JobPool;
use crate::{gap, load};
use anyhow::Context;
use saltern_consensus::handle::Consensus;
use saltern_consensus::replica::Replica;
use saltern_delivery::inbox::Inbox;
use saltern_node::Node;
use saltern_wire::MasterId;
use saltern_wire::io::Io;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The time limit for creating a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// A request from the benchmark driver.
#[derive(Debug, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
enum BenchRequest {
    /// Reports this master's Raft status.
    Where,
    /// Enrolls minions until at least `minions` are accepted.
    Prepare { minions: u32 },
    /// Measures writes of 256 bytes, one log entry each, from `writers` concurrent writers.
    Single { writers: u32, millis: u64 },
    /// Opens jobs until `returns` returns are outstanding, so that the next measurement does not
    /// include opening them.
    LayIn { returns: u64 },
    /// Measures returns of 256 bytes through the inbox, from `writers` concurrent minions.
    Batched { writers: u32, millis: u64 },
    /// Opens a job for all minions and measures all of their returns, sent at once.
    Returns,
    /// Writes through this master to any leader, and measures the longest time without an
    /// acknowledgement.
    Gap { millis: u64 },
    /// Adds `mib` MiB of returns to the replicated state.
    Fill { mib: u64 },
    /// Measures repeated key revocations. If `large` is set, large returns are sent at the same
    /// time.
    Revoke { millis: u64, large: bool },
    /// Transfers leadership to the master `to`.
    Transfer { to: u64 },
    /// Creates a Raft snapshot and measures how long that takes.
    Snapshot,
}

/// The parts of a running master that the measurements use.
#[derive(Clone)]
pub struct Bench {
    pub consensus: Consensus,
    pub inbox: Inbox,
    pub io: Io,
    pub job_pool: Arc<JobPool>,
}

impl Bench {
    /// Creates the benchmark's handle for `node`, and starts a separate inbox for its returns.
    pub fn new(node: &Node) -> Self {
        let replica: Arc<dyn Replica> = Arc::new(node.consensus.clone());
        let clock = Arc::clone(&node.io.clock);
        let rejections = Arc::clone(node.consensus.rejections());
        let inbox = Inbox::start(replica, clock, rejections, node.tasks(), node.stopping());
        let job_pool = Arc::new(JobPool::new(Arc::clone(&node.jobs), Arc::clone(&node.io.entropy)));
        Self { consensus: node.consensus.clone(), inbox, io: node.io.clone(), job_pool }
    }

    /// Runs the measurement or action that `request` names, and returns its results.
    async fn handle(&self, request: BenchRequest) -> anyhow::Result<Map<String, Value>> {
        match request {
            BenchRequest::Where => Ok(self.raft_status()),
            BenchRequest::Prepare { minions } => load::prepare(self, minions).await,
            BenchRequest::Single { writers, millis } => {
                load::single(self, writers, Duration::from_millis(millis)).await
            }
            BenchRequest::LayIn { returns } => {
                self.job_pool.reserve(returns).await?;
                Ok(Map::new())
            }
            BenchRequest::Batched { writers, millis } => {
                load::batched(self, writers, Duration::from_millis(millis)).await
            }
            BenchRequest::Returns => load::returns_of_one_job(self).await,
            BenchRequest::Gap { millis } => gap::longest(self, Duration::from_millis(millis)).await,
            BenchRequest::Fill { mib } => load::fill(self, mib).await,
            BenchRequest::Revoke { millis, large } => {
                load::revoke(self, Duration::from_millis(millis), large).await
            }
            BenchRequest::Transfer { to } => {
                self.consensus.group().transfer(MasterId(to)).await?;
                Ok(Map::new())
            }
            BenchRequest::Snapshot => self.snapshot().await,
        }
    }

    fn raft_status(&self) -> Map<String, Value> {
        let state = self.consensus.group().leader_state();
        into_object(json!({
            "id": self.consensus.id().0,
            "leads": u8::from(state.is_self),
            "leader": state.leader.map_or(0, |leader| leader.0),
            "term": state.term,
            "applied": state.applied,
            "last_log": state.last_log,
            "voters": state.voters.len(),
        }))
    }

    /// Triggers a snapshot and waits until one covers the current log index. Returns the time taken
    /// as `seconds`.
    async fn snapshot(&self) -> anyhow::Result<Map<String, Value>> {
        let started = self.io.clock.monotonic();
        let group = self.consensus.group();
        let target_index = self.consensus.revision().0;
        let created = async {
            group.snapshot().await?;
            loop {
                let current = group.machine().snapshots().current();
                if current.is_some_and(|snapshot| snapshot.manifest.applied >= target_index) {
                    return anyhow::Ok(());
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };

        tokio::time::timeout(SNAPSHOT_TIMEOUT, created)
            .await
            .context("the snapshot was not made in time")??;
        let took = self.io.clock.monotonic().saturating_sub(started);
        Ok(into_object(json!({ "seconds": took.as_secs_f64() })))
    }
}

/// Returns the fields of the JSON object `value`, or an empty map if it is not an object.
pub fn into_object(value: Value) -> Map<String, Value> {
    if let Value::Object(map) = value { map } else { Map::new() }
}

/// Listens on the Unix socket `path` and serves benchmark requests until `stop` is cancelled.
/// Socket errors are logged and also stop it.
pub async fn serve_requests(path: PathBuf, bench: Bench, stop: CancellationToken) {
    // Remove the socket of an earlier run, if there is one.
    let _ = std::fs::remove_file(&path);

    let listener = match UnixListener::bind(&path) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%error, path = %path.display(), "no questions can be asked");
            return;
        }
    };

    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let bench = bench.clone();
                    connections.spawn(async move {
                        if let Err(error) = serve_connection(stream, &bench).await {
                            tracing::warn!(%error, "a conversation ended early");
                        }
                    });
                }
                Err(error) => {
                    tracing::error!(%error, "no more questions can be asked");
                    return;
                }
            },
            // Reap the tasks of finished connections.
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Serves the requests of one connection in order. A failed request gets a response with the field
/// `error`.
async fn serve_connection(stream: UnixStream, bench: &Bench) -> anyhow::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut lines = BufReader::new(read).lines();
    while let Some(line) = lines.next_line().await? {
        let result = match serde_json::from_str(&line) {
            Ok(request) => bench.handle(request).await,
            Err(error) => Err(error.into()),
        };
        let response =
            result.unwrap_or_else(|error| into_object(json!({ "error": format!("{error:#}") })));
        write.write_all(format!("{}\n", Value::Object(response)).as_bytes()).await?;
    }
    Ok(())
}
