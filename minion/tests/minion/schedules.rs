//! Tests of how the agent runs the minion's own schedules, and reports their runs.

use crate::common::{FakeCluster, PausedClock, START_MS};
use saltern_minion::{Agent, AgentHandle, Config, Executor, InProcess};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Io;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::run_report::RunReport;
use saltern_wire::session::CallError;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// A host with the schedule `a`, whose clock and running jobs survive a restart of its agent.
struct TestHost {
    config: Config,
    io: Io,
    executor: Arc<dyn Executor>,
    dir: TempDir,
}

impl TestHost {
    fn new(cluster: &FakeCluster, schedule: Value) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = cluster.config(dir.path(), &[1]);
        config.schedule = Map::from_iter([("a".to_owned(), schedule)]);
        let io = Io { clock: Arc::new(PausedClock::default()), ..cluster.io() };
        let executor = InProcess::new(Arc::new(SystemDisk), dir.path().join("outbox"), Map::new());
        Self { config, io, executor: Arc::new(executor), dir }
    }

    fn start_agent(&self) -> AgentHandle {
        Agent::start(self.config.clone(), self.io.clone(), self.executor.clone()).expect("starts")
    }

    fn outbox(&self) -> Vec<String> {
        self.io.disk.list(&self.dir.path().join("outbox")).expect("readable")
    }
}

async fn sleep_seconds(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

async fn status(agent: &AgentHandle) -> saltern_minion::schedule::RunStatus {
    agent.schedules().status("a").await.expect("running").expect("a schedule")
}

/// Waits until `count` runs have been reported and have returned, and returns them.
async fn returned_runs(cluster: &FakeCluster, count: usize) -> Vec<(RunReport, Outcome)> {
    cluster
        .wait_for("the returns of the runs", |state| {
            let runs = state.runs.get(..count)?.iter();
            runs.map(|(_, jid, report)| {
                Some((report.clone(), state.returns.get(jid)?[0].0.clone()))
            })
            .collect()
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn runs_during_an_hour_without_masters_are_each_reported_once() {
    let cluster = FakeCluster::new(&[1]);
    let schedule = json!({
        "function": "test.echo", "args": ["hi"], "minutes": 5, "metadata": {"team": "shop"},
    });
    let host = TestHost::new(&cluster, schedule);
    let agent = host.start_agent();
    sleep_seconds(1850).await;
    agent.stop().await;
    let agent = host.start_agent();
    sleep_seconds(1800).await;

    // The first report is committed, but the minion restarts before it learns that.
    cluster.state().run_error = Some(CallError::Unknown);
    let _master = cluster.master(1).await;
    cluster.wait_for("a report", |state| state.runs.first().cloned()).await;
    agent.stop().await;
    cluster.state().run_error = None;
    let agent = host.start_agent();

    let runs = returned_runs(&cluster, 13).await;
    for (index, (report, outcome)) in (0..).zip(&runs) {
        assert_eq!(report.scheduled.due_ms, runs[0].0.scheduled.due_ms + index * 300_000);
        assert_eq!(outcome.value, "hi");
    }
    let expected = json!({
        "team": "shop", "_TOS": "+0000", "_TS": "Mon Nov 23 00:00:00 2026",
        "_TT": "2026 November 23 Mon 00 11",
    });
    assert_eq!(json!(runs[0].0.scheduled.metadata), expected);
    assert_eq!(status(&agent).await.missed, 0);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_survives_a_restart_of_the_agent_and_still_counts_for_maxrunning() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let schedule = json!({"function": "test.sleep", "args": [90], "minutes": 1});
    let host = TestHost::new(&cluster, schedule);
    let agent = host.start_agent();
    sleep_seconds(30).await;
    agent.stop().await;

    let agent = host.start_agent();
    let refusal = agent.schedules().run_now("a").await.expect_err("still running").to_string();
    assert!(refusal.contains("raise its maxrunning to let runs overlap"), "{refusal}");

    assert!(returned_runs(&cluster, 1).await[0].1.success);
    let status = status(&agent).await;
    assert_eq!((status.missed, status.last_jid), (1, Some(cluster.state().runs[0].1)));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_running_run_is_listed_and_can_be_killed() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let schedule = json!({"function": "test.sleep", "args": [3000], "hours": 1});
    let host = TestHost::new(&cluster, schedule);
    let agent = host.start_agent();
    agent.wait_for(|status| status.subscribed).await;

    let list = cluster.job("saltutil.running", Vec::new());
    master.offer(&list, &master.identity);
    let jobs = cluster.outcome(list.jid).await.value;
    let run = jobs.as_array().into_iter().flatten().find(|job| job["schedule"] == "a");
    let kill = cluster.job("saltutil.kill_job", vec![run.expect("listed")["jid"].clone()]);
    master.offer(&kill, &master.identity);

    assert_eq!(returned_runs(&cluster, 1).await[0].1.retcode, 143);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_state_run_is_missed_without_masters_and_otherwise_runs_as_a_job() {
    let cluster = FakeCluster::new(&[1]);
    let schedule = json!({"function": "state.apply", "kwargs": {"pillar": {"a": 1}}, "hours": 1});
    let host = TestHost::new(&cluster, schedule);
    let agent = host.start_agent();

    sleep_seconds(3500).await;
    let missed = status(&agent).await;
    assert_eq!((missed.missed, missed.last_run_ms), (1, None));
    assert!(missed.last_miss.expect("a reason").starts_with("a state run needs the masters"));

    let _master = cluster.master(1).await;
    sleep_seconds(100).await;
    let (report, outcome) = returned_runs(&cluster, 1).await.remove(0);
    assert_eq!(report.scheduled.due_ms / 1000, START_MS / 1000 + 3600);
    assert_eq!(report.call.keywords["pillar"], json!({"omitted": true}));
    assert_eq!(outcome.kind, OutcomeKind::Finished);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_job_of_a_state_run_that_was_lost_in_a_restart_is_refused() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    cluster.state().run_error = Some(CallError::Unknown);
    let host = TestHost::new(&cluster, json!({"function": "state.apply", "hours": 1}));
    let agent = host.start_agent();
    cluster.wait_for("a report", |state| state.runs.first().cloned()).await;
    agent.stop().await;

    cluster.state().run_error = None;
    let agent = host.start_agent();

    assert_eq!(returned_runs(&cluster, 1).await[0].1.kind, OutcomeKind::Refused);
    assert_eq!(status(&agent).await.missed, 1);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_reinstalled_minion_continues_after_the_clusters_number() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let schedule = json!({"function": "test.ping", "hours": 1});
    let old_host = TestHost::new(&cluster, schedule.clone());
    let first = old_host.start_agent();
    returned_runs(&cluster, 1).await;
    first.stop().await;

    // The same clock gives the new installation another local jid.
    sleep_seconds(1).await;
    let host = TestHost { io: old_host.io.clone(), ..TestHost::new(&cluster, schedule) };
    let second = host.start_agent();

    returned_runs(&cluster, 2).await;
    assert_eq!(cluster.state().runs[1].0, 2);
    second.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_without_return_job_leaves_nothing_behind() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let schedule = json!({"function": "test.ping", "minutes": 1, "return_job": false});
    let host = TestHost::new(&cluster, schedule);
    let agent = host.start_agent();

    sleep_seconds(90).await;

    assert!(status(&agent).await.last_run_ms >= Some(START_MS + 60_000));
    assert!(cluster.state().runs.is_empty());
    assert!(host.outbox().is_empty());
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_run_that_shadow_mode_forbids_is_missed_and_opens_no_job() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let mut host = TestHost::new(&cluster, json!({"function": "state.apply", "hours": 1}));
    host.config.states.salt.shadow = true;
    let agent = host.start_agent();

    sleep_seconds(60).await;

    let reason = status(&agent).await.last_miss.expect("a reason");
    assert!(reason.contains("this minion is in read-only shadow mode"), "{reason}");
    assert!(cluster.state().runs.is_empty());
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unreported_results_leave_half_of_the_outbox_to_jobs() {
    let cluster = FakeCluster::new(&[1]);
    let schedule = json!({"function": "test.echo", "args": ["x".repeat(3000)], "minutes": 1});
    let mut host = TestHost::new(&cluster, schedule);
    host.config.outbox_bytes_max = 10_000;
    let agent = host.start_agent();

    sleep_seconds(150).await;

    assert_eq!(host.outbox().len(), 2);
    let reason = status(&agent).await.last_miss.expect("a reason");
    assert!(reason.contains("bytes) fill half of outbox_bytes_max; check that"), "{reason}");
    agent.stop().await;
}
