//! Waits until the edits in the watched directories of all masters are published (ADR 125).
//!
//! ```text
//!   check:  ask each watching master ─▶ it scans and publishes ─▶ apply the log up to its index
//! ```
//!
//! A caller shares any check that begins after its call, so a master has at most two checks in
//! progress: one for operators, and one for minions and automations. A check never fails. It
//! returns the directories that it could not confirm, and the job warns about them. The master also
//! logs them, because some callers have no place for a warning.

use crate::local::LocalTree;
use crate::peers;
use crate::scans::LocalWatchers;
use saltern_consensus::handle::Consensus;
use saltern_consensus::mesh::files::{FilesCall, FilesReply};
use saltern_system::lock::Exclusive;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use saltern_wire::stale::Staleness;
use saltern_wire::{LogIndex, MasterId, cast};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// The time that a caller gives the watchers. A client waits more than twice as long.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for a watcher that has missed its last probe, which may mean only that it was busy. It
/// is also the least time for a check that has had to wait for the previous one.
const CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The time for a master to apply a log entry that another master has applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The least time between two log messages of a queue about directories that were not confirmed.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The party that waits for edits, which decides how soon the watchers scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditsWaiter {
    /// An operator. The watchers rest only for as long as their last scan took.
    Operator,
    /// A minion or an automation. The watchers rest longer.
    Automatic,
    /// A reaction to the event of this log entry. Any check that began after the event will do, so
    /// a burst of reactions shares one.
    Reaction(LogIndex),
}

/// The checks of one master, and the watchers that run on it.
#[derive(Default)]
pub(crate) struct EditChecks {
    pub(crate) watchers: LocalWatchers,
    for_operators: CheckQueue,
    for_others: CheckQueue,
}

/// A sequence of checks, of which one runs at a time.
#[derive(Default)]
struct CheckQueue {
    begun: AtomicU64,
    /// The last finished check. The lock is held while the next one runs.
    last: Mutex<FinishedCheck>,
}

/// The result of a check.
#[derive(Default)]
struct FinishedCheck {
    /// The value of [`CheckQueue::begun`] once the check had begun.
    number: u64,
    /// The index of the last log entry that was applied when the check began.
    applied: u64,
    unconfirmed: Vec<Staleness>,
    /// The time before which no unconfirmed directories are logged, on the monotonic clock.
    quiet_until: Duration,
}

/// The environments of each tree that one master watches.
type Watched = BTreeMap<TreeKind, Vec<Environment>>;

impl EditChecks {
    /// Does the work of [`crate::Files::wait_for_edits`].
    pub(crate) async fn wait(
        &self,
        files: &LocalTree,
        pillar: &LocalTree,
        waiter: EditsWaiter,
    ) -> Vec<Staleness> {
        let consensus = &files.consensus;
        let deadline = consensus.clock().monotonic() + CHECK_TIMEOUT;
        let is_urgent = waiter == EditsWaiter::Operator;
        let queue = if is_urgent { &self.for_operators } else { &self.for_others };

        // Share a check that has begun meanwhile, or since the event. An event that never enters
        // the log has the index 0.
        let begun_before = queue.begun.load(Ordering::SeqCst);
        let mut last = Exclusive::new(queue.last.lock().await);
        let follows_event = match waiter {
            EditsWaiter::Reaction(event) => (1..=last.applied).contains(&event.0),
            EditsWaiter::Operator | EditsWaiter::Automatic => false,
        };
        if last.number > begun_before || follows_event {
            return last.unconfirmed.clone();
        }

        let number = queue.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let applied = consensus.revision().0;
        let within = deadline.saturating_sub(consensus.clock().monotonic()).max(CHECK_TIMEOUT_MIN);

        // Ask about both trees, because a directory that was empty so far is not yet a source.
        let mut checks = Vec::new();
        for (master, mut watched) in self.watching_masters(consensus) {
            for local in [files, pillar] {
                let expected = watched.remove(&local.tree).unwrap_or_default();
                checks.push(self.check(local, master.clone(), expected, is_urgent, within));
            }
        }
        let results = futures::future::join_all(checks).await;

        let unconfirmed: Vec<Staleness> = results.into_iter().flatten().collect();
        let now = consensus.clock().monotonic();
        let mut quiet_until = last.quiet_until;
        if !unconfirmed.is_empty() && now >= quiet_until {
            quiet_until = now + LOG_INTERVAL;
            unconfirmed.iter().for_each(log_unconfirmed);
        }

        *last = FinishedCheck { number, applied, unconfirmed, quiet_until };
        last.unconfirmed.clone()
    }

    /// Answers [`FilesCall::Scan`] for the tree of `local`.
    pub(crate) async fn handle_scan(
        &self,
        local: &LocalTree,
        after: LogIndex,
        is_urgent: bool,
        within_ms: u64,
    ) -> FilesReply {
        // A watcher that is behind would skip an environment that has just been unfrozen.
        let consensus = &local.consensus;
        let mut environments = BTreeSet::new();
        if consensus.wait_until_applied(after, APPLY_TIMEOUT).await.is_ok() {
            let within = Duration::from_millis(within_ms).min(CHECK_TIMEOUT);
            environments = self.watchers.scan(local.tree, is_urgent, within).await;
        }
        FilesReply::Scanned { environments, index: consensus.revision() }
    }

    /// Returns the masters that watch files or pillar, by name, with the environments that they
    /// have published.
    fn watching_masters(&self, consensus: &Consensus) -> BTreeMap<String, Watched> {
        let mut masters: BTreeMap<String, Watched> = BTreeMap::new();
        if !self.watchers.is_idle() {
            masters.insert(peers::name(consensus, consensus.id()), Watched::new());
        }

        for (tree, environment, master) in consensus.tables().watched_environments() {
            if tree != TreeKind::Reactor {
                masters.entry(master).or_default().entry(tree).or_default().push(environment);
            }
        }
        masters
    }

    /// Has the master called `master` publish its directories of one tree. Returns a warning about
    /// the `expected` environments that it does not confirm, unless they are frozen or stale.
    async fn check(
        &self,
        local: &LocalTree,
        master: String,
        mut expected: Vec<Environment>,
        is_urgent: bool,
        within: Duration,
    ) -> Option<Staleness> {
        let consensus = &local.consensus;
        if let Some(id) = peers::member_id(consensus, &master) {
            let confirmed = self.request_scan(local, id, is_urgent, within).await;
            expected.retain(|environment| !confirmed.contains(environment));
        }

        expected.retain(|environment| {
            let record = consensus.tables().environment(local.tree, environment);
            record.is_some_and(|record| {
                record.freeze.is_none()
                    && record.stale.iter().all(|stale| stale.kind != SourceKind::Roots)
            })
        });
        (!expected.is_empty()).then(|| Staleness {
            tree: local.tree,
            environments: expected,
            source: format!("the directories on master {master}"),
            since: consensus.now(),
            reason: "they could not be checked for edits in time, so the latest edits may be \
                     missing; check that master with `saltern doctor`, and run the job again"
                .into(),
            missing: None,
        })
    }

    /// Asks `master` to scan, and returns the environments that are current on this master then.
    async fn request_scan(
        &self,
        local: &LocalTree,
        master: MasterId,
        is_urgent: bool,
        within: Duration,
    ) -> BTreeSet<Environment> {
        let consensus = &local.consensus;
        if master == consensus.id() {
            return self.watchers.scan(local.tree, is_urgent, within).await;
        }

        let is_reachable = consensus.reachable().contains(&master);
        let within_ms = cast::millis(if is_reachable { within } else { CHECK_TIMEOUT_MIN });
        let call = FilesCall::Scan { after: consensus.revision(), is_urgent, within_ms };
        let Ok(FilesReply::Scanned { environments, index }) =
            peers::send_call(local, master, call).await
        else {
            return BTreeSet::new();
        };

        let is_applied = consensus.wait_until_applied(index, APPLY_TIMEOUT).await.is_ok();
        if is_applied { environments } else { BTreeSet::new() }
    }
}

/// Logs the directories that a check has not confirmed.
fn log_unconfirmed(problem: &Staleness) {
    tracing::warn!(
        environments = %problem.names(),
        source = %problem.source,
        "cannot check watched directories for edits, so jobs and minions may get older files; \
         check the watching master with `saltern doctor`"
    );
}
