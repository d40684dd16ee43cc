//! `saltern files push`: the client hashes its directory, asks what this master lacks, and sends
//! that.

use crate::publish::{Change, Pusher, Sources, failure, git, invalid};
use crate::spool::Room;
use saltern_repository::{RepositoryError, layer};
use saltern_wire::api::ApiError;
use saltern_wire::api::files::{PushNeeds, PushOffer, Pushed};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, Root, TreeKind};
use saltern_wire::limits::TREE_FILES_MAX;
use tokio::io::AsyncRead;

/// Every file and directory, the top one, and the list of modes.
const OBJECTS_MAX: usize = 2 * TREE_FILES_MAX + 2;

/// What comes with the objects of a directory.
#[derive(Debug, Clone)]
pub struct Upload {
    /// Files or pillar.
    pub tree: TreeKind,
    /// Where it goes.
    pub environment: Environment,
    /// Its tree and its list of modes.
    pub root: Root,
    /// How many objects are sent.
    pub count: u32,
    /// [`PushNeeds::replaces`].
    pub replaces: Option<ObjectId>,
    /// What changed, in one line.
    pub subject: String,
}

/// Says which objects a push has to bring.
pub async fn needs(
    sources: &Sources,
    pusher: &Pusher,
    offer: PushOffer,
) -> Result<PushNeeds, ApiError> {
    let PushOffer { tree, environment, ids } = offer;
    permit(sources, pusher, tree, &environment).await?;
    let replaces = sources
        .of_kind(tree, &environment, SourceKind::Directory)
        .first()
        .map(|source| source.layer);
    let turn = sources.turn_to_push(pusher).await?;
    let missing = sources
        .with(tree, move |repository| repository.missing(&ids).inspect(|_| drop(turn)))
        .await?;
    Ok(PushNeeds { missing, replaces })
}

/// Stores the objects in `body`, and makes the directory current. Repeating it is harmless.
pub async fn receive(
    sources: &Sources,
    pusher: &Pusher,
    upload: Upload,
    body: impl AsyncRead + Unpin,
) -> Result<Pushed, ApiError> {
    let Upload { tree, environment, root, count, replaces, subject } = upload;
    let forced = permit(sources, pusher, tree, &environment).await?;
    if count as usize > OBJECTS_MAX {
        return Err(invalid(format!(
            "{count} objects are too many: a tree has at most {TREE_FILES_MAX} files"
        )));
    }

    let _turn = sources.turn_to_push(pusher).await?;
    let actor = Some(&pusher.actor);
    let mut objects = Room::of(sources, tree, actor).await?.spool(body).await?;
    let _writing = sources.files.writing(tree).await;

    // The client may have taken long, so the room is measured again.
    Room::of(sources, tree, actor).await?.reserve(objects.metadata().map_err(failure)?.len())?;
    sources
        .with(tree, move |repository| git(repository)?.receive_objects(count, &mut objects))
        .await?;

    let stored = sources.walk(tree, actor, move |repository| {
        match repository
            .missing(&Vec::from_iter(root.modes.into_iter().chain([root.files])))?
            .first()
        {
            Some(id) => {
                Err(RepositoryError::Refused(format!("the push lacks the object {id}: push again")))
            }
            None => layer::from_root(&**repository, root),
        }
    });

    let layer = stored.await?;
    let kind = SourceKind::Directory;
    let rank = sources.config.rank(tree, kind, 0);
    let source = |layer| Source {
        kind,
        name: "saltern files push".into(),
        rank,
        layer,
        commit: None,
        master: None,
    };

    let change = Change {
        tree,
        environment,
        kind,
        seen: Vec::from_iter(replaces.map(source)),
        sources: vec![source(layer)],
        subject: saltern_wire::audit::words(&subject),
        forced,
        actor: Some(pusher.actor.clone()),
        notes: Vec::new(),
    };

    sources.publish(change).await
}

/// Checks the right, and says whether the push counts as forced: the first directory above other
/// sources hides what they bring.
async fn permit(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    environment: &Environment,
) -> Result<bool, ApiError> {
    sources.permit(pusher, tree, environment, false).await?;
    sources.confirm().await?;
    let current = sources.current(tree, environment);
    let forced = current.is_some_and(|current| {
        current.sources.iter().all(|source| source.kind != SourceKind::Directory)
    });
    sources.permit(pusher, tree, environment, forced).await?;
    Ok(forced)
}
