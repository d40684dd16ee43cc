//! Routes for submitting, listing, showing and watching jobs.

use super::event::sse_response;
use super::filter::GlobFilter;
use super::{Api, ApiResult};
use crate::http::json::{EventStream, with_json_data};
use crate::http::{HttpError, JsonBody, Operator, PathPart, Query};
use crate::routes::extract::{ClientRequestId, Fresh};
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::Event as SentEvent;
use futures::StreamExt;
use roaring::RoaringBitmap;
use saltern_api_types::query::{JobListQuery, ReturnsQuery, SubmitQuery};
use saltern_api_types::{
    ApiErrorCode, JobEvent, JobOutcome, JobPage, JobSummary, JobView, SubmitJobRequest,
    SubmittedJob,
};
use saltern_consensus::admission::Client;
use saltern_delivery::submit::submitted;
use saltern_delivery::watch::view::summary;
use saltern_delivery::watch::{Returns, ViewError, job_view};
use saltern_store::Tables;
use saltern_store::command::Reply;
use saltern_store::view::{JobSearch, JobSummary as Held};
use saltern_wire::cast;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::trace::{TRACE_HEADER, TraceParent};
use saltern_wire::{JobId, LogicalTime, RequestId};
use std::sync::Arc;

/// The number of jobs in a page if the query gives no limit.
const PAGE_DEFAULT: usize = 100;

/// The maximum number of jobs in a page. A page is a single response and is held in memory.
const PAGE_MAX: usize = 1000;

/// The maximum total size of the returns in one response, in bytes. The response is held in memory
/// twice.
const VIEW_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The size in bytes at which a page of jobs is cut short. The last job may exceed it. A page of
/// ordinary jobs never gets this large.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number of jobs that are read from the tables at once while a page is built. This many jobs
/// still fit in memory if all have the longest allowed arguments.
const SCAN_CHUNK: usize = 64;

/// The maximum number of jobs that are read for one page. If few of them match or are readable, the
/// operator gets a short page with a cursor for continuing. Skipped jobs do not count.
const SCANNED_MAX: usize = 4 * PAGE_MAX;

/// The number of progress rows after which a page of jobs is cut short. Such rows are read only for
/// an operator who is limited to some minions, and a job has up to one for each of its minions.
const PROGRESS_ROWS_MAX: u64 = 250_000;

/// An upper bound on the time between generating a jid and opening its job. It is far longer than
/// the lifetime of a proposal.
const JID_TO_OPEN_MAX: std::time::Duration = std::time::Duration::from_secs(600);

/// Handles `POST /v1/jobs`: submits a job and returns its jid and the targeted minions. A retry
/// with the same request id returns the original job.
///
/// Fails if the job is invalid or not permitted, if its target cannot be resolved, or if it cannot
/// be committed before the deadline.
pub async fn submit(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    headers: HeaderMap,
    Query(query): Query<SubmitQuery>,
    JsonBody(mut submit): JsonBody<SubmitJobRequest>,
) -> ApiResult<SubmittedJob> {
    if query.written {
        super::written::read_job(&mut submit)?;
    }

    // A malformed `traceparent` header is ignored, as W3C Trace Context recommends.
    let trace =
        headers.get(TRACE_HEADER).and_then(|text| text.to_str().ok()?.parse::<TraceParent>().ok());

    let request_id = request_id.bind(&api, &operator, "job.start", &submit)?;
    if let Some(submitted) = submitted_before(&api, request_id)? {
        return Ok(api.answer(submitted));
    }

    super::saved_command::fill_in_saved_values(&api, &operator, &mut submit)?;

    let function = submit.function.clone();
    let (submitted, _) = api
        .jobs
        .submit_as(operator.actor(), trace.clone(), submit, request_id, api.time_left())
        .await?;
    let jid = submitted.jid;
    let minions = submitted.targeted.len();
    let trace = trace.as_ref().map(TraceParent::trace_id);
    tracing::info!(%jid, function, minions, trace, operator = operator.name, "job submitted");
    Ok(api.answer(submitted))
}

/// Returns the job that an earlier request with this id opened, or `None` if there is none.
///
/// A retry must check this first, because its target may by now match other minions or none at all.
pub(super) fn submitted_before(
    api: &Api,
    request_id: RequestId,
) -> Result<Option<SubmittedJob>, HttpError> {
    Ok(match api.consensus.tables().stored_reply(request_id)? {
        Some((_, Ok(Reply::Opened { jid, minions }))) => {
            Some(submitted(api.consensus.tables(), jid, minions))
        }
        // For any other result the caller proposes again, and the state machine decides.
        Some(_) | None => None,
    })
}

/// Handles `GET /v1/jobs`: returns one page of the jobs that match the query and that the operator
/// may read, newest first.
///
/// Fails with `Invalid` if the limit is out of range or a glob is unusable.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(mut query): Query<JobListQuery>,
    _: Fresh,
) -> ApiResult<JobPage> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        let message = format!(
            "invalid limit {limit}; request 1 to {PAGE_MAX} jobs per page, and use `before` for \
             the next page"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    // The client's clock says nothing about the times of jobs while the cluster's time lags.
    let now_micros = api.consensus.now().unix_micros();
    let ago = |millis: u64| {
        LogicalTime::from_unix_micros(now_micros.saturating_sub(millis.saturating_mul(1000)))
    };
    query.since = query.since_ms.map(ago).or(query.since);
    query.until = query.until_ms.map(ago).or(query.until);

    api.read(move |_, tables| {
        let matching = query
            .minion
            .as_deref()
            .map(|glob| matching_minions(tables, glob, &operator))
            .transpose()?;
        let readable = operator.readable_ordinals(tables);
        let counted = counted_minions(tables, &operator)?;
        let minions = matching.or(readable);
        let mut page = job_page(tables, minions.as_ref(), counted.as_ref(), &query, limit)?;
        for job in &mut page.jobs {
            operator.filter_cause(job);
        }
        Ok(page)
    })
    .await
}

/// Returns the ordinals (dense numeric ids) of the current and former minions that a job's counts
/// include for `operator`, or `None` if the operator may read all minions.
fn counted_minions(
    tables: &Tables,
    operator: &Operator,
) -> Result<Option<RoaringBitmap>, HttpError> {
    if operator.scope.is_unrestricted() {
        return Ok(None);
    }
    tables.ordinals_ever(|id| Ok(operator.can_read(id))).map(Some)
}

/// Returns the ordinals (dense numeric ids) of the current and former minions that match `glob` and
/// that `operator` may read.
fn matching_minions(
    tables: &Tables,
    glob: &str,
    operator: &Operator,
) -> Result<RoaringBitmap, HttpError> {
    let mut filter = GlobFilter::new(glob)?;
    tables.ordinals_ever(|id| Ok(operator.can_read(id) && filter.matches(id.as_str())?))
}

/// Returns up to `limit` jobs that match `query`, newest first, with the cursor for the next page.
/// If `minions` is given, only jobs that target at least one of them are included, and only their
/// failures satisfy `query.failed`. If `counted` is given, the numbers of targeted, returned and
/// failed minions include only those minions.
///
/// The page is shorter if it reaches the limit on its size, or on the number of jobs or progress
/// rows scanned.
fn job_page(
    tables: &Tables,
    minions: Option<&RoaringBitmap>,
    counted: Option<&RoaringBitmap>,
    query: &JobListQuery,
    limit: usize,
) -> Result<JobPage, HttpError> {
    let mut jobs = Vec::new();
    let mut bytes = 0;
    let mut before = query.before;
    let mut scanned = 0;
    let mut progress_rows = 0;
    let mut omits_scheduled = false;
    let only_failed = query.failed || query.outcome == Some(JobOutcome::Failed);
    let mut function_filter = query.function.as_deref().map(GlobFilter::new).transpose()?;
    let outcome = if only_failed { Some(JobOutcome::Failed) } else { query.outcome };
    let search =
        JobSearch { minions, outcome, is_scheduled: None, since: query.since, until: query.until };

    // Scan backwards in chunks. `before` is the cursor: the jid of the last job examined.
    loop {
        // Read one extra job to learn whether more follow this chunk.
        let chunk_size = (limit - jobs.len()).min(SCAN_CHUNK);
        let chunk = if query.active {
            tables.jobs(before, chunk_size + 1, /* only_open */ true)?
        } else {
            // Scheduled runs are skipped only after one of them has set `omits_scheduled`. A glob
            // that exceeds its budget skips nothing, and fails again below.
            let is_scheduled = query.scheduled.filter(|wanted| *wanted || omits_scheduled);
            let search = JobSearch { is_scheduled, ..search };
            tables.search_jobs(before, chunk_size + 1, &search, |kind| {
                query.user.as_ref().is_none_or(|user| *user == kind.user)
                    && function_filter
                        .as_mut()
                        .is_none_or(|filter| filter.matches(&kind.function).unwrap_or(true))
            })?
        };
        let has_more = chunk.len() > chunk_size;
        scanned += chunk_size;

        for mut job in chunk.into_iter().take(chunk_size) {
            before = Some(job.jid);

            // Jobs are sorted by jid, and a jid is generated shortly before its job is opened. Once
            // a job was opened well before the query's start time, no older job can match.
            if query.since.is_some_and(|start| start.since(job.opened) > JID_TO_OPEN_MAX) {
                return Ok(JobPage { jobs, next: None, omits_scheduled });
            }

            // Skip jobs that do not pass all filters.
            let relevant = if only_failed { &job.failed } else { &job.job.targets };
            if minions.map_or(relevant.is_empty(), |minions| minions.is_disjoint(relevant))
                || !function_filter
                    .as_mut()
                    .map_or(Ok(true), |filter| filter.matches(&job.job.function))?
                || query.user.as_ref().is_some_and(|user| *user != job.job.user)
                || query.since.is_some_and(|since| job.opened < since)
                || query.until.is_some_and(|until| job.opened > until)
            {
                continue;
            }

            // This filter is last, so that `omits_scheduled` reveals no job outside the scope.
            let is_scheduled = job.job.scheduled.is_some();
            if query.scheduled.is_some_and(|wanted| wanted != is_scheduled) {
                omits_scheduled |= is_scheduled;
                continue;
            }

            if let Some(counted) = counted {
                progress_rows += restrict_counts(tables, &mut job, counted)?;
            }

            // The outcome depends on the counts, so it is known only now.
            let (job, _) = summary(&job);
            if query.outcome.is_none_or(|wanted| wanted == job.outcome) {
                bytes += estimated_bytes(&job);
                jobs.push(job);
            }
            if bytes >= PAGE_BYTES_MAX || progress_rows >= PROGRESS_ROWS_MAX {
                return Ok(JobPage { jobs, next: before, omits_scheduled });
            }
        }

        if !has_more || jobs.len() == limit || scanned >= SCANNED_MAX {
            return Ok(JobPage { jobs, next: before.filter(|_| has_more), omits_scheduled });
        }
    }
}

/// Reduces the targeted, returned and failed minions of `job` to the minions in `counted`.
/// Returns an upper bound on the number of progress rows that it read for this.
fn restrict_counts(
    tables: &Tables,
    job: &mut Held,
    counted: &RoaringBitmap,
) -> Result<u64, HttpError> {
    job.failed &= counted;

    let targets = &job.job.targets;
    if targets.is_subset(counted) {
        return Ok(0);
    }

    // If every target has returned, which is the usual case, the targets alone give both numbers.
    if u64::from(job.returned) == targets.len() {
        job.targeted = cast::saturating::<u32>(targets.intersection_len(counted));
        job.returned = job.targeted;
        return Ok(0);
    }

    // A job that has been purged in the meantime has no minions left to count.
    let (expected, answered) = tables
        .job(&job.jid)?
        .map(|record| (record.expected, record.answered - record.left_out))
        .unwrap_or_default();
    job.targeted = cast::saturating::<u32>(expected.intersection_len(counted));
    job.returned = cast::saturating::<u32>(answered.intersection_len(counted));
    Ok(expected.len())
}

/// Estimates the size of a job in a JSON page, in bytes.
fn estimated_bytes(job: &JobSummary) -> usize {
    let positional: usize = job.arguments.iter().map(counted_bytes).sum();
    let keywords: usize =
        job.keywords.iter().map(|(key, value)| key.len() + counted_bytes(value)).sum();
    positional + keywords + job.target.expression.len() + 256
}

/// Handles `GET /v1/jobs/{jid}`: returns a job with all its returns, or with one page of them if
/// `after` is given.
///
/// Fails with `NotFound` if there is no such job, and with `Invalid` if the jid is malformed or the
/// returns are too large for one response.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    Query(page): Query<ReturnsQuery>,
    fresh: Fresh,
) -> ApiResult<JobView> {
    view(
        &api,
        operator,
        &jid,
        page.after.map_or(Returns::All(VIEW_BYTES_MAX), Returns::After),
        fresh,
    )
    .await
}

/// Returns the job `jid` with the selected `returns`, reduced to the minions that `operator` may
/// read.
///
/// Fails with `NotFound` if there is no such job, and with `Invalid` if the returns are too large.
pub async fn view(
    api: &Arc<Api>,
    operator: Operator,
    jid: &str,
    returns: Returns,
    _: Fresh,
) -> ApiResult<JobView> {
    let jid: JobId = jid.parse()?;
    api.read_unpinned(move |api, tables| match job_view(tables, &api.presence, jid, &returns) {
        Ok(view) => {
            let mut view = operator.filter_job(view.ok_or_else(|| not_a_job(tables, jid))?)?;

            // The view may hold only one page of returns, so neither the minions that were left out
            // nor the failures can be counted there.
            if let Some(counted) = counted_minions(tables, &operator)?
                && let Some(record) = tables.job(&jid)?
            {
                let returned = (record.answered - record.left_out).intersection_len(&counted);
                view.summary.returned =
                    cast::saturating::<u32>(returned).min(view.summary.returned);
            }
            if view.summary.failed > 0
                && let Some(counted) = counted_minions(tables, &operator)?
            {
                let failed = tables.failed_minions(&jid)?.intersection_len(&counted);
                view.summary.failed = cast::saturating::<u32>(failed).min(view.summary.returned);
            }
            view.summary.update_outcome();
            Ok(view)
        }
        Err(ViewError::Store(error)) => Err(error.into()),
        Err(large @ ViewError::Large { .. }) => {
            Err(HttpError::new(ApiErrorCode::Invalid, large.to_string()))
        }
    })
    .await
}

/// Handles `GET /v1/jobs/{jid}/events`: streams a job's returns and progress as server-sent events.
///
/// Fails with `NotFound` if there is no such job or the operator may read none of its minions, and
/// with `Busy` if too many streams are open.
pub async fn events(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<Client>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    _: Fresh,
) -> Result<EventStream<JobEvent>, HttpError> {
    let jid: JobId = jid.parse()?;
    let slot = api.reserve_stream_slot(&client)?;
    let events = api.watch.job(jid)?.ok_or_else(|| not_a_job(api.consensus.tables(), jid))?;

    // Hide the existence of a job if the operator may read none of its minions. Both sets hold
    // ordinals, the numbers that identify accepted minions. An unrestricted operator has no such
    // set.
    if let (Some(readable), Some(job)) =
        (operator.readable_ordinals(api.consensus.tables()), api.consensus.tables().job(&jid)?)
        && readable.is_disjoint(&job.expected)
    {
        return Err(no_such_job(jid));
    }

    let watcher = operator.clone();
    let events =
        events.filter(move |event| std::future::ready(watcher.can_read_job_event(&event.head)));
    let sse_events = events.map(|event| {
        let event_name = match &event.head {
            JobEvent::Return { .. } => "return",
            JobEvent::Missing(_) => "missing",
            JobEvent::Batch(_) => "batch",
            JobEvent::Done { .. } => "done",
        };

        with_json_data(SentEvent::default().event(event_name), &event)
    });

    Ok(sse_response(&api, slot, operator, sse_events))
}

/// Builds the `NotFound` error for a job that was never opened or has been purged.
pub(super) fn no_such_job(jid: JobId) -> HttpError {
    saltern_delivery::watch::view::no_such_job(jid).into()
}

/// Builds the error for a `jid` that belongs to no job. If it belongs to an orchestration or a
/// rollout, the error names the right command.
pub(super) fn not_a_job(tables: &Tables, jid: JobId) -> HttpError {
    let noun = match tables.workflow(jid) {
        Some(workflow) => workflow.kind.noun(),
        None if matches!(tables.orchestration_summary(jid), Ok(Some(_))) => "orchestration",
        None if tables.rollout_status(jid).is_some() => "rollout",
        None => return no_such_job(jid),
    };
    let message =
        format!("{noun} {jid} is not a job on minions; use `saltern {noun}` instead, with this id");
    HttpError::new(ApiErrorCode::NotFound, message)
}
