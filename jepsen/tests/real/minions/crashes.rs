//! A minion's jobs and mine data when the minion or its master is killed.

use saltern_api_types::endpoints::{Endpoint, ListMine, ListSettings};
use saltern_api_types::query::MineQuery;
use saltern_fleet::jobs;
use saltern_fleet::process::kill_all_of;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT, assert_exact};
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogIndex, Value};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_outlives_the_death_of_its_minion() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let mut burst = test_cluster.burst("agent", 1.5)?;
    let mut client = test_cluster.cluster.client(0);
    for _ in 0..3 {
        burst.submit(&mut client).await?;
    }

    wait_for_starts(&burst, 6).await?;
    let process = test_cluster.cluster.fleet.minions[0].process.take();
    process.ok_or_else(|| anyhow::anyhow!("minion-1 runs"))?.kill();
    test_cluster.cluster.fleet.start_minion(0)?;
    let tally = test_cluster.settle(&burst, &[0, 1, 2]).await?;
    assert_exact(&tally, 6, "the agent died, its jobs went on");
    assert_eq!(tally.interrupted, 0, "nothing was interrupted: the supervisors lived");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_died_with_its_minion_is_interrupted_once_and_not_run_again()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let mut burst = test_cluster.burst("machine", 20.0)?;
    let mut client = test_cluster.cluster.client(0);
    for _ in 0..3 {
        burst.submit(&mut client).await?;
    }

    wait_for_starts(&burst, 6).await?;
    for number in 0..2 {
        let dir = test_cluster.cluster.fleet.minions[number].dir.clone();
        assert!(kill_all_of(&dir) > 1, "the minion and its jobs were running");
        test_cluster.cluster.fleet.minions[number].process = None;
        test_cluster.cluster.fleet.start_minion(number)?;
    }

    let tally = test_cluster.settle(&burst, &[0, 1, 2]).await?;
    assert_exact(&tally, 6, "minions and jobs died");
    assert_eq!(tally.interrupted, 6, "every job must be reported as interrupted");

    let states =
        tally.views.iter().flat_map(|view| view.returns.values().map(|returned| returned.state));
    assert!(states.into_iter().all(|state| state == Progress::Interrupted));
    Ok(())
}

/// Waits until the jobs in `burst` have recorded `count` starts in total, counting each job once
/// per minion.
async fn wait_for_starts(burst: &saltern_fleet::burst::Burst, count: usize) -> anyhow::Result<()> {
    let wait = Wait::new(format!("{count} starts")).within(SETTLE_TIMEOUT);
    let waited =
        wait.every(Duration::from_millis(20)).until(|| burst.starts().len() >= count).await;
    waited.map_err(|error| error.context(format!("only {:?} started", burst.starts())))
}

/// Updates a mine value four times, and reads each value from every running master. One master is
/// killed after the second round.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mine_data_sent_through_one_master_is_read_through_another_before_and_after_a_failover()
-> anyhow::Result<()> {
    let options = RealClusterOptions { masters: 3, minions: 3, ..RealClusterOptions::default() };
    let mut test_cluster = RealCluster::start_with(options).await?;
    let fact = test_cluster.dir.path().join("fact");
    for round in 0..4 {
        let value = format!("value {round}");
        std::fs::write(&fact, &value)?;
        let alive: Vec<usize> = (0..3)
            .filter(|number| test_cluster.cluster.fleet.masters[*number].process.is_some())
            .collect();

        // Have minion-1 send the new value to the mine.
        let mut send = jobs::job(TargetKind::Glob, "minion-1", "mine.send", &["fact".into()]);
        send.arguments.push(format!("cat {}", fact.display()).into());
        send.keywords.insert("mine_function".into(), "cmd.run".into());
        let mut client = test_cluster.cluster.client_of(&alive);
        let view = jobs::run(&mut client, &send, Duration::from_secs(30)).await?;
        let sent = view.returns.values().next().map(|returned| returned.success);
        assert_eq!(sent, Some(true), "mine.send: {view:?}");

        for master in &alive {
            let mut client = test_cluster.cluster.client(*master);
            let call = ListMine.query(&MineQuery::new(Target::glob("minion-1"), "fact"));

            // Pass a log index that includes the return, so that this master first catches up to
            // it.
            let revision = LogIndex(newest_revision(&test_cluster, alive[0]).await?);
            let entries = client.send(call.at_least(revision)).await?.value;
            let values: Vec<&Value> = entries.iter().map(|entry| &entry.value).collect();
            assert_eq!(
                values,
                [&Value::String(value.clone())],
                "round {round}, read at master {}",
                master + 1
            );
        }

        // Halfway through, kill the master that the minion is attached to.
        if round == 1 {
            let number = test_cluster.master_of(alive[0], "minion-1").await?;
            test_cluster.kill_master(number)?;
            let left = (0..3).find(|other| *other != number).unwrap_or(0);
            test_cluster.cluster.wait_for_connected(left, 3).await?;
        }
    }

    Ok(())
}

/// Returns the log index that the master with index `master` has applied.
async fn newest_revision(test_cluster: &RealCluster, master: usize) -> anyhow::Result<u64> {
    let answer = test_cluster.cluster.client(master).send(ListSettings.undecoded()).await?;
    Ok(answer.log_index.0)
}
