//! Routes that show the packages of minions: a search, the patch status, and one minion's list and
//! history. They ask no minion.
//!
//! **Invariant.** An operator who may read a minion's grains and returns may read its packages.
//! The other minions are removed before anything is searched or counted.

pub(super) mod hosts;

use super::extract::Fresh;
use super::filter::too_expensive;
use super::minion::{require_accepted, resolve_target};
use super::{Api, ApiResult, filter};
use crate::http::{HttpError, Operator, PathPart, Query};
use axum::Extension;
use axum::extract::State;
use hosts::{Fleet, Host};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::packages::{
    MinionPackages, PackageHistoryPage, PackageSearchPage, PatchStatusPage,
};
use saltern_api_types::query::{
    PackageHistoryQuery, PackageListQuery, PackageSearchQuery, PatchStatusQuery,
};
use saltern_model::packages::HISTORY_CHANGES_MAX;
use saltern_store::view::{PackageMatch, PackageSearch, PackageSearchError};
use saltern_wire::target::Budget;
use saltern_wire::{LogicalTime, MinionId};
use std::sync::Arc;

/// The maximum number of versions in one page of a search.
const VERSIONS_MAX: usize = 1000;

/// The maximum number of minions that the versions in one page of a search have together, if the
/// page names them. Their ids take a few megabytes.
const NAMED_MINIONS_MAX: u64 = 100_000;

/// The maximum number of minions in one page of statuses. Each can name hundreds of services.
const STATUSES_MAX: usize = 500;

/// Handles `GET /v1/packages`: returns the packages whose name or source name matches a glob.
///
/// Fails with `Invalid` if the glob, the target or the limit is unusable, and with `Forbidden` if
/// the target needs pillar that the operator may not read.
pub async fn search(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<PackageSearchQuery>,
    _: Fresh,
) -> ApiResult<PackageSearchPage> {
    let limit = page_size(query.limit, VERSIONS_MAX)?;
    let pattern = filter::compile(&query.name, &mut Budget::small())?;
    let targeted = resolve_target(&api, &operator, &query.selection).await?;

    api.read_unpinned(move |api, tables| {
        let selected = hosts::select(tables, &operator.scope, targeted.as_ref());
        let minions = selected.iter().map(|(ordinal, _)| ordinal.0).collect();
        let find = |limit| {
            let after = query.after.as_deref();
            let search = PackageSearch { pattern: &pattern, minions: &minions, after, limit };
            tables.search_packages(&search, &mut Budget::full()).map_err(|error| match error {
                PackageSearchError::Store(error) => error.into(),
                PackageSearchError::Budget(over) => too_expensive(over),
            })
        };

        let mut found = find(limit)?;
        if query.minions
            && let Some(limit) = limit_for_names(&found.matches)
        {
            found = find(limit)?;
        }

        let fleet = Fleet::new(api, selected, found.summaries);
        let packages = fleet.group(found.matches, query.minions);
        Ok(PackageSearchPage { packages, overview: fleet.overview(), next: found.next })
    })
    .await
}

/// Handles `GET /v1/patch-status`: returns the status of each minion. It fails like [`search`].
pub async fn statuses(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<PatchStatusQuery>,
    _: Fresh,
) -> ApiResult<PatchStatusPage> {
    let limit = page_size(query.limit, STATUSES_MAX)?;
    let targeted = resolve_target(&api, &operator, &query.selection).await?;

    api.read_unpinned(move |api, tables| {
        let fleet = Fleet::read(api, &operator.scope, targeted.as_ref())?;
        let mut remaining = fleet.hosts.iter().filter(|host| {
            query.after.as_ref().is_none_or(|after| host.id > *after)
                && query.status.is_none_or(|wanted| host.status() == wanted)
        });

        let mut minions = Vec::new();
        for host in remaining.by_ref().take(limit) {
            minions.push(host.view(tables.package_details(host.ordinal)?));
        }

        let next = remaining.next().and(minions.last()).map(|last| last.id.clone());
        Ok(PatchStatusPage { minions, overview: fleet.overview(), next })
    })
    .await
}

/// Handles `GET /v1/minions/{id}/packages`: returns a minion's packages with their updates. The
/// limits of a report bound the list.
///
/// Fails if the id is malformed or the operator may not read the minion, and with `NotFound` if its
/// key is not accepted.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Query(query): Query<PackageListQuery>,
    _: Fresh,
) -> ApiResult<MinionPackages> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;

    api.read_unpinned(move |api, tables| {
        let ordinal = require_accepted(tables, &id)?;
        let stored = tables.host_packages(ordinal)?;
        let host = Host::new(api, ordinal, id, stored.summary);

        let mut packages = host.packages(stored.installed, &stored.updates);
        packages.retain(|package| !query.updates || package.update.is_some());
        Ok(MinionPackages { minion: host.view(stored.details), packages })
    })
    .await
}

/// Handles `GET /v1/minions/{id}/package-history`: returns the changes to a minion's packages,
/// newest first. It fails like [`list`], and with `Invalid` if the limit is unusable.
pub async fn history(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    Query(query): Query<PackageHistoryQuery>,
    _: Fresh,
) -> ApiResult<PackageHistoryPage> {
    let id = MinionId::new(id)?;
    operator.require_read(&id)?;
    let limit = page_size(query.limit, HISTORY_CHANGES_MAX)?;

    let now_us = api.consensus.now().unix_micros();
    let since_us = query.since_ms.map(|ms| now_us.saturating_sub(ms.saturating_mul(1000)));
    let since = query.since.max(since_us.map(LogicalTime::from_unix_micros));

    api.read_unpinned(move |api, tables| {
        let ordinal = require_accepted(tables, &id)?;
        let host = Host::new(api, ordinal, id, tables.package_summary(ordinal)?);
        let minion = host.view(tables.package_details(ordinal)?);
        let history = tables.package_history(ordinal, since, query.before, limit)?;
        Ok(PackageHistoryPage { minion, changes: history.changes, next: history.next })
    })
    .await
}

/// Returns the number of the first versions in `matches` whose minions one page can name. Returns
/// `None` if it can name those of all.
fn limit_for_names(matches: &[PackageMatch]) -> Option<usize> {
    let mut named = 0;
    for (count, version) in matches.chunk_by(|one, next| one.package == next.package).enumerate() {
        named += version.iter().map(|one| one.minions.len()).sum::<u64>();
        if named > NAMED_MINIONS_MAX {
            return Some(count.max(1));
        }
    }
    None
}

/// Returns `limit`, which is `limit_max` by default. Fails with `Invalid` if it is out of range.
fn page_size(limit: Option<usize>, limit_max: usize) -> Result<usize, HttpError> {
    let limit = limit.unwrap_or(limit_max);
    if !(1..=limit_max).contains(&limit) {
        let message = format!("invalid limit {limit}; request from 1 to {limit_max} per page");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    Ok(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::packages::InstalledPackage;

    #[test]
    fn a_page_is_shortened_only_if_it_would_name_too_many_minions() {
        let limit = |minions: u32| {
            let version = |number: usize| PackageMatch {
                package: InstalledPackage { version: number.to_string(), ..Default::default() },
                update: None,
                minions: (0..minions).collect(),
            };
            limit_for_names(&(0..VERSIONS_MAX).map(version).collect::<Vec<_>>())
        };

        assert_eq!(limit(1), None);
        assert_eq!(limit(6000), Some(16));
    }
}
