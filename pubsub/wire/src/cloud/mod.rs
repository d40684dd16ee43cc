//! Machines that the cluster creates at a provider: cloud instances, virtual machines and
//! containers. This is the counterpart of salt-cloud (ADR 93).
//!
//! ```text
//!   operator or rule ─▶ operation ─▶ job on a cloud minion ─▶ driver ─▶ provider
//!                           │                                              │
//!                           └─▶ one row for each machine ◀── enrols ── new machine
//! ```
//!
//! A *cloud minion* is a minion in the setting `cloud_minions`. It has the providers, the profiles
//! and the credentials, so masters link no driver.
//!
//! A *machine* is a row of the replicated state, and an *instance* is what exists at the provider.
//! A [`Tag`] on the instance connects the two. No driver touches an instance without that tag.

pub mod bootstrap;
pub mod driver;

pub use crate::id::MachineId;

use crate::{ClusterId, Map, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The error for the name of a machine that is not a host name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(transparent)]
#[error(
    "the machine name {0:?} is not a host name; use at most {NAME_LEN_MAX} letters, digits, \
     hyphens and dots, and begin and end each part with a letter or digit"
)]
pub struct NameError(String);

/// The mark on an instance that says which cluster has created it, and for which machine. It is
/// written as `CLUSTER/MACHINE`, in 65 characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag {
    /// The cluster that has created the instance.
    pub cluster: ClusterId,
    /// The machine for which the instance was created.
    pub machine: MachineId,
}

impl Tag {
    /// Parses `CLUSTER/MACHINE`. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster, machine) = text.split_once('/')?;
        Some(Self { cluster: cluster.parse().ok()?, machine: machine.parse().ok()? })
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.cluster, self.machine)
    }
}

/// A cloud instance, virtual machine or container that has the tag of this cluster, as its provider
/// reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instance {
    /// The provider's id of the instance, such as `i-0abc`.
    pub id: String,
    /// The machine in the instance's tag.
    pub machine: MachineId,
    /// The name of the machine, as it was stored with the tag.
    pub name: MinionId,
    /// The profile of the machine, as it was stored with the tag.
    #[serde(default)]
    pub profile: String,
    /// The island of the machine, as it was stored with the tag.
    #[serde(default)]
    pub island: Option<String>,
    /// `running`, `stopped`, or the provider's word for another state, in lower case.
    pub state: String,
    /// The image from which the instance was started, if the provider reports it.
    #[serde(default)]
    pub image: Option<String>,
    /// The size of the instance, such as `t3.small`, if the provider has sizes.
    #[serde(default)]
    pub size: Option<String>,
    /// The instance's private IP addresses.
    #[serde(default)]
    pub private_ips: Vec<String>,
    /// The instance's public IP addresses.
    #[serde(default)]
    pub public_ips: Vec<String>,
}

/// The maximum length of the name of a machine or an island. A label in DNS has the same limit
/// (RFC 1035), and a host name on Linux has 64 bytes.
pub const NAME_LEN_MAX: usize = 63;

/// The description of a machine in a map.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MachineSpec {
    /// The name of the machine. It must be a host name.
    pub name: MinionId,
    /// The profile from which the machine is created.
    pub profile: String,
    /// The keys of the profile that differ for this machine, such as `size`, `grains` or `minion`.
    /// They are stored unencrypted, and viewers can read them.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub overrides: Map,
    /// The machines of the same request that have to be created first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<MinionId>,
}

/// Parses the name of a machine. Names reach command lines and paths on the cloud minion.
///
/// Fails unless `text` is a host name (RFC 1123) of at most 63 characters.
pub fn parse_name(text: &str) -> Result<MinionId, NameError> {
    let name = MinionId::new(text).ok().filter(|_| is_host_name(text));
    name.ok_or_else(|| NameError(text.chars().take(80).collect()))
}

/// Returns whether `text` is a host name of at most [`NAME_LEN_MAX`] bytes.
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    text.len() <= NAME_LEN_MAX && text.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_name_must_be_a_host_name() {
        for name in ["web-1", "Web1.example.org", "7"] {
            assert!(parse_name(name).is_ok(), "{name}");
        }
        for name in ["", "-rf", "a_b", "a..b", "../a", "a-", "a b", &"a".repeat(64)] {
            assert_eq!(parse_name(name), Err(NameError(name.into())));
        }
    }
}
