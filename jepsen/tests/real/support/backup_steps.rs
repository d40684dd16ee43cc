//! Helpers for the tests of backup and recovery: a background load that records its acknowledged
//! writes, and wrappers for the operator's commands.

#![allow(dead_code, reason = "each test uses its part")]

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, ListMinions, SubmitJob};
use saltern_api_types::{Presence, SubmitJobRequest};
use saltern_client::Client;
use saltern_fleet::jobs;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::faults::FAULTS;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_wait::Wait;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// The value of the setting `job_ttl_ms` from which the background load counts upwards.
const INITIAL_TTL_MS: u64 = 60_000;

/// An acknowledged write, with bounds on its log index. The index is greater than `after` and at
/// most `upto`.
#[derive(Debug, Clone, Copy)]
pub struct AcknowledgedWrite<T> {
    /// The highest log index that the client had seen before it sent the write.
    pub after: u64,
    /// The log index that was reported in the acknowledgement.
    pub upto: u64,
    /// The written value: a setting's value or a job id.
    pub value: T,
}

/// All writes of a background load that the cluster acknowledged, with their positions in the log.
#[derive(Debug, Default)]
pub struct AcknowledgedWrites {
    /// The values written to the setting `job_ttl_ms`, in increasing order.
    pub settings: Vec<AcknowledgedWrite<u64>>,
    /// The submitted jobs.
    pub jobs: Vec<AcknowledgedWrite<JobId>>,
}

/// A background task that loads the cluster with writes, one at a time. It increments a setting,
/// and optionally submits a job after every fourth increment.
pub struct WriteLoad {
    stop: Arc<AtomicBool>,
    /// The number of acknowledged changes of the setting.
    written: Arc<AtomicU64>,
    task: JoinHandle<anyhow::Result<AcknowledgedWrites>>,
}

impl WriteLoad {
    /// Starts a load of setting changes and of ping jobs for minion-1, through the given masters.
    pub fn start(test_cluster: &RealCluster, masters: &[usize]) -> Self {
        Self::begin(test_cluster, masters, true)
    }

    /// Starts a load of setting changes without jobs, through the given masters.
    pub fn settings_only(test_cluster: &RealCluster, masters: &[usize]) -> Self {
        Self::begin(test_cluster, masters, false)
    }

    fn begin(test_cluster: &RealCluster, masters: &[usize], with_jobs: bool) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let client = test_cluster.cluster.client_of(masters);
        let task = tokio::spawn(write_until_stopped(
            client,
            with_jobs,
            Arc::clone(&stop),
            Arc::clone(&written),
        ));
        Self { stop, written, task }
    }

    /// Waits until `count` more changes of the setting have been acknowledged.
    ///
    /// Fails if that takes longer than [`SETTLE_TIMEOUT`].
    pub async fn wait_for(&self, count: u64) -> anyhow::Result<()> {
        let from = self.written.load(Ordering::Relaxed);
        let wait = Wait::new("progress of the background load").within(SETTLE_TIMEOUT);
        wait.every(Duration::from_millis(5))
            .until(|| self.written.load(Ordering::Relaxed) >= from + count)
            .await
    }

    /// Stops the load and returns all acknowledged writes.
    ///
    /// Fails if a write failed or the task panicked.
    pub async fn stop(self) -> anyhow::Result<AcknowledgedWrites> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// Increments the setting `job_ttl_ms` until `stop` is set, counting each change in `written`. If
/// `with_jobs` is set, also submits a ping after every fourth change. Returns the acknowledged
/// writes.
async fn write_until_stopped(
    mut client: Client,
    with_jobs: bool,
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
) -> anyhow::Result<AcknowledgedWrites> {
    let mut all = AcknowledgedWrites::default();
    let ping = jobs::job(TargetKind::Glob, "minion-1", "test.ping", &[]);
    let mut value = INITIAL_TTL_MS;

    // Each write is committed at a log index above `after`, the index of the previous reply, and at
    // most `upto`, the index of its own reply.
    let mut after = 0;
    while !stop.load(Ordering::Relaxed) {
        value += 1;
        let upto = client
            .send(ChangeSetting { name: "job_ttl_ms".into() }.body(&serde_json::json!(value)))
            .await?
            .log_index
            .0;
        all.settings.push(AcknowledgedWrite { after, upto, value });
        after = upto;

        if with_jobs && value.is_multiple_of(4) {
            let submitted = client.send(SubmitJob.body(&ping)).await?;
            let upto = submitted.log_index.0;
            all.jobs.push(AcknowledgedWrite { after, upto, value: submitted.value.jid });
            after = upto;
        }

        written.fetch_add(1, Ordering::Relaxed);
    }

    Ok(all)
}

/// Builds a job that runs the shell `command` on the minions that match the glob `minion`, and
/// expires after `ttl_ms` milliseconds.
pub fn shell_job(minion: &str, command: &str, ttl_ms: u64) -> SubmitJobRequest {
    SubmitJobRequest {
        ttl_ms: Some(ttl_ms),
        ..jobs::job(TargetKind::Glob, minion, "cmd.run", &[command.into()])
    }
}

/// Saves a backup to `file` with `saltern backup save`, checks it with `verify` and `show`,
/// and returns the log index at which it was taken.
///
/// Fails if saving or verifying fails, or if `show` describes the backup differently from
/// `save`.
pub fn save_backup(
    test_cluster: &RealCluster,
    masters: &[usize],
    file: &Path,
) -> anyhow::Result<u64> {
    let file = file.display().to_string();
    let saved = test_cluster.saltern(masters, &["backup", "save", &file, "-o", "json"])?;
    ensure!(saved.status.success(), "{}", describe_output(&saved));

    let verified = test_cluster.saltern(masters, &["backup", "verify", &file])?;
    ensure!(verified.status.success(), "{}", describe_output(&verified));
    let inspected = test_cluster.saltern(masters, &["backup", "show", &file, "-o", "json"])?;
    ensure!(
        inspected.stdout == saved.stdout,
        "{} {}",
        describe_output(&saved),
        describe_output(&inspected)
    );

    let facts: Value = serde_json::from_slice(&saved.stdout)?;
    facts["log_index"].as_u64().with_context(|| format!("{facts}"))
}

/// Runs `saltern-master` with `arguments` and the configuration file of the given master, and
/// returns the output whatever the exit code. Most such commands need the master to be stopped.
///
/// Fails if the program cannot be started.
pub fn master_command(
    test_cluster: &RealCluster,
    master: usize,
    arguments: &[&str],
) -> anyhow::Result<Output> {
    let mut command = Command::new(&test_cluster.cluster.fleet.binaries().master);
    command.args(arguments).arg("-c").arg(test_cluster.cluster.fleet.masters[master].config());
    Ok(command.output()?)
}

/// Runs `saltern-master restore` on `archive` for the given master, and returns the output whatever
/// the exit code.
///
/// `root_key` is a key file to use instead of the cluster's own. `fault` is a failure to inject
/// into the process, such as `log.sync.before=abort@1`, which aborts it before its first log sync.
///
/// Fails if the program cannot be started.
pub fn try_restore(
    test_cluster: &RealCluster,
    master: usize,
    archive: &Path,
    root_key: Option<&Path>,
    fault: Option<&str>,
) -> anyhow::Result<Output> {
    let fleet = &test_cluster.cluster.fleet;
    let mut key_arguments = fleet.root_key_arguments();
    if let Some(other) = root_key {
        key_arguments[1] = other.display().to_string();
    }

    let mut command = Command::new(&fleet.binaries().master);
    command
        .arg("restore")
        .arg(archive)
        .args(key_arguments)
        .arg("-c")
        .arg(fleet.masters[master].config());
    Ok(command.envs(fault.map(|spec| (FAULTS, spec))).output()?)
}

/// Restores `archive` into the data directory of the given master, and returns the command's
/// standard output.
///
/// Fails if the restore fails.
pub fn restore_backup(
    test_cluster: &RealCluster,
    master: usize,
    archive: &Path,
) -> anyhow::Result<String> {
    let output = try_restore(test_cluster, master, archive, None, None)?;
    ensure!(output.status.success(), "{}", describe_output(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks that minions refuse the masters from before a restore, even if those have a quorum.
///
/// Restarts all three masters on their old data directories, which must be named `former` and lie
/// beside the current ones. Then switches back, and checks that all `minions` minions work again.
///
/// Fails if a minion accepts a former master, or does not return to the current ones.
pub async fn check_former_masters_are_refused(
    test_cluster: &mut RealCluster,
    minions: usize,
) -> anyhow::Result<()> {
    // A minion repeats a warning only rarely, so note where each log ends before the first one.
    let mut logs = Vec::new();
    for minion in &test_cluster.cluster.fleet.minions[..minions] {
        let log = minion.dir.join("log");
        logs.push((std::fs::read_to_string(&log)?.len(), log));
    }

    swap_data_dirs(test_cluster, "former", "now")?;
    test_cluster.cluster.wait_for_voters(3).await?;

    // Wait until each minion logs a new refusal, then check that none is connected.
    let refusal = "this minion belongs to cluster";
    for (number, (old_length, log)) in logs.into_iter().enumerate() {
        let logged = async {
            loop {
                let text = std::fs::read_to_string(&log)?;
                if text.get(old_length..).is_some_and(|new| new.contains(refusal)) {
                    return anyhow::Ok(());
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };

        tokio::time::timeout(SETTLE_TIMEOUT, logged)
            .await
            .with_context(|| format!("minion {number} refuses no master"))??;
    }

    let list = test_cluster.cluster.client(0).send(ListMinions).await?.value;
    let connected =
        list.minions.iter().filter(|minion| minion.presence == Presence::Connected).count();
    ensure!(connected == 0, "{list:?} with masters of the former cluster");

    swap_data_dirs(test_cluster, "now", "former")?;
    test_cluster.cluster.wait_for_voters(3).await?;
    test_cluster.cluster.wait_for_connected(0, minions).await?;
    let view = jobs::run(
        &mut test_cluster.cluster.client(0),
        &jobs::for_all("test.ping", &[]),
        SETTLE_TIMEOUT,
    )
    .await?;
    ensure!(view.returns.len() == minions, "{view:?}");
    Ok(())
}

/// Restarts all masters on other data directories. Renames each current directory to `aside`, and
/// moves its sibling called `name` into its place.
fn swap_data_dirs(test_cluster: &mut RealCluster, name: &str, aside: &str) -> anyhow::Result<()> {
    for number in 0..test_cluster.cluster.fleet.masters.len() {
        test_cluster.kill_master(number)?;
        let data = test_cluster.cluster.fleet.masters[number].data();
        move_path(&data, data.with_file_name(aside))?;
        move_path(data.with_file_name(name), &data)?;
    }
    (0..test_cluster.cluster.fleet.masters.len())
        .try_for_each(|number| test_cluster.start_master(number))
}
