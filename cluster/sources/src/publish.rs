//! Publishes the new files of a source as the newest revision of an environment. Every kind of
//! file source goes through this module, which also checks permissions and limits concurrent work.

use crate::accounts::Accounts;
use crate::check::{Candidate, FINDINGS_MAX, Findings};
use crate::slots::{WorkSlot, WorkSlots};
use saltern_api_types::files::{PushResult, RemoveSources};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::sources::SourcesConfig;
use saltern_consensus::handle::Consensus;
use saltern_fileserver::Files;
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::environment::{
    Advance, ENVIRONMENTS_MAX, EnvironmentRecord, FileRevision, REVISIONS_KEPT,
};
use saltern_model::refusal::{CommandError, FilesRefusal};
use saltern_render::Pillars;
use saltern_repository::{GitRepository, Repository, RepositoryError};
use saltern_system::panic;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::{LogIndex, RequestId};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The longest time to wait for a majority to confirm that this master is up to date.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of attempts to publish changed files. An attempt is repeated if another kind
/// of file source, such as a git remote during a push, changed the environment meanwhile.
const ATTEMPTS_MAX: u32 = 5;

/// The maximum number of concurrent file pushes, and separately of concurrent reads by operators.
/// Each one runs git processes.
const TRANSFERS_MAX: usize = 4;

/// The maximum number of file pushes or reads that one caller may have queued for their turn, and
/// the longest time that each waits.
const WAITING_MAX: (usize, Duration) = (32, Duration::from_secs(30));

/// The maximum number of concurrent walks through all files of a revision. Each may use about 100
/// MiB of memory.
const WALKS_MAX: usize = 2;

/// The maximum number of walks through a revision's files that one caller may have queued. The
/// master itself may need one for each watched environment of the file tree and the pillar tree.
const WALKS_WAITING_MAX: usize = 4 * ENVIRONMENTS_MAX;

/// The maximum number of previewed branches in memory. Receiving one may take about 60 MiB.
const PREVIEWS_MAX: usize = 2;

/// The longest time that a preview waits for others to end. One token serves many pull requests,
/// and their CI jobs should queue instead of failing.
const PREVIEW_WAIT_MAX: Duration = Duration::from_secs(600);

/// The state that all file sources of a master share: the repositories, the configuration, and the
/// limits on space and concurrency.
pub struct Sources {
    pub(crate) files: Files,
    pub(crate) config: SourcesConfig,
    pub(crate) data_dir: PathBuf,
    pub(crate) pillars: Pillars,
    pub(crate) accounts: Accounts,
    pushes: WorkSlots,
    reads: WorkSlots,
    walks: WorkSlots,
    previews: WorkSlots,
}

/// An operator who pushes or reads files, with their permissions. The permissions are checked early
/// to avoid useless work, and the state machine checks them again.
#[derive(Debug, Clone)]
pub struct Pusher {
    /// The operator's identity, as recorded in the log.
    pub actor: Actor,
    /// The operator's permissions.
    pub grant: Grant,
}

/// A request to replace all file sources of one kind, such as all git remotes, in one environment.
pub(crate) struct SourceChange {
    pub(crate) tree: TreeKind,
    pub(crate) environment: Environment,
    pub(crate) kind: SourceKind,
    /// The sources of this kind that the change is based on. The change fails with a conflict if
    /// they have been replaced meanwhile.
    pub(crate) expected: Vec<Source>,
    /// The new sources of this kind.
    pub(crate) sources: Vec<Source>,
    /// A one-line description of the change.
    pub(crate) subject: String,
    /// Whether the change needs the permission to force a push.
    pub(crate) forced: bool,
    /// The operator who made the change, or `None` if this master found it in a configured source.
    pub(crate) actor: Option<Actor>,
    /// Warnings about files that were left out when the new sources were imported.
    pub(crate) notes: Vec<String>,
}

impl Sources {
    /// Creates the shared state. This starts no background tasks.
    pub fn new(
        files: Files,
        pillars: Pillars,
        config: SourcesConfig,
        data_dir: &Path,
    ) -> Arc<Self> {
        let pushes = WorkSlots::new(TRANSFERS_MAX, WAITING_MAX.0);
        let reads = WorkSlots::new(TRANSFERS_MAX, WAITING_MAX.0);
        let walks = WorkSlots::new(WALKS_MAX, WALKS_WAITING_MAX);
        let accounts = Accounts::default();
        Arc::new(Self {
            files,
            config,
            data_dir: data_dir.into(),
            pillars,
            accounts,
            pushes,
            reads,
            walks,
            previews: WorkSlots::new(PREVIEWS_MAX, WAITING_MAX.0),
        })
    }

    /// Removes all file sources of one kind, such as all git remotes, from an environment. If the
    /// request names no kind, removes the entire environment. A retry with the same `request_id`
    /// has the result of the first attempt, without its warnings.
    ///
    /// Fails with `Forbidden` unless `pusher` may force a push to the environment, and with
    /// `NotFound` if there is nothing to remove. Also fails if the change conflicts with another or
    /// cannot be committed.
    pub async fn remove(
        &self,
        pusher: &Pusher,
        request: RemoveSources,
        request_id: RequestId,
    ) -> Result<PushResult, ApiError> {
        let RemoveSources { tree, environment, source } = request.clone();
        let force = true;
        self.require_push_permission(pusher, tree, &environment, force).await?;

        let tables = self.consensus().tables();
        let mut warnings = Vec::new();
        if tables.stored_reply(request_id)?.is_none() {
            warnings = self.commit_removal(pusher.actor.clone(), request, request_id).await?;
        }

        // The first log entry with this request id has decided, which may be another attempt's.
        let (index, applied) = tables.stored_reply(request_id)?.ok_or_else(|| {
            let message = "the result of the removal is lost; check `saltern files environments`";
            ApiError::new(ApiErrorCode::Internal, message)
        })?;
        applied?;

        let record = source.and_then(|_| tables.environment(tree, &environment));
        let commit = record.and_then(|record| commit_after(&record, index));
        let is_staged = commit.is_some_and(|commit| self.is_staged(tree, &environment, commit));
        Ok(PushResult { tree, environment, commit, is_staged, changed: true, warnings })
    }

    /// Commits one log entry for the removal `request`, even if there is nothing to remove. Returns
    /// the warnings about the remaining files.
    async fn commit_removal(
        &self,
        actor: Actor,
        request: RemoveSources,
        request_id: RequestId,
    ) -> Result<Vec<String>, ApiError> {
        let RemoveSources { tree, environment, source } = request;
        let target = format!("{tree}/{environment}");
        let refuse = |refusal| {
            self.files.refuse(actor.clone(), "files.remove", &target, refusal, request_id)
        };

        let Some(newest) = self.newest(tree, &environment) else {
            refuse(FilesRefusal::EnvironmentNotFound { tree, environment }).await?;
            return Ok(Vec::new());
        };
        let Some(kind) = source else {
            let actor = Some(actor.clone());
            self.files.remove(actor, tree, environment, newest.version, Some(request_id)).await?;
            return Ok(Vec::new());
        };

        let (expected, remaining): (Vec<_>, Vec<_>) =
            newest.sources.iter().cloned().partition(|source| source.kind == kind);
        if expected.is_empty() {
            refuse(FilesRefusal::SourceNotFound { tree, environment, source_kind: kind }).await?;
            return Ok(Vec::new());
        }

        // Removing one kind is a change that replaces its sources with none. It has one attempt,
        // because a conflict becomes the stored response to the request.
        let _writing = self.files.block_collection(tree).await;
        let change = SourceChange {
            tree,
            environment,
            kind,
            expected,
            sources: Vec::new(),
            subject: format!("removed the source {}", kind.as_str()),
            forced: true,
            actor: Some(actor.clone()),
            notes: Vec::new(),
        };
        Ok(self.try_publish(&change, Some(newest), remaining, Some(request_id)).await?.warnings)
    }

    /// Applies `change` to the environment's file sources and makes the result the newest
    /// revision. Retries if a source of another kind changed the environment meanwhile.
    ///
    /// The caller must have held the guard from [`Files::block_collection`] since before it wrote
    /// the new sources' git objects.
    ///
    /// Fails with `Conflict` if sources of the same kind were changed meanwhile or an operator
    /// changes a frozen environment, with `Invalid` if the revision fails its checks, or if it
    /// cannot be replicated and committed.
    pub(crate) async fn publish(&self, change: SourceChange) -> Result<PushResult, ApiError> {
        let mut attempt = 1;
        loop {
            self.confirm().await?;
            let newest = self.newest(change.tree, &change.environment);
            let sources = change.applied_to(newest.as_ref())?;
            match self.try_publish(&change, newest, sources, None).await {
                Err(failure)
                    if failure.code == ApiErrorCode::Conflict && attempt < ATTEMPTS_MAX =>
                {
                    attempt += 1
                }
                outcome => return outcome,
            }
        }
    }

    /// Makes one attempt to build a revision from `sources`, check it, and commit it as the
    /// successor of `newest`. `sources` is the environment's complete list of sources after
    /// `change`.
    async fn try_publish(
        &self,
        change: &SourceChange,
        newest: Option<FileRevision>,
        sources: Vec<Source>,
        request_id: Option<RequestId>,
    ) -> Result<PushResult, ApiError> {
        let tree = change.tree;
        let environment = change.environment.clone();
        let actor = change.actor.clone();
        let previous = newest.as_ref().map(|newest| newest.version);
        if newest.as_ref().is_some_and(|newest| newest.sources != sources) {
            self.require_not_frozen(tree, &environment, actor.as_ref())?;
        }

        // An environment without any sources is removed.
        if sources.is_empty() {
            if let Some(previous) = previous {
                self.require_unprotected(tree, &environment)?;
                self.files.remove(actor, tree, environment, previous, request_id).await?;
            }
            return Ok(PushResult { changed: previous.is_some(), ..change.unchanged_outcome() });
        }

        // Find the newest revision on this master, to compare the new one with it.
        let mut held_newest = None;
        if let Some(newest) = newest {
            match self.files.require(tree, newest.commit).await {
                // Nothing has changed, and the revision needs no further copies.
                Ok(())
                    if newest.sources == sources
                        && self.is_on_majority(tree, newest.commit).await =>
                {
                    return Ok(PushResult {
                        commit: Some(newest.commit),
                        is_staged: newest.is_staged,
                        ..change.unchanged_outcome()
                    });
                }
                Ok(()) => held_newest = Some(newest.commit),
                // The change brings the files of every source, so the newest revision is not
                // needed.
                Err(_) if sources == change.sources => {}
                // No master has the revision, but it can be rebuilt if every source's files are
                // here.
                Err(_) if self.is_lost(tree, &environment).await => {
                    self.require_layers(tree, &sources).await?
                }
                Err(unavailable) => return Err(unavailable.into()),
            }
        }

        if tree == TreeKind::Reactor && environment != Environment::base() {
            let message = format!(
                "the reactor tree has no environment {environment}, because no rule could use it; \
                 push to base"
            );
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }

        // Build the revision and check its files.
        let (commit, findings) = self.build(change, sources.clone(), held_newest).await?;
        let mut pushed =
            PushResult { commit: Some(commit), changed: true, ..change.unchanged_outcome() };
        pushed.warnings.extend(findings.warnings);

        // For a pillar that an operator pushed, add the warnings of the pillar service.
        if let (TreeKind::Pillar, Some(actor)) = (tree, &actor) {
            pushed
                .warnings
                .extend(self.pillars.check(&environment, commit, actor.role == Role::Admin).await);
        }

        // Replicate the revision to a majority and publish it.
        let subject = change.subject.clone();
        let forced = change.forced;
        self.files
            .advance(
                actor,
                Advance {
                    tree,
                    environment,
                    previous,
                    commit,
                    sources,
                    subject,
                    forced,
                    hidden: findings.hidden,
                    warnings: findings.files,
                    restores: None,
                    replaces: None,
                },
                request_id,
            )
            .await?;
        pushed.is_staged = self.is_staged(tree, &change.environment, commit);
        tracing::info!(source = change.kind.as_str(), "{pushed}");
        Ok(pushed)
    }

    /// Builds a revision from `sources` for `change`, and checks the files in which it differs from
    /// the commit `newest`. Returns its id and the findings.
    ///
    /// Fails with `Invalid` if a check fails.
    pub(crate) async fn build(
        &self,
        change: &SourceChange,
        sources: Vec<Source>,
        newest: Option<ObjectId>,
    ) -> Result<(ObjectId, Findings), ApiError> {
        let tree = change.tree;
        let actor = change.actor.as_ref();
        let record = self.consensus().tables().environment(tree, &change.environment);
        let candidate = Candidate {
            sources,
            changed: Some(change.kind),
            current: newest,
            unchecked: self.config.sls_check_ignore.clone(),
            known: record.map(|record| record.warnings).unwrap_or_default(),
            is_strict: self.is_strict(change.kind),
            is_confidential: tree.is_confidential(),
            is_by_operator: actor.is_some(),
            pillars: self.pillars.clone(),
            clock: Arc::clone(self.consensus().clock()),
        };

        let built = self.walk(tree, actor, move |repository| candidate.build(repository)).await?;
        let commit = built.revision;
        let findings = self
            .with_repository(tree, move |repository| built.check_content(&**repository))
            .await?;
        Ok((commit, findings))
    }

    /// Returns whether a change from a source of `kind` is refused if a file is newly broken or
    /// left out. A push always is, because its author sees the error at once. A configured
    /// directory or remote is refused only with the setting `strict`.
    pub(crate) fn is_strict(&self, kind: SourceKind) -> bool {
        !kind.is_configured() || self.consensus().tables().settings().strict
    }

    /// Returns whether a majority of the voters still holds `commit`. A committed revision can lose
    /// its majority when disks are lost.
    async fn is_on_majority(&self, tree: TreeKind, commit: ObjectId) -> bool {
        let survey = self.files.survey().await;
        let voters = self.consensus().group().leader_state().voters;
        voters.iter().filter(|voter| survey.holds(**voter, tree, commit) == Some(true)).count()
            > voters.len() / 2
    }

    /// Fails unless this master has the commit (layer) that holds the files of each of `sources`. A
    /// revision that all masters have lost can only be rebuilt after each of its sources has been
    /// sent to this master again.
    async fn require_layers(&self, tree: TreeKind, sources: &[Source]) -> Result<(), ApiError> {
        let layers: Vec<_> = sources.iter().map(|source| source.layer).collect();
        let missing =
            self.with_repository(tree, move |repository| repository.missing(&layers)).await?;
        let Some(Source { kind, .. }) =
            sources.iter().find(|source| missing.contains(&source.layer))
        else {
            return Ok(());
        };

        let kind = kind.as_str();
        Err(invalid(format!(
            "no master has the files of this environment's `{kind}` source any more; push that \
             source again to this master, or remove it with `saltern files remove`"
        )))
    }

    /// Fails with `Forbidden` unless `pusher` may push to the environment, with force if `force` is
    /// set. A denied attempt is recorded in the audit log.
    pub(crate) async fn require_push_permission(
        &self,
        pusher: &Pusher,
        tree: TreeKind,
        environment: &Environment,
        force: bool,
    ) -> Result<(), ApiError> {
        let Err(denied) = pusher.grant.may_push(&pusher.actor.name, tree, environment, force)
        else {
            return Ok(());
        };

        let action = if force { "files.force-push" } else { "files.push" };
        let target = format!("{tree}/{environment}");
        self.consensus()
            .audit_denied_request(pusher.actor.clone(), action.into(), target, denied.to_string())
            .await;
        Err(ApiError::new(ApiErrorCode::Forbidden, denied.to_string()))
    }

    /// Waits until the limit on concurrent pushes allows one more. Fails with `Busy` if the wait is
    /// too long or `pusher` has too many pushes waiting.
    pub(crate) async fn acquire_push_slot(&self, pusher: &Pusher) -> Result<WorkSlot, ApiError> {
        acquire_transfer_slot(&self.pushes, pusher).await
    }

    /// Waits until the limit on concurrent previews allows one more. Fails with `Busy` if the wait
    /// is too long or `reader` has too many previews waiting.
    pub(crate) async fn acquire_preview_slot(&self, reader: &Pusher) -> Result<WorkSlot, ApiError> {
        let entered =
            tokio::time::timeout(PREVIEW_WAIT_MAX, self.previews.enter(&reader.actor.name));
        let message =
            "too many previews are waiting on this master; try again, or use another master";
        entered.await.ok().flatten().ok_or_else(|| ApiError::new(ApiErrorCode::Busy, message))
    }

    /// Checks that `reader` may read `tree`, and waits for a slot for one read.
    ///
    /// Fails with `Forbidden`, or with `Busy` if no slot becomes free.
    pub(crate) async fn acquire_read_slot(
        &self,
        reader: &Pusher,
        tree: TreeKind,
    ) -> Result<WorkSlot, ApiError> {
        self.require_read_permission(reader, tree).await?;
        acquire_transfer_slot(&self.reads, reader).await
    }

    /// Checks that `reader` may read `tree`.
    ///
    /// Reading is allowed to operators who may push to the tree. The file tree is also open to
    /// those who may read all minions. The permission covers an entire tree, because environments
    /// share objects and include each other.
    ///
    /// Fails with `Forbidden` if `reader` has neither permission, and audits the refusal.
    pub(crate) async fn require_read_permission(
        &self,
        reader: &Pusher,
        tree: TreeKind,
    ) -> Result<(), ApiError> {
        if reader.can_read_tree(tree) {
            return Ok(());
        }

        let who = &reader.actor.name;
        let remedy = match tree {
            TreeKind::Files => {
                "it contains the states of all minions, so ask an admin for the role viewer on all \
                 minions"
            }
            TreeKind::Pillar => {
                "only admins and those who publish pillar can read it, so ask one of them for the \
                 data that you need"
            }
            TreeKind::Reactor => "reaction files may hold passwords, so ask an admin",
            TreeKind::Binaries => "list its content with `saltern minion binaries list`",
        };
        let message = format!("{who} is not allowed to read the {tree} tree; {remedy}");
        self.consensus()
            .audit_denied_request(
                reader.actor.clone(),
                "files.read".into(),
                tree.to_string(),
                message.clone(),
            )
            .await;
        Err(ApiError::new(ApiErrorCode::Forbidden, message))
    }

    /// Waits until the limit on concurrent walks through all files of a revision allows one more
    /// for `actor`. `None` stands for this master itself. The wait needs no timeout, because every
    /// walk has a deadline.
    ///
    /// Fails with `Busy` if `actor` has too many walks waiting.
    pub(crate) async fn acquire_walk_slot(
        &self,
        actor: Option<&Actor>,
    ) -> Result<WorkSlot, ApiError> {
        self.walks.enter(actor.map_or("", |actor| &actor.name)).await.ok_or_else(busy)
    }

    /// Runs `work`, which walks through all files of a revision, on the repository of `tree`. First
    /// waits until the limit on concurrent walks allows one more for `actor`, or for this master
    /// itself if that is `None`.
    pub(crate) async fn walk<T: Send + 'static>(
        &self,
        tree: TreeKind,
        actor: Option<&Actor>,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = self.acquire_walk_slot(actor).await?;
        // Move the slot into the work, which continues even if the request is cancelled.
        self.with_repository(tree, move |repository| work(repository).inspect(|_| drop(slot))).await
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        self.files.consensus()
    }

    /// Waits until this master has applied everything that was committed. Fails if no majority
    /// confirms that in time.
    pub(crate) async fn confirm(&self) -> Result<(), ApiError> {
        self.consensus().confirm(CONFIRM_TIMEOUT).await?;
        Ok(())
    }

    /// Returns the revision of `environment` on which the next change is based, which may be
    /// staged. Returns `None` if the environment does not exist.
    pub(crate) fn newest(&self, tree: TreeKind, environment: &Environment) -> Option<FileRevision> {
        let record = self.consensus().tables().environment(tree, environment);
        record.map(|record| record.newest().clone())
    }

    /// Returns whether a staged revision of `environment` that can be promoted has this `commit`.
    fn is_staged(&self, tree: TreeKind, environment: &Environment, commit: ObjectId) -> bool {
        let record = self.consensus().tables().environment(tree, environment);
        record.is_some_and(|record| record.staged.iter().any(|staged| staged.commit == commit))
    }

    /// Fails with `Invalid` if the environment is protected. The state machine would refuse its
    /// removal too, but with an audit entry for each attempt of a watcher.
    fn require_unprotected(
        &self,
        tree: TreeKind,
        environment: &Environment,
    ) -> Result<(), ApiError> {
        let record = self.consensus().tables().environment(tree, environment);
        if record.is_some_and(|record| record.protected) {
            let environment = environment.clone();
            return Err(invalid(FilesRefusal::Protected { tree, environment }));
        }
        Ok(())
    }

    /// Returns the sources of `kind` in the newest revision of `environment`.
    pub(crate) fn sources_of_kind(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> Vec<Source> {
        let sources = self.newest(tree, environment).into_iter().flat_map(|newest| newest.sources);
        sources.filter(|source| source.kind == kind).collect()
    }

    /// Returns whether every reachable master reports that it does not hold the newest revision of
    /// `environment`.
    pub(crate) async fn is_lost(&self, tree: TreeKind, environment: &Environment) -> bool {
        let Some(newest) = self.newest(tree, environment) else { return false };
        if self.files.stats(tree).missing == 0 {
            return false;
        }

        let survey = self.files.survey().await;
        self.consensus()
            .reachable()
            .iter()
            .all(|master| survey.holds(*master, tree, newest.commit) == Some(false))
    }

    /// Runs `work` on the repository of `tree`, on a thread that may block, and converts its error
    /// for the API.
    pub(crate) async fn with_repository<T: Send + 'static>(
        &self,
        tree: TreeKind,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.files.with_repository(tree, work).await.map_err(repository_error_to_api)
    }
}

impl SourceChange {
    /// Returns all file sources of the environment after this change, highest precedence first.
    ///
    /// Fails with `Conflict` if the newest sources of this kind are neither the expected ones nor
    /// already the new ones.
    fn applied_to(&self, newest: Option<&FileRevision>) -> Result<Vec<Source>, ApiError> {
        let all = newest.into_iter().flat_map(|newest| &newest.sources).cloned();
        let (replaced, mut sources): (Vec<_>, Vec<_>) =
            all.partition(|source| source.kind == self.kind);
        if replaced != self.expected && replaced != self.sources {
            return Err(concurrent_change_error(self.tree, &self.environment, newest));
        }

        sources.extend(self.sources.iter().cloned());
        sources.sort_by_key(|source| source.rank);
        Ok(sources)
    }

    /// Returns the result to report if this change turns out to change nothing.
    fn unchanged_outcome(&self) -> PushResult {
        let warnings = self.notes.iter().take(FINDINGS_MAX).cloned().collect();
        PushResult {
            tree: self.tree,
            environment: self.environment.clone(),
            commit: None,
            is_staged: false,
            changed: false,
            warnings,
        }
    }
}

/// Waits for one of `slots` for a limited time. Fails with `Busy` on a timeout, or if `caller` has
/// too many requests waiting.
async fn acquire_transfer_slot(slots: &WorkSlots, caller: &Pusher) -> Result<WorkSlot, ApiError> {
    let entered = tokio::time::timeout(WAITING_MAX.1, slots.enter(&caller.actor.name)).await;
    entered.ok().flatten().ok_or_else(busy)
}

fn busy() -> ApiError {
    ApiError::new(
        ApiErrorCode::Busy,
        "this master is handling too many file transfers; try again, or use another master",
    )
}

/// Builds the `Conflict` error for a change that another change to the same environment has
/// preceded.
pub(crate) fn concurrent_change_error(
    tree: TreeKind,
    environment: &Environment,
    newest: Option<&FileRevision>,
) -> ApiError {
    let by = newest
        .map(|newest| format!(" ({} changed it to revision {})", newest.by, newest.commit.short()))
        .unwrap_or_default();
    let message = format!(
        "environment {tree}/{environment} was changed at the same time{by}, so your change was \
         not made; review `saltern files log`, then push again"
    );
    ApiError::new(ApiErrorCode::Conflict, message)
}

/// Returns the commit that the environment had after the log entry `index`, or `None` if that entry
/// removed it. Returns the newest commit if later revisions may have displaced that one.
fn commit_after(record: &EnvironmentRecord, index: LogIndex) -> Option<ObjectId> {
    match record.revisions().find(|revision| revision.version == index.0) {
        Some(revision) => Some(revision.commit),
        None => (record.revisions().count() >= REVISIONS_KEPT).then_some(record.newest().commit),
    }
}

impl Pusher {
    /// Returns whether this operator may read the paths and the content of the files in `tree`.
    pub(crate) fn can_read_tree(&self, tree: TreeKind) -> bool {
        self.grant.can_push_to_tree(tree)
            || (tree == TreeKind::Files && self.grant.read_scope().is_unrestricted())
    }
}

pub(crate) fn no_environment(tree: TreeKind, environment: &Environment) -> ApiError {
    let environment = environment.clone();
    CommandError::from(FilesRefusal::EnvironmentNotFound { tree, environment }).into()
}

pub(crate) fn invalid(message: impl ToString) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message.to_string())
}

/// Converts a repository error to an API error. Missing or corrupt objects become `Busy`, because
/// another master may have them.
pub(crate) fn repository_error_to_api(error: impl Into<RepositoryError>) -> ApiError {
    let error = error.into();
    let code = match error {
        RepositoryError::Refused(_) => ApiErrorCode::Invalid,
        RepositoryError::Missing(_) | RepositoryError::Corrupt(_) => ApiErrorCode::Busy,
        RepositoryError::Io(_) => ApiErrorCode::Internal,
    };
    ApiError::new(code, error.to_string())
}

/// Runs `work` on a thread that may block. Use this for work that does not touch this master's
/// repositories.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RepositoryError> + Send + 'static,
) -> Result<T, ApiError> {
    panic::spawn_blocking(work)
        .await
        .map_err(|error| repository_error_to_api(std::io::Error::from(error)))?
        .map_err(repository_error_to_api)
}

/// Returns `repository` as a git repository on disk. Fails for other implementations, such as the
/// in-memory one of tests.
pub(crate) fn as_git_repository(
    repository: &Arc<dyn Repository>,
) -> Result<&GitRepository, RepositoryError> {
    GitRepository::downcast(&**repository).ok_or_else(|| {
        RepositoryError::Io(
            "this master's files are not stored in a git repository; this is a bug, please report \
             it"
            .into(),
        )
    })
}
