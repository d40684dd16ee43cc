//! A cluster for the agent's tests: masters that follow a script, over the network in memory,
//! sharing one truth.

#![allow(dead_code, reason = "each test file uses a part of it")]

mod truth;

use parking_lot::{Mutex, MutexGuard};
use roaring::RoaringBitmap;
use saltern_minion::config::Config;
use saltern_minion::{Agent, AgentHandle, Executor, InProcess};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_pubsub::publisher::Publisher;
use saltern_pubsub::serve::{Caller, MasterCredentials};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::crypto::{Identity, Signed};
use saltern_wire::fanout::{Broadcast, Keepalive, Offer};
use saltern_wire::freshness::{FreshnessProof, Newest, NonceTree};
use saltern_wire::handshake::slot::Slot;
use saltern_wire::id::{LogIndex, Ordinal};
use saltern_wire::io::{Address, Disk, Io, Link, Transport};
use saltern_wire::job::{Job, Outcome, Recorded};
use saltern_wire::limits::{RETURN_PART_OVERHEAD_BYTES, RETURN_WINDOW_BYTES};
use saltern_wire::master::{Certificate, Endpoints, MasterList, MasterRecord, MasterState};
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::session::{Answer, Call, CallError, Grant, KeyStatus, ToMaster, ToMinion};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Value, decode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
pub use truth::{Lame, Truth};

pub const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);
pub const ORDINAL: Ordinal = Ordinal(5);

/// A cluster without Raft.
pub struct Cluster {
    pub network: MemoryNetwork,
    pub truth: Arc<Mutex<Truth>>,
    pub standing: watch::Sender<KeyStatus>,
    pub master_list: watch::Sender<Signed<MasterList>>,
    ca: Identity,
    token: CancellationToken,
    clock: SystemClock,
    counter: u64,
    wiring: Wiring,
}

/// What the messages travel on.
#[derive(Clone)]
enum Wiring {
    Memory(MemoryNetwork),
    /// ZeroMQ on loopback; the session and fan-out ports of each master.
    Loopback(ZmqTransport, BTreeMap<u64, (u16, u16)>),
}

impl Wiring {
    fn transport(&self, host: &str) -> Arc<dyn Transport> {
        match self {
            Self::Memory(network) => Arc::new(network.host(host)),
            Self::Loopback(transport, _) => Arc::new(transport.clone()),
        }
    }

    /// Session and fan-out of a master.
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

/// One scripted master.
pub struct Master {
    pub id: MasterId,
    pub identity: Identity,
    say: broadcast::Sender<Said>,
    token: CancellationToken,
}

#[derive(Clone)]
enum Said {
    Session(ToMinion),
    /// To sessions that wait.
    Standby(ToMinion),
    Fanout(Broadcast),
}

impl Drop for Cluster {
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

impl Cluster {
    pub fn new(masters: &[u64]) -> Self {
        let network = MemoryNetwork::new();
        Self::on(Wiring::Memory(network.clone()), network, masters)
    }

    /// A cluster that real minions can attach to.
    pub fn on_loopback(masters: &[u64]) -> Self {
        let free = || {
            std::net::TcpListener::bind("127.0.0.1:0")
                .expect("a port")
                .local_addr()
                .expect("bound")
                .port()
        };

        let ports = masters.iter().map(|id| (*id, (free(), free()))).collect();
        let transport = ZmqTransport::new(ConnectionLimits::default()).expect("a transport");
        Self::on(Wiring::Loopback(transport, ports), MemoryNetwork::new(), masters)
    }

    fn on(wiring: Wiring, network: MemoryNetwork, masters: &[u64]) -> Self {
        let ca = Identity::from_seed([1; 32]);
        let master_list = signed_master_list(&ca, 1, 1, masters, &wiring);
        Self {
            wiring,
            network,
            truth: Arc::default(),
            standing: watch::channel(KeyStatus::Accepted { ordinal: ORDINAL }).0,
            master_list: watch::channel(master_list).0,
            ca,
            token: CancellationToken::new(),
            clock: SystemClock::new(),
            counter: 0,
        }
    }

    pub fn truth(&self) -> MutexGuard<'_, Truth> {
        self.truth.lock()
    }

    /// Publishes a master list with these masters.
    pub fn publish_master_list(&self, generation: u64, version: u64, masters: &[u64]) {
        self.master_list.send_replace(signed_master_list(
            &self.ca,
            generation,
            version,
            masters,
            &self.wiring,
        ));
    }

    /// A later master list with these masters, which no master tells by itself.
    pub fn next_master_list(&self, masters: &[u64]) -> ToMinion {
        ToMinion::MasterList(signed_master_list(&self.ca, 1, 2, masters, &self.wiring))
    }

    /// Starts master `id` on host `m<id>`, certified by the cluster's CA.
    pub async fn master(&self, id: u64) -> Master {
        self.master_certified_by(id, &self.ca.clone()).await
    }

    /// Starts a master with a certificate of another CA.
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
        let transport = self.wiring.transport(&host(id));
        let (session_address, fanout_address) = self.wiring.addresses(id);
        let mut listener = transport.listen(&session_address).await.expect("listens");
        let fanout = transport.fanout(&fanout_address).await.expect("publishes");

        // A master that listens everywhere does not know under which name it was reached.
        let grant_address = Address::new("0.0.0.0", fanout_address.port());
        let publisher = Publisher::new(fanout, master, identity.clone(), Arc::new(SystemEntropy));
        let publisher = Arc::new(Mutex::new(publisher));
        let (say, _) = broadcast::channel(1000);
        let token = self.token.child_token();

        let world = World {
            truth: self.truth.clone(),
            standing: self.standing.subscribe(),
            master_list: self.master_list.subscribe(),
            ca: self.ca.clone(),
            publisher: publisher.clone(),
            credentials,
            grant_address,
            id: master,
        };

        let inner = token.clone();
        let says = say.clone();
        let ends = token.clone();
        tokio::spawn(async move {
            let serve = async {
                while let Ok(link) = listener.accept().await {
                    tokio::spawn(run_session(world.clone(), link, says.subscribe(), inner.clone()));
                }
            };
            tokio::select! { () = ends.cancelled() => {}, () = serve => {} }
        });

        tokio::spawn(run_fanout(
            (self.truth.clone(), master),
            publisher,
            say.subscribe(),
            self.master_list.subscribe(),
            self.clock.clone(),
            token.clone(),
        ));

        Master { id: master, identity, say, token }
    }

    /// A job for the minion, not signed yet.
    pub fn job(&mut self, function: &str, arguments: Vec<Value>) -> Job {
        self.counter += 1;
        let opened = LogicalTime::from_unix_micros(1_795_392_390_000_000 + self.counter * 1000);
        let job = Job {
            cluster: CLUSTER,
            generation: 1,
            jid: JobId::mint(opened, 1),
            master: MasterId(1),
            function: function.into(),
            arguments,
            keywords: Map::new(),
            target: Target { kind: TargetKind::Glob, expression: "*".into() },
            targets: RoaringBitmap::from_iter([ORDINAL.0]),
            user: "root".into(),
            opened,
            ttl_ms: 3_600_000,
            batched: false,
            trace: None,
            nested: Vec::new(),
            by_admin: false,
            revisions: None,
            unmatched: Vec::new(),
        };

        Job { nested: job.invocation().nested(), ..job }
    }

    /// A configuration for a minion that knows these masters.
    pub fn config(&self, dir: &std::path::Path, masters: &[u64]) -> Config {
        let mut config = Config::new(MinionId::new("web-1").expect("an id"));
        config.masters = masters.iter().map(|id| self.wiring.addresses(*id).0).collect();
        config.ca_fingerprint = Some(self.ca.public_key().fingerprint());
        config.data_dir = dir.into();
        config
    }

    pub fn io(&self) -> Io {
        self.io_on(Arc::new(SystemDisk))
    }

    pub fn io_on(&self, disk: Arc<dyn Disk>) -> Io {
        Io {
            transport: self.wiring.transport("web-1"),
            clock: Arc::new(self.clock.clone()),
            entropy: Arc::new(SystemEntropy),
            disk,
        }
    }

    /// A minion that runs its jobs in this process.
    pub fn minion(&self, config: Config) -> AgentHandle {
        self.minion_on(config, Arc::new(SystemDisk))
    }

    /// One whose agent works on this disk.
    pub fn minion_on(&self, config: Config, disk: Arc<dyn Disk>) -> AgentHandle {
        let facts = serde_json::json!({"os": "Debian"}).as_object().expect("a mapping").clone();
        let executor: Arc<dyn Executor> =
            Arc::new(InProcess::new(Arc::new(SystemDisk), config.data_dir.join("outbox"), facts));
        Agent::start(config, self.io_on(disk), executor).expect("starts")
    }

    /// Waits until the truth fits; a condition that never comes ends the test.
    pub async fn until<T>(&self, what: &str, mut wanted: impl FnMut(&Truth) -> Option<T>) -> T {
        let wait = async {
            loop {
                if let Some(found) = wanted(&self.truth()) {
                    return found;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };

        tokio::time::timeout(Duration::from_secs(120), wait)
            .await
            .unwrap_or_else(|_| panic!("never came: {what}"))
    }

    /// Waits for the outcome of a job.
    pub async fn outcome(&self, jid: JobId) -> Outcome {
        self.until("the outcome", |truth| Some(truth.returns.get(&jid)?.first()?.0.clone())).await
    }
}

fn signed_master_list(
    ca: &Identity,
    generation: u64,
    version: u64,
    masters: &[u64],
    wiring: &Wiring,
) -> Signed<MasterList> {
    let record = |id: &u64| {
        let master = MasterId(*id);
        let name = host(*id);
        let public_key = identity_of(*id).public_key();

        let certificate =
            Certificate { cluster: CLUSTER, master, name: name.clone(), public_key, generation };
        let (session, fanout) = wiring.addresses(*id);
        let other = |port| Address::new(host(*id), port);
        MasterRecord {
            id: master,
            name,
            state: MasterState::Active,
            endpoints: Endpoints { fanout, session, mesh: other(4510), api: other(4511) },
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
    /// Offers a job in every session.
    pub fn offer(&self, job: &Job, signer: &Identity) {
        let offer = Offer { job: Signed::new(job, signer), remaining_ms: 60_000 };
        self.tell(ToMinion::Offer(offer));
    }

    /// Offers `shown` under the signature of `signed`.
    pub fn offer_changed(&self, shown: &Job, signed: &Job, signer: &Identity) {
        let mut offered = serde_json::to_value(Signed::new(signed, signer)).expect("encodes");
        offered["body"] =
            serde_json::to_value(Signed::new(shown, signer)).expect("encodes")["body"].clone();
        let job = serde_json::from_value(offered).expect("still signed");
        self.tell(ToMinion::Offer(Offer { job, remaining_ms: 60_000 }));
    }

    /// Publishes a job.
    pub fn publish(&self, job: &Job, signer: &Identity) {
        let offer = Offer { job: Signed::new(job, signer), remaining_ms: 60_000 };
        let _ = self.say.send(Said::Fanout(Broadcast::Job(offer)));
    }

    pub fn tell(&self, message: ToMinion) {
        let _ = self.say.send(Said::Session(message));
    }

    /// Says something on every session that waits here.
    pub fn tell_standbys(&self, message: ToMinion) {
        let _ = self.say.send(Said::Standby(message));
    }

    /// Kills the master: its listeners and sessions are gone.
    pub fn kill(&self) {
        self.token.cancel();
    }
}

#[derive(Clone)]
struct World {
    truth: Arc<Mutex<Truth>>,
    standing: watch::Receiver<KeyStatus>,
    master_list: watch::Receiver<Signed<MasterList>>,
    ca: Identity,
    publisher: Arc<Mutex<Publisher>>,
    credentials: MasterCredentials,
    grant_address: Address,
    id: MasterId,
}

impl World {
    fn lame(&self) -> Option<Lame> {
        self.truth.lock().lame.get(&self.id).copied()
    }

    /// The slot for a minion that connects now, if this master has a queue.
    fn slot(&self) -> Option<Slot> {
        let slots = &mut self.truth.lock().slots;
        let place = slots.iter().position(|(master, _)| *master == self.id)?;
        Some(slots.remove(place).1)
    }
}

async fn run_session(
    world: World,
    link: Link,
    says: broadcast::Receiver<Said>,
    token: CancellationToken,
) {
    tokio::select! {
        () = token.cancelled() => {}
        () = serve_session(world, link, says) => {}
    }
}

/// One session: what the protocol asks for, and nothing more. Ends when anything fails.
async fn serve_session(mut world: World, link: Link, mut says: broadcast::Receiver<Said>) {
    let within = Duration::from_secs(5);
    let Ok(caller) = Caller::listen(link, within).await else { return };
    if let Some(slot) = world.slot() {
        let _ = caller.turn_away(slot, within).await;
        return;
    }

    let served =
        caller.serve(&world.credentials, &SystemEntropy, &SystemClock::new(), within).await;
    let Ok(mut session) = served else { return };
    let Ok(ToMaster::Attach(attach)) = session.receiver.recv().await else { return };
    let mut works = !attach.role.is_standby();
    {
        let mut truth = world.truth.lock();
        truth.attaches += u32::from(works);
        truth.roles.push((world.id, attach.role));
    }

    let mut said = Vec::new();
    world.standing.mark_changed();
    world.master_list.mark_changed();

    let mut granted = false;
    let mut credit: Option<usize> = None;
    loop {
        for message in said.drain(..) {
            if session.sender.send(&message).await.is_err() {
                return;
            }
        }

        tokio::select! {
            Ok(()) = world.master_list.changed() => {
                said.push(ToMinion::MasterList(world.master_list.borrow_and_update().clone()));
            }
            Ok(()) = world.standing.changed(), if world.lame() != Some(Lame::Mute) => {
                let standing = *world.standing.borrow_and_update();
                said.push(ToMinion::KeyStatus(standing));
                if matches!(standing, KeyStatus::Accepted { .. }) && works && !granted && world.lame() != Some(Lame::NoGrant) {
                    granted = true;
                    let publisher = world.publisher.lock();
                    let grant = Grant { address: world.grant_address.clone(), capability: publisher.admit(), key: publisher.key() };
                    said.push(ToMinion::Grant(grant));
                }
            }
            message = says.recv() => match message {
                Ok(Said::Session(message)) if works => {
                    if let ToMinion::Credit { bytes } = &message {
                        credit = Some(usize::try_from(*bytes).expect("fits"));
                    }
                    said.push(message);
                }
                Ok(Said::Standby(message)) if !works => said.push(message),
                Ok(Said::Session(_) | Said::Standby(_)) => {}
                Ok(Said::Fanout(_)) => {}
                Err(_) => return,
            },
            message = session.receiver.recv() => match message {
                Ok(ToMaster::Ping { sequence, round_trip_us }) => {
                    let told = round_trip_us.map(|round_trip_us| (world.id, works, round_trip_us));
                    world.truth.lock().round_trips.extend(told);
                    said.push(ToMinion::Pong { sequence, quorum: world.lame() != Some(Lame::NoQuorum) });
                }
                Ok(ToMaster::Call { .. }) if !works => panic!("a session that waits makes no calls"),
                Ok(ToMaster::Call { .. }) if world.lame() == Some(Lame::Deaf) => {}
                Ok(ToMaster::Call { sequence, call, .. }) => {
                    if let Call::ClaimSlot(_) = call
                        && let Some(unanswered) = &mut world.truth.lock().unanswered_claims
                    {
                        unanswered.push(sequence);
                        continue;
                    }
                    if let (Call::Return(parts), Some(left)) = (&call, &mut credit) {
                        let bytes: usize = parts.iter().map(|part| part.body.len() + RETURN_PART_OVERHEAD_BYTES).sum();
                        if bytes > RETURN_WINDOW_BYTES {
                            world.truth.lock().overdrawn += u32::from(bytes > *left);
                            *left = left.saturating_sub(bytes);
                        }
                    }
                    let result = handle_call(&world, call);
                    said.push(ToMinion::Reply { sequence, revision: LogIndex(1), result });
                }
                Ok(ToMaster::Want { bytes }) => {
                    world.truth.lock().wants.push(bytes);
                    let bytes = bytes.min(1 << 20);
                    credit = Some(usize::try_from(bytes).expect("fits"));
                    said.push(ToMinion::Credit { bytes });
                }
                Ok(ToMaster::Role(role)) => {
                    works = !role.is_standby();
                    world.truth.lock().roles.push((world.id, role));
                    world.standing.mark_changed();
                }
                Ok(ToMaster::Report(report)) => {
                    let mut truth = world.truth.lock();
                    if report.fanout_error.is_some() {
                        said.push(ToMinion::Keepalive(Keepalive {
                            cluster: CLUSTER,
                            sequence: 0,
                            newest_job: None,
                            time: LogicalTime::from_unix_micros(1_795_392_390_000_000),
                            master_list: (1, 1),
                            quorum: true,
                            reconnect_window_ms: 0,
                            next_ms: 500,
                            level: truth.level,
                        }));
                    }
                    truth.fanout_error = report.fanout_error;
                }
                Ok(ToMaster::Enrol(_)) => {}
                Ok(ToMaster::AskNewest { nonce }) => {
                    let held = world.master_list.borrow().peek().expect("whole");
                    let (cluster, master_list) = (held.cluster, (held.generation, held.version));
                    let nonces = NonceTree::new(&[nonce]).root();
                    let newest = Newest { cluster, master_list, nonces, age_seconds_max: 24 * 3600 };
                    let newest = Signed::new(&newest, &world.ca);
                    said.append(&mut world.truth.lock().before_proof);
                    said.push(ToMinion::Newest(FreshnessProof { newest, leaf: 0, beside: Vec::new() }));
                }
                Ok(ToMaster::Attach(_)) | Err(_) => return,
            },
        }
    }
}

fn handle_call(world: &World, call: Call) -> Result<Answer, CallError> {
    let mut truth = world.truth.lock();
    if let Some(refusal) = &truth.refuse {
        return Err(refusal.clone());
    }

    match truth.lame.get(&world.id) {
        Some(Lame::NoQuorum) => return Err(CallError::NoQuorum),
        Some(Lame::Busy) => return Err(CallError::Busy { retry_after_ms: 500 }),
        Some(Lame::Mute | Lame::NoGrant | Lame::Deaf) | None => {}
    }

    match call {
        Call::Accept(jids) => truth.accepted.extend(jids),
        Call::ClaimSlot(jid) => {
            *truth.claims.entry(jid).or_default() += 1;
            return truth
                .slot_verdicts
                .get(&jid)
                .cloned()
                .map(Answer::Slot)
                .ok_or(CallError::Unknown);
        }
        Call::Facts(facts) => truth.facts = Some(facts),
        Call::Return(parts) => {
            let mut verdicts = Vec::new();
            for part in parts {
                let known = truth.parts.entry((part.jid, part.digest)).or_default();
                known.insert(part.part, part.body);
                if known.len() < usize::from(part.parts) {
                    verdicts.push(Recorded::Part);
                    continue;
                }

                let body: Vec<u8> = known.values().flatten().copied().collect();
                let outcome: Outcome = decode(&body).expect("an outcome");
                let all = truth.returns.entry(part.jid).or_default();
                let duplicate = all.iter().any(|(known, _)| *known == outcome);
                verdicts.push(if duplicate { Recorded::Duplicate } else { Recorded::Committed });
                if !duplicate {
                    all.push((outcome, world.id));
                }
            }

            return Ok(Answer::Recorded(verdicts));
        }
        Call::MineReport(reports) => {
            for report in reports {
                let newest = truth.mine.get(&report.function).map(|(stamp, _)| *stamp);
                if newest.is_none_or(|newest| report.stamp > newest) {
                    truth.mine.insert(report.function, (report.stamp, report.value));
                }
            }
        }
        Call::Files(_) | Call::Pillar(_) | Call::Plan(_) | Call::Startup(..) => {
            return Err(CallError::Invalid("this master has no files".into()));
        }
        Call::MineGet { function, .. } => {
            let minion = MinionId::new("web-1").expect("an id");
            let found = truth.mine.get(&function).cloned();
            let entry = |(stamp, value): (MineStamp, Option<Value>)| {
                Some(MineEntry { minion, function, value: value?, stamp, readers: None })
            };
            return Ok(Answer::Mine(found.and_then(entry).into_iter().collect()));
        }
    }

    Ok(Answer::Done)
}

/// Keepalives, and what the test publishes.
async fn run_fanout(
    (truth, id): (Arc<Mutex<Truth>>, MasterId),
    publisher: Arc<Mutex<Publisher>>,
    mut says: broadcast::Receiver<Said>,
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
                let newest = master_list.borrow().peek().expect("a directory");
                let (quorum, level) = {
                    let truth = truth.lock();
                    (truth.lame.get(&id) != Some(&Lame::NoQuorum), truth.level)
                };
                Broadcast::Keepalive(Keepalive {
                    cluster: CLUSTER,
                    sequence,
                    newest_job: None,
                    time: LogicalTime::from_unix_micros(1_795_392_390_000_000).plus(clock.monotonic()),
                    master_list: (newest.generation, newest.version),
                    quorum,
                    reconnect_window_ms: 0,
                    next_ms: 500,
                    level,
                })
            }
            said = says.recv() => match said {
                Ok(Said::Fanout(broadcast)) => broadcast,
                Ok(Said::Session(_) | Said::Standby(_)) => continue,
                Err(_) => return,
            },
        };

        publisher.lock().publish(&broadcast).expect("sealed");
    }
}
