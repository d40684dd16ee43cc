//! The page that lists the freezes and the other obstacles to state runs, with the forms that
//! freeze and unfreeze minions, and the confirmations that lift the other freezes.

use crate::components::{
    environment_path, form_key_field, hidden_field, labelled, live_section, select_field, table,
    timestamp, timestamp_with_age,
};
use crate::forms::{change_fields, new_request_id, parse_target_kind};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::long_lists::{minion_list, target_code};
use crate::notices::{prose, resource_path};
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::files::MayPush;
use saltern_api::routes::freeze::MayFreeze;
use saltern_api::routes::{Api, files, freeze, obstacles};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::files::UnfreezeFilesRequest;
use saltern_api_types::freeze::{FreezeRequest, UnfreezeRequest};
use saltern_api_types::obstacle::{NO_OBSTACLE_FOUND, ObstacleQuery, ObstacleReport};
use saltern_model::access::Role;
use saltern_model::freeze::{FreezeScope, FreezeView, REASON_BYTES_MAX};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::io::draw;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The durations that the form offers: milliseconds, and a label.
const DURATIONS: [(&str, &str); 6] = [
    ("", "until it is lifted"),
    ("1800000", "30 minutes"),
    ("7200000", "2 hours"),
    ("28800000", "8 hours"),
    ("86400000", "1 day"),
    ("604800000", "7 days"),
];

/// The path that confirms and lifts the freeze of an environment.
const LIFT_ENVIRONMENT: &str = "/ui/freezes/environment/lift";

/// The path that confirms and lifts the freeze of a restore.
const LIFT_RESTORE: &str = "/ui/freezes/restore/lift";

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The target to which the lists are limited, and which fills in the forms.
    #[serde(default)]
    target: String,
    /// The kind of the target, as the forms name it. The default is a glob.
    #[serde(default)]
    kind: String,
}

/// The environment to unfreeze, both in a link and in the confirmed form.
#[derive(Debug, Deserialize)]
pub struct EnvironmentParameters {
    tree: TreeKind,
    environment: Environment,
}

/// Serves `GET /ui/freezes`. Fails if the target matches no minion, or if the API cannot list the
/// obstacles.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let target = Some(parameters.target.clone()).filter(|target| !target.is_empty());
    let kind = parse_target_kind(&parameters.kind)?;
    let query = Query(ObstacleQuery {
        kind: target.is_some().then_some(kind),
        target,
        ..ObstacleQuery::default()
    });
    let answer = obstacles::list(State(Arc::clone(&api)), operator, query, fresh).await?;
    let (freshness, report) = Freshness::split(answer);
    let now = freshness.now(&api);

    // Each form carries a request id, so submitting it twice acts only once.
    let request_id = || RequestId::from_bytes(draw(&*api.io.entropy));
    let body = html! {
        @if !parameters.target.is_empty() {
            div class="hint names" {
                "Only for " (target_code(&parameters.target)) ". "
                a href="/ui/freezes" { "Show all minions" }
            }
        }
        (live_section("freezes", freezes_table(&viewer, &report.freezes, now)))
        (live_section("obstacles", obstacles_section(&report)))
        @if viewer.has_role(Role::Operator) {
            (freeze_form(&viewer, &parameters, kind, request_id()))
            (unfreeze_form(&viewer, &parameters, kind, request_id()))
        }
    };

    let page = Page {
        title: "Freezes",
        tab: Tab::Freezes,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body,
    };
    Ok(page.respond(&api, &viewer))
}

/// Serves `POST /ui/freezes/change` by freezing or unfreezing minions, and redirecting to the list.
///
/// Fails if the form is invalid, or if the API rejects the change.
pub async fn change(
    state: State<Arc<Api>>,
    caller: MayFreeze,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let target = Target::new(parse_target_kind(form.field("kind"))?, form.field("target"));
    let invalid = |name: &str| {
        let message = format!("invalid {name} {:?} in the form; reload the page", form.field(name));
        HttpError::new(ApiErrorCode::Invalid, message)
    };

    let freshness = match form.field("operation") {
        "freeze" => {
            let duration = Some(form.field("duration")).filter(|text| !text.is_empty());
            let duration_ms = duration.map(str::parse).transpose();
            let duration_ms = duration_ms.map_err(|_| invalid("duration"))?;
            let reason = form.field("reason").into();
            let automatic = form.field("blocks") == "automatic";
            let request = FreezeRequest { target, reason, duration_ms, automatic };
            Freshness::split(freeze::freeze(state, caller, request_id, JsonBody(request)).await?).0
        }
        "unfreeze" => {
            let request = UnfreezeRequest { target, force: form.field("whose") == "all" };
            let answer = freeze::unfreeze(state, caller, request_id, JsonBody(request)).await?;
            Freshness::split(answer).0
        }
        _ => return Err(invalid("operation")),
    };

    Ok(redirect_to_list(&freshness))
}

/// Serves `GET /ui/freezes/environment/lift`, which asks for confirmation.
pub async fn confirm_environment(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Query(parameters): Query<EnvironmentParameters>,
) -> Response {
    let EnvironmentParameters { tree, environment } = parameters;
    let name = format!("{tree}/{environment}");
    let consequences = format!(
        "{name} will follow its Git remotes and watched directories again, so a bad change returns \
         unless it is fixed there."
    );
    let fields = html! {
        (hidden_field("tree", tree))
        (hidden_field("environment", environment))
    };
    confirmation(&api, &viewer, &name, &consequences, LIFT_ENVIRONMENT, fields)
}

/// Serves `POST /ui/freezes/environment/lift` by lifting the freeze and redirecting to the list.
///
/// Fails if the form is invalid, or if the API rejects the change.
pub async fn lift_environment(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    caller: MayPush,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let EnvironmentParameters { tree, environment } = form.parse::<EnvironmentParameters>()?;

    let request = JsonBody(UnfreezeFilesRequest { tree, environment });
    let answer = files::unfreeze(state, operator, caller, request_id, request).await?;
    Ok(redirect_to_list(&Freshness::split(answer).0))
}

/// Serves `GET /ui/freezes/restore/lift`, which asks for confirmation.
pub async fn confirm_restore(State(api): State<Arc<Api>>, viewer: Viewer) -> Response {
    let consequences = "Schedules, rules, returners, peer calls and automatic state runs will act \
                        again, with the files and the pillar that the cluster has now. Check first \
                        that these are up to date. Rules and returners handle the events since the \
                        restore, and paused automations stay paused.";
    confirmation(&api, &viewer, "the restored cluster", consequences, LIFT_RESTORE, html! {})
}

/// Serves `POST /ui/freezes/restore/lift` by lifting the freeze and redirecting to the list. The
/// router admits only admins.
///
/// Fails if the form is invalid, or if no restore has frozen the cluster.
pub async fn lift_restore(
    state: State<Arc<Api>>,
    operator: Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let request_id = ClientRequestId::new(form.field("request").parse::<RequestId>()?);
    let answer = freeze::unfreeze_cluster(state, operator, request_id).await?;
    Ok(redirect_to_list(&Freshness::split(answer).0))
}

/// Responds with the page that asks whether to unfreeze `name`. Its form posts `fields` to `path`.
fn confirmation(
    api: &Arc<Api>,
    viewer: &Viewer,
    name: &str,
    consequences: &str,
    path: &'static str,
    fields: Html,
) -> Response {
    let body = html! {
        p { (consequences) }
        form method="post" action=(Path::new(path)) {
            (change_fields(viewer, new_request_id(api)))
            (fields)
            p class="actions" {
                button id="do" class="danger" { "Unfreeze" }
                " "
                a class="button quiet" href="/ui/freezes" { "Cancel" }
            }
        }
    };

    let title = format!("Unfreeze {name}?");
    let page = Page { title: &title, tab: Tab::Freezes, freshness: None, stream: None, body };
    page.respond(api, viewer)
}

fn redirect_to_list(freshness: &Freshness) -> Response {
    // With `log_index`, the next page waits until its master has applied this change.
    redirect(&Path::new("/ui/freezes").query("log_index", freshness.log_index))
}

/// Returns the path of the page that lifts a freeze of `scope`. Returns `None` for minions, which
/// have a form of their own, and if the role of `viewer` is too low.
fn lift_path(viewer: &Viewer, scope: &FreezeScope) -> Option<Path> {
    match scope {
        FreezeScope::Minions => None,
        FreezeScope::Environment { tree, name } => {
            let role = if tree.is_confidential() { Role::Admin } else { Role::Operator };
            let path = Path::new(LIFT_ENVIRONMENT).query("tree", tree).query("environment", name);
            viewer.has_role(role).then_some(path)
        }
        FreezeScope::Cluster => viewer.has_role(Role::Admin).then(|| Path::new(LIFT_RESTORE)),
    }
}

/// Renders the obstacles other than freezes, and the checks that were not made.
fn obstacles_section(report: &ObstacleReport) -> Html {
    let rows = html! {
        @for obstacle in &report.obstacles {
            tr {
                th scope="row" {
                    @match &obstacle.minions {
                        Some(minions) => { (minion_list(minions)) },
                        None => { (obstacle.minions_text()) },
                    }
                }
                td {
                    @match &obstacle.about {
                        Some(about) => {
                            a href=(resource_path(about)) { (prose(&obstacle.source)) }
                        },
                        None => { (prose(&obstacle.source)) },
                    }
                }
                td { (obstacle.blocks) }
                td { (prose(&obstacle.remedy)) }
            }
        }
    };

    let caption = plural(report.obstacles.len(), "other obstacle");
    let columns = ["Minions", "Source", "Blocks", "Remedy"];
    html! {
        @if report.obstacles.is_empty() {
            p class="empty" { (NO_OBSTACLE_FOUND) }
        } @else {
            (table(&caption, &columns, rows))
        }
        @for unchecked in &report.unchecked { p class="hint" { (prose(unchecked)) } }
    }
}

fn freezes_table(viewer: &Viewer, freezes: &[FreezeView], now: LogicalTime) -> Html {
    if freezes.is_empty() {
        return html! { p class="empty" { "Nothing is frozen." } };
    }

    let rows = html! {
        @for view in freezes {
            tr {
                th scope="row" { (scope_links(view)) }
                td { (view.freeze.blocks.as_str()) }
                td {
                    @if let Some(id) = view.freeze.owner.rollout() {
                        a href=(Path::new("/ui/rollouts").segment(id)) { (view.freeze.owner) }
                    } @else {
                        (view.freeze.owner)
                    }
                }
                td { (prose(view.freeze.reason_text())) }
                td class="wide" { (timestamp_with_age(view.freeze.since, now)) }
                td {
                    @if let Some(until) = view.freeze.until {
                        (timestamp(until))
                    } @else {
                        (view.freeze.until_text())
                    }
                    @if let Some(path) = lift_path(viewer, &view.scope) {
                        " " a class="button quiet" href=(path) { "Unfreeze…" }
                    }
                }
            }
        }
    };
    let columns = ["Scope", "Blocks", "Frozen by", "Reason", "~Since", "Until"];
    table(&plural(freezes.len(), "freeze"), &columns, rows)
}

/// Renders what a freeze covers, with links to its minions or to its environment.
fn scope_links(view: &FreezeView) -> Html {
    match &view.scope {
        FreezeScope::Minions => minion_list(&view.minions),
        FreezeScope::Environment { tree, name } => {
            html! { a href=(environment_path(*tree, name)) { (view.scope_text()) } }
        }
        FreezeScope::Cluster => html! { (view.scope_text()) },
    }
}

fn freeze_form(
    viewer: &Viewer,
    target: &Parameters,
    kind: TargetKind,
    request_id: RequestId,
) -> Html {
    let reason = html! { input name="reason" id="reason" required maxlength=(REASON_BYTES_MAX); };
    let kinds = [("all", "all state runs"), ("automatic", "only automatic runs")];
    html! {
        h2 id="freeze" { "Freeze minions" }
        p { "A frozen minion applies no states. Dry runs and other functions still work." }
        form class="row" method="post" action="/ui/freezes/change" {
            (form_key_field(viewer))
            (hidden_field("operation", "freeze"))
            (hidden_field("request", request_id))
            (target_field("freeze-target", target, kind))
            (labelled("reason", "Reason", reason))
            (select_field("duration", "Duration", &DURATIONS, ""))
            (select_field("blocks", "Blocks", &kinds, "all"))
            button { "Freeze" }
        }
    }
}

fn unfreeze_form(
    viewer: &Viewer,
    target: &Parameters,
    kind: TargetKind,
    request_id: RequestId,
) -> Html {
    let owners = [("own", "only mine"), ("all", "those of all operators")];
    html! {
        h2 id="unfreeze" { "Unfreeze minions" }
        p { "Refused runs are not repeated. Jobs that still wait for a minion may run." }
        form class="row" method="post" action="/ui/freezes/change" {
            (form_key_field(viewer))
            (hidden_field("operation", "unfreeze"))
            (hidden_field("request", request_id))
            (target_field("unfreeze-target", target, kind))
            (select_field("whose", "Freezes to lift", &owners, "own"))
            button class="danger" { "Unfreeze" }
        }
    }
}

/// Renders the input for the target in `parameters`, which is of `kind`.
fn target_field(id: &'static str, parameters: &Parameters, kind: TargetKind) -> Html {
    let label = if kind == TargetKind::Glob {
        "Minion id or glob".to_owned()
    } else {
        format!("Target ({})", kind.as_str())
    };
    let control = html! {
        input name="target" id=(id) value=(parameters.target) placeholder="web-*" required
            spellcheck="false" autocapitalize="off";
    };

    html! {
        (hidden_field("kind", &parameters.kind))
        (labelled(id, &label, control))
    }
}
