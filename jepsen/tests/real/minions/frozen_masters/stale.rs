//! Queries a frozen master continuously from the moment that it wakes up. Every reply that the
//! master does not mark as stale must include the changes that were committed while it was frozen.

use anyhow::{Context, ensure};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{Endpoint, ListJobs, ListKeys};
use saltern_client::Client;
use saltern_client::server::Server;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_model::key::KeyState;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wire::JobId;
use saltern_wire::io::Clock;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The time for which a waking master is queried. The master catches up in a fraction of this time.
const WATCH_DURATION: Duration = Duration::from_secs(4);

/// The number of concurrent clients. Their first requests are already queued when the master wakes
/// up.
const CLIENTS: usize = 6;

/// A tally of the replies from a master that is waking up from a freeze.
#[derive(Debug, Default)]
pub struct ReplyTally {
    /// The number of replies that claimed to be up to date.
    pub fresh: usize,
    /// The number of replies that were marked as possibly stale.
    pub stale: usize,
    /// The number of requests that were refused or got no reply.
    pub refused: usize,
    /// A description (time, mode and log index) of each reply that claimed to be up to date but
    /// lacked a committed change.
    pub wrong: Vec<String>,
}

/// A group of background clients that query a waking master and check its replies for staleness.
pub struct StalenessWatcher {
    clients: Vec<JoinHandle<ReplyTally>>,
}

impl StalenessWatcher {
    /// Starts querying the frozen master with index `number`. Its fresh replies must show that the
    /// key of the minion `rejected` is rejected, and that the job `jid` exists.
    pub fn start(test_cluster: &RealCluster, number: usize, rejected: &str, jid: JobId) -> Self {
        let socket = test_cluster.cluster.fleet.masters[number].socket();
        let spawn_client = |index: usize| {
            // Half of the clients make consistent reads, which may be refused but must never be
            // stale.
            let is_consistent = !index.is_multiple_of(2);
            tokio::spawn(query_repeatedly(socket.clone(), is_consistent, rejected.to_owned(), jid))
        };
        Self { clients: (0..CLIENTS).map(spawn_client).collect() }
    }

    /// Waits until all clients have finished, and returns the tally of their replies.
    ///
    /// Fails if a client panicked, or if the master never gave a fresh reply.
    pub async fn finish(self) -> anyhow::Result<ReplyTally> {
        let mut total = ReplyTally::default();
        for client in self.clients {
            let tally = client.await.context("a querying client panicked")?;
            total.fresh += tally.fresh;
            total.stale += tally.stale;
            total.refused += tally.refused;
            total.wrong.extend(tally.wrong);
        }

        ensure!(total.fresh > 0, "the master never gave an up-to-date reply: {total:?}");
        Ok(total)
    }
}

/// Repeatedly reads the minion keys and the jobs from the master at `socket`, and tallies the
/// replies. An up-to-date reply shows the key of the minion `rejected` as rejected, or lists the
/// job `jid`.
///
/// Runs for [`WATCH_DURATION`], or for up to [`SETTLE_TIMEOUT`] while no reply has claimed to be up
/// to date.
async fn query_repeatedly(
    socket: PathBuf,
    is_consistent: bool,
    rejected: String,
    jid: JobId,
) -> ReplyTally {
    let mut tally = ReplyTally::default();
    let clock = SystemClock::new();
    let began = clock.monotonic();
    while clock.monotonic() < began + if tally.fresh == 0 { SETTLE_TIMEOUT } else { WATCH_DURATION }
    {
        // Use a new client for each request. A reused client would demand a state at least as new
        // as its last reply, which would hide stale replies.
        let client =
            || Client::new(vec![Server::Unix(socket.clone())], Arc::new(SystemEntropy), None);
        let call = if is_consistent { ListKeys.consistent() } else { ListKeys.into() };
        let keys = client().send(call).await.ok();
        let took = clock.monotonic() - began;
        tally.record(keys, is_consistent, took, |keys| {
            keys.iter()
                .any(|key| key.minion.as_str() == rejected && key.state == KeyState::Rejected)
        });
        let call = if is_consistent { ListJobs.consistent() } else { ListJobs.into() };
        let jobs = client().send(call).await.ok();
        let took = clock.monotonic() - began;
        tally.record(jobs, is_consistent, took, |page| page.jobs.iter().any(|job| job.jid == jid));
    }

    tally
}

impl ReplyTally {
    /// Counts one reply, where `None` means a failed request. A reply that claims to be fresh
    /// is recorded as wrong unless `is_up_to_date` accepts its value.
    fn record<T>(
        &mut self,
        reply: Option<Answer<T>>,
        is_consistent: bool,
        elapsed: Duration,
        is_up_to_date: impl Fn(&T) -> bool,
    ) {
        let Some(reply) = reply else {
            self.refused += 1;
            return;
        };

        // A consistent read must be up to date even if it is marked as stale.
        if reply.stale_ms.is_some() && !is_consistent {
            self.stale += 1;
            return;
        }

        self.fresh += 1;
        if !is_up_to_date(&reply.value) {
            self.wrong.push(format!(
                "after {} ms, consistent={is_consistent}, log index {}",
                elapsed.as_millis(),
                reply.log_index
            ));
        }
    }
}
