//! Handles the call with which a minion reports a run of one of its own schedules (ADR 79).
//!
//! A minion that exceeds its rate, quota or share of open jobs loses nothing. The call is refused
//! as busy before anything is proposed, and the run waits on the minion's disk.

use super::calls::Caller;
use super::events::Admission;
use super::{RETRY_AFTER_MS, SessionsState, quota};
use crate::inbox::{to_call_error, unreadable_table_error};
use crate::submit::{JobOrigin, JobSpec, PreparedJob};
use saltern_api_types::ApiErrorCode;
use saltern_consensus::admission::rejections::Reason;
use saltern_consensus::handle::ProposeRequest;
use saltern_model::automation::returner;
use saltern_store::Tables;
use saltern_store::command::{Command, CommandError, MinionCommand};
use saltern_store::quota::Allowance;
use saltern_wire::run_report::{RunReport, RunVerdict, UNNUMBERED};
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::target::Target;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogIndex, Ordinal, cast};

/// The error for a report that the cluster has no room for at the moment.
const BUSY: CallError = CallError::Busy { retry_after_ms: RETRY_AFTER_MS };

/// Opens a job for the run in `report`, unless the caller has sent this `number` before. Returns
/// the job, or the highest number that the caller has used.
///
/// Fails with `Invalid` if the report is malformed, with `Busy` if the minion has exceeded its rate
/// or too many jobs are open, and with another `CallError` if the cluster cannot write now.
pub(super) async fn report(
    shared: &SessionsState,
    caller: &Caller<'_>,
    number: u64,
    report: RunReport,
) -> Result<(CallResponse, LogIndex), CallError> {
    report.check().map_err(|error| CallError::Invalid(error.to_string()))?;

    let now = shared.io.clock.monotonic();
    if let Admission::Wait(pause) = shared.run_rates.admit(caller.ordinal, 1, report.bytes(), now) {
        return Err(CallError::Busy { retry_after_ms: cast::millis(pause) + 1 });
    }

    // A repeated report needs no log entry. A verdict from outdated tables is still true, because
    // the minion sends no further report before it has a verdict on this one.
    let tables = shared.replica.tables();
    let RunReport { run, age_ms, .. } = report;
    let verdict = || stored_verdict(tables, caller.ordinal, number, run);
    if let Some(verdict) = verdict()?
        && !planted::is(Planted::RunNumberNotChecked)
    {
        return Ok((CallResponse::Run(verdict), shared.replica.revision()));
    }
    let _reservation = quota::reserve(shared, caller.ordinal, Allowance::Margin, report.bytes())
        .map_err(|over| quota::postpone(&over, number == UNNUMBERED))?;
    if !tables.has_room_for_run(caller.ordinal).map_err(|error| unreadable_table_error(&error))? {
        return Err(BUSY);
    }

    // The run has happened, so it gets its job even if it names a returner that does not exist.
    let kind_of = |name: &str| Some(tables.automation(&returner::id_of(name))?.definition.kind);
    if returner::check_defined(&report.returners, kind_of).is_err() {
        shared.rejections.count_and_report(Reason::UnknownReturner, caller.minion.as_str());
    }

    // These tables may be behind, but the state machine refuses a job that pins outdated revisions.
    let precedes_run = report.precedes_run() && number != UNNUMBERED;
    let jobs = shared.startups.jobs().ok_or(BUSY)?;
    let RunReport { call, scheduled, returners, .. } = report;
    let origin = JobOrigin::MinionSchedule { run: &scheduled, precedes_run };
    let minions = [caller.ordinal.0].into_iter().collect();
    let spec = JobSpec::on_minions(call, minions, Target::glob(caller.minion.as_str()));
    let prepared = jobs.prepare(origin, spec.with_returners(returners)).await;
    let job = prepared.map(PreparedJob::into_signed).map_err(|error| {
        if error.code == ApiErrorCode::Invalid {
            CallError::Invalid(error.message)
        } else {
            CallError::NoQuorum
        }
    })?;

    let command = MinionCommand::ScheduledRun { minion: caller.ordinal, number, run, job, age_ms };
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    let proposal = ProposeRequest::bulk(Command::Minion(command)).within(time_left);
    let committed =
        shared.replica.propose(proposal).await.map_err(|error| to_call_error(&error))?;

    // Each refusal may pass: a push came first, or the jid was taken, or the last open slot, or the
    // minion's key.
    match committed.applied {
        Err(CommandError::NoTargets) => Err(CallError::NotAccepted),
        Err(_) => Err(BUSY),
        Ok(_) => {
            let verdict = verdict()?.ok_or(CallError::Unknown)?;
            Ok((CallResponse::Run(verdict), committed.revision))
        }
    }
}

/// Returns the response to the report `number` of `minion` about `run`, with the revisions that its
/// job pins. Returns `None` if that report has not been applied.
fn stored_verdict(
    tables: &Tables,
    minion: Ordinal,
    number: u64,
    run: JobId,
) -> Result<Option<RunVerdict>, CallError> {
    let verdict =
        tables.run_verdict(minion, number, run).map_err(|error| unreadable_table_error(&error))?;
    let Some(RunVerdict::Opened(jid)) = verdict else { return Ok(verdict) };

    let job = tables.decoded_job(&jid).map_err(|error| unreadable_table_error(&error))?;
    let revisions = job.and_then(|job| job.revisions);
    Ok(revisions.map(|revisions| RunVerdict::Pinned(jid, Box::new(revisions))).or(verdict))
}
