//! Tests that run a real minion process over loopback, mostly to kill it with SIGKILL in the middle
//! of its jobs.

use crate::common::FakeCluster;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use saltern_minion::dir::MinionDataDir;
use saltern_minion::executor::JobSpec;
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::io::Disk;
use saltern_wire::job::OutcomeKind;
use saltern_wire::{JobId, decode};
use serde_json::json;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// A running minion process, which is killed when this value is dropped.
struct MinionProcess(Child);

impl MinionProcess {
    fn start(cluster: &FakeCluster, root: &Path) -> Self {
        Self::start_with_faults(cluster, root, "")
    }

    /// Starts a minion process with its files in `root`. `faults` is the value of `SALTERN_FAULTS`,
    /// such as `job.run.before=abort`, which injects faults into the minion and the child processes
    /// that run its jobs.
    fn start_with_faults(cluster: &FakeCluster, root: &Path, faults: &str) -> Self {
        let config = cluster.config(root, &[1]);
        let yaml = format!(
            "id: {}\nmaster: '{}'\nca_fingerprint: {}\ndata_dir: {}\npackage_inventory: false\n",
            config.id,
            config.masters[0],
            config.ca_fingerprint.expect("set"),
            root.join("data").display()
        );

        let path = root.join("minion.yaml");
        std::fs::write(&path, yaml).expect("written");

        let mut command = Command::new(env!("CARGO_BIN_EXE_saltern-minion"));
        let command = command
            .args(["run", "-c"])
            .arg(&path)
            .env("SALTERN_FAULTS", faults)
            .stdin(Stdio::null())
            .stderr(Stdio::null());
        Self(command.spawn().expect("started"))
    }

    fn kill_9(&mut self) {
        self.0.kill().expect("ours");
        self.0.wait().expect("reaped");
    }

    /// Returns the process's anonymous resident memory in bytes, which excludes the pages of the
    /// program file.
    fn anonymous_memory(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).expect("running");
        let line =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("has memory");
        line.split_whitespace()
            .next()
            .and_then(|kibibytes| kibibytes.parse::<u64>().ok())
            .expect("a number")
            * 1024
    }
}

impl Drop for MinionProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the PID of the process that runs job `jid` (its supervisor), or `None` if the job has
/// not started. `root` is the minion's test directory.
fn supervisor_of(root: &Path, jid: JobId) -> Option<Pid> {
    let dir = MinionDataDir::at(Arc::new(SystemDisk), root.join("data"));
    let spec: JobSpec = decode(&SystemDisk.read(&dir.job_started(jid), 1 << 20).ok()??).ok()?;
    Pid::from_raw(i32::try_from(spec.pid).ok()?)
}

/// Offers a ping job repeatedly until the minion returns it, which shows that the minion is
/// attached and accepted. Panics after 30 seconds.
async fn wait_until_responsive(cluster: &mut FakeCluster, master: &crate::common::Master) {
    let ping = cluster.job("test.ping", vec![]);
    let wait = Wait::new("the minion answers").pauses_max(600).every(Duration::from_millis(50));
    wait.assert(|| {
        let has_answered = cluster.state().returns.contains_key(&ping.jid);
        if !has_answered {
            master.offer(&ping, &master.identity);
        }
        has_answered
    })
    .await;
}

/// Each job runs in its own supervisor process. After the minion is killed, a job whose supervisor
/// survived returns its real result. A job whose supervisor died too is reported as interrupted.
#[tokio::test]
async fn kill_9_of_the_minion_starts_nothing_twice_and_loses_nothing() {
    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let mut minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;

    // Start two jobs. The first blocks until the file `gate` exists, and the second sleeps.
    let run_log = root.path().join("marks");
    let release_file = root.path().join("gate");
    let command = format!(
        "echo start >> {}; while [ ! -e {} ]; do sleep 0.02; done; echo end",
        run_log.display(),
        release_file.display()
    );
    let survives = cluster.job("cmd.run", vec![json!(command)]);
    let dies = cluster.job("test.sleep", vec![json!(600)]);
    for job in [&survives, &dies] {
        master.publish(job, &master.identity);
        master.offer(job, &master.identity);
    }

    cluster.wait_for("both accepted", |state| (state.accepted.len() == 2).then_some(())).await;
    cluster
        .wait_for("both started", |_| {
            (run_log.exists() && supervisor_of(root.path(), dies.jid).is_some()).then_some(())
        })
        .await;

    // Kill the minion and the second job's supervisor, and let the first job finish.
    minion.kill_9();
    kill_process(supervisor_of(root.path(), dies.jid).expect("started"), Signal::KILL)
        .expect("ours");
    std::fs::write(&release_file, "").expect("written");

    // Restart the minion and offer both jobs again.
    let mut restarted = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;
    for job in [&survives, &dies] {
        master.offer(job, &master.identity);
    }

    let outcome = cluster.outcome(survives.jid).await;
    assert_eq!((outcome.kind, outcome.value), (OutcomeKind::Finished, json!("end")));
    assert_eq!(cluster.outcome(dies.jid).await.kind, OutcomeKind::Interrupted);

    // Another restart neither runs a job again nor produces a second outcome.
    restarted.kill_9();
    let _third = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;
    assert_eq!(std::fs::read_to_string(&run_log).expect("read"), "start\n", "started once");

    let state = cluster.state();
    assert!(
        [&survives, &dies].iter().all(|job| state.returns[&job.jid].len() == 1),
        "one outcome each"
    );
}

/// A test case for a crash at one fault point (a named place in the code where a test can inject a
/// fault), with the results that are allowed afterwards.
struct CrashCase {
    /// The name of the place in the code at which the process aborts.
    point: &'static str,
    /// The allowed kinds of the job's outcome.
    kinds: &'static [OutcomeKind],
    /// The allowed numbers of times that the job's command ran.
    runs: &'static [usize],
}

const fn crash_case(
    point: &'static str,
    kinds: &'static [OutcomeKind],
    runs: &'static [usize],
) -> CrashCase {
    CrashCase { point, kinds, runs }
}

/// Aborts the agent (the minion's main process) or the job's supervisor process at each step of a
/// job's life, and restarts the minion. The steps are: writing the journal, starting and running
/// the job, and writing, sending and removing its outcome in the outbox.
#[tokio::test]
async fn a_crash_at_any_step_runs_a_job_at_most_once_and_reports_one_outcome() {
    use OutcomeKind::{Finished, Interrupted};

    // Each case gives the place in the code at which the process aborts, the allowed kinds of
    // outcome, and how often the job's command may have run.
    let cases = [
        // The job is not in the journal yet, so it runs when it is offered again.
        crash_case("journal.append.before", &[Finished], &[1]),
        crash_case("journal.append.after", &[Interrupted], &[0]),
        crash_case("job.start.before", &[Interrupted], &[0]),
        // The supervisor may have received the job before the agent died.
        crash_case("job.start.after", &[Finished, Interrupted], &[0, 1]),
        crash_case("job.accept.after", &[Finished, Interrupted], &[0, 1]),
        crash_case("job.run.before", &[Interrupted], &[0]),
        crash_case("job.run.after", &[Interrupted], &[1]),
        crash_case("outbox.rename.before", &[Interrupted], &[1]),
        crash_case("outbox.rename.after", &[Finished], &[1]),
        crash_case("outbox.send.before", &[Finished], &[1]),
        crash_case("outbox.remove.before", &[Finished], &[1]),
        crash_case("outbox.remove.after", &[Finished], &[1]),
    ];

    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    for CrashCase { point, kinds, runs } in cases {
        let root = tempfile::tempdir().expect("a directory");
        let run_log = root.path().join("marks");

        // Offer a job until the process aborts at the fault point.
        let mut minion =
            MinionProcess::start_with_faults(&cluster, root.path(), &format!("{point}=abort"));
        let job = cluster
            .job("cmd.run", vec![json!(format!("echo run >> {}; echo done", run_log.display()))]);
        let mut died = false;
        for _ in 0..600 {
            master.offer(&job, &master.identity);
            tokio::time::sleep(Duration::from_millis(50)).await;

            // Either the agent has exited, or the job's supervisor has crashed and the agent has
            // reported an outcome.
            died = minion.0.try_wait().expect("ours").is_some()
                || cluster.state().returns.contains_key(&job.jid);
            if died {
                break;
            }
        }

        assert!(died, "{point}: nothing died");

        // Restart without faults and offer the job again.
        minion.kill_9();
        let _restarted = MinionProcess::start(&cluster, root.path());
        wait_until_responsive(&mut cluster, &master).await;
        master.offer(&job, &master.identity);
        let outcome = cluster.outcome(job.jid).await;
        wait_until_responsive(&mut cluster, &master).await;
        assert!(kinds.contains(&outcome.kind), "{point}: {outcome:?}");

        let ran = std::fs::read_to_string(&run_log).unwrap_or_default().lines().count();
        assert!(runs.contains(&ran), "{point}: ran {ran} times");
        assert_eq!(cluster.state().returns[&job.jid].len(), 1, "{point}: one outcome");
    }
}

/// Lowers the open-file limit of a running minion so that it can open nothing more. A job offered
/// meanwhile fails with the reason, and does not run later either.
#[tokio::test]
async fn a_minion_out_of_file_descriptors_refuses_jobs_with_the_reason_and_recovers() {
    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;
    let pid = Pid::from_raw(i32::try_from(minion.0.id()).expect("a pid"));
    let before = getrlimit(Resource::Nofile);

    // The limit applies to descriptor numbers, not to their count. Setting it to the lowest free
    // number keeps the open files open and prevents opening more. Some descriptors are in use only
    // briefly, so sample repeatedly.
    let is_free =
        |number: &u64| !Path::new(&format!("/proc/{}/fd/{number}", minion.0.id())).exists();
    let mut lowest = u64::MAX;
    for _ in 0..50 {
        lowest = lowest.min((0..).find(is_free).expect("a free descriptor number"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    // With the limit in place, a job fails with the reason.
    prlimit(pid, Resource::Nofile, Rlimit { current: Some(lowest), ..before }).expect("ours");
    let refused =
        cluster.job("cmd.run", vec![json!(format!("echo run >> {}/marks", root.path().display()))]);
    master.offer(&refused, &master.identity);
    let outcome = cluster.outcome(refused.jid).await;
    let message = outcome.value.to_string();
    assert!(!outcome.success && message.contains("Too many open files"), "{outcome:?}");

    // The minion still responds to pings, and runs new jobs once the limit is restored.
    wait_until_responsive(&mut cluster, &master).await;
    prlimit(pid, Resource::Nofile, before).expect("ours");
    let taken = cluster.job("cmd.run", vec![json!("echo done")]);
    for job in [&refused, &taken] {
        master.offer(job, &master.identity);
    }

    assert_eq!(cluster.outcome(taken.jid).await.value, json!("done"));
    assert!(!root.path().join("marks").exists(), "a refused job must never run");
    assert_eq!(cluster.state().returns[&refused.jid].len(), 1);
}

#[tokio::test]
async fn an_idle_minion_is_small() {
    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;

    // A release build should use at most 12 MiB including its code, which `ops/bench fleet`
    // measures. The code size of an unoptimised build is not comparable, so check only the
    // anonymous memory.
    let memory = minion.anonymous_memory();
    println!("an idle minion holds {} KiB", memory / 1024);
    assert!(memory < 6 * 1024 * 1024, "{memory} bytes");
}

/// A state run has its own process, so it finishes even if the minion is killed and restarted. Also
/// checks the messages of some calls that fail. `TMP` in a written file stands for the test's
/// directory.
#[tokio::test]
async fn a_state_run_continues_through_kill_9_and_restart_of_the_minion() {
    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        std::fs::write(root.path().join(name), text.replace("TMP", &root.path().to_string_lossy()))
            .expect("written");
    };
    let mut minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;

    // These calls fail: the fake master serves no files, and `mine.send` cannot call
    // `pillar.items`.
    for (function, argument, expected_message) in [
        ("state.apply", "a", "this master has no files"),
        ("mine.send", "pillar.items", "cannot be called from a template"),
    ] {
        let job = cluster.job(function, vec![json!(argument)]);
        master.offer(&job, &master.identity);
        let value = cluster.outcome(job.jid).await.value;
        assert!(value.to_string().contains(expected_message), "{value}");
    }

    minion.kill_9();

    // Switch to a local state tree, whose first state blocks until the file `gate` exists.
    std::fs::create_dir(root.path().join("minion.d")).expect("made");
    write(
        "minion.d/a.yaml",
        "file_client: local\n\
         file_roots: {base: [TMP]}\n\
         pillar_roots: {base: [TMP]}\n\
         grains: {role: web}",
    );

    let blocking_state =
        "echo first >> TMP/log; while [ -e TMP -a ! -e TMP/gate ]; do sleep 0.02; done: cmd.run\n";
    write("a.sls", &[blocking_state, "echo {{ grains.role }} >> TMP/log: cmd.run\n"].concat());
    let mut minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;
    let job = cluster.job("state.apply", vec![json!("a")]);
    master.offer(&job, &master.identity);
    cluster.wait_for("the first state", |_| root.path().join("log").exists().then_some(())).await;

    // Kill and restart the minion during the first state. The run completes exactly once.
    minion.kill_9();
    let _restarted = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;
    master.offer(&job, &master.identity);
    write("gate", "");
    let outcome = cluster.outcome(job.jid).await;
    assert_eq!(
        (outcome.retcode, outcome.value.as_object().map(|states| states.len())),
        (0, Some(2)),
        "{outcome:?}"
    );
    assert_eq!(std::fs::read_to_string(root.path().join("log")).expect("read"), "first\nweb\n");

    // A pillar error gives its location, but does not leak the content of the file.
    write("top.sls", "base: !hunter2 x");
    let job = cluster.job("pillar.ls", vec![]);
    master.offer(&job, &master.identity);
    let output = cluster.outcome(job.jid).await.value.to_string();
    assert!(
        output.contains("top.sls:1") && !output.contains("hunter2"),
        "a pillar error must give only its location: {output}"
    );
}

#[tokio::test]
async fn equal_highstates_report_the_answers_to_their_templates_once() {
    let mut cluster = FakeCluster::on_loopback(&[1]);
    let master = cluster.master(1).await;
    let root = tempfile::tempdir().expect("a directory");
    let roots = json!({"base": [root.path()]});
    let config = json!({"file_client": "local", "file_roots": roots, "pillar_roots": roots});
    std::fs::create_dir(root.path().join("minion.d")).expect("made");
    for (name, text) in [
        ("minion.d/a.yaml", config.to_string().as_str()),
        ("top.sls", "base: {'*': [a]}"),
        ("a.sls", "nothing: test.nop"),
    ] {
        std::fs::write(root.path().join(name), text).expect("written");
    }
    let _minion = MinionProcess::start(&cluster, root.path());
    wait_until_responsive(&mut cluster, &master).await;

    for _ in 0..3 {
        let job = cluster.job("state.apply", Vec::new());
        master.offer(&job, &master.identity);
        assert_eq!(cluster.outcome(job.jid).await.retcode, 0);
    }

    // A session that is lost on a busy machine allows one more report.
    let state = cluster.state();
    assert!((1..=state.attaches).contains(&state.answer_reports), "{}", state.answer_reports);
}
