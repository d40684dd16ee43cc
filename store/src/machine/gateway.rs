//! The rules for stock minions: the gateway's key, imported and parked keys, and claims (ADR 95).
//!
//! **Invariants.** At most one claim wins for a job and a minion. A stock key takes the place of a
//! native one only if an adoption has parked it.

use super::{ApplyError, Transaction, job, key, names};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::gateway::{Claim, GatewayCommand, GatewayKey, RECENT_CLAIMS_MAX};
use crate::index::Index;
use crate::pillar::{SealedSecret, SealedValue};
use crate::table::overlay::Read;
use crate::table::{self, gateway, meta};
use saltern_model::access::Actor;
use saltern_model::audit::AuditTarget;
use saltern_model::automation::runner::NewKey;
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::refusal::KeyRefusal;
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_model::stock::{ParkedKey, StockKey};
use saltern_wire::crypto::PublicKey;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::Job;
use saltern_wire::plan::needs_exact_revisions;
use saltern_wire::stock::{MinionKind, is_state_run};
use saltern_wire::{JobId, MinionId, Ordinal};

/// The functions that make a stock minion request its pillar and keep it, although their jobs pin
/// no revisions. The gateway cannot tell that request from the one of a state run, as it can for
/// `saltutil.refresh_pillar`.
///
/// A change of this list needs a new feature level.
const PILLAR_REFRESHES: [&str; 8] = [
    "grains.append",
    "grains.delkey",
    "grains.delval",
    "grains.remove",
    "grains.set",
    "grains.setval",
    "grains.setvals",
    "saltutil.refresh_grains",
];

/// Applies a command that concerns the gateway. [`GatewayCommand`] says when each one is refused.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &GatewayCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let by = actor.map_or_else(|| names::master(tx.proposer), |actor| actor.name.clone());
    match command {
        GatewayCommand::SetKey { public, private, replace } => {
            set_key(tx, public, private, *replace, by)?;
        }
        GatewayCommand::Rotate => {
            let Some(key) = gateway::key(&tx.overlay)? else {
                return Err(KeyRefusal::NoGatewayKey.into());
            };
            let now = tx.time.unix_micros();
            gateway::put_key(
                &mut tx.overlay,
                &GatewayKey { epoch: now, session_epoch: now, ..key },
            );
        }
        GatewayCommand::Submit { minion, key, source } => {
            let record = KeyRecord { source: source.clone(), ..new_record(tx, minion, key) };
            return Ok(Reply::Keys(Vec::from_iter(key::submit(tx, record)?)));
        }
        GatewayCommand::ImportKeys(keys) => {
            let mut changed = Vec::new();
            for (minion, key, state) in keys {
                changed.extend(import(tx, new_record(tx, minion, key), *state, &by)?);
            }
            return Ok(Reply::Keys(changed));
        }
        GatewayCommand::Park { minion, public_key } => park(tx, minion, *public_key)?,
        GatewayCommand::Switch { minion, to, force } => switch(tx, minion, *to, *force)?,
        GatewayCommand::Claim(claims) => {
            let mut verdicts = Vec::with_capacity(claims.len());
            for each in claims {
                if tx.must_defer_parts() {
                    break;
                }
                verdicts.push(tx.part(|tx| claim(tx, *each))?.unwrap_or(false));
            }
            return Ok(Reply::Claimed(verdicts));
        }
    }
    Ok(Reply::Done)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &GatewayCommand) -> (&'static str, AuditTarget) {
    match command {
        GatewayCommand::SetKey { public, .. } => {
            ("gateway.key", AuditTarget::name(public.fingerprint()))
        }
        GatewayCommand::Rotate => ("gateway.rotate", AuditTarget::None),
        GatewayCommand::Submit { minion, .. } => ("key.submit", AuditTarget::name(minion)),
        GatewayCommand::ImportKeys(keys) => {
            let ids: Vec<&str> = keys.iter().map(|(minion, ..)| minion.as_str()).collect();
            (
                "key.import",
                AuditTarget::ImportedKeys { count: ids.len() as u64, minions: ids.join(", ") },
            )
        }
        GatewayCommand::Park { minion, public_key } => {
            ("minion.adopt", AuditTarget::Name(format!("{minion} {}", public_key.fingerprint())))
        }
        GatewayCommand::Switch { minion, to, .. } => {
            ("minion.switch", AuditTarget::Switch { minion: minion.clone(), to: *to })
        }
        GatewayCommand::Claim(_) => ("job.record", AuditTarget::None),
    }
}

/// Renews the key for publications if the key in `record`, which is being revoked, has given its
/// host access to it. Fails only on a storage error.
pub(super) fn handle_revocation(
    tx: &mut Transaction<'_>,
    record: &KeyRecord,
) -> Result<(), StoreError> {
    let has_stock_key = record.stock.is_some() || record.parked.is_some();
    let Some(ordinal) = record.ordinal.filter(|_| has_stock_key) else { return Ok(()) };

    // No account was charged for the claims, so none is credited.
    super::quota::without_meter(tx, |tx| gateway::delete_claims(&mut tx.overlay, ordinal));
    renew_publication_key(tx)
}

/// Renews the key for publications, if there is one. Each stock minion then signs in again, and
/// forgets the highest serial number that it has seen. Fails only on a storage error.
pub(super) fn renew_publication_key(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    if let Some(key) = gateway::key(&tx.overlay)? {
        gateway::put_key(&mut tx.overlay, &GatewayKey { epoch: tx.time.unix_micros(), ..key });
    }
    Ok(())
}

/// Checks that the `new` key can be accepted.
///
/// Fails if the minion id is not allowed, belongs to a native minion, or has a key other than
/// `new.replaces`.
pub(super) fn check_new_key(index: &Index, new: &NewKey) -> Result<(), CommandError> {
    key::check_spellings(index, [&new.minion])?;
    let Some(present) = index.keys.get(&new.minion) else { return Ok(()) };

    if new.replaces != Some(present.fingerprint()) {
        return Err(KeyRefusal::Replaced { minion: new.minion.clone() }.into());
    }
    if key::is_claimed_by_native(present) {
        return Err(KeyRefusal::ReplacesNative { minion: new.minion.clone() }.into());
    }
    Ok(())
}

/// Accepts the `new` key on behalf of `by`, in the place of the key that its id has. The caller has
/// run [`check_new_key`].
///
/// Fails only on a storage error.
pub(super) fn accept_new_key(
    tx: &mut Transaction<'_>,
    new: &NewKey,
    by: &str,
) -> Result<(), StoreError> {
    key::delete_keys_of(tx, &new.minion, |state| state != KeyState::Denied)?;
    let mut record = new_record(tx, &new.minion, &new.key);
    key::set_key_state(tx, &mut record, KeyState::Accepted, by)
}

fn set_key(
    tx: &mut Transaction<'_>,
    public: &StockKey,
    private: &SealedValue,
    replace: bool,
    by: String,
) -> Result<(), ApplyError> {
    // A removed master may know an earlier state secret.
    if private.epoch != meta::secrets(&tx.overlay)?.epoch {
        return Err(KeyRefusal::GatewayKeyOutdated.into());
    }

    let (epoch, session_epoch) = match gateway::key(&tx.overlay)? {
        Some(stored) if stored.public == *public => (stored.epoch, stored.session_epoch),
        Some(stored) if !replace => {
            return Err(
                KeyRefusal::GatewayKeyExists { fingerprint: stored.public.fingerprint() }.into()
            );
        }
        Some(_) | None => (tx.time.unix_micros(), tx.time.unix_micros()),
    };

    let readers = SecretReaders::default();
    let record = SecretRecord { name: names::GATEWAY_KEY.into(), readers, set: tx.time, by };
    let private = SealedSecret { record, value: private.clone() };
    gateway::put_key(
        &mut tx.overlay,
        &GatewayKey { public: public.clone(), private, epoch, session_epoch },
    );
    Ok(())
}

fn new_record(tx: &Transaction<'_>, minion: &MinionId, key: &StockKey) -> KeyRecord {
    let record = KeyRecord::pending(minion.clone(), key.identity(minion), tx.time);
    KeyRecord { stock: Some(key.clone()), ..record }
}

/// Stores the `new` key in the `state` that it had at a Salt master. Returns the stored record, or
/// `None` if the key is skipped.
fn import(
    tx: &mut Transaction<'_>,
    new: KeyRecord,
    state: KeyState,
    by: &str,
) -> Result<Option<KeyRecord>, StoreError> {
    let existing = tx.index.keys.get(&new.minion).cloned();
    let is_undecided = (existing.as_ref())
        .is_none_or(|old| old.public_key == new.public_key && old.state == KeyState::Pending);
    let is_possible = match state {
        KeyState::Accepted => key::check_spellings(tx.index, [&new.minion]).is_ok(),
        KeyState::Rejected => true,
        KeyState::Pending => existing.is_none() && key::check_pending(tx.index, None).is_ok(),
        KeyState::Denied => false,
    };
    if !is_undecided || !is_possible {
        return Ok(None);
    }

    // An import sends no events, because a rule for new keys would treat the whole fleet as new.
    let effects = tx.effects.len();
    let mut record = existing.unwrap_or(new);
    key::take_denied(tx, &record.minion, &record.fingerprint())?;
    if state == KeyState::Pending {
        key::put(tx, &record);
    } else {
        key::set_key_state(tx, &mut record, state, by)?;
    }
    tx.effects.truncate(effects);
    Ok(Some(record))
}

/// Returns the accepted key of `minion` and its ordinal. Fails with `NotFound` if there is none.
fn accepted_key(
    tx: &Transaction<'_>,
    minion: &MinionId,
) -> Result<(KeyRecord, Ordinal), CommandError> {
    let record = tx.index.keys.get(minion).filter(|record| record.state == KeyState::Accepted);
    record
        .and_then(|record| Some((record.clone(), record.ordinal?)))
        .ok_or_else(|| CommandError::Key(KeyRefusal::NotAccepted { minion: minion.clone() }))
}

fn park(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    public_key: PublicKey,
) -> Result<(), ApplyError> {
    let (mut record, _) = accepted_key(tx, minion)?;
    if record.kind() != MinionKind::Stock {
        return Err(KeyRefusal::AlreadyNative { minion: minion.clone() }.into());
    }

    // The host reports this key without proving it. Sessions are indexed by key, so a copy of
    // another minion's key would let a decision about this host end that minion's session.
    let has_key = |other: &&KeyRecord| {
        other.public_key == public_key || (other.minion != *minion && other.has_parked(&public_key))
    };
    if let Some(other) = tx.index.keys.values().find(has_key) {
        return Err(
            KeyRefusal::KeyOfOther { minion: minion.clone(), other: other.minion.clone() }.into()
        );
    }

    key::take_denied(tx, minion, &public_key.fingerprint())?;
    record.parked = Some(Box::new(ParkedKey { public_key, stock: None }));
    key::put(tx, &record);
    Ok(())
}

fn switch(
    tx: &mut Transaction<'_>,
    minion: &MinionId,
    to: MinionKind,
    force: bool,
) -> Result<(), ApplyError> {
    let (mut record, ordinal) = accepted_key(tx, minion)?;
    if record.kind() == to {
        return Ok(());
    }
    let Some(parked) = &mut record.parked else {
        return Err(KeyRefusal::NotAdopted { minion: minion.clone(), to }.into());
    };

    let running = tx.index.open.iter().find(|(_, open)| open.accepted.contains(ordinal.0));
    if let Some((jid, _)) = running.filter(|_| !force) {
        return Err(KeyRefusal::RunningJob { minion: minion.clone(), jid: *jid }.into());
    }

    std::mem::swap(&mut record.public_key, &mut parked.public_key);
    std::mem::swap(&mut record.stock, &mut parked.stock);
    record.cloned = None;
    key::put(tx, &record);
    tx.effects.push(Effect::Key { record: Box::new(record), deleted: false });
    super::quota::on_account_of(tx, ordinal, |tx| {
        super::mine::reset_stamps(tx, ordinal)?;
        table::template_answers::delete(&mut tx.overlay, ordinal)?;
        table::last_good::delete(&mut tx.overlay, &mut tx.index.hosts_by_revision, ordinal)?;
        super::packages::forget_minion(tx, ordinal)?;
        super::minion::expect_new_incarnation(tx, ordinal)
    })?;

    // A native minion starts a job before the masters learn of it, so the other minion must not get
    // the jobs that are waiting either.
    Ok(job::mark_unreachable(tx, ordinal)?)
}

/// Returns whether the minion `ordinal` is a stock minion.
pub(crate) fn is_stock(index: &Index, ordinal: Ordinal) -> bool {
    let record = index.names.get(&ordinal).and_then(|name| index.keys.get(name));
    record.is_some_and(|record| record.kind() == MinionKind::Stock)
}

/// Returns whether `claim` has won, now or in an earlier copy of its proposal.
fn claim(tx: &mut Transaction<'_>, claim: Claim) -> Result<bool, StoreError> {
    let Claim { jid, minion, .. } = claim;
    let Some(open) = tx.index.open.get(&jid) else { return Ok(false) };
    if open.is_killed() || !is_stock(tx.index, minion) {
        return Ok(false);
    }

    let mut claims = gateway::claims(&tx.overlay, minion)?;
    let has_expired = tx.index.clock.time_for(open.opened, tx.time) >= open.expires;
    if !open.waiting.contains(minion.0) || has_expired {
        return Ok(open.accepted.contains(minion.0) && claims.contains(&claim));
    }

    // The job is offered again, and can be claimed once the earlier run is known to have ended.
    if super::given_up::blocking_run(&tx.overlay, tx.index, jid, minion)?.is_some()
        || conflicting_run(&tx.overlay, tx.index, jid, minion)?.is_some()
    {
        return Ok(false);
    }

    claims.push(claim);
    claims.drain(..claims.len().saturating_sub(RECENT_CLAIMS_MAX));
    gateway::put_claims(&mut tx.overlay, minion, claims);
    job::accept(tx, &[(jid, minion)])?;
    Ok(true)
}

/// Returns a job that the stock minion `ordinal` must finish before the job `jid` can be claimed
/// for it, because one of the two [needs exact revisions](needs_exact_revisions). That job has been
/// sent already, so two jobs never wait for each other.
///
/// Fails if a job's row cannot be read.
pub(crate) fn conflicting_run(
    read: &impl Read,
    index: &Index,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Option<JobId>, StoreError> {
    let reader = |jid: JobId| -> Result<Option<Job>, StoreError> {
        let Some(row) = table::job::get(read, jid)? else { return Ok(None) };
        Ok(Some(table::job::decode_job(jid, &row.job)?).filter(reads_revisions))
    };

    let running = index.open.iter().filter(|(_, open)| open.accepted.contains(ordinal.0));
    let given_up = index.given_up.get(&ordinal).into_iter().flatten();
    let mut others: Vec<JobId> = running.map(|(other, _)| *other).collect();
    others.extend(given_up.filter(|(_, run)| run.is_state_run).map(|(other, _)| *other));
    others.retain(|other| *other != jid);
    if others.is_empty() || !is_stock(index, ordinal) {
        return Ok(None);
    }

    let Some(own) = reader(jid)? else { return Ok(None) };
    for other in others {
        if let Some(job) = reader(other)?
            && (excludes(index, &own, &job) || excludes(index, &job, &own))
        {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// Returns whether a stock minion requests files or pillar for `job`. A rollout's `state.check` has
/// revisions too, but does not count, because a stock minion gets it as `test.ping`.
fn reads_revisions(job: &Job) -> bool {
    is_state_run(&job.function)
        || PILLAR_REFRESHES.contains(&job.function.as_str())
        || (job.revisions.is_some() && !job.function.starts_with("state."))
}

/// Returns whether `job` must not run on a stock minion at the same time as `reader`, because
/// `reader` would be served the files and pillar of `job`. The two may overlap if `job` needs no
/// exact revisions, or if it has the current ones and `reader` runs no states.
fn excludes(index: &Index, job: &Job, reader: &Job) -> bool {
    let is_current = |own: &Revisions| {
        let current = super::files::current_revisions(index);
        own.files == current.files && own.pillar == current.pillar
    };
    let has_other_revisions = || job.revisions.as_ref().is_some_and(|own| !is_current(own));
    needs_exact_revisions(&job.function, &job.keywords)
        && (is_state_run(&reader.function) || has_other_revisions())
}
