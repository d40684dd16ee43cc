//! Cluster membership: bootstrapping, join tokens, joining masters and the signed master list.
//!
//! A master's name is reserved for its key while the master is in the master list. A joining master
//! that has not reached the list reserves its name only for [`NAME_RESERVATION`], so that a master
//! that dies while joining does not block the name forever.
//!
//! Master ids are never reused. A joining master that repeats its request gets the same id, until
//! it has caught up and is serving. After that, no join request can change anything about it.

use super::{ApplyError, Transaction};
use crate::clock::ClusterClock;
use crate::command::{CommandError, Effect, MasterCommand, Reply};
use crate::error::StoreError;
use crate::table::master::{self, JoinTokenRow, MasterRow};
use crate::table::meta::{self, CaRow};
use crate::table::timeline::{self, TimerKind};
use crate::table::usable::UsableRows;
use saltern_model::refusal::MasterRefusal;
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::limits::{MASTERS_MAX, NAME_BYTES_MAX};
use saltern_wire::master::{MasterList, MasterState};
use saltern_wire::{ClusterId, MasterId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time for which a joining master's name stays reserved before it is in the master list.
const NAME_RESERVATION: Duration = Duration::from_secs(600);
/// The maximum number of join tokens. Each token may admit several masters.
const TOKENS_MAX: usize = 256;
/// The maximum lifetime of a join token, in milliseconds (30 days). The limit exists because an
/// unused token is a secret that could leak.
const TOKEN_TTL_MS_MAX: u64 = 30 * 24 * 3600 * 1000;
/// The id of the master that bootstraps the cluster.
const FIRST_MASTER: MasterId = MasterId(1);

/// Applies a command that changes the cluster's membership or creates a join token.
///
/// Fails if the command is invalid, exceeds a limit or conflicts with the current membership, or if
/// a join token is not valid.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &MasterCommand,
) -> Result<Reply, ApplyError> {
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

            // Set the feature level, which decides which commands and formats the cluster may use.
            super::level::raise(tx, *level)?;
            let changed = settings.changes_since(&tx.index.settings);
            tx.index.settings = Arc::from(settings.clone());
            super::settings::record_changes(tx, changed);

            // The defaults are stored too, because those of another build may differ.
            tx.settings_dirty = true;

            Ok(Reply::Done)
        }
        MasterCommand::Token { secret_hash, ttl_ms, uses } => {
            create_join_token(tx, secret_hash, *ttl_ms, *uses)
        }
        MasterCommand::Join { secret_hash, name, public_key } => {
            join(tx, secret_hash, name, *public_key)
        }

        // `Plan` proposes the next master list, and `MasterList` installs it once it is signed.
        MasterCommand::Plan { master_list } => plan_master_list(tx, master_list),
        MasterCommand::MasterList { master_list } => replace_master_list(tx, master_list),
        // A master that has lost its data replaces its former id.
        MasterCommand::Rejoin { former_id, name, public_key } => {
            rejoin(tx, *former_id, name, *public_key)
        }
        // Disaster recovery: a single master continues with the state, without the former masters.
        MasterCommand::ForceNewCluster {
            cluster,
            ca_certificate_pem,
            secret_check,
            ca,
            master_list,
        } => {
            let Some(mut row) = tx.index.ca.clone() else { return Err(not_bootstrapped().into()) };
            row.certificate_pem.clone_from(ca_certificate_pem);
            row.secret_check.clone_from(secret_check);
            row.public_key = *ca;

            super::force_new_cluster::apply(tx, *cluster, row, master_list)?;
            Ok(Reply::Done)
        }
    }
}

/// Creates the cluster with the CA in `row` and the first `master_list`.
///
/// Fails if the cluster already exists, or unless the list is signed by that CA and contains only
/// the master with id 1.
fn bootstrap(
    tx: &mut Transaction<'_>,
    row: CaRow,
    master_list: &Signed<MasterList>,
) -> Result<(), ApplyError> {
    if let Some(existing) = &tx.index.ca {
        return Err(MasterRefusal::AlreadyInitialised { cluster: existing.cluster }.into());
    }

    let listed = verify_master_list(master_list, &row.public_key, row.cluster)?;
    let [first_master] = listed.masters.as_slice() else {
        return Err(MasterRefusal::BootstrappedWithOthers { count: listed.masters.len() }.into());
    };

    if first_master.id != FIRST_MASTER {
        return Err(MasterRefusal::WrongFirstId {
            master: first_master.id,
            expected: FIRST_MASTER,
        }
        .into());
    }

    let master = MasterRow {
        name: first_master.name.clone(),
        public_key: first_master.public_key,
        joined: tx.time,
        replaces: None,
        token: None,
    };

    master::put(&mut tx.overlay, FIRST_MASTER, &master);
    super::secret::set_sole_ca_holder(tx, FIRST_MASTER, row.public_key)?;
    meta::put_ca(&mut tx.overlay, &row);
    tx.index.ca = Some(row);
    put_next_master(tx, FIRST_MASTER.0 + 1);
    put_master_list(tx, master_list);
    Ok(())
}

/// Verifies that `ca` signed `master_list`, and returns the decoded list.
///
/// Fails if the signature is wrong, the list belongs to a cluster other than `cluster`, or the list
/// has duplicates or an invalid number of masters.
pub(super) fn verify_master_list(
    master_list: &Signed<MasterList>,
    ca: &PublicKey,
    cluster: ClusterId,
) -> Result<MasterList, CommandError> {
    let listed = master_list.verify(ca).map_err(|_| MasterRefusal::ListNotVerified)?.into_inner();
    validate_master_list(&listed, cluster)?;
    Ok(listed)
}

/// Checks that a master list belongs to `cluster`, has 1 to [`MASTERS_MAX`] masters, and has no
/// duplicate ids or names.
fn validate_master_list(listed: &MasterList, cluster: ClusterId) -> Result<(), CommandError> {
    if listed.cluster != cluster {
        return Err(MasterRefusal::ListOfOtherCluster { listed: listed.cluster, cluster }.into());
    }

    let max = MASTERS_MAX;
    if listed.masters.is_empty() || listed.masters.len() > max {
        return Err(MasterRefusal::InvalidCount { count: listed.masters.len(), max }.into());
    }

    let ids: BTreeSet<_> = listed.masters.iter().map(|master| master.id).collect();
    let names: BTreeSet<_> = listed.masters.iter().map(|master| master.name.as_str()).collect();
    if ids.len() < listed.masters.len() || names.len() < listed.masters.len() {
        return Err(MasterRefusal::Duplicate.into());
    }

    Ok(())
}

pub(super) fn not_bootstrapped() -> CommandError {
    CommandError::Master(MasterRefusal::NotInitialised)
}

/// Stores a new join token by the hash of its secret, and schedules its expiry.
///
/// Fails if `ttl_ms` or `uses` is out of range, if the token already exists, or if there are too
/// many tokens.
fn create_join_token(
    tx: &mut Transaction<'_>,
    secret_hash: &[u8; 32],
    ttl_ms: u64,
    uses: u32,
) -> Result<Reply, ApplyError> {
    if ttl_ms == 0 || ttl_ms > TOKEN_TTL_MS_MAX || uses == 0 {
        return Err(
            MasterRefusal::InvalidJoinToken { uses, ttl_ms, max_ms: TOKEN_TTL_MS_MAX }.into()
        );
    }

    if master::token(&tx.overlay, secret_hash)?.is_some() {
        return Err(MasterRefusal::JoinTokenExists.into());
    }

    if master::all_tokens(&tx.overlay)?.len() >= TOKENS_MAX {
        return Err(MasterRefusal::TooManyJoinTokens { max: TOKENS_MAX }.into());
    }

    let expires = tx.time.plus(Duration::from_millis(ttl_ms));
    master::put_token(
        &mut tx.overlay,
        secret_hash,
        JoinTokenRow { created: tx.time, expires, uses },
    );
    timeline::put(&mut tx.overlay, TimerKind::JoinToken, expires, secret_hash);
    Ok(Reply::Token { expires })
}

/// Assigns an id to a new master that presents a join token, and counts one use of the token.
///
/// Fails if the token is not valid, or if the name is invalid, or if the name or key belongs to
/// another master.
fn join(
    tx: &mut Transaction<'_>,
    secret_hash: &[u8; 32],
    name: &str,
    public_key: PublicKey,
) -> Result<Reply, ApplyError> {
    check_name(name)?;

    // A retry of an earlier join gets the same id and does not use the token again.
    let masters = master::all(&tx.overlay)?;
    let is_same_master = |row: &MasterRow| row.public_key == public_key && row.name == name;
    if let Some((id, _)) = masters
        .iter()
        .find(|(_, row)| is_same_master(row) && row.token.as_ref() == Some(secret_hash))
    {
        return reply_to_repeated_join(tx, *id);
    }

    // Check that the token exists and has not expired.

    let token = master::token(&tx.overlay, secret_hash)?.ok_or(MasterRefusal::JoinTokenUnknown)?;
    if token.expires <= tx.index.clock.time_for(token.created, tx.time) {
        return Err(MasterRefusal::JoinTokenExpired { expired: token.expires }.into());
    }

    // A master that was just removed can still derive every join token from the secret that all
    // masters share. The pending rotation of that secret invalidates all of them, so none is
    // accepted in the meantime.
    let secrets = meta::secrets(&tx.overlay)?;
    if secrets.wanted > secrets.epoch {
        return Err(MasterRefusal::JoinDuringRotation.into());
    }

    // Abandoned joins with the same name or key are deleted. Any other clash is a conflict.
    let listed_ids = listed_master_ids(tx)?;
    let mut stale = Vec::new();
    for (id, row) in
        masters.iter().filter(|(_, row)| row.name == name || row.public_key == public_key)
    {
        // A join that is not in the master list counts as abandoned if its name reservation has
        // expired, or if this same master made it with another token.
        if listed_ids.contains(id)
            || (!is_same_master(row) && tx.time.since(row.joined) < NAME_RESERVATION)
        {
            return Err(MasterRefusal::NameTaken { name: name.to_owned(), master: *id }.into());
        }
        stale.push(*id);
    }

    for id in stale {
        master::delete(&mut tx.overlay, id);
    }

    use_token(tx, secret_hash, token);
    let row = MasterRow {
        name: name.into(),
        public_key,
        joined: tx.time,
        replaces: None,
        token: Some(*secret_hash),
    };

    Ok(Reply::Joined { master: assign_master_id(tx, &row) })
}

/// Replies to a repeated join request with the id `master` that was assigned the first time. A
/// master repeats its request if the response was lost.
///
/// Fails with `Conflict` if that master is already serving.
fn reply_to_repeated_join(tx: &Transaction<'_>, master: MasterId) -> Result<Reply, ApplyError> {
    if is_serving(tx.index.master_list.as_ref(), master) {
        return Err(MasterRefusal::AlreadyJoined { master }.into());
    }
    Ok(Reply::Joined { master })
}

/// Returns whether `master_list` contains `master` and shows that it has finished joining.
fn is_serving(master_list: Option<&Signed<MasterList>>, master: MasterId) -> bool {
    let master_list = master_list.and_then(|signed| signed.decode_unverified().ok());
    master_list.is_some_and(|list| {
        list.master(master).is_some_and(|record| record.state != MasterState::Joining)
    })
}

/// Assigns a new id to a master that has lost its data. The master has already proved that it had
/// the id `old_id`.
///
/// The master keeps its name, and replaces its old id in the next master list. An earlier attempt
/// to rejoin that never reached the list, because its key was lost, is deleted.
///
/// Fails if `old_id` is not in the master list, if the name is invalid, or if the name or key
/// belongs to another master.
fn rejoin(
    tx: &mut Transaction<'_>,
    old_id: MasterId,
    name: &str,
    public_key: PublicKey,
) -> Result<Reply, ApplyError> {
    check_name(name)?;

    // A retry of the same request gets the same id.
    let masters = master::all(&tx.overlay)?;
    let is_same_attempt = |row: &MasterRow| {
        row.public_key == public_key && row.name == name && row.replaces == Some(old_id)
    };
    if let Some((id, _)) = masters.iter().find(|(_, row)| is_same_attempt(row)) {
        return reply_to_repeated_join(tx, *id);
    }

    let listed_ids = listed_master_ids(tx)?;
    if !listed_ids.contains(&old_id) {
        return Err(MasterRefusal::RejoinOfStranger { master: old_id }.into());
    }

    // Delete earlier attempts and abandoned joins with the same name or key. Any other clash is a
    // conflict.
    let mut stale = Vec::new();
    for (id, row) in &masters {
        let is_earlier_attempt = row.replaces == Some(old_id) && !listed_ids.contains(id);
        let clashes = row.public_key == public_key || (row.name == name && *id != old_id);
        let is_reserved = listed_ids.contains(id) || tx.time.since(row.joined) < NAME_RESERVATION;
        if clashes && is_reserved && !is_earlier_attempt {
            return Err(
                MasterRefusal::RejoinNameTaken { name: name.to_owned(), master: *id }.into()
            );
        }

        if clashes || is_earlier_attempt {
            stale.push(*id);
        }
    }

    for id in stale {
        master::delete(&mut tx.overlay, id);
    }

    let row = MasterRow {
        name: name.into(),
        public_key,
        joined: tx.time,
        replaces: Some(old_id),
        token: None,
    };

    Ok(Reply::Joined { master: assign_master_id(tx, &row) })
}

fn check_name(name: &str) -> Result<(), CommandError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(MasterRefusal::InvalidName { name: name.to_owned() }.into());
    }
    Ok(())
}

/// Stores `row` under the next unused master id and returns that id. Ids are never reused.
fn assign_master_id(tx: &mut Transaction<'_>, row: &MasterRow) -> MasterId {
    let id = MasterId(tx.index.next_master.max(FIRST_MASTER.0));
    put_next_master(tx, id.0 + 1);
    master::put(&mut tx.overlay, id, row);
    id
}

/// Moves the expiry of each join token by the size that the jump in `clock` had when the token was
/// created.
///
/// Fails if the tokens cannot be read.
pub(super) fn postpone_expiries(
    tx: &mut Transaction<'_>,
    clock: &ClusterClock,
) -> Result<(), StoreError> {
    for (secret_hash, _) in master::all_tokens(&tx.overlay)? {
        let Some(token) = master::token(&tx.overlay, &secret_hash)? else { continue };
        let expires = token.expires.plus(clock.jump_at(token.created));
        if expires != token.expires {
            delete_join_token(tx, token.expires, &secret_hash);
            master::put_token(&mut tx.overlay, &secret_hash, JoinTokenRow { expires, ..token });
            timeline::put(&mut tx.overlay, TimerKind::JoinToken, expires, &secret_hash);
        }
    }
    Ok(())
}

/// Counts one use of a join token, and deletes the token after its last use.
fn use_token(tx: &mut Transaction<'_>, secret_hash: &[u8; 32], token: JoinTokenRow) {
    if token.uses > 1 {
        master::put_token(
            &mut tx.overlay,
            secret_hash,
            JoinTokenRow { uses: token.uses - 1, ..token },
        );
        return;
    }
    delete_join_token(tx, token.expires, secret_hash);
}

/// Deletes a join token and its expiry timer, which is set for `expires`. The periodic `Tick`
/// command also calls this for expired tokens.
pub(super) fn delete_join_token(
    tx: &mut Transaction<'_>,
    expires: saltern_wire::LogicalTime,
    secret_hash: &[u8],
) {
    master::delete_token(&mut tx.overlay, secret_hash);
    timeline::delete(&mut tx.overlay, TimerKind::JoinToken, expires, secret_hash);
}

/// Deletes all join tokens. A bad row admits no master, and is skipped.
///
/// Fails if the table cannot be read.
pub(super) fn delete_all_join_tokens(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let tokens = master::all_tokens(&UsableRows::new(&tx.overlay))?;
    for (secret_hash, expires) in tokens {
        delete_join_token(tx, expires, &secret_hash);
    }
    Ok(())
}

/// Stores `next` as the planned master list, which then waits to be signed by the cluster's CA.
///
/// Fails if `next` is not a valid successor of the current list, or if a different list is already
/// planned.
fn plan_master_list(tx: &mut Transaction<'_>, next: &MasterList) -> Result<Reply, ApplyError> {
    let cluster = tx.index.ca.as_ref().ok_or_else(not_bootstrapped)?.cluster;
    validate_master_list(next, cluster)?;
    let current = current_master_list(tx)?;
    let rows = master::all(&tx.overlay)?;
    require_successor(next, &current, &rows)?;
    require_same_identities(next, &current, &rows)?;

    match meta::plan(&tx.overlay)? {
        Some(planned) if planned.version > current.version && planned != *next => {
            Err(MasterRefusal::ChangeWaiting { version: planned.version }.into())
        }
        Some(_) | None => {
            meta::put_plan(&mut tx.overlay, Some(next));
            Ok(Reply::Done)
        }
    }
}

/// Checks that `next` is the direct successor of the master list `current`, and that every master
/// in it has an assigned id. `rows` holds all masters that have an id.
fn require_successor(
    next: &MasterList,
    current: &MasterList,
    rows: &[(MasterId, MasterRow)],
) -> Result<(), CommandError> {
    if (next.generation, next.version) != (current.generation, current.version + 1) {
        return Err(MasterRefusal::ListChanged {
            generation: next.generation,
            version: next.version,
            next_generation: current.generation,
            next_version: current.version + 1,
        }
        .into());
    }

    // An id can be assigned and then withdrawn, if its master was removed after its join was
    // answered.
    let is_known = |id: MasterId| rows.iter().any(|(known, _)| *known == id);
    if let Some(unknown) = next.masters.iter().find(|master| !is_known(master.id)) {
        return Err(
            MasterRefusal::UnassignedId { master: unknown.id, name: unknown.name.clone() }.into()
        );
    }

    Ok(())
}

/// Checks that the master list `next` does not let one master impersonate another. This matters
/// because a majority of the masters will certify the keys and hosts in the list.
///
/// `current` is the current list, and `rows` holds all masters that have an id.
fn require_same_identities(
    next: &MasterList,
    current: &MasterList,
    rows: &[(MasterId, MasterRow)],
) -> Result<(), CommandError> {
    for record in &next.masters {
        let id = record.id;
        let current_record = current.master(record.id);

        // Each master must have the key and name with which it joined.
        if !rows.iter().any(|(known, row)| {
            *known == id && row.public_key == record.public_key && row.name == record.name
        }) {
            return Err(MasterRefusal::OtherIdentity { master: id }.into());
        }

        // A new address must not use the host names that masters reserve for each other.
        let endpoints_changed = current_record
            .is_none_or(|current_record| current_record.endpoints != record.endpoints);
        if endpoints_changed && let Some(host) = record.endpoints.reserved_host() {
            return Err(MasterRefusal::ReservedAddress { host: host.to_string() }.into());
        }

        // A serving master may neither change its address nor go back to joining.
        let is_serving_now = current_record
            .is_some_and(|current_record| current_record.state != MasterState::Joining);
        if is_serving_now && (endpoints_changed || record.state == MasterState::Joining) {
            return Err(MasterRefusal::ActiveMemberChanged { master: id }.into());
        }
    }

    // The list must not invent retired masters or change the cluster's predecessors.
    let invents_retired_master =
        next.retired.iter().any(|retired| current.signer(retired.id) != Some(&retired.public_key));
    if invents_retired_master || next.succeeds != current.succeeds {
        return Err(MasterRefusal::UnknownPredecessors { version: next.version }.into());
    }

    Ok(())
}

/// Installs a signed master list as the current one, and deletes the masters that it omits.
///
/// Fails if the signature is wrong or the list is not a valid successor of the current list.
fn replace_master_list(
    tx: &mut Transaction<'_>,
    master_list: &Signed<MasterList>,
) -> Result<Reply, ApplyError> {
    let ca = tx.index.ca.clone().ok_or_else(not_bootstrapped)?;
    let next = verify_master_list(master_list, &ca.public_key, ca.cluster)?;
    let current = current_master_list(tx)?;
    let rows = master::all(&tx.overlay)?;
    require_successor(&next, &current, &rows)?;

    // Delete the masters that the new list omits.
    let has_replacement = |omitted: MasterId| {
        rows.iter().any(|(id, row)| row.replaces == Some(omitted) && next.master(*id).is_some())
    };
    let mut any_removed = false;
    for omitted in current.masters.iter().filter(|master| next.master(master.id).is_none()) {
        // A master that rejoins under a new id does not count as removed, and may keep its secrets.
        any_removed |= !has_replacement(omitted.id);
        master::delete(&mut tx.overlay, omitted.id);
    }

    // A removed master knows the secret that all masters share, so that secret must be rotated.
    if any_removed {
        super::secret::request_rotation(tx)?;
        // Also delete unfinished joins. The removed master may have started one, in order to
        // complete it later and receive the new secret.
        for (id, row) in &rows {
            let replaces_listed =
                row.replaces.is_some_and(|omitted| next.master(omitted).is_some());
            if current.master(*id).is_none() && next.master(*id).is_none() && !replaces_listed {
                master::delete(&mut tx.overlay, *id);
            }
        }
    }

    put_master_list(tx, master_list);
    Ok(Reply::Done)
}

/// Returns the current master list.
///
/// Fails with [`StoreError::BadRow`] if there is none or it cannot be decoded.
pub(super) fn current_master_list(tx: &Transaction<'_>) -> Result<MasterList, StoreError> {
    let corrupt = |cause: String| meta::bad_row(meta::MASTER_LIST, cause);
    let signed = tx
        .index
        .master_list
        .as_ref()
        .ok_or_else(|| corrupt("it is missing, although the cluster is initialised".into()))?;
    signed.decode_unverified().map_err(|error| corrupt(error.to_string()))
}

/// Returns the ids in the current master list, which are none before the cluster is bootstrapped.
fn listed_master_ids(tx: &Transaction<'_>) -> Result<BTreeSet<MasterId>, StoreError> {
    if tx.index.master_list.is_none() {
        return Ok(BTreeSet::new());
    }
    Ok(current_master_list(tx)?.masters.iter().map(|master| master.id).collect())
}

/// Stores the id that the next joining master will get.
pub(super) fn put_next_master(tx: &mut Transaction<'_>, next: u64) {
    tx.index.next_master = next;
    meta::put_number(&mut tx.overlay, meta::NEXT_MASTER, next);
}

/// Stores `master_list` as the current list, clears any list that is waiting to be signed, and
/// notifies the rest of the master.
pub(super) fn put_master_list(tx: &mut Transaction<'_>, master_list: &Signed<MasterList>) {
    meta::put_master_list(&mut tx.overlay, master_list);
    meta::put_plan(&mut tx.overlay, None);
    tx.index.master_list = Some(master_list.clone());
    tx.effects.push(Effect::MasterList { master_list: master_list.clone() });
}
