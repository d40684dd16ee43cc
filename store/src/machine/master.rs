//! The cluster's beginning, join tokens, joining masters, the master list.
//!
//! A name belongs to the key that holds it: as long as its master is in the master list, and for
//! [`NAME_HELD`] after a join that has not got there yet, so that a joiner that died on the way
//! does not block its name for ever. Master ids are never given twice. A joiner that asks again
//! gets the same id until it serves; from then on, nothing that a join says changes anything about
//! it.

use super::{Stop, Tx};
use crate::command::{CommandError, Effect, MasterCommand, Reply};
use crate::error::StoreError;
use crate::table::master::{self, MasterRow, TokenRow};
use crate::table::meta::{self, CaRow};
use crate::table::timeline::{self, Due};
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::limits::{MASTERS_MAX, NAME_BYTES_MAX};
use saltern_wire::master::{MasterList, MasterState};
use saltern_wire::{ClusterId, MasterId};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a join that has not reached the master list keeps its name.
const NAME_HELD: Duration = Duration::from_secs(600);
/// Most tokens at a time: each may be good for several masters.
const TOKENS_MAX: usize = 256;
/// Longest life of a token: it is a secret that lies around.
const TOKEN_TTL_MS_MAX: u64 = 30 * 24 * 3600 * 1000;
/// The first master.
const FIRST_MASTER: MasterId = MasterId(1);

pub(super) fn apply(tx: &mut Tx<'_>, command: &MasterCommand) -> Result<Reply, Stop> {
    match command {
        MasterCommand::Bootstrap {
            cluster,
            ca,
            secret_check,
            ca_certificate_pem,
            master_list,
            settings,
            level,
        } => {
            let row = CaRow {
                cluster: *cluster,
                public_key: *ca,
                secret_check: secret_check.clone(),
                certificate_pem: ca_certificate_pem.clone(),
            };

            bootstrap(tx, row, master_list)?;
            super::level::raise(tx, *level)?;
            if **settings != tx.index.settings {
                meta::put_settings(&mut tx.over, settings);
                tx.index.settings.clone_from(settings);
                tx.effects.push(Effect::Settings { settings: settings.clone() });
            }

            Ok(Reply::Done)
        }
        MasterCommand::Token { secret_hash, ttl_ms, uses } => {
            token(tx, secret_hash, *ttl_ms, *uses)
        }
        MasterCommand::Join { secret_hash, name, public_key } => {
            join(tx, secret_hash, name, *public_key)
        }
        MasterCommand::Plan { master_list } => plan(tx, master_list),
        MasterCommand::MasterList { master_list } => replace_master_list(tx, master_list),
        MasterCommand::Rejoin { gone, name, public_key } => rejoin(tx, *gone, name, *public_key),
        MasterCommand::ForceNewCluster {
            cluster,
            ca_certificate_pem,
            secret_check,
            ca,
            level,
            master_list,
        } => {
            let Some(mut row) = tx.index.ca.clone() else { return Err(not_bootstrapped().into()) };
            row.certificate_pem.clone_from(ca_certificate_pem);
            row.secret_check.clone_from(secret_check);
            row.public_key = ca.unwrap_or(row.public_key);
            super::force_new_cluster::apply(tx, *cluster, row, master_list)?;
            super::level::raise(tx, *level)?;
            Ok(Reply::Done)
        }
    }
}

fn bootstrap(tx: &mut Tx<'_>, row: CaRow, master_list: &Signed<MasterList>) -> Result<(), Stop> {
    if let Some(held) = &tx.index.ca {
        return Err(CommandError::Conflict(format!(
            "this cluster was bootstrapped already, its id is {}",
            held.cluster
        ))
        .into());
    }

    let listed = read(master_list, &row.public_key, row.cluster)?;
    let [first_master] = listed.masters.as_slice() else {
        return Err(CommandError::Invalid(format!(
            "the first master list has {} masters, not one",
            listed.masters.len()
        ))
        .into());
    };

    if first_master.id != FIRST_MASTER {
        return Err(CommandError::Invalid(format!(
            "the first master has the id {}, not {FIRST_MASTER}",
            first_master.id
        ))
        .into());
    }

    let master = MasterRow {
        name: first_master.name.clone(),
        public_key: first_master.public_key,
        joined: tx.time,
        replaces: None,
        token: None,
    };

    master::put(&mut tx.over, FIRST_MASTER, &master);
    super::secret::hold_alone(tx, FIRST_MASTER, row.public_key)?;
    meta::put_ca(&mut tx.over, &row);
    tx.index.ca = Some(row);
    put_next_master(tx, FIRST_MASTER.0 + 1);
    put_master_list(tx, master_list);
    Ok(())
}

/// The master list, if `ca` signed it for `cluster` and it makes sense.
pub(super) fn read(
    master_list: &Signed<MasterList>,
    ca: &PublicKey,
    cluster: ClusterId,
) -> Result<MasterList, CommandError> {
    let listed = master_list
        .verify(ca)
        .map_err(|error| CommandError::Invalid(format!("the master list: {error}")))?
        .into_inner();
    check(&listed, cluster)?;
    Ok(listed)
}

/// Whether a master list of `cluster` makes sense by itself.
fn check(listed: &MasterList, cluster: ClusterId) -> Result<(), CommandError> {
    if listed.cluster != cluster {
        return Err(CommandError::Invalid(format!(
            "the master list belongs to the cluster {}, this is {cluster}",
            listed.cluster
        )));
    }

    let max = MASTERS_MAX;
    if listed.masters.is_empty() || listed.masters.len() > max {
        return Err(CommandError::Limit(format!(
            "the master list has {} masters, it must have 1 to {max}",
            listed.masters.len()
        )));
    }

    let ids: BTreeSet<_> = listed.masters.iter().map(|master| master.id).collect();
    let names: BTreeSet<_> = listed.masters.iter().map(|master| master.name.as_str()).collect();
    if ids.len() < listed.masters.len() || names.len() < listed.masters.len() {
        return Err(CommandError::Invalid(
            "the master list has two masters of one id or one name".into(),
        ));
    }

    Ok(())
}

pub(super) fn not_bootstrapped() -> CommandError {
    CommandError::NotFound("there is no cluster yet; run `saltern-master init`".into())
}

fn token(tx: &mut Tx<'_>, secret_hash: &[u8; 32], ttl_ms: u64, uses: u32) -> Result<Reply, Stop> {
    if ttl_ms == 0 || ttl_ms > TOKEN_TTL_MS_MAX || uses == 0 {
        return Err(CommandError::Invalid(format!(
            "a token for {uses} uses and {ttl_ms} ms: it needs at least one use and 1 to \
             {TOKEN_TTL_MS_MAX} ms"
        ))
        .into());
    }

    if master::token(&tx.over, secret_hash)?.is_some() {
        return Err(
            CommandError::Conflict("this token was made before; make another one".into()).into()
        );
    }

    if master::tokens(&tx.over, TOKENS_MAX)? >= TOKENS_MAX {
        return Err(CommandError::Limit(format!(
            "{TOKENS_MAX} join tokens are waiting; let some of them end"
        ))
        .into());
    }

    let expires = tx.time.plus(Duration::from_millis(ttl_ms));
    master::put_token(&mut tx.over, secret_hash, TokenRow { expires, uses });
    timeline::put(&mut tx.over, Due::Token, expires, secret_hash);
    Ok(Reply::Token { expires })
}

fn join(
    tx: &mut Tx<'_>,
    secret_hash: &[u8; 32],
    name: &str,
    public_key: PublicKey,
) -> Result<Reply, Stop> {
    check_name(name)?;
    let masters = master::all(&tx.over)?;
    let same = |row: &MasterRow| row.public_key == public_key && row.name == name;
    if let Some((id, _)) =
        masters.iter().find(|(_, row)| same(row) && row.token.as_ref() == Some(secret_hash))
    {
        return given_before(tx, *id);
    }

    let refuse = |cause: &str| {
        CommandError::Token(format!("{cause}; make a new one with `saltern cluster join-token`"))
    };
    let token = master::token(&tx.over, secret_hash)?
        .ok_or_else(|| refuse("the join token is unknown or used up"))?;
    if token.expires <= tx.time {
        return Err(refuse(&format!("the join token ended at {}", token.expires)).into());
    }

    // A master that was just removed can still derive every join token. All of them end with the
    // rotation.
    let secrets = meta::secrets(&tx.over)?;
    if secrets.wanted > secrets.epoch {
        return Err(refuse("the state secret is being changed, which ends every join token").into());
    }

    let listed = listed(tx)?;
    let mut stale = Vec::new();
    for (id, row) in
        masters.iter().filter(|(_, row)| row.name == name || row.public_key == public_key)
    {
        // An attempt of its own under another token is given up, as long as it has not reached the
        // master list.
        if listed.contains(id) || (!same(row) && tx.time.since(row.joined) < NAME_HELD) {
            return Err(CommandError::Conflict(format!(
                "the name {name:?} or the key belongs to the master {id}; \
                 if that one never came, remove it"
            ))
            .into());
        }
        stale.push(*id);
    }

    for id in stale {
        master::delete(&mut tx.over, id);
    }

    use_token(tx, secret_hash, token);
    let row = MasterRow {
        name: name.into(),
        public_key,
        joined: tx.time,
        replaces: None,
        token: Some(*secret_hash),
    };

    Ok(Reply::Joined { master: give_id(tx, &row) })
}

/// Answers a joiner that was given the id `master` and asks again, because the answer was lost.
fn given_before(tx: &Tx<'_>, master: MasterId) -> Result<Reply, Stop> {
    if is_serving(tx.index.master_list.as_ref(), master) {
        return Err(CommandError::Conflict(format!(
            "the master {master} has joined and serves: what it was given stands in its data \
             directory only; if that is lost, remove it with `saltern cluster remove` and join \
             with an empty directory"
        ))
        .into());
    }
    Ok(Reply::Joined { master })
}

/// Whether `master_list` lists `master` as one that has caught up.
fn is_serving(master_list: Option<&Signed<MasterList>>, master: MasterId) -> bool {
    let master_list = master_list.and_then(|signed| signed.peek().ok());
    master_list.is_some_and(|held| {
        held.master(master).is_some_and(|record| record.state != MasterState::Joining)
    })
}

/// A master that lost its data asks under its old id, which it proved. It keeps its name, gets a
/// fresh id, and takes the old one's place by the next master list. An earlier attempt that has not
/// got there yet (its key was lost) is forgotten.
fn rejoin(
    tx: &mut Tx<'_>,
    gone: MasterId,
    name: &str,
    public_key: PublicKey,
) -> Result<Reply, Stop> {
    check_name(name)?;
    let masters = master::all(&tx.over)?;
    let same = |row: &MasterRow| {
        row.public_key == public_key && row.name == name && row.replaces == Some(gone)
    };
    if let Some((id, _)) = masters.iter().find(|(_, row)| same(row)) {
        return given_before(tx, *id);
    }

    let listed = listed(tx)?;
    if !listed.contains(&gone) {
        let cause = format!(
            "the master {gone} is not in the master list (any more): join again with a token"
        );
        return Err(CommandError::NotFound(cause).into());
    }

    let mut stale = Vec::new();
    for (id, row) in &masters {
        let earlier = row.replaces == Some(gone) && !listed.contains(id);
        let clashes = row.public_key == public_key || (row.name == name && *id != gone);
        let held = listed.contains(id) || tx.time.since(row.joined) < NAME_HELD;
        if clashes && held && !earlier {
            return Err(CommandError::Conflict(format!(
                "the name {name:?} or the key belongs to the master {id}; \
                 if that one never came, remove it"
            ))
            .into());
        }

        if clashes || earlier {
            stale.push(*id);
        }
    }

    for id in stale {
        master::delete(&mut tx.over, id);
    }

    let row = MasterRow {
        name: name.into(),
        public_key,
        joined: tx.time,
        replaces: Some(gone),
        token: None,
    };

    Ok(Reply::Joined { master: give_id(tx, &row) })
}

fn check_name(name: &str) -> Result<(), CommandError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(CommandError::Invalid(format!(
            "the name {name:?} must have 1 to {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// The next id; ids are never reused.
fn give_id(tx: &mut Tx<'_>, row: &MasterRow) -> MasterId {
    let id = MasterId(tx.index.next_master.max(FIRST_MASTER.0));
    put_next_master(tx, id.0 + 1);
    master::put(&mut tx.over, id, row);
    id
}

fn use_token(tx: &mut Tx<'_>, secret_hash: &[u8; 32], token: TokenRow) {
    if token.uses > 1 {
        master::put_token(&mut tx.over, secret_hash, TokenRow { uses: token.uses - 1, ..token });
        return;
    }
    forget_token(tx, token.expires, secret_hash);
}

/// Removes a token. Used by ticks, too.
pub(super) fn forget_token(
    tx: &mut Tx<'_>,
    expires: saltern_wire::LogicalTime,
    secret_hash: &[u8],
) {
    master::delete_token(&mut tx.over, secret_hash);
    timeline::delete(&mut tx.over, Due::Token, expires, secret_hash);
}

fn plan(tx: &mut Tx<'_>, next: &MasterList) -> Result<Reply, Stop> {
    let cluster = tx.index.ca.as_ref().ok_or_else(not_bootstrapped)?.cluster;
    check(next, cluster)?;
    let held = held(tx)?;
    let rows = master::all(&tx.over)?;
    require_follows(next, &held, &rows)?;
    require_same_identities(next, &held, &rows)?;

    match meta::plan(&tx.over)? {
        Some(planned) if planned.version > held.version && planned != *next => {
            let cause = format!(
                "another master list of version {} waits to be signed; build it anew",
                planned.version
            );
            Err(CommandError::Conflict(cause).into())
        }
        Some(_) | None => {
            meta::put_plan(&mut tx.over, Some(next));
            Ok(Reply::Done)
        }
    }
}

/// Whether `next` may take the place of `held`, given the masters that have an id.
fn require_follows(
    next: &MasterList,
    held: &MasterList,
    rows: &[(MasterId, MasterRow)],
) -> Result<(), CommandError> {
    if (next.generation, next.version) != (held.generation, held.version + 1) {
        return Err(CommandError::Conflict(format!(
            "the master list has generation {} and version {}, expected {} and {}; build it anew",
            next.generation,
            next.version,
            held.generation,
            held.version + 1
        )));
    }

    // An id that was given and taken back comes from a join that was answered before its master was
    // removed.
    let is_known = |id: MasterId| rows.iter().any(|(known, _)| *known == id);
    if let Some(strange) = next.masters.iter().find(|master| !is_known(master.id)) {
        return Err(CommandError::Invalid(format!(
            "the id {} of the master {:?} was never given, or taken back",
            strange.id, strange.name
        )));
    }

    Ok(())
}

/// Refuses a master list by which one master would pass for another: the majority certifies the
/// keys and hosts that stand in it.
fn require_same_identities(
    next: &MasterList,
    held: &MasterList,
    rows: &[(MasterId, MasterRow)],
) -> Result<(), CommandError> {
    for record in &next.masters {
        let id = record.id;
        let before = held.master(record.id);

        if !rows.iter().any(|(known, row)| {
            *known == id && row.public_key == record.public_key && row.name == record.name
        }) {
            let cause = format!(
                "the master {id} joined with another key or name: remove it, and let it join again"
            );
            return Err(CommandError::Invalid(cause));
        }

        let moves = before.is_none_or(|before| before.endpoints != record.endpoints);
        if moves && let Some(host) = record.endpoints.reserved_host() {
            let cause = format!(
                "{host} ends in .saltern, which masters call each other by: \
                 `advertise` another name"
            );
            return Err(CommandError::Invalid(cause));
        }

        let serves = before.is_some_and(|before| before.state != MasterState::Joining);
        if serves && (moves || record.state == MasterState::Joining) {
            let cause = format!(
                "the master {id} serves, and neither moves nor joins anew: remove it first"
            );
            return Err(CommandError::Invalid(cause));
        }
    }

    let made_up =
        next.retired.iter().any(|retired| held.signer(retired.id) != Some(&retired.public_key));
    if made_up || next.succeeds != held.succeeds {
        let cause = format!(
            "the master list {} names former masters or clusters that were none; build it anew",
            next.version
        );
        return Err(CommandError::Invalid(cause));
    }

    Ok(())
}

fn replace_master_list(tx: &mut Tx<'_>, master_list: &Signed<MasterList>) -> Result<Reply, Stop> {
    let ca = tx.index.ca.clone().ok_or_else(not_bootstrapped)?;
    let next = read(master_list, &ca.public_key, ca.cluster)?;
    let held = held(tx)?;
    let rows = master::all(&tx.over)?;
    require_follows(&next, &held, &rows)?;
    let follows = |gone: MasterId| {
        rows.iter().any(|(id, row)| row.replaces == Some(gone) && next.master(*id).is_some())
    };
    let mut removed = false;
    for gone in held.masters.iter().filter(|master| next.master(master.id).is_none()) {
        // One that comes back under a fresh id takes its secrets along.
        removed |= !follows(gone.id);
        master::delete(&mut tx.over, gone.id);
    }

    if removed {
        super::secret::want_anew(tx)?;
        // The removed master may have begun a join of its own, to complete it later and be given
        // the new secret.
        for (id, row) in &rows {
            let replaces_listed = row.replaces.is_some_and(|gone| next.master(gone).is_some());
            if held.master(*id).is_none() && next.master(*id).is_none() && !replaces_listed {
                master::delete(&mut tx.over, *id);
            }
        }
    }

    put_master_list(tx, master_list);
    Ok(Reply::Done)
}

/// The master list that is in place.
pub(super) fn held(tx: &Tx<'_>) -> Result<MasterList, StoreError> {
    let corrupt = |cause: String| StoreError::corrupt("the master list", cause);
    let signed = tx
        .index
        .master_list
        .as_ref()
        .ok_or_else(|| corrupt("there is none in a bootstrapped cluster".into()))?;
    signed.peek().map_err(|error| corrupt(error.to_string()))
}

fn listed(tx: &Tx<'_>) -> Result<BTreeSet<MasterId>, StoreError> {
    if tx.index.master_list.is_none() {
        return Ok(BTreeSet::new());
    }
    Ok(held(tx)?.masters.iter().map(|master| master.id).collect())
}

pub(super) fn put_next_master(tx: &mut Tx<'_>, next: u64) {
    tx.index.next_master = next;
    meta::put_number(&mut tx.over, meta::NEXT_MASTER, next);
}

pub(super) fn put_master_list(tx: &mut Tx<'_>, master_list: &Signed<MasterList>) {
    meta::put_master_list(&mut tx.over, master_list);
    meta::put_plan(&mut tx.over, None);
    tx.index.master_list = Some(master_list.clone());
    tx.effects.push(Effect::MasterList { master_list: master_list.clone() });
}
