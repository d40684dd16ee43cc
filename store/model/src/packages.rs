//! What the replicated state knows about a host's packages, and the rule for its patch status
//! (ADR 149).
//!
//! **Invariant.** A host is up to date only if current data shows that nothing is pending. Any
//! doubt makes it unknown, while the counts that it last reported stay in its summary.

use saltern_wire::LogicalTime;
use saltern_wire::packages::InventoryProblem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The age at which a host's pending updates no longer count as current. It allows two daily
/// refreshes to fail.
pub const STALE_AFTER: Duration = Duration::from_secs(3 * 24 * 3600);

/// The time for which a change stays in a host's history. It covers a yearly audit.
pub const HISTORY_RETENTION: Duration = Duration::from_secs(400 * 24 * 3600);

/// The maximum number of changes in one host's history, which is several years of a server's
/// updates.
pub const HISTORY_CHANGES_MAX: usize = 5_000;

/// The part of a host's inventory that lists and metrics need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PackageSummary {
    /// The time of the last usable report, or `None` if there has been none since the minion was
    /// installed.
    pub reported: Option<LogicalTime>,
    /// The time at which the host refreshed the index from which its pending updates come, or
    /// `None` if that is unknown.
    pub refreshed: Option<LogicalTime>,
    /// The number of installed packages.
    pub installed: u32,
    /// The numbers of pending updates, or `None` if the host has never been able to list them.
    pub updates: Option<UpdateCounts>,
    /// Whether the host needs a reboot.
    pub needs_reboot: bool,
    /// The reason why the host could not refresh its index or list its updates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The reason why the newest report was unusable. The other fields are from an earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<InventoryProblem>,
}

/// The numbers of a host's pending updates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateCounts {
    /// The number of all updates.
    pub total: u32,
    /// The number of security updates.
    pub security: u32,
    /// The number of updates that the package manager cannot classify.
    pub unclassified: u32,
}

/// The most urgent thing that a host's packages need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PatchStatus {
    /// The cluster cannot tell what the host needs.
    Unknown(UnknownReason),
    /// Security updates are pending.
    SecurityUpdates,
    /// No security update is known to be pending, but the host needs a reboot.
    RebootNeeded,
    /// Updates are pending, and none of them is a security update.
    OtherUpdates,
    /// Nothing is pending.
    UpToDate,
}

/// The reason why a host's patch status is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownReason {
    /// The host runs Salt's own minion.
    #[error("a stock minion reports no packages")]
    Stock,
    /// This installation of the minion has sent no report.
    #[error("the minion has not reported its packages; check its setting package_inventory")]
    NotReported,
    /// The newest report was unusable.
    #[error(transparent)]
    Problem(InventoryProblem),
    /// The minion could not report a change.
    #[error("the minion is offline")]
    Offline,
    /// The last refresh or listing has failed with this message.
    #[error("the host cannot check for updates: {0}")]
    Repository(String),
    /// No refresh is known to have succeeded.
    #[error("the age of the package index is unknown; run `pkg.inventory refresh=True`")]
    NeverRefreshed,
    /// The last refresh is older than [`STALE_AFTER`].
    #[error("the package index is over three days old; run `pkg.inventory refresh=True`")]
    Stale,
    /// Some updates may be security updates.
    #[error("the package manager cannot tell which updates are security updates")]
    Unclassified,
}

/// The ability of a minion to report a change of its packages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reporter {
    /// A native minion that is attached to a master.
    Online,
    /// A native minion that is not known to be attached.
    Offline,
    /// A stock minion.
    Stock,
}

/// A difference between two reports of a host's installed packages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PackageChange {
    /// The cluster time at which the minion reported the change.
    pub time: LogicalTime,
    /// The name of the package.
    pub name: String,
    /// The architecture of the package.
    pub architecture: String,
    /// The former version, or null if the package was installed.
    pub old: Option<String>,
    /// The new version, or null if the package was removed.
    pub new: Option<String>,
}

impl PackageSummary {
    /// Returns the host's patch status at the time `now`.
    pub fn status(&self, reporter: Reporter, now: LogicalTime) -> PatchStatus {
        self.known_status(reporter, now).unwrap_or_else(PatchStatus::Unknown)
    }

    /// Returns the time since the host refreshed its package index, or `None` if that is unknown.
    pub fn age(&self, now: LogicalTime) -> Option<Duration> {
        self.refreshed.map(|refreshed| now.since(refreshed))
    }

    /// Returns whether the host had security updates when it last listed them, however long ago.
    /// Turning the inventory off ends this condition, because no report could.
    pub fn has_security_updates(&self) -> bool {
        !self.is_disabled() && self.updates.is_some_and(|updates| updates.security > 0)
    }

    /// Returns whether the host needed a reboot at its last report, unless its inventory is off.
    pub fn awaits_reboot(&self) -> bool {
        !self.is_disabled() && self.needs_reboot
    }

    fn is_disabled(&self) -> bool {
        self.problem == Some(InventoryProblem::Disabled)
    }

    fn known_status(
        &self,
        reporter: Reporter,
        now: LogicalTime,
    ) -> Result<PatchStatus, UnknownReason> {
        if reporter == Reporter::Stock {
            return Err(UnknownReason::Stock);
        }
        if let Some(problem) = &self.problem {
            return Err(UnknownReason::Problem(problem.clone()));
        }
        if self.reported.is_none() {
            return Err(UnknownReason::NotReported);
        }

        // Whatever keeps the host from reporting new updates also explains why its data is old.
        let obstacle = if reporter == Reporter::Offline {
            Some(UnknownReason::Offline)
        } else {
            self.error.clone().map(UnknownReason::Repository)
        };
        let Some((updates, age)) = self.updates.zip(self.age(now)) else {
            return Err(obstacle.unwrap_or(UnknownReason::NeverRefreshed));
        };
        if age >= STALE_AFTER {
            return Err(obstacle.unwrap_or(UnknownReason::Stale));
        }

        if updates.security > 0 {
            Ok(PatchStatus::SecurityUpdates)
        } else if self.needs_reboot {
            Ok(PatchStatus::RebootNeeded)
        } else if updates.unclassified > 0 {
            Err(UnknownReason::Unclassified)
        } else if updates.total > 0 {
            Ok(PatchStatus::OtherUpdates)
        } else {
            obstacle.map_or(Ok(PatchStatus::UpToDate), Err)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PatchStatus::{OtherUpdates, RebootNeeded, SecurityUpdates, Unknown, UpToDate};
    use super::Reporter::{Offline, Online, Stock};
    use super::*;

    const START: LogicalTime = LogicalTime::ZERO;

    fn summary(total: u32, security: u32, unclassified: u32) -> PackageSummary {
        PackageSummary {
            reported: Some(START),
            refreshed: Some(START),
            updates: Some(UpdateCounts { total, security, unclassified }),
            ..PackageSummary::default()
        }
    }

    #[test]
    fn the_status_names_the_most_urgent_need() {
        let with_reboot = |summary| PackageSummary { needs_reboot: true, ..summary };

        assert_eq!(with_reboot(summary(2, 1, 0)).status(Online, START), SecurityUpdates);
        assert_eq!(with_reboot(summary(2, 0, 0)).status(Online, START), RebootNeeded);
        assert_eq!(with_reboot(summary(0, 0, 0)).status(Online, START), RebootNeeded);
        assert_eq!(summary(2, 0, 0).status(Online, START), OtherUpdates);
        assert_eq!(summary(0, 0, 0).status(Online, START), UpToDate);
    }

    #[test]
    fn a_host_without_current_data_is_never_up_to_date() {
        let clean = || summary(0, 0, 0);
        let check = |summary: PackageSummary, reason| {
            assert_eq!(summary.status(Online, START), Unknown(reason));
        };

        assert_eq!(clean().status(Offline, START), Unknown(UnknownReason::Offline));
        assert_eq!(clean().status(Stock, START), Unknown(UnknownReason::Stock));
        assert_eq!(clean().status(Online, START.plus(STALE_AFTER)), Unknown(UnknownReason::Stale));
        check(PackageSummary::default(), UnknownReason::NotReported);
        check(PackageSummary { refreshed: None, ..clean() }, UnknownReason::NeverRefreshed);
        check(PackageSummary { updates: None, ..clean() }, UnknownReason::NeverRefreshed);
        check(summary(1, 0, 1), UnknownReason::Unclassified);
        check(
            PackageSummary { error: Some("expired".into()), ..clean() },
            UnknownReason::Repository("expired".into()),
        );
        check(
            PackageSummary { problem: Some(InventoryProblem::Unsupported), ..clean() },
            UnknownReason::Problem(InventoryProblem::Unsupported),
        );
    }

    #[test]
    fn a_host_that_cannot_check_keeps_its_updates_and_is_unknown_after_three_days() {
        let host = PackageSummary { error: Some("expired".into()), ..summary(2, 1, 0) };
        let just_before = START.plus(STALE_AFTER - Duration::from_secs(1));

        assert_eq!(host.status(Online, just_before), SecurityUpdates);
        assert_eq!(host.status(Offline, just_before), SecurityUpdates);
        assert_eq!(
            host.status(Online, START.plus(STALE_AFTER)),
            Unknown(UnknownReason::Repository("expired".into()))
        );
    }
}
