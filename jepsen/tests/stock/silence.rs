//! What Salt keeps silent about: a request that is a repetition, a refusal, a job that waits in a
//! queue, and a job that is lost.

use crate::fleet::StockFleet;
use crate::reports::{evaluate, events};
use anyhow::ensure;
use saltern_fleet::jobs;
use saltern_lab::stock::{Daemon, Release};
use saltern_wire::job::Progress;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_event_counts_once_and_a_refused_request_fails() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let minion = fleet.add_minion("web", Release::V3008, json!({})).await?;

    // The master gets the same two requests as when Salt has missed the reply to the first.
    let send = "salt.event.send('shop/repeated', {'__pub_jid': '20260102030405060700'})";
    evaluate(&fleet, &[send, send, "salt.event.send('shop/last')"])?;
    events(&fleet, "shop/last", 1).await?;
    events(&fleet, "shop/repeated", 1).await?;

    check_refusals(&fleet, &minion).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_job_is_in_doubt_and_a_queued_one_is_not() -> anyhow::Result<()> {
    check_silent_jobs(Release::V3008).await
}

async fn check_refusals(fleet: &StockFleet, minion: &Daemon) -> anyhow::Result<()> {
    let jid = fleet.submit("web", "publish.publish", &[json!("*"), json!("test.ping")]).await?;
    let published = fleet.wait_for_return(jid).await?;
    ensure!(!published.success, "{published:?}");

    let jid = fleet.submit("web", "publish.runner", &[json!("manage.up")]).await?;
    let called = fleet.wait_for_return(jid).await?;
    ensure!(!called.success && called.value["error"].is_string(), "{called:?}");

    let sent = minion.command("salt-call").args(["event.send", "salt/key"]).output()?;
    ensure!(String::from_utf8_lossy(&sent.stdout).contains("False"), "{sent:?}");
    Ok(())
}

/// Checks that a minion of `release` keeps a job in its queue, while another job is lost.
pub async fn check_silent_jobs(release: Release) -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let _minion = fleet.add_minion("web", release, json!({"state_queue": true})).await?;
    let run_state = async |command: &str| {
        let command = format!("cd {}; {command}", fleet.dir().display());
        fleet.submit("web", "state.single", &[json!("cmd.run"), json!(command)]).await
    };

    run_state("touch started; until [ -e released ]; do sleep 0.3; done").await?;
    fleet.shell.retry("test -e $LAB/started")?;
    let queued = run_state("echo >> runs").await?;
    fleet.shell.retry("ls $LAB/web/cache/queues/*/state_queue/queued_*")?;

    // The master asks about its jobs in turn, so it has asked as often about the queued one.
    let lost = fleet.submit("web", "cmd.run", &[json!("kill -KILL $PPID; exit 1")]).await?;
    let ended = fleet.wait_for_return(lost).await?;
    ensure!(ended.state == Progress::Interrupted, "{ended:?}");
    let why = fleet.shell.run(&format!("saltern job why {lost} web || true"))?;
    ensure!(why.contains("in doubt") && !why.contains("crashed"), "{why}");

    let waiting = jobs::look_up(&mut fleet.client(), queued).await?;
    ensure!(waiting.returns.is_empty(), "{waiting:?}");
    fleet.shell.run("touch $LAB/released")?;
    let returned = fleet.wait_for_return(queued).await?;
    ensure!(returned.success, "{returned:?}");
    assert_eq!(fleet.shell.run("wc -l < $LAB/runs")?, "1");
    Ok(())
}
