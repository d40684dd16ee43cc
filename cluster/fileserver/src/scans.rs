//! Requests to the watchers of this master to scan their directories now (ADR 125).
//!
//! A watcher works in rounds: it scans its directories, and publishes any change. A request is
//! answered by the first round that begins after it, so requests that arrive together share one.

use saltern_system::lock::Mutex;
use saltern_wire::files::{Environment, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The requests for the watchers of this master.
#[derive(Default)]
pub(crate) struct LocalWatchers(Mutex<BTreeMap<(TreeKind, Environment), ScanRequests>>);

/// The requests for the watcher of one environment's directories. Clones share the requests.
#[derive(Clone)]
pub struct ScanRequests(Arc<watch::Sender<Rounds>>);

/// The progress of a watcher, and the requests that wait for its next round.
#[derive(Default)]
struct Rounds {
    begun: u64,
    finished: u64,
    /// Whether the last finished round has published the directories, or recorded them as stale.
    has_succeeded: bool,
    /// Whether the files keep changing, so that no round ends in time. They are stale then.
    is_unsettled: bool,
    is_requested: bool,
    /// Whether one of the requests is an operator's.
    is_urgent: bool,
    /// The number of scans in all requested rounds.
    requested_scans: u64,
}

impl LocalWatchers {
    /// Returns the requests for the watcher of `environment`, which counts as watched from now on.
    pub(crate) fn register(&self, tree: TreeKind, environment: Environment) -> ScanRequests {
        let requests = ScanRequests(Arc::new(watch::Sender::new(Rounds::default())));
        self.0.lock().insert((tree, environment), requests.clone());
        requests
    }

    /// Returns whether this master watches no directory of files or pillar.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.lock().keys().all(|(tree, _)| *tree == TreeKind::Reactor)
    }

    /// Returns the number of scans of the directories of `tree` that requests have caused.
    pub(crate) fn requested_scans(&self, tree: TreeKind) -> u64 {
        self.of(tree).iter().map(|(_, requests)| requests.0.borrow().requested_scans).sum()
    }

    /// Has all watchers of `tree` scan, and returns the environments of those that succeed `within`
    /// that time.
    pub(crate) async fn scan(
        &self,
        tree: TreeKind,
        is_urgent: bool,
        within: Duration,
    ) -> BTreeSet<Environment> {
        let mut rounds = Vec::new();
        for (environment, requests) in self.of(tree) {
            rounds.push(async move {
                let answer = tokio::time::timeout(within, requests.request(is_urgent)).await;
                answer.unwrap_or(false).then_some(environment)
            });
        }
        futures::future::join_all(rounds).await.into_iter().flatten().collect()
    }

    fn of(&self, tree: TreeKind) -> Vec<(Environment, ScanRequests)> {
        let watchers = self.0.lock();
        let of_tree = watchers.iter().filter(|((kind, _), _)| *kind == tree);
        of_tree.map(|((_, name), requests)| (name.clone(), requests.clone())).collect()
    }
}

impl ScanRequests {
    /// Begins a round, which answers all requests so far. Returns whether there are any.
    pub fn begin_round(&self) -> bool {
        let mut is_requested = false;
        self.0.send_modify(|rounds| {
            rounds.begun += 1;
            rounds.is_urgent = false;
            is_requested = std::mem::take(&mut rounds.is_requested);
        });
        is_requested
    }

    /// Finishes the round. `has_succeeded` means that this master has applied the log entries that
    /// publish the directories or record them as stale. `requested_scans` is for the metrics.
    pub fn finish_round(&self, has_succeeded: bool, requested_scans: u64) {
        self.0.send_modify(|rounds| {
            rounds.finished = rounds.begun;
            rounds.has_succeeded = has_succeeded;
            rounds.requested_scans += requested_scans;
        });
    }

    /// Records whether the files keep changing. Requests do not wait for such a watcher, which would
    /// delay the jobs of all other environments too.
    pub fn set_unsettled(&self, is_unsettled: bool) {
        self.0.send_modify(|rounds| rounds.is_unsettled = is_unsettled);
    }

    /// Waits until the next round is due: after `least` for an operator's request, after `rest` for
    /// any other request, and after `pause` without one. It is never due before `least`.
    pub async fn wait_until_due(&self, least: Duration, rest: Duration, pause: Duration) {
        tokio::time::sleep(least).await;

        let urgent = self.wait_for(|rounds| rounds.is_urgent);
        let _ = tokio::time::timeout(rest.saturating_sub(least), urgent).await;

        let remaining = pause.saturating_sub(rest.max(least));
        let requested = self.wait_for(|rounds| rounds.is_requested);
        let _ = tokio::time::timeout(remaining, requested).await;
    }

    /// Waits for a round that begins after this call, and returns whether it has succeeded.
    async fn request(&self, is_urgent: bool) -> bool {
        let mut begun_before = 0;
        self.0.send_modify(|rounds| {
            begun_before = rounds.begun;
            rounds.is_requested = true;
            rounds.is_urgent |= is_urgent;
        });

        self.wait_for(move |rounds| rounds.finished > begun_before || rounds.is_unsettled).await;
        let rounds = self.0.borrow();
        rounds.finished > begun_before && rounds.has_succeeded
    }

    async fn wait_for(&self, condition: impl FnMut(&Rounds) -> bool) {
        // The channel cannot close, because `self` has its sender.
        let mut changes = self.0.subscribe();
        let _ = changes.wait_for(condition).await;
    }
}
