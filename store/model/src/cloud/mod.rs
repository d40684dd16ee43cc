//! The replicated state of the machines that the cluster creates at providers, and of the
//! operations on them. [`saltern_wire::cloud`] has an overview, and the messages to cloud minions.

pub mod map;
pub mod operation;
mod salt;

pub use operation::{MachineRequest, Operation};
pub(crate) use salt::NOT_ATTEMPTED;

use crate::message::Message;
use saltern_wire::cloud::{Instance, MachineId, MachineSpec};
use saltern_wire::{LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The maximum number of machines of a cluster. All rows are held in memory, and one response lists
/// them.
pub const MACHINES_MAX: usize = 10_000;

/// The time after its creation at which a machine that has not enrolled counts as an orphan.
pub const ENROL_WITHIN: Duration = Duration::from_secs(15 * 60);

/// The time for which a provider may leave a new instance out of its listings. AWS recommends
/// retrying for up to five minutes ("Eventual consistency in the Amazon EC2 API").
pub const LISTING_LAG_MAX: Duration = Duration::from_secs(5 * 60);

/// A machine that the cluster has created, or has tried to create.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Machine {
    /// The name of the machine, which is also its host name and its minion id.
    pub name: MinionId,
    /// The id in the tag of the machine's instance. A later machine of the same name has another.
    pub id: MachineId,
    /// The profile from which the machine was created.
    pub profile: String,
    /// The provider of the machine.
    pub provider: ProviderRef,
    /// The label that the machine shares with the others of its environment, if it has one.
    pub island: Option<String>,
    /// The stage of the machine's life.
    pub phase: MachinePhase,
    /// The cluster time at which the machine entered its phase.
    pub since: LogicalTime,
    /// The cause of the failure, if the phase is a failed one.
    pub error: Option<Message>,
    /// The instances with the machine's tag, as the provider last reported them. There is normally
    /// one.
    pub instances: Vec<Instance>,
}

/// The stage of a machine's life.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MachinePhase {
    /// The name is claimed, and the provider has not confirmed an instance yet.
    Creating,
    /// The instance exists, and its minion has not enrolled yet.
    Enrolling,
    /// The instance exists. Its minion has enrolled, or its profile installs none.
    Created,
    /// The provider is being asked to destroy the instance.
    Destroying,
    /// The creation has failed. The machine can be applied again or destroyed.
    CreateFailed,
    /// The destruction has failed. The machine can be destroyed again.
    DestroyFailed,
}

impl MachinePhase {
    /// All phases.
    pub const ALL: [Self; 6] = [
        Self::Creating,
        Self::Enrolling,
        Self::Created,
        Self::Destroying,
        Self::CreateFailed,
        Self::DestroyFailed,
    ];

    /// Returns the name of the phase, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Creating => "creating",
            Self::Enrolling => "enrolling",
            Self::Created => "created",
            Self::Destroying => "destroying",
            Self::CreateFailed => "create_failed",
            Self::DestroyFailed => "destroy_failed",
        }
    }

    /// Returns whether the creation or the destruction has failed.
    pub fn is_failed(self) -> bool {
        matches!(self, Self::CreateFailed | Self::DestroyFailed)
    }
}

/// The name of a provider, together with the cloud minion that serves it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ProviderRef {
    /// The name of the provider in the configuration of its cloud minion.
    pub name: String,
    /// The provider's driver, such as `ec2`.
    pub driver: String,
    /// The cloud minion that runs the driver.
    pub target: MinionId,
}

/// The cluster's machines, and the results of the last listings of their providers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MachineList {
    /// The machines, sorted by name.
    pub machines: Vec<Machine>,
    /// The providers that the cloud minions have reported.
    pub providers: Vec<ProviderStatus>,
    /// The machines and instances on which the cluster and a provider disagree.
    pub orphans: Vec<Orphan>,
    /// One message for each cloud minion or provider whose last listing failed. The other lists may
    /// then be out of date.
    pub errors: Vec<String>,
}

/// A provider and the result of its last listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProviderStatus {
    /// The provider.
    pub provider: ProviderRef,
    /// The names of the profiles that use the provider.
    pub profiles: Vec<String>,
    /// The cluster time of the last listing that succeeded, if there was one.
    pub listed: Option<LogicalTime>,
    /// The error of the last listing, if it failed.
    pub error: Option<String>,
}

/// A machine or an instance on which the cluster and its provider disagree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Orphan {
    /// The kind of disagreement.
    pub kind: OrphanKind,
    /// The name of the machine.
    pub name: MinionId,
    /// The id in the tag, by which the orphan is pruned or recorded.
    pub id: MachineId,
    /// The provider of the machine.
    pub provider: ProviderRef,
    /// The instances with that tag.
    pub instances: Vec<Instance>,
}

/// The way in which the cluster and a provider disagree about a machine.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum OrphanKind {
    /// An instance has the cluster's tag, but the cluster has no such machine. Pruning destroys the
    /// instance, and recording makes it a machine.
    Unrecorded,
    /// The provider no longer lists the machine. Pruning removes the machine and its key.
    Missing,
    /// The machine has not enrolled within 15 minutes. Pruning destroys it.
    NotEnrolled,
    /// The provider has created the machine more than once. Pruning destroys the instances on which
    /// the enrolled minion does not run.
    Duplicate,
}

impl OrphanKind {
    /// All kinds of orphans.
    pub const ALL: [Self; 4] =
        [Self::Unrecorded, Self::Missing, Self::NotEnrolled, Self::Duplicate];

    /// Returns the name of the kind, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unrecorded => "unrecorded",
            Self::Missing => "missing",
            Self::NotEnrolled => "not_enrolled",
            Self::Duplicate => "duplicate",
        }
    }
}

impl fmt::Display for Orphan {
    /// Writes a sentence that names the orphan and says what is wrong with it.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let provider = &self.provider.name;
        let ids: Vec<&str> = self.instances.iter().map(|instance| instance.id.as_str()).collect();
        let ids = ids.join(", ");

        match self.kind {
            OrphanKind::Unrecorded => write!(
                out,
                "{name} ({ids}) at provider {provider} has this cluster's tag, but the cluster has \
                 no record of it"
            ),
            OrphanKind::Missing => write!(out, "{name} no longer exists at provider {provider}"),
            OrphanKind::NotEnrolled => {
                write!(
                    out,
                    "{name} has not enrolled within {} minutes",
                    ENROL_WITHIN.as_secs() / 60
                )
            }
            OrphanKind::Duplicate => {
                write!(out, "{name} exists more than once at provider {provider} ({ids})")
            }
        }
    }
}
