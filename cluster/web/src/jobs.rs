//! The pages for jobs: the list, one job, one minion's result, and pausing or killing a job.

use crate::components::{
    Tone, badge, cause_links, code, coverage_warning, fact, form_key_field, hidden_field, job_path,
    live_section, minion_path, result_link, subject_link, table, timestamp, timestamp_of_millis,
    timestamp_with_age,
};
use crate::html::Path;
use crate::job_action::{Action, ConfirmParameters};
use crate::job_badge::job_badge;
use crate::job_filter::ListParameters;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::long_lists::{folded_table, target_code};
use crate::notices::prose;
use crate::operations::{OperationRow, Operations, jobs_beneath};
use crate::session::{PostedForm, Viewer, redirect};
use crate::titles::{job_action, job_title};
use crate::{json, states};
use axum::Extension;
use axum::extract::{self, State};
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, PathPart, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, changes, history, job, job_control, undo};
use saltern_api_types::changes::JobChanges;
use saltern_api_types::operations::{JobEntry, group_jobs};
use saltern_api_types::query::JobHistoryQuery;
use saltern_api_types::{
    ApiErrorCode, GiveUpRequest, HistoryStepKind, JobHistory, JobPage, JobState, JobSummary,
    JobView, MissingMinion, ReturnView,
};
use saltern_delivery::watch::Returns;
use saltern_model::access::Role;
use saltern_wire::io::draw;
use saltern_wire::job::Progress;
use saltern_wire::text::{plural, truncate};
use saltern_wire::time::{human, human_millis};
use saltern_wire::{JobId, LogicalTime, MinionId, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The number of jobs on one page of the list.
const JOBS_PER_PAGE: usize = 50;

/// The most returns on one page of a job. More rows with long values make the browser stall.
const ROWS_MAX: usize = 200;

/// The most characters of a job's command line or target that the list shows.
const CELL_CHARS_MAX: usize = 80;

/// Serves `GET /ui/jobs`. An invalid outcome or time is explained below the form.
///
/// Fails if the API cannot list the jobs.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<ListParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = match parameters.to_query(JOBS_PER_PAGE, api.consensus.now()) {
        Ok(query) => query,
        Err(error) => {
            let body = parameters.controls();
            let page = Page { title: "Jobs", tab: Tab::Jobs, freshness: None, stream: None, body };
            return page.explain_invalid(&api, &viewer, error);
        }
    };
    let response =
        job::list(State(Arc::clone(&api)), operator.clone(), Query(query), fresh).await?;
    let (freshness, jobs) = Freshness::split(response);
    let now = freshness.now(&api);

    let mut operations = Operations::default();
    operations.add_for(&api, &operator, &jobs.jobs).await;

    let page = Page {
        title: "Jobs",
        tab: Tab::Jobs,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: list_body(&viewer, &jobs, &operations, &parameters, now),
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders one page of the list of jobs, below the links that filter it. The jobs of one of the
/// `operations` are listed beneath its row.
pub(super) fn list_body(
    viewer: &Viewer,
    page: &JobPage,
    operations: &Operations,
    parameters: &ListParameters,
    now: LogicalTime,
) -> Html {
    let older_jobs = page.next.map(|jid| parameters.next_page(jid));

    // A leading `~` hides the column on narrow screens.
    let columns = ["Job", "Outcome", "~Target", "~User", "~Submitted", "~Progress"];
    let entries = group_jobs(&page.jobs);
    let rows = html! {
        @for entry in &entries {
            @match entry {
                JobEntry::Job(job) => { (job_row(job, now)) },
                JobEntry::Operation(group) => {
                    (operation_row(&operations.row_of(group), now))
                    (jobs_beneath(&group.jobs, columns.len(), now))
                },
            }
        }
    };

    let list = html! {
        @if page.jobs.is_empty() && page.next.is_some() {
            p class="empty" { "No jobs found so far. Older jobs have not been searched yet." }
        } @else if page.jobs.is_empty() {
            p class="empty" { "No jobs found." }
        } @else {
            (table("Jobs, newest first", &columns, rows))
        }
        @if let Some(older_jobs) = older_jobs {
            p { a rel="next" href=(older_jobs) { "Older jobs" } }
        }
    };

    html! {
        @if viewer.has_role(Role::Operator) {
            p class="actions" { a class="button" href="/ui/run" { "Run a job" } }
        }
        (parameters.controls())
        (live_section("jobs", list))
    }
}

/// Renders one job. On a narrow screen, the first cell stands in for the hidden columns.
fn job_row(job: &JobSummary, now: LogicalTime) -> Html {
    let line = command_line(job);
    let arguments = line.strip_prefix(job.function.as_str()).unwrap_or_default();
    let target = truncate(&job.target.expression, CELL_CHARS_MAX);

    html! {
        tr {
            th scope="row" {
                code {
                    a class="nowrap" href=(job_path(job.jid)) title={ "Job " (job.jid) } {
                        (job.function)
                    }
                    (truncate(arguments, CELL_CHARS_MAX))
                }
                p class="job-origin hint" {
                    "on " code { (target) } ", " (human(now.since(job.opened))) " ago"
                }
            }
            td { (job_badge(job)) }
            td class="wide" { code { (target) } }
            td class="wide" {
                (job.user)
                @if let Some(cause) = &job.cause { " (" (subject_link(cause)) ")" }
                @if let Some(run) = &job.scheduled { " (" (run.name) ")" }
            }
            td class="wide" { (timestamp_with_age(job.opened, now)) }
            td class="wide" { (progress_bar(job)) }
        }
    }
}

/// Renders an operation in the columns of [`job_row`]. Its name includes its target.
fn operation_row(operation: &OperationRow, now: LogicalTime) -> Html {
    html! {
        tr {
            th scope="row" {
                (operation.link())
                @if let Some(subject) = &operation.subject { div class="soft" { (subject) } }
                p class="job-origin hint" { (human(now.since(operation.started))) " ago" }
            }
            td { (operation.status) }
            td class="wide" {}
            td class="wide" { (operation.user) }
            td class="wide" { (timestamp_with_age(operation.started, now)) }
            td class="wide" { (operation.progress) }
        }
    }
}

/// Formats a job's function and arguments as an operator would type them. The keywords that the
/// masters add begin with two underscores, and are left out.
pub(super) fn command_line(job: &JobSummary) -> String {
    let mut line = job.function.clone();

    for argument in &job.arguments {
        line.push(' ');
        match argument.as_str() {
            Some(text) => line.push_str(text),
            None => line.push_str(&argument.to_string()),
        }
    }

    for (name, value) in job.keywords.iter().filter(|(name, _)| !name.starts_with("__")) {
        line.push_str(&format!(" {name}={value}"));
    }
    line
}

/// Renders how far one minion has got with a job.
pub(super) fn progress_badge(progress: Progress) -> Html {
    match progress {
        Progress::Waiting => badge(Tone::Busy, "waiting"),
        Progress::Accepted => badge(Tone::Busy, "accepted"),
        Progress::Returned => badge(Tone::Good, "returned"),
        Progress::Failed => badge(Tone::Bad, "failed"),
        Progress::Interrupted => badge(Tone::Bad, "interrupted"),
        Progress::Expired => badge(Tone::Warn, "expired"),
        Progress::Unreachable => badge(Tone::Warn, "unreachable"),
        Progress::Cancelled => badge(Tone::Warn, "cancelled"),
        Progress::Held => badge(Tone::Plain, "held"),
        Progress::Superseded => badge(Tone::Plain, "superseded"),
        Progress::Skipped => badge(Tone::Warn, "skipped"),
        Progress::LeftOut => badge(Tone::Warn, "left out"),
        Progress::Killed => badge(Tone::Warn, "killed"),
        Progress::GivenUp => badge(Tone::Bad, "given up"),
    }
}

/// Renders how many of the targeted minions have returned, as a bar and as text.
pub(super) fn progress_bar(job: &JobSummary) -> Html {
    let count = format!("{} of {}", job.returned, job.targeted);

    html! {
        progress max=(job.targeted.max(1)) value=(job.returned)
            aria-label={ "Returned: " (count) } {}
        " "
        span class="nowrap" { (count) }
    }
}

/// Returns the path of the event stream that reports changes to one job.
fn job_events(jid: JobId) -> Path {
    Path::new("/ui/stream/jobs").segment(jid)
}

/// The query parameters of a job's page.
#[derive(Debug, Default, Deserialize)]
pub struct ShowParameters {
    /// The last minion on the previous page of returns.
    #[serde(default)]
    after: String,
}

/// Serves `GET /ui/jobs/{jid}`. Fails if there is no such job, or if the user may not read it.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Query(parameters): Query<ShowParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let response =
        job::view(&api, operator.0.clone(), &jid, Returns::Shortened(None), fresh).await?;
    let (freshness, view) = Freshness::split(response);
    let now = freshness.now(&api);
    let job = &view.summary;

    let offers_undo = job.state == JobState::Done
        && job.applies_states()
        && !saltern_wire::patch::is_patch(&job.function, &job.keywords)
        && undo::is_permitted(&api, &operator, &view.minions);

    // A state run is shown as its distinct changes. If its returns are too long to be compared,
    // they are listed like those of any other job.
    let changes = if states::returns_state_results(&job.function) {
        let state = State(Arc::clone(&api));
        let response =
            changes::show(state, operator, PathPart(jid), Fresh::already_checked()).await;
        response.ok().map(|response| response.0.value)
    } else {
        None
    };

    let has_live_output = job.state == JobState::Open
        && api.consensus.tables().job(&job.jid)?.is_some_and(|record| record.job.follow);
    let body = html! {
        (show_body(&viewer, &view, changes.as_ref(), &parameters, now, offers_undo))
        @if has_live_output { (live_output(job.jid)) }
    };

    let title = job_title(job);
    let page = Page {
        title: &title,
        tab: Tab::Jobs,
        freshness: Some(freshness),
        stream: (job.state == JobState::Open).then(|| job_events(job.jid)),
        body,
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders one job: its summary, the minions that have not returned, and its results. The results
/// are `changes` (the distinct changes of a state run) if given, and otherwise each minion's
/// return.
pub(super) fn show_body(
    viewer: &Viewer,
    view: &JobView,
    changes: Option<&JobChanges>,
    parameters: &ShowParameters,
    now: LogicalTime,
    offers_undo: bool,
) -> Html {
    let job = &view.summary;
    let failed = view.returns.values().filter(|result| result.is_failure()).count();
    let target = html! {
        (target_code(&job.target.expression)) " "
        span class="soft" { "(" (job.target.kind.as_str()) ")" }
    };

    let summary = html! {
        dl class="facts" {
            (fact("State", job_badge(job)))
            (fact("Returned", progress_bar(job)))
            (fact("Failed", html! {
                @if failed == 0 { "0" } @else { (badge(Tone::Bad, failed)) }
            }))
            (fact("Target", target))
            (fact("Submitted by", html! { (job.user) " on master " (view.master) }))
            (fact("Submitted", timestamp_with_age(job.opened, now)))
            @if let Some(cause) = &job.cause { (fact("Caused by", cause_links(cause))) }
            @if let Some(run) = &job.scheduled {
                (fact("Schedule of the minion", &run.name))
                (fact("Due", timestamp_of_millis(run.due_ms)))
            }
            @if !job.returners.is_empty() { (fact("Returners", job.returners.join(", "))) }
            @if let Some(batch) = &job.batch {
                (fact("Batch", html! {
                    (batch.slots) " at a time: " (batch.held) " queued, "
                    (batch.running) " running, "
                    (batch.cooling_down) " in the pause between minions"
                }))
            }
            (fact("Job id", code(job.jid)))
        }
        @if job.state == JobState::Open && viewer.has_role(Role::Operator) {
            (action_links(job))
        }
        @if viewer.has_role(Role::Operator) {
            p class="actions" {
                @if let Some(changes) = changes { (super::plans::action_links(changes)) }
                (super::run::repeat_links(job))
                @if offers_undo { " " (super::undo::link(job.jid)) }
            }
        }
    };

    html! {
        p class="call" { code { (command_line(job)) } }
        (live_section("job-now", summary))
        @if let Some(changes) = changes {
            (live_section("job-changes", states::distinct_changes(changes)))
        }
        (live_section("job-missing", missing_minions(viewer, view)))
        @if changes.is_none() {
            (live_section("job-returns", returns(view, &parameters.after)))
        }
    }
}

/// Renders the empty box that the browser's script fills with the live output of job `jid`.
fn live_output(jid: JobId) -> Html {
    html! {
        h2 class="script-only" { "Live output" }
        pre id="output" class="script-only" role="region" aria-label="Live output" tabindex="0"
            data-stream=(job_events(jid).segment("output")) {}
    }
}

/// Renders the links that pause, resume or kill an open job. Only a batch can be paused.
fn action_links(job: &JobSummary) -> Html {
    let link = |action: Action, label: &str| {
        let path = job_path(job.jid).segment("change").query("operation", action.as_str());
        html! { a class="button quiet" href=(path) { (label) } }
    };

    html! {
        p class="actions" {
            @if let Some(batch) = &job.batch {
                @if batch.status.paused {
                    (link(Action::Resume, "Resume…"))
                } @else {
                    (link(Action::Pause, "Pause…"))
                }
                " "
            }
            (link(Action::Kill, "Kill…"))
        }
    }
}

/// Renders the minions that have not returned, each with the reason. Renders nothing if there are
/// none.
fn missing_minions(viewer: &Viewer, view: &JobView) -> Html {
    let count = view.unmatched.len() + view.missing.len();
    if count == 0 {
        return Html::default();
    }

    // An unmatched minion is not part of the job, so it has no result to link to.
    let unmatched = view.unmatched.iter().map(|missing| (missing, false));
    let targeted = view.missing.iter().map(|missing| (missing, true));
    let mut entries: Vec<(&MissingMinion, bool)> = unmatched.chain(targeted).collect();

    // The failures come first, and then the minions for which the job no longer waits.
    entries.sort_by_key(|(missing, _)| (!has_failed(missing), is_awaited(missing)));
    let failures = entries.iter().filter(|(missing, _)| has_failed(missing)).count();

    // The counts show every state, also if all of its minions are folded away.
    let mut counts: Vec<(Progress, usize)> = Vec::new();
    for (missing, _) in &entries {
        match counts.iter().position(|(state, _)| *state == missing.state) {
            Some(index) => counts[index].1 += 1,
            None => counts.push((missing.state, 1)),
        }
    }

    let jid = view.summary.jid;
    let row = |&(missing, is_targeted): &(&MissingMinion, bool)| {
        if !is_targeted {
            return missing_row(html! { span { (missing.minion) } }, missing, None);
        }
        let give_up = (is_awaited(missing) && viewer.has_role(Role::Operator))
            .then(|| job_path(jid).segment("give-up").query("minion", &missing.minion));
        missing_row(result_link(jid, &missing.minion), missing, give_up)
    };
    let caption = plural(count, "minion");

    html! {
        h2 {
            @if view.summary.state == JobState::Open {
                "Not returned yet"
            } @else {
                "Did not return"
            }
        }
        @if let Some(warning) = coverage_warning(view.coverage) {
            p { (warning) }
        }
        @if counts.len() > 1 {
            p class="counts" {
                @for &(state, number) in &counts {
                    span { (number) " " (progress_badge(state)) } " "
                }
            }
        }
        (folded_table(&caption, &["Minion", "State", "Reason"], &entries, failures, row))
    }
}

fn has_failed(missing: &MissingMinion) -> bool {
    matches!(missing.state, Progress::Failed | Progress::Interrupted | Progress::GivenUp)
}

fn is_awaited(missing: &MissingMinion) -> bool {
    matches!(missing.state, Progress::Held | Progress::Waiting | Progress::Accepted)
}

/// Renders one minion that has not returned. `give_up` is the page that ends the wait for it.
fn missing_row(name: Html, missing: &MissingMinion, give_up: Option<Path>) -> Html {
    html! {
        tr {
            th scope="row" { (name) }
            td { (progress_badge(missing.state)) }
            td {
                (prose(&missing.reason))
                @if let Some(path) = give_up {
                    " " a class="button quiet" href=(path) { "Give up…" }
                }
            }
        }
    }
}

/// Renders the page of a job's returns that follows the minion `after`. Failures come first, and
/// within each group the order is by minion id.
fn returns(view: &JobView, after: &str) -> Html {
    if view.returns.is_empty() {
        return html! {
            h2 { "Returns" }
            p class="empty" { "No minion has returned yet." }
        };
    }

    let mut sorted: Vec<(&MinionId, &ReturnView)> = view.returns.iter().collect();
    sorted.sort_by_key(|(minion, result)| (result.is_complete_success(), *minion));

    // Start just past `after`, or at the top if that minion has no return.
    let previous = sorted.iter().position(|(minion, _)| minion.as_str() == after);
    let remaining = &sorted[previous.map_or(0, |index| index + 1)..];
    let shown = &remaining[..remaining.len().min(ROWS_MAX)];

    let jid = view.summary.jid;
    let total = plural(sorted.len(), "return");
    let caption = format!("{} of {total}, failures first", shown.len());

    // A leading `~` hides the column on narrow screens.
    let columns = ["Minion", "State", "Value", "~Exit code", "~Duration", "~Master"];
    html! {
        h2 { "Returns" }
        (table(&caption, &columns, html! {
            @for (minion, result) in shown { (return_row(jid, minion, result)) }
        }))
        @if remaining.len() > ROWS_MAX {
            @let (last_shown, _) = shown[ROWS_MAX - 1];
            p { a rel="next" href=(job_path(jid).query("after", last_shown)) { "Next page" } }
        }
    }
}

fn return_row(jid: JobId, minion: &MinionId, result: &ReturnView) -> Html {
    html! {
        tr {
            th scope="row" { (result_link(jid, minion)) }
            td {
                (progress_badge(result.state))
                @if result.output_dropped { p class="failure" { "Output dropped" } }
            }
            td {
                (json::preview(&result.value))
                @if json::is_truncated_in_preview(&result.value) {
                    @let path = job_path(jid).segment(minion);
                    p { a href=(path) { (minion) ": show the full return" } }
                }
            }
            td class="wide" { (result.retcode) }
            td class="wide" { (human_millis(result.duration_ms)) }
            td class="wide" { (result.master) }
        }
    }
}

/// Serves `GET /ui/jobs/{jid}/{minion}`, which shows one minion's result in full.
///
/// Fails if there is no such job, if the job does not target the minion, or if the user may not
/// read it.
pub async fn show_result(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    extract::Path((jid, minion)): extract::Path<(String, String)>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let minion = MinionId::new(minion)?;
    let returns = Returns::Shortened(Some(minion.clone()));
    let response = job::view(&api, operator.0.clone(), &jid, returns, fresh).await?;
    let (freshness, view) = Freshness::split(response);

    let jid = view.summary.jid;
    if !view.minions.contains(&minion) {
        let message = format!(
            "job {} does not target minion {minion}; open the job to see its minions",
            view.summary.jid
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    }

    // Get the history of this result from the handler of the JSON API.
    let response = history::show(
        State(Arc::clone(&api)),
        operator,
        PathPart(jid.to_string()),
        Query(JobHistoryQuery { minion: minion.clone() }),
        Fresh::already_checked(),
    )
    .await?;
    let (_, history) = Freshness::split(response);

    let title = format!("{} on {minion}", job_action(&view.summary));
    let is_pending = !view.returns.contains_key(&minion);
    let page = Page {
        title: &title,
        tab: Tab::Jobs,
        freshness: Some(freshness),
        stream: is_pending.then(|| job_events(jid)),
        body: result_body(&view, &minion, &history),
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders what `minion` returned, or why it has not returned, and the history of its result.
pub(super) fn result_body(view: &JobView, minion: &MinionId, history: &JobHistory) -> Html {
    let job = &view.summary;
    let result = view.returns.get(minion);
    let missing = view.missing.iter().find(|missing| missing.minion == *minion);

    let details = html! {
        dl class="facts" {
            @if let Some(result) = result {
                (fact("State", progress_badge(result.state)))
                (fact("Return code", result.retcode.to_string()))
                (fact("Duration", human_millis(result.duration_ms)))
                (fact("Received by master", result.master.as_str()))
            } @else if let Some(missing) = missing {
                (fact("State", progress_badge(missing.state)))
                (fact("Reason", prose(&missing.reason)))
            }
            (fact("Job id", code(job.jid)))
        }
        @if let Some(result) = result {
            h2 { "Return value" }
            (states::state_results(&result.value).unwrap_or_else(|| json::full(&result.value)))
        }
        (result_history(history))
    };

    html! {
        p class="call" { code { (command_line(job)) } }
        (live_section("part", details))
        p class="actions" {
            a class="button quiet" href=(job_path(job.jid)) { "View job" }
            " "
            a class="button quiet" href=(minion_path(minion)) { "View minion" }
        }
    }
}

/// Renders the steps of a job on one minion, and the suggested remedy if there is one.
fn result_history(history: &JobHistory) -> Html {
    let rows = html! {
        // The reasons for a failure are part of the return value, which is shown above.
        @for step in history.steps.iter().filter(|step| step.step != HistoryStepKind::Reason) {
            tr {
                th scope="row" {
                    @if let Some(time) = step.at {
                        (timestamp(time))
                    } @else if step.step.is_current() {
                        "now"
                    }
                }
                td { (prose(&step.text)) }
            }
        }
    };

    html! {
        h2 { "History" }
        (table("Steps of the job on this minion", &["Time", "Step"], rows))
        @if let Some(remedy) = &history.remedy {
            p class="alert warn" { (prose(remedy)) }
        }
    }
}

/// Serves `GET /ui/jobs/{jid}/change`, which describes an action and asks for confirmation.
///
/// Fails if there is no such job, or if the user may not read it.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Query(parameters): Query<ConfirmParameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let response =
        job::view(&api, operator.0.clone(), &jid, Returns::Shortened(None), fresh).await?;
    let (freshness, view) = Freshness::split(response);

    // The form carries the request id, so submitting it twice acts only once.
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));

    let title = match parameters.action {
        Action::Kill => "Kill this job?",
        Action::Pause => "Pause this job?",
        Action::Resume => "Resume this job?",
    };

    let page = Page {
        title,
        tab: Tab::Jobs,
        freshness: Some(freshness),
        stream: None,
        body: confirm_body(&viewer, &view.summary, parameters.action, request_id),
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders the consequences of `action` and the form that carries it out.
fn confirm_body(viewer: &Viewer, job: &JobSummary, action: Action, request_id: RequestId) -> Html {
    let (button_label, consequences) = match action {
        Action::Kill => (
            "Kill job",
            "The job will not be sent to any more minions, and minions that may be running it \
             will be requested to stop. Changes that it has already made are not undone.",
        ),
        Action::Pause => (
            "Pause job",
            "The job will not be sent to any more minions until you resume it. Minions that \
             already have the job continue to run it.",
        ),
        Action::Resume => (
            "Resume job",
            "The job will be sent to the remaining minions, with the same batch size as before.",
        ),
    };

    let button_class = (action == Action::Kill).then_some("danger");

    html! {
        p class="call" { code { (command_line(job)) } }
        dl class="facts" {
            (fact("Job", job.jid.to_string()))
            (fact("Returned", html! { (job.returned) " of " (job.targeted) }))
        }
        p { (consequences) }

        // The "form key" is the session's CSRF token.
        form method="post" action=(job_path(job.jid).segment("change")) {
            (form_key_field(viewer))
            (hidden_field("operation", action.as_str()))
            (hidden_field("request", request_id))
            p class="actions" {
                button id="do" class=[button_class] { (button_label) }
                " "
                a class="button quiet" href=(job_path(job.jid)) { "Cancel" }
            }
        }
    }
}

/// Serves `POST /ui/jobs/{jid}/change` by carrying out the action and redirecting to the job.
///
/// Fails if the form is invalid, or if the API rejects the action.
pub async fn change(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let job = PathPart(jid.clone());

    let freshness = match form.field("operation") {
        "kill" => Freshness::split(job_control::kill(state, operator, job, request).await?).0,
        "pause" => Freshness::split(job_control::pause(state, operator, job, request).await?).0,
        "resume" => Freshness::split(job_control::resume(state, operator, job, request).await?).0,
        other => {
            let message =
                format!("invalid job operation {other:?}; expected kill, pause or resume");
            return Err(HttpError::new(ApiErrorCode::Invalid, message));
        }
    };

    // With `log_index`, the next page waits until its master has applied this change.
    Ok(redirect(&job_path(jid).query("log_index", freshness.log_index)))
}

/// Serves `GET /ui/jobs/{jid}/give-up`, which warns before the wait for a minion is ended.
///
/// Fails if there is no such job, or if the user may not read it.
pub async fn confirm_give_up(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Query(JobHistoryQuery { minion }): Query<JobHistoryQuery>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let response =
        job::view(&api, operator.0.clone(), &jid, Returns::Shortened(None), fresh).await?;
    let (freshness, view) = Freshness::split(response);
    let job = &view.summary;
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));

    let body = html! {
        p class="call" { code { (command_line(job)) } }
        dl class="facts" {
            (fact("Job", job.jid.to_string()))
            (fact("Minion", minion.as_str()))
        }
        p {
            "The job may still be running on this minion, and will not be stopped there. The "
            "minion will count as failed, and the next minions and steps will start."
        }
        form method="post" action=(job_path(job.jid).segment("give-up")) {
            (form_key_field(&viewer))
            (hidden_field("minion", minion.as_str()))
            (hidden_field("request", request_id))
            p class="actions" {
                button id="do" class="danger" { "Give up" }
                " "
                a class="button quiet" href=(job_path(job.jid)) { "Cancel" }
            }
        }
    };

    let title = "Give up on this minion?";
    let page = Page { title, tab: Tab::Jobs, freshness: Some(freshness), stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/jobs/{jid}/give-up` by ending the wait for a minion and redirecting to the job.
///
/// Fails if the form is invalid, or if the API rejects the request.
pub async fn give_up(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    PathPart(jid): PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let minion = form.field("minion").parse::<MinionId>().map_err(crate::forms::invalid)?;
    let body = JsonBody(GiveUpRequest { minions: vec![minion] });

    let response =
        job_control::give_up(state, operator, PathPart(jid.clone()), request, body).await?;
    let (freshness, _) = Freshness::split(response);
    Ok(redirect(&job_path(jid).query("log_index", freshness.log_index)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minion_that_was_left_out_has_a_warning_badge() {
        let text = progress_badge(Progress::LeftOut).into_string();

        assert!(text.contains("class=\"state warn\"") && text.contains(" left out<"), "{text}");
    }
}
