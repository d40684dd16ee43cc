//! The fenced steps of a rollout, which carry what the state machine cannot do or know by itself: a
//! signed job, the minions that are offline, the response of a URL, and the health of the voters.

use super::budget::{MasterTurn, master_turn};
use super::{announce, find, stages, store};
use crate::command::CommandError;
use crate::machine::automation::workflow;
use crate::machine::{ApplyError, Transaction, batch, job};
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::Workflow;
use saltern_model::refusal::RolloutRefusal;
use saltern_model::rollout::record::{RolloutJob, Stage};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutAction, StopReason};
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, Progress};
use saltern_wire::{Ordinal, cast};

/// The maximum length of a stored error message, in characters.
const MESSAGE_CHARS_MAX: usize = 1000;

/// Applies a step of the rollout `open`. The step has passed the fence.
///
/// Fails with `Limit` if the step may succeed later.
pub(in crate::machine) fn step(
    tx: &mut Transaction<'_>,
    open: &Workflow,
    action: &RolloutAction,
) -> Result<(), ApplyError> {
    let mut rollout = find(tx.index, open.jid)?.clone();
    let shorten = |message: &String| message.chars().take(MESSAGE_CHARS_MAX).collect::<String>();

    match action {
        RolloutAction::OpenJob(job) => open_job(tx, open, &mut rollout, job.as_ref())?,
        RolloutAction::Skip(minions) => skip(tx, &mut rollout, minions)?,
        RolloutAction::Lose(minions) => stages::lose(tx, &mut rollout, minions),
        RolloutAction::TimeOut(minions) => stages::time_out(tx, &mut rollout, minions),
        RolloutAction::AdmitMasterHost => admit_master_host(tx, &rollout),
        RolloutAction::WithdrawMasterHost => withdraw_master_host(tx, &rollout),
        RolloutAction::SkipMasterHost => skip_master_host(tx, &mut rollout)?,
        RolloutAction::UrlChecked(_) if rollout.stage != Stage::CheckingUrl => {
            return Err(unexpected(&rollout).into());
        }
        RolloutAction::UrlChecked(Ok(())) => stages::pass_wave(tx, &mut rollout)?,
        RolloutAction::UrlChecked(Err(message)) => {
            stages::stop(tx, &mut rollout, StopReason::Check(shorten(message)));
        }
        RolloutAction::Fail(message) => {
            stages::abort(tx, &mut rollout, StopReason::Error(shorten(message).into()))?;
        }
    }

    let current = rollout.current_job().map(|job| job.jid);
    stages::update(tx, &mut rollout)?;
    store(tx, rollout);
    if let Some(jid) = current {
        job::close_if_done(tx, jid)?;
    }
    Ok(())
}

/// Opens the job that is due, or goes on without one if no minion is left for it.
fn open_job(
    tx: &mut Transaction<'_>,
    open: &Workflow,
    rollout: &mut Rollout,
    signed: Option<&Signed<Job>>,
) -> Result<(), ApplyError> {
    let (Stage::Due(purpose), None) = (rollout.stage, &rollout.paused_by) else {
        return Err(unexpected(rollout).into());
    };
    if let Some(end) = rollout.soak_end().filter(|end| tx.time < *end) {
        let wait = cast::millis(end.since(tx.time));
        return Err(RolloutRefusal::Soaking { left_ms: wait }.into());
    }

    let decoded = signed.map(Signed::decode_unverified).transpose();
    let decoded = decoded.map_err(|_| unexpected(rollout))?;
    let decoded = decoded.filter(|job| !job.targets.is_disjoint(&tx.index.accepted));
    let (Some(signed), Some(job)) = (signed, decoded) else {
        return Ok(stages::finish(tx, rollout, purpose)?);
    };

    let batch = rollout.spec.batch_policy(purpose);
    let action = Action::OpenJob { job: signed.clone(), batch };
    workflow::check_resources(tx, open, &[&action])?;

    // The job offers no slot yet, because the stored record does not name it.
    let step_name = purpose.step_name(rollout.wave);
    if let ActionOutcome::Failed(message) = workflow::perform(tx, open, &step_name, &action)? {
        return Ok(stages::abort(tx, rollout, StopReason::Error(message))?);
    }

    let record = RolloutJob::new(&job, purpose, rollout);
    rollout.jobs.push(record);
    rollout.enter(Stage::Running, tx.time);
    if purpose == JobPurpose::Apply
        && let Some(wave) = rollout.waves.get_mut(rollout.wave)
        && wave.started.is_none()
    {
        wave.started = Some(tx.time);
        announce(tx, rollout, "wave", None);
    }
    Ok(())
}

/// Takes the turn from those of the offline `minions` that still have not accepted the current job.
fn skip(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
    minions: &RoaringBitmap,
) -> Result<(), ApplyError> {
    let current = rollout.current_job().filter(|job| job.purpose != JobPurpose::Check);
    let Some(jid) = current.map(|job| job.jid) else { return Err(unexpected(rollout).into()) };

    let absent = tx.index.open.get(&jid).map(|open| &open.waiting & minions).unwrap_or_default();
    for minion in &absent {
        job::settle(tx, jid, Ordinal(minion), Progress::Expired)?;
    }
    rollout.absent |= absent;
    Ok(())
}

/// Gives the next master host its turn, if that is still due. The fence does not cover a window
/// that has closed, or another rollout that was faster.
fn admit_master_host(tx: &mut Transaction<'_>, rollout: &Rollout) {
    if let Some(MasterTurn::Due(minion)) = master_turn(tx.index, rollout, tx.time)
        && let Some(job) = rollout.current_job()
    {
        batch::give_slots(tx, job.jid, RoaringBitmap::from_iter([minion]));
    }
}

/// Puts a master host back into the queue, if it still has not taken its turn.
fn withdraw_master_host(tx: &mut Transaction<'_>, rollout: &Rollout) {
    if master_turn(tx.index, rollout, tx.time) == Some(MasterTurn::Offered)
        && let Some(job) = rollout.current_job()
    {
        batch::withdraw_offers(tx, job.jid);
    }
}

/// Skips a queued master host, if the master hosts still wait for another one.
fn skip_master_host(tx: &mut Transaction<'_>, rollout: &mut Rollout) -> Result<(), ApplyError> {
    if let Some(MasterTurn::Behind { .. }) = master_turn(tx.index, rollout, tx.time)
        && let Some(jid) = rollout.current_job().map(|job| job.jid)
        && let Some(open) = tx.index.open.get(&jid)
        && let Some(minion) = (&open.queued & &rollout.spec.master_hosts).min()
    {
        job::settle(tx, jid, Ordinal(minion), Progress::Skipped)?;
        rollout.absent.insert(minion);
    }
    Ok(())
}

fn unexpected(rollout: &Rollout) -> CommandError {
    let id = rollout.spec.id;
    CommandError::Rollout(RolloutRefusal::UnexpectedStep { rollout: id })
}
