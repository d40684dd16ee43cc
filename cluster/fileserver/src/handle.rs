//! The handle through which the rest of a master uses the file tree and the pillar tree.

use crate::edits::{EditChecks, EditsWaiter};
use crate::local::{LocalTree, Repositories, RepositoryStats};
use crate::packs::Packs;
use crate::scans::ScanRequests;
use crate::survey::Survey;
use crate::{advance, fetch, peers, upkeep};
use saltern_api_types::files::{PromoteRequest, ProtectRequest};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_consensus::mesh::files::{FilesCall, FilesReply, FilesRequest};
use saltern_model::access::Actor;
use saltern_model::environment::{Advance, FilesCommand};
use saltern_model::refusal::FilesRefusal;
use saltern_repository::{Repository, RepositoryError, TreeCache};
use saltern_store::command::{Command, Effect};
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::stale::{MissingSource, REASON_CHARS_MAX, Staleness};
use saltern_wire::{LogIndex, MasterId, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedRwLockReadGuard;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The longest time that a reader waits for a file revision that this master is still fetching,
/// before it is told to try another master.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why this master cannot serve a revision of the file or pillar tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RevisionUnavailable {
    /// The replicated state lists the revision neither as a recent one nor as needed by an open
    /// job, so no master serves it.
    #[error(
        "revision {0} is unknown or too old to be used; list the usable revisions with `saltern \
         files log`"
    )]
    Unusable(ObjectId),
    /// This master does not have the revision yet, but another master may.
    #[error("this master does not have revision {0} yet; try again, or use another master")]
    Missing(ObjectId),
}

/// The reason why a request from another master has failed. Each variant has the message for that
/// master.
#[derive(Debug, thiserror::Error)]
pub enum PeerRequestError {
    /// This master could not fetch or store an offered revision.
    #[error("{0}")]
    Offer(String),
    /// This master could not prepare a git pack, or no longer has it.
    #[error("{0}")]
    Pack(String),
}

impl From<RevisionUnavailable> for ApiError {
    fn from(unavailable: RevisionUnavailable) -> Self {
        let code = match unavailable {
            RevisionUnavailable::Unusable(_) => ApiErrorCode::NotFound,
            RevisionUnavailable::Missing(_) => ApiErrorCode::Busy,
        };
        Self::new(code, unavailable.to_string())
    }
}

/// A handle to this master's copies of all file and pillar revisions that jobs may use. Cloning is
/// cheap.
#[derive(Clone)]
pub struct Files {
    consensus: Consensus,
    /// The repositories of the trees, in the order of [`TreeKind::ALL`].
    trees: [Arc<LocalTree>; TreeKind::ALL.len()],
    packs: Arc<Packs>,
    edits: Arc<EditChecks>,
}

impl Files {
    /// Starts the background tasks that keep `repositories` in sync with the revisions listed in
    /// the replicated state. The tasks run until `stop` is cancelled.
    pub fn start(
        consensus: &Consensus,
        repositories: &Repositories,
        data_dir: &Path,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        let local = |tree| {
            Arc::new(LocalTree::new(
                tree,
                consensus.clone(),
                Arc::clone(repositories.of(tree)),
                data_dir,
            ))
        };

        let packs = Arc::new(Packs::new(tasks.clone(), stop.clone()));
        let files = Self {
            consensus: consensus.clone(),
            trees: TreeKind::ALL.map(local),
            packs,
            edits: Arc::default(),
        };

        tasks.spawn(
            stop.clone().run_until_cancelled_owned(files.clone().wake_fetchers_on_changes()),
        );
        for local in &files.trees {
            tasks.spawn(stop.clone().run_until_cancelled_owned(fetch::run(Arc::clone(local))));
            tasks.spawn(stop.clone().run_until_cancelled_owned(upkeep::run(Arc::clone(local))));
        }

        files
    }

    /// Waits until this master has applied the revisions that hold every edit made so far in the
    /// watched directories of files and pillar, on any master. Sends nothing if there are none.
    ///
    /// Gives up after a few seconds. Returns the directories that could not be checked, for
    /// `Revisions::stale`. A rejected edit is not among them, because the tables have it as stale.
    /// A source that keeps `base` from being published at all is, because the tables do not.
    pub async fn wait_for_edits(&self, waiter: EditsWaiter) -> Vec<Staleness> {
        let files = self.local(TreeKind::Files);
        let mut problems = self.edits.wait(files, self.local(TreeKind::Pillar), waiter).await;
        problems.extend(self.unpublished_base().await);
        problems
    }

    /// Returns the reason why the git remotes have not yielded the environment `base` of the file
    /// tree, if it does not exist. The leader is asked, because it fetches the remotes.
    async fn unpublished_base(&self) -> Option<Staleness> {
        let local = self.local(TreeKind::Files);
        let base = Environment::base();
        let has_remotes = local.state.borrow().remotes.is_some();
        if !has_remotes || self.consensus.tables().environment(TreeKind::Files, &base).is_some() {
            return None;
        }

        let leader = self.consensus.quorum().leader?;
        let (_, inventory) = peers::inventory(local, leader).await?;
        let mut problems = inventory.problems.iter();
        let reason = problems.clone().find(|text| text.contains(" base")).or(problems.next())?;
        Some(Staleness {
            tree: TreeKind::Files,
            environments: vec![base],
            source: "the masters' configuration".into(),
            since: self.consensus.now(),
            reason: format!("{reason:.REASON_CHARS_MAX$}"),
            missing: None,
        })
    }

    /// Returns the number of problems that this master has with the sources of `tree`.
    pub fn problem_count(&self, tree: TreeKind) -> usize {
        self.local(tree).state.borrow().problems.values().map(Vec::len).sum()
    }

    /// Registers the watcher of the directories of `environment`, and returns the requests that it
    /// must answer.
    pub fn register_watcher(&self, tree: TreeKind, environment: Environment) -> ScanRequests {
        self.edits.watchers.register(tree, environment)
    }

    /// Returns the number of scans of this master's directories of `tree` that jobs have caused.
    pub fn requested_scans(&self, tree: TreeKind) -> u64 {
        self.edits.watchers.requested_scans(tree)
    }

    /// Returns a guard that blocks garbage collection in the repository of `tree`. Hold it from
    /// before the first object is written until [`Files::advance`] returns.
    pub async fn block_collection(&self, tree: TreeKind) -> OwnedRwLockReadGuard<()> {
        self.local(tree).in_use.notify_one();
        Arc::clone(&self.local(tree).collecting).read_owned().await
    }

    /// Replicates a file or pillar revision to a majority and makes it the current revision of its
    /// environment. Its git objects must already be in this master's repository. Returns the index
    /// of the log entry.
    ///
    /// Fails with `Conflict` if another revision became current first, and with `NoQuorum` if no
    /// majority stored it. After `Unknown` the revision may or may not be current. After any other
    /// error it is not.
    pub async fn advance(
        &self,
        actor: Option<Actor>,
        advance: Advance,
        request: Option<RequestId>,
    ) -> Result<LogIndex, ApiError> {
        let round = advance::replicate(self.local(advance.tree), advance.commit).await?;
        self.propose(
            actor,
            FilesCommand::Advance { advance, holders: round.holders, held_until: round.until },
            request,
        )
        .await
    }

    /// Freezes an environment against new revisions. Returns the index of the log entry.
    ///
    /// Fails if `actor` may not roll the environment back, if it does not exist, if `reason` is
    /// invalid, or if the command cannot be committed.
    pub async fn freeze(
        &self,
        actor: Actor,
        tree: TreeKind,
        environment: Environment,
        reason: String,
        request: RequestId,
    ) -> Result<LogIndex, ApiError> {
        let command = FilesCommand::Freeze { tree, environment, reason };
        self.propose(Some(actor), command, Some(request)).await
    }

    /// Lifts the freeze of an environment. Returns the index of the log entry.
    ///
    /// Fails if `actor` may not roll the environment back, if it is not frozen, or if the command
    /// cannot be committed.
    pub async fn unfreeze(
        &self,
        actor: Actor,
        tree: TreeKind,
        environment: Environment,
        request: RequestId,
    ) -> Result<LogIndex, ApiError> {
        self.propose(Some(actor), FilesCommand::Unfreeze { tree, environment }, Some(request)).await
    }

    /// Protects an environment, or ends its protection. Returns the index of the log entry.
    ///
    /// Fails if `actor` is no admin, if the environment does not exist or has changed, or if the
    /// command cannot be committed.
    pub async fn protect(
        &self,
        actor: Actor,
        request: ProtectRequest,
        id: RequestId,
    ) -> Result<LogIndex, ApiError> {
        let ProtectRequest { tree, environment, protected, newest } = request;
        let command = FilesCommand::Protect { tree, environment, protected, newest };
        self.propose(Some(actor), command, Some(id)).await
    }

    /// Makes a staged revision current. Returns the index of the log entry.
    ///
    /// Fails if `actor` may not promote it, if there is no such revision, if the environment takes
    /// no new revisions, or if the command cannot be committed.
    pub async fn promote(
        &self,
        actor: Actor,
        request: PromoteRequest,
        id: RequestId,
    ) -> Result<LogIndex, ApiError> {
        let PromoteRequest { tree, environment, version } = request;
        let command = FilesCommand::Promote { tree, environment, version };
        self.propose(Some(actor), command, Some(id)).await
    }

    /// Removes an environment whose newest revision has the version `previous`. Returns the index
    /// of the log entry.
    ///
    /// Fails if the environment is no longer at that version or the command cannot be committed.
    pub async fn remove(
        &self,
        actor: Option<Actor>,
        tree: TreeKind,
        environment: Environment,
        previous: u64,
        request: Option<RequestId>,
    ) -> Result<LogIndex, ApiError> {
        self.propose(actor, FilesCommand::Remove { tree, environment, previous }, request).await
    }

    /// Stores `refusal` as the response to `request`, whose `action` has not found its `target`.
    ///
    /// Fails with that refusal, unless an earlier attempt of the request has another result. Also
    /// fails if the command cannot be committed.
    pub async fn refuse(
        &self,
        actor: Actor,
        action: &str,
        target: &str,
        refusal: FilesRefusal,
        request: RequestId,
    ) -> Result<(), ApiError> {
        let command = Command::refuse(action, target.to_owned(), refusal);
        let write = ProposeRequest::control(command).with_id(request).on_behalf_of(actor);
        self.consensus.propose(write).await?.applied?;
        Ok(())
    }

    /// Replaces the stale sources of `kind` in an environment. `reasons` says why each is stale, by
    /// the source's name. `missing` has those among them that are pillar sources and have never
    /// been published. Returns the index of the log entry.
    ///
    /// Fails if the command cannot be committed.
    pub async fn set_stale(
        &self,
        tree: TreeKind,
        environment: Environment,
        kind: SourceKind,
        reasons: BTreeMap<String, String>,
        missing: BTreeMap<String, MissingSource>,
    ) -> Result<LogIndex, ApiError> {
        let command = FilesCommand::SetStale { tree, environment, kind, reasons, missing };
        self.propose(None, command, None).await
    }

    /// Checks that `commit` is a usable revision and that this master holds all of it. Waits
    /// briefly if it is still being fetched.
    ///
    /// Fails with `Unusable` if the log does not list the revision, and with `Missing` if this
    /// master does not have it or cannot confirm that its log is current.
    pub async fn require(
        &self,
        tree: TreeKind,
        commit: ObjectId,
    ) -> Result<(), RevisionUnavailable> {
        if !self.consensus.tables().is_usable(tree, commit) {
            // The caller may have the commit id from a master that is further ahead in the log.
            self.consensus
                .confirm(ARRIVAL_TIMEOUT)
                .await
                .map_err(|_| RevisionUnavailable::Missing(commit))?;
            if !self.consensus.tables().is_usable(tree, commit) {
                return Err(RevisionUnavailable::Unusable(commit));
            }
        }

        if self.local(tree).wait_until_held(commit, ARRIVAL_TIMEOUT).await {
            Ok(())
        } else {
            Err(RevisionUnavailable::Missing(commit))
        }
    }

    /// Runs `work` on the repository of `tree`, on a thread that may block.
    ///
    /// Fails if `work` fails. The error is also [reported](Self::report), which may start a
    /// verification.
    pub async fn with_repository<T: Send + 'static>(
        &self,
        tree: TreeKind,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, RepositoryError> {
        self.local(tree).with_repository(work).await
    }

    /// Returns the repository of `tree`. Its methods block, so do not call them from async code.
    pub fn repository(&self, tree: TreeKind) -> &Arc<dyn Repository> {
        &self.local(tree).repository
    }

    /// Returns the cache of parsed directories that the long-lived views of a repository share.
    pub fn tree_cache(&self, tree: TreeKind) -> Arc<TreeCache> {
        Arc::clone(&self.local(tree).tree_cache)
    }

    /// Returns the number of garbage collections in the repository of `tree` since this master
    /// started.
    pub fn collections(&self, tree: TreeKind) -> u64 {
        self.local(tree).state.borrow().collections
    }

    /// Requests a garbage collection, which runs as soon as the pause after the previous one is
    /// over.
    pub fn request_collection(&self, tree: TreeKind) {
        self.local(tree).state.send_modify(|state| state.wants_collection = true);
    }

    /// Reports an error from the repository of `tree`. Unless the error was caused by bad input,
    /// the repository is verified, and fetched again if it is corrupt.
    pub fn report(&self, tree: TreeKind, error: &RepositoryError) {
        self.local(tree).report(error);
    }

    /// Sets the problems of the file sources under the configuration key `key`, such as
    /// `file_roots`, and logs those that are new. The problems appear in the cluster's status.
    pub fn set_problems(&self, tree: TreeKind, key: &str, problems: Vec<String>) {
        let state = &self.local(tree).state;
        let known = state.borrow().problems.get(key).cloned().unwrap_or_default();
        if problems != known {
            for problem in problems.iter().filter(|problem| !known.contains(problem)) {
                tracing::warn!("{problem}");
            }
            state.send_modify(|state| {
                state.problems.insert(key.into(), problems);
            });
        }
    }

    /// Records a digest of the git remotes in this master's configuration, so that masters can
    /// compare theirs.
    pub fn set_remotes(&self, tree: TreeKind, digest: Option<ObjectId>) {
        self.local(tree).state.send_modify(|state| state.remotes = digest);
    }

    /// Returns whether every master responds and has the same git remotes configured for `tree` as
    /// this master.
    pub async fn have_same_remotes(&self, tree: TreeKind) -> bool {
        let local = self.local(tree);
        let own = local.state.borrow().remotes;

        let requests = self
            .consensus
            .mesh()
            .listed()
            .into_iter()
            .map(|master| peers::inventory(local, master));
        let responses = futures::future::join_all(requests).await;
        responses
            .into_iter()
            .all(|response| response.is_some_and(|(_, inventory)| inventory.remotes == own))
    }

    /// Returns the handle to the replicated state that lists the revisions.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Queries all reachable masters for the file and pillar revisions that they have on disk.
    pub async fn survey(&self) -> Survey {
        self.survey_of(&self.consensus.reachable()).await
    }

    /// Queries `masters` for the file and pillar revisions that they have on disk.
    pub async fn survey_of(&self, masters: &BTreeSet<MasterId>) -> Survey {
        Survey::take(&self.trees, masters).await
    }

    /// Returns the statistics of the repository of `tree`, for the metrics.
    pub fn stats(&self, tree: TreeKind) -> RepositoryStats {
        self.local(tree).stats()
    }

    /// Handles a request from the master `from`: to list this master's file revisions, to store a
    /// new revision, to send a part of a git pack, or to scan its watched directories.
    ///
    /// Fails with a message for the other master if the revision cannot be stored or the pack
    /// cannot be read.
    pub async fn handle_peer_request(
        &self,
        from: MasterId,
        FilesRequest { tree, call }: FilesRequest,
    ) -> Result<FilesReply, PeerRequestError> {
        let local = self.local(tree);
        match call {
            FilesCall::Inventory => Ok(FilesReply::Inventory(local.inventory().await)),
            FilesCall::Offer { commit, until } => {
                advance::handle_offer(local, commit, until).await.map_err(PeerRequestError::Offer)
            }
            FilesCall::Pack { transfer, want, have } => {
                self.packs.begin(local, from, transfer, want, have);
                self.packs.read(tree, from, transfer, 0).await.map_err(PeerRequestError::Pack)
            }
            FilesCall::Read { transfer, offset } => {
                self.packs.read(tree, from, transfer, offset).await.map_err(PeerRequestError::Pack)
            }
            FilesCall::Scan { after, is_urgent, within_ms } => {
                Ok(self.edits.handle_scan(local, after, is_urgent, within_ms).await)
            }
        }
    }

    /// Returns this master's repository and bookkeeping for `tree`.
    pub(crate) fn local(&self, tree: TreeKind) -> &Arc<LocalTree> {
        let [files, pillar, reactor, binaries] = &self.trees;
        match tree {
            TreeKind::Files => files,
            TreeKind::Pillar => pillar,
            TreeKind::Reactor => reactor,
            TreeKind::Binaries => binaries,
        }
    }

    /// Proposes `command`, waits until it is applied, and returns the index of its log entry.
    async fn propose(
        &self,
        actor: Option<Actor>,
        command: FilesCommand,
        request: Option<RequestId>,
    ) -> Result<LogIndex, ApiError> {
        let write =
            ProposeRequest::control(Command::Files(command)).with_id(request).on_behalf_of(actor);
        let committed = self.consensus.propose(write).await?;
        committed.applied?;
        Ok(committed.revision)
    }

    /// Wakes the fetch tasks whenever an applied log entry or snapshot may have changed the set of
    /// usable revisions.
    async fn wake_fetchers_on_changes(self) {
        let concerns =
            |effect: &Effect| matches!(effect, Effect::Files { .. } | Effect::SnapshotInstalled);
        let mut entries = self.consensus.group().machine().filtered_effects(concerns, 1);
        loop {
            self.trees.iter().for_each(|local| local.wake_fetcher.notify_one());
            if let Err(RecvError::Closed) = entries.recv().await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use saltern_model::environment::REVISIONS_KEPT;
    use saltern_repository::MemoryRepository;
    use saltern_wire::MinionId;
    use saltern_wire::files::ObjectKind;

    const TREE: TreeKind = TreeKind::Files;
    const PEER: MasterId = MasterId(2);

    /// Pushes `count` different revisions to `base`.
    async fn push_many(cluster: &TestCluster, count: usize) {
        for number in 0..count {
            cluster.push(TREE, "base", &[("counter", &number.to_string())]).await;
        }
    }

    /// Sends `call` to the test cluster's master as if it came from another master.
    async fn call_as_peer(cluster: &TestCluster, call: FilesCall) -> Result<FilesReply, String> {
        let reply =
            cluster.files.handle_peer_request(PEER, FilesRequest { tree: TREE, call }).await;
        reply.map_err(|error| error.to_string())
    }

    /// The time that a scan of [`watch_base`] takes.
    const SCAN_TIME: Duration = Duration::from_millis(100);

    /// The rest of [`watch_base`] before a scan that no operator has requested.
    const REST: Duration = Duration::from_millis(400);

    /// Publishes `base` as a directory of the master called `master`.
    async fn publish_as_directory(cluster: &TestCluster, master: &str) {
        let mut advance = cluster.next_revision(TREE, "base", cluster.store(TREE, &[("a", "1")]));
        advance.sources[0].kind = SourceKind::Roots;
        advance.sources[0].master = Some(master.into());
        cluster.files.advance(None, advance, None).await.unwrap();
    }

    /// Publishes `base` as a directory of the cluster's own master.
    async fn publish_as_own_directory(cluster: &TestCluster) {
        let consensus = &cluster.master.consensus;
        publish_as_directory(cluster, &peers::name(consensus, consensus.id())).await;
    }

    /// Starts a cluster with a watcher of `base` that scans only on request.
    async fn watch_base() -> TestCluster {
        let cluster = TestCluster::start().await;
        publish_as_own_directory(&cluster).await;

        let requests = cluster.files.register_watcher(TREE, Environment::base());
        tokio::spawn(async move {
            loop {
                requests.wait_until_due(SCAN_TIME, REST, Duration::from_secs(3600)).await;
                let is_requested = requests.begin_round();
                tokio::time::sleep(SCAN_TIME).await;
                requests.finish_round(true, u64::from(is_requested));
            }
        });
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_that_arrive_during_a_scan_share_the_next_one() {
        let cluster = watch_base().await;

        let jobs = (0..100).map(|_| cluster.files.wait_for_edits(EditsWaiter::Operator));
        let warnings = futures::future::join_all(jobs).await;

        assert!(warnings.iter().all(Vec::is_empty), "{warnings:?}");
        assert_eq!(cluster.files.requested_scans(TREE), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_scan_that_began_before_a_request_does_not_answer_it() {
        let cluster = TestCluster::start().await;
        publish_as_own_directory(&cluster).await;
        let requests = cluster.files.register_watcher(TREE, Environment::base());
        requests.begin_round();

        let finish = async {
            tokio::time::sleep(SCAN_TIME).await;
            requests.finish_round(true, 0);
        };
        let job = cluster.files.wait_for_edits(EditsWaiter::Operator);
        let (warnings, ()) = futures::future::join(job, finish).await;

        assert_eq!(warnings.iter().map(Staleness::names).collect::<Vec<_>>(), ["files/base"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_directory_that_keeps_changing_delays_no_job() {
        let cluster = watch_base().await;
        let clock = cluster.master.consensus.clock();
        let dev = cluster.files.register_watcher(TREE, Environment::new("dev").unwrap());
        dev.set_unsettled(true);

        let began = clock.monotonic();
        let warnings = cluster.files.wait_for_edits(EditsWaiter::Operator).await;

        assert_eq!(warnings, []);
        assert!(clock.monotonic() - began < 3 * SCAN_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_reactions_shares_one_scan_until_a_later_event() {
        let cluster = watch_base().await;
        let event = cluster.master.consensus.revision();

        for _ in 0..100 {
            cluster.files.wait_for_edits(EditsWaiter::Reaction(event)).await;
        }
        assert_eq!(cluster.files.requested_scans(TREE), 1);

        cluster.push(TREE, "dev", &[("motd", "hello")]).await;
        let later = cluster.master.consensus.revision();
        cluster.files.wait_for_edits(EditsWaiter::Reaction(later)).await;
        assert_eq!(cluster.files.requested_scans(TREE), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn operators_cannot_keep_a_watcher_scanning() {
        let cluster = watch_base().await;
        let clock = cluster.master.consensus.clock();

        let began = clock.monotonic();
        for _ in 0..10 {
            cluster.files.wait_for_edits(EditsWaiter::Operator).await;
        }

        assert!(clock.monotonic() - began >= 19 * SCAN_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_operator_ends_the_rest_of_a_watcher() {
        let cluster = watch_base().await;
        let clock = cluster.master.consensus.clock();
        cluster.files.wait_for_edits(EditsWaiter::Operator).await;

        let began = clock.monotonic();
        cluster.files.wait_for_edits(EditsWaiter::Operator).await;
        let between = clock.monotonic();
        cluster.files.wait_for_edits(EditsWaiter::Automatic).await;

        assert!(between - began < REST);
        assert!(clock.monotonic() - between >= REST);
    }

    #[tokio::test(start_paused = true)]
    async fn a_watching_master_that_cannot_be_asked_is_named_in_a_warning() {
        let cluster = TestCluster::start().await;
        publish_as_directory(&cluster, "gone").await;

        let warnings = cluster.files.wait_for_edits(EditsWaiter::Operator).await;

        let sources: Vec<_> = warnings.iter().map(|warning| warning.source.as_str()).collect();
        assert_eq!(sources, ["the directories on master gone"]);
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_revisions_with_the_same_predecessor_only_the_first_advances() {
        let cluster = TestCluster::start().await;
        let late = cluster.next_revision(TREE, "base", cluster.store(TREE, &[("motd", "late")]));
        let first = cluster.push(TREE, "base", &[("motd", "first")]).await;

        let error = cluster.files.advance(None, late, None).await.unwrap_err();

        assert_eq!(error.code, ApiErrorCode::Conflict);
        assert_eq!(cluster.current(TREE, "base"), Some(first));
    }

    #[tokio::test(start_paused = true)]
    async fn a_revision_with_a_missing_file_does_not_advance() {
        let cluster = TestCluster::start().await;
        let commit = cluster.store(TREE, &[("motd", "hello")]);
        cluster.repository(TREE).damage(ObjectId::of(ObjectKind::Blob, b"hello").unwrap());

        let advance = cluster.next_revision(TREE, "base", commit);
        let error = cluster.files.advance(None, advance, None).await.unwrap_err();

        assert_eq!(error.code, ApiErrorCode::Busy);
        assert_eq!(cluster.current(TREE, "base"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revision_is_usable_only_while_it_is_among_the_newest() {
        let cluster = TestCluster::start().await;
        let oldest = cluster.push(TREE, "base", &[("motd", "oldest")]).await;
        let second = cluster.push(TREE, "base", &[("motd", "second")]).await;

        push_many(&cluster, REVISIONS_KEPT - 1).await;

        assert_eq!(
            cluster.files.require(TREE, oldest).await,
            Err(RevisionUnavailable::Unusable(oldest))
        );
        assert_eq!(cluster.files.require(TREE, second).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_job_keeps_its_revision_usable() {
        let cluster = TestCluster::start().await;
        let oldest = cluster.push(TREE, "base", &[("motd", "oldest")]).await;
        let minion = cluster.master.accept(&MinionId::new("web-1").unwrap()).await;
        cluster.master.open(&cluster.master.job_for(minion)).await;

        push_many(&cluster, REVISIONS_KEPT).await;

        assert_eq!(cluster.files.require(TREE, oldest).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn the_revisions_of_a_removed_environment_are_unusable() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TREE, "base", &[("motd", "hello")]).await;
        let base = Environment::base();
        let version =
            cluster.master.consensus.tables().environment(TREE, &base).unwrap().current.version;

        cluster.files.remove(None, TREE, base, version, None).await.unwrap();

        assert_eq!(
            cluster.files.require(TREE, commit).await,
            Err(RevisionUnavailable::Unusable(commit))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_usable_revision_deleted_from_disk_is_reported_as_missing() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TREE, "base", &[("motd", "hello")]).await;
        cluster.repository(TREE).reset().unwrap();

        let survey = cluster.files.survey().await;

        assert_eq!(survey.lost_environments(), ["files/base"]);
        assert_eq!(cluster.files.stats(TREE).missing, 1);
        assert_eq!(
            cluster.files.require(TREE, commit).await,
            Err(RevisionUnavailable::Missing(commit))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_corrupt_repository_tells_other_masters_that_it_holds_nothing() {
        let cluster = TestCluster::start().await;
        cluster.push(TREE, "base", &[("motd", "hello")]).await;
        let state = &cluster.files.local(TREE).state;
        state.send_modify(|state| state.corrupt = Some("bad disk".into()));

        let reply = call_as_peer(&cluster, FilesCall::Inventory).await;

        let Ok(FilesReply::Inventory(inventory)) = reply else { panic!("{reply:?}") };
        assert_eq!(inventory.held, BTreeSet::new());
        assert_eq!(inventory.trouble.as_deref(), Some("bad disk"));
    }

    #[tokio::test(start_paused = true)]
    async fn another_master_gets_a_large_revision_in_parts() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TREE, "base", &[("large", &"x".repeat(600_000))]).await;

        let request = FilesCall::Pack { transfer: 7, want: vec![commit], have: Vec::new() };
        let first = call_as_peer(&cluster, request).await;
        let Ok(FilesReply::Part { size, data: mut pack }) = first else { panic!("{first:?}") };
        let rest =
            call_as_peer(&cluster, FilesCall::Read { transfer: 7, offset: pack.len() as u64 })
                .await;
        let Ok(FilesReply::Part { data, .. }) = rest else { panic!("{rest:?}") };
        pack.extend(data);

        let copy = MemoryRepository::default();
        copy.unpack(&mut pack.as_slice()).unwrap();
        assert_eq!(pack.len() as u64, size);
        assert_eq!(copy.hold(commit), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pack_that_was_replaced_cannot_be_resumed() {
        let cluster = TestCluster::start().await;
        let commit = cluster.push(TREE, "base", &[("large", &"x".repeat(600_000))]).await;
        for transfer in [7, 8] {
            let request = FilesCall::Pack { transfer, want: vec![commit], have: Vec::new() };
            call_as_peer(&cluster, request).await.unwrap();
        }

        let reply = call_as_peer(&cluster, FilesCall::Read { transfer: 7, offset: 1 }).await;

        assert_eq!(
            reply,
            Err("the prepared download is no longer available on that master; the download of \
                 the file revisions is retried"
                .into())
        );
    }
}
