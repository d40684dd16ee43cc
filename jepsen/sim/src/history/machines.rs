//! The lines of a history that concern machines at simulated providers.

use saltern_model::cloud::{MachineRequest, OrphanKind};
use saltern_wire::cloud::MachineId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An observation of a provider, an instance or an operator. The key of its line is the id of the
/// instance, or the request id of the operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// A provider has accepted a request of the cluster, and thereby created the instance.
    Created {
        /// The machine in the instance's tag.
        machine: MachineId,
        /// The name of the machine.
        name: String,
        /// Whether the provider hides the instance for longer than the masters wait for it.
        is_late: bool,
    },
    /// The provider lists the instance from now on.
    Listed,
    /// The instance's minion has started, and its key has this fingerprint.
    Booted(String),
    /// A master has told the instance's minion that its key is accepted.
    Enrolled,
    /// The provider has destroyed the instance.
    Terminated,
    /// An operator is about to request the operation.
    Requested {
        /// The names or ids of the machines whose instances the operation may destroy.
        destroys: Vec<String>,
    },
    /// The masters report the operation as finished.
    Ended(Box<Report>),
    /// An operator has removed all machines and orphans, and the cluster still has these records.
    CleanedUp(Box<Records>),
}

impl Fact {
    /// Returns the fact that an operator is about to make `request`.
    pub fn requested(request: &MachineRequest) -> Self {
        let destroys = matches!(request, MachineRequest::Destroy(_) | MachineRequest::Prune(_));
        Self::Requested { destroys: if destroys { request.subjects() } else { Vec::new() } }
    }
}

/// The masters' report of a finished operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The machines that the operation has created, or has found to exist.
    pub created: BTreeSet<MachineId>,
    /// The machines that the operation has destroyed, each with its public enrolment key.
    pub destroyed: BTreeMap<MachineId, String>,
    /// Whether the operation is a query that has listed every provider.
    pub is_complete_listing: bool,
    /// The messages of the operation's failures. They only help to read a history.
    pub failures: Vec<String>,
    /// The cluster's records, at or after the end of the operation.
    pub records: Records,
}

/// The cluster's records of machines, as one master has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    /// The machines that have a row.
    pub machines: BTreeSet<MachineId>,
    /// The machines that have changed their phase during the operation. The masters may ignore its
    /// listing for them, because they have newer information.
    pub changed: BTreeSet<MachineId>,
    /// The orphans.
    pub orphans: BTreeSet<(MachineId, OrphanKind)>,
    /// The fingerprints of all minion keys, each with whether the key is accepted.
    pub keys: BTreeMap<String, bool>,
    /// The public keys of all enrolment secrets.
    pub enrolments: BTreeSet<String>,
}
