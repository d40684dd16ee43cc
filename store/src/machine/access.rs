//! API tokens and the authorization of commands.
//!
//! The state machine checks each command's permission again, against the grant that the token has
//! at the command's position in the log. A token that an earlier entry revoked is therefore
//! useless, even if the master that received the command allowed it. Every replica rejects the same
//! commands. Nothing is allowed without a grant, and apart from jobs, freezes and pushed files,
//! only admins may change anything.
//!
//! Only the proposal's actor counts. A sender named inside a command, such as a job's user, is not
//! trusted.

use super::automation::{rollout, workflow};
use super::{ApplyError, Transaction, batch, login, names};
use crate::clock::ClusterClock;
use crate::command::{AccessCommand, Command, CommandError, JobCommand, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::access::{self, ApiTokenRow};
use crate::table::job;
use crate::table::login::StoredLogin;
use crate::table::overlay::Read;
use crate::table::timeline::{self, TimerKind};
use roaring::RoaringBitmap;
use saltern_model::access::{Actor, Denied, Grant, Role, check_name};
use saltern_model::refusal::AccessRefusal;
use saltern_wire::id::TokenId;
use saltern_wire::job::Job;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of ordinary API tokens. The limit exists because they are held in memory.
const TOKENS_MAX: usize = 1024;

/// The maximum lifetime of a token, in milliseconds: a year and a day. There is a limit because
/// people forget about tokens that never expire.
pub(crate) const TTL_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

/// The maximum time for which a signed-out web UI session is remembered as signed out.
const SIGN_OUT_RETENTION_MAX: Duration = Duration::from_secs(24 * 3600);

/// The minimum lifetime of an API token, in milliseconds. A shorter one would be meaningless,
/// because the cluster's replicated clock can be off by up to a second.
const TTL_MS_MIN: u64 = 1000;

/// Applies a command that creates or revokes an API token, or signs a web UI session out. The
/// commands on access rules and logins are passed on to [`login`].
///
/// Fails if the new token is invalid or conflicts with another, if there are too many tokens, if
/// the token to revoke does not exist, or if the session would last too long.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &AccessCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let by = actor.map_or_else(|| names::master(tx.proposer), |actor| actor.name.clone());
    match command {
        AccessCommand::Create { id, public_key, name, grant, ttl_ms } => {
            let expires = validate_new_token(tx, *id, name, grant, *ttl_ms)?;
            let row = ApiTokenRow {
                public_key: Some(*public_key),
                name: name.clone(),
                grant: grant.clone(),
                created: tx.time,
                created_by: by,
                expires,
                identity: None,
            };
            put_token(tx, *id, row);
            Ok(Reply::Token { expires })
        }
        AccessCommand::Revoke { id } => {
            let Some(record) = tx.index.access.get(id).map(|row| row.record(*id)) else {
                return Err(AccessRefusal::TokenNotFound { token: *id }.into());
            };

            revoke(tx, &[*id], &by)?;
            Ok(Reply::Revoked(Box::new(record.into())))
        }
        AccessCommand::SetRules { rules } => login::set_rules(tx, rules, &by),
        AccessCommand::LogIn { owner, login: key } => login::log_in(tx, owner, key.as_ref()),
        AccessCommand::LogOut { id } => login::log_out(tx, *id),
        AccessCommand::SignOut { session, until, .. } => {
            if until.since(tx.time) > SIGN_OUT_RETENTION_MAX {
                return Err(AccessRefusal::SessionTooLong { until: *until }.into());
            }

            // The session counts as signed out for as long as this timer row exists.
            timeline::put(&mut tx.overlay, TimerKind::Session, *until, session);
            Ok(Reply::Done)
        }
    }
}

/// Validates a new API token and returns its expiry time.
///
/// Fails if the name, grant or lifetime is invalid, if the name or id is taken, or if there are
/// already [`TOKENS_MAX`] tokens.
fn validate_new_token(
    tx: &Transaction<'_>,
    id: TokenId,
    name: &str,
    grant: &Grant,
    ttl_ms: u64,
) -> Result<LogicalTime, CommandError> {
    check_name(name).map_err(AccessRefusal::InvalidToken)?;
    grant.check().map_err(AccessRefusal::InvalidToken)?;
    if !(TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(AccessRefusal::InvalidLifetime { ttl_ms, min_ms: TTL_MS_MIN }.into());
    }

    if let Some((existing, _)) =
        tx.index.access.iter().find(|(existing, row)| **existing == id || row.name == name)
    {
        return Err(
            AccessRefusal::TokenExists { name: name.to_owned(), existing: *existing }.into()
        );
    }

    if tx.index.logins.get(id).is_some() {
        return Err(login::id_taken(id));
    }

    if tx.index.access.values().filter(|row| row.identity.is_none()).count() >= TOKENS_MAX {
        return Err(AccessRefusal::TooManyTokens { max: TOKENS_MAX }.into());
    }

    Ok(tx.time.plus(Duration::from_millis(ttl_ms)))
}

/// Stores a new or changed API token, and schedules its expiry.
pub(super) fn put_token(tx: &mut Transaction<'_>, id: TokenId, row: ApiTokenRow) {
    if let Some(former) = tx.index.access.get(&id) {
        timeline::delete(&mut tx.overlay, TimerKind::ApiToken, former.expires, &id.0);
    }
    access::put(&mut tx.overlay, id, &row);
    timeline::put(&mut tx.overlay, TimerKind::ApiToken, row.expires, &id.0);
    tx.index.access.insert(id, row);
}

/// Moves the expiry of each token and login by the size that the jump in `clock` had when it was
/// created.
pub(super) fn postpone_expiries(tx: &mut Transaction<'_>, clock: &ClusterClock) {
    for (id, row) in tx.index.access.clone() {
        for login_id in tx.index.logins.of_owner(id) {
            let Some(login) = tx.index.logins.get(login_id) else { continue };
            let expires = login.expires.plus(clock.jump_at(login.created));
            if expires != login.expires {
                tx.index.logins.delete(&mut tx.overlay, login_id);
                tx.index.logins.put(&mut tx.overlay, login_id, StoredLogin { expires, ..login });
            }
        }

        let expires = row.expires.plus(clock.jump_at(row.created));
        if expires != row.expires {
            put_token(tx, id, ApiTokenRow { expires, ..row });
        }
    }
}

/// Checks that the token of `actor`, if it has one, is not suspended at `time` by a jump of the
/// masters' clocks. Unlike an expired token, a suspended one keeps the work that it has started.
///
/// Fails with `Denied` otherwise.
pub(super) fn require_not_suspended(
    index: &Index,
    time: LogicalTime,
    actor: &Actor,
) -> Result<(), CommandError> {
    let row = actor.token.and_then(|id| index.access.get(&id));
    if !row.is_some_and(|row| index.clock.suspends(row.created, row.expires, time)) {
        return Ok(());
    }
    Err(AccessRefusal::TokenSuspended { name: actor.name.clone() }.into())
}

/// Deletes the tokens `ids`, and ends their work under the name `by`. If one of them is an
/// admin's, also deletes all join tokens (ADR 28).
///
/// Fails only on a storage error.
pub(super) fn revoke(
    tx: &mut Transaction<'_>,
    ids: &[TokenId],
    by: &str,
) -> Result<(), StoreError> {
    let mut rows = ids.iter().filter_map(|id| tx.index.access.get(id));
    let has_admin = rows.any(|row| row.grant.role == Role::Admin);
    if has_admin {
        super::master::delete_all_join_tokens(tx)?;
    }

    for id in ids {
        delete_token(tx, *id);
        super::automation::cancel_unclaimed(tx, *id)?;
    }
    workflow::interrupt_denied(tx)?;

    // End the open jobs that were started with these tokens.
    let ids: BTreeSet<TokenId> = ids.iter().copied().collect();
    let token_jobs =
        tx.index.open.iter().filter(|(_, open)| {
            open.token.is_some_and(|id| ids.contains(&id)) && !open.is_killed()
        });
    let token_jobs: Vec<JobId> = token_jobs.map(|(jid, _)| *jid).collect();
    for jid in token_jobs {
        batch::kill_deferred(tx, jid, by);
    }
    Ok(())
}

/// Keeps further minions from starting the jobs that `grants`, the new permissions of some tokens,
/// do not allow to those tokens. The jobs end under the name `by`.
///
/// Fails only on a storage error.
pub(super) fn kill_disallowed_jobs(
    tx: &mut Transaction<'_>,
    grants: &BTreeMap<TokenId, Grant>,
    by: &str,
) -> Result<(), StoreError> {
    let mut disallowed = Vec::new();
    for (jid, open) in &tx.index.open {
        let Some(grant) = open.token.and_then(|id| grants.get(&id)) else { continue };
        if open.is_killed() || (open.waiting.is_empty() && open.queued.is_empty()) {
            continue;
        }
        let Some((job, targets)) = load_job(&tx.overlay, *jid)? else { continue };

        // With `may_run_anything`, a job skips the further checks for stock minions.
        let names = targets.iter().map(|ordinal| tx.minion_id(Ordinal(ordinal)));
        let claims_too_much = job.may_run_anything && !grant.allows_any_command(names);
        if claims_too_much || may_open_job(&tx.overlay, tx.index, grant, "", job)?.is_err() {
            disallowed.push(*jid);
        }
    }

    for jid in disallowed {
        batch::kill_deferred(tx, jid, by);
    }
    Ok(())
}

/// Deletes an API token with its expiry timer and its logins, if the token exists.
fn delete_token(tx: &mut Transaction<'_>, id: TokenId) {
    let Some(row) = tx.index.access.remove(&id) else { return };
    access::delete(&mut tx.overlay, id);
    timeline::delete(&mut tx.overlay, TimerKind::ApiToken, row.expires, &id.0);
    for login in tx.index.logins.of_owner(id) {
        tx.index.logins.delete(&mut tx.overlay, login);
    }
}

/// Deletes an API token whose expiry timer has fired. `subject` is the encoded token id.
///
/// Fails if `subject` is malformed.
pub(super) fn expire(tx: &mut Transaction<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let id = access::parse_id(subject)?;
    delete_token(tx, id);
    super::automation::cancel_unclaimed(tx, id)?;
    workflow::interrupt_denied(tx)
}

/// Deletes all tokens, users and logins. This happens when a backup is restored as a new cluster.
pub(super) fn delete_all_tokens(tx: &mut Transaction<'_>) {
    let all: Vec<TokenId> = tx.index.access.keys().copied().collect();
    for id in all {
        delete_token(tx, id);
    }
}

/// Checks whether `actor`, the user or API token behind a request, may run `command` at `time`.
///
/// For a job, every function that the job calls is checked against every targeted minion. An actor
/// that may run a job may also pause or kill it.
///
/// The inner result is the decision, which is the same on every replica. The outer result fails if
/// this replica's tables cannot be read.
pub(crate) fn authorize(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: &Actor,
    command: &Command,
) -> Result<Result<(), CommandError>, StoreError> {
    if let Err(refused) = require_not_suspended(index, time, actor) {
        return Ok(Err(refused));
    }
    let granted = match current_grant(index, time, actor) {
        Ok(granted) => granted,
        Err(refused) => return Ok(Err(refused)),
    };

    let require_admin = || granted.require(&actor.name, Role::Admin);
    let verdict = match command {
        Command::Job(JobCommand::Open { job } | JobCommand::OpenBatch { job, .. }) => {
            match job.decode_unverified() {
                // Opening the job will reject it, because it cannot be decoded.
                Err(_) => require_admin(),
                Ok(job) => may_open_job(read, index, &granted, &actor.name, job)?,
            }
        }
        Command::Job(
            JobCommand::Pause { jid, .. }
            | JobCommand::End { jid, .. }
            | JobCommand::GiveUp { jid, .. },
        ) => {
            if index.automations.rollouts.contains_key(jid) {
                return Ok(rollout::may_control(index, &granted, actor, *jid));
            }
            if let Some(open) = workflow::find(index, *jid) {
                return Ok(workflow::may_control(&granted, actor, open));
            }
            match load_job(read, *jid)? {
                Some((job, targets)) => may_run_job(index, &granted, &actor.name, &job, &targets),
                // Applying the command will report that the job does not exist.
                None => granted.require(&actor.name, Role::Operator),
            }
        }
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        )
        | Command::Tick
        | Command::Clock(_)
        | Command::Key(_)
        | Command::Minion(_)
        | Command::Mine(_)
        | Command::Master(_)
        | Command::Settings(_)
        | Command::Level { .. }
        | Command::Secret(_)
        | Command::Pillar(_)
        | Command::Access(_) => require_admin(),
        Command::Webhook(_) | Command::Saved(_) | Command::Gateway(_) | Command::Repair(_) => {
            require_admin()
        }
        Command::Event(crate::command::EventCommand::Send { tag, .. }) => {
            granted.may_send_event(&actor.name, tag)
        }
        Command::Automation(command) => {
            super::automation::authorize(&granted, &actor.name, command)
        }
        Command::Freeze(command) => super::freeze::authorize(index, &granted, &actor.name, command),
        Command::Files(command) => super::files::authorize(&granted, &actor.name, command),
        // A master uses this command to report what an actor did or attempted. That is recorded
        // regardless of the actor's role.
        Command::Audit(_) => Ok(()),
    };

    Ok(verdict.map_err(CommandError::Denied))
}

/// Checks whether `granted`, the permissions of `caller`, allow opening `job`. The results are
/// those of [`authorize`].
pub(super) fn may_open_job(
    read: &impl Read,
    index: &Index,
    granted: &Grant,
    caller: &str,
    job: Job,
) -> Result<Result<(), Denied>, StoreError> {
    // A job that kills another job needs the permission to run that other job.
    Ok(match job_killed_by(read, &job)? {
        Some(killed_job) => {
            let killed_job = Job { unmatched: job.unmatched, ..killed_job };
            may_run_job(index, granted, caller, &killed_job, &job.targets)
        }
        None => may_run_job(index, granted, caller, &job, &job.targets),
    })
}

/// Checks the job's own call and each nested call against all minions that the job names. These are
/// the `ordinals`, which are the numbers of known minions, and the listed ids that matched no
/// minion.
fn may_run_job(
    index: &Index,
    granted: &Grant,
    caller: &str,
    job: &Job,
    ordinals: &RoaringBitmap,
) -> Result<(), Denied> {
    let names = || {
        ordinals
            .iter()
            .map(|ordinal| index.names.get(&Ordinal(ordinal)))
            .chain(job.unmatched.iter().map(Some))
    };

    job.calls().iter().try_for_each(|call| granted.may_run(caller, call, names()))
}

/// Returns the permissions of `actor` at `time`. An actor without a token has those of its role.
///
/// Fails with `Denied` if the actor's token has expired or was revoked.
pub(super) fn current_grant(
    index: &Index,
    time: LogicalTime,
    actor: &Actor,
) -> Result<Grant, CommandError> {
    let Some(id) = actor.token else {
        return Ok(Grant::from_role(actor.role));
    };

    let expired =
        || CommandError::Access(AccessRefusal::TokenEnded { token: id, name: actor.name.clone() });

    index
        .access
        .get(&id)
        .filter(|row| time < row.expires)
        .map(|row| row.grant.clone())
        .ok_or_else(expired)
}

/// Returns the job that `job` is meant to kill on its minions. Returns `None` if `job` does not
/// kill a job, or if that job is not in the tables.
fn job_killed_by(read: &impl Read, job: &Job) -> Result<Option<Job>, StoreError> {
    Ok(match job.excerpt.killed_job {
        Some(jid) => load_job(read, jid)?.map(|(job, _)| job),
        None => None,
    })
}

/// Returns the stored job `jid` and the ordinals (numeric ids) of its targeted minions, if the job
/// exists.
fn load_job(read: &impl Read, jid: JobId) -> Result<Option<(Job, RoaringBitmap)>, StoreError> {
    let Some(row) = job::get(read, jid)? else { return Ok(None) };
    let job = job::decode_job(jid, &row.job)?;
    Ok(Some((job, row.expected)))
}
