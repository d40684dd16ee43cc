//! The messages of `saltern migrate adopt`, which moves a host from its stock minion to a native
//! one. They travel in jobs, to and from `saltern-minion adopt`.

use crate::MinionId;
use crate::crypto::{Fingerprint, PublicKey};
use crate::io::Address;
use serde::{Deserialize, Serialize};

/// The file that decides which minion may change an adopted host. While it exists, the native
/// minion is in shadow mode. While it does not, systemd refuses to start the stock minion.
pub const SHADOW_FILE: &str = "/etc/saltern/minion.d/zz-adopt-shadow.yaml";

/// The JSON document that `saltern-minion adopt install` reads. It has no secret.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AdoptInput {
    /// The id of both minions.
    pub id: MinionId,
    /// The addresses at which the native minion reaches the masters.
    pub masters: Vec<Address>,
    /// The fingerprint of the cluster's CA.
    pub ca_fingerprint: Fingerprint,
    /// The stock minion's configuration directory.
    pub salt_dir: String,
    /// The Python that runs the stock minion, if it is known.
    pub salt_python: Option<String>,
    /// Whether the native minion passes functions that are not built in to stock Salt.
    pub uses_bridge: bool,
}

/// The JSON document that `saltern-minion adopt install` prints.
#[derive(Debug, Serialize, Deserialize)]
pub struct AdoptOutput {
    /// The native minion's public key.
    pub public_key: PublicKey,
    /// A line for each key of Salt's configuration whose effect is lost.
    pub unsupported: Vec<String>,
    /// The names of the grains that are known to differ from Salt's on every host.
    pub differing_grains: Vec<String>,
}
