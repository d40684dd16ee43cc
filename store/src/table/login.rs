//! The rows of logins, and their copy in memory. They share a table with API tokens and join
//! tokens, and their keys have their own tag byte.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::table::overlay::{Overlay, Read};
use crate::table::timeline::{self, TimerKind};
use saltern_wire::LogicalTime;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::id::TokenId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The byte that follows the shard prefix in the row key of a login.
const KEY_TAG: u8 = b'l';

/// One sign-in. The holder of its secret acts as the token `owner` until the login expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLogin {
    /// The public key that is derived from the login's secret.
    pub public_key: PublicKey,
    /// The token whose name and permissions the login has.
    pub owner: TokenId,
    /// The cluster time of the sign-in.
    pub created: LogicalTime,
    /// The cluster time at which the login expires. The owner does not expire earlier.
    pub expires: LogicalTime,
}

impl Encoded for StoredLogin {
    const KIND: u8 = 87;
}

/// All logins, held in memory. Its methods keep the rows and their timers in step with it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Logins {
    by_id: BTreeMap<TokenId, StoredLogin>,
    /// The owner, the time of creation and the id of each login.
    by_owner: BTreeSet<(TokenId, LogicalTime, TokenId)>,
}

impl Logins {
    /// Reads all logins. Fails if a row cannot be read or decoded.
    pub(crate) fn load(read: &impl Read) -> Result<Self, StoreError> {
        let range = KeyRange::prefix(super::key(&[&[KEY_TAG]]));
        let mut logins = Self::default();
        for (key, row) in read.scan(Table::Tokens, &range, Direction::Forward, usize::MAX)? {
            // The hash of a join token can begin with the same byte.
            if let Some(id) = id_in(super::subject(&key)) {
                logins.remember(id, super::decode(Table::Tokens, &key, &row)?);
            }
        }
        Ok(logins)
    }

    pub(crate) fn get(&self, id: TokenId) -> Option<StoredLogin> {
        self.by_id.get(&id).copied()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the ids of the logins of `owner`, oldest first.
    pub(crate) fn of_owner(&self, owner: TokenId) -> Vec<TokenId> {
        let from_owner = self.by_owner.range((owner, LogicalTime::ZERO, TokenId([0; 8]))..);
        from_owner.take_while(|(other, ..)| *other == owner).map(|(.., id)| *id).collect()
    }

    /// Stores a new login, and schedules its expiry.
    pub(crate) fn put(&mut self, overlay: &mut Overlay, id: TokenId, login: StoredLogin) {
        overlay.put(Table::Tokens, key(id), saltern_wire::encode(&login));
        timeline::put(overlay, TimerKind::Login, login.expires, &id.0);
        self.remember(id, login);
    }

    /// Deletes a login and its timer, if the login exists.
    pub(crate) fn delete(&mut self, overlay: &mut Overlay, id: TokenId) {
        let Some(login) = self.by_id.remove(&id) else { return };
        self.by_owner.remove(&(login.owner, login.created, id));
        overlay.delete(Table::Tokens, key(id));
        timeline::delete(overlay, TimerKind::Login, login.expires, &id.0);
    }

    fn remember(&mut self, id: TokenId, login: StoredLogin) {
        self.by_owner.insert((login.owner, login.created, id));
        self.by_id.insert(id, login);
    }
}

/// Returns whether `subject`, a row key of the tokens table without its shard prefix, belongs to a
/// login.
pub(crate) fn is_subject(subject: &[u8]) -> bool {
    id_in(subject).is_some()
}

fn id_in(subject: &[u8]) -> Option<TokenId> {
    subject.strip_prefix(&[KEY_TAG])?.try_into().ok().map(TokenId)
}

fn key(id: TokenId) -> Key {
    super::key(&[&[KEY_TAG], &id.0])
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-stored-login" => StoredLogin);
