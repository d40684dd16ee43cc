//! The rows of the audit log, keyed by entry number. They share a table with the stored responses
//! to requests, and are distinguished from those by the length of their keys.

use super::meta;
use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::audit::{AuditHead, AuditRecord};
use std::ops::ControlFlow;

/// The length of an audit entry's row key without the shard prefix, in bytes.
pub(crate) const SUBJECT_BYTES: usize = 8;

fn key(number: u64) -> Key {
    super::key(&[&number.to_be_bytes()])
}

pub(crate) fn put(overlay: &mut Overlay, entry: &AuditRecord) {
    overlay.put(Table::Requests, key(entry.number), saltern_wire::encode(entry));
}

pub(crate) fn delete(overlay: &mut Overlay, number: u64) {
    overlay.delete(Table::Requests, key(number));
}

/// Returns the audit entry with this `number`, or `None` if there is none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, number: u64) -> Result<Option<AuditRecord>, StoreError> {
    super::get(read, Table::Requests, &key(number))
}

/// Calls `visit` with the audit entries numbered `first` to `last` inclusive, in the order
/// `direction`, until `visit` returns `Break`.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn visit(
    read: &impl Read,
    (first, last): (u64, u64),
    direction: Direction,
    visit: &mut dyn FnMut(AuditRecord) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    // Appending a zero byte to the last key makes the range include that key.
    let range = KeyRange::between(key(first), [&*key(last), &[0]].concat());
    let mut failure = None;
    read.visit(Table::Requests, &range, direction, &mut |key, row| {
        // Skip the stored responses that share this table.
        if super::subject(key).len() != SUBJECT_BYTES {
            return ControlFlow::Continue(());
        }

        match super::decode::<AuditRecord>(Table::Requests, key, row) {
            Ok(entry) => visit(entry),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    failure.map_or(Ok(()), Err)
}

/// Returns the numbers of the first and last audit entry, and the last entry's hash. For a log that
/// never had an entry, `first` is 1 and `last` is 0.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn head(read: &impl Read) -> Result<AuditHead, StoreError> {
    Ok(meta::audit(read)?.unwrap_or(AuditHead { first: 1, ..AuditHead::default() }))
}
