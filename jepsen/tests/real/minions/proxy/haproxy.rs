//! Tests with Debian's HAProxy in front of the masters, using the configurations from the
//! documentation.
//!
//! Each master, each minion and the proxy has its own network namespace. The bridge drops all
//! packets between the masters and the outside hosts. These include the test itself, which acts as
//! the operator.

use crate::support::namespace;
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::KeyView;
use saltern_api_types::endpoints::ListKeys;
use saltern_fleet::FleetPlan;
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::process::Process;
use saltern_jepsen::real::net::grudge::Grudge;
use saltern_jepsen::real::net::{self, LinkKind, Net};
use saltern_jepsen::real::{RealCluster, SLOW_ELECTIONS, assert_exact};
use saltern_wait::Wait;
use std::path::Path;
use std::time::Duration;

const MASTERS: usize = 3;
const MINIONS: usize = 5;

/// The number of jobs in a burst. The leader is killed after the first half.
const JOBS: usize = 12;

/// The address of the proxy. It runs in the network namespace named `swarm`.
const PROXY: &str = "10.77.0.200";

/// The index of the one minion that is inside the masters' network and bypasses the proxy.
const INSIDE_MINION: usize = 0;

/// Checks failover for minions that reach each master only through its own forwarded ports on
/// HAProxy. The fan-out is a master's publish port, on which it broadcasts jobs. A burst is a
/// series of jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_works_through_forwarded_addresses() -> anyhow::Result<()> {
    // Run this test again in new mount and network namespaces (`-mn`).
    if !namespace::is_inside() {
        return namespace::run_inside(
            "-mn",
            "minions::proxy::haproxy::failover_works_through_forwarded_addresses",
        );
    }

    let masters = format!("master: ['{PROXY}:14506', '{PROXY}:24506', '{PROXY}:34506']\n");
    let ports = format!(
        "publish_port: {{'{PROXY}:14506': 14505, '{PROXY}:24506': 24505, '{PROXY}:34506': \
         34505}}\n"
    );
    let mut proxied = ProxiedCluster::new("haproxy-forward.cfg", &[14511, 24511, 34511]).await?;

    // The last minion lacks `publish_port`, so it finds no fan-out.
    let minion_config =
        |number| if number == MINIONS - 1 { masters.clone() } else { format!("{masters}{ports}") };
    proxied.add_minions(minion_config).await?;
    let doctor = proxied.operator("doctor --no-local");
    proxied.shell.retry(&format!(
        "{doctor} | grep 'warn   minion-5: minions: cannot reach the master.s publish port'"
    ))?;
    proxied.shell.retry(&format!("{doctor} | grep 'own addresses are not reachable'"))?;
    proxied.shell.retry("grep 'set .publish_port. if it is forwarded' $LAB/minion-5/log")?;

    let survivors = proxied.kill_the_leader_during_a_burst().await?;

    proxied.wait_for_metric(&survivors, "saltern_sessions_without_fanout", 1).await?;
    proxied.drain(&survivors).await
}

/// Checks failover for minions that reach all masters through one load-balanced address. The
/// fan-out is a master's publish port, on which it broadcasts jobs. A burst is a series of jobs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_works_through_one_balancer() -> anyhow::Result<()> {
    // Run this test again in new mount and network namespaces (`-mn`).
    if !namespace::is_inside() {
        return namespace::run_inside(
            "-mn",
            "minions::proxy::haproxy::failover_works_through_one_balancer",
        );
    }

    let mut proxied = ProxiedCluster::new("haproxy-balance.cfg", &[4511]).await?;
    proxied.add_minions(|_| format!("master: {PROXY}\n")).await?;

    let survivors = proxied.kill_the_leader_during_a_burst().await?;

    // Every minion finds its master's fan-out, and neither the misses nor the health checks are
    // logged.
    proxied.wait_for_metric(&survivors, "saltern_sessions_without_fanout", 0).await?;

    for master in &proxied.test_cluster.cluster.fleet.masters {
        let log = std::fs::read_to_string(master.dir.join("log"))?;
        ensure!(log.contains("INFO"), "{} logs nothing", master.name);
        // A busy machine may let a handshake time out, which is rightly logged.
        let is_timeout =
            |line: &str| line.contains("timed_out") || line.contains("waiting for a response from");
        let noise: Vec<&str> =
            log.lines().filter(|line| line.contains(PROXY) && !is_timeout(line)).collect();
        ensure!(noise.is_empty(), "{} logs the proxy: {noise:#?}", master.name);
    }

    proxied.drain(&survivors).await?;
    proxied.a_clone_is_noticed()
}

/// A test cluster that outside minions and the operator can reach only through HAProxy.
struct ProxiedCluster {
    test_cluster: RealCluster,
    shell: Shell,
    _proxy: Process,
    /// The start of a `saltern` command line that connects through the proxy, with a token.
    saltern: String,
}

impl ProxiedCluster {
    /// Starts the masters, and HAProxy with the documented configuration file `config`. That file
    /// must forward the API on `api_ports`.
    async fn new(config: &str, api_ports: &[u16]) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("saltern-test-").tempdir()?;
        let net = create_network()?;

        // Start the programs through wrappers that enter each host's network namespace.
        let binaries = Binaries::find()?;
        let starters = dir.path().join("starters");
        let master = net::write_launcher(&starters, &binaries.master)?;
        let minion = net::write_launcher(&starters, &binaries.minion)?;
        let plan = FleetPlan {
            masters: MASTERS,
            minions: MINIONS,
            dir: dir.path().to_owned(),
            master_extra: format!("{SLOW_ELECTIONS}profile: lan\nlog_level: info\n"),
            programs: Some(Binaries { master, minion, ..binaries }),
            addresses: net.masters(),
            ..FleetPlan::default()
        };

        let cluster = Cluster::bring_up_masters(plan, &mut |_| {}).await?;
        let proxy = start_haproxy(config, &dir.path().join("proxy"))?;
        let test_cluster = RealCluster { cluster, dir };

        let shell = Shell::of(&test_cluster)?;
        let token = shell.run("saltern token create outside --role admin")?;
        let servers: Vec<String> =
            api_ports.iter().map(|port| format!("https://{PROXY}:{port}")).collect();
        let pin = &test_cluster.cluster.ca_fingerprint;
        let saltern = format!(
            "SALTERN_TOKEN={token} saltern --server {} --ca-fingerprint {pin}",
            servers.join(",")
        );
        let proxied = Self { test_cluster, shell, _proxy: proxy, saltern };

        // Verify the set-up: the proxy works, and a direct TCP connection from a minion's network
        // namespace hangs. `timeout` then exits with 124.
        proxied.shell.retry(&proxied.operator("cluster status"))?;
        let direct = format!(
            "nsenter --net=/run/netns/minion-2 timeout 1 bash -c ': </dev/tcp/{}/4506'",
            net.masters()[0]
        );
        proxied
            .shell
            .check_output(&direct, 124, &[])
            .context("a minion that is outside reaches a master's own address")?;
        Ok(proxied)
    }

    /// Returns the command line of `saltern ARGUMENTS` through the proxy.
    fn operator(&self, arguments: &str) -> String {
        format!("{} {arguments}", self.saltern)
    }

    /// Starts the minions, accepts their keys, and waits for their standby sessions. `lines_of`
    /// returns the address settings for the outside minion with a given index.
    async fn add_minions(&mut self, lines_of: impl Fn(usize) -> String) -> anyhow::Result<()> {
        let cluster = &mut self.test_cluster.cluster;
        for number in 0..MINIONS {
            let inside = format!("master: {}\n", cluster.fleet.masters[0].address);
            let addresses = if number == INSIDE_MINION { inside } else { lines_of(number) };
            let minion = &cluster.fleet.minions[number];
            let config = format!(
                "id: {}\n{addresses}ca_fingerprint: {}\ndata_dir: {}\nstandby_delay_ms_max: 1000\n\
                 package_inventory: false\n",
                minion.id,
                cluster.ca_fingerprint,
                minion.data().display()
            );

            std::fs::create_dir_all(&minion.dir)?;
            std::fs::write(minion.config(), config)?;
            cluster.fleet.start_minion(number)?;
        }

        cluster.wait(0, "every key", ListKeys, |keys: &Vec<KeyView>| keys.len() == MINIONS).await?;
        cluster.accept_all(0).await?;
        self.wait_for_metric(&[0, 1, 2], "saltern_sessions_standby", MINIONS).await
    }

    /// Moves every minion to the leader, kills it in the middle of a series of jobs, and checks
    /// that every job ran once and returned. Returns the indexes of the masters that still run.
    async fn kill_the_leader_during_a_burst(&mut self) -> anyhow::Result<Vec<usize>> {
        let leader = self.test_cluster.leader(0).await?;
        let survivors: Vec<usize> = (0..MASTERS).filter(|number| *number != leader).collect();
        self.shell.retry(&self.operator(&format!("minion move '*' --to master-{}", leader + 1)))?;
        self.wait_for_metric(&survivors, "saltern_sessions_standby", MINIONS).await?;

        let mut burst = self.test_cluster.burst("burst", 1.0)?;
        let mut client = self.test_cluster.cluster.client_of(&survivors);
        for number in 0..JOBS {
            if number == JOBS / 2 {
                self.test_cluster.kill_master(leader)?;
            }
            burst.submit(&mut client).await?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        let tally = self.test_cluster.settle(&burst, &survivors).await?;
        assert_exact(&tally, JOBS * MINIONS, "through the proxy");
        assert_eq!((burst.starts().len(), tally.interrupted), (JOBS * MINIONS, 0));

        self.shell.retry(&self.operator("run -t 120 '*' test.ping"))?;
        Ok(survivors)
    }

    /// Moves all minions to the first of the two `masters`, drains it, and checks that the minions
    /// continue to work at the second.
    async fn drain(&self, masters: &[usize]) -> anyhow::Result<()> {
        let drained = format!("master-{}", masters[0] + 1);
        self.shell.retry(&self.operator(&format!("minion move '*' --to {drained}")))?;

        self.shell.retry(&self.operator(&format!("cluster drain {drained} --yes")))?;

        self.wait_for_metric(&masters[..1], "saltern_sessions_attached", 0).await?;
        self.shell.retry(&self.operator("run -t 120 '*' test.ping"))?;
        Ok(())
    }

    /// Starts a copy of a minion, and checks that the masters detect the clone although both
    /// connect from the proxy's address.
    fn a_clone_is_noticed(&self) -> anyhow::Result<()> {
        ensure!(
            !self.shell.run("saltern minion list")?.contains("cloned"),
            "a minion is wrongly reported as cloned"
        );

        let fleet = &self.test_cluster.cluster.fleet;
        let minion = &fleet.minions[1];
        let copy = format!("{}.copy", minion.data().display());
        self.shell.run(&format!("cp -a {} {copy}", minion.data().display()))?;

        let arguments = ["run", "-c", &minion.config().display().to_string(), "--data-dir", &copy]
            .map(str::to_owned);
        let _copy = Process::start(
            "copy",
            &fleet.binaries().minion,
            &arguments,
            copy.as_ref(),
            &minion.environment,
        )?;

        self.shell.retry("saltern minion list | grep 'minion-2  *cloned'")?;
        Ok(())
    }

    /// Waits until the sum of the metric `name` over these masters is `expected`.
    async fn wait_for_metric(
        &self,
        masters: &[usize],
        name: &str,
        expected: usize,
    ) -> anyhow::Result<()> {
        Wait::here()
            .until_ok(async || {
                let sum: f64 = masters
                    .iter()
                    .map(|master| self.test_cluster.metric(*master, name))
                    .sum::<anyhow::Result<_>>()?;
                ensure!(
                    sum == expected as f64,
                    "{name} is {sum}, not {expected}\n{}",
                    self.minion_logs()
                );
                Ok(())
            })
            .await
    }

    /// Returns the last lines of every minion's log, for use in error messages.
    fn minion_logs(&self) -> String {
        let mut text = String::new();
        for minion in &self.test_cluster.cluster.fleet.minions {
            let log = std::fs::read_to_string(minion.dir.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            text +=
                &format!("{}:\n{}\n", minion.id, lines[lines.len().saturating_sub(8)..].join("\n"));
        }
        text
    }
}

/// Creates the hosts, and cuts the masters off from the test and from the minions that are outside.
fn create_network() -> anyhow::Result<Net> {
    let mut net = Net::create(MASTERS, MINIONS, LinkKind::Bridge, 0)?;
    let minions = (0..MINIONS)
        .filter(|number| *number != INSIDE_MINION)
        .filter_map(|number| net.minion(number));
    let operator = net.others().last().copied();

    let mut grudge = Grudge::default();
    for host in minions.chain(operator) {
        grudge.cut.extend((0..MASTERS).flat_map(|master| [(host, master), (master, host)]));
    }

    net.apply(&grudge)?;
    Ok(net)
}

/// Starts HAProxy with a documented configuration, in which only the masters' addresses are
/// replaced.
fn start_haproxy(config: &str, dir: &Path) -> anyhow::Result<Process> {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/docs/how-to").join(config);
    let path = dir.join(config);
    std::fs::create_dir_all(dir)?;
    std::fs::write(&path, std::fs::read_to_string(shipped)?.replace("10.1.0.", "10.77.0."))?;

    // Debian's package puts the program where only root's PATH looks.
    let search_path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let is_installed =
        std::env::split_paths(&search_path).any(|directory| directory.join("haproxy").is_file());
    ensure!(is_installed, "haproxy is missing; ops/setup --services installs it");

    let arguments = ["--net=/run/netns/swarm", "haproxy", "-db", "-f", &path.display().to_string()]
        .map(str::to_owned);
    let environment = [("PATH".to_owned(), search_path)].into();
    Ok(Process::start("haproxy", "nsenter".as_ref(), &arguments, dir, &environment)?)
}
