//! Reads the progress of batched jobs, and which minions may be offered a job now.

use crate::error::StoreError;
use crate::index::{Index, OpenJob};
use crate::kv::Kv;
use crate::machine::automation::rollout::is_dropped;
use crate::table::job::{self, JobRow};
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::batch::{BatchView, EndReason, JobStatus, OFFER_CUTOFF_MS};
use saltern_wire::batch::SlotVerdict;
use saltern_wire::cast;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The minions that may be offered an open job now. This excludes minions that have already
/// accepted it, or that still wait for a batch slot.
#[derive(Debug, Clone, PartialEq)]
pub struct Offers {
    /// The time at which the job was opened.
    pub opened: LogicalTime,
    /// The time at which the job expires for minions that have not accepted it.
    pub expires: LogicalTime,
    /// The minions' ordinals (numeric ids), grouped by the deadline for offering them the job. Only
    /// a batched job can have more than one group.
    pub groups: Vec<(LogicalTime, RoaringBitmap)>,
}

impl Tables {
    /// Returns the minions that may be offered the job `jid` and their deadlines, or `None` if the
    /// job is not open.
    pub fn offers_of(&self, jid: &JobId) -> Option<Offers> {
        let live = self.live();
        live.index.open.get(jid).map(|open| Offers {
            opened: open.opened,
            expires: open.expires,
            groups: offer_groups(open),
        })
    }

    /// Returns the progress of the batched job `jid`, or `None` if the job is not batched or not
    /// open. Every ordered job of a rule counts as batched here, even if it does not limit
    /// concurrency.
    pub fn batch_of(&self, jid: &JobId) -> Option<BatchView> {
        let live = self.live();
        live.index.open.get(jid).and_then(open_batch_view)
    }

    /// Returns whether the job `jid` is open, but is not offered because it has expired if the
    /// unconfirmed jump of the masters' clocks is real.
    pub fn is_suspended(&self, jid: &JobId) -> bool {
        let live = self.live();
        live.index.open.get(jid).is_some_and(|open| live.index.is_suspended(open))
    }

    /// Returns whether the job `jid` is still open and has been killed.
    pub fn is_killed(&self, jid: &JobId) -> bool {
        let live = self.live();
        live.index.open.get(jid).is_some_and(|open| open.is_killed())
    }

    /// Returns the reason why the job `jid` was ended early, if it was.
    ///
    /// Fails if the tables cannot be read.
    pub fn end_reason(&self, jid: &JobId) -> Result<Option<EndReason>, StoreError> {
        self.read_checked(|live| match live.index.open.get(jid) {
            Some(open) => Ok(open.status.end_reason),
            None => Ok(job::get_end(&live.kv, *jid)?.and_then(|end| end.end_reason)),
        })
    }

    /// Returns whether the minion `ordinal` must not continue its run of the job `jid`. That is so
    /// if the job was killed, even if it has closed since. It is also so if the job's rollout has
    /// moved on without the minion, because the minion was offline.
    ///
    /// Fails if the row of a closed job cannot be read.
    pub fn is_killed_for(&self, jid: &JobId, ordinal: Ordinal) -> Result<bool, StoreError> {
        self.read_checked(|live| {
            if let Some(open) = live.index.open.get(jid) {
                return Ok(open.is_killed() || is_dropped(&live.index, *jid, ordinal.0));
            }
            let end = job::get_end(&live.kv, *jid)?;
            Ok(end.is_some_and(|end| end.end_reason == Some(EndReason::Killed)))
        })
    }

    /// Returns whether the minion `ordinal` is in the queue of the open job `jid`.
    pub fn is_queued(&self, jid: &JobId, ordinal: Ordinal) -> bool {
        let live = self.live();
        live.index.open.get(jid).is_some_and(|open| open.queued.contains(ordinal.0))
    }

    /// Returns whether the minion `ordinal` may start the batched job `jid`, or `None` if it must
    /// claim again: it is in the queue, or has been offered a slot since its acceptance.
    ///
    /// Call this only after the minion's acceptance has been applied to these tables. Before that,
    /// a minion that is about to get its slot looks like one that has lost it. Fails if the job's
    /// row cannot be read.
    pub fn slot_verdict(
        &self,
        jid: &JobId,
        ordinal: Ordinal,
    ) -> Result<Option<SlotVerdict>, StoreError> {
        let is_killed = {
            let live = self.live();
            let open = live.index.open.get(jid);
            if open.is_some_and(|open| {
                let is_offered = open.waiting.contains(ordinal.0) && !open.is_killed();
                is_offered || open.queued.contains(ordinal.0)
            }) {
                return Ok(None);
            }

            let batch = open.filter(|open| open.has_confirmed_slot(ordinal));
            let Some(batch) = batch else { return Ok(Some(SlotVerdict::Denied)) };
            batch.is_killed() || is_dropped(&live.index, *jid, ordinal.0)
        };

        if is_killed {
            return Ok(Some(SlotVerdict::Killed));
        }
        Ok(Some(self.signed_job(jid)?.map_or(SlotVerdict::Denied, SlotVerdict::Confirmed)))
    }
}

/// Groups the minions that may be offered the job `open` by the deadline for that offer. A killed
/// job has no groups.
fn offer_groups(open: &OpenJob) -> Vec<(LogicalTime, RoaringBitmap)> {
    if open.is_killed() {
        return Vec::new();
    }
    let Some(batch) = &open.batch else { return vec![(open.expires, open.waiting.clone())] };

    // Offers stop shortly before a slot times out, so that the minion still has time to claim it.
    let margin_ms = OFFER_CUTOFF_MS.min(batch.policy.slot_timeout_ms.saturating_sub(1));
    let margin_us = cast::micros(Duration::from_millis(margin_ms));

    let mut groups: BTreeMap<LogicalTime, RoaringBitmap> = BTreeMap::new();
    for (ordinal, slot_deadline) in &batch.slot_deadlines {
        let until =
            LogicalTime::from_unix_micros(slot_deadline.unix_micros().saturating_sub(margin_us));
        groups.entry(until).or_default().insert(*ordinal);
    }
    groups.into_iter().collect()
}

/// Returns the batch progress of the job `open`, or `None` if it is not batched.
fn open_batch_view(open: &OpenJob) -> Option<BatchView> {
    let count = |number: u64| cast::saturating::<u32>(number);
    open.batch.as_ref().map(|batch| BatchView {
        policy: batch.policy,
        slots: count(batch.size),
        held: count(open.queued.len()),
        running: count(open.running()),
        cooling_down: count(batch.cooldowns.len() as u64),
        status: open.status,
    })
}

/// Returns the batch progress of the job `jid`, whether it is open or finished. Returns `None` if
/// it is not batched. An ordered job that does not limit concurrency counts as batched only while
/// it is paused.
pub(super) fn batch_progress(
    kv: &Arc<dyn Kv>,
    index: &Index,
    jid: JobId,
    row: &JobRow,
) -> Result<Option<BatchView>, StoreError> {
    let Some(policy) = row.batch_policy else { return Ok(None) };
    if let Some(open) = index.open.get(&jid) {
        return Ok(
            open_batch_view(open).filter(|_| policy.limits_concurrency() || open.status.paused)
        );
    }
    if !policy.limits_concurrency() {
        return Ok(None);
    }

    let end_reason = job::get_end(kv, jid)?.and_then(|end| end.end_reason);
    let slots = cast::saturating::<u32>(policy.size.slot_count(row.expected.len()));
    let status = JobStatus::unpaused(end_reason);
    Ok(Some(BatchView { policy, slots, held: 0, running: 0, cooling_down: 0, status }))
}
