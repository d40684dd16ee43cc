//! The session call with which a minion brings the cluster's copy of its report up to date.
//!
//! The minion first sends only the hashes of its lists, and the master *compares* them with the
//! stored ones. If anything differs, the minion *replaces* the version that the master has named,
//! and attaches the lists that have changed. A delayed call thus never overwrites a newer one.

use super::PackageReport;
use super::list::{InvalidReport, ListHash, ListItem, ListText, PackedList};
use crate::limits::{OUTDATED_SERVICES_MAX, PACKAGE_MESSAGE_BYTES_MAX, REBOOT_REASONS_MAX};
use crate::text::truncate_bytes;
use crate::value::is_hidden;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The length in bytes from which a list is worth deflating.
const PACK_FROM_BYTES: usize = 256;

/// A minion's request to compare or to replace its stored report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageCall {
    /// The version of the stored report to replace. With `None`, the master stores nothing, and
    /// only compares `report` with the stored one.
    pub replaces: Option<u64>,
    /// The report, or the reason why the minion has none.
    pub report: Result<SentReport, InventoryProblem>,
}

/// A [`PackageReport`] as a minion sends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentReport {
    /// The installed packages.
    pub installed: SentList,
    /// The pending updates. They may be missing only with an `error`.
    pub updates: Option<SentList>,
    /// The age of the package index at the time of the call, in seconds.
    pub index_age_seconds: Option<u64>,
    /// The reason why the refresh failed, or why the updates could not be listed.
    pub error: Option<String>,
    /// The rest of the report.
    pub details: HostDetails,
}

/// A list in a [`SentReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SentList {
    /// The hash alone. It can stand only for the list that the same minion has stored.
    Hash(ListHash),
    /// A short list.
    Text(ListText),
    /// A long list.
    Packed(PackedList),
}

/// The parts of a [`PackageReport`] that describe what is running on the host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDetails {
    /// The release of the running kernel.
    pub running_kernel: String,
    /// The reasons why the host needs a reboot.
    pub reboot_reasons: Vec<String>,
    /// The services that still use replaced libraries.
    pub outdated_services: Vec<String>,
}

/// The reason why a host has no usable report. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum InventoryProblem {
    /// The inventory was turned off after an earlier report.
    #[error("the minion has `package_inventory: false`")]
    Disabled,
    /// No provider exists for the host's operating system.
    #[error("the host has no supported package manager")]
    Unsupported,
    /// The packages could not be listed, for this reason.
    #[error("pkg.inventory has failed: {0}")]
    Failed(String),
    /// The minion or a master has found the report invalid.
    #[error("the report of packages was refused, because {0}; run pkg.inventory to see it")]
    Invalid(InvalidReport),
    /// The report did not fit into the minion's quota.
    #[error(
        "the report of packages was refused, because the minion is over its quota; raise the \
         setting minion_quota_bytes"
    )]
    OverQuota,
}

/// The result of comparing a [`PackageCall`] with the stored report. The default value means that
/// no report is stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageVerdict {
    /// Whether the stored report needs no replacement.
    pub is_stored: bool,
    /// The version of the stored report.
    pub version: u64,
    /// The hash of the stored list of installed packages.
    pub installed: Option<ListHash>,
    /// The hash of the stored list of updates.
    pub updates: Option<ListHash>,
}

/// A valid report, from which a minion builds its calls.
#[derive(Debug, Clone)]
pub struct PreparedReport {
    installed: (ListHash, SentList),
    updates: Option<(ListHash, SentList)>,
    index_age_seconds: Option<u64>,
    error: Option<String>,
    details: HostDetails,
}

impl PackageCall {
    /// Returns whether the call carries a list, which the master has to check and to store.
    pub fn has_lists(&self) -> bool {
        self.report.as_ref().is_ok_and(|report| {
            let mut lists = report.updates.iter().chain([&report.installed]);
            lists.any(|list| !matches!(list, SentList::Hash(_)))
        })
    }
}

impl SentReport {
    /// Fails if the messages beside the lists exceed a limit, or have a control character.
    pub fn check_messages(&self) -> Result<(), InvalidReport> {
        let HostDetails { running_kernel, reboot_reasons, outdated_services } = &self.details;
        let messages = reboot_reasons.iter().chain(outdated_services).chain(&self.error);

        let is_valid = reboot_reasons.len() <= REBOOT_REASONS_MAX
            && outdated_services.len() <= OUTDATED_SERVICES_MAX
            && messages.chain([running_kernel]).all(|message| fit_message(message) == *message);
        if is_valid { Ok(()) } else { Err(InvalidReport::Messages) }
    }
}

impl InventoryProblem {
    /// Returns the problem with its text, if it has one, as a short line of visible characters.
    pub fn sanitized(&self) -> Self {
        match self {
            Self::Failed(message) => Self::Failed(fit_message(message)),
            Self::Invalid(InvalidReport::Field { name }) => {
                Self::Invalid(InvalidReport::Field { name: fit_message(name) })
            }
            Self::Disabled | Self::Unsupported | Self::Invalid(_) | Self::OverQuota => self.clone(),
        }
    }
}

impl PreparedReport {
    /// Packs the lists of `report`, and shortens its messages.
    ///
    /// Fails if a package is invalid, or if a list exceeds a limit.
    pub fn new(report: &PackageReport) -> Result<Self, InvalidReport> {
        let fit_all = |messages: &[String], count_max: usize| {
            messages.iter().take(count_max).map(|message| fit_message(message)).collect()
        };
        Ok(Self {
            installed: prepare_list(&report.installed)?,
            updates: report.updates.as_deref().map(prepare_list).transpose()?,
            index_age_seconds: report.index_age_seconds,
            error: report.error.as_deref().map(fit_message),
            details: HostDetails {
                running_kernel: fit_message(&report.running_kernel),
                reboot_reasons: fit_all(&report.reboot_reasons, REBOOT_REASONS_MAX),
                outdated_services: fit_all(&report.outdated_services, OUTDATED_SERVICES_MAX),
            },
        })
    }

    /// Returns the call that replaces the report that `stored` describes, or without `stored` the
    /// call that compares. `elapsed` is the time since this report was made.
    pub fn call(&self, elapsed: Duration, stored: Option<&PackageVerdict>) -> PackageCall {
        let send = |(hash, list): &(ListHash, SentList), stored_hash: Option<ListHash>| {
            let is_needed = stored.is_some() && stored_hash != Some(*hash);
            if is_needed { list.clone() } else { SentList::Hash(*hash) }
        };
        let hashes = stored.copied().unwrap_or_default();
        let age = self.index_age_seconds.map(|age| age.saturating_add(elapsed.as_secs()));

        let report = SentReport {
            installed: send(&self.installed, hashes.installed),
            updates: self.updates.as_ref().map(|updates| send(updates, hashes.updates)),
            index_age_seconds: age,
            error: self.error.clone(),
            details: self.details.clone(),
        };
        PackageCall { replaces: stored.map(|stored| stored.version), report: Ok(report) }
    }
}

fn prepare_list<T: ListItem>(items: &[T]) -> Result<(ListHash, SentList), InvalidReport> {
    let text = ListText::of(items)?;
    let hash = text.hash();
    if text.as_str().len() < PACK_FROM_BYTES {
        return Ok((hash, SentList::Text(text)));
    }
    Ok((hash, SentList::Packed(text.pack()?)))
}

/// Returns `message` as one line of visible characters within the limit. Doing so again changes
/// nothing.
fn fit_message(message: &str) -> String {
    let visible = message.replace(is_hidden, " ");
    if visible.len() <= PACKAGE_MESSAGE_BYTES_MAX {
        return visible;
    }
    truncate_bytes(&visible, PACKAGE_MESSAGE_BYTES_MAX - '…'.len_utf8())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{PACKAGE_LIST_PACKED_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
    use crate::session::ToMaster;

    #[test]
    fn the_messages_of_any_prepared_report_are_valid_and_fit_beside_the_largest_lists() {
        let message = "ä\n".repeat(1000);
        let report = PackageReport {
            error: Some(message.clone()),
            running_kernel: message.clone(),
            reboot_reasons: vec![message.clone(); 1000],
            outdated_services: vec![message; 1000],
            ..PackageReport::default()
        };

        let call = PreparedReport::new(&report).unwrap().call(Duration::ZERO, None);

        let bytes = crate::codec::encode_as::<ToMaster>(&call).len();
        assert!(bytes + 2 * PACKAGE_LIST_PACKED_BYTES_MAX < SESSION_MESSAGE_BYTES_MAX, "{bytes}");
        assert_eq!(call.report.unwrap().check_messages(), Ok(()));
    }
}
