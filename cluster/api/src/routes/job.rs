//! Jobs: submit, list, show, watch.

use super::event::stream;
use super::filter::GlobFilter;
use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{Fresh, RequestName};
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::Event as SentEvent;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use roaring::RoaringBitmap;
use saltern_consensus::admission::Client;
use saltern_delivery::submit::submitted;
use saltern_delivery::watch::{Returns, ViewError, job_view};
use saltern_store::Tables;
use saltern_store::command::Reply;
use saltern_store::view::JobSummary as Held;
use saltern_wire::api::{
    ApiErrorCode, JobEvent, JobPage, JobState, JobSummary, JobView, Submit, Submitted,
};
use saltern_wire::trace::{TRACE_HEADER, TraceParent};
use saltern_wire::{JobId, LogicalTime, Ordinal, RequestId};
use schemars::JsonSchema;
use serde::Deserialize;
use std::sync::Arc;

/// Jobs in a page when the query does not say.
const PAGE_DEFAULT: usize = 100;

/// Most jobs in a page: a page is one answer, held in memory.
const PAGE_MAX: usize = 1000;

/// Most bytes of returns in one answer; it is held in memory twice.
const VIEW_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Most bytes of jobs in a page, within one job: what a page of ordinary jobs never has.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Jobs that are read at one time for a page: with the longest arguments they are what memory
/// bears.
const PAGE_STEP: usize = 64;

/// Jobs that are looked through for one page: an operator who sees few of them gets a short one
/// that says where to go on.
const LOOKED_AT_MAX: usize = 4 * PAGE_MAX;

/// How long before its opening a job may have been named: far longer than a proposal lives.
const MINTED_BEFORE_MAX: std::time::Duration = std::time::Duration::from_secs(600);

/// What a list may be asked for.
#[derive(Debug, Default, Deserialize, JsonSchema)]
pub struct Page {
    pub(crate) limit: Option<usize>,
    pub(crate) before: Option<JobId>,
    #[serde(default)]
    pub(crate) active: bool,
    /// A glob of ids.
    pub(crate) minion: Option<String>,
    /// A glob of functions.
    pub(crate) function: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) since: Option<LogicalTime>,
    pub(crate) until: Option<LogicalTime>,
}

/// Which returns of a job are asked for.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct ReturnPage {
    after: Option<Ordinal>,
}

/// `POST /v1/jobs`
pub async fn submit(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    headers: HeaderMap,
    JsonBody(submit): JsonBody<Submit>,
) -> Answered<Submitted> {
    // One that cannot be read is passed over, as the recommendation says.
    let trace =
        headers.get(TRACE_HEADER).and_then(|text| text.to_str().ok()?.parse::<TraceParent>().ok());
    let name = name.bind(&api, &operator, "job.start", &submit)?;
    if let Some(submitted) = submitted_before(&api, name)? {
        return Ok(api.answer(submitted));
    }

    let function = submit.function.clone();
    let (submitted, _) =
        api.jobs.submit_as(operator.actor(), trace.clone(), submit, name, api.left()).await?;
    let jid = submitted.jid;
    let minions = submitted.targeted.len();
    let trace = trace.as_ref().map(TraceParent::trace);
    tracing::info!(%jid, function, minions, trace, operator = operator.name, "took a job");
    Ok(api.answer(submitted))
}

/// What the submission of this name brought before: by now its target may mean something else, or
/// nothing.
pub(super) fn submitted_before(api: &Api, name: RequestId) -> Result<Option<Submitted>, HttpError> {
    Ok(match api.consensus.tables().answer_to(name)? {
        Some((_, Ok(Reply::Opened { jid, minions }))) => {
            Some(submitted(api.consensus.tables(), jid, minions))
        }
        // Anything else is settled by the truth, which is asked again.
        Some(_) | None => None,
    })
}

/// `GET /v1/jobs`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(page): Query<Page>,
    _: Fresh,
) -> Answered<JobPage> {
    let limit = page.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        let message = format!(
            "a page of {limit} jobs: ask for 1 to {PAGE_MAX}, and for the rest with `before`"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    api.read(move |_, state| {
        let named =
            page.minion.as_deref().map(|glob| named_minions(state, glob, &operator)).transpose()?;
        job_page(state, named.or_else(|| operator.seen(state)).as_ref(), &page, limit)
    })
    .await
}

/// Returns the ordinals of the present and former minions that fit `glob` and that `operator` may
/// read.
fn named_minions(
    state: &Tables,
    glob: &str,
    operator: &Operator,
) -> Result<RoaringBitmap, HttpError> {
    let mut filter = GlobFilter::new(glob)?;
    state.ordinals_ever(|id| Ok(operator.sees(id) && filter.matches(id.as_str())?))
}

/// The newest jobs that `page` asks for and that are for any of `seen`, if that is given: as many
/// as asked for, and no more than fit. The page says where the next one begins.
fn job_page(
    state: &Tables,
    seen: Option<&RoaringBitmap>,
    page: &Page,
    limit: usize,
) -> Result<JobPage, HttpError> {
    let mut jobs = Vec::new();
    let mut bytes = 0;

    let mut before = page.before;
    let mut looked_at = 0;
    let mut function = page.function.as_deref().map(GlobFilter::new).transpose()?;
    loop {
        let wanted = (limit - jobs.len()).min(PAGE_STEP);
        let held = state.jobs(before, wanted + 1, page.active)?;
        let more = held.len() > wanted;
        looked_at += wanted;

        for job in held.into_iter().take(wanted) {
            before = Some(job.jid);

            // Jobs are in the order of their jids, which are minted a moment before they are
            // opened.
            if page.since.is_some_and(|since| since.since(job.opened) > MINTED_BEFORE_MAX) {
                return Ok(JobPage { jobs, next: None });
            }

            if seen.is_some_and(|seen| seen.is_disjoint(&job.job.targets))
                || !function
                    .as_mut()
                    .map_or(Ok(true), |filter| filter.matches(&job.job.function))?
                || page.user.as_ref().is_some_and(|user| *user != job.job.user)
                || page.since.is_some_and(|since| job.opened < since)
                || page.until.is_some_and(|until| job.opened > until)
            {
                continue;
            }

            let job = summary(job);
            bytes += weight(&job);
            jobs.push(job);
            if bytes >= PAGE_BYTES_MAX {
                return Ok(JobPage { jobs, next: before });
            }
        }

        if !more || jobs.len() == limit || looked_at >= LOOKED_AT_MAX {
            return Ok(JobPage { jobs, next: before.filter(|_| more) });
        }
    }
}

/// About how long a job is in a page, in bytes.
fn weight(job: &JobSummary) -> usize {
    let words: usize = job.arguments.iter().map(|word| word.to_string().len()).sum();
    let named: usize =
        job.keywords.iter().map(|(name, value)| name.len() + value.to_string().len()).sum();
    words + named + job.target.expression.len() + 256
}

/// `GET /v1/jobs/{jid}`
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(page): Query<ReturnPage>,
    fresh: Fresh,
) -> Answered<JobView> {
    view(
        &api,
        operator,
        &jid,
        page.after.map_or(Returns::All(VIEW_BYTES_MAX), Returns::After),
        fresh,
    )
    .await
}

/// What `operator` may read of a job.
pub(crate) async fn view(
    api: &Arc<Api>,
    operator: Operator,
    jid: &str,
    wanted: Returns,
    _: Fresh,
) -> Answered<JobView> {
    let jid: JobId = jid.parse()?;
    api.read_in_steps(move |api, state| match job_view(state, &api.presence, jid, &wanted) {
        Ok(view) => operator.part_of(view.ok_or_else(|| no_such_job(jid))?),
        Err(ViewError::Store(error)) => Err(error.into()),
        Err(large @ ViewError::Large { .. }) => {
            Err(HttpError::new(ApiErrorCode::Invalid, large.to_string()))
        }
    })
    .await
}

/// `GET /v1/jobs/{jid}/events`
pub async fn events(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    _: Fresh,
) -> Result<Response, HttpError> {
    let jid: JobId = jid.parse()?;
    let place = api.stream_place(&client)?;
    let events = api.watch.job(jid)?.ok_or_else(|| no_such_job(jid))?;

    if let (Some(seen), Some(job)) =
        (operator.seen(api.consensus.tables()), api.consensus.tables().job(&jid)?)
        && seen.is_disjoint(&job.expected)
    {
        return Err(no_such_job(jid));
    }

    let watcher = operator.clone();
    let events = events.filter(move |event| std::future::ready(watcher.sees_step(event)));
    let sent = events.map(|event| {
        let name = match &event {
            JobEvent::Return { .. } => "return",
            JobEvent::Missing(_) => "missing",
            JobEvent::Batch(_) => "batch",
            JobEvent::Done { .. } => "done",
        };
        SentEvent::default().event(name).json_data(&event)
    });

    Ok(stream(&api, place, operator, sent).into_response())
}

pub(super) fn no_such_job(jid: JobId) -> HttpError {
    let message =
        format!("there is no job {jid} here: it was never opened, or its record has been purged");
    HttpError::new(ApiErrorCode::NotFound, message)
}

/// A job in a list, as operators see it.
fn summary(held: Held) -> JobSummary {
    JobSummary {
        jid: held.jid,
        function: held.job.function,
        arguments: held.job.arguments,
        keywords: held.job.keywords,
        target: held.job.target,
        user: held.job.user,
        opened: held.opened,
        state: if held.done.is_some() { JobState::Done } else { JobState::Open },
        targeted: held.targeted,
        returned: held.returned,
        batch: held.batch,
    }
}
