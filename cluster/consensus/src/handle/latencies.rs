//! What this master knows of the latencies between masters, and of the timing that each of them
//! runs with.

use super::Consensus;
use crate::mesh::latency::Latencies;
use parking_lot::MutexGuard;
use saltern_wire::profile::{Profile, Timing};

impl Consensus {
    /// The latencies between masters, as far as they are measured.
    pub fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.0.latencies.lock()
    }

    /// Raft's timing on this master.
    pub fn timing(&self) -> Timing {
        let config = self.group().config();
        Timing {
            heartbeat_ms: config.heartbeat_ms,
            election_ms_min: config.election_ms_min,
            election_ms_max: config.election_ms_max,
        }
    }

    /// The profile that this master runs with; `None` if its configuration gives it a timing of its
    /// own.
    pub fn profile(&self) -> Option<Profile> {
        Profile::of(self.timing())
    }
}
