//! The messages with which `saltern ssh attach` controls an agent on a host.
//!
//! ```text
//!   caller                                 host
//!   Start::Attach ───────────────────────▶
//!                 ◀─────────────────────── Busy, while another process has the data directory
//!                 ◀─────────────────────── Ready with the key's fingerprint, HasAgent, or Failed
//!   Run, with a token if one is needed ──▶
//!                 ◀─────────────────────── Status and Log, at any time
//!   StopIfIdle ──────────────────────────▶
//!                 ◀─────────────────────── Stopped, unless a job has arrived meanwhile
//! ```
//!
//! The agent also stops when this stream ends. Its sessions with masters are further streams
//! ([`crate::relay`]).

use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use saltern_wire::session::KeyStatus;
use saltern_wire::{Map, MinionId};
use serde::{Deserialize, Serialize};

/// The maximum length of a text in a [`HostMessage`], in characters. The host cuts longer ones.
pub const TEXT_CHARS_MAX: usize = 1000;

/// The maximum size of an encoded [`HostMessage`] or [`CallerMessage`]. It fits the longest text.
pub const MESSAGE_BYTES_MAX: usize = 8 * 1024;

/// The request to run an agent that reaches its masters through the caller.
#[derive(Clone, Serialize, Deserialize)]
pub struct AttachStart {
    /// The host's id in the roster.
    pub id: MinionId,
    /// The session addresses of the masters, as the caller reaches them.
    pub masters: Vec<Address>,
    /// The fingerprint of the cluster's CA, against which the agent verifies each master.
    pub ca_fingerprint: Fingerprint,
    /// The roster's `minion_opts`.
    pub minion_opts: Map,
    /// The roster's `grains`.
    pub grains: Map,
}

/// A message from the host. The caller must not trust its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostMessage {
    /// Another process has locked the data directory. The host waits for the lock.
    Busy,
    /// The host has locked the data directory, and waits for [`CallerMessage::Run`].
    Ready {
        /// The fingerprint of the minion's key.
        fingerprint: Fingerprint,
        /// Whether this cluster has accepted the key before.
        was_accepted: bool,
    },
    /// The host has an installed agent, and starts no second one.
    HasAgent,
    /// The agent could not start or has failed, for this reason.
    Failed(String),
    /// The agent's status has changed.
    Status(AgentStatus),
    /// One line of the agent's log.
    Log(String),
    /// The agent has stopped after [`CallerMessage::StopIfIdle`].
    Stopped,
}

/// The connection and the work of an attached host's agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentStatus {
    /// The name of the master with which the agent has a session, if any.
    pub master: Option<String>,
    /// The status of the minion's key, once a master has reported it.
    pub key: Option<KeyStatus>,
    /// Whether the agent receives the jobs of its master.
    pub is_subscribed: bool,
    /// Whether no job is running, and no outcome waits for delivery.
    pub is_idle: bool,
}

/// A message from the caller. The type has no `Debug`, because it may contain a token.
#[derive(Serialize, Deserialize)]
pub enum CallerMessage {
    /// Start the agent.
    Run {
        /// The token that gets the minion's key accepted. The host never stores it.
        enrolment_token: Option<String>,
    },
    /// Stop the agent if it is still idle.
    StopIfIdle,
}

impl AgentStatus {
    /// Returns whether the agent can receive and run jobs.
    pub fn is_attached(&self) -> bool {
        let is_accepted = matches!(self.key, Some(KeyStatus::Accepted { .. }));
        self.master.is_some() && is_accepted && self.is_subscribed
    }
}

impl Encoded for HostMessage {
    const KIND: u8 = 171;
}

impl Encoded for CallerMessage {
    const KIND: u8 = 172;
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "tunnel-host-message" => HostMessage,
    "tunnel-caller-message" => CallerMessage,
);
