//! File revisions after recovery from a lost quorum, and after a restore from a backup.

use super::steps::{
    corrupt_packs, current_commit, has_revision, pack_files, push, repositories_dir,
    wait_for_cli_output, wait_until_replicated,
};
use crate::support::backup_steps::{master_command, restore_backup, save_backup};
use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use std::fs;

/// Checks what happens to the file server's revisions (git commits) when a cluster of two masters
/// is lost. Recovery from a survivor falls back to the newest revision that any master still has. A
/// restore from a backup brings back all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_keeps_surviving_revisions_and_a_restore_brings_back_all() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(2, 0).await?;

    // Push three revisions of files and one of pillar, and back them all up.
    let first = push(&test_cluster, 0, &super::steps::incompressible_text(600_000))?;
    let first_packs = pack_files(&test_cluster, 0)?;
    let second = push(&test_cluster, 1, "second")?;
    let third = push(&test_cluster, 1, "third")?;
    let pillar = tempfile::tempdir()?;
    fs::write(pillar.path().join("web.sls"), "port: 8080\n")?;
    wait_for_cli_output(
        &test_cluster,
        0,
        &format!("files push --pillar {}", pillar.path().display()),
        "at revision",
    )
    .await?;
    wait_until_replicated(&test_cluster, &third).await?;
    let archive = test_cluster.dir.path().join("archive");
    save_backup(&test_cluster, &[0], &archive)?;

    // Leave the first master, which will be recovered, with only the first revision of files
    // intact. The other master keeps only the second one, so the third is lost.
    test_cluster.kill_master(0)?;
    test_cluster.kill_master(1)?;
    corrupt_packs(
        pack_files(&test_cluster, 0)?.into_iter().filter(|pack| !first_packs.contains(pack)),
    )?;
    for gone in [&first, &third] {
        fs::remove_file(
            repositories_dir(&test_cluster, 1).join(format!("files.git/refs/held/{}", gone.commit)),
        )?;
    }

    // Get the other master's recovery report, which lists the revisions that it holds.
    let other = String::from_utf8(master_command(&test_cluster, 1, &["recover", "plan"])?.stdout)?;
    let other =
        other.lines().find_map(|line| line.strip_prefix("report ")).context("there is a report")?;
    let mut other: serde_json::Value = serde_json::from_str(other)?;

    // Make the report look like that of a lagging learner, with an unknown master id (9) and
    // term 0. If both voters had survived, the cluster would need no recovery.
    (other["master"], other["last_term"]) = (9.into(), 0.into());
    let plan = describe_output(&master_command(
        &test_cluster,
        0,
        &["recover", "plan", "--report", &other.to_string()],
    )?);
    ensure!(
        plan.contains(&format!("no survivor has the current revision {}", third.commit.short())),
        "{plan}"
    );
    ensure!(
        plan.contains(&format!("{} of files/base is on master-2", second.commit.short())),
        "{plan}"
    );

    // Recover the first master, copying revisions from the other master's repositories.
    let cluster = other["cluster"].as_str().context("its id")?;
    let root_key = test_cluster.cluster.fleet.root_key_arguments();
    let apply = |repositories_path: &str| {
        let arguments =
            [["recover", "apply", "--confirm", cluster], root_key.each_ref().map(String::as_str)]
                .concat();
        master_command(
            &test_cluster,
            0,
            &[arguments.as_slice(), &["--repositories", repositories_path]].concat(),
        )
        .map(|output| describe_output(&output))
    };

    // A wrong path is refused with a hint.
    ensure!(apply("mistyped")?.contains("contains neither files.git"));
    let applied = apply(&repositories_dir(&test_cluster, 1).to_string_lossy())?;
    let falls_back = format!(
        "lost its current revision {} and reverts to revision {}",
        third.commit.short(),
        second.commit.short()
    );
    ensure!(
        applied.contains(&falls_back) && applied.contains("revisions intact: 3 of 4"),
        "{applied}"
    );

    // The recovered cluster falls back to the second revision.
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    ensure!(
        current_commit(&test_cluster, 0).await? == Some(second.commit)
            && has_revision(&test_cluster, 0, &first)
    );
    wait_for_cli_output(&test_cluster, 0, "cluster status -o ndjson", r#""files":{"missing":0"#)
        .await?;

    // A restore from the backup brings back all revisions, including the lost one.
    test_cluster.kill_master(0)?;
    fs::remove_dir_all(test_cluster.cluster.fleet.masters[0].data())?;
    let restored = restore_backup(&test_cluster, 0, &archive)?;
    ensure!(restored.contains("revisions intact: 4 of 4"), "{restored}");
    ensure!([&first, &second, &third].iter().all(|revision| has_revision(
        &test_cluster,
        0,
        revision
    )));

    test_cluster.start_master(0)?;
    wait_for_cli_output(&test_cluster, 0, "files show copy", "third").await?;
    wait_for_cli_output(&test_cluster, 0, "files show --pillar web.sls", "port: 8080").await?;
    push(&test_cluster, 0, "fourth").map(drop)
}
