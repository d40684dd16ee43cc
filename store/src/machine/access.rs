//! Who may do what, and the tokens that say so.
//!
//! **Invariants.** A command's permission is checked again here, against the grant that the truth
//! holds at its position in the log. A token revoked in an earlier entry has no effect, even if the
//! master that took the command allowed it, and every replica refuses alike. Without a grant
//! nothing is allowed. Only admins change anything other than jobs.
//!
//! **It refuses** to trust the sender that a command names (a job's user): only the proposal's
//! actor counts.

use super::{Stop, Tx, batch};
use crate::command::{AccessCommand, Command, CommandError, JobCommand, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::access::{self, AccessRow};
use crate::table::job;
use crate::table::overlay::Read;
use crate::table::timeline::{self, Due};
use roaring::RoaringBitmap;
use saltern_wire::access::{Actor, Denied, Grant, Role, TokenId, check_name};
use saltern_wire::crypto::Signed;
use saltern_wire::job::Job;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::time::Duration;

/// Most tokens at a time: all of them stand in memory.
const TOKENS_MAX: usize = 1024;

/// Longest life of a token, in milliseconds: a year and a day. Tokens that never expire get
/// forgotten.
pub(crate) const TTL_MS_MAX: u64 = 366 * 24 * 3600 * 1000;

/// Longest time that a session of the page is remembered for after its operator signed out of it.
const SESSION_MAX: Duration = Duration::from_secs(24 * 3600);

/// Shortest life of a token, in milliseconds: logical time is a second off at worst.
const TTL_MS_MIN: u64 = 1000;

pub(super) fn apply(
    tx: &mut Tx<'_>,
    command: &AccessCommand,
    actor: Option<&Actor>,
) -> Result<Reply, Stop> {
    match command {
        AccessCommand::Create { id, public_key, name, grant, ttl_ms } => {
            let expires = create(tx, *id, name, grant, *ttl_ms)?;
            let created_by =
                actor.map_or_else(|| format!("master {}", tx.by), |actor| actor.name.clone());
            let row = AccessRow {
                public_key: *public_key,
                name: name.clone(),
                grant: grant.clone(),
                created: tx.time,
                created_by,
                expires,
            };

            access::put(&mut tx.over, *id, &row);
            timeline::put(&mut tx.over, Due::Access, expires, &id.0);
            tx.index.access.insert(*id, row);
            Ok(Reply::Token { expires })
        }
        AccessCommand::Revoke { id } => {
            if !tx.index.access.contains_key(id) {
                return Err(CommandError::NotFound(format!(
                    "there is no token {id}: it has ended, or was revoked; \
                     `saltern token list` shows those there are"
                ))
                .into());
            }

            forget(tx, *id);
            let by = actor.map_or_else(|| format!("master {}", tx.by), |actor| actor.name.clone());
            let opened = tx
                .index
                .open
                .iter()
                .filter(|(_, open)| open.token == Some(*id) && !open.is_killed());
            let opened: Vec<JobId> = opened.map(|(jid, _)| *jid).collect();
            opened.into_iter().for_each(|jid| batch::revoke(tx, jid, &by));
            Ok(Reply::Done)
        }
        AccessCommand::SignOut { session, until } => {
            if until.since(tx.time) > SESSION_MAX {
                return Err(CommandError::Invalid(format!("no session lasts until {until}")).into());
            }
            timeline::put(&mut tx.over, Due::Session, *until, session);
            Ok(Reply::Done)
        }
    }
}

/// Checks a token that is to be made; gives its end.
fn create(
    tx: &Tx<'_>,
    id: TokenId,
    name: &str,
    grant: &Grant,
    ttl_ms: u64,
) -> Result<LogicalTime, CommandError> {
    let invalid =
        |error: saltern_wire::access::AccessError| CommandError::Invalid(error.to_string());
    check_name(name).map_err(invalid)?;
    grant.check().map_err(invalid)?;
    if !(TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(CommandError::Invalid(format!(
            "a token for {ttl_ms} ms: it needs {TTL_MS_MIN} to {TTL_MS_MAX} (366 days)"
        )));
    }

    if let Some((held, _)) =
        tx.index.access.iter().find(|(held, row)| **held == id || row.name == name)
    {
        return Err(CommandError::Conflict(format!(
            "the token {held} has the name {name:?} or this id already: take another name, \
             or revoke that one first"
        )));
    }

    if tx.index.access.len() >= TOKENS_MAX {
        return Err(CommandError::Limit(format!(
            "there are {TOKENS_MAX} tokens: revoke some that are unused"
        )));
    }

    Ok(tx.time.plus(Duration::from_millis(ttl_ms)))
}

fn forget(tx: &mut Tx<'_>, id: TokenId) {
    let Some(row) = tx.index.access.remove(&id) else { return };
    access::delete(&mut tx.over, id);
    timeline::delete(&mut tx.over, Due::Access, row.expires, &id.0);
}

/// A token's time is over. Used by ticks.
pub(super) fn expire(tx: &mut Tx<'_>, subject: &[u8]) -> Result<(), StoreError> {
    forget(tx, access::parse_id(subject)?);
    Ok(())
}

/// Every token ends. Used when another cluster comes out of a backup.
pub(super) fn drop_all(tx: &mut Tx<'_>) {
    let all: Vec<TokenId> = tx.index.access.keys().copied().collect();
    all.into_iter().for_each(|id| forget(tx, id));
}

/// Whether `actor` may have `command` carried out at `time`. Every function that a job runs is
/// checked; an actor that may run a job may end it. The outer error is this machine's, the inner
/// one the truth's.
pub(crate) fn permit(
    read: &impl Read,
    index: &Index,
    time: LogicalTime,
    actor: &Actor,
    command: &Command,
) -> Result<Result<(), CommandError>, StoreError> {
    let granted = match granted(index, time, actor) {
        Ok(granted) => granted,
        Err(refused) => return Ok(Err(refused)),
    };

    let may_run = |job: &Job, ordinals: &RoaringBitmap| {
        let names = || {
            ordinals
                .iter()
                .map(|ordinal| index.names.get(&Ordinal(ordinal)))
                .chain(job.unmatched.iter().map(Some))
        };

        [job.invocation()]
            .iter()
            .chain(&job.nested)
            .try_for_each(|call| granted.may_run(&actor.name, call, names()))
    };

    let admin = || granted.require(&actor.name, Role::Admin);
    let verdict = match command {
        Command::Job(JobCommand::Open { job } | JobCommand::OpenBatch { job, .. }) => match job
            .peek()
        {
            // An unreadable job is refused when it is opened.
            Err(_) => admin(),
            Ok(job) => match ends(read, &job)? {
                Some(ended) => may_run(&Job { unmatched: job.unmatched, ..ended }, &job.targets),
                None => may_run(&job, &job.targets),
            },
        },
        Command::Job(JobCommand::Pause { jid, .. } | JobCommand::End { jid, .. }) => {
            match held(read, *jid)? {
                Some((job, expected)) => may_run(&job, &expected),
                // That there is none is for apply to say.
                None => granted.require(&actor.name, Role::Operator),
            }
        }
        Command::Job(
            JobCommand::Accept { .. } | JobCommand::Record { .. } | JobCommand::Deliver { .. },
        )
        | Command::Tick
        | Command::Key(_)
        | Command::Minion(_)
        | Command::Mine(_)
        | Command::Master(_)
        | Command::Settings(_)
        | Command::Level { .. }
        | Command::Secret(_)
        | Command::Pillar(_)
        | Command::Access(_) => admin(),
        Command::Files(command) => super::files::permit(&granted, &actor.name, command),
        // The master reports what an actor did or tried: that is recorded whatever the actor's
        // role.
        Command::Audit(_) => Ok(()),
    };

    Ok(verdict.map_err(|denied: Denied| CommandError::Denied(denied.to_string())))
}

/// What `actor` was given, if that is still good.
fn granted(index: &Index, time: LogicalTime, actor: &Actor) -> Result<Grant, CommandError> {
    let Some(id) = actor.token else {
        return Ok(Grant::of(actor.role));
    };

    let ended = || {
        CommandError::Denied(format!(
            "the token {id} ({}) has ended or was revoked: ask an admin for another one",
            actor.name
        ))
    };

    index
        .access
        .get(&id)
        .filter(|row| time < row.expires)
        .map(|row| row.grant.clone())
        .ok_or_else(ended)
}

/// The job that `job` ends on its minions, if it does that and the truth holds that one.
fn ends(read: &impl Read, job: &Job) -> Result<Option<Job>, StoreError> {
    let named = job.invocation().killed_job().and_then(|text| text.parse::<JobId>().ok());
    Ok(match named {
        Some(jid) => held(read, jid)?.map(|(job, _)| job),
        None => None,
    })
}

fn held(read: &impl Read, jid: JobId) -> Result<Option<(Job, RoaringBitmap)>, StoreError> {
    let Some(row) = job::get(read, jid)? else { return Ok(None) };
    let job = peek(jid, &row.job)?;
    Ok(Some((job, row.expected)))
}

fn peek(jid: JobId, job: &Signed<Job>) -> Result<Job, StoreError> {
    job.peek().map_err(|error| StoreError::corrupt(format!("the job {jid}"), error))
}
