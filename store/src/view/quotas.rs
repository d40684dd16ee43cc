//! Reads the accounts of stored bytes, and compares them with their quotas.

use crate::command::{AccessCommand, Command, LoginOwner, Proposal};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine;
use crate::quota::{Account, Allowance, OverQuota};
use crate::table::overlay::Read;
use crate::table::{job, returns, webhook};
use crate::tables::Tables;
use saltern_model::access::Role;
use saltern_wire::event::Origin;
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::{JobId, Ordinal};
use std::cell::LazyCell;
use std::cmp::Reverse;

/// The two largest usages among the accounts of each kind, in bytes and in descending order. An
/// account cannot raise the second on its own, and idle accounts do not lower it.
#[derive(Default)]
struct RunnersUp {
    minions: [u64; 2],
    tokens: [u64; 2],
    webhooks: [u64; 2],
    /// The usage of all minions, tokens and webhooks together.
    total: u64,
}

impl Tables {
    /// Returns the account that pays for all of `proposal`, or `None` if no single account does.
    pub fn account_of(&self, proposal: &Proposal) -> Option<Account> {
        machine::quota::account_of(&self.live().index, proposal)
    }

    /// Returns the extent to which a quota restricts `proposal`.
    pub fn allowance_of(&self, proposal: &Proposal) -> Allowance {
        let owner = if let Command::Access(AccessCommand::LogIn { owner, login: Some(_) }) =
            &proposal.command
        {
            owner
        } else if let Command::Access(AccessCommand::SignOut { token: Some(id), .. }) =
            &proposal.command
        {
            // Starting a session with an API token writes nothing, so only its end can be limited.
            &LoginOwner::Token(*id)
        } else {
            return Allowance::of(proposal);
        };

        let index = &self.live().index;
        let Some(row) = index.access.get(&owner.token_id()) else { return Allowance::Unlimited };

        // A sign-in with other groups changes the user's permissions, or revokes the user.
        let has_other_groups = match owner {
            LoginOwner::User(identity) => {
                row.identity != Some(index.access_rules.relevant(identity))
            }
            LoginOwner::Token(_) => false,
        };
        if has_other_groups || row.grant.role == Role::Admin {
            Allowance::Unlimited
        } else {
            Allowance::Margin
        }
    }

    /// Returns the account of an event's `sender`, or `None` if it has none.
    pub fn account_of_sender(&self, sender: &Origin) -> Option<Account> {
        machine::quota::account_of_sender(&self.live().index, sender)
    }

    /// Returns the share in which a large return of `minion` for the job `jid` counts, or `None` if
    /// it counts only for the minion.
    ///
    /// Fails if the tables cannot be read.
    pub fn share_of(&self, jid: JobId, minion: Ordinal) -> Result<Option<Account>, StoreError> {
        self.read_checked(|live| machine::quota::share_of(&live.kv, &live.index, jid, minion))
    }

    /// Returns whether other parts of the return to which `part` of `minion` belongs are stored,
    /// and wait for the rest.
    ///
    /// Fails if the tables cannot be read.
    pub fn has_begun_return(&self, part: &ReturnPart, minion: Ordinal) -> Result<bool, StoreError> {
        let assembly = self.read_checked(|live| returns::assembly(&live.kv, part.jid, minion))?;
        Ok(assembly.is_some_and(|assembly| assembly.digest == part.digest))
    }

    /// Returns the bytes that count against the quota of `account`.
    pub fn used_bytes(&self, account: &Account) -> u64 {
        self.live().index.accounts.used_bytes(account)
    }

    /// Checks that `account` may make a write with this `allowance`, if `in_flight_bytes` of its
    /// writes are not applied yet. `spare_bytes` gives the masters' disk space above their
    /// reserves, and is called only for a large account.
    ///
    /// Fails if the account has reached its limit. An ordinary write of a token or webhook also
    /// fails if the sum of its shares has. The size of the write itself plays no part, so an
    /// account that is refused is also among those that [`Self::over_quota`] reports.
    pub fn check_quota(
        &self,
        account: &Account,
        allowance: Allowance,
        in_flight_bytes: u64,
        spare_bytes: impl FnOnce() -> u64,
    ) -> Result<(), OverQuota> {
        let spare_bytes = LazyCell::new(spare_bytes);
        self.check_account(account, allowance, in_flight_bytes, || *spare_bytes)?;

        // An opener must still be able to sign in, and to stop the jobs that fill the disks.
        if allowance == Allowance::Quota
            && let Some(all_shares) = account.all_shares()
        {
            self.check_account(&all_shares, allowance, 0, || *spare_bytes)?;
        }
        Ok(())
    }

    /// Does the work of [`Self::check_quota`] for a single account.
    fn check_account(
        &self,
        account: &Account,
        allowance: Allowance,
        in_flight_bytes: u64,
        spare_bytes: impl FnOnce() -> u64,
    ) -> Result<(), OverQuota> {
        let live = self.live();
        let used_bytes = live.index.accounts.used_bytes(account) + in_flight_bytes;
        let setting = setting_of(&live.index, account);
        drop(live);

        let quota_with =
            |spare_bytes, runner_up_bytes| account.quota(setting, spare_bytes, runner_up_bytes);

        // Nearly every write passes one of these checks, which need not look at other accounts.
        if used_bytes < allowance.limit(quota_with(0, 0)) {
            return Ok(());
        }
        let spare_bytes = spare_bytes();
        if used_bytes < allowance.limit(quota_with(spare_bytes, 0)) {
            return Ok(());
        }

        // The other accounts matter only if a lack of space lowers the quota.
        let index = &self.live().index;
        let mut quota = quota_with(spare_bytes, 0);
        if quota < quota_with(u64::MAX, 0) {
            quota = quota_with(spare_bytes, RunnersUp::of(index).bytes_for(account));
        }
        if used_bytes < allowance.limit(quota) {
            return Ok(());
        }
        Err(describe(index, account, used_bytes, quota))
    }

    /// Returns the verdict on a return of `minion` that the job `jid` does not need, or `None` if
    /// the job still lacks the minion's result.
    ///
    /// Fails if the tables cannot be read.
    pub fn verdict_on_needless_return(
        &self,
        jid: JobId,
        minion: Ordinal,
    ) -> Result<Option<ReturnVerdict>, StoreError> {
        self.read_checked(|live| {
            if live.index.open.get(&jid).is_some_and(|open| open.expects_return_from(minion)) {
                return Ok(None);
            }
            let Some(row) = job::get(&live.kv, jid)? else {
                return Ok(Some(ReturnVerdict::Orphan));
            };
            if !row.expected.contains(minion.0) {
                return Ok(Some(ReturnVerdict::Untargeted));
            }

            // A result replaces a refusal to run the job.
            let stored = returns::get(&live.kv, jid, minion)?;
            Ok(stored.filter(|stored| !stored.is_refusal()).map(|_| ReturnVerdict::Duplicate))
        })
    }

    /// Returns the accounts that have used up their quotas, largest first, if the masters have
    /// `spare_bytes` of disk space above their reserves. Owners that were revoked are left out.
    ///
    /// Fails if the tables cannot be read.
    pub fn over_quota(&self, spare_bytes: u64) -> Result<Vec<OverQuota>, StoreError> {
        self.read_checked(|live| {
            let index = &live.index;
            let runners_up = RunnersUp::of(index);
            let quota_of = |account: &Account| {
                let setting = setting_of(index, account);
                account.quota(setting, spare_bytes, runners_up.bytes_for(account))
            };
            let is_over =
                |account: &Account| index.accounts.used_bytes(account) >= quota_of(account);

            let mut over = Vec::new();
            for (account, used_bytes) in index.accounts.iter() {
                // A minion that is over its own quota is reported without its shares.
                let is_implied = matches!(
                    account,
                    Account::Share { minion, .. } if is_over(&Account::Minion(*minion))
                );
                let quota = quota_of(account);
                if used_bytes >= quota && !is_implied && exists(&live.kv, index, account)? {
                    over.push(describe(index, account, used_bytes, quota));
                }
            }

            over.sort_by_key(|over| Reverse(over.used_bytes));
            Ok(over)
        })
    }

    /// Returns up to `count` accounts that store the most, largest first. Each has a description,
    /// such as `minion web-1`, and its usage in bytes. Single shares are left out.
    pub fn largest_accounts(&self, count: usize) -> Vec<(String, u64)> {
        let index = &self.live().index;
        let is_listed = |(account, _): &(&Account, u64)| !matches!(account, Account::Share { .. });
        let mut accounts: Vec<_> = index.accounts.iter().filter(is_listed).collect();
        accounts.sort_by_key(|(_, used_bytes)| Reverse(*used_bytes));

        let label = |account: &Account| format!("{} {}", account.noun(), name_of(index, account));
        accounts.into_iter().take(count).map(|(account, bytes)| (label(account), bytes)).collect()
    }
}

impl RunnersUp {
    fn of(index: &Index) -> Self {
        let mut found = Self::default();
        for (account, used_bytes) in index.accounts.iter() {
            let [first, second] = match account {
                Account::Minion(_) => &mut found.minions,
                Account::Token(_) => &mut found.tokens,
                Account::Webhook(_) => &mut found.webhooks,
                Account::Share { .. } | Account::AllShares { .. } => continue,
            };
            *second = used_bytes.clamp(*second, *first);
            *first = used_bytes.max(*first);
            found.total += used_bytes;
        }
        found
    }

    /// Returns the usage with which that of `account` is compared: the second-largest of its kind,
    /// or the total for a sum of shares.
    fn bytes_for(&self, account: &Account) -> u64 {
        match account {
            Account::Minion(_) | Account::Share { .. } => self.minions[1],
            Account::Token(_) => self.tokens[1],
            Account::Webhook(_) => self.webhooks[1],
            Account::AllShares { .. } => self.total,
        }
    }
}

/// Returns the value of the setting that limits `account`, in bytes.
fn setting_of(index: &Index, account: &Account) -> u64 {
    match account {
        Account::Minion(_) | Account::Share { .. } => index.settings.minion_quota_bytes,
        Account::Token(_) => index.settings.token_quota_bytes,
        Account::Webhook(_) => index.settings.webhook_quota_bytes,
        Account::AllShares { .. } => u64::MAX,
    }
}

/// Returns whether the owners of `account` still exist.
fn exists(read: &impl Read, index: &Index, account: &Account) -> Result<bool, StoreError> {
    Ok(match account {
        Account::Minion(ordinal) => index.accepted.contains(ordinal.0),
        Account::Token(id) => index.access.contains_key(id),
        Account::Webhook(name) => webhook::get(read, name)?.is_some(),
        Account::Share { minion, opener } => {
            index.accepted.contains(minion.0) && exists(read, index, opener)?
        }
        Account::AllShares { opener } => exists(read, index, opener)?,
    })
}

fn describe(index: &Index, account: &Account, used_bytes: u64, quota_bytes: u64) -> OverQuota {
    let name = name_of(index, account);
    let is_lowered = quota_bytes < account.quota(setting_of(index, account), u64::MAX, 0);
    OverQuota { account: account.clone(), name, used_bytes, quota_bytes, is_lowered }
}

fn name_of(index: &Index, account: &Account) -> String {
    match account {
        Account::Minion(ordinal) => {
            index.names.get(ordinal).map_or_else(|| ordinal.to_string(), ToString::to_string)
        }
        Account::Token(id) => {
            index.access.get(id).map_or_else(|| id.to_string(), |row| row.name.clone())
        }
        Account::Webhook(name) => name.clone(),
        Account::Share { minion, opener } => {
            let minion = name_of(index, &Account::Minion(*minion));
            format!("{} on minion {minion}", name_of(index, opener))
        }
        Account::AllShares { opener } => format!("{} on all minions", name_of(index, opener)),
    }
}
