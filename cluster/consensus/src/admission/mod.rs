//! Admission control, which limits how much of a master's resources one peer may use, so that it
//! cannot starve the others.
//!
//! Every queue is bounded. Every caller has a deadline, and a share of the capacity that other
//! callers cannot take.
//!
//! | module | limits | how |
//! |---|---|---|
//! | [`budget`] | bytes or slots in use | refuses a peer that would hold more than it leaves free |
//! | [`semaphore`] | work in progress | each peer has its own queue, served round-robin |
//! | [`workers`] | threads for long computations | a fair semaphore, held until the work ends |
//! | [`connections`] | unauthenticated connections | one limit overall and one for each source |
//! | [`quota`] | stored bytes | a replicated account, plus the writes in flight |
//!
//! [`saltern_system::token_bucket`] limits requests over time. [`rejections`] counts and logs the
//! requests that these limits refuse.

pub mod budget;
pub mod connections;
pub mod quota;
pub mod rejections;
pub mod semaphore;
pub mod workers;

use std::fmt;
use std::net::IpAddr;

/// The origin of a request, by which rate and concurrency limits are counted. One client's limits
/// never depend on another's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// A user of this machine. All processes of the user count as one client.
    Local {
        /// The Unix user id.
        uid: u32,
    },
    /// A remote machine, identified by its IPv4 address or by the /64 network of its IPv6 address.
    /// The owner of an IPv6 address typically controls the entire /64.
    Remote(IpAddr),
    /// The request's origin is not known.
    Unknown,
}

impl fmt::Display for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { uid } => write!(out, "user {uid}"),
            Self::Remote(IpAddr::V6(network)) => write!(out, "{network}/64"),
            Self::Remote(address) => write!(out, "{address}"),
            Self::Unknown => out.write_str("an unknown client"),
        }
    }
}
