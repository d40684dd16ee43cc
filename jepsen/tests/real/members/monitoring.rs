//! The metrics, logs and systemd notifications of real master and minion processes.

use anyhow::{Context, ensure};
use saltern_api_types::drill::{DrillRequest, Fault};
use saltern_api_types::endpoints::{
    Call, ChangeSetting, Download, Endpoint, Method, PerformDrillStep, PushAutomations, Text,
};
use saltern_api_types::reactor::PushAutomationsRequest;
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_wait::Wait;
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixDatagram;

/// The timeout for each wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of a master's `/metrics` response, in bytes.
const METRICS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The list of all metrics, relative to the repository. The reference page is generated from it.
const METRIC_LIST: &str = "ops/deploy/prometheus/metrics.txt";

const METRIC_LIST_HEADER: &str = "\
# The type, name, labels and help text of every metric that a master exports at /metrics.
# Generated from a running master by jepsen/tests/real/members/monitoring.rs. Do not edit.
";

/// The allowed metric labels. Each has a bounded set of values, so none is a path. Only
/// `account`, `subject` and `waits_for` name jobs, minions or users, and only a few of them.
const LABELS: [&str; 26] = [
    "account",
    "window",
    "kind",
    "subject",
    "waits_for",
    "scope",
    "transport",
    "phase",
    "provider",
    "patch_status",
    "class",
    "peer",
    "reason",
    "queue",
    "lane",
    "database",
    "event",
    "version",
    "tree",
    "le",
    "result",
    "rule",
    "schedule",
    "returner",
    "status",
    "condition",
];

/// Suffixes that a metric's name must not have, because Prometheus conventions call for base units
/// (seconds, bytes and ratios).
const FORBIDDEN_UNITS: [&str; 9] =
    ["ms", "milliseconds", "us", "micros", "minutes", "hours", "kib", "mib", "percent"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_logs_and_systemd_notifications_match_their_documentation() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    let master_extra = format!(
        "log_format: json\nbackup_dir: {}\n\
         statistics_remote_write: {{url: 'http://127.0.0.1:1'}}\n",
        backups.path().display()
    );
    let minion_extra = "log_format: json\nlog_level: debug\n".to_owned();
    let options = RealClusterOptions {
        masters: 2,
        minions: 1,
        master_extra,
        minion_extra,
        ..RealClusterOptions::default()
    };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let view = jobs::run(
        &mut test_cluster.cluster.client(0),
        &jobs::for_all("test.ping", &[]),
        WAIT_TIMEOUT,
    )
    .await?;
    metrics_are_named_by_the_conventions(&test_cluster, backups.path()).await?;
    let jid = view.summary.jid.to_string();
    logs_are_structured_json(&test_cluster, &jid)?;
    systemd_is_notified(&mut test_cluster).await
}

/// Checks that a master's metrics follow the Prometheus naming conventions and match the list in
/// `ops/deploy/prometheus/metrics.txt`. Also checks that `/readyz` passes.
async fn metrics_are_named_by_the_conventions(
    test_cluster: &RealCluster,
    backups: &Path,
) -> anyhow::Result<()> {
    // The backup metrics need a backup. The first one is made soon after the start.
    let first_backup = async {
        while std::fs::read_dir(backups).map(Iterator::count).unwrap_or(0) == 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, first_backup).await.context("no backup was made")?;

    // The metrics of rules, schedules, windows and returners need one of each.
    let config = serde_json::json!({
        "reactor": [{"shop/*": ["salt://absent.sls"]}],
        "schedule": {"daily": {"function": "state.plan", "tgt": "*", "days": 1}},
        "windows": {"night": {"cron": "0 2 * * *", "seconds": 60}},
        "returner.pgjsonb": {"host": "127.0.0.1", "port": 1},
    });
    let push = PushAutomationsRequest { config, dry_run: false, based_on: None, force: true };
    test_cluster.cluster.client(0).send(PushAutomations.body(&push)).await?;

    // Collect each metric's type, under the name that a query would use.
    let text = wait_for_all_metrics(test_cluster).await?;
    let mut metrics = BTreeMap::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').with_context(|| line.to_owned())?;
        let name = if kind == "counter" { format!("{name}_total") } else { name.to_owned() };
        metrics.insert(name, kind.to_owned());
    }

    for (name, kind) in &metrics {
        ensure!(name.starts_with("saltern_"), "{name} lacks the saltern_ prefix");
        ensure!((kind == "counter") == name.ends_with("_total"), "{name} is a {kind}");
        let last = name.trim_end_matches("_total").rsplit('_').next().unwrap_or_default();
        ensure!(
            !FORBIDDEN_UNITS.contains(&last),
            "{name}: times are in seconds, sizes in bytes, parts are ratios"
        );
        ensure!(
            text.contains(&format!("# HELP {} ", name.trim_end_matches("_total"))),
            "{name} has no help"
        );
    }

    // Only the known labels may appear.
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        for label in label_names(line) {
            ensure!(LABELS.contains(&label), "{line}: {label} is not an allowed label");
        }
    }

    // The documented list has exactly the metrics that the master exposes.
    let exposed = render_metric_list(&metrics, &text);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(METRIC_LIST);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, &exposed)?;
    }
    ensure!(
        std::fs::read_to_string(&path)? == exposed,
        "{METRIC_LIST} is stale: run this test with UPDATE_GOLDENFILES=1"
    );

    Wait::here()
        .until_ok(async || {
            let ready = get_text(test_cluster, "/readyz?verbose").await?;
            for check in ["quorum", "caught_up", "not_draining", "disk_space"] {
                ensure!(ready.contains(&format!("[+] {check} ok\n")), "{ready}");
            }
            Ok(())
        })
        .await
}

/// Returns the names of the labels in a sample, which looks like `name{label="a",other="b"} 1`.
fn label_names(sample: &str) -> impl Iterator<Item = &str> {
    let labels = sample.split(['{', '}']).nth(1).unwrap_or_default();
    labels.split("\",").filter_map(|pair| pair.split_once('=')).map(|(name, _)| name)
}

/// Returns the content of [`METRIC_LIST`]. `kinds` has the type of each metric by name, and
/// `response` is a master's response to `/metrics`.
fn render_metric_list(kinds: &BTreeMap<String, String>, response: &str) -> String {
    let mut list = METRIC_LIST_HEADER.to_owned();
    for (name, kind) in kinds {
        // The lines of a metric reach from its help text to that of the next metric.
        let prefix = format!("{} ", name.trim_end_matches("_total"));
        let section = response.split("# HELP ").find_map(|section| section.strip_prefix(&prefix));
        let mut lines = section.unwrap_or_default().lines();
        let help = lines.next().unwrap_or_default();

        // Every histogram has the label `le` for its buckets.
        let mut labels: BTreeSet<&str> = lines.flat_map(label_names).collect();
        labels.remove("le");

        list += &format!("{kind} {name} {{{}}} {help}\n", Vec::from_iter(labels).join(","));
    }
    list
}

/// Polls `/metrics` until the metrics that appear late are present, such as the backup's age,
/// and returns the response.
async fn wait_for_all_metrics(test_cluster: &RealCluster) -> anyhow::Result<String> {
    let awaited = [
        "saltern_peer_round_trip_p99_seconds{",
        "saltern_backup_age_seconds ",
        "saltern_schedule_next_run_timestamp_seconds{",
        "saltern_schedule_drifted_minions{",
        "saltern_window_next_opening_timestamp_seconds{",
    ];
    let mut wait = Wait::new("all metrics").within(WAIT_TIMEOUT).every(Duration::from_millis(200));
    loop {
        let text = get_text(test_cluster, "/metrics").await?;
        let Some(missing) = awaited.into_iter().find(|name| !text.contains(*name)) else {
            return Ok(text);
        };
        wait.pause(format!("no {missing}")).await?;
    }
}

/// Returns the body of an HTTP GET of `path` from the first master.
async fn get_text(test_cluster: &RealCluster, path: &str) -> anyhow::Result<String> {
    let call = Call::<Download<Text>>::raw(Method::Get, path, None);
    let reply = test_cluster.cluster.client(0).download(call).await?;
    let bytes = reply
        .bytes(METRICS_BYTES_MAX, WAIT_TIMEOUT)
        .await
        .map_err(|error| anyhow::anyhow!("{error:?}"))?;
    Ok(String::from_utf8(bytes.to_vec())?)
}

/// Checks that every log line of a master and a minion is a JSON object with a timestamp, a level
/// and a message. The line about an election must have the term, and a line of the minion must have
/// the job id `jid`.
fn logs_are_structured_json(test_cluster: &RealCluster, jid: &str) -> anyhow::Result<()> {
    let fleet = &test_cluster.cluster.fleet;
    let read = |dir: &Path| -> anyhow::Result<Vec<Value>> {
        let text = std::fs::read_to_string(dir.join("log"))?;
        text.lines()
            .map(|line| serde_json::from_str(line).with_context(|| line.to_owned()))
            .collect()
    };

    let master = read(&fleet.masters[0].dir)?;
    let minion = read(&fleet.minions[0].dir)?;
    for line in master.iter().chain(&minion) {
        ensure!(
            line["timestamp"].is_string()
                && line["level"].is_string()
                && line["message"].is_string(),
            "{line}"
        );
    }

    let election = master
        .iter()
        .find(|line| line["message"] == "this master is now the leader")
        .context("no election was logged")?;
    ensure!(election["term"].as_u64() >= Some(1), "{election}");
    ensure!(
        minion.iter().any(|line| line["jid"] == jid),
        "the minion says nothing of job {jid}: {minion:?}"
    );
    Ok(())
}

/// Checks that both the master and the minion notify systemd of their readiness, their status and
/// their shutdown, and send repeated watchdog pings.
async fn systemd_is_notified(test_cluster: &mut RealCluster) -> anyhow::Result<()> {
    let dirs = [
        test_cluster.cluster.fleet.masters[0].dir.clone(),
        test_cluster.cluster.fleet.minions[0].dir.clone(),
    ];
    let mut sockets = Vec::new();
    for dir in &dirs {
        sockets.push(UnixDatagram::bind(dir.join("notify"))?);
    }

    // Restart both programs with a notification socket and a watchdog timeout of one second.
    let environment = |dir: &Path| {
        let socket = dir.join("notify").display().to_string();
        [("NOTIFY_SOCKET".to_owned(), socket), ("WATCHDOG_USEC".to_owned(), "1000000".to_owned())]
    };
    let fleet = &mut test_cluster.cluster.fleet;
    fleet.masters[0].environment.extend(environment(&dirs[0]));
    fleet.minions[0].environment.extend(environment(&dirs[1]));
    let master = fleet.masters[0].process.take().context("it runs")?;
    let minion = fleet.minions[0].process.take().context("it runs")?;
    for mut process in [master, minion] {
        process.terminate();
        ensure!(
            process.wait(WAIT_TIMEOUT).await.is_some(),
            "it did not end: {}",
            process.read_log()
        );
    }

    fleet.start_master(0)?;
    fleet.start_minion(0)?;
    let startup_messages = ["READY=1", "WATCHDOG=1", "WATCHDOG=1", "WATCHDOG=1"];
    expect_notifications(&sockets[0], &startup_messages, &["leader in term", "following master"])
        .await
        .context("the master")?;
    expect_notifications(&sockets[1], &startup_messages, &["connected to master-"])
        .await
        .context("the minion")?;
    a_freeze_extends_the_watchdog(test_cluster, &sockets[0]).await.context("a drill")?;

    // Both announce their shutdown.
    let fleet = &test_cluster.cluster.fleet;
    for process in [&fleet.masters[0].process, &fleet.minions[0].process] {
        process.as_ref().context("it runs")?.terminate();
    }

    expect_notifications(&sockets[0], &["STOPPING=1"], &[]).await.context("the master")?;
    expect_notifications(&sockets[1], &["STOPPING=1"], &[]).await.context("the minion")
}

/// Checks that a master extends its systemd watchdog timeout before a drill (a scripted fault
/// exercise) freezes it, and restores the timeout afterwards. `socket` receives the master's
/// systemd notifications.
async fn a_freeze_extends_the_watchdog(
    test_cluster: &RealCluster,
    socket: &UnixDatagram,
) -> anyhow::Result<()> {
    let mut client = test_cluster.cluster.client(0);
    client
        .send(ChangeSetting { name: "drills_allowed".into() }.body(&serde_json::json!(true)))
        .await?;
    let begin =
        DrillRequest::Begin { drill: "d".into(), title: "a freeze".into(), lease_ms: 20_000 };
    client.send(PerformDrillStep.body(&begin)).await?;
    let fault = Fault::Freeze { duration_ms: 1_500 };
    let inject = DrillRequest::Inject { drill: "d".into(), fault, duration_ms: 1_500 };
    client.send(PerformDrillStep.body(&inject)).await?;
    expect_notifications(
        socket,
        &["WATCHDOG_USEC=2500000", "WATCHDOG_USEC=1000000", "WATCHDOG=1"],
        &[],
    )
    .await
}

/// Reads systemd notifications from `socket` until all `expected` lines have arrived in that order.
/// Unless `statuses` is empty, also waits for a `STATUS=` line that contains one of them.
async fn expect_notifications(
    socket: &UnixDatagram,
    expected: &[&str],
    statuses: &[&str],
) -> anyhow::Result<()> {
    let mut received = Vec::new();
    let mut remaining = expected.iter().peekable();
    let mut status_seen = statuses.is_empty();
    let listen = async {
        let mut bytes = [0; 4096];
        while remaining.peek().is_some() || !status_seen {
            let length = socket.recv(&mut bytes).await?;
            for line in String::from_utf8_lossy(&bytes[..length]).lines() {
                // Move on to the next expected line if this line is the awaited one.
                remaining.next_if(|expected| **expected == line);
                status_seen |=
                    line.starts_with("STATUS=") && statuses.iter().any(|text| line.contains(text));
                received.push(line.to_owned());
            }
        }
        anyhow::Ok(())
    };

    match tokio::time::timeout(WAIT_TIMEOUT, listen).await {
        Ok(result) => result,
        Err(_) => {
            anyhow::bail!(
                "{expected:?} and one of {statuses:?} did not arrive; received {received:?}"
            )
        }
    }
}
