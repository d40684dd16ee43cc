//! The status of the two ports on which one master serves stock minions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The status of one master's gateway, which serves stock minions (Salt's own `salt-minion`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayPorts {
    /// Whether the ports are open, or else why they are closed.
    pub state: GatewayState,
    /// The IP address that the ports are bound to. Absent if they are bound to the master's
    /// `interface`, or to all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The port for requests, which is `master_port` in a stock minion's configuration.
    pub ret_port: u16,
    /// The port on which stock minions receive jobs.
    pub publish_port: u16,
    /// The number of stock minions that are connected to this master.
    pub minions: u64,
    /// The error with which binding a port or reading the gateway key has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of a master's ports for stock minions. They are open only in the state `listening`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GatewayState {
    /// The master serves stock minions.
    Listening,
    /// The cluster has no gateway key yet, or this master cannot read it yet.
    NoKey,
    /// The master has no quorum, or has not caught up with the cluster.
    NoQuorum,
    /// The master has just started, or has not applied its configured cluster settings yet.
    Starting,
    /// The master is draining or shutting down.
    Draining,
    /// A port cannot be bound, for example because `salt-master` still uses it. The master keeps
    /// trying.
    CannotBind,
}

impl fmt::Display for GatewayState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Listening => "listening",
            Self::NoKey => "no gateway key",
            Self::NoQuorum => "no quorum",
            Self::Starting => "starting",
            Self::Draining => "draining",
            Self::CannotBind => "cannot bind",
        })
    }
}

impl fmt::Display for GatewayPorts {
    /// Formats the status like `listening on ports 4508 and 4507`, or `closed: no quorum`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { state, ret_port, publish_port, error, .. } = self;
        if *state == GatewayState::Listening {
            return write!(f, "listening on ports {ret_port} and {publish_port}");
        }
        match error {
            Some(error) => write!(f, "closed: {error}"),
            None => write!(f, "closed: {state}"),
        }
    }
}
