//! The statistics page: the graphs of a group of hosts, and its hosts with the worst figures.
//!
//! The page does not update itself, because the graphs of a large group are costly to compute.

use crate::chart::{chart_grid, range_picker};
use crate::components::{compound_target, target_field};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::rankings::{RANKED_HOSTS, busiest_hosts, running_out_of_disk};
use crate::session::Viewer;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Markup, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::Api;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::statistics::{self, GraphRequest, Period};
use saltern_api_types::statistics::{GroupStatistics, RankBy, Ranking};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;

/// The query parameters of the statistics page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The compound target that selects the hosts. If it is empty, all hosts are shown.
    #[serde(default)]
    pub(super) target: String,
    /// The length of the period, such as `6h`.
    pub(super) last: Option<String>,
}

/// The statistics of the selected hosts.
pub(super) struct Group {
    /// The range that the user has chosen, or zero.
    pub(super) range: Duration,
    /// The graphs.
    pub(super) statistics: GroupStatistics,
    /// The hosts with the worst current figures.
    pub(super) rankings: Vec<Ranking>,
}

/// Serves `GET /ui/statistics`. An invalid target or period is explained below the form.
///
/// Fails if the API cannot read the statistics.
pub async fn show(
    State(api): State<Arc<Api>>,
    viewer: Viewer,
    Extension(operator): Extension<Operator>,
    Query(parameters): Query<Parameters>,
    _: Fresh,
) -> Result<Response, HttpError> {
    let page = |freshness, body| Page {
        title: "Statistics",
        tab: Tab::Statistics,
        freshness,
        stream: None,
        body,
    };

    match read(&api, &operator, &parameters).await {
        Ok((freshness, group)) => {
            Ok(page(Some(freshness), body(&parameters, &group)).respond(&api, &viewer))
        }
        Err(error) => page(None, target_form(&parameters)).explain_invalid(&api, &viewer, error),
    }
}

async fn read(
    api: &Arc<Api>,
    operator: &Operator,
    parameters: &Parameters,
) -> Result<(Freshness, Group), HttpError> {
    let target = || compound_target(&parameters.target);

    let period = Period::parse(parameters.last.as_deref(), None, api.consensus.now())?;
    let request = GraphRequest::all(period);
    let answer = statistics::group_statistics(api, operator, target(), request).await?;
    let (_, group) = Freshness::split(answer);

    let answer = statistics::rankings(api, operator, target(), &RankBy::ALL, RANKED_HOSTS).await?;
    let (freshness, rankings) = Freshness::split(answer);
    Ok((freshness, Group { range: chosen_range(period), statistics: group, rankings }))
}

/// Returns the range to highlight in the choice of ranges. It is zero if the user has chosen none,
/// because the graphs are then fitted to the history.
pub(super) fn chosen_range(period: Period) -> Duration {
    if period.is_default { Duration::ZERO } else { period.last }
}

/// Renders the form that selects the hosts, their graphs, and their rankings.
pub(super) fn body(parameters: &Parameters, group: &Group) -> Markup {
    let statistics = &group.statistics;
    let link = |last: &str| {
        Path::new("/ui/statistics").query("target", &parameters.target).query("last", last)
    };
    let hosts = Path::new("/ui/minions").query("target", &parameters.target);

    html! {
        (target_form(parameters))
        @if statistics.matched == 0 {
            p class="empty" { "No hosts match the target." }
        } @else {
            div class="toolbar" {
                p { (statistics.coverage_text()) " " a href=(hosts) { "List the hosts" } }
                (range_picker(group.range, link))
            }
            (chart_grid(&statistics.graphs, &statistics.marks))
            (running_out_of_disk(&group.rankings))
            h2 { "Highest usage now" }
            (busiest_hosts(&group.rankings))
        }
    }
}

fn target_form(parameters: &Parameters) -> Markup {
    html! {
        form class="row filters" method="get" role="search" action="/ui/statistics" {
            (target_field(&parameters.target))
            @if let Some(last) = &parameters.last { input type="hidden" name="last" value=(last); }
            button { "Show" }
        }
    }
}
