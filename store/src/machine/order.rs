//! Runs the jobs of a reactor rule on each minion in the order of their events (ADR 131).
//!
//! An ordered job is a batch ([`super::batch`]) that gives a minion its slot only when that minion
//! has left all earlier ordered jobs of the rule. The time to live is the timeout of the slot, so
//! it starts when the minion's turn comes.
//!
//! # Invariants
//!
//! - A minion has a slot in at most one ordered job of a rule. Only a job that a jump of the clocks
//!   has suspended is passed over, and it then expires for that minion.
//! - When a minion leaves a job for any reason, the same log entry offers it the next one.
//!   The exceptions are a paused rule, whose jobs wait until it is resumed, and a job whose work
//!   has been deferred to a tick.
//! - A minion waits only for its own earlier jobs, and never for another minion.

use super::{Transaction, batch, job};
use crate::error::StoreError;
use roaring::RoaringBitmap;
use saltern_model::automation::AutomationId;
use saltern_model::batch::EndReason;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Ordinal};

/// The number of overtaken turns after which one command overtakes no more. The last minion may
/// exceed it by its rule's backlog. Each turn costs a row and a notification.
const OVERTAKEN_PER_COMMAND_MAX: usize = 4096;

/// Notes that the open job `jid` no longer waits for the minion `ordinal`, for [`offer_next_jobs`].
pub(super) fn end_turn(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal) {
    if let Some(rule) = tx.index.open.get(&jid).and_then(|open| open.ordering_rule()) {
        tx.ended_turns.entry(rule.clone()).or_default().insert(ordinal.0);
    }
}

/// Notes the suspended jobs that an offer of the job `jid` to `minions` overtakes, for
/// [`offer_next_jobs`], and returns the minions that may get the offer now.
///
/// A minion's overtaken jobs must expire in the entry that makes its offer. If they are too many
/// for this command, the offer waits for a later tick.
pub(super) fn overtake_suspended_jobs(
    tx: &mut Transaction<'_>,
    jid: JobId,
    mut minions: RoaringBitmap,
) -> RoaringBitmap {
    let wanted = minions.len();
    let limit = OVERTAKEN_PER_COMMAND_MAX.saturating_sub(tx.overtaken_count);
    let turns = tx.index.turns_overtaken_by(jid, &mut minions, limit);
    tx.overtaken_count += turns.len();
    tx.overtaken_turns.extend(turns);

    if minions.len() < wanted {
        batch::advance_at_next_tick(tx, jid);
    }
    minions
}

/// Offers the next job to each minion that has left an ordered job in the current command, and
/// lets the suspended jobs expire that were overtaken. They would otherwise run last when the
/// clocks are corrected.
///
/// This runs after the command, so that no job is offered that the same command ends.
///
/// Fails only on a storage error.
pub(super) fn offer_next_jobs(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    while !tx.ended_turns.is_empty() || !tx.overtaken_turns.is_empty() {
        let mut overtaken = std::mem::take(&mut tx.overtaken_turns);
        overtaken.sort_by_key(|(jid, _)| *jid);
        expire_turns(tx, &overtaken)?;

        for (rule, minions) in std::mem::take(&mut tx.ended_turns) {
            for jid in tx.index.next_jobs(&rule, &minions) {
                batch::offer_if_running(tx, jid);
            }
        }
    }
    Ok(())
}

/// Offers every ordered job to the minions that only suspended jobs have kept from it.
pub(super) fn pass_suspended_jobs(tx: &mut Transaction<'_>) {
    let ordered = tx.index.open.iter().filter(|(_, open)| open.ordering_rule().is_some());
    let ordered: Vec<JobId> = ordered.map(|(jid, _)| *jid).collect();
    for jid in ordered {
        batch::offer_if_running(tx, jid);
    }
}

/// Returns the ordered jobs of `rule` that some minion has yet to start.
fn backlog(tx: &Transaction<'_>, rule: &AutomationId) -> Vec<JobId> {
    let queued = tx.index.open.iter().filter(|(_, open)| {
        open.ordering_rule() == Some(rule)
            && !(open.queued.is_empty() && open.waiting.is_empty())
            && open.status.end_reason.is_none()
    });
    queued.map(|(jid, _)| *jid).collect()
}

/// Lets the next ticks offer the jobs that the pause of `rule` holds. Call it just before the rule
/// is resumed.
pub(super) fn release_held_jobs(tx: &mut Transaction<'_>, rule: &AutomationId) {
    for jid in backlog(tx, rule) {
        batch::advance_at_next_tick(tx, jid);
    }
}

/// Kills the backlog of `rule`, which the user `by` deletes. Nothing would show or stop those jobs.
pub(super) fn kill_backlog(tx: &mut Transaction<'_>, rule: &AutomationId, by: &str) {
    for jid in backlog(tx, rule) {
        batch::kill_deferred(tx, jid, by);
    }
}

/// Skips the minions that have yet to start the backlog of `rule`, whose order the user `by` has
/// turned off. The rule's next jobs start at once, and would overtake them.
pub(super) fn skip_backlog(tx: &mut Transaction<'_>, rule: &AutomationId, by: &str) {
    for jid in backlog(tx, rule) {
        batch::withdraw_offers(tx, jid);
        batch::end_deferred(tx, jid, EndReason::Unordered, by);
    }
}

/// Lets each of these ordered jobs expire for its minion, which has been offline for the job's time
/// to live or was offered a later job. Ignores a minion that has claimed its slot since.
///
/// Fails only on a storage error.
pub(super) fn expire_turns(
    tx: &mut Transaction<'_>,
    turns: &[(JobId, Ordinal)],
) -> Result<(), StoreError> {
    let mut changed = Vec::new();
    for (jid, ordinal) in turns {
        let open = tx.index.open.get(jid).filter(|open| open.ordering_rule().is_some());
        let is_unstarted = open.is_some_and(|open| {
            open.queued.contains(ordinal.0) || open.waiting.contains(ordinal.0)
        });
        if is_unstarted {
            job::settle(tx, *jid, *ordinal, Progress::Expired)?;
            changed.push(*jid);
        }
    }

    // Closing a job advances it, which must not offer it to a minion that is about to expire.
    changed.dedup();
    changed.into_iter().try_for_each(|jid| job::close_if_done(tx, jid))
}
