//! The rows of minion labels and pillar secrets, and the time of the last change to a secret.
//!
//! Labels are keyed by ordinal, so a machine that enrols under a former minion's id does not
//! inherit its labels. Secrets are keyed by name.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::pillar::SealedSecret;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::pillar::Labels;
use saltern_wire::{LogicalTime, Ordinal};
use serde::{Deserialize, Serialize};

/// The tag byte with which the row keys of minion labels begin, after the shard prefix.
const LABELS: u8 = b'l';
/// The tag byte with which the row keys of pillar secrets begin, after the shard prefix.
const SECRET: u8 = b's';
/// The tag byte that forms the key of the row with the time of the last change to a pillar secret.
const CHANGED: u8 = b'c';

#[derive(Serialize, Deserialize)]
struct LabelsRow(Labels);

impl Encoded for LabelsRow {
    const KIND: u8 = 112;
}

#[derive(Serialize, Deserialize)]
struct ChangedRow(LogicalTime);

impl Encoded for ChangedRow {
    const KIND: u8 = 113;
}

/// Checks that `row` is a valid value for `subject`, a key of the pillar table without its shard
/// prefix.
///
/// Fails if the key is malformed or the value cannot be decoded.
pub(crate) fn check(subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    match subject {
        [LABELS, _, _, _, _] => super::decode_value::<LabelsRow>(Table::Pillar, row).map(drop),
        [SECRET, _, ..] => super::decode_value::<SealedSecret>(Table::Pillar, row).map(drop),
        [CHANGED] => super::decode_value::<ChangedRow>(Table::Pillar, row).map(drop),
        _ => Err(super::bad_key(Table::Pillar)),
    }
}

fn key(family: u8, subject: &[u8]) -> Key {
    super::key(&[&[family], subject])
}

/// Returns a minion's labels, which are empty if none were ever set.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn labels(read: &impl Read, ordinal: Ordinal) -> Result<Labels, StoreError> {
    Ok(labels_if_any(read, ordinal)?.unwrap_or_default())
}

/// Returns a minion's labels, or `None` if none were ever set.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn labels_if_any(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Option<Labels>, StoreError> {
    let row: Option<LabelsRow> =
        super::get(read, Table::Pillar, &key(LABELS, &ordinal.0.to_be_bytes()))?;
    Ok(row.map(|row| row.0))
}

pub(crate) fn put_labels(overlay: &mut Overlay, ordinal: Ordinal, labels: Labels) {
    overlay.put(
        Table::Pillar,
        key(LABELS, &ordinal.0.to_be_bytes()),
        saltern_wire::encode(&LabelsRow(labels)),
    );
}

pub(crate) fn delete_labels(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete(Table::Pillar, key(LABELS, &ordinal.0.to_be_bytes()));
}

/// Returns the encrypted pillar secret `name`, or `None` if there is none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn secret(read: &impl Read, name: &str) -> Result<Option<SealedSecret>, StoreError> {
    super::get(read, Table::Pillar, &key(SECRET, name.as_bytes()))
}

/// Returns all encrypted pillar secrets, ordered by name.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn secrets(read: &impl Read) -> Result<Vec<SealedSecret>, StoreError> {
    let rows = read.scan(
        Table::Pillar,
        &KeyRange::prefix(key(SECRET, &[])),
        Direction::Forward,
        usize::MAX,
    )?;
    rows.iter().map(|(row_key, row)| super::decode(Table::Pillar, row_key, row)).collect()
}

/// Stores the pillar secret `name`, or deletes it if `secret` is `None`. Records `time` as the time
/// of the last change to any secret.
pub(crate) fn put_secret(
    overlay: &mut Overlay,
    name: &str,
    secret: Option<&SealedSecret>,
    time: LogicalTime,
) {
    match secret {
        Some(secret) => {
            overlay.put(Table::Pillar, key(SECRET, name.as_bytes()), saltern_wire::encode(secret))
        }
        None => overlay.delete(Table::Pillar, key(SECRET, name.as_bytes())),
    }
    overlay.put(Table::Pillar, key(CHANGED, &[]), saltern_wire::encode(&ChangedRow(time)));
}

/// Returns the time of the last change to any pillar secret, or `None` if there never was one.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn secrets_changed(read: &impl Read) -> Result<Option<LogicalTime>, StoreError> {
    Ok(super::get::<ChangedRow>(read, Table::Pillar, &key(CHANGED, &[]))?.map(|row| row.0))
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-labels-row" => LabelsRow,
    "store-pillar-changed-row" => ChangedRow,
);
