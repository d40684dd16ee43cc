//! Routes that show the health of hosts: their conditions, state runs and changed grains.
//!
//! A list reads one small row for each host, and the rest from memory. It decodes grains only for
//! the hosts on its page, and only if the query names some.

use super::extract::Fresh;
use super::minion::require_accepted;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use roaring::RoaringBitmap;
use saltern_api_types::host::{
    Condition, HostCounts, HostOrder, HostPage, HostView, RECENT_RUN_PERIOD,
};
use saltern_api_types::query::HostQuery;
use saltern_api_types::{ApiErrorCode, Presence};
use saltern_model::host::{GrainChange, StateRun};
use saltern_store::{StoreError, Tables};
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::pillar::Labels;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal, Value, cast};
use std::sync::Arc;

/// The number of hosts in a page if the query gives no limit.
const PAGE_DEFAULT: u32 = 100;

/// The maximum number of hosts in a page. An inventory has all of them.
const PAGE_MAX: u32 = 1000;

/// The maximum length of a search, in bytes. Each of its words is looked for in every host.
const SEARCH_BYTES_MAX: usize = 256;

/// The maximum number of grains that one query may name.
const GRAINS_MAX: usize = 32;

/// The maximum total size of the grains in one response, in bytes. Minions choose their sizes, and
/// the response is held in memory twice.
const GRAIN_BYTES_MAX: usize = 32 << 20;

/// The data that the views of all hosts in one response share.
pub(super) struct HostReader<'a> {
    api: &'a Api,
    tables: &'a Tables,
    master_list: Option<MasterList>,
    frozen: RoaringBitmap,
    now: LogicalTime,
}

/// Returns the distinct names in `grains`.
///
/// Fails with `Invalid` if there are too many.
pub(super) fn grain_names(query: &HostQuery) -> Result<Vec<String>, HttpError> {
    let listed = query.grains.as_deref().unwrap_or_default().split(',').map(str::trim);
    let mut names: Vec<String> = Vec::new();
    for name in listed.filter(|name| !name.is_empty()) {
        if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
        if names.len() > GRAINS_MAX {
            return Err(invalid(format!("too many grains; name at most {GRAINS_MAX}")));
        }
    }
    Ok(names)
}

/// Returns the target, or `None` if the query has none.
///
/// Fails with `Invalid` if the query has a `kind` or a `delimiter`, but no `target`.
fn parse_target(query: &HostQuery) -> Result<Option<Target>, HttpError> {
    let Some(expression) = &query.target else {
        if query.kind.is_some() || query.delimiter.is_some() {
            return Err(invalid("kind and delimiter describe a target; also pass target"));
        }
        return Ok(None);
    };
    let target = Target::new(query.kind.unwrap_or(TargetKind::Compound), expression);
    Ok(Some(Target { delimiter: query.delimiter.clone(), ..target }))
}

/// Returns the words of the search, in lower case.
///
/// Fails with `Invalid` if the search is too long.
fn search_words(query: &HostQuery) -> Result<Vec<String>, HttpError> {
    let search = query.search.as_deref().unwrap_or_default();
    if search.len() > SEARCH_BYTES_MAX {
        let length = search.len();
        return Err(invalid(format!(
            "the search has {length} bytes; shorten it to at most {SEARCH_BYTES_MAX}"
        )));
    }
    Ok(search.split_whitespace().map(str::to_lowercase).collect())
}

impl<'a> HostReader<'a> {
    pub(super) fn new(api: &'a Api, tables: &'a Tables) -> Self {
        Self {
            api,
            tables,
            master_list: api.master_list(),
            frozen: tables.frozen(),
            now: api.consensus.now(),
        }
    }

    /// Builds the view of one host, without its labels and grains.
    ///
    /// Fails if the tables cannot be read.
    pub(super) fn view(&self, ordinal: Ordinal, id: MinionId) -> Result<HostView, StoreError> {
        let health = self.tables.health_of(ordinal)?;
        let whereabouts = self.api.presence.where_is(&id);
        let summary = self.api.summaries.get(ordinal);
        let summary = summary.filter(|summary| summary.is_running_out_of_disk());
        let low_disk = summary.and_then(|summary| Some(summary.running_out.as_ref()?.text()));
        let drift = health.drift();
        let run_age = health.last_run.as_ref().map(|run| self.now.since(run.time));

        let candidates = [
            (Condition::Failed, health.failed_run.is_some()),
            (Condition::Offline, whereabouts.presence != Presence::Connected),
            (Condition::LowDisk, low_disk.is_some()),
            (Condition::Drifted, drift.is_some()),
            (Condition::Frozen, self.frozen.contains(ordinal.0)),
            (Condition::NoRecentRun, run_age.is_none_or(|age| age > RECENT_RUN_PERIOD)),
        ];
        let mut conditions: Vec<Condition> = candidates
            .into_iter()
            .filter_map(|(condition, applies)| applies.then_some(condition))
            .collect();
        if conditions.is_empty() {
            conditions.push(Condition::Healthy);
        }

        Ok(HostView {
            kind: super::minion::kind_of(self.tables, &id),
            id,
            ordinal,
            conditions,
            presence: whereabouts.presence,
            since: whereabouts.since,
            master: whereabouts.master.map(|master| master_name(self.master_list.as_ref(), master)),
            version: whereabouts.version,
            os: health.os,
            address: health.address,
            labels: Labels::new(),
            last_run: health.last_run,
            failed_run: health.failed_run,
            drift,
            low_disk,
            grains: Map::new(),
        })
    }

    /// Returns whether `name` is the master of `host`, or one of the masters of a stock minion.
    fn is_at(&self, host: &HostView, name: &str) -> bool {
        let has_name = |master| master_name(self.master_list.as_ref(), master) == name;
        host.master.as_deref() == Some(name)
            || self.api.presence.stock_reports(&host.id).into_keys().any(has_name)
    }

    /// Counts all hosts of the cluster by condition.
    ///
    /// Fails if the tables cannot be read.
    pub(super) fn count_all(&self) -> Result<HostCounts, StoreError> {
        let mut counts = HostCounts::default();
        for (ordinal, id) in self.tables.accepted() {
            counts.add(&self.view(ordinal, id)?.conditions);
        }
        Ok(counts)
    }
}

/// Handles `GET /v1/hosts`: returns one page of the hosts that match the query and that the
/// operator may read, with their counts by condition.
///
/// Fails with `Invalid` if the limit, the target, the search or the grains are unusable, and with
/// `Forbidden` if the target needs pillar that the operator may not read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<HostQuery>,
    _: Fresh,
) -> ApiResult<HostPage> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT);
    if limit > PAGE_MAX {
        return Err(invalid(format!(
            "invalid limit {limit}; request at most {PAGE_MAX} hosts per page, and use `offset` \
             for the next page"
        )));
    }
    find(&api, operator, query, limit).await
}

/// Returns up to `limit` of the hosts that match `query`. It fails like [`list`].
pub(super) async fn find(
    api: &Arc<Api>,
    operator: Operator,
    query: HostQuery,
    limit: u32,
) -> ApiResult<HostPage> {
    let words = search_words(&query)?;
    let grain_names = grain_names(&query)?;
    let targeted = match parse_target(&query)? {
        Some(target) => {
            let actor = operator.actor();
            Some(api.jobs.resolve(Some(&actor), &target).await?.0)
        }
        None => None,
    };

    // Reading a whole fleet at one revision would hold up the applying of log entries.
    api.read_unpinned(move |api, tables| {
        let reader = HostReader::new(api, tables);
        let mut counts = HostCounts::default();
        let mut hosts = Vec::new();
        for (ordinal, id) in tables.accepted() {
            let is_targeted = targeted.as_ref().is_none_or(|targeted| targeted.contains(ordinal.0));
            if !is_targeted || !operator.can_read(&id) {
                continue;
            }

            let host = reader.view(ordinal, id)?;
            let is_elsewhere = query.master.as_ref().is_some_and(|name| !reader.is_at(&host, name));
            if is_elsewhere
                || query.presence.is_some_and(|wanted| wanted != host.presence)
                || !has_words(tables, &host, &words)?
            {
                continue;
            }

            counts.add(&host.conditions);
            if query.condition.is_none_or(|wanted| host.conditions.contains(&wanted)) {
                hosts.push(host);
            }
        }

        sort(&mut hosts, query.sort.unwrap_or_default());
        let matching = cast::saturating::<u32>(hosts.len());
        let offset = query.offset.unwrap_or(0);
        let end = offset.saturating_add(limit);
        let mut hosts: Vec<_> =
            hosts.into_iter().skip(offset as usize).take(limit as usize).collect();
        add_details(tables, &mut hosts, &grain_names)?;

        let next = (limit > 0 && end < matching).then_some(end);
        Ok(HostPage { hosts, counts, matching, next, coverage: api.presence.coverage().into() })
    })
    .await
}

/// Handles `GET /v1/hosts/{id}`: returns the health of one host.
///
/// Fails if the id is malformed or the operator may not read the minion, and with `NotFound` if its
/// key is not accepted.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<HostView> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;

    api.read(move |api, tables| {
        let ordinal = require_accepted(tables, &id)?;
        let mut host = HostReader::new(api, tables).view(ordinal, id.clone())?;
        add_details(tables, std::slice::from_mut(&mut host), &[])?;
        Ok(host)
    })
    .await
}

/// Handles `GET /v1/hosts/{id}/state-runs`: returns a host's recent state runs, newest first. It
/// fails like [`show`].
pub async fn state_runs(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<Vec<StateRun>> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;

    api.read(move |_, tables| {
        let mut runs = tables.state_runs(require_accepted(tables, &id)?)?;
        runs.reverse();
        Ok(runs)
    })
    .await
}

/// Handles `GET /v1/hosts/{id}/grain-changes`: returns the recent changes to a host's grains,
/// newest first. It fails like [`show`].
pub async fn grain_changes(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<Vec<GrainChange>> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;
    api.read(move |_, tables| Ok(tables.grain_changes(require_accepted(tables, &id)?)?)).await
}

/// Returns whether each of `words`, which are in lower case, occurs in the description of `host`.
fn has_words(tables: &Tables, host: &HostView, words: &[String]) -> Result<bool, StoreError> {
    if words.is_empty() {
        return Ok(true);
    }

    let mut parts = vec![host.id.to_string()];
    parts.extend(host.os.iter().chain(&host.address).cloned());
    let labels = tables.labels_if_any(host.ordinal)?.unwrap_or_default();
    parts.extend(labels.iter().map(|(name, value)| format!("{name}={value}")));

    let text = parts.join(" ").to_lowercase();
    Ok(words.iter().all(|word| text.contains(word.as_str())))
}

fn sort(hosts: &mut [HostView], order: HostOrder) {
    let last_run = |host: &HostView| host.last_run.as_ref().map(|run| run.time);
    hosts.sort_by(|one, other| {
        let ordering = match order {
            HostOrder::Id => std::cmp::Ordering::Equal,
            HostOrder::Condition => one.conditions.first().cmp(&other.conditions.first()),
            HostOrder::Os => one.os.cmp(&other.os),
            HostOrder::LastRun => last_run(one).cmp(&last_run(other)),
        };
        ordering.then_with(|| one.id.cmp(&other.id))
    });
}

/// Adds to `hosts` what is too expensive to read for a whole fleet: the labels, the version of a
/// minion that is offline, and the grains in `grain_names`.
///
/// Fails with `Invalid` if the grains are too large.
fn add_details(
    tables: &Tables,
    hosts: &mut [HostView],
    grain_names: &[String],
) -> Result<(), HttpError> {
    let mut bytes = 0;
    for host in hosts {
        host.labels = tables.labels_if_any(host.ordinal)?.unwrap_or_default();
        if host.version.is_none() {
            host.version = tables.facts(&host.id)?.map(|facts| facts.version);
        }
        if grain_names.is_empty() {
            continue;
        }

        let grains = tables.grains(&host.id)?;
        for name in grain_names {
            let value = look_up(&grains, name).cloned().unwrap_or_default();
            bytes += name.len() + value.to_string().len();
            if bytes > GRAIN_BYTES_MAX {
                return Err(invalid(format!(
                    "the grains exceed the limit of {GRAIN_BYTES_MAX} bytes; name fewer grains, or \
                     narrow the target"
                )));
            }
            host.grains.insert(name.clone(), value);
        }
    }
    Ok(())
}

/// Returns the grain at `path`, in which colons separate keys and list indexes.
fn look_up<'a>(grains: &'a Map, path: &str) -> Option<&'a Value> {
    let mut keys = path.split(':');
    let top = grains.get(keys.next()?)?;
    keys.try_fold(top, |value, key| {
        value.get(key).or_else(|| value.get(key.parse::<usize>().ok()?))
    })
}

fn invalid(message: impl Into<String>) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_grain_path_selects_keys_and_list_items() {
        let grains = json!({"os": "Debian", "ip4_interfaces": {"eth0": ["10.0.0.7"]}});
        let grains = grains.as_object().expect("a mapping");

        assert_eq!(look_up(grains, "os"), Some(&json!("Debian")));
        assert_eq!(look_up(grains, "ip4_interfaces:eth0:0"), Some(&json!("10.0.0.7")));
        assert_eq!(look_up(grains, "os:name"), None);
        assert_eq!(look_up(grains, "kernel"), None);
    }

    #[test]
    fn a_target_kind_without_a_target_is_refused() {
        let query = HostQuery { kind: Some(TargetKind::Grain), ..HostQuery::default() };
        assert!(parse_target(&query).is_err());
    }
}
