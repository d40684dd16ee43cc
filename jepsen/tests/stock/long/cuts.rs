//! A master freezes, or the network is cut, while an event or a job is on its way.
//!
//! Each test spends a minute waiting, because Salt repeats an event only after that time, and a
//! lost job is sent again until then.

use crate::fleet::{Masters, StockFleet, TIMEOUT};
use crate::reports::wait_for_masters;
use anyhow::{Context, ensure};
use saltern_fleet::ports;
use saltern_fleet::relay::{Distances, Jitter, Relay, RelayEndpoint};
use saltern_lab::stock::Release;
use saltern_system::clock::SystemClock;
use saltern_wait::Wait;
use saltern_wire::JobId;
use saltern_wire::io::Clock;
use saltern_wire::job::Progress;
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// The time after which Salt repeats an event, and the masters no longer send a lost job again.
const MINUTE: Duration = Duration::from_secs(60);

/// The number of events with which a test tries to make Salt repeat one. The minion closes a silent
/// connection within three seconds, and on a busy machine it may not have sent the event by then.
const ROUNDS_MAX: usize = 5;

/// An executor of Salt that holds a job `event.send` back until the test releases it.
const EXECUTOR: &str = r#"
import os
import time

def execute(opts, data, func, args, kwargs):
    if data["fun"] == "event.send":
        path = os.path.join(opts["root_dir"], data["jid"])
        open(path + ".held", "w").close()
        while not os.path.exists(path + ".released"):
            time.sleep(0.02)
    return func(*args, **kwargs)
"#;

/// The network between a stock minion and one master.
struct Network {
    /// The address at which the minion reaches the master.
    address: IpAddr,
    relay: Relay,
}

impl Network {
    fn start(fleet: &StockFleet, master: usize) -> anyhow::Result<Self> {
        let host = fleet.real.cluster.fleet.masters[master].address;
        let address = IpAddr::V4(ports::relay_address_of(host));
        let endpoint = |region: &str, source: IpAddr, listen_address: SocketAddr| RelayEndpoint {
            region: region.into(),
            source,
            listen_address,
            relay_address: SocketAddr::new(address, listen_address.port()),
        };

        // Only the minion opens connections, so its port and the other two sources are not used.
        let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let endpoints = vec![
            endpoint("minion", local, SocketAddr::new(local, 0)),
            endpoint("master", IpAddr::V4(host), fleet.request_address(master)),
            endpoint("master", address, fleet.publish_address(master)),
        ];
        let relay = Relay::start(endpoints, Distances::default(), Jitter::default())?;
        Ok(Self { address, relay })
    }

    /// Holds back all traffic, and returns the number of connections so far.
    fn cut(&self) -> u64 {
        self.relay.change(|distances| distances.cut("minion", "master"));
        self.relay.connections()
    }

    /// Ends the cut once the minion has replaced both of its connections, so that it never gets
    /// what the master has sent on them. `connections` is the result of [`Network::cut`].
    async fn heal(&self, connections: u64) -> anyhow::Result<()> {
        Wait::new("the minion reconnects")
            .within(TIMEOUT)
            .until(|| self.relay.connections() >= connections + 2)
            .await?;
        self.relay.change(|distances| distances.join("minion", "master"));
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_is_stored_once_if_a_master_is_frozen_or_cut_off() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(3).await?;
    let frozen = fleet.real.leader(0).await?;
    let cut_off = (frozen + 1) % 3;
    let network = Network::start(&fleet, cut_off)?;
    let mut hosts: Vec<_> =
        fleet.masters().map(|master| fleet.request_address(master).ip()).collect();
    hosts[cut_off] = network.address;

    let executors = fleet.dir().join("executors");
    std::fs::create_dir(&executors)?;
    std::fs::write(executors.join("held.py"), EXECUTOR)?;
    let mut minion = fleet.prepare_minion("web", Release::V3008, Masters::All)?;
    minion.configure(json!({
        "master": hosts,
        "executor_dirs": [executors],
        "module_executors": ["held"],
    }))?;
    minion.log_level = "debug";
    minion.start()?;
    fleet.accept("web").await?;

    let process = fleet.real.cluster.fleet.masters[frozen].process.as_ref();
    let process = process.context("the leader is not running")?;
    for round in 0..ROUNDS_MAX {
        wait_for_masters(&fleet, "web", 3).await?;
        let tag = format!("shop/order/{round}");
        let jid = fleet.submit("web", "event.send", &[json!(tag)]).await?;
        let held = minion.dir.join(format!("{jid}.held"));
        Wait::new("the job starts").within(TIMEOUT).until(|| held.exists()).await?;

        // Both masters get the request only after the minion has closed its connection.
        let clock = SystemClock::new();
        process.freeze();
        let connections = network.cut();
        std::fs::write(held.with_extension("released"), "")?;
        network.heal(connections).await?;
        process.thaw();

        // Salt logs this for each master that has replied, which it does after the commit.
        let confirmation = format!("Event sent to master {tag} ");
        let is_confirmed = || minion.log().matches(&confirmation).count() >= 3;
        Wait::new("all masters confirm the event").within(TIMEOUT).until(is_confirmed).await?;
        let was_repeated = clock.monotonic() >= MINUTE;

        let list = format!("saltern event list --consistent --tag {tag} -o ndjson");
        let stored = fleet.shell.retry(&list)?;
        ensure!(stored.lines().count() == 1, "the stored events are: {stored}");
        if was_repeated {
            return Ok(());
        }
    }
    anyhow::bail!("the minion has repeated none of {ROUNDS_MAX} events")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_cut_has_lost_is_sent_again_or_is_in_doubt() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(1).await?;
    let network = Network::start(&fleet, 0)?;
    let _minion =
        fleet.add_minion("web", Release::V3008, json!({"master": network.address})).await?;

    // The job is sent again after a short cut, unless the machine is too busy to do that in time.
    let connections = network.cut();
    let jid = submit_and_wait_for_claim(&fleet, "short").await?;
    network.heal(connections).await?;
    let ended = fleet.wait_for_return(jid).await?;
    if ended.success {
        assert_eq!(fleet.shell.run("wc -l < $LAB/short")?, "1");
    } else {
        check_in_doubt(&fleet, jid).await?;
    }

    let connections = network.cut();
    let jid = submit_and_wait_for_claim(&fleet, "long").await?;
    let clock = SystemClock::new();
    Wait::new("the claim is too old").within(TIMEOUT).until(|| clock.monotonic() > MINUTE).await?;
    network.heal(connections).await?;
    check_in_doubt(&fleet, jid).await?;

    assert_eq!(fleet.call("web", "test.ping")?, true);
    ensure!(!fleet.dir().join("long").exists(), "the cut has not lost the job");
    Ok(())
}

/// Submits a job that adds a line to `$LAB/<file>`, and waits until a master has claimed it. A
/// master does so for half a minute after a cut has begun.
async fn submit_and_wait_for_claim(fleet: &StockFleet, file: &str) -> anyhow::Result<JobId> {
    let command = format!("echo >> {}", fleet.dir().join(file).display());
    let jid = fleet.submit("web", "cmd.run", &[json!(command)]).await?;
    fleet.shell.retry(&format!("(saltern job why {jid} web || true) | grep 'claimed the job'"))?;
    Ok(jid)
}

/// Checks that job `jid` ends as interrupted, and that the minion is not said to have crashed.
async fn check_in_doubt(fleet: &StockFleet, jid: JobId) -> anyhow::Result<()> {
    let ended = fleet.wait_for_return(jid).await?;
    ensure!(ended.state == Progress::Interrupted, "{ended:?}");

    let why = fleet.shell.run(&format!("saltern job why {jid} web || true"))?;
    ensure!(why.contains("in doubt") && !why.contains("crashed"), "{why}");
    Ok(())
}
