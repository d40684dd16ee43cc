//! Tests of jobs that run in their own supervisor processes, especially when the agent or the
//! supervisor is killed with SIGKILL.

use crate::common::{FakeCluster, ORDINAL};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use saltern_minion::dir::MinionDataDir;
use saltern_minion::executor::JobSpec;
use saltern_minion::supervisor::SupervisedExecutor;
use saltern_minion::{Agent, AgentHandle, Config, Executor};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::io::Disk;
use saltern_wire::job::{Job, OutcomeKind};
use saltern_wire::session::KeyStatus;
use saltern_wire::{JobId, MinionId, decode, encode};
use serde_json::json;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_saltern-minion");

fn open_data_dir(root: &Path) -> MinionDataDir {
    MinionDataDir::open(Arc::new(SystemDisk), root).expect("opens")
}

/// Starts a minion that runs each job in a real child process (a supervisor), and waits until it is
/// ready for jobs.
pub async fn start_minion(cluster: &FakeCluster, config: Config) -> AgentHandle {
    let executor: Arc<dyn Executor> =
        Arc::new(SupervisedExecutor::new(PROGRAM, open_data_dir(&config.data_dir)));
    let minion = Agent::start(config, cluster.io(), executor).expect("starts");
    let accepted = Some(KeyStatus::Accepted { ordinal: ORDINAL });
    minion
        .wait_for(|status| status.subscribed && status.key_status == accepted)
        .await
        .expect("running");
    minion
}

/// Waits for `work`, and meanwhile serves the socket through which jobs reach the master. `root` is
/// the data directory of `minion`.
pub async fn serve_until<T>(root: &Path, minion: &AgentHandle, work: impl Future<Output = T>) -> T {
    let finished = tokio::select! {
        value = work => Some(value),
        () = saltern_states::masters::serve(root, minion.relay()) => None,
    };
    finished.expect("the socket is served for ever")
}

/// Reads the marker file that the process running job `jid` writes when it starts. `root` is the
/// minion's data directory. Returns `None` if there is no marker yet.
fn read_start_marker(root: &Path, jid: JobId) -> Option<JobSpec> {
    let bytes = SystemDisk.read(&open_data_dir(root).job_started(jid), 1 << 20).ok()??;
    decode(&bytes).ok()
}

fn pid_of(spec: &JobSpec) -> Pid {
    Pid::from_raw(i32::try_from(spec.pid).expect("a pid")).expect("a pid")
}

/// Returns whether process `pid` has exited. A zombie counts as exited.
fn is_gone(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()))
        .unwrap_or_default();
    test_kill_process(pid).is_err() || status.contains("State:\tZ") || status.is_empty()
}

/// Builds the standard input for `saltern-minion supervise`, the process that runs `job`.
fn supervisor_input(job: &Job) -> JobSpec {
    JobSpec::from_job(job, &MinionId::new("web-1").expect("an id"), 1 << 20)
}

#[tokio::test]
async fn kill_9_of_the_supervisor_is_one_interrupted_outcome() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = start_minion(&cluster, cluster.config(root.path(), &[1])).await;
    let job = cluster.job("test.sleep", vec![json!(600)]);
    master.offer(&job, &master.identity);
    let spec = Wait::new("the start").assert_some(|| read_start_marker(root.path(), job.jid)).await;
    kill_process(pid_of(&spec), Signal::KILL).expect("ours");
    assert_eq!(cluster.outcome(job.jid).await.kind, OutcomeKind::Interrupted);

    master.offer(&job, &master.identity);
    let ping = cluster.job("test.ping", vec![]);
    master.offer(&ping, &master.identity);
    cluster.outcome(ping.jid).await;
    assert_eq!((minion.status().running, cluster.state().returns[&job.jid].len()), (0, 1));
    minion.stop().await;
}

#[tokio::test]
async fn a_state_run_that_ends_early_reports_the_states_that_changed_or_failed() {
    // A host that shuts down sends SIGTERM, and the agent kills a job with SIGINT.
    for (signal, kind) in [
        (Signal::KILL, OutcomeKind::Interrupted),
        (Signal::TERM, OutcomeKind::Interrupted),
        (Signal::INT, OutcomeKind::Finished),
    ] {
        let mut cluster = FakeCluster::new(&[1]);
        let master = cluster.master(1).await;
        let root = tempfile::tempdir().expect("a directory");
        let mut config = cluster.config(root.path(), &[1]);
        config.states.local = true;
        let minion = start_minion(&cluster, config).await;
        let waits = root.path().join("waits");
        let sls = format!(
            "quiet: test.nop\n\
             changed: test.succeed_with_changes\n\
             failed: test.fail_without_changes\n\
             endless: {{cmd.run: [name: 'touch {}; sleep 600', order: last]}}",
            waits.display()
        );
        let job = cluster.job("state.template_str", vec![json!(sls)]);
        master.offer(&job, &master.identity);
        let last_state = Wait::new("the last state").assert(|| waits.exists());
        serve_until(root.path(), &minion, last_state).await;

        let spec = read_start_marker(root.path(), job.jid).expect("started");
        kill_process(pid_of(&spec), signal).expect("ours");

        let outcome = cluster.outcome(job.jid).await;
        let results = outcome.value.as_object().expect("the results of states").values();
        let results =
            Vec::from_iter(results.map(|entry| json!([entry["__id__"], entry["result"]])));
        assert_eq!(
            json!(results),
            json!([["changed", true], ["failed", false], ["incomplete", false]])
        );
        assert_eq!(outcome.kind, kind);
        assert!(!outcome.success);
        minion.stop().await;
    }
}

/// Each job runs in a supervisor process of its own, so it continues while the agent (the minion's
/// main process) restarts.
#[tokio::test]
async fn a_job_outlives_its_agent_and_the_next_agent_sends_the_result() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let first = start_minion(&cluster, cluster.config(root.path(), &[1])).await;

    // Start a job that blocks until the file `gate` exists.
    let run_log = root.path().join("marks");
    let release_file = root.path().join("gate");
    let command = format!(
        "echo start >> {0}; while [ ! -e {1} ]; do sleep 0.02; done; echo end",
        run_log.display(),
        release_file.display()
    );
    let job = cluster.job("cmd.run", vec![json!(command)]);
    master.offer(&job, &master.identity);
    Wait::new("the start").assert(|| run_log.exists()).await;

    // Restart the agent. The new agent finds the job running.
    first.stop().await;
    let second = start_minion(&cluster, cluster.config(root.path(), &[1])).await;
    assert_eq!(second.status().running, 1, "the new agent must adopt the running job");

    // A repeated offer does not start the job again, and its result arrives.
    master.offer(&job, &master.identity);
    std::fs::write(&release_file, "").expect("written");
    let outcome = cluster.outcome(job.jid).await;
    assert_eq!((outcome.kind, outcome.value), (OutcomeKind::Finished, json!("end")));

    second.wait_for(|status| status.waiting == 0 && status.running == 0).await.expect("running");
    assert_eq!(std::fs::read_to_string(&run_log).expect("read"), "start\n", "started once");
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);

    let left = std::fs::read_dir(root.path().join("jobs")).expect("a directory").count();
    assert_eq!(left, 0, "the job's files must be deleted");
    second.stop().await;
}

#[tokio::test]
async fn kill_9_of_its_parent_does_not_end_a_job() {
    let mut cluster = FakeCluster::new(&[1]);
    let root = tempfile::tempdir().expect("a directory");
    let dir = open_data_dir(root.path());
    let job = cluster.job("cmd.run", vec![json!("sleep 0.5; echo done")]);

    // A shell plays the role of the agent, as the supervisor's parent. The input comes from a file,
    // because a shell's background command does not inherit standard input.
    let input = root.path().join("work");
    std::fs::write(&input, encode(&supervisor_input(&job))).expect("written");
    let script = format!(
        "{PROGRAM} supervise --data-dir {} < {} & wait",
        root.path().display(),
        input.display()
    );
    let mut parent = Command::new("sh").args(["-c", &script]).spawn().expect("started");
    let spec = Wait::new("the start").assert_some(|| read_start_marker(root.path(), job.jid)).await;

    parent.kill().expect("killed with -9");
    parent.wait().expect("reaped");
    Wait::new("the outcome").assert(|| dir.outbox().join(job.jid.to_string()).exists()).await;
    Wait::new("the supervisor's end").assert(|| is_gone(pid_of(&spec))).await;
}

#[tokio::test]
async fn sigterm_ends_a_supervisor_that_cannot_store_its_outcome() {
    // The signal arrives after the command has ended, or while it runs.
    for (command, sign) in [("true", "errors"), ("sleep 600", "began")] {
        let mut cluster = FakeCluster::new(&[1]);
        let root = tempfile::tempdir().expect("a directory");
        let outbox = open_data_dir(root.path()).outbox();
        std::fs::remove_dir_all(&outbox).expect("removed");
        std::fs::write(&outbox, "").expect("written");

        let command = format!("echo retrying > {}/began; {command}", root.path().display());
        let job = cluster.job("cmd.run", vec![json!(command)]);
        let mut child = Command::new(PROGRAM)
            .args(["supervise", "--data-dir"])
            .arg(root.path())
            .stdin(Stdio::piped())
            .stderr(std::fs::File::create(root.path().join("errors")).expect("created"))
            .spawn()
            .expect("started");
        let input = encode(&supervisor_input(&job));
        child.stdin.take().expect("piped").write_all(&input).expect("written");
        let read_sign = || std::fs::read_to_string(root.path().join(sign)).unwrap_or_default();
        Wait::new("the moment for the signal").assert(|| read_sign().contains("retrying")).await;

        let pid = Pid::from_child(&child);
        kill_process(pid, Signal::TERM).expect("ours");

        Wait::new("the exit").assert(|| is_gone(pid)).await;
        assert!(!child.wait().expect("ended").success());
    }
}

/// A supervisor is the process that runs one job. It refuses to start if the job was started
/// before, or if the agent has already given the job up as interrupted.
#[tokio::test]
async fn a_late_or_second_supervisor_does_not_run_the_job() {
    let mut cluster = FakeCluster::new(&[1]);
    let root = tempfile::tempdir().expect("a directory");
    let executor = SupervisedExecutor::new(PROGRAM, open_data_dir(root.path()));
    let run_log = root.path().join("marks");

    // Runs a supervisor for the job, and returns whether it succeeded and its standard error.
    let supervise = |job: &Job| {
        let mut child = Command::new(PROGRAM)
            .args(["supervise", "--data-dir"])
            .arg(root.path())
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("started");
        child
            .stdin
            .take()
            .expect("piped")
            .write_all(&encode(&supervisor_input(job)))
            .expect("written");
        let output = child.wait_with_output().expect("ended");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };

    // Once the executor has found a job without a supervisor, a late supervisor must not run it.
    let late = cluster.job("cmd.run", vec![json!(format!("echo x >> {}", run_log.display()))]);
    assert!(!executor.is_running(late.jid).expect("the check succeeds"));
    let (success, stderr) = supervise(&late);
    assert!(!success && stderr.contains("was already started on this minion"), "{stderr}");
    assert!(!run_log.exists(), "it was declared interrupted, so it does not run");

    // Of two supervisors for the same job, only the first runs it.
    let twice = cluster.job("cmd.run", vec![json!(format!("echo x >> {}", run_log.display()))]);
    assert!(supervise(&twice).0);
    assert!(!supervise(&twice).0);
    assert_eq!(std::fs::read_to_string(&run_log).expect("read"), "x\n");
}

#[tokio::test]
async fn kill_job_ends_a_command_with_everything_it_started() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = start_minion(&cluster, cluster.config(root.path(), &[1])).await;
    let child = root.path().join("child");
    let job = cluster
        .job("cmd.run", vec![json!(format!("sleep 600 & echo $! > {}; wait", child.display()))]);
    master.offer(&job, &master.identity);
    let pid = Wait::new("the child")
        .assert_some(|| std::fs::read_to_string(&child).ok()?.trim().parse().ok())
        .await;
    let pid = Pid::from_raw(pid).expect("a pid");
    let kill = cluster.job("saltutil.kill_job", vec![json!(job.jid)]);
    master.offer(&kill, &master.identity);
    let outcome = cluster.outcome(job.jid).await;
    assert!(!outcome.success && outcome.value.to_string().contains("kill_job"), "{outcome:?}");

    Wait::new("the child's end").assert(|| is_gone(pid)).await;
    minion.stop().await;
}

/// A supervisor is the process that runs one job for the agent (the minion's main process). If it
/// is killed, the agent must kill the job's remaining processes before reporting the outcome.
#[tokio::test]
async fn orphans_of_a_killed_supervisor_are_killed_before_the_job_is_reported_interrupted() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;

    // The cases vary whether the agent is running when the supervisor dies, and whether the command
    // inherits its environment.
    for (agent_lives, clean_env) in [(true, false), (true, true), (false, false)] {
        let root = tempfile::tempdir().expect("a directory");
        let first = start_minion(&cluster, cluster.config(root.path(), &[1])).await;

        // The job's command starts a child that keeps appending to a file, and records both PIDs.
        let children = root.path().join("children");
        let beats = root.path().join("beats");
        let script = format!(
            "(while :; do echo beat >> {beats}; sleep 0.05; done) & echo $! $$ > {children}.new; \
             mv {children}.new {children}; wait",
            beats = beats.display(),
            children = children.display()
        );

        let mut job = cluster.job("cmd.run", vec![json!(script)]);
        if clean_env {
            job.keywords.insert("clean_env".into(), json!(true));
            job.keywords.insert("env".into(), json!({"PATH": "/usr/bin:/bin"}));
        }

        master.offer(&job, &master.identity);
        let pids =
            Wait::new("the children").assert_some(|| std::fs::read_to_string(&children).ok()).await;
        let pids: Vec<Pid> = pids
            .split_whitespace()
            .map(|pid| Pid::from_raw(pid.parse().expect("a pid")).expect("a pid"))
            .collect();
        let spec =
            Wait::new("the mark").assert_some(|| read_start_marker(root.path(), job.jid)).await;

        let first = if agent_lives {
            Some(first)
        } else {
            first.stop().await;
            None
        };

        // Kill the supervisor. If the agent was stopped, check that the orphans still run, and
        // restart it.
        kill_process(pid_of(&spec), Signal::KILL).expect("ours");
        let minion = if let Some(first) = first {
            first
        } else {
            Wait::new("a beat of the orphaned command")
                .assert_some(|| {
                    let before = std::fs::metadata(&beats).ok()?.len();
                    #[expect(clippy::disallowed_methods, reason = "the condition cannot await")]
                    std::thread::sleep(Duration::from_millis(100));
                    (std::fs::metadata(&beats).ok()?.len() > before).then_some(())
                })
                .await;
            start_minion(&cluster, cluster.config(root.path(), &[1])).await
        };

        assert_eq!(cluster.outcome(job.jid).await.kind, OutcomeKind::Interrupted);
        assert!(
            pids.iter().all(|pid| is_gone(*pid)),
            "the orphans must be dead before the outcome is reported: {pids:?}"
        );
        assert_eq!(cluster.state().returns[&job.jid].len(), 1);
        minion.stop().await;
    }
}

/// The fake master offers jobs of which most of the time to live has passed, as after an absence.
/// Their ids descend, as they can if the clocks of the masters differ.
#[tokio::test]
async fn state_runs_that_were_kept_for_the_minion_run_in_the_order_of_their_offers() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(root.path(), &[1]);
    config.states.local = true;
    let minion = start_minion(&cluster, config).await;

    let order = root.path().join("order");
    let jobs = [4, 3, 2, 1].map(|number| {
        let sls = format!("note: {{cmd.run: [name: 'echo {number} >> {}']}}", order.display());
        cluster.job("state.template_str", vec![json!(sls)])
    });
    for job in jobs.iter().rev() {
        master.offer(job, &master.identity);
    }

    let all_succeed = async {
        for job in &jobs {
            let outcome = cluster.outcome(job.jid).await;
            assert!(outcome.success, "{outcome:?}");
        }
    };
    serve_until(root.path(), &minion, all_succeed).await;
    assert_eq!(std::fs::read_to_string(order).expect("read"), "1\n2\n3\n4\n");
    minion.stop().await;
}
