//! The access rules, the users who have signed in, and their logins.
//!
//! A user is stored as an API token that has an identity instead of a key. A login is a key with
//! which a client acts as such a token, or as an ordinary one. Work belongs to the token, so it
//! goes on when a login ends.
//!
//! # Invariants
//!
//! - A user's grant is always the one that the current rules give to the stored identity. A
//!   provider decides only the name and the groups (ADR 97).
//! - Every login has an owner, which does not expire before it.
//! - No login has the id of a token.

use super::automation::{self, workflow};
use super::{ApplyError, Transaction, access, audit, names};
use crate::command::{CommandError, LoginKey, LoginOwner, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::access::ApiTokenRow;
use crate::table::login::StoredLogin;
use crate::table::meta;
use saltern_model::access::{AccessRules, Actor, Grant, Identity, Role};
use saltern_model::audit::{AuditOutcome, AuditTarget};
use saltern_model::refusal::AccessRefusal;
use saltern_wire::LogicalTime;
use saltern_wire::id::TokenId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of users. They are held in memory, and a push of rules visits each of them.
const USERS_MAX: usize = 4096;

/// The maximum number of logins of one user or token. Many scripts sign in for every command and
/// never sign out, so a further login replaces the oldest.
const LOGINS_PER_OWNER_MAX: usize = 256;

/// The maximum number of all logins. They take about 15 MB of memory.
const LOGINS_MAX: usize = 65_536;

/// The time by which a user outlives the last login, so that orchestrations and rollouts that were
/// started just before its end can finish.
const USER_GRACE: Duration = Duration::from_secs(24 * 3600);

/// Replaces the access rules, and applies them to all users. `by` names the admin.
///
/// Fails if the rules are invalid.
pub(super) fn set_rules(
    tx: &mut Transaction<'_>,
    rules: &AccessRules,
    by: &str,
) -> Result<Reply, ApplyError> {
    rules.check().map_err(|_| AccessRefusal::InvalidRules)?;
    meta::put_access_rules(&mut tx.overlay, rules);
    tx.index.access_rules = Arc::new(rules.clone());

    let grant_for = rules.compile();
    let mut revoked = Vec::new();
    let mut changed = Vec::new();
    for (id, row) in &tx.index.access {
        let Some(identity) = &row.identity else { continue };
        match grant_for(identity) {
            None => revoked.push(*id),
            Some(grant) if grant == row.grant => {}
            Some(grant) => changed.push((*id, ApiTokenRow { grant, ..row.clone() })),
        }
    }

    access::revoke(tx, &revoked, by)?;
    put_users(tx, changed, by)?;
    Ok(Reply::Done)
}

/// Signs `owner` in, and adds a login if `key` is given. See [`crate::command::AccessCommand`].
pub(super) fn log_in(
    tx: &mut Transaction<'_>,
    owner: &LoginOwner,
    key: Option<&LoginKey>,
) -> Result<Reply, ApplyError> {
    let owner_id = owner.token_id();

    // A repeated command gets the same reply.
    if let Some(key) = key
        && let Some(login) = tx.index.logins.get(key.id)
        && login.owner == owner_id
        && login.public_key == key.public_key
    {
        return Ok(Reply::Token { expires: login.expires });
    }
    let replaced = key.map(|key| find_room(tx.index, owner_id, key.id)).transpose()?.flatten();

    let wanted_until = tx.time.plus(Duration::from_millis(tx.index.access_rules.token_expire_ms));
    let owner_expires = match owner {
        LoginOwner::User(identity) => refresh_user(tx, identity, wanted_until.plus(USER_GRACE))?,
        LoginOwner::Token(id) => expiry_of_ordinary_token(tx, *id)?,
    };
    let Some(key) = key else { return Ok(Reply::Token { expires: owner_expires }) };

    if let Some(oldest) = replaced {
        tx.index.logins.delete(&mut tx.overlay, oldest);
    }
    let expires = wanted_until.min(owner_expires);
    let login =
        StoredLogin { public_key: key.public_key, owner: owner_id, created: tx.time, expires };
    tx.index.logins.put(&mut tx.overlay, key.id, login);
    Ok(Reply::Token { expires })
}

/// Deletes the login `id`, if it exists, and audits that under the name of its owner.
///
/// Fails only on a storage error.
pub(super) fn log_out(tx: &mut Transaction<'_>, id: TokenId) -> Result<Reply, ApplyError> {
    if let Some(login) = tx.index.logins.get(id) {
        tx.index.logins.delete(&mut tx.overlay, id);
        let actor = actor_of(tx.index, &LoginOwner::Token(login.owner));
        let target = AuditTarget::Login { id: Some(id), grant: None };
        audit::record_action(tx, &actor, "login.end", &target, &AuditOutcome::Done)?;
    }
    Ok(Reply::Done)
}

/// Returns the actor under which the audit log records the sign-ins of `owner`.
pub(super) fn actor_of(index: &Index, owner: &LoginOwner) -> Actor {
    let id = owner.token_id();
    let row = index.access.get(&id);
    let name = match owner {
        LoginOwner::User(identity) => identity.name(),
        LoginOwner::Token(_) => row.map_or_else(|| names::token(id), |row| row.name.clone()),
    };
    Actor { name, role: row.map_or(Role::Viewer, |row| row.grant.role), token: Some(id) }
}

/// Returns whether the user `identity` is stored with the same groups, and a login from the last
/// sign-in would still be valid at `now`.
pub(crate) fn is_user_current(index: &Index, identity: &Identity, now: LogicalTime) -> bool {
    index.access.get(&identity.token_id()).is_some_and(|row| {
        index.clock.time_for(row.created, now).plus(USER_GRACE) < row.expires
            && row.identity == Some(index.access_rules.relevant(identity))
    })
}

/// Returns the login that has to make room for the new login `id` of `owner`, if any. It is never
/// a login of another owner.
///
/// Fails if the id is taken, or if the logins of other owners have used up all room.
fn find_room(index: &Index, owner: TokenId, id: TokenId) -> Result<Option<TokenId>, CommandError> {
    if id == owner || index.access.contains_key(&id) || index.logins.get(id).is_some() {
        return Err(id_taken(id));
    }

    let own = index.logins.of_owner(owner);
    if own.len() < LOGINS_PER_OWNER_MAX && index.logins.count() < LOGINS_MAX {
        return Ok(None);
    }
    match own.first() {
        Some(oldest) => Ok(Some(*oldest)),
        None => Err(AccessRefusal::TooManyLogins { max: LOGINS_MAX }.into()),
    }
}

/// Returns the refusal of a new token, user or login whose id is in use.
pub(super) fn id_taken(id: TokenId) -> CommandError {
    CommandError::Access(AccessRefusal::IdTaken { token: id })
}

/// Returns when the token `id` expires.
///
/// Fails if it has ended. Also fails if it stands for a user, who could otherwise stay signed in
/// without being confirmed by the provider.
fn expiry_of_ordinary_token(
    tx: &Transaction<'_>,
    id: TokenId,
) -> Result<LogicalTime, CommandError> {
    let is_valid = |row: &ApiTokenRow| tx.index.clock.time_for(row.created, tx.time) < row.expires;
    match tx.index.access.get(&id) {
        Some(row) if row.identity.is_none() && is_valid(row) => Ok(row.expires),
        Some(_) | None => Err(AccessRefusal::CannotSignIn { token: id }.into()),
    }
}

/// Creates or updates the token of the user `identity`, so that it lasts at least until `expires`.
/// Returns the time at which it expires.
///
/// Fails if the identity is invalid, if there are too many users, or if no rule matches. In the
/// last case, the user has left the groups that gave access, and is revoked despite the refusal.
fn refresh_user(
    tx: &mut Transaction<'_>,
    identity: &Identity,
    expires: LogicalTime,
) -> Result<LogicalTime, ApplyError> {
    identity.check().map_err(AccessRefusal::InvalidIdentity)?;
    let id = identity.token_id();
    let name = identity.name();

    // The id is a short hash, so it does not prove that the token is this user's.
    let existing = tx.index.access.get(&id);
    if existing.is_some_and(|row| row.name != name) || tx.index.logins.get(id).is_some() {
        return Err(id_taken(id).into());
    }

    let Some(grant) = tx.index.access_rules.grant_for(identity) else {
        if existing.is_some() {
            // The rules in memory are empty while their row is bad, which must not end any work.
            meta::access_rules(&tx.overlay)?;
            access::revoke(tx, &[id], workflow::CLUSTER_USER)?;
        }
        return Err(AccessRefusal::NoRuleMatches { name }.into());
    };

    let users = tx.index.access.values().filter(|row| row.identity.is_some());
    if existing.is_none() && users.count() >= USERS_MAX {
        return Err(AccessRefusal::TooManyUsers { max: USERS_MAX }.into());
    }

    // Earlier logins may have a longer lifetime than the current rules give.
    let expires = existing.map_or(expires, |row| row.expires.max(expires));

    // A jump of the clocks that came before this sign-in must not count against the user.
    let is_after_jumps =
        |created: &LogicalTime| tx.index.clock.time_for(*created, tx.time) == tx.time;
    let created = existing.map(|row| row.created).filter(is_after_jumps).unwrap_or(tx.time);
    let row = ApiTokenRow {
        public_key: None,
        name,
        grant,
        created,
        created_by: names::SIGN_IN.into(),
        expires,
        identity: Some(tx.index.access_rules.relevant(identity)),
    };
    put_users(tx, vec![(id, row)], workflow::CLUSTER_USER)?;
    Ok(expires)
}

/// Stores the tokens of `users`, and ends the work that their grants no longer allow. `by` is the
/// name under which jobs are ended.
fn put_users(
    tx: &mut Transaction<'_>,
    users: Vec<(TokenId, ApiTokenRow)>,
    by: &str,
) -> Result<(), StoreError> {
    let mut grants = BTreeMap::new();
    let mut demotes_admin = false;
    for (id, row) in users {
        if let Some(former) = tx.index.access.get(&id).filter(|former| former.grant != row.grant) {
            // An admin's work is trusted in ways that no pattern allows, so none of it may go on.
            let was_admin = former.grant.role == Role::Admin;
            demotes_admin |= was_admin && row.grant.role != Role::Admin;
            grants.insert(id, if was_admin { Grant::viewer() } else { row.grant.clone() });
        }
        access::put_token(tx, id, row);
    }

    if demotes_admin {
        super::master::delete_all_join_tokens(tx)?;
    }
    if grants.is_empty() {
        return Ok(());
    }
    automation::cancel_disallowed(tx, &grants)?;
    workflow::interrupt_disallowed(tx, &grants)?;
    access::kill_disallowed_jobs(tx, &grants, by)
}
