//! A fake cluster for testing the minion. Its masters are scripted by the test and share one
//! in-memory state instead of running Raft. They normally use an in-memory network.

#![allow(dead_code, reason = "each test file uses a part of it")]

mod clock;
mod state;

pub use clock::{PausedClock, START_MS};
use parking_lot::{Mutex, MutexGuard};
use roaring::RoaringBitmap;
use saltern_minion::config::Config;
use saltern_minion::{Agent, AgentHandle, Executor, InProcess};
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::publisher::Publisher;
use saltern_pubsub::serve::{MasterCredentials, UnauthenticatedPeer};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fanout::{Broadcast, Keepalive, Offer};
use saltern_wire::freshness::{FreshnessProof, FreshnessStatement, NonceTree};
use saltern_wire::handshake::slot::Slot;
use saltern_wire::id::{LogIndex, Ordinal};
use saltern_wire::io::{Address, Disk, Io, Link, Transport};
use saltern_wire::job::{Job, Outcome, ReturnVerdict};
use saltern_wire::limits::{RETURN_PART_OVERHEAD_BYTES, RETURN_WINDOW_BYTES};
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::minion_event::NumberedEvent;
use saltern_wire::packages::PackageVerdict;
use saltern_wire::pillar::PillarPart;
use saltern_wire::run_report::RunVerdict;
use saltern_wire::session::{
    Call, CallError, CallResponse, FanoutGrant, KeyStatus, ToMaster, ToMinion,
};
use saltern_wire::statistics::StatisticsVerdict;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Value};
pub use state::{FakeClusterState, MasterFault};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

pub const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
pub const ORDINAL: Ordinal = Ordinal(5);

/// A fake cluster of scripted masters, which share one in-memory state instead of running Raft.
pub struct FakeCluster {
    pub network: MemoryNetwork,
    pub state: Arc<Mutex<FakeClusterState>>,
    /// The status of the minion's key. Masters send every change to the minion.
    pub key_status: watch::Sender<KeyStatus>,
    pub master_list: watch::Sender<Signed<MasterList>>,
    ca: Identity,
    token: CancellationToken,
    clock: SystemClock,
    /// The number of jobs created so far, which makes each job id unique.
    job_count: u64,
    wiring: TestNetwork,
}

/// The kind of network that connects the minion to the fake masters.
#[derive(Clone)]
enum TestNetwork {
    Memory(MemoryNetwork),
    /// ZeroMQ on the loopback interface. The map holds the session port and the broadcast port of
    /// each master.
    Loopback(ZmqTransport, BTreeMap<u64, (u16, u16)>),
}

impl TestNetwork {
    fn transport(&self, host: &str) -> Arc<dyn Transport> {
        match self {
            Self::Memory(network) => Arc::new(network.host(host)),
            Self::Loopback(transport, _) => Arc::new(transport.clone()),
        }
    }

    /// Returns the session address and the broadcast (fan-out) address of master `id`.
    fn addresses(&self, id: u64) -> (Address, Address) {
        match self {
            Self::Memory(_) => (Address::new(host(id), 4506), Address::new(host(id), 4505)),
            Self::Loopback(_, ports) => {
                let (session, fanout) = ports[&id];
                (Address::new("127.0.0.1", session), Address::new("127.0.0.1", fanout))
            }
        }
    }
}

/// A handle to one running fake master, through which a test sends messages to the minion.
pub struct Master {
    pub id: MasterId,
    pub identity: Identity,
    outgoing: broadcast::Sender<Outgoing>,
    token: CancellationToken,
}

/// A message that a test wants a fake master to send, and the channel to send it on.
#[derive(Clone)]
enum Outgoing {
    /// A message for every primary session, in which a minion receives jobs.
    Session(ToMinion),
    /// A message for every standby session, which a minion keeps as a spare for failover.
    Standby(ToMinion),
    /// A broadcast on the master's PUB socket.
    Fanout(Broadcast),
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        self.token.cancel();
    }
}

fn identity_of(id: u64) -> Identity {
    Identity::from_seed([10 + u8::try_from(id).expect("small"); 32])
}

fn host(id: u64) -> String {
    format!("m{id}")
}

impl FakeCluster {
    /// Creates a cluster on an in-memory network, with `masters` in its master list. No master is
    /// started yet.
    pub fn new(masters: &[u64]) -> Self {
        let network = MemoryNetwork::new();
        Self::with_network(TestNetwork::Memory(network.clone()), network, masters)
    }

    /// Creates a cluster on loopback TCP ports, so that real minion processes can attach to it.
    pub fn on_loopback(masters: &[u64]) -> Self {
        let free_port = || {
            std::net::TcpListener::bind("127.0.0.1:0")
                .expect("a port")
                .local_addr()
                .expect("bound")
                .port()
        };

        let ports = masters.iter().map(|id| (*id, (free_port(), free_port()))).collect();
        let transport = ZmqTransport::new(ConnectionLimits::default()).expect("a transport");
        Self::with_network(TestNetwork::Loopback(transport, ports), MemoryNetwork::new(), masters)
    }

    fn with_network(wiring: TestNetwork, network: MemoryNetwork, masters: &[u64]) -> Self {
        let ca = Identity::from_seed([1; 32]);
        let master_list = signed_master_list(&ca, 1, 1, masters, &wiring);
        Self {
            wiring,
            network,
            state: Arc::default(),
            key_status: watch::channel(KeyStatus::Accepted { ordinal: ORDINAL }).0,
            master_list: watch::channel(master_list).0,
            ca,
            token: CancellationToken::new(),
            clock: SystemClock::new(),
            job_count: 0,
        }
    }

    /// Locks and returns the state that the fake masters share.
    pub fn state(&self) -> MutexGuard<'_, FakeClusterState> {
        self.state.lock()
    }

    /// Replaces the master list with one that contains `masters`. Running masters send it to the
    /// minion, which orders lists by `generation` and then by `version`.
    pub fn publish_master_list(&self, generation: u64, version: u64, masters: &[u64]) {
        self.master_list.send_replace(signed_master_list(
            &self.ca,
            generation,
            version,
            masters,
            &self.wiring,
        ));
    }

    /// Builds a message with a newer master list that contains `masters`. The fake masters do not
    /// send this list unless the test tells them to.
    pub fn next_master_list(&self, masters: &[u64]) -> ToMinion {
        ToMinion::MasterList(signed_master_list(&self.ca, 1, 2, masters, &self.wiring))
    }

    /// Starts master `id` on host `m<id>`, certified by the cluster's CA.
    pub async fn master(&self, id: u64) -> Master {
        self.master_certified_by(id, &self.ca.clone()).await
    }

    /// Starts master `id` with a certificate signed by `ca`, which need not be the cluster's CA.
    pub async fn master_certified_by(&self, id: u64, ca: &Identity) -> Master {
        let identity = identity_of(id);
        let master = MasterId(id);
        let public_key = identity.public_key();
        let certificate =
            Certificate { cluster: CLUSTER, master, name: host(id), public_key, generation: 1 };
        let credentials = MasterCredentials {
            identity: identity.clone(),
            certificate: Signed::new(&certificate, ca),
            ca: ca.public_key(),
        };

        // Open the session listener and the broadcast socket.
        let transport = self.wiring.transport(&host(id));
        let (session_address, fanout_address) = self.wiring.addresses(id);
        let mut listener = transport.listen(&session_address).await.expect("listens");
        let fanout = transport.fanout(&fanout_address).await.expect("publishes");

        // Announce a wildcard address, like a real master that listens on all interfaces and cannot
        // tell by which name it was reached.
        let grant_address = Address::new("0.0.0.0", fanout_address.port());
        let publisher = Publisher::new(fanout, master, identity.clone(), Arc::new(SystemEntropy));
        let publisher = Arc::new(Mutex::new(publisher));
        let (outgoing, _) = broadcast::channel(1000);
        let token = self.token.child_token();

        let context = MasterContext {
            state: self.state.clone(),
            key_status: self.key_status.subscribe(),
            master_list: self.master_list.subscribe(),
            ca: self.ca.clone(),
            publisher: publisher.clone(),
            credentials,
            grant_address,
            id: master,
        };

        // Serve sessions and publish broadcasts until the master is killed.
        let session_token = token.clone();
        let session_outgoing = outgoing.clone();
        let listener_token = token.clone();
        tokio::spawn(async move {
            let serve = async {
                while let Ok(link) = listener.accept().await {
                    tokio::spawn(run_session(
                        context.clone(),
                        link,
                        session_outgoing.subscribe(),
                        session_token.clone(),
                    ));
                }
            };
            tokio::select! { () = listener_token.cancelled() => {}, () = serve => {} }
        });

        tokio::spawn(run_fanout(
            (self.state.clone(), master),
            publisher,
            outgoing.subscribe(),
            self.master_list.subscribe(),
            self.clock.clone(),
            token.clone(),
        ));

        Master { id: master, identity, outgoing, token }
    }

    /// Builds an unsigned job from master 1 that targets the test minion and has a new job id.
    pub fn job(&mut self, function: &str, arguments: Vec<Value>) -> Job {
        self.job_count += 1;
        let opened = LogicalTime::from_unix_micros(1_795_392_390_000_000 + self.job_count * 1000);
        let job = Job {
            cluster: CLUSTER,
            generation: 1,
            jid: JobId::mint(opened, 1),
            master: MasterId(1),
            function: function.into(),
            arguments,
            keywords: Map::new(),
            target: Target::new(TargetKind::Glob, "*"),
            targets: RoaringBitmap::from_iter([ORDINAL.0]),
            user: "root".into(),
            opened,
            ttl_ms: 3_600_000,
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

        Job { nested: job.invocation().nested(), ..job }
    }

    /// Builds the configuration of the minion `web-1`, with the data directory `dir` and the
    /// addresses of `masters`.
    pub fn config(&self, dir: &std::path::Path, masters: &[u64]) -> Config {
        let mut config = Config::new(MinionId::new("web-1").expect("an id"));
        config.masters = masters.iter().map(|id| self.wiring.addresses(*id).0).collect();
        config.ca_fingerprint = Some(self.ca.public_key().fingerprint());
        config.data_dir = dir.into();
        config.package_inventory = false;
        config
    }

    pub fn io(&self) -> Io {
        self.io_with_disk(Arc::new(SystemDisk))
    }

    pub fn io_with_disk(&self, disk: Arc<dyn Disk>) -> Io {
        Io {
            transport: self.wiring.transport("web-1"),
            clock: Arc::new(self.clock.clone()),
            entropy: Arc::new(SystemEntropy),
            disk,
        }
    }

    /// Starts a minion that runs its jobs in this process.
    pub fn minion(&self, config: Config) -> AgentHandle {
        self.minion_with_disk(config, Arc::new(SystemDisk))
    }

    /// Starts a minion that runs its jobs in this process and whose agent uses `disk`. The job
    /// executor still uses the real disk.
    pub fn minion_with_disk(&self, config: Config, disk: Arc<dyn Disk>) -> AgentHandle {
        let facts = serde_json::json!({"os": "Debian"}).as_object().expect("a mapping").clone();
        let executor: Arc<dyn Executor> =
            Arc::new(InProcess::new(Arc::new(SystemDisk), config.data_dir.join("outbox"), facts));
        Agent::start(config, self.io_with_disk(disk), executor).expect("starts")
    }

    /// Polls the masters' shared state until `probe` returns `Some`, and returns that value. Panics
    /// with `description` after two minutes.
    pub async fn wait_for<T>(
        &self,
        description: &str,
        mut probe: impl FnMut(&FakeClusterState) -> Option<T>,
    ) -> T {
        let wait = Wait::new(description).within(Duration::from_secs(120));
        wait.every(Duration::from_millis(5)).assert_some(|| probe(&self.state())).await
    }

    /// Waits until the masters have an outcome of job `jid`, and returns the first one.
    pub async fn outcome(&self, jid: JobId) -> Outcome {
        self.wait_for("the outcome", |state| Some(state.returns.get(&jid)?.first()?.0.clone()))
            .await
    }
}

/// Builds a master list in which all `masters` are active voters, signed by `ca`.
fn signed_master_list(
    ca: &Identity,
    generation: u64,
    version: u64,
    masters: &[u64],
    wiring: &TestNetwork,
) -> Signed<MasterList> {
    let record = |id: &u64| {
        let master = MasterId(*id);
        let name = host(*id);
        let public_key = identity_of(*id).public_key();

        let certificate =
            Certificate { cluster: CLUSTER, master, name: name.clone(), public_key, generation };
        let (session, fanout) = wiring.addresses(*id);
        let address_with_port = |port| Address::new(host(*id), port);
        MasterRecord {
            id: master,
            name,
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout,
                session,
                mesh: address_with_port(4510),
                api: address_with_port(4511),
            },
            region: "eu".into(),
            zone: "a".into(),
            weight: 100,
            certificate: Signed::new(&certificate, ca),
            public_key,
            role: saltern_wire::master::Role::Voter,
        }
    };

    let masters = masters.iter().map(record).collect();
    Signed::new(
        &MasterList {
            cluster: CLUSTER,
            generation,
            version,
            masters,
            succeeds: vec![],
            retired: vec![],
        },
        ca,
    )
}

impl Master {
    /// Signs `job` with `signer` and offers it to every minion that has this master as its primary.
    pub fn offer(&self, job: &Job, signer: &Identity) {
        let offer = Offer { job: Signed::new(job, signer), remaining_ms: 60_000 };
        self.send(ToMinion::Offer(offer));
    }

    /// Offers a tampered job, which has the body of `shown` but the signature of `signed`.
    pub fn offer_tampered(&self, shown: &Job, signed: &Job, signer: &Identity) {
        let mut offered = serde_json::to_value(Signed::new(signed, signer)).expect("encodes");
        offered["body"] =
            serde_json::to_value(Signed::new(shown, signer)).expect("encodes")["body"].clone();
        let job = serde_json::from_value(offered).expect("still signed");
        self.send(ToMinion::Offer(Offer { job, remaining_ms: 60_000 }));
    }

    /// Signs `job` with `signer` and broadcasts it on this master's PUB socket.
    pub fn publish(&self, job: &Job, signer: &Identity) {
        let offer = Offer { job: Signed::new(job, signer), remaining_ms: 60_000 };
        let _ = self.outgoing.send(Outgoing::Fanout(Broadcast::Job(offer)));
    }

    /// Sends `message` to every minion that has this master as its primary.
    pub fn send(&self, message: ToMinion) {
        let _ = self.outgoing.send(Outgoing::Session(message));
    }

    /// Sends `message` to every minion that has this master as its standby for failover.
    pub fn send_to_standbys(&self, message: ToMinion) {
        let _ = self.outgoing.send(Outgoing::Standby(message));
    }

    /// Kills the master, which closes its listeners and sessions.
    pub fn kill(&self) {
        self.token.cancel();
    }
}

/// The data that a fake master needs to serve a session.
#[derive(Clone)]
struct MasterContext {
    state: Arc<Mutex<FakeClusterState>>,
    key_status: watch::Receiver<KeyStatus>,
    master_list: watch::Receiver<Signed<MasterList>>,
    ca: Identity,
    publisher: Arc<Mutex<Publisher>>,
    credentials: MasterCredentials,
    grant_address: Address,
    id: MasterId,
}

impl MasterContext {
    /// Returns the fault that the test has set for this master, if any.
    fn fault(&self) -> Option<MasterFault> {
        self.state.lock().faults.get(&self.id).copied()
    }

    /// Removes and returns the next "come back later" reply (a slot in the connection queue) that
    /// the test has prepared for this master. `None` means that a connecting minion is let in.
    fn take_queue_slot(&self) -> Option<Slot> {
        let slots = &mut self.state.lock().slots;
        let index = slots.iter().position(|(master, _)| *master == self.id)?;
        Some(slots.remove(index).1)
    }
}

async fn run_session(
    context: MasterContext,
    link: Link,
    outgoing: broadcast::Receiver<Outgoing>,
    token: CancellationToken,
) {
    tokio::select! {
        () = token.cancelled() => {}
        () = serve_session(context, link, outgoing) => {}
    }
}

/// Serves one minion session with a minimal implementation of the master's side of the protocol.
/// Returns on any error.
///
/// A minion works through its primary session, and keeps an idle standby session with another
/// master for failover. `outgoing` carries the messages that the test wants to send.
async fn serve_session(
    mut context: MasterContext,
    link: Link,
    mut outgoing: broadcast::Receiver<Outgoing>,
) {
    // Turn the minion away if the test has prepared a queue slot for it.
    let timeout = Duration::from_secs(5);
    let Ok(caller) = UnauthenticatedPeer::listen(link, timeout).await else { return };
    if let Some(slot) = context.take_queue_slot() {
        let _ = caller.turn_away(slot, timeout).await;
        return;
    }

    // Complete the handshake, and record whether the session is a primary or a standby.
    let served =
        caller.serve(&context.credentials, &SystemEntropy, &SystemClock::new(), timeout).await;
    let Ok(mut session) = served else { return };
    let Ok(ToMaster::Attach(attach)) = session.receiver.recv().await else { return };
    let mut is_primary = !attach.role.is_standby();
    {
        let mut state = context.state.lock();
        state.attaches += u32::from(is_primary);
        state.roles.push((context.id, attach.role));
    }
    if context.fault() == Some(MasterFault::Overloaded) {
        tokio::time::sleep(Duration::from_secs(10)).await;
    }

    let mut to_send = Vec::new();

    // Make the loop begin by sending the key status and the master list.
    context.key_status.mark_changed();
    context.master_list.mark_changed();

    // `credit` is the number of bytes of large returns that the minion may still send. It is `None`
    // until the first grant.
    let mut granted = false;
    let mut credit: Option<usize> = None;
    loop {
        for message in to_send.drain(..) {
            if session.sender.send(&message).await.is_err() {
                return;
            }
        }

        tokio::select! {
            Ok(()) = context.master_list.changed() => {
                to_send.push(ToMinion::MasterList(context.master_list.borrow_and_update().clone()));
            }
            Ok(()) = context.key_status.changed(), if context.fault() != Some(MasterFault::NoKeyStatus) => {
                let key_status = *context.key_status.borrow_and_update();
                to_send.push(ToMinion::KeyStatus(key_status));

                // Grant an accepted minion access to the broadcasts, once per session.
                if matches!(key_status, KeyStatus::Accepted { .. })
                    && is_primary
                    && !granted
                    && context.fault() != Some(MasterFault::NoGrant)
                {
                    granted = true;
                    credit = Some(0);
                    to_send.push(ToMinion::Credit { bytes: 0 });

                    let publisher = context.publisher.lock();
                    let grant = FanoutGrant {
                        address: context.grant_address.clone(),
                        capability: publisher.admit(),
                        key: publisher.key(),
                    };
                    to_send.push(ToMinion::Grant(grant));
                }
            }

            // Forward the test's messages that are meant for this kind of session.
            message = outgoing.recv() => match message {
                Ok(Outgoing::Session(message)) if is_primary => to_send.push(message),
                Ok(Outgoing::Standby(message)) if !is_primary => to_send.push(message),
                Ok(Outgoing::Session(_) | Outgoing::Standby(_)) => {}
                Ok(Outgoing::Fanout(_)) => {}
                Err(_) => return,
            },

            // Respond to the minion's messages.
            message = session.receiver.recv() => match message {
                Ok(ToMaster::Ping { sequence, round_trip_us }) => {
                    let sample = round_trip_us.map(|micros| (context.id, is_primary, micros));
                    context.state.lock().round_trips.extend(sample);
                    let quorum = context.fault() != Some(MasterFault::NoQuorum);
                    to_send.push(ToMinion::Pong { sequence, quorum });
                }
                Ok(ToMaster::Call { .. }) if !is_primary => {
                    panic!("a standby session must make no calls")
                }
                Ok(ToMaster::Call { .. }) if context.fault() == Some(MasterFault::NoReplies) => {}
                Ok(ToMaster::Call { sequence, call, .. }) => {
                    // The test may hold back the replies to slot claims.
                    if let Call::ClaimSlot(_) = call
                        && let Some(unanswered) = &mut context.state.lock().unanswered_claims
                    {
                        unanswered.push(sequence);
                        continue;
                    }

                    // Charge large returns against the credit, and count those that exceed it.
                    if let (Call::Return(parts), Some(left)) = (&call, &mut credit) {
                        let bytes: usize = parts
                            .iter()
                            .map(|part| part.body.len() + RETURN_PART_OVERHEAD_BYTES)
                            .sum();
                        if bytes > RETURN_WINDOW_BYTES {
                            context.state.lock().overdrawn += u32::from(bytes > *left);
                            *left = left.saturating_sub(bytes);
                        }
                    }

                    let result = handle_call(&context, call);
                    to_send.push(ToMinion::Reply { sequence, revision: LogIndex(1), result });
                }

                // The minion asks for credit to send a large return.
                Ok(ToMaster::Want { bytes }) => {
                    // Grant at most 1 MiB of credit at a time.
                    context.state.lock().credit_requests.push(bytes);
                    let bytes = bytes.min(1 << 20);
                    credit = Some(usize::try_from(bytes).expect("fits"));
                    to_send.push(ToMinion::Credit { bytes });
                }

                // The minion switches this session between primary and standby.
                Ok(ToMaster::Role(role)) => {
                    is_primary = !role.is_standby();
                    context.state.lock().roles.push((context.id, role));
                    context.key_status.mark_changed();
                }
                Ok(ToMaster::Report(report)) => {
                    // A minion that cannot reach the broadcasts gets a keepalive in its session.
                    let mut state = context.state.lock();
                    state.ignored.clone_from(&report.ignored);
                    if report.fanout_error.is_some() {
                        to_send.push(ToMinion::Keepalive(Keepalive {
                            cluster: CLUSTER,
                            sequence: 0,
                            newest_job: None,
                            time: LogicalTime::from_unix_micros(1_795_392_390_000_000),
                            master_list: (1, 1),
                            quorum: true,
                            reconnect_window_ms: 0,
                            next_ms: 500,
                            unrestricted: Default::default(),
                            is_overloaded: false,
                            are_standbys_full: false,
                            overdue: Vec::new(),
                            level: state.level,
                        }));
                    }
                    state.fanout_error = report.fanout_error;
                }
                Ok(ToMaster::Enrol(_) | ToMaster::Output(_)) => {}
                Ok(ToMaster::AskNewest { nonce }) => {
                    // Prove with the CA's signature that this master's list is the newest.
                    let current = context.master_list.borrow().decode_unverified().expect("whole");
                    let newest = FreshnessStatement {
                        cluster: current.cluster,
                        master_list: (current.generation, current.version),
                        nonces: NonceTree::new(&[nonce]).root(),
                        age_seconds_max: 24 * 3600,
                    };
                    let newest = Signed::new(&newest, &context.ca);
                    to_send.append(&mut context.state.lock().before_proof);
                    let proof = FreshnessProof { newest, leaf: 0, beside: Vec::new() };
                    to_send.push(ToMinion::Newest(proof));
                }
                Ok(ToMaster::Attach(_) | ToMaster::Probe(_)) | Err(_) => return,
            },
        }
    }
}

/// Applies a minion's call to the masters' shared state and returns the reply. Fails if the test
/// has set an error for all calls or a fault for this master.
fn handle_call(context: &MasterContext, call: Call) -> Result<CallResponse, CallError> {
    let mut state = context.state.lock();
    if let Some(refusal) = &state.call_error {
        return Err(refusal.clone());
    }

    match state.faults.get(&context.id) {
        Some(MasterFault::NoQuorum) => return Err(CallError::NoQuorum),
        Some(MasterFault::Busy) => return Err(CallError::Busy { retry_after_ms: 500 }),
        Some(
            MasterFault::NoKeyStatus
            | MasterFault::NoGrant
            | MasterFault::NoReplies
            | MasterFault::Overloaded,
        )
        | None => {}
    }

    match call {
        Call::Accept(jids) => state.accepted.extend(jids),
        Call::ClaimSlot(jid) => {
            *state.claims.entry(jid).or_default() += 1;
            if state.withdrawn.contains(&jid) {
                return Err(CallError::Invalid("no slot now".into()));
            }
            return state
                .slot_verdicts
                .get(&jid)
                .cloned()
                .map(CallResponse::Slot)
                .ok_or(CallError::Unknown);
        }
        Call::Facts(facts) => state.facts = Some(facts),
        Call::TemplateAnswers(_) => state.answer_reports += 1,
        Call::Packages(call) => {
            state.package_calls.push(*call);
            let verdict = PackageVerdict { is_stored: true, ..PackageVerdict::default() };
            return Ok(CallResponse::Packages(verdict));
        }
        Call::LastGood(_) => return Err(CallError::Invalid("this master has no files".into())),
        Call::Return(parts) => {
            // Collect the parts of each return, and store a complete one unless it is a duplicate.
            let mut verdicts = Vec::new();
            for part in parts {
                state.is_alone.insert(part.jid, part.is_alone);
                let received = state.parts.entry((part.jid, part.digest)).or_default();
                received.insert(part.part, part.body);
                if received.len() < usize::from(part.parts) {
                    verdicts.push(ReturnVerdict::Part);
                    continue;
                }

                let body: Vec<u8> = received.values().flatten().copied().collect();
                let outcome = Outcome::from_body(&body).expect("an outcome");
                let outcomes = state.returns.entry(part.jid).or_default();
                let duplicate = outcomes.iter().any(|(received, _)| *received == outcome);
                verdicts.push(if duplicate {
                    ReturnVerdict::Duplicate
                } else {
                    ReturnVerdict::Committed
                });
                if !duplicate {
                    outcomes.push((outcome, context.id));
                }
            }

            return Ok(CallResponse::Recorded(verdicts));
        }
        Call::MineReport(reports) => {
            for report in reports {
                let newest = state.mine.get(&report.function).map(|(stamp, _)| *stamp);
                if newest.is_none_or(|newest| report.stamp > newest) {
                    state.mine.insert(report.function, (report.stamp, report.value));
                }
            }
        }
        Call::Pillar(request) if request.controls_only => {
            state.control_requests += 1;
            let bytes = serde_json::to_vec(&state.controls.clone()?).expect("encodes");
            let digest = blake3::hash(&bytes).into();
            return Ok(CallResponse::Pillar(PillarPart {
                digest,
                len: bytes.len() as u64,
                bytes,
                is_unrestricted: false,
            }));
        }
        Call::Events(events) => {
            let last_number =
                |events: &[NumberedEvent]| events.last().map_or(0, |sent| sent.number);
            for sent in events {
                if sent.number > last_number(&state.events) {
                    state.events.push(sent);
                }
            }
            let response = CallResponse::EventNumber(last_number(&state.events));
            return state.event_error.clone().map_or(Ok(response), Err);
        }
        Call::CheckEventTag(tag) => return Err(CallError::Invalid(format!("{tag} is reserved"))),
        Call::RevokeKey { is_check: true, .. } => {}
        Call::RevokeKey { id, is_check: false } => {
            if let Some(error) = state.key_deletion_error.clone() {
                state.failed_key_deletions.insert(id.0);
                return Err(error);
            }
            state.key_deletions += 1;
        }
        Call::Peer(_) => return Err(CallError::Invalid("this master has no peers".into())),
        Call::ScheduledRun { number, report } => {
            let verdict = match state.runs.last().cloned() {
                Some((_, jid, last)) if last.run == report.run => RunVerdict::Opened(jid),
                Some((last_number, ..)) if number <= last_number => {
                    RunVerdict::NumberUsed { last_number }
                }
                Some(_) | None => {
                    let opened = 1_795_392_390_000_000 + number * 1000;
                    let jid = JobId::mint(LogicalTime::from_unix_micros(opened), 2);
                    state.runs.push((number, jid, *report));
                    RunVerdict::Opened(jid)
                }
            };
            return state.run_error.clone().map_or(Ok(CallResponse::Run(verdict)), Err);
        }
        Call::Statistics(report) => {
            report.validate().expect("a valid report");
            if let Some(refusal) = state.statistics_error.clone() {
                state.refused_statistics += 1;
                return Err(refusal);
            }

            // Each master knows only the schemas that it has received itself.
            let earlier = state.statistics.iter().filter(|(master, _)| *master == context.id);
            let schemas = earlier.flat_map(|(_, earlier)| &earlier.schemas).chain(&report.schemas);
            let known: Vec<_> = schemas.map(|schema| schema.id()).collect();
            if report.rows.iter().any(|row| !known.contains(&row.schema)) {
                return Ok(CallResponse::Statistics(StatisticsVerdict::UnknownSchema));
            }

            state.statistics.push((context.id, *report));
            return Ok(CallResponse::Statistics(StatisticsVerdict::Done));
        }
        Call::Freeze { .. } => return Ok(CallResponse::Freezes(Default::default())),
        Call::Files(_) | Call::Pillar(_) | Call::Plan(_) | Call::Patch(_) | Call::Startup(..) => {
            return Err(CallError::Invalid("this master has no files".into()));
        }
        Call::MineGet { function, .. } => {
            let minion = MinionId::new("web-1").expect("an id");
            let stored = state.mine.get(&function).cloned();
            let entry = |(stamp, value): (MineStamp, Option<Value>)| {
                Some(MineEntry { minion, function, value: value?, stamp, readers: None })
            };
            return Ok(CallResponse::Mine(stored.and_then(entry).into_iter().collect()));
        }
    }

    Ok(CallResponse::Done)
}

/// Broadcasts a keepalive every 500 ms, as well as the broadcasts that the test puts into
/// `outgoing`, until `token` is cancelled.
async fn run_fanout(
    (state, id): (Arc<Mutex<FakeClusterState>>, MasterId),
    publisher: Arc<Mutex<Publisher>>,
    mut outgoing: broadcast::Receiver<Outgoing>,
    master_list: watch::Receiver<Signed<MasterList>>,
    clock: SystemClock,
    token: CancellationToken,
) {
    use saltern_wire::io::Clock;

    let mut sequence = 0;
    loop {
        let broadcast = tokio::select! {
            () = token.cancelled() => return,
            () = tokio::time::sleep(Duration::from_millis(500)) => {
                sequence += 1;
                let newest = master_list.borrow().decode_unverified().expect("a master list");
                let (fault, level) = {
                    let state = state.lock();
                    (state.faults.get(&id).copied(), state.level)
                };
                Broadcast::Keepalive(Keepalive {
                    cluster: CLUSTER,
                    sequence,
                    newest_job: None,
                    time: LogicalTime::from_unix_micros(1_795_392_390_000_000)
                        .plus(clock.monotonic()),
                    master_list: (newest.generation, newest.version),
                    quorum: fault != Some(MasterFault::NoQuorum),
                    reconnect_window_ms: 0,
                    next_ms: 500,
                    unrestricted: Default::default(),
                    is_overloaded: fault == Some(MasterFault::Overloaded),
                    are_standbys_full: false,
                    overdue: Vec::new(),
                    level,
                })
            }
            message = outgoing.recv() => match message {
                Ok(Outgoing::Fanout(broadcast)) => broadcast,
                Ok(Outgoing::Session(_) | Outgoing::Standby(_)) => continue,
                Err(_) => return,
            },
        };

        publisher.lock().publish(&broadcast).expect("sealed");
    }
}
