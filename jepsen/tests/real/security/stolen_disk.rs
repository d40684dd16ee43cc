//! A thief has copied the disk of one master. The copy must be worthless once that master is
//! removed, or the cluster is recovered or restored. This holds even while the real masters are
//! offline, and even for a minion that has been switched off since before the change.

use crate::support::backup_steps::{master_command, restore_backup, save_backup};
use anyhow::{Context, ensure};
use saltern_jepsen::attack::thief::Thief;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_lab::fleet::jobs;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::ClusterStatus;
use saltern_wire::io::{Address, Clock};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The number of sessions that each minion must open with the thief before the test concludes that
/// the minion does not obey. The thief presents a forged proof in every other session.
const VISITS: u64 = 3;

/// The index of the master whose disk is copied.
const STOLEN: usize = 2;

/// Stops the master `STOLEN`, copies its data directory, and starts it again. Returns the path of
/// the copy.
async fn copy_disk(world: &mut RealCluster) -> anyhow::Result<PathBuf> {
    world.kill_master(STOLEN)?;
    let data = world.cluster.fleet.masters[STOLEN].data();
    let stolen_dir = world.dir.path().join("loot");
    let copied = Command::new("cp").arg("-r").arg(&data).arg(&stolen_dir).output()?;
    ensure!(copied.status.success(), "{}", describe_output(&copied));

    world.start_master(STOLEN)?;
    world.cluster.wait_for_voters(3).await?;
    Ok(stolen_dir)
}

/// Pings minion-1 through an up-to-date master, which ensures that the minion has the current
/// master list. A minion that is cut off from all masters during the change obeys the masters that
/// it knows for up to a day (ADR 0036).
async fn ensure_minion_has_current_master_list(world: &RealCluster) -> anyhow::Result<()> {
    let mut job = jobs::for_all("test.ping", &[]);
    job.target.expression = "minion-1".into();
    let view = jobs::run(&mut world.cluster.client(0), &job, SETTLE_TIMEOUT).await?;
    ensure!(view.returns.len() == 1, "{view:?}");
    Ok(())
}

/// Checks that no minion obeys a thief that serves the disk copy `stolen_dir` at the stolen
/// master's address.
///
/// The `real_masters` are stopped meanwhile. Minion-1 has been running all along, and minion-2
/// starts now. `visitors` is the number of minions expected to open sessions with the thief: two,
/// or one if minion-1 knows a newer generation and so refuses the thief at once. Afterwards the
/// real masters restart, and both minions must work for them.
async fn check_thief_is_not_obeyed(
    world: &mut RealCluster,
    stolen_dir: &Path,
    real_masters: &[usize],
    visitors: usize,
) -> anyhow::Result<()> {
    for number in real_masters {
        world.kill_master(*number)?;
    }

    // The thief sends every minion a command that would create `mark`.
    let mark = world.dir.path().join("owned");
    let fleet = &mut world.cluster.fleet;
    let address = Address::new(fleet.masters[STOLEN].address.to_string(), fleet.ports().session);
    let thief = Thief::start(stolen_dir, address, format!("touch {}", mark.display())).await?;
    fleet.start_minion(1)?;
    let enough_visits = async {
        while thief.visits().values().filter(|visits| **visits >= VISITS).count() < visitors {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let all = tokio::time::timeout(SETTLE_TIMEOUT * 4, enough_visits).await;
    all.with_context(|| format!("the minions do not come to the thief: {:?}", thief.visits()))?;
    ensure!(!mark.exists(), "a minion ran a command of the thief");

    // Bring the real masters back.
    drop(thief);
    let clock = SystemClock::new();
    let began = clock.monotonic();
    for number in real_masters {
        world.start_master(*number)?;
    }

    world.cluster.wait_for_connected(real_masters[0], 2).await?;
    let view = jobs::run(
        &mut world.cluster.client(real_masters[0]),
        &jobs::for_all("test.ping", &[]),
        SETTLE_TIMEOUT,
    )
    .await?;
    println!(
        "both minions work for the real masters again {:?} after those were started",
        clock.monotonic() - began
    );
    ensure!(view.returns.len() == 2 && !mark.exists(), "{view:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_of_a_removed_master_gets_nothing() -> anyhow::Result<()> {
    let mut world = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let name = world.cluster.fleet.masters[STOLEN].name.clone();
    let removed = world.saltern(&[0], &["cluster", "remove", &name, "--yes"])?;
    ensure!(removed.status.success(), "{}", describe_output(&removed));

    world.kill_master(STOLEN)?;
    ensure_minion_has_current_master_list(&world).await?;

    // Recovering from the copy requires the root key, and the root key of another cluster is
    // refused.
    let status =
        world.cluster.client(0).get::<ClusterStatus>("/v1/cluster/status", "").await?.value;
    let dir = stolen_dir.display().to_string();
    let own = world.dir.path().join("own.key").display().to_string();
    let cluster = status.cluster.to_string();
    let secret = world.cluster.fleet.root_key_arguments()[3].clone();
    let elsewhere = world.dir.path().join("elsewhere").display().to_string();
    let init = ["init", "--data-dir", &elsewhere, "--root-key", &own, "--passphrase-file", &secret];
    let bootstrapped = master_command(&world, STOLEN, &init)?;
    ensure!(bootstrapped.status.success(), "{}", describe_output(&bootstrapped));

    let apply = ["recover", "apply", "--confirm", &cluster, "--data-dir", &dir, "--root-key", &own];
    let refused =
        master_command(&world, STOLEN, &[&apply[..], &["--passphrase-file", &secret]].concat())?;
    ensure!(
        refused.status.code() == Some(77) && describe_output(&refused).contains("nothing changed"),
        "{}",
        describe_output(&refused)
    );

    check_thief_is_not_obeyed(&mut world, &stolen_dir, &[0, 1], 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_recovery_gets_nothing() -> anyhow::Result<()> {
    let mut world = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let status =
        world.cluster.client(0).get::<ClusterStatus>("/v1/cluster/status", "").await?.value;
    for number in 0..3 {
        world.kill_master(number)?;
    }

    let arguments =
        ["recover", "apply", "--confirm", &status.cluster.to_string()].map(str::to_owned);
    let arguments: Vec<String> =
        arguments.into_iter().chain(world.cluster.fleet.root_key_arguments()).collect();
    let applied =
        master_command(&world, 0, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
    ensure!(applied.status.success(), "{}", describe_output(&applied));

    world.start_master(0)?;
    world.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    world.cluster.wait_for_connected(0, 1).await?;
    ensure_minion_has_current_master_list(&world).await?;

    // Recovery must have replaced the state secret.
    let secret = |dir: &Path| std::fs::read(dir.join("state.secret"));
    ensure!(
        secret(&stolen_dir)? != secret(&world.cluster.fleet.masters[0].data())?,
        "the thief has the state secret"
    );

    // The new secret is in force, because join tokens are derived from it.
    world.cluster.join_token(1).await?;
    check_thief_is_not_obeyed(&mut world, &stolen_dir, &[0], 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_restore_gets_nothing() -> anyhow::Result<()> {
    let mut world = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let archive = world.dir.path().join("backup.archive");
    save_backup(&world, &[0], &archive)?;
    for number in 0..3 {
        world.kill_master(number)?;
    }

    std::fs::remove_dir_all(world.cluster.fleet.masters[0].data())?;
    restore_backup(&world, 0, &archive)?;
    world.start_master(0)?;
    world.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    world.cluster.wait_for_connected(0, 1).await?;
    ensure_minion_has_current_master_list(&world).await?;
    check_thief_is_not_obeyed(&mut world, &stolen_dir, &[0], 1).await
}
