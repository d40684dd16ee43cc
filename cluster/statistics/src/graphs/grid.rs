//! The time grid of a graph: a number of steps of equal length.

use super::Span;
use saltern_api_types::statistics::{Graph, Line, Unit};
use saltern_wire::LogicalTime;
use saltern_wire::cast;

/// The times at which a graph has values. Each value is the average over one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Grid {
    /// The beginning of the first step, in milliseconds since the Unix epoch.
    pub start_ms: u64,
    /// The length of a step, in milliseconds.
    pub step_ms: u64,
    /// The number of steps.
    pub steps: usize,
}

impl Grid {
    /// Returns a grid that covers `span` with steps that are a multiple of `spacing_ms`.
    ///
    /// Steps begin at multiples of their length, so that a graph keeps its shape when it is
    /// requested again. This can add one step.
    pub fn new(span: Span, spacing_ms: u64) -> Self {
        let period_ms = span.to_ms.saturating_sub(span.from_ms).max(1);
        let step_ms = period_ms.div_ceil(span.points.max(1)).next_multiple_of(spacing_ms.max(1));
        let start_ms = span.from_ms - span.from_ms % step_ms;
        let steps = span.to_ms.saturating_sub(start_ms).div_ceil(step_ms).max(1);
        Self { start_ms, step_ms, steps: cast::saturating(steps) }
    }

    /// Returns the end of the last step, in milliseconds since the Unix epoch.
    pub fn end_ms(self) -> u64 {
        self.start_ms + self.step_ms * self.steps as u64
    }

    /// Returns the index of each step that overlaps the period from `from_ms` to `to_ms`, with the
    /// length of the overlap in milliseconds.
    pub fn overlaps(self, from_ms: u64, to_ms: u64) -> Vec<(usize, f64)> {
        let mut overlaps = Vec::new();
        let mut time_ms = from_ms.max(self.start_ms);
        let to_ms = to_ms.min(self.end_ms());
        while time_ms < to_ms {
            let index = (time_ms - self.start_ms) / self.step_ms;
            let next_ms = to_ms.min(self.start_ms + (index + 1) * self.step_ms);
            overlaps.push((cast::saturating(index), (next_ms - time_ms) as f64));
            time_ms = next_ms;
        }
        overlaps
    }

    /// Converts a column to the values of a line, with one value for each step.
    pub fn line_values(self, column: &[f64]) -> Vec<Option<f64>> {
        let value = |index: usize| column.get(index).copied().filter(|value| value.is_finite());
        (0..self.steps).map(value).collect()
    }

    /// Returns a graph with those of the labelled `columns` that have a value, or `None` if none
    /// has.
    pub fn graph(
        self,
        name: &str,
        title: &str,
        unit: Unit,
        columns: Vec<(String, Vec<f64>)>,
    ) -> Option<Graph> {
        let lines: Vec<Line> = columns
            .into_iter()
            .map(|(label, column)| Line { label, values: self.line_values(&column) })
            .filter(|line| line.values.iter().any(Option::is_some))
            .collect();

        (!lines.is_empty()).then(|| Graph {
            name: name.to_owned(),
            title: title.to_owned(),
            unit,
            stacked: false,
            ceiling: None,
            start: LogicalTime::from_unix_micros(self.start_ms.saturating_mul(1_000)),
            step_ms: self.step_ms,
            lines,
        })
    }
}
