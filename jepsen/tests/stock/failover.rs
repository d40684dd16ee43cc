//! Masters fail while a stock minion runs a job. The job runs once, its return is recorded, and the
//! minion stays reachable without help.

use crate::fleet::{Masters, StockFleet, TIMEOUT, wait_for_return_within};
use crate::held_job::HeldJob;
use anyhow::{Context, ensure};
use saltern_api_types::Presence;
use saltern_api_types::endpoints::ShowGateway;
use saltern_api_types::gateway::GatewayView;
use saltern_fleet::jobs;
use saltern_fleet::process::Process;
use saltern_jepsen::real::SETTLE_TIMEOUT;
use saltern_jepsen::real::faults::{FaultControl, count_fired};
use saltern_lab::stock::{Daemon, Release};
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::io::Clock;
use std::time::Duration;

/// The id of the minion.
const ID: &str = "web";

/// The longest time that the minion may need to leave a failed master.
///
/// In failover mode, Salt 3006 leaves a frozen master only if its periodic check finds no TCP
/// connection. The master's kernel still accepts connections, so the check has to fall into the
/// short pause before ZeroMQ's next attempt, which comes every half minute.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_survive_the_death_of_one_master_and_of_all() -> anyhow::Result<()> {
    let mut scenario = Scenario::start(Release::V3008, Masters::All).await?;
    scenario.rotate_keys().await?;
    scenario.lose_master(Fault::Killed).await?;
    scenario.restart_all_masters().await?;
    scenario.check_no_job_ran_again()
}

/// Takes a minion of `release` through every fault.
pub async fn check_every_fault(release: Release, masters: Masters) -> anyhow::Result<()> {
    let mut scenario = Scenario::start(release, masters).await?;

    // The test cannot know which master will win the claim if the minion is attached to several.
    if masters != Masters::All {
        scenario.crash_before_publishing().await?;
    }
    for fault in [Fault::Killed, Fault::Frozen, Fault::Drained] {
        scenario.lose_master(fault).await?;
    }
    scenario.rotate_keys().await?;

    // Salt 3007 can hang when it fails over to the master that it has just left, because two of its
    // own sign-ins race (Salt's issue 67947). The reference page lists this limit.
    if !matches!((release, masters), (Release::V3007, Masters::Failover)) {
        scenario.restart_all_masters().await?;
    }
    scenario.check_no_job_ran_again()
}

/// Checks that a minion keeps running while one of its masters stays silent. With Salt's default
/// for `master_tries`, it would exit.
pub async fn check_long_outage(release: Release) -> anyhow::Result<()> {
    let mut scenario = Scenario::start(release, Masters::All).await?;

    // Only a minion that notices the loss tries to sign in again.
    scenario.minion.kill();
    scenario.fleet.wait_for_presence(ID, Presence::Disconnected).await?;
    scenario.minion.configure(serde_json::json!({"zmq_monitor": true}))?;
    scenario.minion.start()?;
    crate::reports::wait_for_masters(&scenario.fleet, ID, 3).await?;
    scenario.fleet.real.kill_master(2)?;

    // The minion opens another connection after each request that has timed out.
    let silent = tokio::net::TcpListener::bind(scenario.fleet.request_address(2)).await?;
    let mut attempts = Vec::new();
    while attempts.len() < 7 {
        let attempt = tokio::time::timeout(SETTLE_TIMEOUT, silent.accept()).await;
        attempts.push(attempt.context("the minion has given up")??);
    }

    assert_eq!(scenario.fleet.call(ID, "test.ping")?, true);
    Ok(())
}

/// The ways in which a master stops serving.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Frozen,
    /// The master keeps running, but closes its ports.
    Drained,
}

/// Three masters and one stock minion.
struct Scenario {
    minion: Daemon,
    fleet: StockFleet,
    /// The minion's release and configuration, for the printed times.
    label: String,
    finished: Vec<HeldJob>,
}

impl Scenario {
    async fn start(release: Release, masters: Masters) -> anyhow::Result<Self> {
        let mut fleet = StockFleet::start(3).await?;
        fleet.shell.run("saltern config set drain_spread_ms 1000")?;
        let mut minion = fleet.prepare_minion(ID, release, masters)?;

        // Use exactly the configuration that an operator would get.
        let options = match masters {
            Masters::All => String::new(),
            Masters::Failover => "--failover".into(),
            Masters::Balanced => {
                format!("--master {}:{}", fleet.start_balancer()?, fleet.request_address(0).port())
            }
            Masters::Only(master) => format!("--master {}", fleet.request_address(master)),
        };
        let command = format!("saltern cluster gateway minion-config -o json {options}");
        minion.configure(serde_json::from_str(&fleet.shell.retry(&command)?)?)?;

        // Let the minion give up on a sign-in sooner, so that a long outage takes less time.
        minion.configure(serde_json::json!({"auth_tries": 1}))?;

        minion.start()?;
        fleet.accept(ID).await?;
        Ok(Self { minion, fleet, label: format!("{release} {masters:?}"), finished: Vec::new() })
    }

    /// Applies `fault` to the master that has sent a running job, and heals it after the job's end.
    async fn lose_master(&mut self, fault: Fault) -> anyhow::Result<()> {
        let job = HeldJob::submit(&self.fleet, ID).await?;
        let victim = self.sender_of(&job).await?;
        let name = self.fleet.real.cluster.fleet.masters[victim].name.clone();
        let survivors: Vec<_> = self.fleet.masters().filter(|other| *other != victim).collect();
        let mut client = self.fleet.real.cluster.client_of(&survivors);

        let clock = SystemClock::new();
        match fault {
            Fault::Killed => self.fleet.real.kill_master(victim)?,
            Fault::Frozen => self.process(victim)?.freeze(),
            Fault::Drained => {
                self.fleet.shell.run(&format!("saltern cluster drain {name} --yes"))?;
                self.fleet.wait_for_ports(victim, false).await?;
            }
        }

        job.release()?;
        let mut ping = jobs::for_all("test.ping", &[]);
        ping.ttl_ms = Some(600_000);
        let jid = Wait::here()
            .within(TIMEOUT)
            .until_ok(async || Ok(jobs::submit(&mut client, &ping).await?.jid))
            .await?;
        let pong = wait_for_return_within(&mut client, jid, FAILOVER_TIMEOUT)
            .await
            .context(format!("{fault:?}"))?;
        ensure!(pong.value == true, "{fault:?}: {pong:?}");
        let reached = clock.monotonic();

        job.finish(&mut client).await.context(format!("{fault:?}"))?;
        self.finished.push(job);
        println!(
            "{}, {fault:?}: reached after {reached:.1?}, return recorded after {:.1?}",
            self.label,
            clock.monotonic()
        );

        match fault {
            Fault::Killed => self.fleet.real.start_master(victim)?,
            Fault::Frozen => self.process(victim)?.thaw(),
            Fault::Drained => {
                self.fleet.shell.run(&format!("saltern cluster undrain {name} --yes"))?;
            }
        }
        self.wait_for_masters().await
    }

    /// Lets the minion's only master die after it has claimed a job, but before it has sent it.
    async fn crash_before_publishing(&mut self) -> anyhow::Result<()> {
        let victim = self.fleet.real.master_of(0, ID).await?;

        // A master passes the point once for its native minions, and then in the gateway.
        let dir = &self.fleet.real.cluster.fleet.masters[victim].dir;
        FaultControl::of(dir).arm("publish.before=abort@2")?;
        let clock = SystemClock::new();
        let job = HeldJob::submit(&self.fleet, ID).await?;
        self.finish(job).await.context("after a crash before publishing")?;
        println!("{}, claimed but not sent: ran after {:.1?}", self.label, clock.monotonic());

        assert_eq!(count_fired(&self.process(victim)?.read_log(), "publish.before"), 1);
        self.fleet.real.start_master(victim)?;
        self.wait_for_masters().await
    }

    /// Replaces the publication key and the session keys between two jobs, while the first runs.
    async fn rotate_keys(&mut self) -> anyhow::Result<()> {
        let before = HeldJob::submit(&self.fleet, ID).await?;
        before.wait_for_start().await?;

        let mut client = self.fleet.client();
        client.set_consistent(true);
        let old: GatewayView = client.send(ShowGateway).await?.value;
        self.fleet.shell.run("saltern cluster gateway rotate")?;
        let new: GatewayView = client.send(ShowGateway).await?.value;
        assert_ne!(new.key, old.key);

        let clock = SystemClock::new();
        let after = HeldJob::submit(&self.fleet, ID).await?;
        self.finish(after).await.context("after a rotation")?;
        println!("{}, rotation: reached after {:.1?}", self.label, clock.monotonic());
        self.finish(before).await.context("across a rotation")
    }

    /// Kills all masters during a job. The last one has to close its ports before that.
    async fn restart_all_masters(&mut self) -> anyhow::Result<()> {
        let before = HeldJob::submit(&self.fleet, ID).await?;
        before.wait_for_start().await?;

        self.fleet.real.kill_master(0)?;
        self.fleet.real.kill_master(1)?;
        self.fleet.wait_for_ports(2, false).await.context("without a quorum")?;
        assert_eq!(self.fleet.real.cluster.fleet.first_dead(), None);
        self.fleet.real.kill_master(2)?;
        before.release()?;

        for master in self.fleet.masters() {
            self.fleet.real.start_master(master)?;
        }
        self.wait_for_masters().await?;

        let clock = SystemClock::new();
        let after = HeldJob::submit(&self.fleet, ID).await?;
        self.finish(after).await.context("after a restart of all masters")?;
        println!("{}, restart of all: reached after {:.1?}", self.label, clock.monotonic());
        self.finish(before).await.context("across a restart of all masters")
    }

    /// Checks that no master has sent a finished job again after it came back.
    fn check_no_job_ran_again(&self) -> anyhow::Result<()> {
        assert_eq!(self.fleet.call(&self.minion.id, "test.ping")?, true);
        self.finished.iter().try_for_each(HeldJob::check_started_once)
    }

    async fn finish(&mut self, job: HeldJob) -> anyhow::Result<()> {
        job.finish(&mut self.fleet.client()).await?;
        self.finished.push(job);
        Ok(())
    }

    /// Waits until `job` runs, and returns the index of the master that has sent it.
    async fn sender_of(&self, job: &HeldJob) -> anyhow::Result<usize> {
        let sender = job.wait_for_start().await?.master;
        let is_sender = |master: &usize| self.fleet.request_address(*master).ip() == sender;
        match self.fleet.masters().find(is_sender) {
            Some(master) => Ok(master),
            // The minion knows only the load balancer.
            None => self.fleet.real.master_of(0, ID).await,
        }
    }

    async fn wait_for_masters(&mut self) -> anyhow::Result<()> {
        self.fleet.real.cluster.wait_for_voters(3).await?;
        for master in self.fleet.masters() {
            self.fleet.wait_for_ports(master, true).await?;
        }
        Ok(())
    }

    fn process(&self, master: usize) -> anyhow::Result<&Process> {
        let master = &self.fleet.real.cluster.fleet.masters[master];
        master.process.as_ref().with_context(|| format!("{} is not running", master.name))
    }
}
