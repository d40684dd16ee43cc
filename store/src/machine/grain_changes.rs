//! Records what a report of grains means for operators: which grains have changed, and the
//! operating system and address that a list of hosts shows.
//!
//! The list of changes is not the undo log of [`crate::table::grain_history`], which must be
//! complete and is therefore short. Here a grain that changes often displaces only its own entries.

use super::Transaction;
use crate::error::StoreError;
use crate::table::health;
use saltern_wire::api::host::GrainChange;
use saltern_wire::text::truncate_bytes;
use saltern_wire::{LogicalTime, Map, Ordinal, Value};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum number of stored changes per minion. With the limits below, a row stays well under
/// the size of the largest grains.
const CHANGES_MAX: usize = 64;

/// The maximum length of a grain's name, and of the name of an operating system, in characters.
const NAME_CHARS_MAX: usize = 80;

/// The maximum length of a stored value as JSON, in bytes. A longer value is shortened.
const VALUE_BYTES_MAX: usize = 200;

/// Records that the minion `ordinal` has reported the grains `new` after the grains `old`. Either
/// may be empty, which means that the grains are not known.
///
/// Fails only on a storage error.
pub(super) fn record(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    old: &Map,
    new: &Map,
) -> Result<(), StoreError> {
    if new.is_empty() {
        return Ok(());
    }

    let mut row = health::get(&tx.overlay, ordinal)?;
    let os = operating_system(new);
    let address = main_address(new);
    if row.os != os || row.address != address {
        row.os = os;
        row.address = address;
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
fn differences(time: LogicalTime, old: &Map, new: &Map) -> Vec<GrainChange> {
    let added = new.keys().filter(|name| !old.contains_key(*name));

    // Only operators set labels, so the minion's own grain of that name is never shown.
    let names = old.keys().chain(added).filter(|name| *name != "labels");
    let changed = names.filter(|name| old.get(*name) != new.get(*name));
    let describe = |name: &String| GrainChange {
        time,
        grain: name.chars().take(NAME_CHARS_MAX).collect(),
        old: old.get(name).map(shorten).unwrap_or_default(),
        new: new.get(name).map(shorten).unwrap_or_default(),
    };
    changed.take(CHANGES_MAX).map(describe).collect()
}

fn shorten(value: &Value) -> Value {
    let text = value.to_string();
    if text.len() <= VALUE_BYTES_MAX {
        return value.clone();
    }
    truncate_bytes(&text, VALUE_BYTES_MAX).into()
}

/// Returns the position of the change to forget first: the oldest one of the grain that has the
/// most. Among equals, a grain that was added or removed goes before one whose value has changed.
fn least_valuable(changes: &[GrainChange]) -> usize {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for change in changes {
        *counts.entry(change.grain.as_str()).or_default() += 1;
    }

    let rank = |position: &usize| {
        let change = &changes[*position];
        let is_transient = change.old.is_null() || change.new.is_null();
        (counts[change.grain.as_str()], is_transient, Reverse(*position))
    };
    (0..changes.len()).max_by_key(rank).unwrap_or(0)
}

/// Returns the name and the release of the operating system, such as `Debian 12`.
fn operating_system(grains: &Map) -> Option<String> {
    let name = grains.get("os")?.as_str()?;
    let release = grains.get("osrelease").and_then(Value::as_str).unwrap_or_default();
    Some(format!("{name} {release}").trim().chars().take(NAME_CHARS_MAX).collect())
}

/// Returns the first address that is neither a loopback nor a link-local address. The addresses of
/// the host's name come first, because others may belong to a bridge for containers.
fn main_address(grains: &Map) -> Option<String> {
    let is_routable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };

    let lists = ["fqdn_ip4", "ipv4", "fqdn_ip6", "ipv6"].into_iter();
    let listed = lists.filter_map(|name| grains.get(name)?.as_array()).flatten();
    let mut addresses = listed.filter_map(|value| value.as_str()?.parse::<IpAddr>().ok());
    addresses.find(is_routable).map(|address| address.to_string())
}
