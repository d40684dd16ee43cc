//! Audit entries, by number. They share a table with first answers to requests and are told apart
//! by the length of their keys.

use super::meta;
use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::audit::{AuditEntry, AuditHead};
use std::ops::ControlFlow;

/// Bytes of a key behind the shard.
pub(crate) const SUBJECT_BYTES: usize = 8;

fn key(number: u64) -> Key {
    super::key(&[&number.to_be_bytes()])
}

pub(crate) fn put(over: &mut Overlay, entry: &AuditEntry) {
    over.put(Table::Requests, key(entry.number), saltern_wire::encode(entry));
}

pub(crate) fn delete(over: &mut Overlay, number: u64) {
    over.delete(Table::Requests, key(number));
}

pub(crate) fn get(read: &impl Read, number: u64) -> Result<Option<AuditEntry>, StoreError> {
    super::get(read, Table::Requests, &key(number))
}

/// Calls `visit` with entries from `first` to `last`, in this direction, until it breaks.
pub(crate) fn visit(
    read: &impl Read,
    (first, last): (u64, u64),
    direction: Direction,
    visit: &mut dyn FnMut(AuditEntry) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let span = Span::between(key(first), [&*key(last), &[0]].concat());
    let mut wrong = None;
    read.visit(Table::Requests, &span, direction, &mut |key, row| {
        if super::subject(key).len() != SUBJECT_BYTES {
            return ControlFlow::Continue(());
        }

        match super::decode::<AuditEntry>(Table::Requests, row) {
            Ok(entry) => visit(entry),
            Err(error) => {
                wrong = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    wrong.map_or(Ok(()), Err)
}

/// Where the entries begin and end.
pub(crate) fn head(read: &impl Read) -> Result<AuditHead, StoreError> {
    Ok(meta::audit(read)?.unwrap_or(AuditHead { first: 1, ..AuditHead::default() }))
}
