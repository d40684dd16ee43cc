//! The page that begins the undo of a job or a rollout. It makes a plan, which is then reviewed and
//! applied like any other.

use crate::components::{code, fact};
use crate::forms::{change_fields, invalid, new_request_id};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::long_lists::minion_list;
use crate::notices::prose;
use crate::run::start_job;
use crate::session::{PostedForm, Viewer};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, PathPart};
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::{Api, undo};
use saltern_api_types::undo::UndoScope;
use saltern_wire::{JobId, MinionId, RequestId};
use std::sync::Arc;

/// Serves `GET /ui/undo/{jid}`, which names the minions that an undo would cover and leave out.
///
/// Fails unless the id is that of a state run or an ended rollout that the user may read.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(text): PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let id: JobId = text.parse()?;
    let answer = undo::scope(State(Arc::clone(&api)), operator, PathPart(text), fresh).await?;
    let (freshness, scope) = Freshness::split(answer);
    let body = form_body(&viewer, id, &scope, new_request_id(&api));

    let freshness = Some(freshness);
    let page = Page { title: "Undo a run", tab: Tab::Plan, freshness, stream: None, body };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/undo/{jid}` by starting the plan of the undo and redirecting to its job.
///
/// Fails as [`show`] does, if there is nothing to undo, or if the API rejects the job.
pub async fn plan(
    State(api): State<Arc<Api>>,
    operator: Extension<Operator>,
    id: PathPart,
    Extension(posted): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let state = State(Arc::clone(&api));
    let answer = undo::scope(state, operator.clone(), id, Fresh::already_checked()).await?;
    let Some(job) = answer.0.value.plan_request() else {
        return Err(invalid("no minion has changes of this run to undo; see the run's results"));
    };
    start_job(&api, operator.0, &posted, job).await
}

/// Renders the link that begins the undo of the job or rollout `id`.
pub(super) fn link(id: JobId) -> Html {
    html! { a id="undo" class="button quiet" href=(undo_path(id)) { "Undo…" } }
}

/// Renders the minions of `scope`, and the form that plans the undo of `id` on them.
pub(super) fn form_body(
    viewer: &Viewer,
    id: JobId,
    scope: &UndoScope,
    request_id: RequestId,
) -> Html {
    let minions: Vec<MinionId> = scope.minions.iter().cloned().collect();

    html! {
        p {
            "An undo restores what this run has changed on its minions. You see the reverse diffs \
             before anything changes. The state tree keeps the change, so correct it afterwards, \
             or run " (code("saltern files rollback")) "."
        }
        @for omission in &scope.omissions() { p class="alert warn" { (prose(omission)) } }
        @if minions.is_empty() {
            p class="empty" { "No minion has changes of this run to undo." }
        } @else {
            dl class="facts" {
                (fact("Run", code(id)))
                (fact("Minions", minion_list(&minions)))
            }
            form method="post" action=(undo_path(id)) {
                (change_fields(viewer, request_id))
                p class="actions" { button id="do" { "Plan the undo" } }
            }
        }
    }
}

fn undo_path(id: JobId) -> Path {
    Path::new("/ui/undo").segment(id)
}
