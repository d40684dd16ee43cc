//! A figure is one measurement of a benchmark, optionally compared with a performance goal.

use super::Output;
use saltern_fleet::measure::load;
use serde::Serialize;
use std::time::Duration;

/// The direction of a limit: an upper bound or a lower bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum LimitKind {
    /// The value must be less than or equal to the limit.
    AtMost,
    /// The value must be greater than or equal to the limit.
    AtLeast,
}

/// A performance goal for a measurement, and whether the measurement met it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Goal {
    /// Whether the limit is an upper or a lower bound.
    pub side: LimitKind,
    /// The limit on the measured value. For a measurement of another product, the limit applies to
    /// the ratio between that product and Saltern.
    pub limit: f64,
    /// Whether the measurement met the goal.
    pub kept: bool,
}

impl Goal {
    /// Compares the measured `value` with `limit` and records whether the goal was met.
    pub fn new(side: LimitKind, limit: f64, value: f64) -> Self {
        let kept = match side {
            LimitKind::AtMost => value <= limit,
            LimitKind::AtLeast => value >= limit,
        };
        Self { side, limit, kept }
    }
}

impl std::fmt::Display for Goal {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let side = if self.side == LimitKind::AtMost { "at most" } else { "at least" };
        write!(out, "{side} {}: {}", self.limit, if self.kept { "kept" } else { "NOT KEPT" })
    }
}

/// One benchmark measurement: a number with its unit, and the machine's load when it was measured.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figure {
    /// The name of the measurement, such as `cluster_up_s`.
    pub name: String,
    /// The measured value.
    pub value: f64,
    /// The unit of the value.
    pub unit: &'static str,
    /// The machine's load average over the last minute.
    pub load: f64,
    /// The number of minions that took part in the measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minions: Option<usize>,
    /// The name of the other product that was measured, such as `etcd`. `None` for Saltern itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<&'static str>,
    /// The ratio between Saltern and the other product, usually Saltern's value divided by this
    /// value. The fleet benchmark inverts it for times and sizes, so that higher is better.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratio: Option<f64>,
    /// The performance goal for this measurement, if one was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aim: Option<Goal>,
}

impl Figure {
    /// Creates a measurement and records the machine's current load with it.
    pub fn new(name: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self {
            name: name.into(),
            value,
            unit,
            load: load(),
            minions: None,
            peer: None,
            ratio: None,
            aim: None,
        }
    }

    /// Sets the number of minions that took part in the measurement.
    pub fn with_minions(self, minions: usize) -> Self {
        Self { minions: Some(minions), ..self }
    }

    /// Marks this as a measurement of the other product `peer`, and computes the ratio to `ours`,
    /// which is Saltern's value in the same run.
    pub fn of_peer(self, peer: &'static str, ours: f64) -> Self {
        let ratio = (self.value > 0.0).then(|| ours / self.value);
        Self { peer: Some(peer), ratio, ..self }
    }

    /// Compares the measurement with `limit`. For another product, its ratio is compared.
    pub fn with_goal(self, side: LimitKind, limit: f64) -> Self {
        Self { aim: Some(Goal::new(side, limit, self.ratio.unwrap_or(self.value))), ..self }
    }

    /// Creates a measurement of a duration, in seconds.
    pub fn seconds(name: impl Into<String>, value: Duration) -> Self {
        Self::new(name, value.as_secs_f64(), "s")
    }

    /// Creates a measurement of a duration, in milliseconds.
    pub fn millis(name: impl Into<String>, value: Duration) -> Self {
        Self::new(name, value.as_secs_f64() * 1e3, "ms")
    }

    /// Prints the measurement as one line on stdout.
    pub fn print(&self, output: Output) {
        match output {
            Output::Json => println!("{}", serde_json::to_string(self).unwrap_or_default()),
            Output::Table => {
                let ratio =
                    self.ratio.map_or(String::new(), |ratio| format!(", ours × {ratio:.2}"));
                let peer = self.peer.map(|peer| format!("  {peer}{ratio}"));
                let name = &self.name;
                let value = self.value;
                let unit = self.unit;
                let load = self.load;
                let aim = self.aim.map(|aim| format!("  ({aim})")).unwrap_or_default();
                println!(
                    "{name:<34} {value:>12.2} {unit:<10} load {load:.1}{}{aim}",
                    peer.unwrap_or_default()
                );
            }
        }
    }
}
