//! The rows of Salt's mine: the newest value, or a tombstone, for each minion and function.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::Ordinal;
use saltern_wire::codec::Encoded;
use saltern_wire::mine::MineStamp;
use saltern_wire::opaque::Opaque;
use serde::{Deserialize, Serialize};

/// The newest mine value that a minion has reported for one function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MineRow<V = Opaque> {
    pub(crate) stamp: MineStamp,
    /// The value, or `None` for a tombstone that marks a deleted value.
    pub(crate) value: Option<V>,
}

impl Encoded for MineRow {
    const KIND: u8 = 68;
}

fn key(ordinal: Ordinal, function: &str) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), function.as_bytes()])
}

/// Returns a minion's mine value or tombstone for `function`, or `None` if there is neither.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(
    read: &impl Read,
    ordinal: Ordinal,
    function: &str,
) -> Result<Option<MineRow>, StoreError> {
    super::get(read, Table::Mine, &key(ordinal, function))
}

/// Returns the stamp (the version assigned by the minion) of a minion's mine value for `function`,
/// without copying the value. Returns `None` if there is no row.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn stamp(
    read: &impl Read,
    ordinal: Ordinal,
    function: &str,
) -> Result<Option<MineStamp>, StoreError> {
    #[derive(Serialize, Deserialize)]
    struct Stamped {
        stamp: MineStamp,
    }
    impl Encoded for Stamped {
        const KIND: u8 = MineRow::KIND;
        const VERSION: u8 = MineRow::VERSION;
    }
    Ok(super::get::<Stamped>(read, Table::Mine, &key(ordinal, function))?.map(|row| row.stamp))
}

/// Encodes a mine row for [`put`] without cloning `value`. `None` gives a tombstone, which marks
/// the value as deleted.
pub(crate) fn encode(stamp: MineStamp, value: Option<&Opaque>) -> Vec<u8> {
    saltern_wire::codec::encode_as::<MineRow>(&MineRow { stamp, value })
}

pub(crate) fn put(overlay: &mut Overlay, ordinal: Ordinal, function: &str, row: Vec<u8>) {
    overlay.put(Table::Mine, key(ordinal, function), row);
}

/// Returns the number of a minion's mine functions including tombstones, but at most `limit`.
///
/// Fails if the table cannot be read.
pub(crate) fn count(read: &impl Read, ordinal: Ordinal, limit: usize) -> Result<usize, StoreError> {
    let span = KeyRange::prefix(super::key(&[&ordinal.0.to_be_bytes()]));
    Ok(read.scan(Table::Mine, &span, Direction::Forward, limit)?.len())
}

/// Returns all mine rows of a minion including tombstones, each with its function's name, ordered
/// by that name.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all_of_minion(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Vec<(String, MineRow)>, StoreError> {
    let span = KeyRange::prefix(super::key(&[&ordinal.0.to_be_bytes()]));
    let rows = read.scan(Table::Mine, &span, Direction::Forward, usize::MAX)?;
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let name = super::subject(key).get(4..).ok_or_else(|| super::bad_key(Table::Mine))?;
        Ok((String::from_utf8_lossy(name).into_owned(), super::decode(Table::Mine, key, row)?))
    };
    rows.iter().map(parse).collect()
}

/// Deletes all mine rows of a minion.
pub(crate) fn delete(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete_range(Table::Mine, KeyRange::prefix(super::key(&[&ordinal.0.to_be_bytes()])));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-mine-row" => MineRow);
