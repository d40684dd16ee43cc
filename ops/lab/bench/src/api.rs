//! `ops/bench api`: measures `test.ping` requests through salt-api.
//!
//! One client measures Saltern and stock Salt, each with one real minion. It uses plain HTTP and
//! one login. Each connection sends a request when its previous one is answered. Any answer other
//! than the minion's `true` ends the benchmark with an error.

use crate::Output;
use crate::figure::{Figure, Goal, LimitKind};
use anyhow::{Context, ensure};
use http_body_util::BodyExt;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::{FleetPlan, process};
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The numbers of concurrent clients that are measured.
const CLIENTS: [usize; 3] = [1, 8, 32];

/// The goal for Saltern's rate, as a multiple of stock Salt's.
const RATIO_GOAL: f64 = 20.0;

/// The time limit for one request, and for a server to become ready.
const TIMEOUT: Duration = Duration::from_secs(180);

const MINION: &str = "minion-1";
const USER: &str = "bench";

/// The command-line arguments of `ops/bench api`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Measure each number of clients for 3 seconds instead of 20
    #[arg(long)]
    quick: bool,
    /// Measure stock salt-api too, which jepsen/salt/setup installs
    #[arg(long)]
    peers: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The figures for one number of clients.
struct Round {
    rate: Figure,
    latencies: [Figure; 2],
}

/// A client of salt-api, which keeps its connection open if the server allows that.
struct Client {
    address: SocketAddr,
    connection: Option<SendRequest<String>>,
    token: Option<String>,
}

/// Runs `ops/bench api`.
///
/// Fails if a server cannot be started, or if a request gets a wrong answer.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let duration = Duration::from_secs(if arguments.quick { 3 } else { 20 });

    let ours = measure_saltern(dir.path(), duration).await?;
    for round in &ours {
        round.rate.print(arguments.output);
        for latency in &round.latencies {
            latency.print(arguments.output);
        }
    }
    if !arguments.peers {
        return Ok(());
    }

    for (stock, ours) in measure_stock(dir.path(), duration).await?.into_iter().zip(ours) {
        let mut rate = stock.rate.of_peer("salt", ours.rate.value);
        rate.aim = rate.ratio.map(|ratio| Goal::new(LimitKind::AtLeast, RATIO_GOAL, ratio));
        rate.print(arguments.output);
        for (latency, ours) in stock.latencies.into_iter().zip(ours.latencies) {
            latency.of_peer("salt", ours.value).print(arguments.output);
        }
    }
    Ok(())
}

/// Starts three masters and a minion in `dir`, measures the first master, and stops them.
async fn measure_saltern(dir: &Path, duration: Duration) -> anyhow::Result<Vec<Round>> {
    eprintln!("… Saltern: three masters, one minion, api_requests_per_second set to 0 (no limit)");
    let [port, ..] = free_ports()?;
    let plan = FleetPlan {
        masters: 3,
        minions: 1,
        dir: dir.to_owned(),
        master_extra: format!("salt_api: {{port: {port}, disable_ssl: true}}\n"),
        ..FleetPlan::default()
    };
    let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;

    let saltern = |line: &str| {
        let mut words = vec!["--server".to_owned(), cluster.fleet.server_list()];
        words.extend(line.split(' ').map(String::from));
        process::run(&cluster.fleet.binaries().cli, &words, "")
    };
    saltern("config set api_requests_per_second 0")?;
    let token =
        saltern(&format!("token create {USER} --role operator --target * --function test.ping"))?;

    let login = json!({"eauth": "token", "username": USER, "password": token.trim()});
    measure((cluster.fleet.masters[0].address, port).into(), &login, duration).await
}

/// Starts stock Salt's master, minion and salt-api in `dir`, measures them, and stops them.
async fn measure_stock(dir: &Path, duration: Duration) -> anyhow::Result<Vec<Round>> {
    eprintln!("… stock Salt: one master, one minion, rest_cherrypy");
    let salt = Salt::install(Path::new("."), Release::V3008)?;
    let [port, publish_port, ret_port] = free_ports()?;
    let password = "test-password";

    let mut master = Daemon::master(&salt, "master", &dir.join("salt-master"))?;
    master.configure(json!({
        "interface": "127.0.0.1",
        "publish_port": publish_port,
        "ret_port": ret_port,
        "auto_accept": true,
        "sharedsecret": password,
        "external_auth": {"sharedsecret": {USER: ["test.ping"]}},
        "netapi_enable_clients": ["local"],
        "rest_cherrypy": {"host": "127.0.0.1", "port": port, "disable_ssl": true},
    }))?;
    let mut minion = Daemon::minion(&salt, MINION, &dir.join("salt-minion"))?;
    minion.configure(json!({"master": "127.0.0.1", "master_port": ret_port}))?;

    for daemon in [&mut master, &mut minion] {
        // This is Salt's default. More logging would slow it down.
        daemon.log_level = "warning";
        daemon.start()?;
    }
    let _api = master.start_api()?;

    let login = json!({"eauth": "sharedsecret", "username": USER, "password": password});
    measure(([127, 0, 0, 1], port).into(), &login, duration).await
}

/// Waits until the minion answers through `address`, and measures each number of clients.
async fn measure(
    address: SocketAddr,
    login: &Value,
    duration: Duration,
) -> anyhow::Result<Vec<Round>> {
    let clock = SystemClock::new();
    let probe = async || Client::sign_in(address, login).await?.ping(5).await;
    while let Err(error) = probe().await {
        ensure!(clock.monotonic() < TIMEOUT, "salt-api at {address} is not ready: {error:#}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    // The first round only warms up the server's workers.
    let token = Client::sign_in(address, login).await?.token;
    round(address, token.as_deref(), CLIENTS[1], duration / 4).await?;

    let mut rounds = Vec::new();
    for clients in CLIENTS {
        rounds.push(round(address, token.as_deref(), clients, duration).await?);
    }
    Ok(rounds)
}

/// Lets `clients` connections start requests for `duration`, and waits for the last answer.
async fn round(
    address: SocketAddr,
    token: Option<&str>,
    clients: usize,
    duration: Duration,
) -> anyhow::Result<Round> {
    let clock = SystemClock::new();
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        tasks.spawn(Client::new(address, token).ping_for(duration));
    }

    let mut latencies_ms = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies_ms.extend(result??);
    }

    let rate = latencies_ms.len() as f64 / clock.monotonic().as_secs_f64();
    let name = format!("api_ping_{clients}_clients");
    Ok(Round {
        rate: Figure::new(format!("{name}_per_s"), rate, "requests/s"),
        latencies: [50, 99].map(|percent| {
            let value = percentile(latencies_ms.clone(), percent);
            Figure::new(format!("{name}_p{percent}_ms"), value, "ms")
        }),
    })
}

/// Returns three different ports that are free on loopback.
fn free_ports() -> std::io::Result<[u16; 3]> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let listeners = [bind()?, bind()?, bind()?];
    let port = |index: usize| listeners[index].local_addr().map(|address| address.port());
    Ok([port(0)?, port(1)?, port(2)?])
}

impl Client {
    fn new(address: SocketAddr, token: Option<&str>) -> Self {
        Self { address, token: token.map(String::from), connection: None }
    }

    async fn sign_in(address: SocketAddr, login: &Value) -> anyhow::Result<Self> {
        let answer = Self::new(address, None).post("/login", login).await?;
        let token = answer["return"][0]["token"].as_str().context("the login has no token")?;
        Ok(Self::new(address, Some(token)))
    }

    /// Pings until `duration` has passed, and returns the latency of each request in milliseconds.
    async fn ping_for(mut self, duration: Duration) -> anyhow::Result<Vec<f64>> {
        let clock = SystemClock::new();
        let mut latencies_ms = Vec::new();
        while clock.monotonic() < duration {
            // A shorter timeout would make a busy stock master send extra jobs to find this one.
            let started = clock.monotonic();
            self.ping(TIMEOUT.as_secs()).await?;
            latencies_ms.push(clock.monotonic().saturating_sub(started).as_secs_f64() * 1e3);
        }
        Ok(latencies_ms)
    }

    async fn ping(&mut self, timeout_seconds: u64) -> anyhow::Result<()> {
        let command =
            json!({"client": "local", "tgt": "*", "fun": "test.ping", "timeout": timeout_seconds});
        let answer = self.post("/", &json!([command])).await?;
        ensure!(answer == json!({"return": [{MINION: true}]}), "wrong answer: {answer}");
        Ok(())
    }

    async fn post(&mut self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let mut request = hyper::Request::post(path)
            .header("host", self.address.to_string())
            .header("accept", "application/json")
            .header("content-type", "application/json");
        if let Some(token) = &self.token {
            request = request.header("x-auth-token", token);
        }
        let request = request.body(body.to_string())?;

        let exchange = async {
            let mut connection = self.take_connection().await?;
            let (head, body) = connection.send_request(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            ensure!(head.status.is_success(), "POST {path}: {} {body:?}", head.status);
            self.connection = Some(connection);
            Ok(serde_json::from_slice(&body)?)
        };
        tokio::time::timeout(TIMEOUT, exchange).await.context("salt-api does not respond")?
    }

    /// Returns the previous connection, or a new one if the server has closed it.
    async fn take_connection(&mut self) -> anyhow::Result<SendRequest<String>> {
        if let Some(mut connection) = self.connection.take()
            && connection.ready().await.is_ok()
        {
            return Ok(connection);
        }

        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (connection, driver) = handshake(TokioIo::new(stream)).await?;
        // This task ends when the connection is dropped.
        tokio::spawn(driver);
        Ok(connection)
    }
}
