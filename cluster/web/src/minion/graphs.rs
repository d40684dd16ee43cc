//! The main page of a minion: its graphs with state runs marked on them, its file systems with
//! their forecasts, and the plugins that fail.

use super::{Frame, MinionRequest, View};
use crate::chart::chart_grid;
use crate::components::{code, live_section, table};
use crate::conditions::{age, check_badge, percent_gauge};
use crate::rankings::forecast;
use crate::time_range::{RangeParameters, range_controls};
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Query};
use saltern_api::routes::statistics::{self, GraphRequest, Period};
use saltern_api_types::statistics::{FilesystemUsage, HostStatistics, Unit};
use saltern_charts::format_value;

/// Serves `GET /ui/minions/{id}`. Fails if the period is invalid, or if the statistics cannot be
/// read.
pub async fn show(
    Query(parameters): Query<RangeParameters>,
    request: MinionRequest,
) -> Result<Response, HttpError> {
    let period = parameters.period(request.frame.now)?;
    let id = request.frame.id().clone();
    let graphs = GraphRequest::all(period);
    let answer = statistics::host_statistics(&request.api, &request.operator, id, graphs).await?;

    let content = body(&request.frame, &answer.0.value, period);
    Ok(request.respond(View::Graphs, content))
}

/// Renders the `statistics` of the minion, whose graphs show `period`.
pub(crate) fn body(frame: &Frame, statistics: &HostStatistics, period: Period) -> Html {
    let sample = html! {
        p class="soft" {
            @match &statistics.summary {
                Some(summary) if summary.is_current => {
                    "The newest sample was taken " (age(summary.sampled, frame.now)) "."
                },
                Some(summary) => {
                    "This minion has stopped reporting. Its last sample was taken "
                    (age(summary.sampled, frame.now)) "."
                },
                None => {
                    "This minion has not reported any statistics. It does so unless it is a "
                    "stock minion or its configuration has " (code("statistics: false")) "."
                },
            }
        }
    };
    let graphs = html! {
        @if !statistics.graphs.is_empty() {
            (chart_grid(&statistics.graphs, &statistics.marks))
        } @else if statistics.summary.is_some() {
            p class="empty" { "There are no samples in this period. Choose a longer one." }
        }
    };

    html! {
        (live_section("minion-problems", problems(statistics)))
        // The controls are not refreshed, so that a half-filled form stays as it is.
        div class="toolbar" {
            (live_section("minion-sample", sample))
            (range_controls(period, frame.now, &View::Graphs.path(frame.id()), &[]))
        }
        (live_section("minion-graphs", graphs))
        (live_section("minion-filesystems", filesystems(&statistics.filesystems)))
    }
}

/// Renders the Nagios checks, plugins and other sources that failed at the newest sample.
fn problems(statistics: &HostStatistics) -> Html {
    let checks = statistics.summary.as_ref().map(|summary| summary.failing_checks.as_slice());
    let checks = checks.unwrap_or_default();

    html! {
        @if !checks.is_empty() {
            p { @for check in checks { (check_badge(check)) " " } }
        }
        @if !statistics.problems.is_empty() {
            ul class="troubles" aria-label="Problems of plugins and checks" {
                @for problem in &statistics.problems {
                    li class="warn" { b { (problem.source) } ": " (problem.message) }
                }
            }
        }
    }
}

fn filesystems(filesystems: &[FilesystemUsage]) -> Html {
    if filesystems.is_empty() {
        return Html::default();
    }

    let rows = html! {
        @for usage in filesystems {
            tr {
                th scope="row" { (code(&usage.mountpoint)) }
                td { (percent_gauge(usage.used_percent)) }
                td class="wide" { (format_value(usage.size_bytes, Unit::Bytes)) }
                td class="wide" { (format_value(usage.available_bytes, Unit::Bytes)) }
                td { (forecast(usage)) }
            }
        }
    };

    let columns = ["Mount point", "Used", "~Size", "~Available", "Forecast"];
    html! {
        h2 { "File systems" }
        (table("Usage at the newest sample. Only steady growth gives a forecast.", &columns, rows))
    }
}
