//! Renders graphs as SVG.
//!
//! `saltern_charts` lays a graph out, and the style sheet colours it. The lines stretch with the
//! page, while the labels keep their size. Without the script, the legend shows each line's newest
//! value. With it, the legend follows the pointer and the arrow keys, and dragging over a
//! graph zooms into that period.

use maud::{Html, html};
use saltern_api_types::statistics::{Graph, Line, Mark, MarkKind, Unit};
use saltern_charts::{Grid, Plot, PlottedMark, Point, Segment, format_time, format_value};
use saltern_wire::LogicalTime;

/// The grid of a graph. Its positions run from 0 to 1000, and are thus tenths of a percent.
const GRID: Grid = Grid { width: 1001, height: 1001, time_ticks_max: 5, value_ticks_max: 5 };

/// The grid of a small graph in a table, which has no labels.
const SPARKLINE_GRID: Grid = Grid { width: 101, height: 41, time_ticks_max: 1, value_ticks_max: 0 };

/// The number of colours for lines that the style sheet has.
const COLOURS: usize = 8;

/// Renders `graphs` side by side, each with the same `marks`, and explains the marks.
pub fn chart_grid(graphs: &[Graph], marks: &[Mark]) -> Html {
    let kinds = [MarkKind::StateRun, MarkKind::FailedStateRun, MarkKind::Drill];
    let used_kinds = kinds.into_iter().filter(|kind| marks.iter().any(|mark| mark.kind == *kind));

    html! {
        div.charts {
            @for graph in graphs { (chart(graph, marks)) }
        }
        p.hint.mark-key {
            span { "Times are in UTC." }
            span.script-only { "Drag over a graph to zoom in." }
            @for kind in used_kinds {
                span {
                    svg aria-hidden="true" {
                        line class=(mark_class(kind)) x1="50%" x2="50%" y1="0" y2="100%" {}
                    }
                    (mark_name(kind))
                }
            }
        }
    }
}

/// Renders one graph with its title, its axes, `marks` and a legend.
pub fn chart(graph: &Graph, marks: &[Mark]) -> Html {
    let plot = Plot::new(graph, marks, GRID);
    let count = graph.lines.iter().map(|line| line.values.len()).max().unwrap_or(0);
    let start_ms = graph.start.unix_micros() / 1000;

    html! {
        figure.chart data-graph=(graph.name) data-start=(start_ms) data-step=(graph.step_ms)
            data-count=(count)
        {
            figcaption { (graph.title) span.readout {} }

            @if plot.lines.iter().all(Vec::is_empty) {
                p.empty { "No samples in this period." }
            } @else {
                // The id lets the script restore the focus after a refresh.
                svg.plot id={ "graph-" (graph.name) } role="img" tabindex="0"
                    aria-label={ "Graph: " (graph.title) }
                {
                    (axes(&plot))
                    (lines(&plot, graph.stacked))
                    @for mark in &plot.marks { (mark_line(mark)) }
                    rect.zoom y="0" width="0" height="100%" {}
                    line.cursor y1="0" y2="100%" {}
                }
                ul.legend {
                    @for (number, line) in graph.lines.iter().enumerate() {
                        (legend_entry(number, line, graph.unit))
                    }
                }
            }
        }
    }
}

/// Renders `values` as a small graph without axes. `ceiling` is the highest possible value, and
/// `label` describes the graph to screen readers.
pub fn sparkline(values: &[Option<f64>], ceiling: Option<f64>, label: &str) -> Html {
    let graph = Graph {
        name: String::new(),
        title: String::new(),
        unit: Unit::Number,
        stacked: false,
        ceiling,
        // The times are not shown, so any will do.
        start: LogicalTime::ZERO,
        step_ms: 60_000,
        lines: vec![Line { label: String::new(), values: values.to_vec() }],
    };
    let plot = Plot::new(&graph, &[], SPARKLINE_GRID);

    html! {
        svg.sparkline viewBox="0 0 100 40" preserveAspectRatio="none" role="img" {
            title { (label) }
            @for segments in &plot.lines {
                path.area d=(area_path(segments)) {}
                path.stroke d=(stroke_path(segments)) {}
            }
        }
    }
}

fn axes(plot: &Plot<'_>) -> Html {
    html! {
        @for tick in &plot.value_ticks {
            @let y = percent(tick.position);
            line.grid x1="0" x2="100%" y1=(y) y2=(y) {}
            text x="-8" y=(y) dy="0.35em" text-anchor="end" { (tick.label) }
        }
        @for tick in &plot.time_ticks {
            @let x = percent(tick.position);
            line.grid x1=(x) x2=(x) y1="0" y2="100%" {}
            text x=(x) y="100%" dy="1.4em" text-anchor="middle" { (tick.label) }
        }
    }
}

fn lines(plot: &Plot<'_>, is_stacked: bool) -> Html {
    let is_filled = is_stacked || plot.lines.len() == 1;

    html! {
        svg viewBox="0 0 1000 1000" preserveAspectRatio="none" {
            // The first line is drawn last, so that it covers the others where they coincide.
            @for (number, segments) in plot.lines.iter().enumerate().rev() {
                g class=(colour_class(number)) {
                    @if is_filled { path.area d=(area_path(segments)) {} }
                    path.stroke d=(stroke_path(segments)) {}
                }
            }
        }
    }
}

fn mark_line(plotted: &PlottedMark<'_>) -> Html {
    let x = percent(plotted.x);
    let mark = plotted.mark;

    html! {
        line class=(mark_class(mark.kind)) x1=(x) x2=(x) y1="0" y2="100%" {
            title { (mark.label) " (" (format_time(mark.time)) ")" }
        }
    }
}

/// Renders a line's name and newest value. All of its values are attached for the script.
fn legend_entry(number: usize, line: &Line, unit: Unit) -> Html {
    let text = |value: &Option<f64>| value.map(|value| format_value(value, unit));
    let texts: Vec<String> = line.values.iter().map(|v| text(v).unwrap_or_default()).collect();
    let newest = texts.iter().rfind(|text| !text.is_empty()).map_or("–", String::as_str);

    html! {
        li class=(colour_class(number)) {
            span.name title=(line.label) { (line.label) }
            span data-newest=(newest) data-values=(texts.join("|")) { (newest) }
        }
    }
}

/// Returns the SVG path of a line. A segment of one point becomes a dot.
fn stroke_path(segments: &[Segment]) -> String {
    let path = |segment: &Segment| format!("M{}h0", coordinates(segment.iter(), |point| point.y));
    segments.iter().map(path).collect()
}

/// Returns the SVG path of the area between a line and its base.
fn area_path(segments: &[Segment]) -> String {
    let path = |segment: &Segment| {
        let upper_edge = coordinates(segment.iter(), |point| point.y);
        let lower_edge = coordinates(segment.iter().rev(), |point| point.base_y);
        format!("M{upper_edge} {lower_edge}z")
    };
    segments.iter().map(path).collect()
}

fn coordinates<'a>(points: impl Iterator<Item = &'a Point>, y: fn(&Point) -> i32) -> String {
    points.map(|point| format!("{},{}", point.x, y(point))).collect::<Vec<_>>().join(" ")
}

/// Converts a position on [`GRID`] to an SVG length.
fn percent(position: i32) -> String {
    format!("{}%", f64::from(position) / 10.0)
}

fn colour_class(number: usize) -> String {
    format!("series-{}", number % COLOURS)
}

fn mark_class(kind: MarkKind) -> &'static str {
    match kind {
        MarkKind::StateRun => "mark",
        MarkKind::FailedStateRun => "mark failed",
        MarkKind::Drill => "mark drill",
    }
}

fn mark_name(kind: MarkKind) -> &'static str {
    match kind {
        MarkKind::StateRun => "State run",
        MarkKind::FailedStateRun => "Failed state run",
        MarkKind::Drill => "Drill",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(label: &str, values: &[Option<f64>]) -> Graph {
        Graph {
            name: "cpu".to_owned(),
            title: label.to_owned(),
            unit: Unit::Percent,
            stacked: false,
            ceiling: Some(100.0),
            start: LogicalTime::from_unix_micros(1_800_000_000_000_000),
            step_ms: 60_000,
            lines: vec![Line { label: label.to_owned(), values: values.to_vec() }],
        }
    }

    #[test]
    fn a_gap_interrupts_the_line_and_has_no_value() {
        let graph = graph("user", &[Some(0.0), Some(50.0), None, Some(100.0), None]);

        let markup = chart(&graph, &[]).into_string();

        assert!(markup.contains("d=\"M0,1000 250,500h0M750,0h0\""), "{markup}");
        assert!(markup.contains("data-values=\"0 %|50 %||100 %|\">100 %<"), "{markup}");
    }

    #[test]
    fn labels_from_minions_are_escaped() {
        let markup = chart(&graph("<script>", &[Some(1.0)]), &[]).into_string();

        assert!(markup.contains("&lt;script&gt;") && !markup.contains("<script>"), "{markup}");
    }
}
