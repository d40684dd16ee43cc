//! A cluster whose masters serve stock minions, and the stock minions of a test.

use crate::shell::{Shell, check_command_output};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{ListKeys, ShowMinion};
use saltern_api_types::{KeyView, MinionView, Presence, ReturnView};
use saltern_client::Client;
use saltern_fleet::process::Process;
use saltern_fleet::{Environment, jobs, ports};
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use saltern_lab::stock::{Daemon, Release, Salt};
use saltern_model::key::KeyState;
use saltern_wait::Wait;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use serde_json::json;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// The longest wait for a stock minion. Some of its own timeouts last a minute.
pub const TIMEOUT: Duration = Duration::from_secs(180);

/// The number of lines from the end of each log that a test prints.
const LOG_LINES: usize = 40;

/// The ways in which a stock minion can be configured to reach the masters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Masters {
    /// The minion is attached to all masters at once.
    All,
    /// The minion is attached to one master at a time (`master_type: failover`).
    Failover,
    /// The minion knows only the address of HAProxy, which is in front of all masters.
    Balanced,
    /// The minion knows only the master with this index.
    Only(usize),
}

/// A test cluster with the gateway switched on. Dropping it prints the end of every log, which the
/// test runner shows if the test has failed.
pub struct StockFleet {
    /// The load balancer, once a minion needs it.
    balancer: Option<Process>,
    /// The masters and the native minions.
    pub real: RealCluster,
    /// The operator's shell.
    pub shell: Shell,
}

impl StockFleet {
    /// Starts a cluster without minions, and waits until every master serves stock minions.
    pub async fn start(masters: usize) -> anyhow::Result<Self> {
        Self::start_with(RealClusterOptions { masters, ..RealClusterOptions::default() }).await
    }

    /// Starts a cluster with its native minions, and waits until every master serves stock minions.
    pub async fn start_with(options: RealClusterOptions) -> anyhow::Result<Self> {
        let fleet = Self::start_without_key(options).await?;
        fleet.shell.retry("saltern cluster gateway init")?;
        for master in fleet.masters() {
            fleet.wait_for_ports(master, true).await?;
        }
        Ok(fleet)
    }

    /// Starts a cluster whose gateway has no key yet, so that its ports are closed.
    pub async fn start_without_key(mut options: RealClusterOptions) -> anyhow::Result<Self> {
        options.salt_gateway = true;
        options.master_extra.insert_str(0, SLOW_ELECTIONS);
        let real = RealCluster::start_with(options).await?;
        let shell = Shell::of(&real)?;
        Ok(Self { balancer: None, real, shell })
    }

    /// Returns the test's directory, which the shell knows as `$LAB`.
    pub fn dir(&self) -> &Path {
        self.real.dir.path()
    }

    /// Returns the indexes of all masters.
    pub fn masters(&self) -> std::ops::Range<usize> {
        0..self.real.cluster.fleet.masters.len()
    }

    /// Returns an API client that fails over between all masters.
    pub fn client(&self) -> Client {
        self.real.cluster.client_of(&self.masters().collect::<Vec<_>>())
    }

    /// Returns the address at which a master takes the requests of stock minions.
    pub fn request_address(&self, master: usize) -> SocketAddr {
        let fleet = &self.real.cluster.fleet;
        (fleet.masters[master].address, fleet.ports().gateway_request()).into()
    }

    /// Returns the address at which a master publishes jobs to stock minions.
    pub fn publish_address(&self, master: usize) -> SocketAddr {
        let fleet = &self.real.cluster.fleet;
        (fleet.masters[master].address, fleet.ports().gateway_publish()).into()
    }

    /// Waits until both of a master's ports for stock minions are open, or both are closed.
    pub async fn wait_for_ports(&self, master: usize, open: bool) -> anyhow::Result<()> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                for address in [self.request_address(master), self.publish_address(master)] {
                    let connected = tokio::net::TcpStream::connect(address).await;
                    ensure!(
                        connected.is_ok() == open,
                        "connecting to {address} gives {connected:?}"
                    );
                }
                Ok(())
            })
            .await
    }

    /// Starts a minion that is attached to all masters, accepts its key and waits until it is
    /// connected. The JSON object `settings` overrides the recommended configuration.
    pub async fn add_minion(
        &mut self,
        id: &str,
        release: Release,
        settings: Value,
    ) -> anyhow::Result<Daemon> {
        let mut minion = self.prepare_minion(id, release, Masters::All)?;
        minion.configure(settings)?;
        minion.start()?;
        self.accept(id).await?;
        Ok(minion)
    }

    /// Prepares a minion with the recommended configuration in `$LAB/<id>`, without starting it.
    pub fn prepare_minion(
        &mut self,
        id: &str,
        release: Release,
        masters: Masters,
    ) -> anyhow::Result<Daemon> {
        let mut minion = Daemon::minion(&salt(release)?, id, &self.dir().join(id))?;
        minion.configure(json!({
            "master_port": self.request_address(0).port(),
            "master_tries": -1,
            "publish_port": self.publish_address(0).port(),
            "sign_pub_messages": true,
            "cache_jobs": true,
            "zmq_monitor": masters == Masters::Failover,
            "rejected_retry": true,
            "max_event_size": 104_857_600,
            "autoload_dynamic_modules": false,
        }))?;

        let hosts: Vec<_> =
            self.masters().map(|master| self.request_address(master).ip()).collect();
        minion.configure(match masters {
            Masters::All => json!({"master": hosts}),
            Masters::Failover => json!({
                "master": hosts,
                "master_type": "failover",
                "master_alive_interval": 5,
                "retry_dns": 0,
            }),
            Masters::Balanced => json!({"master": self.start_balancer()?}),
            Masters::Only(master) => json!({"master": hosts[master]}),
        })?;
        Ok(minion)
    }

    /// Prepares a small `salt-master` in `$LAB/salt-master`, without starting it. It listens where
    /// the first master's gateway would, unless the caller configures another `interface`.
    pub fn prepare_salt_master(&self, release: Release) -> anyhow::Result<Daemon> {
        let dir = self.dir().join("salt-master");
        let mut master = Daemon::master(&salt(release)?, "salt-master", &dir)?;
        master.configure(json!({
            "interface": self.request_address(0).ip(),
            "ret_port": self.request_address(0).port(),
            "publish_port": self.publish_address(0).port(),
            "worker_threads": 1,
            "worker_pools": {"all": {"worker_count": 1, "commands": ["*"]}},
        }))?;
        Ok(master)
    }

    /// Accepts a minion's key as soon as it is pending, and waits until the minion is connected.
    pub async fn accept(&self, id: &str) -> anyhow::Result<()> {
        self.wait_for_key(id, KeyState::Pending).await?;
        self.shell.run(&format!("salt-key -y -a {id}"))?;
        self.wait_for_presence(id, Presence::Connected).await
    }

    /// Waits until every master lists a key of the minion in `state`.
    pub async fn wait_for_key(&self, id: &str, state: KeyState) -> anyhow::Result<()> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                for master in self.masters() {
                    let mut client = self.real.cluster.client(master);
                    let keys: Vec<KeyView> = client.send(ListKeys).await?.value;
                    let is_listed =
                        keys.iter().any(|key| key.minion.as_str() == id && key.state == state);
                    ensure!(is_listed, "no key of {id} is {state:?}: {keys:?}");
                }
                Ok(())
            })
            .await
    }

    /// Waits until every master reports the minion with `presence`.
    pub async fn wait_for_presence(&self, id: &str, presence: Presence) -> anyhow::Result<()> {
        Wait::here()
            .within(TIMEOUT)
            .until_ok(async || {
                for master in self.masters() {
                    let mut client = self.real.cluster.client(master);
                    let view: MinionView = client.send(ShowMinion { id: id.parse()? }).await?.value;
                    ensure!(
                        view.presence == presence,
                        "{id} is {:?}, not {presence:?}",
                        view.presence
                    );
                }
                Ok(())
            })
            .await
    }

    /// Runs `salt <id> <arguments>` in the shell, and returns the minion's value.
    ///
    /// Fails unless the job succeeds.
    pub fn call(&self, id: &str, arguments: &str) -> anyhow::Result<Value> {
        let output = self.shell.run(&format!("salt --static --out=json {id} {arguments}"))?;
        let returns: Value = serde_json::from_str(&output)?;
        returns.get(id).cloned().with_context(|| format!("{id} is missing from {returns}"))
    }

    /// Submits a job for one minion, without waiting for its return.
    pub async fn submit(
        &self,
        id: &str,
        function: &str,
        arguments: &[Value],
    ) -> anyhow::Result<JobId> {
        let mut job = jobs::job(TargetKind::List, id, function, arguments);
        job.ttl_ms = Some(600_000);
        Ok(jobs::submit(&mut self.client(), &job).await?.jid)
    }

    /// Waits for the return of a job that has one minion. The job need not succeed.
    pub async fn wait_for_return(&self, jid: JobId) -> anyhow::Result<ReturnView> {
        wait_for_return(&mut self.client(), jid).await
    }

    /// Starts HAProxy in front of the gateway's ports unless it is running, and returns its
    /// address.
    pub fn start_balancer(&mut self) -> anyhow::Result<Ipv4Addr> {
        let fleet = &self.real.cluster.fleet;
        let address = ports::relay_address_of(fleet.masters[0].address);
        if self.balancer.is_some() {
            return Ok(address);
        }

        // The kernel accepts connections for a frozen master, so the health check asks the API.
        let mut config = format!(
            "global\n maxconn 200\n nbthread 1\n\
             defaults\n mode tcp\n timeout connect 2s\n timeout check 1s\n \
             timeout client 2m\n timeout server 2m\n \
             retries 3\n option redispatch 1\n balance roundrobin\n option httpchk GET /readyz\n \
             default-server check inter 1s fall 2 rise 1 port {} check-ssl verify none \
             on-marked-down shutdown-sessions\n",
            fleet.ports().api
        );
        for port in [fleet.ports().gateway_request(), fleet.ports().gateway_publish()] {
            writeln!(config, "listen port-{port}\n bind {address}:{port}")?;
            for master in &fleet.masters {
                writeln!(config, " server {} {}:{port}", master.name, master.address)?;
            }
        }

        let dir = self.dir().join("haproxy");
        std::fs::create_dir(&dir)?;
        let file = dir.join("haproxy.cfg");
        std::fs::write(&file, config)?;

        let arguments = ["-db".into(), "-f".into(), file.display().to_string()];
        let program = Path::new("haproxy");
        self.balancer =
            Some(Process::start("haproxy", program, &arguments, &dir, &Environment::new())?);
        Ok(address)
    }
}

impl Drop for StockFleet {
    fn drop(&mut self) {
        for entry in std::fs::read_dir(self.dir()).into_iter().flatten().flatten() {
            let Ok(log) = std::fs::read(entry.path().join("log")) else { continue };
            let log = String::from_utf8_lossy(&log);

            eprintln!("--- the end of the log of {} ---", entry.file_name().display());
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)) {
                eprintln!("{line:.300}");
            }
        }
    }
}

/// Returns the installation of a release of Salt, and installs it if it is missing.
pub fn salt(release: Release) -> anyhow::Result<Salt> {
    Ok(Salt::install(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/..")), release)?)
}

/// Runs Salt's `salt-call` with the configuration of `minion`, and returns the function's value.
///
/// Fails unless the function succeeds.
pub fn salt_call(minion: &Daemon, arguments: &[&str]) -> anyhow::Result<Value> {
    let output = minion.command("salt-call").arg("--out=json").args(arguments).output()?;
    let printed = check_command_output(&format!("salt-call {arguments:?}"), &output, 0, &[])?;
    Ok(serde_json::from_str::<Value>(&printed)?["local"].take())
}

/// Waits until the master of `client` has the return of a job that has one minion.
pub async fn wait_for_return(client: &mut Client, jid: JobId) -> anyhow::Result<ReturnView> {
    wait_for_return_within(client, jid, TIMEOUT).await
}

/// Waits until the master of `client` has the return of a job that has one minion. Fails if that
/// takes longer than `timeout`.
pub async fn wait_for_return_within(
    client: &mut Client,
    jid: JobId,
    timeout: Duration,
) -> anyhow::Result<ReturnView> {
    Wait::here()
        .within(timeout)
        .until_ok(async || {
            let mut job = jobs::look_up(client, jid).await?;
            let returned = job.returns.pop_first().map(|(_, returned)| returned);
            returned.with_context(|| format!("the job has no return: {job:?}"))
        })
        .await
}
