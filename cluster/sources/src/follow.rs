//! The background tasks that watch the configured directories and git remotes, publish their
//! changes, and report problems with them.

use crate::check::FINDINGS_MAX;
use crate::isolate::SourceFailure;
use crate::publish::{Sources, invalid};
use crate::remote::Remotes;
use crate::roots::{RootsWatcher, removal_command};
use crate::unwatched::UnwatchedRoots;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::pki::Credentials;
use saltern_model::environment::EnvironmentRecord;
use saltern_repository::roots::Roots;
use saltern_system::lock::Exclusive;
use saltern_wire::MasterId;
use saltern_wire::files::{SourceKind, TreeKind};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The interval at which a master with git remotes checks whether it is the leader and should fetch
/// them. This is also the minimum pause between two fetches.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a master looks for sources that no master updates: orphans, which are
/// still served but no longer configured, and directories whose master is gone.
const PATROL_INTERVAL: Duration = Duration::from_secs(5);

/// The watchers of the directories and git remotes in this master's configuration.
pub struct Followers {
    /// The shared state through which the watchers publish changes.
    pub sources: Arc<Sources>,
    /// The name of this master.
    master: String,
    watched: Vec<Mutex<RootsWatcher>>,
    remotes: Vec<Mutex<Remotes>>,
    /// The signal that a webhook has requested a fetch of the remotes.
    webhook: Notify,
}

impl Followers {
    /// Starts following the configured sources of files and pillar: one task for each environment
    /// with watched directories, and one for all git remotes. Another task reports orphans, which
    /// are sources that are still served but no longer configured.
    ///
    /// The paths in `private` are never published, even if a watched directory contains them.
    pub fn start(
        sources: Arc<Sources>,
        credentials: &Arc<Credentials>,
        private: &[PathBuf],
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        // Accept paths that do not exist yet, because a directory for keys or backups may be
        // created after the master has started.
        let resolve = |path: &PathBuf| {
            path.canonicalize().ok().or_else(|| path.is_absolute().then(|| path.clone()))
        };
        let private: Vec<PathBuf> = private.iter().filter_map(resolve).collect();
        let config = &sources.config;
        let master = credentials.name.clone();

        let link_targets = TreeKind::WITH_SOURCES.map(|tree| (tree, config.links(tree).targets));
        let roots = Arc::new(Roots {
            files: config.links(TreeKind::Files).roots,
            pillar: config.links(TreeKind::Pillar).roots,
            reactor: config.links(TreeKind::Reactor).roots,
            link_targets: link_targets.into(),
            ignored: config.file_ignore_glob.clone(),
            unchecked: config.sls_check_ignore.clone(),
            private,
        });

        // Create a watcher for each environment with directories, and for each tree with remotes.
        let mut watched = Vec::new();
        let mut remotes = Vec::new();
        for tree in TreeKind::WITH_SOURCES {
            for (environment, paths) in config.roots(tree) {
                watched.push(Mutex::new(RootsWatcher::new(
                    tree,
                    environment.clone(),
                    master.clone(),
                    Arc::clone(&roots),
                    paths.clone(),
                    sources.files.register_watcher(tree, environment.clone()),
                )));
            }

            if !config.remotes(tree).is_empty() {
                remotes.push(Mutex::new(Remotes::new(&sources, tree, credentials)));
            }
        }

        let this = Arc::new(Self { sources, master, watched, remotes, webhook: Notify::new() });
        for index in 0..this.watched.len() {
            tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).watch(index)));
        }

        if !this.remotes.is_empty() {
            tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).poll_remotes()));
        }

        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).patrol()));
        this
    }

    /// Requests a fetch of the git remotes in the background. Returns `false` if this master has no
    /// remotes.
    pub fn handle_webhook(&self) -> bool {
        self.webhook.notify_one();
        !self.remotes.is_empty()
    }

    /// Fetches the git remotes and scans this master's directories now, and publishes any changes.
    /// Returns a message for each problem.
    pub async fn update(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for remotes in &self.remotes {
            let mut remotes = Exclusive::new(remotes.lock().await);
            failures.extend(self.update_remotes(&mut remotes, false).await);
        }
        for watched in &self.watched {
            let mut watched = Exclusive::new(watched.lock().await);
            let outcome = watched.update(&self.sources).await;
            failures.extend(self.report_dirs(&watched, outcome));
        }

        let mut problems: Vec<String> =
            failures.into_iter().map(|failure| failure.message).collect();
        for unwatched in self.unwatched_roots(&self.sources.consensus().reachable()) {
            problems.push(format!("{unwatched}; {}", unwatched.remedy()));
        }
        problems
    }

    /// Returns the `file_roots` and `pillar_roots` whose watching master is not in `reachable`.
    pub fn unwatched_roots(&self, reachable: &BTreeSet<MasterId>) -> Vec<UnwatchedRoots> {
        UnwatchedRoots::find(self.sources.consensus(), reachable)
    }

    /// Repeatedly scans the directories of `self.watched[index]` and publishes their changes, while
    /// this master is in contact with a quorum. A job's request shortens the pause. Never returns.
    async fn watch(self: Arc<Self>, index: usize) {
        loop {
            let mut watched = self.watched[index].lock().await;
            let requests = watched.requests.clone();
            let is_requested = requests.begin_round();
            let scans_before = watched.scan_count;

            // During an election, wait for the new leader if a job has requested this scan, or if
            // it is the first one. Skip any other scan.
            let mut is_fresh = self.sources.consensus().quorum().fresh;
            if !is_fresh && (is_requested || scans_before == 0) {
                is_fresh = self.sources.confirm().await.is_ok();
            }

            let mut has_succeeded = false;
            if is_fresh {
                let outcome = watched.update(&self.sources).await;
                has_succeeded = outcome.is_ok();
                self.report_dirs(&watched, outcome);
            }
            let scans = if is_requested { watched.scan_count - scans_before } else { 0 };
            requests.finish_round(has_succeeded, scans);

            let least = watched.least_rest();
            let rest = watched.rest();
            let pause = watched.pause();
            drop(watched);
            requests.wait_until_due(least, rest, pause).await;
        }
    }

    /// Fetches the git remotes after each webhook and, on the leader, at the configured interval.
    /// Never returns.
    ///
    /// A follower also fetches at that interval while its last attempt failed. Otherwise its error
    /// report would never be cleared.
    async fn poll_remotes(self: Arc<Self>) {
        let consensus = self.sources.consensus();
        let mut due = vec![Duration::ZERO; self.remotes.len()];

        // Record the pillar's unfetched remotes as missing before the first poll. Minions connect
        // as soon as there is a leader, and must not get a pillar without that data.
        let mut has_announced = self.sources.config.remotes(TreeKind::Pillar).is_empty()
            || (self.sources.confirm().await.is_ok() && self.announce_as_leader().await);
        loop {
            let webhook_called =
                tokio::time::timeout(POLL_INTERVAL, self.webhook.notified()).await.is_ok();
            if !has_announced && self.announce_as_leader().await {
                has_announced = true;
                due.fill(Duration::ZERO);
            }

            for (index, remotes) in self.remotes.iter().enumerate() {
                let mut remotes = remotes.lock().await;
                let is_leader = self.is_leader();
                let is_due = consensus.clock().monotonic() >= due[index];
                if !(webhook_called || (is_due && (is_leader || remotes.has_failed))) {
                    continue;
                }

                let is_retry = !webhook_called && !is_leader;
                let failures = self.update_remotes(&mut remotes, is_retry).await;
                let is_transient = |failure: &ApiError| {
                    matches!(
                        failure.code,
                        ApiErrorCode::NoQuorum | ApiErrorCode::Unknown | ApiErrorCode::Conflict
                    )
                };

                // Retry soon after a transient failure, and otherwise wait for the full interval.
                let pause = if failures.iter().any(is_transient) {
                    POLL_INTERVAL
                } else {
                    self.sources.config.interval(remotes.tree)
                };
                due[index] = consensus.clock().monotonic().saturating_add(pause);
            }

            // A stream of webhooks must not make the master fetch without a pause.
            if webhook_called {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Records the pillar's new remotes as missing, if this master is the one that will fetch them.
    /// Returns whether it has done so.
    async fn announce_as_leader(&self) -> bool {
        self.is_leader() && self.sources.announce_remotes().await.is_ok()
    }

    fn is_leader(&self) -> bool {
        let consensus = self.sources.consensus();
        consensus.quorum().leader == Some(consensus.id())
    }

    /// Records the failures in the `outcome` of an update of one environment's directories for the
    /// cluster status, and returns them.
    fn report_dirs(
        &self,
        watched: &RootsWatcher,
        outcome: Result<Vec<ApiError>, ApiError>,
    ) -> Vec<ApiError> {
        let failures = outcome.unwrap_or_else(|failure| vec![failure]);
        self.report(watched.tree, &watched.key(), failures)
    }

    /// Fetches and publishes the git remotes of one tree, records the failures for the cluster
    /// status, and returns them. `is_retry` means that a follower repeats a round that failed.
    async fn update_remotes(&self, remotes: &mut Remotes, is_retry: bool) -> Vec<ApiError> {
        let failures = remotes.update(&self.sources, is_retry).await;
        remotes.has_failed = !failures.is_empty();
        self.report(remotes.tree, remotes.config_key(), failures)
    }

    /// Periodically reports the sources that no master updates, and records them as stale. Never
    /// returns.
    async fn patrol(self: Arc<Self>) {
        let consensus = self.sources.consensus();
        let mut suspects = BTreeSet::new();
        loop {
            let records = consensus.tables().environments();
            for tree in TreeKind::WITH_SOURCES {
                let mut failures = Vec::new();
                for record in &records {
                    if record.tree == tree {
                        failures.extend(self.record_orphans(record).await);
                    }
                }
                self.report(tree, "configuration", failures);
            }

            if consensus.quorum().fresh {
                // The next patrol repeats a change that was not committed.
                let _ = self.sources.forget_unconfigured(self.is_leader()).await;
            }

            // A master counts as gone after two patrols, so that a restart writes nothing.
            let mut unwatched = Vec::new();
            if self.is_leader() {
                unwatched = self.unwatched_roots(&consensus.reachable());
            }
            for roots in &unwatched {
                if suspects.contains(&roots.master) {
                    self.record_unwatched(roots).await;
                }
            }
            suspects = unwatched.into_iter().map(|roots| roots.master).collect();

            tokio::time::sleep(PATROL_INTERVAL).await;
        }
    }

    /// Records that the directories `roots` are stale. Their master clears that when it returns.
    async fn record_unwatched(&self, roots: &UnwatchedRoots) {
        let kind = SourceKind::Roots;
        let error = invalid(format!("{}; {}", roots.reason(), roots.remedy()));
        let dirs = self.sources.sources_of_kind(roots.tree, &roots.environment, kind).into_iter();
        let names: Vec<_> = dirs.map(|dir| dir.name).collect();

        // The next patrol repeats a record that was not committed.
        let _ = self
            .sources
            .record_common_failure(roots.tree, &roots.environment, kind, names, &error)
            .await;
    }

    /// Returns an error for each source in `record` that is still served but that this master's
    /// configuration no longer lists. These are directories that this master published, and git
    /// remotes if it has none configured. Records them as stale, if this master would update them.
    async fn record_orphans(&self, record: &EnvironmentRecord) -> Vec<ApiError> {
        let EnvironmentRecord { tree, name: environment, .. } = record;
        let newest = record.newest();
        let config = &self.sources.config;
        let is_watcher =
            newest.sources.iter().any(|source| source.master.as_ref() == Some(&self.master));
        let kinds = [
            (SourceKind::Roots, is_watcher && !config.roots(*tree).contains_key(environment)),
            (SourceKind::Remote, config.remotes(*tree).is_empty()),
        ];

        let mut errors = Vec::new();
        for (kind, is_unconfigured) in kinds {
            if !is_unconfigured {
                continue;
            }

            let removal = removal_command(*tree, environment, kind);
            let mut failures = Vec::new();
            for source in newest.sources.iter().filter(|source| source.kind == kind) {
                let name = source.name.clone();
                let error = invalid(format!(
                    "{name} is still served but no longer updated, because it is not in this \
                     master's configuration; configure it again, or remove it with `{removal}`"
                ));
                failures.push(SourceFailure { name, error });
            }

            let has_news = !failures.is_empty() || !record.stale.is_empty();
            let is_responsible = kind == SourceKind::Roots || self.is_leader();
            if has_news && is_responsible && self.sources.consensus().quorum().fresh {
                // The next patrol repeats a record that was not committed.
                let _ = self.sources.record_stale(*tree, environment, kind, &failures).await;
            }
            errors.extend(failures.into_iter().map(|failure| failure.error));
        }

        errors
    }

    /// Replaces the problems that `saltern doctor` and `saltern cluster status` show for the
    /// configuration key `key`. Returns the failures as shown: limited in number and length, and
    /// prefixed with the key.
    fn report(&self, tree: TreeKind, key: &str, mut failures: Vec<ApiError>) -> Vec<ApiError> {
        failures.truncate(FINDINGS_MAX);
        for failure in &mut failures {
            failure.message = format!("{key}: {:.1000}", failure.message.replace('\n', "; "));
        }

        self.sources.files.set_problems(
            tree,
            key,
            failures.iter().map(|failure| failure.message.clone()).collect(),
        );
        failures
    }
}
