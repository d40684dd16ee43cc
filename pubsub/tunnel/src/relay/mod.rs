//! Connects an agent on a host to its masters, through the caller.
//!
//! ```text
//!   agent ── TunnelTransport ══ stream ══ serve ── the caller's transport ──▶ master
//! ```
//!
//! Each session and each subscription is one stream. The host sends a request with the address. The
//! caller answers with an empty message once it has connected, or else with the reason for the
//! failure. All further messages are those of the link.
//!
//! The handshake and the encryption of a session are between the agent and the master, so the relay
//! passes on messages that it cannot read. It connects only to the masters, so a host cannot use it
//! to reach anything else in the caller's network.

mod caller;
mod host;
#[cfg(test)]
mod tests;

pub use caller::{MasterAddresses, serve};
pub use host::TunnelTransport;

use saltern_wire::codec::Encoded;
use saltern_wire::io::{Address, Capability};
use serde::{Deserialize, Serialize};

/// The maximum size of a request and of its answer. Both consist mostly of a host name.
const OPENING_BYTES_MAX: usize = 4096;

/// The first message of a relayed stream.
#[derive(Serialize, Deserialize)]
enum Request {
    /// Open a session link to this address.
    Dial(Address),
    /// Subscribe to the fan-out at this address.
    Subscribe(Address, Capability),
}

impl Encoded for Request {
    const KIND: u8 = 173;
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "tunnel-relay-request" => Request);
