//! The time line as SVG: phases, faults, leader, throughput, latency, minions and lag under one axis. Shapes and text only;
//! colours come from the page's style, so that it can be read in the light and in the dark. What a shape means stands in its
//! `<title>`, which browsers show where the pointer rests.

use super::{Band, Moment, Series, escape, put};

/// Width of the drawing, in its own units.
const WIDTH: f64 = 1_100.0;
/// Where time begins, right of the names.
const LEFT: f64 = 128.0;
/// Right of where time ends.
const RIGHT: f64 = 14.0;
/// Height of a lane of bands.
const LANE: f64 = 22.0;
/// Height of a chart.
const CHART: f64 = 104.0;
/// Space between two rows.
const GAP: f64 = 18.0;
/// A band is at least so wide that it is seen.
const BAND_MIN: f64 = 3.0;
/// Colours that the page has for masters.
const COLOURS: usize = 6;
/// The lowest and highest latency that is drawn, in milliseconds.
const LATENCY_MS: (f64, f64) = (1.0, 10_000.0);

struct Drawing<'a> {
    series: &'a Series,
    text: String,
    /// Where the next row begins.
    y: f64,
}

/// Draws a run.
pub fn time_line(series: &Series) -> String {
    let mut drawing = Drawing { series, text: String::new(), y: 6.0 };
    drawing.lane("phase", &series.phases, |_| "phase".into());
    for lane in lanes(&series.faults) {
        drawing.lane("fault", &lane, |_| "fault".into());
    }
    let mut names: Vec<&str> = series.leaders.iter().map(|band| &*band.name).collect();
    names.sort_unstable();
    names.dedup();
    let colour = |band: &Band| names.iter().position(|name| *name == band.name).unwrap_or(0) % COLOURS;
    drawing.lane("leader", &series.leaders, |band| format!("m{}", colour(band)));
    drawing.y += GAP;
    drawing.throughput();
    drawing.latency();
    drawing.minions();
    drawing.lag();
    drawing.axis();
    let Drawing { text, y, .. } = drawing;
    format!(
        "<svg viewBox=\"0 0 {WIDTH} {y:.0}\" role=\"img\" aria-label=\"the run over time; its figures stand in the tables\">{text}</svg>"
    )
}

/// Bands that overlap go into lanes of their own.
fn lanes(bands: &[Band]) -> Vec<Vec<Band>> {
    let mut lanes: Vec<Vec<Band>> = Vec::new();
    for band in bands {
        let free = lanes.iter_mut().find(|lane| lane.last().is_none_or(|last| last.to_ms <= band.from_ms));
        match free {
            Some(lane) => lane.push(band.clone()),
            None => lanes.push(vec![band.clone()]),
        }
    }
    lanes
}

/// From when to when there was any of these, which are sorted by their beginnings.
fn together(bands: &[Band]) -> Vec<(u64, u64)> {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    for band in bands {
        match spans.last_mut() {
            Some((_, to)) if *to >= band.from_ms => *to = (*to).max(band.to_ms),
            Some(_) | None => spans.push((band.from_ms, band.to_ms)),
        }
    }
    spans
}

impl Drawing<'_> {
    fn x(&self, at_ms: u64) -> f64 {
        LEFT + (WIDTH - LEFT - RIGHT) * at_ms as f64 / self.series.length_ms as f64
    }

    fn put(&mut self, shape: std::fmt::Arguments<'_>) {
        put(&mut self.text, shape);
    }

    fn lane(&mut self, name: &str, bands: &[Band], class: impl Fn(&Band) -> String) {
        let (y, height) = (self.y, LANE - 4.0);
        self.put(format_args!(
            "<text class=\"name\" x=\"{:.0}\" y=\"{:.1}\">{name}</text>",
            LEFT - 10.0,
            y + height - 5.0
        ));
        for band in bands {
            let (x, end) = (self.x(band.from_ms), self.x(band.to_ms));
            let width = (end - x).max(BAND_MIN);
            let (class, title) = (class(band), escape(&band.title));
            let (at, seconds) = (band.from_ms as f64 / 1e3, (band.to_ms - band.from_ms) as f64 / 1e3);
            self.put(format_args!(
                "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height}\" rx=\"2\">\
                 <title>{title}: from {at:.1} s, for {seconds:.1} s</title></rect>"
            ));
            // About six and a half units a letter: a name that does not fit stands in the title only.
            if width > 7.0 * band.name.len() as f64 {
                let (x, y, name) = (x + 6.0, y + height - 5.0, escape(&band.name));
                self.put(format_args!("<text class=\"inside\" x=\"{x:.1}\" y=\"{y:.1}\">{name}</text>"));
            }
        }
        self.y += LANE;
    }

    /// The frame of a chart: its name, the faults behind it, and lines at these heights (0 bottom, 1 top).
    fn frame(&mut self, name: &str, unit: &str, lines: &[(f64, String)]) {
        let (y, x) = (self.y, LEFT - 46.0);
        self.put(format_args!("<text class=\"name\" x=\"{x:.0}\" y=\"{:.1}\">{name}</text>", y + 12.0));
        self.put(format_args!("<text class=\"unit\" x=\"{x:.0}\" y=\"{:.1}\">{unit}</text>", y + 27.0));
        for (from_ms, to_ms) in together(&self.series.faults) {
            let (x, end) = (self.x(from_ms), self.x(to_ms));
            let width = (end - x).max(1.0);
            self.put(format_args!(
                "<rect class=\"shade\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{CHART}\"/>"
            ));
        }
        for (height, label) in lines {
            let (y, to) = (y + CHART * (1.0 - height), WIDTH - RIGHT);
            self.put(format_args!(
                "<line class=\"rule\" x1=\"{LEFT}\" x2=\"{to}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
                 <text class=\"tick\" x=\"{:.0}\" y=\"{:.1}\">{}</text>",
                LEFT - 6.0,
                y + 3.5,
                escape(label)
            ));
        }
    }

    fn throughput(&mut self) {
        let series = self.series;
        let all = |moment: &Moment| moment.done + moment.refused + moment.unknown;
        let most = series.moments.iter().map(all).max().unwrap_or(0).max(1);
        let rate = |count: u64| count as f64 * 1e3 / series.step_ms as f64;
        self.frame("operations", "a second", &[(0.0, "0".into()), (1.0, format!("{:.0}", rate(most)))]);
        let width = (self.x(series.step_ms) - LEFT).max(1.0);
        for (place, moment) in series.moments.iter().enumerate() {
            let at = place as u64 * series.step_ms;
            let (x, mut bottom) = (self.x(at), self.y + CHART);
            for (class, what, count) in [
                ("done", "acknowledged", moment.done),
                ("refused", "refused", moment.refused),
                ("unknown", "unknown", moment.unknown),
            ] {
                let height = CHART * count as f64 / most as f64;
                bottom -= height;
                if count > 0 {
                    let (seconds, rate, width) =
                        (at as f64 / 1e3, rate(count), (width - 0.4).min(WIDTH - RIGHT - x).max(0.2));
                    self.put(format_args!(
                        "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{bottom:.1}\" width=\"{width:.2}\" height=\"{height:.1}\">\
                         <title>{seconds:.1} s: {rate:.0} a second {what}</title></rect>"
                    ));
                }
            }
        }
        self.y += CHART + GAP;
    }

    /// A line through the moments that have a value, broken where one has none. Values are heights from 0 to 1.
    fn line(&mut self, class: &str, title: &str, values: impl Fn(&Moment) -> Option<f64>) {
        let (series, mut path, mut broken) = (self.series, String::new(), true);
        for (place, moment) in series.moments.iter().enumerate() {
            let Some(height) = values(moment) else {
                broken = true;
                continue;
            };
            let x = self.x((place as u64 * series.step_ms + series.step_ms / 2).min(series.length_ms));
            let y = self.y + CHART * (1.0 - height);
            let word = if broken { 'M' } else { 'L' };
            put(&mut path, format_args!("{word}{x:.1} {y:.1}"));
            if broken {
                // A moment alone is a point.
                put(&mut path, format_args!("h0.1"));
            }
            broken = false;
        }
        self.put(format_args!("<path class=\"line {class}\" d=\"{path}\"><title>{title}</title></path>"));
    }

    fn latency(&mut self) {
        let height = |took: f64| {
            let (low, high) = LATENCY_MS;
            (took.clamp(low, high) / low).log10() / (high / low).log10()
        };
        let lines = [(1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1_000.0, "1 s"), (10_000.0, "10 s")];
        let lines: Vec<(f64, String)> =
            lines.iter().map(|(took, label)| (height(*took), (*label).to_owned())).collect();
        self.frame("latency", "answered", &lines);
        for (class, title, of) in [("p50", "p50", 0_usize), ("p99", "p99", 1), ("max", "longest", 2)] {
            self.line(class, title, |moment| {
                let took = moment.took_ms?;
                Some(height([took.p50, took.p99, took.max][of] as f64))
            });
        }
        self.y += CHART + GAP;
    }

    fn minions(&mut self) {
        let series = self.series;
        let Some(most) = series.minions.iter().map(|(_, count)| *count).max().filter(|most| *most > 0) else { return };
        self.frame("minions", "with a master", &[(0.0, "0".into()), (1.0, most.to_string())]);
        let height = |y: f64, count: u64| y + CHART * (1.0 - count as f64 / most as f64);
        let mut path = format!("M{LEFT} {:.1}", height(self.y, 0));
        for (at, count) in &series.minions {
            put(&mut path, format_args!("H{:.1}V{:.1}", self.x(*at), height(self.y, *count)));
        }
        put(&mut path, format_args!("H{:.1}", WIDTH - RIGHT));
        self.put(format_args!(
            "<path class=\"line minions\" d=\"{path}\"><title>minions with a master that answers</title></path>"
        ));
        self.y += CHART + GAP;
    }

    fn lag(&mut self) {
        let Some(most) = self.series.moments.iter().filter_map(|moment| Some(moment.lag?.max(10))).max() else {
            return;
        };
        self.frame("lag", "entries", &[(0.0, "0".into()), (1.0, most.to_string())]);
        self.line("lag", "entries that the last master is behind", |moment| Some(moment.lag? as f64 / most as f64));
        self.y += CHART + GAP;
    }

    fn axis(&mut self) {
        let seconds = self.series.length_ms / 1_000;
        let every =
            [1, 2, 5, 10, 20, 30, 60, 120, 300, 600].into_iter().find(|every| seconds / every <= 12).unwrap_or(1_800);
        for tick in (0..=seconds).step_by(usize::try_from(every).unwrap_or(1)) {
            let (x, y) = (self.x(tick * 1_000), self.y);
            self.put(format_args!("<text class=\"time\" x=\"{x:.1}\" y=\"{y:.1}\">{tick} s</text>"));
        }
        self.y += GAP / 2.0;
    }
}
