//! Handles the call with which a minion reports its packages (ADR 149).
//!
//! **Invariant.** A refusal is stored too, so that the host's status becomes unknown.

use super::calls::{self, Caller};
use super::{SessionsState, quota};
use crate::inbox::unreadable_table_error;
use saltern_store::command::{Command, MinionCommand};
use saltern_store::quota::Allowance;
use saltern_wire::codec::encode_as;
use saltern_wire::packages::{InventoryProblem, PackageCall};
use saltern_wire::session::{CallError, CallResponse, ToMaster};
use saltern_wire::{LogIndex, cast};

/// The rate-limit cost of a call without lists, which is compared with the stored rows.
const COST: u32 = 32;

/// The rate-limit cost of a call with lists. However short they are, they may inflate to the
/// largest size, and are then checked and packed again.
const COST_WITH_LISTS: u32 = 512;

/// The size in bytes up to which a call without lists is stored even over the minion's quota.
const ESSENTIAL_BYTES_MAX: usize = 2048;

/// Returns the cost of `call` for the session's rate limit.
pub(super) fn cost_of(call: &PackageCall) -> u32 {
    if call.has_lists() { COST_WITH_LISTS } else { COST }
}

/// Stores the caller's report, if `call.replaces` names the stored version. Without `replaces`, it
/// only tells the caller how its report differs from the stored one.
///
/// Fails with `Invalid` if the report is refused, with `Busy` if the stored one is less than a
/// minute old, and with another `CallError` if the cluster cannot write now.
pub(super) async fn report(
    shared: &SessionsState,
    caller: &Caller<'_>,
    mut call: PackageCall,
) -> Result<(CallResponse, LogIndex), CallError> {
    // The minion would stop sending a report that only outdated tables have.
    if !shared.replica.quorum().fresh {
        return Err(CallError::NoQuorum);
    }
    let revision = shared.replica.revision();
    let now = shared.replica.now();
    let stored = shared.replica.tables().stored_packages(caller.ordinal);
    let stored = stored.map_err(|error| unreadable_table_error(&error))?;

    let Some(replaces) = call.replaces else {
        return Ok((CallResponse::Packages(stored.verdict_on(&call, now)), revision));
    };
    if replaces != stored.version() {
        return Ok((CallResponse::Done, revision));
    }
    if let Some(pause) = stored.pause(now) {
        return Err(CallError::Busy { retry_after_ms: cast::millis(pause) + 1 });
    }

    // A minion over its quota can still renew its timestamp.
    let has_report = call.report.is_ok();
    let bytes = encode_as::<ToMaster>(&call).len();
    let reservation = quota::reserve(shared, caller.ordinal, Allowance::Quota, bytes);
    if reservation.is_err() && (call.has_lists() || bytes > ESSENTIAL_BYTES_MAX) {
        call.report = Err(InventoryProblem::OverQuota);
    }

    let command =
        shared.inbox.on_worker(caller.inbox_caller(), move |_| stored.command_for(&call)).await?;
    let mut response = Ok(CallResponse::Done);
    if has_report
        && let Command::Minion(MinionCommand::Packages { report: Err(problem), .. }) = &command
    {
        response = Err(CallError::Invalid(problem.to_string()));
    }

    let applied_at = calls::propose_report(shared, caller, command).await?;
    Ok((response?, applied_at))
}
