//! The gateway's key, which is a row of the `Meta` table, and the recent claims of stock minions.
//!
//! The claims share the table of facts, where their keys are one byte longer than those of the
//! grains. They are deleted together with their minion's key.

use super::meta::GATEWAY_KEY;
use crate::error::StoreError;
use crate::gateway::{Claim, GatewayKey};
use crate::kv::{Key, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::Ordinal;
use saltern_wire::codec::Encoded;
use serde::{Deserialize, Serialize};

/// The byte that follows the ordinal in the key of a [`ClaimsRow`].
const SUFFIX: u8 = b'j';

/// The latest claims that have won for one minion, oldest first.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ClaimsRow(Vec<Claim>);

impl Encoded for ClaimsRow {
    const KIND: u8 = 233;
}

/// Returns whether `subject`, a key of the table of facts, belongs to a [`ClaimsRow`].
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    matches!(subject, [_, _, _, _, SUFFIX])
}

fn claims_key(ordinal: Ordinal) -> Key {
    super::key(&[&ordinal.0.to_be_bytes(), &[SUFFIX]])
}

/// Returns the recent claims of the minion `ordinal`. Fails if the row cannot be read or decoded.
pub(crate) fn claims(read: &impl Read, ordinal: Ordinal) -> Result<Vec<Claim>, StoreError> {
    Ok(super::get::<ClaimsRow>(read, Table::Facts, &claims_key(ordinal))?.unwrap_or_default().0)
}

pub(crate) fn put_claims(overlay: &mut Overlay, ordinal: Ordinal, claims: Vec<Claim>) {
    overlay.put(Table::Facts, claims_key(ordinal), saltern_wire::encode(&ClaimsRow(claims)));
}

pub(crate) fn delete_claims(overlay: &mut Overlay, ordinal: Ordinal) {
    overlay.delete(Table::Facts, claims_key(ordinal));
}

/// Returns the gateway's key, if it has one. Fails if the row cannot be read or decoded.
pub(crate) fn key(read: &impl Read) -> Result<Option<GatewayKey>, StoreError> {
    super::get(read, Table::Meta, &super::key(&[GATEWAY_KEY.as_bytes()]))
}

pub(crate) fn put_key(overlay: &mut Overlay, key: &GatewayKey) {
    super::meta::put_bytes(overlay, GATEWAY_KEY, &saltern_wire::encode(key));
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-claims-row" => ClaimsRow);
