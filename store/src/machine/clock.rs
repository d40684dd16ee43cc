//! Records downtime and jumps of the masters' clocks, and applies an admin's confirmation of a
//! jump. [`crate::clock`] explains the rules.

use super::{
    ApplyError, Transaction, access, automation, batch, deployment, enrolment, freeze, job, master,
};
use crate::clock::{ClockCommand, ClockVerdict, ClusterClock, JUMP_TOLERANCE};
use crate::command::{Effect, Reply};
use crate::error::StoreError;
use crate::table::meta;
use saltern_model::audit::AuditTarget;
use saltern_model::refusal::MasterRefusal;
use saltern_wire::{JobId, LogicalTime};
use std::sync::Arc;
use std::time::Duration;

/// Applies a command about the masters' clocks.
///
/// Fails if a confirmation does not name the unconfirmed jump.
pub(super) fn apply(tx: &mut Transaction<'_>, command: ClockCommand) -> Result<Reply, ApplyError> {
    match command {
        ClockCommand::Compare { clocks } => compare(tx, clocks),
        ClockCommand::Confirm { jump_ms } => confirm(tx, Duration::from_millis(jump_ms))?,
    }
    Ok(Reply::Done)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: ClockCommand) -> (&'static str, AuditTarget) {
    match command {
        ClockCommand::Compare { clocks } => ("clock.compare", AuditTarget::Clocks { clocks }),
        ClockCommand::Confirm { jump_ms } => ("clock.confirm", AuditTarget::ClockJump { jump_ms }),
    }
}

/// Counts the time since `before`, the time of the previous entry, if it is downtime.
pub(super) fn record_downtime(tx: &mut Transaction<'_>, before: LogicalTime) {
    let now = tx.time;
    if ClusterClock::is_downtime(before, now) {
        update(tx, |clock| clock.record_downtime(before, now));
    }
}

/// Forgets all downtime and jumps. A restored cluster begins at the time of its restore.
pub(super) fn reset(tx: &mut Transaction<'_>) {
    update(tx, |clock| *clock = ClusterClock::default());
}

/// Follows `clocks` if they are plausible, and records them as a jump otherwise.
fn compare(tx: &mut Transaction<'_>, clocks: LogicalTime) {
    let now = tx.time;
    let former_jump = tx.index.clock.jump().unwrap_or_default();
    match tx.index.clock.compare(now, clocks) {
        ClockVerdict::KnownJump => return,
        ClockVerdict::NewJump(ahead) => update(tx, |clock| clock.record_jump(now, ahead)),
        ClockVerdict::Plausible => {
            update(tx, ClusterClock::drop_jump);
            advance_to(tx, clocks.max(now));
            record_downtime(tx, now);
        }
    }

    // The schedules have followed the wrong clocks, and would wait for them to come back.
    if clocks.since(now) + JUMP_TOLERANCE < former_jump {
        automation::reset_schedules(tx);
    }
    announce(tx);
}

/// Moves the cluster's time forward by the unconfirmed jump, if that has the size `expected`.
fn confirm(tx: &mut Transaction<'_>, expected: Duration) -> Result<(), ApplyError> {
    let clock = Arc::clone(&tx.index.clock);
    let Some(jump) = clock.jump().filter(|jump| jump.abs_diff(expected) <= JUMP_TOLERANCE) else {
        return Err(MasterRefusal::ClockJumpChanged.into());
    };

    postpone_expiries(tx, &clock)?;
    postpone_waits(tx, jump)?;
    let now = tx.time;
    update(tx, |clock| clock.confirm_jump(now));
    advance_to(tx, now.plus(jump));
    announce(tx);
    Ok(())
}

/// Moves the expiry of everything that was created during the unconfirmed jump in `clock`, so that
/// its lifetime survives the confirmation. The limits on the numbers of these things bound the
/// work.
fn postpone_expiries(tx: &mut Transaction<'_>, clock: &ClusterClock) -> Result<(), StoreError> {
    access::postpone_expiries(tx, clock);
    enrolment::postpone_expiries(tx, clock)?;
    master::postpone_expiries(tx, clock)?;
    freeze::postpone_expiries(tx, clock);
    automation::rollout::postpone_deadlines(tx, clock);
    job::postpone_expiries(tx, clock)
}

/// Moves the end of every wait in progress by `jump`, so that the confirmation ends none of them.
/// Unlike an expiry, a wait permits nothing, so it does not matter when it began.
fn postpone_waits(tx: &mut Transaction<'_>, jump: Duration) -> Result<(), StoreError> {
    batch::postpone_cooldowns(tx, jump);
    automation::cloud::postpone_waits(tx, jump);
    automation::postpone_orchestrations(tx, jump)
}

/// Makes `time` the time of the current entry.
fn advance_to(tx: &mut Transaction<'_>, time: LogicalTime) {
    let before = std::mem::replace(&mut tx.time, time);
    tx.index.time = time;
    batch::restart_slot_timeouts_after_stall(tx, before);
}

/// Lets the batches, the automations and the delivery of jobs continue under the changed time.
fn announce(tx: &mut Transaction<'_>) {
    let batches = tx.index.open.iter().filter(|(_, open)| open.batch.is_some());
    let batches: Vec<JobId> = batches.map(|(jid, _)| *jid).collect();
    for jid in batches {
        batch::advance_at_next_tick(tx, jid);
    }

    deployment::offer_next_deployments(tx);
    automation::window::forget_states(tx);

    let automations = tx.index.automations.rows.keys();
    tx.effects.extend(automations.map(|id| Effect::Automation { id: id.clone() }));
    tx.effects.push(Effect::ClockChanged);
}

/// Applies `change` to the record of the clock, and stores it.
fn update(tx: &mut Transaction<'_>, change: impl FnOnce(&mut ClusterClock)) {
    change(Arc::make_mut(&mut tx.index.clock));
    meta::put_clock(&mut tx.overlay, &tx.index.clock);
}
