//! The pages for minion keys: the list, and accepting, rejecting or deleting keys.
//!
//! A decision takes two steps. The user selects keys in the list, and a confirmation page then
//! shows each of them with its fingerprint. The decision applies to exactly those keys, even if
//! others have arrived in the meantime.

use crate::components::{
    Tone, badge, form_key_field, glob_field, hidden_field, live_section, table, timestamp_with_age,
};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab, all_events};
use crate::notices::prose;
use crate::session::{PostedForm, Viewer, redirect};
use crate::text::NO_VALUE;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, JsonBody, Operator, Query};
use saltern_api::routes::extract::{ClientRequestId, Fresh};
use saltern_api::routes::filter::GlobFilter;
use saltern_api::routes::key::{self, Decision};
use saltern_api::routes::{Api, step_request_id};
use saltern_api_types::{ApiErrorCode, KeyDecision, KeySelection, KeyView};
use saltern_model::access::Role;
use saltern_model::key::KeyState;
use saltern_wire::io::draw;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// The maximum number of minion keys that one table shows, or that can be accepted, rejected or
/// deleted at once. A person cannot compare more fingerprints.
const ROWS_MAX: usize = 100;

/// The number of request ids reserved for each minion key when several are accepted, rejected or
/// deleted at once. Every log entry needs its own id, and one key always takes fewer entries than
/// this.
const REQUEST_IDS_PER_KEY: u32 = 16;

/// The separator between minion id and fingerprint in a form value. It cannot occur in an id.
const SEPARATOR: char = ':';

/// The sections of the list of minion keys. Each has the state of its keys, its heading, and the
/// text to show if it is empty.
const SECTIONS: [(KeyState, &str, &str); 4] = [
    (KeyState::Pending, "Pending", "No pending keys."),
    (KeyState::Accepted, "Accepted", "No accepted keys."),
    (
        KeyState::Denied,
        "Denied",
        "No denied keys. A key is denied if its minion id already has a different key.",
    ),
    (KeyState::Rejected, "Rejected", "No rejected keys."),
];

/// The query parameters of the list of keys.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// A glob that the minion's id must match. If it is empty, all keys are listed.
    #[serde(default)]
    id: String,
    /// The decision that was just carried out, such as `accept`.
    #[serde(default)]
    done: String,
    /// The number of keys that the decision changed.
    #[serde(default)]
    count: u64,
}

/// Serves `GET /ui/keys`. Fails if the API cannot list the keys, or if the glob is invalid.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let response = key::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, keys) = Freshness::split(response);
    let now = freshness.now(&api);

    let page = Page {
        title: "Keys",
        tab: Tab::Keys,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: list_body(&viewer, &keys, &parameters, now)?,
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders the search form and the matching keys, grouped by state. Fails if the glob is invalid.
pub(super) fn list_body(
    viewer: &Viewer,
    keys: &[KeyView],
    parameters: &Parameters,
    now: LogicalTime,
) -> Result<Html, HttpError> {
    let glob = if parameters.id.is_empty() { "*" } else { &parameters.id };
    let matching = GlobFilter::new(glob)?.select(keys, |key| key.minion.as_str())?;
    let keys_in = |state: KeyState| -> Vec<&KeyView> {
        matching.iter().copied().filter(|key| key.state == state).collect()
    };

    let sections = html! {
        @for (state, heading, empty_text) in SECTIONS {
            @let keys = keys_in(state);
            h2 { (heading) }
            @if keys.is_empty() {
                p class="empty" { (empty_text) }
            } @else if viewer.has_role(Role::Admin) {
                (selection_form(state, &keys, now))
            } @else {
                (key_table(&keys, Checkboxes::Hide, now))
            }
        }
    };

    Ok(html! {
        (success_notice(parameters))
        form class="row" method="get" role="search" action="/ui/keys" {
            (glob_field("id", "Minion id", &parameters.id, "web-*"))
            button { "Filter" }
        }
        (live_section("keys", sections))
    })
}

/// Renders how many minion keys were just accepted, rejected or deleted, if such an action
/// redirected to this page.
fn success_notice(parameters: &Parameters) -> Html {
    let outcome = match parameters.done.as_str() {
        "accept" => "accepted",
        "reject" => "rejected",
        "delete" => "deleted",
        _ => return Html::default(),
    };

    html! {
        p class="alert good" role="status" { (plural(parameters.count, "key")) " " (outcome) "." }
    }
}

/// Renders `keys`, which are all in `state`, with a button for each decision that applies to them.
fn selection_form(state: KeyState, keys: &[&KeyView], now: LogicalTime) -> Html {
    let decisions = match state {
        KeyState::Pending => [Decision::Accept, Decision::Reject],
        KeyState::Accepted => [Decision::Reject, Decision::Delete],
        KeyState::Denied | KeyState::Rejected => [Decision::Accept, Decision::Delete],
    };

    html! {
        form method="get" action="/ui/keys/decide" {
            (key_table(keys, Checkboxes::Show, now))
            p class="actions" {
                "Selected keys: "
                @for decision in decisions {
                    @let class = (decision != Decision::Accept).then_some("quiet");
                    button name="decision" value=(decision_name(decision)) class=[class] {
                        (decision_label(decision)) "…"
                    }
                    " "
                }
            }
        }
    }
}

/// The choice of whether a table of keys has a column of checkboxes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checkboxes {
    Show,
    Hide,
}

/// Renders the first [`ROWS_MAX`] of `keys` as a table.
fn key_table(keys: &[&KeyView], checkboxes: Checkboxes, now: LogicalTime) -> Html {
    let caption = if keys.len() > ROWS_MAX {
        format!(
            "The first {ROWS_MAX} of {} keys. Filter by minion id to see the others.",
            keys.len()
        )
    } else {
        plural(keys.len(), "key")
    };
    let columns: &[&str] = match checkboxes {
        Checkboxes::Show => &["Select", "Minion", "Fingerprint", "~First seen", "~Decided"],
        Checkboxes::Hide => &["Minion", "Fingerprint", "~First seen", "~Decided"],
    };

    let rows = html! {
        @for key in keys.iter().take(ROWS_MAX) { (key_row(key, checkboxes, now)) }
    };
    table(&caption, columns, rows)
}

fn key_row(key: &KeyView, checkboxes: Checkboxes, now: LogicalTime) -> Html {
    html! {
        tr {
            @if checkboxes == Checkboxes::Show {
                @let checkbox_id = format!("key-{}-{}", key.minion, key.fingerprint);
                td {
                    input type="checkbox" name="key" value=(form_value(key)) id=(checkbox_id)
                        aria-label={ "Select " (key.minion) };
                }
                th scope="row" { label for=(checkbox_id) { (key.minion) } }
            } @else {
                th scope="row" { (key.minion) }
            }
            td { (fingerprint(key)) }
            td class="wide" { (timestamp_with_age(key.submitted, now)) }
            td class="wide" {
                @if let Some(decided) = key.decided {
                    (timestamp_with_age(decided, now))
                    @if let Some(user) = &key.decided_by { " by " (user) }
                } @else {
                    (NO_VALUE)
                }
            }
        }
    }
}

/// Returns the value that identifies a key in a form: the minion's id and the fingerprint.
///
/// Neither is enough alone. One id can have two keys, and cloned machines share one key.
fn form_value(key: &KeyView) -> String {
    format!("{}{SEPARATOR}{}", key.minion, key.fingerprint)
}

/// Renders a key's fingerprint in groups of four digits, which are easier to compare by eye. A
/// stock minion's is marked as such, and has colons as in Salt.
fn fingerprint(key: &KeyView) -> Html {
    let digits = key.fingerprint_text();
    if !key.kind.is_native() {
        return html! {
            code class="print" { @for pair in digits.split_inclusive(':') { (pair) wbr; } }
            " " span class="soft" { "stock minion" }
        };
    }

    let groups: Vec<_> = digits.as_bytes().chunks(4).map(String::from_utf8_lossy).collect();

    html! { code class="print" title=(digits) { (groups.join(" ")) } }
}

/// Serves `GET /ui/keys/decide`, which asks for confirmation before minion keys are accepted,
/// rejected or deleted.
///
/// Fails if the action is unknown, if a selected key no longer exists, or if none or too many are
/// selected.
pub async fn confirm(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Vec<(String, String)>>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    // The query is a list of pairs, because `key` occurs once for each selected key.
    let values_of = |wanted: &'static str| {
        parameters.iter().filter(move |(name, _)| name == wanted).map(|(_, value)| value.as_str())
    };
    let decision = parse_decision(values_of("decision").next().unwrap_or_default())?;

    let response = key::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, keys) = Freshness::split(response);
    let selected = find_selected(&keys, values_of("key"))?;

    // The form carries the request id, so submitting it twice acts only once.
    let request_id = RequestId::from_bytes(draw(&*api.io.entropy));

    let title = format!("{} keys?", decision_label(decision));
    let page = Page {
        title: &title,
        tab: Tab::Keys,
        freshness: Some(freshness),
        stream: None,
        body: confirm_body(&viewer, decision, &selected, request_id),
    };

    Ok(page.respond(&api, &viewer))
}

/// Renders the consequences of `decision`, the affected keys, and the form that carries it out.
pub(super) fn confirm_body(
    viewer: &Viewer,
    decision: Decision,
    keys: &[&KeyView],
    request_id: RequestId,
) -> Html {
    let rows = html! {
        @for key in keys {
            tr {
                th scope="row" { (key.minion) }
                td { (state_badge(key.state)) }
                td { (fingerprint(key)) }
            }
        }
    };

    let button_class = (decision != Decision::Accept).then_some("danger");

    html! {
        p { (prose(consequences(decision))) }
        (table("Selected keys", &["Minion", "Current state", "Fingerprint"], rows))
        // The "form key" is the session's CSRF token. The `key` fields are the minion keys.
        form method="post" action="/ui/keys/decide" {
            (form_key_field(viewer))
            (hidden_field("decision", decision_name(decision)))
            (hidden_field("request", request_id))
            @for key in keys { (hidden_field("key", form_value(key))) }
            p class="actions" {
                button id="do" class=[button_class] {
                    (decision_label(decision)) " " (plural(keys.len(), "key"))
                }
                " "
                a class="button quiet" href="/ui/keys" { "Cancel" }
            }
        }
    }
}

fn consequences(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => {
            "Each of these machines will be trusted under its minion id and will receive every \
             job that targets that id. Before you accept a key, compare its fingerprint with the \
             output of `saltern-minion fingerprint` on the machine itself. On a stock minion, run \
             `salt-call --local key.finger`."
        }
        Decision::Reject => {
            "Every master will refuse these keys from now on. A minion that is connected with one \
             of them is disconnected immediately."
        }
        Decision::Delete => {
            "These keys will be deleted. A minion that is connected with one of them is \
             disconnected immediately. If it connects again, its key is treated as a new key."
        }
    }
}

fn state_badge(state: KeyState) -> Html {
    match state {
        KeyState::Pending => badge(Tone::Busy, "pending"),
        KeyState::Accepted => badge(Tone::Good, "accepted"),
        KeyState::Denied => badge(Tone::Bad, "denied"),
        KeyState::Rejected => badge(Tone::Plain, "rejected"),
    }
}

/// Serves `POST /ui/keys/decide` by accepting, rejecting or deleting each selected minion key, and
/// redirecting to the list.
///
/// Fails if the form is invalid, or if the API refuses the change for a key. The keys before that
/// one stay changed.
pub async fn decide(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Extension(form): Extension<PostedForm>,
) -> Result<Response, HttpError> {
    let decision = parse_decision(form.field("decision"))?;
    let request_id: RequestId = form.field("request").parse()?;
    let keys = form.fields("key").map(parse_form_value).collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() || keys.len() > ROWS_MAX {
        let message = format!(
            "invalid number of selected keys ({}); select between 1 and {ROWS_MAX}",
            keys.len()
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    let mut changed_count = 0;
    let mut log_index = 0;

    // Call the handler of the JSON API once for each key. Every log entry needs its own request id,
    // so each key gets a range of ids derived from the form's id.
    for (index, select) in (0_u32..).zip(keys) {
        let state = State(Arc::clone(&api));
        let operator = Extension(operator.clone());
        let request =
            ClientRequestId::new(step_request_id(request_id, index * REQUEST_IDS_PER_KEY));

        // The confirmation page showed each key's state, so the action also applies to keys that
        // were already accepted or rejected.
        let body = JsonBody(KeyDecision { select, include_decided: true });

        let response = match decision {
            Decision::Accept => key::accept(state, operator, request, body).await?,
            Decision::Reject => key::reject(state, operator, request, body).await?,
            Decision::Delete => key::delete(state, operator, request, body).await?,
        };
        let (freshness, changes) = Freshness::split(response);
        changed_count += changes.changed.len();
        log_index = freshness.log_index.max(log_index);
    }

    // With `log_index`, the list waits until its master has applied the last of these changes.
    let list_path = Path::new("/ui/keys")
        .query("done", decision_name(decision))
        .query("count", changed_count)
        .query("log_index", log_index);
    Ok(redirect(&list_path))
}

/// Parses a form value of the form `minion:fingerprint`, which identifies a minion key. Fails if
/// the separator is missing or the id is invalid.
pub(super) fn parse_form_value(chosen: &str) -> Result<KeySelection, HttpError> {
    let Some((minion, fingerprint)) = chosen.split_once(SEPARATOR) else {
        let message = format!(
            "invalid key selection {chosen:?}; go back and select the keys from the list again"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    };
    Ok(KeySelection::Key { minion: minion.parse()?, fingerprint: fingerprint.to_owned() })
}

/// Parses `accept`, `reject` or `delete` as a decision about a minion key. Fails with `Invalid` for
/// any other text.
pub(super) fn parse_decision(name: &str) -> Result<Decision, HttpError> {
    match name {
        "accept" => Ok(Decision::Accept),
        "reject" => Ok(Decision::Reject),
        "delete" => Ok(Decision::Delete),
        other => {
            let message =
                format!("invalid key operation {other:?}; expected accept, reject or delete");
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

/// Returns a decision's name in URLs and forms.
fn decision_name(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => "accept",
        Decision::Reject => "reject",
        Decision::Delete => "delete",
    }
}

/// Returns a decision's name on buttons and in headings.
fn decision_label(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => "Accept",
        Decision::Reject => "Reject",
        Decision::Delete => "Delete",
    }
}

/// Looks up the minion keys that the user selected. Each of `names` has the form
/// `minion:fingerprint`.
///
/// Fails with `NotFound` if a key no longer exists, and with `Invalid` if the selection is empty
/// or has more than [`ROWS_MAX`] keys.
pub(super) fn find_selected<'a, 'b>(
    keys: &'a [KeyView],
    names: impl Iterator<Item = &'b str>,
) -> Result<Vec<&'a KeyView>, HttpError> {
    let mut selected = Vec::new();
    for name in names.take(ROWS_MAX + 1) {
        let Some(key) = keys.iter().find(|key| form_value(key) == name) else {
            let message =
                format!("key {name:?} not found; reload the list of keys and select again");
            return Err(HttpError::new(ApiErrorCode::NotFound, message));
        };
        selected.push(key);
    }

    if selected.is_empty() {
        let message = "no keys are selected; go back and select at least one";
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    if selected.len() > ROWS_MAX {
        let message = format!(
            "the selection exceeds the limit of {ROWS_MAX} keys; select fewer keys, or use \
             `saltern key` on the command line"
        );
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }

    Ok(selected)
}
