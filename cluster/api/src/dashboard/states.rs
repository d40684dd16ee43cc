//! States with their diffs: of one minion, of a whole plan or run, and drift by minion.

use super::html::{Element, Html, Path, el};
use super::layout::{Fresh as Freshness, Mood, Page, Tab, ago, badge, fact, live, page, plural, short};
use super::session::Viewer;
use crate::http::{Operator, HttpError};
use crate::routes::extract::Fresh;
use crate::routes::{Api, changes};
use axum::Extension;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_delivery::watch::changes::states_of;
use saltern_wire::api::changes::{Changes, Drift, StateSummary, StateStatus};
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// States on one page, lines of each, letters of a line and minions in a list: what a browser lays out without a pause.
const STATES_MAX: usize = 500;
const LINES_MAX: usize = 400;
const LETTERS_MAX: usize = 500;
const MINIONS_MAX: usize = 50;

/// `GET /ui/drift`
pub async fn drift(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, all) = Freshness::of(changes::drift(Shared(Arc::clone(&api)), operator, fresh).await?);
    let body = drift_body(&all, freshness.as_of.max(api.truth.now()));
    Ok(page(&api, &viewer, Page { title: "Drift", place: Tab::Drift, fresh: Some(freshness), stream: None, body }))
}

/// Whether a job of this function returns the results of states.
pub(super) fn are_run_by(function: &str) -> bool {
    let runs = "apply apply_plan deploy high highstate plan single sls sls_id template_str test top";
    function.strip_prefix("state.").is_some_and(|verb| runs.split(' ').any(|run| run == verb))
}

/// The section of a job's page with one entry for each distinct change.
pub(super) fn of_job(all: &Changes) -> Element {
    let links = |minions: &[MinionId]| minion_links(all.jid, minions);
    let mut facts = el("dl").class("facts small").child(fact("Revisions", el("code").text(all.revisions_in_words())));
    if let Some(plan) = all.plan.filter(|_| !all.changes.is_empty()) {
        facts = facts.child(fact("To do exactly this", el("code").text(format!("saltern apply {plan}"))));
    }
    let errors = some_of(all.errors.iter(), STATES_MAX, |(message, minions)| {
        let head = el("h3").child(badge(Mood::Bad, "no state ran"));
        el("article").class("change").child(head).child(links(minions)).child(el("pre").text(message))
    });
    let entries = some_of(all.changes.iter(), STATES_MAX, |change| entry(&change.state, links(&change.minions).into()));
    let mut body = Html::from(el("h2").text(plural(all.changes.len() as u64, "distinct change")));
    body = body.and(facts).and(errors).and(entries);
    if !all.unchanged.is_empty() {
        body = body.and(el("h2").text("Nothing to change")).and(links(&all.unchanged));
    }
    if !all.commands.is_empty() {
        let commands = some_of(all.commands.keys(), STATES_MAX, |command| el("pre").text(short(command, LETTERS_MAX)));
        body = body.and(el("h2").text("Commands that the tree ran to find out")).and(commands);
    }
    live("job-changes", body)
}

/// The states of one minion's return; `None` if it holds something else.
pub(super) fn of_return(value: &Value) -> Option<Html> {
    let states = states_of(value).filter(|states| !states.is_empty())?;
    let entries = value.as_object()?.values();
    let revisions: BTreeSet<_> = entries.filter_map(|entry| entry["__revision__"].as_str()).collect();
    let revisions = some_of(revisions.iter(), MINIONS_MAX, |revision| {
        el("p").class("hint names").text("Revision ").child(el("code").text(short(revision, LETTERS_MAX)))
    });
    Some(revisions.and(some_of(states.iter(), STATES_MAX, |state| entry(state, Html::none()))))
}

fn drift_body(all: &[Drift], now: LogicalTime) -> Html {
    let hint =
        el("p").text("What has changed on hosts since it was applied, by the newest plan of each. Look again with ");
    let hint = hint.child(el("code").text("saltern drift '*'")).text(".");
    let drifted: Vec<&Drift> = all.iter().filter(|drift| !drift.states.is_empty()).collect();
    let facts = el("dl")
        .class("facts")
        .child(fact("Looked at", count_minions(all)))
        .child(fact("Drifted", count_minions(drifted.iter().copied())))
        .child(all.iter().map(|drift| drift.looked).min().map(|oldest| fact("Oldest look", ago(oldest, now))));
    let sections = some_of(drifted.into_iter(), STATES_MAX, |drift| {
        let plan = el("a").href(&Path::to("/ui/jobs").part(drift.jid).part(&drift.minion)).text("Its plan");
        el("section")
            .child(el("h2").text(&drift.minion))
            .child(el("p").class("hint").child(plan).text(" of ").child(ago(drift.looked, now)))
            .child(some_of(drift.states.iter(), MINIONS_MAX, |state| entry(state, Html::none())))
    });
    Html::from(hint).and(facts).and(sections)
}

fn count_minions<'a>(drifts: impl IntoIterator<Item = &'a Drift>) -> String {
    plural(drifts.into_iter().map(|drift| &drift.minion).collect::<BTreeSet<_>>().len() as u64, "minion")
}

fn entry(state: &StateSummary, minions: Html) -> Element {
    let mood = match state.status {
        _ if state.is_drift() => Mood::Warn,
        StateStatus::Failed | StateStatus::Refused => Mood::Bad,
        StateStatus::Changed => Mood::Good,
        StateStatus::WouldChange => Mood::Busy,
        StateStatus::Unchanged | StateStatus::MayRun => Mood::Plain,
    };
    let head = el("h3")
        .child(badge(mood, state.label()))
        .child(el("code").text(short(&format!("{} {}", state.function, state.name), LETTERS_MAX)))
        .child(el("span").class("hint").text(short(&state.source, LETTERS_MAX)));
    el("article").class("change").child(head).child(minions).child(details(state))
}

fn details(state: &StateSummary) -> Element {
    let mut lines = state.details(LINES_MAX + 1);
    if let Some(last) = lines.get_mut(LINES_MAX) {
        *last = "… `saltern job show` has the rest".into();
    }
    el("pre").children(lines.iter().map(|line| {
        let element = match line.chars().next() {
            Some('+') => el("span").class("good"),
            Some('-') => el("span").class("bad"),
            Some(_) | None => el("span"),
        };
        element.text(short(line, LETTERS_MAX)).text("\n")
    }))
}

fn minion_links(jid: JobId, minions: &[MinionId]) -> Element {
    let link = |minion| Html::text(" ").and(el("a").href(&Path::to("/ui/jobs").part(jid).part(minion)).text(minion));
    let count = format!("{}:", plural(minions.len() as u64, "minion"));
    el("p").class("names").text(count).child(some_of(minions.iter(), MINIONS_MAX, link))
}

/// The first `max` items, and how many more there are.
fn some_of<T, H: Into<Html>>(items: impl ExactSizeIterator<Item = T>, max: usize, show: impl Fn(T) -> H) -> Html {
    let more = (items.len() > max).then(|| format!(" … and {} more", items.len() - max));
    items.take(max).map(show).collect::<Html>().and(more)
}
