//! Rollouts, which apply a plan in waves under one failure budget (ADR 84).
//!
//! ```text
//!   mod        operators start and control a rollout
//!   step       the leader opens a job, or reports what only it can know
//!   budget     the minions that may start now
//!   stages     the change from one stage to the next, after a result or a step
//! ```
//!
//! The state machine itself follows a rollout's jobs, so no leader has to act for it to stop.
//!
//! # Invariants
//!
//! - A minion starts to apply the plan only while the unfinished minions are fewer than the
//!   concurrency, and the failed and the unfinished minions together are fewer than the larger of
//!   the budget and the concurrency. A minion that has failed counts for good.
//! - A rollout stops in the log entry that records the failure which uses up its budget, or any
//!   failure of a minion that had passed its health checks.
//! - A rollout stops in the log entry that completes a wave whose changed minions have all failed.
//! - A minion starts to apply the plan at most once, and each step of the rollback at most once.
//! - Of the master hosts of all rollouts, at most one has its turn or is applying its plan.
//! - A rollout freezes the automatic runs of its minions until it succeeds or is unfrozen.

mod budget;
mod stages;
mod step;

pub use budget::MasterTurn;
pub(in crate::machine) use budget::{admit, ignores_window};
pub(crate) use budget::{awaited, frozen, held_back, is_dropped, is_in_window, master_turn};
pub(in crate::machine) use stages::{
    lose_given_up, lose_unreachable, record_last_results, record_refused, record_undone, review,
};
pub(super) use step::step;

use super::{window, workflow};
use crate::clock::ClusterClock;
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, access, batch, freeze, job};
use crate::table;
use saltern_model::access::{Actor, Denied, Grant, Role};
use saltern_model::audit::AuditTarget;
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::workflow::{Starter, Workflow, WorkflowKind};
use saltern_model::event::SentEvent;
use saltern_model::reason::{Interruption, Reason};
use saltern_model::refusal::RolloutRefusal;
use saltern_model::rollout::record::{Stage, Wave};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{
    ROLLBACK_STEPS_MAX, Rollout, RolloutControl, RolloutSpec, StopReason, WAVES_MAX,
};
use saltern_wire::event::Origin;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::files::ObjectId;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use serde_json::json;
use std::time::Duration;

/// The maximum number of stored rollouts. All are held in memory.
const ROLLOUTS_MAX: usize = 256;

/// Starts a rollout on behalf of `starter`, freezes its minions, and replies with its id. `parent`
/// is the orchestration that waits for it.
///
/// Fails as [`check_start`] does, and with `Limit` if too many rollouts exist.
pub(super) fn start(
    tx: &mut Transaction<'_>,
    starter: &Starter,
    parent: Option<JobId>,
    spec: &RolloutSpec,
    waves: &[Wave],
) -> Result<Reply, ApplyError> {
    check_start(tx.index, tx.time, starter, spec)?;
    let is_consistent = (1..=WAVES_MAX).contains(&waves.len())
        && spec.back_to.len() <= ROLLBACK_STEPS_MAX
        && spec.budget > 0
        && spec.unfinished_max() > 0
        && waves.iter().all(|wave| wave.minions.is_subset(&spec.minions));
    if !is_consistent {
        return Err(RolloutRefusal::MalformedWaves { rollout: spec.id }.into());
    }
    let evicted = record_to_evict(tx)?;

    let revisions =
        spec.revisions.files.values().chain(spec.revisions.pillar.values()).copied().collect();
    let opened = Workflow {
        jid: spec.id,
        kind: WorkflowKind::Rollout,
        starter: starter.clone(),
        parent,
        revisions,
        plan: Some(spec.request.plan.jid),
        window: spec.request.window.clone(),
    };
    workflow::open(tx, opened)?;

    // Nothing is refused from here on.
    if let Some(id) = evicted {
        table::rollout::delete(&mut tx.overlay, &mut tx.index.automations.rollouts, id);
    }
    let actor = match starter {
        Starter::Operator(actor) => actor.clone(),
        Starter::Automation(_) => {
            Actor { name: starter.subject(), role: Role::Viewer, token: None }
        }
    };
    freeze::freeze_for_rollout(tx, spec.id, &actor.name, &spec.minions);
    let automation = starter.cause().map(|cause| cause.rule.clone());
    let rollout =
        Rollout { automation, ..Rollout::new(spec.clone(), waves.to_vec(), actor, tx.time) };
    announce(tx, &rollout, "started", Some(&rollout.actor.name));
    store(tx, rollout);
    Ok(Reply::Runner(ActionOutcome::Started(spec.id)))
}

/// Returns the action and the target for the audit log of the start of the rollout `spec`.
pub(super) fn describe_start(spec: &RolloutSpec) -> (&'static str, AuditTarget) {
    let plan = spec.request.plan.to_string();
    ("rollout.start", AuditTarget::Rollout { id: spec.id, plan, minions: spec.minions.len() })
}

/// Checks that `starter` could start the rollout `spec` at `time`.
///
/// Fails with `Denied` if a permission is missing, with `NotFound` if the window or a revision does
/// not exist, and with `Conflict` if another rollout has frozen a minion or rolled this plan back.
/// Fails with `Invalid` if the plan has a staged revision of a frozen environment.
pub(crate) fn check_start(
    index: &Index,
    time: LogicalTime,
    starter: &Starter,
    spec: &RolloutSpec,
) -> Result<(), CommandError> {
    let grant = workflow::grant_of(index, time, starter)?;
    let who = starter.subject();
    let refuse = |denied| workflow::denial(starter, denied);
    for purpose in spec.purposes() {
        may_run(index, &grant, &who, spec, purpose).map_err(refuse)?;
    }
    if starter.cause().is_some() {
        check_automatic(index, &who, spec)?;
    }

    crate::machine::files::require_usable(index, &spec.revisions)?;
    crate::machine::staging::require_none_frozen(index, &spec.revisions)?;
    for step in &spec.back_to {
        crate::machine::files::require_usable(index, &spec.rollback_revisions(step))?;
    }
    if let Some(url) = &spec.request.check_url {
        let allowed = match &spec.sealed_url {
            Some(sealed) => grant.may_request_sealed_url(&who, sealed),
            None => grant.may_request_url(&who, url),
        };
        allowed.map_err(refuse)?;
    }

    spec.request.check().map_err(|_| RolloutRefusal::InvalidOptions { rollout: spec.id })?;
    if let Some(name) = &spec.request.window {
        window::require(index, name)?;
    }
    freeze::check_no_rollout(index, &spec.minions)?;

    // A minion applies a plan only once, so those that were rolled back would refuse it.
    let plan = spec.request.plan.jid;
    let mut earlier = index.automations.rollouts.values();
    match earlier
        .find(|other| other.spec.request.plan.jid == plan && other.rollback_job().is_some())
    {
        Some(other) => Err(RolloutRefusal::PlanRolledBack { plan, rollout: other.spec.id }.into()),
        None => Ok(()),
    }
}

/// Checks that the rollout `spec` of the rule or schedule `who` does nothing that needs an
/// operator: passing the freeze of a restore, or choosing a staged revision.
fn check_automatic(index: &Index, who: &str, spec: &RolloutSpec) -> Result<(), CommandError> {
    if let Some(row) = table::freeze::of_cluster(&index.freezes) {
        return Err(freeze::refuse_rollout(index, &row.freeze, &spec.minions));
    }

    let named_steps = spec.back_to.iter().filter(|_| spec.request.back_to.is_some());
    let going_back = named_steps.map(|step| spec.rollback_revisions(step));
    let mut chosen = going_back.chain([spec.revisions.clone()]);
    if chosen.any(|revisions| !crate::machine::staging::staged_among(index, &revisions).is_empty())
    {
        return Err(RolloutRefusal::StagedForAutomation { starter: who.to_owned() }.into());
    }
    Ok(())
}

/// Checks that `who`, with the permissions `granted`, may run the job with this `purpose` on
/// all minions of the rollout.
fn may_run(
    index: &Index,
    granted: &Grant,
    who: &str,
    spec: &RolloutSpec,
    purpose: JobPurpose,
) -> Result<(), Denied> {
    let minions = || spec.minions.iter().map(|ordinal| index.names.get(&Ordinal(ordinal)));
    let own = spec.described_call(purpose);
    let of_patch = DescribedCall::of_patch(&own.call.function, &own.call.keywords);

    for call in [own].iter().chain(&of_patch) {
        granted.may_run(who, call, minions())?;
    }
    Ok(())
}

/// Checks that `actor`, who has the permissions `granted`, may control the rollout `id`. That takes
/// the permission to apply its plan to all of its minions.
pub(crate) fn may_control(
    index: &Index,
    granted: &Grant,
    actor: &Actor,
    id: JobId,
) -> Result<(), CommandError> {
    let spec = &find(index, id)?.spec;
    may_run(index, granted, &actor.name, spec, JobPurpose::Apply).map_err(CommandError::Denied)
}

/// Returns the oldest record that a new rollout may replace, or `None` if there is room anyway.
fn record_to_evict(tx: &Transaction<'_>) -> Result<Option<JobId>, ApplyError> {
    let rollouts = &tx.index.automations.rollouts;
    if rollouts.len() < ROLLOUTS_MAX {
        return Ok(None);
    }

    let history = rollouts.values().filter(|rollout| is_history(tx.index, rollout));
    match unneeded(tx, history.collect())?.first() {
        Some(oldest) => Ok(Some(*oldest)),
        None => Err(RolloutRefusal::TooMany { max: ROLLOUTS_MAX }.into()),
    }
}

/// Returns the ids of those `ended` rollouts whose records may be deleted. The budget needs a
/// record while a job of it is open, and an orchestration until it has read the result.
fn unneeded(tx: &Transaction<'_>, mut ended: Vec<&Rollout>) -> Result<Vec<JobId>, StoreError> {
    ended.retain(|rollout| !rollout.jobs.iter().any(|job| tx.index.open.contains_key(&job.jid)));
    if ended.is_empty() {
        return Ok(Vec::new());
    }

    let awaited = super::orchestration::awaited_calls(tx)?;
    Ok(ended.iter().map(|rollout| rollout.spec.id).filter(|id| !awaited.contains(id)).collect())
}

/// Returns the commits that rollbacks go back to. Those of a rollout that has stopped stay usable
/// until its freeze is lifted, for a repair by hand. Those of the runs that it has replaced stay
/// for as long as it is stored, because the rollbacks of later rollouts go back to them.
pub(crate) fn rollback_commits(index: &Index) -> impl Iterator<Item = &ObjectId> {
    let rollouts = index.automations.rollouts.values();
    let active = rollouts.clone().filter(move |rollout| !is_history(index, rollout));
    let unconfirmed = rollouts.filter(|rollout| !rollout.has_ended() || rollout.stop.is_some());

    let of_steps = active.flat_map(|rollout| rollout.spec.rollback_commits());
    of_steps.chain(unconfirmed.flat_map(|rollout| rollout.spec.earlier_commits()))
}

/// Returns the oldest rollout of the rule or schedule `id` that is open or keeps minions frozen.
pub(crate) fn unfinished_of(index: &Index, id: &AutomationId) -> Option<JobId> {
    let all = index.automations.rollouts.values();
    let mut own = all.filter(|rollout| rollout.automation.as_ref() == Some(id));
    own.find(|rollout| !is_history(index, rollout)).map(|rollout| rollout.spec.id)
}

/// Returns whether a stored rollout has opened the job `jid`, which may have closed.
pub(in crate::machine) fn has_job(index: &Index, jid: JobId) -> bool {
    let mut jobs = index.automations.rollouts.values().flat_map(|rollout| &rollout.jobs);
    jobs.any(|job| job.jid == jid)
}

/// Returns whether `rollout` has ended and has no freeze, so that its record only informs.
fn is_history(index: &Index, rollout: &Rollout) -> bool {
    rollout.has_ended() && !freeze::is_owned_by_rollout(index, rollout.spec.id)
}

/// Carries out the command of `actor` on the rollout `id`.
///
/// Fails with `NotFound` for an unknown rollout, with `Denied` if `actor` may not control it, and
/// with `Conflict` if its status does not allow the command.
pub(super) fn control(
    tx: &mut Transaction<'_>,
    actor: &Actor,
    id: JobId,
    control: RolloutControl,
) -> Result<(), ApplyError> {
    let grant = access::current_grant(tx.index, tx.time, actor)?;
    may_control(tx.index, &grant, actor, id)?;
    apply_control(tx, id, control, &actor.name)
}

/// Returns the action and the target for the audit log of a command to the rollout `id`.
pub(super) fn describe_control(id: JobId, control: RolloutControl) -> (&'static str, AuditTarget) {
    let action = match control {
        RolloutControl::Approve { wave } => {
            return ("rollout.approve", AuditTarget::Wave { rollout: id, wave });
        }
        RolloutControl::Pause => "rollout.pause",
        RolloutControl::Resume => "rollout.resume",
        RolloutControl::Kill => "rollout.kill",
        RolloutControl::Unfreeze => "rollout.unfreeze",
    };
    (action, AuditTarget::name(id))
}

/// Carries out an authorized command of the operator `by`. Repeating a pause, a resumption or an
/// unfreezing changes nothing.
pub(super) fn apply_control(
    tx: &mut Transaction<'_>,
    id: JobId,
    control: RolloutControl,
    by: &str,
) -> Result<(), ApplyError> {
    let mut rollout = find(tx.index, id)?.clone();
    check_status(&rollout, control)?;

    // An operator who pauses the rollout again takes over an indirect pause.
    if control == RolloutControl::Pause {
        rollout.is_paused_indirectly = false;

        // A minion that is busy or reconnecting could take its turn much later.
        if let Some(job) = rollout.current_job().filter(|job| job.purpose != JobPurpose::Check) {
            batch::withdraw_offers(tx, job.jid);
        }
    }

    match control {
        RolloutControl::Approve { .. } => {
            if let Some(wave) = rollout.waves.get_mut(rollout.wave) {
                wave.approved_by = Some(by.to_owned());
            }
            rollout.enter(Stage::Due(JobPurpose::Apply), tx.time);
            announce(tx, &rollout, "approved", Some(by));
        }
        RolloutControl::Pause if rollout.paused_by.is_none() => {
            rollout.paused_by = Some(by.to_owned());
            announce(tx, &rollout, "paused", Some(by));
        }
        RolloutControl::Resume => lift_pause(tx, &mut rollout, by),
        RolloutControl::Kill => stages::abort(tx, &mut rollout, StopReason::Killed(by.to_owned()))?,
        RolloutControl::Unfreeze if freeze::is_owned_by_rollout(tx.index, id) => {
            freeze::lift_for_rollout(tx, id);
            rollout.unfrozen = Some(tx.time);
            announce(tx, &rollout, "unfrozen", Some(by));
        }
        RolloutControl::Pause | RolloutControl::Unfreeze => {}
    }

    // An operator may also have paused the current job by its own id.
    let current = rollout.current_job().map(|job| job.jid);
    store(tx, rollout);
    if let Some(jid) = current.filter(|_| control == RolloutControl::Resume) {
        if tx.index.open.get(&jid).is_some_and(|open| open.status.paused) {
            batch::set_paused(tx, jid, false, by)?;
        }
        job::close_if_done(tx, jid)?;
    }
    Ok(())
}

/// Pauses the rollout `id` because the operator `by` has frozen an environment of its plan or
/// paused its orchestration, and withdraws the turns that its minions have not taken. The rollout
/// must not have stopped.
pub(in crate::machine) fn pause_indirectly(tx: &mut Transaction<'_>, id: JobId, by: &str) {
    let Some(mut rollout) = tx.index.automations.rollouts.get(&id).cloned() else { return };
    if rollout.paused_by.is_none() {
        rollout.paused_by = Some(by.to_owned());
        rollout.is_paused_indirectly = true;
        announce(tx, &rollout, "paused", Some(by));
    }

    if let Some(job) = rollout.current_job().filter(|job| job.purpose == JobPurpose::Apply) {
        batch::withdraw_offers(tx, job.jid);
    }
    store(tx, rollout);
}

/// Pauses or resumes the rollout `id` together with its orchestration. As with a freeze, the pause
/// never holds up a rollback, and a pause that an operator has taken over stays. So does a pause
/// of the current job.
pub(super) fn set_paused_with_parent(
    tx: &mut Transaction<'_>,
    id: JobId,
    paused: bool,
    by: &str,
) -> Result<(), StoreError> {
    let Some(rollout) = tx.index.automations.rollouts.get(&id) else { return Ok(()) };
    if paused && rollout.stop.is_none() {
        pause_indirectly(tx, id, by);
    } else if !paused && rollout.is_paused_indirectly && !rollout.has_ended() {
        let mut rollout = rollout.clone();
        lift_pause(tx, &mut rollout, by);

        let current = rollout.current_job().map(|job| job.jid);
        store(tx, rollout);
        if let Some(jid) = current {
            job::close_if_done(tx, jid)?;
        }
    }
    Ok(())
}

/// Lifts the pause of `rollout`, if it has one, on behalf of the operator `by`.
fn lift_pause(tx: &mut Transaction<'_>, rollout: &mut Rollout, by: &str) {
    rollout.is_paused_indirectly = false;
    if rollout.paused_by.take().is_some() {
        announce(tx, rollout, "resumed", Some(by));
    }
}

/// Checks that the status of `rollout` allows `control`.
fn check_status(rollout: &Rollout, control: RolloutControl) -> Result<(), CommandError> {
    let id = rollout.spec.id;
    let status = rollout.status();
    let refusal = match control {
        RolloutControl::Unfreeze if rollout.has_ended() => return Ok(()),
        RolloutControl::Unfreeze => RolloutRefusal::NotEnded { rollout: id, status },
        _ if rollout.has_ended() => RolloutRefusal::Ended { rollout: id, control, status },
        RolloutControl::Approve { .. } if rollout.stage != Stage::AwaitingApproval => {
            RolloutRefusal::NoApprovalNeeded { rollout: id, status }
        }
        RolloutControl::Approve { wave } if wave as usize != rollout.wave + 1 => {
            RolloutRefusal::OtherWave { rollout: id, wave, waiting: rollout.wave + 1 }
        }
        RolloutControl::Approve { .. }
        | RolloutControl::Pause
        | RolloutControl::Resume
        | RolloutControl::Kill => return Ok(()),
    };
    Err(refusal.into())
}

/// Ends the open rollout `id` without rolling back. It keeps its freeze.
pub(super) fn interrupt(
    tx: &mut Transaction<'_>,
    id: JobId,
    interruption: &Interruption,
) -> Result<(), StoreError> {
    let Some(mut rollout) = tx.index.automations.rollouts.get(&id).cloned() else { return Ok(()) };
    let reason = match interruption {
        Interruption::Killed { by } => StopReason::Killed(by.clone()),
        Interruption::Denied(reason) => StopReason::Error(reason.clone().into()),
        Interruption::Restored => StopReason::Restored,
    };

    stages::abort(tx, &mut rollout, reason)?;
    store(tx, rollout);
    Ok(())
}

/// Ends all open rollouts after a restore or a recovery. Call this before their jobs are cancelled,
/// so that the records show which minions had started.
///
/// Fails only on a storage error.
pub(in crate::machine) fn cancel_all(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let open = tx.index.automations.rollouts.values().filter(|rollout| !rollout.has_ended());
    let open: Vec<JobId> = open.map(|rollout| rollout.spec.id).collect();

    // A rollout that needs a bad row is closed later, together with the other workflows.
    for id in open {
        tx.part(|tx| interrupt(tx, id, &Interruption::Restored))?;
    }
    Ok(())
}

/// Advances the current job of each rollout. Call this when minions have been frozen or unfrozen.
///
/// Fails only on a storage error.
pub(in crate::machine) fn advance_all(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let rollouts = tx.index.automations.rollouts.values();
    let current: Vec<JobId> =
        rollouts.filter_map(Rollout::current_job).map(|job| job.jid).collect();
    current.into_iter().try_for_each(|jid| tx.part(|tx| job::close_if_done(tx, jid)).map(drop))
}

/// Moves the end of each soak time, and the recorded expiry of each current job, by the size that
/// the jump in `clock` had when it began.
pub(in crate::machine) fn postpone_deadlines(tx: &mut Transaction<'_>, clock: &ClusterClock) {
    let rollouts = tx.index.automations.rollouts.values();
    let affected = rollouts.filter(|rollout| !clock.jump_at(rollout.since).is_zero());
    for mut rollout in affected.cloned().collect::<Vec<Rollout>>() {
        if rollout.soak_end().is_some() {
            rollout.since = rollout.since.plus(clock.jump_at(rollout.since));
        }
        if let Some(job) = rollout.jobs.last_mut()
            && let Some(open) = tx.index.open.get(&job.jid).filter(|open| tx.time < open.expires)
        {
            job.expires = job.expires.plus(clock.jump_at(open.opened));
        }
        table::rollout::put(&mut tx.overlay, &mut tx.index.automations.rollouts, rollout);
    }
}

/// Advances the current jobs, since a freeze may have expired, and deletes the records that have
/// outlived `keep_jobs_seconds`. The periodic `Tick` command calls this.
///
/// Fails only on a storage error.
pub(in crate::machine) fn tick(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let retention = Duration::from_secs(tx.index.settings.keep_jobs_seconds);
    let mut expired = Vec::new();
    for rollout in tx.index.automations.rollouts.values() {
        let last_change = tx.index.clock.real_time(rollout.unfrozen.unwrap_or(rollout.since));
        if is_history(tx.index, rollout) && tx.time.since(last_change) > retention {
            expired.push(rollout);
        }
    }

    for id in unneeded(tx, expired)? {
        table::rollout::delete(&mut tx.overlay, &mut tx.index.automations.rollouts, id);
    }
    advance_all(tx)
}

/// Returns the rollout `id`. Fails with `NotFound` if it is not stored.
fn find(index: &Index, id: JobId) -> Result<&Rollout, CommandError> {
    index
        .automations
        .rollouts
        .get(&id)
        .ok_or(CommandError::Rollout(RolloutRefusal::NotFound { rollout: id }))
}

/// Stores `rollout` if it has changed. That voids any step that is on its way, and wakes the row.
fn store(tx: &mut Transaction<'_>, rollout: Rollout) {
    let id = rollout.spec.id;
    if tx.index.automations.rollouts.get(&id) == Some(&rollout) {
        return;
    }

    table::rollout::put(&mut tx.overlay, &mut tx.index.automations.rollouts, rollout);
    if let Some(open) = workflow::find(tx.index, id).cloned() {
        workflow::touch(tx, &open);
    }
}

/// Sends the event `saltern/rollout/ID/CHANGE`. `by` names the operator who made the change.
fn announce(tx: &mut Transaction<'_>, rollout: &Rollout, change: &str, by: Option<&str>) {
    let id = rollout.spec.id;
    let data = json!({
        "rollout": id,
        "plan": rollout.spec.request.plan,
        "status": rollout.status(),
        "wave": rollout.wave + 1,
        "failed": budget::failed(tx.index, rollout).len(),
        "budget": rollout.spec.budget,
        "skipped": rollout.skipped().len(),
        "reason": null,
        "user": by,
    });

    let tag = format!("saltern/rollout/{id}/{change}");
    let reason = rollout.stop.as_ref().map(|stop| Reason::from(&stop.reason));
    let message = reason.map(|reason| ("/reason".to_owned(), reason.into()));
    let event = SentEvent { message, ..SentEvent::new(tag, data.into(), Origin::Cluster, None) };
    tx.effects.push(Effect::Event(Box::new(event)));
}
