//! Backups.

use crate::id::LogIndex;
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the scheduled backups of a master came to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// Where to.
    pub dir: String,
    /// The newest one that is whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<String>,
    /// Its point in the log, if this process wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<LogIndex>,
    /// The truth's time at that point, if this process wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<LogicalTime>,
    /// Its length, in bytes.
    pub bytes: u64,
    /// How long ago it was finished, in seconds, by the files' times if an earlier process wrote
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<u64>,
    /// How many are kept in the directory.
    pub kept: u64,
    /// Why the last attempt failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}
