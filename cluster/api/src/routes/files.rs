//! Files and pillar trees: environments, what is in their revisions, and pushes of directories.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, Query};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use saltern_sources::browse::Browser;
use saltern_sources::upload::{self, Upload};
use saltern_sources::{Pusher, Sources};
use saltern_wire::access::{Grant, Role};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::files::{
    EnvironmentView, FileChange, FileView, PushNeeds, PushOffer, Pushed, RemoveSources,
};
use saltern_wire::environment::{EnvironmentRecord, FileRevision};
use saltern_wire::files::{Environment, ObjectId, Root, TreeKind};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;
use tokio::io::AsyncRead;
use tokio_util::io::{ReaderStream, StreamReader};

/// Names an environment.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Which {
    /// Files or pillar.
    tree: TreeKind,
    /// Its name.
    environment: Environment,
}

/// Names a path in a revision.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PathQuery {
    /// The first digits of a revision; the current one by default.
    at: Option<String>,
    /// A path, as behind `salt://`.
    path: String,
}

/// Names two revisions.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct DiffQuery {
    /// The first digits of the older one; by default the one before `to`.
    from: Option<String>,
    /// The first digits of the newer one; the current one by default.
    to: Option<String>,
}

/// Names a page of a list that is sorted by path.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PageQuery {
    /// The last path of the page before. A page with fewer than 1,000 entries is the last one.
    after: String,
}

/// Describes a pushed directory.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct PushQuery {
    /// Git's id of the directory.
    files: ObjectId,
    /// The blob that lists modes other than 644 and 755, in lines such as `600 ssh/key`.
    modes: Option<ObjectId>,
    /// How many git objects the body has: each is its kind, a blank, its size, a zero byte and its
    /// content.
    count: u32,
    /// What `/v1/files/offer` answered.
    replaces: Option<ObjectId>,
    /// What changed, in one line.
    #[serde(default)]
    subject: String,
}

/// `GET /v1/files/environments`
pub async fn environments(State(api): State<Arc<Api>>, _: Fresh) -> Answered<Vec<EnvironmentView>> {
    let records = api.consensus.tables().environments();
    let survey = api.files.survey().await;
    let masters = api.master_list().map(|master_list| master_list.masters).unwrap_or_default();
    let view = |EnvironmentRecord { tree, name, current, .. }| {
        let holders = masters
            .iter()
            .filter(|master| survey.holds(master.id, tree, current.commit) == Some(true));
        EnvironmentView {
            tree,
            name,
            masters: holders.map(|master| master.name.clone()).collect(),
            current,
        }
    };
    Ok(api.answer(records.into_iter().map(view).collect()))
}

/// `GET /v1/files/log`
pub async fn log(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(which): Query<Which>,
    _: Fresh,
) -> Answered<Vec<FileRevision>> {
    Ok(api.answer(api.browser(&operator, which).log()?))
}

/// `GET /v1/files/list`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(which): Query<Which>,
    Query(query): Query<PathQuery>,
    Query(page): Query<PageQuery>,
    _: Fresh,
) -> Answered<Vec<FileView>> {
    Ok(api.answer(
        api.browser(&operator, which).list(query.at.as_deref(), &query.path, page.after).await?,
    ))
}

/// `GET /v1/files/content`
pub async fn content(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(which): Query<Which>,
    Query(query): Query<PathQuery>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let (size, content, copy) =
        api.browser(&operator, which).content(query.at.as_deref(), &query.path).await?;
    api.tasks.spawn(copy);
    let headers =
        [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, size.to_string())];
    Ok((headers, body_of(content)).into_response())
}

/// `GET /v1/files/diff`
pub async fn diff(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(which): Query<Which>,
    Query(query): Query<DiffQuery>,
    Query(page): Query<PageQuery>,
    _: Fresh,
) -> Answered<Vec<FileChange>> {
    Ok(api.answer(
        api.browser(&operator, which)
            .diff(query.from.as_deref(), query.to.as_deref(), page.after)
            .await?,
    ))
}

/// A caller that may push to some environment. Other callers are refused before their body is read.
pub struct MayPush(Pusher);

impl FromRequestParts<Arc<Api>> for MayPush {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let pusher = parts.extensions.get::<Operator>().map(|operator| api.pusher(operator));
        let pusher = pusher
            .filter(|pusher| TreeKind::ALL.into_iter().any(|tree| pusher.grant.pushes_to(tree)));
        let message =
            "this token may not push to any environment: use one that was made with --push";
        pusher.map(Self).ok_or_else(|| HttpError::new(ApiErrorCode::Forbidden, message))
    }
}

/// `POST /v1/files/offer`
pub async fn offer(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    JsonBody(offer): JsonBody<PushOffer>,
) -> Answered<PushNeeds> {
    Ok(api.answer(upload::needs(api.sources(), &pusher, offer).await?))
}

/// `POST /v1/files/push`
pub async fn push(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    Query(Which { tree, environment }): Query<Which>,
    Query(PushQuery { files, modes, count, replaces, subject }): Query<PushQuery>,
    body: Body,
) -> Answered<Pushed> {
    let upload =
        Upload { tree, environment, root: Root { files, modes }, count, replaces, subject };
    let sources = Arc::clone(api.sources());
    let pushed = api
        .detached(async move { upload::receive(&sources, &pusher, upload, reader_of(body)).await });
    Ok(api.answer(pushed.await??))
}

/// `POST /v1/files/remove`
pub async fn remove(
    State(api): State<Arc<Api>>,
    MayPush(pusher): MayPush,
    JsonBody(request): JsonBody<RemoveSources>,
) -> Answered<Pushed> {
    Ok(api.answer(api.sources().remove(&pusher, request).await?))
}

/// `POST /v1/files/update`
pub async fn update(State(api): State<Arc<Api>>, _: MayPush) -> Answered<Vec<String>> {
    Ok(api.answer(api.followers.update().await))
}

impl Api {
    pub(super) fn sources(&self) -> &Arc<Sources> {
        &self.followers.sources
    }

    pub(super) fn pusher(&self, operator: &Operator) -> Pusher {
        let grant = match operator.token {
            // A token that was revoked a moment ago is an operator without any right.
            Some(id) => self
                .consensus
                .tables()
                .token(id)
                .map_or(Grant::of(Role::Operator), |held| held.record.grant),
            None => Grant::of(operator.role),
        };
        Pusher { actor: operator.actor(), grant }
    }

    /// Runs a push to its end even if its client goes away: otherwise git would work on after the
    /// push gave up its turn.
    pub(super) async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, HttpError> {
        let ended =
            self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(work))).await;
        ended.ok().flatten().ok_or_else(|| {
            HttpError::new(ApiErrorCode::Unknown, "this master stops: push again, to another one")
        })
    }

    fn browser(&self, operator: &Operator, Which { tree, environment }: Which) -> Browser<'_> {
        Browser { sources: self.sources(), reader: self.pusher(operator), tree, environment }
    }
}

pub(super) fn reader_of(body: Body) -> Box<dyn AsyncRead + Send + Unpin> {
    Box::new(StreamReader::new(body.into_data_stream().map_err(std::io::Error::other)))
}

pub(super) fn body_of(reader: impl AsyncRead + Send + 'static) -> Body {
    Body::from_stream(ReaderStream::with_capacity(reader, 64 * 1024))
}
