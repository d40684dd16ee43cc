//! The rows of the accounts of stored bytes, and the meter that measures what a command writes.
//!
//! A row holds the bytes that one account was charged in one period for data of one [`Lifetime`].
//! Retention deletes whole ranges without reading them, so a charge is not released row by row. It
//! is released when the retention time of its data has passed since its period.
//!
//! A row's key consists of the lifetime's code, the start of the period and the account. The
//! charges that are due are therefore the first rows of each lifetime.

use crate::error::StoreError;
use crate::kv::{Direction, Key, KeyRange, Table};
use crate::quota::Account;
use crate::table::overlay::{Overlay, Read};
use saltern_wire::id::TokenId;
use saltern_wire::{LogicalTime, Ordinal, cast};
use std::collections::BTreeMap;

/// The estimated space that the storage engine needs for a row besides its key and value, in bytes.
const ROW_OVERHEAD_BYTES: usize = 16;

/// The time for which data stays on a master's disk. The discriminants are persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// The data stays until the minion replaces it, or until the minion's key is deleted.
    Minion = 0,
    /// The data expires with jobs.
    Job = 1,
    /// The data expires with events.
    Event = 2,
    /// The data is a stored response.
    Response = 3,
    /// The data is an entry of the audit log.
    Audit = 4,
    /// The data only passes through the Raft log, or its table has a limit of its own.
    Log = 5,
}

impl Lifetime {
    /// All lifetimes, in the order of their discriminants.
    pub(crate) const ALL: [Self; 6] =
        [Self::Minion, Self::Job, Self::Event, Self::Response, Self::Audit, Self::Log];

    /// Returns the lifetime of the row `key` of `table` that `account` has written, or `None` if
    /// the row is free of charge.
    pub(super) fn of(table: Table, key: &[u8], account: &Account) -> Option<Self> {
        match table {
            // Each host that uses a shared list is charged for it separately.
            Table::Facts if super::packages::is_list(super::subject(key)) => None,
            Table::Facts | Table::Mine if matches!(account, Account::Minion(_)) => {
                Some(Self::Minion)
            }
            Table::Jobs
            | Table::OpenJobs
            | Table::JobEnds
            | Table::Progress
            | Table::Returns
            | Table::Parts
            | Table::Conflicts
            | Table::Orphans
            | Table::Automations => Some(Self::Job),
            Table::Events => Some(Self::Event),
            Table::Requests if super::subject(key).len() == super::audit::SUBJECT_BYTES => {
                Some(Self::Audit)
            }
            Table::Requests => Some(Self::Response),
            Table::Facts
            | Table::Mine
            | Table::Keys
            | Table::Denied
            | Table::Minions
            | Table::Masters
            | Table::Tokens
            | Table::Environments
            | Table::Pillar
            | Table::Webhooks => Some(Self::Log),

            // Counters do not grow, and a timer is small beside the row that it belongs to.
            Table::Meta | Table::Timeline | Table::Accounts => None,
            // These tables are not part of the replicated state.
            Table::Log
            | Table::LogMeta
            | Table::StatisticsFine
            | Table::StatisticsCoarse
            | Table::StatisticsHosts
            | Table::StatisticsSchemas
            | Table::StatisticsFeed
            | Table::StatisticsMeta => None,
        }
    }
}

/// The bytes that have been written for one account and are not charged yet.
pub(crate) struct Meter {
    pub(crate) account: Account,
    /// The bytes that the account has put into the current log entry.
    pub(crate) sent_bytes: u64,
    /// The growth of the account's data for each lifetime, in bytes.
    pub(crate) growth: [i64; Lifetime::ALL.len()],
    /// An error in reading a row that was replaced.
    pub(crate) failure: Option<StoreError>,
}

impl Meter {
    pub(crate) fn new(account: Account, sent_bytes: usize) -> Self {
        Self { account, sent_bytes: sent_bytes as u64, growth: Default::default(), failure: None }
    }

    /// Adds `bytes`, which may be negative, to the growth of the data with this `lifetime`.
    pub(crate) fn add(&mut self, lifetime: Lifetime, bytes: i64) {
        self.growth[lifetime as usize] += bytes;
    }
}

/// Returns the bytes that are charged for a row with this `key` and `value`, or 0 without a value.
pub(super) fn row_bytes(key: &[u8], value: Option<&[u8]>) -> i64 {
    value.map_or(0, |value| cast::saturating(key.len() + value.len() + ROW_OVERHEAD_BYTES))
}

/// The content of one row: the bytes that an account was charged in one period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Charge {
    period: LogicalTime,
    bytes: u64,
}

/// The summary of one account's rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Balance {
    used_bytes: u64,
    /// The newest row of each lifetime, so that charging a return reads nothing.
    newest: [Option<Charge>; Lifetime::ALL.len()],
}

/// The usage of all accounts that have rows, which the index holds in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Accounts(BTreeMap<Account, Balance>);

impl Accounts {
    /// Adds up the rows of all accounts.
    ///
    /// Fails if a row cannot be read or is malformed.
    pub(crate) fn load(read: &impl Read) -> Result<Self, StoreError> {
        let mut accounts = Self::default();
        let rows = read.scan(Table::Accounts, &KeyRange::all(), Direction::Forward, usize::MAX)?;
        for (key, row) in rows {
            let (lifetime, account, charge) = parse(&key, &row)?;
            let balance = accounts.0.entry(account).or_default();
            balance.used_bytes += charge.bytes;
            balance.newest[lifetime as usize] = Some(charge);
        }
        Ok(accounts)
    }

    /// Returns the bytes that count against the quota of `account`.
    pub(crate) fn used_bytes(&self, account: &Account) -> u64 {
        self.0.get(account).map_or(0, |balance| balance.used_bytes)
    }

    /// Iterates over the accounts and the bytes that they use.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Account, u64)> {
        self.0.iter().map(|(account, balance)| (account, balance.used_bytes))
    }

    /// Adds `bytes` to the row of `account` for `lifetime` and `period`. A negative amount lowers
    /// the row, and deletes it at zero. That is only valid for [`Lifetime::Minion`].
    ///
    /// Fails if the row cannot be read.
    pub(crate) fn add(
        &mut self,
        overlay: &mut Overlay,
        account: &Account,
        lifetime: Lifetime,
        period: LogicalTime,
        bytes: i64,
    ) -> Result<(), StoreError> {
        let key = key(lifetime, period, account);
        let balance = self.0.entry(account.clone()).or_default();
        let newest = &mut balance.newest[lifetime as usize];

        // A charge goes to an earlier period only after the length of periods has changed.
        let is_newest = newest.is_none_or(|newest| newest.period <= period);
        let before = if is_newest {
            newest.filter(|newest| newest.period == period).map_or(0, |newest| newest.bytes)
        } else {
            overlay.get(Table::Accounts, &key)?.map_or(Ok(0), |row| parse_bytes(&key, &row))?
        };

        let after = before.saturating_add_signed(bytes);
        if is_newest {
            *newest = (after > 0).then_some(Charge { period, bytes: after });
        }
        balance.used_bytes = balance.used_bytes - before + after;
        if balance.used_bytes == 0 {
            self.0.remove(account);
        }

        if after > 0 {
            overlay.put(Table::Accounts, key, after.to_be_bytes());
        } else if before > 0 {
            overlay.delete(Table::Accounts, key);
        }
        Ok(())
    }

    /// Releases up to `limit` of the oldest charges for `lifetime` whose periods began before
    /// `cutoff`.
    ///
    /// Fails if the table cannot be read.
    pub(crate) fn release_before(
        &mut self,
        overlay: &mut Overlay,
        lifetime: Lifetime,
        cutoff: LogicalTime,
        limit: usize,
    ) -> Result<(), StoreError> {
        let start = super::key(&[&[lifetime as u8]]);
        let end = super::key(&[&[lifetime as u8], &cutoff.unix_micros().to_be_bytes()]);
        let due = KeyRange::between(&*start, end);
        let rows = overlay.scan(Table::Accounts, &due, Direction::Forward, limit)?;
        let Some((last, _)) = rows.last() else { return Ok(()) };

        for (key, row) in &rows {
            // A bad row was never counted.
            let Ok((_, account, charge)) = parse(key, row) else { continue };
            let Some(balance) = self.0.get_mut(&account) else { continue };
            balance.used_bytes = balance.used_bytes.saturating_sub(charge.bytes);
            balance.newest[lifetime as usize].take_if(|newest| newest.period == charge.period);
            if balance.used_bytes == 0 {
                self.0.remove(&account);
            }
        }

        let released = KeyRange::between(start, [last.as_slice(), &[0]].concat());
        overlay.delete_range(Table::Accounts, released);
        Ok(())
    }
}

/// Checks that a row of the table of accounts is well-formed.
pub(super) fn check(key: &[u8], row: &[u8]) -> Result<(), StoreError> {
    parse(key, row).map(drop)
}

fn key(lifetime: Lifetime, period: LogicalTime, account: &Account) -> Key {
    let mut key = super::key(&[&[lifetime as u8], &period.unix_micros().to_be_bytes()]);
    push_owner(&mut key, account);
    key
}

fn push_owner(key: &mut Key, account: &Account) {
    let mut push = |tag: u8, id: &[u8]| {
        key.append(&[tag]);
        key.append(id);
    };
    match account {
        Account::Minion(ordinal) => push(b'm', &ordinal.0.to_be_bytes()),
        Account::Token(id) => push(b't', &id.0),
        Account::Webhook(name) => push(b'w', name.as_bytes()),
        Account::Share { minion, opener } => {
            push(b's', &minion.0.to_be_bytes());
            push_owner(key, opener);
        }
        Account::AllShares { opener } => {
            push(b'a', &[]);
            push_owner(key, opener);
        }
    }
}

fn parse(key: &[u8], row: &[u8]) -> Result<(Lifetime, Account, Charge), StoreError> {
    let parsed = parse_subject(super::subject(key));
    let (lifetime, period, account) = parsed.ok_or_else(|| super::bad_key(Table::Accounts))?;
    Ok((lifetime, account, Charge { period, bytes: parse_bytes(key, row)? }))
}

fn parse_subject(subject: &[u8]) -> Option<(Lifetime, LogicalTime, Account)> {
    let (code, rest) = subject.split_first()?;
    let (period, owner) = rest.split_first_chunk::<8>()?;
    let account = match owner.split_first()? {
        (b's', share) => {
            let (minion, opener) = share.split_first_chunk::<4>()?;
            let minion = Ordinal(u32::from_be_bytes(*minion));
            Account::Share { minion, opener: Box::new(parse_owner(opener)?) }
        }
        (b'a', opener) => Account::AllShares { opener: Box::new(parse_owner(opener)?) },
        _ => parse_owner(owner)?,
    };

    let lifetime = *Lifetime::ALL.get(usize::from(*code))?;
    Some((lifetime, LogicalTime::from_unix_micros(u64::from_be_bytes(*period)), account))
}

/// Parses the minion, token or webhook at the end of a key.
fn parse_owner(owner: &[u8]) -> Option<Account> {
    Some(match owner.split_first()? {
        (b'm', id) => Account::Minion(Ordinal(u32::from_be_bytes(id.try_into().ok()?))),
        (b't', id) => Account::Token(TokenId(id.try_into().ok()?)),
        (b'w', name) => Account::Webhook(String::from_utf8(name.to_vec()).ok()?),
        _ => return None,
    })
}

fn parse_bytes(key: &[u8], row: &[u8]) -> Result<u64, StoreError> {
    let bad = |_| super::bad_row(Table::Accounts, key, "it is not 8 bytes long");
    row.try_into().map(u64::from_be_bytes).map_err(bad)
}
