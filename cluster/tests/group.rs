//! Tests of a Raft group on an in-memory network.
//!
//! Some tests cover messages that the Raft library would not send by default: leadership transfer,
//! and the pre-vote that keeps an isolated member from deposing the leader. Another checks the
//! leader's two queues: small, urgent control proposals go before bulk proposals.

use saltern_consensus::handle::{Consensus, ProposeError, ProposeRequest};
use saltern_consensus::mesh::message::{Request, Response};
use saltern_consensus::mesh::server::{MeshService, PeerRejection, serve};
use saltern_consensus::mesh::tls::framed;
use saltern_consensus::mesh::{Mesh, MeshListener, MeshTransport};
use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::raft::machine::{DiskWork, Machine};
use saltern_consensus::raft::service::RaftService;
use saltern_consensus::raft::{Group, GroupConfig, GroupError, LeaderState};
use saltern_consensus::space::SpaceMonitor;
use saltern_store::command::{Command, MineCommand, Proposal, SettingsCommand};
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{FlushBy, Log, Snapshots, StoreHealth, Tables};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::lock::Mutex;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::{Address, Link, TransportError};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::{LogicalTime, MasterId, Ordinal, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The longest time that a test waits for a condition. Even a busy machine needs only a fraction of
/// it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A channel that takes a master's incoming links, each with the id of the master that dialed.
type LinkSender = mpsc::Sender<(MasterId, Link)>;

/// The in-memory network and disks of a test cluster.
#[derive(Default)]
struct TestNetwork {
    /// The master that listens at each address, and the channel that takes its incoming links.
    listeners: Mutex<BTreeMap<Address, (MasterId, LinkSender)>>,
    /// The masters that are cut off from all others.
    isolated: Mutex<BTreeSet<MasterId>>,
    disks: Mutex<BTreeMap<MasterId, MemoryEngine>>,
    /// The number of dials that were refused because one end was cut off.
    refused_dials: AtomicUsize,
}

/// One master's transport on the in-memory network.
struct LocalMesh {
    id: MasterId,
    net: Arc<TestNetwork>,
}

struct LocalListener(mpsc::Receiver<(MasterId, Link)>);

#[async_trait::async_trait]
impl MeshListener for LocalListener {
    async fn accept(&mut self) -> Result<(MasterId, Link), TransportError> {
        self.0.recv().await.ok_or_else(|| closed("the listener is gone"))
    }
}

fn closed(cause: &str) -> TransportError {
    TransportError::Closed { peer: "local".into(), cause: cause.into() }
}

#[async_trait::async_trait]
impl MeshTransport for LocalMesh {
    async fn dial(&self, _master: MasterId, address: &Address) -> Result<Link, TransportError> {
        let (to, listener) = {
            let listeners = self.net.listeners.lock();
            listeners.get(address).cloned().ok_or_else(|| closed("no listener"))?
        };
        if self.net.is_isolated(self.id) || self.net.is_isolated(to) {
            self.net.refused_dials.fetch_add(1, Ordering::Relaxed);
            return Err(closed("cut off"));
        }

        // Connect the two masters with a pipe, whose sends fail while either master is cut off.
        let (dialer_end, listener_end) = tokio::io::duplex(1 << 20);
        let make_cuttable = |link: Link| Link {
            sender: Box::new(CuttableSender {
                inner: link.sender,
                net: Arc::clone(&self.net),
                ends: [self.id, to],
            }),
            ..link
        };

        listener
            .send((self.id, make_cuttable(framed(listener_end, "near".into()))))
            .await
            .map_err(|_| closed("the listener is gone"))?;
        Ok(make_cuttable(framed(dialer_end, "far".into())))
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn MeshListener>, TransportError> {
        let (sender, receiver) = mpsc::channel(16);
        self.net.listeners.lock().insert(bind.clone(), (self.id, sender));
        Ok(Box::new(LocalListener(receiver)))
    }
}

impl TestNetwork {
    fn is_isolated(&self, id: MasterId) -> bool {
        self.isolated.lock().contains(&id)
    }

    /// Returns the in-memory disk of a master, creating it on first use.
    fn disk(&self, id: MasterId) -> MemoryEngine {
        self.disks.lock().entry(id).or_default().clone()
    }
}

/// The sending half of a link. Sends fail while the master at either end is cut off.
struct CuttableSender {
    inner: Box<dyn saltern_wire::io::LinkSender>,
    net: Arc<TestNetwork>,
    ends: [MasterId; 2],
}

#[async_trait::async_trait]
impl saltern_wire::io::LinkSender for CuttableSender {
    async fn send(&mut self, message: bytes::Bytes) -> Result<(), TransportError> {
        if self.ends.iter().any(|end| self.net.is_isolated(*end)) {
            return Err(closed("cut off"));
        }
        self.inner.send(message).await
    }
}

/// A mesh service that admits every master and serves only Raft requests.
struct RaftOnlyService(Arc<RaftService>);

#[async_trait::async_trait]
impl MeshService for RaftOnlyService {
    fn admits(&self, _master: MasterId) -> bool {
        true
    }
    fn may_retry_rejoin(&self, _master: MasterId) -> bool {
        false
    }
    fn removal_notice(&self, _master: MasterId) -> Option<Response> {
        None
    }
    async fn handle_request(&self, from: MasterId, request: Request) -> Response {
        let Request::Raft(call) = request else {
            return Response::Failed("only Raft is served".into());
        };
        self.0.handle(from, call).await
    }
    async fn replicate(&self, from: MasterId, link: Link) {
        self.0.replicate(from, link).await;
    }

    fn note_expired(&self) {}

    fn note_refused(&self, _: MasterId, _: PeerRejection) {}
}

fn address(id: MasterId) -> Address {
    Address::new(format!("master-{id}"), 4510)
}

/// Starts a Raft member with an empty disk. The member is not part of a group yet.
async fn start_member(id: MasterId, net: &Arc<TestNetwork>, tasks: &TaskTracker) -> Group {
    start_member_with_mesh(id, net, tasks).await.0
}

/// Starts a Raft member with an empty disk, and returns its Raft handle and its mesh (the links to
/// other masters).
async fn start_member_with_mesh(
    id: MasterId,
    net: &Arc<TestNetwork>,
    tasks: &TaskTracker,
) -> (Group, Arc<Mesh>) {
    let engine = Arc::new(net.disk(id));
    let log = Log::open(&*engine, Path::new("/log"), FlushBy::Thread, StoreHealth::new())
        .expect("a new log");
    let tables =
        Tables::open(engine.clone(), Path::new("/state"), StoreHealth::new()).expect("a new state");
    let snapshots = Arc::new(
        Snapshots::open(engine, Path::new("/snapshots"), StoreHealth::new())
            .expect("a new directory"),
    );
    let machine = Machine::new(tables, snapshots, DiskWork::InPlace, SpaceMonitor::unlimited(id));
    let transport = Arc::new(LocalMesh { id, net: Arc::clone(net) });
    let mesh = Mesh::new(transport.clone());

    // These timeouts are longer than those of the `lan` profile, because other tests compete for
    // the CPU.
    let config = GroupConfig {
        heartbeat_ms: 100,
        election_ms_min: 500,
        election_ms_max: 700,
        ..GroupConfig::default()
    };

    // Start Raft, and accept connections from the other members.
    let clock = Arc::new(SystemClock::new());
    let (group, raft) =
        Group::start(id, config, Arc::clone(&mesh), log, machine, clock).await.expect("it starts");
    let service: Arc<dyn MeshService> = Arc::new(RaftOnlyService(raft));
    serve(&*transport, &address(id), service, None, tasks, CancellationToken::new())
        .await
        .expect("it listens");
    (group, mesh)
}

/// Waits until the member's Raft state satisfies `condition`, and returns that state. Panics with
/// `description` on timeout.
async fn wait_for_state(
    group: &Group,
    description: &str,
    condition: impl Fn(&LeaderState) -> bool,
) -> LeaderState {
    let wait = async {
        loop {
            let state = group.leader_state();
            if condition(&state) {
                return state;
            }
            group.changed(Duration::from_millis(20)).await;
        }
    };

    let result = tokio::time::timeout(WAIT_TIMEOUT, wait).await;
    result
        .unwrap_or_else(|_| panic!("waited for {description} in vain: {:?}", group.leader_state()))
}

/// Starts a group of three voters, led by the first.
async fn start_three_voters(net: &Arc<TestNetwork>, tasks: &TaskTracker) -> Vec<Group> {
    let ids = [MasterId(1), MasterId(2), MasterId(3)];
    let mut groups = Vec::new();
    for id in ids {
        groups.push(start_member(id, net, tasks).await);
    }

    groups[0].bootstrap(ids[0], &address(ids[0])).await.expect("the first member");

    // Members cannot be changed before the first membership is committed.
    wait_for_state(&groups[0], "a leader that has settled", |_| groups[0].leading().is_settled)
        .await;

    // Add each other member as a learner, and promote it once it has caught up.
    for id in &ids[1..] {
        groups[0].add_learner(*id, &address(*id)).await.expect("a learner");
        wait_for_state(&groups[0], "the learner to catch up", |state| {
            state.matched.get(id).copied().flatten() >= Some(state.last_log)
        })
        .await;
        groups[0].promote(*id).await.expect("a voter");
    }

    for group in &groups {
        wait_for_state(group, "three voters and a leader", |state| {
            state.voters.len() == 3 && state.leader == Some(ids[0])
        })
        .await;
    }

    groups
}

/// Commits one entry through the leader `group`.
///
/// Retries on `NotLeader`, because a newly elected leader rejects writes until a majority has
/// responded to it.
async fn commit_entry(group: &Group) {
    let proposal = Proposal {
        request: None,
        by: MasterId(1),
        stamp: LogicalTime::from_unix_micros(1),
        command: Command::Tick,
        actor: None,
        api_response: None,
    };

    let is_bulk = false;
    let written = async {
        while let Err(error) = group.write(proposal.clone(), is_bulk).await {
            assert!(matches!(error, GroupError::NotLeader(_)), "{error}");
            group.changed(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, written).await.expect("a leader writes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_does_not_decode_never_enters_the_log() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let groups = start_three_voters(&net, &tasks).await;
    let value = (0..200).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
    let command = Command::Settings(SettingsCommand::Set { name: "jinja_env".into(), value });
    let stamp = LogicalTime::from_unix_micros(1);
    let proposal = Proposal {
        request: None,
        by: MasterId(1),
        stamp,
        command,
        actor: None,
        api_response: None,
    };

    let written = groups[0].write(proposal, false).await;

    assert!(matches!(written, Err(GroupError::Unreadable(_))), "{written:?}");
    commit_entry(&groups[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_on_request() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let groups = start_three_voters(&net, &tasks).await;
    commit_entry(&groups[0]).await;
    let before = groups[0].leader_state();

    groups[0].transfer(MasterId(2)).await.expect("the transfer is requested");
    let after = wait_for_state(&groups[1], "leadership", |state| state.is_self).await;

    assert!(after.term > before.term, "a new term began");

    wait_for_state(&groups[0], "the old leader to follow", |state| {
        state.leader == Some(MasterId(2))
    })
    .await;
    commit_entry(&groups[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_rejoins_after_a_partition_does_not_depose_the_leader() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let groups = start_three_voters(&net, &tasks).await;
    let before = groups[0].leader_state();

    // Isolate master 3 for many failed dials, while the other two commit entries.
    net.isolated.lock().insert(MasterId(3));
    wait_for_state(&groups[2], "the silence to be noticed", |_| {
        net.refused_dials.load(Ordering::Relaxed) > 20
    })
    .await;
    for _ in 0..20 {
        commit_entry(&groups[0]).await;
    }

    let written = groups[0].leader_state().last_log;
    net.isolated.lock().clear();
    let rejoined =
        wait_for_state(&groups[2], "the member to catch up", |state| state.applied >= written)
            .await;

    // Pre-vote has kept master 3 from raising its term.
    assert_eq!(rejoined.term, before.term, "its pre-vote was refused, so its term is unchanged");
    assert_eq!(groups[0].leader_state().leader, Some(MasterId(1)), "the leader is unchanged");
    commit_entry(&groups[0]).await;
}

/// Waits until the follower `group` has been confirmed as up to date by `beats` successive
/// heartbeats. Returns the time of the last confirmation.
async fn wait_for_heartbeats(group: &Group, beats: usize) -> Option<Duration> {
    let mut last = None;
    for _ in 0..beats {
        wait_for_state(group, "a heartbeat that confirms the follower is up to date", |_| {
            group.up_to_date_at() > last
        })
        .await;
        last = group.up_to_date_at();
    }
    last
}

/// Checks that followers keep answering heartbeats while their disks hang, so that the leader stays
/// in office. `groups[0]` is the leader, and a disk hangs until its guard is dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_follower_disks_do_not_cause_an_election() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let groups = start_three_voters(&net, &tasks).await;
    let before = groups[0].leader_state();

    // Hang the disks of both followers, and start a write that they cannot persist.
    let hanging = [2, 3].map(|id| net.disk(MasterId(id)).hang());
    let leader = groups[0].clone();
    let written = tokio::spawn(async move { commit_entry(&leader).await });
    wait_for_state(&groups[1], "an entry that the follower cannot persist", |state| {
        state.last_log > before.last_log
    })
    .await;

    // Fifteen heartbeats last two election timeouts, so lost heartbeats would cause an election by
    // then.
    wait_for_heartbeats(&groups[1], 15).await;
    let has_recent_quorum =
        |state: &LeaderState| state.quorum_age.is_some_and(|age| age < Duration::from_millis(500));
    wait_for_state(&groups[0], "a majority that answers", has_recent_quorum).await;
    assert!(!written.is_finished(), "the write must wait until a majority has persisted it");

    // Once the disks work again, the write commits in the same term.
    drop(hanging);
    written.await.expect("it is written in the end");
    wait_for_heartbeats(&groups[2], 5).await;
    assert!(
        groups.iter().all(|group| group.leader_state().term == before.term),
        "there was no election"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_an_idle_group_stays_current_and_one_that_is_cut_off_does_not() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let groups = start_three_voters(&net, &tasks).await;
    assert!(
        groups[0].leading().is_settled && !groups[1].leading().is_settled,
        "only the leader reports a settled leadership"
    );

    // Without any writes, heartbeats keep confirming that both followers are up to date.
    let second = wait_for_heartbeats(&groups[1], 5).await;
    let third = wait_for_heartbeats(&groups[2], 5).await;
    assert!(second.is_some() && third.is_some());

    // A follower that is cut off gets no further confirmation, while the other follower does.
    net.isolated.lock().insert(MasterId(3));
    wait_for_state(&groups[2], "the silence to be noticed", |_| {
        net.refused_dials.load(Ordering::Relaxed) > 5
    })
    .await;
    let stopped = groups[2].up_to_date_at();
    commit_entry(&groups[0]).await;
    wait_for_heartbeats(&groups[1], 5).await;
    assert!(groups[2].up_to_date_at() <= stopped, "an isolated follower gets no heartbeat");
}

/// The number of low-priority (bulk) proposals with which a test floods the leader. It is many
/// times the number that may be in flight at once.
const FLOOD_PROPOSALS: usize = 120;

/// The size in bytes of each low-priority (bulk) proposal with which a test floods the leader. It
/// is the most that such a log entry may have.
const FLOOD_BYTES: usize = 200 * 1024;

/// Checks that a small, urgent (control) proposal overtakes queued low-priority (bulk) proposals.
///
/// The test runs on one thread, so that the bulk proposals cannot commit while the test's own task
/// waits for a core.
#[tokio::test]
async fn a_control_proposal_does_not_wait_for_a_flood_of_bulk_proposals() {
    let net = Arc::new(TestNetwork::default());
    let tasks = TaskTracker::new();
    let id = MasterId(1);
    let (group, mesh) = start_member_with_mesh(id, &net, &tasks).await;
    group.bootstrap(id, &address(id)).await.expect("the only member");
    wait_for_state(&group, "a leader", |state| state.is_self).await;

    let shares = Keyring::of_shares(None);
    let consensus = Consensus::new(
        id,
        shares,
        group,
        mesh,
        Arc::new(SystemClock::new()),
        Arc::new(SystemEntropy),
        LEVEL,
    );

    consensus.propose(ProposeRequest::control(Command::Tick)).await.expect("it leads");

    // Flood the leader's bulk queue with large mine reports, and count those that have finished.
    let value = Some(Value::String("x".repeat(FLOOD_BYTES)));
    let reports =
        vec![MineReport { function: "flood".into(), value, stamp: MineStamp::default() }.into()];

    let command = Command::Mine(MineCommand::Report { minion: Ordinal(1), reports });
    let finished = Arc::new(AtomicUsize::new(0));
    let mut flood = tokio::task::JoinSet::new();
    for _ in 0..FLOOD_PROPOSALS {
        let consensus = consensus.clone();
        let command = command.clone();
        let finished = Arc::clone(&finished);
        flood.spawn(async move {
            let proposed = consensus.propose(ProposeRequest::bulk(command)).await;
            finished.fetch_add(1, Ordering::Relaxed);
            proposed
        });
    }

    // Once the flood is under way, a control proposal must commit before half of it has finished.
    let first = flood.join_next().await.expect("a flood").expect("no panic");
    assert!(matches!(first, Ok(_) | Err(ProposeError::Busy)));
    consensus.propose(ProposeRequest::control(Command::Tick)).await.expect("it leads");
    let finished_earlier = finished.load(Ordering::Relaxed);
    assert!(
        finished_earlier < FLOOD_PROPOSALS / 2,
        "{finished_earlier} of {FLOOD_PROPOSALS} bulk proposals went first"
    );

    while let Some(proposed) = flood.join_next().await {
        // On a slow machine some proposals are rejected as `Busy`, which is acceptable.
        assert!(matches!(proposed.expect("no panic"), Ok(_) | Err(ProposeError::Busy)));
    }
}
