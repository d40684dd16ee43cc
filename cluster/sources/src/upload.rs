//! The master's side of `saltern files push`. The client hashes its directory, queries which git
//! objects this master is missing, and uploads only those. `pillar_roots.write` changes one
//! file of the same source.

use crate::publish::{
    Pusher, SourceChange, Sources, as_git_repository, invalid, repository_error_to_api,
};
use crate::spool::SpaceAllowance;
use saltern_api_types::files::{PushNeeds, PushOffer, PushResult};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_repository::{RepositoryError, layer};
use saltern_wire::files::{Environment, ObjectId, Root, Source, SourceKind, TreeKind};
use saltern_wire::limits::TREE_FILES_MAX;
use tokio::io::AsyncRead;

/// The maximum number of git objects in one push: one for each file and directory, plus the root
/// directory and the list of modes.
pub(crate) const OBJECTS_MAX: usize = 2 * TREE_FILES_MAX + 2;

/// The maximum number of attempts to write one file when concurrent pushes cause conflicts.
const WRITE_ATTEMPTS_MAX: u32 = 5;

/// The metadata that accompanies the git objects of a pushed directory.
#[derive(Debug, Clone)]
pub struct Upload {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to push to.
    pub environment: Environment,
    /// The ids of the directory's git tree and of its list of file modes.
    pub root: Root,
    /// The number of git objects in the request body.
    pub count: u32,
    /// The commit of the previously pushed directory that this push replaces, as returned in
    /// [`PushNeeds::replaces`].
    pub replaces: Option<ObjectId>,
    /// A one-line description of the change.
    pub subject: String,
}

/// One file to add to the pushed directory of an environment, or to replace in it.
pub struct FileUpload {
    /// The tree that the environment belongs to.
    pub tree: TreeKind,
    /// The environment to write to.
    pub environment: Environment,
    /// The path of the file in the environment.
    pub path: String,
    /// The content of the file.
    pub content: Vec<u8>,
}

/// A stored layer that is to become the pushed directory of an environment.
struct Directory {
    tree: TreeKind,
    environment: Environment,
    layer: ObjectId,
    /// The layer of the previously pushed directory.
    replaces: Option<ObjectId>,
    subject: String,
    /// Whether the change needs the permission to force a push.
    forced: bool,
}

/// Returns which of the offered git objects the client must upload, and which previously pushed
/// directory its push would replace.
///
/// Fails with `Forbidden` if `pusher` may not push to the environment, and with `Busy` if too many
/// pushes are running. Also fails without a quorum, or if the repository cannot be read.
pub async fn missing_objects(
    sources: &Sources,
    pusher: &Pusher,
    offer: PushOffer,
) -> Result<PushNeeds, ApiError> {
    let PushOffer { tree, environment, ids } = offer;
    authorize_upload(sources, pusher, tree, &environment).await?;
    let replaces = sources
        .sources_of_kind(tree, &environment, SourceKind::Directory)
        .first()
        .map(|source| source.layer);
    let slot = sources.acquire_push_slot(pusher).await?;
    let missing = sources
        .with_repository(tree, move |repository| repository.missing(&ids).inspect(|_| drop(slot)))
        .await?;
    Ok(PushNeeds { missing, replaces })
}

/// Stores the git objects in `body`, and publishes the directory that they form as a source of the
/// environment. Repeating an upload is harmless.
///
/// Fails with `Forbidden` without the permission to push, and with `Conflict` if another push came
/// first. Fails with `Invalid` if the upload is too large, incomplete or fails the checks. Also
/// fails if the revision cannot be replicated and committed.
pub async fn receive(
    sources: &Sources,
    pusher: &Pusher,
    upload: Upload,
    body: impl AsyncRead + Unpin,
) -> Result<PushResult, ApiError> {
    let Upload { tree, environment, root, count, replaces, subject } = upload;
    let forced = authorize_upload(sources, pusher, tree, &environment).await?;
    if count as usize > OBJECTS_MAX {
        return Err(invalid(format!(
            "the push has {count} objects, but a tree is limited to {TREE_FILES_MAX} files; \
             remove some files, or skip them with --exclude"
        )));
    }

    // Receive the entire body first, so that a slow client does not block garbage collection.
    let _slot = sources.acquire_push_slot(pusher).await?;
    let actor = Some(&pusher.actor);
    let mut objects = SpaceAllowance::of(sources, tree, actor).await?.spool(body).await?;
    let _writing = sources.files.block_collection(tree).await;

    // The upload may have taken a long time, so measure the allowance again.
    SpaceAllowance::of(sources, tree, actor)
        .await?
        .reserve(objects.metadata().map_err(repository_error_to_api)?.len())?;
    sources
        .with_repository(tree, move |repository| {
            as_git_repository(repository)?.receive_objects(count, &mut objects)
        })
        .await?;

    // Turn the directory into a layer (a commit with the files to serve), if its root objects have
    // arrived.
    let stored = sources.walk(tree, actor, move |repository| {
        match repository
            .missing(&Vec::from_iter(root.modes.into_iter().chain([root.files])))?
            .first()
        {
            Some(id) => Err(RepositoryError::Refused(format!(
                "the push is incomplete: object {id} is missing; push again"
            ))),
            None => layer::from_root(&**repository, root),
        }
    });

    let layer = stored.await?;
    let directory = Directory { tree, environment, layer, replaces, subject, forced };
    publish_directory(sources, pusher, directory).await
}

/// Publishes the pushed directory of an environment again, with `file` in it. Returns `None` if the
/// environment does not exist, unless it is `base`. Repeating this is harmless.
///
/// Fails like [`receive`], and if a directory or another file is in the way of the path.
pub async fn write_file(
    sources: &Sources,
    pusher: &Pusher,
    file: &FileUpload,
) -> Result<Option<PushResult>, ApiError> {
    let mut attempt = 1;
    loop {
        match try_write_file(sources, pusher, file).await {
            Err(error) if error.code == ApiErrorCode::Conflict && attempt < WRITE_ATTEMPTS_MAX => {
                attempt += 1;
            }
            outcome => return outcome,
        }
    }
}

/// Makes one attempt of [`write_file`], which fails with `Conflict` if another push comes first.
async fn try_write_file(
    sources: &Sources,
    pusher: &Pusher,
    file: &FileUpload,
) -> Result<Option<PushResult>, ApiError> {
    let tree = file.tree;
    let environment = file.environment.clone();
    let forced = authorize_upload(sources, pusher, tree, &environment).await?;
    let _slot = sources.acquire_push_slot(pusher).await?;

    let actor = Some(&pusher.actor);
    SpaceAllowance::of(sources, tree, actor).await?.reserve(file.content.len() as u64)?;
    let _writing = sources.files.block_collection(tree).await;

    // This master may not have the files that the new layer keeps yet.
    let present = match sources.newest(tree, &environment) {
        Some(newest) => {
            sources.files.require(tree, newest.commit).await?;
            newest.sources
        }
        None if environment == Environment::base() => Vec::new(),
        None => return Ok(None),
    };
    let pushed = present.iter().find(|source| source.kind == SourceKind::Directory);
    let replaces = pushed.map(|source| source.layer);

    let path = file.path.clone();
    let content = file.content.clone();
    let stored = sources.walk(tree, actor, move |repository| {
        layer::with_file(repository, replaces, &path, &content)
    });
    let layer = stored.await?;

    let subject = format!("write {}", file.path);
    let directory = Directory { tree, environment, layer, replaces, subject, forced };
    let mut published = publish_directory(sources, pusher, directory).await?;

    let mut warning = "the file is part of the pushed directory, so the next `saltern files push` \
                       replaces or removes it"
        .to_owned();
    if present.iter().any(|source| source.kind != SourceKind::Directory) {
        warning += "; it hides any file with the same path in the environment's other sources";
    }
    published.warnings.push(warning);
    Ok(Some(published))
}

/// Publishes `directory` in place of the previously pushed one.
async fn publish_directory(
    sources: &Sources,
    pusher: &Pusher,
    directory: Directory,
) -> Result<PushResult, ApiError> {
    let Directory { tree, environment, layer, replaces, subject, forced } = directory;
    let kind = SourceKind::Directory;

    // The rank orders the sources of an environment. An upload is the only source of its kind, so
    // its index is 0.
    let rank = sources.config.rank(tree, kind, 0);
    let source = |layer| Source {
        kind,
        name: "saltern files push".into(),
        rank,
        layer,
        commit: None,
        master: None,
        top_file: None,
    };

    let change = SourceChange {
        tree,
        environment,
        kind,
        expected: Vec::from_iter(replaces.map(source)),
        sources: vec![source(layer)],
        subject: saltern_model::audit::truncate_audit_text(&subject),
        forced,
        actor: Some(pusher.actor.clone()),
        notes: Vec::new(),
    };

    sources.publish(change).await
}

/// Checks that `pusher` may push a directory to the environment, and returns whether the push
/// counts as forced.
///
/// The first directory pushed to an existing environment counts as forced, because it hides the
/// files of the other sources.
async fn authorize_upload(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    environment: &Environment,
) -> Result<bool, ApiError> {
    sources.require_push_permission(pusher, tree, environment, false).await?;
    sources.confirm().await?;
    let newest = sources.newest(tree, environment);
    let forced = newest.is_some_and(|newest| {
        newest.sources.iter().all(|source| source.kind != SourceKind::Directory)
    });
    sources.require_push_permission(pusher, tree, environment, forced).await?;
    Ok(forced)
}
