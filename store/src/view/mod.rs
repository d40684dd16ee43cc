//! What can be read of the truth: methods of [`Tables`], answers by value.
//!
//! Each call sees a whole number of applied calls and delays applying while it runs, so that long
//! lists are read in pages. Two calls may see different revisions, unless both are made within
//! [`Tables::at_one_revision`].

mod access;
mod audit;
mod batch;
mod cluster;
mod enrolment;
mod files;
mod jobs;
mod keys;
mod minions;
mod pillar;
mod targets;

pub use access::HeldToken;
pub use audit::AuditPiece;
pub use batch::Offers;
pub use cluster::{CertificateAuthority, Counts, JoinedMaster, Secrets};
pub use jobs::{JobRecord, JobSummary, OrphanPart, Owed};
pub use minions::FactsRecord;
pub use targets::{MineReader, SelectError};

use crate::tables::Tables;
use saltern_wire::LogIndex;

impl Tables {
    /// The index of the last applied entry, as clients see it.
    pub fn revision(&self) -> LogIndex {
        LogIndex(self.applied_index())
    }
}
