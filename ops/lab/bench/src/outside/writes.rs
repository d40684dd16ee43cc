//! `ops/bench writes`: measures small replicated writes with `wrk`, which sends JSON over HTTP to
//! the leader of three members.
//!
//! With `--peers`, the same client also writes to etcd, and the two systems take turns. Both sync
//! every write to disk. Only Saltern uses TLS, checks a token and stores an audit entry.

use super::saltern;
use crate::Output;
use crate::figure::{Figure, LimitKind};
use crate::peer::{MEMBERS, Peer};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint as _, ShowClusterStatus};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::{FleetPlan, process};
use saltern_wait::Wait;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The longest wait for etcd's members to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two polls for etcd's leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The factor by which Saltern should exceed etcd's rate, by the number of clients.
const RATIO_GOALS: [(u32, f64); 2] = [(1, 1.3), (64, 3.0)];

/// The Lua script for `wrk`. `REQUEST` stands for the arguments that describe write number `n`.
///
/// No request is sent in the first `CONNECT` seconds, which do not count. The only thread of `wrk`
/// needs about half a second for 64 TLS handshakes, and would report that as the server's latency.
const SCRIPT: &str = r#"
local function now_ms()
  local file = io.open("/proc/uptime")
  local seconds = file:read("*n")
  file:close()
  return seconds * 1e3
end
n = 0
if CONNECT > 0 then
  local start_ms = now_ms() + CONNECT * 1e3
  local wait_ms = 1
  delay = function()
    if wait_ms > 0 then wait_ms = math.max(0, start_ms - now_ms()) end
    return wait_ms
  end
end
request = function()
  n = n + 1
  return wrk.format(REQUEST)
end
done = function(summary, latency)
  local e = summary.errors
  print(string.format('{"rate":%f,"p99_ms":%f,"errors":%d}',
    (summary.requests - e.status) / (summary.duration / 1e6 - CONNECT),
    latency:percentile(99) / 1e3, e.connect + e.read + e.write + e.status + e.timeout))
end
"#;

const SALTERN_REQUEST: &str = r#""PUT", "PATH",
    {["content-type"] = "application/json", authorization = "Bearer TOKEN"},
    tostring(600000 + n)"#;

const ETCD_REQUEST: &str =
    r#""POST", "/v3/kv/put", {}, string.format('{"key":"a2V5","value":"%08d"}', n)"#;

/// The command-line arguments of `ops/bench writes`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Numbers of concurrent clients, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "1,16,64")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=256))]
    clients: Vec<u32>,
    /// Number of runs for each number of clients
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Duration of each run, in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Time before each run in which wrk only connects, in seconds. With 0, connecting is measured
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=9))]
    connect_seconds: u32,
    /// Also measure etcd, which must be installed
    #[arg(long)]
    peers: bool,
}

/// The address of a system's leader, and the `REQUEST` of [`SCRIPT`] that writes to it.
struct Endpoint {
    url: String,
    request: String,
}

/// The result of one run of `wrk`.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Run {
    /// The number of successful writes per second.
    rate: f64,
    p99_ms: f64,
    /// The number of requests that were refused, failed or timed out.
    errors: f64,
}

/// Prints the figures of each run as soon as it has ended, and then the medians.
///
/// Fails if `wrk` or a requested etcd is not installed, or if a system accepts no write.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let version = Command::new("wrk").arg("--version").output();
    version.context("cannot run wrk; install it with `apt-get install wrk`")?;
    let dir = tempfile::TempDir::with_prefix("saltern-bench-")?;
    let start_etcd = || Peer::start("etcd", dir.path())?.context("--peers needs etcd");
    let etcd = arguments.peers.then(start_etcd).transpose()?;

    let plan = FleetPlan { masters: MEMBERS, dir: dir.path().into(), ..FleetPlan::default() };
    let mut cluster =
        Cluster::bring_up_masters(plan, &mut |progress| eprintln!("… {progress}")).await?;
    cluster.wait_for_voters(MEMBERS).await?;
    saltern(&cluster, &["config", "set", "api_requests_per_second", "100000"])?;

    let mut results = BTreeMap::<u32, (Vec<Run>, Vec<Run>)>::new();
    for number in 1..=arguments.runs {
        for &clients in &arguments.clients {
            let measure = |endpoint| wrk(&endpoint, dir.path(), clients, arguments);
            let ours = measure(saltern_leader(&cluster).await?)?;
            let theirs = match &etcd {
                Some(etcd) => Some(measure(etcd_leader(etcd).await?)?),
                None => None,
            };
            print(&format!("run_{number}"), clients, ours, theirs, arguments.output);

            let (our_runs, their_runs) = results.entry(clients).or_default();
            our_runs.push(ours);
            their_runs.extend(theirs);
        }
    }

    for (clients, (our_runs, their_runs)) in results {
        let theirs = arguments.peers.then(|| summarize(&their_runs));
        print("all_runs", clients, summarize(&our_runs), theirs, arguments.output);
    }
    Ok(())
}

/// Returns the median rate, the median p99 and the sum of the errors of `runs`.
fn summarize(runs: &[Run]) -> Run {
    Run {
        rate: percentile(runs.iter().map(|run| run.rate).collect(), 50),
        p99_ms: percentile(runs.iter().map(|run| run.p99_ms).collect(), 50),
        errors: runs.iter().map(|run| run.errors).sum(),
    }
}

/// Prints Saltern's figures and those of etcd, under names that begin with `label`.
fn print(label: &str, clients: u32, ours: Run, theirs: Option<Run>, output: Output) {
    let figures = |run: Run| {
        [
            Figure::new(format!("{label}_writes_{clients}"), run.rate, "writes/s"),
            Figure::new(format!("{label}_p99_ms_{clients}"), run.p99_ms, "ms"),
            Figure::new(format!("{label}_errors_{clients}"), run.errors, "requests"),
        ]
    };
    for figure in figures(ours) {
        figure.print(output);
    }

    let Some([rate, p99, errors]) = theirs.map(figures) else { return };
    let rate = rate.of_peer("etcd", ours.rate);
    match RATIO_GOALS.iter().find(|(count, _)| *count == clients) {
        Some((_, ratio)) => rate.with_goal(LimitKind::AtLeast, *ratio).print(output),
        None => rate.print(output),
    }
    p99.of_peer("etcd", ours.p99_ms).with_goal(LimitKind::AtMost, 1.0).print(output);
    errors.of_peer("etcd", ours.errors).print(output);
}

/// Runs `wrk` with one thread against `endpoint`. Its script is written to `dir`.
fn wrk(
    endpoint: &Endpoint,
    dir: &Path,
    clients: u32,
    arguments: &Arguments,
) -> anyhow::Result<Run> {
    let script = dir.join("writes.lua");
    let text = SCRIPT.replace("CONNECT", &arguments.connect_seconds.to_string());
    std::fs::write(&script, text.replace("REQUEST", &endpoint.request))?;
    let words = [
        "--threads=1".to_owned(),
        format!("--connections={clients}"),
        format!("--duration={}s", arguments.connect_seconds + arguments.seconds),
        format!("--script={}", script.display()),
        endpoint.url.clone(),
    ];

    let output = process::run(Path::new("wrk"), &words, "")?;
    let run: Run = serde_json::from_str(output.lines().last().unwrap_or_default())
        .with_context(|| format!("wrk has printed no figures: {output}"))?;
    ensure!(run.rate > 0.0, "{} has accepted no write: {output}", endpoint.url);
    Ok(run)
}

async fn saltern_leader(cluster: &Cluster) -> anyhow::Result<Endpoint> {
    let status = cluster.client(0).send(ShowClusterStatus).await?.value;
    let mut masters = cluster.fleet.masters.iter();
    let leader = masters.find(|master| status.leader.as_ref() == Some(&master.name));
    let leader = leader.context("the masters have no leader")?;

    let token = std::fs::read_to_string(leader.data().join("api.token"))?;
    Ok(Endpoint {
        url: format!("https://{}:{}", leader.address, cluster.fleet.ports().api),
        request: SALTERN_REQUEST
            .replace("PATH", &ChangeSetting { name: "keep_jobs_seconds".into() }.path())
            .replace("TOKEN", token.trim()),
    })
}

/// Polls the members of `etcd` until one reports that it is the leader.
async fn etcd_leader(etcd: &Peer) -> anyhow::Result<Endpoint> {
    let is_leader = |url: &String| {
        let status_url = format!("{url}/v3/maintenance/status");
        let words = ["--noproxy", "*", "--max-time", "5", "--data", "{}", &status_url];
        let body = process::run(Path::new("curl"), &words.map(String::from), "");
        let status: Value = serde_json::from_str(&body.unwrap_or_default()).unwrap_or_default();
        status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
    };

    let wait = Wait::new("a leader of etcd").within(ELECTION_TIMEOUT).every(POLL_INTERVAL);
    let urls = || etcd.ports.iter().map(|port| format!("http://127.0.0.1:{port}"));
    let url = wait.until_some(|| urls().find(is_leader)).await?;
    Ok(Endpoint { url, request: ETCD_REQUEST.into() })
}
