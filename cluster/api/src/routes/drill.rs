//! `GET` and `POST /v1/drill`: what a drill's coordinator asks of this master.
//!
//! Every request is for this master alone. The caller must be an admin, and the replicated setting
//! `drills_allowed` must be on; to end what was begun, neither setting nor quorum is needed.

use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{Fresh, RequestName};
use crate::routes::{Answered, Api};
use axum::Extension;
use axum::extract::State;
use saltern_consensus::handle::ProposeRequest;
use saltern_members::drill::active_faults::Suffered;
use saltern_members::drill::{Drill, down, shared_name};
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::drill::{DrillRequest, DrillView, Fault, FaultView, LeaseView};
use saltern_wire::cast;
use saltern_wire::{LogIndex, MasterId, MinionId, Ordinal};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The setting that allows drills.
const ALLOWS: &str = "drills_allowed";

/// How long a master that is to be gone answers first, so that the coordinator hears that it was
/// struck.
const ANSWER_FIRST: Duration = Duration::from_millis(50);

/// `GET /v1/drill`
pub async fn show(State(api): State<Arc<Api>>, _: Fresh) -> Answered<DrillView> {
    let drill = of(&api)?.clone();
    api.read(move |api, _| Ok(view(api, &drill, None))).await
}

/// `POST /v1/drill`
pub async fn ask(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    name: RequestName,
    JsonBody(request): JsonBody<DrillRequest>,
) -> Answered<DrillView> {
    let drill = of(&api)?.clone();
    let mut committed = None;
    match request {
        DrillRequest::Begin { drill: id, title, lease_ms } => {
            require_allowed(&api)?;
            drill.with(|active_faults, now| active_faults.begin(&id, &title, lease_ms, now))?;

            tracing::warn!(
                drill = id,
                title,
                operator = operator.name,
                "this master takes part in a drill"
            );

            let name = shared_name(&["begin", &id]);
            api.note_under(Some(name), &operator, "drill.begin", &format!("{title} ({id})"), None)
                .await;
        }
        DrillRequest::Renew { drill: id, title, lease_ms, undo_list } => {
            require_allowed(&api)?;
            drill.with(|active_faults, now| {
                active_faults.renew(&id, &title, lease_ms, undo_list, now)
            })?;
        }
        DrillRequest::Inject { drill: id, fault, duration_ms } => {
            require_allowed(&api)?;
            let peers = peers(&api, &fault)?;
            drill.with(|active_faults, now| {
                active_faults.strike(&id, fault.clone(), peers, duration_ms, now)
            })?;

            tracing::warn!(
                drill = id,
                fault = fault.name(),
                duration_ms,
                operator = operator.name,
                "a drill strikes this master"
            );
            perform(&api, &drill, &fault);
        }
        DrillRequest::Revert { drill: id } => {
            drill.with(|active_faults, now| active_faults.revert(&id, now))?;
            tracing::warn!(
                drill = id,
                operator = operator.name,
                "a drill's faults are reverted here"
            );
        }
        DrillRequest::End { drill: id } => {
            drill.with(|active_faults, now| active_faults.end(&id, now));
            tracing::warn!(drill = id, operator = operator.name, "a drill is over here");
        }
        DrillRequest::Canary { drill: id, value } => {
            drill.with(|active_faults, now| active_faults.require(&id, now))?;
            let name = name.bind(&api, &operator, "drill.canary", &(&id, value))?;
            let command = Command::Settings(SettingsCommand::Set {
                name: "drill_canary".into(),
                value: json!(value),
            });

            // Without an actor: the audit log has room for what people do, and an hour of canary
            // writes would fill it.
            let write = ProposeRequest::control(command).with_id(name).within(api.left());
            let entry = api.consensus.propose(write).await?;
            entry.applied?;
            committed = Some(entry.revision);
        }
    }

    Ok(api.answer(view(&api, &drill, committed)))
}

fn of(api: &Api) -> Result<&Drill, HttpError> {
    let message =
        "this master is not one that drills can be made with: it runs inside another program";
    api.drill.as_ref().ok_or_else(|| HttpError::new(ApiErrorCode::Conflict, message))
}

fn require_allowed(api: &Api) -> Result<(), HttpError> {
    if api.consensus.tables().settings().drills_allowed {
        return Ok(());
    }

    let message = format!(
        "this cluster allows no drills: `saltern config set {ALLOWS} true`, \
         and false when you are done"
    );
    Err(HttpError::new(ApiErrorCode::Denied, message))
}

/// The masters that a fault names.
fn peers(api: &Api, fault: &Fault) -> Result<Vec<MasterId>, HttpError> {
    let names = match fault {
        Fault::Cut { peers, .. } | Fault::Slow { peers, .. } => peers,
        Fault::Crash { .. }
        | Fault::Freeze { .. }
        | Fault::Restart {}
        | Fault::Disk { .. }
        | Fault::Clock { .. } => {
            return Ok(Vec::new());
        }
    };

    let master_list = api.master_list().ok_or_else(|| {
        let message =
            "this master has not caught up with its cluster yet: try again, or ask another one";
        HttpError::new(ApiErrorCode::NoQuorum, message)
    })?;

    let find = |name: &String| {
        let found = master_list.masters.iter().find(|master| master.name == *name);
        found.map(|master| master.id).filter(|id| *id != api.consensus.id()).ok_or_else(|| {
            let known: Vec<&str> =
                master_list.masters.iter().map(|master| master.name.as_str()).collect();
            let message = format!(
                "{name:?} is no other master of this cluster: there are {}",
                known.join(", ")
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        })
    };

    names.iter().map(find).collect()
}

/// Applies a fault to the process. Links read the active faults themselves.
fn perform(api: &Arc<Api>, drill: &Drill, fault: &Fault) {
    let fault = match fault {
        Fault::Crash { .. } | Fault::Freeze { .. } | Fault::Restart {} => fault.clone(),
        Fault::Cut { .. } | Fault::Slow { .. } | Fault::Disk { .. } | Fault::Clock { .. } => return,
    };

    let api = Arc::clone(api);
    let drill = drill.clone();
    let tasks = api.tasks.clone();
    tasks.spawn(async move {
        tokio::time::sleep(ANSWER_FIRST).await;
        match fault {
            Fault::Crash { down_ms } => {
                let error = down::exec_again(Some(Duration::from_millis(down_ms)));
                tracing::error!(%error, "a drill failed to crash this master");
            }
            Fault::Freeze { duration_ms } => match down::freeze(Duration::from_millis(duration_ms))
                .await
            {
                Ok(()) => {
                    tracing::warn!(duration_ms, "this master was frozen by a drill, and goes on")
                }
                Err(error) => tracing::error!(%error, "a drill failed to freeze this master"),
            },
            Fault::Restart {} => {
                drill.start_anew();
                api.leave.cancel();
            }
            Fault::Cut { .. } | Fault::Slow { .. } | Fault::Disk { .. } | Fault::Clock { .. } => {}
        }
    });
}

fn view(api: &Api, drill: &Drill, committed: Option<LogIndex>) -> DrillView {
    let settings = api.consensus.tables().settings();
    let room = api.consensus.space().room();

    let left = |until: Duration, now: Duration| cast::millis(until.saturating_sub(now));
    let (lease, faults, owes, reverted_alone) = drill.with(|active_faults, now| {
        active_faults.handle_time(now);
        let lease = active_faults.lease().map(|lease| LeaseView {
            drill: lease.drill.clone(),
            title: lease.title.clone(),
            remaining_ms: left(lease.until, now),
        });
        let shown = |suffered: &Suffered| FaultView {
            fault: suffered.fault.clone(),
            remaining_ms: left(suffered.until, now),
        };

        (
            lease,
            active_faults.suffered().iter().map(shown).collect(),
            active_faults.owes(),
            active_faults.reverted_alone(),
        )
    });

    DrillView {
        allowed: settings.drills_allowed,
        started_us: drill.life(),
        lease,
        faults,
        pending_undos: owes,
        unaccepted_minions: strays(api),
        auto_reverts: reverted_alone,
        checks: api.consensus.own_checks(),
        canary: settings.drill_canary,
        committed,
        free_space_percent: percent(room.free_bytes, room.reserve_bytes),
        digest: digest(api),
    }
}

/// Minions that have a seat at this master and are not accepted, as its own tables have it.
fn strays(api: &Api) -> Vec<MinionId> {
    let strays = api.sessions.roster().ordinals() - api.consensus.tables().accepted_ordinals();
    strays.iter().filter_map(|ordinal| api.consensus.tables().name_of(Ordinal(ordinal))).collect()
}

/// `free` in hundredths of `reserve`.
fn percent(free: u64, reserve: u64) -> u64 {
    let hundredths = u128::from(free) * 100 / u128::from(reserve.max(1));
    cast::saturating::<u64>(hundredths)
}

/// A digest of the replicated settings and of the master list's number.
fn digest(api: &Api) -> String {
    let mut settings = serde_json::to_value(api.consensus.tables().settings()).unwrap_or_default();
    if let Some(settings) = settings.as_object_mut() {
        settings.remove("drill_canary");
    }

    let master_list =
        api.master_list().map(|master_list| (master_list.generation, master_list.version));
    let text = json!({ "settings": settings, "master_list": master_list }).to_string();
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}
