//! Minions that are offline while jobs are submitted. On reconnecting, each minion gets the jobs
//! that are still queued for it, and no others.

use saltern_api_types::endpoints::ListKeys;
use saltern_api_types::{JobState, KeyView};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_model::key::KeyState;
use saltern_wire::job::Progress;
use saltern_wire::target::TargetKind;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Checks which jobs three offline minions run after they reconnect. Minion-1 runs a queued job.
/// Minion-2 runs it too, but not a second job that has expired. Minion-3 runs nothing, because its
/// key was deleted meanwhile. The master that accepted the jobs is dead by then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_minions_run_queued_jobs_once_and_skip_expired_ones() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 3).await?;
    for minion in &mut test_cluster.cluster.fleet.minions {
        minion.process.take().ok_or_else(|| anyhow::anyhow!("{} runs", minion.id))?.kill();
    }

    // Queue a long-lived job for all minions and a short-lived one for minion-2.
    let marks = test_cluster.dir.path().join("marks");
    let shell = format!("echo started >> {}", marks.display());
    let mut queued = jobs::job(TargetKind::Glob, "*", "cmd.run", &[shell.into()]);
    queued.ttl_ms = Some(DAY_MS);
    let mut short = jobs::job(TargetKind::Glob, "minion-2", "test.ping", &[]);
    short.ttl_ms = Some(1_500);
    let mut client = test_cluster.cluster.client(0);
    let queued = jobs::submit(&mut client, &queued).await?.jid;
    let short = jobs::submit(&mut client, &short).await?.jid;
    let deleted = test_cluster.saltern(&[0], &["key", "delete", "minion-3", "-y"])?;
    assert!(deleted.status.success(), "{}", describe_output(&deleted));

    let view = jobs::wait(&mut client, short, SETTLE_TIMEOUT).await?;
    assert_eq!(
        view.missing.iter().map(|missing| missing.state).collect::<Vec<_>>(),
        [Progress::Expired]
    );

    // Bring the minions back after killing the master that accepted the jobs.
    test_cluster.kill_master(0)?;
    let mut client = test_cluster.cluster.client_of(&[1, 2]);
    for number in 0..3 {
        test_cluster.cluster.fleet.minions[number].process = None;
        test_cluster.cluster.fleet.start_minion(number)?;
    }

    let view = jobs::wait(&mut client, queued, SETTLE_TIMEOUT).await?;
    assert_eq!(view.summary.state, JobState::Done, "{view:?}");
    let returned: Vec<&str> = view.returns.keys().map(|minion| minion.as_str()).collect();
    assert_eq!(returned, ["minion-1", "minion-2"]);

    let missing: Vec<_> =
        view.missing.iter().map(|missing| (missing.minion.as_str(), missing.state)).collect();
    assert_eq!(missing, [("minion-3", Progress::Unreachable)]);

    // The deleted minion has submitted its key again. Once accepted, it runs new jobs but none from
    // before its deletion.
    let pending = |keys: &Vec<KeyView>| keys.iter().any(|key| key.state == KeyState::Pending);
    test_cluster.cluster.wait(1, "its key to be pending", ListKeys, pending).await?;
    test_cluster.cluster.accept_all(1).await?;
    test_cluster.cluster.wait_for_connected(1, 3).await?;
    let ping = jobs::run(&mut client, &jobs::for_all("test.ping", &[]), SETTLE_TIMEOUT).await?;
    assert_eq!(ping.returns.len(), 3, "{ping:?}");

    let starts = std::fs::read_to_string(&marks)?;
    assert_eq!(starts.lines().count(), 2, "each of the two started it once");
    let view = jobs::look_up(&mut client, short).await?;
    assert!(view.returns.is_empty(), "no minion ran what had expired: {view:?}");
    Ok(())
}
