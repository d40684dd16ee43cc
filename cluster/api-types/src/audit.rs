//! The API response for reading the audit log.

use saltern_model::audit::{AuditEntry, AuditHead};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// The entries that match the filters. They are ordered newest first, or oldest first if the
    /// request had `after`.
    pub entries: Vec<AuditEntry>,
    /// The value to pass as `before` (or as `after`, if the request had `after`) to get the next
    /// page. Absent on the last page. An empty page may still have a next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The range of entries in the whole audit log, and the hash of its newest entry.
    pub head: AuditHead,
}
