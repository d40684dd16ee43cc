//! Admission control: how much one peer may ask of a master, so that it never starves the others.
//!
//! | module | limits | how |
//! |---|---|---|
//! | [`rate`] | requests over time | token buckets |
//! | [`budget`] | bytes or places in use | refuses a peer that would hold more than it leaves free |
//! | [`semaphore`] | work in progress | peers wait in turn, each in a queue of its own |
//! | [`workers`] | threads for long computations | a fair semaphore whose places are held until the work ends |
//! | [`connections`] | connections that have proved nothing yet | overall and for each source |
//!
//! [`rejections`] counts and reports what they refuse.

pub mod budget;
pub mod connections;
pub mod rate;
pub mod rejections;
pub mod semaphore;
pub mod workers;

use std::fmt;
use std::net::IpAddr;

/// The unit of fairness: the limits of one client never depend on another's.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// A user of this machine, with all of its processes.
    Local {
        /// Its number.
        uid: u32,
    },
    /// A machine: an IPv4 address, or the /64 network of an IPv6 one, whose owner has all of it.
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
