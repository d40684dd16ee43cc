//! Keeps the main figures of every host in memory, so that a page about thousands of hosts reads
//! nothing from the disk.
//!
//! A task calls [`Summaries::refresh`] every few seconds, which summarizes the rows that have
//! arrived since. The trends behind the disk forecast need hundreds of rows, so they are computed
//! less often, and for a limited number of hosts at a time.

mod host;
mod layout;
#[cfg(test)]
mod tests;

use crate::StatisticsError;
use crate::handle::Statistics;
use host::{Entry, Renew};
use saltern_api_types::statistics::{FilesystemUsage, HostSummary, RankBy};
use saltern_system::lock::RwLock;
use saltern_wire::{Ordinal, cast};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The number of a host's intervals after which its newest row is no longer current.
pub const STALE_INTERVALS: u32 = 3;

/// The time between two calls of [`Summaries::refresh`] in a small fleet.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The time between two calls in a large fleet. The web UI's pages reload about as often.
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(14);

/// The number of hosts for which the time between two calls grows by [`REFRESH_INTERVAL_MIN`]. Each
/// call looks at every host, and takes about a millisecond for this many.
const HOSTS_PER_INTERVAL: usize = 1_000;

/// The time over which the trends of a large fleet are spread after a start.
const TREND_SPREAD: Duration = Duration::from_secs(200);

/// The number of hosts whose trends one refresh may always compute.
const TRENDS_PER_REFRESH_MIN: usize = 50;

/// A cloneable handle to the summaries of all hosts that have statistics on this master.
#[derive(Debug, Clone, Default)]
pub struct Summaries {
    entries: Arc<RwLock<BTreeMap<Ordinal, Entry>>>,
}

/// The summary of one host, with the file systems that it leaves out.
#[derive(Debug, Clone, PartialEq)]
pub struct HostDetails {
    /// The summary.
    pub summary: HostSummary,
    /// All writable file systems, ordered by mount point.
    pub filesystems: Vec<FilesystemUsage>,
}

impl Summaries {
    /// Returns the summary of a host, or `None` if the last refresh found no row of it.
    pub fn get(&self, ordinal: Ordinal) -> Option<Arc<HostSummary>> {
        self.entries.read().get(&ordinal).map(|entry| Arc::clone(&entry.summary))
    }

    /// Returns the time to leave between two calls of [`Summaries::refresh`].
    pub fn refresh_interval(&self) -> Duration {
        refresh_interval(self.entries.read().len())
    }

    /// Brings the summaries up to date with the store. This function blocks.
    ///
    /// Fails with the first error if the rows of a host cannot be read. That host loses its
    /// summary, and the others are still refreshed.
    pub fn refresh(&self, statistics: &Statistics) -> Result<(), StatisticsError> {
        let hosts: BTreeMap<Ordinal, u64> = statistics.hosts().into_iter().collect();
        let now_ms = statistics.now_ms();
        self.entries.write().retain(|ordinal, _| hosts.contains_key(ordinal));

        let rounds = TREND_SPREAD.as_secs() / refresh_interval(hosts.len()).as_secs();
        let mut trends_left =
            TRENDS_PER_REFRESH_MIN.max(hosts.len() / cast::saturating::<usize>(rounds));
        let mut outcome = Ok(());
        for (ordinal, time_ms) in hosts {
            let entries = self.entries.read();
            let entry = entries.get(&ordinal);
            let has_changed = entry.is_none_or(|entry| {
                entry.time_ms != time_ms || entry.summary.is_current != entry.is_current(now_ms)
            });
            let wants_trends = entry.is_none_or(|entry| entry.has_expired_trends(now_ms));
            drop(entries);

            let renew = if wants_trends && trends_left > 0 {
                trends_left -= 1;
                Renew::Expired
            } else if has_changed {
                Renew::Nothing
            } else {
                continue;
            };
            if let Err(error) = self.update(statistics, ordinal, renew) {
                self.entries.write().remove(&ordinal);
                outcome = outcome.and(Err(error));
            }
        }
        outcome
    }

    /// Summarizes one host now, and returns its summary with all of its writable file systems.
    /// Returns `None` if the host has no row. This function blocks.
    ///
    /// Fails if the store cannot be read.
    pub fn examine(
        &self,
        statistics: &Statistics,
        ordinal: Ordinal,
    ) -> Result<Option<HostDetails>, StatisticsError> {
        self.update(statistics, ordinal, Renew::All)
    }

    /// Replaces the entry of a host. The store is read without holding the lock.
    fn update(
        &self,
        statistics: &Statistics,
        ordinal: Ordinal,
        renew: Renew,
    ) -> Result<Option<HostDetails>, StatisticsError> {
        let previous = self.entries.read().get(&ordinal).cloned();
        let computed = Entry::compute(statistics, ordinal, previous.as_ref(), renew)?;
        let Some((entry, filesystems)) = computed else {
            self.entries.write().remove(&ordinal);
            return Ok(None);
        };

        let summary = HostSummary::clone(&entry.summary);
        self.entries.write().insert(ordinal, entry);
        Ok(Some(HostDetails { summary, filesystems }))
    }
}

/// Returns the time between two refreshes of the summaries of so many `hosts`.
fn refresh_interval(hosts: usize) -> Duration {
    let steps = cast::saturating::<u32>(1 + hosts / HOSTS_PER_INTERVAL);
    REFRESH_INTERVAL_MIN.saturating_mul(steps).min(REFRESH_INTERVAL_MAX)
}

/// Returns a number that is higher for a host that is worse off by the figure `by`. Returns `None`
/// if the host does not have the figure.
pub fn badness(summary: &HostSummary, by: RankBy) -> Option<f64> {
    match by {
        RankBy::Cpu => summary.cpu_percent,
        RankBy::Load => Some(summary.load? / summary.processors.unwrap_or(1.0)),
        RankBy::Memory => summary.memory_percent,
        RankBy::Disk => summary.fullest.as_ref().map(|usage| usage.used_percent),
        RankBy::Forecast => summary.running_out.as_ref().map(host::urgency),
    }
}
