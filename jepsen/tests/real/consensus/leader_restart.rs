//! A regression test for a bug that crash testing found. The crash tests themselves run with
//! `saltern-jepsen real --mix crashes`.

use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_jepsen::real::RealCluster;
use std::time::Duration;

/// Checks that a restarted leader starts a new term.
///
/// A leader that crashed may have sent entries that never reached its own log. If it continued to
/// lead in its old term, it would reuse their indexes for other entries, and the masters' states
/// would diverge. Crash testing found this as jobs that one master lacked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_does_not_continue_in_its_old_term() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(/* masters */ 3, /* minions */ 0).await?;
    let leader = test_cluster.leader(0).await?;
    let term = test_cluster.cluster.client(leader).send(ShowClusterStatus).await?.value.term;

    // Kill all masters, and restart them with the old leader first.
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }

    for number in [leader, (leader + 1) % 3, (leader + 2) % 3] {
        test_cluster.start_master(number)?;
    }

    for number in 0..3 {
        let status = test_cluster.cluster.wait_for_serving(number, Duration::from_secs(30)).await?;
        assert!(
            status.term > term,
            "master-{} is in term {}, the dead leader's was {term}",
            number + 1,
            status.term
        );
    }

    Ok(())
}
