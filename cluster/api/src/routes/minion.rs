//! Routes that show the accepted minions and the master that each is connected to.

use super::host::HostReader;
use super::revisions::KnownRevisions;
use super::{Api, ApiResult};
use crate::http::{HttpError, Operator, PathPart};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{ApiErrorCode, MinionList, MinionView};
use saltern_model::key::KeyState;
use saltern_store::Tables;
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::stock::MinionKind;
use saltern_wire::{MinionId, Ordinal};
use std::sync::Arc;

/// The maximum number of jobs that are scanned, newest first, to find each minion's last job. A
/// full scan takes about ten milliseconds of CPU time, and happens if some minion is targeted by
/// none of the jobs.
const JOBS_SCANNED_MAX: usize = 1_000;

/// Handles `GET /v1/minions`: returns the accepted minions that the operator may read, sorted by
/// id.
///
/// Fails if the tables cannot be read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<MinionList> {
    api.read(move |api, tables| {
        let master_list = api.master_list();
        let last_jobs = tables.newest_jobs_of(&tables.accepted_ordinals(), JOBS_SCANNED_MAX)?;
        let view = |(ordinal, id)| MinionView {
            last_job: last_jobs.get(&ordinal).copied(),
            ..minion_view(api, master_list.as_ref(), ordinal, id)
        };

        let readable = tables.accepted().into_iter().filter(|(_, id)| operator.can_read(id));
        let mut minions: Vec<MinionView> = readable.map(view).collect();
        let reader = HostReader::new(api, tables);
        for minion in &mut minions {
            minion.conditions = reader.view(minion.ordinal, minion.id.clone())?.conditions;
        }
        minions.sort_by(|one, other| one.id.cmp(&other.id));

        let coverage = api.presence.coverage();
        Ok(MinionList { minions, masters_heard: coverage.responsive, masters_all: coverage.all })
    })
    .await
}

/// Handles `GET /v1/minions/{id}`: returns one minion with its presence, last job and grains.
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
        let mut view = minion_view(api, api.master_list().as_ref(), ordinal, id.clone());
        let only_this_minion = std::iter::once(ordinal.0).collect();
        view.conditions = HostReader::new(api, tables).view(ordinal, id.clone())?.conditions;
        view.coverage = Some(api.presence.coverage().into());
        view.last_job =
            tables.newest_jobs_of(&only_this_minion, JOBS_SCANNED_MAX)?.remove(&ordinal);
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

/// Builds a minion's API representation from what is known about its connection. The caller fills
/// in the conditions, the last job, the grains and the coverage (how many masters currently report
/// their minions).
pub fn minion_view(
    api: &Api,
    master_list: Option<&MasterList>,
    ordinal: Ordinal,
    id: MinionId,
) -> MinionView {
    let whereabouts = api.presence.where_is(&id);
    let stock_reports = api.presence.stock_reports(&id);
    MinionView {
        kind: kind_of(api.consensus.tables(), &id),
        stock: whereabouts.master.and_then(|master| stock_reports.get(&master).copied()),
        masters: stock_reports.keys().map(|master| master_name(master_list, *master)).collect(),
        cloned: api.consensus.tables().cloned_since(&id),
        freezes: api.consensus.tables().freezes_of(ordinal),
        // An unreadable row makes the store report itself as broken, so it is not hidden here.
        events_throttled: api.consensus.tables().events_throttled(ordinal).unwrap_or_default(),
        storage_error: whereabouts.trouble,
        fanout_error: whereabouts.fanout_error,
        transport: whereabouts.transport,
        problems: whereabouts.problems,
        congestion_refusal: whereabouts.congestion_refusal,
        id,
        ordinal,
        presence: whereabouts.presence,
        master: whereabouts.master.map(|master| master_name(master_list, master)),
        since: whereabouts.since,
        version: whereabouts.version,
        round_trip_us: whereabouts.round_trip_us,
        conditions: Vec::new(),
        last_job: None,
        last_good: None,
        grains: None,
        coverage: None,
    }
}
