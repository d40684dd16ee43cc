//! Turns the graphs of a Munin plugin into series that show what Munin would draw.
//!
//! A field that only counts upwards stays a counter, so that its averages are exact at any
//! resolution. For any other field that Munin draws as a rate, the rate is computed here from two
//! runs, and becomes a gauge. The series `munin_graph_info` carries each graph's title and unit.

use super::cdef;
use super::protocol::{Attributes, Description, Graph, Values};
use crate::sample::{Reading, quote};
use std::time::Duration;

/// The maximum length of a title or a legend, in bytes. A longer one would not fit on a graph.
const TEXT_BYTES_MAX: usize = 120;

/// Adds the series of all graphs to `reading`. `previous` holds the values of the previous run and
/// the time since then.
pub(super) fn add(
    description: &Description,
    values: &Values,
    previous: Option<(Duration, &Values)>,
    reading: &mut Reading,
) {
    for (name, graph) in &description.graphs {
        let run = GraphRun { name, graph, values, previous };
        let lines = run.lines();
        if lines.is_empty() {
            continue;
        }

        run.add_info(&lines, description.host_name.as_deref(), reading);
        for line in &lines {
            run.add_line(line, reading);
        }
    }
}

/// One graph with the values of one run.
struct GraphRun<'a> {
    name: &'a str,
    graph: &'a Graph,
    values: &'a Values,
    previous: Option<(Duration, &'a Values)>,
}

/// A field that is drawn.
struct Line<'a> {
    field: &'a str,
    attributes: &'a Attributes,
    legend: String,
}

impl<'a> GraphRun<'a> {
    /// Returns the fields that are drawn. The others only serve as inputs of formulas.
    fn lines(&self) -> Vec<Line<'a>> {
        let fields = &self.graph.fields;
        let mut lines = Vec::new();
        for (field, attributes) in fields {
            // Munin draws the field that another one names as `negative` below the axis, under the
            // other field's label. The axis label explains the signs, as in "in (-) / out (+)".
            let above =
                fields.iter().find(|(_, other)| other.get("negative") == Some(field.as_str()));
            let label = attributes.get("label").unwrap_or(field);
            let legend = match above {
                Some((name, other)) => format!("{} (-)", other.get("label").unwrap_or(name)),
                None if attributes.is_off("graph") => continue,
                None if attributes.get("negative").is_some() => format!("{label} (+)"),
                None => label.to_owned(),
            };

            // Munin's master fills these fields from other graphs.
            let is_borrowed = attributes.get("sum").or(attributes.get("stack")).is_some();
            if !is_borrowed {
                lines.push(Line { field, attributes, legend });
            }
        }
        lines
    }

    fn add_info(&self, lines: &[Line], host_name: Option<&str>, reading: &mut Reading) {
        let attributes = &self.graph.attributes;
        let text =
            |name: &str| attributes.get(name).map(|text| text.replace("${graph_period}", "second"));
        let mut title = text("graph_title").unwrap_or_else(|| self.name.to_owned());
        if let Some(host_name) = host_name {
            title = format!("{title} ({host_name})");
        }
        let axis_label = text("graph_vlabel").unwrap_or_default();

        let is_area = |line: &Line| {
            matches!(line.attributes.get("draw"), Some("AREA" | "STACK" | "AREASTACK"))
        };
        let is_stacked = lines.len() > 1 && lines.iter().all(is_area);
        let labels = [
            ("graph", self.name),
            ("title", shorten(&title)),
            ("vlabel", shorten(&axis_label)),
            ("category", shorten(attributes.get("graph_category").unwrap_or("other"))),
            ("unit", self.guess_unit(lines, &axis_label)),
            ("stacked", if is_stacked { "true" } else { "false" }),
        ];
        reading.gauge("munin_graph_info", &labels, 1.0);
    }

    /// Returns the name of the unit in which the graph is drawn. Munin has no attribute for that,
    /// so the axis label decides.
    fn guess_unit(&self, lines: &[Line], axis_label: &str) -> &'static str {
        let axis_label = axis_label.to_ascii_lowercase();
        let is_rate = lines.iter().all(|line| FieldType::of(line.attributes) != FieldType::Gauge);
        let arguments = self.graph.attributes.get("graph_args").unwrap_or_default();
        let is_bytes = axis_label.starts_with("bytes")
            || (axis_label.is_empty() && arguments.contains("--base 1024"));

        if axis_label.starts_with('%') || axis_label.starts_with("percent") {
            "percent"
        } else if is_bytes && (is_rate || axis_label.contains("second")) {
            "bytes_per_second"
        } else if is_bytes {
            "bytes"
        } else if axis_label == "seconds" || axis_label.ends_with("(seconds)") {
            "seconds"
        } else if is_rate {
            "per_second"
        } else {
            "number"
        }
    }

    fn add_line(&self, line: &Line, reading: &mut Reading) {
        let Line { field, attributes, .. } = *line;
        let labels = [("graph", self.name), ("field", field), ("label", shorten(&line.legend))];
        let formula = attributes.get("cdef");

        let factor = formula.map_or(Some(1.0), |formula| cdef::constant_factor(formula, field));
        if FieldType::of(attributes) == FieldType::Counter
            && let Some(factor) = factor
        {
            let total = self.values.get(self.name, field) * factor;
            reading.counter("munin_value_total", &labels, total);
            return;
        }

        let value = match formula {
            Some(formula) => cdef::evaluate(formula, |name| self.stored_value(name)),
            None => self.stored_value(field),
        };
        match value {
            Some(value) if value.is_finite() => reading.gauge("munin_value", &labels, value),
            Some(_) => reading.gauge("munin_value", &labels, f64::NAN),
            None => reading.report(format_args!(
                "the cdef {} of the field {field:?} is not supported; compute the value in the \
                 plugin",
                quote(formula.unwrap_or_default())
            )),
        }
    }

    /// Returns the value that Munin would store for `field`: a level, or a rate per second. It is
    /// NaN if it is unknown or outside the field's range. Returns `None` if there is no such field.
    fn stored_value(&self, field: &str) -> Option<f64> {
        let attributes = self.graph.fields.get(field)?;
        let current = self.values.get(self.name, field);
        let (seconds, previous) = match self.previous {
            Some((elapsed, values)) => (elapsed.as_secs_f64(), values.get(self.name, field)),
            None => (f64::NAN, f64::NAN),
        };

        let value = match FieldType::of(attributes) {
            FieldType::Gauge => current,
            FieldType::Counter if current < previous => f64::NAN,
            FieldType::Counter | FieldType::Difference => (current - previous) / seconds,
            FieldType::SinceLastRun => current / seconds,
        };
        let is_too_low = bound(attributes, "min").is_some_and(|min| value < min);
        let is_too_high = bound(attributes, "max").is_some_and(|max| value > max);
        Some(if is_too_low || is_too_high { f64::NAN } else { value })
    }
}

/// The meaning of a field's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FieldType {
    /// A level: `GAUGE`.
    Gauge,
    /// A total that falls only when its source restarts: `COUNTER`, or `DERIVE` with `min 0`.
    Counter,
    /// A total whose rate may be negative: any other `DERIVE`.
    Difference,
    /// A count since the previous run: `ABSOLUTE`.
    SinceLastRun,
}

impl FieldType {
    fn of(attributes: &Attributes) -> Self {
        let only_grows = bound(attributes, "min").is_some_and(|min| min >= 0.0);
        match attributes.get("type").unwrap_or_default().to_ascii_uppercase().as_str() {
            "COUNTER" | "DCOUNTER" => Self::Counter,
            "DERIVE" | "DDERIVE" if only_grows => Self::Counter,
            "DERIVE" | "DDERIVE" => Self::Difference,
            "ABSOLUTE" => Self::SinceLastRun,
            _ => Self::Gauge,
        }
    }
}

/// Returns the attribute `min` or `max` of a field, if it is a number.
fn bound(attributes: &Attributes, name: &str) -> Option<f64> {
    attributes.get(name)?.parse().ok()
}

fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the series of a run that has printed `current`, ten seconds after `previous`.
    fn read(config: &str, previous: Option<&str>, current: &str) -> Reading {
        let previous = previous.map(|text| Values::parse("p", text));
        let mut reading = Reading::default();
        add(
            &Description::parse("p", config, None),
            &Values::parse("p", current),
            previous.as_ref().map(|values| (Duration::from_secs(10), values)),
            &mut reading,
        );
        reading
    }

    #[test]
    fn traffic_in_two_directions_becomes_two_scaled_counters() {
        let config = "graph_title Traffic\ngraph_vlabel bits per ${graph_period}\n\
                      down.label received\ndown.type DERIVE\ndown.min 0\ndown.graph no\n\
                      down.cdef down,8,*\n\
                      up.label bps\nup.type COUNTER\nup.negative down\nup.cdef up,8,*\n";

        let reading = read(config, None, "down.value 10\nup.value 20\n");

        let info = &reading.values[0].0;
        assert_eq!(info.label("title"), Some("Traffic"));
        assert_eq!(info.label("vlabel"), Some("bits per second"));
        assert_eq!(info.label("unit"), Some("per_second"));
        assert_eq!(
            reading.lines()[1..],
            [
                r#"munin_value_total{field="down",graph="p",label="bps (-)"} 80"#,
                r#"munin_value_total{field="up",graph="p",label="bps (+)"} 160"#,
            ]
        );
    }

    #[test]
    fn other_rates_are_computed_from_two_runs() {
        let config = "a.type DERIVE\nb.type ABSOLUTE\n\
                      c.type COUNTER\nc.cdef c,hidden,/\nhidden.type COUNTER\nhidden.graph no\n";
        let first = "a.value 100\nb.value 1\nc.value 0\nhidden.value 0\n";
        let second = "a.value 50\nb.value 30\nc.value 10\nhidden.value 40\n";
        let values = |reading: Reading| -> Vec<f64> {
            reading.values[1..].iter().map(|(_, value)| *value).collect()
        };

        // The series exist from the first run on, so that the host's list of series stays the same.
        let unknown = values(read(config, None, first));
        assert!(unknown.len() == 3 && unknown.iter().all(|value| value.is_nan()), "{unknown:?}");
        assert_eq!(values(read(config, Some(first), second)), [-5.0, 3.0, 0.25]);
    }

    #[test]
    fn areas_are_stacked_and_values_out_of_range_are_unknown() {
        let config = "graph_vlabel Bytes\na.draw AREA\nb.draw STACK\nb.max 100\n";

        let reading = read(config, None, "a.value 1\nb.value 101\n");

        assert_eq!(reading.values[0].0.label("stacked"), Some("true"));
        assert_eq!(reading.values[0].0.label("unit"), Some("bytes"));
        assert_eq!(reading.values[1].1, 1.0);
        assert!(reading.values[2].1.is_nan());
    }

    #[test]
    fn a_field_with_an_unsupported_formula_is_reported_and_left_out() {
        let reading = read("a.cdef a,1800,TREND\nb.label b\n", None, "a.value 1\nb.value 2\n");

        assert_eq!(reading.values.len(), 2);
        assert!(reading.problem.unwrap().contains("a,1800,TREND"));
    }
}
