//! Refusals that concern bad rows and skipped log entries.

use super::RefusalKind;
use serde::{Deserialize, Serialize};

/// The reason why a command was refused because of a bad row or a poisonous log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RepairRefusal {
    #[error(
        "this request needs a stored row of the table {table} that cannot be used; ask an admin to \
         run `saltern doctor`, which names the row"
    )]
    BadRow { table: String },
    #[error("row {row} has changed, so it was not discarded; run `saltern doctor` again")]
    RowChanged { row: String },
    #[error(
        "the cluster cannot work without row {row}; go back to the version that wrote it, or \
         restore a backup"
    )]
    EssentialRow { row: String },
    #[error(
        "log entry {index} was not applied: it stopped the masters, and an operator skipped it"
    )]
    Skipped { index: u64 },
}

impl RepairRefusal {
    pub(super) fn kind(&self) -> RefusalKind {
        match self {
            Self::BadRow { .. } => RefusalKind::BadRow,
            Self::RowChanged { .. } => RefusalKind::Conflict,
            Self::EssentialRow { .. } | Self::Skipped { .. } => RefusalKind::Invalid,
        }
    }
}
