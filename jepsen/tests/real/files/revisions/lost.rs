//! File revisions after recovery from a lost quorum, and after a restore from a backup.

use super::steps::{
    corrupt_packs, current_commit, has_revision, pack_files, push, repositories_dir,
    wait_for_cli_output, wait_until_replicated,
};
use crate::support::backup_steps::{master_command, restore_backup, save_backup};
use anyhow::{Context, ensure};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use std::fs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_keeps_surviving_revisions_and_a_restore_brings_back_all() -> anyhow::Result<()> {
    let mut world = RealCluster::start(2, 0).await?;

    // Push three revisions of files and one of pillar, and back them all up.
    let first = push(&world, 0, &super::steps::incompressible_text(600_000))?;
    let first_packs = pack_files(&world, 0)?;
    let second = push(&world, 1, "second")?;
    let third = push(&world, 1, "third")?;
    let pillar = tempfile::tempdir()?;
    fs::write(pillar.path().join("web.sls"), "port: 8080\n")?;
    wait_for_cli_output(
        &world,
        0,
        &format!("files push --pillar {}", pillar.path().display()),
        "at revision",
    )
    .await?;
    wait_until_replicated(&world, &third).await?;
    let archive = world.dir.path().join("archive");
    save_backup(&world, &[0], &archive)?;

    // Leave the first master, which will be recovered, with only the first revision of files
    // intact. The other master keeps only the second one, so the third is lost.
    world.kill_master(0)?;
    world.kill_master(1)?;
    corrupt_packs(pack_files(&world, 0)?.into_iter().filter(|pack| !first_packs.contains(pack)))?;
    for gone in [&first, &third] {
        fs::remove_file(
            repositories_dir(&world, 1).join(format!("files.git/refs/held/{}", gone.commit)),
        )?;
    }

    // Get the other master's recovery report, which lists the revisions that it holds.
    let other = String::from_utf8(master_command(&world, 1, &["recover", "plan"])?.stdout)?;
    let other =
        other.lines().find_map(|line| line.strip_prefix("report ")).context("there is a report")?;
    let mut other: serde_json::Value = serde_json::from_str(other)?;

    // Make the report look like that of a lagging learner. If both voters had survived, the cluster
    // would need no recovery.
    (other["master"], other["last_term"]) = (9.into(), 0.into());
    let plan = describe_output(&master_command(
        &world,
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
    let key = world.cluster.fleet.root_key_arguments();
    let apply = |copy: &str| {
        let arguments =
            [["recover", "apply", "--confirm", cluster], key.each_ref().map(String::as_str)]
                .concat();
        master_command(&world, 0, &[arguments.as_slice(), &["--repositories", copy]].concat())
            .map(|output| describe_output(&output))
    };

    ensure!(apply("mistyped")?.contains("name the directory that holds files.git"));
    let applied = apply(&repositories_dir(&world, 1).to_string_lossy())?;
    let falls_back =
        format!("lost its revision {} and is at {}", third.commit.short(), second.commit.short());
    ensure!(
        applied.contains(&falls_back) && applied.contains("3 of 4 revisions are whole"),
        "{applied}"
    );

    // The recovered cluster falls back to the second revision.
    world.start_master(0)?;
    world.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    ensure!(
        current_commit(&world, 0).await? == Some(second.commit) && has_revision(&world, 0, &first)
    );
    wait_for_cli_output(&world, 0, "cluster status", "has every revision").await?;

    // A restore from the backup brings back all revisions, including the lost one.
    world.kill_master(0)?;
    fs::remove_dir_all(world.cluster.fleet.masters[0].data())?;
    let restored = restore_backup(&world, 0, &archive)?;
    ensure!(restored.contains("4 of 4 revisions are whole"), "{restored}");
    ensure!([&first, &second, &third].iter().all(|revision| has_revision(&world, 0, revision)));

    world.start_master(0)?;
    wait_for_cli_output(&world, 0, "files show copy", "third").await?;
    wait_for_cli_output(&world, 0, "files show --pillar web.sls", "port: 8080").await?;
    push(&world, 0, "fourth").map(drop)
}
