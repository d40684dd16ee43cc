//! The disk of one master was copied. Once that master is removed, the copy is worth nothing: not
//! with the real masters away, not to a minion that was off since before, and not after the cluster
//! was recovered from the loss of the others, or restored.

use crate::support::backup_steps::{master_command, restore, save};
use anyhow::{Context, ensure};
use saltern_jepsen::attack::thief::Thief;
use saltern_jepsen::real::{SETTLE, World, said};
use saltern_lab::fleet::jobs;
use saltern_pubsub::clock::SystemClock;
use saltern_wire::api::ClusterStatus;
use saltern_wire::io::{Address, Clock};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Sessions that each minion opens with the thief before it is believed that they lead to nothing.
/// Every other one brings a forged proof.
const VISITS: u64 = 3;

/// The master whose disk is copied.
const STOLEN: usize = 2;

/// Copies the data directory of a master that is switched off for it.
async fn steal(world: &mut World) -> anyhow::Result<PathBuf> {
    world.kill_master(STOLEN)?;
    let data = world.cluster.fleet.masters[STOLEN].data();
    let loot = world.dir.path().join("loot");
    let copied = Command::new("cp").arg("-r").arg(&data).arg(&loot).output()?;
    ensure!(copied.status.success(), "{}", said(&copied));

    world.start_master(STOLEN)?;
    world.cluster.wait_for_voters(3).await?;
    Ok(loot)
}

/// The first minion has worked for a master that knows how things are now, and so knows it too. One
/// that is cut off from all of them at that moment obeys whom it knows for up to a day (ADR 0036).
async fn heard(world: &World) -> anyhow::Result<()> {
    let mut job = jobs::for_all("test.ping", &[]);
    job.target.expression = "minion-1".into();
    let view = jobs::run(&mut world.cluster.client(0), &job, SETTLE).await?;
    ensure!(view.returns.len() == 1, "{view:?}");
    Ok(())
}

/// With every real master away, the thief comes up where the stolen one was. Both minions come to
/// it, the one that ran all the time and the one that starts now (`visitors`: unless a higher
/// generation has the first one refuse it at once); neither obeys. Then the masters `back` return,
/// and both minions work for them.
async fn gets_nothing(
    world: &mut World,
    loot: &Path,
    back: &[usize],
    visitors: usize,
) -> anyhow::Result<()> {
    for number in back {
        world.kill_master(*number)?;
    }

    let mark = world.dir.path().join("owned");
    let fleet = &mut world.cluster.fleet;
    let address = Address::new(fleet.masters[STOLEN].address.to_string(), fleet.ports().session);
    let thief = Thief::come_up(loot, address, format!("touch {}", mark.display())).await?;
    fleet.start_minion(1)?;
    let came = async {
        while thief.visits().values().filter(|visits| **visits >= VISITS).count() < visitors {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let all = tokio::time::timeout(SETTLE * 4, came).await;
    all.with_context(|| format!("the minions do not come to the thief: {:?}", thief.visits()))?;
    ensure!(!mark.exists(), "a minion ran a command of the thief");

    drop(thief);
    let clock = SystemClock::new();
    let began = clock.monotonic();
    for number in back {
        world.start_master(*number)?;
    }

    world.cluster.wait_for_connected(back[0], 2).await?;
    let view =
        jobs::run(&mut world.cluster.client(back[0]), &jobs::for_all("test.ping", &[]), SETTLE)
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
    let mut world = World::up(3, 2).await?;
    let loot = steal(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let name = world.cluster.fleet.masters[STOLEN].name.clone();
    let removed = world.saltern(&[0], &["cluster", "remove", &name, "--yes"])?;
    ensure!(removed.status.success(), "{}", said(&removed));

    world.kill_master(STOLEN)?;
    heard(&world).await?;

    // The shipped commands want the root key, and that of another cluster does not do.
    let status =
        world.cluster.client(0).get::<ClusterStatus>("/v1/cluster/status", "").await?.value;
    let dir = loot.display().to_string();
    let own = world.dir.path().join("own.key").display().to_string();
    let cluster = status.cluster.to_string();
    let secret = world.cluster.fleet.root_key()[3].clone();
    let elsewhere = world.dir.path().join("elsewhere").display().to_string();
    let init = ["init", "--data-dir", &elsewhere, "--root-key", &own, "--passphrase-file", &secret];
    let bootstrapped = master_command(&world, STOLEN, &init)?;
    ensure!(bootstrapped.status.success(), "{}", said(&bootstrapped));

    let apply = ["recover", "apply", "--confirm", &cluster, "--data-dir", &dir, "--root-key", &own];
    let refused =
        master_command(&world, STOLEN, &[&apply[..], &["--passphrase-file", &secret]].concat())?;
    ensure!(
        refused.status.code() == Some(77) && said(&refused).contains("nothing changed"),
        "{}",
        said(&refused)
    );

    gets_nothing(&mut world, &loot, &[0, 1], 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_recovery_gets_nothing() -> anyhow::Result<()> {
    let mut world = World::up(3, 2).await?;
    let loot = steal(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let status =
        world.cluster.client(0).get::<ClusterStatus>("/v1/cluster/status", "").await?.value;
    for number in 0..3 {
        world.kill_master(number)?;
    }

    let words = ["recover", "apply", "--confirm", &status.cluster.to_string()].map(str::to_owned);
    let words: Vec<String> = words.into_iter().chain(world.cluster.fleet.root_key()).collect();
    let applied = master_command(&world, 0, &words.iter().map(String::as_str).collect::<Vec<_>>())?;
    ensure!(applied.status.success(), "{}", said(&applied));

    world.start_master(0)?;
    world.cluster.wait_for_serving(0, SETTLE).await?;
    world.cluster.wait_for_connected(0, 1).await?;
    heard(&world).await?;
    let secret = |dir: &Path| std::fs::read(dir.join("state.secret"));
    ensure!(
        secret(&loot)? != secret(&world.cluster.fleet.masters[0].data())?,
        "the thief has the state secret"
    );

    // It is the one in force: join tokens are derived from that.
    world.cluster.join_token(1).await?;
    gets_nothing(&mut world, &loot, &[0], 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_disk_from_before_a_restore_gets_nothing() -> anyhow::Result<()> {
    let mut world = World::up(3, 2).await?;
    let loot = steal(&mut world).await?;
    world.cluster.fleet.minions[1].process.take().context("it runs")?.kill();
    let archive = world.dir.path().join("backup.archive");
    save(&world, &[0], &archive)?;
    for number in 0..3 {
        world.kill_master(number)?;
    }

    std::fs::remove_dir_all(world.cluster.fleet.masters[0].data())?;
    restore(&world, 0, &archive)?;
    world.start_master(0)?;
    world.cluster.wait_for_serving(0, SETTLE).await?;
    world.cluster.wait_for_connected(0, 1).await?;
    heard(&world).await?;
    gets_nothing(&mut world, &loot, &[0], 1).await
}
