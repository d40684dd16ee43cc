//! Tests of a minion that cannot reach the masters' own addresses, but only a gateway with
//! forwarded ports or a load balancer.

use crate::common::{FakeCluster, Master};
use parking_lot::Mutex;
use saltern_minion::config::publish_port::PublishPort;
use saltern_minion::{Agent, AgentHandle, InProcess, Status};
use saltern_system::disk::SystemDisk;
use saltern_wire::MasterId;
use saltern_wire::io::{
    Address, Capability, Fanout, Io, Link, LinkReceiver, Listener, Transport, TransportError,
};
use saltern_wire::session::{MoveReason, ToMinion};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A transport that simulates the network of a minion outside the masters' network. The ports
/// `gw:N4506` and `gw:N4505` are forwarded to master N, and `lb` is a round-robin load balancer.
/// Connections to any other address time out.
struct ForwardingNetwork {
    inner: Arc<dyn Transport>,
    state: Mutex<ForwardingState>,
}

#[derive(Default)]
struct ForwardingState {
    /// The masters that the balancer chooses from.
    pool: Vec<u16>,
    /// The round-robin position of the load balancer on each port.
    round_robin: BTreeMap<u16, usize>,
    /// Whether a firewall drops connections to the masters' broadcast (fan-out) ports.
    drops_fanout: bool,
    /// The addresses at which the minion tried to open a session, in order.
    dialled: Vec<Address>,
}

impl ForwardingNetwork {
    /// Returns the master address to which `address` is forwarded, or `None` if the connection is
    /// dropped.
    fn destination(&self, address: &Address) -> Option<Address> {
        let mut state = self.state.lock();
        let port = address.port() % 10_000;
        let master = match address.host() {
            _ if port == 4505 && state.drops_fanout => return None,
            "gw" if address.port() > 10_000 => address.port() / 10_000,
            "lb" => {
                let position = *state
                    .round_robin
                    .entry(port)
                    .and_modify(|position| *position += 1)
                    .or_default();
                state.pool[position % state.pool.len()]
            }
            _ => return None,
        };
        Some(Address::new(format!("m{master}"), port))
    }

    /// Returns the master address to which `address` is forwarded. If the connection is dropped,
    /// waits five seconds and fails with a timeout.
    async fn forward(&self, address: &Address) -> Result<Address, TransportError> {
        if let Some(destination) = self.destination(address) {
            return Ok(destination);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        Err(TransportError::TimedOut { peer: address.to_string(), after_ms: 5_000 })
    }
}

#[async_trait::async_trait]
impl Transport for ForwardingNetwork {
    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        self.state.lock().dialled.push(address.clone());
        self.inner.dial(&self.forward(address).await?).await
    }

    async fn subscribe(
        &self,
        address: &Address,
        capability: Capability,
    ) -> Result<Box<dyn LinkReceiver>, TransportError> {
        self.inner.subscribe(&self.forward(address).await?, capability).await
    }

    async fn listen(&self, bind: &Address) -> Result<Box<dyn Listener>, TransportError> {
        self.inner.listen(bind).await
    }

    async fn fanout(&self, bind: &Address) -> Result<Arc<dyn Fanout>, TransportError> {
        self.inner.fanout(bind).await
    }
}

/// A test fixture with three masters, and the forwarding network and data directory of one minion.
struct ForwardingFixture {
    cluster: FakeCluster,
    masters: Vec<Master>,
    network: Arc<ForwardingNetwork>,
    dir: tempfile::TempDir,
}

const GATEWAY: [&str; 3] = ["gw:14506", "gw:24506", "gw:34506"];
const BALANCER: [&str; 1] = ["lb:4506"];

impl ForwardingFixture {
    async fn new() -> Self {
        let cluster = FakeCluster::new(&[1, 2, 3]);
        let masters =
            vec![cluster.master(1).await, cluster.master(2).await, cluster.master(3).await];
        let state =
            Mutex::new(ForwardingState { pool: vec![1, 2, 3], ..ForwardingState::default() });
        let network = Arc::new(ForwardingNetwork { inner: cluster.io().transport, state });
        Self { cluster, masters, network, dir: tempfile::tempdir().expect("a directory") }
    }

    /// Starts the minion with `addresses` as its masters. The broadcast port for each address is
    /// its session port minus one. With `standby`, the minion also keeps a spare session with a
    /// second master.
    fn start(&self, addresses: &[&str], standby: bool) -> AgentHandle {
        let mut config = self.cluster.config(self.dir.path(), &[]);
        config.masters = addresses.iter().map(|text| text.parse().expect("an address")).collect();
        let ports = config.masters.iter().map(|address| (address.clone(), address.port() - 1));
        config.publish_port = PublishPort::PerAddress(ports.collect());
        config.standby = standby;

        let executor = InProcess::new(
            Arc::new(SystemDisk),
            config.data_dir.join("outbox"),
            Default::default(),
        );
        let io = Io { transport: self.network.clone(), ..self.cluster.io() };
        Agent::start(config, io, Arc::new(executor)).expect("starts")
    }

    fn master(&self, id: MasterId) -> &Master {
        self.masters.iter().find(|master| master.id == id).expect("one of the three")
    }

    /// Kills a master and takes it out of the balancer's pool.
    fn kill(&self, id: MasterId) {
        self.master(id).kill();
        self.network.state.lock().pool.retain(|master| u64::from(*master) != id.0);
    }

    /// Asserts that the minion runs a job that `master` sends only by broadcast.
    async fn assert_fanout_works(&mut self, master: MasterId) {
        let job = self.cluster.job("test.ping", vec![]);
        self.master(master).publish(&job, &self.masters[0].identity);
        assert!(self.cluster.outcome(job.jid).await.success);
    }

    /// Counts the minion's attempts to connect to the masters' own addresses, which it cannot
    /// reach.
    fn count_direct_dials(&self) -> usize {
        self.network
            .state
            .lock()
            .dialled
            .iter()
            .filter(|address| address.host().starts_with('m'))
            .count()
    }
}

/// Waits until the minion is attached to a master, is subscribed and has a status that satisfies
/// `predicate`. Returns that status, or panics after `seconds` on the paused clock.
async fn wait_for_status(
    minion: &AgentHandle,
    seconds: u64,
    predicate: impl Fn(&Status) -> bool,
) -> Status {
    let wait = minion
        .wait_for(|status| status.subscribed && status.attached.is_some() && predicate(status));
    let status = tokio::time::timeout(Duration::from_secs(seconds), wait).await;
    status
        .unwrap_or_else(|_| panic!("not within {seconds} s: {:?}", minion.status()))
        .expect("running")
}

fn primary(status: &Status) -> MasterId {
    status.attached.as_ref().expect("attached").master
}

fn standby(status: &Status) -> Option<MasterId> {
    status.standby.as_ref().map(|standby| standby.master)
}

#[tokio::test(start_paused = true)]
async fn the_standby_session_is_with_another_master_and_takes_over() {
    for addresses in [GATEWAY.as_slice(), &BALANCER] {
        let mut fixture = ForwardingFixture::new().await;
        let minion = fixture.start(addresses, true);
        let before = wait_for_status(&minion, 11, |status| status.standby.is_some()).await;
        assert_ne!(standby(&before), Some(primary(&before)));
        fixture.assert_fanout_works(primary(&before)).await;

        fixture.kill(primary(&before));

        // The standby takes over within a second. The minion then opens a new standby with the
        // third master.
        let after =
            wait_for_status(&minion, 1, |status| Some(primary(status)) == standby(&before)).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        fixture.assert_fanout_works(primary(&after)).await;
        let again = wait_for_status(&minion, 30, |status| status.standby.is_some()).await;
        assert_eq!(
            BTreeSet::from([Some(primary(&before)), Some(primary(&again)), standby(&again)]).len(),
            3
        );
        assert_eq!(fixture.count_direct_dials(), 0, "{addresses:?}");
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn failover_and_restart_do_not_wait_for_the_masters_own_addresses() {
    for addresses in [GATEWAY.as_slice(), &BALANCER] {
        let fixture = ForwardingFixture::new().await;
        let minion = fixture.start(addresses, false);
        let first = primary(&wait_for_status(&minion, 1, |_| true).await);

        fixture.kill(first);
        wait_for_status(&minion, 1, |status| primary(status) != first).await;
        minion.stop().await;

        let minion = fixture.start(addresses, false);
        wait_for_status(&minion, 1, |_| true).await;
        assert_eq!(fixture.count_direct_dials(), 0, "{addresses:?}");
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_reaches_the_named_master_and_a_drain_any_other() {
    for addresses in [GATEWAY.as_slice(), &BALANCER] {
        let fixture = ForwardingFixture::new().await;
        let minion = fixture.start(addresses, false);
        let mut current = primary(&wait_for_status(&minion, 1, |_| true).await);

        for to in [Some(3), Some(1), Some(2), Some(1), None] {
            let to = to.map(MasterId);
            let reason = if to.is_some() { MoveReason::Asked } else { MoveReason::Drain };
            fixture.master(current).send(ToMinion::Move { to, reason, within_ms: 10_000 });
            let arrived =
                |status: &Status| to.map_or(primary(status) != current, |to| primary(status) == to);
            current = primary(&wait_for_status(&minion, 1, arrived).await);
        }
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn addresses_that_failed_while_their_masters_were_down_are_tried_again() {
    let mut fixture = ForwardingFixture::new().await;
    fixture.masters.iter().for_each(Master::kill);
    let minion = fixture.start(&GATEWAY, false);
    tokio::time::sleep(Duration::from_secs(20)).await;
    fixture.masters[0] = fixture.cluster.master(1).await;
    wait_for_status(&minion, 6, |_| true).await;

    // Master 2 stays down. The minion cannot know which of its two untested addresses leads to
    // master 3.
    fixture.masters[2] = fixture.cluster.master(3).await;
    let to = Some(MasterId(3));
    fixture.masters[0].send(ToMinion::Move { to, reason: MoveReason::Asked, within_ms: 10_000 });

    wait_for_status(&minion, 1, |status| Some(primary(status)) == to).await;
    minion.stop().await;
}

/// The fanout is the port on which a master broadcasts to its minions. If a firewall blocks it, the
/// minion works through its session alone. The number passed to `wait_for_status` is a timeout in
/// seconds.
#[tokio::test(start_paused = true)]
async fn a_minion_without_a_fanout_keeps_its_session_and_subscribes_once_it_can() {
    let mut fixture = ForwardingFixture::new().await;
    fixture.network.state.lock().drops_fanout = true;
    let minion = fixture.start(&GATEWAY, true);
    let before = wait_for_status(&minion, 30, |status| status.standby.is_some()).await;
    assert!(
        fixture.cluster.state().fanout_error.as_ref().is_some_and(|error| error.contains("gw:"))
    );

    // The minion stays with its master for ten minutes, without broadcasts.
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(minion.status(), before);

    // Moving to another master works without broadcasts too.
    let to = standby(&before);
    fixture.master(primary(&before)).send(ToMinion::Move {
        to,
        reason: MoveReason::Asked,
        within_ms: 10_000,
    });
    let moved = wait_for_status(&minion, 10, |status| Some(primary(status)) == to).await;

    // Once the firewall opens, the minion subscribes without reconnecting.
    fixture.network.state.lock().drops_fanout = false;
    fixture
        .cluster
        .wait_for("the subscription", |state| state.fanout_error.is_none().then_some(()))
        .await;
    fixture.assert_fanout_works(primary(&moved)).await;
    assert_eq!(minion.status().attempts, 1);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minion_with_one_forwarded_master_stays_and_seldom_looks_for_the_others() {
    let mut fixture = ForwardingFixture::new().await;
    let minion = fixture.start(&GATEWAY[..1], true);
    wait_for_status(&minion, 1, |_| true).await;

    // Count the connection attempts in the second half hour.
    tokio::time::sleep(Duration::from_secs(1_800)).await;
    let dials = fixture.network.state.lock().dialled.len();
    tokio::time::sleep(Duration::from_secs(1_800)).await;

    let dials = fixture.network.state.lock().dialled.len() - dials;
    assert!(dials <= 70, "{dials} dials in half an hour");
    assert_eq!((minion.status().attempts, minion.status().standby), (1, None));
    fixture.assert_fanout_works(MasterId(1)).await;

    // After its master was down, the unreachable addresses delay the minion's reconnection by at
    // most one dial timeout.
    fixture.master(MasterId(1)).kill();
    tokio::time::sleep(Duration::from_secs(120)).await;
    fixture.masters[0] = fixture.cluster.master(1).await;
    wait_for_status(&minion, 11, |_| true).await;
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_knows_one_master_by_an_alias_still_finds_the_others() {
    let cluster = FakeCluster::new(&[1, 2, 3]);
    let masters = [cluster.master(1).await, cluster.master(2).await, cluster.master(3).await];
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[]);
    config.masters = vec![Address::new("localhost", 4506)];

    // On the host of master 1, `localhost` is another name for that master.
    let executor =
        InProcess::new(Arc::new(SystemDisk), config.data_dir.join("outbox"), Default::default());
    let io = Io { transport: Arc::new(cluster.network.host("m1")), ..cluster.io() };
    let minion = Agent::start(config, io, Arc::new(executor)).expect("starts");

    let before = wait_for_status(&minion, 11, |status| status.standby.is_some()).await;
    masters[0].kill();
    wait_for_status(&minion, 1, |status| Some(primary(status)) == standby(&before)).await;
    minion.stop().await;
}
