//! Routes for the file and pillar trees: listing environments, browsing their revisions, and
//! pushing directories.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::files::{
    EnvironmentView, FileChange, FileView, FreezeFilesRequest, FreezeFilesResult, PromoteRequest,
    ProtectRequest, PushNeeds, PushOffer, PushResult, RemoveSources, RollbackPreview,
    RollbackRequest, RollbackResult, UnfreezeFilesRequest,
};
use saltern_api_types::query::{
    DiffQuery, EnvironmentQuery, FileListQuery, FileQuery, PushQuery, RollbackQuery,
};
use saltern_model::access::{Grant, Role};
use saltern_model::environment::{EnvironmentRecord, FileRevision};
use saltern_model::freeze::FreezeScope;
use saltern_model::open_work::OpenWorkList;
use saltern_sources::browse::Browser;
use saltern_sources::upload::{self, Upload};
use saltern_sources::{Pusher, Sources};
use saltern_store::command::Reply;
use saltern_system::panic;
use saltern_wire::files::{Environment, Root, TreeKind};
use saltern_wire::{RequestId, cast};
use std::sync::Arc;
use tokio::io::AsyncRead;
use tokio_util::io::{ReaderStream, StreamReader};

/// Handles `GET /v1/files/environments`: returns each environment with its current revision and the
/// masters that have that revision.
///
/// The handler itself never fails.
pub async fn environments(
    State(api): State<Arc<Api>>,
    _: Fresh,
) -> ApiResult<Vec<EnvironmentView>> {
    let mut records = api.consensus.tables().environments();
    records.retain(|record| record.tree != TreeKind::Binaries);
    let survey = api.files.survey().await;
    let masters = api.master_list().map(|master_list| master_list.masters).unwrap_or_default();

    let now = api.consensus.now();
    let view = |record: EnvironmentRecord| {
        let protected = record.protected;
        let staged = record.staged.first().cloned();
        let staged_for_ms = record.staged.last().map(|first| cast::millis(now.since(first.time)));
        let EnvironmentRecord { tree, name, current, stale, hidden, warnings, freeze, .. } = record;
        let holders = masters
            .iter()
            .filter(|master| survey.holds(master.id, tree, current.commit) == Some(true));
        EnvironmentView {
            tree,
            name,
            protected,
            staged,
            staged_for_ms,
            masters: holders.map(|master| master.name.clone()).collect(),
            current,
            stale,
            hidden,
            warnings,
            freeze,
        }
    };
    Ok(api.answer(records.into_iter().map(view).collect()))
}

/// Handles `GET /v1/files/log`: returns the revisions of an environment.
///
/// Fails if the environment does not exist or the operator may not read it.
pub async fn log(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(EnvironmentQuery { tree, environment }): Query<EnvironmentQuery>,
    _: Fresh,
) -> ApiResult<Vec<FileRevision>> {
    Ok(api.answer(api.browser(&operator, tree, environment).log()?))
}

/// Handles `GET /v1/files/list`: returns one page of the files under a path in a revision.
///
/// Fails if the environment or revision does not exist, or the operator may not read it.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(FileListQuery { tree, environment, at, path, after }): Query<FileListQuery>,
    _: Fresh,
) -> ApiResult<Vec<FileView>> {
    Ok(api
        .answer(api.browser(&operator, tree, environment).list(at.as_deref(), &path, after).await?))
}

/// Handles `GET /v1/files/content`: streams the content of one file in a revision.
///
/// Fails if the environment, revision or file does not exist, or the operator may not read it.
pub async fn content(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(FileQuery { tree, environment, at, path }): Query<FileQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let (size, content, copy) =
        api.browser(&operator, tree, environment).content(at.as_deref(), &path).await?;

    // `copy` feeds the file into `content` while the response is being sent.
    api.tasks.spawn(panic::inherit(copy));
    let headers =
        [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, size.to_string())];
    Ok((headers, body_of(content)).into_response())
}

/// Handles `GET /v1/files/diff`: returns one page of the files that differ between two revisions.
///
/// Fails if the environment or a revision does not exist, or the operator may not read it.
pub async fn diff(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(DiffQuery { tree, environment, from, to, after }): Query<DiffQuery>,
    _: Fresh,
) -> ApiResult<Vec<FileChange>> {
    Ok(api.answer(
        api.browser(&operator, tree, environment)
            .diff(from.as_deref(), to.as_deref(), after)
            .await?,
    ))
}

/// An extractor for a caller that may push to at least one environment. Other callers are rejected
/// before their request body is read.
pub struct MayPush(Pusher);

impl FromRequestParts<Arc<Api>> for MayPush {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let pusher = parts.extensions.get::<Operator>().map(|operator| api.pusher(operator));
        let pusher = pusher.filter(|pusher| {
            TreeKind::ALL.into_iter().any(|tree| pusher.grant.can_push_to_tree(tree))
        });
        let message =
            "you are not allowed to push to any environment; ask an admin for a push permission";
        pusher.map(Self).ok_or_else(|| HttpError::new(ApiErrorCode::Forbidden, message))
    }
}

/// Handles `POST /v1/files/offer`: tells a client which git objects it must upload for a push.
///
/// Fails if the caller may not push to the environment or the offer is invalid.
pub async fn offer(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    JsonBody(offer): JsonBody<PushOffer>,
) -> ApiResult<PushNeeds> {
    Ok(api.answer(upload::missing_objects(api.sources(), &pusher, offer).await?))
}

/// Handles `POST /v1/files/push`: receives the git objects of a directory and publishes the
/// directory in an environment.
///
/// Fails if the caller may not push there, if the upload is rejected or cannot be committed, or if
/// the master stops meanwhile.
pub async fn push(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    Query(query): Query<PushQuery>,
    body: Body,
) -> ApiResult<PushResult> {
    let PushQuery { tree, environment, files, modes, count, replaces, subject } = query;
    let upload =
        Upload { tree, environment, root: Root { files, modes }, count, replaces, subject };
    let sources = Arc::clone(api.sources());
    let pushed = api.run_detached(async move {
        upload::receive(&sources, &pusher, upload, reader_of(body)).await
    });
    Ok(api.answer(pushed.await??))
}

/// Handles `POST /v1/files/protect`: protects an environment or ends its protection, and returns
/// the request.
///
/// Fails if the environment does not exist or has changed, or if the change cannot be committed.
pub async fn protect(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ProtectRequest>,
) -> ApiResult<ProtectRequest> {
    let request_id = request_id.bind(&api, &operator, "files.protect", &request)?;
    api.files.protect(operator.actor(), request.clone(), request_id).await?;
    Ok(api.answer(request))
}

/// Handles `POST /v1/files/promote`: makes a staged revision current, and returns the environment's
/// current revision.
///
/// Fails if the caller may not promote it, if there is no such revision, or if the change cannot be
/// committed.
pub async fn promote(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<PromoteRequest>,
) -> ApiResult<PushResult> {
    let request_id = request_id.bind(&api, &operator, "files.promote", &request)?;
    api.files.promote(operator.actor(), request.clone(), request_id).await?;

    let PromoteRequest { tree, environment, .. } = request;
    let record = api.consensus.tables().environment(tree, &environment);
    Ok(api.answer(PushResult {
        tree,
        environment,
        commit: record.map(|record| record.current.commit),
        is_staged: false,
        changed: true,
        warnings: Vec::new(),
    }))
}

/// Handles `POST /v1/files/remove`: removes the files that the given sources contribute to an
/// environment.
///
/// Fails if the caller may not push there, if there is nothing to remove, or if the change cannot
/// be committed.
pub async fn remove(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<RemoveSources>,
) -> ApiResult<PushResult> {
    let request_id = request_id.bind(&api, &operator, "files.remove", &request)?;
    Ok(api.answer(api.sources().remove(&pusher, request, request_id).await?))
}

/// Handles `GET /v1/files/rollback`: returns the revision that a rollback would restore now, and
/// the open work that it would pause or name.
///
/// Fails if there is no such environment or revision.
pub async fn preview_rollback(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(RollbackQuery { tree, environment, to }): Query<RollbackQuery>,
    _: Fresh,
) -> ApiResult<RollbackPreview> {
    api.read(move |api, tables| {
        let (restored, rule) = api.sources().rollback_target(tree, &environment, to.as_deref())?;
        let work = tables.open_work(tree, &environment, restored.commit, &operator.actor())?;
        let open_work = tables.describe_open_work(&work, &operator.scope, operator.token)?;
        Ok(RollbackPreview { restored, rule, open_work })
    })
    .await
}

/// Handles `POST /v1/files/rollback`: makes an earlier revision current again, freezes the
/// environment there, and pauses the open work that has another revision.
///
/// Fails if the caller may not roll the environment back, if there is no such revision, or if the
/// change cannot be committed.
pub async fn roll_back(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    MayPush(pusher): MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<RollbackRequest>,
) -> ApiResult<RollbackResult> {
    let request_id = request_id.bind(&api, &operator, "files.rollback", &request)?;
    let published = api.sources().roll_back(&pusher, request, request_id).await?;
    let open_work = open_work_of(&api, &operator, request_id)?;
    Ok(api.answer(RollbackResult { published, open_work }))
}

/// Describes the work that the committed rollback or freeze `request_id` has found. It comes from
/// the stored reply, so a retry names the same work.
fn open_work_of(
    api: &Api,
    operator: &Operator,
    request_id: RequestId,
) -> Result<OpenWorkList, HttpError> {
    let tables = api.consensus.tables();
    let Some((_, applied)) = tables.stored_reply(request_id)? else {
        let message = "the environment is frozen, but this master cannot tell yet which work was \
                       paused; repeat the request with the same id";
        return Err(HttpError::new(ApiErrorCode::Unknown, message));
    };

    let work = if let Reply::OpenWork(work) = applied? { work } else { Vec::new() };
    Ok(tables.describe_open_work(&work, &operator.scope, operator.token)?)
}

/// Handles `POST /v1/files/freeze`: freezes an environment against new revisions, and pauses the
/// open work that could start minions with it.
///
/// Fails if the caller may not roll the environment back, if it does not exist, if the reason is
/// invalid, or if the change cannot be committed.
pub async fn freeze(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<FreezeFilesRequest>,
) -> ApiResult<FreezeFilesResult> {
    let request_id = request_id.bind(&api, &operator, "files.freeze", &request)?;
    let FreezeFilesRequest { tree, environment, reason } = request;
    api.files.freeze(operator.actor(), tree, environment.clone(), reason, request_id).await?;

    let scope = FreezeScope::Environment { tree, name: environment };
    let mut freezes = api.consensus.tables().freezes(Some(&roaring::RoaringBitmap::new()));
    freezes.retain(|view| view.scope == scope);
    let open_work = open_work_of(&api, &operator, request_id)?;
    Ok(api.answer(FreezeFilesResult { freezes, open_work }))
}

/// Handles `POST /v1/files/unfreeze`: lets a frozen environment take changes again, and returns the
/// request.
///
/// Fails if the caller may not roll the environment back, if it is not frozen, or if the change
/// cannot be committed.
pub async fn unfreeze(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<UnfreezeFilesRequest>,
) -> ApiResult<UnfreezeFilesRequest> {
    let request_id = request_id.bind(&api, &operator, "files.unfreeze", &request)?;
    api.files
        .unfreeze(operator.actor(), request.tree, request.environment.clone(), request_id)
        .await?;
    Ok(api.answer(request))
}

/// Handles `POST /v1/files/update`: updates from the configured file sources now, and returns the
/// problems that occurred.
///
/// Only callers that may push get here. The handler itself never fails.
pub async fn update(State(api): State<Arc<Api>>, _: MayPush) -> ApiResult<Vec<String>> {
    Ok(api.answer(api.followers.update().await))
}

impl Api {
    /// Returns the service that publishes files from pushes and other sources.
    pub(super) fn sources(&self) -> &Arc<Sources> {
        &self.followers.sources
    }

    /// Returns the identity and the current permissions with which `operator` pushes or browses
    /// files.
    pub(super) fn pusher(&self, operator: &Operator) -> Pusher {
        let grant = match operator.token {
            // If the token was revoked a moment ago, fall back to a bare operator grant, which has
            // no permissions.
            Some(id) => self
                .consensus
                .tables()
                .token(id)
                .map_or(Grant::from_role(Role::Operator), |token| token.record.grant),
            None => Grant::from_role(operator.role),
        };
        Pusher { actor: operator.actor(), grant }
    }

    /// Runs `work` in a background task, so that it finishes even if the client disconnects.
    /// Otherwise a cancelled file push would stop counting against the limit on concurrent pushes
    /// while its git process is still running.
    ///
    /// Fails with `Unknown` if the master stops first.
    pub(super) async fn run_detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, HttpError> {
        self.run_in_background(work).await.ok_or_else(|| {
            HttpError::new(
                ApiErrorCode::Unknown,
                "this master is shutting down, so the outcome of the file update is unknown; \
                 repeat the command on another master",
            )
        })
    }

    /// Returns a read-only view of an environment, with the permissions of `operator`.
    pub(super) fn browser(
        &self,
        operator: &Operator,
        tree: TreeKind,
        environment: Environment,
    ) -> Browser<'_> {
        Browser { sources: self.sources(), reader: self.pusher(operator), tree, environment }
    }
}

/// Adapts an HTTP request body to an `AsyncRead`.
pub(super) fn reader_of(body: Body) -> Box<dyn AsyncRead + Send + Unpin> {
    Box::new(StreamReader::new(body.into_data_stream().map_err(std::io::Error::other)))
}

/// Adapts `reader` to a streamed HTTP response body.
pub(super) fn body_of(reader: impl AsyncRead + Send + 'static) -> Body {
    Body::from_stream(ReaderStream::with_capacity(reader, 64 * 1024))
}
