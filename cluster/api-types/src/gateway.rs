//! The types of the routes that manage the gateway, which serves stock minions.

use super::GatewayPorts;
use saltern_model::key::KeyState;
use saltern_wire::id::MinionId;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of keys in an [`ImportMinionKeys`]. They fit into one Raft log entry even
/// with 16,384 bits and the longest ids.
pub const IMPORT_KEYS_MAX: usize = 128;

/// The status of the gateway, which serves stock minions (Salt's own `salt-minion`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayView {
    /// The gateway's RSA key, or null if none has been generated or imported.
    pub key: Option<GatewayKeyView>,
    /// All masters of the cluster.
    pub masters: Vec<GatewayMaster>,
    /// The numbers of the stock minions that the caller may read.
    pub minions: StockCounts,
}

/// The public facts about the RSA key with which all masters present themselves to stock minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayKeyView {
    /// The key's SHA-256 fingerprint, as a stock minion expects it in `master_finger`.
    pub master_finger: String,
    /// The time at which the key was generated or imported.
    pub set: LogicalTime,
    /// The time at which the symmetric keys of the stock minions were last renewed.
    pub rotated: LogicalTime,
}

/// The gateway of one master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayMaster {
    /// The master's name.
    pub name: String,
    /// The host name or IP address at which stock minions reach the master.
    pub host: String,
    /// Whether the responding master can reach this one.
    pub reachable: bool,
    /// The status of the ports, or null if the master is unreachable or lacks `salt_gateway: true`.
    pub ports: Option<GatewayPorts>,
}

/// The numbers of stock minions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StockCounts {
    /// The number of accepted keys.
    pub accepted: u64,
    /// The number of accepted minions that are connected to at least one master.
    pub connected: u64,
    /// The number of pending keys.
    pub pending: u64,
    /// The number of rejected keys.
    pub rejected: u64,
}

/// A request to generate the gateway's RSA key.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitGateway {
    /// Whether to replace an existing key, instead of keeping it.
    #[serde(default)]
    pub replace: bool,
}

/// A request to make the RSA key of a Salt master the gateway's key.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportGatewayKey {
    /// The content of Salt's `master.pem`.
    pub private_key: String,
    /// The passphrase of an encrypted key, which is Salt's `key_pass`.
    #[serde(default)]
    pub passphrase: Option<String>,
    /// Whether to replace another key, instead of failing.
    #[serde(default)]
    pub replace: bool,
    /// Whether to check the key without storing it.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of generating or importing the gateway's RSA key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayKeyChange {
    /// The key's SHA-256 fingerprint, as a stock minion expects it in `master_finger`.
    pub master_finger: String,
    /// Whether the key is new to the cluster.
    pub changed: bool,
}

/// A request to store the keys of a Salt master's minions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportMinionKeys {
    /// At most 128 keys.
    pub keys: Vec<SaltMinionKey>,
    /// Whether to compare the keys with the cluster's without storing them.
    #[serde(default)]
    pub dry_run: bool,
}

/// The key of one minion of a Salt master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaltMinionKey {
    /// The minion's id.
    pub minion: MinionId,
    /// The key's state at the Salt master. A denied key cannot be imported.
    pub state: KeyState,
    /// The RSA public key, as PEM text.
    pub public_key: String,
}

/// What became of one key in an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyImportOutcome {
    /// The cluster has stored the key. In a dry run, the cluster would try to.
    Imported,
    /// The cluster already has the key.
    Unchanged,
    /// The key was left out, for this reason.
    Failed(String),
}
