//! The page that shows the progress or the result of one operation on machines.

use super::{change_path, instance_lines};
use crate::components::{Tone, badge, fact, live_section, table, timestamp_with_age};
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::session::Viewer;
use crate::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use saltern_api::http::{HttpError, Operator, PathPart, Query};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, machine};
use saltern_api_types::query::OperationQuery;
use saltern_model::access::Role;
use saltern_model::cloud::operation::{OperationStage, TaskStatus};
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

    let title = format!("Operation {}", operation.jid);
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

pub(super) fn body(viewer: &Viewer, operation: &Operation, now: LogicalTime) -> Markup {
    let columns = ["Machine", "State", "~Provider", "Details"];
    let rows = html! {
        @for task in &operation.tasks {
            tr {
                th scope="row" { (task.name) }
                td { (task_badge(&operation.request, task.status)) }
                td class="wide" { (task.provider.as_ref().map_or(NO_VALUE, |each| &each.name)) }
                td {
                    @if let Some(comment) = &task.comment {
                        (comment)
                    } @else if !matches!(
                        operation.request,
                        MachineRequest::Destroy(_) | MachineRequest::Prune(_)
                    ) {
                        (instance_lines(&task.instances))
                    }
                }
            }
        }
    };

    let content = html! {
        @for error in &operation.errors { p class="alert bad" { (error) } }
        @for note in &operation.notes { p class="alert warn" { (note) } }
        dl class="facts" {
            (fact("Request", summary(operation)))
            (fact("State", stage_badge(operation)))
            (fact("Started by", &operation.user))
            (fact("Started", timestamp_with_age(operation.started, now)))
        }
        p class="actions" {
            a class="button quiet" href="/ui/machines" { "All machines" }
            @if !operation.is_finished() && viewer.has_role(Role::Operator) {
                @let path = change_path("cancel").query("jid", operation.jid);
                a id="cancel" class="button quiet" href=(path) { "Cancel operation…" }
            }
        }
        @if !operation.tasks.is_empty() {
            (table(&plural(operation.tasks.len(), "machine"), &columns, rows))
        }
    };
    live_section("operation", content)
}

/// Describes the request of `operation` in a few words, such as `destroy 3 machines`.
pub(super) fn summary(operation: &Operation) -> String {
    let request = &operation.request;
    let verb = request.function().trim_start_matches("machine.");
    match (request, &operation.tasks[..]) {
        (MachineRequest::Query, _) => "list all providers".into(),
        (MachineRequest::Cancel(jid), _) => format!("cancel operation {jid}"),
        (_, [task]) => format!("{verb} {}", task.name),
        (_, tasks) => format!("{verb} {}", plural(tasks.len(), "machine")),
    }
}

/// Renders the stage of `operation`, or its result once it has finished.
pub(super) fn stage_badge(operation: &Operation) -> Markup {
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

fn task_badge(request: &MachineRequest, status: TaskStatus) -> Markup {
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
