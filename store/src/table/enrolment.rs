//! The rows of enrolment secrets, with which new minions get their keys accepted. They share a
//! table with join tokens and API tokens, and their keys have their own tag byte.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::enrolment::Enrolment;
use saltern_wire::codec::Encoded;
use saltern_wire::id::TokenId;
use serde::{Deserialize, Serialize};

/// The byte that follows the shard prefix in the row key of an enrolment secret, which gets a new
/// minion's key accepted automatically.
const KEY_TAG: u8 = b'e';

#[derive(Serialize, Deserialize)]
pub(crate) struct EnrolmentRow(Enrolment);

impl Encoded for EnrolmentRow {
    const KIND: u8 = 115;
}

/// Returns whether `subject`, a row key of the tokens table without its shard prefix, belongs to a
/// secret for enrolling minions.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [KEY_TAG, id @ ..] if id.len() == size_of::<TokenId>())
}

/// Returns the secret for enrolling minions that has this `id`, or `None` if there is none.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn get(read: &impl Read, id: TokenId) -> Result<Option<Enrolment>, StoreError> {
    Ok(super::get(read, Table::Tokens, &key(id))?.map(|EnrolmentRow(enrolment)| enrolment))
}

pub(crate) fn put(overlay: &mut Overlay, enrolment: Enrolment) {
    overlay.put(Table::Tokens, key(enrolment.id), saltern_wire::encode(&EnrolmentRow(enrolment)));
}

pub(crate) fn delete(overlay: &mut Overlay, id: TokenId) {
    overlay.delete(Table::Tokens, key(id));
}

/// Returns all secrets for enrolling minions, ordered by id.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<Enrolment>, StoreError> {
    let rows = read.scan(
        Table::Tokens,
        &KeyRange::prefix(super::key(&[&[KEY_TAG]])),
        Direction::Forward,
        usize::MAX,
    )?;

    let rows = rows.iter().filter(|(key, _)| is_subject(super::subject(key)));
    rows.map(|(row_key, row)| {
        super::decode(Table::Tokens, row_key, row).map(|EnrolmentRow(enrolment)| enrolment)
    })
    .collect()
}

fn key(id: TokenId) -> Key {
    super::key(&[&[KEY_TAG], &id.0])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-enrolment-row" => EnrolmentRow);
