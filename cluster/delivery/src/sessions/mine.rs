//! The calls of a minion that carry targets: `mine.get`, and mine values with an `allow_tgt`.
//!
//! **Invariants.** A call has one budget for all of its targets. They are compiled and matched on a
//! blocking thread, which minions get in turn, and the steps are charged to the session's share.

use super::calls::Caller;
use super::{RETRY_AFTER_MS, Shared};
use crate::inbox::{late, unreadable};
use saltern_store::Tables;
use saltern_store::view::{MineReader, SelectError};
use saltern_wire::MinionId;
use saltern_wire::access::Sight;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::mine::{ALLOW, MineEntry, MineReport, readers_of};
use saltern_wire::session::CallError;
use saltern_wire::target::{Budget, Target};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes of a reply that mine values may fill; the rest is for its envelope.
const REPLY_BYTES_MAX: usize = SESSION_MESSAGE_BYTES_MAX / 2;

/// Returns the values of `function` that the minions in `target` let the caller read.
pub(super) async fn get(
    shared: &Shared,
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
        SelectError::Store(error) => unreadable(error),
        SelectError::Target(_)
        | SelectError::Grains { .. }
        | SelectError::Readers { .. }
        | SelectError::Large { .. } => CallError::Invalid(error.to_string()),
    })
}

/// Refuses `reports` if an `allow_tgt` in them is invalid or too expensive. Once it is stored,
/// every reader has to compile it.
pub(super) async fn check_readers(
    shared: &Shared,
    caller: &Caller<'_>,
    reports: &[MineReport],
) -> Result<(), CallError> {
    let restriction =
        |report: &MineReport| Some((readers_of(report.value.as_ref()?)?, report.function.clone()));
    let restrictions: Vec<(Target, String)> = reports.iter().filter_map(restriction).collect();
    if restrictions.is_empty() {
        return Ok(());
    }

    let check = move |budget: &mut Budget| {
        for (readers, function) in restrictions {
            if let Err(error) = readers.stored_matcher(budget) {
                return Err(CallError::Invalid(format!("the {ALLOW} of {function}: {error}")));
            }
        }
        Ok(())
    };
    within_budget(shared, caller, check).await?
}

fn read(
    tables: &Tables,
    minion: &MinionId,
    target: &Target,
    function: &str,
    budget: &mut Budget,
) -> Result<Vec<MineEntry>, SelectError> {
    let owners = tables.select(&target.matcher(budget)?, &Sight::default(), budget)?;
    let grains = tables.grains(minion)?;
    let reader = MineReader { minion, grains: &grains, budget };
    tables.gather_mine(&owners, function, Some(reader), REPLY_BYTES_MAX)
}

/// Runs `work` with a full budget when it is the caller's turn, and charges the caller for the
/// steps.
async fn within_budget<T: Send + 'static>(
    shared: &Shared,
    caller: &Caller<'_>,
    work: impl FnOnce(&mut Budget) -> T + Send + 'static,
) -> Result<T, CallError> {
    let unpaid_steps = Arc::clone(caller.unpaid_steps);
    let charged = move || {
        let mut budget = Budget::full();
        let result = work(&mut budget);
        // It is charged here, because the caller may have stopped waiting.
        unpaid_steps.fetch_add(budget.steps(), Ordering::Relaxed);
        result
    };

    let left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match tokio::time::timeout(left, shared.matching.run(caller.minion.as_str(), charged)).await {
        Ok(result) => result.map_err(|_| CallError::Busy { retry_after_ms: RETRY_AFTER_MS }),
        Err(_) => Err(late(&shared.rejections)),
    }
}
