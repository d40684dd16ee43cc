//! The rows of API tokens. They share a table with join tokens, and are distinguished from those by
//! the length of their keys.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_model::access::{Grant, Identity, TokenRecord};
use saltern_wire::LogicalTime;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::id::TokenId;
use serde::{Deserialize, Serialize};

/// The byte that follows the shard prefix in the row key of an API token.
const KEY_TAG: u8 = b'a';

/// The length of an API token's row key without the shard prefix: the tag byte and the token's id.
const SUBJECT_BYTES: usize = 9;

/// A stored API token. The row's key contains the token's id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApiTokenRow {
    /// The key that verifies the token. A user has none, and acts only through logins.
    pub(crate) public_key: Option<PublicKey>,
    pub(crate) name: String,
    pub(crate) grant: Grant,
    pub(crate) created: LogicalTime,
    pub(crate) created_by: String,
    pub(crate) expires: LogicalTime,
    /// The user for whom the token stands, or `None` for an ordinary token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<Identity>,
}

impl ApiTokenRow {
    /// Returns the metadata of this token, whose id is `id`.
    pub(crate) fn record(&self, id: TokenId) -> TokenRecord {
        TokenRecord {
            id,
            name: self.name.clone(),
            grant: self.grant.clone(),
            created: self.created,
            created_by: self.created_by.clone(),
            expires: self.expires,
            identity: self.identity.clone(),
        }
    }
}

impl Encoded for ApiTokenRow {
    const KIND: u8 = 78;
}

fn key(id: TokenId) -> Key {
    super::key(&[&[KEY_TAG], &id.0])
}

/// Returns whether `subject`, a row key of the tokens table without its shard prefix, belongs to an
/// API token.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    subject.len() == SUBJECT_BYTES && subject.first() == Some(&KEY_TAG)
}

pub(crate) fn put(overlay: &mut Overlay, id: TokenId, row: &ApiTokenRow) {
    overlay.put(Table::Tokens, key(id), saltern_wire::encode(row));
}

pub(crate) fn delete(overlay: &mut Overlay, id: TokenId) {
    overlay.delete(Table::Tokens, key(id));
}

/// Returns all API tokens, ordered by id.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<(TokenId, ApiTokenRow)>, StoreError> {
    let rows = read.scan(
        Table::Tokens,
        &KeyRange::prefix(super::key(&[&[KEY_TAG]])),
        Direction::Forward,
        usize::MAX,
    )?;

    let rows = rows.iter().filter(|(key, _)| is_subject(super::subject(key)));
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let id = parse_id(super::subject(key).get(1..).unwrap_or_default())?;
        Ok((id, super::decode(Table::Tokens, key, row)?))
    };
    rows.map(parse).collect()
}

/// Parses a token id that is stored in a row key or with an expiry timer.
///
/// Fails with [`StoreError::BadRow`] if `bytes` has the wrong length.
pub(crate) fn parse_id(bytes: &[u8]) -> Result<TokenId, StoreError> {
    bytes.try_into().map(TokenId).map_err(|_| super::bad_key(Table::Tokens))
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-api-token-row" => ApiTokenRow);
