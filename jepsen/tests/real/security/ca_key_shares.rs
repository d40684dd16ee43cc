//! Tests of the CA's private key, which is split into shares among the masters. A member of the
//! cluster cannot obtain the other masters' shares, and a majority can still sign after masters or
//! shares were lost.

use anyhow::{Context, ensure};
use saltern_api_types::AuditPage;
use saltern_api_types::endpoints::{Endpoint, ListAudit};
use saltern_api_types::query::AuditQuery;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::keyring::{Keyring, SHARES_FILE};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_model::access::{Actor, Role};
use saltern_store::command::{
    Applied, Command, MasterCommand, Proposal, SecretCommand, SettingsCommand,
};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::opaque::Opaque;
use saltern_wire::{LogicalTime, MasterId};
use std::sync::Arc;
use std::time::Duration;

/// Loads the credentials from the data directory of the master with index `number`.
fn credentials(test_cluster: &RealCluster, number: usize) -> anyhow::Result<Credentials> {
    Ok(Credentials::load(&SystemDisk, &test_cluster.cluster.fleet.masters[number].data())?)
}

/// Waits until the shares of the CA's private key that these `masters` currently store on disk
/// combine to that key.
///
/// Fails on timeout, or if the first master's credentials cannot be read.
pub async fn wait_for_ca_key_shares(
    test_cluster: &RealCluster,
    masters: &[usize],
) -> anyhow::Result<()> {
    let ca = credentials(test_cluster, 0)?.ca;

    // A master erases its older shares once the newest is in force, so use a share only when no
    // older one is left.
    let active_share = |shares: &Keyring| {
        shares
            .newest()
            .filter(|(newest, _)| (1..*newest).all(|old| shares.find_by_epoch(old).is_none()))
    };
    let share = |number: &usize| {
        let stored = credentials(test_cluster, *number).ok()?;
        Some((stored.master, Share::from_bytes(&active_share(&stored.shares)?.1).ok()?))
    };
    let combined_key = || {
        Some(Share::combine(&masters.iter().map(share).collect::<Option<Vec<_>>>()?).public_key())
    };
    let wait = Wait::new(format!("the masters {masters:?} can sign")).within(SETTLE_TIMEOUT);
    wait.every(Duration::from_millis(100)).until(|| combined_key() == Some(ca)).await
}

/// Removes the master with index `number` from the cluster, which requires the other masters to
/// sign a new master list.
async fn remove(test_cluster: &mut RealCluster, number: usize) -> anyhow::Result<()> {
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    let removed = test_cluster.saltern(
        &[0, 1],
        &["cluster", "remove", &test_cluster.cluster.fleet.masters[number].name, "--yes"],
    )?;
    ensure!(removed.status.success(), "{}", describe_output(&removed));
    Ok(())
}

/// Forwards `command` to the leader over the master-to-master connection, authenticated as the
/// master `hostile` but claiming to come from master 1. Returns the result of applying the command.
async fn forward(hostile: &Credentials, command: Command) -> anyhow::Result<Applied> {
    forward_as(hostile, None, command).await
}

/// Forwards `command` like [`forward`], and claims that `actor` has asked for it.
async fn forward_as(
    hostile: &Credentials,
    actor: Option<Actor>,
    command: Command,
) -> anyhow::Result<Applied> {
    let mesh = Mesh::new(Arc::new(TlsMesh::from_credentials(hostile)?));
    mesh.update_addresses(&hostile.master_list.decode_unverified()?);

    let proposal = Opaque::new(&Proposal {
        request: None,
        by: MasterId(1),
        stamp: LogicalTime::ZERO,
        command,
        actor,
        api_response: None,
    });

    let request = Request::Propose { proposal, bulk: false, deadline_ms: 10_000 };

    // Try each master until one accepts the proposal as leader.
    let accepted = async {
        loop {
            for master in mesh.listed() {
                if let Ok(Response::Proposed(Ok(proposed))) =
                    mesh.call(master, Channel::Work, &request, SETTLE_TIMEOUT).await
                {
                    return proposed.applied;
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    tokio::time::timeout(SETTLE_TIMEOUT, accepted).await.context("no master leads")
}

/// Checks that a compromised follower can neither obtain the private key of the cluster's CA nor
/// act under another master's id. The key is split into shares that the masters hold. Dealers are
/// the masters that hand out new shares.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hostile_follower_is_not_dealt_the_key_and_is_audited_under_its_own_number()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    let hostile = credentials(&test_cluster, 2)?;

    // Build two commands that would give the hostile master the CA's key: one makes it the only
    // holder of a share, and one replaces the CA. Both must be refused.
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
        ca: hostile.identity.public_key(),
        master_list: hostile.master_list.clone(),
    };

    for command in [Command::Secret(share), Command::Master(force_new_cluster)] {
        let refused = forward(&hostile, command).await?.err().context("it was carried out")?;
        ensure!(refused.to_string().contains("from other masters"), "{refused}");
    }

    // A feature level that no master supports would stop them all.
    let admin = Actor { name: "root".into(), role: Role::Admin, token: None };
    for (actor, reason) in [(None, "from other masters"), (Some(admin), "cannot activate")] {
        let applied = forward_as(&hostile, actor, Command::Level { level: u32::MAX }).await?;
        let refused = applied.err().context("the level was raised")?;
        ensure!(refused.to_string().contains(reason), "{refused}");
    }

    // An ordinary command is applied, but audited under the real sender's id.
    let set = SettingsCommand::Set { name: "job_ttl_ms".into(), value: 4321.into() };
    forward(&hostile, Command::Settings(set)).await??;
    let query = AuditQuery { via: Some(hostile.master.0), ..AuditQuery::default() };
    let call = ListAudit.query(&query);
    let is_audited =
        |page: &AuditPage| page.entries.iter().any(|entry| entry.target == "job_ttl_ms = 4321");
    test_cluster.cluster.wait(0, "the setting to be audited", call, is_audited).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_masters_that_remain_of_five_sign_with_two() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(5, 0).await?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1, 2, 3, 4]).await?;
    test_cluster.kill_master(3)?;
    test_cluster.kill_master(4)?;
    remove(&mut test_cluster, 3).await?;
    remove(&mut test_cluster, 4).await?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1]).await?;
    test_cluster.kill_master(2)?;
    remove(&mut test_cluster, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_lost_its_share_is_dealt_a_new_one() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1, 2]).await?;
    test_cluster.kill_master(0)?;
    std::fs::remove_file(test_cluster.cluster.fleet.masters[0].data().join(SHARES_FILE))?;
    test_cluster.start_master(0)?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1]).await?;
    test_cluster.kill_master(2)?;
    test_cluster.cluster.wait_for_voters(2).await?;
    remove(&mut test_cluster, 2).await
}
