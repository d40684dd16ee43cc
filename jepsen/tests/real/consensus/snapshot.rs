//! Tests of snapshots. A master that was offline until the log was purged catches up from a
//! snapshot while the others continue. A master whose replicated state differs from the others'
//! detects that by itself.

use anyhow::{Context, ensure};
use saltern_api_types::JobView;
use saltern_api_types::endpoints::{
    ChangeSetting, Endpoint, ListSettings, ShowClusterStatus, ShowJob,
};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS, describe_output};
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::kv::{Batch, Direction, Engine, KeyRange, Kv, Table};
use saltern_wait::Wait;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The number of large job returns that the test stores to make the snapshot large.
const LARGE_RETURNS: usize = 3;
/// The size of one large return, in bytes. Its content is random, so that compression does not
/// remove it.
const LARGE_BYTES: usize = 4 * 1024 * 1024;

/// The number of snapshot bytes that must have arrived before the test kills the receiver. The
/// resumed transfer should reuse them.
const ARRIVED_BYTES: u64 = 3 * 1024 * 1024;

/// The timeout for the slowest step of these tests. It allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the value of the metric `name` from the `/metrics` page of `master`.
fn read_metric(test_cluster: &RealCluster, master: usize, name: &str) -> anyhow::Result<f64> {
    let mut stream = std::os::unix::net::UnixStream::connect(
        test_cluster.cluster.fleet.masters[master].socket(),
    )?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: master\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let line =
        text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
    let value = line
        .and_then(|line| line.split(' ').nth(1))
        .with_context(|| format!("no {name} in {text}"))?;
    Ok(value.parse()?)
}

/// Changes the cluster setting `name` through any of these `masters`.
async fn set_config(
    test_cluster: &RealCluster,
    masters: &[usize],
    name: &str,
    value: u64,
) -> anyhow::Result<()> {
    let mut client = test_cluster.cluster.client_of(masters);
    client.send(ChangeSetting { name: name.to_string() }.body(&serde_json::json!(value))).await?;
    Ok(())
}

/// Returns the number of bytes of an incoming snapshot that have arrived in the data directory
/// `data`.
fn received_snapshot_bytes(data: &Path) -> u64 {
    let entries_of = |dir: &Path| -> Vec<std::fs::DirEntry> {
        std::fs::read_dir(dir).map(|entries| entries.flatten().collect()).unwrap_or_default()
    };
    let incoming_dirs = entries_of(&data.join("snapshots")).into_iter().map(|entry| entry.path());
    let incoming_dirs =
        incoming_dirs.filter(|path| path.is_dir() && path.to_string_lossy().contains("recv-"));
    let sizes = incoming_dirs
        .flat_map(|dir| entries_of(&dir))
        .filter_map(|file| Some(file.metadata().ok()?.len()));
    sizes.sum()
}

/// Returns the log of `master` since its last start.
fn log_of(test_cluster: &RealCluster, master: usize) -> String {
    test_cluster.cluster.fleet.masters[master]
        .process
        .as_ref()
        .map(|process| process.read_log())
        .unwrap_or_default()
}

/// Kills a follower while it receives a Raft snapshot, and checks that the next transfer reuses the
/// bytes that had arrived. Writes must keep succeeding, and the transfer must cause no election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_snapshot_transfer_resumes_while_writes_continue() -> anyhow::Result<()> {
    let master_extra =
        format!("{SLOW_ELECTIONS}snapshot_entries: 200\nlog_keep_entries: 20\nlog_level: info\n");
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;

    // Store large returns, so that the snapshot is large. The command prints `LARGE_BYTES` of
    // random base64 text.
    for _ in 0..LARGE_RETURNS {
        let shell_command = format!("head -c {} /dev/urandom | base64 -w 0", LARGE_BYTES / 4 * 3);
        let job = jobs::job(TargetKind::Glob, "*", "cmd.run", &[shell_command.into()]);
        let view = jobs::run(&mut test_cluster.cluster.client(0), &job, TIMEOUT).await?;
        ensure!(view.returns.len() == 1, "{:?}", view.missing);
    }

    // Throttle snapshot transfers, so that one can be interrupted, and stop a follower.
    let leader = test_cluster.leader(0).await?;
    let follower = (leader + 1) % 3;
    let others: Vec<usize> = (0..3).filter(|number| *number != follower).collect();
    set_config(&test_cluster, &others, "snapshot_mib_per_second", 2).await?;
    test_cluster.kill_master(follower)?;

    // Write until the leader has made a snapshot and purged the entries that the follower lacks.
    let applied = read_metric(&test_cluster, leader, "saltern_raft_applied_index")?;
    for value in 1..=500 {
        set_config(&test_cluster, &others, "job_ttl_ms", 60_000 + value).await?;
    }

    Wait::new("a snapshot that purges the log")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || {
            Ok(read_metric(&test_cluster, leader, "saltern_raft_snapshot_index")? > applied + 100.0)
        })
        .await?;
    let before = test_cluster.cluster.client(leader).send(ShowClusterStatus).await?.value;

    // Keep writing in the background during the transfer.
    let stop = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    let writer = {
        let stop = Arc::clone(&stop);
        let written = Arc::clone(&written);
        let mut client = test_cluster.cluster.client_of(&others);
        tokio::spawn(async move {
            let mut value = 100_000_u64;
            while !stop.load(Ordering::Relaxed) {
                let next = serde_json::json!(value + 1);
                client.send(ChangeSetting { name: "job_ttl_ms".into() }.body(&next)).await?;
                value += 1;
                written.store(value, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            anyhow::Ok(value)
        })
    };

    // Start the follower, kill it in the middle of the transfer, and start it again.
    test_cluster.start_master(follower)?;
    let data = test_cluster.cluster.fleet.masters[follower].data();
    Wait::new("a part of the snapshot")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || Ok(received_snapshot_bytes(&data) >= ARRIVED_BYTES))
        .await?;
    test_cluster.kill_master(follower)?;
    let partial = received_snapshot_bytes(&data);
    test_cluster.start_master(follower)?;

    // Heartbeats to an offline master go unanswered, so count only from here on.
    let unanswered = read_metric(&test_cluster, leader, "saltern_heartbeats_unanswered_total")?;
    Wait::new("the transfer to resume")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || {
            Ok(log_of(&test_cluster, follower).contains("receiving a Raft snapshot"))
        })
        .await?;
    Wait::new("the snapshot to be installed")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || {
            Ok(log_of(&test_cluster, follower).contains("installed a Raft snapshot"))
        })
        .await?;

    // The resumed transfer must reuse at least half of the bytes that had arrived.
    let reused = read_metric(&test_cluster, follower, "saltern_raft_snapshot_reused_bytes_total")?;
    let fetched =
        read_metric(&test_cluster, follower, "saltern_raft_snapshot_received_bytes_total")?;
    println!(
        "{partial} bytes had come, {reused} of them did not travel again, {fetched} came then"
    );
    ensure!(
        reused >= (partial / 2) as f64,
        "only {reused} of the {partial} received bytes were reused; log: {}",
        log_of(&test_cluster, follower)
    );

    // No background write may have failed, and the follower must catch up with the last one.
    stop.store(true, Ordering::Relaxed);
    let last = writer.await??;
    ensure!(
        last == written.load(Ordering::Relaxed) && last > 100_000,
        "the writer wrote up to {last}"
    );

    let newest = move |settings: &Value| settings["job_ttl_ms"] == serde_json::json!(last);
    test_cluster
        .cluster
        .wait(follower, "the newest value", ListSettings.undecoded(), newest)
        .await?;
    let after = test_cluster.cluster.client(leader).send(ShowClusterStatus).await?.value;
    let longest = read_metric(&test_cluster, leader, "saltern_heartbeat_max_seconds")?;
    let limit = read_metric(&test_cluster, leader, "saltern_heartbeat_limit_seconds")?;
    let late =
        read_metric(&test_cluster, leader, "saltern_heartbeats_unanswered_total")? - unanswered;
    println!(
        "the longest heartbeat took {:.1} ms, {:.0} ms are allowed; {late} came late",
        longest * 1e3,
        limit * 1e3
    );

    // An election is acceptable only if this machine delayed a heartbeat.
    let same_leader = (after.term, &after.leader) == (before.term, &before.leader);
    ensure!(
        same_leader || late > 0.0 || longest >= limit,
        "an election without a reason: {after:?}"
    );
    Ok(())
}

/// Checks that the size of the Raft log, not only its number of entries, triggers a snapshot and a
/// purge.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_large_entries_do_not_fill_the_disk_before_a_snapshot_is_due() -> anyhow::Result<()> {
    let master_extra = format!("{SLOW_ELECTIONS}log_compact_mib: 2\nlog_keep_mib: 1\n");
    let test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;

    // Run a job that returns `LARGE_BYTES` of random base64 text.
    let shell_command = format!("head -c {} /dev/urandom | base64 -w 0", LARGE_BYTES / 4 * 3);
    let job = jobs::job(TargetKind::Glob, "*", "cmd.run", &[shell_command.into()]);
    let view = jobs::run(&mut test_cluster.cluster.client(0), &job, TIMEOUT).await?;
    ensure!(view.returns.len() == 1, "{:?}", view.missing);

    // The number of entries is too low to trigger a snapshot, so only their size can.
    let entries = read_metric(&test_cluster, 0, "saltern_raft_applied_index")?;
    ensure!(entries < 1000.0, "{entries} entries would be enough for a snapshot by themselves");

    Wait::new("a snapshot, and the log to be short")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || {
            let index = read_metric(&test_cluster, 0, "saltern_raft_snapshot_index")?;
            let log = read_metric(&test_cluster, 0, "saltern_raft_log_bytes")?;
            Ok(index > 0.0 && log < 3.0 * 1024.0 * 1024.0)
        })
        .await?;

    // The return is still readable after its log entry was purged.
    let view = jobs::look_up(&mut test_cluster.cluster.client(0), view.summary.jid).await?;
    ensure!(
        view.returns.len() == 1,
        "the return was lost when the log was purged: {:?}",
        view.missing
    );
    Ok(())
}

/// Changes the stored return of `jid` from "right" to "wrong" in the data directory `data`. The
/// write goes through RocksDB but bypasses the state machine, so all checksums stay valid.
fn tamper_with_return(data: &Path, jid: JobId) -> anyhow::Result<()> {
    let current = std::fs::read_to_string(data.join("state/CURRENT"))?;
    let live = data.join("state").join(current.split(' ').next().context("a name")?);
    let kv: Arc<dyn Kv> = RocksEngine.open_state(&live)?;
    let rows = kv.scan(Table::Returns, &KeyRange::all(), Direction::Forward, 1000)?;
    let (key, mut row) = rows
        .into_iter()
        .find(|(key, _)| key[2..18] == jid.to_bytes())
        .context("it is on the disk")?;
    let offset =
        row.windows(5).position(|word| word == b"right").context("the word that was returned")?;
    row[offset..offset + 5].copy_from_slice(b"wrong");
    let mut batch = Batch::default();
    batch.put(Table::Returns, key, row);
    kv.write(batch)?;
    Ok(kv.flush()?)
}

/// Checks that a master whose state machine differs from the majority's detects that, stops serving
/// (quarantine), and gets the correct state by rejoining. A tick is a log entry that advances the
/// cluster's logical time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_with_diverged_state_exits_and_can_rejoin() -> anyhow::Result<()> {
    let master_extra = format!("{SLOW_ELECTIONS}snapshot_entries: 40\nlog_keep_entries: 20\n");
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let job = jobs::job(TargetKind::Glob, "*", "cmd.run", &["echo right".into()]);
    let jid = jobs::run(&mut test_cluster.cluster.client(0), &job, TIMEOUT).await?.summary.jid;
    let victim = (test_cluster.leader(0).await? + 1) % 3;
    let others: Vec<usize> = (0..3).filter(|number| *number != victim).collect();

    // Write until the victim has made a snapshot, which flushes its tables to disk.
    let before = read_metric(&test_cluster, victim, "saltern_raft_applied_index")?;
    for value in 1..=100 {
        set_config(&test_cluster, &[0, 1, 2], "job_ttl_ms", 60_000 + value).await?;
    }

    Wait::new("a snapshot at the victim")
        .within(TIMEOUT)
        .every(Duration::from_millis(20))
        .try_until(async || {
            Ok(read_metric(&test_cluster, victim, "saltern_raft_snapshot_index")? > before)
        })
        .await?;

    // Change a stored return. The offline check cannot detect that.
    test_cluster.kill_master(victim)?;
    tamper_with_return(&test_cluster.cluster.fleet.masters[victim].data(), jid)?;
    let checked = command(&test_cluster, victim, &["check"])?;
    ensure!(
        checked.status.code() == Some(0),
        "the offline check should find nothing: {}",
        describe_output(&checked)
    );

    // Open a job for a dead minion. While a job waits for a return, the leader keeps committing
    // ticks, and the masters compare their states at every tick.
    test_cluster.cluster.fleet.minions[0].process.take().context("it runs")?.kill();
    jobs::submit(&mut test_cluster.cluster.client_of(&others), &job).await?;

    // The restarted victim must notice the difference, quarantine itself and exit with 65 (corrupt
    // data).
    test_cluster.start_master(victim)?;
    let process =
        test_cluster.cluster.fleet.masters[victim].process.as_mut().context("it was started")?;
    let exit = process.wait(TIMEOUT).await.context("the diverged master did not exit")?;
    let log = exit.last_lines.join("\n");
    test_cluster.cluster.fleet.masters[victim].process = None;
    ensure!(exit.status.code() == Some(65), "the master exited with {:?}: {log}", exit.status);

    for part in ["differs from that of the majority", "is quarantined", "saltern-master rejoin"] {
        ensure!(log.contains(part), "{part:?} is not in the log: {log}");
    }

    // The other masters still serve the correct return and accept writes.
    for master in &others {
        let mut client = test_cluster.cluster.client(*master);
        let view: JobView = client.send(ShowJob { jid }).await?.value;
        let value = view.returns.values().next().context("its return")?.value.clone();
        ensure!(value.to_string().contains("right"), "master {} serves {value}", master + 1);
    }

    set_config(&test_cluster, &others, "job_ttl_ms", 70_000).await?;

    // After a rejoin, the victim has the correct return and the newest write.
    let rejoined = command(&test_cluster, victim, &["rejoin"])?;
    ensure!(rejoined.status.code() == Some(0), "{}", describe_output(&rejoined));
    test_cluster.start_master(victim)?;
    test_cluster.cluster.wait_for_voters(3).await?;
    let newest = |settings: &Value| settings["job_ttl_ms"] == serde_json::json!(70_000);
    test_cluster.cluster.wait(victim, "the newest value", ListSettings.undecoded(), newest).await?;
    let view: JobView = test_cluster.cluster.client(victim).send(ShowJob { jid }).await?.value;
    ensure!(
        view.returns.values().all(|returned| returned.value.to_string().contains("right")),
        "{view:?}"
    );
    Ok(())
}

/// Runs `saltern-master ARGS…` with the configuration of a stopped master.
fn command(
    test_cluster: &RealCluster,
    master: usize,
    args: &[&str],
) -> anyhow::Result<std::process::Output> {
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().master);
    command.args(args).arg("-c").arg(test_cluster.cluster.fleet.masters[master].config());
    Ok(command.output()?)
}
