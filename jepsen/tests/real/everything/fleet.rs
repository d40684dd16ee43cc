//! The hosts of the mix: three masters, five native minions, a stock minion and PostgreSQL.

use super::hosts;
use saltern_api_types::endpoints::{Endpoint, GenerateGatewayKey, ListKeys, ShowMinion};
use saltern_api_types::gateway::InitGateway;
use saltern_api_types::{KeyView, MinionView, Presence};
use saltern_history::Op;
use saltern_jepsen::real::net::LinkKind;
use saltern_jepsen::real::testbed::{Layout, Testbed};
use saltern_jepsen::real::transports::Transports;
use saltern_jepsen::real::{SLOW_ELECTIONS, namespaces};
use saltern_lab::postgres::Postgres;
use saltern_lab::stock::{Daemon, Release, Salt};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The minion that uses QUIC.
pub const QUIC: &str = "minion-2";

/// The stock minion. It runs on the host of the test process.
pub const STOCK: &str = "stock-1";

/// The native minions that the workloads share.
pub const NATIVES: [&str; 3] = ["minion-1", QUIC, "minion-3"];

/// All minions that the workloads share.
pub const MINIONS: [&str; 4] = ["minion-1", QUIC, "minion-3", STOCK];

/// The first of the two native minions that only the workload with revisions uses.
pub const CANARY: &str = "minion-4";

/// The second of those minions.
pub const FOLLOWER: &str = "minion-5";

/// The port on which the masters publish jobs to stock minions.
const GATEWAY_PUBLISH_PORT: u16 = 4605;

/// The port on which the masters take the requests of stock minions.
const GATEWAY_REQUEST_PORT: u16 = 4606;

/// The firewall that keeps a minion from falling back to TCP, so that all its work proves QUIC.
const NO_TCP: &str = "
table inet no_tcp {
    chain output {
        type filter hook output priority 0
        oifname != lo meta l4proto tcp reject with tcp reset
    }
}
";

/// A kind of minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A native minion that uses ZeroMQ.
    Zeromq,
    /// A native minion that uses QUIC.
    Quic,
    /// Salt's own minion.
    Stock,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Zeromq, Self::Quic, Self::Stock];

    /// Returns the kind of the minion with the id `minion`.
    pub fn of(minion: &str) -> Self {
        match minion {
            QUIC => Self::Quic,
            STOCK => Self::Stock,
            _ => Self::Zeromq,
        }
    }
}

/// The running cluster and its database.
pub struct Fleet {
    /// The masters, the native minions and the network.
    pub testbed: Testbed,
    /// The database, which one of the faults kills.
    pub postgres: Arc<Mutex<Postgres>>,
}

/// Returns the minions for the operation `round`, which include the stock minion every third time.
///
/// The gateway needs five to ten seconds for each job that a fault has kept from that minion, so
/// more jobs would make the test wait for minutes.
pub fn minions_of(round: usize) -> &'static [&'static str] {
    if round.is_multiple_of(3) { &MINIONS } else { &NATIVES }
}

/// Returns the installation of Salt, and installs it if it is missing.
pub fn install_salt() -> anyhow::Result<Salt> {
    Ok(Salt::install(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")), Release::V3008)?)
}

impl Fleet {
    /// Starts all hosts in `dir`, and waits until the minions are connected. Also returns the stock
    /// minion, which runs until it is dropped.
    pub async fn start(dir: &Path, seed: u64) -> anyhow::Result<(Self, Daemon)> {
        let layout = Layout {
            masters: 3,
            workers: NATIVES.len(),
            // These are the canary and the follower, which no fault kills.
            guests: 2,
            swarm: 0,
            spared: 0,
            wires: LinkKind::Bridge,
            transports: Transports::Mixed,
            disks: false,
            clocks: false,
            master_extra: format!(
                "profile: lan\n{SLOW_ELECTIONS}salt_gateway: true\n\
                 salt_gateway_publish_port: {GATEWAY_PUBLISH_PORT}\n\
                 salt_gateway_ret_port: {GATEWAY_REQUEST_PORT}\n"
            ),
            planted: None,
            seed,
        };

        hosts::install_mark(dir)?;
        let mut testbed = Testbed::start_all(layout, dir).await?;
        let quic_host = format!("--net=/run/netns/{QUIC}");
        namespaces::tool("nsenter", &[&quic_host, "nft", "-f", "-"], NO_TCP)?;
        let stock = start_stock_minion(&mut testbed).await?;

        let postgres = Postgres::start(Path::new("/tmp")).await?;
        postgres.create_tables()?;
        Ok((Self { testbed, postgres: Arc::new(Mutex::new(postgres)) }, stock))
    }

    /// Returns a violation for each process that has exited by itself or has not come up again.
    pub async fn process_failures(&mut self) -> anyhow::Result<Vec<String>> {
        self.testbed.recover_all().await?;

        let mut failures = Vec::new();
        for operation in self.testbed.context.history.operations() {
            if let Op::Restart { member, cause: Some(cause) } = operation.op {
                failures.push(format!("{member}: {cause}"));
            }
        }
        Ok(failures)
    }
}

/// Starts the stock minion with the recommended configuration, and waits until it is connected.
async fn start_stock_minion(testbed: &mut Testbed) -> anyhow::Result<Daemon> {
    testbed.client().send(GenerateGatewayKey.body(&InitGateway { replace: false })).await?;

    let mut stock = Daemon::minion(&install_salt()?, STOCK, &testbed.dir.join(STOCK))?;
    stock.configure(json!({
        "master": testbed.net.masters(),
        "master_port": GATEWAY_REQUEST_PORT,
        "publish_port": GATEWAY_PUBLISH_PORT,
        "master_tries": -1,
        "sign_pub_messages": true,
        "cache_jobs": true,
        "zmq_monitor": false,
        "autoload_dynamic_modules": false,
    }))?;
    stock.start()?;

    let has_key = |keys: &Vec<KeyView>| keys.iter().any(|key| key.minion.as_str() == STOCK);
    testbed.cluster.wait(0, "the stock minion's key", ListKeys, has_key).await?;
    testbed.accept(STOCK).await?;

    let is_connected = |view: &MinionView| view.presence == Presence::Connected;
    let call = ShowMinion { id: STOCK.parse()? };
    testbed.cluster.wait(0, "the stock minion to connect", call, is_connected).await?;
    Ok(stock)
}
