//! Tokens of the operators' API, and whether an actor may do something.

use crate::command::{Command, CommandError};
use crate::error::StoreError;
use crate::machine::access;
use crate::table::access::AccessRow;
use crate::table::timeline::{self, Due};
use crate::tables::Tables;
use saltern_wire::LogicalTime;
use saltern_wire::access::{Actor, TokenId, TokenRecord};
use saltern_wire::crypto::PublicKey;

/// A token with what its secret is compared with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldToken {
    /// The public key that follows from its secret.
    pub public_key: PublicKey,
    /// The rest of it.
    pub record: TokenRecord,
}

impl Tables {
    /// The token `id`, if there is one. It may have ended: nothing but a tick forgets it.
    pub fn token(&self, id: TokenId) -> Option<HeldToken> {
        let live = self.live();
        let row = live.index.access.get(&id)?;
        Some(HeldToken { public_key: row.public_key, record: record(id, row) })
    }

    /// Every token, by name.
    pub fn tokens(&self) -> Vec<TokenRecord> {
        let live = self.live();
        let mut all: Vec<_> = live.index.access.iter().map(|(id, row)| record(*id, row)).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    /// Whether the operator has signed out of the session that would have lasted `until`.
    pub fn has_signed_out(
        &self,
        session: &[u8; 16],
        until: LogicalTime,
    ) -> Result<bool, StoreError> {
        self.reading(|live| timeline::has(&live.kv, Due::Session, until, session))
    }

    /// Whether `actor` may have `command` carried out at `time`, as things stand here. Apply
    /// decides it again.
    pub fn permit(
        &self,
        actor: &Actor,
        command: &Command,
        time: LogicalTime,
    ) -> Result<Result<(), CommandError>, StoreError> {
        self.reading(|live| access::permit(&live.kv, &live.index, time, actor, command))
    }
}

fn record(id: TokenId, row: &AccessRow) -> TokenRecord {
    TokenRecord {
        id,
        name: row.name.clone(),
        grant: row.grant.clone(),
        created: row.created,
        created_by: row.created_by.clone(),
        expires: row.expires,
    }
}
