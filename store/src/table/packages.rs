//! The rows of the inventory of packages (ADR 149).
//!
//! They share the table of facts, under the ordinal 0, which no minion has, and the letter `p`:
//!
//! ```text
//!   h ordinal               a host's summary, and the hashes of its two lists
//!   d ordinal               its kernel, its reasons for a reboot and its outdated services
//!   c ordinal number time   the changes of one report; `number` counts the host's earlier changes
//!   l hash                  a list of packages or of updates
//!   u hash ordinal          an empty row that says that the host uses the list
//! ```
//!
//! **Invariant.** A list is stored for as long as a host uses it.
//!
//! A bad summary or bad details count as absent, so that the minion's next report replaces them.

use super::timeline::{self, TimerKind};
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::packages::HashedList;
use crate::table::overlay::{Overlay, Read};
use saltern_model::packages::PackageSummary;
use saltern_wire::codec::{Encoded, encode_as};
use saltern_wire::packages::{HostDetails, ListHash, PackedList};
use saltern_wire::{LogicalTime, Ordinal};
use serde::{Deserialize, Serialize};

const PREFIX: [u8; 5] = [0, 0, 0, 0, b'p'];

const HOST: u8 = b'h';
const DETAILS: u8 = b'd';
const CHANGES: u8 = b'c';
const LIST: u8 = b'l';
const USE: u8 = b'u';

/// The part of a host's inventory that every report rewrites. The default stands for a host without
/// a row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostRow {
    /// The index of the log entry that wrote the row.
    pub(crate) version: u64,
    /// The time at which the last report or problem was stored.
    pub(crate) written: LogicalTime,
    pub(crate) summary: PackageSummary,
    pub(crate) installed: Option<UsedList>,
    pub(crate) updates: Option<UsedList>,
    /// The hash of the updates that the host has listed, if `updates` has earlier ones too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partial_updates: Option<ListHash>,
    /// The number of changes that have ever entered the host's history.
    pub(crate) changes: u64,
}

/// A host's reference to a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsedList {
    pub(crate) hash: ListHash,
    /// The bytes that the host was charged for the list.
    pub(crate) bytes: u32,
}

/// The key of the row with the changes of one report.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangesKey {
    pub(crate) ordinal: Ordinal,
    /// The number of the host's changes before this report.
    pub(crate) number: u64,
    pub(crate) time: LogicalTime,
}

#[derive(Serialize, Deserialize)]
struct DetailsRow(HostDetails);

/// A list of packages, updates or changes.
#[derive(Serialize, Deserialize)]
struct ListRow(PackedList);

impl Encoded for HostRow {
    const KIND: u8 = 120;
}

impl Encoded for DetailsRow {
    const KIND: u8 = 121;
}

impl Encoded for ListRow {
    const KIND: u8 = 122;
}

impl HostRow {
    /// Iterates over the lists that the host uses.
    pub(crate) fn lists(&self) -> impl Iterator<Item = UsedList> {
        self.installed.into_iter().chain(self.updates)
    }
}

impl ChangesKey {
    /// Parses the subject of the row, which is also that of its timer. Fails if it is malformed.
    pub(crate) fn parse(subject: &[u8]) -> Result<Self, StoreError> {
        let parse = || {
            let rest = subject.strip_prefix(&PREFIX)?.strip_prefix(&[CHANGES])?;
            let (ordinal, rest) = rest.split_first_chunk()?;
            let (number, time) = rest.split_first_chunk()?;
            Some(Self {
                ordinal: Ordinal(u32::from_be_bytes(*ordinal)),
                number: u64::from_be_bytes(*number),
                time: LogicalTime::from_unix_micros(u64::from_be_bytes(time.try_into().ok()?)),
            })
        };
        parse().ok_or_else(|| super::bad_key(Table::Facts))
    }

    fn row_key(self) -> Key {
        let mut key = host_key(CHANGES, self.ordinal);
        key.append(&self.number.to_be_bytes());
        key.append(&self.time.unix_micros().to_be_bytes());
        key
    }
}

/// Returns whether `subject`, a key of the table of facts, belongs to one of these rows.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    subject.starts_with(&PREFIX)
}

/// Returns whether `subject`, a key of the table of facts, belongs to a list that hosts share.
pub(super) fn is_list(subject: &[u8]) -> bool {
    matches!(subject.strip_prefix(&PREFIX), Some([LIST, ..]))
}

/// Checks that one of these rows is well-formed.
pub(super) fn check(subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    let fields = subject.strip_prefix(&PREFIX).and_then(<[u8]>::split_first);
    match fields.map(|(letter, rest)| (*letter, rest.len())) {
        Some((HOST, 4)) => super::decode_value::<HostRow>(Table::Facts, row).map(drop),
        Some((DETAILS, 4)) => super::decode_value::<DetailsRow>(Table::Facts, row).map(drop),
        Some((CHANGES, 20) | (LIST, 32)) => {
            super::decode_value::<ListRow>(Table::Facts, row).map(drop)
        }
        Some((USE, 36)) if row.is_empty() => Ok(()),
        Some(_) | None => Err(super::bad_key(Table::Facts)),
    }
}

/// Returns the row of the host `ordinal`. Fails if the table cannot be read.
pub(crate) fn host(read: &impl Read, ordinal: Ordinal) -> Result<HostRow, StoreError> {
    let row = super::get(read, Table::Facts, &host_key(HOST, ordinal));
    Ok(super::absent_if_bad(row)?.unwrap_or_default())
}

/// Returns whether any host has a row. Fails if the table cannot be read.
pub(crate) fn has_hosts(read: &impl Read) -> Result<bool, StoreError> {
    Ok(!read.scan(Table::Facts, &span_of_hosts(), Direction::Forward, 1)?.is_empty())
}

/// Returns the rows of all hosts. Each is decoded when it is taken, which needs no lock.
///
/// Fails if the table cannot be read.
pub(crate) fn hosts<R: Read>(
    read: &R,
) -> Result<impl Iterator<Item = (Ordinal, HostRow)> + use<R>, StoreError> {
    let rows = read.scan(Table::Facts, &span_of_hosts(), Direction::Forward, usize::MAX)?;
    Ok(rows.into_iter().filter_map(|(key, row)| {
        let ordinal = Ordinal(u32::from_be_bytes(*key.last_chunk()?));
        Some((ordinal, super::decode(Table::Facts, &key, &row).ok()?))
    }))
}

pub(crate) fn put_host(overlay: &mut Overlay, ordinal: Ordinal, row: &HostRow) {
    overlay.put(Table::Facts, host_key(HOST, ordinal), saltern_wire::encode(row));
}

/// Returns the details of the host `ordinal`, if it has any. Fails if the table cannot be read.
pub(crate) fn details(
    read: &impl Read,
    ordinal: Ordinal,
) -> Result<Option<HostDetails>, StoreError> {
    let row = super::get::<DetailsRow>(read, Table::Facts, &host_key(DETAILS, ordinal));
    Ok(super::absent_if_bad(row)?.map(|row| row.0))
}

pub(crate) fn put_details(overlay: &mut Overlay, ordinal: Ordinal, details: &HostDetails) {
    overlay.put(Table::Facts, host_key(DETAILS, ordinal), encode_as::<DetailsRow>(details));
}

/// Deletes the summary and the details of the host `ordinal`, if it has any.
///
/// Fails if the table cannot be read.
pub(crate) fn delete_host(overlay: &mut Overlay, ordinal: Ordinal) -> Result<(), StoreError> {
    for key in [host_key(HOST, ordinal), host_key(DETAILS, ordinal)] {
        if overlay.get(Table::Facts, &key)?.is_some() {
            overlay.delete(Table::Facts, key);
        }
    }
    Ok(())
}

/// Returns the list with this `hash`, if it is stored. Fails if the row cannot be read or decoded.
pub(crate) fn list(read: &impl Read, hash: ListHash) -> Result<Option<PackedList>, StoreError> {
    Ok(super::get::<ListRow>(read, Table::Facts, &hash_key(LIST, hash))?.map(|row| row.0))
}

/// Records that the host `ordinal` uses `list`, and stores the list unless its bytes are there.
///
/// Fails if the table cannot be read.
pub(crate) fn use_list(
    overlay: &mut Overlay,
    ordinal: Ordinal,
    list: &HashedList,
) -> Result<UsedList, StoreError> {
    let key = hash_key(LIST, list.hash);
    let row = encode_as::<ListRow>(&list.packed);
    let bytes = saltern_wire::cast::saturating(key.len() + row.len());
    if overlay.get(Table::Facts, &key)?.as_ref() != Some(&row) {
        overlay.put(Table::Facts, key, row);
    }

    overlay.put(Table::Facts, use_key(list.hash, ordinal), []);
    Ok(UsedList { hash: list.hash, bytes })
}

/// Records that the host `ordinal` no longer uses a list, and deletes the list if no host does.
///
/// Fails if the table cannot be read.
pub(crate) fn release_list(
    overlay: &mut Overlay,
    ordinal: Ordinal,
    hash: ListHash,
) -> Result<(), StoreError> {
    overlay.delete(Table::Facts, use_key(hash, ordinal));

    // Many keys are deleted in ascending order, so a scan from the end passes few deleted rows.
    let uses = KeyRange::prefix(hash_key(USE, hash));
    if overlay.scan(Table::Facts, &uses, Direction::Backward, 1)?.is_empty() {
        overlay.delete(Table::Facts, hash_key(LIST, hash));
    }
    Ok(())
}

/// Returns the keys of the host's rows of changes that begin before the change `end`, newest first.
///
/// Fails if the table cannot be read.
pub(crate) fn changes_before(
    read: &impl Read,
    ordinal: Ordinal,
    end: u64,
) -> Result<Vec<ChangesKey>, StoreError> {
    let end = ChangesKey { ordinal, number: end, time: LogicalTime::ZERO };
    let span = KeyRange::between(host_key(CHANGES, ordinal), end.row_key());
    let rows = read.scan(Table::Facts, &span, Direction::Backward, usize::MAX)?;
    rows.iter().map(|(key, _)| ChangesKey::parse(super::subject(key))).collect()
}

/// Returns the changes of one report, if they are stored. Fails if the row cannot be read or
/// decoded.
pub(crate) fn changes(read: &impl Read, key: ChangesKey) -> Result<Option<PackedList>, StoreError> {
    Ok(super::get::<ListRow>(read, Table::Facts, &key.row_key())?.map(|row| row.0))
}

/// Stores the changes of one report, with the timer that deletes them.
pub(crate) fn put_changes(overlay: &mut Overlay, key: ChangesKey, changes: &PackedList) {
    let row_key = key.row_key();
    timeline::put(overlay, TimerKind::PackageChanges, key.time, super::subject(&row_key));
    overlay.put(Table::Facts, row_key, encode_as::<ListRow>(changes));
}

/// Deletes the changes of one report, and their timer.
pub(crate) fn delete_changes(overlay: &mut Overlay, key: ChangesKey) {
    let row_key = key.row_key();
    timeline::delete(overlay, TimerKind::PackageChanges, key.time, super::subject(&row_key));
    overlay.delete(Table::Facts, row_key);
}

fn span_of_hosts() -> KeyRange {
    KeyRange::prefix(super::key(&[&PREFIX, &[HOST]]))
}

fn host_key(letter: u8, ordinal: Ordinal) -> Key {
    super::key(&[&PREFIX, &[letter], &ordinal.0.to_be_bytes()])
}

fn hash_key(letter: u8, hash: ListHash) -> Key {
    super::key(&[&PREFIX, &[letter], &hash.0])
}

fn use_key(hash: ListHash, ordinal: Ordinal) -> Key {
    super::key(&[&PREFIX, &[USE], &hash.0, &ordinal.0.to_be_bytes()])
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-package-host-row" => HostRow,
    "store-package-details-row" => DetailsRow,
    "store-package-list-row" => ListRow
);
