//! Finds a host's main figures in its rows.
//!
//! A [`Layout`] holds the positions of the few series that a summary needs. It is much smaller than
//! a schema, so a master can keep one for each host and summarize a new row without any names.

use crate::graphs::figures;
use saltern_api_types::statistics::{CheckStatus, FailingCheck, FilesystemUsage};
use saltern_wire::statistics::{Schema, SchemaId, Series};

/// The maximum number of failing checks in a summary.
const FAILING_CHECKS_MAX: usize = 10;

/// The positions of the main series in the rows of one schema.
#[derive(Debug)]
pub(super) struct Layout {
    /// The id of the schema.
    pub schema: SchemaId,
    /// The position of each processor mode, and whether it counts as busy.
    cpu_modes: Vec<(usize, bool)>,
    processors: Option<usize>,
    load: Option<usize>,
    memory_total: Option<usize>,
    memory_available: Option<usize>,
    /// The file systems, ordered by mount point.
    pub filesystems: Vec<Filesystem>,
    /// The name of each Nagios check, with the position of its status.
    checks: Vec<(Box<str>, usize)>,
}

/// The positions of one file system's series.
#[derive(Debug)]
pub(super) struct Filesystem {
    /// The mount point.
    pub mountpoint: Box<str>,
    size: usize,
    free: usize,
    available: usize,
    read_only: Option<usize>,
}

impl Layout {
    /// Looks up the main series in `schema`, whose id is `id`.
    pub fn of(id: SchemaId, schema: &Schema) -> Self {
        let named = |name: &'static str| {
            schema.series.iter().enumerate().filter(move |(_, series)| series.name == name)
        };
        let position = |name: &str| schema.series.iter().position(|series| series.name == name);

        let filesystem = |(size, series): (usize, &Series)| {
            let sibling = |name: &str| {
                let mut all = schema.series.iter();
                all.position(|other| other.name == name && other.labels == series.labels)
            };
            Some(Filesystem {
                mountpoint: series.label("mountpoint")?.into(),
                size,
                free: sibling(figures::FILESYSTEM_FREE)?,
                available: sibling(figures::FILESYSTEM_AVAILABLE)?,
                read_only: sibling(figures::FILESYSTEM_READ_ONLY),
            })
        };
        let mut filesystems: Vec<Filesystem> =
            named(figures::FILESYSTEM_SIZE).filter_map(filesystem).collect();
        filesystems.sort_by(|one, other| one.mountpoint.cmp(&other.mountpoint));

        let cpu_modes = named(figures::CPU_SECONDS);
        let checks = named(figures::NAGIOS_STATUS);
        Self {
            schema: id,
            cpu_modes: cpu_modes.map(|(at, series)| (at, figures::is_busy_mode(series))).collect(),
            processors: position(figures::CPU_COUNT),
            load: position(figures::LOAD),
            memory_total: position(figures::MEMORY_TOTAL),
            memory_available: position(figures::MEMORY_AVAILABLE),
            filesystems,
            checks: checks
                .filter_map(|(at, series)| Some((series.label("check")?.into(), at)))
                .collect(),
        }
    }

    /// Returns the seconds that the processors have been busy, and those that have passed in all.
    pub fn cpu_seconds(&self, values: &[f64]) -> (f64, f64) {
        let mut busy = 0.0;
        let mut total = 0.0;
        for &(position, is_busy) in &self.cpu_modes {
            let seconds = value(values, Some(position)).unwrap_or(0.0);
            total += seconds;
            if is_busy {
                busy += seconds;
            }
        }
        (busy, total)
    }

    /// Returns the number of processors.
    pub fn processors(&self, values: &[f64]) -> Option<f64> {
        value(values, self.processors).filter(|&count| count >= 1.0)
    }

    /// Returns the load average.
    pub fn load(&self, values: &[f64]) -> Option<f64> {
        value(values, self.load)
    }

    /// Returns the usage of the memory, in percent.
    pub fn memory_percent(&self, values: &[f64]) -> Option<f64> {
        let total = value(values, self.memory_total)?;
        let available = value(values, self.memory_available)?;
        Some(figures::memory_percent(total, available)).filter(|percent| percent.is_finite())
    }

    /// Returns the worst of the checks that do not report OK.
    pub fn failing_checks(&self, values: &[f64]) -> Vec<FailingCheck> {
        let failing = |(name, position): &(Box<str>, usize)| {
            let status = match value(values, Some(*position))? as i64 {
                0 => return None,
                1 => CheckStatus::Warning,
                2 => CheckStatus::Critical,
                _ => CheckStatus::Unknown,
            };
            Some(FailingCheck { name: name.to_string(), status })
        };

        let mut checks: Vec<FailingCheck> = self.checks.iter().filter_map(failing).collect();
        checks.sort_by_key(|check| check.status);
        checks.truncate(FAILING_CHECKS_MAX);
        checks
    }
}

impl Filesystem {
    /// Returns the space that is available to ordinary users, in bytes.
    pub fn available_bytes(&self, values: &[f64]) -> Option<f64> {
        value(values, Some(self.available))
    }

    /// Returns the usage without a forecast. Returns `None` if the file system is read-only, has no
    /// size, or was not sampled.
    pub fn usage(&self, values: &[f64]) -> Option<FilesystemUsage> {
        let size_bytes = value(values, Some(self.size))?;
        let free_bytes = value(values, Some(self.free))?;
        let available_bytes = self.available_bytes(values)?;
        let used_percent = figures::filesystem_percent(size_bytes, free_bytes, available_bytes);

        let is_read_only = value(values, self.read_only).is_some_and(|flag| flag >= 1.0);
        (!is_read_only && used_percent.is_finite()).then(|| FilesystemUsage {
            mountpoint: self.mountpoint.to_string(),
            size_bytes,
            available_bytes,
            used_percent,
            full_in_seconds: None,
        })
    }
}

/// Returns the value at `position`, if there is one and it is a finite number.
fn value(values: &[f64], position: Option<usize>) -> Option<f64> {
    values.get(position?).copied().filter(|value| value.is_finite())
}
