//! Charges minions, tokens and webhooks for the bytes that they make the masters store (ADR 113).
//!
//! Between [`start_meter`] and [`charge`], the overlay measures every row that is written, so a
//! command needs no code of its own to be counted. A command that carries the data of many minions
//! runs the meter once for each of them.
//!
//! An account also pays for the bytes that it has put into the log beyond the rows that they
//! became. A return for another minion's job, for example, writes no row at all.
//!
//! The meter takes the rows of facts and of the mine for those of its own account. A command that
//! changes them for another minion must do so in [`on_account_of`] or [`without_meter`].
//!
//! The work of an automation is charged to the account that has set it off: the starter of an
//! orchestration, or the sender of the event to which a rule reacts.

use super::tick::retention_cutoff;
use super::{REQUEST_RETENTION, Transaction, retention};
use crate::command::{
    AccessCommand, AutomationCommand, Command, JobCommand, MineCommand, MinionCommand, Proposal,
};
use crate::error::StoreError;
use crate::index::{Index, OpenJob};
use crate::quota::Account;
use crate::returns::KEPT_RETURN_BYTES_MAX;
use crate::table::account::{Lifetime, Meter};
use crate::table::job;
use crate::table::overlay::Read;
use crate::webhook::WebhookCommand;
use saltern_model::automation::step::Decision;
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_wire::codec::encode_as;
use saltern_wire::event::{Cause, Origin};
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, ReturnPart};
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal, cast};
use std::time::Duration;

/// The time for which bytes count that only pass through the log. The log is purged by size, so
/// this merely limits how often an account can make the masters write its quota.
const LOG_RETENTION: Duration = Duration::from_secs(3600);

/// The size in bytes that each of a minion's items takes in a log entry, besides its payload.
pub(super) const ITEM_BYTES: usize = 64;

/// The bytes that the opener of a job pays for each targeted minion. Even a minion that is over its
/// quota gets rows for the job.
const TARGET_BYTES: u64 = 256;

/// The maximum number of charges of one lifetime that one tick releases. This takes a few
/// milliseconds.
const RELEASES_PER_TICK_MAX: usize = 4096;

/// Returns the account that pays for all of `proposal`. Returns `None` for the masters' own work,
/// for a local admin, and for a command that carries the data of many minions.
pub(crate) fn account_of(index: &Index, proposal: &Proposal) -> Option<Account> {
    if let Some(actor) = &proposal.actor {
        return actor.token.map(Account::Token);
    }

    let of_minion = |minion: &MinionId| index.keys.get(minion)?.ordinal.map(Account::Minion);
    match &proposal.command {
        Command::Minion(MinionCommand::Facts { minion, .. }) => of_minion(minion),
        Command::Minion(
            MinionCommand::ScheduledRun { minion, .. }
            | MinionCommand::LastGood { minion, .. }
            | MinionCommand::Packages { minion, .. }
            | MinionCommand::TemplateAnswers { minion, .. },
        )
        | Command::Mine(MineCommand::Report { minion, .. }) => Some(Account::Minion(*minion)),
        Command::Job(JobCommand::Open { job }) => {
            // The proposing master has signed the job itself.
            let job = job.decode_unverified().ok()?;
            if job.user == STARTUP_USER {
                return job.targets.min().map(Ordinal).map(Account::Minion);
            }
            of_minion(job.peer.as_ref()?)
        }
        Command::Webhook(WebhookCommand::Deliver { name, .. }) => {
            Some(Account::Webhook(name.clone()))
        }
        Command::Access(AccessCommand::LogIn { owner, .. }) => {
            Some(Account::Token(owner.token_id()))
        }
        Command::Access(AccessCommand::LogOut { id }) => {
            index.logins.get(*id).map(|login| Account::Token(login.owner))
        }
        Command::Access(AccessCommand::SignOut { token, .. }) => token.map(Account::Token),
        Command::Automation(AutomationCommand::Step(step)) => account_of_starter(index, &step.id),
        Command::Tick
        | Command::Key(_)
        | Command::Minion(MinionCommand::Events { .. })
        | Command::Job(_)
        | Command::Mine(MineCommand::Affirm { .. })
        | Command::Master(_)
        | Command::Settings(_)
        | Command::Level { .. }
        | Command::Secret(_)
        | Command::Access(_)
        | Command::Audit(_)
        | Command::Files(_)
        | Command::Pillar(_)
        | Command::Freeze(_)
        | Command::Automation(_)
        | Command::Event(_)
        | Command::Webhook(_)
        | Command::Saved(_)
        | Command::Repair(_)
        | Command::Clock(_)
        | Command::Gateway(_) => None,
    }
}

/// Returns the account of `sender`, or `None` if it has none.
pub(crate) fn account_of_sender(index: &Index, sender: &Origin) -> Option<Account> {
    match sender {
        Origin::Minion(minion) => index.keys.get(minion)?.ordinal.map(Account::Minion),
        Origin::User(name) => {
            let (id, _) = index.access.iter().find(|(_, row)| row.name == *name)?;
            Some(Account::Token(*id))
        }
        Origin::Webhook(name) => Some(Account::Webhook(name.clone())),
        Origin::Cluster | Origin::Automation(_) => None,
    }
}

/// Returns the account that pays for the work that `cause` has led to, if one does.
fn account_of_cause(index: &Index, cause: &Cause) -> Option<Account> {
    account_of_sender(index, cause.payer.as_deref()?)
}

/// Returns the account that has started the workflow or runner call `id`, if one has.
fn account_of_starter(index: &Index, id: &AutomationId) -> Option<Account> {
    let definition = &index.automations.rows.get(id)?.automation.definition;
    let (token, cause) = if let DefinitionKind::Runner(started) = &definition.kind {
        // An operation on machines replaces its large row in every step, and has its own limits.
        if index.automations.cloud.operations.contains_key(&started.jid) {
            return None;
        }
        (started.actor.as_ref().and_then(|actor| actor.token), started.cause.as_ref())
    } else {
        let starter = &definition.workflow()?.starter;
        (starter.token(), starter.cause())
    };
    token.map(Account::Token).or_else(|| account_of_cause(index, cause?))
}

/// Runs `work`, which carries out `decision`, and charges the decision's payer for it. If an
/// account pays for the whole step, that one is charged instead.
///
/// Fails only on a storage error.
pub(super) fn charge_decision(
    tx: &mut Transaction<'_>,
    decision: &Decision,
    work: impl FnOnce(&mut Transaction<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    // A decision without actions leaves only a record in the history, which has a size limit.
    let is_charged = tx.overlay.meter.is_none() && !decision.actions.is_empty();
    let Some(account) = account_of_cause(tx.index, &decision.cause).filter(|_| is_charged) else {
        return work(tx);
    };

    start_meter(tx, account, encoded_bytes(decision));
    work(tx)?;
    charge(tx)
}

/// Starts the meter for the account that pays for `proposal`, if there is one. `sent_bytes` is its
/// length in the log, which is the same for every build.
pub(super) fn start_meter_for(tx: &mut Transaction<'_>, proposal: &Proposal, sent_bytes: usize) {
    if let Some(account) = account_of(tx.index, proposal) {
        start_meter(tx, account, sent_bytes);
    }
}

/// Returns the size that `decision` has in a log entry. A build that skips one of its fields gets
/// another size, so every new field in a decision needs a feature level.
fn encoded_bytes(decision: &Decision) -> usize {
    encode_as::<Proposal>(decision).len()
}

/// Measures the rows that are written from now on for `account`, which has put `sent_bytes` into
/// the current log entry.
pub(super) fn start_meter(tx: &mut Transaction<'_>, account: Account, sent_bytes: usize) {
    tx.overlay.meter = Some(Meter::new(account, sent_bytes));
}

/// Adds the price of the minions that `job` targets to the running meter, if there is one.
///
/// The sender of an event has not chosen the targets of a reaction. It pays for them only briefly,
/// which still limits how often it can set off a job on the whole fleet.
pub(super) fn meter_targets(tx: &mut Transaction<'_>, job: &Job) {
    let is_reaction = job.cause.as_ref().is_some_and(|cause| cause.payer.is_some());
    let lifetime = if is_reaction { Lifetime::Log } else { Lifetime::Job };
    if let Some(meter) = &mut tx.overlay.meter {
        meter.add(lifetime, cast::saturating(job.targets.len() * TARGET_BYTES));
    }
}

/// Charges the quota of `minion` for a row of `bytes` bytes, which its return for the job `jid` has
/// rewritten. The meter by itself counts only how much a row grows. Without this charge, a minion
/// could send tiny returns that make the masters rewrite a large row without limit.
///
/// Nothing is added if another account has opened the job, because that account could then use up
/// the minion's quota.
///
/// Fails only on a storage error.
pub(super) fn meter_rewrite(
    tx: &mut Transaction<'_>,
    jid: JobId,
    minion: Ordinal,
    bytes: usize,
) -> Result<(), StoreError> {
    if share_of(&tx.overlay, tx.index, jid, minion)?.is_none()
        && let Some(meter) = &mut tx.overlay.meter
    {
        meter.add(Lifetime::Log, cast::saturating(bytes));
    }
    Ok(())
}

/// Returns whether `part` is a small return for which another account has asked, and has paid with
/// the targets of its job. That account could otherwise use up the minion's quota with many jobs.
///
/// Fails only on a storage error.
pub(super) fn is_prepaid(
    tx: &Transaction<'_>,
    minion: Ordinal,
    part: &ReturnPart,
) -> Result<bool, StoreError> {
    Ok(part.body.len() <= KEPT_RETURN_BYTES_MAX
        && tx.index.open.contains_key(&part.jid)
        && share_of(&tx.overlay, tx.index, part.jid, minion)?.is_some())
}

/// Takes a return for which [`is_prepaid`] holds off the running meter.
pub(super) fn waive_return(tx: &mut Transaction<'_>) {
    if let Some(meter) = &mut tx.overlay.meter {
        meter.growth[Lifetime::Job as usize] = 0;
        meter.sent_bytes = 0;
    }
}

/// Stops the meter, if it runs, and charges its account.
///
/// Fails only on a storage error.
pub(super) fn charge(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let Some(mut meter) = tx.overlay.meter.take() else { return Ok(()) };
    if let Some(error) = meter.failure.take() {
        return Err(error);
    }

    let stored_bytes: u64 = meter.growth.iter().map(|bytes| (*bytes).max(0).unsigned_abs()).sum();
    meter.add(Lifetime::Log, cast::saturating(meter.sent_bytes.saturating_sub(stored_bytes)));

    for (lifetime, bytes) in Lifetime::ALL.into_iter().zip(meter.growth) {
        add(tx, &meter.account, lifetime, bytes)?;
    }
    Ok(())
}

/// Counts the return that the running meter has measured in the share of the opener of the job
/// `jid`, and in the sum of its shares. A small return is never dropped, so it does not count.
///
/// Fails only on a storage error.
pub(super) fn charge_share(
    tx: &mut Transaction<'_>,
    jid: JobId,
    minion: Ordinal,
) -> Result<(), StoreError> {
    let bytes = tx.overlay.meter.as_ref().map_or(0, |meter| meter.growth[Lifetime::Job as usize]);
    if bytes <= cast::saturating::<i64>(KEPT_RETURN_BYTES_MAX) {
        return Ok(());
    }

    let Some(share) = share_of(&tx.overlay, tx.index, jid, minion)? else { return Ok(()) };
    if let Account::Share { opener, .. } = &share
        && let Some(all_shares) = opener.all_shares()
    {
        add(tx, &all_shares, Lifetime::Job, bytes)?;
    }
    add(tx, &share, Lifetime::Job, bytes)
}

/// Returns the share in which a return of `minion` for the job `jid` counts. Returns `None` if the
/// job is unknown or has a bad row, or if no other account has paid for opening it.
///
/// Fails if the tables cannot be read.
pub(crate) fn share_of(
    read: &impl Read,
    index: &Index,
    jid: JobId,
    minion: Ordinal,
) -> Result<Option<Account>, StoreError> {
    let share = |token: Option<TokenId>, payer: Option<&Origin>| {
        let opener = token.map(Account::Token).or_else(|| account_of_sender(index, payer?))?;
        (opener != Account::Minion(minion))
            .then(|| Account::Share { minion, opener: Box::new(opener) })
    };
    if let Some(open) = index.open.get(&jid) {
        return Ok(share(open.token, open.payer.as_deref()));
    }

    // An opener could otherwise avoid its share by killing each job while it runs.
    let row = match job::get(read, jid) {
        Ok(Some(row)) => row,
        Ok(None) | Err(StoreError::BadRow(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    let payer = row.job.decode_unverified().ok().and_then(|job| OpenJob::payer_of(&job));
    Ok(share(row.token, payer.as_deref()))
}

/// Charges `minion` for `bytes` that the meter cannot attribute, such as its share of a row.
///
/// Fails only on a storage error.
pub(super) fn charge_minion(
    tx: &mut Transaction<'_>,
    minion: Ordinal,
    lifetime: Lifetime,
    bytes: usize,
) -> Result<(), StoreError> {
    add(tx, &Account::Minion(minion), lifetime, cast::saturating(bytes))
}

/// Runs `work`, and charges or credits `minion` for its rows, instead of the entry's own payer.
///
/// Fails only on a storage error.
pub(super) fn on_account_of(
    tx: &mut Transaction<'_>,
    minion: Ordinal,
    work: impl FnOnce(&mut Transaction<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let outer = tx.overlay.meter.replace(Meter::new(Account::Minion(minion), 0));
    let result = work(tx).and_then(|()| charge(tx));
    tx.overlay.meter = outer;
    result
}

/// Runs `work`, and neither charges nor credits the entry's payer for its rows.
pub(super) fn without_meter<T>(
    tx: &mut Transaction<'_>,
    work: impl FnOnce(&mut Transaction<'_>) -> T,
) -> T {
    let outer = tx.overlay.meter.take();
    let result = work(tx);
    tx.overlay.meter = outer;
    result
}

/// Releases the charge for the grains and the mine data of `minion`, which are being deleted.
///
/// Fails only on a storage error.
pub(super) fn forget_minion(tx: &mut Transaction<'_>, minion: Ordinal) -> Result<(), StoreError> {
    add(tx, &Account::Minion(minion), Lifetime::Minion, i64::MIN)
}

/// Releases the charges for data whose retention time has passed. The periodic `Tick` command calls
/// this.
///
/// Fails only on a storage error.
pub(super) fn release_expired(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    for lifetime in Lifetime::ALL {
        let Some(retention) = retention_of(tx.index, lifetime) else { continue };
        let Some(end) = retention_cutoff(tx, retention) else { continue };

        let cutoff = period_start(end, retention);
        let accounts = &mut tx.index.accounts;
        accounts.release_before(&mut tx.overlay, lifetime, cutoff, RELEASES_PER_TICK_MAX)?;
    }
    Ok(())
}

/// Adds `bytes` to the charge of `account` for the current period.
fn add(
    tx: &mut Transaction<'_>,
    account: &Account,
    lifetime: Lifetime,
    bytes: i64,
) -> Result<(), StoreError> {
    if bytes == 0 {
        return Ok(());
    }

    let retention = retention_of(tx.index, lifetime);
    let period = retention.map_or(LogicalTime::ZERO, |retention| period_start(tx.time, retention));

    // A bad row of the account costs only this charge, and not the write that is charged.
    tx.part(|tx| tx.index.accounts.add(&mut tx.overlay, account, lifetime, period, bytes)).map(drop)
}

/// Returns the time after which data with this `lifetime` is deleted, or `None` if it stays.
fn retention_of(index: &Index, lifetime: Lifetime) -> Option<Duration> {
    match lifetime {
        Lifetime::Minion => None,
        Lifetime::Job => Some(Duration::from_secs(index.settings.keep_jobs_seconds)),
        Lifetime::Event => Some(index.settings.event_retention()),
        Lifetime::Response => Some(REQUEST_RETENTION),
        Lifetime::Audit => Some(Duration::from_secs(index.settings.audit_keep_seconds)),
        Lifetime::Log => Some(LOG_RETENTION),
    }
}

/// Returns the start of the period that contains `time`. Periods are the buckets in which jobs and
/// events expire, so a charge is released together with its data.
fn period_start(time: LogicalTime, retention: Duration) -> LogicalTime {
    let length = retention::bucket_micros(retention);
    LogicalTime::from_unix_micros(time.unix_micros() / length * length)
}
