//! The route through which an operator moves minions to another master.
//!
//! ```text
//!   MoveRequest ─▶ check the destination ─▶ locate each minion
//!               ─▶ send the request through each minion's current master ─▶ MoveAnswer
//! ```
//!
//! The minion performs the move itself. It connects to the new master first, and stays where it is
//! if it cannot reach one. The response is therefore sent as soon as every minion has been told to
//! move, and the client polls for the result.
//!
//! A move changes no replicated state. A minion that is no longer at the master named in the
//! request counts as moved, and is not told again.

use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::moves::{
    MOVES_MAX, MoveRequest, MoveResponse, STOCK_CANNOT_MOVE, UnmovedMinion,
};
use saltern_api_types::{ApiErrorCode, Presence};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::presence::DispatchOutcome;
use saltern_wire::master::{MasterList, MasterState, master_name};
use saltern_wire::{MasterId, MinionId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that another master may take to tell its minions to move to a different master.
/// This covers two of the longest supported round trips, and is less than a client waits before it
/// tries another master.
const DISPATCH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A reason for rejecting an entire request to move minions to another master.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum MoveError {
    #[error(
        "cannot move {0} minions in one request: this exceeds the limit of {MOVES_MAX}; move fewer \
         at a time"
    )]
    TooMany(usize),
    #[error("master {wanted:?} not found; the masters are {known}")]
    NoSuchMaster { wanted: String, known: String },
    #[error(
        "cannot move minions to master {0}: it is still joining; wait until `saltern cluster \
         status` shows it as active"
    )]
    Joining(String),
    #[error(
        "cannot move minions to master {0}: it is draining; choose another master, or run \
         `saltern cluster undrain {0}`"
    )]
    Draining(String),
    #[error(
        "cannot move minions to master {0}: it is unreachable; check `saltern cluster status`, \
         and choose another master or omit --to"
    )]
    Down(String),
}

impl MoveError {
    fn code(&self) -> ApiErrorCode {
        match self {
            Self::TooMany(_) => ApiErrorCode::Invalid,
            Self::NoSuchMaster { .. } => ApiErrorCode::NotFound,
            Self::Joining(_) | Self::Draining(_) | Self::Down(_) => ApiErrorCode::Conflict,
        }
    }
}

impl From<MoveError> for HttpError {
    fn from(error: MoveError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// Resolves `wanted`, a master's name or numeric id, to the master that minions should move to.
///
/// Fails if there is no such master, or if it is joining, draining or not responsive.
fn resolve_destination(
    master_list: &MasterList,
    wanted: &str,
    is_responsive: impl Fn(MasterId) -> bool,
) -> Result<MasterId, MoveError> {
    let by_name = master_list.masters.iter().find(|master| master.name == wanted);
    let by_id = || master_list.masters.iter().find(|master| master.id.to_string() == wanted);
    let Some(master) = by_name.or_else(by_id) else {
        let known: Vec<&str> =
            master_list.masters.iter().map(|master| master.name.as_str()).collect();
        return Err(MoveError::NoSuchMaster { wanted: wanted.into(), known: known.join(", ") });
    };

    match master.state {
        MasterState::Joining => Err(MoveError::Joining(master.name.clone())),
        MasterState::Draining => Err(MoveError::Draining(master.name.clone())),
        MasterState::Active if !is_responsive(master.id) => {
            Err(MoveError::Down(master.name.clone()))
        }
        MasterState::Active => Ok(master.id),
    }
}

/// Handles `POST /v1/moves`: tells minions to move to another master, and reports which were told,
/// have moved or are staying. If `request.ask` is false, only reports the progress of an earlier
/// request.
///
/// Fails if there are too many minions, if this master has no master list yet, or if the
/// destination is unknown or cannot take minions.
pub async fn move_minions(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    JsonBody(request): JsonBody<MoveRequest>,
) -> ApiResult<MoveResponse> {
    if request.minions.len() > MOVES_MAX {
        return Err(MoveError::TooMany(request.minions.len()).into());
    }

    let message =
        "this master has not caught up with the cluster yet; try again, or use another master";
    let master_list =
        api.master_list().ok_or_else(|| HttpError::new(ApiErrorCode::NoQuorum, message))?;

    // Before sending minions to a specific master, probe the masters for an up-to-date status.
    let own_id = api.consensus.id();
    let unresponsive = if request.ask && request.to.is_some() {
        super::cluster::probe_members(&api).await.unresponsive
    } else {
        Vec::new()
    };
    let responding_peers = api.consensus.responding_peers();
    let is_responsive =
        |id| id == own_id || (responding_peers.contains(&id) && !unresponsive.contains(&id));

    // A client that only polls wants the result even if the destination has died meanwhile.
    let to = match &request.to {
        Some(wanted) if request.ask => {
            Some(resolve_destination(&master_list, wanted, is_responsive)?)
        }
        Some(wanted) => Some(resolve_destination(&master_list, wanted, |_| true)?),
        None => None,
    };

    // Locate each minion, and group those that still have to move by their current master.
    let mut response = MoveResponse::default();
    let mut to_move: BTreeMap<MasterId, Vec<(Ordinal, MinionId)>> = BTreeMap::new();
    for (minion, from) in &request.minions {
        match move_status(&api, &master_list, minion, from, to) {
            MoveStatus::Moved(master) => drop(response.moved.insert(minion.clone(), master)),
            // The old master can report a minion's departure before the new one reports its
            // arrival, so a client that polls has to keep waiting.
            MoveStatus::Disconnected(_) if !request.ask => response.asked.push(minion.clone()),
            MoveStatus::Disconnected(reason) | MoveStatus::Unreachable(reason) => {
                response.stayed.push(UnmovedMinion { minion: minion.clone(), reason })
            }
            MoveStatus::Pending(..) if !request.ask => response.asked.push(minion.clone()),
            MoveStatus::Pending(master, ordinal) => {
                to_move.entry(master).or_default().push((ordinal, minion.clone()))
            }
        }
    }

    // Send the requests through all of those masters concurrently.
    let dispatches = to_move
        .into_iter()
        .map(|(master, minions)| dispatch_via(&api, &master_list, master, minions, to));
    for part in futures::future::join_all(dispatches).await {
        response.asked.extend(part.asked);
        response.stayed.extend(part.stayed);
    }

    response.asked.sort();
    response.stayed.sort_by(|one, other| one.minion.cmp(&other.minion));

    if request.ask {
        let asked = response.asked.len();
        let stayed = response.stayed.len();
        let target =
            format!("{asked} minions to {}", request.to.as_deref().unwrap_or("another master"));
        api.record_audit(&operator, "minion.move", &target, None).await;

        tracing::info!(
            asked,
            stayed,
            to = request.to,
            operator = operator.name,
            "requested minions to move to another master"
        );
    }

    Ok(api.answer(response))
}

/// The progress of one minion that an operator wants to move to another master.
enum MoveStatus {
    /// The minion is at the destination or, if none was given, has left its original master. Holds
    /// the name of its current master.
    Moved(String),
    /// No master reports a connection with the minion. Holds the reason to show.
    Disconnected(String),
    /// The minion cannot be told to move, for another reason.
    Unreachable(String),
    /// The minion is connected to the given master and still has to move.
    Pending(MasterId, Ordinal),
}

/// Determines from `minion`'s current connection whether it has moved to another master. `from`
/// names its original master, and `to` is the destination, or `None` if any other master will do.
fn move_status(
    api: &Api,
    master_list: &MasterList,
    minion: &MinionId,
    from: &str,
    to: Option<MasterId>,
) -> MoveStatus {
    let Some(ordinal) = api.consensus.tables().ordinal_of(minion) else {
        return MoveStatus::Unreachable("no accepted minion has this id".into());
    };
    if !super::minion::kind_of(api.consensus.tables(), minion).is_native() {
        return MoveStatus::Unreachable(STOCK_CANNOT_MOVE.into());
    }

    // Presence is `Unknown` if the master that would know about the minion does not respond.
    let whereabouts = api.presence.where_is(minion);
    let name = |master| master_name(Some(master_list), master);
    match (whereabouts.presence, whereabouts.master) {
        (Presence::Connected, Some(master)) => {
            let arrived = match to {
                Some(to) => master == to,
                None => name(master) != from,
            };
            if arrived {
                MoveStatus::Moved(name(master))
            } else {
                MoveStatus::Pending(master, ordinal)
            }
        }
        (Presence::Unknown, Some(master)) => MoveStatus::Unreachable(format!(
            "the minion's master, {}, is unreachable",
            name(master)
        )),
        (Presence::Unknown, None) => MoveStatus::Unreachable(
            "the minion's master is unknown, because a master is unreachable or this master has \
             just started; try again in a moment"
                .into(),
        ),
        (Presence::Connected | Presence::Disconnected, _) => match whereabouts.since {
            Some(since) => {
                let since = since.to_the_second();
                MoveStatus::Disconnected(format!("the minion has been disconnected since {since}"))
            }
            None => MoveStatus::Disconnected("the minion is not connected".into()),
        },
    }
}

/// Has `master` tell `minions`, which are connected to it, to move to the master `to`, or to any
/// other if that is `None`. Returns which minions were told, and why the others were not.
async fn dispatch_via(
    api: &Api,
    master_list: &MasterList,
    master: MasterId,
    minions: Vec<(Ordinal, MinionId)>,
    to: Option<MasterId>,
) -> MoveResponse {
    let ordinals: Vec<Ordinal> = minions.iter().map(|(ordinal, _)| *ordinal).collect();

    // Tell the minions directly if they are connected here. Otherwise forward the request over the
    // mesh, the connections between masters.
    let outcomes: Result<BTreeMap<Ordinal, DispatchOutcome>, String> = if master
        == api.consensus.id()
    {
        Ok(api.sessions.dispatch(&ordinals, to).into_iter().collect())
    } else {
        let request = Request::Dispatch { minions: ordinals, to };
        match api.consensus.mesh().call(master, Channel::Work, &request, DISPATCH_TIMEOUT).await {
            Ok(Response::Dispatched(outcomes)) => Ok(outcomes.into_iter().collect()),
            Ok(Response::Failed(cause)) => Err(cause),
            Ok(_) => Err("the minion's master sent an unexpected response (this is a bug, please \
                          report it)"
                .into()),
            Err(error) => Err(error.to_string()),
        }
    };

    // Sort the minions into those that were told to move and those that stay.
    let name = master_name(Some(master_list), master);
    let mut response = MoveResponse::default();
    for (ordinal, minion) in minions {
        let reason = match outcomes.as_ref().map(|outcomes| outcomes.get(&ordinal)) {
            Ok(Some(DispatchOutcome::Asked)) => {
                response.asked.push(minion);
                continue;
            }
            Ok(Some(DispatchOutcome::Absent) | None) => {
                format!(
                    "the minion has just disconnected from master {name}; check `saltern minion \
                     list` and try again"
                )
            }
            Err(cause) => {
                format!("cannot send the move request to the minion's master, {name}: {cause}")
            }
        };
        response.stayed.push(UnmovedMinion { minion, reason });
    }

    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::MemoryReplica;

    /// Checks the errors for moving minions to a master that is unknown, draining or unresponsive.
    #[test]
    fn unusable_destination_is_rejected_with_its_name_and_a_remedy() {
        // Of three masters, the first is healthy, the second draining and the third unresponsive.
        let tables = Arc::clone(MemoryReplica::bootstrap(3)[0].replica().tables());
        let mut master_list = tables.decoded_master_list().expect("a master list");
        master_list.masters[1].state = MasterState::Draining;
        let names: Vec<String> =
            master_list.masters.iter().map(|master| master.name.clone()).collect();
        let ids: Vec<MasterId> = master_list.masters.iter().map(|master| master.id).collect();
        let unresponsive = ids[2];
        let resolve =
            |wanted: &str| resolve_destination(&master_list, wanted, |id| id != unresponsive);

        assert_eq!(resolve(&names[0]), Ok(ids[0]));
        assert_eq!(resolve(&ids[0].to_string()), Ok(ids[0]), "by its number");

        // Each case has a destination, the expected error code, and parts of the expected message.
        for (wanted, code, fragments) in [
            ("m9", ApiErrorCode::NotFound, vec!["\"m9\"".to_owned(), names.join(", ")]),
            (
                &names[1],
                ApiErrorCode::Conflict,
                vec![format!("saltern cluster undrain {}", names[1])],
            ),
            (&names[2], ApiErrorCode::Conflict, vec![names[2].clone(), "omit --to".into()]),
        ] {
            let error = resolve(wanted).expect_err(wanted);
            assert_eq!(error.code(), code, "{wanted}");
            let message = error.to_string();
            assert!(fragments.iter().all(|fragment| message.contains(fragment)), "{message}");
        }
    }
}
