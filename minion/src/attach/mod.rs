//! Decides which master the minion attaches to, and when a master counts as lost. This module does
//! no I/O, and takes the time and random numbers as arguments.
//!
//! - `candidates` tracks the configured addresses and the active masters in the master list. It
//!   chooses the masters for the primary and standby sessions.
//! - `route` learns which masters an address leads to. The address may be a master's own, a
//!   forwarded one, or a load balancer's.
//! - `choice` ranks masters by location, by round-trip time, and by an order specific to this
//!   minion.
//! - `vitals` tracks the signs of life of an attached master: pongs on the session, keepalives on
//!   the fan-out, and its quorum.
//!
//! **Invariants.** A master's first failure causes no delay, because the next master is tried
//! immediately. Only a master that fails repeatedly is avoided, for at most [`BACKOFF_MAX`] and
//! with full jitter. If a master tells the minion how long to stay away, the minion obeys. A master
//! may be alive but unusable: it has no quorum, reports no key status, has no fan-out, or refuses
//! every call. The minion leaves such a master only if another one may be better.

mod candidates;
mod choice;
mod route;
mod vitals;

pub use candidates::{BACKOFF_MAX, Candidates, DialChoice, Search, StandbyTarget};
pub use choice::{MasterLocation, MasterSeparation, MinionLocation, Tier, separation_between};
pub use route::Routes;
pub use vitals::{LivenessAction, LivenessTimeouts, NO_QUORUM_SPREAD, NO_QUORUM_TIMEOUT, Vitals};

use saltern_wire::cast;
use std::time::Duration;

/// The time that a session must last before its master's earlier failures are forgotten.
const STABLE_SESSION_AGE: Duration = Duration::from_secs(10);

/// Maps `random` to a duration that is uniformly distributed between zero and `max`.
pub fn jittered(max: Duration, random: u64) -> Duration {
    // Use the top 32 bits as a fraction. That is precise enough for a delay, and avoids floating
    // point.
    let fraction = random >> 32;
    let nanos = (u128::from(fraction) * max.as_nanos()) >> 32;
    Duration::from_nanos(cast::saturating::<u64>(nanos))
}

#[cfg(test)]
mod congestion_tests;
#[cfg(test)]
mod tests;
