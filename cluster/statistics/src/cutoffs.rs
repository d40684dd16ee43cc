//! Decides which rows have expired. This module does no I/O.
//!
//! Rows from during a jump of the masters' clocks keep their times when the jump is confirmed. They
//! are younger than those times say, and are kept for as long as any other row (ADR 114).

use crate::row::Resolution;
use saltern_store::clock::ClusterClock;
use saltern_wire::{LogicalTime, cast};

/// The times of the oldest rows that have not expired, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cutoffs {
    fine_ms: u64,
    coarse_ms: u64,
}

impl Cutoffs {
    /// Returns the cutoffs at the time `now_ms`, given the confirmed jump in `clock`.
    pub(crate) fn new(now_ms: u64, clock: &ClusterClock) -> Self {
        let oldest_ms = |resolution: Resolution| {
            let real_ms = now_ms.saturating_sub(cast::millis(resolution.retention()));
            let real = LogicalTime::from_unix_micros(real_ms.saturating_mul(1000));
            clock.latest_stamp(real).unix_micros() / 1000
        };
        Self { fine_ms: oldest_ms(Resolution::Fine), coarse_ms: oldest_ms(Resolution::Coarse) }
    }

    /// Returns the time of the oldest row that has not expired at `resolution`.
    pub(crate) fn oldest_ms(self, resolution: Resolution) -> u64 {
        match resolution {
            Resolution::Fine => self.fine_ms,
            Resolution::Coarse => self.coarse_ms,
        }
    }

    /// Returns the finest resolution that still has the rows of `from_ms`.
    pub(crate) fn covering(self, from_ms: u64) -> Resolution {
        if from_ms >= self.fine_ms { Resolution::Fine } else { Resolution::Coarse }
    }

    /// Returns the earliest sum of a row's time and its retention that a kept row can have. Without
    /// a confirmed jump, this is the present time.
    pub(crate) fn earliest_expiry_ms(self) -> u64 {
        let expiry_ms = |resolution: Resolution| {
            self.oldest_ms(resolution).saturating_add(cast::millis(resolution.retention()))
        };
        expiry_ms(Resolution::Fine).min(expiry_ms(Resolution::Coarse))
    }
}
