//! A thief has copied the disk of one master. The copy must be worthless once that master is
//! removed, or the cluster is recovered or restored. This holds even while the real masters are
//! offline, and even for a minion that has been switched off since before the change.

use crate::support::backup_steps::{master_command, restore_backup, save_backup};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_fleet::jobs;
use saltern_jepsen::attack::thief::Thief;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_system::clock::SystemClock;
use saltern_wire::io::{Address, Clock};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The number of sessions that each minion must open with a thief posing as a master, before the
/// test concludes that the minion does not obey it. In every other session, the thief presents a
/// forged proof that it is still a member.
const VISITS: u64 = 3;

/// The index of the master whose disk is copied.
const STOLEN: usize = 2;

/// Stops the master `STOLEN`, copies its data directory, and starts it again. Returns the path of
/// the copy.
async fn copy_disk(test_cluster: &mut RealCluster) -> anyhow::Result<PathBuf> {
    test_cluster.kill_master(STOLEN)?;
    let data = test_cluster.cluster.fleet.masters[STOLEN].data();
    let stolen_dir = test_cluster.dir.path().join("loot");
    let copied = Command::new("cp").arg("-r").arg(&data).arg(&stolen_dir).output()?;
    ensure!(copied.status.success(), "{}", describe_output(&copied));

    test_cluster.start_master(STOLEN)?;
    test_cluster.cluster.wait_for_voters(3).await?;
    Ok(stolen_dir)
}

/// Pings minion-1 through an up-to-date master, which ensures that the minion has the current
/// master list. A minion that is cut off from all masters during the change obeys the masters that
/// it knows for up to a day (ADR 36).
async fn ensure_minion_has_current_master_list(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let mut job = jobs::for_all("test.ping", &[]);
    job.target.expression = "minion-1".into();
    let view = jobs::run(&mut test_cluster.cluster.client(0), &job, SETTLE_TIMEOUT).await?;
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
    test_cluster: &mut RealCluster,
    stolen_dir: &Path,
    real_masters: &[usize],
    visitors: usize,
) -> anyhow::Result<()> {
    for number in real_masters {
        test_cluster.kill_master(*number)?;
    }

    // The thief sends every minion a command that would create `mark`.
    let mark = test_cluster.dir.path().join("owned");
    let fleet = &mut test_cluster.cluster.fleet;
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
        test_cluster.start_master(*number)?;
    }

    test_cluster.cluster.wait_for_connected(real_masters[0], 2).await?;
    let view = jobs::run(
        &mut test_cluster.cluster.client(real_masters[0]),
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

/// Checks that a thief with a copy of a removed master's disk can neither recover a cluster from it
/// nor command minions. The root key is the operator's offline key that authorizes a recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_of_a_removed_master_gets_nothing() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut test_cluster).await?;

    // Minion-2 is offline during the removal, so it does not learn of it.
    test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let name = test_cluster.cluster.fleet.masters[STOLEN].name.clone();
    let removed = test_cluster.saltern(&[0], &["cluster", "remove", &name, "--yes"])?;
    ensure!(removed.status.success(), "{}", describe_output(&removed));

    test_cluster.kill_master(STOLEN)?;
    ensure_minion_has_current_master_list(&test_cluster).await?;

    // Recovering from the copy requires the root key, and the root key of another cluster is
    // refused.
    let status = test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value;
    let dir = stolen_dir.display().to_string();
    let foreign_root_key = test_cluster.dir.path().join("own.key").display().to_string();
    let cluster = status.cluster.to_string();
    let passphrase_file = test_cluster.cluster.fleet.root_key_arguments()[3].clone();
    let elsewhere = test_cluster.dir.path().join("elsewhere").display().to_string();
    let init = [
        "init",
        "--data-dir",
        &elsewhere,
        "--root-key",
        &foreign_root_key,
        "--passphrase-file",
        &passphrase_file,
    ];
    let bootstrapped = master_command(&test_cluster, STOLEN, &init)?;
    ensure!(bootstrapped.status.success(), "{}", describe_output(&bootstrapped));

    let apply = [
        "recover",
        "apply",
        "--confirm",
        &cluster,
        "--data-dir",
        &dir,
        "--root-key",
        &foreign_root_key,
    ];
    let refused = master_command(
        &test_cluster,
        STOLEN,
        &[&apply[..], &["--passphrase-file", &passphrase_file]].concat(),
    )?;
    ensure!(
        refused.status.code() == Some(77)
            && describe_output(&refused).contains("nothing was changed"),
        "{}",
        describe_output(&refused)
    );

    // Masters 0 and 1 are the real ones, and both minions will connect to the thief.
    check_thief_is_not_obeyed(&mut test_cluster, &stolen_dir, &[0, 1], 2).await
}

/// Checks that a thief with a copy of a master's disk cannot command minions after `recover apply`
/// has rebuilt the cluster from another master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_recovery_gets_nothing() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut test_cluster).await?;

    // Minion-2 is offline during the recovery, so it does not learn of it.
    test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let status = test_cluster.cluster.client(0).send(ShowClusterStatus).await?.value;
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }

    let arguments =
        ["recover", "apply", "--confirm", &status.cluster.to_string()].map(str::to_owned);
    let arguments: Vec<String> =
        arguments.into_iter().chain(test_cluster.cluster.fleet.root_key_arguments()).collect();
    let applied = master_command(
        &test_cluster,
        0,
        &arguments.iter().map(String::as_str).collect::<Vec<_>>(),
    )?;
    ensure!(applied.status.success(), "{}", describe_output(&applied));

    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;
    ensure_minion_has_current_master_list(&test_cluster).await?;

    // Recovery must have replaced the state secret, the key that encrypts secrets in the replicated
    // state.
    let secret = |dir: &Path| std::fs::read(dir.join("state.secret"));
    ensure!(
        secret(&stolen_dir)? != secret(&test_cluster.cluster.fleet.masters[0].data())?,
        "the thief has the state secret"
    );

    // The new secret is in force, because join tokens are derived from it.
    test_cluster.cluster.join_token(1).await?;

    // Master 0 is the real one, and only minion-2 will connect to the thief.
    check_thief_is_not_obeyed(&mut test_cluster, &stolen_dir, &[0], 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_restore_gets_nothing() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 2).await?;
    let stolen_dir = copy_disk(&mut test_cluster).await?;
    test_cluster.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let archive = test_cluster.dir.path().join("backup.archive");
    save_backup(&test_cluster, &[0], &archive)?;
    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }

    std::fs::remove_dir_all(test_cluster.cluster.fleet.masters[0].data())?;
    restore_backup(&test_cluster, 0, &archive)?;
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;
    ensure_minion_has_current_master_list(&test_cluster).await?;
    check_thief_is_not_obeyed(&mut test_cluster, &stolen_dir, &[0], 1).await
}
