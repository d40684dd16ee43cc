//! The rows of webhooks, and of the delivery ids that they have seen.
//!
//! ```text
//!   w NAME                the webhook and its encrypted secret
//!   d NAME 0 i DIGEST     the log index of the event that the delivery with this id sent
//!   d NAME 0 n NUMBER     one slot in the ring of its newest delivery ids: the digest of an id
//! ```

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use crate::webhook::{DeliveryDigest, StoredWebhook};
use saltern_model::webhook::DELIVERIES_REMEMBERED;

/// The first byte of a webhook's row key, after the shard prefix.
const WEBHOOK: u8 = b'w';
/// The first byte of a delivery's row keys, after the shard prefix.
const DELIVERY: u8 = b'd';
/// The byte after the webhook's name in the row key of a delivery by its id.
const BY_ID: u8 = b'i';
/// The byte after the webhook's name in the row key of a delivery by its number.
const BY_NUMBER: u8 = b'n';

/// Checks that `row` is a valid value for `subject`, a row key without its shard prefix.
///
/// Fails if the key is malformed or the value cannot be decoded.
pub(crate) fn check(subject: &[u8], row: &[u8]) -> Result<(), StoreError> {
    let after_name = subject.splitn(2, |byte| *byte == 0).nth(1);
    match (subject, after_name, row.len()) {
        ([WEBHOOK, _, ..], None, _) => {
            super::decode_value::<StoredWebhook>(Table::Webhooks, row).map(drop)
        }
        ([DELIVERY, ..], Some([BY_ID, digest @ ..]), 8) if digest.len() == 16 => Ok(()),
        ([DELIVERY, ..], Some([BY_NUMBER, number @ ..]), 16) if number.len() == 8 => Ok(()),
        _ => Err(super::bad_key(Table::Webhooks)),
    }
}

/// Returns the webhook `name`, if it exists.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, name: &str) -> Result<Option<StoredWebhook>, StoreError> {
    super::get(read, Table::Webhooks, &key(name))
}

/// Returns all webhooks, sorted by name.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<StoredWebhook>, StoreError> {
    let range = KeyRange::prefix(key(""));
    let rows = read.scan(Table::Webhooks, &range, Direction::Forward, usize::MAX)?;
    rows.iter().map(|(row_key, row)| super::decode(Table::Webhooks, row_key, row)).collect()
}

pub(crate) fn put(overlay: &mut Overlay, row: &StoredWebhook) {
    overlay.put(Table::Webhooks, key(&row.webhook.name), saltern_wire::encode(row));
}

/// Deletes the webhook `name` and its delivery ids.
pub(crate) fn delete(overlay: &mut Overlay, name: &str) {
    overlay.delete(Table::Webhooks, key(name));
    let deliveries = KeyRange::prefix(super::key(&[&[DELIVERY], name.as_bytes(), &[0]]));
    overlay.delete_range(Table::Webhooks, deliveries);
}

/// Returns the log index at which the webhook `name` received the delivery id `digest`, or `None`
/// if it does not remember that id.
///
/// Fails if the row cannot be read or is malformed.
pub(crate) fn delivery(
    read: &impl Read,
    name: &str,
    digest: DeliveryDigest,
) -> Result<Option<u64>, StoreError> {
    let row = read.get(Table::Webhooks, &delivery_key(name, BY_ID, &digest.0))?;
    let parse = |row: Vec<u8>| {
        let bytes = <[u8; 8]>::try_from(row).map_err(|_| super::bad_key(Table::Webhooks))?;
        Ok(u64::from_be_bytes(bytes))
    };
    row.map(parse).transpose()
}

/// Remembers that the webhook received the delivery id `digest` at `log_index`, and forgets its
/// oldest id if it has [`DELIVERIES_REMEMBERED`] of them. The caller must store `row` afterwards.
///
/// Fails if the table cannot be read.
pub(crate) fn put_delivery(
    overlay: &mut Overlay,
    row: &mut StoredWebhook,
    digest: DeliveryDigest,
    log_index: u64,
) -> Result<(), StoreError> {
    let name = &row.webhook.name;
    let slot = row.delivery_ids % DELIVERIES_REMEMBERED;
    let slot_key = delivery_key(name, BY_NUMBER, &slot.to_be_bytes());
    if let Some(oldest) = overlay.get(Table::Webhooks, &slot_key)? {
        overlay.delete(Table::Webhooks, delivery_key(name, BY_ID, &oldest));
    }

    overlay.put(Table::Webhooks, slot_key, digest.0);
    overlay.put(Table::Webhooks, delivery_key(name, BY_ID, &digest.0), log_index.to_be_bytes());
    row.delivery_ids += 1;
    Ok(())
}

fn key(name: &str) -> Key {
    super::key(&[&[WEBHOOK], name.as_bytes()])
}

fn delivery_key(name: &str, family: u8, rest: &[u8]) -> Key {
    super::key(&[&[DELIVERY], name.as_bytes(), &[0, family], rest])
}
