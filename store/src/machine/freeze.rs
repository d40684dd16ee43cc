//! Freezes and unfreezes minions (ADR 71).
//!
//! # Invariants
//!
//! - An operator has at most one freeze on a minion. Freezes of different operators overlap, and
//!   each ends on its own.
//! - A token may freeze the minions on which it may run `state.disable`. It needs `state.enable` to
//!   lift the freeze of another operator.
//! - A token may add a freeze only while it has fewer than are still free, so it cannot keep others
//!   from freezing.

use super::{ApplyError, Transaction, names};
use crate::clock::ClusterClock;
use crate::command::{
    CommandError, CoveringFreeze, Effect, FreezeAction, FreezeCommand, FreezeReceipt, Reply,
};
use crate::error::StoreError;
use crate::index::Index;
use crate::kv::Table;
use crate::table::bad_key;
use crate::table::freeze::{self, FreezeRow};
use crate::table::timeline::{self, TimerKind};
use roaring::RoaringBitmap;
use saltern_model::access::{Actor, Denied, Grant, Role};
use saltern_model::audit::{AuditTarget, truncate_audit_text};
use saltern_model::freeze::{FreezeChange, REASON_BYTES_MAX};
use saltern_model::refusal::MinionRefusal;
use saltern_wire::Ordinal;
use saltern_wire::freeze::{Freeze, permission};
use std::time::Duration;

/// The maximum number of freezes, each of any number of minions. All are held in memory, and every
/// state run searches them.
const FREEZES_MAX: usize = 1024;

/// The shortest duration of a freeze, in milliseconds. Logical time can be off by up to a second.
const DURATION_MS_MIN: u64 = 1000;

/// The longest duration of a freeze that expires, in milliseconds: a year and a day.
const DURATION_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

/// Applies a command that freezes or unfreezes minions.
///
/// Fails if the command is invalid, if there are too many freezes, or if it would lift none.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &FreezeCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let by =
        actor.map_or_else(|| names::master(tx.proposer), |actor| truncate_audit_text(&actor.name));
    let minions = &command.minions & &tx.index.accepted;
    if minions.is_empty() {
        return Err(CommandError::NoTargets.into());
    }

    match &command.action {
        FreezeAction::Freeze { reason, duration_ms } => {
            validate(reason, *duration_ms)?;
            let is_admin = actor.is_none_or(|actor| actor.role == Role::Admin);
            check_capacity(tx.index, &by, is_admin, &minions)?;

            // The new freeze replaces the operator's earlier ones, which lets them change its end.
            remove_minions(tx, &minions, |freeze| freeze.by == by);
            let until = duration_ms.map(|millis| tx.time.plus(Duration::from_millis(millis)));
            let freeze =
                Freeze { id: tx.log_index, by, reason: reason.clone(), since: tx.time, until };
            if let Some(until) = until {
                timeline::put(&mut tx.overlay, TimerKind::Freeze, until, &freeze.id.to_be_bytes());
            }

            let row = FreezeRow { freeze, minions: minions.clone() };
            announce(tx, FreezeChange::Started, row.clone(), Some(&row.freeze.by));
            freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
        }
        FreezeAction::Unfreeze { force } => {
            let lifted = remove_minions(tx, &minions, |freeze| *force || freeze.by == by);
            if lifted.is_empty() {
                return Err(nothing_lifted(tx.index, &minions).into());
            }
            for row in lifted {
                announce(tx, FreezeChange::Lifted, row, Some(&by));
            }
        }
    }

    // A minion that has been offered its turn in a rollout must lose it before it can start.
    super::automation::rollout::advance_all(tx)?;
    Ok(Reply::Freezes(Box::new(receipt(tx, &minions))))
}

/// Returns the freezes and the waiting jobs that `minions` have now.
fn receipt(tx: &Transaction<'_>, minions: &RoaringBitmap) -> FreezeReceipt {
    let rows = tx.index.freezes.values().filter(|row| !row.minions.is_disjoint(minions));
    let freezes: Vec<CoveringFreeze> = rows
        .map(|row| CoveringFreeze { freeze: row.freeze.clone(), minions: &row.minions & minions })
        .collect();
    let unfrozen = freezes.iter().fold(minions.clone(), |rest, covering| rest - &covering.minions);

    let open = tx.index.open.iter();
    let waiting_jobs = open
        .filter(|(_, job)| {
            !job.waiting.is_disjoint(&unfrozen) || !job.queued.is_disjoint(&unfrozen)
        })
        .map(|(jid, _)| *jid)
        .collect();
    FreezeReceipt { time: tx.time, freezes, unfrozen, waiting_jobs }
}

/// Deletes the freeze whose timer has fired. `subject` is its encoded id.
///
/// Fails if `subject` is malformed.
pub(super) fn expire(tx: &mut Transaction<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let id = u64::from_be_bytes(subject.try_into().map_err(|_| bad_key(Table::Timeline))?);
    let Some(row) = tx.index.freezes.get(&id).cloned() else { return Ok(()) };
    for expired in remove_minions(tx, &row.minions, |freeze| freeze.id == id) {
        announce(tx, FreezeChange::Expired, expired, None);
    }
    Ok(())
}

/// Moves the end of each freeze by the size that the jump in `clock` had when the freeze began.
pub(super) fn postpone_expiries(tx: &mut Transaction<'_>, clock: &ClusterClock) {
    for (id, mut row) in tx.index.freezes.clone() {
        let delay = clock.jump_at(row.freeze.since);
        let Some(until) = row.freeze.until.filter(|_| !delay.is_zero()) else { continue };

        timeline::delete(&mut tx.overlay, TimerKind::Freeze, until, &id.to_be_bytes());
        timeline::put(&mut tx.overlay, TimerKind::Freeze, until.plus(delay), &id.to_be_bytes());
        row.freeze.until = Some(until.plus(delay));
        freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
    }
}

/// Removes a minion whose key is gone from all freezes.
pub(super) fn forget_minion(tx: &mut Transaction<'_>, ordinal: Ordinal) {
    remove_minions(tx, &RoaringBitmap::from_iter([ordinal.0]), |_| true);
}

/// Checks whether `granted`, the permissions of the actor named `actor_name`, allow `command` on
/// all of its minions.
pub(super) fn authorize(
    index: &Index,
    granted: &Grant,
    actor_name: &str,
    command: &FreezeCommand,
) -> Result<(), Denied> {
    let call = permission(command.action == FreezeAction::Unfreeze { force: true });
    let names = command.minions.iter().map(|ordinal| index.names.get(&Ordinal(ordinal)));
    granted.may_run(actor_name, &call, names)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &FreezeCommand) -> (&'static str, AuditTarget) {
    let expression = format!("{:.80}", command.target);
    let minions = command.minions.len();
    match command.action.clone() {
        FreezeAction::Freeze { reason, duration_ms } => {
            ("minion.freeze", AuditTarget::Freeze { expression, minions, duration_ms, reason })
        }
        FreezeAction::Unfreeze { force: false } => {
            ("minion.unfreeze", AuditTarget::Unfreeze { expression, minions })
        }
        FreezeAction::Unfreeze { force: true } => {
            ("minion.force-unfreeze", AuditTarget::Unfreeze { expression, minions })
        }
    }
}

/// Checks the reason and the duration of a new freeze.
fn validate(reason: &str, duration_ms: Option<u64>) -> Result<(), CommandError> {
    if reason.trim().is_empty()
        || reason.len() > REASON_BYTES_MAX
        || reason.chars().any(char::is_control)
    {
        return Err(MinionRefusal::InvalidFreezeReason { reason: format!("{reason:.40}") }.into());
    }

    match duration_ms {
        Some(millis) if !(DURATION_MS_MIN..=DURATION_MS_MAX).contains(&millis) => {
            Err(MinionRefusal::InvalidFreezeDuration { duration_ms: millis }.into())
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that the operator `by` may add a freeze of `minions`. The freezes that the new one
/// replaces entirely do not count.
fn check_capacity(
    index: &Index,
    by: &str,
    is_admin: bool,
    minions: &RoaringBitmap,
) -> Result<(), CommandError> {
    let kept = || {
        let rows = index.freezes.values();
        rows.filter(|row| row.freeze.by != by || !row.minions.is_subset(minions))
    };
    let free = FREEZES_MAX.saturating_sub(kept().count());
    let owned = kept().filter(|row| row.freeze.by == by).count();
    if free > 0 && (is_admin || owned < free) {
        return Ok(());
    }

    Err(MinionRefusal::TooManyFreezes { who: by.to_owned(), owned, free, max: FREEZES_MAX }.into())
}

/// Removes `minions` from each freeze that `is_selected` accepts, and deletes the freezes that
/// become empty. Returns each changed freeze with the minions that it lost.
fn remove_minions(
    tx: &mut Transaction<'_>,
    minions: &RoaringBitmap,
    is_selected: impl Fn(&Freeze) -> bool,
) -> Vec<FreezeRow> {
    let rows = tx.index.freezes.values();
    let affected: Vec<FreezeRow> = rows
        .filter(|row| is_selected(&row.freeze) && !row.minions.is_disjoint(minions))
        .cloned()
        .collect();

    let mut removed = Vec::new();
    for mut row in affected {
        removed.push(FreezeRow { freeze: row.freeze.clone(), minions: &row.minions & minions });
        row.minions -= minions;
        if row.minions.is_empty()
            && let Some(until) = row.freeze.until
        {
            let id = row.freeze.id.to_be_bytes();
            timeline::delete(&mut tx.overlay, TimerKind::Freeze, until, &id);
        }
        freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
    }
    removed
}

/// Returns the refusal of a command that lifts no freeze from `minions`.
fn nothing_lifted(index: &Index, minions: &RoaringBitmap) -> CommandError {
    match index.freezes.values().find(|row| !row.minions.is_disjoint(minions)) {
        Some(FreezeRow { freeze, .. }) => CommandError::Minion(MinionRefusal::FrozenByOther {
            who: freeze.by.clone(),
            reason: freeze.reason.clone(),
        }),
        None => CommandError::Minion(MinionRefusal::NotFrozen),
    }
}

fn announce(tx: &mut Transaction<'_>, change: FreezeChange, row: FreezeRow, by: Option<&str>) {
    let FreezeRow { freeze, minions } = row;
    let by = by.map(str::to_owned);
    tx.effects.push(Effect::Freeze { change, freeze: Box::new(freeze), minions, by });
}
