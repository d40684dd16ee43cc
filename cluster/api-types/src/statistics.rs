//! The graphs, summaries and forecasts that masters compute from the statistics of hosts.
//!
//! A master turns counters into rates and brings all lines of a graph onto one time grid. The web
//! UI and the command line only draw the result.

use saltern_wire::statistics::CollectorProblem;
use saltern_wire::{JobId, LogicalTime, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The time within which a file system must be forecast to fill up for its host to count as
/// running out of disk. Two weeks leave time to order or free space.
pub const DISK_WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);

/// The usage in percent from which a file system counts as running out, even if it does not grow.
pub const DISK_WARNING_PERCENT: f64 = 95.0;

/// Lines of one unit over a period of time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Graph {
    /// The name by which the graph is selected, such as `cpu`.
    pub name: String,
    /// The heading of the graph, such as `Processor`.
    pub title: String,
    /// The unit of all values.
    pub unit: Unit,
    /// Whether the lines are parts of a whole, which are drawn on top of each other.
    #[serde(default)]
    pub stacked: bool,
    /// The highest possible value, if there is one, such as the size of the memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ceiling: Option<f64>,
    /// The time of the first value of each line.
    pub start: LogicalTime,
    /// The time between two values, in milliseconds.
    pub step_ms: u64,
    /// The lines. All have the same number of values.
    pub lines: Vec<Line>,
}

/// One line of a graph.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Line {
    /// The line's name in the legend, such as `user` or `eth0 in`.
    pub label: String,
    /// The values, oldest first. A value is `null` if the host took no sample at that time.
    pub values: Vec<Option<f64>>,
}

/// The unit of a graph's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A plain number.
    Number,
    /// A share, from 0 to 100.
    Percent,
    /// A size in bytes.
    Bytes,
    /// A rate in bytes per second.
    BytesPerSecond,
    /// A rate in operations or events per second.
    PerSecond,
    /// A duration in seconds.
    Seconds,
}

/// An incident that is marked on the time axis of graphs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Mark {
    /// The time of the incident.
    pub time: LogicalTime,
    /// The kind of the incident.
    pub kind: MarkKind,
    /// A short description, such as `state.apply: 2 changed`.
    pub label: String,
    /// The job of a state run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jid: Option<JobId>,
}

/// The kind of an incident that is marked on graphs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MarkKind {
    /// A state run that succeeded.
    StateRun,
    /// A state run that failed.
    FailedStateRun,
    /// A drill.
    Drill,
}

/// The statistics of one host over a period of time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostStatistics {
    /// The id of the minion.
    pub minion: MinionId,
    /// The figures of the host's newest sample. Absent if the master has no sample of the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<HostSummary>,
    /// The file systems at the newest sample, with their forecasts, ordered by mount point.
    pub filesystems: Vec<FilesystemUsage>,
    /// The plugins and other sources that failed at the newest sample.
    pub problems: Vec<CollectorProblem>,
    /// The graphs. A graph that has no value in the period is left out.
    pub graphs: Vec<Graph>,
    /// The state runs and drills in the period, oldest first.
    pub marks: Vec<Mark>,
}

/// The statistics of a group of hosts over a period of time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GroupStatistics {
    /// The number of hosts that match the target and that the caller may read.
    pub matched: usize,
    /// The number of those hosts whose samples were read. If it is less than `matched`, the group
    /// is too large for the period, and the graphs show an evenly spread selection of its hosts.
    pub examined: usize,
    /// The number of examined hosts that have samples in the period.
    pub reporting: usize,
    /// The graphs. Each has the lines `average` and `maximum`, taken across the hosts.
    pub graphs: Vec<Graph>,
    /// The state runs and drills in the period, oldest first.
    pub marks: Vec<Mark>,
}

impl GroupStatistics {
    /// Returns a sentence that says which minions the graphs show.
    pub fn coverage_text(&self) -> String {
        let matched = saltern_wire::text::plural(self.matched, "minion");
        let mut text = format!("Average and maximum of {} of {matched}.", self.reporting);
        if self.examined < self.matched {
            text += &format!(
                " Only {} were examined; choose a shorter period or a smaller group to see all.",
                self.examined
            );
        }
        if self.reporting < self.examined {
            let silent = saltern_wire::text::plural(self.examined - self.reporting, "minion");
            text += &format!(" There are no samples of {silent} in this period.");
        }
        text
    }
}

/// The main figures of a host's newest sample. A figure is absent if the host does not report it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostSummary {
    /// The time of the sample.
    pub sampled: LogicalTime,
    /// Whether the sample is recent. If not, the figures are the last that the host reported.
    pub is_current: bool,
    /// The share of the processors' time that was neither idle nor spent waiting for I/O during the
    /// last few minutes, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<f64>,
    /// The load average over five minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<f64>,
    /// The number of processors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processors: Option<f64>,
    /// The share of the memory that is not available to new programs, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_percent: Option<f64>,
    /// The writable file system with the highest usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fullest: Option<FilesystemUsage>,
    /// The file system that is running out soonest. Absent if none is at least 95 % full or is
    /// forecast to be full within 14 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_out: Option<FilesystemUsage>,
    /// The Nagios checks whose status is not OK, worst first. At most ten are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_checks: Vec<FailingCheck>,
}

impl HostSummary {
    /// Returns whether the host still reports, and has a file system that is running out.
    pub fn is_running_out_of_disk(&self) -> bool {
        self.is_current && self.running_out.is_some()
    }
}

/// The usage of one file system, and its forecast.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FilesystemUsage {
    /// The mount point.
    pub mountpoint: String,
    /// The size in bytes.
    pub size_bytes: f64,
    /// The space that is available to ordinary users, in bytes.
    pub available_bytes: f64,
    /// The usage in percent, as `df` computes it.
    pub used_percent: f64,
    /// The time from the newest sample until no space is left, in seconds. Absent if the usage does
    /// not grow steadily, if the history is too short, or if the space lasts for more than a year.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_in_seconds: Option<u64>,
}

impl FilesystemUsage {
    /// Returns whether the file system is nearly full, or is forecast to be full soon.
    pub fn is_running_out(&self) -> bool {
        self.used_percent >= DISK_WARNING_PERCENT
            || self.full_in_seconds.is_some_and(|left| left <= DISK_WARNING_PERIOD.as_secs())
    }

    /// Returns the forecast in words, such as `full in 9 days`, or `None` if there is none.
    pub fn forecast_text(&self) -> Option<String> {
        // The forecast is an estimate, so it is given in one unit.
        let seconds = self.full_in_seconds?;
        Some(match seconds {
            0 => "full".to_owned(),
            1..3_600 => "full within an hour".to_owned(),
            3_600..172_800 => {
                let hours = (seconds + 1_800) / 3_600;
                format!("full in {hours} {}", if hours == 1 { "hour" } else { "hours" })
            }
            172_800.. => format!("full in {} days", (seconds + 43_200) / 86_400),
        })
    }

    /// Returns the usage and the forecast in words: `/var is 81 % used, full in 9 days`.
    pub fn text(&self) -> String {
        let usage = format!("{} is {:.0} % used", self.mountpoint, self.used_percent);
        match self.forecast_text() {
            Some(forecast) => format!("{usage}, {forecast}"),
            None => usage,
        }
    }
}

/// A Nagios check that does not report OK.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailingCheck {
    /// The name of the check.
    pub name: String,
    /// The status of the check.
    pub status: CheckStatus,
}

/// The status of a Nagios check that does not report OK, from the worst to the mildest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum CheckStatus {
    /// The plugin exited with 2.
    Critical,
    /// The plugin exited with 1.
    Warning,
    /// The plugin could not determine the status.
    Unknown,
}

impl CheckStatus {
    /// Returns the status as a word in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
        }
    }
}

/// The figure by which hosts are ranked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RankBy {
    /// The usage of the processors.
    #[default]
    Cpu,
    /// The load average for each processor.
    Load,
    /// The usage of the memory.
    Memory,
    /// The usage of the fullest file system.
    Disk,
    /// The time until a file system is full. Only hosts that are running out of disk are ranked.
    Forecast,
}

impl RankBy {
    /// All figures, in the order in which they are shown.
    pub const ALL: [Self; 5] = [Self::Cpu, Self::Load, Self::Memory, Self::Disk, Self::Forecast];

    /// Returns the name of the figure in the API and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Load => "load",
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Forecast => "forecast",
        }
    }
}

/// The hosts with the worst value of one figure. Hosts without a recent sample are not ranked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Ranking {
    /// The figure by which the hosts are ranked.
    pub by: RankBy,
    /// The number of hosts that match the target and that the caller may read.
    pub matched: usize,
    /// The number of those hosts that have a recent sample.
    pub reporting: usize,
    /// The number of those hosts that have the figure, including the ones beyond the limit.
    pub ranked: usize,
    /// The worst hosts, worst first.
    pub hosts: Vec<RankedHost>,
}

/// One host of a ranking.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RankedHost {
    /// The id of the minion.
    pub minion: MinionId,
    /// The figures of the host's newest sample.
    pub summary: HostSummary,
}

/// The recent history of a host in a few values, for small graphs in a list. The values are in
/// percent, oldest first, and `None` where the host took no sample.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sparklines {
    /// The usage of the processors.
    pub cpu: Vec<Option<f64>>,
    /// The usage of the memory.
    pub memory: Vec<Option<f64>>,
}
