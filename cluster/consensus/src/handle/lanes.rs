//! The two lanes in which proposals queue at the leader. Control commands (keys, jobs, membership)
//! always take priority over bulk data (returns, mine values, facts).
//!
//! ```text
//!   control ─▶ a slot at once, or busy ───────────────────────▶ the log
//!   bulk    ─▶ a waiting slot, or busy ─▶ one of a few slots ─▶ the log
//! ```
//!
//! A control proposal never waits for a bulk slot. At most [`BULK_IN_FLIGHT_MAX`] bulk entries are
//! in flight, each limited in size. While the storage engine stalls writes, bulk proposals are
//! refused as busy, and minions retain their data. The number of waiting proposals is bounded, and
//! each waits only until its own deadline.

use super::{Consensus, Lane};
use crate::admission::rejections::{Queue, Reason};
use crate::mesh::message::ProposeRefusal;
use saltern_system::lock::Mutex;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of bulk log entries (such as job returns) in flight at the leader. An urgent
/// command, such as a key revocation, never queues behind more than these.
const BULK_IN_FLIGHT_MAX: usize = 8;

/// The maximum number of control entries (small, urgent commands such as key changes) in flight at
/// the leader. More are refused as busy. This allows for a thousand writers on the leader and
/// another thousand through the other masters.
const CONTROL_IN_FLIGHT_MAX: usize = 2048;

/// The maximum number of bulk proposals (such as job returns) that wait to be written at the
/// leader. More are refused as busy.
const BULK_WAITING_MAX: usize = 1024;

/// The maximum number of bulk proposals (such as job returns) that a follower forwards to the
/// leader at a time.
///
/// This is enough to keep a slow link busy. More would delay urgent commands, which use another
/// connection but share the link's bandwidth.
const BULK_FORWARDED_MAX: usize = 32;

/// The time for which the result of a write stall check is cached. The check locks a mutex in the
/// storage engine, so it is not done for every proposal.
const STALL_CACHE_TTL: Duration = Duration::from_millis(100);

/// The semaphores that limit how many proposals are in progress, separately for urgent commands
/// (control) and for minions' data (bulk).
pub(super) struct Lanes {
    control: Semaphore,
    bulk: Semaphore,
    bulk_waiting: Semaphore,
    /// The slots for bulk proposals that are being forwarded to the leader.
    pub(super) forwarded: Semaphore,
    /// The cached result of the last write stall check, with its monotonic time.
    stalled: Mutex<Option<(bool, Duration)>>,
}

impl Default for Lanes {
    fn default() -> Self {
        Self {
            control: Semaphore::new(CONTROL_IN_FLIGHT_MAX),
            bulk: Semaphore::new(BULK_IN_FLIGHT_MAX),
            bulk_waiting: Semaphore::new(BULK_WAITING_MAX),
            forwarded: Semaphore::new(BULK_FORWARDED_MAX),
            stalled: Mutex::default(),
        }
    }
}

impl Consensus {
    /// Acquires a permit to write one proposal through the leader's queue `lane`. An urgent
    /// (control) proposal never waits. A bulk proposal, such as job returns, waits for at most
    /// `timeout`.
    ///
    /// Fails with `Busy` if the lane is full or the wait times out, and for a bulk proposal if the
    /// storage engine is stalling writes.
    pub(super) async fn acquire_lane_slot(
        &self,
        lane: Lane,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, ProposeRefusal> {
        let lanes = &self.0.lanes;
        let busy = |reason| {
            self.0.rejections.count_rejection(reason);
            ProposeRefusal::Busy
        };

        match lane {
            Lane::Control => lanes.control.try_acquire().map_err(|_| busy(Reason::ControlLane)),
            Lane::Bulk if self.is_stalled() => Err(busy(Reason::WriteStall)),
            Lane::Bulk => {
                let _waiting =
                    lanes.bulk_waiting.try_acquire().map_err(|_| busy(Reason::BulkLane))?;

                match tokio::time::timeout(timeout, lanes.bulk.acquire()).await {
                    Ok(permit) => permit.map_err(|_| ProposeRefusal::Busy),
                    Err(_) => {
                        self.0.rejections.count_expired(Queue::Lane);
                        Err(ProposeRefusal::Busy)
                    }
                }
            }
        }
    }

    /// Returns whether the storage engine is stalling writes to this master's log or tables until
    /// it has caught up. The result is cached briefly.
    ///
    /// A stall can last indefinitely, so bulk proposals such as job returns are refused during one.
    /// Urgent commands are small and are still accepted.
    fn is_stalled(&self) -> bool {
        let now = self.0.clock.monotonic();
        let mut cached = self.0.lanes.stalled.lock();
        match *cached {
            Some((stalled, checked_at)) if now.saturating_sub(checked_at) < STALL_CACHE_TTL => {
                stalled
            }
            _ => {
                let stalled = self.0.group.pressures().iter().any(|(_, pressure)| pressure.stopped);
                *cached = Some((stalled, now));
                stalled
            }
        }
    }

    /// Returns the numbers of proposals in flight at the leader as `(control, bulk)`: urgent
    /// commands, and minions' data such as job returns.
    pub fn lane_usage(&self) -> (usize, usize) {
        let taken =
            |capacity: usize, lane: &Semaphore| capacity.saturating_sub(lane.available_permits());
        let lanes = &self.0.lanes;
        (taken(CONTROL_IN_FLIGHT_MAX, &lanes.control), taken(BULK_IN_FLIGHT_MAX, &lanes.bulk))
    }
}
