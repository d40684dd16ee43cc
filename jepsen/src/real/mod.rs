//! Whole clusters of real processes, as tests want them: brought up in a directory of their own,
//! with helpers for tests.
//!
//! The processes are `ops/lab`'s [`Fleet`](saltern_lab::fleet::Fleet); this module adds what a test
//! asks of them. Every wait is for a condition and has a deadline; every process dies with its
//! [`World`]. Every process listens for faults ([`faults`]).

pub mod browser;
pub mod disks;
pub mod execution_log;
pub mod faults;
mod figures;
pub mod mix;
pub mod nemesis;
pub mod report;
pub mod run;
mod settle;
pub mod site;
pub mod swarm;
pub mod testbed;
pub mod workload;

pub use saltern_lab::{inside, net};

use anyhow::Context;
use faults::Control;
use saltern_lab::fleet::Plan;
use saltern_lab::fleet::bring_up::Cluster;
use saltern_lab::fleet::burst::{Burst, Tally};
use saltern_lab::relay::Distances;
use saltern_wire::api::{ClusterStatus, MinionList, Presence};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

/// How long a burst may take to be settled after the last fault. A leader's election, a minion's
/// move and a busy machine fit in many times.
pub const SETTLE: Duration = Duration::from_secs(60);

/// Lines for the masters of a test that an election would spoil: a busy machine causes none with
/// this timing.
pub const CALM: &str = "heartbeat_ms: 200\nelection_ms_min: 1000\nelection_ms_max: 1500\n";

/// A cluster and the directory it lives in.
pub struct World {
    /// The cluster. Declared first, so that its processes end before the directory goes.
    pub cluster: Cluster,
    /// Its directory.
    pub dir: tempfile::TempDir,
}

/// What a test wants.
#[derive(Debug, Clone, Default)]
pub struct Wish {
    /// Masters.
    pub masters: usize,
    /// Minions; accepted and connected when the world is up.
    pub minions: usize,
    /// Region labels, given to the masters in turn.
    pub regions: Vec<String>,
    /// How far the regions are from each other.
    pub distances: Option<Distances>,
    /// Lines for every master's configuration.
    pub master_extra: String,
    /// The limit of each master's memory (`RLIMIT_DATA`), in bytes.
    pub master_data_bytes_max: Option<u64>,
    /// Lines for every minion's configuration.
    pub minion_extra: String,
}

impl World {
    /// Brings up masters and minions.
    pub async fn up(masters: usize, minions: usize) -> anyhow::Result<Self> {
        Self::of(Wish { masters, minions, ..Wish::default() }).await
    }

    /// Brings up minions, and masters with the timing [`CALM`].
    pub async fn calm(masters: usize, minions: usize) -> anyhow::Result<Self> {
        Self::of(Wish { masters, minions, master_extra: CALM.into(), ..Wish::default() }).await
    }

    /// Brings up what is wished for.
    pub async fn of(wish: Wish) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let plan = plan(&wish, dir.path());
        let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
        Ok(Self { cluster, dir })
    }

    /// Brings up the masters only; the test starts the minions.
    pub async fn masters_of(wish: Wish) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let plan = plan(&wish, dir.path());
        let cluster = Cluster::bring_up_masters(plan, &mut |_| {}).await?;
        Ok(Self { cluster, dir })
    }

    /// The number of the master that leads, as soon as master `asked` knows one.
    pub async fn leader(&self, asked: usize) -> anyhow::Result<usize> {
        let leader = eventually(async || {
            let status =
                self.cluster.client(asked).get::<ClusterStatus>("/v1/cluster/status", "").await?;
            status.value.leader.context("no master leads")
        })
        .await?;
        let number = self.cluster.fleet.masters.iter().position(|master| master.name == leader);
        number.context("the leader is one of ours")
    }

    /// The number of the master that `minion` is attached to, as soon as master `asked` knows one.
    pub async fn master_of(&self, asked: usize, minion: &str) -> anyhow::Result<usize> {
        let name = eventually(async || {
            let list = self.cluster.client(asked).get::<MinionList>("/v1/minions", "").await?;
            let view = list.value.minions.into_iter().find(|view| view.id.as_str() == minion);
            let view = view.with_context(|| format!("{minion} is not in the list"))?;
            anyhow::ensure!(
                view.presence == Presence::Connected,
                "{minion} is {:?}",
                view.presence
            );
            view.master.context("it is attached somewhere")
        })
        .await?;
        let number = self.cluster.fleet.masters.iter().position(|master| master.name == name);
        number.context("its master is one of ours")
    }

    /// Kills a master with -9.
    pub fn kill_master(&mut self, number: usize) -> anyhow::Result<()> {
        let process = self.cluster.fleet.masters[number].process.take();
        process.with_context(|| format!("master {} is not running", number + 1))?.kill();
        Ok(())
    }

    /// Starts a master that was killed.
    pub fn start_master(&mut self, number: usize) -> anyhow::Result<()> {
        Ok(self.cluster.fleet.start_master(number)?)
    }

    /// The faults of a running minion, and of the supervisors that it starts.
    pub fn faults_of_minion(&self, number: usize) -> Control {
        Control::of(&self.cluster.fleet.minions[number].dir)
    }

    /// A burst whose marks stand in a directory of this world.
    pub fn burst(&self, name: &str, seconds: f64) -> anyhow::Result<Burst> {
        Ok(Burst::new(&self.dir.path().join(name), seconds)?)
    }

    /// Waits until the burst is settled at each of these masters, and checks that all of them hold
    /// the same.
    pub async fn settle(&self, burst: &Burst, masters: &[usize]) -> anyhow::Result<Tally> {
        let mut first: Option<Tally> = None;
        for number in masters {
            let mut client = self.cluster.client(*number);
            burst.settle(&mut client, SETTLE).await?;

            let tally = burst.tally(&mut client).await?;
            match &first {
                None => first = Some(tally),
                Some(first) => anyhow::ensure!(
                    first.agrees_with(&tally),
                    "masters {} and {} hold different returns",
                    masters[0] + 1,
                    number + 1
                ),
            }
        }

        first.context("at least one master is asked")
    }

    /// Runs `saltern` with its API at these masters.
    pub fn saltern(&self, masters: &[usize], arguments: &[&str]) -> anyhow::Result<Output> {
        let sockets = masters.iter().map(|number| self.cluster.fleet.masters[*number].socket());
        let servers: Vec<String> =
            sockets.map(|socket| format!("unix://{}", socket.display())).collect();
        let mut command = Command::new(&self.cluster.fleet.binaries().cli);
        command.args(arguments).env("SALTERN_SERVER", servers.join(",")).env("NO_COLOR", "1");
        Ok(command.output()?)
    }
}

fn plan(wish: &Wish, dir: &Path) -> Plan {
    Plan {
        masters: wish.masters,
        minions: wish.minions,
        regions: wish.regions.clone(),
        distances: wish.distances.clone(),
        dir: dir.to_path_buf(),
        master_extra: wish.master_extra.clone(),
        master_data_bytes_max: wish.master_data_bytes_max,
        minion_extra: wish.minion_extra.clone(),
        environment: faults::environment(),
        ..Plan::default()
    }
}

/// Waits until `check` passes, for [`SETTLE`] at most; fails with what it said last.
pub async fn eventually<T>(mut check: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut deadline = std::pin::pin!(tokio::time::sleep(SETTLE));
    loop {
        let error = match check().await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        tokio::select! {
            () = &mut deadline => return Err(error),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }
    }
}

/// What a command printed, both streams, for messages.
pub fn said(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("exit {:?}\nstdout: {out}\nstderr: {err}", output.status.code())
}

/// Asserts that a tally is exact, and says what is not.
pub fn assert_exact(tally: &Tally, targeted: usize, context: &str) {
    assert_eq!(tally.targeted, targeted, "{context}: targeted");
    assert!(tally.lost.is_empty(), "{context}: lost {:?}", tally.lost);
    assert!(tally.doubled.is_empty(), "{context}: started twice {:?}", tally.doubled);
    assert_eq!((tally.returned, tally.open), (targeted, 0), "{context}: returned and open");
}
