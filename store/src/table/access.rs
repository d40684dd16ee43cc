//! Tokens of the operators' API. They share a table with join tokens and are told apart by the
//! length of their keys.

use crate::error::StoreError;
use crate::kv::{Direction, Key, Span, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::LogicalTime;
use saltern_wire::access::{Grant, TokenId};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use serde::{Deserialize, Serialize};

/// What the keys begin with.
const LETTER: u8 = b'a';

/// Bytes of a key behind the shard: the letter and the id.
const SUBJECT_BYTES: usize = 9;

/// A token, known by its id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AccessRow {
    pub(crate) public_key: PublicKey,
    pub(crate) name: String,
    pub(crate) grant: Grant,
    pub(crate) created: LogicalTime,
    pub(crate) created_by: String,
    pub(crate) expires: LogicalTime,
}

impl Encoded for AccessRow {
    const KIND: u8 = 78;
}

fn key(id: TokenId) -> Key {
    super::key(&[&[LETTER], &id.0])
}

/// Whether a key of the table, behind its shard, is one of these.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    subject.len() == SUBJECT_BYTES && subject.first() == Some(&LETTER)
}

pub(crate) fn put(over: &mut Overlay, id: TokenId, row: &AccessRow) {
    over.put(Table::Tokens, key(id), saltern_wire::encode(row));
}

pub(crate) fn delete(over: &mut Overlay, id: TokenId) {
    over.delete(Table::Tokens, key(id));
}

/// Every token by its id.
pub(crate) fn all(read: &impl Read) -> Result<Vec<(TokenId, AccessRow)>, StoreError> {
    let rows = read.scan(
        Table::Tokens,
        &Span::prefix(super::key(&[&[LETTER]])),
        Direction::Forward,
        usize::MAX,
    )?;

    let rows = rows.iter().filter(|(key, _)| is_subject(super::subject(key)));
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let id = parse_id(super::subject(key).get(1..).unwrap_or_default())?;
        Ok((id, super::decode(Table::Tokens, row)?))
    };
    rows.map(parse).collect()
}

/// The id in a key or in a row of the timeline.
pub(crate) fn parse_id(bytes: &[u8]) -> Result<TokenId, StoreError> {
    bytes.try_into().map(TokenId).map_err(|_| super::bad_key(Table::Tokens))
}
