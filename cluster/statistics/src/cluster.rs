//! The facts about the cluster that the store needs: the time, the minions and the disk.
//!
//! The trait exists so that the store can be tested without Raft.

use crate::cutoffs::Cutoffs;
use saltern_consensus::handle::Consensus;
use saltern_consensus::space::{SpaceLevel, SpaceMonitorConfig, measure_disk};
use saltern_store::clock::ClusterClock;
use saltern_wire::io::Clock;
use saltern_wire::{LogicalTime, MasterId, MinionId, Ordinal, cast};
use std::path::PathBuf;
use std::sync::Arc;

/// The most disk space that statistics leave free beyond the master's reserve, in bytes. It is far
/// more than they grow between two rounds of upkeep.
const DISK_MARGIN_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// A master's view of its cluster.
pub(crate) trait Cluster: Send + Sync + 'static {
    /// Returns this master's id.
    fn id(&self) -> MasterId;

    /// Returns this master's own clocks.
    fn clock(&self) -> &Arc<dyn Clock>;

    /// Returns the median of the masters' clocks in milliseconds since the Unix epoch, or `None`
    /// while the clocks of a majority are not known. If the median is far from the cluster's time,
    /// returns that time instead, so that wrong clocks neither delete nor misplace rows.
    fn agreed_now_ms(&self) -> Option<u64>;

    /// Returns whether the replicated state says that `ordinal` is not, or is no longer, the number
    /// of `minion`.
    ///
    /// An ordinal that is unknown is not obsolete, because this master's tables may lag.
    fn is_obsolete(&self, ordinal: Ordinal, minion: &MinionId) -> bool;

    /// Returns whether the disk is so full that the master refuses returns.
    fn is_disk_low(&self) -> bool;

    /// Measures how many bytes have to be freed so that the disk is well clear of its reserve.
    /// Blocks.
    fn disk_shortage_bytes(&self) -> u64;

    /// Returns the time of the cluster, or of this master if that is not known, in milliseconds
    /// since the Unix epoch.
    fn now_ms(&self) -> u64 {
        self.agreed_now_ms().unwrap_or_else(|| self.clock().wall_unix_micros() / 1000)
    }

    /// Returns the times before which rows have expired at the time `now_ms`.
    fn cutoffs(&self, now_ms: u64) -> Cutoffs {
        Cutoffs::new(now_ms, &ClusterClock::default())
    }
}

/// The view of a real master.
pub(crate) struct Member {
    pub(crate) consensus: Consensus,
    pub(crate) data_dir: PathBuf,
}

impl Cluster for Member {
    fn id(&self) -> MasterId {
        self.consensus.id()
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        self.consensus.clock()
    }

    fn agreed_now_ms(&self) -> Option<u64> {
        // Without the cluster's time, nothing shows whether the clocks are plausible.
        let has_time = self.consensus.tables().time() != LogicalTime::ZERO;
        let median = self.consensus.median_clock().filter(|_| has_time)?;
        Some(self.consensus.plausible_time(median).unix_micros() / 1000)
    }

    fn now_ms(&self) -> u64 {
        let own = || LogicalTime::from_unix_micros(self.clock().wall_unix_micros());
        let clock = self.consensus.median_clock().unwrap_or_else(own);
        self.consensus.plausible_time(clock).unix_micros() / 1000
    }

    fn cutoffs(&self, now_ms: u64) -> Cutoffs {
        let tables = self.consensus.tables();
        let applied = tables.time();
        let clock = tables.clock();

        // A follower can get the leader's time before it has applied the confirmation of a jump.
        let applied_ms = applied.unix_micros() / 1000;
        let lag_ms_max = cast::millis(clock.plausible_downtime(applied));
        let is_behind = now_ms.saturating_sub(applied_ms) > lag_ms_max;
        Cutoffs::new(if is_behind { applied_ms } else { now_ms }, &clock)
    }

    fn is_obsolete(&self, ordinal: Ordinal, minion: &MinionId) -> bool {
        let tables = self.consensus.tables();
        if let Some(accepted) = tables.minion_by_ordinal(ordinal) {
            return accepted != *minion;
        }

        // A rejected key keeps its ordinal, and may be accepted again. A deleted key does not.
        let is_assigned = tables.name_of(ordinal).is_some();
        is_assigned && tables.key(minion).and_then(|key| key.ordinal) != Some(ordinal)
    }

    fn is_disk_low(&self) -> bool {
        self.consensus.space().level() > SpaceLevel::Normal
    }

    fn disk_shortage_bytes(&self) -> u64 {
        // Measure without a drill's quota, so that a simulated full disk deletes no history.
        let watched = self.consensus.space().disk_space();
        let config = SpaceMonitorConfig {
            master: watched.master,
            name: watched.name,
            dir: self.data_dir.clone(),
            reserve_bytes: Some(watched.reserve_bytes),
            quota: None,
        };

        // The space monitor reports it if the disk cannot be measured.
        let Ok(disk) = measure_disk(&config) else { return 0 };
        let margin_bytes = disk.reserve_bytes.min(DISK_MARGIN_BYTES_MAX);
        disk.reserve_bytes.saturating_add(margin_bytes).saturating_sub(disk.free_bytes)
    }
}

/// The view of a store without a cluster, which knows no minions and has an unlimited disk.
pub(crate) struct Standalone(pub(crate) Arc<dyn Clock>);

impl Cluster for Standalone {
    fn id(&self) -> MasterId {
        MasterId(1)
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.0
    }

    fn agreed_now_ms(&self) -> Option<u64> {
        Some(self.0.wall_unix_micros() / 1000)
    }

    fn is_obsolete(&self, _ordinal: Ordinal, _minion: &MinionId) -> bool {
        false
    }

    fn is_disk_low(&self) -> bool {
        false
    }

    fn disk_shortage_bytes(&self) -> u64 {
        0
    }
}
