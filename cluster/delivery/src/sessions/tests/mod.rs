//! The test harness for sessions.
//!
//! Its masters run the real sessions, publishing and presence. They use an in-memory network and a
//! replicated state without Raft. Its minions are scripted by the tests and speak the real
//! protocol.

mod batches;
mod delivery;
mod events;
mod hostile;
mod jobs;
mod keys;
mod last_good;
mod link;
mod liveness;
mod output;
mod packages;
mod peers;
mod probes;
mod quota;
mod scheduled_runs;
mod standby;
mod statistics;
mod storm;
mod targets;
mod template_answers;
mod without_fanout;

use super::*;
use crate::presence::PeerChannel;
use crate::publish;
use crate::submit::Jobs;
use crate::watch::Watch;
use saltern_api_types::SubmitJobRequest;
use saltern_consensus::mesh::presence::{PresenceAck, PresenceUpdate};
use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, ca, certificate, master_key};
use saltern_model::settings::Settings;
use saltern_pubsub::call::{MinionCredentials, Session as Dialled};
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::subscriber::Subscriber;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wire::crypto::Identity;
use saltern_wire::enrolment::EnrolmentProof;
use saltern_wire::fanout::Offer;
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Fanout, Transport};
use saltern_wire::session::ToMaster;
use saltern_wire::session::{Call, CallError, CallResponse, FanoutGrant, SessionRole};
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogIndex, MasterId, RequestId};
use std::collections::BTreeMap;
use tokio_util::sync::DropGuard;

/// A test master that serves sessions, but runs no Raft, mesh or API.
pub(super) struct Master {
    pub(super) consensus: MemoryReplica,
    pub(super) sessions: Sessions,
    pub(super) presence: Presence,
    pub(super) jobs: Jobs,
    pub(super) watch: Watch,
    pub(super) rejections: Arc<RejectionLog>,
    /// Whether the frames that this master publishes on its fan-out are dropped.
    pub(super) lossy: Arc<AtomicBool>,
    stop: DropGuard,
}

/// A fan-out that drops all published frames while `losing` is set.
struct LossyFanout {
    inner: Arc<dyn Fanout>,
    losing: Arc<AtomicBool>,
}

impl Fanout for LossyFanout {
    fn publish(&self, frame: bytes::Bytes) {
        if !self.losing.load(Ordering::Relaxed) {
            self.inner.publish(frame);
        }
    }

    fn admit(&self, capability: saltern_wire::io::Capability) {
        self.inner.admit(capability);
    }

    fn revoke(&self, capability: saltern_wire::io::Capability) {
        self.inner.revoke(capability);
    }

    fn subscribers(&self) -> usize {
        self.inner.subscribers()
    }

    fn address(&self) -> Address {
        self.inner.address()
    }
}

/// A test cluster of masters on an in-memory network. Dropping it stops the masters.
pub(super) struct SessionTestCluster {
    pub(super) network: MemoryNetwork,
    pub(super) masters: Vec<Master>,
    /// The number of jobs submitted so far, from which request ids are derived.
    requests: std::cell::Cell<u8>,
}

/// A peer channel that delivers presence updates by a direct call. It holds the presence of every
/// master and the id of the sender.
struct DirectPeerChannel(Arc<Mutex<BTreeMap<MasterId, Presence>>>, MasterId);

#[async_trait::async_trait]
impl PeerChannel for DirectPeerChannel {
    async fn send_presence(&self, to: MasterId, update: PresenceUpdate) -> Option<PresenceAck> {
        let to = self.0.lock().get(&to).cloned()?;
        Some(to.handle_update(self.1, update))
    }
}

impl SessionTestCluster {
    pub(super) async fn new(masters: u64) -> Self {
        Self::with_settings(masters, Settings::default()).await
    }

    pub(super) async fn with_settings(masters: u64, settings: Settings) -> Self {
        Self::with_connection_limit(masters, settings, u64::MAX).await
    }

    /// Starts a test cluster in which each master's ZMTP proxy allows `connections_max`
    /// connections.
    pub(super) async fn with_connection_limit(
        masters: u64,
        settings: Settings,
        connections_max: u64,
    ) -> Self {
        let network = MemoryNetwork::new();
        let replicas = MemoryReplica::bootstrap_with(masters, settings);
        let peers = Arc::default();
        let mut started = Vec::new();
        for consensus in replicas {
            started.push(start_master(&network, consensus, &peers, connections_max).await);
        }
        Self { network, masters: started, requests: std::cell::Cell::new(0) }
    }

    /// Submits a `test.ping` job for the glob `target` at the master with the given index, and
    /// returns its jid.
    pub(super) async fn submit(&self, master_index: usize, target: &str, ttl_ms: u64) -> JobId {
        self.requests.set(self.requests.get() + 1);
        let request = RequestId::from_bytes([self.requests.get(); 16]);
        let submit = submission(target, Some(ttl_ms));
        self.masters[master_index]
            .jobs
            .submit(submit, "root", request)
            .await
            .expect("a good job")
            .0
            .jid
    }

    /// Connects the minion `name` to the master with the given index and sends `Attach`, without
    /// reading any reply.
    pub(super) async fn attach(&self, master_index: usize, name: &str) -> Minion {
        Minion::attach(&self.network, master_index, name, key_of(name), 1).await
    }

    /// Accepts the key of the minion `name` if necessary, attaches the minion to the master with
    /// the given index, and waits for its permission to subscribe to broadcasts.
    pub(super) async fn join(&self, master_index: usize, name: &str) -> (Minion, FanoutGrant) {
        if self.masters[0].consensus.replica().tables().ordinal_of(&id(name)).is_none() {
            self.masters[0].consensus.enrol(&id(name), &key_of(name));
        }
        let mut minion = self.attach(master_index, name).await;
        let grant = minion.wait_for_grant().await;
        (minion, grant)
    }

    /// Subscribes the minion `name` to the fan-out of the master with the given index, using
    /// `grant`.
    pub(super) async fn subscribe(
        &self,
        master_index: usize,
        name: &str,
        grant: &FanoutGrant,
    ) -> Subscriber {
        let id = u64::try_from(master_index).expect("few") + 1;
        let clock = Arc::new(self.masters[master_index].consensus.clock());
        let transport = self.network.host(name);
        Subscriber::open(&transport, grant, master_key(id).public_key(), clock)
            .await
            .expect("a good grant")
    }

    /// Returns each master's view of the minion `name`: its presence and the master to which it is
    /// attached.
    pub(super) fn presence_of(
        &self,
        name: &str,
    ) -> Vec<(saltern_api_types::Presence, Option<MasterId>)> {
        let whereabouts = self.masters.iter().map(|master| master.presence.where_is(&id(name)));
        whereabouts.map(|presence| (presence.presence, presence.master)).collect()
    }
}

/// Starts a test master on the in-memory `network`, with the services that deliver jobs to minions.
/// `consensus` stands in for Raft.
///
/// The master's presence (its record of where minions are connected) is added to `peers`, through
/// which the test masters exchange presence directly.
async fn start_master(
    network: &MemoryNetwork,
    consensus: MemoryReplica,
    peers: &Arc<Mutex<BTreeMap<MasterId, Presence>>>,
    connections_max: u64,
) -> Master {
    let number = consensus.replica().id().0;
    let io = Io {
        transport: Arc::new(network.host(format!("m{number}"))),
        clock: Arc::new(consensus.clock()),
        entropy: Arc::new(SystemEntropy),
        disk: Arc::new(SystemDisk),
    };

    let tasks = TaskTracker::new();
    let cancel = CancellationToken::new();
    let replica = consensus.replica();
    let presence = Presence::new(Arc::clone(&replica), io.clone());
    peers.lock().insert(MasterId(number), presence.clone());
    presence.start(
        Arc::new(DirectPeerChannel(Arc::clone(peers), MasterId(number))),
        &tasks,
        cancel.clone(),
    );

    // The inbox proposes what minions report to the log. The rejection log records who was turned
    // away.
    let rejections = RejectionLog::new(Arc::clone(&io.clock));
    let inbox = Inbox::start(
        Arc::clone(&replica),
        Arc::clone(&io.clock),
        Arc::clone(&rejections),
        &tasks,
        &cancel,
    );

    // Open the fan-out (the broadcast channel to minions) and the listener for sessions, on Salt's
    // usual ports. The fan-out drops its frames while a test sets `lossy`.
    let inner =
        io.transport.fanout(&Address::new(format!("m{number}"), 4505)).await.expect("a free port");
    let lossy = Arc::new(AtomicBool::new(false));
    let fanout = Arc::new(LossyFanout { inner, losing: Arc::clone(&lossy) });
    let publisher =
        Publisher::new(fanout, MasterId(number), master_key(number), Arc::clone(&io.entropy));
    let publisher = SharedPublisher::new(publisher);
    let listener =
        io.transport.listen(&Address::new(format!("m{number}"), 4506)).await.expect("a free port");

    let dependencies = SessionsDependencies {
        file_server: None,
        pillar: None,
        replica: Arc::clone(&replica),
        io: io.clone(),
        publisher: publisher.clone(),
        credentials: MasterCredentials {
            identity: master_key(number),
            certificate: certificate(number),
            ca: ca().public_key(),
        },
        presence: presence.clone(),
        inbox,
        statistics: Statistics::in_memory(Arc::clone(&io.clock)),
        rejections: Arc::clone(&rejections),
        connections_max,
    };

    let sessions = Sessions::start(dependencies, listener, &tasks, cancel.clone());
    publish::start(Arc::clone(&replica), io, publisher, sessions.clone(), &tasks, cancel.clone());

    let jobs = Jobs::signing_with(Arc::clone(&replica), CLUSTER, Arc::new(master_key(number)));
    let watch = Watch::new(replica, presence.clone(), Arc::clone(&rejections));
    Master {
        consensus,
        sessions,
        presence,
        jobs,
        watch,
        rejections,
        lossy,
        stop: cancel.drop_guard(),
    }
}

impl Master {
    /// Stops all tasks of this master.
    pub(super) fn stop(self) {
        drop(self.stop);
    }
}

/// Builds the submission of a `test.ping` job for the glob `target`.
pub(super) fn submission(target: &str, ttl_ms: Option<u64>) -> SubmitJobRequest {
    SubmitJobRequest {
        target: Target::glob(target),
        function: "test.ping".into(),
        arguments: Vec::new(),
        keywords: saltern_wire::Map::new(),
        ttl_ms,
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    }
}

pub(super) fn id(name: &str) -> MinionId {
    MinionId::new(name).expect("an id")
}

/// Returns a key pair that is derived deterministically from the minion's `name`.
pub(super) fn key_of(name: &str) -> Identity {
    Identity::from_seed(*blake3::hash(name.as_bytes()).as_bytes())
}

/// A scripted minion that sends only the messages that a test specifies.
pub(super) struct Minion {
    session: Dialled,
    sequence: u64,
}

impl Minion {
    pub(super) async fn attach(
        network: &MemoryNetwork,
        master_index: usize,
        name: &str,
        identity: Identity,
        incarnation: u64,
    ) -> Self {
        Self::attach_as(network, master_index, name, identity, incarnation, SessionRole::default())
            .await
    }

    /// Connects to the master with the given index, completes the handshake and attaches in the
    /// given `role`.
    pub(super) async fn attach_as(
        network: &MemoryNetwork,
        master_index: usize,
        name: &str,
        identity: Identity,
        incarnation: u64,
        role: SessionRole,
    ) -> Self {
        Self::attach_with_proof(network, master_index, name, identity, incarnation, role, None)
            .await
    }

    /// Does the same as [`Self::attach_as`], and presents `token_proof`.
    pub(super) async fn attach_with_proof(
        network: &MemoryNetwork,
        master_index: usize,
        name: &str,
        identity: Identity,
        incarnation: u64,
        role: SessionRole,
        token_proof: Option<EnrolmentProof>,
    ) -> Self {
        let address = Address::new(format!("m{}", master_index + 1), 4506);
        let link = network.host(name).dial(&address).await.expect("a master listens");
        let expectation = MasterRequirements {
            ca: ca().public_key().fingerprint(),
            cluster: Some(CLUSTER),
            generation_min: 1,
        };
        let credentials = MinionCredentials { identity, minion: id(name), expectation };
        let timeout = Duration::from_secs(5);
        let mut session = Dialled::open(link, &credentials, &SystemEntropy, timeout)
            .await
            .expect("a real master");

        let attach = Attach {
            version: "1.0".into(),
            incarnation,
            master_list: None,
            facts_digest: [0; 32],
            credit: true,
            role,
            level: saltern_wire::feature_level::LEVEL,
            agent: Default::default(),
            ping_interval_ms: None,
            token_proof,
        };

        session.sender.send(&ToMaster::Attach(attach)).await.expect("it listens");
        Self { session, sequence: 0 }
    }

    pub(super) async fn send(&mut self, message: ToMaster) {
        self.session.sender.send(&message).await.expect("it listens");
    }

    /// Returns the next message from the master, or `None` if the session has ended. Panics after a
    /// minute without a message.
    pub(super) async fn next(&mut self) -> Option<ToMinion> {
        let within = Duration::from_secs(60);
        tokio::time::timeout(within, self.session.receiver.recv())
            .await
            .expect("the master sends a message within a minute")
            .ok()
    }

    /// Discards messages from the master until `extract` returns a value for one, and returns that
    /// value. Panics if the session ends first.
    pub(super) async fn wait_for<T>(&mut self, extract: impl Fn(ToMinion) -> Option<T>) -> T {
        loop {
            let message = self.next().await.expect("the session stays open");
            if let Some(value) = extract(message) {
                return value;
            }
        }
    }

    pub(super) async fn key_status(&mut self) -> KeyStatus {
        self.wait_for(|message| {
            if let ToMinion::KeyStatus(key_status) = message { Some(key_status) } else { None }
        })
        .await
    }

    pub(super) async fn wait_for_grant(&mut self) -> FanoutGrant {
        self.wait_for(
            |message| if let ToMinion::Grant(grant) = message { Some(grant) } else { None },
        )
        .await
    }

    pub(super) async fn wait_for_offer(&mut self) -> Offer {
        self.wait_for(
            |message| if let ToMinion::Offer(offer) = message { Some(offer) } else { None },
        )
        .await
    }

    /// Waits for the master's `Bye` message and returns its reason for ending the session.
    pub(super) async fn wait_for_bye(&mut self) -> String {
        self.wait_for(
            |message| if let ToMinion::Bye { reason, .. } = message { Some(reason) } else { None },
        )
        .await
    }

    /// Reads messages from the master for up to `within`, and returns `true` if none satisfies
    /// `is_match`.
    pub(super) async fn receives_none(
        &mut self,
        within: Duration,
        is_match: impl Fn(&ToMinion) -> bool,
    ) -> bool {
        let listen = async {
            while let Ok(message) = self.session.receiver.recv().await {
                if is_match(&message) {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::time::timeout(within, listen).await.is_err()
    }

    /// Pings the master and returns whether its pong reports a quorum.
    pub(super) async fn ping(&mut self) -> bool {
        self.sequence += 1;
        let sequence = self.sequence;
        self.session
            .sender
            .send(&ToMaster::Ping { sequence, round_trip_us: None })
            .await
            .expect("it listens");
        self.wait_for(|message| {
            let ToMinion::Pong { sequence: answered, quorum } = message else { return None };
            (answered == sequence).then_some(quorum)
        })
        .await
    }

    pub(super) async fn send_message(&mut self, message: ToMaster) {
        self.session.sender.send(&message).await.expect("it listens");
    }

    /// Returns the bytes of returns that the master's next credit message permits, or `None` if no
    /// such message arrives in the time `within`.
    pub(super) async fn credit(&mut self, within: Duration) -> Option<u64> {
        let credit = self.wait_for(|message| {
            if let ToMinion::Credit { bytes } = message { Some(bytes) } else { None }
        });
        tokio::time::timeout(within, credit).await.ok()
    }

    /// Sends `call` to the master, and returns the log index and the result of the reply.
    pub(super) async fn call(&mut self, call: Call) -> (LogIndex, Result<CallResponse, CallError>) {
        self.sequence += 1;
        let sequence = self.sequence;
        let call = ToMaster::Call { sequence, deadline_ms: 10_000, call };
        self.session.sender.send(&call).await.expect("it listens");

        self.wait_for(|message| {
            let ToMinion::Reply { sequence: answered, revision, result } = message else {
                return None;
            };
            (answered == sequence).then_some((revision, result))
        })
        .await
    }
}
