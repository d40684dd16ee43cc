//! Decides which connections a master's ports admit, and records the peers that they refuse.
//!
//! Each port has one limiter, whichever protocol its connections use.

pub(crate) mod limiter;
pub(crate) mod limits;
pub(crate) mod violation;
