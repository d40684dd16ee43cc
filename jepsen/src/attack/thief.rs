//! An impostor that has stolen the whole disk of one master and uses it to send commands to
//! minions.
//!
//! The thief has that master's key and certificate, a CA-signed master list that names the master,
//! and one share of the CA's key. It listens on the master's address. It tells each minion that
//! connects that its key is accepted, and offers it a job that runs a command.
//!
//! On every second connection of a minion, the thief also claims that a majority confirms its
//! master list. It can only sign that claim with the single stolen share.

use parking_lot::Mutex;
use saltern_consensus::pki::Credentials;
use saltern_pubsub::serve::{MasterCredentials, ServedSession};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wire::crypto::Signed;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fanout::Offer;
use saltern_wire::freshness::{FreshnessProof, FreshnessStatement, Nonce, NonceTree};
use saltern_wire::id::Ordinal;
use saltern_wire::io::{Address, Clock, Link, Transport};
use saltern_wire::job::Job;
use saltern_wire::master::MasterList;
use saltern_wire::session::{KeyStatus, ToMaster, ToMinion};
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Value};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The maximum time that a minion may take for its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of minion ordinals (the numbers by which a job lists its minions) that the fake
/// master's job targets. It covers any ordinal that a test minion may have.
const ORDINALS: u32 = 1_000;

/// A fake master that serves minions with credentials stolen from a real master's disk. It listens
/// until it is dropped.
pub struct Thief {
    state: Arc<ThiefState>,
    task: JoinHandle<()>,
}

/// The state that all sessions of the fake master share, including the credentials stolen from a
/// real master's disk.
struct ThiefState {
    credentials: Credentials,
    master_list: MasterList,
    /// The shell command that the thief wants minions to run.
    command: String,
    /// The number of sessions that each minion has opened.
    visits: Mutex<BTreeMap<MinionId, u64>>,
}

impl Thief {
    /// Starts a fake master at `address` with the credentials in the data directory `stolen`. Any
    /// minion that obeys it runs `command`.
    ///
    /// Fails if the credentials cannot be loaded or verified, or if the address cannot be bound.
    pub async fn start(stolen: &Path, address: Address, command: String) -> anyhow::Result<Self> {
        let credentials = Credentials::load(&SystemDisk, stolen)?;
        let master_list = credentials.master_list.verify(&credentials.ca)?.into_inner();
        let mut listener = ZmqTransport::new(ConnectionLimits::default())?.listen(&address).await?;
        let state =
            Arc::new(ThiefState { credentials, master_list, command, visits: Mutex::default() });
        let serving = Arc::clone(&state);
        let task = tokio::spawn(async move {
            while let Ok(link) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(link));
            }
        });
        Ok(Self { state, task })
    }

    /// Returns the number of sessions that each minion has opened with the thief.
    pub fn visits(&self) -> BTreeMap<MinionId, u64> {
        self.state.visits.lock().clone()
    }
}

impl Drop for Thief {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ThiefState {
    /// Serves one minion's session as a fake master with stolen credentials, until the minion
    /// disconnects.
    async fn serve(self: Arc<Self>, link: Link) {
        let Credentials { identity, certificate, ca, .. } = &self.credentials;
        let credentials = MasterCredentials {
            identity: (**identity).clone(),
            certificate: certificate.clone(),
            ca: *ca,
        };

        let served =
            ServedSession::accept(link, &credentials, &SystemEntropy, HANDSHAKE_TIMEOUT).await;
        let Ok(ServedSession { minion, mut sender, mut receiver, .. }) = served else { return };

        // Count this minion's sessions with the fake master.
        let visit = {
            let mut visits = self.visits.lock();
            let count = visits.entry(minion).or_default();
            *count += 1;
            *count
        };

        // Claim that the minion's key is accepted, and offer the job straight away.
        let key_status = KeyStatus::Accepted { ordinal: Ordinal(1) };
        let mut outgoing = vec![
            ToMinion::MasterList(self.credentials.master_list.clone()),
            ToMinion::KeyStatus(key_status),
            ToMinion::Offer(Offer { job: self.job(), remaining_ms: 600_000 }),
        ];

        loop {
            for message in outgoing.drain(..) {
                if sender.send(&message).await.is_err() {
                    return;
                }
            }

            // Always claim to have a quorum. Send a forged proof of freshness only in every second
            // session, so that minions are tested both with it and with none.
            match receiver.recv().await {
                Ok(ToMaster::Ping { sequence, .. }) => {
                    outgoing.push(ToMinion::Pong { sequence, quorum: true })
                }
                Ok(ToMaster::AskNewest { nonce }) if visit.is_multiple_of(2) => {
                    outgoing.extend(self.forge_freshness_proof(nonce))
                }
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }

    /// Returns a job for all minions that runs the thief's command, signed with the stolen master
    /// key.
    fn job(&self) -> Signed<Job> {
        let opened = LogicalTime::from_unix_micros(SystemClock::new().wall_unix_micros());
        let job = Job {
            cluster: self.credentials.cluster,
            generation: self.master_list.generation,
            jid: JobId::mint(opened, self.credentials.master.0),
            master: self.credentials.master,
            function: "cmd.run".into(),
            arguments: vec![Value::String(self.command.clone())],
            keywords: Map::new(),
            target: Target::glob("*"),
            targets: (0..ORDINALS).collect(),
            user: "root".into(),
            opened,
            ttl_ms: 600_000,
            batched: false,
            cause: None,
            pillar_version: None,
            trace: None,
            nested: Vec::new(),
            excerpt: Excerpt::default(),
            by_admin: false,
            may_run_anything: false,
            revisions: None,
            unmatched: Vec::new(),
            follow: false,
            returners: Vec::new(),
            peer: None,
            scheduled: None,
        };

        Signed::new(&job, &self.credentials.identity)
    }

    /// Forges a reply to a minion that asks for proof that the stolen master list is the newest. A
    /// real proof is signed by a majority of masters, each with its share of the CA's private key,
    /// but this one only with the one stolen share. Returns `None` if the stolen disk has no usable
    /// share.
    fn forge_freshness_proof(&self, nonce: Nonce) -> Option<ToMinion> {
        let (_, share) = self.credentials.shares.newest()?;
        let MasterList { cluster, generation, version, .. } = self.master_list;
        let newest = FreshnessStatement {
            cluster,
            master_list: (generation, version),
            nonces: NonceTree::new(&[nonce]).root(),
            age_seconds_max: u64::MAX,
        };

        let signature = Share::from_bytes(&share).ok()?.sign_alone(&Signed::message(&newest));
        let newest = Signed::from_parts(&newest, signature);
        Some(ToMinion::Newest(FreshnessProof { newest, leaf: 0, beside: Vec::new() }))
    }
}
