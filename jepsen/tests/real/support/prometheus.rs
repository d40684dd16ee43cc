//! A real Prometheus that scrapes a test cluster.

use super::shell::Shell;
use anyhow::Context;
use saltern_fleet::process::Process;
use saltern_jepsen::real::RealCluster;
use std::fs;
use std::path::Path;

/// Starts Prometheus on `address` with the shipped configuration, changing only the scrape targets
/// and the intervals. Its token is in `$LAB/saltern.token`.
pub fn start_prometheus(
    test_cluster: &RealCluster,
    shell: &Shell,
    address: &str,
) -> anyhow::Result<Process> {
    start(test_cluster, shell, address, str::to_owned)
}

/// Starts Prometheus like [`start_prometheus`], but with alerts that fire and end within seconds.
pub fn start_impatient_prometheus(
    test_cluster: &RealCluster,
    shell: &Shell,
    address: &str,
) -> anyhow::Result<Process> {
    start(test_cluster, shell, address, shorten_durations)
}

/// Returns `rules` with each group evaluated every second, each `for` at a few seconds, and each
/// range at 20 s. The shortest durations keep their order, because an alert can silence only those
/// that fire after it.
fn shorten_durations(rules: &str) -> String {
    let mut shortened = String::new();
    for line in rules.lines() {
        let line = match line.split_once(": ") {
            Some((key, "30s")) if key.trim() == "for" => format!("{key}: 3s"),
            Some((key, "1m")) if key.trim() == "for" => format!("{key}: 5s"),
            Some((key, _)) if key.trim() == "for" => format!("{key}: 8s"),
            Some((key, _)) if key.trim() == "interval" => continue,
            Some(("  - name", _)) => format!("{line}\n    interval: 1s"),
            Some(_) | None => line.to_owned(),
        };

        // The rules use square brackets only for ranges.
        let mut rest = line.as_str();
        while let Some((before, inside)) = rest.split_once('[')
            && let Some((range, after)) = inside.split_once(']')
        {
            shortened += before;
            shortened += if range.contains(':') { "[20s:1s]" } else { "[20s]" };
            rest = after;
        }
        shortened += rest;
        shortened.push('\n');
    }
    shortened
}

/// Starts Prometheus with the shipped rules, which `edit` may change.
fn start(
    test_cluster: &RealCluster,
    shell: &Shell,
    address: &str,
    edit: fn(&str) -> String,
) -> anyhow::Result<Process> {
    let lab = test_cluster.dir.path();
    let fleet = &test_cluster.cluster.fleet;
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/deploy/prometheus");

    let mut config = fs::read_to_string(shipped.join("scrape.yaml"))?;
    config = config.replace("15s", "1s").replace("30s", "2s");

    // A smaller cluster repeats its masters, so that no example name is looked up.
    for (number, master) in (1..=3).zip(fleet.masters.iter().cycle()) {
        config = config.replace(
            &format!("m{number}.example.org:4511"),
            &format!("{}:{}", master.address, fleet.ports().api),
        );
    }

    fs::write(lab.join("scrape.yaml"), config)?;
    for rules in ["recording.yaml", "alerts.yaml"] {
        fs::write(lab.join(rules), edit(&fs::read_to_string(shipped.join(rules))?))?;
    }

    fs::copy(fleet.masters[0].data().join("ca.pem"), lab.join("saltern-ca.pem"))?;
    shell.retry("saltern token create prometheus --role viewer > $LAB/saltern.token")?;

    let arguments = [
        format!("--config.file={}/scrape.yaml", lab.display()),
        format!("--storage.tsdb.path={}/prometheus", lab.display()),
        format!("--web.listen-address={address}"),
    ];
    let started =
        Process::start("prometheus", Path::new("prometheus"), &arguments, lab, &Default::default());
    started.context("`ops/setup --services` installs Prometheus")
}
