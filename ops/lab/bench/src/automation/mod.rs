//! `ops/bench automation`: measures the reactor, a returner, schedules, an orchestration and a
//! rollout, each on three masters.
//!
//! Every rule opens one `test.echo` job for each event. A reaction counts as opened when the job's
//! `new` event arrives on the event stream of a follower. With `--peers`, stock Salt gets the same
//! reaction file, and is timed on its master's event bus.

mod returner;
mod schedules;
mod workflows;

use super::figure::{Figure, Goal, LimitKind};
use super::fleet::testbed::{FLEET_TIMEOUT, MASTERS, Testbed};
use super::{Output, fleet, peer};
use anyhow::{Context, bail, ensure};
use saltern_api_types::endpoints::{Endpoint, PushAutomations, SendEvent, StreamEvents};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::reactor::PushAutomationsRequest;
use saltern_client::sse::EventStream;
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::{longest_gap, percentile};
use saltern_fleet::probe::leader_of;
use saltern_fleet::swarm::Swarm;
use saltern_model::event::Event;
use saltern_states::masters::{Masters, SocketMasters};
use saltern_system::clock::SystemClock;
use saltern_wire::event::Cause;
use saltern_wire::io::Clock;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::task::JoinSet;

/// The reaction file. It echoes the event's tag on the minion that the tag's third part names.
const REACTION: &str = "echo:
  local.test.echo:
    - tgt: {{ tag.split('/')[2] }}
    - arg: [{{ tag }}]
";

/// The id of the one real minion process.
const MINION: &str = "minion-1";

/// The number of simulated minions over which the jobs of a burst are spread.
const BURST_MINIONS: usize = 100;

/// The number of clients that send the events of a burst concurrently.
const BURST_SENDERS: usize = 50;

/// The number of events that a minion sends while the leader is killed.
const FAILOVER_EVENTS: usize = 100;

/// The number of reactions after which the leader is killed.
const KILL_AFTER: usize = 10;

/// The pause between two events of a minion.
const EVENT_INTERVAL: Duration = Duration::from_millis(10);

/// The time without a new reaction after which the missing ones count as lost.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// The time for which the benchmark waits for a doubled reaction after the last expected one.
const DOUBLES_WITHIN: Duration = Duration::from_secs(3);

/// The command-line arguments of `ops/bench automation`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Number of simulated minions that start together [default: 6000, with --quick 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=20_000))]
    minions: Option<u64>,
    /// Measure only these parts, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Use fewer minions, fewer events and less time
    #[arg(long)]
    quick: bool,
    /// Measure stock Salt too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// A part of `ops/bench automation`. Each part has its own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The reactor's latency, a burst of events, a killed leader, and a fleet that starts at once
    Reactor,
    /// The number of events per second that reach PostgreSQL
    Returner,
    /// The time by which scheduled jobs are late
    Lateness,
    /// The cost of 1,000 idle schedules
    Idle,
    /// The duration of an orchestration of ten steps
    Orchestration,
    /// The time from the failure that uses up a rollout's budget until the rollout has stopped
    Rollout,
}

/// Runs `ops/bench automation`, and prints each measurement as soon as it is known.
///
/// Fails if a cluster or PostgreSQL cannot be started, a request fails, or an expected job or row
/// does not appear in time.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let wants = |part| arguments.only.is_empty() || arguments.only.contains(&part);
    ensure!(
        wants(Part::Reactor) || arguments.minions.is_none(),
        "--minions applies only to the reactor; add `reactor` to --only"
    );
    ensure!(
        wants(Part::Reactor) || wants(Part::Orchestration) || !arguments.peers,
        "--peers applies only to `reactor` and `orchestration`; add one of them to --only"
    );
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let print = |figure: Figure| figure.print(arguments.output);

    if wants(Part::Returner) {
        let cluster = small_cluster(dir.path().join("returner")).await?;
        returner::throughput(&cluster, arguments).await?.into_iter().for_each(print);
    }
    if wants(Part::Lateness) {
        let cluster = small_cluster(dir.path().join("lateness")).await?;
        print(schedules::lateness(&cluster, arguments).await?);
    }
    if wants(Part::Idle) {
        let cluster = small_cluster(dir.path().join("idle")).await?;
        schedules::idle(&cluster, arguments).await?.into_iter().for_each(print);
    }
    if wants(Part::Orchestration) {
        let dir = dir.path().join("orchestration");
        let cluster = small_cluster(dir.clone()).await?;
        let ours = workflows::orchestration(&cluster, arguments, &dir)?;
        ours.print(arguments.output);
        drop(cluster);
        if arguments.peers {
            print(workflows::orchestration_on_salt(&dir, ours.value)?);
        }
    }
    if wants(Part::Rollout) {
        let dir = dir.path().join("rollout");
        let cluster = cluster_with(dir.clone(), workflows::ROLLOUT_MINIONS).await?;
        print(workflows::rollout(&cluster, arguments, &dir).await?);
    }
    if wants(Part::Reactor) {
        reactor(arguments, dir.path()).await?;
    }
    Ok(())
}

/// Starts three masters and one minion process in `dir`.
async fn small_cluster(dir: PathBuf) -> anyhow::Result<Cluster> {
    cluster_with(dir, 1).await
}

/// Starts three masters and this number of minion processes in `dir`.
async fn cluster_with(dir: PathBuf, minions: usize) -> anyhow::Result<Cluster> {
    let plan = FleetPlan {
        masters: MASTERS,
        minions,
        dir,
        // All minions connect from one address.
        master_extra: format!("connections_per_address_max: {}\n", 100 + BURST_MINIONS * 4),
        ..FleetPlan::default()
    };
    Ok(Cluster::bring_up(plan, &mut |progress| eprintln!("… {progress}")).await?)
}

/// Measures the reactor with clusters in `dir`, and prints each measurement.
async fn reactor(arguments: &Arguments, dir: &Path) -> anyhow::Result<()> {
    let tree = dir.join("tree");
    std::fs::create_dir(&tree)?;
    std::fs::write(tree.join("echo.sls"), REACTION)?;

    let mut ours = BTreeMap::new();
    let mut print = |figure: Figure| {
        figure.print(arguments.output);
        ours.insert(figure.name, figure.value);
    };

    // Measure a small cluster. The leader's death comes last, because it leaves two masters.
    let mut cluster = small_cluster(dir.join("small")).await?;
    push_rule(&cluster, &tree, "bench/*").await?;
    latency(&cluster, arguments).await?.into_iter().for_each(&mut print);
    print(burst(&cluster, arguments, dir.join("swarm")).await?);
    leader_killed(&mut cluster).await?.into_iter().for_each(&mut print);
    drop(cluster);

    if arguments.peers {
        compare_with_salt(arguments, dir, &ours)?;
    }

    fleet_starts(arguments, &dir.join("fleet"), &tree).await?.print(arguments.output);
    Ok(())
}

/// Pushes the directory `tree`, and a rule that renders its reaction file for events that match
/// `tag`.
async fn push_rule(cluster: &Cluster, tree: &Path, tag: &str) -> anyhow::Result<()> {
    push_tree(cluster, tree)?;
    let rule = json!({"files": ["salt://echo.sls"], "from": "*"});
    push_config(cluster, json!({"reactor": [{tag: rule}]})).await
}

/// Pushes the directory `tree` as the state tree.
fn push_tree(cluster: &Cluster, tree: &Path) -> anyhow::Result<()> {
    let pushed = Command::new(&cluster.fleet.binaries().cli)
        .args(["files", "push"])
        .arg(tree)
        .env("SALTERN_SERVER", format!("unix://{}", cluster.fleet.masters[0].socket().display()))
        .output()?;
    ensure!(pushed.status.success(), "{}", String::from_utf8_lossy(&pushed.stderr));
    Ok(())
}

/// Replaces the cluster's automations by those that `config` defines.
async fn push_config(cluster: &Cluster, config: Value) -> anyhow::Result<()> {
    cluster
        .client(0)
        .send(PushAutomations.body(&PushAutomationsRequest {
            config,
            dry_run: false,
            based_on: None,
            force: false,
        }))
        .await?;
    Ok(())
}

/// Posts `count` events to the API from many clients at once. `event` returns the body of the
/// request with a given number.
async fn send_events(
    cluster: &Cluster,
    count: usize,
    event: fn(usize) -> SendEventRequest,
) -> anyhow::Result<()> {
    let mut senders = JoinSet::new();
    for sender in 0..BURST_SENDERS {
        let mut client = cluster.client(sender % MASTERS);
        senders.spawn(async move {
            for number in (sender..count).step_by(BURST_SENDERS) {
                client.send(SendEvent.body(&event(number))).await?;
            }
            anyhow::Ok(())
        });
    }

    while let Some(sent) = senders.join_next().await {
        sent??;
    }
    Ok(())
}

/// Makes the minion with the data directory `data_dir` send an event with `tag`, and waits until
/// the minion has synced it.
async fn send_from_minion(data_dir: PathBuf, tag: String) -> anyhow::Result<()> {
    let send = move || SocketMasters::new(&data_dir).send_event(MinionEvent::new(tag, json!({})));
    tokio::task::spawn_blocking(send).await?.map_err(anyhow::Error::msg)
}

/// The event stream of a follower, reduced to the jobs that rules and schedules open.
struct Observer {
    events: EventStream<Event>,
    /// The number of returns of those jobs that have been read, whether or not they were awaited.
    returns: usize,
}

impl Observer {
    /// Opens the stream of a master other than the leader.
    async fn open(cluster: &Cluster) -> anyhow::Result<Self> {
        let follower = (leader_of(cluster).await? + 1) % MASTERS;
        let events = cluster.client(follower).events(StreamEvents, None).await?;
        Ok(Self { events, returns: 0 })
    }

    /// Waits for the next event of a job that a rule or a schedule caused, whose tag has `kind`
    /// (`new` or `ret`) after the job's id. Returns the job's cause, or `None` if no such event
    /// arrives `within` the limit.
    async fn next(&mut self, kind: &str, within: Duration) -> anyhow::Result<Option<Cause>> {
        let wait = async {
            loop {
                let event = self.events.next().await?.decode()?;
                ensure!(event.tag != "salt/gap", "the event stream has dropped events");
                let Some(cause) = event.cause else { continue };
                let rest = event.tag.strip_prefix("salt/job/");
                let found = rest.and_then(|rest| rest.split('/').nth(1));
                self.returns += usize::from(found == Some("ret"));
                if found == Some(kind) {
                    return anyhow::Ok(cause);
                }
            }
        };
        tokio::time::timeout(within, wait).await.ok().transpose()
    }

    /// Waits until the reactions to `count` different events have reached `kind` (`new` or `ret`).
    async fn wait_for(&mut self, kind: &str, count: usize) -> anyhow::Result<()> {
        let mut seen = BTreeSet::new();
        while seen.len() < count {
            let tag = self.next(kind, FLEET_TIMEOUT).await?.map(|cause| cause.tag);
            let tag = tag.with_context(|| format!("only {} of {count} reactions", seen.len()))?;
            ensure!(seen.insert(tag.clone()), "the event {tag} caused two reactions");
        }
        Ok(())
    }
}

/// Measures the median time from a minion's event to the opening of its job, and to its return.
async fn latency(cluster: &Cluster, arguments: &Arguments) -> anyhow::Result<[Figure; 2]> {
    let clock = SystemClock::new();
    let mut observer = Observer::open(cluster).await?;
    let mut opened_ms = Vec::new();
    let mut returned_ms = Vec::new();
    for round in 0..if arguments.quick { 21 } else { 101 } {
        let began = clock.monotonic();
        let elapsed_ms = || clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3;
        let tag = format!("bench/latency{round}/{MINION}");
        send_from_minion(cluster.fleet.minions[0].data(), tag).await?;

        observer.wait_for("new", 1).await?;
        opened_ms.push(elapsed_ms());
        observer.wait_for("ret", 1).await?;
        returned_ms.push(elapsed_ms());
        tokio::time::sleep(EVENT_INTERVAL).await;
    }

    let opened = Figure::new("event_to_job_ms", percentile(opened_ms, 50), "ms");
    let returned = Figure::new("event_to_return_ms", percentile(returned_ms, 50), "ms");
    Ok([opened.with_goal(LimitKind::AtMost, 20.0), returned.with_goal(LimitKind::AtMost, 40.0)])
}

/// Measures how many jobs the reactor opens per second while clients send events as fast as they
/// can. The time runs from the first event to the last job, so it includes sending.
async fn burst(cluster: &Cluster, arguments: &Arguments, dir: PathBuf) -> anyhow::Result<Figure> {
    let events = if arguments.quick { 1_000 } else { 10_000 };
    let swarm = Swarm::attach(cluster, dir, BURST_MINIONS, "").await?;
    let clock = SystemClock::new();
    let mut observer = Observer::open(cluster).await?;

    let began = clock.monotonic();
    let send_all = send_events(cluster, events, |number| {
        let tag = format!("bench/burst{number}/web-{}", number % BURST_MINIONS + 1);
        SendEventRequest { tag, data: Map::new() }
    });
    tokio::try_join!(send_all, observer.wait_for("new", events))?;
    let seconds = clock.monotonic().saturating_sub(began).as_secs_f64();

    // Jobs that stayed open would occupy the rule's slots during the next measurement.
    observer.wait_for("ret", events.saturating_sub(observer.returns)).await?;
    swarm.quit().await?;

    let figure = Figure::new("reactions_per_s", events as f64 / seconds, "jobs/s");
    Ok(figure.with_goal(LimitKind::AtLeast, 1_000.0))
}

/// Kills the leader while a minion sends events. Counts the reactions that are lost and doubled,
/// and measures the longest pause between two reactions.
async fn leader_killed(cluster: &mut Cluster) -> anyhow::Result<[Figure; 3]> {
    let clock = SystemClock::new();
    let leader = leader_of(cluster).await?;
    let mut observer = Observer::open(cluster).await?;

    let data_dir = cluster.fleet.minions[0].data();
    let send_all = async {
        for number in 0..FAILOVER_EVENTS {
            send_from_minion(data_dir.clone(), format!("bench/kill{number}/{MINION}")).await?;
            tokio::time::sleep(EVENT_INTERVAL).await;
        }
        anyhow::Ok(())
    };

    let mut tags = BTreeSet::new();
    let mut opened_at = Vec::new();
    let observe = async {
        loop {
            let within = if tags.len() < FAILOVER_EVENTS { LOST_AFTER } else { DOUBLES_WITHIN };
            let Some(cause) = observer.next("new", within).await? else { return anyhow::Ok(()) };
            tags.insert(cause.tag);
            opened_at.push(clock.monotonic());
            if opened_at.len() == KILL_AFTER {
                let process = cluster.fleet.masters[leader].process.take();
                process.context("the leader is not running")?.kill();
            }
        }
    };
    tokio::try_join!(send_all, observe)?;

    let lost = FAILOVER_EVENTS.saturating_sub(tags.len());
    let doubled = opened_at.len() - tags.len();
    let pause = longest_gap(&opened_at).unwrap_or_default();
    Ok([
        Figure::new("killed_lost", lost as f64, "events").with_goal(LimitKind::AtMost, 0.0),
        Figure::new("killed_doubled", doubled as f64, "events").with_goal(LimitKind::AtMost, 0.0),
        Figure::seconds("killed_pause_s", pause).with_goal(LimitKind::AtMost, 2.0),
    ])
}

/// Measures the time from the start of a whole fleet until every minion has returned the job that
/// its start event caused.
async fn fleet_starts(arguments: &Arguments, dir: &Path, tree: &Path) -> anyhow::Result<Figure> {
    let fleet_arguments = fleet::Arguments {
        output: arguments.output,
        minions: arguments.minions,
        workers: None,
        only: Vec::new(),
        quick: arguments.quick,
        rounds: None,
        peers: false,
        dir: None,
        extra: String::new(),
        minion_extra: String::new(),
    };
    let mut testbed = Testbed::lay(&fleet_arguments, dir).await?;

    // The rule is pushed after the start events of the first boot, which must not count.
    testbed.settle().await?;
    testbed.swarm.send_command("stop all").await?;
    push_rule(&testbed.cluster, tree, "salt/minion/*/start").await?;
    let mut observer = Observer::open(&testbed.cluster).await?;

    let began = testbed.clock.monotonic();
    let start = async { anyhow::Ok(testbed.swarm.send_command("start").await?) };
    tokio::try_join!(start, observer.wait_for("ret", testbed.minions))?;
    let elapsed = testbed.clock.monotonic().saturating_sub(began);

    let figure = Figure::seconds("start_reactions_s", elapsed).with_minions(testbed.minions);
    testbed.swarm.quit().await?;
    Ok(figure.with_goal(LimitKind::AtMost, 30.0))
}

/// Runs the reaction file in `dir/tree` on stock Salt, and prints each measurement with the factor
/// by which Saltern's result in `ours` is better.
fn compare_with_salt(
    arguments: &Arguments,
    dir: &Path,
    ours: &BTreeMap<String, f64>,
) -> anyhow::Result<()> {
    eprintln!("… stock Salt: one master, one minion");
    let output =
        peer::script("salt").arg(dir).args(["1", "reactor"]).stderr(Stdio::inherit()).output();
    let output = output.context("ops/lab/bench/peers/salt: run this in the top directory")?;

    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let [name, value, _minions] = line.split(' ').collect::<Vec<_>>()[..] else {
            bail!("{line:?} is not of the form NAME VALUE MINIONS")
        };
        let value: f64 = value.parse()?;
        let our_value = *ours.get(name).with_context(|| format!("{name} was not measured"))?;

        let (unit, ratio) = match name {
            "event_to_job_ms" | "event_to_return_ms" => ("ms", Some(value / our_value)),
            _ => ("events", None),
        };
        let aim = ratio
            .filter(|_| name == "event_to_job_ms")
            .map(|ratio| Goal::new(LimitKind::AtLeast, 5.0, ratio));
        Figure { peer: Some("salt"), ratio, aim, ..Figure::new(name, value, unit) }
            .print(arguments.output);
    }

    ensure!(output.status.success(), "ops/lab/bench/peers/salt exited with {}", output.status);
    Ok(())
}
