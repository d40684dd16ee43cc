//! Minions that an operator sends to another master.
//!
//! ```text
//!   MoveRequest ─▶ destination (is there one, does it take minions?) ─▶ where is each? ─▶ ask the master that has it ─▶ MoveAnswer
//! ```
//!
//! The minion decides: it connects to the other master first, and stays where it is if it reaches
//! none. So the request is answered once every minion was asked, and the client polls for the
//! result.
//!
//! **Invariants.** Nothing is written. A minion that is not where the request says has moved, and
//! is not asked again.

use super::{Answered, Api};
use crate::http::{HttpError, JsonBody, Operator};
use axum::Extension;
use axum::extract::State;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::presence::Dispatch;
use saltern_wire::api::moves::{MOVES_MAX, MoveAnswer, MoveRequest, Stayed};
use saltern_wire::api::{ApiErrorCode, Presence};
use saltern_wire::master::{MasterList, MasterState, master_name};
use saltern_wire::{MasterId, MinionId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long another master may take to ask its minions: two of the longest round trips, and less
/// than a client is silent before it asks another master.
const ASK_WITHIN: Duration = Duration::from_millis(1_500);

/// Why no minion is moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum MoveError {
    #[error("{0} minions are too many at once: at most {MOVES_MAX}")]
    TooMany(usize),
    #[error("there is no master {wanted:?}; there are {known}")]
    NoSuchMaster { wanted: String, known: String },
    #[error(
        "master {0} is still joining: it takes minions once `saltern cluster status` calls it \
         active"
    )]
    Joining(String),
    #[error(
        "master {0} is draining and takes no minions: choose another one, \
         or let it take minions again with `saltern cluster undrain {0}`"
    )]
    Draining(String),
    #[error(
        "master {0} does not answer: choose another one, or leave --to away and each minion \
         chooses; for the cause, see `saltern cluster status`"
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

/// The master that `wanted` names, if it takes minions.
fn destination(
    master_list: &MasterList,
    wanted: &str,
    answers: impl Fn(MasterId) -> bool,
) -> Result<MasterId, MoveError> {
    let named = master_list.masters.iter().find(|master| master.name == wanted);
    let numbered = || master_list.masters.iter().find(|master| master.id.to_string() == wanted);
    let Some(master) = named.or_else(numbered) else {
        let known: Vec<&str> =
            master_list.masters.iter().map(|master| master.name.as_str()).collect();
        return Err(MoveError::NoSuchMaster { wanted: wanted.into(), known: known.join(", ") });
    };

    match master.state {
        MasterState::Joining => Err(MoveError::Joining(master.name.clone())),
        MasterState::Draining => Err(MoveError::Draining(master.name.clone())),
        MasterState::Active if !answers(master.id) => Err(MoveError::Down(master.name.clone())),
        MasterState::Active => Ok(master.id),
    }
}

/// `POST /v1/moves`
pub async fn ask(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    JsonBody(request): JsonBody<MoveRequest>,
) -> Answered<MoveAnswer> {
    if request.minions.len() > MOVES_MAX {
        return Err(MoveError::TooMany(request.minions.len()).into());
    }

    let message =
        "this master has not caught up with its cluster yet: try again, or ask another one";
    let master_list =
        api.master_list().ok_or_else(|| HttpError::new(ApiErrorCode::NoQuorum, message))?;
    let own = api.consensus.id();
    let silent = if request.ask && request.to.is_some() {
        super::cluster::probe_members(&api).await.silent
    } else {
        Vec::new()
    };
    let answering = api.consensus.answering();
    let answers = |id| id == own || (answering.contains(&id) && !silent.contains(&id));

    // Who only looks wants to know how it went, also if the other master has died meanwhile.
    let to = match &request.to {
        Some(wanted) if request.ask => Some(destination(&master_list, wanted, answers)?),
        Some(wanted) => Some(destination(&master_list, wanted, |_| true)?),
        None => None,
    };

    let mut answer = MoveAnswer::default();
    let mut asked: BTreeMap<MasterId, Vec<(Ordinal, MinionId)>> = BTreeMap::new();
    for (minion, from) in &request.minions {
        match look(&api, &master_list, minion, from, to) {
            Found::Moved(master) => drop(answer.moved.insert(minion.clone(), master)),
            Found::Stays(reason) => answer.stayed.push(Stayed { minion: minion.clone(), reason }),
            Found::Here(..) if !request.ask => answer.asked.push(minion.clone()),
            Found::Here(master, ordinal) => {
                asked.entry(master).or_default().push((ordinal, minion.clone()))
            }
        }
    }

    let asking =
        asked.into_iter().map(|(master, minions)| ask_at(&api, &master_list, master, minions, to));
    for part in futures::future::join_all(asking).await {
        answer.asked.extend(part.asked);
        answer.stayed.extend(part.stayed);
    }

    answer.asked.sort();
    answer.stayed.sort_by(|one, other| one.minion.cmp(&other.minion));

    if request.ask {
        let asked = answer.asked.len();
        let stayed = answer.stayed.len();
        let target =
            format!("{asked} minions to {}", request.to.as_deref().unwrap_or("another master"));
        api.note(&operator, "minion.move", &target, None).await;

        tracing::info!(
            asked,
            stayed,
            to = request.to,
            operator = operator.name,
            "minions are asked to move"
        );
    }

    Ok(api.answer(answer))
}

/// Where a minion is that is to move.
enum Found {
    /// Where it is to be, or at least not where it was.
    Moved(String),
    /// It cannot be asked.
    Stays(String),
    /// It is attached here and is to leave.
    Here(MasterId, Ordinal),
}

fn look(
    api: &Api,
    master_list: &MasterList,
    minion: &MinionId,
    from: &str,
    to: Option<MasterId>,
) -> Found {
    let Some(ordinal) = api.consensus.tables().ordinal_of(minion) else {
        return Found::Stays("no minion of this name is accepted".into());
    };

    let whereabouts = api.presence.where_is(minion);
    let name = |master| master_name(Some(master_list), master);
    match (whereabouts.presence, whereabouts.master) {
        (Presence::Connected, Some(master)) => {
            let arrived = match to {
                Some(to) => master == to,
                None => name(master) != from,
            };
            if arrived { Found::Moved(name(master)) } else { Found::Here(master, ordinal) }
        }
        (Presence::Unknown, Some(master)) => {
            Found::Stays(format!("its master, {}, does not answer", name(master)))
        }
        (Presence::Unknown, None) => Found::Stays(
            "its location is unknown: a master does not answer, or this one has just started; \
             ask again in a moment"
                .into(),
        ),
        (Presence::Connected | Presence::Disconnected, _) => match whereabouts.since {
            Some(since) => Found::Stays(format!("it is disconnected since {since}")),
            None => Found::Stays("it is not connected".into()),
        },
    }
}

/// Has the master that they are attached to ask these minions.
async fn ask_at(
    api: &Api,
    master_list: &MasterList,
    master: MasterId,
    minions: Vec<(Ordinal, MinionId)>,
    to: Option<MasterId>,
) -> MoveAnswer {
    let ordinals: Vec<Ordinal> = minions.iter().map(|(ordinal, _)| *ordinal).collect();
    let verdicts: Result<BTreeMap<Ordinal, Dispatch>, String> = if master == api.consensus.id() {
        Ok(api.sessions.dispatch(&ordinals, to).into_iter().collect())
    } else {
        let request = Request::Dispatch { minions: ordinals, to };
        match api.consensus.mesh().ask(master, Channel::Work, &request, ASK_WITHIN).await {
            Ok(Response::Dispatched(verdicts)) => Ok(verdicts.into_iter().collect()),
            Ok(Response::Failed(cause)) => Err(cause),
            Ok(_) => Err("it answered something else".into()),
            Err(error) => Err(error.to_string()),
        }
    };

    let name = master_name(Some(master_list), master);
    let mut answer = MoveAnswer::default();
    for (ordinal, minion) in minions {
        let reason = match verdicts.as_ref().map(|verdicts| verdicts.get(&ordinal)) {
            Ok(Some(Dispatch::Asked)) => {
                answer.asked.push(minion);
                continue;
            }
            Ok(Some(Dispatch::Absent) | None) => {
                format!("it has just left {name}: look where it is, and ask again")
            }
            Err(cause) => format!("its master, {name}, did not take the request: {cause}"),
        };
        answer.stayed.push(Stayed { minion, reason });
    }

    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::MemoryReplica;

    #[test]
    fn a_destination_that_takes_no_minions_is_refused_with_its_name_and_a_way_out() {
        let state = Arc::clone(MemoryReplica::bootstrap(3)[0].replica().tables());
        let signed = state.master_list().expect("a directory");
        let mut master_list = signed.peek().expect("a directory");
        master_list.masters[1].state = MasterState::Draining;
        let names: Vec<String> =
            master_list.masters.iter().map(|master| master.name.clone()).collect();
        let ids: Vec<MasterId> = master_list.masters.iter().map(|master| master.id).collect();
        let silent = ids[2];
        let to = |wanted: &str| destination(&master_list, wanted, |id| id != silent);
        assert_eq!(to(&names[0]), Ok(ids[0]));
        assert_eq!(to(&ids[0].to_string()), Ok(ids[0]), "by its number");

        for (wanted, code, words) in [
            ("m9", ApiErrorCode::NotFound, vec!["\"m9\"".to_owned(), names.join(", ")]),
            (
                &names[1],
                ApiErrorCode::Conflict,
                vec![format!("saltern cluster undrain {}", names[1])],
            ),
            (&names[2], ApiErrorCode::Conflict, vec![names[2].clone(), "leave --to away".into()]),
        ] {
            let error = to(wanted).expect_err(wanted);
            assert_eq!(error.code(), code, "{wanted}");
            let said = error.to_string();
            assert!(words.iter().all(|words| said.contains(words)), "{said}");
        }
    }
}
