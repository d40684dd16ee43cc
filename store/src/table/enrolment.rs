//! What lets new minions in. The rows share a table with the other tokens, under a letter of their
//! own.

use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::access::TokenId;
use saltern_wire::codec::Encoded;
use saltern_wire::enrolment::Enrolment;
use serde::{Deserialize, Serialize};

const LETTER: u8 = b'e';

#[derive(Serialize, Deserialize)]
pub(crate) struct EnrolmentRow(Enrolment);

impl Encoded for EnrolmentRow {
    const KIND: u8 = 115;
}

/// Whether a key of the table, behind its shard, is one of these.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [LETTER, id @ ..] if id.len() == size_of::<TokenId>())
}

pub(crate) fn get(read: &impl Read, id: TokenId) -> Result<Option<Enrolment>, StoreError> {
    Ok(super::get(read, Table::Tokens, &key(id))?.map(|EnrolmentRow(enrolment)| enrolment))
}

pub(crate) fn put(over: &mut Overlay, enrolment: Enrolment) {
    over.put(Table::Tokens, key(enrolment.id), saltern_wire::encode(&EnrolmentRow(enrolment)));
}

pub(crate) fn delete(over: &mut Overlay, id: TokenId) {
    over.delete(Table::Tokens, key(id));
}

pub(crate) fn all(read: &impl Read) -> Result<Vec<Enrolment>, StoreError> {
    let rows = read.scan(
        Table::Tokens,
        &Span::prefix(super::key(&[&[LETTER]])),
        Direction::Forward,
        usize::MAX,
    )?;

    let rows = rows.iter().filter(|(key, _)| is_subject(super::subject(key)));
    rows.map(|(_, row)| super::decode(Table::Tokens, row).map(|EnrolmentRow(enrolment)| enrolment))
        .collect()
}

fn key(id: TokenId) -> Key {
    super::key(&[&[LETTER], &id.0])
}
