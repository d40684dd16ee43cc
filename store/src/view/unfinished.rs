//! Reads which minions the open jobs of automations and the open batches still wait for.

use crate::machine::automation::window;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::automation::AutomationId;
use saltern_wire::{JobId, LogicalTime};
use std::time::Duration;

/// An open job that other work may be waiting for. Its sets of minions hold ordinals.
#[derive(Debug, Clone, PartialEq)]
pub struct UnfinishedJob {
    /// The id of the job.
    pub jid: JobId,
    /// The cluster time at which the job was opened.
    pub opened: LogicalTime,
    /// The automation that has opened the job, or `None` if an operator has.
    pub owner: Option<AutomationId>,
    /// The time that a minion has for accepting the job, once it is offered.
    pub offer_timeout: Duration,
    /// The minions that are offered the job, or have accepted it and not returned.
    pub active: RoaringBitmap,
    /// Those of the active minions that have accepted the job.
    pub accepted: RoaringBitmap,
    /// The minions that have not been offered the job yet.
    pub queued: RoaringBitmap,
    /// The size of the batch, or `None` if the job does not limit how many minions run it at once.
    pub slots: Option<u64>,
    /// Whether the job is a batch that is paused.
    pub is_paused: bool,
    /// The time at which the batch was paused, if the cluster has done that and not an operator.
    pub paused_by_cluster_at: Option<LogicalTime>,
    /// Whether the job is offered to no further minion, because its rule is paused.
    pub is_held_by_pause: bool,
    /// Whether the job is delayed for a reason other than its minions: a `batch_wait`, a closed
    /// maintenance window, or a jump of the clocks that has not been confirmed.
    pub waits_for_time: bool,
}

impl UnfinishedJob {
    /// Returns whether the job is a batch whose queued minions cannot start while `taken` slots are
    /// in use.
    pub fn is_out_of_slots(&self, taken: u64) -> bool {
        !self.queued.is_empty() && self.slots.is_some_and(|slots| taken >= slots)
    }
}

impl Tables {
    /// Returns the open jobs that are batches or belong to an automation, oldest first.
    pub fn unfinished_jobs(&self) -> Vec<UnfinishedJob> {
        let live = self.live();
        let index = &live.index;

        let mut jobs = Vec::new();
        for (jid, open) in &index.open {
            let batch = open.batch.as_deref();
            if batch.is_none() && open.rule.is_none() {
                continue;
            }

            let slot_timeout =
                batch.map(|batch| Duration::from_millis(batch.policy.slot_timeout_ms));
            let is_cooling_down = batch.is_some_and(|batch| !batch.cooldowns.is_empty());
            let is_window_closed = batch
                .and_then(|batch| batch.window.as_ref())
                .is_some_and(|name| !window::is_open(index, name, index.time));
            jobs.push(UnfinishedJob {
                jid: *jid,
                opened: open.opened,
                owner: open.rule.clone(),
                offer_timeout: slot_timeout.unwrap_or(open.expires.since(open.opened)),
                active: &open.waiting | &open.accepted,
                accepted: open.accepted.clone(),
                queued: open.queued.clone(),
                slots: batch.filter(|_| open.limits_concurrency()).map(|batch| batch.size),
                is_paused: open.status.paused,
                paused_by_cluster_at: open.status.paused_by_cluster_at,
                is_held_by_pause: index.is_held_by_pause(open),
                waits_for_time: is_cooling_down || is_window_closed || index.is_suspended(open),
            });
        }
        jobs
    }
}
