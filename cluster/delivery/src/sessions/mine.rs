//! Handles the minion calls that contain targets: `mine.get`, and mine values with an `allow_tgt`.
//!
//! All targets of one call share one budget of matching steps. They are compiled and matched on a
//! blocking thread, which minions use in turn. The steps are charged to the session's rate limit.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, SessionsState};
use crate::inbox::{deadline_expired, unreadable_table_error};
use saltern_model::access::ReadScope;
use saltern_store::Tables;
use saltern_store::view::{MineReader, SelectError};
use saltern_wire::MinionId;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::mine::{ALLOW, MineEntry, MineReport, readers_of};
use saltern_wire::session::CallError;
use saltern_wire::target::{Budget, Target};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The maximum size in bytes of the mine values in one reply. The rest of a session message is
/// reserved for the envelope.
const REPLY_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX / 2;

/// Returns the mine values of `function` from the minions that match `target`, limited to those
/// that the caller may read.
///
/// Fails with `Invalid` if the target is invalid or too expensive, or the result is too large.
/// Fails with `Busy` if the deadline passes or the tables cannot be read.
pub(super) async fn get(
    shared: &SessionsState,
    caller: &Caller<'_>,
    target: Target,
    function: String,
) -> Result<Vec<MineEntry>, CallError> {
    let tables = Arc::clone(shared.replica.tables());
    let minion = caller.minion.clone();
    let entries = within_budget(shared, caller, move |budget| {
        read(&tables, &minion, &target, &function, budget)
    });

    entries.await?.map_err(|error| match &error {
        SelectError::Store(error) => unreadable_table_error(error),
        SelectError::Target(_)
        | SelectError::Grains { .. }
        | SelectError::Readers { .. }
        | SelectError::Large { .. } => CallError::Invalid(error.to_string()),
    })
}

/// Checks the `allow_tgt` targets in `reports` before they are stored, because every reader will
/// have to compile them.
///
/// Fails with `Invalid` if a target is invalid or too expensive, and with `Busy` if the deadline
/// passes.
pub(super) async fn check_readers(
    shared: &SessionsState,
    caller: &Caller<'_>,
    reports: &[MineReport],
) -> Result<(), CallError> {
    let restriction =
        |report: &MineReport| Some((readers_of(report.value.as_ref()?)?, report.function.clone()));
    let restrictions: Vec<(Target, String)> = reports.iter().filter_map(restriction).collect();
    if restrictions.is_empty() {
        return Ok(());
    }

    let groups = shared.replica.tables().nodegroups();
    let check = move |budget: &mut Budget| {
        for (readers, function) in restrictions {
            if let Err(error) = readers.stored_matcher(&groups, budget) {
                return Err(CallError::Invalid(format!(
                    "invalid {ALLOW} of mine function {function}: {error}; correct that target in \
                     the function's mine configuration"
                )));
            }
        }
        Ok(())
    };
    within_budget(shared, caller, check).await?
}

/// Reads the mine values of `function` that `minion` may see from the minions that match `target`.
fn read(
    tables: &Tables,
    minion: &MinionId,
    target: &Target,
    function: &str,
    budget: &mut Budget,
) -> Result<Vec<MineEntry>, SelectError> {
    let owners = tables.select(
        &target.matcher(&tables.nodegroups(), budget)?,
        &ReadScope::default(),
        budget,
    )?;
    let grains = tables.grains(minion)?;
    let reader = MineReader { minion, grains: &grains, budget };
    tables.gather_mine(&owners, function, Some(reader), REPLY_BYTES_MAX)
}

/// Runs `work` on one of the threads that match targets, with a fresh budget of matching steps.
/// Charges the steps used to the caller's rate limit. Fails with `Busy` if no result is available
/// by the caller's deadline.
pub(super) async fn within_budget<T: Send + 'static>(
    shared: &SessionsState,
    caller: &Caller<'_>,
    work: impl FnOnce(&mut Budget) -> T + Send + 'static,
) -> Result<T, CallError> {
    let unpaid_steps = Arc::clone(caller.unpaid_steps);
    let charged = move || {
        let mut budget = Budget::full();
        let result = work(&mut budget);
        // Charge the steps on the worker, because the caller may have stopped waiting.
        unpaid_steps.fetch_add(budget.steps(), Ordering::Relaxed);
        result
    };

    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match tokio::time::timeout(time_left, shared.matching.run(caller.minion.as_str(), charged))
        .await
    {
        Ok(result) => result.map_err(|_| CallError::Busy { retry_after_ms: RETRY_AFTER_MS }),
        Err(_) => Err(deadline_expired(&shared.rejections)),
    }
}
