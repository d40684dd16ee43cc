//! The tasks that follow configured directories and remotes, and report what keeps them from it.

use crate::check::FINDINGS_MAX;
use crate::publish::{Sources, invalid};
use crate::remote::Remotes;
use crate::roots::{Watched, removal};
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

/// How often a master that has remotes looks whether it leads; also the shortest pause between two
/// rounds.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often a source that has lost its key is looked for again.
const ORPHANS_EVERY: Duration = Duration::from_secs(5);

/// The configured sources of this master.
pub struct Followers {
    /// What they publish through.
    pub sources: Arc<Sources>,
    master: String,
    watched: Vec<Mutex<Watched>>,
    remotes: Vec<Mutex<Remotes>>,
    webhook: Notify,
}

impl Followers {
    /// Starts a task for each watched environment, and one for all remotes. What is `private` is
    /// not published even if a watched directory contains it.
    pub fn start(
        sources: Arc<Sources>,
        credentials: &Arc<Credentials>,
        private: &[PathBuf],
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        // A directory of keys or backups may be created after the master has started.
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

        let mut watched = Vec::new();
        let mut remotes = Vec::new();
        for tree in TreeKind::ALL {
            for (environment, paths) in config.roots(tree) {
                let dirs = paths.iter().map(|path| dir(tree, path)).collect();
                watched.push(Mutex::new(Watched::new(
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
            tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).poll()));
        }

        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&this).report_orphans()));
        this
    }

    /// Has the remotes asked soon. False if this master has none.
    pub fn handle_webhook(&self) -> bool {
        self.webhook.notify_one();
        !self.remotes.is_empty()
    }

    /// Reads this master's directories and asks the remotes now. Gives what went wrong.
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

    /// Returns the watched directories whose master is not among the `reachable` ones.
    pub fn unwatched_roots(&self, reachable: &BTreeSet<MasterId>) -> Vec<UnwatchedRoots> {
        UnwatchedRoots::find(self.sources.consensus(), reachable)
    }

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

    /// The leader asks by interval. So does another master while its last round failed, or that
    /// report would stay for ever.
    async fn poll(self: Arc<Self>) {
        let consensus = self.sources.consensus();
        let mut due = Duration::ZERO;
        loop {
            let is_asked = tokio::time::timeout(LOOK_EVERY, self.webhook.notified()).await.is_ok();
            let is_its_duty =
                consensus.quorum().leader == Some(consensus.id()) || self.remotes_failed().await;
            if is_asked || (is_its_duty && consensus.clock().monotonic() >= due) {
                let failures = self.update_remotes().await;
                let will_pass = |failure: &ApiError| {
                    matches!(
                        failure.code,
                        ApiErrorCode::NoQuorum | ApiErrorCode::Unknown | ApiErrorCode::Conflict
                    )
                };

                let pause = if failures.iter().any(will_pass) {
                    LOOK_EVERY
                } else {
                    self.sources.config.update_interval
                };
                due = consensus.clock().monotonic().saturating_add(pause);
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }

    async fn remotes_failed(&self) -> bool {
        let mut failed = false;
        for remotes in &self.remotes {
            failed |= remotes.lock().await.has_failed;
        }
        failed
    }

    async fn update_dirs(&self, watched: &mut Watched) -> Vec<ApiError> {
        let failure = watched.update(&self.sources).await.err();
        self.report(watched.tree, &watched.key(), Vec::from_iter(failure))
    }

    async fn update_remotes(&self) -> Vec<ApiError> {
        let mut all = Vec::new();
        for remotes in &self.remotes {
            let mut remotes = remotes.lock().await;
            let failures = remotes.update(&self.sources).await;
            remotes.has_failed = !failures.is_empty();
            all.extend(self.report(remotes.tree, remotes.key(), failures));
        }
        all
    }

    /// Reports sources that this master should follow and has no key for. It looks at its start and
    /// after each election.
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
            let has_no_key = |source: &&Source| match source.kind {
                SourceKind::Roots => {
                    source.master.as_ref() == Some(&self.master)
                        && !config.roots(tree).contains_key(&record.name)
                }
                SourceKind::Remote => config.remotes(tree).is_empty(),
                SourceKind::Push | SourceKind::Directory => false,
            };

            for Source { kind, name, .. } in record.current.sources.iter().filter(has_no_key) {
                let removal = removal(tree, &record.name, *kind);
                orphans.push(invalid(format!(
                    "{name} is served, but this master does not follow it: add its key, \
                     or run `{removal}`"
                )));
            }
        }

        orphans
    }

    /// Replaces what `doctor` and `cluster status` say of `key`.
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
