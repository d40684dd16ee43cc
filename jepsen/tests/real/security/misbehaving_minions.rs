//! Five offenders misbehave among 300 well-behaved minions. One is frozen, one never reads, one
//! floods a master with returns, one opens a thousand connections, and one sends garbage.
//!
//! Jobs must complete about as fast as before, the masters' memory must stay bounded, and each
//! offender must be named in an event and counted in a metric. When the frozen minion resumes, it
//! must not run a job that expired meanwhile.
//!
//! Quiet rounds alternate with rounds under attack, and their medians are compared. Other load on
//! the machine thus affects both alike.

use anyhow::{Context, ensure};
use saltern_api_types::endpoints::StreamJobEvents;
use saltern_api_types::{JobEvent, SubmitJobRequest};
use saltern_fleet::jobs;
use saltern_jepsen::attack::fleet::memory;
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, SLOW_ELECTIONS, swarm,
};
use saltern_pubsub::call::{MinionCredentials, Session, SessionSender};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wait::Wait;
use saltern_wire::crypto::Identity;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::io::{Address, Clock, Transport};
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart};
use saltern_wire::session::{Attach, Call, SessionRole, ToMaster, ToMinion};
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The number of well-behaved minions.
const MINIONS: usize = 300;

/// The minimum number of rounds of jobs to time without an attack, and likewise under attack. More
/// rounds follow until the median latencies are acceptable.
const ROUNDS_MIN: usize = 3;

/// The maximum number of rounds of jobs to time without an attack, and likewise under attack. This
/// many suffice to distinguish passing load on the machine from the effect of the misbehaving
/// minions.
const ROUNDS_MAX: usize = 9;

/// The minimum numbers of returns and of connections that the misbehaving minions must produce for
/// the test to count.
const ATTACK_VOLUME_MIN: (u64, u64) = (2_000, 1_000);

/// The number of jobs in a round. Most target a single well-behaved minion, and some target all.
const JOBS: usize = 40;

/// The interval of fleet-wide jobs in a round: one job in this many targets all well-behaved
/// minions.
const WIDE_EVERY: usize = 10;

/// The lowest job latency that is used as a baseline. Shorter times only measure the machine,
/// because masters, minions and offenders share two cores with other programs.
const NOISE_FLOOR: Duration = Duration::from_millis(60);

/// The interval at which a misbehaving minion pings its master between attacks, to keep its session
/// open. It is a quarter of the silence that a master tolerates.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(5);

/// The pause before a refused job is submitted again.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The maximum growth of a master's memory, in KiB. The limit is the same as in
/// `saltern-jepsen attack`.
const GROWTH_KIB: u64 = 64 * 1024;

/// The source address of the attacker that opens a thousand connections.
const HOG_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 203, 0, 72);

/// The source address of the attacker that sends garbage.
const RUBBISH_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 203, 0, 73);

/// The state shared by the tasks that play misbehaving minions: their target, an on/off switch, and
/// counts of their actions.
struct AttackState {
    /// The address of the first master's session port.
    session: SocketAddr,
    /// Whether a round under attack is in progress.
    attack: watch::Receiver<bool>,
    returns: AtomicU64,
    connections: AtomicU64,
    rubbish: AtomicU64,
}

impl AttackState {
    /// Waits until a round under attack is in progress.
    async fn wait_for_attack(&self) {
        // Ignore a closed channel: the offenders' tasks end together with the test.
        let _ = self.attack.clone().wait_for(|attack| *attack).await;
    }

    /// Waits until a round under attack is in progress. Sends pings on `sender` meanwhile, because
    /// masters close silent sessions.
    async fn wait_for_attack_with_pings(&self, sender: &mut SessionSender) {
        while tokio::time::timeout(IDLE_PING_INTERVAL, self.wait_for_attack()).await.is_err() {
            // An offender that was disconnected notices that when it next attacks.
            let _ = sender.send(&ToMaster::Ping { sequence: 0, round_trip_us: None }).await;
        }
    }

    /// Returns whether the misbehaving minions have sent enough returns and opened enough
    /// connections.
    fn reached_minimum_volume(&self) -> bool {
        self.returns.load(Relaxed) >= ATTACK_VOLUME_MIN.0
            && self.connections.load(Relaxed) >= ATTACK_VOLUME_MIN.1
    }
}

/// Opens a raw session with the first master as the minion `name`, so that a test can send
/// arbitrary messages. The key is derived from `name`, and the caller must have it accepted.
///
/// Fails if `name` is not a valid minion id, or if the connection or the handshake fails.
pub async fn open_rogue_session(test_cluster: &RealCluster, name: &str) -> anyhow::Result<Session> {
    let fleet = &test_cluster.cluster.fleet;
    let credentials = MinionCredentials {
        identity: Identity::from_seed(*blake3::hash(name.as_bytes()).as_bytes()),
        minion: MinionId::new(name)?,
        expectation: MasterRequirements {
            ca: test_cluster.cluster.ca_fingerprint.parse()?,
            cluster: None,
            generation_min: 0,
        },
    };

    let address = Address::new(fleet.masters[0].address.to_string(), fleet.ports().session);
    let link = ZmqTransport::new(ConnectionLimits::default())?.dial(&address).await?;
    let mut session = Session::open(link, &credentials, &SystemEntropy, SETTLE_TIMEOUT).await?;

    let attach = Attach {
        version: "0".into(),
        incarnation: 1,
        master_list: None,
        facts_digest: [0; 32],
        credit: false,
        role: SessionRole::default(),
        level: LEVEL,
        agent: Default::default(),
        ping_interval_ms: None,
        token_proof: None,
    };

    session.sender.send(&ToMaster::Attach(attach)).await?;
    Ok(session)
}

/// Works like [`open_rogue_session`], and returns when the master has admitted the minion.
async fn open_accepted_session(test_cluster: &RealCluster, name: &str) -> anyhow::Result<Session> {
    let mut session = open_rogue_session(test_cluster, name).await?;

    // The key can be accepted only once it is in the log, which its first status shows.
    while !matches!(session.receiver.recv().await?, ToMinion::KeyStatus(_)) {}
    test_cluster.cluster.accept_all(0).await?;
    while !matches!(session.receiver.recv().await?, ToMinion::Grant(_)) {}
    Ok(session)
}

/// Floods the master with returns for invented jobs during attack rounds, and discards the replies.
/// Returns when the session breaks.
async fn flood_with_returns(attack_state: Arc<AttackState>, session: Session) {
    let Session { mut sender, mut receiver, .. } = session;
    let reading = async { while receiver.recv().await.is_ok() {} };

    let writing = async {
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::String("flood".into()),
            duration_ms: 1,
        };

        for sequence in 1..u64::MAX {
            attack_state.wait_for_attack_with_pings(&mut sender).await;

            // Invent 500 distinct job ids, 100 µs apart. The base time and the 7 are arbitrary.
            let jids = (0..500).map(|number| {
                let time = LogicalTime::from_unix_micros(
                    1_795_392_390_000_000 + (sequence * 500 + number) * 100,
                );
                JobId::mint(time, 7)
            });

            let parts =
                jids.filter_map(|jid| ReturnPart::split(jid, &outcome).ok()).flatten().collect();
            let call = ToMaster::Call { sequence, deadline_ms: 10_000, call: Call::Return(parts) };
            if sender.send(&call).await.is_err() {
                return;
            }

            attack_state.returns.fetch_add(500, Relaxed);
        }
    };

    tokio::select! {
        () = reading => {}
        () = writing => {}
    }
}

/// Sends pings without pause during attack rounds, and never reads the replies. Returns when the
/// session breaks.
async fn ping_without_reading(attack_state: Arc<AttackState>, mut session: Session) {
    for sequence in 1..u64::MAX {
        attack_state.wait_for_attack_with_pings(&mut session.sender).await;
        if session.sender.send(&ToMaster::Ping { sequence, round_trip_us: None }).await.is_err() {
            return;
        }
    }
}

/// Opens a TCP connection from the source address `from`. Returns `None` on an error or after five
/// seconds.
async fn connect_from(from: Ipv4Addr, to: SocketAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((from, 0).into()).ok()?;
    tokio::time::timeout(Duration::from_secs(5), socket.connect(to)).await.ok()?.ok()
}

/// Repeatedly opens a thousand connections during attack rounds, and holds them until the master
/// closes them.
async fn hog_connections(attack_state: Arc<AttackState>) {
    loop {
        let mut held = Vec::new();
        for _ in 0..1000 {
            attack_state.wait_for_attack().await;
            held.extend(connect_from(HOG_ADDRESS, attack_state.session).await);
            attack_state.connections.fetch_add(1, Relaxed);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        // Wait until the master has closed the last connection, because it does not report a peer
        // that hangs up by itself.
        if let Some(last) = held.last_mut() {
            let _ = tokio::time::timeout(SETTLE_TIMEOUT, last.read_to_end(&mut Vec::new())).await;
        }
    }
}

/// Repeatedly connects during attack rounds, and sends garbage instead of the ZeroMQ greeting.
async fn send_rubbish(attack_state: Arc<AttackState>) {
    loop {
        attack_state.wait_for_attack().await;
        if let Some(mut stream) = connect_from(RUBBISH_ADDRESS, attack_state.session).await {
            // The master may already have closed the connection.
            let _ = stream.write_all(&[0x55; 300]).await;
            attack_state.rubbish.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Submits `job` at the given master, and returns the time until all returns are committed. Fails
/// unless exactly `minions` minions return success.
async fn time_job(
    test_cluster: &RealCluster,
    master: usize,
    job: &SubmitJobRequest,
    minions: usize,
) -> anyhow::Result<Duration> {
    let clock = SystemClock::new();
    let mut client = test_cluster.cluster.client(master);
    let mut returned = 0;
    let mut jid = None;
    let follow = async {
        // A leader that is starved of CPU loses its lease and refuses the job. Retry as an operator
        // would, and count the delay.
        let jid = loop {
            match jobs::submit(&mut client, job).await {
                Ok(submitted) => break *jid.insert(submitted.jid),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };

        let mut events = client.events(StreamJobEvents { jid }, None).await?;
        loop {
            match events.next().await?.decode()? {
                JobEvent::Return { view, .. } if view.success => returned += 1,
                JobEvent::Done { .. } => return anyhow::Ok(()),
                other @ (JobEvent::Return { .. } | JobEvent::Missing(_) | JobEvent::Batch(_)) => {
                    anyhow::bail!("{jid}: {other:?}")
                }
            }
        }
    };

    tokio::time::timeout(SETTLE_TIMEOUT, follow)
        .await
        .with_context(|| format!("waited for {}", job.target.expression))??;
    let took = clock.monotonic();
    ensure!(returned == minions, "{jid:?}: {returned} of {minions} returned");
    Ok(took)
}

/// Runs one round of ping jobs. Returns the 99th percentile of their latencies, first for jobs to a
/// single minion and then for jobs to all. The round's `number` varies the choice of minions.
async fn run_round(test_cluster: &RealCluster, number: usize) -> anyhow::Result<[Duration; 2]> {
    let mut latencies = [Vec::new(), Vec::new()];
    for index in 0..JOBS {
        let wide = index % WIDE_EVERY == 0;
        let neighbour = format!("web-{}", (number * JOBS + index) % MINIONS + 1);
        let expression = if wide { "web-*" } else { neighbour.as_str() };
        let job = jobs::job(TargetKind::Glob, expression, "test.ping", &[]);
        let minions = if wide { MINIONS } else { 1 };
        latencies[usize::from(wide)].push(time_job(test_cluster, index % 3, &job, minions).await?);
    }

    latencies.iter_mut().for_each(|latencies| latencies.sort());
    Ok(latencies.map(|latencies| latencies[(latencies.len() * 99 / 100).min(latencies.len() - 1)]))
}

fn median(mut rounds: Vec<Duration>) -> Duration {
    rounds.sort();
    rounds[rounds.len() / 2]
}

/// Returns whether the median latency under attack (`busy`) is at most ten times the median without
/// (`quiet`). A larger factor shows that jobs wait for the offenders. A smaller one may be due to
/// the shared machine.
fn is_fair(quiet: &[Duration], busy: &[Duration]) -> bool {
    median(busy.to_vec()) <= median(quiet.to_vec()).max(NOISE_FLOOR) * 10
}

/// A running `saltern event follow` process, which is killed on drop.
struct EventWatcher(Child);

impl Drop for EventWatcher {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a process that writes the given master's notices about misbehaving peers to `file`.
fn watch_events(
    test_cluster: &RealCluster,
    master: usize,
    file: &std::path::Path,
) -> anyhow::Result<EventWatcher> {
    let fleet = &test_cluster.cluster.fleet;
    let child = Command::new(&fleet.binaries().cli)
        .args(["event", "follow", "--tag", "saltern/notice/*", "-o", "ndjson"])
        .env("SALTERN_SERVER", format!("unix://{}", fleet.masters[master].socket().display()))
        .stdout(std::fs::File::create(file)?)
        .stderr(Stdio::null())
        .spawn()?;
    Ok(EventWatcher(child))
}

/// Returns the raw HTTP response of the given master's `/metrics`.
fn metrics(test_cluster: &RealCluster, master: usize) -> anyhow::Result<String> {
    let mut stream = std::os::unix::net::UnixStream::connect(
        test_cluster.cluster.fleet.masters[master].socket(),
    )?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: master\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the path of the file that collects the given master's notices about misbehaving peers.
fn notices_file(test_cluster: &RealCluster, master: usize) -> std::path::PathBuf {
    test_cluster.dir.path().join(format!("notices-{}", master + 1))
}

/// Returns whether the master has published an event that names `offender`, and has a non-zero
/// metric, each with one of `labels` as the reason.
fn has_reported(
    test_cluster: &RealCluster,
    master: usize,
    offender: &str,
    labels: &[&str],
) -> anyhow::Result<bool> {
    let has_event =
        std::fs::read_to_string(notices_file(test_cluster, master))?.lines().any(|line| {
            line.contains(&format!("\"who\":\"{offender}\""))
                && labels.iter().any(|label| line.contains(label))
        });

    let counted = metrics(test_cluster, master)?.lines().any(|line| {
        let labelled = labels.iter().any(|label| line.contains(&format!("=\"{label}\"")));
        labelled
            && line
                .rsplit(' ')
                .next()
                .is_some_and(|value| value.parse::<f64>().is_ok_and(|value| value > 0.0))
    });
    Ok(has_event && counted)
}

/// Waits until one of `masters` has reported `offender` in an event and a metric, with one of
/// `labels` as the reason.
async fn wait_until_reported(
    test_cluster: &RealCluster,
    masters: &[usize],
    offender: &str,
    labels: &[&str],
) -> anyhow::Result<()> {
    let mut wait = Wait::new(format!("{offender} is named for {labels:?}")).within(SETTLE_TIMEOUT);
    loop {
        for master in masters {
            if has_reported(test_cluster, *master, offender, labels)? {
                return Ok(());
            }
        }

        let events = masters.iter().map(|master| {
            std::fs::read_to_string(notices_file(test_cluster, *master)).unwrap_or_default()
        });
        let events = events.collect::<Vec<_>>().join("\n");
        wait.pause(format!("events:\n{events}")).await?;
    }
}

/// Checks that five misbehaving peers neither slow down jobs on well-behaved minions nor bloat the
/// masters, and that each is reported.
///
/// The offenders flood returns, never read replies, hog connections, send garbage, and freeze. The
/// well-behaved minions are a swarm: many simulated minions in one process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_offenders_do_not_disturb_other_minions_and_each_is_reported() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start_with(RealClusterOptions {
        masters: 3,
        minions: 1,
        master_extra: SLOW_ELECTIONS.into(),
        // Its master then gives up on the minion that is frozen after 23 s instead of 65.
        minion_extra: "ping_interval_ms: 3000\n".into(),
        ..RealClusterOptions::default()
    })
    .await?;
    let mut fleet = swarm::attach(&test_cluster, MINIONS, "").await?;
    let flooding_session = open_accepted_session(&test_cluster, "rogue-flood").await?;
    let deaf_session = open_accepted_session(&test_cluster, "rogue-deaf").await?;
    let _watching: Vec<EventWatcher> = (0..3)
        .map(|master| watch_events(&test_cluster, master, &notices_file(&test_cluster, master)))
        .collect::<anyhow::Result<_>>()?;
    let session = SocketAddr::from((
        test_cluster.cluster.fleet.masters[0].address,
        test_cluster.cluster.fleet.ports().session,
    ));

    // Start four offenders, which wait for the first attack round. The fifth is the real minion.
    let (attack_switch, attack) = watch::channel(false);
    let attack_state = Arc::new(AttackState {
        session,
        attack,
        returns: AtomicU64::new(0),
        connections: AtomicU64::new(0),
        rubbish: AtomicU64::new(0),
    });

    let mut offenders = JoinSet::new();
    offenders.spawn(flood_with_returns(Arc::clone(&attack_state), flooding_session));
    offenders.spawn(ping_without_reading(Arc::clone(&attack_state), deaf_session));
    offenders.spawn(hog_connections(Arc::clone(&attack_state)));
    offenders.spawn(send_rubbish(Arc::clone(&attack_state)));

    // Warm up the masters before measuring their memory.
    run_round(&test_cluster, 0).await?;
    let before = memory(&test_cluster);
    let stuck = test_cluster.cluster.fleet.minions[0].process.as_ref().context("it runs")?;
    stuck.freeze();

    // Offer the frozen minion a job. The job stays in its socket buffers, and expires long before
    // the minion is thawed.
    let late = test_cluster.dir.path().join("late");
    let touch = Value::String(format!("touch {}", late.display()));
    let stuck = test_cluster.cluster.fleet.minions[0].id.clone();
    let mut offered = jobs::job(TargetKind::Glob, &stuck, "cmd.run", &[touch]);
    offered.ttl_ms = Some(3_000);
    let offered = jobs::submit(&mut test_cluster.cluster.client(0), &offered).await?.jid;

    // Alternate quiet rounds and attack rounds. Each array holds the latencies of jobs to one
    // minion, then those of jobs to all.
    let mut quiet = [Vec::new(), Vec::new()];
    let mut busy = [Vec::new(), Vec::new()];
    for number in 0..ROUNDS_MAX {
        for (rounds, is_attack) in [(&mut quiet, false), (&mut busy, true)] {
            attack_switch.send_replace(is_attack);
            tokio::time::sleep(Duration::from_millis(300)).await;
            for (rounds, took) in rounds.iter_mut().zip(run_round(&test_cluster, number).await?) {
                rounds.push(took);
            }
        }

        let fair = quiet.iter().zip(&busy).all(|(quiet, busy)| is_fair(quiet, busy));
        if number + 1 >= ROUNDS_MIN && fair && attack_state.reached_minimum_volume() {
            break;
        }
    }

    let after = memory(&test_cluster);
    println!(
        "{} returns, {} connections and {} pieces of rubbish meanwhile; \
         masters had {before:?} KiB and have {after:?}",
        attack_state.returns.load(Relaxed),
        attack_state.connections.load(Relaxed),
        attack_state.rubbish.load(Relaxed)
    );

    // Latency and memory must have stayed within their limits.
    for (what, quiet, busy) in
        [("one neighbour", &quiet[0], &busy[0]), ("all neighbours", &quiet[1], &busy[1])]
    {
        let usual = median(quiet.clone());
        let under_attack = median(busy.clone());
        println!(
            "p99 of a job to {what}: {usual:?} usually {quiet:?}, \
             {under_attack:?} beside offenders {busy:?}"
        );
        ensure!(is_fair(quiet, busy), "jobs to {what} took {under_attack:?}, and {usual:?} before");
    }

    ensure!(attack_state.reached_minimum_volume(), "offenders did less than {ATTACK_VOLUME_MIN:?}");
    for (before, after) in before.iter().zip(&after) {
        ensure!(
            after.saturating_sub(*before) <= GROWTH_KIB,
            "a master grew from {before} to {after} KiB"
        );
    }

    let hog = HOG_ADDRESS.to_string();
    let rubbish = RUBBISH_ADDRESS.to_string();

    // Every offender must be reported. Four are at the first master, and the frozen minion chose
    // its master itself.
    for (masters, offender, labels) in [
        (&[0][..], "rogue-flood", vec!["session_rate"]),
        (&[0], "rogue-deaf", vec!["session_unread", "session_rate"]),
        (
            &[0],
            hog.as_str(),
            vec!["refused_rate", "refused_address", "refused_unproven", "timed_out"],
        ),
        (&[0], rubbish.as_str(), vec!["bad_greeting"]),
        (&[0, 1, 2], stuck.as_str(), vec!["session_silent"]),
    ] {
        wait_until_reported(&test_cluster, masters, offender, &labels).await?;
    }

    let view = jobs::wait(&mut test_cluster.cluster.client(0), offered, SETTLE_TIMEOUT).await?;
    ensure!(
        view.missing.iter().all(|missing| missing.state == Progress::Expired),
        "{:?}",
        view.missing
    );

    // After it is thawed, the minion works again but does not run the expired job.
    test_cluster.cluster.fleet.minions[0].process.as_ref().context("it runs")?.thaw();
    let ping = jobs::job(TargetKind::Glob, &stuck, "test.ping", &[]);
    time_job(&test_cluster, 0, &ping, 1).await.context("pinging the thawed minion")?;
    let view = jobs::look_up(&mut test_cluster.cluster.client(0), offered).await?;
    ensure!(!late.exists() && view.returns.is_empty(), "the expired job ran: {:?}", view.returns);

    // No well-behaved minion lost its session.
    let stats = fleet.figures().await?;
    ensure!(stats.ready == MINIONS && stats.lost == 0, "other minions were affected: {stats:?}");
    fleet.quit().await?;
    Ok(())
}
