//! File revisions under severe faults: every master is replaced, a link breaks during the transfer
//! of a large git pack, or the only copy of a revision is corrupted.

use crate::files::revisions::steps::{
    block_repositories, corrupt_packs, files_metric, has_revision, incompressible_text, pack_files,
    push, repositories_dir, try_push, unblock_repositories, wait_for_cli_output,
    wait_until_replicated,
};
use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT, describe_output};
use saltern_wait::Wait;
use std::fs;
use std::time::Duration;

/// The size in bytes of a git pack that is transferred in many parts.
const LARGE_BYTES: usize = 12 << 20;

/// Replaces all three masters, one at a time. A new master may become a voter only once it has
/// fetched every revision, that is, every pushed version of the state files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_master_is_replaced_and_none_votes_without_the_revisions() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    let mut revisions = vec![push(&test_cluster, 0, "of the first masters")?];
    for old in 0..3 {
        let other = (old + 1) % 3;
        let name = format!("master-{}", old + 1);

        // Remove the master and wipe its disk, then push a revision without it.
        Wait::here()
            .until_ok(async || {
                let removed =
                    test_cluster.saltern(&[other], &["cluster", "remove", &name, "--yes"])?;
                let is_gone = matches!(removed.status.code(), Some(0 | 2));
                ensure!(is_gone, "{}", describe_output(&removed));
                Ok(())
            })
            .await?;
        test_cluster.kill_master(old)?;
        fs::remove_dir_all(test_cluster.cluster.fleet.masters[old].data())?;
        revisions.push(push(&test_cluster, other, &format!("without {name}"))?);

        // Join it as a new master. A regular file in place of its repositories keeps it from
        // fetching revisions.
        let token =
            String::from_utf8(test_cluster.saltern(&[other], &["cluster", "join-token"])?.stdout)?;
        test_cluster.cluster.fleet.join(old, token.trim())?;
        fs::write(repositories_dir(&test_cluster, old), "")?;
        test_cluster.start_master(old)?;

        // The leader marks a learner as active only after deciding not to promote it, so this
        // status proves that the promotion was withheld.
        wait_for_cli_output(
            &test_cluster,
            other,
            "cluster status -o table",
            "learner, missing files",
        )
        .await?;
        unblock_repositories(&test_cluster, old)?;
        test_cluster.cluster.wait_for_voters(3).await?;
        ensure!(
            revisions.iter().all(|revision| has_revision(&test_cluster, old, revision)),
            "{name} votes although it lacks revisions"
        );
    }

    // All masters now have new ids.
    let status = test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value;
    ensure!(status.members.iter().all(|member| member.id.0 > 3), "{status:?}");
    Ok(())
}

/// Checks that a master continues an interrupted download of a Git pack instead of starting again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pack_transfer_resumes_where_its_link_broke() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(2, 0).await?;
    let revision = push(&test_cluster, 0, &incompressible_text(LARGE_BYTES))?;
    let fetched_bytes = async || files_metric(&test_cluster, 1, "fetched_bytes_total").await;
    let pack_size = fetched_bytes().await?;
    let sender = test_cluster.cluster.fleet.masters[0].process.as_ref().context("it runs")?;

    // Delete the second master's repositories, so that it has to fetch the pack again.
    block_repositories(&test_cluster, 1)?;
    unblock_repositories(&test_cluster, 1)?;

    // Let the sender run only in short slices, so that the transfer cannot finish between two
    // polls. The sender stays frozen once the first bytes have arrived.
    let fetch_started = async {
        while sender.freeze_and_wait(SETTLE_TIMEOUT).await && fetched_bytes().await? == pack_size {
            sender.thaw();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(())
    };

    tokio::time::timeout(SETTLE_TIMEOUT, fetch_started)
        .await
        .context("the loss of the repository went unnoticed")??;

    // Wait until the fetch fails, then let it resume. Almost no byte may be sent twice.
    Wait::here()
        .until_ok(async || {
            let log = fs::read_to_string(test_cluster.cluster.fleet.masters[1].dir.join("log"))?;
            ensure!(
                log.contains(
                    "cannot download revisions from master-1: that master is not responding"
                ),
                "{log}"
            );
            Ok(())
        })
        .await?;
    sender.thaw();
    wait_until_replicated(&test_cluster, &revision).await?;
    let refetched = fetched_bytes().await? - pack_size;
    ensure!(
        refetched.abs_diff(pack_size) < 4096,
        "{refetched} bytes came for a pack of {pack_size}"
    );
    Ok(())
}

/// Damages and then deletes the only copy of a revision (a pushed version of the state files).
/// Checks that the master keeps the damaged copy, that backups go on, and that pushing again
/// repairs the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_only_copy_is_kept_and_a_push_repairs_its_loss() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    let master_extra = format!(
        "backup_dir: {}\nbackup_every_seconds: 1\nbackup_keep: 1\n",
        backups.path().display()
    );
    let mut test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 1,
        minions: 0,
        master_extra,
        ..RealClusterOptions::default()
    })
    .await?;
    let shell = Shell::of(&test_cluster)?;
    let in_backups =
        |line: &str| shell.retry(&format!("cd {} && {line}", backups.path().display()));

    // Corrupt the only copy of a revision, after a scheduled backup has included it.
    let revision = push(&test_cluster, 0, "the only copy")?;
    in_backups("grep -l files.pack *.archive")?;
    test_cluster.kill_master(0)?;
    corrupt_packs(pack_files(&test_cluster, 0)?)?;
    test_cluster.start_master(0)?;
    wait_for_cli_output(
        &test_cluster,
        0,
        "doctor",
        "move the directory away and push the files again",
    )
    .await?;

    let archive = test_cluster.dir.path().join("archive");
    wait_for_cli_output(
        &test_cluster,
        0,
        &format!("backup save {}.corrupt", archive.display()),
        "saved without the files",
    )
    .await?;
    wait_for_cli_output(
        &test_cluster,
        0,
        "cluster status",
        "incomplete, because the files of an environment",
    )
    .await?;

    // Backups without the files (`*-lacks-1.archive`) replace each other, but the last backup with
    // the files (`files.pack`) is retained. Changing a setting gives the next backup something new
    // to save.
    let lacking = in_backups("ls *-lacks-1.archive | grep -m1 .")?;
    in_backups(&format!("saltern config set file_recv_bytes_max $RANDOM && test ! -e {lacking}"))?;
    in_backups("grep -l files.pack *.archive")?;
    ensure!(!pack_files(&test_cluster, 0)?.is_empty(), "the master deleted the corrupt copy");

    // Now lose the repositories altogether.
    fs::remove_dir_all(repositories_dir(&test_cluster, 0))?;
    wait_for_cli_output(&test_cluster, 0, "doctor", "no reachable master has").await?;

    // Keys and jobs are still backed up.
    let partial = save_backup(&test_cluster, &[0], &archive)
        .err()
        .context("a backup without its files was reported as complete")?;
    ensure!(partial.to_string().contains("saved without the files"), "{partial}");

    // Pushing the same content again brings back the same commit.
    ensure!(push(&test_cluster, 0, &revision.text)?.commit == revision.commit);
    wait_for_cli_output(&test_cluster, 0, "doctor", "has every revision").await?;

    // Restoring the partial backup tells the operator to push again.
    test_cluster.kill_master(0)?;
    fs::remove_dir_all(test_cluster.cluster.fleet.masters[0].data())?;
    let restored = restore_backup(&test_cluster, 0, &archive)?;
    ensure!(restored.contains("and all earlier ones; push the files again"), "{restored}");
    Ok(())
}

/// Checks that `cluster remove` protects a master that may hold the only copy of a revision (a
/// pushed version of the state files).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_with_the_last_copy_stays_until_the_files_are_pushed_again() -> anyhow::Result<()>
{
    let mut test_cluster = RealCluster::start(3, 0).await?;
    wait_until_replicated(&test_cluster, &push(&test_cluster, 0, "on all")?).await?;

    // Leave the only copy of the revision on master-1 (index 0), which is then killed. Blocking a
    // master's repositories deletes them and keeps it from fetching.
    block_repositories(&test_cluster, 1)?;
    block_repositories(&test_cluster, 2)?;
    test_cluster.kill_master(0)?;
    unblock_repositories(&test_cluster, 1)?;
    unblock_repositories(&test_cluster, 2)?;
    let remove = "cluster remove master-1 --yes";
    wait_for_cli_output(
        &test_cluster,
        1,
        remove,
        "may have the only copy of the current revision of files/base",
    )
    .await?;
    ensure!(files_metric(&test_cluster, 1, "revisions_missing").await? == 1);

    // A new push replaces the current revision. The lost earlier one raises no alarm, but removing
    // master-1 still warns about it.
    push(&test_cluster, 1, "other files")?;
    wait_for_cli_output(&test_cluster, 1, "doctor", "has every revision").await?;

    Wait::here()
        .until_ok(async || {
            ensure!(
                files_metric(&test_cluster, 1, "revisions_missing").await? == 0,
                "a lost earlier revision still counts as missing"
            );
            Ok(())
        })
        .await?;
    wait_for_cli_output(
        &test_cluster,
        1,
        remove,
        "earlier revisions of files or pillar (1 in total)",
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_does_not_wait_for_a_master_that_fails_slowly() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(2, 0).await?;
    let path = Shell::of(&test_cluster)?.run(
        r#"mkdir $LAB/slow && cd $LAB/slow && cat > git <<END && chmod +x git && echo $PWD:$PATH
#!/bin/sh
case "\$*" in *'index-pack --stdin'*) sleep 1.2; echo 'fatal: a tired disk' >&2; exit 128;; esac
exec $(command -v git) "\$@"
END"#,
    )?;

    // Restart the second master with a `git` wrapper that fails slowly whenever it receives a pack.
    test_cluster.kill_master(1)?;
    test_cluster.cluster.fleet.masters[1].environment.insert("PATH".into(), path);
    test_cluster.start_master(1)?;
    test_cluster.cluster.wait_for_serving(1, SETTLE_TIMEOUT).await?;

    Wait::here()
        .until_ok(async || {
            let refusal = describe_output(&try_push(&test_cluster, 0, "doomed")?);
            ensure!(
                refusal.contains("master-2: cannot download revisions from master-1"),
                "{refusal}"
            );
            Ok(())
        })
        .await
}
