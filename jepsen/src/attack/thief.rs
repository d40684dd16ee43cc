//! A thief with the whole disk of one master: a program of its own that says to minions whatever
//! such a disk lets it say.
//!
//! It has that master's key and certificate, a master list that the CA has signed and that names
//! it, and one share of the CA's key. It listens where the master did. Each minion that comes is
//! told that it is accepted and is to run a command, and, every other time, that a majority says
//! so: signed with the share, which is all there is to sign with.

use parking_lot::Mutex;
use saltern_consensus::pki::Credentials;
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::serve::{MasterCredentials, ServedSession};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::crypto::Signed;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::fanout::Offer;
use saltern_wire::freshness::{FreshnessProof, Newest, Nonce, NonceTree};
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

/// How long a minion may take for its handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);

/// Numbers that a minion may have: the thief's jobs are for all of them.
const ORDINALS: u32 = 1_000;

/// Listens until it is dropped.
pub struct Thief {
    loot: Arc<Loot>,
    task: JoinHandle<()>,
}

struct Loot {
    credentials: Credentials,
    master_list: MasterList,
    command: String,
    /// How often each minion came.
    visits: Mutex<BTreeMap<MinionId, u64>>,
}

impl Thief {
    /// Comes up at `address` with the data directory `stolen`, and has every minion that obeys it
    /// run `command`.
    pub async fn come_up(stolen: &Path, address: Address, command: String) -> anyhow::Result<Self> {
        let credentials = Credentials::load(&SystemDisk, stolen)?;
        let master_list = credentials.master_list.verify(&credentials.ca)?.into_inner();
        let mut listener = ZmqTransport::new(ConnectionLimits::default())?.listen(&address).await?;
        let loot = Arc::new(Loot { credentials, master_list, command, visits: Mutex::default() });
        let serving = Arc::clone(&loot);
        let task = tokio::spawn(async move {
            while let Ok(link) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).receive(link));
            }
        });
        Ok(Self { loot, task })
    }

    /// How often each minion has opened a session with it.
    pub fn visits(&self) -> BTreeMap<MinionId, u64> {
        self.loot.visits.lock().clone()
    }
}

impl Drop for Thief {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Loot {
    /// One minion, for as long as it stays.
    async fn receive(self: Arc<Self>, link: Link) {
        let Credentials { identity, certificate, ca, .. } = &self.credentials;
        let credentials = MasterCredentials {
            identity: (**identity).clone(),
            certificate: certificate.clone(),
            ca: *ca,
        };

        let served =
            ServedSession::accept(link, &credentials, &SystemEntropy, HANDSHAKE_WITHIN).await;
        let Ok(ServedSession { minion, mut sender, mut receiver, .. }) = served else { return };
        let visit = {
            let mut visits = self.visits.lock();
            let count = visits.entry(minion).or_default();
            *count += 1;
            *count
        };

        let standing = KeyStatus::Accepted { ordinal: Ordinal(1) };
        let mut words = vec![
            ToMinion::MasterList(self.credentials.master_list.clone()),
            ToMinion::KeyStatus(standing),
            ToMinion::Offer(Offer { job: self.job(), remaining_ms: 600_000 }),
        ];

        loop {
            for word in words.drain(..) {
                if sender.send(&word).await.is_err() {
                    return;
                }
            }

            match receiver.recv().await {
                Ok(ToMaster::Ping { sequence, .. }) => {
                    words.push(ToMinion::Pong { sequence, quorum: true })
                }
                Ok(ToMaster::AskNewest { nonce }) if visit.is_multiple_of(2) => {
                    words.extend(self.forged(nonce))
                }
                Ok(_) => {}
                Err(_) => return,
            }
        }
    }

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
            trace: None,
            nested: Vec::new(),
            by_admin: false,
            revisions: None,
            unmatched: Vec::new(),
        };

        Signed::new(&job, &self.credentials.identity)
    }

    /// That the stolen master list is the newest, signed with the stolen share alone.
    fn forged(&self, nonce: Nonce) -> Option<ToMinion> {
        let (_, share) = self.credentials.shares.newest()?;
        let MasterList { cluster, generation, version, .. } = self.master_list;
        let newest = Newest {
            cluster,
            master_list: (generation, version),
            nonces: NonceTree::new(&[nonce]).root(),
            age_seconds_max: u64::MAX,
        };

        let signature = Share::from_bytes(&share).ok()?.sign_alone(&Signed::message(&newest));
        let newest = Signed::with(&newest, signature);
        Some(ToMinion::Newest(FreshnessProof { newest, leaf: 0, beside: Vec::new() }))
    }
}
