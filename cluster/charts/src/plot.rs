//! Lays a graph out on a grid of points, whose origin is the top left corner.

use crate::axis::{Tick, TimeAxis, ValueAxis};
use saltern_api_types::statistics::{Graph, Mark};
use saltern_wire::LogicalTime;
use std::time::Duration;

/// The grid on which a graph is laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grid {
    /// The number of points from left to right. It must not be 0.
    pub width: u16,
    /// The number of points from top to bottom. It must not be 0.
    pub height: u16,
    /// The number of time labels for which there is room.
    pub time_ticks_max: usize,
    /// The number of value labels for which there is room.
    pub value_ticks_max: usize,
}

/// A graph whose values have been turned into points.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plot<'a> {
    /// The ticks of the horizontal axis, from left to right.
    pub time_ticks: Vec<Tick>,
    /// The ticks of the vertical axis, from bottom to top.
    pub value_ticks: Vec<Tick>,
    /// The segments of each line of the graph, in the graph's order.
    pub lines: Vec<Vec<Segment>>,
    /// The marks that fall into the graph's period.
    pub marks: Vec<PlottedMark<'a>>,
}

/// A part of a line without a gap, from left to right. It has at least one point.
pub type Segment = Vec<Point>;

/// One value of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// The distance from the left edge.
    pub x: i32,
    /// The distance from the top edge. In a stacked graph, it includes the lines below.
    pub y: i32,
    /// The lower edge of the area under the point: the line below in a stacked graph, or else zero.
    pub base_y: i32,
}

/// A mark with its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlottedMark<'a> {
    /// The distance from the left edge.
    pub x: i32,
    /// The mark.
    pub mark: &'a Mark,
}

/// The vertical extent of one value, in the graph's unit.
#[derive(Debug, Clone, Copy)]
struct Span {
    base: f64,
    top: f64,
}

impl<'a> Plot<'a> {
    /// Lays out `graph` and `marks` on `grid`. A value that is missing or not finite leaves a gap.
    pub fn new(graph: &Graph, marks: &'a [Mark], grid: Grid) -> Self {
        let count = graph.lines.iter().map(|line| line.values.len()).max().unwrap_or(0);
        let end = time_of(graph, count.saturating_sub(1));
        let time_axis = TimeAxis::new(graph.start, end, grid.width);

        let spans = spans(graph, count);
        let tops = spans.iter().flatten().flatten().map(|span| span.top);
        let value_axis = ValueAxis::new(tops, graph.ceiling, graph.unit, grid.height);

        let point = |index: usize, span: Span| Point {
            x: time_axis.position(time_of(graph, index)),
            y: value_axis.position(span.top),
            base_y: value_axis.position(span.base),
        };
        let lines = spans.iter().map(|spans| segments(spans, point)).collect();

        // An incident during the last step is shown at the right edge.
        let period = graph.start..=time_of(graph, count);
        let marks = marks
            .iter()
            .filter(|mark| period.contains(&mark.time))
            .map(|mark| PlottedMark { x: time_axis.position(mark.time), mark })
            .collect();

        Self {
            time_ticks: time_axis.ticks(grid.time_ticks_max),
            value_ticks: value_axis.ticks(grid.value_ticks_max),
            lines,
            marks,
        }
    }
}

/// Returns the time of the values at `index` in the lines of `graph`.
pub fn time_of(graph: &Graph, index: usize) -> LogicalTime {
    graph.start.plus(Duration::from_millis(graph.step_ms.saturating_mul(index as u64)))
}

/// Returns the extent of each value of each line. No line has more than `count` values.
fn spans(graph: &Graph, count: usize) -> Vec<Vec<Option<Span>>> {
    let mut bases = vec![0.0; count];
    let mut lines = Vec::new();

    for line in &graph.lines {
        let mut spans = Vec::new();
        for (value, base) in line.values.iter().zip(&mut bases) {
            let value = value.filter(|value| value.is_finite());
            let span = value.map(|value| Span { base: *base, top: *base + value });
            if let Some(span) = span.filter(|_| graph.stacked) {
                *base = span.top;
            }
            spans.push(span);
        }
        lines.push(spans);
    }
    lines
}

/// Splits a line at its gaps. `point` places the value with a given index.
fn segments(spans: &[Option<Span>], point: impl Fn(usize, Span) -> Point) -> Vec<Segment> {
    let points: Vec<Option<Point>> =
        spans.iter().enumerate().map(|(index, span)| span.map(|span| point(index, span))).collect();

    points
        .split(Option::is_none)
        .filter(|segment| !segment.is_empty())
        .map(|segment| segment.iter().flatten().copied().collect())
        .collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use saltern_api_types::statistics::{Line, MarkKind, Unit};

    const GRID: Grid = Grid { width: 5, height: 101, time_ticks_max: 6, value_ticks_max: 5 };

    /// Returns a graph of percentages with one value a minute. NaN stands for a missing value.
    pub(crate) fn graph(lines: &[&[f64]]) -> Graph {
        let line = |(number, values): (usize, &&[f64])| Line {
            label: format!("line {number}"),
            values: values.iter().map(|value| Some(*value).filter(|v| !v.is_nan())).collect(),
        };
        Graph {
            name: "cpu".to_owned(),
            title: "Processor".to_owned(),
            unit: Unit::Percent,
            stacked: false,
            ceiling: Some(100.0),
            start: LogicalTime::parse("2026-12-27 12:00", LogicalTime::ZERO).expect("it is valid"),
            step_ms: 60_000,
            lines: lines.iter().enumerate().map(line).collect(),
        }
    }

    /// Returns the mark of a failed state run at the time of the value `index`.
    pub(crate) fn mark(graph: &Graph, index: usize) -> Mark {
        let label = "state.apply: 1 failed".to_owned();
        Mark { time: time_of(graph, index), kind: MarkKind::FailedStateRun, label, jid: None }
    }

    #[test]
    fn a_missing_value_splits_the_line() {
        let plot = Plot::new(&graph(&[&[0.0, 50.0, f64::NAN, 100.0, 25.0]]), &[], GRID);

        let coordinates = |segment: &Segment| segment.iter().map(|p| (p.x, p.y)).collect();
        let segments: Vec<Vec<_>> = plot.lines[0].iter().map(coordinates).collect();
        assert_eq!(segments, [[(0, 100), (1, 50)], [(3, 0), (4, 75)]]);
    }

    #[test]
    fn a_stacked_line_rests_on_the_one_before() {
        let graph = Graph { stacked: true, ..graph(&[&[25.0, 25.0], &[50.0, 50.0]]) };

        let plot = Plot::new(&graph, &[], GRID);

        assert_eq!(plot.lines[1][0][0], Point { x: 0, y: 25, base_y: 75 });
    }

    #[test]
    fn only_marks_within_the_period_are_shown() {
        let graph = graph(&[&[1.0; 5]]);
        let marks = [mark(&graph, 2), mark(&graph, 5), mark(&graph, 6)];

        let plot = Plot::new(&graph, &marks, GRID);

        assert_eq!(plot.marks.iter().map(|mark| mark.x).collect::<Vec<_>>(), [2, 4]);
    }

    #[test]
    fn extreme_graphs_stay_on_the_grid() {
        let extremes = [0.0, 1e-300, -1.0, 1e17, f64::MAX, f64::MIN, f64::INFINITY, f64::NAN];

        for (one, other) in extremes.into_iter().flat_map(|one| extremes.map(|other| (one, other)))
        {
            for step_ms in [0, 1, 60_000, u64::MAX] {
                let lines = graph(&[&[one, other], &[one], &[]]);
                let graph = Graph { stacked: true, ceiling: Some(other), step_ms, ..lines };

                let plot = Plot::new(&graph, &[], GRID);

                for point in plot.lines.iter().flatten().flatten() {
                    assert!((0..5).contains(&point.x) && (0..101).contains(&point.y), "{graph:?}");
                }
            }
        }
    }
}
