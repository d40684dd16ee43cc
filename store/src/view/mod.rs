//! The read methods of [`Tables`]. They return owned values.
//!
//! A read never sees a partly applied batch of entries. It blocks applying while it runs, so long
//! lists are read in pages. Two reads may see different log indexes, unless both run within
//! [`Tables::at_one_revision`].

mod access;
mod audit;
mod automations;
mod bad_rows;
mod batch;
mod cluster;
mod enrolment;
pub mod events;
mod files;
mod freezes;
mod gateway;
mod health;
mod jobs;
mod keys;
mod last_good;
mod machines;
mod minions;
mod notices;
mod omitted;
mod open_work;
mod orchestrations;
mod order;
mod packages;
mod peers;
mod pillar;
mod quotas;
mod return_summaries;
mod rollouts;
mod saved_commands;
mod staging;
mod targets;
mod unfinished;
mod webhooks;
mod windows;

pub use crate::job_catalog::{JobKind, JobSearch};
pub use crate::machine::automation::rollout::MasterTurn;
pub use crate::returns::StateSet;
pub use crate::table::health::PlanFinding;
pub use crate::table::login::StoredLogin;
pub use access::StoredToken;
pub use audit::AuditScanPage;
pub use automations::BusyMinions;
pub use batch::Offers;
pub use cluster::{CertificateAuthority, Counts, JoinedMaster, SecretEpochs};
pub use health::{FailureTotals, HealthRecord};
pub use jobs::{JobRecord, JobSummary, OrphanPart, OutstandingJob};
pub use machines::MachineStep;
pub use minions::FactsRecord;
pub use orchestrations::StoredOrchestration;
pub use packages::{
    HostPackages, PackageHistory, PackageMatch, PackageMatches, PackageSearch, PackageSearchError,
    PackageSummaries, StoredPackages,
};
pub use targets::{MineReader, SelectError};
pub use unfinished::UnfinishedJob;

use crate::tables::Tables;
use saltern_wire::LogIndex;

impl Tables {
    /// Returns the index of the last applied entry, which the API calls `log_index`.
    pub fn revision(&self) -> LogIndex {
        LogIndex(self.applied_index())
    }
}
