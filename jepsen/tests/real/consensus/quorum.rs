//! Without a majority nothing is acknowledged, and clients are told why.

use saltern_jepsen::real::{Wish, World, said};
use saltern_lab::fleet::jobs;
use saltern_wire::Value;
use saltern_wire::api::{ClusterStatus, KeyView};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_masters_gone_writes_are_refused_reads_say_they_are_stale_and_one_back_heals()
-> anyhow::Result<()> {
    let mut world = World::masters_of(Wish { masters: 3, minions: 4, ..Wish::default() }).await?;
    let pin = world.cluster.ca_fingerprint.clone();
    for number in 0..4 {
        world.cluster.fleet.write_minion(number, &pin)?;
        world.cluster.fleet.start_minion(number)?;
    }

    world
        .cluster
        .wait(0, "four pending keys", "/v1/keys", |keys: &Vec<KeyView>| keys.len() == 4)
        .await?;
    let accepted = world.saltern(&[0], &["key", "accept", "minion-[123]"])?;
    assert_eq!(accepted.status.code(), Some(0), "{}", said(&accepted));

    world.cluster.wait_for_connected(0, 3).await?;
    let leader = world.leader(0).await?;
    let left = (leader + 1) % 3;
    world.cluster.wait_for_connected(left, 3).await?;
    for number in (0..3).filter(|number| *number != left) {
        world.kill_master(number)?;
    }

    for arguments in [vec!["run", "*", "test.ping"], vec!["key", "accept", "minion-4"]] {
        let output = world.saltern(&[left], &arguments)?;
        assert_eq!(output.status.code(), Some(75), "{arguments:?}: {}", said(&output));
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("no quorum"),
            "{arguments:?}: {}",
            said(&output)
        );
    }

    let listed = world.saltern(&[left], &["job", "list"])?;
    assert_eq!(listed.status.code(), Some(0), "{}", said(&listed));
    assert!(
        String::from_utf8_lossy(&listed.stderr).contains("no quorum"),
        "reads say that they are stale: {}",
        said(&listed)
    );

    let back = (left + 1) % 3;
    world.start_master(back)?;
    world
        .cluster
        .wait(left, "a quorum", "/v1/cluster/status", |status: &ClusterStatus| status.quorum)
        .await?;
    world.cluster.wait_for_connected(left, 3).await?;
    let mut client = world.cluster.client_of(&[left, back]);
    let view =
        jobs::run(&mut client, &jobs::for_all("test.ping", &[]), Duration::from_secs(30)).await?;
    assert_eq!(view.returns.len(), 3, "{:?}", view.missing);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_missed_more_than_the_retained_log_catches_up_by_snapshot()
-> anyhow::Result<()> {
    let master_extra = "snapshot_entries: 200\nlog_keep_entries: 20\n".to_owned();
    let mut world =
        World::of(Wish { masters: 3, minions: 1, master_extra, ..Wish::default() }).await?;
    let leader = world.leader(0).await?;
    let away = (leader + 1) % 3;
    world.kill_master(away)?;

    let mut client = world.cluster.client_of(&[leader, (leader + 2) % 3]);
    for value in 60_000..60_700_u64 {
        // On a busy machine two masters out of three may lose each other for a moment; the write is
        // asked for again.
        let mut left = 20;
        while let Err(error) =
            client.put::<_, Value>("/v1/config/job_ttl_ms", &serde_json::json!(value)).await
        {
            left -= 1;
            anyhow::ensure!(left > 0, "{error}");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    world.start_master(away)?;
    let caught_up = |settings: &Value| settings["job_ttl_ms"] == serde_json::json!(60_699);
    world.cluster.wait(away, "the newest setting", "/v1/config", caught_up).await?;
    let log = std::fs::read_to_string(world.cluster.fleet.masters[away].dir.join("log"))?;
    assert!(log.contains("installed a snapshot"), "it came by snapshot, not by the log:\n{log}");

    let view = jobs::run(
        &mut world.cluster.client(away),
        &jobs::for_all("test.ping", &[]),
        Duration::from_secs(30),
    )
    .await?;
    assert_eq!(view.returns.len(), 1, "{:?}", view.missing);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_status_after_the_loss_of_a_master_shows_no_tolerance() -> anyhow::Result<()> {
    let mut world = World::masters_of(Wish { masters: 3, ..Wish::default() }).await?;
    for (lost, freezes) in [(2, false), (1, true), (0, false)] {
        world.cluster.wait_for_voters(3).await?;
        let process = world.cluster.fleet.masters[lost].process.as_ref().expect("it runs");
        if freezes {
            assert!(process.freeze_whole(Duration::from_secs(30)).await);
        } else {
            world.kill_master(lost)?;
        }

        for asked in (0..3).filter(|asked| *asked != lost) {
            let status = world
                .cluster
                .client(asked)
                .get::<ClusterStatus>("/v1/cluster/status", "")
                .await?
                .value;
            assert_eq!(
                (status.failure_tolerance, status.members[lost].reachable),
                (0, false),
                "{status:?}"
            );
        }

        match &world.cluster.fleet.masters[lost].process {
            Some(frozen) => frozen.thaw(),
            None => world.start_master(lost)?,
        }
    }

    Ok(())
}
