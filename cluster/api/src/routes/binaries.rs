//! Routes that upload, list and remove minion binaries. An upgrade is a job of `agent.upgrade`,
//! which a client starts through `POST /v1/jobs`.

use super::extract::{ClientRequestId, Fresh};
use super::files::reader_of;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::BinaryQuery;
use saltern_model::binary::{BinaryRecord, BinaryView};
use saltern_sources::binaries;
use saltern_wire::binary::BinaryId;
use saltern_wire::files::TreeKind;
use std::sync::Arc;

/// Handles `GET /v1/binaries`: returns the minion binaries, newest first, each with the masters
/// that have it. Their number is limited, so the list has no pages.
///
/// The handler itself never fails.
pub async fn list(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<Vec<BinaryView>> {
    let records = api.consensus.tables().binaries();
    let survey = api.files.survey().await;
    let masters = api.master_list().map(|master_list| master_list.masters).unwrap_or_default();

    let view = |binary: BinaryRecord| {
        let holders = masters.iter().filter(|master| {
            survey.holds(master.id, TreeKind::Binaries, binary.commit) == Some(true)
        });
        let masters = holders.map(|master| master.name.clone()).collect();
        BinaryView { binary, masters }
    };
    Ok(api.answer(records.into_iter().map(view).collect()))
}

/// Handles `POST /v1/binaries/{sha256}`: receives a minion binary, and responds when a majority of
/// the masters has stored it.
///
/// Fails if the body is not an executable with that SHA-256, if the upload cannot be committed, or
/// if the master stops meanwhile.
pub async fn upload(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(sha256): PathPart,
    Query(BinaryQuery { description }): Query<BinaryQuery>,
    body: Body,
) -> ApiResult<BinaryRecord> {
    let id = parse_id(&sha256)?;
    let pusher = api.pusher(&operator);
    let sources = Arc::clone(api.sources());
    let received = api.run_detached(async move {
        binaries::receive(&sources, &pusher, id, &description, reader_of(body)).await
    });
    Ok(api.answer(received.await??))
}

/// Handles `DELETE /v1/binaries/{sha256}`: removes a minion binary, and returns its SHA-256.
///
/// Fails if there is no such binary, or if the change cannot be committed.
pub async fn remove(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    PathPart(sha256): PathPart,
) -> ApiResult<BinaryId> {
    let id = parse_id(&sha256)?;
    let request_id = request_id.bind(&api, &operator, "binary.remove", &id)?;
    binaries::remove(api.sources(), operator.actor(), id.clone(), request_id).await?;
    Ok(api.answer(id))
}

fn parse_id(text: &str) -> Result<BinaryId, HttpError> {
    text.parse::<BinaryId>()
        .map_err(|error| HttpError::new(ApiErrorCode::Invalid, error.to_string()))
}
