//! Tests of masters that accept a minion and respond to its pings, but are otherwise unusable.

use crate::common::{FakeCluster, Master, MasterFault};
use saltern_minion::{AgentHandle, Status};
use saltern_wire::MasterId;
use serde_json::json;
use std::time::Duration;

/// Waits until the minion is subscribed to the broadcasts of a master that satisfies `predicate`,
/// and returns that master's id. Panics after `timeout_seconds`.
async fn wait_until_subscribed(
    minion: &AgentHandle,
    predicate: impl Fn(MasterId) -> bool,
    timeout_seconds: u64,
) -> MasterId {
    let is_subscribed = |status: &Status| {
        status
            .attached
            .as_ref()
            .filter(|attached| status.subscribed && predicate(attached.master))
            .is_some()
    };
    let wait =
        tokio::time::timeout(Duration::from_secs(timeout_seconds), minion.wait_for(is_subscribed));
    wait.await.expect("in time").expect("running").attached.expect("attached").master
}

/// Starts two fake masters and a minion with its data in `dir`, and then injects `fault` into the
/// master that the minion connected to. Returns the cluster, both masters, the minion and the id of
/// the faulty master.
async fn attach_to_faulty_master(
    fault: MasterFault,
    dir: &std::path::Path,
) -> (FakeCluster, [Master; 2], AgentHandle, MasterId) {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let minion = cluster.minion(cluster.config(dir, &[1, 2]));
    let first = wait_until_subscribed(&minion, |_| true, 30).await;
    cluster.state().faults.insert(first, fault);
    (cluster, masters, minion, first)
}

#[tokio::test(start_paused = true)]
async fn a_master_that_loses_its_quorum_is_left_for_one_that_has_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_cluster, _masters, minion, first) =
        attach_to_faulty_master(MasterFault::NoQuorum, dir.path()).await;
    wait_until_subscribed(&minion, |master| master != first, 15).await;
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minion_stays_while_no_master_has_a_quorum_and_works_once_one_has() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, masters, minion, first) =
        attach_to_faulty_master(MasterFault::NoQuorum, dir.path()).await;
    for master in &masters {
        cluster.state().faults.insert(master.id, MasterFault::NoQuorum);
    }

    let before = cluster.state().attaches;
    tokio::time::sleep(Duration::from_secs(55)).await;
    assert!(
        cluster.state().attaches <= before + 1,
        "the minion must try the other master at most once: {}",
        cluster.state().attaches - before
    );

    // A job's outcome waits until the quorum is back.
    let current_master = minion.status().attached.expect("attached").master;
    let job = cluster.job("test.sleep", vec![json!(0)]);
    masters[usize::from(current_master == MasterId(2))].offer(&job, &masters[0].identity);
    minion.wait_for(|status| status.waiting == 1).await.expect("its outcome waits");
    cluster.state().faults.clear();
    assert!(cluster.outcome(job.jid).await.success);
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);

    let _ = first;
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_sends_no_key_status_or_no_grant_is_left() {
    for fault in [MasterFault::NoKeyStatus, MasterFault::NoGrant] {
        let cluster = FakeCluster::new(&[1, 2]);
        let dir = tempfile::tempdir().expect("a directory");
        let _masters = [cluster.master(1).await, cluster.master(2).await];
        let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
        let first = minion.wait_for(|status| status.attached.is_some()).await.expect("running");
        let first = first.attached.expect("attached").master;
        minion.stop().await;

        // The minion's choice of master is deterministic, so it returns to the same master after a
        // restart.
        cluster.state().faults.insert(first, fault);
        let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
        let status = minion.wait_for(|status| status.attached.is_some()).await.expect("running");
        assert_eq!(status.attached.expect("attached").master, first);

        wait_until_subscribed(&minion, |master| master != first, 20).await;
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_takes_no_call_is_left_and_the_outcome_goes_through_another() {
    for fault in [MasterFault::Busy, MasterFault::NoReplies] {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut cluster, masters, minion, first) =
            attach_to_faulty_master(fault, dir.path()).await;
        let job = cluster.job("test.sleep", vec![json!(0)]);
        masters[usize::from(first == MasterId(2))].offer(&job, &masters[0].identity);
        wait_until_subscribed(&minion, |master| master != first, 45).await;
        assert!(cluster.outcome(job.jid).await.success, "{fault:?}");

        let returns = cluster.state().returns[&job.jid].clone();
        assert_eq!(returns.len(), 1, "{fault:?}");
        assert_ne!(returns[0].1, first, "{fault:?}");
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_minion_costs_overloaded_masters_one_handshake_in_its_first_minutes() {
    for does_overload_last in [false, true] {
        let cluster = FakeCluster::new(&[1, 2]);
        let dir = tempfile::tempdir().expect("a directory");
        let masters = [cluster.master(1).await, cluster.master(2).await];
        cluster
            .state()
            .faults
            .extend(masters.iter().map(|master| (master.id, MasterFault::Overloaded)));
        let mut config = cluster.config(dir.path(), &[1, 2]);
        config.standby_delay_max = Duration::from_secs(4);
        let minion = cluster.minion(config);

        wait_until_subscribed(&minion, |_| true, 20).await;
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.state().roles.len(), 1, "it has not moved, and has no standby session");

        if does_overload_last {
            tokio::time::sleep(Duration::from_secs(260)).await;
        } else {
            cluster.state().faults.clear();
        }
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert!(minion.status().standby.is_some(), "the overload lasts: {does_overload_last}");
        minion.stop().await;
    }
}
