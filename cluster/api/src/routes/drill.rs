//! Routes through which the coordinator of a fault-injection drill controls this master.
//!
//! A fault affects only the master that receives the request. The caller must be an admin, and the
//! replicated setting `drills_allowed` must be on. Reverting faults and ending a drill need neither
//! that setting nor a quorum.

use crate::http::{HttpError, JsonBody, Operator};
use crate::routes::extract::{ClientRequestId, Fresh};
use crate::routes::{Api, ApiResult};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::drill::{DrillRequest, DrillView, Fault, FaultView, LeaseView};
use saltern_consensus::handle::ProposeRequest;
use saltern_members::drill::active_faults::InjectedFault;
use saltern_members::drill::{Drill, outage, shared_request_id, workload};
use saltern_store::command::{Command, SettingsCommand};
use saltern_wire::cast;
use saltern_wire::{LogIndex, MasterId, MinionId, Ordinal};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The name of the setting that allows drills.
const DRILLS_ALLOWED_SETTING: &str = "drills_allowed";

/// The delay before a fault-injection drill crashes, freezes or restarts this master. The delay
/// lets the HTTP response reach the client that runs the drill first.
const PROCESS_FAULT_DELAY: Duration = Duration::from_millis(50);

/// Handles `GET /v1/drill`: returns the fault-injection drill that this master currently takes part
/// in, its active faults, and the values by which the drill checks the master's health.
///
/// Fails with `Conflict` if this master cannot take part in drills.
pub async fn show(State(api): State<Arc<Api>>, _: Fresh) -> ApiResult<DrillView> {
    let drill = require_drill_support(&api)?.clone();
    api.read(move |api, _| Ok(drill_view(api, &drill, None))).await
}

/// Handles `POST /v1/drill`: performs one step of a fault-injection drill on this master and
/// returns the new drill status. A drill holds a lease on the master, which it must renew to keep
/// its faults active.
///
/// Fails with `Conflict` if this master cannot take part in drills, and with `Denied` if the step
/// needs `drills_allowed` and that is off. Also fails if the step does not fit the current lease,
/// names an unknown master, or cannot be committed.
pub async fn perform_step(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(request): JsonBody<DrillRequest>,
) -> ApiResult<DrillView> {
    let drill = require_drill_support(&api)?.clone();
    let mut committed = None;

    match request {
        // Grant the drill a lease on this master.
        DrillRequest::Begin { drill: id, title, lease_ms } => {
            require_allowed(&api)?;
            drill.with_faults(|active_faults, now| {
                active_faults.begin(&id, &title, lease_ms, now)
            })?;

            tracing::warn!(
                drill = id,
                title,
                operator = operator.name,
                "drill started on this master; faults may be injected on purpose to test how the \
                 cluster handles failures, so no action is needed if the drill was planned"
            );

            // Every master derives the same request id, so the audit log gets only one entry.
            let request_id = shared_request_id(&["begin", &id]);
            api.record_audit_with_id(
                Some(request_id),
                &operator,
                "drill.begin",
                &format!("{title} ({id})"),
                None,
            )
            .await;
        }

        // Extend the lease.
        DrillRequest::Renew { drill: id, title, lease_ms, undo_list } => {
            require_allowed(&api)?;
            drill.with_faults(|active_faults, now| {
                active_faults.renew(&id, &title, lease_ms, undo_list, now)
            })?;
        }

        // Activate a fault for `duration_ms`.
        DrillRequest::Inject { drill: id, fault, duration_ms } => {
            require_allowed(&api)?;
            let peers = resolve_peers(&api, &fault)?;
            drill.with_faults(|active_faults, now| {
                active_faults.inject(&id, fault.clone(), peers, duration_ms, now)
            })?;

            tracing::warn!(
                drill = id,
                fault = fault.name(),
                duration_ms,
                operator = operator.name,
                "drill injected a fault into this master; the fault ends automatically, so no \
                 action is needed"
            );
            apply_process_fault(&api, &drill, &fault);
        }

        // Remove the drill's faults.
        DrillRequest::Revert { drill: id } => {
            drill.with_faults(|active_faults, now| active_faults.revert(&id, now))?;
            tracing::warn!(
                drill = id,
                operator = operator.name,
                "drill faults reverted on this master: the failures that `saltern drill run` \
                 simulated are over; no action is needed"
            );
        }

        // Release the lease.
        DrillRequest::End { drill: id } => {
            drill.with_faults(|active_faults, now| active_faults.end(&id, now));
            tracing::warn!(
                drill = id,
                operator = operator.name,
                "drill ended on this master; no action is needed"
            );
        }

        // Like every undo, this needs neither a lease nor `drills_allowed`.
        DrillRequest::RemoveWorkload { name } => {
            workload::remove(&api.consensus, &api.files, operator.actor(), &name)
                .await
                .map_err(|error| HttpError::new(ApiErrorCode::Conflict, error.to_string()))?;
        }
        DrillRequest::Canary { drill: id, value } => {
            // A canary is a test write that shows whether the cluster can still commit.
            drill.with_faults(|active_faults, now| active_faults.require_lease(&id, now))?;
            let request_id = request_id.bind(&api, &operator, "drill.canary", &(&id, value))?;
            let command = Command::Settings(SettingsCommand::Set {
                name: "drill_canary".into(),
                value: json!(value),
            });

            // The proposal has no actor, which keeps it out of the audit log. An hour of canary
            // writes would push out the entries about what people did.
            let proposal =
                ProposeRequest::control(command).with_id(request_id).within(api.time_left());
            let entry = api.consensus.propose(proposal).await?;
            entry.applied?;
            committed = Some(entry.revision);
        }
    }

    Ok(api.answer(drill_view(&api, &drill, committed)))
}

/// Returns this master's state in fault-injection drills. Fails with `Conflict` if the master is
/// embedded in another program, where drills are not supported.
fn require_drill_support(api: &Api) -> Result<&Drill, HttpError> {
    let message = "cannot run a drill on this master: it is embedded in another program; use \
                   masters that run as saltern-master processes";
    api.drill.as_ref().ok_or_else(|| HttpError::new(ApiErrorCode::Conflict, message))
}

/// Fails with `Denied` unless the cluster setting `drills_allowed` is on.
fn require_allowed(api: &Api) -> Result<(), HttpError> {
    if api.consensus.tables().settings().drills_allowed {
        return Ok(());
    }

    let message = format!(
        "drills are disabled in this cluster; enable them with `saltern config set \
         {DRILLS_ALLOWED_SETTING} true`, and set it back to false afterwards"
    );
    Err(HttpError::new(ApiErrorCode::Denied, message))
}

/// Resolves the peer names of a `Cut` or `Slow` fault to master ids. Other faults have no peers.
///
/// Fails with `NotFound` if a name is unknown or is this master's own, and with `NoQuorum` if this
/// master has no master list yet.
fn resolve_peers(api: &Api, fault: &Fault) -> Result<Vec<MasterId>, HttpError> {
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
            "this master has not caught up with the cluster yet; try again, or use another master";
        HttpError::new(ApiErrorCode::NoQuorum, message)
    })?;

    // Looks up one name. This master's own name counts as unknown.
    let find = |name: &String| {
        let named = master_list.masters.iter().find(|master| master.name == *name);
        named.map(|master| master.id).filter(|id| *id != api.consensus.id()).ok_or_else(|| {
            let known: Vec<&str> =
                master_list.masters.iter().map(|master| master.name.as_str()).collect();
            let message = format!(
                "invalid peer {name:?} in the drill fault: it must be another master of this \
                 cluster; the masters are {}",
                known.join(", ")
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        })
    };

    names.iter().map(find).collect()
}

/// Crashes, freezes or restarts this process after a short delay, if `fault` calls for that.
///
/// Other faults need no action here. The links between masters, for example, read the list of
/// active faults themselves.
fn apply_process_fault(api: &Arc<Api>, drill: &Drill, fault: &Fault) {
    let fault = match fault {
        Fault::Crash { .. } | Fault::Freeze { .. } | Fault::Restart {} => fault.clone(),
        Fault::Cut { .. } | Fault::Slow { .. } | Fault::Disk { .. } | Fault::Clock { .. } => return,
    };

    let api = Arc::clone(api);
    let drill = drill.clone();
    let tasks = api.tasks.clone();
    tasks.spawn(async move {
        tokio::time::sleep(PROCESS_FAULT_DELAY).await;
        match fault {
            Fault::Crash { down_ms } => {
                // Simulate the crash by replacing this process with a new one, which stays down for
                // `down_ms`. The call returns only if it fails.
                let error = outage::exec_again(Some(Duration::from_millis(down_ms)));
                tracing::error!(%error, "cannot simulate a crash for the drill; this master keeps \
                                         running, so the drill has not tested a crash; fix the \
                                         error and run the drill again");
            }
            Fault::Freeze { duration_ms } => {
                match outage::freeze(Duration::from_millis(duration_ms)).await {
                    Ok(()) => {
                        tracing::warn!(
                            duration_ms,
                            "this master resumed after a drill froze it; no action is needed"
                        )
                    }
                    Err(error) => tracing::error!(%error, "cannot freeze this master for the \
                                                           drill; it keeps running, so the drill \
                                                           has not tested a freeze; fix the error \
                                                           and run the drill again"),
                }
            }
            Fault::Restart {} => {
                // Shut down gracefully, and start again afterwards.
                drill.request_restart();
                api.leave.cancel();
            }
            Fault::Cut { .. } | Fault::Slow { .. } | Fault::Disk { .. } | Fault::Clock { .. } => {}
        }
    });
}

/// Builds this master's status in a fault-injection drill. `committed` is the log index of the test
/// write (canary) by which the current request checked that the cluster can commit, if it made one.
fn drill_view(api: &Api, drill: &Drill, committed: Option<LogIndex>) -> DrillView {
    let settings = api.consensus.tables().settings();
    let space = api.consensus.space().disk_space();

    let remaining_ms = |until: Duration, now: Duration| cast::millis(until.saturating_sub(now));
    let (lease, faults, pending_undos, auto_reverts) = drill.with_faults(|active_faults, now| {
        // Expire the lease and faults that have run out, so that they are not reported.
        active_faults.expire(now);
        let lease = active_faults.lease().map(|lease| LeaseView {
            drill: lease.drill.clone(),
            title: lease.title.clone(),
            remaining_ms: remaining_ms(lease.until, now),
        });
        let fault_view = |active: &InjectedFault| FaultView {
            fault: active.fault.clone(),
            remaining_ms: remaining_ms(active.until, now),
        };

        (
            lease,
            active_faults.injected().iter().map(fault_view).collect(),
            active_faults.pending_undos(),
            active_faults.automatic_reverts(),
        )
    });

    DrillView {
        allowed: settings.drills_allowed,
        started_us: drill.started_at_micros(),
        lease,
        faults,
        pending_undos,
        unaccepted_minions: unaccepted_minions(api),
        auto_reverts,
        checks: api.consensus.own_state_hashes(),
        canary: settings.drill_canary,
        committed,
        free_space_percent: percent(space.free_bytes, space.reserve_bytes),
        digest: settings_digest(api),
    }
}

/// Returns the minions that are admitted at this master although its own tables do not list their
/// keys as accepted.
fn unaccepted_minions(api: &Api) -> Vec<MinionId> {
    let unaccepted = api.sessions.roster().ordinals() - api.consensus.tables().accepted_ordinals();
    unaccepted
        .iter()
        .filter_map(|ordinal| api.consensus.tables().name_of(Ordinal(ordinal)))
        .collect()
}

/// Returns `free` as a percentage of `reserve`.
fn percent(free: u64, reserve: u64) -> u64 {
    let hundredths = u128::from(free) * 100 / u128::from(reserve.max(1));
    cast::saturating::<u64>(hundredths)
}

/// Returns a short hash of the replicated settings and the master list's generation and version,
/// for comparing masters. It leaves out `drill_canary`, the setting that drills keep changing to
/// test whether writes commit.
fn settings_digest(api: &Api) -> String {
    let mut settings = serde_json::to_value(api.consensus.tables().settings()).unwrap_or_default();
    if let Some(settings) = settings.as_object_mut() {
        settings.remove("drill_canary");
    }

    let master_list =
        api.master_list().map(|master_list| (master_list.generation, master_list.version));
    let text = json!({ "settings": settings, "master_list": master_list }).to_string();
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}
