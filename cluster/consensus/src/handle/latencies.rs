//! Accessors for the measured latencies between masters and for this master's Raft timing.

use super::Consensus;
use crate::mesh::latency::Latencies;
use saltern_model::profile::{Profile, Timing};
use saltern_system::lock::MutexGuard;

impl Consensus {
    /// Locks and returns the latencies measured between masters.
    pub fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.0.latencies.lock()
    }

    /// Returns this master's Raft heartbeat interval and election timeouts.
    pub fn timing(&self) -> Timing {
        let config = self.group().config();
        Timing {
            heartbeat_ms: config.heartbeat_ms,
            election_ms_min: config.election_ms_min,
            election_ms_max: config.election_ms_max,
        }
    }

    /// Returns the predefined timing profile that this master runs with, or `None` if its
    /// configuration sets a custom Raft timing.
    pub fn profile(&self) -> Option<Profile> {
        Profile::from_timing(self.timing())
    }
}
