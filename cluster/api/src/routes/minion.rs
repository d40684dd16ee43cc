//! Minions: who is accepted, and where each one is.

use super::{Answered, Api};
use crate::http::{HttpError, Operator, PathPart};
use crate::routes::extract::Fresh;
use axum::Extension;
use axum::extract::State;
use saltern_wire::api::{ApiErrorCode, MinionList, MinionView};
use saltern_wire::key::KeyState;
use saltern_wire::master::{MasterList, master_name};
use saltern_wire::{MinionId, Ordinal};
use std::sync::Arc;

/// Jobs that are looked through for the last one of each minion, newest first: some ten
/// milliseconds of one core, if there is a minion that none of them is for.
const JOBS_LOOKED_AT_MAX: usize = 1_000;

/// `GET /v1/minions`
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> Answered<MinionList> {
    api.read(move |api, state| {
        let master_list = api.master_list();
        let last = state.newest_jobs_of(&state.accepted_ordinals(), JOBS_LOOKED_AT_MAX)?;
        let view = |(ordinal, id)| MinionView {
            last_job: last.get(&ordinal).copied(),
            ..view(api, master_list.as_ref(), ordinal, id)
        };
        let seen = state.accepted().into_iter().filter(|(_, id)| operator.sees(id));
        let mut minions: Vec<MinionView> = seen.map(view).collect();
        minions.sort_by(|one, other| one.id.cmp(&other.id));
        let coverage = api.presence.coverage();
        Ok(MinionList { minions, masters_heard: coverage.heard, masters_all: coverage.all })
    })
    .await
}

/// `GET /v1/minions/{id}`
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(id): PathPart,
    _: Fresh,
) -> Answered<MinionView> {
    let id = MinionId::new(id)?;
    operator.look_at(&id)?;

    api.read(move |api, state| {
        let Some(ordinal) = state.ordinal_of(&id) else {
            let message = match state.key(&id).map(|key| key.state) {
                None | Some(KeyState::Denied | KeyState::Accepted) => {
                    format!("there is no minion {id}")
                }
                Some(KeyState::Pending) => {
                    format!("the key of {id} is not accepted yet: `saltern key accept {id}`")
                }
                Some(KeyState::Rejected) => format!("the key of {id} is rejected"),
            };
            return Err(HttpError::new(ApiErrorCode::NotFound, message));
        };

        let mut view = view(api, api.master_list().as_ref(), ordinal, id.clone());
        let own = std::iter::once(ordinal.0).collect();
        view.coverage = Some(api.presence.coverage().into());
        view.last_job = state.newest_jobs_of(&own, JOBS_LOOKED_AT_MAX)?.remove(&ordinal);
        if let Some(facts) = state.facts(&id)? {
            view.version.get_or_insert(facts.version);
            view.grains = Some(facts.facts);
        }

        Ok(view)
    })
    .await
}

fn view(api: &Api, master_list: Option<&MasterList>, ordinal: Ordinal, id: MinionId) -> MinionView {
    let whereabouts = api.presence.where_is(&id);
    MinionView {
        cloned: api.consensus.tables().cloned_since(&id),
        storage_error: whereabouts.trouble,
        fanout_error: whereabouts.fanout_error,
        congestion_refusal: whereabouts.congestion_refusal,
        id,
        ordinal,
        presence: whereabouts.presence,
        master: whereabouts.master.map(|master| master_name(master_list, master)),
        since: whereabouts.since,
        version: whereabouts.version,
        round_trip_us: whereabouts.round_trip_us,
        last_job: None,
        grains: None,
        coverage: None,
    }
}
