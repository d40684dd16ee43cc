//! What real processes tell Prometheus, systemd and their logs.

use anyhow::{Context, ensure};
use saltern_jepsen::real::{Wish, World, eventually};
use saltern_lab::fleet::jobs;
use saltern_wire::Value;
use saltern_wire::api::drill::{DrillRequest, DrillView, Fault};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::net::UnixDatagram;

/// How long anything may take to be said.
const PATIENCE: Duration = Duration::from_secs(60);

/// Longest text of a master's metrics, in bytes.
const METRICS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The labels there are. None is an id, a jid, a user or a path: each has few values, and they are
/// known before.
const LABELS: [&str; 10] =
    ["class", "peer", "reason", "queue", "lane", "database", "event", "version", "tree", "le"];

/// Endings that are no unit of the conventions, or none that is written so.
const NO_UNITS: [&str; 9] =
    ["ms", "milliseconds", "us", "micros", "minutes", "hours", "kib", "mib", "percent"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_logs_and_signs_of_life_are_what_they_are_said_to_be() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    let master_extra = format!("log_format: json\nbackup_dir: {}\n", backups.path().display());
    let minion_extra = "log_format: json\nlog_level: debug\n".to_owned();
    let wish = Wish { masters: 2, minions: 1, master_extra, minion_extra, ..Wish::default() };
    let mut world = World::of(wish).await?;
    let view =
        jobs::run(&mut world.cluster.client(0), &jobs::for_all("test.ping", &[]), PATIENCE).await?;
    metrics_are_named_by_the_conventions(&world, backups.path()).await?;
    let jid = view.summary.jid.to_string();
    logs_are_objects(&world, &jid)?;
    systemd_hears(&mut world).await
}

/// The kinds of a master's metrics by the names under which they are asked for.
async fn metrics_are_named_by_the_conventions(world: &World, backups: &Path) -> anyhow::Result<()> {
    // The first backup is made soon after the start.
    let made = async {
        while std::fs::read_dir(backups).map(Iterator::count).unwrap_or(0) == 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(PATIENCE, made).await.context("no backup was made")?;
    let text = metrics(world).await?;
    let mut found = BTreeMap::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').with_context(|| line.to_owned())?;
        let name = if kind == "counter" { format!("{name}_total") } else { name.to_owned() };
        found.insert(name, kind.to_owned());
    }

    for (name, kind) in &found {
        ensure!(name.starts_with("saltern_"), "{name} does not say whose it is");
        ensure!((kind == "counter") == name.ends_with("_total"), "{name} is a {kind}");
        let last = name.trim_end_matches("_total").rsplit('_').next().unwrap_or_default();
        ensure!(
            !NO_UNITS.contains(&last),
            "{name}: times are in seconds, sizes in bytes, parts are ratios"
        );
        ensure!(
            text.contains(&format!("# HELP {} ", name.trim_end_matches("_total"))),
            "{name} has no help"
        );
    }

    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((_, labels)) = line.split_once('{') else { continue };
        let labels = labels.split_once('}').map_or(labels, |(labels, _)| labels);
        for label in
            labels.split("\",").filter_map(|pair| pair.split_once('=')).map(|(name, _)| name)
        {
            ensure!(LABELS.contains(&label), "{line}: {label} is no label of ours");
        }
    }

    let listed = include_str!("../../../../ops/deploy/prometheus/metrics.txt");
    let listed: BTreeSet<&str> =
        listed.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    let found: Vec<String> = found.iter().map(|(name, kind)| format!("{kind} {name}")).collect();
    let told: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    ensure!(
        listed == told,
        "ops/deploy/prometheus/metrics.txt is not what a master shows, which is\n{}",
        found.join("\n")
    );

    eventually(async || {
        let ready = read(world, "/readyz?verbose").await?;
        for check in ["quorum", "caught_up", "not_draining", "disk_space"] {
            ensure!(ready.contains(&format!("[+] {check} ok\n")), "{ready}");
        }
        Ok(())
    })
    .await
}

/// Asks until everything has been measured once.
async fn metrics(world: &World) -> anyhow::Result<String> {
    let measured = async {
        loop {
            let text = read(world, "/metrics").await?;
            let awaited = ["saltern_peer_round_trip_p99_seconds{", "saltern_backup_age_seconds "];
            if awaited.iter().all(|name| text.contains(name)) {
                return anyhow::Ok(text);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(PATIENCE, measured).await.context("something was not measured")?
}

async fn read(world: &World, path: &str) -> anyhow::Result<String> {
    let reply = world.cluster.client(0).download(path).await?;
    let bytes = reply
        .bytes(METRICS_BYTES_MAX, PATIENCE)
        .await
        .map_err(|error| anyhow::anyhow!("{error:?}"))?;
    Ok(String::from_utf8(bytes.to_vec())?)
}

/// Every line is an object that says when, how bad and what; of an election it says the term, of a
/// job its jid.
fn logs_are_objects(world: &World, jid: &str) -> anyhow::Result<()> {
    let fleet = &world.cluster.fleet;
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

    let leads = master
        .iter()
        .find(|line| line["message"] == "this master leads")
        .context("no election was told")?;
    ensure!(leads["term"].as_u64() >= Some(1), "{leads}");
    ensure!(
        minion.iter().any(|line| line["jid"] == jid),
        "the minion says nothing of job {jid}: {minion:?}"
    );
    Ok(())
}

/// Both programs say that they are ready, how they are, again and again that they are alive, and
/// that they end.
async fn systemd_hears(world: &mut World) -> anyhow::Result<()> {
    let dirs =
        [world.cluster.fleet.masters[0].dir.clone(), world.cluster.fleet.minions[0].dir.clone()];
    let mut sockets = Vec::new();
    for dir in &dirs {
        sockets.push(UnixDatagram::bind(dir.join("notify"))?);
    }

    let environment = |dir: &Path| {
        let socket = dir.join("notify").display().to_string();
        [("NOTIFY_SOCKET".to_owned(), socket), ("WATCHDOG_USEC".to_owned(), "1000000".to_owned())]
    };
    let fleet = &mut world.cluster.fleet;
    fleet.masters[0].environment.extend(environment(&dirs[0]));
    fleet.minions[0].environment.extend(environment(&dirs[1]));
    let master = fleet.masters[0].process.take().context("it runs")?;
    let minion = fleet.minions[0].process.take().context("it runs")?;
    for mut process in [master, minion] {
        process.terminate();
        ensure!(process.wait(PATIENCE).await.is_some(), "it did not end: {}", process.said());
    }

    fleet.start_master(0)?;
    fleet.start_minion(0)?;
    let starts = ["READY=1", "WATCHDOG=1", "WATCHDOG=1", "WATCHDOG=1"];
    hear(&sockets[0], &starts, &["leads in term", "follows master"]).await.context("the master")?;
    hear(&sockets[1], &starts, &["works through master-"]).await.context("the minion")?;
    a_freeze_is_borne(world, &sockets[0]).await.context("a drill")?;
    let fleet = &world.cluster.fleet;
    for process in [&fleet.masters[0].process, &fleet.minions[0].process] {
        process.as_ref().context("it runs")?.terminate();
    }

    hear(&sockets[0], &["STOPPING=1"], &[]).await.context("the master")?;
    hear(&sockets[1], &["STOPPING=1"], &[]).await.context("the minion")
}

/// A master that a drill freezes asks for so much more patience first, and gives it back when it
/// goes on.
async fn a_freeze_is_borne(world: &World, socket: &UnixDatagram) -> anyhow::Result<()> {
    let mut client = world.cluster.client(0);
    client.put::<_, Value>("/v1/config/drills_allowed", &serde_json::json!(true)).await?;
    let begin =
        DrillRequest::Begin { drill: "d".into(), title: "a freeze".into(), lease_ms: 20_000 };
    client.post::<_, DrillView>("/v1/drill", &begin).await?;
    let fault = Fault::Freeze { duration_ms: 1_500 };
    let strike = DrillRequest::Inject { drill: "d".into(), fault, duration_ms: 1_500 };
    client.post::<_, DrillView>("/v1/drill", &strike).await?;
    hear(socket, &["WATCHDOG_USEC=2500000", "WATCHDOG_USEC=1000000", "WATCHDOG=1"], &[]).await
}

/// Waits until all of `wanted` was said, in this order, and one of `statuses` beside it.
async fn hear(socket: &UnixDatagram, wanted: &[&str], statuses: &[&str]) -> anyhow::Result<()> {
    let mut said = Vec::new();
    let mut left = wanted.iter().peekable();
    let mut status = statuses.is_empty();
    let listen = async {
        let mut bytes = [0; 4096];
        while left.peek().is_some() || !status {
            let length = socket.recv(&mut bytes).await?;
            for line in String::from_utf8_lossy(&bytes[..length]).lines() {
                left.next_if(|wanted| **wanted == line);
                status |= line.starts_with("STATUS=")
                    && statuses.iter().any(|words| line.contains(words));
                said.push(line.to_owned());
            }
        }
        anyhow::Ok(())
    };

    match tokio::time::timeout(PATIENCE, listen).await {
        Ok(heard) => heard,
        Err(_) => anyhow::bail!("{wanted:?} and one of {statuses:?} were not said, but {said:?}"),
    }
}
