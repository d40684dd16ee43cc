//! Stores the reports of packages, and keeps each host's history of changes (ADR 149).
//!
//! **Invariant.** A host pays for all of each list that it uses, whether or not other hosts share
//! it. So no report changes the quota of another minion.

use super::{ApplyError, Transaction, quota};
use crate::command::{Effect, Reply};
use crate::error::StoreError;
use crate::packages::CheckedReport;
use crate::table::account::Lifetime;
use crate::table::packages::{self, ChangesKey, HostRow};
use saltern_model::event::SentEvent;
use saltern_model::packages::{HISTORY_CHANGES_MAX, PackageSummary};
use saltern_model::refusal::MinionRefusal;
use saltern_wire::Ordinal;
use saltern_wire::event::Origin;
use saltern_wire::packages::InventoryProblem;
use serde_json::json;

/// Stores a `report` of the minion `ordinal`, or the reason why it has none, if the stored one
/// still has the version `replaces`.
///
/// Fails if the minion has no accepted key.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    replaces: u64,
    report: &Result<Box<CheckedReport>, InventoryProblem>,
) -> Result<Reply, ApplyError> {
    if !tx.index.accepted.contains(ordinal.0) {
        return Err(MinionRefusal::NoLongerAccepted { ordinal }.into());
    }
    let old = packages::host(&tx.overlay, ordinal)?;
    if old.version != replaces {
        return Ok(Reply::Done);
    }

    // A history that has outlived a bad summary would collide with the new one's numbers.
    if old.version == 0 {
        delete_changes_before(tx, ordinal, u64::MAX)?;
    }

    let mut new = HostRow { version: tx.log_index, written: tx.time, ..old.clone() };
    match report {
        Ok(report) => store_report(tx, ordinal, &mut new, report)?,
        Err(problem) => new.summary.problem = Some(problem.clone()),
    }
    packages::put_host(&mut tx.overlay, ordinal, &new);

    settle_lists(tx, ordinal, &old, &new)?;
    announce_conditions(tx, ordinal, &old.summary, &new.summary);
    Ok(Reply::Done)
}

/// Makes the status of the minion `ordinal` unknown until its new installation has reported.
///
/// A minion can claim to be new at any time. So its history stays, and so does the time by which
/// its reports are limited. Fails only on a storage error.
pub(super) fn handle_reinstallation(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
) -> Result<(), StoreError> {
    let mut row = packages::host(&tx.overlay, ordinal)?;
    if row.version > 0 {
        row.version = tx.log_index;
        row.summary.reported = None;
        packages::put_host(&mut tx.overlay, ordinal, &row);
    }
    Ok(())
}

/// Deletes the inventory and the history of the minion `ordinal`, and releases its charge for them.
///
/// Fails only on a storage error.
pub(super) fn forget_minion(tx: &mut Transaction<'_>, ordinal: Ordinal) -> Result<(), StoreError> {
    quota::on_account_of(tx, ordinal, |tx| {
        let old = packages::host(&tx.overlay, ordinal)?;
        settle_lists(tx, ordinal, &old, &HostRow::default())?;
        delete_changes_before(tx, ordinal, u64::MAX)?;
        packages::delete_host(&mut tx.overlay, ordinal)
    })
}

/// Deletes the changes whose timer has this `subject`, and releases their minion's charge for them.
///
/// Fails only on a storage error.
pub(super) fn expire_changes(tx: &mut Transaction<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let key = ChangesKey::parse(subject)?;
    quota::on_account_of(tx, key.ordinal, |tx| {
        packages::delete_changes(&mut tx.overlay, key);
        Ok(())
    })
}

/// Stores the parts of `report` that have their own rows, and updates the host's `row`.
fn store_report(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    row: &mut HostRow,
    report: &CheckedReport,
) -> Result<(), StoreError> {
    row.partial_updates = report.partial_updates;
    let summary = &mut row.summary;
    summary.problem = None;
    summary.reported = Some(tx.time);
    summary.error.clone_from(&report.error);
    if !report.lacks_updates {
        summary.refreshed = report.refreshed(tx.time);
    }

    if let Some(details) = &report.details {
        summary.needs_reboot = !details.reboot_reasons.is_empty();
        packages::put_details(&mut tx.overlay, ordinal, details);
    }
    if let Some((list, count)) = &report.installed {
        summary.installed = *count;
        row.installed = Some(packages::use_list(&mut tx.overlay, ordinal, list)?);
    }
    if let Some((list, counts)) = &report.updates {
        summary.updates = Some(*counts);
        row.updates = Some(packages::use_list(&mut tx.overlay, ordinal, list)?);
    }

    if let Some((changes, count)) = &report.changes {
        let key = ChangesKey { ordinal, number: row.changes, time: tx.time };
        packages::put_changes(&mut tx.overlay, key, changes);
        row.changes += u64::from(*count);
        delete_changes_before(tx, ordinal, row.changes.saturating_sub(HISTORY_CHANGES_MAX as u64))?;
    }
    Ok(())
}

/// Releases the lists of `old` that `new` does not use, and meters the difference in their sizes.
fn settle_lists(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    old: &HostRow,
    new: &HostRow,
) -> Result<(), StoreError> {
    for list in old.lists() {
        if new.lists().all(|kept| kept.hash != list.hash) {
            packages::release_list(&mut tx.overlay, ordinal, list.hash)?;
        }
    }

    let bytes = |row: &HostRow| row.lists().map(|list| i64::from(list.bytes)).sum::<i64>();
    if let Some(meter) = &mut tx.overlay.meter {
        meter.add(Lifetime::Minion, bytes(new) - bytes(old));
    }
    Ok(())
}

/// Deletes each report from the host's history that has a change with a number below `end`.
fn delete_changes_before(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    end: u64,
) -> Result<(), StoreError> {
    for key in packages::changes_before(&tx.overlay, ordinal, end)? {
        packages::delete_changes(&mut tx.overlay, key);
    }
    Ok(())
}

/// Sends an event for each condition that has begun or ended.
fn announce_conditions(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    old: &PackageSummary,
    new: &PackageSummary,
) {
    let Some(minion) = tx.index.names.get(&ordinal) else { return };
    for (condition, was_active, is_active) in [
        ("security_updates", old.has_security_updates(), new.has_security_updates()),
        ("reboot_needed", old.awaits_reboot(), new.awaits_reboot()),
    ] {
        if was_active == is_active {
            continue;
        }

        // The minion decides when this happens, so rules must trust the event no more than its own.
        let origin = Origin::Minion(minion.clone());
        let tag = format!("salt/minion/{minion}/{condition}");
        let data = json!({ "id": minion, "active": is_active });
        tx.effects.push(Effect::Event(Box::new(SentEvent::new(tag, data.into(), origin, None))));
    }
}
