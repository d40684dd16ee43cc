//! Generates `ops/docs/reference/alerts.md` from the Prometheus alerting rules.

use crate::markdown::{anchor, begin_page, sentence, table};
use crate::page;
use regex::Regex;
use saltern_wire::Value;
use saltern_wire::value::from_yaml;

const RULES: &str = include_str!("../../../ops/deploy/prometheus/alerts.yaml");

const INTRODUCTION: &str = "\
The `saltern-master` package includes these alerting rules for Prometheus. To use them, copy the
files from `/usr/share/saltern/prometheus` to your Prometheus server, and load them:

```yaml
# prometheus.yml
rule_files:
  - recording.yaml
  - alerts.yaml
```

A `critical` alert needs attention now. A `warning` can wait until working hours. In the summaries,
`<job>` is the Prometheus job that scrapes the cluster, and `<instance>` is a master. In the alerts
on the [statistics of hosts](../how-to/prometheus-hosts.md), `<job>` is `node` and `<instance>` is a
minion.

[Monitor a cluster](../how-to/monitoring.md) explains the setup, and [Metrics](metrics.md) describes
the metrics in the expressions.
";

/// Returns the text at the JSON `pointer` in `rule`. Panics if the rule lacks it.
fn required<'a>(rule: &'a Value, pointer: &str) -> &'a str {
    let text = rule.pointer(pointer).and_then(Value::as_str).filter(|text| !text.is_empty());
    text.unwrap_or_else(|| panic!("the alert {} needs {pointer}", rule["alert"]))
}

/// Returns an annotation as Markdown, with a placeholder for each template such as
/// `{{ $labels.job }}`.
fn annotation(rule: &Value, name: &str) -> String {
    let template = Regex::new(r"\{\{[^}]*?\$(?:labels\.)?(\w+)[^}]*\}\}").expect("a valid pattern");
    sentence(&template.replace_all(required(rule, &format!("/annotations/{name}")), "<$1>"))
}

/// Returns a link to the runbook of `rule`, under the runbook's title.
fn runbook_link(rule: &Value) -> String {
    let path = required(rule, "/annotations/runbook").trim_start_matches("ops/docs/");
    let file = path.split('#').next().unwrap_or(path);
    let summary = std::fs::read_to_string(page::docs_dir().join("SUMMARY.md")).expect("a summary");

    let suffix = format!("]({file})");
    let title = summary.lines().find_map(|line| line.strip_suffix(&suffix)?.split_once('['));
    let (_, title) = title.unwrap_or_else(|| panic!("{path} is not a page of the site"));
    format!("[{title}](../{path})")
}

#[test]
fn the_alert_reference_is_up_to_date() {
    let document = from_yaml(RULES).expect("valid YAML");
    let groups = document["groups"].as_array().expect("a list of groups");
    let rules: Vec<&Value> =
        groups.iter().flat_map(|group| group["rules"].as_array().expect("a list")).collect();

    let overview = rules.iter().map(|rule| {
        let name = required(rule, "/alert");
        let severity = required(rule, "/labels/severity").to_owned();
        [format!("[`{name}`]({})", anchor(name)), severity, runbook_link(rule)]
    });
    let mut text = begin_page("Alerts", INTRODUCTION);
    text += &table(["Alert", "Severity", "Runbook"], overview);

    for rule in rules {
        text += &format!("\n## `{}`\n\n", required(rule, "/alert"));
        text += &format!("> {}\n\n", annotation(rule, "summary"));
        text += &format!("{}\n\n", annotation(rule, "description"));
        text += &format!("- Severity: {}\n", required(rule, "/labels/severity"));
        text += &match rule["for"].as_str() {
            Some(duration) => {
                format!("- Fires: when the expression has been true for {duration}\n")
            }
            None => "- Fires: as soon as the expression is true\n".to_owned(),
        };
        text += &format!("- Runbook: {}\n", runbook_link(rule));
        text += &format!("\n```text\n{}\n```\n", required(rule, "/expr").trim_end());
    }

    page::assert_up_to_date("reference/alerts.md", &text);
}
