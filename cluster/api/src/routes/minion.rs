//! Routes that show the accepted minions: their conditions, connections, state runs and grains.
//!
//! To select and count minions, a list reads two small rows for each, and the rest from memory. It
//! reads the details only of the minions that it returns, and never decodes the grains of a whole
//! fleet unless the query names some.

use super::extract::Fresh;
use super::packages::hosts::Host;
use super::revisions::KnownRevisions;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use roaring::RoaringBitmap;
use saltern_api_types::minion::{Condition, MinionCounts, MinionOrder, RECENT_RUN_PERIOD};
use saltern_api_types::query::{MinionQuery, TargetQuery};
use saltern_api_types::statistics::HostSummary;
use saltern_api_types::{ApiErrorCode, MinionList, MinionView, Presence};
use saltern_model::access::ReadScope;
use saltern_model::host::{GrainChange, StateRun};
use saltern_model::key::KeyState;
use saltern_store::{StoreError, Tables};
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::stock::MinionKind;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal, Value, cast};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The highest `limit` of a list. A page may decode the facts of each of its minions.
const PAGE_MAX: u32 = 1000;

/// The maximum length of a search, in bytes. Each of its words is looked for in every minion.
const SEARCH_BYTES_MAX: usize = 256;

/// The maximum number of grains that one query may name.
const GRAINS_MAX: usize = 32;

/// The maximum total size of the grains in one response, in bytes. Minions choose their sizes, and
/// the response is held in memory twice.
const GRAIN_BYTES_MAX: usize = 32 << 20;

/// The maximum number of jobs that are scanned, newest first, to find each minion's last job. A
/// full scan takes about ten milliseconds of CPU time, and happens if some minion is targeted by
/// none of the jobs.
const JOBS_SCANNED_MAX: usize = 1_000;

/// The data that the views of all minions in one response share.
pub(super) struct MinionReader<'a> {
    api: &'a Api,
    tables: &'a Tables,
    master_list: Option<MasterList>,
    frozen: RoaringBitmap,
    now: LogicalTime,
}

impl<'a> MinionReader<'a> {
    pub(super) fn new(api: &'a Api, tables: &'a Tables) -> Self {
        Self {
            api,
            tables,
            master_list: api.master_list(),
            frozen: tables.frozen(),
            now: api.consensus.now(),
        }
    }

    /// Counts all minions of the cluster by condition. The conditions of packages count only for
    /// the minions in `scope`.
    ///
    /// Fails if the tables cannot be read.
    pub(super) fn count_all(&self, scope: &ReadScope) -> Result<MinionCounts, StoreError> {
        let mut counts = MinionCounts::default();
        for (ordinal, id) in self.tables.accepted() {
            let MinionView { id, mut conditions, .. } = self.view(ordinal, id)?;
            conditions.retain(|condition| !condition.is_routine() || scope.contains(&id));
            counts.add(&conditions);
        }
        Ok(counts)
    }

    /// Builds the view of one minion with its health and its connection, which is all that a list
    /// needs to filter and sort. [`Self::add_details`] completes it.
    ///
    /// Fails if the tables cannot be read.
    fn view(&self, ordinal: Ordinal, id: MinionId) -> Result<MinionView, StoreError> {
        let health = self.tables.health_of(ordinal)?;
        let whereabouts = self.api.presence.where_is(&id);
        let summary = self.api.summaries.get(ordinal);
        let summary = summary.filter(|summary| summary.is_running_out_of_disk());
        let low_disk = summary.and_then(|summary| Some(summary.running_out.as_ref()?.text()));
        let drift = health.drift();
        let run_age = health.last_run.as_ref().map(|run| self.now.since(run.time));

        let candidates = [
            (Condition::Undone, health.undone.is_some()),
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

        let packages = self.tables.package_summary(ordinal)?;
        conditions.extend(packages.has_security_updates().then_some(Condition::SecurityUpdates));
        conditions.extend(packages.awaits_reboot().then_some(Condition::RebootNeeded));

        let name_of = |master| master_name(self.master_list.as_ref(), master);
        let stock_reports = self.api.presence.stock_reports(&id);
        Ok(MinionView {
            conditions,
            patch_status: Host::new(self.api, ordinal, id.clone(), packages).status(),
            os: health.os,
            address: health.address,
            last_run: health.last_run,
            failed_run: health.failed_run,
            undone: health.undone,
            drift,
            low_disk,
            master: whereabouts.master.map(name_of),
            masters: stock_reports.keys().copied().map(name_of).collect(),
            stock: whereabouts.master.and_then(|master| stock_reports.get(&master).copied()),
            since: whereabouts.since,
            version: whereabouts.version,
            round_trip_us: whereabouts.round_trip_us,
            storage_error: whereabouts.trouble,
            fanout_error: whereabouts.fanout_error,
            transport: whereabouts.transport,
            problems: whereabouts.problems,
            congestion_refusal: whereabouts.congestion_refusal,
            ..MinionView::new(id, ordinal, whereabouts.presence)
        })
    }

    /// Adds what the other tables say about `minions`, except for their facts.
    ///
    /// Fails if the tables cannot be read.
    fn add_details(&self, minions: &mut [MinionView]) -> Result<(), StoreError> {
        let tables = self.tables;
        let ordinals: RoaringBitmap = minions.iter().map(|minion| minion.ordinal.0).collect();
        let last_jobs = tables.newest_jobs_of(&ordinals, JOBS_SCANNED_MAX)?;

        for minion in minions {
            minion.kind = kind_of(tables, &minion.id);
            minion.cloned = tables.cloned_since(&minion.id);
            minion.freezes = tables.freezes_of(minion.ordinal);
            minion.labels = tables.labels_if_any(minion.ordinal)?.unwrap_or_default();
            minion.last_job = last_jobs.get(&minion.ordinal).copied();
            // An unreadable row makes the store report itself as broken, so it is not hidden here.
            minion.events_throttled = tables.events_throttled(minion.ordinal).unwrap_or_default();
        }
        Ok(())
    }
}

/// Handles `GET /v1/minions`: returns the accepted minions that match the query and that the
/// operator may read, with their counts by condition. With a `limit`, it returns one page.
///
/// Fails with `Invalid` if the limit, the target, the search or the grains are unusable, and with
/// `Forbidden` if the target needs pillar that the operator may not read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<MinionQuery>,
    _: Fresh,
) -> ApiResult<MinionList> {
    if let Some(limit) = query.limit.filter(|limit| *limit > PAGE_MAX) {
        return Err(invalid(format!(
            "invalid limit {limit}; request at most {PAGE_MAX} minions per page, and use `offset` \
             for the next page"
        )));
    }
    find(&api, operator, query).await
}

/// Returns the minions that match `query`. It fails like [`list`], but accepts any limit.
pub(super) async fn find(
    api: &Arc<Api>,
    operator: Operator,
    query: MinionQuery,
) -> ApiResult<MinionList> {
    let words = search_words(&query)?;
    let grain_names = grain_names(&query)?;
    let targeted = resolve_target(api, &operator, &query.selection()).await?;

    let is_plain_list = query.limit.is_none() && grain_names.is_empty();
    let read = move |api: &Api, tables: &Tables| -> Result<MinionList, HttpError> {
        let reader = MinionReader::new(api, tables);
        let mut counts = MinionCounts::default();
        let mut minions = Vec::new();
        for (ordinal, id) in tables.accepted() {
            let is_targeted = targeted.as_ref().is_none_or(|targeted| targeted.contains(ordinal.0));
            if !is_targeted || !operator.can_read(&id) {
                continue;
            }

            let minion = reader.view(ordinal, id)?;
            if query.master.as_ref().is_some_and(|name| !is_at(&minion, name))
                || query.presence.is_some_and(|wanted| wanted != minion.presence)
                || !has_words(tables, &minion, &words)?
            {
                continue;
            }

            counts.add(&minion.conditions);
            if query.condition.is_none_or(|wanted| minion.conditions.contains(&wanted)) {
                minions.push(minion);
            }
        }

        let summary_of = |ordinal| api.summaries.get(ordinal);
        sort(&mut minions, query.sort.unwrap_or_default(), query.descending, summary_of);
        let matching = cast::saturating::<u32>(minions.len());
        let offset = query.offset.unwrap_or(0);
        let limit = query.limit.unwrap_or(u32::MAX);
        let end = offset.saturating_add(limit);
        let next = (limit > 0 && end < matching).then_some(end);
        let mut minions: Vec<_> =
            minions.into_iter().skip(offset as usize).take(limit as usize).collect();

        reader.add_details(&mut minions)?;
        add_grains(tables, &mut minions, &grain_names)?;
        // Programs poll the list of all minions, also while a whole fleet is offline.
        if query.limit.is_some() {
            add_stored_versions(tables, &mut minions)?;
        }

        let coverage = api.presence.coverage();
        Ok(MinionList {
            minions,
            counts,
            matching,
            next,
            masters_heard: coverage.responsive,
            masters_all: coverage.all,
        })
    };

    // A client may keep the plain list current by following events, so that list is exact. Pages
    // and grains are not worth holding up the applying of log entries.
    if is_plain_list { api.read(read).await } else { api.read_unpinned(read).await }
}

/// Handles `GET /v1/minions/{id}`: returns one minion, with its last good runs and all its grains.
///
/// Fails if the id is malformed or the operator may not read the minion, and with `NotFound` if its
/// key is not accepted.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> ApiResult<MinionView> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;

    api.read(move |api, tables| {
        let ordinal = require_accepted(tables, &id)?;
        let reader = MinionReader::new(api, tables);
        let mut view = reader.view(ordinal, id.clone())?;
        reader.add_details(std::slice::from_mut(&mut view))?;
        view.coverage = Some(api.presence.coverage().into());
        view.last_good = Some(KnownRevisions::of(tables).views(tables.last_good(ordinal)?));

        // The facts are the grains and the version that the minion last reported.
        if let Some(facts) = tables.facts(&id)? {
            view.version.get_or_insert(facts.version);
            view.grains = Some(facts.facts);
        }

        Ok(view)
    })
    .await
}

/// Handles `GET /v1/minions/{id}/state-runs`: returns a minion's recent state runs, newest first.
/// It fails like [`show`].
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

/// Handles `GET /v1/minions/{id}/grain-changes`: returns the recent changes to a minion's grains,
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

/// Returns the ordinal of the minion `id`, the number that identifies it in the replicated state.
///
/// Fails with `NotFound` if the minion's key is not accepted.
pub(super) fn require_accepted(tables: &Tables, id: &MinionId) -> Result<Ordinal, HttpError> {
    if let Some(ordinal) = tables.ordinal_of(id) {
        return Ok(ordinal);
    }

    let message = match tables.key(id).map(|key| key.state) {
        None | Some(KeyState::Denied | KeyState::Accepted) => {
            format!(
                "minion {id} not found; run `saltern minion list` to see the accepted \
                 minions"
            )
        }
        Some(KeyState::Pending) => {
            format!(
                "the key of minion {id} is not accepted yet; accept it with `saltern key \
                 accept {id}`"
            )
        }
        Some(KeyState::Rejected) => format!(
            "the key of minion {id} is rejected; to accept it anyway, run `saltern key \
             accept --include-decided {id}`"
        ),
    };
    Err(HttpError::new(ApiErrorCode::NotFound, message))
}

/// Returns the program that the accepted minion `id` runs.
pub(super) fn kind_of(tables: &Tables, id: &MinionId) -> MinionKind {
    tables.key(id).map(|key| key.kind()).unwrap_or_default()
}

/// Returns the distinct names in `grains`.
///
/// Fails with `Invalid` if there are too many.
pub(super) fn grain_names(query: &MinionQuery) -> Result<Vec<String>, HttpError> {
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

/// Returns the ordinals of the minions that `query` targets, or `None` if it has no target. They
/// may include minions that `operator` may not read.
///
/// Fails with `Invalid` if the target is unusable, and with `Forbidden` if it needs pillar that the
/// operator may not read.
pub(super) async fn resolve_target(
    api: &Api,
    operator: &Operator,
    query: &TargetQuery,
) -> Result<Option<RoaringBitmap>, HttpError> {
    let Some(target) = parse_target(query)? else { return Ok(None) };
    Ok(Some(api.jobs.resolve(Some(&operator.actor()), &target).await?.0))
}

/// Returns the target, or `None` if the query has none.
///
/// Fails with `Invalid` if the query has a `kind` or a `delimiter`, but no `target`.
fn parse_target(query: &TargetQuery) -> Result<Option<Target>, HttpError> {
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
fn search_words(query: &MinionQuery) -> Result<Vec<String>, HttpError> {
    let search = query.search.as_deref().unwrap_or_default();
    if search.len() > SEARCH_BYTES_MAX {
        let length = search.len();
        return Err(invalid(format!(
            "the search has {length} bytes; shorten it to at most {SEARCH_BYTES_MAX}"
        )));
    }
    Ok(search.split_whitespace().map(str::to_lowercase).collect())
}

/// Returns whether `name` is the master of `minion`, or one of the masters of a stock minion.
fn is_at(minion: &MinionView, name: &str) -> bool {
    minion.master.iter().chain(&minion.masters).any(|master| master == name)
}

/// Returns whether each of `words`, which are in lower case, occurs in the description of `minion`.
fn has_words(tables: &Tables, minion: &MinionView, words: &[String]) -> Result<bool, StoreError> {
    if words.is_empty() {
        return Ok(true);
    }

    let mut parts = vec![minion.id.to_string()];
    parts.extend(minion.os.iter().chain(&minion.address).cloned());
    let labels = tables.labels_if_any(minion.ordinal)?.unwrap_or_default();
    parts.extend(labels.iter().map(|(name, value)| format!("{name}={value}")));

    let text = parts.join(" ").to_lowercase();
    Ok(words.iter().all(|word| text.contains(word.as_str())))
}

/// Sorts `minions` by `order`. Minions that compare equal are in ascending order of their ids.
///
/// In an order by usage, the minions without a current figure come last in both directions.
fn sort(
    minions: &mut [MinionView],
    order: MinionOrder,
    descending: bool,
    summary_of: impl Fn(Ordinal) -> Option<Arc<HostSummary>>,
) {
    // The figures are copied first, because a sort may panic if its keys change while it runs.
    let mut usages = BTreeMap::new();
    if order.is_by_usage() {
        for minion in minions.iter() {
            let percent =
                summary_of(minion.ordinal).and_then(|summary| usage_percent(&summary, order));
            usages.extend(percent.map(|percent| (minion.ordinal, percent)));
        }
    }

    let usage = |minion: &MinionView| usages.get(&minion.ordinal).copied();
    let last_run = |minion: &MinionView| minion.last_run.as_ref().map(|run| run.time);
    let address = |minion: &MinionView| minion.address.as_deref()?.parse::<IpAddr>().ok();

    minions.sort_unstable_by(|one, other| {
        let ordering = match order {
            MinionOrder::Id => one.id.cmp(&other.id),
            MinionOrder::Condition => one.conditions.first().cmp(&other.conditions.first()),
            MinionOrder::Os => one.os.cmp(&other.os),
            MinionOrder::Address => address(one).cmp(&address(other)),
            MinionOrder::LastRun => last_run(one).cmp(&last_run(other)),
            MinionOrder::Cpu | MinionOrder::Memory | MinionOrder::Disk => {
                usage(other).unwrap_or_default().total_cmp(&usage(one).unwrap_or_default())
            }
        };
        let ordering = if descending { ordering.reverse() } else { ordering };
        let unknown_last = usage(one).is_none().cmp(&usage(other).is_none());
        unknown_last.then(ordering).then_with(|| one.id.cmp(&other.id))
    });
}

/// Returns the figure of `summary` by which `order` sorts, or `None` if there is no current one.
fn usage_percent(summary: &HostSummary, order: MinionOrder) -> Option<f64> {
    let percent = match order {
        MinionOrder::Cpu => summary.cpu_percent,
        MinionOrder::Memory => summary.memory_percent,
        MinionOrder::Disk => summary.fullest.as_ref().map(|usage| usage.used_percent),
        MinionOrder::Id
        | MinionOrder::Condition
        | MinionOrder::Os
        | MinionOrder::Address
        | MinionOrder::LastRun => None,
    };
    percent.filter(|_| summary.is_current)
}

/// Adds the version that a minion has last reported, if no session tells it. This decodes all the
/// grains of such a minion.
fn add_stored_versions(tables: &Tables, minions: &mut [MinionView]) -> Result<(), StoreError> {
    for minion in minions.iter_mut().filter(|minion| minion.version.is_none()) {
        minion.version = tables.facts(&minion.id)?.map(|facts| facts.version);
    }
    Ok(())
}

/// Adds the grains in `names` to `minions`.
///
/// Fails with `Invalid` if the grains are too large.
fn add_grains(
    tables: &Tables,
    minions: &mut [MinionView],
    names: &[String],
) -> Result<(), HttpError> {
    if names.is_empty() {
        return Ok(());
    }

    let mut bytes = 0;
    for minion in minions {
        let grains = tables.grains(&minion.id)?;
        let mut chosen = Map::new();
        for name in names {
            let value = look_up(&grains, name).cloned().unwrap_or_default();
            bytes += name.len() + value.to_string().len();
            if bytes > GRAIN_BYTES_MAX {
                return Err(invalid(format!(
                    "the grains exceed the limit of {GRAIN_BYTES_MAX} bytes; name fewer grains, or \
                     narrow the target"
                )));
            }
            chosen.insert(name.clone(), value);
        }
        minion.grains = Some(chosen);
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
    fn addresses_are_sorted_by_number_and_equal_ones_by_id() {
        let minion = |id: &str, address: &str| MinionView {
            address: Some(address.to_owned()),
            ..MinionView::new(id.parse().expect("an id"), Ordinal(1), Presence::Connected)
        };
        let sorted = |descending| {
            let mut minions =
                [minion("c", "10.0.0.9"), minion("a", "10.0.0.10"), minion("b", "10.0.0.9")];
            sort(&mut minions, MinionOrder::Address, descending, |_| None);
            minions.map(|minion| minion.id.to_string())
        };

        assert_eq!(sorted(false), ["b", "c", "a"]);
        assert_eq!(sorted(true), ["a", "b", "c"]);
    }

    #[test]
    fn an_order_by_usage_begins_with_the_highest_and_ends_with_the_silent_minions() {
        // Minion 0 has never reported, and minion 3 has stopped.
        let summary_of = |Ordinal(number): Ordinal| -> Option<Arc<HostSummary>> {
            let summary = json!({
                "sampled": 0, "is_current": number != 3,
                "cpu_percent": number, "memory_percent": 100 - number,
                "fullest": {
                    "mountpoint": "/", "size_bytes": 1, "available_bytes": 1, "used_percent": 7,
                },
            });
            (number > 0).then(|| Arc::new(serde_json::from_value(summary).expect("a summary")))
        };
        let sorted = |order, descending| {
            let mut minions = [3, 2, 1, 0].map(|number| {
                let id = MinionId::new(format!("web-{number}")).expect("an id");
                MinionView::new(id, Ordinal(number), Presence::Connected)
            });
            sort(&mut minions, order, descending, summary_of);
            minions.map(|minion| minion.ordinal.0)
        };

        assert_eq!(sorted(MinionOrder::Cpu, false), [2, 1, 0, 3]);
        assert_eq!(sorted(MinionOrder::Cpu, true), [1, 2, 0, 3]);
        assert_eq!(sorted(MinionOrder::Memory, false), [1, 2, 0, 3]);
        assert_eq!(sorted(MinionOrder::Disk, true), [1, 2, 0, 3]);
    }

    #[test]
    fn a_target_kind_without_a_target_is_refused() {
        let query = MinionQuery { kind: Some(TargetKind::Grain), ..MinionQuery::default() };
        assert!(parse_target(&query.selection()).is_err());
    }
}
