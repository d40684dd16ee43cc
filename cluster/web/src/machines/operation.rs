//! The page that shows the progress or the result of one operation on machines.

use super::{change_path, instance_lines};
use crate::components::{Tone, badge, code, fact, live_section, timestamp_with_age};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::long_lists::folded_table;
use crate::notices::prose;
use crate::session::Viewer;
use crate::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, machine};
use saltern_api_types::query::OperationQuery;
use saltern_model::access::Role;
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MachineRequest, Operation};
use saltern_wire::LogicalTime;
use saltern_wire::text::plural;
use std::sync::Arc;

/// Serves `GET /ui/machines/operations/{jid}`.
///
/// Fails if there is no such operation, or if the user may not see it.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    jid: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let query = Query(OperationQuery::default());
    let answer = machine::operation(State(Arc::clone(&api)), operator, jid, query, fresh).await?;
    let (freshness, operation) = Freshness::split(answer);

    let title = title(&operation);
    let body = body(&viewer, &operation, freshness.now(&api));
    let page = Page {
        title: &title,
        tab: Tab::Machines,
        freshness: Some(freshness),
        stream: (!operation.is_finished()).then(all_events),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

pub(super) fn body(viewer: &Viewer, operation: &Operation, now: LogicalTime) -> Html {
    let columns = ["Machine", "State", "~Provider", "Details"];
    let mut tasks: Vec<&MachineTask> = operation.tasks.iter().collect();
    tasks.sort_by_key(|task| !matches!(task.status, TaskStatus::Failed));
    let failures = tasks.iter().filter(|task| matches!(task.status, TaskStatus::Failed)).count();
    let caption = plural(tasks.len(), "machine");

    let content = html! {
        @for error in &operation.errors { p class="alert bad" { (prose(error)) } }
        @for note in &operation.notes { p class="alert warn" { (prose(note)) } }
        dl class="facts" {
            (fact("State", stage_badge(operation)))
            (fact("Started by", &operation.user))
            (fact("Started", timestamp_with_age(operation.started, now)))
            (fact("Operation id", code(operation.jid)))
        }
        p class="actions" {
            a class="button quiet" href="/ui/machines" { "All machines" }
            @if !operation.is_finished() && viewer.has_role(Role::Operator) {
                @let path = change_path("cancel").query("jid", operation.jid);
                a id="cancel" class="button quiet" href=(path) { "Cancel operation…" }
            }
        }
        @if !operation.tasks.is_empty() {
            (folded_table(&caption, &columns, &tasks, failures, |task| task_row(operation, task)))
        }
    };
    live_section("operation", content)
}

fn task_row(operation: &Operation, task: &MachineTask) -> Html {
    let is_removal =
        matches!(operation.request, MachineRequest::Destroy(_) | MachineRequest::Prune(_));

    html! {
        tr {
            th scope="row" { (task.name) }
            td { (task_badge(&operation.request, task.status)) }
            td class="wide" { (task.provider.as_ref().map_or(NO_VALUE, |each| &each.name)) }
            td {
                @if let Some(comment) = &task.comment {
                    (prose(comment))
                } @else if !is_removal {
                    (instance_lines(&task.instances))
                }
            }
        }
    }
}

/// Returns the title of `operation`, such as `Machines: destroy web-1`.
pub(crate) fn title(operation: &Operation) -> String {
    format!("Machines: {}", summary(operation))
}

/// Describes the request of `operation` in a few words, such as `destroy 3 machines`.
pub(super) fn summary(operation: &Operation) -> String {
    let request = &operation.request;
    let verb = match request.function().trim_start_matches("machine.") {
        "apply" => "create",
        other => other,
    };

    // An operation has no tasks until it has inspected the providers.
    let mut names: Vec<String> = operation.tasks.iter().map(|task| task.name.to_string()).collect();
    if names.is_empty() {
        names = request.subjects();
    }

    match (request, &names[..]) {
        (MachineRequest::Query, _) => "list all providers".into(),
        (MachineRequest::Cancel(jid), _) => format!("cancel operation {jid}"),
        (_, [name]) => format!("{verb} {name}"),
        (_, names) => format!("{verb} {}", plural(names.len(), "machine")),
    }
}

/// Renders the stage of `operation`, or its result once it has finished.
pub(crate) fn stage_badge(operation: &Operation) -> Html {
    match operation.stage {
        OperationStage::Queued => badge(Tone::Plain, "queued"),
        OperationStage::Inspecting => badge(Tone::Busy, "inspecting"),
        OperationStage::Running => {
            let ended = operation.tasks.iter().filter(|task| task.status.is_final()).count();
            badge(Tone::Busy, format!("{ended} of {} finished", operation.tasks.len()))
        }
        OperationStage::Finished if operation.has_failed() => badge(Tone::Bad, "failed"),
        OperationStage::Finished => badge(Tone::Good, "succeeded"),
    }
}

fn task_badge(request: &MachineRequest, status: TaskStatus) -> Html {
    let is_plan = request.as_apply().is_some_and(|apply| apply.test);
    match status {
        TaskStatus::Waiting => badge(Tone::Plain, "waiting"),
        TaskStatus::Requesting => badge(Tone::Busy, "requesting"),
        TaskStatus::Enrolling => badge(Tone::Busy, "enrolling"),
        TaskStatus::Changed if is_plan => badge(Tone::Plain, "would be created"),
        TaskStatus::Changed => badge(Tone::Good, "done"),
        TaskStatus::Unchanged => badge(Tone::Plain, "unchanged"),
        TaskStatus::Failed => badge(Tone::Bad, "failed"),
        TaskStatus::Skipped => badge(Tone::Warn, "skipped"),
    }
}
