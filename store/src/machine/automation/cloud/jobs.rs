//! Opens the jobs that operations send to cloud minions, and reads their returns.
//!
//! The cluster chooses the function and the minions of these jobs, so the starter of an operation
//! needs no permission to run them.

use super::super::{step, workflow};
use super::limits::Reply;
use super::tasks;
use crate::command::CommandError;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::{ApplyError, Transaction, batch, job};
use crate::returns::DriverReply;
use crate::table::cloud::{Attempts, DriverJob, OpenOperation};
use crate::table::returns;
use roaring::RoaringBitmap;
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::step::Action;
use saltern_model::key::KeyState;
use saltern_model::reason::{CloudReason, Reason};
use saltern_model::refusal::CloudRefusal;
use saltern_wire::cloud::driver::{ChangeRequest, INSPECT, REQUEST};
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, OutcomeKind};
use saltern_wire::{LogicalTime, MinionId, Ordinal};
use serde::Deserialize;
use std::time::Duration;

/// The time for which an operation waits for an inspection that a minion has accepted.
const INSPECTION_TIME_MAX: Duration = Duration::from_secs(3 * 60);

/// The time for which an operation waits for changes that a minion has accepted. Copying the disks
/// of many virtual machines can take this long.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(60 * 60);

/// The pause after the first failed attempt. It doubles with each further one.
const RETRY_FIRST: Duration = Duration::from_millis(250);

/// The longest pause between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The number of characters that are stored of a message from a cloud minion.
const MESSAGE_CHARS_MAX: usize = 1000;

/// The reason why a job has no reply from a minion.
pub(super) struct NoReply {
    pub(super) reason: Reason,
    /// Whether the minion has reported an error. Otherwise it was offline or has crashed.
    pub(super) is_error: bool,
}

/// Returns the ordinals of the cloud minions that have accepted keys, or why there is none.
pub(super) fn cloud_minions(index: &Index) -> Result<RoaringBitmap, CloudRefusal> {
    let minions = &index.settings.cloud_minions;
    let first = minions.first().ok_or(CloudRefusal::NoCloudMinion)?;

    let accepted = minions.iter().filter_map(|minion| cloud_minion(index, minion).ok());
    let ordinals: RoaringBitmap = accepted.map(|ordinal| ordinal.0).collect();
    if ordinals.is_empty() { Err(no_accepted_key(first)) } else { Ok(ordinals) }
}

/// Returns the ordinal of `minion`, or why it cannot run a driver.
pub(super) fn cloud_minion(index: &Index, minion: &MinionId) -> Result<Ordinal, CloudRefusal> {
    if !index.settings.cloud_minions.contains(minion) {
        return Err(CloudRefusal::NoLongerCloudMinion { minion: minion.clone() });
    }

    let key = index.keys.get(minion).filter(|key| key.state == KeyState::Accepted);
    key.and_then(|key| key.ordinal).ok_or_else(|| no_accepted_key(minion))
}

/// Opens the job that the leader has signed for the operation `open`.
///
/// Fails, and changes nothing, if the job cannot be opened now.
pub(super) fn open(
    tx: &mut Transaction<'_>,
    open: &mut OpenOperation,
    signed: &Signed<Job>,
) -> Result<(), ApplyError> {
    let action = Action::OpenJob { job: signed.clone(), batch: None };
    let id = AutomationId::of_runner(open.operation.jid);
    step::check_resources(tx, &id, &[&[(ActionSource::default(), action)]])?;

    let decoded = job::validate_job(tx, signed)?;
    let is_inspection = decoded.function == INSPECT;
    let positions = if is_inspection { Vec::new() } else { ordered_tasks(open, &decoded)? };
    job::open(tx, signed, None, None)?;

    for position in &positions {
        tasks::begin_attempt(tx, open, *position);
    }
    let time_max = if is_inspection { INSPECTION_TIME_MAX } else { CHANGE_TIME_MAX };
    open.jobs.push(DriverJob {
        jid: decoded.jid,
        opened: tx.time,
        deadline: tx.time.plus(time_max),
        tasks: positions,
    });
    Ok(())
}

/// Keeps minions that have not accepted `job` yet from starting it.
pub(super) fn withdraw(tx: &mut Transaction<'_>, job: &DriverJob) {
    let open_job = tx.index.open.get(&job.jid);
    if open_job.is_some_and(|open_job| !open_job.waiting.is_empty() && !open_job.is_killed()) {
        batch::kill_deferred(tx, job.jid, workflow::CLUSTER_USER);
    }
}

/// Returns the reply of `minion` to `job`, or why there is none.
///
/// Fails only on a storage error.
pub(super) fn reply<T: Reply>(
    tx: &Transaction<'_>,
    job: &DriverJob,
    minion: &MinionId,
) -> Result<Result<T, NoReply>, StoreError> {
    let jid = job.jid;
    let Some(ordinal) = tx.index.keys.get(minion).and_then(|key| key.ordinal) else {
        return Ok(Err(NoReply { reason: no_accepted_key(minion).into(), is_error: true }));
    };
    let Some(row) = returns::get(&tx.overlay, jid, ordinal)? else {
        let reason = CloudReason::NoAnswer { minion: minion.clone(), jid }.into();
        return Ok(Err(NoReply { reason, is_error: false }));
    };

    let checked = match row.driver_reply.map(|reply| *reply) {
        Some(DriverReply::Error(error)) => Err(Reason::Text(shorten(&error))),
        reply => match reply.and_then(T::of) {
            Some(reply) => reply.check_limits().map(|()| reply).map_err(Reason::from),
            None => Err(CloudReason::UnknownFormat.into()),
        },
    };
    Ok(checked.map_err(|error| NoReply {
        reason: CloudReason::JobFailed { jid, minion: minion.clone(), reason: Box::new(error) }
            .into(),
        is_error: row.unfinished != Some(OutcomeKind::Interrupted),
    }))
}

/// Counts a failed attempt, and sets the time of the next one.
pub(super) fn back_off(attempts: &mut Attempts, now: LogicalTime) {
    let pause = RETRY_FIRST.saturating_mul(2u32.saturating_pow(attempts.failed));
    attempts.failed += 1;
    attempts.next = Some(now.plus(pause.min(RETRY_MAX)));
}

/// Returns as much of a cloud minion's `message` as is stored.
pub(super) fn shorten(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

/// Returns the positions of the tasks for which `job`, a call of `machine.change`, has orders.
fn ordered_tasks(open: &OpenOperation, job: &Job) -> Result<Vec<usize>, CommandError> {
    let malformed = || CommandError::Cloud(CloudRefusal::MalformedJob { jid: job.jid });
    let request = job.keywords.get(REQUEST).ok_or_else(malformed)?;
    let request = ChangeRequest::deserialize(request).map_err(|_| malformed())?;

    let tasks = &open.operation.tasks;
    (request.orders.iter())
        .map(|order| tasks.iter().position(|task| task.id == order.id).ok_or_else(malformed))
        .collect()
}

fn no_accepted_key(minion: &MinionId) -> CloudRefusal {
    CloudRefusal::CloudMinionNotAccepted { minion: minion.clone() }
}
