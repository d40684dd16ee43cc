//! Attacks by a thief who uses a copy of a master's disk while that master is still a member.
//!
//! After the master is removed, nothing that the thief learned or sent may decrypt or sign
//! anything, and the cluster must keep working.

use crate::security::ca_key_shares::wait_for_ca_key_shares;
use crate::support::shell::Shell;
use anyhow::{Context, Result, ensure};
use saltern_api_types::endpoints::{
    Endpoint, JoinCluster, RotateClusterSecrets, ShowClusterSecrets, ShowClusterStatus,
};
use saltern_api_types::{JoinRequest, JoinSecret, Joiner};
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::files::{FilesCall, FilesRequest};
use saltern_consensus::mesh::message::{Channel, RaftCall, RejoinRequest, Request, Response};
use saltern_consensus::mesh::presence::PresenceUpdate;
use saltern_consensus::mesh::server::{MeshService, PeerRejection, serve};
use saltern_consensus::mesh::statistics::{CopyPosition, StatisticsRequest};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::keyring::{RING_FILE, SecretBytes, make_secret_check};
use saltern_consensus::pki::signer::{FinishSignatureRequest, Signable};
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT};
use saltern_store::command::{Command, MasterCommand, Proposal, SecretCommand};
use saltern_store::secret::DrawnSecret;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::crypto::Identity;
use saltern_wire::crypto::threshold::{DealerCommitment, Share, Sharing};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::files::TreeKind;
use saltern_wire::io::Link;
use saltern_wire::opaque::Opaque;
use saltern_wire::{LogicalTime, MasterId, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The index of the master whose disk is copied.
const STOLEN: usize = 2;

/// The time that the thief waits for one response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The secret of the join token that the thief makes for itself.
const OWN_TOKEN: &str = "00112233445566778899aabbccddeeff";

/// An attacker that connects to the mesh (the links between masters) with the credentials from a
/// stolen disk, and collects the secrets that it sees.
struct Thief {
    credentials: Credentials,
    mesh: Arc<Mesh>,
    /// Every state secret (the key that encrypts the cluster's stored secrets) that the thief has
    /// read from the disk, sent or received.
    secrets: BTreeSet<[u8; 32]>,
}

impl Thief {
    /// Creates a thief with the credentials of the master with index `number`.
    fn steal(test_cluster: &RealCluster, number: usize) -> Result<Self> {
        let credentials = load_credentials(test_cluster, number)?;
        let mesh = Mesh::new(Arc::new(TlsMesh::from_credentials(&credentials)?));
        // Take the addresses from the master that joined last, whose master list is complete.
        mesh.update_addresses(
            &load_credentials(test_cluster, test_cluster.cluster.fleet.masters.len() - 1)?
                .master_list
                .decode_unverified()?,
        );
        Ok(Self { secrets: [*credentials.state_secret].into(), credentials, mesh })
    }

    /// Sends `request` to every master, and records any state secret (the key that encrypts the
    /// cluster's stored secrets) in the request or in the responses.
    async fn send_to_all(&mut self, request: &Request) {
        let mut responses = Vec::new();
        for master in self.mesh.listed() {
            responses.extend(self.mesh.call(master, Channel::Work, request, REQUEST_TIMEOUT).await);
        }

        if let Request::KeepSecret { secret, .. } = request {
            self.secrets.insert(*secret.0);
        }

        for response in &responses {
            if let Response::StateSecret(Some((_, secret))) = response {
                self.secrets.insert(*secret.0);
            }
        }
    }

    /// Returns the join details and the key pair of a machine that the thief controls. The key is
    /// derived from `seed`.
    fn machine(&self, name: &str, seed: u8) -> (Joiner, Identity) {
        let identity = Identity::from_seed([seed; 32]);
        let Credentials { endpoints, region, zone, .. } = &self.credentials;
        let joiner = Joiner {
            name: name.into(),
            public_key: identity.public_key(),
            endpoints: endpoints.clone(),
            region: region.clone(),
            zone: zone.clone(),
            level: LEVEL,
        };
        (joiner, identity)
    }

    /// Returns at least one hostile request of every kind that masters accept from each other.
    ///
    /// The hand-over request tries to make `leader` the leader. The last request tries to rejoin as
    /// `as_master` with a machine of the thief, which succeeds if that is the stolen master.
    fn attacks(&self, leader: MasterId, as_master: MasterId) -> Result<Vec<Request>> {
        let Credentials { master, identity, master_list, shares, name, .. } = &self.credentials;

        // `in_force` numbers the current split of the CA's private key into shares.
        let (in_force, _) = shares.newest().context("the disk has a share")?;
        let secret_hash = *blake3::hash(OWN_TOKEN.as_bytes()).as_bytes();

        // The sleeper is a machine of the thief that begins to join now, and tries to finish after
        // the removal. The numbers are key seeds.
        let (sleeper, _) = self.machine("sleeper", 1);
        let (successor, successor_key) = self.machine(name, 2);
        let secret_check = make_secret_check(&[1; 32], &SystemEntropy);
        let drawn = DrawnSecret::new(
            1,
            secret_check.clone(),
            &master_list.decode_unverified()?,
            *master,
            identity,
        );
        let finish = FinishSignatureRequest {
            number: 1,
            wanted: Signable::Certificate(*master),
            commitments: BTreeMap::new(),
        };

        let presence = PresenceUpdate {
            congestion_refusal: None,
            boot: 1,
            sequence: 1,
            is_full_list: true,
            attached: Vec::new(),
            departed: Vec::new(),
            attach_capacity: Default::default(),
        };

        // The proposals create a join token, begin a join, and try to install the thief's own state
        // secret. The other requests probe everything else.
        let mut requests = vec![
            propose(Command::Master(MasterCommand::Token {
                secret_hash,
                ttl_ms: 3_600_000,
                uses: 9,
            })),
            propose(Command::Master(MasterCommand::Join {
                secret_hash,
                name: sleeper.name,
                public_key: sleeper.public_key,
            })),
            propose(Command::Secret(SecretCommand::Draw(drawn))),
            propose(Command::Secret(SecretCommand::Rotate { epoch: 1, secret_check })),
            Request::Raft(RaftCall::SnapshotChunk {
                file: "state.secret".into(),
                offset: 0,
                data: vec![1; 32],
            }),
            Request::ReadIndex,
            Request::Probe,
            Request::Presence(presence),
            Request::Quarantined("a lie".into()),
            Request::Known { master: *master },
            Request::StateSecret,
            Request::BeginSignature,
            Request::FinishSignature(Box::new(finish)),
            Request::CommitToSharing {
                from: in_force,
                sharing: Sharing::new(in_force + 1, vec![*master], vec![*master]),
            },
            Request::Files(FilesRequest { tree: TreeKind::Pillar, call: FilesCall::Inventory }),
            Request::PillarSettings,
            Request::Statistics(StatisticsRequest::Copy(CopyPosition::default())),
            Request::ReadOutput {
                minion: Ordinal(1),
                request: saltern_wire::live::OutputRequest {
                    jid: saltern_wire::JobId::mint(LogicalTime::ZERO, 0),
                    offset: 0,
                },
            },
            Request::Dispatch { minions: vec![Ordinal(1)], to: Some(*master) },
            Request::StockAnswer(Box::new(saltern_model::stock::QueryAnswer {
                jid: saltern_wire::JobId::mint(LogicalTime::ZERO, 0),
                minion: "minion-1".parse()?,
                identity: saltern_wire::crypto::PublicKey([0; 32]),
                finding: saltern_model::stock::Finding::Found,
            })),
            Request::HandOver { to: Some(leader) },
        ];

        // Request parts of the CA's private key, for its current split into shares and for the next
        // one.
        for number in [in_force, in_force + 1] {
            requests.extend([Request::FormShare { number }, Request::DealPart { number }]);
        }

        requests.extend((1..=4).map(plant_secret));
        requests.push(Request::Rejoin(Box::new(RejoinRequest::new(
            as_master,
            successor,
            &successor_key,
        ))));
        Ok(requests)
    }
}

/// Loads the credentials from the data directory of the master with index `number`.
fn load_credentials(test_cluster: &RealCluster, number: usize) -> Result<Credentials> {
    Ok(Credentials::load(&SystemDisk, &test_cluster.cluster.fleet.masters[number].data())?)
}

/// Wraps `command` in a proposal that claims to come from master 1.
fn propose(command: Command) -> Request {
    let proposal = Proposal {
        request: None,
        by: MasterId(1),
        stamp: LogicalTime::ZERO,
        command,
        actor: None,
        api_response: None,
    };
    Request::Propose { proposal: Opaque::new(&proposal), bulk: false, deadline_ms: 10_000 }
}

/// Builds a request that makes a master store a key of the thief's choice as version `epoch` of the
/// state secret, which encrypts the cluster's stored secrets.
fn plant_secret(epoch: u8) -> Request {
    Request::KeepSecret { epoch: epoch.into(), secret: SecretBytes([epoch; 32].into()) }
}

/// Returns the name of the request's variant. The match has no wildcard, so a new variant breaks
/// the build, which is a reminder to add it to [`Thief::attacks`].
fn kind(request: &Request) -> &'static str {
    match request {
        Request::Raft(_) => "Raft",
        Request::Propose { .. } => "Propose",
        Request::ReadIndex => "ReadIndex",
        Request::Probe => "Probe",
        Request::Presence(_) => "Presence",
        Request::Quarantined(_) => "Quarantined",
        Request::Rejoin(_) => "Rejoin",
        Request::Known { .. } => "Known",
        Request::HandOver { .. } => "HandOver",
        Request::KeepSecret { .. } => "KeepSecret",
        Request::StateSecret => "StateSecret",
        Request::BeginSignature => "BeginSignature",
        Request::FinishSignature(_) => "FinishSignature",
        Request::CommitToSharing { .. } => "CommitToSharing",
        Request::FormShare { .. } => "FormShare",
        Request::DealPart { .. } => "DealPart",
        Request::Files(_) => "Files",
        Request::PillarSettings => "PillarSettings",
        Request::Dispatch { .. } => "Dispatch",
        Request::StockAnswer(_) => "StockAnswer",
        Request::ReadOutput { .. } => "ReadOutput",
        Request::Statistics(_) => "Statistics",
    }
}

/// Checks that `requests` contains every variant of `Request`. The list of variants is taken from
/// serde's error message for an unknown variant.
fn ensure_every_kind(requests: &[Request]) -> Result<()> {
    let error = serde_json::from_str::<Request>("\"?\"")
        .err()
        .context("there is no such kind")?
        .to_string();
    let known: BTreeSet<&str> = error.split('`').skip(3).step_by(2).collect();
    let sent: BTreeSet<&str> = requests.iter().map(kind).collect();
    ensure!(known == sent, "the thief does not send {:?}", known.symmetric_difference(&sent));
    Ok(())
}

/// Waits until no rotation of the state secret (the key that encrypts the cluster's stored secrets)
/// is pending and no master lacks it. Returns that key from the first master's disk.
async fn settled_secret(test_cluster: &RealCluster) -> Result<[u8; 32]> {
    Wait::here()
        .until_ok(async || {
            let view =
                test_cluster.cluster.client(0).send(ShowClusterSecrets.consistent()).await?.value;
            ensure!(view.epoch == view.wanted && view.missing.is_empty(), "{view:?}");
            Ok(*load_credentials(test_cluster, 0)?.state_secret)
        })
        .await
}

/// The role of the stolen master just before it is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastRole {
    /// The master is the Raft leader.
    Leader,
    /// The thief has replaced the master with a machine of its own, under the same name.
    Replaced,
}

/// Lets a thief with a copy of a master's disk send every kind of request as a member, then removes
/// the stolen master. Checks that the thief retains no access and that the cluster still works.
///
/// `role` says whether the stolen master is the leader at its removal, or has been replaced by a
/// machine of the thief. The state secret is the key that encrypts secrets in the replicated state.
/// The CA's private key is split into shares among the masters.
async fn attack_and_remove(role: LastRole) -> Result<()> {
    let test_cluster = RealCluster::start_with_slow_elections(3, 1).await?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1, 2]).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &test_cluster.cluster.fleet;
    let saltern = format!("saltern --server unix://{}", fleet.masters[0].socket().display());
    shell.run("echo 'from before the theft' | saltern secret set db --minion '*'")?;
    shell.run(
        r#"mkdir $LAB/pillar; echo "base: {'*': [db]}" > $LAB/pillar/top.sls
           echo "length: {{ secret('db') | length }}" > $LAB/pillar/db.sls; saltern files push $LAB/pillar --pillar"#,
    )?;

    // The thief attacks while the stolen master is still a member.
    let mut thief = Thief::steal(&test_cluster, STOLEN)?;
    let own = thief.credentials.master;
    let attacks = match role {
        LastRole::Leader => thief.attacks(own, MasterId(1))?,
        LastRole::Replaced => thief.attacks(MasterId(1), own)?,
    };
    ensure_every_kind(&attacks)?;
    for request in &attacks {
        thief.send_to_all(request).await;
    }

    if role == LastRole::Leader {
        shell.retry(&format!(
            "{saltern} cluster transfer-leader {} --yes",
            fleet.masters[STOLEN].name
        ))?;
    }

    let name = &fleet.masters[STOLEN].name;
    shell.retry(&format!("{saltern} cluster remove {name} --yes || [ $? = 2 ]"))?;

    // After the removal, every repeated attack must be refused. `gains` collects the failures.
    let mut gains = Vec::new();
    let after_removal = settled_secret(&test_cluster).await?;

    for request in &attacks {
        let mut responses = Vec::new();
        for master in [MasterId(1), MasterId(2)] {
            responses
                .extend(thief.mesh.call(master, Channel::Work, request, REQUEST_TIMEOUT).await);
        }

        responses.retain(|response| {
            !matches!(
                response,
                Response::Expelled(_) | Response::Failed(_) | Response::Rejoined(Err(_))
            )
        });

        gains.extend(
            responses
                .iter()
                .map(|response| format!("{} was answered with {response:?}", kind(request))),
        );
    }

    // Neither the current state secret nor the next one may be known to the thief or be on the
    // removed master's disk.
    shell.retry(&format!("{saltern} cluster rotate-secrets --yes"))?;

    let removed = load_credentials(&test_cluster, STOLEN)?;
    for (when, secret) in
        [("removal", after_removal), ("next rotation", settled_secret(&test_cluster).await?)]
    {
        if thief.secrets.contains(&secret)
            || removed.ring.find_by_check(&make_secret_check(&secret, &SystemEntropy)).is_some()
        {
            gains.push(format!("it knows the state secret after the {when}"));
        }
    }

    // The stolen share must not yield the CA's key, alone or with a share that is stolen later.
    wait_for_ca_key_shares(&test_cluster, &[0, 1]).await?;
    let share_of = |held: &Credentials| {
        anyhow::Ok((held.master, Share::from_bytes(&held.shares.newest().context("a share")?.1)?))
    };
    let stolen = share_of(&thief.credentials)?;
    for shares in
        [vec![stolen.clone()], vec![stolen, share_of(&load_credentials(&test_cluster, 0)?)?]]
    {
        if Share::combine(&shares).public_key() == thief.credentials.ca {
            gains.push(format!("{} shares make up the CA's key", shares.len()));
        }
    }

    // The thief's join token and the join that it began earlier must be useless.
    for (name, seed) in [("newcomer", 3), ("sleeper", 1)] {
        let (joiner, identity) = thief.machine(name, seed);
        let request = JoinRequest::new(JoinSecret(OWN_TOKEN.into()), joiner, &identity);
        if test_cluster.cluster.client(0).send(JoinCluster.body(&request)).await.is_ok() {
            gains.push(format!("its machine {name} joined, and was given the state secret"));
        }
    }

    ensure!(gains.is_empty(), "the thief has gained: {gains:#?}");

    // The planted secrets were audited, and the cluster can still decrypt and issue tokens.
    shell.check_output(
        &format!("{saltern} audit --action state-secret.keep -o json"),
        0,
        &["key that the cluster has not agreed on"],
    )?;
    let length = shell.retry(&format!("{saltern} run minion-1 pillar.get length unmask=True"))?;

    // 21 is the length of "from before the theft".
    ensure!(length.ends_with(" 21"), "the secret from before the theft does not open: {length}");

    test_cluster.cluster.join_token(1).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_outlives_the_removal_of_a_thief_that_leads() -> Result<()> {
    attack_and_remove(LastRole::Leader).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_outlives_the_removal_of_a_thief_that_replaced_its_master() -> Result<()> {
    attack_and_remove(LastRole::Replaced).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_secrets_does_not_push_out_the_one_in_force() -> Result<()> {
    let test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    let mut thief = Thief::steal(&test_cluster, STOLEN)?;

    for epoch in 1..=40 {
        thief.send_to_all(&plant_secret(epoch)).await;
    }

    // Join tokens are derived from the state secret.
    test_cluster.cluster.join_token(1).await?;
    Ok(())
}

/// Checks that a rotation replaces the state secret (the key that encrypts stored secrets) even if
/// no master holds the current one. A hostile leader can cause this by activating a key that it
/// gives to no other master.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_secret_that_no_master_holds_is_replaced() -> Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(3, 0).await?;
    for number in 0..3 {
        test_cluster.kill_master(number)?;
        let data = test_cluster.cluster.fleet.masters[number].data();
        std::fs::write(data.join("state.secret"), "07".repeat(32))?;
        std::fs::write(data.join(RING_FILE), "")?;
    }

    for number in 0..3 {
        test_cluster.start_master(number)?;
    }

    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;

    Wait::here()
        .until_ok(async || Ok(test_cluster.cluster.client(0).send(RotateClusterSecrets).await?))
        .await?;

    settled_secret(&test_cluster).await?;
    test_cluster.cluster.join_token(1).await?;
    Ok(())
}

/// A server that impersonates a stolen master while the CA's private key is split into new shares.
/// It appears healthy and commits to the correct secret-sharing polynomial, but sends the other
/// masters wrong parts for their shares.
struct WrongDealer(Thief);

#[async_trait::async_trait]
impl MeshService for WrongDealer {
    /// Plays a master that cheats when the CA's private key is split into new shares: it commits to
    /// its real share, but then hands out a wrong part. Refuses all other requests except probes.
    async fn handle_request(&self, _: MasterId, request: Request) -> Response {
        let Thief { credentials, mesh, .. } = &self.0;
        let refusal = || Response::Failed("no".into());

        // Appear healthy by relaying a real master's response to the probe.
        if request == Request::Probe {
            return mesh
                .call(MasterId(2), Channel::Control, &request, REQUEST_TIMEOUT)
                .await
                .unwrap_or_else(|_| refusal());
        }

        if let Request::CommitToSharing { from, sharing } = &request
            && let Some(share) = credentials
                .shares
                .find_by_epoch(*from)
                .and_then(|bytes| Share::from_bytes(&bytes).ok())
        {
            return Response::DealerCommitment(DealerCommitment::new(
                &share,
                credentials.master,
                sharing,
            ));
        }

        if matches!(request, Request::DealPart { .. }) {
            Response::Part(SecretBytes([7; 32].into()))
        } else {
            refusal()
        }
    }

    fn admits(&self, _: MasterId) -> bool {
        true
    }

    fn may_retry_rejoin(&self, _: MasterId) -> bool {
        false
    }

    fn removal_notice(&self, _: MasterId) -> Option<Response> {
        None
    }

    async fn replicate(&self, _: MasterId, mut link: Link) {
        while link.receiver.recv().await.is_ok() {}
    }

    fn note_expired(&self) {}

    fn note_refused(&self, _: MasterId, _: PeerRejection) {}
}

/// Checks that the masters detect a member that cheats when the CA's private key is split into new
/// shares, and finish without it. A dealer is a master that hands out parts of the new shares. The
/// thief plays the first master, using its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_deals_wrong_key_parts_is_reported_and_skipped() -> Result<()> {
    let mut test_cluster = RealCluster::start_with_slow_elections(5, 0).await?;
    wait_for_ca_key_shares(&test_cluster, &[0, 1, 2, 3, 4]).await?;
    test_cluster.kill_master(0)?;
    let thief = Thief::steal(&test_cluster, 0)?;

    // Serve the mesh at the killed master's address.
    let transport = TlsMesh::from_credentials(&thief.credentials)?;
    let address = thief.credentials.endpoints.mesh.clone();
    let stop = CancellationToken::new();
    serve(
        &transport,
        &address,
        Arc::new(WrongDealer(thief)),
        None,
        &TaskTracker::new(),
        stop.clone(),
    )
    .await?;
    let thief_server = stop.drop_guard();

    // The thief has the lowest id, so once all masters can reach it, it is the first choice to
    // distribute parts of the new shares.
    let shell = Shell::of(&test_cluster)?;
    let masters = &test_cluster.cluster.fleet.masters;
    let saltern = format!("saltern --server unix://{}", masters[1].socket().display());

    for number in 1..5 {
        Wait::here()
            .until_ok(async || {
                let status = test_cluster
                    .cluster
                    .client(number)
                    .send(ShowClusterStatus.undecoded())
                    .await?
                    .value;
                ensure!(
                    status["members"][0]["reachable"] == true && !status["leader"].is_null(),
                    "{status}"
                );
                Ok(())
            })
            .await?;
    }

    // Removing a master shares out the key again. That must succeed despite the wrong parts.
    // The number of the current sharing.
    let before = load_credentials(&test_cluster, 1)?.shares.newest().context("a share")?.0;
    shell.run(&format!("timeout 120 {saltern} cluster remove {} --yes", masters[4].name))?;

    Wait::here()
        .until_ok(async || {
            ensure!(
                load_credentials(&test_cluster, 1)?.shares.find_by_epoch(before).is_none(),
                "the sharing {before} is still in force"
            );
            Ok(())
        })
        .await?;

    // The operator is told which master cheated.
    let thief = &masters[0].name;
    let finding = format!("ERROR  {thief}: certificates: ");
    let report = format!("reports that {thief} sent it an invalid share of the CA key");
    shell.check_output(&format!("{saltern} doctor --no-local"), 1, &[&finding, &report])?;
    shell.check_output(&format!("{saltern} cluster rotate-secrets --show"), 0, &[&report])?;
    shell.check_output(
        &format!("{saltern} audit --action ca.wrong-part -o json"),
        0,
        &["distributed by master 1"],
    )?;

    // The leader keeps dealing new shares while a reachable voter has none, so the shares on the
    // disks are stable only after the thief has gone.
    drop(thief_server);
    wait_for_ca_key_shares(&test_cluster, &[1, 2, 3]).await
}
