//! Three hundred minions and five bad neighbours: one that stands still, one that reads nothing,
//! one that floods returns, one that opens a thousand connections and one that sends rubbish. The
//! fleet's jobs are answered as before, masters do not grow, and each of the five is named in an
//! event and counted in a metric. What the one that stood still was offered meanwhile is over when
//! it goes on: it does not run it.
//!
//! Quiet rounds and rounds under attack take turns, and the medians of both are compared: what else
//! runs on this machine meets both alike.

use anyhow::{Context, ensure};
use saltern_jepsen::attack::fleet::memory;
use saltern_jepsen::real::{CALM, SETTLE, Wish, World, swarm};
use saltern_lab::fleet::jobs;
use saltern_pubsub::call::{MinionCredentials, Session, SessionSender};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use saltern_wire::api::{JobEvent, Submit};
use saltern_wire::crypto::Identity;
use saltern_wire::handshake::Expectation;
use saltern_wire::io::{Address, Clock, Transport};
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart};
use saltern_wire::level::LEVEL;
use saltern_wire::session::{Attach, Call, SessionRole, ToMaster};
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

/// Minions that behave.
const MINIONS: usize = 300;

/// Rounds of each kind: as many as it takes until the medians of both say what is to hold, between
/// these two.
const ROUNDS_MIN: usize = 3;

/// So many rounds of each kind are enough to tell load that comes and goes from offenders.
const ROUNDS_MAX: usize = 9;

/// What offenders have to have done: returns and connections.
const WORST: (u64, u64) = (2_000, 1_000);

/// Jobs of a round: each to one neighbour, and every so many to all of them.
const JOBS: usize = 40;

/// One of so many jobs is for the whole fleet.
const WIDE_EVERY: usize = 10;

/// Below this, what is measured is the machine: masters, fleet and offenders share two cores with
/// whatever else runs.
const NOISE: Duration = Duration::from_millis(60);

/// How often an offender with a session says something while it waits for its turn: a quarter of
/// what a master bears.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_secs(5);

/// Pause before a job that was refused is asked for again.
const AGAIN: Duration = Duration::from_millis(20);

/// What a master may grow by: as much as the attack list allows.
const GROWTH_KIB: u64 = 64 * 1024;

/// Who opens a thousand connections.
const HOG: Ipv4Addr = Ipv4Addr::new(127, 203, 0, 72);

/// Who sends rubbish.
const RUBBISH: Ipv4Addr = Ipv4Addr::new(127, 203, 0, 73);

/// What offenders did, and whether they may.
struct Testbed {
    session: SocketAddr,
    attack: watch::Receiver<bool>,
    returns: AtomicU64,
    connections: AtomicU64,
    rubbish: AtomicU64,
}

impl Testbed {
    /// Waits until it is the offenders' turn.
    async fn turn(&self) {
        // The test ends with its offenders.
        let _ = self.attack.clone().wait_for(|attack| *attack).await;
    }

    /// The same for one with a session, which says something now and then: masters end those that
    /// are silent.
    async fn turn_of(&self, sender: &mut SessionSender) {
        while tokio::time::timeout(SIGN_OF_LIFE_EVERY, self.turn()).await.is_err() {
            // One that is cut off hears of it when its turn comes.
            let _ = sender.send(&ToMaster::Ping { sequence: 0, round_trip_us: None }).await;
        }
    }

    fn did_their_worst(&self) -> bool {
        self.returns.load(Relaxed) >= WORST.0 && self.connections.load(Relaxed) >= WORST.1
    }
}

/// A session of an accepted minion that has gone bad.
pub async fn rogue(world: &World, name: &str) -> anyhow::Result<Session> {
    let fleet = &world.cluster.fleet;
    let credentials = MinionCredentials {
        identity: Identity::from_seed(*blake3::hash(name.as_bytes()).as_bytes()),
        minion: MinionId::new(name)?,
        expectation: Expectation {
            ca: world.cluster.ca_fingerprint.parse()?,
            cluster: None,
            generation_min: 0,
        },
    };

    let address = Address::new(fleet.masters[0].address.to_string(), fleet.ports().session);
    let link = ZmqTransport::new(ConnectionLimits::default())?.dial(&address).await?;
    let mut session = Session::open(link, &credentials, &SystemEntropy, SETTLE).await?;

    let attach = Attach {
        version: "0".into(),
        incarnation: 1,
        master_list: None,
        facts_digest: [0; 32],
        credit: false,
        role: SessionRole::default(),
        level: LEVEL,
        agent: Default::default(),
    };

    session.sender.send(&ToMaster::Attach(attach)).await?;
    Ok(session)
}

/// Sends returns without end and reads what is said to it.
async fn flood(testbed: Arc<Testbed>, session: Session) {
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
            testbed.turn_of(&mut sender).await;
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

            testbed.returns.fetch_add(500, Relaxed);
        }
    };

    tokio::select! {
        () = reading => {}
        () = writing => {}
    }
}

/// Asks without end and reads nothing.
async fn deaf(testbed: Arc<Testbed>, mut session: Session) {
    for sequence in 1..u64::MAX {
        testbed.turn_of(&mut session.sender).await;
        if session.sender.send(&ToMaster::Ping { sequence, round_trip_us: None }).await.is_err() {
            return;
        }
    }
}

async fn connect_from(from: Ipv4Addr, to: SocketAddr) -> Option<TcpStream> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((from, 0).into()).ok()?;
    tokio::time::timeout(Duration::from_secs(5), socket.connect(to)).await.ok()?.ok()
}

/// Opens a thousand connections and keeps them, as far as it may; again and again.
async fn hog(testbed: Arc<Testbed>) {
    loop {
        let mut held = Vec::new();
        for _ in 0..1000 {
            testbed.turn().await;
            held.extend(connect_from(HOG, testbed.session).await);
            testbed.connections.fetch_add(1, Relaxed);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        // Until the master has cut the last of them: a peer that hangs up by itself is not
        // reported.
        if let Some(last) = held.last_mut() {
            let _ = tokio::time::timeout(SETTLE, last.read_to_end(&mut Vec::new())).await;
        }
    }
}

/// Sends rubbish where a greeting should be.
async fn rubbish(testbed: Arc<Testbed>) {
    loop {
        testbed.turn().await;
        if let Some(mut stream) = connect_from(RUBBISH, testbed.session).await {
            // It may have been cut already.
            let _ = stream.write_all(&[0x55; 300]).await;
            testbed.rubbish.fetch_add(1, Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// How long a job takes until every minion's answer is committed.
async fn time(
    world: &World,
    master: usize,
    job: &Submit,
    minions: usize,
) -> anyhow::Result<Duration> {
    let clock = SystemClock::new();
    let mut client = world.cluster.client(master);
    let mut returned = 0;
    let mut jid = None;
    let follow = async {
        // A leader that gets no processor loses its lease, and says so: as an operator does, this
        // asks again, and the time runs on.
        let jid = loop {
            match jobs::submit(&mut client, job).await {
                Ok(submitted) => break *jid.insert(submitted.jid),
                Err(_) => tokio::time::sleep(AGAIN).await,
            }
        };

        let mut events = client.events(&format!("/v1/jobs/{jid}/events"), "", None).await?;
        loop {
            match serde_json::from_str(&events.next().await?.data)? {
                JobEvent::Return { view, .. } if view.success => returned += 1,
                JobEvent::Done { .. } => return anyhow::Ok(()),
                other => anyhow::bail!("{jid}: {other:?}"),
            }
        }
    };

    tokio::time::timeout(SETTLE, follow)
        .await
        .with_context(|| format!("waited for {}", job.target.expression))??;
    let took = clock.monotonic();
    ensure!(returned == minions, "{jid:?}: {returned} of {minions} returned");
    Ok(took)
}

/// What 99 of a hundred jobs of a round took at most: those to one neighbour, and those to all.
async fn round(world: &World, number: usize) -> anyhow::Result<[Duration; 2]> {
    let mut took = [Vec::new(), Vec::new()];
    for at in 0..JOBS {
        let wide = at % WIDE_EVERY == 0;
        let neighbour = format!("web-{}", (number * JOBS + at) % MINIONS + 1);
        let expression = if wide { "web-*" } else { neighbour.as_str() };
        let job = jobs::job(TargetKind::Glob, expression, "test.ping", &[]);
        took[usize::from(wide)]
            .push(time(world, at % 3, &job, if wide { MINIONS } else { 1 }).await?);
    }

    took.iter_mut().for_each(|took| took.sort());
    Ok(took.map(|took| took[(took.len() * 99 / 100).min(took.len() - 1)]))
}

fn median(mut rounds: Vec<Duration>) -> Duration {
    rounds.sort();
    rounds[rounds.len() / 2]
}

/// Whether jobs beside offenders are answered as they usually are. One that takes ten times as long
/// waits for the offenders; what is less may be the machine, which offenders, fleet and masters
/// share.
fn is_fair(quiet: &[Duration], busy: &[Duration]) -> bool {
    median(busy.to_vec()) <= median(quiet.to_vec()).max(NOISE) * 10
}

/// What one master tells of those who ask too much. Its file says it, and it ends with this.
struct Watching(Child);

impl Drop for Watching {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn watch_events(world: &World, master: usize, file: &std::path::Path) -> anyhow::Result<Watching> {
    let fleet = &world.cluster.fleet;
    let child = Command::new(&fleet.binaries().cli)
        .args(["event", "watch", "--tag", "saltern/notice/*", "-o", "ndjson"])
        .env("SALTERN_SERVER", format!("unix://{}", fleet.masters[master].socket().display()))
        .stdout(std::fs::File::create(file)?)
        .stderr(Stdio::null())
        .spawn()?;
    Ok(Watching(child))
}

/// Everything that a master measures.
fn metrics(world: &World, master: usize) -> anyhow::Result<String> {
    let mut stream =
        std::os::unix::net::UnixStream::connect(world.cluster.fleet.masters[master].socket())?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: master\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

/// Where the notices of one master stand.
fn notices(world: &World, master: usize) -> std::path::PathBuf {
    world.dir.path().join(format!("notices-{}", master + 1))
}

/// Whether this master has named `who` in an event and counted it in a metric, both with one of
/// `labels`.
fn names(world: &World, master: usize, who: &str, labels: &[&str]) -> anyhow::Result<bool> {
    let told = std::fs::read_to_string(notices(world, master))?.lines().any(|line| {
        line.contains(&format!("\"who\":\"{who}\""))
            && labels.iter().any(|label| line.contains(label))
    });

    let counted = metrics(world, master)?.lines().any(|line| {
        let labelled = labels.iter().any(|label| line.contains(&format!("=\"{label}\"")));
        labelled
            && line
                .rsplit(' ')
                .next()
                .is_some_and(|value| value.parse::<f64>().is_ok_and(|value| value > 0.0))
    });
    Ok(told && counted)
}

/// Waits until one of `masters` has named `who` for one of `labels`.
async fn named(world: &World, masters: &[usize], who: &str, labels: &[&str]) -> anyhow::Result<()> {
    let look = async {
        loop {
            for master in masters {
                if names(world, *master, who, labels)? {
                    return anyhow::Ok(());
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    let waited = tokio::time::timeout(SETTLE, look).await;
    waited.with_context(|| {
        let told = masters
            .iter()
            .map(|master| std::fs::read_to_string(notices(world, *master)).unwrap_or_default());
        format!(
            "waited for {who} to be named for {labels:?}; events:\n{}",
            told.collect::<Vec<_>>().join("\n")
        )
    })?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neighbours_of_five_offenders_notice_nothing_and_each_offender_is_named()
-> anyhow::Result<()> {
    let world =
        World::of(Wish { masters: 3, minions: 1, master_extra: CALM.into(), ..Wish::default() })
            .await?;
    let mut fleet = swarm::attach(&world, MINIONS, "").await?;
    let loud = rogue(&world, "rogue-flood").await?;
    let mute = rogue(&world, "rogue-deaf").await?;
    world.cluster.accept_all(0).await?;
    let _watching: Vec<Watching> = (0..3)
        .map(|master| watch_events(&world, master, &notices(&world, master)))
        .collect::<anyhow::Result<_>>()?;
    let session = SocketAddr::from((
        world.cluster.fleet.masters[0].address,
        world.cluster.fleet.ports().session,
    ));

    let (lead, attack) = watch::channel(false);
    let testbed = Arc::new(Testbed {
        session,
        attack,
        returns: AtomicU64::new(0),
        connections: AtomicU64::new(0),
        rubbish: AtomicU64::new(0),
    });

    let mut offenders = JoinSet::new();
    offenders.spawn(flood(Arc::clone(&testbed), loud));
    offenders.spawn(deaf(Arc::clone(&testbed), mute));
    offenders.spawn(hog(Arc::clone(&testbed)));
    offenders.spawn(rubbish(Arc::clone(&testbed)));

    // The first jobs warm every path up.
    round(&world, 0).await?;
    let before = memory(&world);
    let stuck = world.cluster.fleet.minions[0].process.as_ref().context("it runs")?;
    stuck.freeze();

    // It lies in the buffers of the one that stands still, and is over long before that goes on.
    let late = world.dir.path().join("late");
    let touch = Value::String(format!("touch {}", late.display()));
    let stuck = world.cluster.fleet.minions[0].id.clone();
    let mut offered = jobs::job(TargetKind::Glob, &stuck, "cmd.run", &[touch]);
    offered.ttl_ms = Some(3_000);
    let offered = jobs::submit(&mut world.cluster.client(0), &offered).await?.jid;

    let mut quiet = [Vec::new(), Vec::new()];
    let mut busy = [Vec::new(), Vec::new()];
    for number in 0..ROUNDS_MAX {
        for (rounds, is_attack) in [(&mut quiet, false), (&mut busy, true)] {
            lead.send_replace(is_attack);
            tokio::time::sleep(Duration::from_millis(300)).await;
            for (rounds, took) in rounds.iter_mut().zip(round(&world, number).await?) {
                rounds.push(took);
            }
        }

        let fair = quiet.iter().zip(&busy).all(|(quiet, busy)| is_fair(quiet, busy));
        if number + 1 >= ROUNDS_MIN && fair && testbed.did_their_worst() {
            break;
        }
    }

    let after = memory(&world);
    println!(
        "{} returns, {} connections and {} pieces of rubbish meanwhile; \
         masters had {before:?} KiB and have {after:?}",
        testbed.returns.load(Relaxed),
        testbed.connections.load(Relaxed),
        testbed.rubbish.load(Relaxed)
    );

    for (what, quiet, busy) in
        [("one neighbour", &quiet[0], &busy[0]), ("all neighbours", &quiet[1], &busy[1])]
    {
        let usual = median(quiet.clone());
        let beside = median(busy.clone());
        println!(
            "p99 of a job to {what}: {usual:?} usually {quiet:?}, \
             {beside:?} beside offenders {busy:?}"
        );
        ensure!(is_fair(quiet, busy), "jobs to {what} took {beside:?}, and {usual:?} before");
    }

    ensure!(testbed.did_their_worst(), "offenders did less than {WORST:?}");
    for (before, after) in before.iter().zip(&after) {
        ensure!(
            after.saturating_sub(*before) <= GROWTH_KIB,
            "a master grew from {before} to {after} KiB"
        );
    }

    let hog = HOG.to_string();
    let rubbish = RUBBISH.to_string();

    // Four of them are at the first master. The fifth is where it went when it came, which is not
    // for the test to say.
    for (masters, who, labels) in [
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
        named(&world, masters, who, &labels).await?;
    }

    let view = jobs::wait(&mut world.cluster.client(0), offered, SETTLE).await?;
    ensure!(
        view.missing.iter().all(|missing| missing.state == Progress::Expired),
        "{:?}",
        view.missing
    );

    world.cluster.fleet.minions[0].process.as_ref().context("it runs")?.thaw();
    let ping = jobs::job(TargetKind::Glob, &stuck, "test.ping", &[]);
    time(&world, 0, &ping, 1).await.context("it goes on")?;
    let view = jobs::look_up(&mut world.cluster.client(0), offered).await?;
    ensure!(!late.exists() && view.returns.is_empty(), "it ran what was over: {:?}", view.returns);

    let figures = fleet.figures().await?;
    ensure!(figures.ready == MINIONS && figures.lost == 0, "the fleet noticed: {figures:?}");
    fleet.quit().await?;
    Ok(())
}
