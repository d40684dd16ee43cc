//! Remote write to a real Prometheus and a real VictoriaMetrics, through outages and refusals.

use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SLOW_ELECTIONS};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// A server that accepts remote write. It keeps its address and its data across restarts.
struct Server {
    dir: TempDir,
    program: &'static str,
    arguments: Vec<String>,
    /// The URL without a path.
    url: String,
    /// The options of `statistics_remote_write` other than `url`.
    options: String,
    /// The options with which `curl` logs in.
    login: String,
}

impl Server {
    /// Prepares a Prometheus with the configuration `config`, which demands a client certificate.
    fn prometheus(config: &str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let home = dir.path().display().to_string();
        let address = free_address()?;

        // One self-signed certificate serves as the server's, the client's and the authority.
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
                       -keyout key.pem -out cert.pem -addext";
        let created = Command::new("openssl")
            .args(request.split(' '))
            .arg(format!("subjectAltName=IP:{}", address.ip()))
            .current_dir(&home)
            .output()?;
        ensure!(created.status.success(), "{created:?}");

        let files = format!("cert_file: {home}/cert.pem, key_file: {home}/key.pem");
        let tls = format!(
            "tls_server_config: {{{files}, client_ca_file: {home}/cert.pem, \
             client_auth_type: RequireAndVerifyClientCert}}"
        );
        fs::write(dir.path().join("web.yml"), tls)?;
        fs::write(dir.path().join("prometheus.yml"), config)?;

        Ok(Self {
            dir,
            program: "prometheus",
            arguments: vec![
                format!("--config.file={home}/prometheus.yml"),
                format!("--web.config.file={home}/web.yml"),
                format!("--storage.tsdb.path={home}/data"),
                format!("--web.listen-address={address}"),
                "--web.enable-remote-write-receiver".into(),
            ],
            url: format!("https://{address}"),
            options: format!("{files}, ca_file: {home}/cert.pem"),
            login: format!("--cacert {home}/cert.pem --cert {home}/cert.pem --key {home}/key.pem"),
        })
    }

    /// Prepares a VictoriaMetrics that demands a password.
    fn victoria_metrics() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let home = dir.path().display().to_string();
        let address = free_address()?;
        fs::write(dir.path().join("password"), "hunter2\n")?;

        Ok(Self {
            dir,
            program: "victoria-metrics",
            arguments: vec![
                format!("-storageDataPath={home}/data"),
                format!("-httpListenAddr={address}"),
                "-search.latencyOffset=0s".into(),
                "-search.disableCache".into(),
                "-httpAuth.username=saltern".into(),
                "-httpAuth.password=hunter2".into(),
            ],
            url: format!("http://{address}"),
            options: format!("username: saltern, password_file: {home}/password"),
            login: "--user saltern:hunter2".into(),
        })
    }

    fn start(&self) -> anyhow::Result<Process> {
        let program = Path::new(self.program);
        let dir = self.dir.path();
        Process::start(self.program, program, &self.arguments, dir, &Default::default())
            .with_context(|| format!("`ops/setup --services` installs {}", self.program))
    }

    /// Starts a cluster with one minion whose masters write to `path` on this server.
    async fn start_cluster(&self, masters: usize, path: &str) -> anyhow::Result<RealCluster> {
        let Self { url, options, .. } = self;
        RealCluster::start_with(RealClusterOptions {
            masters,
            minions: 1,
            master_extra: format!(
                "{SLOW_ELECTIONS}\nstatistics_remote_write: {{url: '{url}{path}', {options}}}\n"
            ),
            minion_extra: "statistics: true\nstatistics_interval: 10\n".into(),
            ..RealClusterOptions::default()
        })
        .await
    }

    /// Waits until the server has the minion's sample from `time_ms`, in Unix milliseconds.
    fn wait_for_sample(&self, shell: &Shell, time_ms: u64) -> anyhow::Result<()> {
        let Self { url, login, .. } = self;
        let curl = format!("curl -sS --noproxy '*' {login} {url}");

        // VictoriaMetrics shows new samples only after a flush. Both servers print a time in
        // seconds, and differ in their trailing zeros.
        let seconds = format!("{}.{:03}", time_ms / 1000, time_ms % 1000);
        let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
        shell.retry(&format!(
            "{curl}/internal/force_flush; {curl}/api/v1/query --data-urlencode \
             'query=node_load1{{job=\"node\", instance=\"minion-1\"}}[1h]' > $LAB/samples; \
             cat $LAB/samples; grep -E '\\[{seconds}0*,' $LAB/samples"
        ))?;
        Ok(())
    }
}

/// Returns a free port on a loopback address of this process's own, so that the port stays free
/// while its server is down.
fn free_address() -> anyhow::Result<SocketAddr> {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ok(TcpListener::bind((Ipv4Addr::new(127, 254, high, low), 0))?.local_addr()?)
}

/// Waits until the master with index `master` has a row of the minion from after `after_ms`, and
/// returns the row's time. Both times are in Unix milliseconds.
fn next_row(
    test_cluster: &RealCluster,
    shell: &Shell,
    master: usize,
    after_ms: u64,
) -> anyhow::Result<u64> {
    let socket = test_cluster.cluster.fleet.masters[master].socket();
    let time = shell.retry(&format!(
        "curl -sS --unix-socket {} http://master/metrics/hosts/minion-1 \
         | awk '$1 == \"node_load1\" && $3 > {after_ms} {{ print $3 }}' | grep .",
        socket.display()
    ))?;
    Ok(time.parse()?)
}

/// Stops `server` for a while, in which the minion's master dies for good. Checks that the server
/// then gets the rows from before and after that death.
async fn check_outage(server: &Server) -> anyhow::Result<()> {
    let process = server.start()?;
    let mut test_cluster = server.start_cluster(3, "/api/v1/write").await?;
    let shell = Shell::of(&test_cluster)?;
    let dying = test_cluster.master_of(0, "minion-1").await?;
    let living = (dying + 1) % 3;

    // The first row may be older than remote write.
    let first = next_row(&test_cluster, &shell, living, 0)?;
    let before_outage = next_row(&test_cluster, &shell, living, first)?;
    server.wait_for_sample(&shell, before_outage)?;

    process.kill();
    let newest = next_row(&test_cluster, &shell, dying, 0)?;
    let before_death = next_row(&test_cluster, &shell, living, newest)?;
    shell.retry("saltern doctor --no-local | grep 'remote write fails'")?;

    test_cluster.kill_master(dying)?;
    let at_death = next_row(&test_cluster, &shell, living, 0)?;
    let after_death = next_row(&test_cluster, &shell, living, at_death)?;

    let _process = server.start()?;
    server.wait_for_sample(&shell, before_death)?;
    server.wait_for_sample(&shell, after_death)?;
    shell
        .retry("saltern cluster status -o json > $LAB/status && ! grep remote_write $LAB/status")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_gets_the_rows_of_an_outage_in_which_a_master_dies() -> anyhow::Result<()> {
    check_outage(&Server::prometheus("storage: {tsdb: {out_of_order_time_window: 2d}}")?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn victoria_metrics_gets_the_rows_of_an_outage_in_which_a_master_dies() -> anyhow::Result<()>
{
    check_outage(&Server::victoria_metrics()?).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_rows_are_dropped_and_doctor_names_the_setting_of_prometheus() -> anyhow::Result<()> {
    let server = Server::prometheus("{}")?;
    let test_cluster = server.start_cluster(1, "/api/v1/write").await?;
    let shell = Shell::of(&test_cluster)?;

    // A stored sample from the future makes all present rows late.
    shell.run(&format!(
        "cd {} && printf 'ahead 1 %s\\n# EOF\\n' $(date -d '3 hours' +%s) > ahead \
         && promtool tsdb create-blocks-from openmetrics ahead data",
        server.dir.path().display()
    ))?;
    let _process = server.start()?;

    shell.retry("saltern doctor --no-local | grep out_of_order_time_window")?;
    let late =
        test_cluster.metric(0, "saltern_remote_write_dropped_rows_total{reason=\"late\"}")?;
    ensure!(late > 0.0, "no row was counted as late");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_path_drops_no_rows_although_it_gets_status_400() -> anyhow::Result<()> {
    let server = Server::victoria_metrics()?;
    let _process = server.start()?;
    let test_cluster = server.start_cluster(1, "/api/v1/wrong").await?;
    let shell = Shell::of(&test_cluster)?;

    shell
        .retry("saltern doctor --no-local | grep 'the receiver responded with HTTP status 400'")?;

    let name = "saltern_remote_write_dropped_rows_total{reason=\"refused\"}";
    ensure!(test_cluster.metric(0, name)? < 1.0, "rows were dropped");
    Ok(())
}
