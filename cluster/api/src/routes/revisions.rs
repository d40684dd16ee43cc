//! Routes that show which revisions minions are on, and which minions lack one (ADR 127).

use super::extract::Fresh;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, Query};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::{EnvironmentQuery, MinionRevisionsQuery};
use saltern_api_types::revisions::{
    CURRENT_REVISION, GoodRunView, LackedRevision, MinionRevisions, MinionRevisionsPage,
    RevisionStatus, RevisionSummary, RunRevision,
};
use saltern_model::environment::FileRevision;
use saltern_model::lacking::WantedRevision;
use saltern_model::rollback::History;
use saltern_store::Tables;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::last_good::{DatedRevision, GoodRun, LastGood};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The size of the records after which a page ends, in bytes. Minions choose these sizes.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The size that each minion adds to a page besides its record, in bytes. It limits a page to about
/// 4,000 minions.
const MINION_BYTES: usize = 1024;

/// The maximum length of the names of SLS in one query, in bytes. Each minion may repeat them.
const SLS_BYTES_MAX: usize = 1024;

/// The status of each revision that the cluster has, by tree and environment.
pub(super) struct KnownRevisions(BTreeMap<(TreeKind, Environment, ObjectId), RevisionStatus>);

impl KnownRevisions {
    pub(super) fn of(tables: &Tables) -> Self {
        let mut known = BTreeMap::new();
        for record in tables.environments() {
            for revision in record.revisions() {
                let is_current = revision.commit == record.current.commit;
                let status =
                    if is_current { RevisionStatus::Current } else { RevisionStatus::NotCurrent };
                known.insert((record.tree, record.name.clone(), revision.commit), status);
            }
        }
        Self(known)
    }

    /// Converts the runs of `record` to their public form.
    pub(super) fn views(&self, record: LastGood) -> Vec<GoodRunView> {
        let view = |run: GoodRun| GoodRunView {
            sls: run.sls,
            is_highstate: run.is_highstate,
            files: self.with_status(TreeKind::Files, run.files),
            pillar: self.with_status(TreeKind::Pillar, run.pillar),
            job: run.job,
        };
        record.runs.into_iter().map(view).collect()
    }

    fn with_status(
        &self,
        tree: TreeKind,
        revisions: BTreeMap<Environment, DatedRevision>,
    ) -> BTreeMap<Environment, RunRevision> {
        let mut views = BTreeMap::new();
        for (environment, DatedRevision { commit, .. }) in revisions {
            let status = self.0.get(&(tree, environment.clone(), commit)).copied();
            let status = status.unwrap_or(RevisionStatus::Unknown);
            views.insert(environment, RunRevision { commit, status });
        }
        views
    }
}

/// Handles `GET /v1/minion-revisions`: returns one page of the last good revisions of the minions
/// that match the query and that the operator may read.
///
/// Fails with `Invalid` if the target or the SLS are unusable, with `NotFound` if the revision does
/// not exist, and with `Forbidden` if the target needs pillar that the operator may not read.
pub async fn of_minions(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(query): Query<MinionRevisionsQuery>,
    _: Fresh,
) -> ApiResult<MinionRevisionsPage> {
    let sls = sls_names(&query)?;
    let actor = operator.actor();
    let target = query.target();
    let targeted = api.jobs.resolve(Some(&actor), &target).await?.0;

    // Reading a whole fleet at one log index would hold up the applying of log entries.
    api.read_unpinned(move |_, tables| {
        let MinionRevisionsQuery { tree, environment, lacking, after, .. } = query;
        let lacked = lacking.map(|name| find_revision(tables, tree, &environment, &name));
        let lacked = lacked.transpose()?;
        let wanted = lacked.as_ref().map(|(revision, revisions)| WantedRevision {
            history: History { tree, environment: &environment, revisions },
            revision,
            sls: &sls,
        });

        let mut minions = tables.accepted();
        minions.retain(|(ordinal, id)| targeted.contains(ordinal.0) && operator.can_read(id));
        minions.sort_by(|one, other| one.1.cmp(&other.1));
        let mut page = MinionRevisionsPage {
            minions: Vec::new(),
            targeted: minions.len() as u64,
            lacking: wanted.map(|WantedRevision { revision, .. }| LackedRevision {
                commit: revision.commit,
                version: revision.version,
            }),
            next: None,
        };

        let known = KnownRevisions::of(tables);
        let mut page_bytes = 0;
        minions.retain(|(_, id)| after.as_ref().is_none_or(|after| id > after));
        for (ordinal, id) in minions {
            if page_bytes >= PAGE_BYTES_MAX {
                page.next = page.minions.last().map(|minion| minion.id.clone());
                break;
            }

            let record = tables.last_good(ordinal)?;
            let behind = match &wanted {
                Some(wanted) => wanted.sls_behind(&record),
                None => Some(BTreeSet::new()),
            };
            let Some(behind) = behind else { continue };

            page_bytes += MINION_BYTES + record.bytes();
            page.minions.push(MinionRevisions {
                id,
                runs: known.views(only_sls(record, &sls)),
                behind,
            });
        }
        Ok(page)
    })
    .await
}

/// Handles `GET /v1/files/summaries`: returns the revisions of an environment, each with the number
/// of its minions and its first changed files.
///
/// Fails if the environment does not exist.
pub async fn summaries(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    Query(EnvironmentQuery { tree, environment }): Query<EnvironmentQuery>,
    _: Fresh,
) -> ApiResult<Vec<RevisionSummary>> {
    let log = api.browser(&operator, tree, environment.clone()).log_with_changes().await?;

    api.read_unpinned(move |_, tables| {
        let mut summaries = Vec::new();
        for (revision, changed) in log {
            let minions = tables.hosts_on(tree, &environment, revision.commit);
            let minions = minions.iter().filter(|id| operator.can_read(id)).count() as u64;
            summaries.push(RevisionSummary { revision, minions, changed });
        }
        Ok(summaries)
    })
    .await
}

/// Returns the names of the SLS in `query`. Fails with `Invalid` if they are too long.
fn sls_names(query: &MinionRevisionsQuery) -> Result<BTreeSet<String>, HttpError> {
    let listed = query.sls.as_deref().unwrap_or_default();
    if listed.len() > SLS_BYTES_MAX {
        let message = format!("the names of the SLS exceed {SLS_BYTES_MAX} bytes; name fewer");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    let names = listed.split(',').map(str::trim).filter(|name| !name.is_empty());
    Ok(names.map(str::to_owned).collect())
}

/// Returns the revision of an environment that `name` selects, and all of its usable revisions.
///
/// Fails with `NotFound` if there is no such revision, and with `Invalid` if minions do not use the
/// tree.
fn find_revision(
    tables: &Tables,
    tree: TreeKind,
    environment: &Environment,
    name: &str,
) -> Result<(FileRevision, Vec<FileRevision>), HttpError> {
    if !matches!(tree, TreeKind::Files | TreeKind::Pillar) {
        let message = format!("minions have no revisions of the {tree} tree; name files or pillar");
        return Err(HttpError::new(ApiErrorCode::Invalid, message));
    }
    let Some(record) = tables.environment(tree, environment) else {
        let message = format!(
            "environment {tree}/{environment} not found; run `saltern files environments` to list \
             the environments"
        );
        return Err(HttpError::new(ApiErrorCode::NotFound, message));
    };

    let revisions: Vec<FileRevision> = record.revisions().cloned().collect();
    if name == CURRENT_REVISION {
        return Ok((record.current, revisions));
    }
    let history = History { tree, environment, revisions: &revisions };
    let found = history.find(name).cloned();
    let found = found.map_err(|error| HttpError::new(ApiErrorCode::NotFound, error.to_string()))?;
    Ok((found, revisions))
}

/// Returns the part of `record` that concerns the SLS `names`, or all of it if there are none.
fn only_sls(mut record: LastGood, names: &BTreeSet<String>) -> LastGood {
    if names.is_empty() {
        return record;
    }

    for run in &mut record.runs {
        run.is_highstate = false;
        run.sls.retain(|_, sls| {
            sls.retain(|name| names.contains(name));
            !sls.is_empty()
        });
    }
    record.runs.retain(|run| !run.sls.is_empty());
    record
}
