//! The statistics page: the graphs of a group of minions, and its minions with the worst figures.
//!
//! The page does not update itself, because the graphs of a large group are costly to compute.

use crate::chart::chart_grid;
use crate::components::{compound_target, target_field};
use crate::forms::{Field, hidden_fields};
use crate::html::Path;
use crate::layout::{Freshness, Page, Tab};
use crate::rankings::{RANKED_MINIONS, busiest_minions, running_out_of_disk};
use crate::session::Viewer;
use crate::time_range::{RangeParameters, range_controls};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use maud::{Html, html};
use saltern_api::http::{HttpError, Operator, Query};
use saltern_api::routes::Api;
use saltern_api::routes::extract::Fresh;
use saltern_api::routes::statistics::{self, GraphRequest, Period};
use saltern_api_types::statistics::{GroupStatistics, RankBy, Ranking};
use saltern_wire::LogicalTime;
use serde::Deserialize;
use std::sync::Arc;

/// The query parameters of the statistics page.
#[derive(Debug, Default, Deserialize)]
pub struct Parameters {
    /// The compound target that selects the minions. If it is empty, all minions are shown.
    #[serde(default)]
    pub(super) target: String,
    /// The period that the graphs show.
    #[serde(flatten)]
    pub(super) range: RangeParameters,
}

/// The statistics of the selected minions.
pub(super) struct Group {
    /// The period that the graphs show.
    pub(super) period: Period,
    /// The graphs.
    pub(super) statistics: GroupStatistics,
    /// The minions with the worst current figures.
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
            let content = body(&parameters, &group, freshness.now(&api));
            Ok(page(Some(freshness), content).respond(&api, &viewer))
        }
        Err(error) => {
            // The form drops the period, because that may be the invalid value.
            let form = target_form(&parameters.target, &[]);
            page(None, form).explain_invalid(&api, &viewer, error)
        }
    }
}

async fn read(
    api: &Arc<Api>,
    operator: &Operator,
    parameters: &Parameters,
) -> Result<(Freshness, Group), HttpError> {
    let target = || compound_target(&parameters.target);

    let period = parameters.range.period(api.consensus.now())?;
    let request = GraphRequest::all(period);
    let answer = statistics::group_statistics(api, operator, target(), request).await?;
    let (_, group) = Freshness::split(answer);

    let answer =
        statistics::rankings(api, operator, target(), &RankBy::ALL, RANKED_MINIONS).await?;
    let (freshness, rankings) = Freshness::split(answer);
    Ok((freshness, Group { period, statistics: group, rankings }))
}

/// Renders the form that selects the minions, their graphs, and their rankings.
pub(super) fn body(parameters: &Parameters, group: &Group, now: LogicalTime) -> Html {
    let statistics = &group.statistics;
    let page = Path::new("/ui/statistics");
    let kept = [("target", parameters.target.as_str())];
    let minions = Path::new("/ui/minions").query("target", &parameters.target);

    html! {
        (target_form(&parameters.target, &parameters.range.fields()))
        @if statistics.matched == 0 {
            p class="empty" { "No minions match the target." }
        } @else {
            div class="toolbar" {
                p { (statistics.coverage_text()) " " a href=(minions) { "List the minions" } }
                (range_controls(group.period, now, &page, &kept))
            }
            (chart_grid(&statistics.graphs, &statistics.marks))
            (running_out_of_disk(&group.rankings))
            h2 { "Highest usage now" }
            (busiest_minions(&group.rankings))
        }
    }
}

/// Renders the form that changes `target`, and keeps the parameters `kept`.
fn target_form(target: &str, kept: &[Field<'_>]) -> Html {
    html! {
        form class="row filters" method="get" role="search" action="/ui/statistics" {
            (target_field(target))
            (hidden_fields(kept))
            button { "Show" }
        }
    }
}
