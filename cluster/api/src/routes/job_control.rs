//! Routes for pausing and resuming a batch job, for killing any job, and for giving up on minions.
//!
//! A kill has two parts. First, a command in the Raft log ends the job for the minions that have
//! not accepted it. That takes effect before the request returns. Second, minions that already have
//! the job may be running it, and only they can stop it. A second job tells them to do so, and its
//! returns show the outcome.

use super::job::{no_such_job, not_a_job, submitted_before};
use super::{Api, ApiResult, step_request_id};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use crate::routes::extract::ClientRequestId;
use axum::Extension;
use axum::extract::State;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiErrorCode, GiveUpRequest, GiveUpResult, KillResult, Presence};
use saltern_model::batch::BatchView;
use saltern_store::command::{Command, JobCommand};
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, MinionId};
use std::sync::Arc;

/// The step number from which a kill derives the request id for pausing a batch job. The pause
/// keeps further minions from starting the job while the kill determines which ones have it.
const STEP_PAUSE: u32 = 2;

/// The step number from which a kill derives the request id for ending the job on minions that have
/// not accepted it. Every kill has this step, so it is step 0, which uses the request's own id.
const STEP_END: u32 = 0;

/// The step number from which a kill derives the request id for submitting a second job, which
/// tells minions to stop the first.
const STEP_STOP: u32 = 1;

/// Handles `POST /v1/jobs/{jid}/pause`: stops starting a batch job on further minions.
///
/// Fails if the job does not exist or is not a batch job, or if the command is rejected or cannot
/// be committed.
pub async fn pause(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<BatchView> {
    set_paused(&api, jid.parse()?, true, &operator, request_id).await
}

/// Handles `POST /v1/jobs/{jid}/resume`: continues a paused batch job.
///
/// Fails if the job does not exist or is not a batch job, or if the command is rejected or cannot
/// be committed.
pub async fn resume(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<BatchView> {
    set_paused(&api, jid.parse()?, false, &operator, request_id).await
}

/// Pauses or resumes the batch job `jid` and returns the new status of its batch.
async fn set_paused(
    api: &Arc<Api>,
    jid: JobId,
    paused: bool,
    operator: &Operator,
    request_id: ClientRequestId,
) -> ApiResult<BatchView> {
    let request_id =
        request_id.bind(api, operator, if paused { "job.pause" } else { "job.resume" }, &jid)?;

    // The command would pause an orchestration or a rollout too, but they have no batch to return.
    if api.consensus.tables().workflow(jid).is_some() {
        return Err(not_a_job(api.consensus.tables(), jid));
    }

    let by = operator.name.clone();
    let committed = api
        .propose(operator, Command::Job(JobCommand::Pause { jid, paused, by }), request_id)
        .await?;
    committed.applied?;

    let job = api.consensus.tables().job(&jid)?.ok_or_else(|| no_such_job(jid))?;
    let batch = job.batch.or_else(|| api.consensus.tables().batch_of(&jid)).ok_or_else(|| {
        HttpError::new(
            ApiErrorCode::Conflict,
            format!(
                "cannot pause or resume job {jid}: it was not started with --batch; to stop it, \
                 run `saltern job kill {jid}`"
            ),
        )
    })?;
    Ok(api.answer(batch))
}

/// Handles `POST /v1/jobs/{jid}/kill`: ends a job for the minions that have not started it, and
/// submits a second job that stops it on the others.
///
/// Fails with `NotFound` if there is no such job, and with `Conflict` if it has already ended on
/// every minion. Also fails if the operator may read none of its minions, or if a step cannot be
/// committed.
pub async fn kill(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
) -> ApiResult<KillResult> {
    let jid: JobId = jid.parse()?;

    // A kill takes up to three log entries: pause, end and stop. Each step derives its own request
    // id from this one, so that a retry can look up which steps were committed.
    let request_id = request_id.bind(&api, &operator, "job.kill", &jid)?;

    let tables = api.consensus.tables();
    if tables.workflow(jid).is_some() || tables.orchestration_summary(jid)?.is_some() {
        let killed =
            api.automations.kill_workflow(jid, operator.actor(), request_id, api.time_left());
        return Ok(api.answer(killed.await?));
    }

    // If this is a retry of a kill that completed, return the earlier result.
    if let Some(submitted) = submitted_before(&api, step_request_id(request_id, STEP_STOP))? {
        let not_started = count_not_started(&api, jid)?;
        return Ok(api.answer(KillResult {
            killed: jid,
            not_started,
            jid: Some(submitted.jid),
            targeted: submitted.targeted,
            offline: offline_minions(&api, jid)?,
        }));
    }

    // An earlier attempt may have ended the job without getting as far as the stop job.
    let ended = api.consensus.tables().stored_reply(step_request_id(request_id, STEP_END))?;
    let ended_before = ended.map(|(_, applied)| applied).transpose()?.is_some();
    if api.consensus.tables().batch_of(&jid).is_some_and(|batch| batch.status.end_reason.is_none())
        && !ended_before
    {
        // Pause the batch first. Otherwise a minion could get a slot between the read below and the
        // kill, and would run the job without being told to stop. If the pause is rejected, the job
        // has already ended and gives out no more slots.
        let pause_command =
            Command::Job(JobCommand::Pause { jid, paused: true, by: operator.name.clone() });
        let _ =
            api.propose(&operator, pause_command, step_request_id(request_id, STEP_PAUSE)).await?;
    }

    let progress_by_minion = api.consensus.tables().progress(&jid)?;
    if progress_by_minion.is_empty() {
        return Err(no_such_job(jid));
    }

    // If the operator may read none of the job's minions, require permission to read all minions.
    // This refuses an operator with a restricted token.
    if !progress_by_minion.iter().any(|(_, minion, _)| operator.can_read(minion)) {
        operator.require_read_all(&format!("job {jid}"))?;
    }

    // Find the minions that may be running the job, and those still queued for a batch slot.
    let running =
        progress_by_minion.iter().filter(|(.., progress)| may_be_running(*progress, ended_before));
    let running: RoaringBitmap = running.map(|(ordinal, ..)| ordinal.0).collect();
    let queued =
        progress_by_minion.iter().filter(|(.., progress)| *progress == Progress::Held).count();
    if running.is_empty() && queued == 0 && !ended_before {
        return Err(HttpError::new(
            ApiErrorCode::Conflict,
            format!("cannot kill job {jid}: it has already ended on every minion"),
        ));
    }

    // End the job for the minions that have not accepted it. A closed job can only be running on
    // minions that were given up.
    let is_open = api.consensus.tables().offers_of(&jid).is_some();
    if is_open && !ended_before {
        let command = Command::Job(JobCommand::End { jid, by: operator.name.clone() });
        api.propose(&operator, command, step_request_id(request_id, STEP_END)).await?.applied?;
    }

    let not_started = count_not_started(&api, jid)?;
    if running.is_empty() {
        return Ok(api.answer(KillResult {
            killed: jid,
            not_started,
            jid: None,
            targeted: Vec::new(),
            offline: Vec::new(),
        }));
    }

    // Tell the remaining minions to stop the job.
    let (submitted, _) = api
        .jobs
        .kill(
            jid,
            running,
            operator.actor(),
            step_request_id(request_id, STEP_STOP),
            api.time_left(),
        )
        .await?;

    Ok(api.answer(KillResult {
        killed: jid,
        not_started,
        jid: Some(submitted.jid),
        targeted: submitted.targeted,
        offline: offline_minions(&api, jid)?,
    }))
}

/// Handles `POST /v1/jobs/{jid}/give-up`: ends a job's wait for some minions. It stops nothing on
/// them.
///
/// Fails with `NotFound` if there is no such job, and with `Conflict` unless it waits for each of
/// the minions. Also fails if the command is denied or cannot be committed.
pub async fn give_up(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    request_id: ClientRequestId,
    JsonBody(GiveUpRequest { mut minions }): JsonBody<GiveUpRequest>,
) -> ApiResult<GiveUpResult> {
    let jid: JobId = jid.parse()?;
    minions.sort();
    minions.dedup();
    let request_id = request_id.bind(&api, &operator, "job.give-up", &(jid, &minions))?;

    if api.consensus.tables().workflow(jid).is_some() {
        return Err(not_a_job(api.consensus.tables(), jid));
    }

    let command = Command::Job(JobCommand::GiveUp { jid, minions: minions.clone() });
    api.propose(&operator, command, request_id).await?.applied?;

    let is_open = api.consensus.tables().offers_of(&jid).is_some();
    Ok(api.answer(GiveUpResult { jid, minions, is_open }))
}

/// Returns the sorted ids of the minions that have accepted the job `jid`, and are not connected.
fn offline_minions(api: &Api, jid: JobId) -> Result<Vec<MinionId>, HttpError> {
    let mut offline = Vec::new();
    for (_, minion, progress) in api.consensus.tables().progress(&jid)? {
        if progress == Progress::Accepted
            && api.presence.where_is(&minion).presence != Presence::Connected
        {
            offline.push(minion);
        }
    }
    offline.sort();
    Ok(offline)
}

/// Returns whether a minion with this `progress` may be running the job, and so must be told to
/// stop.
///
/// A `Waiting` minion counts, because jobs with pure functions are never reported as accepted, and
/// an acceptance may still be in transit. A minion that is not running the job simply reports that.
///
/// `ended_before` means that an earlier attempt of the same kill ended the job and got no further.
/// The minions that were waiting then are now marked `Killed`, but have not been told to stop.
fn may_be_running(progress: Progress, ended_before: bool) -> bool {
    progress.may_be_running() || (ended_before && progress == Progress::Killed)
}

/// Counts the minions that are no longer offered the killed job. These are the minions already
/// marked as killed, plus the queued ones that the next ticks will mark.
fn count_not_started(api: &Api, jid: JobId) -> Result<u32, HttpError> {
    let progress_by_minion = api.consensus.tables().progress(&jid)?;
    let not_started = progress_by_minion
        .iter()
        .filter(|(_, _, progress)| matches!(progress, Progress::Killed | Progress::Held));
    Ok(cast::saturating::<u32>(not_started.count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retried_kill_stops_minions_that_were_waiting_at_the_first_attempt() {
        for progress in [Progress::Waiting, Progress::Accepted, Progress::GivenUp] {
            assert!(
                may_be_running(progress, false) && may_be_running(progress, true),
                "{progress:?}"
            );
        }
        assert!(
            !may_be_running(Progress::Killed, false),
            "another kill has already told the minion to stop"
        );
        assert!(
            may_be_running(Progress::Killed, true),
            "the first attempt ended the job, but its master died before stopping the minion"
        );
        assert!(!may_be_running(Progress::Held, true) && !may_be_running(Progress::Returned, true));
    }
}
