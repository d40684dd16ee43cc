//! A cluster with one minion behind a simulated access link, for the link benchmark and for tests.
//! Each master and the minion have their own network namespace.
//!
//! The process must be in a mount and a network namespace of its own ([`saltern_lab::namespaces`]).
//! The masters reach each other without delay, and every route defaults to CUBIC.

use anyhow::{Context, anyhow, ensure};
use saltern_api_types::{JobState, SubmitJobRequest};
use saltern_fleet::binaries::Binaries;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::process::Process;
use saltern_fleet::{FleetPlan, jobs};
use saltern_lab::namespaces::tool;
use saltern_lab::net::access::AccessLink;
use saltern_lab::net::impairments::LinkConditions;
use saltern_lab::net::{AddressChange, LinkKind, Net, write_launcher};
use saltern_pubsub::congestion::Congestion;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_wait::Wait;
use saltern_wire::Value;
use saltern_wire::io::{Clock, Entropy, TransportKind};
use std::fs;
use std::num::NonZeroU64;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

/// A slow satellite or mobile link. Its queue holds four seconds' worth of bytes, as those of
/// modems often do.
pub const SLOW_LINK: AccessLink = AccessLink {
    bits_per_second: NonZeroU64::new(128_000).unwrap(),
    queue_bytes: 64_000,
    round_trip: Duration::from_millis(600),
    loss_percent: 0,
};

/// The longest wait for a job or for the minion's sessions.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The pause between two checks of a condition.
const POLL: Duration = Duration::from_millis(20);

/// A running cluster with one minion behind a simulated link, and the cluster's virtual network.
pub struct Testbed {
    /// The cluster's processes. This field is declared first, so that they are killed before their
    /// network and directory are removed.
    pub cluster: Cluster,
    net: Net,
    directory: TempDir,
}

impl Testbed {
    /// Starts `masters` masters and one minion on a fast link. `master_extra` and `minion_extra`
    /// are extra lines for their configuration files.
    ///
    /// Fails if the network cannot be created or the cluster does not start.
    pub async fn start(
        masters: usize,
        master_extra: &str,
        minion_extra: &str,
    ) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("saltern-links-").tempdir()?;
        let (minions, seed) = (1, 1);

        // Link the hosts through a simulated switch that adds no delay or loss yet.
        let net = Net::create(masters, minions, LinkKind::Switch(LinkConditions::CLEAR), seed)?;
        net.set_default_congestion("cubic")?;

        // Start the programs through scripts that enter each process's network namespace.
        let binaries = Binaries::find()?;
        let scripts_dir = directory.path().join("bin");
        let master = write_launcher(&scripts_dir, &binaries.master)?;
        let minion = write_launcher(&scripts_dir, &binaries.minion)?;

        let plan = FleetPlan {
            masters,
            minions: 1,
            dir: directory.path().into(),
            // With this timing a busy machine causes no elections.
            master_extra: format!(
                "heartbeat_ms: 200\nelection_ms_min: 2000\nelection_ms_max: 3000\n{master_extra}"
            ),
            minion_extra: format!("standby_delay_ms_max: 1000\n{minion_extra}"),
            programs: Some(Binaries { master, minion, ..binaries }),
            addresses: net.masters(),
            ..FleetPlan::default()
        };

        let cluster = Cluster::bring_up(plan, &mut |_| {}).await?;
        Ok(Self { cluster, net, directory })
    }

    /// Configures the minion's `transport` for its next start. QUIC needs `quic: true` on the
    /// masters.
    ///
    /// Fails if the configuration cannot be written.
    pub fn set_transport(&mut self, transport: TransportKind) -> anyhow::Result<()> {
        self.cluster.fleet.minions[0].transport = transport;
        Ok(self.cluster.fleet.write_minion_config(0, &self.cluster.ca_fingerprint)?)
    }

    /// Puts the minion behind `link` and restarts it, so that no connection remains from the
    /// previous link. Waits until the minion has its session, its subscription and, if there are
    /// several masters, its standby session.
    ///
    /// Returns the time from the start of the process to its first session.
    ///
    /// Fails if the link cannot be changed or the minion does not connect in time.
    pub async fn connect_through(&mut self, link: AccessLink) -> anyhow::Result<Duration> {
        self.cluster.fleet.minions[0].process = None;
        self.net.set_access_link(self.minion_host()?, link)?;
        let clock = SystemClock::new();
        self.cluster.fleet.start_minion(0)?;

        Wait::new("a session")
            .within(TIMEOUT)
            .every(POLL)
            .try_until(async || Ok(self.sessions_opened() > 0))
            .await?;
        let took = clock.monotonic();

        let expected = if self.cluster.fleet.masters.len() > 1 { 3 } else { 2 };
        let has_all =
            async || anyhow::Ok(self.connections("tcp")? + self.connections("udp")? >= expected);
        Wait::new("the minion's other connections")
            .within(TIMEOUT)
            .every(POLL * 25)
            .try_until(has_all)
            .await?;

        // The last handshake takes a few round trips after its socket is connected.
        tokio::time::sleep(link.round_trip * 5).await;
        self.ping().await?;
        Ok(took)
    }

    /// Changes the address at which the masters see the minion.
    ///
    /// Fails if the network cannot be changed.
    pub fn change_address(&self, change: AddressChange) -> anyhow::Result<()> {
        Ok(self.net.change_address(self.minion_host()?, change)?)
    }

    /// Returns the bytes that have crossed the link in both directions since the minion's start.
    ///
    /// Fails if the network has no such link.
    pub fn link_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.net.access_link_bytes(self.minion_host()?)?)
    }

    /// Returns the duration of a `test.ping` job.
    ///
    /// Fails if the minion does not answer.
    pub async fn ping(&self) -> anyhow::Result<Duration> {
        let clock = SystemClock::new();
        let returned = self.run_job(jobs::for_all("test.ping", &[])).await?;
        ensure!(returned == true, "test.ping returned {returned}");
        Ok(clock.monotonic())
    }

    /// Pushes a new file of `bytes` random bytes to the masters' file server, and returns the
    /// duration of the job that copies it to the minion.
    ///
    /// Fails if the push or the job fails, or if the copy differs from the file.
    pub async fn download(&self, bytes: usize) -> anyhow::Result<Duration> {
        let tree = self.directory.path().join("salt");
        let mut content = vec![0; bytes];
        SystemEntropy.fill(&mut content);
        fs::create_dir_all(&tree)?;
        fs::write(tree.join("file"), &content)?;
        self.saltern(&["files", "push", &tree.to_string_lossy()])?;

        let copy = self.directory.path().join("copy");
        let job =
            jobs::for_all("cp.get_file", &["salt://file".into(), copy.to_string_lossy().into()]);
        let clock = SystemClock::new();
        let returned = self.run_job(job).await?;
        let took = clock.monotonic();

        ensure!(
            fs::read(&copy).is_ok_and(|copied| copied == content),
            "the file was not copied: {returned}"
        );
        Ok(took)
    }

    /// Returns how long `bytes` bytes take to reach the minion's host over a new TCP connection
    /// with BBR.
    ///
    /// Fails if BBR is not available or not all bytes arrive.
    pub async fn plain_tcp(&self, bytes: usize) -> anyhow::Result<Duration> {
        let listener = TcpListener::bind((self.net.own_address(), 0)).await?;
        let address = listener.local_addr()?;
        let script = format!("wc -c </dev/tcp/{}/{}", address.ip(), address.port());
        let receiver =
            tokio::task::spawn_blocking(move || on_host("minion-1", &["bash", "-c", &script]));

        let (mut stream, _) = tokio::time::timeout(TIMEOUT, listener.accept()).await??;
        let bbr = Congestion::default();
        bbr.select(&stream);
        if let Some(refusal) = bbr.refusal() {
            return Err(anyhow!(refusal));
        }

        let clock = SystemClock::new();
        stream.write_all(&vec![0; bytes]).await?;
        stream.shutdown().await?;
        let received = receiver.await??;
        let took = clock.monotonic();

        ensure!(
            received.trim() == bytes.to_string(),
            "{} of {bytes} bytes arrived",
            received.trim()
        );
        Ok(took)
    }

    /// Runs `job` and returns the minion's return value.
    ///
    /// Fails if the job does not finish in time or the minion does not return.
    pub async fn run_job(&self, job: SubmitJobRequest) -> anyhow::Result<Value> {
        let mut client = self.cluster.client(0);
        let jid = jobs::submit(&mut client, &job).await?.jid;
        let view = jobs::wait(&mut client, jid, TIMEOUT).await?;

        let lost = self.lost_sessions();
        ensure!(
            view.summary.state == JobState::Done,
            "{} did not finish; lost sessions: {lost:#?}",
            job.function
        );

        let returned = view.returns.into_values().next();
        Ok(returned
            .with_context(|| format!("{} has no return; lost sessions: {lost:#?}", job.function))?
            .value)
    }

    /// Returns the minion's log lines about each primary or standby session that it has lost since
    /// it was last started.
    pub fn lost_sessions(&self) -> Vec<String> {
        self.minion_log()
            .lines()
            .filter(|line| line.contains(" disconnected from master; reconnecting "))
            .map(str::to_owned)
            .collect()
    }

    /// Returns the number of primary sessions that the minion has opened since it was last started.
    pub fn sessions_opened(&self) -> usize {
        self.minion_log().matches(" connected to master").count()
    }

    /// Returns what the minion has logged since it was last started.
    pub fn minion_log(&self) -> String {
        self.cluster.fleet.minions[0].process.as_ref().map(Process::read_log).unwrap_or_default()
    }

    /// Returns the number of the minion's connected sockets of `protocol`, which is `tcp` or `udp`.
    ///
    /// Fails if `ss` cannot be run on its host.
    pub fn connections(&self, protocol: &str) -> anyhow::Result<usize> {
        let command = ["ss", "--no-header", "--numeric", "-A", protocol, "state", "established"];
        Ok(on_host("minion-1", &command)?.lines().count())
    }

    /// Returns the first master's metric `name`, which includes any labels.
    ///
    /// Fails if the master does not respond or has no such metric.
    pub fn metric(&self, name: &str) -> anyhow::Result<f64> {
        crate::fleet::testbed::metric(&self.cluster, 0, name)
    }

    /// Returns the congestion control algorithm (BBR, CUBIC or Reno) of each TCP connection on the
    /// host of `member`, which is a master's or minion's name.
    ///
    /// Fails if `ss` cannot be run on that host.
    pub fn congestion_algorithms(&self, member: &str) -> anyhow::Result<Vec<String>> {
        let is_algorithm = |word: &&str| ["bbr", "cubic", "reno"].contains(word);
        let sockets =
            on_host(member, &["ss", "--tcp", "--info", "--numeric", "state", "established"])?;
        Ok(sockets.split_whitespace().filter(is_algorithm).map(str::to_owned).collect())
    }

    /// Runs `saltern` against the first master, and returns its standard output.
    ///
    /// Fails if the command cannot be started or exits with an error.
    pub fn saltern(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let fleet = &self.cluster.fleet;
        let server = format!("unix://{}", fleet.masters[0].socket().display());
        let output = Command::new(&fleet.binaries().cli)
            .args(arguments)
            .env("SALTERN_SERVER", server)
            .output()?;

        ensure!(
            output.status.success(),
            "saltern {arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    fn minion_host(&self) -> anyhow::Result<usize> {
        self.net.minion(0).context("the network has no minion")
    }
}

/// Runs `command` in the network namespace of the master or minion named `member`, and returns its
/// standard output.
///
/// Fails if the command cannot be started or exits with an error.
pub fn on_host(member: &str, command: &[&str]) -> anyhow::Result<String> {
    let namespace = format!("--net=/run/netns/{member}");
    tool("nsenter", &[&[namespace.as_str()], command].concat(), "").map_err(anyhow::Error::from)
}
