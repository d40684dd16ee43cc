//! What watches a cluster names only what there is: Grafana's dashboard and Prometheus' rules speak
//! of metrics that a master shows, of records that a rule makes and of runbooks that stand in the
//! repository; and `promtool` finds nothing wrong.
//!
//! `ops/deploy/prometheus/metrics.txt` says what there is.
//! `jepsen/tests/real/members/monitoring.rs` compares it with a running master.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Suffixes that a histogram's series bear behind the name of the metric.
const OF_HISTOGRAMS: [&str; 3] = ["_bucket", "_sum", "_count"];

/// Returns the location of `path`, which is relative to `ops/deploy`.
fn deployment_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(deployment_file(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The words of a text that are names of Saltern's metrics, or of records of its rules.
fn named(text: &str) -> BTreeSet<String> {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | ':');
    let words = text.split(|letter| !is_word(letter));
    let is_name = |word: &&str| word.starts_with("saltern_") || word.contains(":saltern_");
    words.filter(is_name).map(str::to_owned).collect()
}

/// The names that a master shows, one a line behind its kind.
fn metrics() -> BTreeSet<String> {
    let text = read("prometheus/metrics.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    lines
        .map(|line| line.split_whitespace().nth(1).unwrap_or_else(|| panic!("{line:?}")).to_owned())
        .collect()
}

/// The records of the rules.
fn records() -> BTreeSet<String> {
    let text = read("prometheus/recording.yaml");
    text.lines()
        .filter_map(|line| line.trim().strip_prefix("- record: "))
        .map(str::to_owned)
        .collect()
}

/// What is spoken of and does not exist.
fn unknown(text: &str, metrics: &BTreeSet<String>, records: &BTreeSet<String>) -> Vec<String> {
    let exists = |name: &String| {
        metrics.contains(name)
            || records.contains(name)
            || OF_HISTOGRAMS
                .iter()
                .any(|end| name.strip_suffix(end).is_some_and(|name| metrics.contains(name)))
    };
    named(text).into_iter().filter(|name| !exists(name)).collect()
}

#[test]
fn dashboards_and_rules_name_only_what_there_is() {
    let metrics = metrics();
    let records = records();
    assert!(metrics.len() > 50 && records.len() > 5, "{metrics:?} {records:?}");

    for path in [
        "grafana/saltern.json",
        "prometheus/alerts.yaml",
        "prometheus/recording.yaml",
        "prometheus/rules_test.yaml",
    ] {
        let text = read(path);
        assert!(named(&text).len() > 5, "{path} speaks of nothing");
        assert_eq!(unknown(&text, &metrics, &records), Vec::<String>::new(), "{path}");
    }

    let made_up = "rate(saltern_nothing_total[5m]) + saltern_api_request_duration_seconds_bucket";
    assert_eq!(
        unknown(made_up, &metrics, &records),
        ["saltern_nothing_total"],
        "it would be noticed"
    );
}

#[test]
fn the_dashboard_is_whole() {
    let dashboard: serde_json::Value =
        serde_json::from_str(&read("grafana/saltern.json")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let mut ids = BTreeSet::new();
    for panel in panels {
        let title = panel["title"].as_str().expect("a title");
        assert!(ids.insert(panel["id"].as_u64()), "{title}: its number is another one's");
        let targets = panel["targets"].as_array().expect("targets");
        assert!(
            targets
                .iter()
                .all(|target| target["expr"].as_str().is_some_and(|text| !text.is_empty())),
            "{title}"
        );

        let place = &panel["gridPos"];
        let x = place["x"].as_u64();
        let w = place["w"].as_u64();
        assert!(
            x.zip(w).is_some_and(|(x, w)| x + w <= 24),
            "{title} stands outside of the dashboard"
        );
    }

    assert!(panels.len() > 10);
}

#[test]
fn every_alert_says_what_to_do() {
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
        for note in ["summary", "description", "runbook"] {
            assert!(rule["annotations"][note].is_string(), "{name} has no {note}");
        }

        assert!(
            tests.contains(&format!("alertname: {name}\n")),
            "{name} has no test in rules_test.yaml"
        );
    }

    assert!(count > 10, "{count}");
}

/// Where `ops/setup --tests` puts it, or any other.
fn promtool() -> Command {
    let mut command = Command::new("promtool");
    command.current_dir(deployment_file("prometheus"));
    command
}

#[test]
fn promtool_finds_nothing_wrong() {
    for arguments in [
        &["check", "rules", "recording.yaml", "alerts.yaml"][..],
        &["test", "rules", "rules_test.yaml"],
        &["check", "config", "--syntax-only", "scrape.yaml"],
    ] {
        let checked = promtool()
            .args(arguments)
            .output()
            .expect("there is no promtool: run ops/setup --tests, which installs it");
        let said = [checked.stdout, checked.stderr].concat();
        assert!(
            checked.status.success(),
            "promtool {arguments:?}:\n{}",
            String::from_utf8_lossy(&said)
        );
    }
}
