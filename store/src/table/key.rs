//! The rows of minion keys. Each minion id has at most one current key, and may also have a few
//! denied keys.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::key::KeyRecord;
use saltern_wire::MinionId;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Fingerprint;
use serde::{Deserialize, Serialize};

/// A stored minion key, in the table of either current or denied keys.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyRow(KeyRecord);

impl Encoded for KeyRow {
    const KIND: u8 = 61;
}

impl KeyRow {
    /// Returns this record's row key in the table of current (not denied) minion keys.
    pub(crate) fn key(&self) -> Key {
        super::key(&[self.0.minion.as_str().as_bytes()])
    }

    /// Returns this record's row key in the table of denied minion keys.
    pub(crate) fn denied_key(&self) -> Key {
        super::key(&[&denied_subject(&self.0.minion, &self.0.fingerprint())])
    }
}

pub(crate) fn put(overlay: &mut Overlay, record: &KeyRecord) {
    let key = super::key(&[record.minion.as_str().as_bytes()]);
    overlay.put(Table::Keys, key, saltern_wire::encode(&KeyRow(record.clone())));
}

pub(crate) fn delete(overlay: &mut Overlay, minion: &MinionId) {
    overlay.delete(Table::Keys, super::key(&[minion.as_str().as_bytes()]));
}

/// Returns all minion keys that are not denied, ordered by minion id.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<KeyRecord>, StoreError> {
    records(read, Table::Keys, &KeyRange::all())
}

/// Returns the bytes that identify a denied minion key, both in its row key (after the shard
/// prefix) and in its expiry timer.
pub(crate) fn denied_subject(minion: &MinionId, fingerprint: &Fingerprint) -> Vec<u8> {
    [minion.as_str().as_bytes(), &[0], &fingerprint.0].concat()
}

pub(crate) fn put_denied(overlay: &mut Overlay, record: &KeyRecord) {
    let subject = denied_subject(&record.minion, &record.fingerprint());
    overlay.put(
        Table::Denied,
        super::key(&[&subject]),
        saltern_wire::encode(&KeyRow(record.clone())),
    );
}

pub(crate) fn delete_denied(overlay: &mut Overlay, minion: &MinionId, fingerprint: &Fingerprint) {
    overlay.delete(Table::Denied, super::key(&[&denied_subject(minion, fingerprint)]));
}

/// Returns the denied minion key that `subject`, built by [`denied_subject`], identifies, if any.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn denied_at(read: &impl Read, subject: &[u8]) -> Result<Option<KeyRecord>, StoreError> {
    let row: Option<KeyRow> = super::get(read, Table::Denied, &super::key(&[subject]))?;
    Ok(row.map(|row| row.0))
}

/// Returns the denied key of `minion` that has this `fingerprint`, if any.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn denied(
    read: &impl Read,
    minion: &MinionId,
    fingerprint: &Fingerprint,
) -> Result<Option<KeyRecord>, StoreError> {
    denied_at(read, &denied_subject(minion, fingerprint))
}

/// Returns all denied keys of `minion`.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn denied_of(read: &impl Read, minion: &MinionId) -> Result<Vec<KeyRecord>, StoreError> {
    records(read, Table::Denied, &KeyRange::prefix(super::key(&[minion.as_str().as_bytes(), &[0]])))
}

/// Returns all denied minion keys, ordered by minion id and fingerprint.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn denied_all(read: &impl Read) -> Result<Vec<KeyRecord>, StoreError> {
    records(read, Table::Denied, &KeyRange::all())
}

fn records(read: &impl Read, table: Table, span: &KeyRange) -> Result<Vec<KeyRecord>, StoreError> {
    let rows = read.scan(table, span, Direction::Forward, usize::MAX)?;
    rows.iter()
        .map(|(row_key, row)| super::decode::<KeyRow>(table, row_key, row).map(|row| row.0))
        .collect()
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-key-row" => KeyRow);
