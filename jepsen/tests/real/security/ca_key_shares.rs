//! The shares of the CA's key: a listed master does not get the others', and a majority signs after
//! masters or shares were lost.

use anyhow::{Context, ensure};
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::ring::{Keyring, SHARES_FILE};
use saltern_jepsen::real::{SETTLE, World, said};
use saltern_pubsub::disk::SystemDisk;
use saltern_store::command::{
    Applied, Command, MasterCommand, Proposal, SecretCommand, SettingsCommand,
};
use saltern_wire::api::AuditPage;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::{LogicalTime, MasterId};
use std::sync::Arc;
use std::time::Duration;

fn credentials(world: &World, number: usize) -> anyhow::Result<Credentials> {
    Ok(Credentials::load(&SystemDisk, &world.cluster.fleet.masters[number].data())?)
}

/// Waits until the shares in force on the disks of these masters make up the CA's key.
pub async fn wait_for_key(world: &World, masters: &[usize]) -> anyhow::Result<()> {
    let ca = credentials(world, 0)?.ca;

    // A master erases its older share once the newer one is in force.
    let only = |shares: &Keyring| {
        shares
            .newest()
            .filter(|(newest, _)| (1..*newest).all(|old| shares.candidate(old).is_none()))
    };
    let share = |number: &usize| {
        let held = credentials(world, *number).ok()?;
        Some((held.master, Share::from_bytes(&only(&held.shares)?.1).ok()?))
    };
    let key = || {
        Some(Share::combine(&masters.iter().map(share).collect::<Option<Vec<_>>>()?).public_key())
    };
    let whole = async {
        while key() != Some(ca) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SETTLE, whole)
        .await
        .with_context(|| format!("the masters {masters:?} cannot sign"))
}

/// Takes a master out, which needs a signature of the others.
async fn remove(world: &mut World, number: usize) -> anyhow::Result<()> {
    world.cluster.wait_for_serving(0, SETTLE).await?;
    let removed = world.saltern(
        &[0, 1],
        &["cluster", "remove", &world.cluster.fleet.masters[number].name, "--yes"],
    )?;
    ensure!(removed.status.success(), "{}", said(&removed));
    Ok(())
}

/// Forwards `command` to the leader with the key of `hostile`, in the name of master 1.
async fn forward(hostile: &Credentials, command: Command) -> anyhow::Result<Applied> {
    let mesh = Mesh::new(Arc::new(TlsMesh::of(hostile)?));
    mesh.learn(&hostile.master_list.peek()?);

    let proposal = Box::new(Proposal {
        request: None,
        by: MasterId(1),
        stamp: LogicalTime::ZERO,
        command,
        actor: None,
    });

    let request = Request::Propose { proposal, bulk: false, deadline_ms: 10_000 };
    let taken = async {
        loop {
            for master in mesh.listed() {
                if let Ok(Response::Proposed(Ok(proposed))) =
                    mesh.ask(master, Channel::Work, &request, SETTLE).await
                {
                    return proposed.applied;
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    tokio::time::timeout(SETTLE, taken).await.context("no master leads")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hostile_follower_is_not_dealt_the_key_and_is_audited_under_its_own_number()
-> anyhow::Result<()> {
    let mut world = World::up(3, 0).await?;
    let hostile = credentials(&world, 2)?;
    let share = SecretCommand::Share {
        dealers: vec![MasterId(1), hostile.master],
        holders: vec![hostile.master],
        number: 9,
        commitments: Vec::new(),
    };

    let force_new_cluster = MasterCommand::ForceNewCluster {
        cluster: hostile.cluster,
        ca_certificate_pem: String::new(),
        secret_check: vec![1],
        ca: Some(hostile.identity.public_key()),
        level: 1,
        master_list: hostile.master_list.clone(),
    };

    for command in [Command::Secret(share), Command::Master(force_new_cluster)] {
        let refused = forward(&hostile, command).await?.err().context("it was carried out")?;
        ensure!(refused.to_string().contains("from no other master"), "{refused}");
    }

    let set = SettingsCommand::Set { name: "job_ttl_ms".into(), value: 4321.into() };
    forward(&hostile, Command::Settings(set)).await??;
    let path = format!("/v1/audit?via={}", hostile.master);
    let noted =
        |page: &AuditPage| page.entries.iter().any(|entry| entry.target == "job_ttl_ms = 4321");
    world.cluster.wait(0, "the setting to be audited", &path, noted).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_masters_that_remain_of_five_sign_with_two() -> anyhow::Result<()> {
    let mut world = World::up(5, 0).await?;
    wait_for_key(&world, &[0, 1, 2, 3, 4]).await?;
    world.kill_master(3)?;
    world.kill_master(4)?;
    remove(&mut world, 3).await?;
    remove(&mut world, 4).await?;
    wait_for_key(&world, &[0, 1]).await?;
    world.kill_master(2)?;
    remove(&mut world, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_lost_its_share_is_dealt_a_new_one() -> anyhow::Result<()> {
    let mut world = World::up(3, 0).await?;
    wait_for_key(&world, &[0, 1, 2]).await?;
    world.kill_master(0)?;
    std::fs::remove_file(world.cluster.fleet.masters[0].data().join(SHARES_FILE))?;
    world.start_master(0)?;
    wait_for_key(&world, &[0, 1]).await?;
    world.kill_master(2)?;
    world.cluster.wait_for_voters(2).await?;
    remove(&mut world, 2).await
}
