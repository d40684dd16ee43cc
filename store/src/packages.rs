//! The content of the command that changes a host's inventory of packages (ADR 149).
//!
//! The proposing master has checked, hashed, counted and compared the lists, so the state machine
//! only stores their bytes. A part that has not changed is left out.

use saltern_model::packages::UpdateCounts;
use saltern_wire::LogicalTime;
use saltern_wire::packages::{HostDetails, ListHash, PackedList};
use serde::{Deserialize, Serialize};

/// The difference between a valid report and the stored one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedReport {
    /// The age of the host's package index, in seconds.
    pub(crate) index_age_seconds: Option<u64>,
    /// Whether the host could not list all its updates, so that stored ones stay, with their age.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_updates: bool,
    /// The hash of the updates that the host has listed, if stored ones were added to them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partial_updates: Option<ListHash>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<HostDetails>,
    /// The installed packages, and their number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) installed: Option<(HashedList, u32)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) updates: Option<(HashedList, UpdateCounts)>,
    /// The changes for the host's history, and their number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<(PackedList, u32)>,
}

/// A list that a master has hashed and packed itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HashedList {
    pub(crate) hash: ListHash,
    pub(crate) packed: PackedList,
}

impl CheckedReport {
    /// Returns the time at which the host refreshed its index, if the report is made at `now`.
    pub(crate) fn refreshed(&self, now: LogicalTime) -> Option<LogicalTime> {
        let age_micros = self.index_age_seconds?.saturating_mul(1_000_000);
        Some(LogicalTime::from_unix_micros(now.unix_micros().saturating_sub(age_micros)))
    }
}
