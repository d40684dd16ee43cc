//! Minions: where each one is, since when, and where it was before.

use super::html::{Element, Html, Path, el};
use super::json;
use super::layout::{
    Fresh as Freshness, Mood, Page, Tab, ago, badge, cell, fact, live, page, partly_heard, plural, row_name, span,
    table, time, wide,
};
use super::session::Viewer;
use crate::http::{Operator, PathPart, Query, HttpError};
use crate::routes::extract::Fresh;
use crate::routes::filter::GlobFilter;
use crate::routes::{Api, minion};
use axum::Extension;
use axum::extract::State as Shared;
use axum::response::Response;
use saltern_delivery::presence::history::Past;
use saltern_wire::access::Role;
use saltern_wire::api::{MinionList, MinionView, Presence};
use saltern_wire::key::CLONED;
use saltern_wire::master::master_name;
use saltern_wire::mine::MineEntry;
use saltern_wire::{LogicalTime, Map, MinionId};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// Minions on one page: what a browser shows at once and a person still reads.
const ROWS_MAX: usize = 200;

/// What is looked for.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    #[serde(default)]
    id: String,
    #[serde(default)]
    presence: String,
    #[serde(default)]
    master: String,
    #[serde(default)]
    after: String,
}

/// `GET /ui/minions`
pub async fn list(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(wanted): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, minions) = Freshness::of(minion::list(Shared(Arc::clone(&api)), operator, fresh).await?);
    let now = freshness.as_of.max(api.truth.now());
    let shown = Page {
        title: "Minions",
        place: Tab::Minions,
        fresh: Some(freshness),
        stream: Some(Path::to("/ui/stream/events")),
        body: list_body(&minions, &wanted, now)?,
    };
    Ok(page(&api, &viewer, shown))
}

/// What the list says.
pub(super) fn list_body(list: &MinionList, wanted: &Parameters, now: LogicalTime) -> Result<Html, HttpError> {
    let pattern = if wanted.id.is_empty() { "*" } else { &wanted.id };
    let matching = GlobFilter::new(pattern)?.select(&list.minions, |minion| minion.id.as_str())?;
    let fits = |minion: &&MinionView| {
        (wanted.presence.is_empty() || word(minion.presence) == wanted.presence)
            && (wanted.master.is_empty() || minion.master.as_deref() == Some(wanted.master.as_str()))
    };
    let fitting: Vec<&MinionView> = matching.into_iter().filter(fits).collect();
    let rest: Vec<&MinionView> =
        fitting.iter().copied().filter(|minion| minion.id.as_str() > wanted.after.as_str()).collect();
    let connected = list.minions.iter().filter(|minion| minion.presence == Presence::Connected).count();
    let coverage = format!(
        "Connected: {connected} of {}, by what {} of {} say.",
        plural(list.minions.len() as u64, "minion"),
        list.masters_heard,
        plural(u64::from(list.masters_all), "master"),
    );
    let mood = if list.masters_heard < list.masters_all { Mood::Warn } else { Mood::Plain };
    let shown = &rest[..rest.len().min(ROWS_MAX)];
    let heads = ["Minion", "Presence", "Master", "Since", "~Round trip", "~Version", "~Last job"];
    let caption = format!("{} of {} that were asked for", shown.len(), fitting.len());
    let mut body = Html::from(el("p").child(if mood == Mood::Warn {
        Html::from(badge(mood, coverage))
    } else {
        Html::text(coverage)
    }));
    if shown.is_empty() {
        body = body.and(el("p").class("empty").text("No minion is like that."));
    } else {
        body = body.and(table(&caption, &heads, shown.iter().map(|minion| row(minion, now))));
    }
    if let (true, Some(last)) = (rest.len() > ROWS_MAX, shown.last()) {
        let next = path(wanted).ask("after", &last.id);
        body = body.and(el("p").child(el("a").attr("rel", "next").href(&next).text("The next ones")));
    }
    Ok(Html::from(search(wanted, list)).and(live("minions", body)))
}

fn path(wanted: &Parameters) -> Path {
    Path::to("/ui/minions").ask("id", &wanted.id).ask("presence", &wanted.presence).ask("master", &wanted.master)
}

fn search(wanted: &Parameters, list: &MinionList) -> Element {
    let choice = |value: &str, held: &str, name: &str| {
        el("option").attr("value", value).flag("selected", value == held).text(name)
    };
    let mut masters: Vec<&str> = list.minions.iter().filter_map(|minion| minion.master.as_deref()).collect();
    masters.sort_unstable();
    masters.dedup();
    let id = el("input").attr("name", "id").attr("id", "id").attr("value", &wanted.id).attr("placeholder", "web-*");
    let presences = [("", "any"), ("connected", "connected"), ("disconnected", "disconnected"), ("unknown", "unknown")];
    let presence = el("select")
        .attr("name", "presence")
        .attr("id", "presence")
        .children(presences.map(|(value, name)| choice(value, &wanted.presence, name)));
    let master = el("select")
        .attr("name", "master")
        .attr("id", "master")
        .child(choice("", &wanted.master, "any"))
        .children(masters.into_iter().map(|name| choice(name, &wanted.master, name)));
    el("form")
        .class("row")
        .attr("method", "get")
        .attr("role", "search")
        .action(&Path::to("/ui/minions"))
        .child(labelled("id", "Id", id.attr("spellcheck", "false").attr("autocapitalize", "off")))
        .child(labelled("presence", "Presence", presence))
        .child(labelled("master", "Master", master))
        .child(el("button").text("Show"))
}

/// A field under its label.
pub(super) fn labelled(id: &'static str, name: &str, field: Element) -> Element {
    el("p").class("field").child(el("label").attr("for", id).text(name)).child(field)
}

fn row(minion: &MinionView, now: LogicalTime) -> Element {
    let link = el("a").href(&Path::to("/ui/minions").part(&minion.id)).text(&minion.id);
    let job = minion.last_job.map(|jid| el("a").href(&Path::to("/ui/jobs").part(jid)).text(jid));
    el("tr")
        .child(row_name(link))
        .child(cell(condition(minion)))
        .child(cell(minion.master.as_deref().unwrap_or("–")))
        .child(cell(minion.since.map_or_else(|| Html::text("–"), |since| ago(since, now))))
        .child(wide(way(minion)).class("number"))
        .child(wide(minion.version.as_deref().unwrap_or("–")))
        .child(wide(job))
}

fn way(minion: &MinionView) -> String {
    minion.round_trip_us.map_or_else(|| "–".to_owned(), |us| span(Duration::from_micros(us)))
}

/// Whether a minion is connected, and what is wrong with it.
fn condition(minion: &MinionView) -> Html {
    let wrong = minion.cloned.map(|_| CLONED).or(minion.trouble.as_deref());
    Html::from(presence(minion.presence)).and(wrong.map(|text| el("p").class("alert warn").text(text)))
}

fn word(presence: Presence) -> &'static str {
    match presence {
        Presence::Connected => "connected",
        Presence::Disconnected => "disconnected",
        Presence::Unknown => "unknown",
    }
}

/// Presence as a state.
pub(super) fn presence(presence: Presence) -> Element {
    let mood = match presence {
        Presence::Connected => Mood::Good,
        Presence::Disconnected => Mood::Bad,
        Presence::Unknown => Mood::Warn,
    };
    badge(mood, word(presence))
}

/// `GET /ui/minions/{id}`
pub async fn show(
    Shared(api): Shared<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    PathPart(id): PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let (freshness, minion) =
        Freshness::of(minion::show(Shared(Arc::clone(&api)), operator, PathPart(id), fresh).await?);
    let directory = api.directory();
    let past: Vec<Step> = api
        .history
        .of(&minion.id)
        .into_iter()
        .map(|past| Step::of(past, |id| master_name(directory.as_ref(), id)))
        .collect();
    let mine = api.truth.tables().mine_of(&minion.id)?;
    let now = freshness.as_of.max(api.truth.now());
    let shown = Page {
        title: minion.id.as_str(),
        place: Tab::Minions,
        fresh: Some(freshness),
        stream: Some(Path::to("/ui/stream/events")),
        body: show_body(&viewer, &minion, &past, &mine, now),
    };
    Ok(page(&api, &viewer, shown))
}

/// One change of where a minion was, with names.
pub(super) struct Step {
    at: LogicalTime,
    from: Option<String>,
    to: Option<String>,
}

impl Step {
    fn of(past: Past, name: impl Fn(saltern_wire::MasterId) -> String) -> Self {
        Self { at: past.at, from: past.step.from.map(&name), to: past.step.to.map(&name) }
    }

    #[cfg(test)]
    pub(super) fn new(at: LogicalTime, from: Option<String>, to: Option<String>) -> Self {
        Self { at, from, to }
    }
}

/// What the page of one minion says.
pub(super) fn show_body(
    viewer: &Viewer,
    minion: &MinionView,
    past: &[Step],
    mine: &[MineEntry],
    now: LogicalTime,
) -> Html {
    let run = Path::to("/ui/run").ask("target", &minion.id).ask("function", "test.ping");
    let key = Path::to("/ui/keys").ask("id", &minion.id);
    let job = minion.last_job.map_or_else(
        || Html::text("none that is remembered"),
        |jid| el("a").href(&Path::to("/ui/jobs").part(jid)).text(jid).into(),
    );
    let facts = el("dl")
        .class("facts")
        .child(fact("Presence", condition(minion).and(" ").and(partly_heard(minion.coverage))))
        .child(fact("Master", minion.master.as_deref().unwrap_or("–")))
        .child(fact("Since", minion.since.map_or_else(|| Html::text("–"), |since| ago(since, now))))
        .child(fact("Round trip", way(minion)))
        .child(fact("Version", minion.version.as_deref().unwrap_or("–")))
        .child(fact("Last job", job));
    let actions = el("p")
        .class("actions")
        .child(viewer.may(Role::Operator).then(|| el("a").class("button").href(&run).text("Run something on it")))
        .child(" ")
        .child(el("a").class("button quiet").href(&key).text("Its key"));
    Html::from(live("minion-now", facts))
        .and(actions)
        .and(live("minion-past", history(past)))
        .and(el("h2").text("Grains"))
        .and(minion.grains.as_ref().map_or_else(
            || Html::from(el("p").class("empty").text("It has told none yet.")),
            |grains| grains_table(grains).into(),
        ))
        .and(el("h2").text("Mine"))
        .and(mine_table(&minion.id, mine))
}

fn history(past: &[Step]) -> Html {
    let said = |step: &Step| match (&step.from, &step.to) {
        (None, Some(to)) => Html::from(badge(Mood::Good, "came")).and(format!(" to {to}")),
        (Some(from), None) => Html::from(badge(Mood::Bad, "left")).and(format!(" {from}")),
        (Some(from), Some(to)) => Html::from(badge(Mood::Plain, "moved")).and(format!(" from {from} to {to}")),
        (None, None) => Html::none(),
    };
    let rows = past.iter().rev().map(|step| el("tr").child(row_name(time(step.at))).child(cell(said(step))));
    let html = Html::from(el("h2").text("Where it was"));
    if past.is_empty() {
        return html.and(el("p").class("empty").text("Nothing has changed since this master started."));
    }
    html.and(table("As this master noticed it since it started, newest first", &["When", "What"], rows))
}

fn grains_table(grains: &Map) -> Element {
    let rows =
        grains.iter().map(|(name, value)| el("tr").child(row_name(name.as_str())).child(cell(json::value(value))));
    table("What it says of its host", &["Grain", "Value"], rows)
}

fn mine_table(id: &MinionId, mine: &[MineEntry]) -> Html {
    if mine.is_empty() {
        return el("p").class("empty").text(format!("{id} publishes nothing.")).into();
    }
    let rows = mine
        .iter()
        .map(|entry| el("tr").child(row_name(entry.function.as_str())).child(cell(json::value(&entry.value))));
    table("What it publishes for others", &["Function", "Value"], rows).into()
}
