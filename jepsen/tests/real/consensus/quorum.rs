//! Tests of the loss of masters. Without a majority no write is acknowledged, and clients get the
//! reason.

use crate::support::shell::Shell;
use saltern_api_types::endpoints::{
    ChangeSetting, Endpoint, ListKeys, ListSettings, ShowClusterStatus,
};
use saltern_api_types::{ClusterStatus, KeyView};
use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_wire::Value;
use std::time::Duration;

/// Checks that the last of three masters refuses writes but serves reads with a warning, and that
/// jobs run again once a second master is back.
///
/// The first argument of `saltern`, `wait`, `wait_for_connected` and `leader` selects the master to
/// ask.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_writes_fail_and_reads_are_stale_until_a_master_returns()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        minions: 4,
        ..RealClusterOptions::default()
    })
    .await?;

    // Start four minions and accept three of their keys.
    let ca_fingerprint = test_cluster.cluster.ca_fingerprint.clone();
    for number in 0..4 {
        test_cluster.cluster.fleet.write_minion_config(number, &ca_fingerprint)?;
        test_cluster.cluster.fleet.start_minion(number)?;
    }

    test_cluster
        .cluster
        .wait(0, "four pending keys", ListKeys, |keys: &Vec<KeyView>| keys.len() == 4)
        .await?;
    let accepted = test_cluster.saltern(&[0], &["key", "accept", "minion-[123]"])?;
    assert_eq!(accepted.status.code(), Some(0), "{}", describe_output(&accepted));

    test_cluster.cluster.wait_for_connected(0, 3).await?;
    let leader = test_cluster.leader(0).await?;
    let survivor = (leader + 1) % 3;
    test_cluster.cluster.wait_for_connected(survivor, 3).await?;

    // Kill two of the three masters, including the leader.
    for number in (0..3).filter(|number| *number != survivor) {
        test_cluster.kill_master(number)?;
    }

    // Writes fail with exit code 75 (temporary failure).
    for arguments in [vec!["run", "*", "test.ping"], vec!["key", "accept", "minion-4"]] {
        let output = test_cluster.saltern(&[survivor], &arguments)?;
        assert_eq!(output.status.code(), Some(75), "{arguments:?}: {}", describe_output(&output));
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("no quorum"),
            "{arguments:?}: {}",
            describe_output(&output)
        );
    }

    // Reads succeed, with a warning.
    let listed = test_cluster.saltern(&[survivor], &["job", "list"])?;
    assert_eq!(listed.status.code(), Some(0), "{}", describe_output(&listed));
    assert!(
        String::from_utf8_lossy(&listed.stderr).contains("no quorum"),
        "reads say that they are stale: {}",
        describe_output(&listed)
    );

    // One restarted master restores the quorum, and jobs run again.
    let restarted = (survivor + 1) % 3;
    test_cluster.start_master(restarted)?;
    test_cluster
        .cluster
        .wait(survivor, "a quorum", ShowClusterStatus, |status: &ClusterStatus| status.quorum)
        .await?;
    test_cluster.cluster.wait_for_connected(survivor, 3).await?;
    let mut client = test_cluster.cluster.client_of(&[survivor, restarted]);
    let view =
        jobs::run(&mut client, &jobs::for_all("test.ping", &[]), Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 3, "{:?}", view.missing);
    Ok(())
}

/// Checks that a follower that was down while the others purged their logs catches up from a
/// snapshot, and then serves again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_missed_more_than_the_retained_log_catches_up_by_snapshot()
-> anyhow::Result<()> {
    let master_extra = "snapshot_entries: 200\nlog_keep_entries: 20\n".to_owned();
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 1,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let leader = test_cluster.leader(0).await?;
    let offline = (leader + 1) % 3;
    test_cluster.kill_master(offline)?;

    // Write 700 entries, so that the others purge those that the offline master lacks.
    let mut client = test_cluster.cluster.client_of(&[leader, (leader + 2) % 3]);
    for value in 60_000..60_700_u64 {
        // On a busy machine the two remaining masters may briefly lose contact, so retry.
        let mut attempts_left = 20;
        while let Err(error) = client
            .send(ChangeSetting { name: "job_ttl_ms".into() }.body(&serde_json::json!(value)))
            .await
        {
            attempts_left -= 1;
            anyhow::ensure!(attempts_left > 0, "{error}");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    test_cluster.start_master(offline)?;
    let caught_up = |settings: &Value| settings["job_ttl_ms"] == serde_json::json!(60_699);
    test_cluster
        .cluster
        .wait(offline, "the newest setting", ListSettings.undecoded(), caught_up)
        .await?;
    let log = std::fs::read_to_string(test_cluster.cluster.fleet.masters[offline].dir.join("log"))?;
    assert!(
        log.contains("installed a Raft snapshot"),
        "the master must catch up by snapshot:\n{log}"
    );

    // The master that caught up can run jobs again.
    let view = jobs::run(
        &mut test_cluster.cluster.client(offline),
        &jobs::for_all("test.ping", &[]),
        Duration::from_secs(30),
    )
    .await?;
    assert_eq!(view.returns.len(), 1, "{:?}", view.missing);
    Ok(())
}

/// Checks that the cluster status reports a lost master at once. The failure tolerance, the number
/// of further masters that may fail, must then be 0.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_status_after_the_loss_of_a_master_shows_no_tolerance() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        ..RealClusterOptions::default()
    })
    .await?;

    // Lose each master in turn, by killing or by pausing it.
    for (lost, freezes) in [(2, false), (1, true), (0, false)] {
        test_cluster.cluster.wait_for_voters(3).await?;
        let process = test_cluster.cluster.fleet.masters[lost].process.as_ref().expect("it runs");
        if freezes {
            assert!(process.freeze_and_wait(Duration::from_secs(30)).await);
        } else {
            test_cluster.kill_master(lost)?;
        }

        // The very next status of each other master must already show the loss.
        for other in (0..3).filter(|other| *other != lost) {
            let status = test_cluster.cluster.client(other).send(ShowClusterStatus).await?.value;
            assert_eq!(
                (status.failure_tolerance, status.members[lost].reachable),
                (0, false),
                "{status:?}"
            );
        }

        // Bring the lost master back. Only a paused one still has a process.
        match &test_cluster.cluster.fleet.masters[lost].process {
            Some(frozen) => frozen.thaw(),
            None => test_cluster.start_master(lost)?,
        }
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_and_salt_call_name_the_cause_as_the_masters_die() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let first_line = |expected: &str| {
        format!("(saltern doctor --no-local || true) | sed -n 1p | grep '{expected}'")
    };

    test_cluster.kill_master(2)?;
    shell.retry(&first_line("ERROR  master-3: members: the master is not responding"))?;
    shell.check_output("saltern doctor --no-local", 1, &["also master-3: ports: unreachable"])?;

    test_cluster.kill_master(1)?;
    shell.retry(&first_line("quorum NO.*not responding: master-2, master-3"))?;
    shell.retry(
        "export SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml; \
         (timeout 40 salt-call state.apply 2>&1 || true) | grep 'the cluster has no quorum'",
    )?;

    test_cluster.kill_master(0)?;
    shell.check_output("saltern doctor --no-local", 69, &["no master is reachable"]).map(drop)
}
