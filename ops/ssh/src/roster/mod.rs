//! Rosters, which list the hosts and say how to log in to each.

mod host;

pub use host::{Host, HostKeys, Password};
