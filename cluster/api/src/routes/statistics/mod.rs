//! Routes that show the statistics of hosts: graphs of one host or of a group, and rankings.
//!
//! Each handler parses its query and calls a function that the web UI uses too. Only the hosts that
//! the operator may read are shown, counted or averaged. Statistics are not part of the replicated
//! state, so a master responds from its own copy, whatever the log index of the response.

mod marks;
mod query;

pub use query::{GraphRequest, Period};

use super::extract::Fresh;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::query::{GroupQuery, HostGraphQuery, TopQuery};
use saltern_api_types::statistics::{
    GroupStatistics, HostStatistics, HostSummary, RankBy, RankedHost, Ranking, Sparklines,
};
use saltern_statistics::graphs;
use saltern_statistics::summary::badness;
use saltern_wire::target::Target;
use saltern_wire::{MinionId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The maximum number of hosts that get sparklines in one response. It exceeds a page of the list.
const SPARKLINES_MAX: usize = 200;

/// Handles `GET /v1/minions/{id}/statistics`. Fails like [`host_statistics`], or if the query is
/// invalid.
pub async fn host(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Query(query): Query<HostGraphQuery>,
    _: Fresh,
) -> ApiResult<HostStatistics> {
    let request = query::host_request(query, api.consensus.now())?;
    host_statistics(&api, &operator, MinionId::new(id)?, request).await
}

/// Handles `GET /v1/statistics`. Fails like [`group_statistics`], or if the query is invalid.
pub async fn group(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<GroupQuery>,
    _: Fresh,
) -> ApiResult<GroupStatistics> {
    let target = query::group_target(&query)?;
    group_statistics(&api, &operator, target, query::group_request(query, api.consensus.now())?)
        .await
}

/// Handles `GET /v1/statistics/top`: returns the hosts with the worst value of one figure.
///
/// Fails if the query is invalid, or if matching the target is too expensive.
pub async fn top(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<TopQuery>,
    _: Fresh,
) -> ApiResult<Ranking> {
    let limit = query::top_limit(&query)?;
    let hosts = select(&api, &operator, query::top_target(&query)?).await?;
    api.read_unpinned(move |api, _| Ok(rank(&summarize(api, hosts), query.by, limit))).await
}

/// Returns the graphs, main figures and file systems of the minion `id`, which may be offline.
///
/// Fails if the operator may not read the minion, with `NotFound` if its key is not accepted or it
/// lacks a requested graph, and if the statistics cannot be read.
pub async fn host_statistics(
    api: &Arc<Api>,
    operator: &Operator,
    id: MinionId,
    request: GraphRequest,
) -> ApiResult<HostStatistics> {
    operator.require_read(&id)?;

    api.read_unpinned(move |api, tables| {
        let ordinal = super::minion::require_accepted(tables, &id)?;
        let span = request.span(&api.statistics, &[ordinal])?;
        let all = graphs::host_graphs(&api.statistics, ordinal, span, request.selector())?;
        let graphs = request.choose(all, &graphs::host_graph_names())?;

        let details = api.summaries.examine(&api.statistics, ordinal)?;
        let (summary, filesystems) =
            details.map(|found| (found.summary, found.filesystems)).unzip();
        let newest = api.statistics.newest(ordinal)?;
        Ok(HostStatistics {
            minion: id,
            summary,
            filesystems: filesystems.unwrap_or_default(),
            problems: newest.map(|newest| newest.problems).unwrap_or_default(),
            graphs,
            marks: marks::collect(api, tables, &[ordinal], span)?,
        })
    })
    .await
}

/// Returns the average and the maximum across the hosts that match `target`, or across all hosts
/// if it is `None`.
///
/// Fails if the target is invalid or too expensive, with `NotFound` if groups lack a requested
/// graph, and if the statistics cannot be read.
pub async fn group_statistics(
    api: &Arc<Api>,
    operator: &Operator,
    target: Option<Target>,
    request: GraphRequest,
) -> ApiResult<GroupStatistics> {
    let hosts = select(api, operator, target).await?;

    api.read_unpinned(move |api, tables| {
        let hosts: Vec<Ordinal> = hosts.into_iter().map(|(ordinal, _)| ordinal).collect();
        let span = request.span(&api.statistics, &hosts)?;
        let group = graphs::group_graphs(&api.statistics, &hosts, span, request.selector())?;

        Ok(GroupStatistics {
            matched: hosts.len(),
            examined: group.examined,
            reporting: group.reporting,
            graphs: request.choose(group.graphs, &graphs::group_graph_names())?,
            marks: marks::collect(api, tables, &hosts, span)?,
        })
    })
    .await
}

/// Returns the `limit` worst hosts by each of the figures `by`, among those that match `target`, or
/// among all hosts if it is `None`.
///
/// Fails if the target is invalid or too expensive.
pub async fn rankings(
    api: &Arc<Api>,
    operator: &Operator,
    target: Option<Target>,
    by: &[RankBy],
    limit: usize,
) -> ApiResult<Vec<Ranking>> {
    let hosts = select(api, operator, target).await?;
    let figures = by.to_vec();

    api.read_unpinned(move |api, _| {
        let hosts = summarize(api, hosts);
        Ok(figures.into_iter().map(|by| rank(&hosts, by, limit)).collect())
    })
    .await
}

/// Returns the sparklines of those of the first 200 `ids` that are accepted minions and that the
/// operator may read.
///
/// Fails if the statistics cannot be read.
pub async fn sparklines(
    api: &Arc<Api>,
    operator: &Operator,
    mut ids: Vec<MinionId>,
) -> ApiResult<BTreeMap<MinionId, Sparklines>> {
    ids.retain(|id| operator.can_read(id));
    ids.truncate(SPARKLINES_MAX);

    api.read_unpinned(move |api, tables| {
        let mut all = BTreeMap::new();
        for id in ids {
            if let Some(ordinal) = tables.ordinal_of(&id) {
                all.insert(id, graphs::sparklines(&api.statistics, ordinal)?);
            }
        }
        Ok(all)
    })
    .await
}

/// Keeps the summaries of all hosts up to date, until `stop` is cancelled.
pub(crate) async fn refresh_summaries(api: Arc<Api>, stop: CancellationToken) {
    let mut is_failing = false;
    loop {
        let summaries = api.summaries.clone();
        let outcome = api.statistics.run_blocking(move |store| summaries.refresh(store)).await;
        if let Err(error) = &outcome
            && !is_failing
        {
            tracing::warn!(%error, "cannot summarize the statistics of hosts; lists and rankings \
                                    on this master lack some hosts until this works again");
        }
        is_failing = outcome.is_err();

        tokio::select! {
            () = stop.cancelled() => return,
            () = api.consensus.next_period(api.summaries.refresh_interval()) => {}
        }
    }
}

/// Returns the accepted minions that the operator may read and that match `target`, if one is
/// given.
async fn select(
    api: &Api,
    operator: &Operator,
    target: Option<Target>,
) -> Result<Vec<(Ordinal, MinionId)>, HttpError> {
    let matching = match target {
        Some(target) => Some(api.jobs.resolve(Some(&operator.actor()), &target).await?.0),
        None => None,
    };

    let mut hosts = api.consensus.tables().accepted();
    hosts.retain(|(ordinal, id)| {
        operator.can_read(id) && matching.as_ref().is_none_or(|found| found.contains(ordinal.0))
    });
    Ok(hosts)
}

/// A host with its summary, if it has one.
type Summarized = (MinionId, Option<Arc<HostSummary>>);

fn summarize(api: &Api, hosts: Vec<(Ordinal, MinionId)>) -> Vec<Summarized> {
    hosts.into_iter().map(|(ordinal, id)| (id, api.summaries.get(ordinal))).collect()
}

/// Returns the `limit` worst of `hosts` by the figure `by`. Equal hosts are ordered by id.
fn rank(hosts: &[Summarized], by: RankBy, limit: usize) -> Ranking {
    let current: Vec<(&MinionId, &HostSummary)> = hosts
        .iter()
        .filter_map(|(id, summary)| Some((id, summary.as_deref()?)))
        .filter(|(_, summary)| summary.is_current)
        .collect();

    let mut ranked: Vec<(f64, &MinionId, &HostSummary)> = current
        .iter()
        .filter_map(|&(id, summary)| Some((badness(summary, by)?, id, summary)))
        .collect();
    ranked
        .sort_unstable_by(|one, other| other.0.total_cmp(&one.0).then_with(|| one.1.cmp(other.1)));

    let worst = ranked.iter().take(limit);
    Ranking {
        by,
        matched: hosts.len(),
        reporting: current.len(),
        ranked: ranked.len(),
        hosts: worst
            .map(|&(_, id, summary)| RankedHost { minion: id.clone(), summary: summary.clone() })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn host(id: &str, is_current: bool, load: f64, processors: f64) -> Summarized {
        let summary =
            json!({"sampled": 0, "is_current": is_current, "load": load, "processors": processors});
        (MinionId::new(id).unwrap(), Some(Arc::new(serde_json::from_value(summary).unwrap())))
    }

    #[test]
    fn a_ranking_has_the_worst_current_hosts_and_counts_the_others() {
        let hosts = [
            host("large", true, 16.0, 64.0),
            host("small", true, 4.0, 2.0),
            host("idle", true, 0.0, 2.0),
            host("dead", false, 90.0, 1.0),
            (MinionId::new("new").unwrap(), None),
        ];

        let ranking = rank(&hosts, RankBy::Load, 2);

        let ids: Vec<&str> = ranking.hosts.iter().map(|host| host.minion.as_str()).collect();
        assert_eq!(ids, ["small", "large"]);
        assert_eq!((ranking.matched, ranking.reporting, ranking.ranked), (5, 3, 3));
        assert_eq!(rank(&hosts, RankBy::Forecast, 2).ranked, 0);
    }
}
