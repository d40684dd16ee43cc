//! The rows of the masters that have joined the cluster, and of join tokens.

use super::access;
use crate::error::StoreError;
use crate::kv::{Direction, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::{LogicalTime, MasterId};
use serde::{Deserialize, Serialize};

/// A master that has been assigned an id. It is either in the master list or still joining.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MasterRow {
    pub(crate) name: String,
    pub(crate) public_key: PublicKey,
    pub(crate) joined: LogicalTime,
    /// The id that this master had before it lost its data, if it is rejoining.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<MasterId>,
    /// The BLAKE3 hash of the token with which the master joined. `None` if the master bootstrapped
    /// the cluster or rejoined without a token.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "serde_bytes")]
    pub(crate) token: Option<[u8; 32]>,
}

impl Encoded for MasterRow {
    const KIND: u8 = 69;
}

/// A token with which new masters can join. The row's key is the BLAKE3 hash of the token's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinTokenRow {
    pub(crate) created: LogicalTime,
    pub(crate) expires: LogicalTime,
    /// The number of masters that may still join with this token.
    pub(crate) uses: u32,
}

impl Encoded for JoinTokenRow {
    const KIND: u8 = 70;
}

/// Returns all masters that have an id, ordered by id. There are at most a few dozen.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all(read: &impl Read) -> Result<Vec<(MasterId, MasterRow)>, StoreError> {
    let rows = read.scan(Table::Masters, &KeyRange::all(), Direction::Forward, usize::MAX)?;
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let number = super::subject(key).try_into().map_err(|_| super::bad_key(Table::Masters))?;
        Ok((MasterId(u64::from_be_bytes(number)), super::decode(Table::Masters, key, row)?))
    };
    rows.iter().map(parse).collect()
}

/// Returns whether a master with this id is in the master list or is joining.
///
/// Fails if the table cannot be read.
pub(crate) fn is_known(read: &impl Read, master: MasterId) -> Result<bool, StoreError> {
    Ok(read.get(Table::Masters, &super::key(&[&master.0.to_be_bytes()]))?.is_some())
}

pub(crate) fn put(overlay: &mut Overlay, master: MasterId, row: &MasterRow) {
    overlay.put(Table::Masters, super::key(&[&master.0.to_be_bytes()]), saltern_wire::encode(row));
}

pub(crate) fn delete(overlay: &mut Overlay, master: MasterId) {
    overlay.delete(Table::Masters, super::key(&[&master.0.to_be_bytes()]));
}

/// Returns the join token whose secret has this hash, if there is one.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn token(
    read: &impl Read,
    secret_hash: &[u8],
) -> Result<Option<JoinTokenRow>, StoreError> {
    super::get(read, Table::Tokens, &super::key(&[secret_hash]))
}

/// Returns the secret's hash and the expiry time of every join token.
///
/// Fails if a row cannot be read or decoded.
pub(crate) fn all_tokens(read: &impl Read) -> Result<Vec<(Vec<u8>, LogicalTime)>, StoreError> {
    let rows = read.scan(Table::Tokens, &KeyRange::all(), Direction::Forward, usize::MAX)?;

    // API tokens, logins and enrolment secrets share this table.
    let rows = rows.iter().filter(|(key, _)| !access::is_subject(super::subject(key)));
    let rows = rows.filter(|(key, _)| !super::login::is_subject(super::subject(key)));
    let rows = rows.filter(|(key, _)| !super::enrolment::is_subject(super::subject(key)));
    let parse = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let row: JoinTokenRow = super::decode(Table::Tokens, key, row)?;
        Ok((super::subject(key).to_vec(), row.expires))
    };
    rows.map(parse).collect()
}

pub(crate) fn put_token(overlay: &mut Overlay, secret_hash: &[u8], row: JoinTokenRow) {
    overlay.put(Table::Tokens, super::key(&[secret_hash]), saltern_wire::encode(&row));
}

pub(crate) fn delete_token(overlay: &mut Overlay, secret_hash: &[u8]) {
    overlay.delete(Table::Tokens, super::key(&[secret_hash]));
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-master-row" => MasterRow,
    "store-join-token-row" => JoinTokenRow,
);
