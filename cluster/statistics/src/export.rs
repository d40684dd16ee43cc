//! The form in which the series of a host leave the cluster, by scraping or by remote write.
//!
//! A minion chooses the names and labels of its series, and is not trusted. It must not speak for
//! another host or for the masters, so names that would do that get the prefix `exported_`, as
//! Prometheus itself gives it to conflicting labels.
//!
//! That includes the labels `instance` and `job`, which the master writes itself.

use saltern_wire::statistics::{Schema, Series, SeriesKind};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The labels that identify a host. The master or the scraper writes them.
const HOST_LABELS: [&str; 2] = ["instance", "job"];

/// The prefix that sets a minion's own name apart from a reserved one.
const PREFIX: &str = "exported_";

/// Returns `series` without reserved names. Labels with an empty value are left out, because they
/// mean the same as no label.
pub(crate) fn exported(series: &Series) -> Series {
    let mut series = series.clone();
    if is_reserved_metric(&series.name) {
        series.name.insert_str(0, PREFIX);
    }

    series.labels.retain(|_, value| !value.is_empty());
    for reserved in HOST_LABELS {
        let Some(value) = series.labels.remove(reserved) else { continue };
        let mut name = format!("{PREFIX}{reserved}");
        while series.labels.contains_key(&name) {
            name.insert_str(0, PREFIX);
        }
        series.labels.insert(name, value);
    }
    series
}

/// Returns whether Prometheus, the masters or the shipped rules write the metric `name`.
fn is_reserved_metric(name: &str) -> bool {
    matches!(name, "up" | "ALERTS" | "ALERTS_FOR_STATE")
        || name.starts_with("saltern_")
        || name.contains(":saltern_")
}

/// Returns one row in the text format of Prometheus, version 0.0.4. `time_ms` is the time of the
/// row in Unix milliseconds. A series whose value is NaN is left out.
///
/// Each sample has a timestamp. Otherwise a row that is scraped twice would look like a counter
/// that stood still.
pub fn exposition(schema: &Schema, values: &[f64], time_ms: u64) -> String {
    // The format requires the series of one metric to stand together.
    let mut metrics: BTreeMap<String, Vec<(Series, f64)>> = BTreeMap::new();
    for (series, &value) in schema.series.iter().zip(values).filter(|(_, value)| !value.is_nan()) {
        let series = exported(series);
        metrics.entry(series.name.clone()).or_default().push((series, value));
    }

    // Writing to a String does not fail.
    let mut text = String::new();
    for (name, samples) in metrics {
        let kind = match samples.first().map(|(series, _)| series.kind) {
            Some(SeriesKind::Counter) => "counter",
            Some(SeriesKind::Gauge) => "gauge",
            Some(SeriesKind::Untyped) | None => "untyped",
        };
        let _ = writeln!(text, "# TYPE {name} {kind}");

        for (series, value) in samples {
            let _ = if value.is_infinite() {
                let sign = if value > 0.0 { '+' } else { '-' };
                writeln!(text, "{series} {sign}Inf {time_ms}")
            } else {
                writeln!(text, "{series} {value} {time_ms}")
            };
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, labels: &[(&str, &str)], expected: &str) {
        assert_eq!(exported(&Series::new(name, labels, SeriesKind::Gauge)).to_string(), expected);
    }

    #[test]
    fn a_minion_cannot_speak_for_another_host_or_for_the_masters() {
        check("node_load1", &[("instance", "db-1")], r#"node_load1{exported_instance="db-1"}"#);
        check(
            "size",
            &[("job", "a"), ("exported_job", "b")],
            r#"size{exported_exported_job="a",exported_job="b"}"#,
        );
        check("up", &[("empty", "")], "exported_up");
        check("saltern_quorum_contact", &[], "exported_saltern_quorum_contact");
        check("job:saltern_api_requests:rate5m", &[], "exported_job:saltern_api_requests:rate5m");
    }

    #[test]
    fn the_exposition_groups_metrics_and_leaves_out_missing_values() {
        let series = vec![
            Series::new("b_total", &[("mode", "user")], SeriesKind::Counter),
            Series::new("a", &[("path", "x\"\n")], SeriesKind::Gauge),
            Series::new("missing", &[], SeriesKind::Gauge),
            Series::new("b_total", &[("mode", "idle")], SeriesKind::Counter),
        ];

        let text = exposition(&Schema { series }, &[1.5, f64::INFINITY, f64::NAN, 7.0], 1000);

        let expected = [
            "# TYPE a gauge",
            r#"a{path="x\"\n"} +Inf 1000"#,
            "# TYPE b_total counter",
            r#"b_total{mode="user"} 1.5 1000"#,
            r#"b_total{mode="idle"} 7 1000"#,
        ];
        assert_eq!(Vec::from_iter(text.lines()), expected);
    }
}
