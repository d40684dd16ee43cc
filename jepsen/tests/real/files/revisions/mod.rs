//! Replication of file revisions (git commits with all files of an environment) between masters.
//!
//! A revision must reach a majority of the masters before it becomes current. It then survives the
//! loss of disks, of masters and of the whole cluster.

mod concurrent_pushes;
mod lost;
pub mod steps;

use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use steps::{
    block_repositories, corrupt_packs, current_commit, files_metric, has_revision, push,
    repositories_dir, try_push, unblock_repositories, wait_for_cli_output, wait_until_replicated,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revision_reaches_frozen_lagging_and_corrupt_masters() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    ensure!(
        !repositories_dir(&test_cluster, 0).exists(),
        "a cluster without files has a repository"
    );
    wait_until_replicated(&test_cluster, &push(&test_cluster, 0, "first")?).await?;

    concurrent_pushes::two_pushes_leave_one_winner(&test_cluster).await.context("two at once")?;
    a_frozen_master_catches_up(&test_cluster).await.context("frozen")?;
    a_lagging_master_is_reported_and_not_counted(&test_cluster).await.context("lagging")?;
    a_corrupt_repository_is_fetched_again(&mut test_cluster).await.context("corrupt")
}

/// Checks that a push succeeds while a follower is frozen, and that the follower fetches the
/// revision after it is thawed.
async fn a_frozen_master_catches_up(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let frozen = (test_cluster.leader(0).await? + 1) % 3;
    let process = test_cluster.cluster.fleet.masters[frozen].process.as_ref().context("it runs")?;
    ensure!(process.freeze_and_wait(SETTLE_TIMEOUT).await, "it does not stop");

    let revision = push(test_cluster, (frozen + 1) % 3, &steps::incompressible_text(2 << 20))?;
    ensure!(
        (0..3).all(|at| has_revision(test_cluster, at, &revision) == (at != frozen)),
        "exactly the two running masters must have the revision"
    );

    process.thaw();
    wait_until_replicated(test_cluster, &revision).await
}

/// Checks that a master that cannot store file revisions is reported as lagging, and that it does
/// not count towards the majority that a push must reach.
async fn a_lagging_master_is_reported_and_not_counted(
    test_cluster: &RealCluster,
) -> anyhow::Result<()> {
    // Make the repositories of master-3 (index 2) unusable, and push through master-1 (index 0).
    block_repositories(test_cluster, 2)?;
    let revision = push(test_cluster, 0, "without the third")?;

    // Every command that depends on master-3's files reports the lag.
    wait_for_cli_output(test_cluster, 0, "cluster status -o table", "missing files").await?;
    wait_for_cli_output(test_cluster, 0, "doctor", "fix this error on master-3").await?;
    wait_for_cli_output(
        test_cluster,
        0,
        "cluster forecast --lose master-2",
        "missing file revisions: master-3",
    )
    .await?;
    wait_for_cli_output(
        test_cluster,
        0,
        "cluster remove master-2 --yes",
        "1 of 2 voters would have every file revision",
    )
    .await?;
    wait_for_cli_output(test_cluster, 2, "files show copy", "does not have revision").await?;
    let save = format!("backup save {}", test_cluster.dir.path().join("archive").display());
    wait_for_cli_output(
        test_cluster,
        2,
        &save,
        "cannot create a backup: this master is missing file revisions",
    )
    .await?;
    ensure!(
        files_metric(test_cluster, 2, "revisions_missing").await? > 0
            && files_metric(test_cluster, 0, "revisions_missing").await? == 0
    );

    // With a second master blocked, Raft still has a quorum but files do not, so a push fails.
    block_repositories(test_cluster, 1)?;
    let refused = try_push(test_cluster, 0, "alone")?;
    ensure!(
        describe_output(&refused).contains("only 1 of the 2 required voters stored it"),
        "{}",
        describe_output(&refused)
    );
    ensure!(
        current_commit(test_cluster, 0).await? == Some(revision.commit),
        "a revision with one copy is current"
    );

    // Once their disks work again, both masters fetch the revisions that they missed.
    unblock_repositories(test_cluster, 1)?;
    unblock_repositories(test_cluster, 2)?;
    wait_until_replicated(test_cluster, &push(test_cluster, 0, "together again")?).await?;
    wait_until_replicated(test_cluster, &revision).await
}

/// Checks that a master whose git packs were corrupted on disk resets its repository and fetches
/// the revisions again.
async fn a_corrupt_repository_is_fetched_again(
    test_cluster: &mut RealCluster,
) -> anyhow::Result<()> {
    let revision = push(test_cluster, 0, "before the damage")?;
    wait_until_replicated(test_cluster, &revision).await?;
    test_cluster.kill_master(1)?;
    corrupt_packs(steps::pack_files(test_cluster, 1)?)?;
    ensure!(!has_revision(test_cluster, 1, &revision), "nothing was damaged");

    test_cluster.start_master(1)?;
    wait_until_replicated(test_cluster, &revision).await?;
    ensure!(files_metric(test_cluster, 1, "resets_total").await? == 1);
    wait_for_cli_output(test_cluster, 1, "files show copy", "before the damage").await
}
