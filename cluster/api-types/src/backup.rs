//! The API type for the status of scheduled backups.

use saltern_wire::id::LogIndex;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of a master's scheduled backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStatus {
    /// The directory that the backups are written to.
    pub dir: String,
    /// The newest complete backup, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest: Option<String>,
    /// The Raft log index of the newest backup. Absent unless the running master process wrote that
    /// backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_index: Option<LogIndex>,
    /// The cluster time of the newest backup. Absent unless the running master process wrote that
    /// backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<LogicalTime>,
    /// The size of the newest backup, in bytes.
    pub bytes: u64,
    /// The time since the newest backup was completed, in seconds. If an earlier process wrote the
    /// backup, this is based on the file's timestamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds: Option<u64>,
    /// The number of backups in the directory.
    pub kept: u64,
    /// The reason why the latest backup attempt failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}
