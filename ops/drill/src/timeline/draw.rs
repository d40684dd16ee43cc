//! The timeline of a run as SVG: phases, faults, leader, throughput, latency, minions and lag on
//! one time axis.
//!
//! The drawing has only shapes and text. Its colours come from the page's stylesheet, so it works
//! in light and dark mode. Each shape has a `<title>`, which browsers show as a tooltip.

use super::{Band, Series, StepStats};
use maud::{Html, html};

/// The width of the drawing. All lengths are in SVG user units.
const WIDTH: f64 = 1_100.0;
/// The left margin, which holds the names of the rows.
const LEFT: f64 = 128.0;
/// The right margin.
const RIGHT: f64 = 14.0;
/// The height of a timeline row that shows labelled intervals, such as phases or faults.
const LANE: f64 = 22.0;
/// The height of a chart.
const CHART: f64 = 104.0;
/// The space between two rows.
const GAP: f64 = 18.0;
/// The smallest width of a labelled interval on the timeline, which keeps short ones visible.
const BAND_MIN: f64 = 3.0;
/// An upper estimate of the width of one character.
const CHARACTER_WIDTH: f64 = 7.0;
/// The number of colours that the stylesheet has for masters.
const COLOURS: usize = 6;
/// The lowest and the highest latency that is drawn, in milliseconds.
const LATENCY_MS: (f64, f64) = (1.0, 10_000.0);

/// A drawing in progress. Rows are added from top to bottom.
struct Drawing<'a> {
    series: &'a Series,
    shapes: Vec<Html>,
    /// The vertical position of the top of the next row.
    y: f64,
}

/// Draws the timeline of a run as an `svg` element.
pub fn time_line(series: &Series) -> Html {
    let mut drawing = Drawing { series, shapes: Vec::new(), y: 6.0 };

    // Draw the rows of labelled time spans (lanes). Each closure gives a span's CSS class.
    drawing.lane("phase", &series.phases, |_| "phase".into());
    for lane in assign_lanes(&series.faults) {
        drawing.lane("fault", &lane, |_| "fault".into());
    }

    // A master keeps its colour for all of its terms.
    let mut leaders: Vec<&str> = series.leaders.iter().map(|band| &*band.name).collect();
    leaders.sort_unstable();
    leaders.dedup();
    let colour =
        |band: &Band| leaders.iter().position(|name| *name == band.name).unwrap_or(0) % COLOURS;
    drawing.lane("leader", &series.leaders, |band| format!("m{}", colour(band)));
    drawing.y += GAP;

    drawing.throughput();
    drawing.latency();
    drawing.minions();
    drawing.lag();
    drawing.axis();

    let view_box = format!("0 0 {WIDTH} {:.0}", drawing.y);
    html! {
        svg viewBox=(view_box) role="img"
            aria-label="Timeline of the run. The tables contain the same data."
        {
            @for shape in &drawing.shapes { (shape) }
        }
    }
}

/// Distributes `bands` (labelled time intervals) over as many rows as it takes for none of them to
/// overlap.
fn assign_lanes(bands: &[Band]) -> Vec<Vec<Band>> {
    let mut lanes: Vec<Vec<Band>> = Vec::new();
    for band in bands {
        let free =
            lanes.iter_mut().find(|lane| lane.last().is_none_or(|last| last.to_ms <= band.from_ms));
        match free {
            Some(lane) => lane.push(band.clone()),
            None => lanes.push(vec![band.clone()]),
        }
    }
    lanes
}

/// Merges overlapping bands into `(from_ms, to_ms)` intervals. `bands` must be sorted by start.
fn merge_overlapping(bands: &[Band]) -> Vec<(u64, u64)> {
    let mut intervals: Vec<(u64, u64)> = Vec::new();
    for band in bands {
        match intervals.last_mut() {
            Some((_, to_ms)) if *to_ms >= band.from_ms => *to_ms = (*to_ms).max(band.to_ms),
            Some(_) | None => intervals.push((band.from_ms, band.to_ms)),
        }
    }
    intervals
}

/// Formats a number with one decimal, which is precise enough for coordinates and tooltips.
fn rounded(value: f64) -> String {
    format!("{value:.1}")
}

/// Formats milliseconds as seconds, such as `1.5 s`.
fn seconds(millis: u64) -> String {
    format!("{:.1} s", millis as f64 / 1e3)
}

impl Drawing<'_> {
    /// Returns the horizontal position of a time.
    fn x(&self, at_ms: u64) -> f64 {
        LEFT + (WIDTH - LEFT - RIGHT) * at_ms as f64 / self.series.length_ms as f64
    }

    /// Returns the vertical position of a level in the current chart, from 0 (bottom) to 1 (top).
    fn chart_y(&self, level: f64) -> f64 {
        self.y + CHART * (1.0 - level)
    }

    /// Draws a row called `name` with `bands` (labelled time intervals). `class` returns the CSS
    /// class for a band.
    fn lane(&mut self, name: &str, bands: &[Band], class: impl Fn(&Band) -> String) {
        let height = LANE - 4.0;
        let baseline = rounded(self.y + height - 5.0);
        self.shapes.push(html! { text class="name" x=(LEFT - 10.0) y=(baseline) { (name) } });

        for band in bands {
            let x = self.x(band.from_ms);
            let width = (self.x(band.to_ms) - x).max(BAND_MIN);
            let name_fits = width > CHARACTER_WIDTH * band.name.len() as f64;

            self.shapes.push(html! {
                rect class=(class(band)) x=(rounded(x)) y=(rounded(self.y))
                    width=(rounded(width)) height=(height) rx="2"
                {
                    title {
                        (band.title) ": from " (seconds(band.from_ms))
                        ", for " (seconds(band.to_ms - band.from_ms))
                    }
                }
                @if name_fits {
                    text class="inside" x=(rounded(x + 6.0)) y=(baseline) { (band.name) }
                }
            });
        }

        self.y += LANE;
    }

    /// Draws the frame of a chart: its name, a shade during faults, and a grid line for each of
    /// `levels`. A level is a height from 0 (bottom) to 1 (top), with its label.
    fn frame(&mut self, name: &str, unit: &str, levels: &[(f64, String)]) {
        let frame = html! {
            text class="name" x=(LEFT - 46.0) y=(rounded(self.y + 12.0)) { (name) }
            text class="unit" x=(LEFT - 46.0) y=(rounded(self.y + 27.0)) { (unit) }

            @for (from_ms, to_ms) in merge_overlapping(&self.series.faults) {
                @let x = self.x(from_ms);
                @let width = (self.x(to_ms) - x).max(1.0);
                rect class="shade" x=(rounded(x)) y=(rounded(self.y))
                    width=(rounded(width)) height=(CHART) {}
            }

            @for (level, label) in levels {
                @let y = self.chart_y(*level);
                line class="rule" x1=(LEFT) x2=(WIDTH - RIGHT) y1=(rounded(y)) y2=(rounded(y)) {}
                text class="tick" x=(LEFT - 6.0) y=(rounded(y + 3.5)) { (label) }
            }
        };

        self.shapes.push(frame);
    }

    /// Draws the operations per second as bars, stacked by outcome.
    fn throughput(&mut self) {
        let series = self.series;
        let total = |moment: &StepStats| moment.done + moment.refused + moment.unknown;
        let peak = series.moments.iter().map(total).max().unwrap_or(0).max(1);
        let rate = |count: u64| format!("{:.0}", count as f64 * 1e3 / series.step_ms as f64);

        // Label the bottom (0.0) and the top (1.0) of the vertical axis.
        self.frame("operations", "per second", &[(0.0, "0".into()), (1.0, rate(peak))]);

        let step_width = (self.x(series.step_ms) - LEFT).max(1.0);
        for (step, moment) in (0_u64..).zip(&series.moments) {
            let at_ms = step * series.step_ms;
            let x = self.x(at_ms);

            // Leave a gap between bars, and keep the last one inside the chart.
            let width = (step_width - 0.4).min(WIDTH - RIGHT - x).max(0.2);

            let mut top = self.y + CHART;
            for (class, outcome, count) in [
                ("done", "acknowledged", moment.done),
                ("refused", "refused", moment.refused),
                ("unknown", "unknown", moment.unknown),
            ] {
                if count == 0 {
                    continue;
                }

                let height = CHART * count as f64 / peak as f64;
                top -= height;

                self.shapes.push(html! {
                    rect class=(class) x=(rounded(x)) y=(rounded(top))
                        width=(format!("{width:.2}")) height=(rounded(height))
                    {
                        title { (seconds(at_ms)) ": " (rate(count)) " per second " (outcome) }
                    }
                });
            }
        }

        self.y += CHART + GAP;
    }

    /// Draws a line through one height per time step. `level_of` returns that height, from 0
    /// (bottom of the chart) to 1 (top), or `None` to leave a gap.
    fn line(&mut self, class: &str, title: &str, level_of: impl Fn(&StepStats) -> Option<f64>) {
        let series = self.series;
        let mut path = String::new();
        let mut after_gap = true;

        for (step, moment) in (0_u64..).zip(&series.moments) {
            let Some(level) = level_of(moment) else {
                after_gap = true;
                continue;
            };

            let middle_ms = (step * series.step_ms + series.step_ms / 2).min(series.length_ms);
            let x = self.x(middle_ms);
            let y = self.chart_y(level);
            if after_gap {
                // The short horizontal stroke makes an isolated value visible as a dot.
                path.push_str(&format!("M{x:.1} {y:.1}h0.1"));
            } else {
                path.push_str(&format!("L{x:.1} {y:.1}"));
            }

            after_gap = false;
        }

        self.path(class, title, &path);
    }

    /// Draws a line that is given as SVG path data.
    fn path(&mut self, class: &str, title: &str, data: &str) {
        self.shapes.push(html! {
            path class={ "line " (class) } d=(data) { title { (title) } }
        });
    }

    /// Draws the percentiles of the latency on a logarithmic scale.
    fn latency(&mut self) {
        let (low, high) = LATENCY_MS;
        let level =
            |millis: u64| ((millis as f64).clamp(low, high) / low).log10() / (high / low).log10();

        let grid = [(1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1_000, "1 s"), (10_000, "10 s")];
        let grid = grid.map(|(millis, label)| (level(millis), label.to_owned()));
        self.frame("latency", "answered", &grid);

        self.line("p50", "p50", |moment| Some(level(moment.took_ms?.p50)));
        self.line("p99", "p99", |moment| Some(level(moment.took_ms?.p99)));
        self.line("max", "longest", |moment| Some(level(moment.took_ms?.max)));
        self.y += CHART + GAP;
    }

    /// Draws the number of connected minions as steps. Draws nothing if there never was one.
    fn minions(&mut self) {
        let series = self.series;
        let peak = series.minions.iter().map(|(_, count)| *count).max().unwrap_or(0);
        if peak == 0 {
            return;
        }

        self.frame("minions", "connected", &[(0.0, "0".into()), (1.0, peak.to_string())]);

        let mut path = format!("M{LEFT} {:.1}", self.chart_y(0.0));
        for &(at_ms, count) in &series.minions {
            let y = self.chart_y(count as f64 / peak as f64);
            path.push_str(&format!("H{:.1}V{y:.1}", self.x(at_ms)));
        }

        path.push_str(&format!("H{:.1}", WIDTH - RIGHT));

        self.path("minions", "minions connected to a responding master", &path);
        self.y += CHART + GAP;
    }

    /// Draws the replication lag of the slowest master. Draws nothing if it was not measured.
    fn lag(&mut self) {
        let Some(peak) = self.series.moments.iter().filter_map(|moment| moment.lag).max() else {
            return;
        };

        // Without a minimum, a lag of one or two entries would fill the chart.
        let peak = peak.max(10);

        self.frame("lag", "entries", &[(0.0, "0".into()), (1.0, peak.to_string())]);
        self.line("lag", "log entries by which the slowest master lags", |moment| {
            Some(moment.lag? as f64 / peak as f64)
        });
        self.y += CHART + GAP;
    }

    /// Draws the time axis with about a dozen labels at most.
    fn axis(&mut self) {
        let length_seconds = self.series.length_ms / 1_000;
        let interval = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600]
            .into_iter()
            .find(|interval| length_seconds / interval <= 12)
            .unwrap_or(1_800);

        for index in 0..=length_seconds / interval {
            let second = index * interval;
            let x = self.x(second * 1_000);
            self.shapes.push(html! {
                text class="time" x=(rounded(x)) y=(rounded(self.y)) { (second) " s" }
            });
        }

        self.y += GAP / 2.0;
    }
}
