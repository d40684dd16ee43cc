//! Tests of a minion whose disk rejects writes for a while or returns corrupted data.
//!
//! The agent's own writes go to a disk that fails on demand. A job's supervisor process writes to
//! the real disk, so a test makes it fail by creating a directory at the path of its file.

use crate::common::{FakeCluster, ORDINAL};
use parking_lot::Mutex;
use saltern_minion::dir::MinionDataDir;
use saltern_minion::supervisor::SupervisedExecutor;
use saltern_minion::{Agent, AgentHandle, Executor};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::job::OutcomeKind;
use saltern_wire::session::KeyStatus;
use serde_json::json;
use std::io::{Error, ErrorKind, Result};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_saltern-minion");

/// A real disk with fault injection. While a fault is set, changes to paths that contain the given
/// substring fail with the given error kind.
#[derive(Clone, Default)]
struct FaultyDisk(Arc<Mutex<Option<(&'static str, ErrorKind)>>>);

impl FaultyDisk {
    /// Makes all changes to paths that contain `substring` fail with `kind`.
    fn fail_writes(&self, substring: &'static str, kind: ErrorKind) {
        *self.0.lock() = Some((substring, kind));
    }

    fn heal(&self) {
        *self.0.lock() = None;
    }

    fn check(&self, path: &Path) -> Result<()> {
        match *self.0.lock() {
            Some((substring, kind)) if path.display().to_string().contains(substring) => {
                Err(Error::new(kind, format!("{}: {kind}", path.display())))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Disk for FaultyDisk {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        SystemDisk.read(path, bytes_max)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.check(path)?;
        SystemDisk.replace(path, bytes)
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.check(path)?;
        SystemDisk.append(path, bytes)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.check(path)?;
        SystemDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        SystemDisk.list(dir)
    }

    fn make_dir(&self, dir: &Path) -> Result<()> {
        SystemDisk.make_dir(dir)
    }
}

async fn wait_until_ready(minion: &AgentHandle) {
    let accepted = Some(KeyStatus::Accepted { ordinal: ORDINAL });
    let wait = minion.wait_for(|status| status.subscribed && status.key_status == accepted);
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running");
}

/// Waits until the minion has no running jobs and no unsent returns.
async fn wait_until_idle(minion: &AgentHandle) {
    let wait = minion.wait_for(|status| status.waiting == 0 && status.running == 0);
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running");
}

/// A minion records each job with side effects in its journal file before starting it. If that
/// write fails, the job is refused, and stays refused after the disk has recovered.
#[tokio::test(start_paused = true)]
async fn a_journal_that_cannot_be_written_refuses_jobs_with_the_reason_and_recovers_by_itself() {
    for kind in [
        ErrorKind::StorageFull,
        ErrorKind::ReadOnlyFilesystem,
        ErrorKind::PermissionDenied,
        ErrorKind::IsADirectory,
        ErrorKind::Other,
    ] {
        let mut cluster = FakeCluster::new(&[1]);
        let master = cluster.master(1).await;
        let root = tempfile::tempdir().expect("a directory");
        let disk = FaultyDisk::default();
        let config = cluster.config(root.path(), &[1]);
        let minion = cluster.minion_with_disk(config.clone(), Arc::new(disk.clone()));
        wait_until_ready(&minion).await;

        // While the journal fails, a job that needs it is refused, but a ping still runs.
        disk.fail_writes("journal", kind);
        let refused = cluster.job("test.sleep", vec![json!(0)]);
        let ping = cluster.job("test.ping", vec![]);
        for job in [&refused, &ping, &refused] {
            master.offer(job, &master.identity);
        }

        let outcome = cluster.outcome(refused.jid).await;
        assert_eq!(outcome.kind, OutcomeKind::Refused, "{kind}");
        let message = outcome.value.to_string();
        assert!(
            message.contains("cannot record the job") && message.contains(&kind.to_string()),
            "{message}"
        );
        assert!(cluster.outcome(ping.jid).await.success, "pure functions need no journal");

        // Once the disk works again, new jobs run without a restart.
        disk.heal();
        let taken = cluster.job("test.sleep", vec![json!(0)]);
        [&refused, &taken].iter().for_each(|job| master.offer(job, &master.identity));
        assert!(cluster.outcome(taken.jid).await.success, "{kind}: it works again");

        wait_until_idle(&minion).await;
        minion.stop().await;

        // The refusal is in the journal by now, so a restarted minion does not run the job either.
        let minion = cluster.minion(config);
        wait_until_ready(&minion).await;
        master.offer(&refused, &master.identity);
        let ping = cluster.job("test.ping", vec![]);
        master.offer(&ping, &master.identity);
        cluster.outcome(ping.jid).await;
        assert_eq!(cluster.state().returns[&refused.jid].len(), 1, "{kind}: one outcome");
        minion.stop().await;
    }
}

/// The outbox is the directory that holds job outcomes until the masters have committed them. While
/// it cannot be written, the agent (the minion's main process) keeps an outcome in memory.
#[tokio::test(start_paused = true)]
async fn an_outbox_that_cannot_be_written_loses_nothing_and_settles_without_a_restart() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let disk = FaultyDisk::default();
    let minion =
        cluster.minion_with_disk(cluster.config(root.path(), &[1]), Arc::new(disk.clone()));
    wait_until_ready(&minion).await;
    disk.fail_writes("outbox", ErrorKind::StorageFull);

    // The agent runs this job itself, so writing its outcome fails.
    let agent_job = cluster.job("grains.setval", vec![json!("role"), json!("web")]);

    // The executor writes this job's outcome to the real disk. The agent must delete the file once
    // the outcome is committed.
    let executor_job = cluster.job("test.sleep", vec![json!(0)]);
    [&agent_job, &executor_job].iter().for_each(|job| master.offer(job, &master.identity));
    assert!(cluster.outcome(executor_job.jid).await.success);

    // The outcome that could not be written is held in memory and is not sent.
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(
        !cluster.state().returns.contains_key(&agent_job.jid),
        "an outcome must not be sent before it is on disk"
    );
    assert_eq!(minion.status().running, 1, "the job must still count as running");

    // Once the disk works again, that outcome is sent and the outbox is emptied.
    disk.heal();
    assert_eq!(cluster.outcome(agent_job.jid).await.value, json!({"role": "web"}));
    wait_until_idle(&minion).await;
    let emptied = async {
        while std::fs::read_dir(root.path().join("outbox")).expect("a directory").count() > 0 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), emptied)
        .await
        .expect("committed outcomes are deleted without a restart");
    assert!(cluster.state().returns.values().all(|outcomes| outcomes.len() == 1));
    minion.stop().await;
}

/// An outcome's file in the outbox is deleted only after the journal, the minion's on-disk record
/// of its jobs, says that the masters have committed the outcome.
#[tokio::test(start_paused = true)]
async fn a_committed_outcome_stays_on_disk_until_the_journal_is_writable() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let disk = FaultyDisk::default();
    let minion =
        cluster.minion_with_disk(cluster.config(root.path(), &[1]), Arc::new(disk.clone()));
    wait_until_ready(&minion).await;

    // Make the journal fail while a job is running.
    let job = cluster.job("test.sleep", vec![json!(5)]);
    master.offer(&job, &master.identity);
    minion.wait_for(|status| status.running == 1).await.expect("running");
    disk.fail_writes("journal", ErrorKind::ReadOnlyFilesystem);
    assert!(cluster.outcome(job.jid).await.success, "sending an outcome needs no journal");

    tokio::time::sleep(Duration::from_secs(5)).await;
    let is_in_outbox = || root.path().join("outbox").join(job.jid.to_string()).exists();
    assert!(is_in_outbox(), "the outcome must stay until the journal records its commit");

    disk.heal();
    let gone = async {
        while is_in_outbox() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), gone).await.expect("the outcome is deleted");
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);
    minion.stop().await;
}

/// Starts a minion that runs each job in a real child process (a supervisor), with its data in
/// `root`. Waits until the minion is ready for jobs.
async fn start_supervised_minion(cluster: &FakeCluster, root: &Path) -> AgentHandle {
    let dir = MinionDataDir::open(Arc::new(SystemDisk), root).expect("opens");
    let executor: Arc<dyn Executor> = Arc::new(SupervisedExecutor::new(PROGRAM, dir));
    let minion = Agent::start(cluster.config(root, &[1]), cluster.io(), executor).expect("starts");
    wait_until_ready(&minion).await;
    minion
}

/// A supervisor is a separate process that runs one job and outlives the agent (the minion's main
/// process). It keeps trying to write the result to the outbox directory, from which the agent
/// sends it.
#[tokio::test]
async fn a_supervisor_holds_the_result_until_the_outbox_is_writable() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = start_supervised_minion(&cluster, root.path()).await;
    let run_log = root.path().join("marks");
    let job = cluster
        .job("cmd.run", vec![json!(format!("echo start >> {}; echo done", run_log.display()))]);

    // Block the supervisor's write with a directory at the path of the result's temporary file.
    let obstacle = root.path().join("outbox").join(format!("{}.tmp~", job.jid));
    std::fs::create_dir(&obstacle).expect("made");
    master.offer(&job, &master.identity);
    let ran = async {
        while !run_log.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ran).await.expect("it ran");

    // The job has run, but it has no return and still counts as running.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!cluster.state().returns.contains_key(&job.jid));
    assert_eq!(minion.status().running, 1);

    // The result also survives a restart of the agent.
    minion.stop().await;
    let minion = start_supervised_minion(&cluster, root.path()).await;
    assert_eq!(minion.status().running, 1, "its supervisor lives");

    // Without the obstacle, the result arrives, and the job has run only once.
    std::fs::remove_dir(&obstacle).expect("removed");
    let outcome = cluster.outcome(job.jid).await;
    assert_eq!((outcome.kind, outcome.value), (OutcomeKind::Finished, json!("done")));
    assert_eq!(std::fs::read_to_string(&run_log).expect("read"), "start\n");

    wait_until_idle(&minion).await;
    minion.stop().await;
}

#[tokio::test]
async fn a_job_whose_start_marker_cannot_be_written_fails_without_running() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = start_supervised_minion(&cluster, root.path()).await;
    let job = cluster.job("cmd.run", vec![json!(format!("touch {}/ran", root.path().display()))]);
    std::fs::create_dir(root.path().join("jobs").join(format!("{}.started.tmp~", job.jid)))
        .expect("made");
    master.offer(&job, &master.identity);
    let outcome = cluster.outcome(job.jid).await;
    let message = outcome.value.to_string();
    assert!(
        !outcome.success && message.contains("was not started") && message.contains("directory"),
        "{outcome:?}"
    );
    assert!(!root.path().join("ran").exists());
    minion.stop().await;
}

/// Corrupts each file that a minion keeps about a job: the unsent outcome in the outbox, the start
/// marker, the lock file, and the journal of accepted jobs.
#[tokio::test]
async fn after_corruption_of_any_file_no_job_starts_twice_and_each_has_an_outcome() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let run_log = root.path().join("marks");
    let mut minion = start_supervised_minion(&cluster, root.path()).await;
    let mut jobs = Vec::new();

    // Each round leaves a result in the outbox, stops the minion, corrupts one file and restarts.
    for (round, name) in ["outbox", "started", "lock", "journal"].into_iter().enumerate() {
        cluster.state().call_error = Some(saltern_wire::session::CallError::NoQuorum);
        let job =
            cluster.job("cmd.run", vec![json!(format!("echo {round} >> {}", run_log.display()))]);
        master.offer(&job, &master.identity);
        let result_waiting = minion.wait_for(|status| status.waiting == 1 && status.running == 0);
        tokio::time::timeout(Duration::from_secs(30), result_waiting)
            .await
            .expect("in time")
            .expect("running");
        minion.stop().await;

        // Flip one bit in this round's file.
        let path = match name {
            "journal" => root.path().join("journal"),
            "outbox" => root.path().join("outbox").join(job.jid.to_string()),
            other => root.path().join("jobs").join(format!("{}.{other}", job.jid)),
        };
        let mut bytes = std::fs::read(&path).expect("the file exists");
        let offset = bytes.len() * 3 / 4;
        match bytes.get_mut(offset) {
            Some(byte) => *byte ^= 0x10,
            // A lock file is empty, so add a byte instead.
            None => bytes.push(b'?'),
        }

        std::fs::write(&path, &bytes).expect("the corrupted file is written");

        // After the restart, the real outcome arrives unless its own file was corrupted.
        cluster.state().call_error = None;
        minion = start_supervised_minion(&cluster, root.path()).await;
        master.offer(&job, &master.identity);
        let outcome = cluster.outcome(job.jid).await;
        let expect =
            if name == "outbox" { OutcomeKind::Interrupted } else { OutcomeKind::Finished };
        assert_eq!(outcome.kind, expect, "{name}: {outcome:?}");

        master.offer(&job, &master.identity);
        wait_until_idle(&minion).await;
        jobs.push(job.jid);

        // A corrupted journal or outcome is set aside for the operator to inspect.
        let saved_copy = match name {
            "journal" => Some(root.path().join("journal.damaged")),
            "outbox" => Some(root.path().join("outbox").join(format!("{}.aside", job.jid))),
            _ => None,
        };
        assert!(
            saved_copy
                .is_none_or(|saved_copy| std::fs::read(saved_copy).expect("a saved copy") == bytes),
            "{name}"
        );
    }

    let ping = cluster.job("test.ping", vec![]);
    master.offer(&ping, &master.identity);
    cluster.outcome(ping.jid).await;
    assert_eq!(
        std::fs::read_to_string(&run_log).expect("read"),
        "0\n1\n2\n3\n",
        "each started once"
    );

    {
        let state = cluster.state();
        // A damaged journal may have lost the record that an older job was settled. The minion then
        // also reports that job as interrupted, but the cluster keeps the first outcome.
        for outcomes in jobs.iter().map(|jid| &state.returns[jid]) {
            assert!(
                outcomes[1..].iter().all(|(later, _)| later.kind == OutcomeKind::Interrupted),
                "{outcomes:?}"
            );
        }
    }

    minion.stop().await;
}
