//! Labels by ordinal, so that a machine that enrols under a former id inherits none; secrets by
//! name; and when secrets last changed.

use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::pillar::SealedSecret;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::pillar::Labels;
use saltern_wire::{LogicalTime, Ordinal};
use serde::{Deserialize, Serialize};

/// What the keys of each family begin with.
const LABELS: u8 = b'l';
const SECRET: u8 = b's';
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

/// Checks a row by what stands in its key behind the shard.
pub(crate) fn check(subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    match subject {
        [LABELS, _, _, _, _] => super::decode::<LabelsRow>(Table::Pillar, row).map(drop),
        [SECRET, _, ..] => super::decode::<SealedSecret>(Table::Pillar, row).map(drop),
        [CHANGED] => super::decode::<ChangedRow>(Table::Pillar, row).map(drop),
        _ => Err(super::bad_key(Table::Pillar)),
    }
}

fn key(family: u8, subject: &[u8]) -> Key {
    super::key(&[&[family], subject])
}

pub(crate) fn labels(read: &impl Read, ordinal: Ordinal) -> Result<Labels, StoreError> {
    Ok(labels_if_any(read, ordinal)?.unwrap_or_default())
}

pub(crate) fn labels_if_any(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Option<Labels>, StoreError> {
    let row: Option<LabelsRow> =
        super::get(read, Table::Pillar, &key(LABELS, &ordinal.0.to_be_bytes()))?;
    Ok(row.map(|row| row.0))
}

pub(crate) fn put_labels(over: &mut Overlay, ordinal: Ordinal, labels: Labels) {
    over.put(
        Table::Pillar,
        key(LABELS, &ordinal.0.to_be_bytes()),
        saltern_wire::encode(&LabelsRow(labels)),
    );
}

pub(crate) fn delete_labels(over: &mut Overlay, ordinal: Ordinal) {
    over.delete(Table::Pillar, key(LABELS, &ordinal.0.to_be_bytes()));
}

pub(crate) fn secret(read: &impl Read, name: &str) -> Result<Option<SealedSecret>, StoreError> {
    super::get(read, Table::Pillar, &key(SECRET, name.as_bytes()))
}

/// All secrets, by name.
pub(crate) fn secrets(read: &impl Read) -> Result<Vec<SealedSecret>, StoreError> {
    let rows =
        read.scan(Table::Pillar, &Span::prefix(key(SECRET, &[])), Direction::Forward, usize::MAX)?;
    rows.iter().map(|(_, row)| super::decode(Table::Pillar, row)).collect()
}

/// Writes or deletes a secret.
pub(crate) fn put_secret(
    over: &mut Overlay,
    name: &str,
    secret: Option<&SealedSecret>,
    time: LogicalTime,
) {
    match secret {
        Some(secret) => {
            over.put(Table::Pillar, key(SECRET, name.as_bytes()), saltern_wire::encode(secret))
        }
        None => over.delete(Table::Pillar, key(SECRET, name.as_bytes())),
    }
    over.put(Table::Pillar, key(CHANGED, &[]), saltern_wire::encode(&ChangedRow(time)));
}

pub(crate) fn secrets_changed(read: &impl Read) -> Result<Option<LogicalTime>, StoreError> {
    Ok(super::get::<ChangedRow>(read, Table::Pillar, &key(CHANGED, &[]))?.map(|row| row.0))
}
