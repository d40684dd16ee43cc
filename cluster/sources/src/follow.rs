//! The background tasks that watch the configured directories and git remotes, publish their
//! changes, and report problems with them.

use crate::check::FINDINGS_MAX;
use crate::publish::{Sources, invalid};
use crate::remote::Remotes;
use crate::roots::{RootsWatcher, removal_command};
use crate::unwatched::UnwatchedRoots;
use saltern_consensus::pki::Credentials;
use saltern_repository::dir::Directory;
use saltern_wire::MasterId;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::TreeKind;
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

/// The interval at which orphaned file sources are checked again while there are any. A directory
/// or git remote is orphaned if it is still served but is no longer in this master's configuration.
const ORPHANS_EVERY: Duration = Duration::from_secs(5);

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

        let dir = |tree, path: &PathBuf| Directory {
            path: path.clone(),
            ignored: config.file_ignore_glob.clone(),
            links: config.links(tree),
            private: private.clone(),
        };

        // Create a watcher for each environment with directories, and for each tree with remotes.
        let mut watched = Vec::new();
        let mut remotes = Vec::new();
        for tree in TreeKind::ALL {
            for (environment, paths) in config.roots(tree) {
                let dirs = paths.iter().map(|path| dir(tree, path)).collect();
                watched.push(Mutex::new(RootsWatcher::new(
                    tree,
                    environment.clone(),
                    master.clone(),
                    dirs,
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

        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).report_orphans()));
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
        let mut failures = self.update_remotes().await;
        for watched in &self.watched {
            failures.extend(self.update_dirs(&mut *watched.lock().await).await);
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
    /// this master is in contact with a quorum. Never returns.
    async fn watch(self: Arc<Self>, index: usize) {
        loop {
            let mut watched = self.watched[index].lock().await;
            if self.sources.consensus().quorum().fresh {
                self.update_dirs(&mut watched).await;
            }
            let pause = watched.pause();
            drop(watched);
            tokio::time::sleep(pause).await;
        }
    }

    /// Fetches the git remotes after each webhook and, on the leader, at the configured interval.
    /// Never returns.
    ///
    /// A follower also fetches at that interval while its last attempt failed. Otherwise its error
    /// report would never be cleared.
    async fn poll_remotes(self: Arc<Self>) {
        let consensus = self.sources.consensus();
        let mut due = Duration::ZERO;
        loop {
            let webhook_called =
                tokio::time::timeout(POLL_INTERVAL, self.webhook.notified()).await.is_ok();
            let should_poll =
                consensus.quorum().leader == Some(consensus.id()) || self.remotes_failed().await;
            if webhook_called || (should_poll && consensus.clock().monotonic() >= due) {
                let failures = self.update_remotes().await;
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
                    self.sources.config.update_interval
                };
                due = consensus.clock().monotonic().saturating_add(pause);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether the last update from the git remotes failed for either tree.
    async fn remotes_failed(&self) -> bool {
        let mut failed = false;
        for remotes in &self.remotes {
            failed |= remotes.lock().await.has_failed;
        }
        failed
    }

    /// Publishes the changes in one environment's directories, records any failure for the cluster
    /// status, and returns it.
    async fn update_dirs(&self, watched: &mut RootsWatcher) -> Vec<ApiError> {
        let failure = watched.update(&self.sources).await.err();
        self.report(watched.tree, &watched.key(), Vec::from_iter(failure))
    }

    /// Fetches and publishes the git remotes of both trees, records the failures for the cluster
    /// status, and returns them.
    async fn update_remotes(&self) -> Vec<ApiError> {
        let mut all = Vec::new();
        for remotes in &self.remotes {
            let mut remotes = remotes.lock().await;
            let failures = remotes.update(&self.sources).await;
            remotes.has_failed = !failures.is_empty();
            all.extend(self.report(remotes.tree, remotes.config_key(), failures));
        }
        all
    }

    /// Reports orphaned file sources: directories and git remotes that are still served, but that
    /// this master no longer has in its configuration. Checks at startup and after each election,
    /// and periodically while there are any.
    async fn report_orphans(self: Arc<Self>) {
        let report = |tree| self.report(tree, "configuration", self.orphans(tree)).len();
        let mut elections = self.sources.consensus().group().leader_changes();
        loop {
            if TreeKind::ALL.map(report) != [0, 0] {
                tokio::time::sleep(ORPHANS_EVERY).await;
            } else if elections.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns an error for each source in `tree` that is still served but that this master's
    /// configuration no longer lists. These are directories that this master published, and git
    /// remotes if it has none configured.
    fn orphans(&self, tree: TreeKind) -> Vec<ApiError> {
        let config = &self.sources.config;
        let mut orphans = Vec::new();
        for record in self
            .sources
            .consensus()
            .tables()
            .environments()
            .iter()
            .filter(|record| record.tree == tree)
        {
            let is_unconfigured = |source: &&Source| match source.kind {
                SourceKind::Roots => {
                    source.master.as_ref() == Some(&self.master)
                        && !config.roots(tree).contains_key(&record.name)
                }
                SourceKind::Remote => config.remotes(tree).is_empty(),
                // These sources are uploaded by users, and never appear in the configuration.
                SourceKind::Push | SourceKind::Directory => false,
            };

            for Source { kind, name, .. } in record.current.sources.iter().filter(is_unconfigured) {
                let removal = removal_command(tree, &record.name, *kind);
                orphans.push(invalid(format!(
                    "{name} is still served but no longer updated, because it is not in this \
                     master's configuration; configure it again, or remove it with `{removal}`"
                )));
            }
        }

        orphans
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
