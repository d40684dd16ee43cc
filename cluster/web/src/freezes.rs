//! The page that lists the freezes and the holds of rollouts, with the forms that freeze and
//! unfreeze minions.

use crate::components::{
    form_key_field, hidden_field, labelled, live_section, select_field, table, timestamp,
    timestamp_with_age,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::session::{PostedForm, Viewer, redirect};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use saltern_api::http::{HttpError, JsonBody, Operator, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::freeze::MayFreeze;
use saltern_api::routes::{Api, freeze};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::freeze::{FreezeRequest, UnfreezeRequest};
use saltern_model::access::Role;
use saltern_model::freeze::{FreezeView, REASON_BYTES_MAX, name_some};
use saltern_model::hold::HoldView;
use saltern_wire::io::draw;
use saltern_wire::target::Target;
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

/// The query parameters of the page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The glob of minion ids with which the forms are filled in.
    #[serde(default)]
    target: String,
}

/// Serves `GET /ui/freezes`. Fails if the API cannot list the freezes.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let tables = api.consensus.tables();
    let holds = tables.holds(operator.readable_ordinals(tables).as_ref());
    let answer = freeze::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, freezes) = Freshness::split(answer);
    let now = freshness.now(&api);

    // Each form carries a request id, so submitting it twice acts only once.
    let request_id = || RequestId::from_bytes(draw(&*api.io.entropy));
    let body = html! {
        (live_section("freezes", freezes_table(&freezes, now)))
        (live_section("holds", holds_table(&holds, now)))
        @if viewer.has_role(Role::Operator) {
            (freeze_form(&viewer, &parameters.target, request_id()))
            (unfreeze_form(&viewer, &parameters.target, request_id()))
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
    let target = Target::glob(form.field("target"));
    let invalid = |name: &str| {
        let message = format!("invalid {name} {:?} in the form; reload the page", form.field(name));
        HttpError::new(ApiErrorCode::Invalid, message)
    };

    let freshness = match form.field("operation") {
        "freeze" => {
            let duration = Some(form.field("duration")).filter(|text| !text.is_empty());
            let duration_ms = duration.map(str::parse).transpose();
            let duration_ms = duration_ms.map_err(|_| invalid("duration"))?;
            let request =
                FreezeRequest { target, reason: form.field("reason").into(), duration_ms };
            Freshness::split(freeze::freeze(state, caller, request_id, JsonBody(request)).await?).0
        }
        "unfreeze" => {
            let request = UnfreezeRequest { target, force: form.field("whose") == "all" };
            let answer = freeze::unfreeze(state, caller, request_id, JsonBody(request)).await?;
            Freshness::split(answer).0
        }
        _ => return Err(invalid("operation")),
    };

    // With `revision`, the next page waits until its master has applied this change.
    Ok(redirect(&Path::new("/ui/freezes").query("revision", freshness.revision)))
}

fn freezes_table(freezes: &[FreezeView], now: LogicalTime) -> Markup {
    if freezes.is_empty() {
        return html! { p class="empty" { "No minion is frozen." } };
    }

    let rows = html! {
        @for view in freezes {
            tr {
                th scope="row" { (view.minions_text()) }
                td { (view.freeze.by) }
                td { (view.freeze.reason) }
                td class="wide" { (timestamp_with_age(view.freeze.since, now)) }
                td {
                    @if let Some(until) = view.freeze.until {
                        (timestamp(until))
                    } @else {
                        (view.freeze.until_text())
                    }
                }
            }
        }
    };
    let columns = ["Minions", "Frozen by", "Reason", "~Since", "Until"];
    table(&plural(freezes.len(), "freeze"), &columns, rows)
}

/// Renders the minions that rollouts hold, or nothing if there are none.
fn holds_table(holds: &[HoldView], now: LogicalTime) -> Markup {
    let rows = html! {
        @for view in holds {
            @let hold = &view.hold;
            tr {
                th scope="row" { (name_some(&view.minions)) }
                td { a href=(Path::new("/ui/rollouts").segment(hold.rollout)) { (hold.rollout) } }
                td { (hold.by) }
                td class="wide" { (timestamp_with_age(hold.since, now)) }
            }
        }
    };

    let columns = ["Minions", "Rollout", "Started by", "~Since"];
    html! {
        @if !holds.is_empty() {
            h2 { "Held by rollouts" }
            p { "A held minion leaves out automatic state runs. An operator's runs still work." }
            (table(&plural(holds.len(), "hold"), &columns, rows))
        }
    }
}

fn freeze_form(viewer: &Viewer, target: &str, request_id: RequestId) -> Markup {
    let reason = html! { input name="reason" id="reason" required maxlength=(REASON_BYTES_MAX); };
    html! {
        h2 { "Freeze minions" }
        p { "A frozen minion applies no states. Dry runs and other functions still work." }
        form class="row" method="post" action="/ui/freezes/change" {
            (form_key_field(viewer))
            (hidden_field("operation", "freeze"))
            (hidden_field("request", request_id))
            (target_field("freeze-target", target))
            (labelled("reason", "Reason", reason))
            (select_field("duration", "Duration", &DURATIONS, ""))
            button { "Freeze" }
        }
    }
}

fn unfreeze_form(viewer: &Viewer, target: &str, request_id: RequestId) -> Markup {
    let owners = [("own", "only mine"), ("all", "those of all operators")];
    html! {
        h2 { "Unfreeze minions" }
        p { "Refused runs are not repeated. Jobs that still wait for a minion may run." }
        form class="row" method="post" action="/ui/freezes/change" {
            (form_key_field(viewer))
            (hidden_field("operation", "unfreeze"))
            (hidden_field("request", request_id))
            (target_field("unfreeze-target", target))
            (select_field("whose", "Freezes to lift", &owners, "own"))
            button class="danger" { "Unfreeze" }
        }
    }
}

fn target_field(id: &'static str, target: &str) -> Markup {
    let control = html! {
        input name="target" id=(id) value=(target) placeholder="web-*" required
            spellcheck="false" autocapitalize="off";
    };
    labelled(id, "Minion id or glob", control)
}
