//! The main page of a host: its graphs with state runs marked on them, its file systems with their
//! forecasts, and the plugins that fail.

use super::{Host, HostRequest, View};
use crate::chart::{chart_grid, range_picker};
use crate::components::{code, live_section, table};
use crate::conditions::{age, check_badge, percent_gauge};
use crate::rankings::forecast;
use crate::statistics::chosen_range;
use axum::response::Response;
use maud::{Markup, html};
use saltern_api::http::{HttpError, Query};
use saltern_api::routes::statistics::{self, GraphRequest, Period};
use saltern_api_types::statistics::{FilesystemUsage, HostStatistics, Unit};
use saltern_charts::format_value;
use serde::Deserialize;
use std::time::Duration;

/// The query parameters of the page.
#[derive(Debug, Deserialize)]
pub struct Parameters {
    /// The length of the period, such as `6h`.
    last: Option<String>,
}

/// Serves `GET /ui/minions/{id}`. Fails if the period is invalid, or if the statistics cannot be
/// read.
pub async fn show(
    Query(parameters): Query<Parameters>,
    request: HostRequest,
) -> Result<Response, HttpError> {
    let period = Period::parse(parameters.last.as_deref(), None, request.host.now)?;
    let id = request.host.id().clone();
    let graphs = GraphRequest::all(period);
    let answer = statistics::host_statistics(&request.api, &request.operator, id, graphs).await?;

    let content = body(&request.host, &answer.0.value, chosen_range(period));
    Ok(request.respond(View::Graphs, content))
}

/// Renders the `statistics` of `host`. `range` is the range that the user has chosen, or zero.
pub(crate) fn body(host: &Host, statistics: &HostStatistics, range: Duration) -> Markup {
    let link = |last: &str| View::Graphs.path(host.id()).query("last", last);

    let status = html! {
        (problems(statistics))
        div class="toolbar" {
            p class="soft" {
                @match &statistics.summary {
                    Some(summary) if summary.is_current => {
                        "The newest sample was taken " (age(summary.sampled, host.now)) "."
                    },
                    Some(summary) => {
                        "This host has stopped reporting. Its last sample was taken "
                        (age(summary.sampled, host.now)) "."
                    },
                    None => {
                        "This host has not reported any statistics. It does so unless it is a "
                        "stock minion or its configuration has " (code("statistics: false")) "."
                    },
                }
            }
            (range_picker(range, link))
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
        (live_section("host-sample", status))
        (live_section("host-graphs", graphs))
        (live_section("host-filesystems", filesystems(&statistics.filesystems)))
    }
}

/// Renders the Nagios checks, plugins and other sources that failed at the newest sample.
fn problems(statistics: &HostStatistics) -> Markup {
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

fn filesystems(filesystems: &[FilesystemUsage]) -> Markup {
    if filesystems.is_empty() {
        return Markup::default();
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
