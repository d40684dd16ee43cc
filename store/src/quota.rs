//! The accounts that count what each minion, token and webhook stores, and the rules of their
//! quotas (ADR 113).
//!
//! The state machine keeps the accounts, but refuses nothing because of them. A master checks the
//! quota before it proposes, because a refused entry would still take space in the Raft log.

use crate::command::{
    AccessCommand, AutomationCommand, Command, FilesCommand, JobCommand, Proposal,
};
use crate::webhook::WebhookCommand;
use saltern_model::access::Role;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_wire::Ordinal;
use saltern_wire::id::TokenId;
use saltern_wire::limits::RETURN_BYTES_MAX;
use saltern_wire::runner::KeyChange;
use std::fmt;

/// The share of the masters' spare disk space that one account may use, as a divisor. A stored byte
/// is on the disk twice, in the log and in the tables, and a third time during a compaction.
const SPARE_DIVISOR: u64 = 4;

/// The quota below which a lack of disk space never lowers a setting, in bytes.
const LOWERED_QUOTA_BYTES_MIN: u64 = RETURN_BYTES_MAX as u64;

/// The multiple of the second-largest usage below which a lack of disk space never lowers a quota.
/// If several minions have outgrown the disks together, none is to blame, and none loses output.
const RUNNER_UP_FACTOR: u64 = 4;

/// The margin above a quota for [`Allowance::Margin`], as a divisor of the quota.
const MARGIN_DIVISOR: u64 = 8;

/// The smallest margin above a quota, in bytes. The last admitted write may use half of it.
const MARGIN_BYTES_MIN: u64 = 2 << 20;

/// The part of a minion's quota that the jobs of one other account may use, as a divisor.
const SHARE_DIVISOR: u64 = 2;

/// The multiple of the masters' spare disk space that the returns for one opener's jobs may take.
/// It is high because an honest fleet may run nearly all its jobs with one token.
const ALL_SHARES_FACTOR: u64 = 4;

/// The minion, token or webhook that is charged for stored bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Account {
    /// A native or stock minion.
    Minion(Ordinal),
    /// An API token, or a user who has signed in.
    Token(TokenId),
    /// The webhook with this name.
    Webhook(String),
    /// The part of a minion's account that holds its large returns for the jobs of one opener.
    Share {
        /// The minion that has sent the returns.
        minion: Ordinal,
        /// The token, webhook or other minion that has paid for opening the jobs.
        opener: Box<Account>,
    },
    /// The sum of an opener's shares on all minions. Only the masters' disk space limits it.
    AllShares {
        /// The token or webhook that has paid for opening the jobs.
        opener: Box<Account>,
    },
}

impl Account {
    /// Returns the word for the account's owner: `minion`, `token` or `webhook`.
    pub fn noun(&self) -> &'static str {
        match self {
            Self::Minion(_) => "minion",
            Self::Token(_) => "token",
            Self::Webhook(_) => "webhook",
            Self::Share { opener, .. } | Self::AllShares { opener } => opener.noun(),
        }
    }

    /// Returns the account that sums up the shares of this token or webhook, or `None` for any
    /// other account.
    pub(crate) fn all_shares(&self) -> Option<Self> {
        match self {
            Self::Token(_) | Self::Webhook(_) => {
                Some(Self::AllShares { opener: Box::new(self.clone()) })
            }
            Self::Minion(_) | Self::Share { .. } | Self::AllShares { .. } => None,
        }
    }

    /// Returns this account's quota in bytes. The arguments are those of [`quota_in_effect`], but
    /// for a sum of shares, `compared_bytes` is the usage of all accounts together.
    pub(crate) fn quota(&self, setting_bytes: u64, spare_bytes: u64, compared_bytes: u64) -> u64 {
        let quota = quota_in_effect(setting_bytes, spare_bytes, compared_bytes);
        match self {
            Self::Minion(_) | Self::Token(_) | Self::Webhook(_) => quota,
            Self::Share { .. } => quota / SHARE_DIVISOR,
            Self::AllShares { .. } => {
                // An opener is not to blame for disks that others have filled.
                let blameless_bytes = (compared_bytes / 2).max(LOWERED_QUOTA_BYTES_MIN);
                spare_bytes.saturating_mul(ALL_SHARES_FACTOR).max(blameless_bytes)
            }
        }
    }
}

/// The extent to which a quota restricts a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowance {
    /// The write is refused once the quota is used up.
    Quota,
    /// The write is small and important, so it is accepted for a while beyond the quota.
    Margin,
    /// The write continues a return whose first parts are stored, so the largest return still fits.
    Completion,
    /// The write is never refused.
    Unlimited,
}

impl Allowance {
    /// Returns the allowance for `proposal`, unless that is a sign-in or a sign-out. The calls of
    /// minions are checked before they are combined into a proposal, so they are unlimited here.
    pub(crate) fn of(proposal: &Proposal) -> Self {
        let role = proposal.actor.as_ref().map(|actor| actor.role);

        match &proposal.command {
            // Without an actor, a minion has asked for the job.
            Command::Job(JobCommand::Open { .. } | JobCommand::OpenBatch { .. })
                if role.is_none() =>
            {
                Self::Margin
            }
            Command::Job(JobCommand::Open { .. } | JobCommand::OpenBatch { .. })
            | Command::Event(_)
            | Command::Webhook(WebhookCommand::Deliver { .. }) => Self::Quota,

            // An admin must be able to fix anything, and every token may still revoke.
            _ if role.is_none_or(|role| role == Role::Admin) => Self::Unlimited,
            Command::Access(AccessCommand::LogOut { .. }) => Self::Unlimited,
            Command::Automation(AutomationCommand::Run(RunnerAction {
                work: RunnerWork::Keys { change: KeyChange::Reject | KeyChange::Delete, keys },
                ..
            })) if !keys.is_empty() => Self::Unlimited,

            // These stop or undo work, or record that a request was denied.
            Command::Files(FilesCommand::Advance { advance, .. }) if advance.restores.is_some() => {
                Self::Margin
            }
            Command::Job(
                JobCommand::Pause { .. } | JobCommand::End { .. } | JobCommand::GiveUp { .. },
            )
            | Command::Automation(
                AutomationCommand::ControlRollout { .. }
                | AutomationCommand::Run(RunnerAction { work: RunnerWork::Control(_), .. }),
            )
            | Command::Freeze(_)
            | Command::Audit(_) => Self::Margin,

            Command::Tick
            | Command::Key(_)
            | Command::Minion(_)
            | Command::Job(_)
            | Command::Mine(_)
            | Command::Master(_)
            | Command::Settings(_)
            | Command::Level { .. }
            | Command::Secret(_)
            | Command::Access(_)
            | Command::Files(_)
            | Command::Pillar(_)
            | Command::Automation(_)
            | Command::Webhook(_)
            | Command::Saved(_)
            | Command::Repair(_)
            | Command::Clock(_)
            | Command::Gateway(_) => Self::Quota,
        }
    }

    /// Returns the usage in bytes from which such a write is refused, under a quota of `quota`.
    pub fn limit(self, quota: u64) -> u64 {
        match self {
            Self::Quota => quota,
            Self::Margin => quota.saturating_add((quota / MARGIN_DIVISOR).max(MARGIN_BYTES_MIN)),
            Self::Completion => quota.saturating_add(RETURN_BYTES_MAX as u64 + MARGIN_BYTES_MIN),
            Self::Unlimited => u64::MAX,
        }
    }
}

/// The state of an account that has used up its quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverQuota {
    /// The account.
    pub account: Account,
    /// The id of the minion, or the name of the token or webhook. A share has both, as in
    /// `ci on minion web-1`, and the sum of shares is `ci on all minions`.
    pub name: String,
    /// The bytes that count against the quota.
    pub used_bytes: u64,
    /// The quota in effect, in bytes.
    pub quota_bytes: u64,
    /// Whether the quota is below its setting, because the masters have little disk space.
    pub is_lowered: bool,
}

impl OverQuota {
    /// Returns the action that makes the cluster accept the account's writes again.
    pub fn remedy(&self) -> String {
        let action = match (&self.account, self.is_lowered) {
            (_, true) | (Account::AllShares { .. }, _) => "give the masters more disk space",
            (Account::Minion(_) | Account::Share { .. }, false) => "raise minion_quota_bytes",
            (Account::Token(_), false) => "raise token_quota_bytes",
            (Account::Webhook(_), false) => "raise webhook_quota_bytes",
        };
        format!("wait until its data expires, or {action}")
    }
}

impl fmt::Display for OverQuota {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { account, name, used_bytes, quota_bytes, is_lowered } = self;
        let cause = if *is_lowered { ", lowered for lack of disk space" } else { "" };
        write!(
            out,
            "{} {name} has used up its quota of stored bytes ({} of {} MiB{cause})",
            account.noun(),
            used_bytes >> 20,
            quota_bytes >> 20
        )
    }
}

/// Returns the quota in bytes that applies under the setting `setting_bytes`, if the masters have
/// `spare_bytes` above their reserves, and the second-largest account of the same kind uses
/// `runner_up_bytes`.
fn quota_in_effect(setting_bytes: u64, spare_bytes: u64, runner_up_bytes: u64) -> u64 {
    let blameless_bytes = runner_up_bytes.saturating_mul(RUNNER_UP_FACTOR);
    let lowered = (spare_bytes / SPARE_DIVISOR).max(blameless_bytes);
    lowered.max(LOWERED_QUOTA_BYTES_MIN).min(setting_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_space_lowers_the_quota_only_for_an_account_far_above_all_others() {
        let quota_mib = |setting: u64, spare: u64, runner_up: u64| {
            quota_in_effect(setting << 20, spare << 20, runner_up << 20) >> 20
        };

        assert_eq!(quota_mib(1024, 100_000, 1), 1024);
        assert_eq!(quota_mib(1024, 160, 1), 40);
        assert_eq!(quota_mib(1024, 0, 1), 16, "the largest return still fits");
        assert_eq!(quota_mib(1024, 0, 50), 200, "another minion uses this much");
        assert_eq!(quota_mib(2, 160, 50), 2, "the setting is never exceeded");
    }
}
