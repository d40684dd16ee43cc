//! The graphs that masters compute from the statistics of hosts.
//!
//! A master turns counters into rates and brings all lines of a graph onto one time grid. The web
//! UI and the command line only draw the result.

use crate::{JobId, LogicalTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
