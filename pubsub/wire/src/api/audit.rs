//! One page of the audit log.

use crate::audit::{AuditEntry, AuditHead};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// The entries that fit the filters: newest first, or oldest first if `after` was asked for.
    pub entries: Vec<AuditEntry>,
    /// Hand back as `before` (or as `after`, if that was asked for) for the next page; absent at
    /// the end. A page may be empty and have a next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// Where the whole log begins and ends, with the hash of its newest entry.
    pub head: AuditHead,
}
