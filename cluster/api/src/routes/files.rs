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
    EnvironmentView, FileChange, FileView, PushNeeds, PushOffer, PushResult, RemoveSources,
    ResumeRequest, RollbackRequest,
};
use saltern_api_types::query::{DiffQuery, EnvironmentQuery, FileListQuery, FileQuery, PushQuery};
use saltern_model::access::{Grant, Role};
use saltern_model::environment::{EnvironmentRecord, FileRevision};
use saltern_sources::browse::Browser;
use saltern_sources::upload::{self, Upload};
use saltern_sources::{Pusher, Sources};
use saltern_system::panic;
use saltern_wire::files::{Environment, Root, TreeKind};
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

    let view = |EnvironmentRecord { tree, name, current, stale, hidden, held, .. }| {
        let holders = masters
            .iter()
            .filter(|master| survey.holds(master.id, tree, current.commit) == Some(true));
        EnvironmentView {
            tree,
            name,
            masters: holders.map(|master| master.name.clone()).collect(),
            current,
            stale,
            hidden,
            held,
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

/// Handles `POST /v1/files/rollback`: makes an earlier revision current again, and holds the
/// environment there.
///
/// Fails if the caller may not roll the environment back, if there is no such revision, or if the
/// change cannot be committed.
pub async fn roll_back(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    MayPush(pusher): MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<RollbackRequest>,
) -> ApiResult<PushResult> {
    let request_id = request_id.bind(&api, &operator, "files.rollback", &request)?;
    Ok(api.answer(api.sources().roll_back(&pusher, request, request_id).await?))
}

/// Handles `POST /v1/files/resume`: lets an environment take changes again after a rollback, and
/// returns the request.
///
/// Fails if the caller may not roll the environment back, if it is not held, or if the change
/// cannot be committed.
pub async fn resume(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: MayPush,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<ResumeRequest>,
) -> ApiResult<ResumeRequest> {
    let request_id = request_id.bind(&api, &operator, "files.resume", &request)?;
    api.files
        .resume(operator.actor(), request.tree, request.environment.clone(), request_id)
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
    fn browser(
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
