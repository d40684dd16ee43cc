//! The first message of a tunnel.

use crate::attach::AttachStart;
use crate::call::CallStart;
use crate::install::InstallStart;
use saltern_wire::codec::Encoded;
use serde::{Deserialize, Serialize};

/// The maximum size of an encoded [`Start`]. It leaves room for a call with large arguments.
pub const START_BYTES_MAX: usize = 16 << 20;

/// The task of the host, which the caller sends on the first stream. The rest of that stream
/// belongs to the task.
///
/// The type has no `Debug`, because it may contain a token or secret arguments.
#[derive(Serialize, Deserialize)]
pub enum Start {
    /// Run one function without a cluster.
    Call(Box<CallStart>),
    /// Run an agent that reaches its masters through the caller.
    Attach(Box<AttachStart>),
    /// Install the agent as a service.
    Install(Box<InstallStart>),
}

impl Encoded for Start {
    const KIND: u8 = 170;
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "tunnel-start" => Start);
