//! A minion starts a batched job only after the masters have confirmed its slot (P17).

use crate::common::{FakeCluster, Master};
use saltern_wire::LogIndex;
use saltern_wire::batch::SlotVerdict;
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, OutcomeKind};
use saltern_wire::session::{CallResponse, KeyStatus, ToMinion};
use serde_json::json;
use std::time::Duration;

/// Offers the minion a batched `test.echo` job and returns the job. The fake masters do not grant
/// the minion's request to run it (its claim of a slot), so this waits until the minion has
/// repeated the request.
async fn offer_batched(
    cluster: &mut FakeCluster,
    master: &Master,
    minion: &saltern_minion::AgentHandle,
) -> Job {
    minion
        .wait_for(|status| matches!(status.key_status, Some(KeyStatus::Accepted { .. })))
        .await
        .expect("running");

    let job = Job { batched: true, ..cluster.job("test.echo", vec![json!("ran")]) };
    master.offer(&job, &master.identity);
    cluster
        .wait_for("a repeated claim", |state| (*state.claims.get(&job.jid)? >= 2).then_some(()))
        .await;

    assert!(cluster.state().returns.is_empty(), "the job ran without a slot");
    job
}

#[tokio::test(start_paused = true)]
async fn a_claim_survives_a_restart_of_the_agent_and_the_loss_of_its_master() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let first = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let job = offer_batched(&mut cluster, &first, &minion).await;

    minion.stop().await;
    first.kill();
    cluster
        .state()
        .slot_verdicts
        .insert(job.jid, SlotVerdict::Confirmed(Signed::new(&job, &first.identity)));
    let _second = cluster.master(2).await;
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));

    let outcome = cluster.outcome(job.jid).await;
    assert_eq!((outcome.kind, outcome.value), (OutcomeKind::Finished, json!("ran")));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_slot_is_denied_never_runs_and_returns_nothing() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let job = offer_batched(&mut cluster, &master, &minion).await;

    let claims_before = cluster.state().claims[&job.jid];
    cluster.state().slot_verdicts.insert(job.jid, SlotVerdict::Denied);
    tokio::time::sleep(Duration::from_secs(30)).await;

    // Neither a restart nor a late offer brings the job back.
    minion.stop().await;
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    tokio::time::sleep(Duration::from_secs(30)).await;
    master.offer(&job, &master.identity);
    tokio::time::sleep(Duration::from_secs(30)).await;

    assert_eq!(cluster.state().claims[&job.jid], claims_before + 1);
    assert!(cluster.state().returns.is_empty());
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_was_killed_before_its_start_fails_without_running() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let job = offer_batched(&mut cluster, &master, &minion).await;

    cluster.state().slot_verdicts.insert(job.jid, SlotVerdict::Killed);

    let outcome = cluster.outcome(job.jid).await;
    assert_eq!((outcome.kind, outcome.success), (OutcomeKind::Finished, false));
    assert!(
        outcome.value.to_string().contains("was not started: the job was killed"),
        "{outcome:?}"
    );
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_that_the_kill_has_overtaken_starts_nothing() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let job = offer_batched(&mut cluster, &master, &minion).await;

    // The answer to one claim is delayed. The job is killed before any further claim.
    cluster.state().unanswered_claims = Some(Vec::new());
    let sequence = cluster
        .wait_for("a claim", |state| state.unanswered_claims.as_ref()?.first().copied())
        .await;
    cluster.state().unanswered_claims = None;
    cluster.state().slot_verdicts.insert(job.jid, SlotVerdict::Killed);

    let kill = cluster.job("saltutil.kill_job", vec![json!(job.jid.to_string())]);
    master.offer(&kill, &master.identity);
    cluster.outcome(kill.jid).await;
    let confirmation =
        CallResponse::Slot(SlotVerdict::Confirmed(Signed::new(&job, &master.identity)));
    master.send(ToMinion::Reply { sequence, revision: LogIndex(1), result: Ok(confirmation) });

    let outcome = cluster.outcome(job.jid).await;
    assert!(
        outcome.value.to_string().contains("was not started: the job was killed"),
        "{outcome:?}"
    );
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn withdrawn_claims_slow_down_let_later_batches_pass_and_succeed_after_a_resume() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let mut jobs = Vec::new();
    for _ in 0..5 {
        let job = offer_batched(&mut cluster, &master, &minion).await;
        cluster.state().withdrawn.insert(job.jid);
        jobs.push(job);
    }

    let claims_before = cluster.state().claims[&jobs[0].jid];
    tokio::time::sleep(Duration::from_secs(80)).await;
    let claims = cluster.state().claims[&jobs[0].jid] - claims_before;
    assert!((8..=14).contains(&claims), "{claims}");

    for job in [&jobs[4], &jobs[0]] {
        let verdict = SlotVerdict::Confirmed(Signed::new(job, &master.identity));
        cluster.state().slot_verdicts.insert(job.jid, verdict);
        cluster.state().withdrawn.remove(&job.jid);
        assert_eq!(cluster.outcome(job.jid).await.value, json!("ran"));
    }
    minion.stop().await;
}
