//! The saved jobs on the page Run: their list, and the forms that save and delete one.

use crate::components::{code, fact, table};
use crate::forms::{
    change_fields, checkbox, hidden_fields, new_request_id, parse_checkbox, required_field,
    text_field,
};
use crate::html::Path;
use crate::job_form::JobForm;
use crate::layout::{Freshness, Page, Tab};
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, PathPart};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::{Api, saved_command};
use saltern_model::access::Role;
use saltern_model::saved_command::{SaveJobRequest, SavedJob};
use saltern_wire::RequestId;
use saltern_wire::text::{plural, truncate};
use std::sync::Arc;

/// The most characters of a call or a target that the list shows. The preview shows all of it.
const CELL_CHARS_MAX: usize = 80;

/// Serves `POST /ui/saved-jobs` by saving the job and redirecting to the list.
///
/// Fails if the form is invalid, or if the API rejects the job.
pub async fn save(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let request = SaveJobRequest {
        name: form.field("name").trim().to_owned(),
        description: form.field("description").trim().to_owned(),
        job: form.parse::<JobForm>()?.normalized().to_request()?,
        replace: parse_checkbox("replace", form.field("replace"))?,
    };

    let answer = saved_command::save(state, operator, request_id, JsonBody(request)).await?;
    Ok(redirect_to_list(answer.0.log_index.0))
}

/// Serves `GET /ui/saved-jobs/{name}/delete`, which asks for confirmation.
///
/// Fails if there is no such saved job.
pub async fn confirm_deletion(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    name: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = saved_command::show(State(Arc::clone(&api)), operator, name, fresh).await?;
    let (freshness, command) = Freshness::split(answer);

    let page = Page {
        title: "Delete this saved job?",
        tab: Tab::Run,
        freshness: Some(freshness),
        stream: None,
        body: deletion_body(&viewer, &command, new_request_id(&api)),
    };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/saved-jobs/{name}/delete` by deleting the job and redirecting to the list.
///
/// Fails if the form is invalid, or if there is no such saved job.
pub async fn delete(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    name: PathPart,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let answer = saved_command::delete(state, operator, request_id, name).await?;
    Ok(redirect_to_list(answer.0.log_index.0))
}

/// Renders the saved `commands`. Each name leads to the preview of its job.
pub(super) fn list_body(viewer: &Viewer, commands: &[SavedJob]) -> Html {
    let is_admin = viewer.has_role(Role::Admin);
    let mut columns = vec!["Name", "Call", "~Target", "~Saved by"];
    columns.extend(is_admin.then_some("Action"));

    let rows = html! {
        @for command in commands {
            tr {
                th scope="row" {
                    a href=(Path::new("/ui/run").query("saved", &command.name)) { (command.name) }
                    div class="hint" { (command.description) }
                }
                td { (code(truncate(&command.call_text(), CELL_CHARS_MAX))) }
                td class="wide" { (code(truncate(&command.job.target.expression, CELL_CHARS_MAX))) }
                td class="wide" { (command.saved_by) }
                @if is_admin { td { a href=(deletion_path(command)) { "Delete…" } } }
            }
        }
    };

    html! {
        h2 id="saved" { "Saved jobs" }
        @if commands.is_empty() {
            p class="empty" { "There are none. An admin can save a job instead of running it." }
        } @else {
            (table(&plural(commands.len(), "saved job"), &columns, rows))
        }
    }
}

/// Renders the form that saves `job` under a name.
pub(super) fn save_form(viewer: &Viewer, job: &JobForm, request_id: RequestId) -> Html {
    html! {
        details class="column more" {
            summary id="save-as" { "Save this job" }
            form method="post" action="/ui/saved-jobs" {
                (change_fields(viewer, request_id))
                (hidden_fields(&job.fields()))
                (required_field("name", "Name", "", "reload-web"))
                (text_field("description", "Description", "", ""))
                (checkbox("replace", "Replace a saved job of this name", ""))
                p class="actions" { button id="save" class="quiet" { "Save without running" } }
            }
        }
    }
}

/// Renders the saved job that is about to be deleted, and the form that deletes it.
pub(super) fn deletion_body(viewer: &Viewer, command: &SavedJob, request_id: RequestId) -> Html {
    html! {
        p class="call" { (code(command.call_text())) }
        dl class="facts" {
            (fact("Name", &command.name))
            (fact("Target", code(&command.job.target.expression)))
            (fact("Saved by", &command.saved_by))
        }
        p { "The saved job disappears for all operators. Jobs that were started from it continue." }
        form method="post" action=(deletion_path(command)) {
            (change_fields(viewer, request_id))
            p class="actions" {
                button id="do" class="danger" { "Delete saved job" }
                " "
                a class="button quiet" href="/ui/run" { "Cancel" }
            }
        }
    }
}

fn deletion_path(command: &SavedJob) -> Path {
    Path::new("/ui/saved-jobs").segment(&command.name).segment("delete")
}

/// Redirects to the list, which waits until its master has applied the log index `revision`.
fn redirect_to_list(log_index: u64) -> Response {
    redirect(&Path::new("/ui/run").query("log_index", log_index).fragment("saved"))
}
