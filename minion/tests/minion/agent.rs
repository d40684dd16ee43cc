//! Tests of one minion against scripted masters, over an in-memory network and mostly in Tokio's
//! paused time.

use crate::common::{FakeCluster, ORDINAL};
use saltern_minion::Status;
use saltern_minion::config::MineFunction;
use saltern_wire::crypto::Identity;
use saltern_wire::job::OutcomeKind;
use saltern_wire::session::{CallError, KeyStatus, ToMinion};
use saltern_wire::{ClusterId, Map, MasterId};
use serde_json::json;
use std::time::Duration;

/// Waits until the minion's key is accepted and it has subscribed to broadcasts. Returns its
/// status.
async fn wait_until_ready(minion: &saltern_minion::AgentHandle) -> Status {
    let wait = minion.wait_for(|status| {
        status.subscribed && matches!(status.key_status, Some(KeyStatus::Accepted { .. }))
    });
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running")
}

#[tokio::test(start_paused = true)]
async fn a_pending_key_waits_in_its_session_and_works_once_accepted() {
    let mut cluster = FakeCluster::new(&[1]);
    cluster.key_status.send_replace(KeyStatus::Pending);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let status = minion
        .wait_for(|status| status.key_status == Some(KeyStatus::Pending))
        .await
        .expect("running");
    assert!(status.attached.is_some() && !status.subscribed);

    // While the key is pending, the minion keeps its session but runs no job.
    let job = cluster.job("test.ping", vec![]);
    master.offer(&job, &master.identity);
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(cluster.state().attaches, 1, "the minion must keep its first session");
    assert!(cluster.state().returns.is_empty(), "nothing runs before the key is accepted");

    // Once the key is accepted, the minion runs the job and reports its grains.
    cluster.key_status.send_replace(KeyStatus::Accepted { ordinal: ORDINAL });
    wait_until_ready(&minion).await;
    master.offer(&job, &master.identity);
    assert_eq!(cluster.outcome(job.jid).await.value, json!(true));

    let os = cluster.wait_for("the facts", |state| state.facts.as_ref()?.get("os").cloned()).await;
    assert_eq!(os, json!("Debian"));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_offered_by_session_and_by_broadcast_runs_once() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let job = cluster.job("test.sleep", vec![json!(3)]);
    for _ in 0..3 {
        master.publish(&job, &master.identity);
        master.offer(&job, &master.identity);
    }

    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&job.jid).then_some(()))
        .await;
    assert_eq!(minion.status().running, 1);
    let outcome = cluster.outcome(job.jid).await;
    assert!(outcome.success && (3_000..3_100).contains(&outcome.duration_ms), "{outcome:?}");

    // An offer after the job has finished does not run it again.
    master.offer(&job, &master.identity);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);

    let outbox_files = std::fs::read_dir(dir.path().join("outbox")).expect("a directory").count();
    assert_eq!((minion.status().waiting, outbox_files), (0, 0));
    minion.stop().await;
}

// Time is not paused, because the test runs a real command.
#[tokio::test]
async fn a_large_return_travels_in_parts() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    let mut job = cluster.job("cmd.run", vec![json!("head -c 3000000 /dev/zero | tr '\\0' x")]);
    job.keywords.insert("timeout".into(), json!(60));
    master.offer(&job, &master.identity);
    let outcome = cluster.outcome(job.jid).await;
    assert_eq!(outcome.value.as_str().map(str::len), Some(3_000_000));
    minion.stop().await;
}

// Time is not paused, because the test runs a real command.
#[tokio::test]
async fn a_large_return_waits_for_credit_and_small_ones_do_not() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    // Credit is the number of bytes that a master allows the minion to send. A small return is sent
    // even with zero credit.
    let small = cluster.job("test.ping", vec![]);
    master.offer(&small, &master.identity);
    assert!(cluster.outcome(small.jid).await.success);
    assert!(cluster.state().credit_requests.is_empty(), "a small return needs no credit");

    // The command below prints three million `x` characters.
    // For a large return, the minion must request credit, which it gets 1 MiB at a time.
    let mut large = cluster.job("cmd.run", vec![json!("head -c 3000000 /dev/zero | tr '\\0' x")]);
    large.keywords.insert("timeout".into(), json!(60));
    master.offer(&large, &master.identity);
    let outcome = cluster.outcome(large.jid).await;
    assert_eq!(outcome.value.as_str().map(str::len), Some(3_000_000));
    minion.wait_for(|status| status.waiting == 0).await.expect("running");

    {
        let state = cluster.state();
        assert!(
            state.credit_requests.len() >= 3 && state.credit_requests[0] >= 3_000_000,
            "a mebibyte at a time: {:?}",
            state.credit_requests
        );
        assert!(state.credit_requests.len() < 10, "{:?}", state.credit_requests);
        assert_eq!(state.overdrawn, 0, "the minion sent more bytes than it had credit for");
    }

    minion.stop().await;
}

/// When its master stops responding without closing the connection, a minion moves to another
/// master. The running job returns there, exactly once.
#[tokio::test(start_paused = true)]
async fn a_frozen_master_is_left_and_the_return_goes_through_another() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let first = wait_until_ready(&minion).await.attached.expect("attached").master;
    let first_index = usize::from(first == MasterId(2));

    // Start a job through the attached master, then freeze that master.
    let job = cluster.job("test.sleep", vec![json!(5)]);
    masters[first_index].offer(&job, &masters[0].identity);
    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&job.jid).then_some(()))
        .await;
    cluster.network.freeze(&format!("m{first}"));

    // The minion moves to the other master and sends the return there.
    let moved = minion.wait_for(|status| {
        status.attached.as_ref().is_some_and(|attached| attached.master != first)
    });
    tokio::time::timeout(Duration::from_secs(15), moved)
        .await
        .expect("within 15 s")
        .expect("running");
    assert!(cluster.outcome(job.jid).await.success);

    let returns = cluster.state().returns[&job.jid].clone();
    assert_eq!(returns.len(), 1);
    assert_ne!(returns[0].1, first);

    // The other master did not receive the acceptance and offers the job again. The job must not
    // start a second time.
    masters[1 - first_index].offer(&job, &masters[0].identity);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_master_is_left_at_once() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let first = wait_until_ready(&minion).await.attached.expect("attached").master;

    masters[usize::from(first == MasterId(2))].kill();
    let moved = minion.wait_for(|status| {
        status.attached.as_ref().is_some_and(|attached| attached.master != first)
    });
    tokio::time::timeout(Duration::from_millis(500), moved)
        .await
        .expect("at once")
        .expect("running");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_stops_in_the_middle_reports_the_job_as_interrupted_once() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let job = cluster.job("test.sleep", vec![json!(1_000_000)]);
    master.offer(&job, &master.identity);
    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&job.jid).then_some(()))
        .await;
    minion.stop().await;

    // The job died with the old agent's in-process executor, and the new executor has no record of
    // it.
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    let outcome = cluster.outcome(job.jid).await;
    assert_eq!(outcome.kind, OutcomeKind::Interrupted);

    // A repeated offer neither starts the job nor produces a second return.
    wait_until_ready(&minion).await;
    master.offer(&job, &master.identity);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!((cluster.state().returns[&job.jid].len(), minion.status().running), (1, 0));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn returns_wait_while_there_is_no_quorum() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    // Without a quorum, the returns stay in the outbox.
    cluster.state().call_error = Some(CallError::NoQuorum);
    let jobs: Vec<_> = (0..5).map(|_| cluster.job("test.sleep", vec![json!(0)])).collect();
    jobs.iter().for_each(|job| master.offer(job, &master.identity));
    minion.wait_for(|status| status.waiting == 5 && status.running == 0).await.expect("running");
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(cluster.state().returns.is_empty() && minion.status().waiting == 5);

    // They survive a restart and are sent once the quorum is back.
    minion.stop().await;
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    cluster.state().call_error = None;
    for job in &jobs {
        assert!(cluster.outcome(job.jid).await.success);
    }

    minion.wait_for(|status| status.waiting == 0).await.expect("running");
    assert!(cluster.state().returns.values().all(|outcomes| outcomes.len() == 1));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_return_is_alone_only_if_no_other_one_is_on_its_way() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    let jobs: Vec<_> = (0..3).map(|_| cluster.job("test.sleep", vec![json!(0)])).collect();

    cluster.state().call_error = Some(CallError::NoQuorum);
    jobs[..2].iter().for_each(|job| master.offer(job, &master.identity));
    minion.wait_for(|status| status.waiting == 2 && status.running == 0).await.expect("running");
    cluster.state().call_error = None;
    minion.wait_for(|status| status.waiting == 0).await.expect("running");

    master.offer(&jobs[2], &master.identity);
    cluster.outcome(jobs[2].jid).await;

    let is_alone: Vec<bool> = jobs.iter().map(|job| cluster.state().is_alone[&job.jid]).collect();
    assert_eq!(is_alone, [false, false, true]);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn forged_jobs_and_those_of_another_cluster_do_not_run() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let forged = cluster.job("test.ping", vec![]);
    master.offer(&forged, &Identity::from_seed([99; 32]));
    master.publish(&forged, &Identity::from_seed([99; 32]));
    let mut foreign = cluster.job("test.ping", vec![]);
    foreign.cluster = ClusterId::from_bytes([9; 16]);
    master.offer(&foreign, &master.identity);
    let mut unlisted = cluster.job("test.ping", vec![]);
    unlisted.master = MasterId(9);
    master.offer(&unlisted, &Identity::from_seed([19; 32]));

    let good = cluster.job("test.ping", vec![]);
    master.offer(&good, &master.identity);
    assert!(cluster.outcome(good.jid).await.success);
    assert_eq!(cluster.state().returns.len(), 1, "only the genuine one ran");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minion_never_attaches_to_a_master_of_another_ca() {
    let cluster = FakeCluster::new(&[1]);
    let _evil = cluster.master_certified_by(1, &Identity::from_seed([66; 32])).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(minion.status().attached, None);
    assert_eq!((cluster.state().attaches, minion.status().key_status), (0, None));
    minion.stop().await;
}

/// The master list is the CA-signed list of the cluster's masters. A minion leaves a master that is
/// no longer on it, rejects that master's jobs, and does not connect to it again.
#[tokio::test(start_paused = true)]
async fn a_master_that_was_removed_from_the_master_list_is_left_and_not_obeyed() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    // Publish generation 1, version 2 of the list, without master 1. The minion moves to master 2.
    cluster.publish_master_list(1, 2, &[2]);
    let moved = minion.wait_for(|status| {
        status.attached.as_ref().is_some_and(|attached| attached.master == MasterId(2))
    });
    tokio::time::timeout(Duration::from_secs(10), moved).await.expect("in time").expect("running");
    wait_until_ready(&minion).await;

    // A job signed by master 1 no longer runs, but a job signed by master 2 does.
    let job = cluster.job("test.ping", vec![]);
    masters[1].offer(&job, &masters[0].identity);
    let mut good = cluster.job("test.ping", vec![]);
    good.master = MasterId(2);
    masters[1].offer(&good, &masters[1].identity);
    cluster.outcome(good.jid).await;
    assert!(
        !cluster.state().returns.contains_key(&job.jid),
        "a job signed by the removed master must not run"
    );

    masters[1].kill();

    // Master 1 is still configured, so the minion tries it. Its certificate is valid, but the
    // minion must not attach.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(minion.status().attached, None);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rejected_minion_backs_off_and_enrols_again_once_its_key_is_deleted() {
    let cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    cluster.key_status.send_replace(KeyStatus::Rejected);
    minion
        .wait_for(|status| status.key_status == Some(KeyStatus::Rejected))
        .await
        .expect("running");
    master.send(ToMinion::Bye { reason: "the key was rejected".into(), retry_after_ms: 0 });
    minion.wait_for(|status| status.attached.is_none()).await.expect("running");

    let before = cluster.state().attaches;
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert_eq!(cluster.state().attaches, before, "the minion must wait before it reconnects");

    cluster.key_status.send_replace(KeyStatus::Pending);
    minion.wait_for(|status| status.key_status == Some(KeyStatus::Pending)).await.expect("running");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_outbox_refuses_new_jobs_and_keeps_old_results() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1]);
    config.outbox_bytes_max = 10;
    let minion = cluster.minion(config);
    wait_until_ready(&minion).await;

    // The first return cannot be sent and fills the outbox, so the second job is refused.
    cluster.state().call_error = Some(CallError::NoQuorum);
    let first = cluster.job("test.sleep", vec![json!(0)]);
    master.offer(&first, &master.identity);
    minion.wait_for(|status| status.waiting == 1).await.expect("running");
    let second = cluster.job("test.sleep", vec![json!(0)]);
    master.offer(&second, &master.identity);
    minion.wait_for(|status| status.waiting == 2).await.expect("running");

    cluster.state().call_error = None;
    assert!(cluster.outcome(first.jid).await.success);

    let refused = cluster.outcome(second.jid).await;
    assert_eq!(refused.kind, OutcomeKind::Refused);
    assert!(refused.value.to_string().contains("outbox_bytes_max"), "{}", refused.value);
    minion.stop().await;
}

/// Follows mine values through startup, `mine.send`, a failover and `mine.flush`. The fake masters
/// store each value as `(version stamp, value)`.
#[tokio::test(start_paused = true)]
async fn the_mine_is_filled_automatically_and_by_mine_send_and_survives_a_failover() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1, 2]);

    let mine_function = |name: &str, function: &str, arguments| MineFunction {
        name: name.into(),
        function: function.into(),
        arguments,
        keywords: Map::new(),
        readers: None,
    };

    // The configured mine functions are reported at startup.
    config.mine_functions = vec![
        mine_function("version", "test.version", vec![]),
        mine_function("hello", "test.echo", vec![json!("hi")]),
    ];
    let minion = cluster.minion(config);
    let first = wait_until_ready(&minion).await.attached.expect("attached").master;
    cluster.wait_for("both values", |state| (state.mine.len() == 2).then_some(())).await;
    assert_eq!(cluster.state().mine["hello"].1, Some(json!("hi")));

    // `mine.send` adds a value.
    let first_index = usize::from(first == MasterId(2));
    let send = cluster.job("mine.send", vec![json!("test.echo"), json!("one")]);
    masters[first_index].offer(&send, &masters[0].identity);
    assert_eq!(cluster.outcome(send.jid).await.value, json!(true));

    // After a failover, a new value replaces the old one and has a later version stamp.
    let stamp = cluster.state().mine["test.echo"].0;
    masters[first_index].kill();
    minion
        .wait_for(|status| {
            status.attached.as_ref().is_some_and(|attached| attached.master != first)
        })
        .await
        .expect("running");
    wait_until_ready(&minion).await;
    let send = cluster.job("mine.send", vec![json!("test.echo"), json!("two")]);
    masters[1 - first_index].offer(&send, &masters[0].identity);
    assert_eq!(cluster.outcome(send.jid).await.value, json!(true));
    assert!(cluster.state().mine["test.echo"].0 > stamp);

    let get = cluster.job("mine.get", vec![json!("*"), json!("test.echo")]);
    masters[1 - first_index].offer(&get, &masters[0].identity);
    assert_eq!(cluster.outcome(get.jid).await.value, json!({"web-1": "two"}));

    // `mine.flush` deletes all values.
    let flush = cluster.job("mine.flush", vec![]);
    masters[1 - first_index].offer(&flush, &masters[0].identity);
    assert_eq!(cluster.outcome(flush.jid).await.value, json!(true));
    assert!(cluster.state().mine.values().all(|(_, value)| value.is_none()));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn mine_update_runs_the_listed_functions_instead_of_the_configured_ones() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1]);
    config.mine_functions = vec![MineFunction {
        name: "configured".into(),
        function: "test.ping".into(),
        arguments: Vec::new(),
        keywords: Map::new(),
        readers: None,
    }];
    let minion = cluster.minion(config);
    wait_until_ready(&minion).await;
    cluster.wait_for("the configured value", |state| (state.mine.len() == 1).then_some(())).await;

    let listed = json!({"hello": [{"mine_function": "test.echo"}, "hi"]});
    let update = cluster.job("mine.update", vec![json!(true), listed]);
    master.offer(&update, &master.identity);

    assert_eq!(cluster.outcome(update.jid).await.value, json!(true));
    assert_eq!(cluster.state().mine["hello"].1, Some(json!("hi")));
    assert_eq!(cluster.state().mine["configured"].1, None);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_grain_that_is_set_is_reported_and_survives_a_restart() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let set = cluster.job("grains.setval", vec![json!("role"), json!("web")]);
    master.offer(&set, &master.identity);
    assert_eq!(cluster.outcome(set.jid).await.value, json!({"role": "web"}));
    assert_eq!(
        cluster.state().facts.as_ref().and_then(|facts| facts.get("role").cloned()),
        Some(json!("web"))
    );

    minion.stop().await;
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    let get = cluster.job("grains.get", vec![json!("role")]);
    master.offer(&get, &master.identity);
    assert_eq!(cluster.outcome(get.jid).await.value, json!("web"));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn running_jobs_can_be_found_and_killed() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let long_job = cluster.job("test.sleep", vec![json!(1_000_000)]);
    master.offer(&long_job, &master.identity);
    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&long_job.jid).then_some(()))
        .await;

    let find = cluster.job("saltutil.find_job", vec![json!(long_job.jid)]);
    master.offer(&find, &master.identity);
    let job_info = cluster.outcome(find.jid).await.value;
    assert_eq!((&job_info["fun"], &job_info["jid"]), (&json!("test.sleep"), &json!(long_job.jid)));

    let kill = cluster.job("saltutil.kill_job", vec![json!(long_job.jid)]);
    master.offer(&kill, &master.identity);
    assert!(cluster.outcome(kill.jid).await.value.to_string().contains("Signal 15 sent"));

    let killed = cluster.outcome(long_job.jid).await;
    assert!(!killed.success && killed.value.to_string().contains("kill_job"), "{killed:?}");

    let running = cluster.job("saltutil.running", vec![]);
    master.offer(&running, &master.identity);
    assert_eq!(cluster.outcome(running.jid).await.value, json!([]));
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn signal_job_stops_a_job_and_refuses_signals_that_would_not() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;
    let job = cluster.job("test.sleep", vec![json!(1_000_000)]);
    master.offer(&job, &master.identity);
    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&job.jid).then_some(()))
        .await;

    for (signal, success, text) in [(1, false, "use 2, 9 or 15"), (9, true, "Signal 9 sent")] {
        let request = cluster.job("saltutil.signal_job", vec![json!(job.jid), json!(signal)]);
        master.offer(&request, &master.identity);

        let outcome = cluster.outcome(request.jid).await;
        assert_eq!(outcome.success, success, "{outcome:?}");
        assert!(outcome.value.to_string().contains(text), "{outcome:?}");
    }

    assert!(!cluster.outcome(job.jid).await.success);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_disabled_module_runs_neither_in_a_job_nor_for_the_mine() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1]);
    config.states.salt.disabled_modules = vec!["test".into()];
    let minion = cluster.minion(config);
    wait_until_ready(&minion).await;

    for (function, arguments) in [("test.ping", vec![]), ("mine.send", vec![json!("test.ping")])] {
        let job = cluster.job(function, arguments);
        master.offer(&job, &master.identity);

        let outcome = cluster.outcome(job.jid).await;
        let is_named = outcome.value.to_string().contains("`disable_modules` forbids it");
        assert!(!outcome.success && is_named, "{outcome:?}");
    }
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unknown_functions_and_wrong_arguments_return_an_error_message() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    wait_until_ready(&minion).await;

    let unknown = cluster.job("no.such_fn", vec![]);
    master.offer(&unknown, &master.identity);
    let outcome = cluster.outcome(unknown.jid).await;
    assert_eq!((outcome.value, outcome.retcode), (json!("'no.such_fn' is not available."), 254));

    for (function, arguments, expect) in [
        ("test.sleep", vec![], "missing required argument length"),
        ("cmd.run", vec![json!("ls"), json!({"a": 1})], "cwd must be a string, not {"),
        ("mine.get", vec![json!("*")], "missing required argument fun"),
        ("grains.setval", vec![json!("id"), json!("x")], "cannot set the grain"),
    ] {
        let job = cluster.job(function, arguments);
        master.offer(&job, &master.identity);
        let outcome = cluster.outcome(job.jid).await;
        let text = outcome.value.to_string();
        assert!(!outcome.success && text.contains(expect) && text.contains("Usage: "), "{text}");
    }

    minion.stop().await;
}
