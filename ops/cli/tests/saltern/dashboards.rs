//! Checks the shipped Grafana dashboards and Prometheus rules.
//!
//! They may refer only to metrics that a master exports and to series that a recording rule
//! creates. Every alert must name a runbook, and `promtool` must accept all files.
//!
//! `ops/deploy/prometheus/metrics.txt` lists the exported metrics.
//! `jepsen/tests/real/members/monitoring.rs` compares that list with a running master.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The suffixes that Prometheus appends to a histogram's name to form its series.
const HISTOGRAM_SUFFIXES: [&str; 3] = ["_bucket", "_sum", "_count"];

/// Returns the location of `path`, which is relative to `ops/deploy`.
fn deployment_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(deployment_file(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns all words in `text` that look like the name of a Saltern metric or recording rule.
fn mentioned_metrics(text: &str) -> BTreeSet<String> {
    let is_name_character =
        |character: char| character.is_ascii_alphanumeric() || matches!(character, '_' | ':');
    let words = text.split(|character| !is_name_character(character));
    let is_name = |word: &&str| word.starts_with("saltern_") || word.contains(":saltern_");
    words.filter(is_name).map(str::to_owned).collect()
}

/// Returns the names of the metrics that a master exports. Each line of `metrics.txt` holds a
/// metric's type and then its name.
fn metrics() -> BTreeSet<String> {
    let text = read("prometheus/metrics.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    lines
        .map(|line| line.split_whitespace().nth(1).unwrap_or_else(|| panic!("{line:?}")).to_owned())
        .collect()
}

/// Returns the names of the series that the recording rules create.
fn recording_rule_names() -> BTreeSet<String> {
    let text = read("prometheus/recording.yaml");
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("- record: "))
        .map(str::to_owned)
        .collect()
}

/// Returns the metric names mentioned in `text` that do not exist. A name exists if it is one of
/// the exported `metrics` (with or without a histogram suffix), or one of `records`, the series
/// that Prometheus recording rules create.
fn unknown_metrics(
    text: &str,
    metrics: &BTreeSet<String>,
    records: &BTreeSet<String>,
) -> Vec<String> {
    let exists = |name: &String| {
        metrics.contains(name)
            || records.contains(name)
            || HISTOGRAM_SUFFIXES
                .iter()
                .any(|suffix| name.strip_suffix(suffix).is_some_and(|name| metrics.contains(name)))
    };
    mentioned_metrics(text).into_iter().filter(|name| !exists(name)).collect()
}

#[test]
fn dashboard_and_rules_refer_only_to_existing_metrics() {
    let metrics = metrics();
    let records = recording_rule_names();
    assert!(metrics.len() > 50 && records.len() > 5, "{metrics:?} {records:?}");

    for path in [
        "grafana/saltern.json",
        "prometheus/alerts.yaml",
        "prometheus/recording.yaml",
        "prometheus/rules_test.yaml",
    ] {
        let text = read(path);
        assert!(mentioned_metrics(&text).len() > 5, "{path} mentions too few metrics");
        assert_eq!(unknown_metrics(&text, &metrics, &records), Vec::<String>::new(), "{path}");
    }

    // Verify that the check itself detects a metric that does not exist.
    let made_up = "rate(saltern_nothing_total[5m]) + saltern_api_request_duration_seconds_bucket";
    assert_eq!(
        unknown_metrics(made_up, &metrics, &records),
        ["saltern_nothing_total"],
        "an unknown metric must be detected"
    );
}

#[test]
fn dashboard_panels_have_unique_ids_and_queries_and_fit_the_grid() {
    check_panels("grafana/saltern.json");
    check_panels("grafana/hosts.json");
}

fn check_panels(path: &str) {
    let dashboard: serde_json::Value = serde_json::from_str(&read(path)).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let mut ids = BTreeSet::new();
    for panel in panels {
        let title = panel["title"].as_str().expect("a title");
        assert!(ids.insert(panel["id"].as_u64()), "{title}: another panel has the same id");
        let targets = panel["targets"].as_array().expect("targets");
        assert!(
            targets
                .iter()
                .all(|target| target["expr"].as_str().is_some_and(|text| !text.is_empty())),
            "{title}"
        );

        // Grafana's grid is 24 columns wide.
        let position = &panel["gridPos"];
        let x = position["x"].as_u64();
        let width = position["w"].as_u64();
        assert!(
            x.zip(width).is_some_and(|(x, width)| x + width <= 24),
            "{title} extends beyond the grid"
        );
    }

    assert!(panels.len() > 10);
}

#[test]
fn every_alert_has_a_severity_a_runbook_and_a_test() {
    let alerts: serde_json::Value =
        serde_saphyr::from_str(&read("prometheus/alerts.yaml")).expect("YAML");
    let rules = alerts["groups"]
        .as_array()
        .expect("groups")
        .iter()
        .flat_map(|group| group["rules"].as_array());

    let tests = read("prometheus/rules_test.yaml");
    let mut count = 0;
    for rule in rules.flatten() {
        count += 1;
        let name = rule["alert"].as_str().expect("a name");
        let severity = rule["labels"]["severity"].as_str();
        assert!(matches!(severity, Some("critical" | "warning" | "info")), "{name}: {severity:?}");
        for annotation in ["summary", "description", "runbook"] {
            assert!(rule["annotations"][annotation].is_string(), "{name} has no {annotation}");
        }

        assert!(
            tests.contains(&format!("alertname: {name}\n")),
            "{name} has no test in rules_test.yaml"
        );
    }

    assert!(count > 10, "{count}");
}

/// The tests that need `promtool`.
mod long {
    use super::deployment_file;
    use std::process::Command;

    /// Returns a command that runs `promtool` from `PATH` in the directory of the Prometheus files.
    /// `ops/setup --services` installs the program.
    fn promtool() -> Command {
        let mut command = Command::new("promtool");
        command.current_dir(deployment_file("prometheus"));
        command
    }

    /// Asserts that `promtool` succeeds with `arguments`.
    fn assert_promtool_passes(arguments: &[&str]) {
        let output = promtool()
            .args(arguments)
            .output()
            .expect("there is no promtool: run ops/setup --services, which installs it");
        let messages = [output.stdout, output.stderr].concat();
        assert!(
            output.status.success(),
            "promtool {arguments:?}:\n{}",
            String::from_utf8_lossy(&messages)
        );
    }

    #[test]
    fn promtool_finds_nothing_wrong() {
        assert_promtool_passes(&["check", "rules", "recording.yaml", "alerts.yaml"]);
        assert_promtool_passes(&["check", "config", "--syntax-only", "scrape.yaml"]);
    }

    #[test]
    fn alerts_fire_as_their_unit_tests_expect() {
        assert_promtool_passes(&["test", "rules", "rules_test.yaml"]);
    }
}
