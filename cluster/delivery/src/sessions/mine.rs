//! Handles the minion calls that contain targets: `mine.get`, and mine values with an `allow_tgt`.
//!
//! All targets of one call share one budget of matching steps. They are compiled and matched on a
//! blocking thread, which minions use in turn. The steps are charged to the session's rate limit.
//! A target by pillar is matched with a budget of its own, because it waits for renderings.

use super::calls::{Caller, PILLAR_TARGET_STEPS};
use super::{RETRY_AFTER_MS, SessionsState};
use crate::inbox::{deadline_expired, unreadable_table_error};
use crate::submit::PillarQuery;
use roaring::RoaringBitmap;
use saltern_api_types::ApiErrorCode;
use saltern_model::access::ReadScope;
use saltern_store::Tables;
use saltern_store::view::{MineReader, SelectError};
use saltern_wire::MinionId;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use saltern_wire::mine::{ALLOW, MineEntry, MineReport, readers_of};
use saltern_wire::session::CallError;
use saltern_wire::target::{Budget, Target, TargetError};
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
    let own_target = target.clone();
    let own_function = function.clone();
    let read = move |budget: &mut Budget| {
        let matcher = own_target.matcher(&tables.nodegroups(), budget)?;
        let owners = tables.select(&matcher, &ReadScope::default(), budget)?;
        gather(&tables, &minion, &owners, &own_function, budget)
    };
    let mut entries = within_budget(shared, caller, read).await?;

    if matches!(entries, Err(SelectError::Target(TargetError::PillarIsPrivate))) {
        let is_literal = target.is_literal_in_mine();
        let owners = match_pillar(shared, caller, target, is_literal, None).await?;
        let tables = Arc::clone(shared.replica.tables());
        let minion = caller.minion.clone();
        let read = move |budget: &mut Budget| gather(&tables, &minion, &owners, &function, budget);
        entries = within_budget(shared, caller, read).await?;
    }

    entries.map_err(|error| match &error {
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

/// Returns the ordinals of the minions that match the caller's pillar `target`, among `candidates`
/// if they are given. With `is_literal`, patterns are ordinary text.
///
/// Fails with `Invalid` if minions may not use the target, or if a pillar does not render. Fails
/// with `Busy` if the deadline passes. The next attempt then finds more pillars in the cache.
pub(super) async fn match_pillar(
    shared: &SessionsState,
    caller: &Caller<'_>,
    target: Target,
    is_literal: bool,
    candidates: Option<RoaringBitmap>,
) -> Result<RoaringBitmap, CallError> {
    let busy = || CallError::Busy { retry_after_ms: RETRY_AFTER_MS };
    let jobs = shared.peers.jobs().ok_or_else(busy)?;
    let steps = Arc::clone(caller.unpaid_steps);
    steps.fetch_add(PILLAR_TARGET_STEPS, Ordering::Relaxed);

    let query = PillarQuery { caller: None, target, is_literal, candidates, steps };
    let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
    match tokio::time::timeout(time_left, jobs.match_pillar(query, &shared.matching)).await {
        Ok(Ok((matched, _))) => Ok(matched),
        Ok(Err(error)) if error.code == ApiErrorCode::Busy => Err(busy()),
        Ok(Err(error)) => Err(CallError::Invalid(error.message)),
        Err(_) => Err(deadline_expired(&shared.rejections)),
    }
}

/// Reads the mine values of `function` that `minion` may see from the minions `owners`.
fn gather(
    tables: &Tables,
    minion: &MinionId,
    owners: &RoaringBitmap,
    function: &str,
    budget: &mut Budget,
) -> Result<Vec<MineEntry>, SelectError> {
    let grains = tables.grains(minion)?;
    let reader = MineReader { minion, grains: &grains, budget };
    tables.gather_mine(owners, function, Some(reader), REPLY_BYTES_MAX)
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
