//! The part of a minion's page that shows the recent runs of its own schedules and the recent
//! events of its beacons.
//!
//! Both come from one bounded search of the cluster's newest jobs and events. The minion itself is
//! not asked, because opening a page must not start a job.

use super::components::{code, event_link, live_section, result_link, table, timestamp_with_age};
use super::jobs::job_badge;
use super::json;
use super::layout::Freshness;
use crate::http::{HttpError, Operator, Query};
use crate::routes::Api;
use crate::routes::event_history::{self, HistoryQuery};
use crate::routes::extract::Fresh;
use crate::routes::job::{self, JobListQuery};
use axum::Extension;
use axum::extract::State;
use maud::{Markup, html};
use saltern_wire::api::JobSummary;
use saltern_wire::event::Event;
use saltern_wire::{LogicalTime, MinionId, run_report};
use std::sync::Arc;

/// The maximum number of runs, and of beacon events, on a minion's page.
const ROWS_MAX: usize = 10;

/// The recent work of one minion's schedules and beacons, newest first.
pub(super) struct Activity {
    /// The jobs that record runs of the minion's own schedules.
    pub(super) runs: Vec<JobSummary>,
    /// The events of the minion's beacons.
    pub(super) events: Vec<Event>,
}

impl Activity {
    /// Reads the activity of `minion` with the permissions of `operator`. Fails if the master is
    /// too busy to search.
    pub(super) async fn read(
        api: &Arc<Api>,
        operator: Extension<Operator>,
        minion: &MinionId,
    ) -> Result<Self, HttpError> {
        let state = || State(Arc::clone(api));

        let query = Query(JobListQuery {
            limit: Some(ROWS_MAX),
            minion: Some(minion.to_string()),
            user: Some(run_report::USER.to_owned()),
            ..JobListQuery::default()
        });
        let answer = job::list(state(), operator.clone(), query, Fresh::already_checked()).await?;
        let (_, page) = Freshness::split(answer);

        let tag = Some(format!("salt/beacon/{minion}/*"));
        let query = Query(HistoryQuery { tag, limit: Some(ROWS_MAX), ..HistoryQuery::default() });
        let answer =
            event_history::list(state(), operator, query, Fresh::already_checked()).await?;
        let (_, history) = Freshness::split(answer);

        Ok(Self { runs: page.jobs, events: history.events })
    }

    /// Renders the two tables.
    pub(super) fn render(&self, minion: &MinionId, now: LogicalTime) -> Markup {
        let runs = html! {
            @for job in &self.runs {
                @if let Some(run) = &job.scheduled {
                    @let due = LogicalTime::from_unix_micros(run.due_ms.saturating_mul(1000));
                    tr {
                        th scope="row" { (run.name) }
                        td class="wide" { (code(&job.function)) }
                        td { (timestamp_with_age(due, now)) }
                        td { (job_badge(job)) }
                        td { (result_link(job.jid, minion)) }
                    }
                }
            }
        };
        let events = html! {
            @for event in &self.events {
                tr {
                    th scope="row" { (event_link(event.cursor())) }
                    td class="tag" { (code(&event.tag)) }
                    td { (timestamp_with_age(event.time, now)) }
                    td class="wide" { (json::preview(&event.data)) }
                }
            }
        };

        let content = html! {
            h2 { "Scheduled runs" }
            @if self.runs.is_empty() {
                p class="empty" {
                    "No recent runs were found. To see the minion's schedules, run "
                    (code(format!("saltern schedule list --minions {minion}"))) "."
                }
            } @else {
                @let columns = ["Schedule", "~Function", "Due", "State", "Result"];
                (table("Runs of the minion's own schedules, newest first", &columns, runs))
            }

            h2 { "Beacon events" }
            @if self.events.is_empty() {
                p class="empty" {
                    "No recent events were found. To see the minion's beacons, run "
                    (code(format!("saltern beacon list {minion}"))) "."
                }
            } @else {
                @let columns = ["Event", "Tag", "Time", "~Data"];
                (table("Events of the minion's beacons, newest first", &columns, events))
            }
        };
        live_section("minion-activity", content)
    }
}
