//! Computes the summary of one host from the store.

use super::STALE_INTERVALS;
use super::layout::Layout;
use crate::forecast::{self, Trend, Window};
use crate::graphs::figures;
use crate::handle::Statistics;
use crate::{Resolution, StatisticsError, StoredRow};
use saltern_api_types::statistics::{DISK_WARNING_PERIOD, FilesystemUsage, HostSummary};
use saltern_wire::{LogicalTime, Ordinal, cast};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The windows of the forecast, each with the rows that it reads and the time in milliseconds
/// after which its trends are computed again.
const WINDOWS: [(Window, Resolution, u64); 2] =
    [(forecast::WEEK, Resolution::Coarse, 3_600_000), (forecast::HOUR, Resolution::Fine, 600_000)];

/// The summary of one host, with the intermediate results that the next one can reuse.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    /// The summary.
    pub summary: Arc<HostSummary>,
    /// The time of the summarized row, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The time between the host's samples, in milliseconds.
    interval_ms: u64,
    layout: Arc<Layout>,
    /// The processor times in the rows of the last few intervals, oldest first.
    cpu_readings: Vec<CpuReading>,
    /// The trends in each of the [`WINDOWS`].
    trends: [Trends; 2],
}

/// The counters of processor time in one row.
#[derive(Debug, Clone, Copy)]
struct CpuReading {
    /// The time of the row, in milliseconds since the Unix epoch.
    time_ms: u64,
    busy_seconds: f64,
    total_seconds: f64,
}

impl CpuReading {
    fn of(row: &StoredRow, layout: &Layout) -> Self {
        let (busy_seconds, total_seconds) = layout.cpu_seconds(&row.values);
        Self { time_ms: row.time_ms, busy_seconds, total_seconds }
    }
}

/// The trends of a host's file systems in one window.
#[derive(Debug, Clone, Default)]
struct Trends {
    /// The time from which they are out of date, in milliseconds since the Unix epoch.
    expires_ms: u64,
    /// The file systems that have a trend, by mount point.
    by_mountpoint: Vec<(Box<str>, Trend)>,
}

/// The choice of the trends that are computed again for a summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Renew {
    /// None of them.
    Nothing,
    /// Those that are out of date.
    Expired,
    /// All of them.
    All,
}

impl Entry {
    /// Summarizes the newest row of a host, and also returns all of its writable file systems.
    /// `previous` is the host's last entry. Returns `None` if the host has no row.
    ///
    /// Fails if the store cannot be read.
    pub fn compute(
        statistics: &Statistics,
        ordinal: Ordinal,
        previous: Option<&Self>,
        renew: Renew,
    ) -> Result<Option<(Self, Vec<FilesystemUsage>)>, StatisticsError> {
        let Some((row, interval_ms)) = statistics.newest_row_and_interval(ordinal)? else {
            return Ok(None);
        };
        let now_ms = statistics.now_ms();

        // Decoding a schema is the most expensive step, and is needed only for a new one.
        let layout = match previous.filter(|entry| entry.layout.schema == row.schema) {
            Some(entry) => Arc::clone(&entry.layout),
            None => {
                let Some(schema) = statistics.schema(row.schema)? else { return Ok(None) };
                Arc::new(Layout::of(row.schema, &schema))
            }
        };
        let history = History { statistics, ordinal, newest: &row, layout: &layout };

        let known_readings = previous.map_or(&[][..], |entry| &entry.cpu_readings);
        let cpu_readings = history.cpu_readings(known_readings, interval_ms)?;

        let mut trends = previous.map(|entry| entry.trends.clone()).unwrap_or_default();
        for (trends, (window, resolution, lifetime_ms)) in trends.iter_mut().zip(WINDOWS) {
            if renew == Renew::All || (renew == Renew::Expired && trends.expires_ms <= now_ms) {
                let by_mountpoint = history.trends(window, resolution)?;
                *trends = Trends { expires_ms: now_ms + lifetime_ms, by_mountpoint };
            }
        }

        let usages = layout.filesystems.iter().filter_map(|each| each.usage(&row.values));
        let filesystems: Vec<_> = usages.map(|usage| with_forecast(usage, &trends)).collect();
        let by_usage = |one: &&FilesystemUsage, other: &&FilesystemUsage| {
            one.used_percent.total_cmp(&other.used_percent)
        };
        let running_out = filesystems.iter().filter(|usage| usage.is_running_out());

        let summary = HostSummary {
            sampled: LogicalTime::from_unix_micros(row.time_ms.saturating_mul(1_000)),
            is_current: is_current(row.time_ms, interval_ms, now_ms),
            cpu_percent: cpu_percent(&cpu_readings),
            load: layout.load(&row.values),
            processors: layout.processors(&row.values),
            memory_percent: layout.memory_percent(&row.values),
            fullest: filesystems.iter().max_by(by_usage).cloned(),
            running_out: running_out
                .max_by(|one, other| urgency(one).total_cmp(&urgency(other)))
                .cloned(),
            failing_checks: layout.failing_checks(&row.values),
        };
        let summary = Arc::new(summary);
        let time_ms = row.time_ms;
        let entry = Self { summary, time_ms, interval_ms, layout, cpu_readings, trends };
        Ok(Some((entry, filesystems)))
    }

    /// Returns whether the summarized row is still current at `now_ms`.
    pub fn is_current(&self, now_ms: u64) -> bool {
        is_current(self.time_ms, self.interval_ms, now_ms)
    }

    /// Returns whether some of the trends are out of date at `now_ms`.
    pub fn has_expired_trends(&self, now_ms: u64) -> bool {
        self.trends.iter().any(|trends| trends.expires_ms <= now_ms)
    }
}

/// Returns a number that is higher for a file system that needs attention sooner. Those that are
/// or will soon be full come first, and then the others by their usage.
pub(super) fn urgency(usage: &FilesystemUsage) -> f64 {
    match usage.full_in_seconds.filter(|&seconds| seconds <= DISK_WARNING_PERIOD.as_secs()) {
        Some(seconds) => -(seconds as f64),
        None => usage.used_percent - 1e9,
    }
}

/// Returns the usage of the processors from the earliest of `readings` to the last, in percent.
/// Returns `None` if there is only one reading since the host has booted.
fn cpu_percent(readings: &[CpuReading]) -> Option<f64> {
    let last = readings.last()?;
    let since = |earlier: &CpuReading| {
        let busy_seconds = last.busy_seconds - earlier.busy_seconds;
        figures::percent(busy_seconds, last.total_seconds - earlier.total_seconds)
    };
    readings.iter().map(since).find(|percent| percent.is_finite())
}

fn is_current(time_ms: u64, interval_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(time_ms) <= u64::from(STALE_INTERVALS) * interval_ms
}

/// Adds the earliest forecast that one of `trends` gives to `usage`.
fn with_forecast(usage: FilesystemUsage, trends: &[Trends]) -> FilesystemUsage {
    let forecasts = trends
        .iter()
        .flat_map(|trends| &trends.by_mountpoint)
        .filter(|(mountpoint, _)| **mountpoint == *usage.mountpoint)
        .filter_map(|(_, trend)| trend.full_in(usage.available_bytes))
        .map(|left| left.as_secs());

    let full_in_seconds = if usage.available_bytes <= 0.0 { Some(0) } else { forecasts.min() };
    FilesystemUsage { full_in_seconds, ..usage }
}

/// The rows of one host up to its newest one.
struct History<'a> {
    statistics: &'a Statistics,
    ordinal: Ordinal,
    newest: &'a StoredRow,
    /// The layout of the newest row.
    layout: &'a Layout,
}

impl History<'_> {
    /// Returns the processor times of the last few intervals, oldest first. The store is read only
    /// if rows may lie between the `known` readings and the newest row.
    fn cpu_readings(
        &self,
        known: &[CpuReading],
        interval_ms: u64,
    ) -> Result<Vec<CpuReading>, StatisticsError> {
        let period_ms = u64::from(STALE_INTERVALS) * interval_ms;
        let newest_ms = self.newest.time_ms;
        let follows = |last: &CpuReading| {
            last.time_ms < newest_ms && newest_ms - last.time_ms <= interval_ms + interval_ms / 2
        };

        let mut readings = Vec::new();
        if known.last().is_some_and(follows) {
            readings.extend(known.iter().filter(|each| newest_ms - each.time_ms <= period_ms));
            readings.push(CpuReading::of(self.newest, self.layout));
        } else {
            self.visit(period_ms, Resolution::Fine, |row, layout| {
                readings.push(CpuReading::of(row, layout));
            })?;
        }
        Ok(readings)
    }

    /// Returns the trend in `window` of each file system of the newest row that has one.
    fn trends(
        &self,
        window: Window,
        resolution: Resolution,
    ) -> Result<Vec<(Box<str>, Trend)>, StatisticsError> {
        let mut histories: BTreeMap<&str, Vec<(u64, f64)>> =
            self.layout.filesystems.iter().map(|each| (&*each.mountpoint, Vec::new())).collect();

        self.visit(cast::millis(window.length), resolution, |row, layout| {
            for filesystem in &layout.filesystems {
                if let Some(history) = histories.get_mut(&*filesystem.mountpoint)
                    && let Some(bytes) = filesystem.available_bytes(&row.values)
                {
                    history.push((row.time_ms, bytes));
                }
            }
        })?;

        let trends = histories.into_iter().filter_map(|(mountpoint, history)| {
            Some((Box::from(mountpoint), Trend::of(&history, window)?))
        });
        Ok(trends.collect())
    }

    /// Calls `visitor` with each row of the last `period_ms` milliseconds, oldest first.
    fn visit(
        &self,
        period_ms: u64,
        resolution: Resolution,
        mut visitor: impl FnMut(&StoredRow, &Layout),
    ) -> Result<(), StatisticsError> {
        let to_ms = self.newest.time_ms;
        let from_ms = to_ms.saturating_sub(period_ms);
        let rows = self.statistics.rows(self.ordinal, from_ms, to_ms, resolution)?;

        for run in rows.chunk_by(|one, other| one.schema == other.schema) {
            let id = run[0].schema;
            if id == self.layout.schema {
                run.iter().for_each(|row| visitor(row, self.layout));
            } else if let Some(schema) = self.statistics.schema(id)? {
                let layout = Layout::of(id, &schema);
                run.iter().for_each(|row| visitor(row, &layout));
            }
        }
        Ok(())
    }
}
