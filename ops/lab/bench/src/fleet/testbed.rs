//! The cluster that all large fleet measurements share: three masters and a swarm of simulated
//! minions. It also tracks which master each minion is attached to.

use super::Arguments;
use crate::raft::group::process_cpu_us;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_client::Client;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::swarm::{Swarm, SwarmPlan};
use saltern_fleet::{DEFAULT_REGION, FleetPlan};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use saltern_wire::testing::swarm::SwarmStats;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of masters in the fleet benchmark.
pub const MASTERS: usize = 3;

/// The longest wait for the fleet to reach an expected state. It is ten times what Saltern
/// promises.
pub const FLEET_TIMEOUT: Duration = Duration::from_secs(180);

/// The line of a minion's configuration that turns statistics off.
pub const STATISTICS_OFF: &str = "statistics: false\n";

/// The number of new minions that are started per second. The rate is limited because each new
/// minion costs the masters several log entries and two handshakes.
const NEW_MINIONS_PER_SECOND: usize = 200;

/// The pause between two requests to accept all pending keys.
const ACCEPT_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two polls while waiting for the minions' standby sessions.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive polls without a change after which the fleet counts as settled.
const SETTLED_POLLS: u32 = 5;

/// The largest share of the minions, in percent, that one master may have in a balanced fleet.
const SPREAD_PERCENT_MAX: usize = 42;

/// The size, place and configuration of a testbed.
pub struct Layout<'a> {
    /// The number of masters.
    pub masters: usize,
    /// The number of simulated minions.
    pub minions: usize,
    /// The number of processes that run the minions, or `None` for as many as are needed.
    pub workers: Option<usize>,
    /// The rate at which the minions are started.
    pub new_minions_per_second: usize,
    /// The directory of the masters.
    pub dir: &'a Path,
    /// The directory of the minions.
    pub swarm_dir: PathBuf,
    /// Extra lines for every master's configuration.
    pub master_extra: &'a str,
    /// Extra lines for every minion's configuration.
    pub minion_extra: &'a str,
}

/// The running masters and a swarm (thousands of simulated minions in a few processes), on which
/// the fleet benchmark runs.
pub struct Testbed {
    /// The masters.
    pub cluster: Cluster,
    /// The simulated minions.
    pub swarm: Swarm,
    /// The number of minions in the swarm.
    pub minions: usize,
    /// The clock with which measurements are timed.
    pub clock: SystemClock,
    /// The total memory of the masters before any minion existed, in KiB.
    pub masters_alone_kib: u64,
    /// The course of the minions' first connection.
    pub enrolment: Enrolment,
    /// The master to which each minion is attached, by minion id, according to the minions' events
    /// read so far.
    current_masters: BTreeMap<String, Option<String>>,
    /// The settings with which the swarm was started.
    swarm_plan: SwarmPlan,
}

/// The course of the first connection of a fleet whose keys are all new.
#[derive(Debug, Clone, Copy, Default)]
pub struct Enrolment {
    /// The time from the start of the swarm until every minion was attached.
    pub time: Duration,
    /// The number of times that a minion attached again meanwhile.
    pub moves: usize,
}

/// An event in which a minion attached to a master or lost its master.
#[derive(Debug, Clone)]
pub struct MinionMove {
    /// The minion's id.
    pub minion: String,
    /// The minion's new master, or `None` if the minion lost its master.
    pub master: Option<String>,
    /// The wall-clock time of the event, in microseconds since the Unix epoch.
    pub at_us: u64,
}

impl Testbed {
    /// Starts the testbed of the fleet benchmark in `dir`, as [`Self::start`] describes.
    pub async fn lay(arguments: &Arguments, dir: &Path) -> anyhow::Result<Self> {
        let layout = Layout {
            masters: MASTERS,
            minions: arguments.minions(),
            workers: arguments.workers,
            new_minions_per_second: NEW_MINIONS_PER_SECOND,
            dir,
            swarm_dir: dir.join("swarm"),
            master_extra: &arguments.extra,
            minion_extra: &arguments.minion_extra,
        };
        Self::start(layout).await
    }

    /// Starts the masters and the simulated minions, accepts every minion key, and waits until
    /// all minions are attached.
    ///
    /// Fails if a process cannot be started, or if no further minion attaches for
    /// [`FLEET_TIMEOUT`].
    pub async fn start(layout: Layout<'_>) -> anyhow::Result<Self> {
        let minions = layout.minions;
        let plan = FleetPlan {
            masters: layout.masters,
            dir: layout.dir.to_path_buf(),
            // All minions connect from one address, and all may end up on one master.
            master_extra: format!(
                "connections_per_address_max: {}\n{}",
                minions * 4,
                layout.master_extra
            ),
            ..FleetPlan::default()
        };

        let mut cluster =
            Cluster::bring_up_masters(plan, &mut |progress| eprintln!("… {progress}")).await?;
        cluster.wait_for_voters(layout.masters).await?;
        let masters_alone_kib = memory_kib(&cluster);

        // Describe the swarm, the program that runs all simulated minions.
        let fleet = &cluster.fleet;
        let port = fleet.ports().session;
        let swarm_plan = SwarmPlan {
            program: fleet.binaries().swarm.clone(),
            count: minions,
            workers: layout.workers,
            dir: layout.swarm_dir,
            masters: fleet
                .masters
                .iter()
                .map(|master| format!("{}:{port}", master.address))
                .collect(),
            ca_fingerprint: cluster.ca_fingerprint.clone(),
            extra: minion_config(layout.minion_extra),
            per_second: layout.new_minions_per_second,
        };

        eprintln!("… starting a swarm of {minions}, whose keys are accepted as they come");
        let mut testbed = Self {
            cluster,
            swarm: Swarm::start(&swarm_plan)?,
            minions,
            clock: SystemClock::new(),
            masters_alone_kib,
            enrolment: Enrolment::default(),
            current_masters: BTreeMap::new(),
            swarm_plan,
        };
        testbed.enrolment = testbed.enrol().await?;
        eprintln!("… all minions are attached after {} s", testbed.enrolment.time.as_secs());
        Ok(testbed)
    }

    /// Keeps accepting keys until all minions are attached. It follows the minions' events, because
    /// the swarm takes no command until it has started the last minion.
    async fn enrol(&mut self) -> anyhow::Result<Enrolment> {
        let mut moves = 0;
        let mut most_attached = 0;
        let mut deadline = FLEET_TIMEOUT;
        loop {
            moves += self.take_moves().iter().filter(|moved| moved.master.is_some()).count();
            let attached = self.current_masters.values().flatten().count();
            let now = self.clock.monotonic();
            if attached == self.minions {
                return Ok(Enrolment { time: now, moves: moves - attached });
            }

            if let Err(error) = self.cluster.accept_all(0).await {
                // The masters may briefly have no quorum. Retry later, as an operator would.
                eprintln!("… {error}");
            }

            if attached > most_attached {
                most_attached = attached;
                deadline = now + FLEET_TIMEOUT;
            }
            ensure!(now < deadline, "{attached} of {} minions work", self.minions);
            tokio::time::sleep(ACCEPT_INTERVAL).await;
        }
    }

    /// Starts the minions again with `extra` as the extra lines of their configuration, and waits
    /// until all are attached. They keep their keys.
    ///
    /// Fails if the swarm cannot be started or the minions do not attach in time.
    pub async fn reconfigure_minions(mut self, extra: &str) -> anyhow::Result<Self> {
        self.swarm.quit().await?;
        self.swarm_plan.extra = minion_config(extra);
        self.swarm = Swarm::start(&self.swarm_plan)?;

        self.wait_for_all("the reconfigured minions").await?;
        Ok(self)
    }

    /// Returns the id of a minion, or `None` if none has attached yet.
    pub fn any_minion(&self) -> Option<&str> {
        self.current_masters.keys().next().map(String::as_str)
    }

    /// Returns an API client for all masters that are running.
    pub fn client(&self) -> Client {
        let running = self.cluster.fleet.masters.iter().enumerate();
        let running =
            running.filter(|(_, master)| master.process.is_some()).map(|(number, _)| number);
        self.cluster.client_of(&running.collect::<Vec<_>>())
    }

    /// Returns the events since the previous call in which a minion attached to a master or lost
    /// one, in order of time. Also updates the record of each minion's current master.
    pub fn take_moves(&mut self) -> Vec<MinionMove> {
        let mut moved: Vec<MinionMove> = Vec::new();
        for event in self.swarm.take_events() {
            self.current_masters.insert(event.minion.clone(), event.master.clone());
            moved.push(MinionMove {
                minion: event.minion,
                master: event.master,
                at_us: event.at_us,
            });
        }
        moved.sort_by_key(|moved| moved.at_us);
        moved
    }

    /// Returns the ids of the minions that are attached to the master `name`.
    ///
    /// This consumes the minions' unread attach and detach events, so `take_moves` will not return
    /// them.
    pub fn minions_of(&mut self, name: &str) -> Vec<String> {
        self.take_moves();
        let here =
            self.current_masters.iter().filter(|(_, master)| master.as_deref() == Some(name));
        here.map(|(minion, _)| minion.clone()).collect()
    }

    /// Waits until every minion is attached, and returns the swarm's statistics.
    ///
    /// Fails on a timeout, with `what` in the message as the thing that was awaited.
    pub async fn wait_for_all(&mut self, what: &str) -> anyhow::Result<SwarmStats> {
        let minions = self.minions;
        Ok(self
            .swarm
            .wait(what, FLEET_TIMEOUT, |stats| stats.ready == minions && stats.waiting == 0)
            .await?)
    }

    /// Waits until, for several seconds, no minion has changed its master or opened a standby
    /// session (a spare connection to a second master). Not every minion gets a standby session,
    /// because masters limit their number. Gives up silently after a timeout.
    ///
    /// Fails if the processes that simulate the minions do not respond.
    pub async fn settle(&mut self) -> anyhow::Result<()> {
        let mut most_standby = 0;
        let mut quiet_polls = 0;
        let mut wait = Wait::new("a quiet fleet").within(FLEET_TIMEOUT).every(SETTLE_POLL_INTERVAL);
        while quiet_polls < SETTLED_POLLS {
            let stats = self.swarm.figures().await?;
            let is_quiet = self.take_moves().is_empty() && stats.standby <= most_standby;
            quiet_polls = if is_quiet { quiet_polls + 1 } else { 0 };
            most_standby = most_standby.max(stats.standby);
            if wait.pause("minions are moving").await.is_err() {
                break;
            }
        }

        eprintln!("… {most_standby} of {} minions hold a second session", self.minions);
        Ok(())
    }

    /// Balances the minions over the masters and waits for the fleet to settle.
    ///
    /// If one master has far more minions than the others, all minions are restarted. They choose
    /// their master by rendezvous hashing, so each master gets about a third.
    ///
    /// Fails if the swarm does not respond or the minions do not attach in time.
    pub async fn rebalance(&mut self) -> anyhow::Result<()> {
        let stats = self.swarm.figures().await?;
        let most = stats.masters.values().max().copied().unwrap_or(0);
        if stats.masters.len() < MASTERS || most * 100 > self.minions * SPREAD_PERCENT_MAX {
            eprintln!("… spreading the fleet over the masters");
            self.swarm.send_command("stop all").await?;
            self.swarm.send_command("start").await?;
            self.wait_for_all("the fleet to be spread").await?;
        }

        self.settle().await?;
        self.take_moves();
        Ok(())
    }

    /// Returns the index of the master that is the Raft leader.
    ///
    /// Fails if no master responds or there is no leader.
    pub async fn leader(&self) -> anyhow::Result<usize> {
        let status = self.client().send(ShowClusterStatus).await?;
        let name = status.value.leader.context("no master leads")?;
        self.number_of(&name)
    }

    /// Returns the index of the master `name`.
    ///
    /// Fails if the cluster has no such master.
    pub fn number_of(&self, name: &str) -> anyhow::Result<usize> {
        let number = self.cluster.fleet.masters.iter().position(|master| master.name == name);
        number.with_context(|| format!("{name} is one of ours"))
    }

    /// Reads the unlabelled Prometheus metric `name` from the master with index `number`.
    ///
    /// Fails if the master does not respond or has no such metric.
    pub fn metric(&self, number: usize, name: &str) -> anyhow::Result<f64> {
        metric(&self.cluster, number, name)
    }

    /// Returns the wall-clock time, in microseconds since the Unix epoch.
    pub fn wall_us(&self) -> u64 {
        self.clock.wall_unix_micros()
    }

    /// Returns the total CPU time that the running masters have used, in microseconds.
    pub fn masters_cpu_us(&self) -> f64 {
        let processes =
            self.cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
        processes.filter_map(|process| process_cpu_us(process.id())).sum()
    }

    /// Returns the total memory (proportional set size) of the running masters, in KiB.
    pub fn masters_kib(&self) -> u64 {
        memory_kib(&self.cluster)
    }
}

/// Returns the configuration of the simulated minions, which ends with the lines in `extra`.
fn minion_config(extra: &str) -> String {
    // Without a region, minions choose by round trips, which a busy machine distorts.
    format!("region: {DEFAULT_REGION}\n{extra}")
}

fn memory_kib(cluster: &Cluster) -> u64 {
    cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref()?.memory_kib()).sum()
}

/// Reads the unlabelled Prometheus metric `name` from the master with index `number`, through the
/// master's Unix socket.
///
/// Fails if the master does not respond or has no such metric.
pub fn metric(cluster: &Cluster, number: usize, name: &str) -> anyhow::Result<f64> {
    let socket = cluster.fleet.masters[number].socket();
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: master\r\nConnection: close\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;

    let line =
        text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
    let value = line
        .and_then(|line| line.split(' ').nth(1))
        .with_context(|| format!("no metric {name}"))?;
    Ok(value.parse()?)
}
