//! A batch command outlives the terminal that started it and the master that led: `-b 10%` goes on
//! to its end, never on more than a tenth of its minions at one time, and each runs it once.
//!
//! The command itself records when it began and ended, on each machine that runs it.

use anyhow::{Context, ensure};
use saltern_history::overlap;
use saltern_jepsen::real::{SETTLE, World, execution_log, said};
use saltern_lab::fleet::jobs;
use saltern_wire::JobId;
use saltern_wire::api::{JobPage, JobView};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Minions: two of them are a tenth.
const MINIONS: usize = 20;

/// How many may run it at one time.
const WIDTH: usize = MINIONS / 10;

/// Returns how many minions have started the command.
fn started(log: &Path) -> anyhow::Result<usize> {
    Ok(execution_log::read(log)?.len())
}

async fn until(
    what: &str,
    mut met: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let look = async {
        while !met().await? {
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(SETTLE, look).await.with_context(|| format!("waited for {what}"))?
}

fn stands(view: &JobView) -> anyhow::Result<saltern_wire::batch::BatchView> {
    view.summary.batch.context("it is a batch")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_goes_on_to_its_end_without_its_leader_and_without_its_terminal()
-> anyhow::Result<()> {
    let mut world = World::up(3, MINIONS).await?;
    let file = world.dir.path().join("marks");

    // Minions beyond a number wait, so that the batch is under way at each step below on any
    // machine.
    let limit = world.dir.path().join("limit");
    let allow = |minions: usize| std::fs::write(&limit, minions.to_string());
    allow(2 * WIDTH)?;
    let marks = file.display();
    let allowed = limit.display();
    let wait = format!(
        "place=$(grep -c start {marks}); while sleep 0.3 && [ -e {allowed} ]; \
         do [ $place -gt 0$(cat {allowed}) ] || break; done"
    );

    let script = execution_log::record(&file, &wait);
    let mut terminal = Command::new(&world.cluster.fleet.binaries().cli)
        .args(["run", "*", "-b", "10%", "cmd.run", &script])
        .env("SALTERN_SERVER", world.cluster.fleet.server_list())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    until("some to have run it", async || Ok(started(&file)? >= 2 * WIDTH)).await?;
    terminal.kill()?;
    terminal.wait()?;
    let leader = world.leader(0).await?;
    let page = world.cluster.client(leader).get::<JobPage>("/v1/jobs", "active=true").await?.value;
    let jid: JobId = page.jobs.first().context("the job is open")?.jid;
    world.kill_master(leader)?;
    let begun = started(&file)?;
    let survivors: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    ensure!(begun < MINIONS, "it was over before its leader died");

    // Another master leads, and what was begun goes on. A pause holds it back, whichever master
    // leads.
    let mut client = world.cluster.client_of(&survivors);
    allow(begun + WIDTH)?;
    until("it to go on", async || Ok(started(&file)? >= begun + WIDTH)).await?;
    let paused = world.saltern(&survivors, &["job", "pause", &jid.to_string()])?;
    ensure!(paused.status.success(), "{}", said(&paused));

    allow(MINIONS)?;
    until("those who have it to be through", async || {
        stands(&jobs::look_up(&mut client, jid).await?)
            .map(|batch| batch.status.paused && batch.running == 0)
    })
    .await?;
    let view = jobs::look_up(&mut client, jid).await?;
    let batch = stands(&view)?;
    ensure!(batch.status.paused && batch.held > 0, "it was over before it was paused: {batch:?}");

    let begun = started(&file)?;
    ensure!(begun + batch.held as usize == MINIONS, "{begun} began, {batch:?}");
    let resumed = world.saltern(&survivors, &["job", "resume", &jid.to_string()])?;
    ensure!(resumed.status.success(), "{}", said(&resumed));

    let view = jobs::wait(&mut client, jid, SETTLE).await?;
    ensure!(view.returns.len() == MINIONS && view.missing.is_empty(), "{:?}", view.missing);
    ensure!(view.returns.values().all(|returned| returned.success), "{:?}", view.returns);

    let begun = started(&file)?;
    ensure!(begun == MINIONS, "it began {begun} times on {MINIONS} minions");
    overlap::check(&jid.to_string(), WIDTH as u64, &execution_log::read(&file)?)?;

    // One that fails ends it for those whose turn has not come, and each minion's state says why.
    let failing = world.saltern(
        &survivors,
        &["run", "*", "-b", "2", "--failhard", "cmd.run", "exit 3", "-o", "json"],
    )?;
    ensure!(failing.status.code() == Some(1), "{}", said(&failing));

    let document: serde_json::Value = serde_json::from_slice(&failing.stdout)?;
    let missing = document["missing"].as_array().context("those who are missing")?;
    ensure!(missing.len() >= MINIONS - 2 * WIDTH, "{document}");
    ensure!(missing.iter().all(|missing| missing["reason"] == "skipped: failhard"), "{document}");
    Ok(())
}
