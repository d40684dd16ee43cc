//! Handles the call with which a minion reports its last good revisions (ADR 127).

use super::calls::{self, Caller};
use super::events::Admission;
use super::{SessionsState, quota};
use crate::inbox::unreadable_table_error;
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::last_good::{LastGoodReport, LastGoodVerdict};
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::{LogIndex, cast};

/// The rate-limit cost of a report, which is checked and compared with the stored record.
pub(super) const COST: u32 = 32;

/// Stores the caller's record if it replaces the stored version. Returns the version that is stored
/// afterwards, and whether it equals the caller's record.
///
/// Fails with `Invalid` if the record is malformed, with `Busy` if the minion has exceeded its
/// rate, and with another `CallError` if the cluster cannot write now.
pub(super) async fn report(
    shared: &SessionsState,
    caller: &Caller<'_>,
    report: LastGoodReport,
) -> Result<(CallResponse, LogIndex), CallError> {
    let LastGoodReport { record, replaces } = report;
    record.check().map_err(|error| CallError::Invalid(error.to_string()))?;
    let tables = shared.replica.tables();

    if let Some(replaces) = replaces {
        let bytes = record.bytes();
        let now = shared.io.clock.monotonic();
        if let Admission::Wait(pause) = shared.last_good_rates.admit(caller.ordinal, 1, bytes, now)
        {
            return Err(CallError::Busy { retry_after_ms: cast::millis(pause) + 1 });
        }

        // Rollbacks depend on the record, so it is accepted even from a minion over its quota.
        let _reservation = quota::admit_essential(shared, caller.ordinal, bytes)?;
        let command =
            MinionCommand::LastGood { minion: caller.ordinal, record: record.clone(), replaces };
        let applied_at = calls::propose_report(shared, caller, Command::Minion(command)).await?;
        if tables.revision() < applied_at {
            return Err(CallError::Unknown);
        }
    } else if !shared.replica.quorum().fresh {
        // The minion would stop reporting a record that only outdated tables have.
        return Err(CallError::NoQuorum);
    }

    let revision = shared.replica.revision();
    let (stored, version) = tables
        .last_good_with_version(caller.ordinal)
        .map_err(|error| unreadable_table_error(&error))?;
    let verdict = LastGoodVerdict { version, is_stored: stored == record };
    Ok((CallResponse::LastGood(verdict), revision))
}
