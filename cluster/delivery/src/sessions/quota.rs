//! Applies a minion's quota of stored bytes to its calls, before anything is proposed (ADR 113).
//!
//! | call | over the quota |
//! |---|---|
//! | a return | is recorded without its output, unless it is small or partly stored |
//! | a scheduled run | is accepted within the margin, and then waits on the minion |
//! | events | wait on the minion |
//! | mine values | are refused, unless they are deletions |
//! | acceptances, grains | are accepted at a low rate, because operators' jobs depend on them |
//! | last good revisions | are accepted at that rate, because rollbacks depend on them |
//! | new lists of packages | are refused, and the host's patch status becomes unknown |
//!
//! A return also loses its output if the opener of its job has used up its share of the quota.
//!
//! A stock minion cannot hold a report back without delaying its returns. What would wait on a
//! native minion is therefore refused for good.

use super::SessionsState;
use super::calls::Caller;
use super::events::Admission;
use crate::inbox::{to_call_error, unreadable_table_error};
use saltern_consensus::admission::quota::QuotaReservation;
use saltern_store::quota::{Account, Allowance, OverQuota};
use saltern_store::returns::KEPT_RETURN_BYTES_MAX;
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_PART_OVERHEAD_BYTES;
use saltern_wire::mine::MineReport;
use saltern_wire::session::CallError;
use saltern_wire::{LogIndex, Ordinal, cast};

/// The time in milliseconds after which a minion offers its events or scheduled runs again. It is
/// long because data has to expire first, or an operator has to act.
const RETRY_AFTER_MS: u64 = 10_000;

/// The admission of the returns in one call. It holds their reservations.
struct ReturnAdmission<'a> {
    shared: &'a SessionsState,
    minion: Ordinal,
    reservations: Vec<QuotaReservation>,
    /// The refusals so far. Each may take a pass over all accounts, and a call can have thousands
    /// of returns.
    refusals: Vec<(Allowance, OverQuota)>,
}

impl ReturnAdmission<'_> {
    /// Admits `parts`, which belong to one return.
    ///
    /// Fails if the minion has used up its quota, or the opener of the job its share of that quota.
    fn admit_return(&mut self, parts: &[ReturnPart]) -> Result<(), OverQuota> {
        let Some(first) = parts.first() else { return Ok(()) };
        let body_bytes: usize = parts.iter().map(|part| part.body.len()).sum();
        let bytes = body_bytes + parts.len() * RETURN_PART_OVERHEAD_BYTES;

        // A row that cannot be read counts as absent here. The write itself has to cope with it.
        let tables = self.shared.replica.tables();
        let has_begun =
            first.parts > 1 && tables.has_begun_return(first, self.minion).unwrap_or(false);
        let allowance = if has_begun { Allowance::Completion } else { Allowance::Quota };

        let of_minion = self.reserve(Account::Minion(self.minion), allowance, bytes)?;
        if body_bytes > KEPT_RETURN_BYTES_MAX
            && let Ok(Some(share)) = tables.share_of(first.jid, self.minion)
        {
            let of_share = self.reserve(share, allowance, bytes)?;
            self.reservations.push(of_share);
        }
        self.reservations.push(of_minion);
        Ok(())
    }

    fn reserve(
        &mut self,
        account: Account,
        allowance: Allowance,
        bytes: usize,
    ) -> Result<QuotaReservation, OverQuota> {
        let is_same = |(earlier, over): &&(Allowance, OverQuota)| {
            *earlier == allowance && over.account == account
        };
        if let Some((_, over)) = self.refusals.iter().find(is_same) {
            return Err(over.clone());
        }

        reserve_for(self.shared, account, allowance, bytes)
            .inspect_err(|over| self.refusals.push((allowance, over.clone())))
    }
}

/// Admits a write of `bytes` bytes for `minion`. Hold the result until the write has ended.
///
/// Fails if the minion has reached its limit for writes with this `allowance`.
pub(super) fn reserve(
    shared: &SessionsState,
    minion: Ordinal,
    allowance: Allowance,
    bytes: usize,
) -> Result<QuotaReservation, OverQuota> {
    reserve_for(shared, Account::Minion(minion), allowance, bytes)
}

/// Does the same as [`reserve`] for any `account`.
fn reserve_for(
    shared: &SessionsState,
    account: Account,
    allowance: Allowance,
    bytes: usize,
) -> Result<QuotaReservation, OverQuota> {
    let spare_bytes = || shared.replica.spare_disk_bytes();
    shared.quotas.reserve(shared.replica.tables(), account, allowance, bytes, spare_bytes)
}

/// Returns the error for a report that a native minion keeps on its disk until it is accepted.
pub(super) fn postpone(over: &OverQuota, is_stock: bool) -> CallError {
    if is_stock { refuse(over) } else { CallError::Busy { retry_after_ms: RETRY_AFTER_MS } }
}

/// Admits a write of `bytes` bytes that `minion` must be able to make even over its quota.
///
/// Fails with `Busy` if the minion is over its quota and makes such writes too often.
pub(super) fn admit_essential(
    shared: &SessionsState,
    minion: Ordinal,
    bytes: usize,
) -> Result<Option<QuotaReservation>, CallError> {
    match reserve(shared, minion, Allowance::Quota, bytes) {
        Ok(reservation) => Ok(Some(reservation)),
        Err(_) => pace(shared, minion, bytes).map(|()| None),
    }
}

/// Admits the mine `reports` of `minion`.
///
/// Fails with `Invalid` if the minion is over its quota, unless the reports only delete values.
pub(super) fn admit_mine(
    shared: &SessionsState,
    minion: Ordinal,
    reports: &[MineReport],
) -> Result<Option<QuotaReservation>, CallError> {
    let bytes = reports.iter().map(crate::inbox::weight_of).sum();
    if reports.iter().all(|report| report.value.is_none()) {
        return admit_essential(shared, minion, bytes);
    }
    reserve(shared, minion, Allowance::Quota, bytes).map(Some).map_err(|over| refuse(&over))
}

/// Records `parts` of the caller's returns, without their output if the caller is over its quota.
/// Returns one verdict for each part, and a log index at which all are applied.
///
/// Fails if the cluster cannot write now.
pub(super) async fn record_returns(
    shared: &SessionsState,
    caller: &Caller<'_>,
    parts: Vec<ReturnPart>,
) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
    let mut admission = ReturnAdmission {
        shared,
        minion: caller.ordinal,
        reservations: Vec::new(),
        refusals: Vec::new(),
    };
    let mut refusals = Vec::with_capacity(parts.len());
    for of_return in parts.chunk_by(|one, next| one.jid == next.jid && one.digest == next.digest) {
        let refusal = admission.admit_return(of_return).err();
        refusals.extend(std::iter::repeat_n(refusal, of_return.len()));
    }

    if refusals.iter().all(Option::is_none) {
        return shared.inbox.record(caller.inbox_caller(), parts).await;
    }
    // Boxing keeps this rare path from enlarging the future of every call.
    Box::pin(record_in_groups(shared, caller, parts, &refusals)).await
}

/// Records each of `parts` in full, or only its outcome if it has an entry in `refusals`. The parts
/// keep their order.
async fn record_in_groups(
    shared: &SessionsState,
    caller: &Caller<'_>,
    parts: Vec<ReturnPart>,
    refusals: &[Option<OverQuota>],
) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
    let mut verdicts = Vec::with_capacity(parts.len());
    let mut revision = shared.replica.revision();
    let mut parts = parts.into_iter();
    for group in refusals.chunk_by(PartialEq::eq) {
        let parts = parts.by_ref().take(group.len()).collect();
        let (recorded, recorded_at) = match &group[0] {
            Some(over) => record_outcomes(shared, caller, parts, over).await?,
            None => shared.inbox.record(caller.inbox_caller(), parts).await?,
        };
        verdicts.extend(recorded);
        revision = revision.max(recorded_at);
    }
    Ok((verdicts, revision))
}

/// Records only the outcomes in `parts`, and only those that a job still lacks.
async fn record_outcomes(
    shared: &SessionsState,
    caller: &Caller<'_>,
    parts: Vec<ReturnPart>,
    over: &OverQuota,
) -> Result<(Vec<ReturnVerdict>, LogIndex), CallError> {
    // A job that is unknown here may have reached the minion through a master that is ahead.
    let mut verdicts = verdicts_without_writing(shared, caller.ordinal, &parts)?;
    if verdicts.contains(&Some(ReturnVerdict::Orphan)) {
        let time_left = caller.deadline.saturating_sub(shared.io.clock.monotonic());
        shared.replica.confirm(time_left).await.map_err(|error| to_call_error(&error))?;
        verdicts = verdicts_without_writing(shared, caller.ordinal, &parts)?;
    }

    let needed = parts.into_iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_none());
    let needed: Vec<ReturnPart> = needed.map(|(part, _)| part).collect();
    if needed.is_empty() {
        return Ok((verdicts.into_iter().flatten().collect(), shared.replica.revision()));
    }

    // A share must not slow down the minion's other returns.
    if over.account == Account::Minion(caller.ordinal) {
        let kept_bytes = |part: &ReturnPart| {
            part.body.len().min(KEPT_RETURN_BYTES_MAX) + RETURN_PART_OVERHEAD_BYTES
        };
        pace(shared, caller.ordinal, needed.iter().map(kept_bytes).sum())?;
    }

    let reason = format!("ERROR: the output was dropped, because {over}; {}", over.remedy());
    let (recorded, revision) =
        shared.inbox.record_without_output(caller.inbox_caller(), needed, reason).await?;

    let mut recorded = recorded.into_iter();
    let verdicts = verdicts.into_iter().filter_map(|verdict| verdict.or_else(|| recorded.next()));
    Ok((verdicts.collect(), revision))
}

/// Returns the verdict for each of the `parts` of `minion`, or `None` if it has to be written.
///
/// Only the first part of a return holds its outcome. If earlier parts were stored before even the
/// room to complete them ran out, the last one gets the verdict `Part`, on which the minion sends
/// them all again.
fn verdicts_without_writing(
    shared: &SessionsState,
    minion: Ordinal,
    parts: &[ReturnPart],
) -> Result<Vec<Option<ReturnVerdict>>, CallError> {
    let mut verdicts = Vec::with_capacity(parts.len());
    for part in parts {
        let verdict = shared.replica.tables().verdict_on_needless_return(part.jid, minion);
        let verdict = verdict.map_err(|error| unreadable_table_error(&error))?;
        verdicts.push(verdict.or((part.part > 0).then_some(ReturnVerdict::Part)));
    }
    Ok(verdicts)
}

/// Limits the writes that `minion` still makes over its quota to the rate of its events.
fn pace(shared: &SessionsState, minion: Ordinal, bytes: usize) -> Result<(), CallError> {
    match shared.over_quota_rates.admit(minion, 1, bytes, shared.io.clock.monotonic()) {
        Admission::Served { .. } => Ok(()),
        Admission::Wait(pause) => Err(CallError::Busy { retry_after_ms: cast::millis(pause) + 1 }),
    }
}

fn refuse(over: &OverQuota) -> CallError {
    CallError::Invalid(format!("{over}; {}", over.remedy()))
}
