//! The messages with which `saltern minion install` has a host install the agent.
//!
//! ```text
//!   caller                        host
//!   InstallStart           ─▶     checks everything, and changes nothing
//!                          ◀─     Ready, with the fingerprint of its key
//!   Install, with a token  ─▶     writes the files and starts the agent
//!                          ◀─     Started
//!   (pings the minion through the masters)
//!   Finish                 ─▶     deletes the token
//!                          ◀─     Finished, with the end of the agent's log
//! ```
//!
//! The host may send `Failed` in the place of any reply, which ends the exchange.

use saltern_wire::codec::Encoded;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::io::Address;
use saltern_wire::{Map, MinionId};
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded [`InstallRequest`] or [`InstallReply`]. The largest of them holds
/// the end of a log.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of lines of the agent's log in a reply.
pub const LOG_LINES_MAX: usize = 10;

/// The request that begins an installation.
#[derive(Clone, Serialize, Deserialize)]
pub struct InstallStart {
    /// The id under which the agent has to run.
    pub id: MinionId,
    /// The addresses at which the host reaches the masters.
    pub masters: Vec<Address>,
    /// Whether the operator has named `masters`. Otherwise they are those that the masters
    /// advertise, and addresses that are configured on the host have priority.
    pub are_masters_chosen: bool,
    /// The fingerprint of the cluster's CA.
    pub ca_fingerprint: Fingerprint,
    /// Further configuration, under Salt's option names.
    pub minion_opts: Map,
    /// The static grains.
    pub grains: Map,
    /// Whether a host without systemd may run the agent as a background process.
    pub allows_background: bool,
}

/// A later message of the caller. The type has no `Debug`, because it may contain a token.
#[derive(Serialize, Deserialize)]
pub enum InstallRequest {
    /// Write the files, and start the agent.
    Install {
        /// The enrolment token, or `None` if the host's key is accepted already.
        token: Option<String>,
    },
    /// Delete the token, and send the end of the agent's log.
    Finish,
}

impl Encoded for InstallRequest {
    const KIND: u8 = 180;
}

/// A message of the host. Its text has to be sanitized before it is printed.
#[derive(Debug, Serialize, Deserialize)]
pub enum InstallReply {
    /// Nothing on the host stands in the way of the installation.
    Ready {
        /// The fingerprint of the minion's key, or `None` if the host has no key yet.
        fingerprint: Option<Fingerprint>,
    },
    /// The agent is running.
    Started {
        /// The difference that the installation has made.
        change: Change,
        /// The conditions that the operator should know about.
        warnings: Vec<String>,
    },
    /// The token is deleted.
    Finished {
        /// The last lines of the agent's log.
        log: Vec<String>,
    },
    /// The installation has failed.
    Failed {
        /// The cause and the remedy.
        message: String,
        /// The last lines of the agent's log, if the host has tried to start the agent.
        log: Vec<String>,
    },
}

impl Encoded for InstallReply {
    const KIND: u8 = 181;
}

/// The largest difference that an installation has made on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// The host had no program before.
    Installed,
    /// The agent runs another program than before.
    Upgraded,
    /// The program is the same, but the agent was configured, enabled, enrolled or started.
    Configured,
    /// Everything was in place, and the agent has kept running.
    Unchanged,
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "tunnel-install-request" => InstallRequest,
    "tunnel-install-reply" => InstallReply,
);
