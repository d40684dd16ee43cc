//! The leader's check that the masters have enough disk space for a proposal. The result is cached
//! instead of being computed for every proposal. Quotas and diagnoses read the same measurements.

use super::{Consensus, ProposeError};
use crate::mesh::message::ProposeRefusal;
use crate::space::{DiskSpace, SpaceLevel, limiting_disk, worst_accepted_level};
use saltern_store::command::Command;
use saltern_wire::MasterId;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time for which the leader caches how short of disk space the cluster is. A fresher value
/// would gain little, since each master measures its disk only once a second.
const LEVEL_CACHE_TTL: Duration = Duration::from_millis(100);

/// The cached space level of the disk that decides whether proposals are accepted, with the
/// monotonic time at which it was computed. That disk is the leader's, or a fuller one that any
/// majority depends on.
#[derive(Debug, Default)]
pub(super) struct CachedSpaceLevel(Option<(SpaceLevel, Duration)>);

impl Consensus {
    /// Checks that the leader and a majority of the voters have enough disk space for `command`.
    ///
    /// Fails with the measurement of the disk that is too full.
    pub(super) fn require_disk_space(&self, command: &Command) -> Result<(), ProposeRefusal> {
        let worst_accepted = worst_accepted_level(command);
        if self.limiting_level() <= worst_accepted {
            return Ok(());
        }

        // Refusals are rare, so check again without the cache. This also yields the details for
        // the error.
        let disk = self.limiting_disk_space();
        if disk.level() <= worst_accepted {
            return Ok(());
        }

        self.space().count_refusal();
        Err(ProposeRefusal::NoRoom(Box::new(disk)))
    }

    /// Returns how short of disk space the leader or the best majority of the voters is, whichever
    /// is worse. Uses a cached value if that is recent.
    fn limiting_level(&self) -> SpaceLevel {
        let now = self.0.clock.monotonic();
        let mut cached = self.0.limiting_space_level.lock();

        // This master's own level is cheap to read, so it is always taken into account. Only the
        // peers' levels need the cache.
        match cached.0 {
            Some((level, computed_at)) if now.saturating_sub(computed_at) < LEVEL_CACHE_TTL => {
                level.max(self.space().level())
            }
            _ => {
                let level = self.limiting_disk_space().level();
                cached.0 = Some((level, now));
                level
            }
        }
    }

    /// Returns the measurement of the disk that limits proposals. This is the leader's disk or the
    /// fullest disk in the best majority of the voters, whichever is worse.
    fn limiting_disk_space(&self) -> DiskSpace {
        limiting_disk(self.space().disk_space(), self.disks_of_voters())
    }

    /// Returns the disk that keeps the cluster from storing returns, if no majority of the voters
    /// has its reserve free.
    pub fn disk_that_blocks_returns(&self) -> Option<DiskSpace> {
        self.disk_of_majority().filter(|disk| disk.level() > SpaceLevel::Normal)
    }

    /// Returns the responding voters that have less than their reserve free. A majority that
    /// depends on one of them refuses writes, so they add nothing to the failure tolerance.
    pub fn voters_short_of_space(&self) -> BTreeSet<MasterId> {
        let disks = self.disks_of_voters().into_iter().flatten();
        disks.filter(|disk| disk.level() > SpaceLevel::Normal).map(|disk| disk.master).collect()
    }

    /// Replaces an `error` that is only the symptom of an exhausted disk with one that names the
    /// disk. That is this master's own, or one that every majority depends on.
    pub(super) fn blame_exhausted_disk(&self, error: ProposeError) -> ProposeError {
        if !matches!(error, ProposeError::NoQuorum | ProposeError::Busy) {
            return error;
        }

        let mut disks = [self.space().disk_space()].into_iter().chain(self.disk_of_majority());
        match disks.find(|disk| disk.level() == SpaceLevel::Exhausted) {
            Some(disk) => ProposeError::NoDiskSpace(Box::new(disk)),
            None => error,
        }
    }

    /// Returns the disk space in bytes that a majority of the voters have above their reserves, or
    /// `u64::MAX` while no majority responds. One full disk out of three thus lowers no quota.
    pub fn spare_disk_bytes(&self) -> u64 {
        self.disk_of_majority().map_or(u64::MAX, |disk| disk.spare_bytes())
    }

    /// Returns the fullest disk within the majority of the voters that has the most space to spare,
    /// or `None` if no majority responds.
    fn disk_of_majority(&self) -> Option<DiskSpace> {
        let voters = self.disks_of_voters();
        let last_of_majority = voters.len() / 2;

        let mut responding: Vec<DiskSpace> = voters.into_iter().flatten().collect();
        responding.sort_by_key(|disk| (disk.level(), Reverse(disk.spare_bytes())));
        responding.into_iter().nth(last_of_majority)
    }

    /// Returns the latest measurement of each voter's disk, or `None` if it does not respond.
    fn disks_of_voters(&self) -> Vec<Option<DiskSpace>> {
        let disk_of = |id: &MasterId| {
            if *id == self.0.id { Some(self.space().disk_space()) } else { self.disk_space_of(*id) }
        };
        self.0.group.leader_state().voters.iter().map(disk_of).collect()
    }
}
