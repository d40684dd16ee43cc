//! The one way from new layers to a current revision.

use crate::accounts::Accounts;
use crate::check::{Candidate, FINDINGS_MAX};
use crate::turns::{Turn, Turns};
use saltern_config::sources::SourcesConfig;
use saltern_consensus::handle::Consensus;
use saltern_fileserver::Files;
use saltern_pillar::Pillars;
use saltern_repository::{GitRepository, Repository, RepositoryError};
use saltern_wire::access::{Actor, Grant, Role};
use saltern_wire::api::files::{Pushed, RemoveSources};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Advance, ENVIRONMENTS_MAX, FileRevision, Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long a majority may take to say what is committed.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// How often an overlay is made anew because a source of another kind moved meanwhile.
const ATTEMPTS_MAX: u32 = 5;

/// Pushes at one time, and reads: each has processes of git.
const TRANSFERS_MAX: usize = 4;

/// Transfers of one caller that wait for their turn, and for how long.
const WAITING_MAX: (usize, Duration) = (32, Duration::from_secs(30));

/// Walks through a whole tree at one time. Each may take about 100 MiB of memory.
const WALKS_MAX: usize = 2;

/// Walks of one caller that wait for their turn. The master itself has one for each watched
/// environment of both trees.
const WALKS_WAITING_MAX: usize = 4 * ENVIRONMENTS_MAX;

/// What all sources of a master share.
pub struct Sources {
    pub(crate) files: Files,
    pub(crate) config: SourcesConfig,
    pub(crate) data_dir: PathBuf,
    pillars: Pillars,
    pub(crate) accounts: Accounts,
    pushes: Turns,
    reads: Turns,
    walks: Turns,
}

/// An operator with its rights. They are checked early to spare work; apply checks them again.
#[derive(Debug, Clone)]
pub struct Pusher {
    /// Who it is.
    pub actor: Actor,
    /// What it may.
    pub grant: Grant,
}

/// New sources of one kind for one environment.
pub(crate) struct Change {
    pub(crate) tree: TreeKind,
    pub(crate) environment: Environment,
    pub(crate) kind: SourceKind,
    /// The sources of that kind as they were before the new ones were read.
    pub(crate) seen: Vec<Source>,
    pub(crate) sources: Vec<Source>,
    pub(crate) subject: String,
    pub(crate) forced: bool,
    /// `None`: this master noticed it.
    pub(crate) actor: Option<Actor>,
    /// What was left out.
    pub(crate) notes: Vec<String>,
}

impl Sources {
    /// Starts nothing.
    pub fn new(
        files: Files,
        pillars: Pillars,
        config: SourcesConfig,
        data_dir: &Path,
    ) -> Arc<Self> {
        let [pushes, reads] = [(); 2].map(|()| Turns::new(TRANSFERS_MAX, WAITING_MAX.0));
        let walks = Turns::new(WALKS_MAX, WALKS_WAITING_MAX);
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
        })
    }

    /// Takes one kind of source out of an environment, or all of them.
    pub async fn remove(
        &self,
        pusher: &Pusher,
        request: RemoveSources,
    ) -> Result<Pushed, ApiError> {
        let RemoveSources { tree, environment, source } = request;
        self.permit(pusher, tree, &environment, true).await?;
        self.confirm().await?;

        let current =
            self.current(tree, &environment).ok_or_else(|| no_environment(tree, &environment))?;
        let actor = Some(pusher.actor.clone());
        let Some(kind) = source else {
            self.files.remove(actor, tree, environment.clone(), current.version, None).await?;
            return Ok(Pushed {
                tree,
                environment,
                commit: None,
                changed: true,
                warnings: Vec::new(),
            });
        };

        let _writing = self.files.writing(tree).await;
        let seen = self.of_kind(tree, &environment, kind);
        let subject = format!("removed the source {}", kind.as_str());
        let (sources, notes) = Default::default();
        self.publish(Change {
            tree,
            environment,
            kind,
            seen,
            sources,
            subject,
            forced: true,
            actor,
            notes,
        })
        .await
    }

    /// Makes `change` current. The caller holds [`Files::writing`] since before it wrote the
    /// layers.
    pub(crate) async fn publish(&self, change: Change) -> Result<Pushed, ApiError> {
        let mut attempt = 1;
        loop {
            self.confirm().await?;
            let current = self.current(change.tree, &change.environment);
            let sources = change.applied_to(current.as_ref())?;
            match self.advance(&change, current, sources).await {
                Err(failure)
                    if failure.code == ApiErrorCode::Conflict && attempt < ATTEMPTS_MAX =>
                {
                    attempt += 1
                }
                outcome => return outcome,
            }
        }
    }

    async fn advance(
        &self,
        change: &Change,
        current: Option<FileRevision>,
        sources: Vec<Source>,
    ) -> Result<Pushed, ApiError> {
        let tree = change.tree;
        let environment = change.environment.clone();
        let actor = change.actor.clone();
        let previous = current.as_ref().map(|current| current.version);
        if sources.is_empty() {
            if let Some(previous) = previous {
                self.files.remove(actor, tree, environment, previous, None).await?;
            }
            return Ok(Pushed { changed: previous.is_some(), ..change.outcome() });
        }

        let mut here = None;
        if let Some(current) = current {
            match self.files.require(tree, current.commit).await {
                Ok(())
                    if current.sources == sources
                        && self.is_on_majority(tree, current.commit).await =>
                {
                    return Ok(Pushed { commit: Some(current.commit), ..change.outcome() });
                }
                Ok(()) => here = Some(current.commit),
                Err(_) if sources == change.sources => {}
                Err(_) if self.is_lost(tree, &environment).await => {
                    self.require_layers(tree, &sources).await?
                }
                Err(unavailable) => return Err(unavailable.into()),
            }
        }

        let candidate = Candidate {
            sources: sources.clone(),
            changed: change.kind,
            current: here,
            unchecked: self.config.sls_check_ignore.clone(),
            is_confidential: tree == TreeKind::Pillar && actor.is_none(),
            pillars: self.pillars.clone(),
            clock: Arc::clone(self.consensus().clock()),
        };

        let built =
            self.walk(tree, actor.as_ref(), move |repository| candidate.build(repository)).await?;
        let (commit, warnings) =
            self.with(tree, move |repository| built.check_content(&**repository)).await?;
        let mut pushed = Pushed { commit: Some(commit), changed: true, ..change.outcome() };
        pushed.warnings.extend(warnings);
        if let (TreeKind::Pillar, Some(actor)) = (tree, &actor) {
            pushed
                .warnings
                .extend(self.pillars.check(&environment, commit, actor.role == Role::Admin).await);
        }

        let subject = change.subject.clone();
        let forced = change.forced;
        self.files
            .advance(
                actor,
                Advance { tree, environment, previous, commit, sources, subject, forced },
                None,
            )
            .await?;
        tracing::info!(source = change.kind.as_str(), "{pushed}");
        Ok(pushed)
    }

    /// Whether a majority of the voters still holds `commit`: disks get lost.
    async fn is_on_majority(&self, tree: TreeKind, commit: ObjectId) -> bool {
        let survey = self.files.survey().await;
        let voters = self.consensus().group().leader_state().voters;
        voters.iter().filter(|voter| survey.holds(**voter, tree, commit) == Some(true)).count()
            > voters.len() / 2
    }

    /// A revision that all masters have lost is made anew once each of its sources has come to this
    /// master again.
    async fn require_layers(&self, tree: TreeKind, sources: &[Source]) -> Result<(), ApiError> {
        let layers: Vec<_> = sources.iter().map(|source| source.layer).collect();
        let missing = self.with(tree, move |repository| repository.missing(&layers)).await?;
        let Some(Source { kind, .. }) =
            sources.iter().find(|source| missing.contains(&source.layer))
        else {
            return Ok(());
        };

        let kind = kind.as_str();
        Err(invalid(format!(
            "no master has the source `{kind}` any more: bring it to this master too, \
             or use `saltern files remove`"
        )))
    }

    /// Refuses a push without the right, and notes the attempt in the audit log.
    pub(crate) async fn permit(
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
            .note_denied(pusher.actor.clone(), action.into(), target, denied.to_string())
            .await;
        Err(ApiError::new(ApiErrorCode::Forbidden, denied.to_string()))
    }

    pub(crate) async fn turn_to_push(&self, pusher: &Pusher) -> Result<Turn, ApiError> {
        turn(&self.pushes, pusher).await
    }

    /// Refuses a reader without the right. Rights to read are by tree: environments share objects,
    /// and include each other.
    pub(crate) async fn turn_to_read(
        &self,
        reader: &Pusher,
        tree: TreeKind,
    ) -> Result<Turn, ApiError> {
        if reader.grant.pushes_to(tree)
            || (tree == TreeKind::Files && reader.grant.sight().is_whole())
        {
            return turn(&self.reads, reader).await;
        }

        let who = &reader.actor.name;
        let message = format!(
            "{who} may not read the tree {tree}: ask an admin for a token with --push {tree}/base"
        );
        self.consensus()
            .note_denied(
                reader.actor.clone(),
                "files.read".into(),
                tree.to_string(),
                message.clone(),
            )
            .await;
        Err(ApiError::new(ApiErrorCode::Forbidden, message))
    }

    /// Waits until `actor` may walk through a whole tree. `None` is this master. The wait ends,
    /// because every walk has a deadline.
    pub(crate) async fn turn_to_walk(&self, actor: Option<&Actor>) -> Result<Turn, ApiError> {
        self.walks.enter(actor.map_or("", |actor| &actor.name)).await.ok_or_else(busy)
    }

    /// Runs `work`, which walks through a whole tree, in the turn of `actor`.
    pub(crate) async fn walk<T: Send + 'static>(
        &self,
        tree: TreeKind,
        actor: Option<&Actor>,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = self.turn_to_walk(actor).await?;
        // The turn goes with the work, which outlives a request that is cancelled.
        self.with(tree, move |repository| work(repository).inspect(|_| drop(turn))).await
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        self.files.consensus()
    }

    /// Returns once this master has applied all that was committed.
    pub(crate) async fn confirm(&self) -> Result<(), ApiError> {
        self.consensus().confirm(CONFIRM_WITHIN).await?;
        Ok(())
    }

    pub(crate) fn current(
        &self,
        tree: TreeKind,
        environment: &Environment,
    ) -> Option<FileRevision> {
        self.consensus().tables().environment(tree, environment).map(|record| record.current)
    }

    pub(crate) fn of_kind(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> Vec<Source> {
        let sources =
            self.current(tree, environment).into_iter().flat_map(|current| current.sources);
        sources.filter(|source| source.kind == kind).collect()
    }

    /// Whether `environment` has a current revision that no answering master holds.
    pub(crate) async fn is_lost(&self, tree: TreeKind, environment: &Environment) -> bool {
        let current =
            self.current(tree, environment).filter(|_| self.files.figures(tree).lacking > 0);
        let Some(current) = current else { return false };
        let survey = self.files.survey().await;
        self.consensus()
            .reachable()
            .iter()
            .all(|master| survey.holds(*master, tree, current.commit) == Some(false))
    }

    pub(crate) async fn with<T: Send + 'static>(
        &self,
        tree: TreeKind,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.files.with(tree, work).await.map_err(failure)
    }
}

impl Change {
    /// All sources of the environment after this change, in the order of the overlay.
    fn applied_to(&self, current: Option<&FileRevision>) -> Result<Vec<Source>, ApiError> {
        let all = current.into_iter().flat_map(|current| &current.sources).cloned();
        let (replaced, mut sources): (Vec<_>, Vec<_>) =
            all.partition(|source| source.kind == self.kind);
        if replaced != self.seen && replaced != self.sources {
            return Err(overtaken(self.tree, &self.environment, current));
        }

        sources.extend(self.sources.iter().cloned());
        sources.sort_by_key(|source| source.rank);
        Ok(sources)
    }

    /// Its outcome if there is nothing to do.
    fn outcome(&self) -> Pushed {
        let warnings = self.notes.iter().take(FINDINGS_MAX).cloned().collect();
        Pushed {
            tree: self.tree,
            environment: self.environment.clone(),
            commit: None,
            changed: false,
            warnings,
        }
    }
}

async fn turn(places: &Turns, caller: &Pusher) -> Result<Turn, ApiError> {
    let entered = tokio::time::timeout(WAITING_MAX.1, places.enter(&caller.actor.name)).await;
    entered.ok().flatten().ok_or_else(busy)
}

fn busy() -> ApiError {
    ApiError::new(
        ApiErrorCode::Busy,
        "this master has too many transfers of files: try again, or ask another",
    )
}

pub(crate) fn overtaken(
    tree: TreeKind,
    environment: &Environment,
    current: Option<&FileRevision>,
) -> ApiError {
    let by = current
        .map(|current| format!(" ({} moved it to {})", current.by, current.commit.short()))
        .unwrap_or_default();
    let message = format!(
        "another change of {tree}/{environment} came first{by}: look at that one, then push again"
    );
    ApiError::new(ApiErrorCode::Conflict, message)
}

pub(crate) fn no_environment(tree: TreeKind, environment: &Environment) -> ApiError {
    let message = format!(
        "there is no environment {tree}/{environment}: `saltern files environments` lists them"
    );
    ApiError::new(ApiErrorCode::NotFound, message)
}

pub(crate) fn invalid(message: impl ToString) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message.to_string())
}

pub(crate) fn failure(error: impl Into<RepositoryError>) -> ApiError {
    let error = error.into();
    let code = match error {
        RepositoryError::Refused(_) => ApiErrorCode::Invalid,
        RepositoryError::Missing(_) | RepositoryError::Corrupt(_) => ApiErrorCode::Busy,
        RepositoryError::Io(_) => ApiErrorCode::Internal,
    };
    ApiError::new(code, error.to_string())
}

/// Runs `work`, which does not touch this master's repositories, where it may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RepositoryError> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| failure(std::io::Error::from(error)))?
        .map_err(failure)
}

pub(crate) fn git(repository: &Arc<dyn Repository>) -> Result<&GitRepository, RepositoryError> {
    GitRepository::of(&**repository)
        .ok_or_else(|| RepositoryError::Io("this master does not keep files in git".into()))
}
