//! Jobs reach every minion through every master, and survive the death of any of them.

use saltern_fleet::jobs;
use saltern_jepsen::real::{RealCluster, assert_exact};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of minions in the test that needs at least one minion on each master.
const MINIONS: usize = 12;

/// The number of jobs in a burst. With eight minions, a burst has more than a hundred returns.
const JOBS: usize = 14;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_submitted_at_any_master_reaches_all_minions_and_reads_the_same_everywhere()
-> anyhow::Result<()> {
    let test_cluster = spread_over_all_masters().await?;
    for submitted_at in 0..3 {
        let mut client = test_cluster.cluster.client(submitted_at);
        let view =
            jobs::run(&mut client, &jobs::for_all("test.ping", &[]), Duration::from_secs(20))
                .await?;
        assert_eq!(
            view.returns.len(),
            MINIONS,
            "through master {}: {:?}",
            submitted_at + 1,
            view.missing
        );
        assert!(
            view.returns.values().all(|returned| returned.value == serde_json::Value::Bool(true))
        );
        for read_at in 0..3 {
            let mut client = test_cluster.cluster.client(read_at);
            let same = jobs::wait(&mut client, view.summary.jid, Duration::from_secs(20)).await?;
            assert_eq!(same, view, "job show at master {}", read_at + 1);
        }
    }

    Ok(())
}

/// Starts a test cluster in which each of the three masters has at least one minion attached.
///
/// A minion chooses its master by a hash of its name and the master's address, and addresses differ
/// between runs. About one attempt in forty leaves a master without a minion, so this function
/// makes up to five attempts.
async fn spread_over_all_masters() -> anyhow::Result<RealCluster> {
    let mut attached = BTreeSet::new();
    for _ in 0..5 {
        let test_cluster = RealCluster::start(3, MINIONS).await?;
        attached.clear();
        for minion in &test_cluster.cluster.fleet.minions {
            attached.insert(test_cluster.master_of(0, &minion.id).await?);
        }

        if attached.len() == 3 {
            return Ok(test_cluster);
        }
    }
    anyhow::bail!("minions are attached to {attached:?} only")
}

/// The master that a test kills in the middle of a burst of jobs.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Leader,
    Follower,
    /// The master to which the client submits the jobs.
    SubmitTarget,
    /// The master that minion-1 is attached to.
    MasterOfAMinion,
}

/// Kills one of three masters during a burst of jobs for eight minions, once for each role that a
/// master can have. Each return must be recorded exactly once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whichever_master_dies_in_the_middle_no_return_is_lost_or_doubled() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 8).await?;
    for victim in [Victim::Leader, Victim::Follower, Victim::SubmitTarget, Victim::MasterOfAMinion]
    {
        let leader = test_cluster.leader(0).await?;
        let number = match victim {
            Victim::Leader => leader,
            Victim::Follower | Victim::SubmitTarget => (leader + 1) % 3,
            Victim::MasterOfAMinion => test_cluster.master_of(0, "minion-1").await?,
        };

        let survivors: Vec<usize> = (0..3).filter(|other| *other != number).collect();
        let submit_to = match victim {
            // The client submits to the victim while that is alive, and then fails over by itself.
            Victim::SubmitTarget => vec![number, survivors[0], survivors[1]],
            Victim::Leader | Victim::Follower | Victim::MasterOfAMinion => survivors.clone(),
        };

        // Submit a burst of jobs, and kill the victim halfway through.
        let mut burst = test_cluster.burst(&format!("{victim:?}"), 0.2)?;
        let mut client = test_cluster.cluster.client_of(&submit_to);
        for job in 0..JOBS {
            if job == JOBS / 2 {
                test_cluster.kill_master(number)?;
            }
            burst.submit(&mut client).await?;
            tokio::time::sleep(Duration::from_millis(40)).await;
        }

        // Every return is recorded exactly once, on the survivors and on the restarted victim.
        let tally = test_cluster.settle(&burst, &survivors).await?;
        assert_exact(&tally, JOBS * 8, &format!("{victim:?} died"));
        test_cluster.start_master(number)?;
        test_cluster.cluster.wait_for_voters(3).await?;
        let tally = test_cluster.settle(&burst, &[number]).await?;
        assert_exact(&tally, JOBS * 8, &format!("the {victim:?} that died, started again"));
        test_cluster.cluster.wait_for_connected(0, 8).await?;
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_all_masters_died_nothing_acknowledged_is_missing_and_the_jobs_complete()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 8).await?;
    let mut burst = test_cluster.burst("power", 0.5)?;
    let mut client = test_cluster.cluster.client_of(&[0, 1, 2]);
    for _ in 0..JOBS {
        burst.submit(&mut client).await?;
    }

    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }

    for number in 0..3 {
        test_cluster.start_master(number)?;
    }

    test_cluster.cluster.wait_for_voters(3).await?;
    let tally = test_cluster.settle(&burst, &[0, 1, 2]).await?;
    assert_exact(&tally, JOBS * 8, "all masters died");
    Ok(())
}
