//! The definitions of a host's main figures, which graphs and summaries share.

use super::columns::{Columns, combine, merge};
use saltern_api_types::statistics::Unit;
use saltern_wire::statistics::{Series, SeriesKind};
use std::collections::BTreeMap;

/// The time that the processors have spent in each mode.
pub const CPU_SECONDS: &str = "node_cpu_seconds_total";
/// The number of processors.
pub const CPU_COUNT: &str = "node_cpu_count";
/// The load average over five minutes.
pub const LOAD: &str = "node_load5";
/// The size of the memory.
pub const MEMORY_TOTAL: &str = "node_memory_MemTotal_bytes";
/// The memory that new programs can get without swapping.
pub const MEMORY_AVAILABLE: &str = "node_memory_MemAvailable_bytes";
/// The size of a file system.
pub const FILESYSTEM_SIZE: &str = "node_filesystem_size_bytes";
/// The free space of a file system, including the part that is reserved for root.
pub const FILESYSTEM_FREE: &str = "node_filesystem_free_bytes";
/// The free space of a file system that ordinary users can fill.
pub const FILESYSTEM_AVAILABLE: &str = "node_filesystem_avail_bytes";
/// The flag that is 1 for a file system that is mounted read-only.
pub const FILESYSTEM_READ_ONLY: &str = "node_filesystem_readonly";
/// The exit code of a Nagios check.
pub const NAGIOS_STATUS: &str = "nagios_status";

/// Returns `part` in percent of `whole`, limited to the range from 0 to 100. The result is NaN if
/// a value is missing, or if `whole` is not positive.
pub fn percent(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { (part / whole * 100.0).clamp(0.0, 100.0) } else { f64::NAN }
}

/// Returns whether a series of [`CPU_SECONDS`] counts time in which a processor was not free.
pub fn is_busy_mode(series: &Series) -> bool {
    !matches!(series.label("mode"), Some("idle" | "iowait"))
}

/// Returns the share of the memory that is in use, in percent.
pub fn memory_percent(total: f64, available: f64) -> f64 {
    percent(total - available, total)
}

/// Returns the usage of a file system in percent. As in `df`, the space that is reserved for root
/// does not count, so 100 means that ordinary users cannot write.
pub fn filesystem_percent(size: f64, free: f64, available: f64) -> f64 {
    percent(size - free, size - free + available)
}

/// Returns the usage of the processors, in percent.
pub(super) fn cpu_usage(columns: &Columns) -> Vec<f64> {
    combine(&columns.sum(CPU_SECONDS, is_busy_mode), &cpu_total(columns), percent)
}

/// Returns the seconds of processor time per second, with a gap wherever the idle time has one.
pub(super) fn cpu_total(columns: &Columns) -> Vec<f64> {
    // A rarely used mode may stay at 0 across a reboot, and must not pass for the whole then.
    let idle = columns.sum(CPU_SECONDS, |series| series.label("mode") == Some("idle"));
    let total = columns.sum(CPU_SECONDS, |_| true);
    combine(&total, &idle, |total, idle| if idle.is_nan() { f64::NAN } else { total })
}

/// Returns the usage of the memory, in percent.
pub(super) fn memory_usage(columns: &Columns) -> Vec<f64> {
    combine(columns.plain(MEMORY_TOTAL), columns.plain(MEMORY_AVAILABLE), memory_percent)
}

/// Returns the mount point and the usage in percent of each file system, while it is writable. A
/// read-only image is always full.
pub(super) fn filesystem_usage(columns: &Columns) -> Vec<(String, Vec<f64>)> {
    by_mountpoint(columns, FILESYSTEM_SIZE, |series, size| {
        let free = columns.sibling(FILESYSTEM_FREE, series);
        let available = columns.sibling(FILESYSTEM_AVAILABLE, series);
        let steps = size.iter().zip(free).zip(available);
        steps
            .map(|((&size, &free), &available)| filesystem_percent(size, free, available))
            .collect()
    })
}

/// Returns the mount point and the share of used inodes in percent of each writable file system.
pub(super) fn inode_usage(columns: &Columns) -> Vec<(String, Vec<f64>)> {
    by_mountpoint(columns, "node_filesystem_files", |series, all| {
        let free = columns.sibling("node_filesystem_files_free", series);
        combine(all, free, |all, free| percent(all - free, all))
    })
}

/// Returns the unit of the column of `series`, going by the naming conventions of Prometheus.
pub(super) fn unit_of(series: &Series) -> Unit {
    let name = series.name.strip_suffix("_total").unwrap_or(&series.name);
    let is_bytes = name.ends_with("_bytes") || series.label("unit") == Some("bytes");
    match series.kind {
        SeriesKind::Counter if is_bytes => Unit::BytesPerSecond,
        SeriesKind::Counter => Unit::PerSecond,
        SeriesKind::Gauge | SeriesKind::Untyped => {
            let is = |unit: &str| name.ends_with(unit) || series.label("unit") == Some(unit);
            if is_bytes {
                Unit::Bytes
            } else if is("seconds") {
                Unit::Seconds
            } else if is("percent") {
                Unit::Percent
            } else {
                Unit::Number
            }
        }
    }
}

/// Computes a column for each series of the file system metric `name`, and labels it with the
/// mount point. A mount point whose device has changed gets one column.
fn by_mountpoint(
    columns: &Columns,
    name: &str,
    compute: impl Fn(&Series, &[f64]) -> Vec<f64>,
) -> Vec<(String, Vec<f64>)> {
    let mut lines = BTreeMap::<String, Vec<f64>>::new();
    for (series, column) in columns.metric(name) {
        let mut values = compute(series, column);
        let read_only = columns.sibling(FILESYSTEM_READ_ONLY, series);
        for (value, _) in values.iter_mut().zip(read_only).filter(|(_, flag)| **flag >= 1.0) {
            *value = f64::NAN;
        }

        let mountpoint = series.label("mountpoint").unwrap_or_default().to_owned();
        let line = lines.entry(mountpoint).or_default();
        *line = merge([line.as_slice(), values.as_slice()], f64::max);
    }
    lines.into_iter().collect()
}
