//! A batch survives the death of the CLI that started it and of the leader. A job with `-b 10%`
//! runs to completion, exactly once on each minion, and never on more than a tenth of the minions
//! at a time.
//!
//! The job's shell command itself records when it starts and ends on each minion, so the check does
//! not rely on the masters.

use anyhow::{Context, ensure};
use saltern_api_types::JobView;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::jobs;
use saltern_history::overlap;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output, execution_log};
use saltern_wait::Wait;
use saltern_wire::JobId;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The number of minions, chosen so that a batch of 10% has two slots.
const MINIONS: usize = 20;

/// The number of minions that may run the job at the same time.
const BATCH_SIZE: usize = MINIONS / 10;

/// Returns how many minions have started the command.
fn started_count(log: &Path) -> anyhow::Result<usize> {
    Ok(execution_log::read(log)?.len())
}

/// Returns the batch status of a job. Fails if the job is not a batch.
fn batch_of(view: &JobView) -> anyhow::Result<saltern_model::batch::BatchView> {
    view.summary.batch.context("it is a batch")
}

/// Checks that a batch lives in the cluster's replicated state: it survives the death of the CLI
/// and the leader, can be paused and resumed, and never exceeds its size. `batch.held` counts the
/// minions that still wait for their turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_completes_after_its_leader_and_its_cli_are_killed() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, MINIONS).await?;
    let log = test_cluster.dir.path().join("marks");

    // The file `limit` holds the number of minions that may finish; later ones wait. This keeps the
    // batch in progress at each step below, however fast the machine is.
    let limit = test_cluster.dir.path().join("limit");
    let allow = |minions: usize| std::fs::write(&limit, minions.to_string());
    allow(2 * BATCH_SIZE)?;
    let marks = log.display();
    let allowed = limit.display();

    // In this script, a minion takes the number of logged starts as its place, and sleeps until the
    // limit reaches that place. The leading 0 keeps the test valid while the file is empty.
    let wait = format!(
        "place=$(grep -c start {marks}); while sleep 0.3 && [ -e {allowed} ]; \
         do [ $place -gt 0$(cat {allowed}) ] || break; done"
    );

    // Start the batch, then kill the CLI and the leader while it is in progress.
    let script = execution_log::record(&log, &wait);
    let mut cli = Command::new(&test_cluster.cluster.fleet.binaries().cli)
        .args(["run", "*", "-b", "10%", "cmd.run", &script])
        .env("SALTERN_SERVER", test_cluster.cluster.fleet.server_list())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Wait::new("some minions to start the job")
        .every(Duration::from_millis(30))
        .try_until(async || Ok(started_count(&log)? >= 2 * BATCH_SIZE))
        .await?;
    cli.kill()?;
    cli.wait()?;

    let leader = test_cluster.leader(0).await?;
    let query = JobListQuery { active: true, ..JobListQuery::default() };
    let page = test_cluster.cluster.client(leader).send(ListJobs.query(&query)).await?.value;
    let jid: JobId = page.jobs.first().context("the job is open")?.jid;
    test_cluster.kill_master(leader)?;
    let begun = started_count(&log)?;
    let survivors: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    ensure!(begun < MINIONS, "the batch finished before the leader was killed");

    // The batch continues under the new leader, which also honours a pause.
    let mut client = test_cluster.cluster.client_of(&survivors);
    allow(begun + BATCH_SIZE)?;
    Wait::new("the batch to continue")
        .every(Duration::from_millis(30))
        .try_until(async || Ok(started_count(&log)? >= begun + BATCH_SIZE))
        .await?;
    let paused = test_cluster.saltern(&survivors, &["job", "pause", &jid.to_string()])?;
    ensure!(paused.status.success(), "{}", describe_output(&paused));

    // Let the running minions finish. The paused batch must start no others.
    allow(MINIONS)?;
    Wait::new("the running minions to finish")
        .every(Duration::from_millis(30))
        .try_until(async || {
            batch_of(&jobs::look_up(&mut client, jid).await?)
                .map(|batch| batch.status.paused && batch.running == 0)
        })
        .await?;
    let view = jobs::look_up(&mut client, jid).await?;
    let batch = batch_of(&view)?;
    ensure!(
        batch.status.paused && batch.held > 0,
        "the batch finished before the pause: {batch:?}"
    );

    let begun = started_count(&log)?;
    ensure!(begun + batch.held as usize == MINIONS, "{begun} began, {batch:?}");
    let resumed = test_cluster.saltern(&survivors, &["job", "resume", &jid.to_string()])?;
    ensure!(resumed.status.success(), "{}", describe_output(&resumed));

    // After the resume, each minion has run the job once, within the batch size.
    let view = jobs::wait(&mut client, jid, SETTLE_TIMEOUT).await?;
    ensure!(view.returns.len() == MINIONS && view.missing.is_empty(), "{:?}", view.missing);
    ensure!(view.returns.values().all(|returned| returned.success), "{:?}", view.returns);

    let begun = started_count(&log)?;
    ensure!(begun == MINIONS, "it began {begun} times on {MINIONS} minions");
    overlap::check(&jid.to_string(), BATCH_SIZE as u64, &execution_log::read(&log)?)?;

    // With `--failhard`, one failure skips the minions that have not started, and each of them is
    // reported with that reason.
    let failing = test_cluster.saltern(
        &survivors,
        &["run", "*", "-b", "2", "--failhard", "cmd.run", "exit 3", "-o", "json"],
    )?;
    ensure!(failing.status.code() == Some(1), "{}", describe_output(&failing));

    let document: serde_json::Value = serde_json::from_slice(&failing.stdout)?;
    let missing = document["missing"].as_array().context("the list of missing minions")?;
    ensure!(missing.len() >= MINIONS - 2 * BATCH_SIZE, "{document}");
    ensure!(missing.iter().all(|missing| missing["reason"] == "skipped: failhard"), "{document}");
    Ok(())
}
