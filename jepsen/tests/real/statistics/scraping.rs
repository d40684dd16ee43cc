//! A real Prometheus that finds the hosts by discovery and scrapes them from a master.

use crate::support::prometheus::start_prometheus;
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{Endpoint, ListScrapeTargets};
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wire::Value;

const DASHBOARD: &str = include_str!("../../../../ops/deploy/grafana/hosts.json");

/// The words that mark series which a test's host may lack.
const OPTIONAL_SERIES: [&str; 6] =
    ["munin_", "nagios_", "node_disk_", "node_filesystem_", "node_network_", "node_pressure_"];

async fn start_cluster() -> anyhow::Result<RealCluster> {
    RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 2,
        minion_extra: "statistics: true\nstatistics_interval: 10\n".into(),
        ..RealClusterOptions::default()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_discovers_and_scrapes_the_hosts_and_notices_a_dead_one() -> anyhow::Result<()> {
    let mut test_cluster = start_cluster().await?;
    let shell = Shell::of(&test_cluster)?;

    // No other test uses the addresses of this cluster.
    let address = format!("{}:9090", test_cluster.cluster.fleet.masters[0].address);
    let _prometheus = start_prometheus(&test_cluster, &shell, &address)?;
    let query = |expression: &str| {
        format!(
            "curl -fsS --noproxy '*' http://{address}/api/v1/query \
             --data-urlencode 'query={expression}'"
        )
    };
    let wait_for = |expression: &str| shell.retry(&(query(expression) + " | grep -F '\"value\"'"));

    wait_for(r#"count(up{job="node"} == 1) == 2"#)?;
    wait_for(r#"node_memory_MemTotal_bytes{job="node", instance="minion-2"} > 0"#)?;

    // The master serves a dead host's last row for three more intervals. They pass during the
    // queries below, which need only the other host.
    test_cluster.cluster.fleet.minions[1].process.take().context("no minion")?.kill();

    // Each query of the shipped dashboard is valid, and finds data if the host has its series.
    let dashboard = DASHBOARD
        .replace("$job", "node")
        .replace("$host", "minion-1")
        .replace("$__rate_interval", "5m");
    let dashboard: Value = serde_json::from_str(&dashboard)?;
    for panel in dashboard["panels"].as_array().context("no panels")? {
        for target in panel["targets"].as_array().context("no targets")? {
            let expression = target["expr"].as_str().context("no expression")?;
            if OPTIONAL_SERIES.iter().any(|series| expression.contains(series)) {
                shell.run(&query(expression))?;
            } else {
                wait_for(expression)?;
            }
        }
    }

    wait_for(r#"up{job="node", instance="minion-2"} == 0"#)?;
    wait_for(r#"up{job="node", instance="minion-1"} == 1"#)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_discovers_and_scrapes_only_the_hosts_that_it_may_read() -> anyhow::Result<()> {
    let test_cluster = start_cluster().await?;
    let shell = Shell::of(&test_cluster)?;
    let socket = test_cluster.cluster.fleet.masters[0].socket();
    let curl = format!("curl -sS -w ' %{{http_code}}' --unix-socket {}", socket.display());
    for minion in ["minion-1", "minion-2"] {
        shell.retry(&format!("{curl} http://m1:4511/v1/discovery | grep -F '\"{minion}\"'"))?;
    }

    let token = shell.run("saltern token create narrow --role viewer --target minion-1")?;
    let get = |path: &str, parts: &[&str]| {
        let line = format!("{curl} -H 'Authorization: Bearer {token}' http://m1:4511{path}");
        shell.check_output(&line, 0, parts)
    };

    let listed = get(ListScrapeTargets::PATH, &["/metrics/hosts/minion-1", "[\"m1:4511\"]"])?;
    ensure!(!listed.contains("minion-2"), "{listed}");
    get("/metrics/hosts/minion-1", &["# TYPE node_load1 gauge"])?;
    ensure!(get("/metrics/hosts/minion-2", &[])?.ends_with(" 403"));
    shell.check_output(&format!("{curl} http://m1/metrics/hosts/nobody"), 0, &[" 404"])?;
    Ok(())
}
