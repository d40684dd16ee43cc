//! The rows of saved jobs, keyed by name. They share a table with the labels of minions, and
//! their keys have their own tag byte. They stay until an admin deletes them.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::saved_command::SavedJob;

/// The byte that follows the shard prefix in the row key of a saved job.
const KEY_TAG: u8 = b'j';

/// Returns whether `subject`, a row key without its shard prefix, belongs to a saved job.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [KEY_TAG, _, ..])
}

/// Returns the saved job `name`, if it exists.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, name: &str) -> Result<Option<SavedJob>, StoreError> {
    super::get(read, Table::Pillar, &key(name))
}

/// Returns all saved jobs, sorted by name.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<SavedJob>, StoreError> {
    let range = KeyRange::prefix(key(""));
    let rows = read.scan(Table::Pillar, &range, Direction::Forward, usize::MAX)?;
    rows.iter().map(|(row_key, row)| super::decode(Table::Pillar, row_key, row)).collect()
}

pub(crate) fn put(overlay: &mut Overlay, command: &SavedJob) {
    overlay.put(Table::Pillar, key(&command.name), saltern_wire::encode(command));
}

pub(crate) fn delete(overlay: &mut Overlay, name: &str) {
    overlay.delete(Table::Pillar, key(name));
}

fn key(name: &str) -> Key {
    super::key(&[&[KEY_TAG], name.as_bytes()])
}
