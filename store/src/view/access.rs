//! Reads API tokens, logins and the access rules, and checks whether an actor may run a command.

use crate::command::{Command, CommandError};
use crate::error::StoreError;
use crate::machine::{access, login};
use crate::table::login::StoredLogin;
use crate::table::timeline::{self, TimerKind};
use crate::tables::Tables;
use saltern_model::access::{AccessRules, Actor, Identity, TokenRecord};
use saltern_wire::LogicalTime;
use saltern_wire::crypto::PublicKey;
use saltern_wire::id::TokenId;
use std::sync::Arc;

/// A stored API token, with the public key that authenticates it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredToken {
    /// The public key that is derived from the token's secret. A user's token has no secret.
    pub public_key: Option<PublicKey>,
    /// The token's id, name, permissions and lifetime.
    pub record: TokenRecord,
}

impl Tables {
    /// Returns the API token `id`, if it exists. The token may have expired, because expired tokens
    /// are only deleted periodically.
    pub fn token(&self, id: TokenId) -> Option<StoredToken> {
        let live = self.live();
        let row = live.index.access.get(&id)?;
        Some(StoredToken { public_key: row.public_key, record: row.record(id) })
    }

    /// Returns all API tokens, sorted by name.
    pub fn tokens(&self) -> Vec<TokenRecord> {
        let live = self.live();
        let mut all: Vec<_> = live.index.access.iter().map(|(id, row)| row.record(*id)).collect();
        all.sort_by(|left, right| left.name.cmp(&right.name));
        all
    }

    /// Returns the rules that give grants to users.
    pub fn access_rules(&self) -> Arc<AccessRules> {
        Arc::clone(&self.live().index.access_rules)
    }

    /// Returns the login `id`, if it exists. It may have expired, because expired logins are only
    /// deleted periodically.
    pub fn login(&self, id: TokenId) -> Option<StoredLogin> {
        self.live().index.logins.get(id)
    }

    /// Returns whether the user `identity` has signed in with the same groups, and less than the
    /// lifetime of a login before `now`. A user of the Unix socket then needs no new sign-in.
    pub fn is_user_current(&self, identity: &Identity, now: LogicalTime) -> bool {
        login::is_user_current(&self.live().index, identity, now)
    }

    /// Returns whether the operator has signed out of the login `session` that expires at `until`.
    ///
    /// Fails if the tables cannot be read.
    pub fn has_signed_out(
        &self,
        session: &[u8; 16],
        until: LogicalTime,
    ) -> Result<bool, StoreError> {
        self.read_checked(|live| timeline::has(&live.kv, TimerKind::Session, until, session))
    }

    /// Checks whether `actor` is allowed to run `command` at `time`, according to this replica. The
    /// check is repeated when the command is applied.
    ///
    /// The inner error is the reason for a denial. The outer error means that the tables cannot be
    /// read.
    pub fn authorize(
        &self,
        actor: &Actor,
        command: &Command,
        time: LogicalTime,
    ) -> Result<Result<(), CommandError>, StoreError> {
        self.read_checked(|live| access::authorize(&live.kv, &live.index, time, actor, command))
    }
}
