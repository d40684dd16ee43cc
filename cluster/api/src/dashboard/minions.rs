//! The pages for minions: the list, and one minion with its connection history, grains and mine.

use super::components::{
    Tone, badge, coverage_warning, fact, glob_field, job_link, live_section, minion_link,
    select_field, table, timestamp, timestamp_with_age,
};
use super::html::Path;
use super::json;
use super::layout::{Freshness, Page, Tab, all_events};
use super::minion_activity::Activity;
use super::session::Viewer;
use super::text::NO_VALUE;
use crate::http::{HttpError, Operator, PathPart, Query};
use crate::routes::extract::Fresh;
use crate::routes::filter::GlobFilter;
use crate::routes::{Api, minion};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use saltern_wire::access::Role;
use saltern_wire::api::{MinionList, MinionView, Presence};
use saltern_wire::key::CLONED;
use saltern_wire::master::master_name;
use saltern_wire::mine::MineEntry;
use saltern_wire::text::plural;
use saltern_wire::time::human;
use saltern_wire::{LogicalTime, Map, MinionId};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// The number of minions on one page of the list. More would be slow to render and hard to read.
const ROWS_MAX: usize = 200;

/// The query parameters of the list of minions. An empty filter matches every minion.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// A glob that the minion's id must match.
    #[serde(default)]
    id: String,
    /// The connection status that the minion must have, such as `connected`.
    #[serde(default)]
    presence: String,
    /// The name of the master that the minion must be connected to.
    #[serde(default)]
    master: String,
    /// The last minion of the previous page.
    #[serde(default)]
    after: String,
}

impl Parameters {
    /// Returns the minions that pass all filters. Fails if the glob cannot be evaluated.
    fn filter<'a>(&self, minions: &'a [MinionView]) -> Result<Vec<&'a MinionView>, HttpError> {
        let glob = if self.id.is_empty() { "*" } else { &self.id };
        let mut matching = GlobFilter::new(glob)?.select(minions, |minion| minion.id.as_str())?;

        if !self.presence.is_empty() {
            matching.retain(|minion| presence_name(minion.presence) == self.presence);
        }
        if !self.master.is_empty() {
            matching.retain(|minion| minion.master.as_deref() == Some(self.master.as_str()));
        }
        Ok(matching)
    }

    /// Returns the path of the page that follows the minion `last`, with the same filters.
    fn next_page(&self, last: &MinionId) -> Path {
        Path::new("/ui/minions")
            .query("id", &self.id)
            .query("presence", &self.presence)
            .query("master", &self.master)
            .query("after", last)
    }
}

/// Serves `GET /ui/minions`. Fails if the API cannot list the minions, or if the glob is invalid.
pub async fn list(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    Query(parameters): Query<Parameters>,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = minion::list(State(Arc::clone(&api)), operator, fresh).await?;
    let (freshness, minions) = Freshness::split(answer);
    let now = freshness.now(&api);

    let page = Page {
        title: "Minions",
        tab: Tab::Hosts,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: list_body(&minions, &parameters, now)?,
    };
    Ok(page.respond(&api, &viewer))
}

/// Renders the search form and one page of the matching minions. Fails if the glob is invalid.
pub(super) fn list_body(
    list: &MinionList,
    parameters: &Parameters,
    now: LogicalTime,
) -> Result<Markup, HttpError> {
    let mut minions = parameters.filter(&list.minions)?;
    let matching_count = minions.len();

    // Keep only the minions of this page.
    minions.retain(|minion| minion.id.as_str() > parameters.after.as_str());
    let has_next_page = minions.len() > ROWS_MAX;
    minions.truncate(ROWS_MAX);

    let caption = format!("Matching minions: {} of {matching_count} shown", minions.len());

    // A leading `~` hides the column on narrow screens.
    let columns = ["Minion", "Status", "Master", "Since", "~Round trip", "~Version", "~Last job"];
    let results = html! {
        p { (connection_summary(list)) }
        @if let Some(last) = minions.last() {
            (table(&caption, &columns, html! {
                @for minion in &minions { (minion_row(minion, now)) }
            }))
            @if has_next_page {
                p { a rel="next" href=(parameters.next_page(&last.id)) { "Next page" } }
            }
        } @else {
            p class="empty" { "No minions match the filter." }
        }
    };

    Ok(html! {
        (search_form(parameters, list))
        (live_section("minions", results))
        p class="actions" { a class="button quiet" href="/ui/freezes" { "Freezes" } }
    })
}

/// Renders the number of connected minions, as a warning if some masters did not report.
fn connection_summary(list: &MinionList) -> Markup {
    let connected = list.minions.iter().filter(|minion| minion.presence == Presence::Connected);
    let is_incomplete = list.masters_heard < list.masters_all;
    let caveat = if is_incomplete { "incomplete: " } else { "" };
    let summary = format!(
        "Connected: {} of {} ({caveat}{} of {} reported).",
        connected.count(),
        plural(list.minions.len(), "minion"),
        list.masters_heard,
        plural(list.masters_all, "master"),
    );

    if is_incomplete {
        return badge(Tone::Warn, summary);
    }
    html! { (summary) }
}

fn search_form(parameters: &Parameters, list: &MinionList) -> Markup {
    let presences = [
        ("", "any"),
        ("connected", "connected"),
        ("disconnected", "disconnected"),
        ("unknown", "unknown"),
    ];

    // Offer only the masters that have a minion.
    let mut master_names: Vec<&str> =
        list.minions.iter().filter_map(|minion| minion.master.as_deref()).collect();
    master_names.sort_unstable();
    master_names.dedup();
    let mut masters = vec![("", "any")];
    masters.extend(master_names.into_iter().map(|name| (name, name)));

    html! {
        form class="row" method="get" role="search" action="/ui/minions" {
            (glob_field("id", "Minion id", &parameters.id, "web-*"))
            (select_field("presence", "Status", &presences, &parameters.presence))
            (select_field("master", "Master", &masters, &parameters.master))
            button { "Filter" }
        }
    }
}

fn minion_row(minion: &MinionView, now: LogicalTime) -> Markup {
    html! {
        tr {
            th scope="row" { (minion_link(&minion.id)) }
            td { (status(minion)) }
            td { (minion.master.as_deref().unwrap_or(NO_VALUE)) }
            td { (since(minion, now)) }
            td class="wide" { (round_trip(minion)) }
            td class="wide" { (minion.version.as_deref().unwrap_or(NO_VALUE)) }
            td class="wide" {
                @if let Some(jid) = minion.last_job { (job_link(jid)) }
            }
        }
    }
}

/// Renders the time since which the minion has had its current connection status.
fn since(minion: &MinionView, now: LogicalTime) -> Markup {
    html! {
        @if let Some(time) = minion.since { (timestamp_with_age(time, now)) } @else { (NO_VALUE) }
    }
}

/// Formats the round-trip time between the minion and its master.
fn round_trip(minion: &MinionView) -> String {
    match minion.round_trip_us {
        Some(micros) => human(Duration::from_micros(micros)),
        None => NO_VALUE.to_owned(),
    }
}

/// Renders whether the minion is connected, and a warning if it has a problem.
fn status(minion: &MinionView) -> Markup {
    let tone = match minion.presence {
        Presence::Connected => Tone::Good,
        Presence::Disconnected => Tone::Bad,
        Presence::Unknown => Tone::Warn,
    };
    let problem = minion.cloned.map(|_| CLONED).or(minion.storage_error.as_deref());

    html! {
        (badge(tone, presence_name(minion.presence)))
        @if let Some(problem) = problem {
            p class="alert warn" { (problem) }
        }
        @if let Some(problems) = minion.problems.text() { " " (badge(Tone::Warn, problems)) }
        @for freeze in &minion.freezes {
            p class="alert warn" { (freeze.to_string()) }
        }
        @if let Some(hold) = &minion.hold {
            p class="alert warn" { (hold.to_string()) }
        }
    }
}

fn presence_name(presence: Presence) -> &'static str {
    match presence {
        Presence::Connected => "connected",
        Presence::Disconnected => "disconnected",
        Presence::Unknown => "unknown",
    }
}

/// An event in which a minion connected, disconnected or moved to another master.
pub(super) struct ConnectionChange {
    /// The time at which this master noticed the change.
    pub(super) at: LogicalTime,
    /// The name of the previous master, or `None` if the minion was not connected.
    pub(super) from: Option<String>,
    /// The name of the new master, or `None` if the minion disconnected.
    pub(super) to: Option<String>,
}

/// Serves `GET /ui/minions/{id}`. Fails if there is no such minion, or the user may not read it.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    operator: Extension<Operator>,
    id: PathPart,
    fresh: Fresh,
) -> Result<Response, HttpError> {
    let answer = minion::show(State(Arc::clone(&api)), operator.clone(), id, fresh).await?;
    let (freshness, minion) = Freshness::split(answer);
    let history = connection_history(&api, &minion.id);
    let mine = api.consensus.tables().mine_of(&minion.id)?;
    let activity = Activity::read(&api, operator, &minion.id).await?;
    let now = freshness.now(&api);

    let page = Page {
        title: minion.id.as_str(),
        tab: Tab::Hosts,
        freshness: Some(freshness),
        stream: Some(all_events()),
        body: show_body(&viewer, &minion, &history, &activity, &mine, now),
    };
    Ok(page.respond(&api, &viewer))
}

/// Returns the changes in a minion's connection that this master remembers, oldest first.
fn connection_history(api: &Api, minion: &MinionId) -> Vec<ConnectionChange> {
    let master_list = api.master_list();
    let name_of = |id| master_name(master_list.as_ref(), id);

    api.history
        .of(minion)
        .into_iter()
        .map(|entry| ConnectionChange {
            at: entry.at,
            from: entry.step.from.map(name_of),
            to: entry.step.to.map(name_of),
        })
        .collect()
}

/// Renders one minion: its connection, the history of that connection, the recent work of its
/// schedules and beacons, its grains and its mine.
pub(super) fn show_body(
    viewer: &Viewer,
    minion: &MinionView,
    history: &[ConnectionChange],
    activity: &Activity,
    mine: &[MineEntry],
    now: LogicalTime,
) -> Markup {
    let run_path = Path::new("/ui/run").query("target", &minion.id).query("function", "test.ping");
    let freeze_path = Path::new("/ui/freezes").query("target", &minion.id);
    let key_path = Path::new("/ui/keys").query("id", &minion.id);

    let summary = html! {
        dl class="facts" {
            (fact("Status", html! {
                (status(minion)) " " (coverage_warning(minion.coverage).unwrap_or_default())
            }))
            (fact("Master", minion.master.as_deref().unwrap_or(NO_VALUE)))
            (fact("Since", since(minion, now)))
            (fact("Round trip", round_trip(minion)))
            (fact("Version", minion.version.as_deref().unwrap_or(NO_VALUE)))
            @if let Some(jid) = minion.last_job {
                (fact("Last job", job_link(jid)))
            } @else {
                (fact("Last job", "no recent job"))
            }
        }
    };

    html! {
        (live_section("minion-now", summary))
        p class="actions" {
            @if viewer.has_role(Role::Operator) {
                a class="button" href=(run_path) { "Run a job on this minion" }
                " "
                a class="button quiet" href=(freeze_path) {
                    @if minion.freezes.is_empty() { "Freeze" } @else { "Unfreeze" }
                }
            }
            " "
            a class="button quiet" href=(key_path) { "View key" }
        }
        (live_section("minion-past", history_section(history)))
        (activity.render(&minion.id, now))

        h2 { "Grains" }
        @if let Some(grains) = &minion.grains {
            (grains_table(grains))
        } @else {
            p class="empty" { "This minion has not reported its grains yet." }
        }

        h2 { "Mine" }
        @if mine.is_empty() {
            p class="empty" { (minion.id) " has not published any mine data." }
        } @else {
            (mine_table(mine))
        }
    }
}

fn history_section(history: &[ConnectionChange]) -> Markup {
    let caption = "Changes seen by this master since it started, newest first";

    html! {
        h2 { "Connection history" }
        @if history.is_empty() {
            p class="empty" { "This minion's connection has not changed since this master \
                               started." }
        } @else {
            (table(caption, &["Time", "Change"], html! {
                @for change in history.iter().rev() { (history_row(change)) }
            }))
        }
    }
}

fn history_row(change: &ConnectionChange) -> Markup {
    html! {
        tr {
            th scope="row" { (timestamp(change.at)) }
            td {
                @match (&change.from, &change.to) {
                    (None, Some(to)) => { (badge(Tone::Good, "connected")) " to " (to) },
                    (Some(from), None) => { (badge(Tone::Bad, "disconnected")) " from " (from) },
                    (Some(from), Some(to)) => {
                        (badge(Tone::Plain, "moved")) " from " (from) " to " (to)
                    },
                    (None, None) => {},
                }
            }
        }
    }
}

fn grains_table(grains: &Map) -> Markup {
    let rows = html! {
        @for (name, value) in grains {
            tr {
                th scope="row" { (name) }
                td { (json::preview(value)) }
            }
        }
    };
    table("Grains reported by the minion", &["Grain", "Value"], rows)
}

fn mine_table(mine: &[MineEntry]) -> Markup {
    let rows = html! {
        @for entry in mine {
            tr {
                th scope="row" { (entry.function) }
                td { (json::preview(&entry.value)) }
            }
        }
    };
    table("Mine data published by the minion", &["Function", "Value"], rows)
}
