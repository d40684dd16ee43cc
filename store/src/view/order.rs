//! Reads which minions are waiting to start the ordered jobs of rules (ADR 131).

use crate::index::{Index, OpenJob};
use crate::machine::automation::window;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_wire::{JobId, Ordinal};
use std::collections::BTreeMap;
use std::time::Duration;

impl Tables {
    /// Returns the oldest job of the same rule that must end for the minion `ordinal` before that
    /// minion is offered the job `jid`, if there is one.
    pub fn blocking_job(&self, jid: JobId, ordinal: Ordinal) -> Option<JobId> {
        self.live().index.blocking_job(jid, ordinal)
    }

    /// Returns whether the job `jid` is offered to no further minion, because its rule is paused.
    pub fn is_held_by_pause(&self, jid: &JobId) -> bool {
        let live = self.live();
        live.index.open.get(jid).is_some_and(|open| live.index.is_held_by_pause(open))
    }

    /// Returns the ordinals of the minions that have yet to start some ordered job. Jobs that
    /// cannot start anyway, such as paused ones, are ignored.
    pub fn minions_awaiting_turns(&self) -> RoaringBitmap {
        let live = self.live();
        let mut minions = RoaringBitmap::new();
        for open in live.index.open.values().filter(|open| is_ageing(&live.index, open)) {
            minions |= &open.queued;
            minions |= &open.waiting;
        }
        minions
    }

    /// Returns at most `limit` pairs of an ordered job and a minion for which that job should
    /// expire. The minion has not started the job, and has been offline for the job's slot timeout.
    ///
    /// `offline` maps each minion's ordinal to the time for which it has been offline. Time before
    /// a job was opened does not count.
    pub fn overdue_turns(
        &self,
        offline: &BTreeMap<u32, Duration>,
        limit: usize,
    ) -> Vec<(JobId, Ordinal)> {
        let live = self.live();
        let index = &live.index;
        let all_offline: RoaringBitmap = offline.keys().copied().collect();

        let mut overdue = Vec::new();
        for (jid, open) in index.open.iter().filter(|(_, open)| is_ageing(index, open)) {
            let Some(batch) = &open.batch else { continue };
            let timeout = Duration::from_millis(batch.policy.slot_timeout_ms);
            if index.clock.age(open.opened, index.time) < timeout {
                continue;
            }

            for minion in &((&open.queued | &open.waiting) & &all_offline) {
                if overdue.len() >= limit {
                    return overdue;
                }

                // The job expires if it is offered to the minion, or if an earlier job blocks it.
                // As in any batch, it does not expire while the minion only waits for a free slot.
                let ordinal = Ordinal(minion);
                let is_overdue = offline.get(&minion).is_some_and(|time| *time >= timeout)
                    && (open.waiting.contains(minion)
                        || index.blocking_job(*jid, ordinal).is_some());
                if is_overdue {
                    overdue.push((*jid, ordinal));
                }
            }
        }
        overdue
    }
}

/// Returns whether `open` is an ordered job that can expire for offline minions. It cannot while it
/// is paused, ended or suspended, while its rule is paused, or while its window is closed.
fn is_ageing(index: &Index, open: &OpenJob) -> bool {
    let name = open.batch.as_ref().and_then(|batch| batch.window.as_ref());
    open.ordering_rule().is_some()
        && !open.status.paused
        && open.status.end_reason.is_none()
        && !index.is_suspended(open)
        && !index.is_held_by_pause(open)
        && name.is_none_or(|name| window::is_open(index, name, index.time))
}
