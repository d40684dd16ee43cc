//! Reads the accounts of stored bytes, and compares them with their quotas.

use crate::command::{AccessCommand, Command, LoginOwner, Proposal};
use crate::error::StoreError;
use crate::index::Index;
use crate::machine;
use crate::quota::{Account, Allowance, OverQuota, quota_in_effect};
use crate::table::{job, returns, webhook};
use crate::tables::Tables;
use saltern_wire::access::Role;
use saltern_wire::event::Origin;
use saltern_wire::job::ReturnVerdict;
use saltern_wire::{JobId, Ordinal};
use std::cmp::Reverse;

/// The two largest usages among the accounts of each kind, in bytes and in descending order. An
/// account cannot raise the second on its own, and idle accounts do not lower it.
#[derive(Default)]
struct RunnersUp {
    minions: [u64; 2],
    tokens: [u64; 2],
    webhooks: [u64; 2],
}

impl Tables {
    /// Returns the account that pays for all of `proposal`, or `None` if no single account does.
    pub fn account_of(&self, proposal: &Proposal) -> Option<Account> {
        machine::quota::account_of(&self.live().index, proposal)
    }

    /// Returns the extent to which a quota restricts `proposal`.
    pub fn allowance_of(&self, proposal: &Proposal) -> Allowance {
        let Command::Access(AccessCommand::LogIn { owner, login: Some(_) }) = &proposal.command
        else {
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

    /// Returns the bytes that count against the quota of `account`.
    pub fn used_bytes(&self, account: &Account) -> u64 {
        self.live().index.accounts.used_bytes(account)
    }

    /// Checks that `account` may make a write with this `allowance`, if `in_flight_bytes` of its
    /// writes are not applied yet. `spare_bytes` gives the masters' disk space above their
    /// reserves, and is called only for a large account.
    ///
    /// Fails if the account has reached its limit. The size of the write itself plays no part, so
    /// an account that is refused is also among those that [`Self::over_quota`] reports.
    pub fn check_quota(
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

        // Nearly every write passes one of these checks, which need not look at other accounts.
        if used_bytes < allowance.limit(quota_in_effect(setting, 0, 0)) {
            return Ok(());
        }
        let spare_bytes = spare_bytes();
        if used_bytes < allowance.limit(quota_in_effect(setting, spare_bytes, 0)) {
            return Ok(());
        }

        let index = &self.live().index;
        let quota = quota_in_effect(setting, spare_bytes, RunnersUp::of(index).bytes_for(account));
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

            let mut over = Vec::new();
            for (account, used_bytes) in index.accounts.iter() {
                let setting = setting_of(index, account);
                let quota = quota_in_effect(setting, spare_bytes, runners_up.bytes_for(account));
                if used_bytes < quota {
                    continue;
                }

                let exists = match account {
                    Account::Minion(ordinal) => index.accepted.contains(ordinal.0),
                    Account::Token(id) => index.access.contains_key(id),
                    Account::Webhook(name) => webhook::get(&live.kv, name)?.is_some(),
                };
                if exists {
                    over.push(describe(index, account, used_bytes, quota));
                }
            }

            over.sort_by_key(|over| Reverse(over.used_bytes));
            Ok(over)
        })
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
            };
            *second = used_bytes.clamp(*second, *first);
            *first = used_bytes.max(*first);
        }
        found
    }

    /// Returns the second-largest usage among the accounts of the same kind as `account`.
    fn bytes_for(&self, account: &Account) -> u64 {
        match account {
            Account::Minion(_) => self.minions[1],
            Account::Token(_) => self.tokens[1],
            Account::Webhook(_) => self.webhooks[1],
        }
    }
}

/// Returns the value of the setting that limits `account`, in bytes.
fn setting_of(index: &Index, account: &Account) -> u64 {
    match account {
        Account::Minion(_) => index.settings.minion_quota_bytes,
        Account::Token(_) => index.settings.token_quota_bytes,
        Account::Webhook(_) => index.settings.webhook_quota_bytes,
    }
}

fn describe(index: &Index, account: &Account, used_bytes: u64, quota_bytes: u64) -> OverQuota {
    let name = match account {
        Account::Minion(ordinal) => {
            index.names.get(ordinal).map_or_else(|| ordinal.to_string(), ToString::to_string)
        }
        Account::Token(id) => {
            index.access.get(id).map_or_else(|| id.to_string(), |row| row.name.clone())
        }
        Account::Webhook(name) => name.clone(),
    };

    let is_lowered = quota_bytes < setting_of(index, account);
    OverQuota { account: account.clone(), name, used_bytes, quota_bytes, is_lowered }
}
