//! Creates and lifts the freezes of minions, of environments and of the cluster (ADR 71, ADR 130).
//!
//! # Invariants
//!
//! - An operator has at most one freeze on a minion. Freezes of different operators overlap, and
//!   each ends on its own.
//! - A token may freeze the minions on which it may run `state.disable`. It needs `state.enable` to
//!   lift the freeze of another operator.
//! - A token may add a freeze only while it has fewer than are still free, so it cannot keep others
//!   from freezing. Only the freezes that operators have put on minions count.
//! - A minion has at most one freeze of a rollout. An environment and the cluster have at most one
//!   freeze each. None of these expires, and unfreezing a minion lifts none of them.
//! - A log entry creates at most one freeze, whose id is its index.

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
use saltern_model::freeze::{FreezeChange, FreezeScope, NAMED_MAX, REASON_BYTES_MAX};
use saltern_model::refusal::{MinionRefusal, RolloutRefusal};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::freeze::{Blocks, Freeze, FreezeOwner, permission};
use saltern_wire::{JobId, Ordinal};
use std::time::Duration;

/// The maximum number of freezes that operators put on minions, each on any number of them. All are
/// held in memory, and every state run searches them.
const FREEZES_MAX: usize = 1024;

/// The shortest duration of a freeze, in milliseconds. Logical time can be off by up to a second.
const DURATION_MS_MIN: u64 = 1000;

/// The longest duration of a freeze that expires, in milliseconds: a year and a day.
const DURATION_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

/// Applies a command that freezes or unfreezes minions, or unfreezes the cluster.
///
/// Fails if the command is invalid, if there are too many freezes, or if it would lift none.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &FreezeCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let by = name_of(tx, actor);
    let owner = FreezeOwner::Operator(by.clone());
    let minions = &command.minions & &tx.index.accepted;

    match &command.action {
        FreezeAction::UnfreezeCluster => {
            let row = freeze::of_cluster(&tx.index.freezes).cloned();
            let row = row.ok_or(CommandError::Minion(MinionRefusal::ClusterNotFrozen))?;
            lift(tx, row, Some(&by));
            super::automation::continue_all(tx);
            return Ok(Reply::Done);
        }
        FreezeAction::Freeze { .. } | FreezeAction::Unfreeze { .. } if minions.is_empty() => {
            return Err(CommandError::NoTargets.into());
        }
        FreezeAction::Freeze { reason, duration_ms, automatic } => {
            validate(reason, *duration_ms)?;
            let is_admin = actor.is_none_or(|actor| actor.role == Role::Admin);
            check_capacity(tx.index, &by, is_admin, &minions)?;

            // The new freeze replaces the operator's earlier ones, which lets them change its end.
            remove_minions(tx, &minions, |freeze| freeze.owner == owner);
            let until = duration_ms.map(|millis| tx.time.plus(Duration::from_millis(millis)));
            let blocks = if *automatic { Blocks::AutomaticRuns } else { Blocks::AllRuns };
            let freeze = Freeze { reason: reason.clone(), until, ..new_freeze(tx, owner, blocks) };
            if let Some(until) = until {
                timeline::put(&mut tx.overlay, TimerKind::Freeze, until, &freeze.id.to_be_bytes());
            }

            let scope = FreezeScope::Minions;
            start(tx, FreezeRow { freeze, scope, minions: minions.clone(), actor: None });
        }
        FreezeAction::Unfreeze { force } => {
            let lifted = remove_minions(tx, &minions, |freeze| {
                freeze.owner == owner || (*force && freeze.owner.is_operator())
            });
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

/// Freezes an environment against new revisions on behalf of `actor`, in the place of its earlier
/// freeze. `reason` is empty for a rollback, which keeps a freeze that has a reason.
pub(super) fn freeze_environment(
    tx: &mut Transaction<'_>,
    tree: TreeKind,
    name: &Environment,
    actor: Option<&Actor>,
    reason: &str,
) {
    let earlier = freeze::of_environment(&tx.index.freezes, tree, name);
    if let Some(kept) = earlier.filter(|row| reason.is_empty() && !row.freeze.reason.is_empty()) {
        let row = FreezeRow { actor: actor.cloned(), ..kept.clone() };
        freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
        return;
    }

    let owner = FreezeOwner::Operator(name_of(tx, actor));
    let freeze = Freeze { reason: reason.into(), ..new_freeze(tx, owner, Blocks::NewRevisions) };
    replace(tx, freeze, FreezeScope::Environment { tree, name: name.clone() }, actor);
}

/// Freezes the automatic work of the whole cluster, after a restore or a recovery.
pub(super) fn freeze_cluster(tx: &mut Transaction<'_>) {
    let freeze = new_freeze(tx, FreezeOwner::Restore, Blocks::AutomaticRuns);
    replace(tx, freeze, FreezeScope::Cluster, None);
}

/// Deletes `row`, the freeze of an environment or of the cluster, on behalf of the operator `by`.
pub(super) fn lift(tx: &mut Transaction<'_>, row: FreezeRow, by: Option<&str>) {
    freeze::delete(&mut tx.overlay, &mut tx.index.freezes, row.freeze.id);
    announce(tx, FreezeChange::Lifted, row, by);
}

/// Checks that no rollout has frozen any of `minions`.
///
/// Fails with `Conflict`, and names the oldest such rollout and the minions that it shares.
pub(super) fn check_no_rollout(index: &Index, minions: &RoaringBitmap) -> Result<(), CommandError> {
    let mut of_rollouts = index.freezes.values().filter(|row| row.freeze.owner.rollout().is_some());
    let Some(row) = of_rollouts.find(|row| !row.minions.is_disjoint(minions)) else {
        return Ok(());
    };
    Err(refuse_rollout(index, &row.freeze, &(&row.minions & minions)))
}

/// Returns the refusal of a rollout whose `minions` are covered by `freeze`.
pub(super) fn refuse_rollout(
    index: &Index,
    freeze: &Freeze,
    minions: &RoaringBitmap,
) -> CommandError {
    let shared = index.sorted_names(minions);
    let count = shared.len();
    let named = shared.into_iter().take(NAMED_MAX).collect();
    RolloutRefusal::MinionsFrozen { freeze: Box::new(freeze.clone()), named, count }.into()
}

/// Freezes the automatic runs of `minions` for the rollout `id`, which the operator `by` has
/// started. The caller has called [`check_no_rollout`], and announces the rollout.
pub(super) fn freeze_for_rollout(
    tx: &mut Transaction<'_>,
    id: JobId,
    by: &str,
    minions: &RoaringBitmap,
) {
    let owner = FreezeOwner::Rollout { id, by: truncate_audit_text(by) };
    let freeze = new_freeze(tx, owner, Blocks::AutomaticRuns);
    let minions = minions & &tx.index.accepted;
    let row = FreezeRow { freeze, scope: FreezeScope::Minions, minions, actor: None };
    freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
}

/// Lifts the freeze of the rollout `id`, if it has one.
pub(super) fn lift_for_rollout(tx: &mut Transaction<'_>, id: JobId) {
    if let Some(freeze_id) = freeze::of_rollout(&tx.index.freezes, id).map(|row| row.freeze.id) {
        freeze::delete(&mut tx.overlay, &mut tx.index.freezes, freeze_id);
    }
}

/// Returns whether the rollout `id` keeps any minion frozen.
pub(super) fn is_owned_by_rollout(index: &Index, id: JobId) -> bool {
    freeze::of_rollout(&index.freezes, id).is_some()
}

/// Returns the name under which `actor`, or else the proposing master, changes freezes.
pub(super) fn name_of(tx: &Transaction<'_>, actor: Option<&Actor>) -> String {
    actor.map_or_else(|| names::master(tx.proposer), |actor| truncate_audit_text(&actor.name))
}

/// Returns a freeze that begins now, with no reason and no end.
fn new_freeze(tx: &Transaction<'_>, owner: FreezeOwner, blocks: Blocks) -> Freeze {
    Freeze { id: tx.log_index, owner, reason: String::new(), blocks, since: tx.time, until: None }
}

/// Makes `freeze` the only freeze of `scope`, which is an environment or the cluster.
fn replace(tx: &mut Transaction<'_>, freeze: Freeze, scope: FreezeScope, actor: Option<&Actor>) {
    let earlier = tx.index.freezes.values().find(|row| row.scope == scope);
    if let Some(id) = earlier.map(|row| row.freeze.id) {
        freeze::delete(&mut tx.overlay, &mut tx.index.freezes, id);
    }
    start(tx, FreezeRow { freeze, scope, minions: RoaringBitmap::new(), actor: actor.cloned() });
}

/// Stores and announces a new freeze.
fn start(tx: &mut Transaction<'_>, row: FreezeRow) {
    announce(tx, FreezeChange::Started, row.clone(), row.freeze.owner.user());
    freeze::put(&mut tx.overlay, &mut tx.index.freezes, row);
}

/// Returns the freezes and the waiting jobs that `minions` have now.
fn receipt(tx: &Transaction<'_>, minions: &RoaringBitmap) -> FreezeReceipt {
    let covers =
        |row: &&FreezeRow| row.scope == FreezeScope::Cluster || !row.minions.is_disjoint(minions);
    let rows = tx.index.freezes.values().filter(covers);
    let freezes: Vec<CoveringFreeze> = rows
        .map(|row| CoveringFreeze { freeze: row.freeze.clone(), minions: &row.minions & minions })
        .collect();
    let of_operators = freezes.iter().filter(|covering| covering.freeze.owner.is_operator());
    let unfrozen = of_operators.fold(minions.clone(), |rest, covering| rest - &covering.minions);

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
    if command.action == FreezeAction::UnfreezeCluster {
        return granted.require(actor_name, Role::Admin);
    }

    let call = permission(command.action == FreezeAction::Unfreeze { force: true });
    let names = command.minions.iter().map(|ordinal| index.names.get(&Ordinal(ordinal)));
    granted.may_run(actor_name, &call, names)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &FreezeCommand) -> (&'static str, AuditTarget) {
    let expression = format!("{:.80}", command.target);
    let minions = command.minions.len();
    match command.action.clone() {
        FreezeAction::Freeze { reason, duration_ms, automatic } => (
            if automatic { "minion.freeze-automatic" } else { "minion.freeze" },
            AuditTarget::Freeze { expression, minions, duration_ms, reason },
        ),
        FreezeAction::UnfreezeCluster => ("cluster.unfreeze", AuditTarget::Name("restore".into())),
        FreezeAction::Unfreeze { force: false } => {
            ("minion.unfreeze", AuditTarget::Unfreeze { expression, minions })
        }
        FreezeAction::Unfreeze { force: true } => {
            ("minion.force-unfreeze", AuditTarget::Unfreeze { expression, minions })
        }
    }
}

/// Checks the reason and the duration of a new freeze.
pub(super) fn validate(reason: &str, duration_ms: Option<u64>) -> Result<(), CommandError> {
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
    let owner = FreezeOwner::Operator(by.to_owned());
    let kept = || {
        let rows = index.freezes.values().filter(|row| row.scope == FreezeScope::Minions);
        let rows = rows.filter(|row| row.freeze.owner.is_operator());
        rows.filter(|row| row.freeze.owner != owner || !row.minions.is_subset(minions))
    };
    let free = FREEZES_MAX.saturating_sub(kept().count());
    let owned = kept().filter(|row| row.freeze.owner == owner).count();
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
        removed.push(FreezeRow { minions: &row.minions & minions, ..row.clone() });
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
    let covering = index.freezes.values().filter(|row| !row.minions.is_disjoint(minions));
    let row = covering.min_by_key(|row| !row.freeze.owner.is_operator());
    let Some(FreezeRow { freeze, .. }) = row.or_else(|| freeze::of_cluster(&index.freezes)) else {
        return CommandError::Minion(MinionRefusal::NotFrozen);
    };

    CommandError::Minion(match &freeze.owner {
        FreezeOwner::Operator(who) => {
            MinionRefusal::FrozenByOther { who: who.clone(), reason: freeze.reason.clone() }
        }
        FreezeOwner::Rollout { .. } | FreezeOwner::Restore => {
            MinionRefusal::NotFrozenByOperator { owner: freeze.owner.clone() }
        }
    })
}

fn announce(tx: &mut Transaction<'_>, change: FreezeChange, row: FreezeRow, by: Option<&str>) {
    let FreezeRow { freeze, scope, minions, .. } = row;
    let by = by.map(str::to_owned);
    tx.effects.push(Effect::Freeze { change, freeze: Box::new(freeze), scope, minions, by });
}
