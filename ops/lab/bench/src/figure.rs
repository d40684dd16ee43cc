//! One measured number.

use super::Output;
use saltern_lab::measure::load;
use serde::Serialize;
use std::time::Duration;

/// Which side of a limit is good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The number itself, or less.
    AtMost,
    /// The number itself, or more.
    AtLeast,
}

/// What a number was to be.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Aim {
    /// Which side of the limit is good.
    pub side: Side,
    /// The limit; of a peer's figure that of the ratio.
    pub limit: f64,
    /// Whether it was kept.
    pub kept: bool,
}

impl Aim {
    /// `value` held against `limit`.
    pub fn new(side: Side, limit: f64, value: f64) -> Self {
        let kept = match side {
            Side::AtMost => value <= limit,
            Side::AtLeast => value >= limit,
        };
        Self { side, limit, kept }
    }
}

impl std::fmt::Display for Aim {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let side = if self.side == Side::AtMost { "at most" } else { "at least" };
        write!(out, "{side} {}: {}", self.limit, if self.kept { "kept" } else { "NOT KEPT" })
    }
}

/// A number with its unit, and the machine's load when it was measured.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figure {
    /// What was measured.
    pub name: String,
    /// The number.
    pub value: f64,
    /// Its unit.
    pub unit: &'static str,
    /// Load average over the last minute.
    pub load: f64,
    /// How many minions it is of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minions: Option<usize>,
    /// Whose it is, if it is not ours.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<&'static str>,
    /// How many times as much ours is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratio: Option<f64>,
    /// What it was to be, if that was ever said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aim: Option<Aim>,
}

impl Figure {
    /// A figure of now.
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

    /// The same, of so many minions.
    pub fn with_minions(self, minions: usize) -> Self {
        Self { minions: Some(minions), ..self }
    }

    /// The same of `peer`; `ours` is what we reached in the same run.
    pub fn of_peer(self, peer: &'static str, ours: f64) -> Self {
        let ratio = (self.value > 0.0).then(|| ours / self.value);
        Self { peer: Some(peer), ratio, ..self }
    }

    /// A time in seconds.
    pub fn seconds(name: impl Into<String>, value: Duration) -> Self {
        Self::new(name, value.as_secs_f64(), "s")
    }

    /// A time in milliseconds.
    pub fn millis(name: impl Into<String>, value: Duration) -> Self {
        Self::new(name, value.as_secs_f64() * 1e3, "ms")
    }

    /// Writes it to stdout.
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
