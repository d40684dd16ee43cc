//! The page of a minion's connection to the masters, and the history of that connection.

use super::{Frame, MinionRequest, View};
use crate::components::{
    Tone, badge, fact, job_link, live_section, table, timestamp, timestamp_with_age,
};
use crate::minions::presence_name;
use crate::text::NO_VALUE;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::routes::Api;
use saltern_wire::master::master_name;
use saltern_wire::time::human;
use saltern_wire::{LogicalTime, MinionId};
use std::time::Duration;

/// An event in which a minion connected, disconnected or moved to another master.
pub(crate) struct ConnectionChange {
    /// The time at which this master noticed the change.
    pub(crate) at: LogicalTime,
    /// The name of the previous master, or `None` if the minion was not connected.
    pub(crate) from: Option<String>,
    /// The name of the new master, or `None` if the minion disconnected.
    pub(crate) to: Option<String>,
}

/// Serves `GET /ui/minions/{id}/connection`.
pub async fn show(request: MinionRequest) -> Response {
    let history = connection_history(&request.api, request.frame.id());
    let content = body(&request.frame, &history);
    request.respond(View::Connection, content)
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

/// Renders the connection of the minion, and its `history`, which is ordered oldest first.
pub(crate) fn body(frame: &Frame, history: &[ConnectionChange]) -> Html {
    let minion = &frame.minion;
    let round_trip = minion.round_trip_us.map(|micros| human(Duration::from_micros(micros)));

    let content = html! {
        dl class="facts small" {
            (fact("Status", presence_name(minion.presence)))
            (fact("Master", minion.masters_text().as_deref().unwrap_or(NO_VALUE)))
            @if let Some(since) = minion.since {
                (fact("Since", timestamp_with_age(since, frame.now)))
            }
            @if let Some(transport) = &minion.transport {
                (fact("Transport", transport.to_string()))
            }
            (fact("Round trip", round_trip.as_deref().unwrap_or(NO_VALUE)))
            (fact("Version", minion.version.as_deref().unwrap_or(NO_VALUE)))
            @if let Some(report) = minion.stock { (fact("Configuration", report.config_text())) }
            @if let Some(jid) = minion.last_job { (fact("Last job", job_link(jid))) }
        }
        (history_section(history))
    };
    live_section("minion-connection", content)
}

fn history_section(history: &[ConnectionChange]) -> Html {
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

fn history_row(change: &ConnectionChange) -> Html {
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
