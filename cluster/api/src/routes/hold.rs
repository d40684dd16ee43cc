//! Pausing and resuming a batch job, and killing any job.
//!
//! A kill has two halves. Minions that have not accepted the job are no longer offered it: the
//! truth decides that, and it holds once the request is answered. Minions that have it may be
//! running it, and only they can stop it: a second job asks them to, and its returns give the
//! outcome.

use super::job::{no_such_job, submitted_before};
use super::{Answered, Api, step_name};
use crate::http::{HttpError, Operator, PathPart};
use crate::routes::extract::RequestName;
use axum::Extension;
use axum::extract::State;
use roaring::RoaringBitmap;
use saltern_store::command::{Command, JobCommand};
use saltern_wire::JobId;
use saltern_wire::api::{ApiErrorCode, Killed};
use saltern_wire::batch::BatchView;
use saltern_wire::cast;
use saltern_wire::job::Progress;
use std::sync::Arc;

/// The step of a kill that holds turns back while it is looked up who has it.
const STEP_HOLD: u32 = 2;

/// The step of a kill that ends the job for those who have not accepted it. Every kill takes it, so
/// it has the request's own name.
const STEP_END: u32 = 0;

/// The step of a kill that asks minions to stop the job.
const STEP_STOP: u32 = 1;

/// `POST /v1/jobs/{jid}/pause`
pub async fn pause(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    name: RequestName,
) -> Answered<BatchView> {
    hold(&api, jid.parse()?, true, &operator, name).await
}

/// `POST /v1/jobs/{jid}/resume`
pub async fn resume(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    name: RequestName,
) -> Answered<BatchView> {
    hold(&api, jid.parse()?, false, &operator, name).await
}

async fn hold(
    api: &Arc<Api>,
    jid: JobId,
    paused: bool,
    operator: &Operator,
    name: RequestName,
) -> Answered<BatchView> {
    let name = name.bind(api, operator, if paused { "job.pause" } else { "job.resume" }, &jid)?;
    let by = operator.name.clone();
    let committed =
        api.propose(operator, Command::Job(JobCommand::Pause { jid, paused, by }), name).await?;
    committed.applied?;

    let held = api.consensus.tables().job(&jid)?.ok_or_else(|| no_such_job(jid))?;
    let batch = held.batch.ok_or_else(|| {
        HttpError::new(
            ApiErrorCode::Conflict,
            format!("the job {jid} went to all of its minions at once"),
        )
    })?;
    Ok(api.answer(batch))
}

/// `POST /v1/jobs/{jid}/kill`
pub async fn kill(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(jid): PathPart,
    name: RequestName,
) -> Answered<Killed> {
    let jid: JobId = jid.parse()?;
    let name = name.bind(&api, &operator, "job.kill", &jid)?;
    if let Some(submitted) = submitted_before(&api, step_name(name, STEP_STOP))? {
        let spared = spared(&api, jid)?;
        return Ok(api.answer(Killed {
            killed: jid,
            not_started: spared,
            jid: Some(submitted.jid),
            targeted: submitted.targeted,
        }));
    }

    let ended = api.consensus.tables().answer_to(step_name(name, STEP_END))?;
    let ended_before = ended.map(|(_, applied)| applied).transpose()?.is_some();
    if api.consensus.tables().batch_of(&jid).is_some_and(|batch| batch.status.end_reason.is_none())
        && !ended_before
    {
        // Pause first: a minion whose turn came between the read and the kill would run the job and
        // not be asked to stop. If the pause is refused, the job has ended meanwhile and no more
        // turns come.
        let hold = Command::Job(JobCommand::Pause { jid, paused: true, by: operator.name.clone() });
        let _ = api.propose(&operator, hold, step_name(name, STEP_HOLD)).await?;
    }

    let before = api.consensus.tables().progress(&jid)?;
    if before.is_empty() {
        return Err(no_such_job(jid));
    }
    if !before.iter().any(|(_, minion, _)| operator.sees(minion)) {
        operator.look_at_all(&format!("the job {jid}, which is for others"))?;
    }

    let running = before.iter().filter(|(.., progress)| may_run(*progress, ended_before));
    let running: RoaringBitmap = running.map(|(ordinal, ..)| ordinal.0).collect();
    let untold = before.iter().filter(|(.., progress)| *progress == Progress::Held).count();
    if running.is_empty() && untold == 0 && !ended_before {
        return Err(HttpError::new(
            ApiErrorCode::Conflict,
            format!("the job {jid} has ended on every minion"),
        ));
    }

    if !ended_before {
        let command = Command::Job(JobCommand::End { jid, by: operator.name.clone() });
        api.propose(&operator, command, step_name(name, STEP_END)).await?.applied?;
    }

    let spared = spared(&api, jid)?;
    if running.is_empty() {
        return Ok(api.answer(Killed {
            killed: jid,
            not_started: spared,
            jid: None,
            targeted: Vec::new(),
        }));
    }

    let (submitted, _) = api
        .jobs
        .kill(jid, running, operator.actor(), step_name(name, STEP_STOP), api.left())
        .await?;

    Ok(api.answer(Killed {
        killed: jid,
        not_started: spared,
        jid: Some(submitted.jid),
        targeted: submitted.targeted,
    }))
}

/// Whether a minion may run a job that stands so with it. One that was not heard to accept it may
/// all the same: pure functions are not accepted, and the word may be on its way. Where nothing
/// runs, the kill says so. If an earlier attempt at this very kill ended the job and came no
/// further, those who were waiting then count as killed by now, and have not been asked to stop.
fn may_run(progress: Progress, ended_before: bool) -> bool {
    matches!(progress, Progress::Waiting | Progress::Accepted)
        || (ended_before && progress == Progress::Killed)
}

/// How many are not offered the job any more: those for whom it was ended, and those of whom the
/// next ticks do that.
fn spared(api: &Api, jid: JobId) -> Result<u32, HttpError> {
    let standing = api.consensus.tables().progress(&jid)?;
    let spared = standing
        .iter()
        .filter(|(_, _, progress)| matches!(progress, Progress::Killed | Progress::Held));
    Ok(cast::saturating::<u32>(spared.count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_that_is_asked_again_reaches_those_who_were_waiting_the_first_time() {
        for progress in [Progress::Waiting, Progress::Accepted] {
            assert!(may_run(progress, false) && may_run(progress, true), "{progress:?}");
        }
        assert!(!may_run(Progress::Killed, false), "another kill has asked them");
        assert!(may_run(Progress::Killed, true), "it ended the job, and then its master died");
        assert!(!may_run(Progress::Held, true) && !may_run(Progress::Returned, true));
    }
}
