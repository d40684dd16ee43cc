//! Keys: which minions ask to be accepted, and what was decided.
//!
//! A decision takes two steps: the list, then a page that names every key with its fingerprint and says what will happen. What is
//! decided then are these keys and no others, however many have come meanwhile.

use super::html::{Element, Html, Path, el};
use super::layout::{
    Fresh as Freshness, Mood, Page, Tab, ago, badge, cell, form, live, page, plural, row_name, table, wide,
};
use super::minions::labelled;
use super::session::{Posted, Viewer, redirect};
use crate::http::{JsonBody, Operator, Query, HttpError};
use crate::routes::extract::{Fresh, RequestName};
use crate::routes::filter::GlobFilter;
use crate::routes::key::{self, Decision};
use crate::routes::{Api, step_name};
use axum::Extension;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_wire::access::Role;
use saltern_wire::api::{ApiErrorCode, KeyDecision, KeySelection, KeyView};
use saltern_wire::cast;
use saltern_wire::io::draw;
use saltern_wire::key::KeyState;
use saltern_wire::{LogicalTime, RequestId};
use serde::Deserialize;
use std::sync::Arc;

/// Keys of one state on the page, and in one decision: what a person can compare.
const ROWS_MAX: usize = 100;

/// Between the names of two keys' writes within one decision: more than the entries that one of them ever takes.
const STEPS_OF_ONE: u32 = 16;

/// Between an id and a fingerprint: no id has it.
const BETWEEN: char = ':';

/// What is looked for, and what was just done.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    id: String,
    #[serde(default)]
    done: String,
    #[serde(default)]
    count: u64,
}

/// `GET /ui/keys`
pub async fn list(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(wanted): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, keys) = Freshness::of(key::list(Shared(Arc::clone(&api)), operator, fresh).await?);
    let now = freshness.as_of.max(api.truth.now());
    let shown = Page {
        title: "Keys",
        place: Tab::Keys,
        fresh: Some(freshness),
        stream: Some(Path::to("/ui/stream/events")),
        body: list_body(&viewer, &keys, &wanted, now)?,
    };
    Ok(page(&api, &viewer, shown))
}

/// What the list says.
pub(super) fn list_body(
    viewer: &Viewer,
    keys: &[KeyView],
    wanted: &Parameters,
    now: LogicalTime,
) -> Result<Html, HttpError> {
    let pattern = if wanted.id.is_empty() { "*" } else { &wanted.id };
    let matching = GlobFilter::new(pattern)?.select(keys, |key| key.minion.as_str())?;
    let mut body = Html::none();
    for (state, title, none) in [
        (KeyState::Pending, "To be decided", "No key waits for a decision."),
        (KeyState::Accepted, "Accepted", "No key is accepted."),
        (KeyState::Denied, "Denied", "No second key came for an id that belongs to another one."),
        (KeyState::Rejected, "Rejected", "No key is rejected."),
    ] {
        let of: Vec<&KeyView> = matching.iter().copied().filter(|key| key.state == state).collect();
        body = body.and(el("h2").text(title));
        if of.is_empty() {
            body = body.and(el("p").class("empty").text(none));
        } else {
            body = body.and(chooser(viewer.may(Role::Admin), state, &of, now));
        }
    }
    let field = el("input").attr("name", "id").attr("id", "id").attr("value", &wanted.id).attr("placeholder", "web-*");
    let search = el("form")
        .class("row")
        .attr("method", "get")
        .attr("role", "search")
        .action(&Path::to("/ui/keys"))
        .child(labelled("id", "Id", field.attr("spellcheck", "false").attr("autocapitalize", "off")))
        .child(el("button").text("Show"));
    Ok(Html::from(done(wanted)).and(search).and(live("keys", body)))
}

/// What was just done, once.
fn done(wanted: &Parameters) -> Option<Element> {
    let what = match wanted.done.as_str() {
        "accept" => "accepted",
        "reject" => "rejected",
        "delete" => "deleted",
        _ => return None,
    };
    let said = format!("{} {what}.", plural(wanted.count, "key"));
    Some(el("p").class("alert good").attr("role", "status").text(said))
}

/// The keys of one state, with what can be done about them.
fn chooser(may: bool, state: KeyState, keys: &[&KeyView], now: LogicalTime) -> Element {
    let shown = &keys[..keys.len().min(ROWS_MAX)];
    let caption = if shown.len() < keys.len() {
        format!("The first {} of {}; look for an id to see others", shown.len(), keys.len())
    } else {
        plural(keys.len() as u64, "key")
    };
    let heads = ["Choose", "Minion", "Fingerprint", "~First seen", "~Decided"];
    if !may {
        // An operator who may not decide gets no checkboxes.
        return table(&caption, &heads[1..], shown.iter().map(|key| row(None, key, now)));
    }
    let offered: &[(&str, &str)] = match state {
        KeyState::Pending => &[("accept", "Accept…"), ("reject", "Reject…")],
        KeyState::Accepted => &[("reject", "Reject…"), ("delete", "Delete…")],
        KeyState::Denied | KeyState::Rejected => &[("accept", "Accept…"), ("delete", "Delete…")],
    };
    let button = |(value, name): &(&str, &str)| {
        let button = el("button").attr("name", "decision").attr("value", value).text(name);
        Html::from(if *value == "accept" { button } else { button.class("quiet") }).and(" ")
    };
    el("form")
        .attr("method", "get")
        .action(&Path::to("/ui/keys/decide"))
        .child(table(&caption, &heads, shown.iter().map(|key| row(Some(choice(key)), key, now))))
        .child(el("p").class("actions").text("The chosen ones: ").children(offered.iter().map(button)))
}

fn choice(key: &KeyView) -> Element {
    let box_of = el("input")
        .attr("type", "checkbox")
        .attr("name", "key")
        .attr("value", chosen_as(key))
        .attr("id", element_of(key))
        .attr("aria-label", format_args!("Choose {}", key.minion));
    cell(box_of)
}

/// What a form says of a chosen key. Neither half is enough: an id may have two keys, and copied machines share one.
fn chosen_as(key: &KeyView) -> String {
    format!("{}{BETWEEN}{}", key.minion, key.fingerprint)
}

/// The name of its box on the page.
fn element_of(key: &KeyView) -> String {
    format!("key-{}-{}", key.minion, key.fingerprint)
}

fn row(choice: Option<Element>, key: &KeyView, now: LogicalTime) -> Element {
    let name = match choice {
        Some(_) => Html::from(el("label").attr("for", element_of(key)).text(&key.minion)),
        None => Html::text(&key.minion),
    };
    let decided = match (key.decided, &key.decided_by) {
        (Some(at), Some(by)) => ago(at, now).and(" by ").and(by.as_str()),
        (Some(at), None) => ago(at, now),
        (None, _) => Html::text("–"),
    };
    el("tr")
        .child(choice)
        .child(row_name(name))
        .child(cell(print(key)))
        .child(wide(ago(key.submitted, now)))
        .child(wide(decided))
}

/// A fingerprint in groups of four digits: what people compare by eye.
fn print(key: &KeyView) -> Element {
    let digits = key.fingerprint.to_string();
    let groups = digits.as_bytes().chunks(4).map(|group| String::from_utf8_lossy(group).into_owned());
    el("code").class("print").attr("title", &digits).text(groups.collect::<Vec<_>>().join(" "))
}

/// `GET /ui/keys/decide`: says what would be decided, and asks.
pub async fn confirm(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(wanted): Query<Vec<(String, String)>>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let field =
        |name: &'static str| wanted.iter().filter(move |(held, _)| held == name).map(|(_, value)| value.as_str());
    let decision = decision(field("decision").next().unwrap_or_default())?;
    let (freshness, keys) = Freshness::of(key::list(Shared(Arc::clone(&api)), operator, fresh).await?);
    let chosen = chosen(&keys, field("key"))?;
    let request = RequestId::from_bytes(draw(&*api.io.entropy));
    let shown = Page {
        title: decision_title(decision),
        place: Tab::Keys,
        fresh: Some(freshness),
        stream: None,
        body: confirm_body(&viewer, decision, &chosen, request),
    };
    Ok(page(&api, &viewer, shown))
}

/// What the question says.
pub(super) fn confirm_body(viewer: &Viewer, decision: Decision, keys: &[&KeyView], request: RequestId) -> Html {
    let (name, warning) = match decision {
        Decision::Accept => (
            "Accept",
            "Each of these machines will be trusted under its id, and gets every job that the id is targeted by. \
             Compare the fingerprint with what `saltern-minion fingerprint` prints on the machine itself.",
        ),
        Decision::Reject => (
            "Reject",
            "Each of these keys is refused from now on, on every master; a minion that is connected with one loses its \
             connection at once.",
        ),
        Decision::Delete => (
            "Delete",
            "Each of these keys is forgotten; a minion that is connected with one loses its connection at once. If it asks \
             again, it waits for a decision like a new one.",
        ),
    };
    let state = |key: &KeyView| match key.state {
        KeyState::Pending => badge(Mood::Busy, "to be decided"),
        KeyState::Accepted => badge(Mood::Good, "accepted"),
        KeyState::Denied => badge(Mood::Bad, "denied"),
        KeyState::Rejected => badge(Mood::Plain, "rejected"),
    };
    let rows = keys
        .iter()
        .map(|key| el("tr").child(row_name(key.minion.as_str())).child(cell(state(key))).child(cell(print(key))));
    let hidden =
        |name: &'static str, value: String| el("input").attr("type", "hidden").attr("name", name).attr("value", value);
    let button = el("button").attr("id", "do").text(format!("{name} {}", plural(keys.len() as u64, "key")));
    let ask = form(viewer, &Path::to("/ui/keys/decide"))
        .child(hidden("decision", name.to_lowercase()))
        .child(hidden("request", request.to_string()))
        .children(keys.iter().map(|key| hidden("key", chosen_as(key))))
        .child(
            el("p")
                .class("actions")
                .child(if decision == Decision::Accept { button } else { button.class("danger") })
                .child(" ")
                .child(el("a").class("button quiet").href(&Path::to("/ui/keys")).text("Leave it")),
        );
    Html::from(el("p").text(warning)).and(table("These keys", &["Minion", "Now", "Fingerprint"], rows)).and(ask)
}

/// `POST /ui/keys/decide`
pub async fn decide(
    Shared(api): Shared<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Extension(posted): Extension<Posted>,
) -> Result<Response, HttpError> {
    let decision = decision(posted.field("decision"))?;
    let request: RequestId = posted.field("request").parse()?;
    let keys = posted.fields("key").map(exactly).collect::<Result<Vec<KeySelection>, HttpError>>()?;
    if keys.is_empty() || keys.len() > ROWS_MAX {
        let message = format!("{} keys are chosen: choose 1 to {ROWS_MAX}", keys.len());
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    let (mut changed, mut revision) = (0, 0);
    for (at, select) in keys.into_iter().enumerate() {
        let at = cast::saturating::<u32>(at);
        let name = RequestName::new(step_name(request, at.saturating_mul(STEPS_OF_ONE)));
        // The question named the key in the state that it is in: whatever that is, it is what was decided about.
        let wanted = JsonBody(KeyDecision { select, include_decided: true });
        let (api, operator) = (Shared(Arc::clone(&api)), Extension(operator.clone()));
        let answer = match decision {
            Decision::Accept => key::accept(api, operator, name, wanted).await?,
            Decision::Reject => key::reject(api, operator, name, wanted).await?,
            Decision::Delete => key::delete(api, operator, name, wanted).await?,
        };
        let (fresh, changes) = Freshness::of(answer);
        changed += changes.changed.len();
        revision = fresh.revision.max(revision);
    }
    let back = Path::to("/ui/keys").ask("done", decision_word(decision)).ask("count", changed);
    Ok(redirect(&back.ask("revision", revision)))
}

/// The key that a form names.
pub(super) fn exactly(chosen: &str) -> Result<KeySelection, HttpError> {
    let Some((minion, fingerprint)) = chosen.split_once(BETWEEN) else {
        let message = format!("{chosen:?} names no key: go back and choose from the list again");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    };
    Ok(KeySelection::Key { minion: minion.parse()?, fingerprint: fingerprint.to_owned() })
}

pub(super) fn decision(word: &str) -> Result<Decision, HttpError> {
    match word {
        "accept" => Ok(Decision::Accept),
        "reject" => Ok(Decision::Reject),
        "delete" => Ok(Decision::Delete),
        other => {
            let message = format!("{other:?} is no decision about a key: accept, reject or delete");
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
    }
}

fn decision_word(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => "accept",
        Decision::Reject => "reject",
        Decision::Delete => "delete",
    }
}

fn decision_title(decision: Decision) -> &'static str {
    match decision {
        Decision::Accept => "Accept keys?",
        Decision::Reject => "Reject keys?",
        Decision::Delete => "Delete keys?",
    }
}

/// The keys that a form names, as they are now.
pub(super) fn chosen<'a, 'b>(
    keys: &'a [KeyView],
    names: impl Iterator<Item = &'b str>,
) -> Result<Vec<&'a KeyView>, HttpError> {
    let mut chosen = Vec::new();
    for name in names.take(ROWS_MAX + 1) {
        let held = keys.iter().find(|key| chosen_as(key) == name).ok_or_else(|| {
            HttpError::new(ApiErrorCode::NotFound, format!("the key {name:?} is gone: look at the list again"))
        })?;
        chosen.push(held);
    }
    match chosen.len() {
        0 => Err(HttpError::new(ApiErrorCode::Invalid, "no key is chosen: go back and tick at least one")),
        count if count > ROWS_MAX => {
            let message =
                format!("more than {ROWS_MAX} keys are chosen: decide about fewer at a time, or by `saltern key`");
            Err(HttpError::new(ApiErrorCode::Invalid, message))
        }
        _ => Ok(chosen),
    }
}
