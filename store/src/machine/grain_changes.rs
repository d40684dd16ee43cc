//! Records what a report of grains means for operators: which grains have changed, and the
//! operating system and address that a list of hosts shows.
//!
//! The list of changes is not the undo log of [`crate::table::grain_history`], which must be
//! complete and is therefore short. Here a grain that changes often displaces only its own entries.

use super::Transaction;
use crate::error::StoreError;
use crate::grains::{EXCERPT_BYTES_MAX, OpaqueGrains};
use crate::table::health::{self, StoredGrainChange};
use saltern_wire::opaque::Opaque;
use saltern_wire::{LogicalTime, Ordinal};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of stored changes per minion. With the limits below, a row stays well under
/// the size of the largest grains.
const CHANGES_MAX: usize = 64;

/// The maximum length of a grain's name, in characters.
const NAME_CHARS_MAX: usize = 80;

/// The maximum size of a stored value that has no excerpt, in bytes. A value can be more than twice
/// as large as its JSON, by which the need for an excerpt is decided.
const VALUE_BYTES_MAX: usize = 3 * EXCERPT_BYTES_MAX;

/// Records that the minion `ordinal` has reported the grains `new` after the grains `old`. Either
/// may be empty, which means that the grains are not known.
///
/// Fails only on a storage error.
pub(super) fn record(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    old: &OpaqueGrains,
    new: &OpaqueGrains,
) -> Result<(), StoreError> {
    if new.is_empty() {
        return Ok(());
    }

    let mut row = health::get(&tx.overlay, ordinal)?;
    if row.os != new.os || row.address != new.main_address {
        row.os.clone_from(&new.os);
        row.address.clone_from(&new.main_address);
        health::put(&mut tx.overlay, ordinal, &row);
    }

    let found = if old.is_empty() { Vec::new() } else { differences(tx.time, old, new) };
    if !found.is_empty() {
        let mut changes = health::grain_changes(&tx.overlay, ordinal)?;
        changes.extend(found);
        while changes.len() > CHANGES_MAX {
            changes.remove(least_valuable(&changes));
        }
        health::put_grain_changes(&mut tx.overlay, ordinal, changes);
    }
    Ok(())
}

/// Returns up to [`CHANGES_MAX`] differences, with the changed and removed grains first.
fn differences(
    time: LogicalTime,
    old: &OpaqueGrains,
    new: &OpaqueGrains,
) -> Vec<StoredGrainChange> {
    let old_values = old.by_name();
    let new_values = new.by_name();
    let old_names = old.values.iter().map(|(name, _)| name.as_str());
    let new_names = new.values.iter().map(|(name, _)| name.as_str());
    let added = new_names.filter(|name| !old_values.contains_key(name));

    // Only operators set labels, so the minion's own grain of that name is never shown.
    let names = old_names.chain(added).filter(|name| *name != "labels");
    let changed = names.filter(|name| old_values.get(name) != new_values.get(name));
    let describe = |name: &str| StoredGrainChange {
        time,
        grain: name.chars().take(NAME_CHARS_MAX).collect(),
        old: old_values.get(name).map(|value| shorten(value, old.excerpts.get(name))),
        new: new_values.get(name).map(|value| shorten(value, new.excerpts.get(name))),
    };
    changed.take(CHANGES_MAX).map(describe).collect()
}

fn shorten(value: &Opaque, excerpt: Option<&String>) -> Opaque {
    match excerpt {
        Some(excerpt) => Opaque::of(excerpt),
        None if value.size() <= VALUE_BYTES_MAX => value.clone(),
        None => Opaque::of(&"…"),
    }
}

/// Returns the position of the change to forget first: the oldest one of the grain that has the
/// most. Among equals, a grain that was added or removed goes before one whose value has changed.
fn least_valuable(changes: &[StoredGrainChange]) -> usize {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for change in changes {
        *counts.entry(change.grain.as_str()).or_default() += 1;
    }

    let rank = |position: &usize| {
        let change = &changes[*position];
        let is_transient = change.old.is_none() || change.new.is_none();
        (counts[change.grain.as_str()], is_transient, Reverse(*position))
    };
    (0..changes.len()).max_by_key(rank).unwrap_or(0)
}
