//! The route that shows what a branch would change on every minion (ADR 101).
//!
//! The preview runs inside the stream of its response. It therefore ends when the client
//! disconnects, when the client's access ends, or when the master stops.

use super::Api;
use super::event::sse_response;
use super::extract::Fresh;
use crate::http::extract::parse_json;
use crate::http::json::{EventStream, with_json_data};
use crate::http::{HttpError, Operator};
use axum::Extension;
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::response::sse::Event as SentEvent;
use futures::{Stream, StreamExt};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::branch::{BRANCH_BYTES_MAX, PreviewEvent, PreviewReport, PreviewRequest};
use saltern_api_types::preview::PreviewProgress;
use saltern_consensus::admission::Client;
use saltern_fileserver::EditsWaiter;
use saltern_render::preview::Comparison;
use saltern_sources::branch::BranchSlot;
use saltern_wire::files::TreeKind;
use saltern_wire::limits::API_BODY_BYTES_MAX;
use saltern_wire::target::Target;
use saltern_wire::{Decoder, MinionId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The maximum size of a request, in bytes: a branch in Base64, and the other fields.
const BODY_BYTES_MAX: usize = BRANCH_BYTES_MAX / 3 * 4 + API_BODY_BYTES_MAX;

/// The time limit for receiving a request. It allows for the largest one at 1 Mbit/s.
const BODY_TIMEOUT: Duration = Duration::from_secs(200);

/// The time between two messages about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The counts of this master's previews.
#[derive(Default)]
pub(super) struct PreviewMetrics {
    pub(super) started: AtomicU64,
    pub(super) completed: AtomicU64,
}

/// An extractor for a caller that may preview branches. It waits for a slot before the request body
/// is read, which limits the memory that branches take.
pub struct MayPreview(BranchSlot);

/// An extractor like `JsonBody`, with a limit that allows for a branch.
pub struct PreviewBody(PreviewRequest);

impl FromRequestParts<Arc<Api>> for MayPreview {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, HttpError> {
        let operator = parts.extensions.get::<Operator>().ok_or_else(|| {
            HttpError::new(ApiErrorCode::Denied, "a preview needs credentials; send an API token")
        })?;
        Ok(Self(BranchSlot::acquire(api.sources(), api.pusher(operator)).await?))
    }
}

impl FromRequest<Arc<Api>> for PreviewBody {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &Arc<Api>) -> Result<Self, HttpError> {
        let parsing = parse_json(request, BODY_BYTES_MAX, Decoder::MESSAGE);
        let parsed = tokio::time::timeout(BODY_TIMEOUT, parsing).await;
        let message = "the upload of the branch timed out; try again";
        parsed.map_err(|_| HttpError::new(ApiErrorCode::Invalid, message))?.map(Self)
    }
}

/// Handles `POST /v1/preview`: streams the progress and then the result of comparing a branch with
/// the current revisions, for the targeted minions that the operator may read.
///
/// Fails before the stream begins if the operator may not read a tree, if the target is invalid or
/// matches nothing, if the branch cannot be imported, or without a quorum.
pub async fn create(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
    MayPreview(slot): MayPreview,
    PreviewBody(request): PreviewBody,
) -> Result<EventStream<PreviewEvent>, HttpError> {
    let PreviewRequest { environment, target, states, pillar } = request;
    if states.is_none() && pillar.is_none() {
        let message = "the request has no branch; set `states`, `pillar` or both";
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    let stream_slot = api.reserve_stream_slot(&client)?;
    let unchecked = api.jobs.wait_for_edits(EditsWaiter::Automatic).await;
    let minions = select(&api, &operator, target).await?;

    let grant = api.pusher(&operator).grant;
    let mut report = PreviewReport { environment: environment.clone(), ..PreviewReport::default() };
    report.effect.notices.extend(unchecked.iter().map(ToString::to_string));
    let caller = operator.name.clone();
    let mut comparison =
        Comparison { environment, files: None, pillar: None, minions, caller, grant };
    if !operator.scope.is_unrestricted() {
        let scope = &operator.scope;
        let notice = format!("this preview covers only the minions that you may read ({scope})");
        report.effect.notices.push(notice);
    }

    // Build the revisions that the merge would make.
    for (tree, branch, revision) in [
        (TreeKind::Files, states, &mut comparison.files),
        (TreeKind::Pillar, pillar, &mut comparison.pillar),
    ] {
        let Some(branch) = branch else { continue };
        let merged = slot.merge(tree, &report.environment, branch).await?;
        report.replaces.push(merged.replaces);
        report.refusals.extend(merged.refusals);
        report.effect.notices.extend(merged.warnings);
        *revision = Some(merged.branch);
    }

    let minions = comparison.minions.len();
    tracing::info!(by = %operator.name, minions, "previewing a branch");
    let events = compare(Arc::clone(&api), slot, comparison, report);
    let events = events.map(|event| with_json_data(SentEvent::default(), &event));
    Ok(sse_response(&api, stream_slot, operator, events))
}

/// Returns the ids of the minions that match `target` and that `operator` may read.
///
/// Fails with `NoMatch` if there are none or a listed one does not exist, because a preview without
/// them would look harmless.
async fn select(
    api: &Api,
    operator: &Operator,
    target: Target,
) -> Result<Vec<MinionId>, HttpError> {
    let (matching, unmatched) = api.jobs.resolve(Some(&operator.actor()), &target).await?;
    if let Some(id) = unmatched.iter().find(|id| operator.can_read(id)) {
        let message = format!(
            "cannot preview the listed minion {id}, which has no accepted key; remove it from the \
             target"
        );
        return Err(HttpError::new(ApiErrorCode::NoMatch, message));
    }

    let mut accepted = api.consensus.tables().accepted();
    accepted.retain(|(ordinal, id)| matching.contains(ordinal.0) && operator.can_read(id));
    let minions: Vec<_> = accepted.into_iter().map(|(_, id)| id).collect();
    if minions.is_empty() {
        let message = "the target matches no minion that you may read; run `saltern minion list` \
                       to see the minions";
        return Err(HttpError::new(ApiErrorCode::NoMatch, message));
    }
    Ok(minions)
}

/// Returns a stream that carries out `comparison`, and ends with the completed `report`.
fn compare(
    api: Arc<Api>,
    slot: BranchSlot,
    comparison: Comparison,
    report: PreviewReport,
) -> impl Stream<Item = PreviewEvent> + Send {
    let total = comparison.minions.len() as u64;
    let (sender, progress) = watch::channel(PreviewProgress { done: 0, total });
    let work = Box::pin(async move {
        let _slot = slot;
        api.previews.started.fetch_add(1, Ordering::Relaxed);
        match api.pillar.preview(comparison, &sender).await {
            Ok(mut effect) => {
                effect.notices.extend_from_slice(&report.effect.notices);
                api.previews.completed.fetch_add(1, Ordering::Relaxed);
                PreviewEvent::Done(Box::new(api.answer(PreviewReport { effect, ..report }).0))
            }
            Err(error) => PreviewEvent::Error(error),
        }
    });

    futures::stream::unfold(Some((work, progress)), |running| async move {
        let (mut work, progress) = running?;
        if let Ok(last) = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            return Some((last, None));
        }
        let event = PreviewEvent::Progress(*progress.borrow());
        Some((event, Some((work, progress))))
    })
}
