//! The faults of the mix. They come one at a time, in rounds whose order the seed decides.

use super::evidence::Crash;
use super::fleet::{CANARY, FOLLOWER, Fleet, NATIVES, QUIC, STOCK};
use super::operator::{END_TIMEOUT, now_ms};
use anyhow::{Context, ensure};
use async_trait::async_trait;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::process::Process;
use saltern_jepsen::real::nemesis::kill::{Kill, KillMinion, VictimGroup};
use saltern_jepsen::real::nemesis::partition::{Partition, apply_partition};
use saltern_jepsen::real::nemesis::pause::Pause;
use saltern_jepsen::real::nemesis::{InjectedFault, Nemesis};
use saltern_jepsen::real::net::grudge::{Grudge, PartitionShape};
use saltern_jepsen::real::run::run_fault;
use saltern_jepsen::real::settle::read_job;
use saltern_jepsen::real::testbed::Testbed;
use saltern_lab::postgres::Postgres;
use saltern_lab::stock::Daemon;
use saltern_wait::Wait;
use saltern_wire::job::Progress;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The range of the pause before each fault, in milliseconds.
const CALM_MS: Range<u64> = 1_000..3_000;

/// The random stream that decides the order of the faults and the pauses between them.
const STREAM: u64 = 2;

/// The sources of faults, and what they have done so far.
pub struct Faults {
    /// The kills of native minions, which alone excuse their interrupted jobs.
    pub crashes: Vec<Crash>,
    /// A violation for each fault that had no visible effect.
    pub unobserved: Vec<String>,
    nemeses: Vec<Box<dyn Nemesis>>,
    injected: usize,
    rng: ChaCha8Rng,
}

impl Faults {
    /// Creates the faults for `fleet` and its `stock` minion.
    pub fn new(fleet: &Fleet, stock: Daemon) -> Self {
        let nemeses: Vec<Box<dyn Nemesis>> = vec![
            Box::new(Kill::new(&[VictimGroup::Leader], 1_000..4_000)),
            Box::new(Kill::new(&[VictimGroup::All, VictimGroup::Majority], 1_000..3_000)),
            Box::new(Pause::new(&[VictimGroup::Leader], 3_000..6_000)),
            Box::new(Partition::new(&[PartitionShape::Alone], 3_000..6_000)),
            Box::new(Partition::every()),
            Box::new(CutOff { minions: vec![NATIVES[0], CANARY], dropped_before: 0 }),
            Box::new(CutOff { minions: vec![QUIC, FOLLOWER], dropped_before: 0 }),
            Box::new(CutOff { minions: vec![STOCK], dropped_before: 0 }),
            Box::new(KillMinion::new(/* with_jobs */ false)),
            Box::new(KillMinion::new(/* with_jobs */ true)),
            Box::new(KillStockMinion { stock, was_running: false }),
            Box::new(KillDatabase { postgres: Arc::clone(&fleet.postgres) }),
        ];

        let rng = fleet.testbed.context.rng(STREAM);
        Self { crashes: Vec::new(), unobserved: Vec::new(), nemeses, injected: 0, rng }
    }

    /// Returns whether each kind of fault has been injected.
    pub fn have_all_had_a_turn(&self) -> bool {
        self.injected >= self.nemeses.len()
    }

    /// Pauses, injects the next fault, and heals it.
    pub async fn inject_next(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        let turn = self.injected % self.nemeses.len();
        if turn == 0 {
            self.nemeses.shuffle(&mut self.rng);
        }
        self.injected += 1;

        let healed_ms = now_ms();
        testbed.context.sleep_random(&mut self.rng, CALM_MS).await;
        Wait::here()
            .within(END_TIMEOUT)
            .until_ok(async || check_stock_recovered(testbed, healed_ms).await)
            .await?;

        let nemesis = self.nemeses[turn].as_mut();
        let with_jobs = nemesis.name() == KillMinion::new(/* with_jobs */ true).name();
        let agents_before = agents(testbed);
        let from_ms = now_ms();
        if !run_fault(nemesis, testbed).await? {
            self.unobserved.push(format!("the fault {:?} was not observed", nemesis.name()));
        }

        for (number, agent) in agents(testbed).into_iter().enumerate() {
            if agent != agents_before[number] {
                let during_ms = from_ms..=now_ms();
                self.crashes.push(Crash { minion: NATIVES[number], with_jobs, during_ms });
            }
        }
        Ok(())
    }
}

/// Fails if the stock minion still owes the return of a job that was opened before `healed_ms`.
///
/// The gateway asks about one such job every five seconds, and starts again on each new connection.
/// If faults followed each other without this wait, it would never get to the end.
async fn check_stock_recovered(testbed: &Testbed, healed_ms: u64) -> anyhow::Result<()> {
    let context = &testbed.context;
    let query = JobListQuery { active: true, limit: Some(500), ..JobListQuery::default() };
    let open = context.client_of(0).send(ListJobs.query(&query)).await?;
    for job in open.value.jobs.iter().filter(|job| job.opened.unix_micros() / 1_000 < healed_ms) {
        let (jid, view) = read_job(context, 0, job.jid).await?;
        for missing in view.into_iter().flat_map(|view| view.missing) {
            let is_owed = missing.minion.as_str() == STOCK && missing.state == Progress::Accepted;
            ensure!(!is_owed, "the job {jid} is stuck: {missing:?}");
        }
    }
    Ok(())
}

/// Returns the process id of each native minion that a fault may kill.
fn agents(testbed: &Testbed) -> Vec<Option<u32>> {
    let minions = testbed.cluster.fleet.minions.iter().take(NATIVES.len());
    minions.map(|minion| minion.process.as_ref().map(Process::id)).collect()
}

/// A nemesis that drops all packets between some minions and the masters.
struct CutOff {
    minions: Vec<&'static str>,
    /// The network's count of dropped packets before the current fault.
    dropped_before: u64,
}

#[async_trait]
impl Nemesis for CutOff {
    fn name(&self) -> &'static str {
        "minion's network"
    }

    fn hold_ms(&self) -> Range<u64> {
        2_000..8_000
    }

    async fn inject(&mut self, testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let natives = &testbed.cluster.fleet.minions;
        let mut hosts = Vec::new();
        for minion in &self.minions {
            let host = match natives.iter().position(|native| native.id == *minion) {
                Some(number) => testbed.net.minion(number),
                // The stock minion shares the last host with the test process.
                None => testbed.net.others().pop(),
            };
            hosts.push(host.context("the minion has no host")?);
        }
        let masters: Vec<usize> = (0..testbed.masters()).collect();

        self.dropped_before = testbed.net.dropped()?;
        apply_partition(testbed, &Grudge::apart(&hosts, &masters))?;
        let names = self.minions.iter().map(ToString::to_string).collect();
        Ok(InjectedFault::new(format!("cut off {:?}", self.minions), names))
    }

    async fn evidence(&mut self, testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let dropped = testbed.net.dropped()?.saturating_sub(self.dropped_before);
        Ok((dropped > 0).then(|| format!("{dropped} packets were dropped")))
    }

    async fn heal(&mut self, testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(testbed.net.heal()?)
    }
}

/// A nemesis that kills the stock minion with all its jobs.
struct KillStockMinion {
    stock: Daemon,
    /// Whether the last fault killed a running process.
    was_running: bool,
}

#[async_trait]
impl Nemesis for KillStockMinion {
    fn name(&self) -> &'static str {
        "stock minion's machine"
    }

    async fn inject(&mut self, _testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        let process = self.stock.process.as_mut();
        self.was_running = process.is_some_and(|process| process.try_wait().is_none());
        self.stock.kill();
        Ok(InjectedFault::new(format!("kill {STOCK}"), [STOCK.to_owned()].into()))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        Ok(self.was_running.then(|| "its process ended".into()))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        Ok(self.stock.start()?)
    }
}

/// A nemesis that kills PostgreSQL.
struct KillDatabase {
    postgres: Arc<Mutex<Postgres>>,
}

#[async_trait]
impl Nemesis for KillDatabase {
    fn name(&self) -> &'static str {
        "database"
    }

    async fn inject(&mut self, _testbed: &mut Testbed) -> anyhow::Result<InjectedFault> {
        self.postgres.lock().await.kill();
        Ok(InjectedFault::new("kill PostgreSQL", ["postgres".to_owned()].into()))
    }

    async fn evidence(&mut self, _testbed: &mut Testbed) -> anyhow::Result<Option<String>> {
        let is_down = self.postgres.lock().await.sql("SELECT 1").is_err();
        Ok(is_down.then(|| "it refuses connections".into()))
    }

    async fn heal(&mut self, _testbed: &mut Testbed) -> anyhow::Result<()> {
        self.postgres.lock().await.restart().await
    }
}
