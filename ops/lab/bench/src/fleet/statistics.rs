//! Measures what host statistics cost the masters and a host, and how fast the web UI is with a
//! large fleet.
//!
//! Each cost is a difference between minions with and without statistics. The hosts' cost is
//! compared with node_exporter's, which runs at the same time and is scraped as often as the
//! minions sample.

use super::small::resident_kib;
use super::testbed::{MASTERS, STATISTICS_OFF, Testbed};
use super::{Arguments, goals};
use crate::figure::Figure;
use crate::raft::group::process_cpu_us;
use crate::threads::ThreadCounters;
use anyhow::{Context, ensure};
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::process::Process;
use saltern_fleet::web_session::WebSession;
use saltern_wire::io::Clock;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The time for which the masters are watched with and without statistics. It is twice the default
/// interval of samples.
const FLEET_WINDOW: Duration = Duration::from_secs(120);

/// The time after a minion's start in which it takes its first two samples, which are closer
/// together than the others.
const WARM_UP: Duration = Duration::from_secs(15);

/// The number of times that each page is loaded.
const PAGE_LOADS: usize = 10;

/// The number of real minions with statistics. As many run without.
const HOSTS: usize = 4;

/// The time between two samples of the real minions, and between two scrapes of node_exporter.
const HOST_INTERVAL: Duration = Duration::from_secs(10);

/// The number of samples over which a host's cost is averaged.
const HOST_SAMPLES: u32 = 6;

/// The program of Debian's package of node_exporter.
const NODE_EXPORTER: &str = "prometheus-node-exporter";

/// What the masters of an otherwise idle fleet used within a period.
struct MastersUsage {
    /// Each master's share of one core, in percent.
    cpu_percent: Vec<f64>,
    /// Each master's memory at the end, in MiB.
    memory_mib: Vec<f64>,
    /// The number of new entries in the Raft log.
    log_entries: f64,
}

/// Runs the measurements on new clusters in `dir`, and prints them.
///
/// Fails if a cluster cannot be started, a page cannot be loaded, or statistics do not arrive.
pub async fn measure(arguments: &Arguments, dir: &Path) -> anyhow::Result<()> {
    let minion_extra = format!("{STATISTICS_OFF}{}", arguments.minion_extra);
    let without_statistics = Arguments { minion_extra, ..arguments.clone() };
    let mut testbed = Testbed::lay(&without_statistics, &dir.join("fleet")).await?;

    eprintln!("… the masters without statistics");
    let before = watch_masters(arguments, &mut testbed).await?;

    eprintln!("… the masters with statistics");
    let mut testbed = testbed.reconfigure_minions(&arguments.minion_extra).await?;
    let after = watch_masters(arguments, &mut testbed).await?;
    print_masters_cost(arguments, &testbed, &before, &after)?;

    eprintln!("… pages of the web UI");
    time_pages(arguments, &testbed).await?;
    testbed.swarm.quit().await?;
    drop(testbed.cluster);

    eprintln!("… real minions and node_exporter");
    measure_hosts(arguments, &dir.join("hosts")).await
}

/// Leaves the fleet alone for a while, and returns what the masters used.
async fn watch_masters(
    arguments: &Arguments,
    testbed: &mut Testbed,
) -> anyhow::Result<MastersUsage> {
    testbed.settle().await?;
    tokio::time::sleep(WARM_UP).await;

    let window = if arguments.quick { FLEET_WINDOW / 2 } else { FLEET_WINDOW };
    let masters = testbed.cluster.fleet.masters.iter();
    let masters: Vec<&Process> = masters.filter_map(|master| master.process.as_ref()).collect();
    let timers: Vec<CpuTimer> = masters.iter().map(|master| CpuTimer::start(master)).collect();
    let first_entry = testbed.metric(0, "saltern_raft_applied_index")?;

    tokio::time::sleep(window).await;

    let percent = |timer: &CpuTimer| 100.0 * timer.elapsed().div_duration_f64(window);
    let mebibytes = |master: &&Process| master.memory_kib().unwrap_or(0) as f64 / 1024.0;
    Ok(MastersUsage {
        cpu_percent: timers.iter().map(percent).collect(),
        memory_mib: masters.iter().map(mebibytes).collect(),
        log_entries: testbed.metric(0, "saltern_raft_applied_index")? - first_entry,
    })
}

/// Prints the cost of statistics on the master that pays most.
///
/// Fails if a master does not have the statistics of all hosts.
fn print_masters_cost(
    arguments: &Arguments,
    testbed: &Testbed,
    before: &MastersUsage,
    after: &MastersUsage,
) -> anyhow::Result<()> {
    let minions = testbed.minions;
    for number in 0..MASTERS {
        let hosts = testbed.metric(number, "saltern_statistics_hosts")?;
        ensure!(hosts >= minions as f64, "a master has statistics of {hosts} of {minions} hosts");
    }

    let largest_increase = |before: &[f64], after: &[f64]| {
        before.iter().zip(after).map(|(before, after)| after - before).fold(f64::MIN, f64::max)
    };
    let cpu_percent = largest_increase(&before.cpu_percent, &after.cpu_percent);
    let memory_mib = largest_increase(&before.memory_mib, &after.memory_mib);

    let print = |name, value, unit| arguments.print_figure(name, value, unit, minions);
    print("statistics_off_master_cpu_percent", percentile(before.cpu_percent.clone(), 50), "%");
    print("statistics_master_cpu_percent", cpu_percent, "%");
    print("statistics_master_mib", memory_mib, "MiB");
    print("statistics_off_log_entries", before.log_entries, "entries");
    print("statistics_on_log_entries", after.log_entries, "entries");
    Ok(())
}

/// Prints the median and the longest time that pages take, including the TLS handshake.
async fn time_pages(arguments: &Arguments, testbed: &Testbed) -> anyhow::Result<()> {
    let host = testbed.any_minion().context("no minion is attached")?;
    let host_page = format!("/ui/minions/{host}");
    let pages = [
        ("home", "/ui/"),
        ("hosts", "/ui/minions"),
        ("hosts_by_grain", "/ui/minions?target=G%40kernel%3ALinux"),
        ("host", &host_page),
        ("statistics", "/ui/statistics"),
    ];

    let session = WebSession::sign_in(&testbed.cluster).await?;
    for (name, path) in pages {
        let mut times_ms = Vec::new();
        for _ in 0..PAGE_LOADS {
            let began = testbed.clock.monotonic();
            session.page(path).await?;
            times_ms.push(testbed.clock.monotonic().saturating_sub(began).as_secs_f64() * 1e3);
        }

        for (suffix, percent) in [("p50", 50), ("max", 100)] {
            let time_ms = percentile(times_ms.clone(), percent);
            let name = format!("page_{name}_ms_{suffix}");
            arguments.print_figure(name, time_ms, "ms", testbed.minions);
        }
    }
    Ok(())
}

/// Prints what statistics cost a real minion, and what node_exporter costs.
async fn measure_hosts(arguments: &Arguments, dir: &Path) -> anyhow::Result<()> {
    let cluster = start_hosts(dir).await?;
    let minions = cluster.fleet.minions.iter();
    let minions: Vec<&Process> = minions.filter_map(|minion| minion.process.as_ref()).collect();
    let exporter = NodeExporter::start(dir)?;
    tokio::time::sleep(WARM_UP).await;
    exporter.scrape().await?;

    let timers: Vec<CpuTimer> = minions.iter().map(|minion| CpuTimer::start(minion)).collect();
    let exporter_timer = CpuTimer::start(&exporter.process);
    for _ in 0..HOST_SAMPLES {
        tokio::time::sleep(HOST_INTERVAL).await;
        exporter.scrape().await?;
    }

    let per_sample_ms = |timer: &CpuTimer| (timer.elapsed() / HOST_SAMPLES).as_secs_f64() * 1e3;
    let mebibytes = |process: &Process| resident_kib(process.id()).unwrap_or(0) as f64 / 1024.0;
    let cpu_ms = timers.iter().map(per_sample_ms).collect();
    let memory_mib = minions.iter().map(|minion| mebibytes(minion)).collect();

    let compare = |name: &str, values: Vec<f64>, theirs: f64, unit| {
        let (with, without) = values.split_at(HOSTS);
        let ours = percentile(with.to_vec(), 50) - percentile(without.to_vec(), 50);
        arguments.print_figure(name, ours, unit, HOSTS);
        let peer = Figure::new(name, theirs, unit).of_peer("node_exporter", ours);
        goals::with_goal(peer).print(arguments.output);
    };
    compare("statistics_host_cpu_ms", cpu_ms, per_sample_ms(&exporter_timer), "ms/sample");
    compare("statistics_host_mib", memory_mib, mebibytes(&exporter.process), "MiB");
    Ok(())
}

/// Starts a master with real minions, of which the first [`HOSTS`] take samples.
async fn start_hosts(dir: &Path) -> anyhow::Result<Cluster> {
    let plan =
        FleetPlan { masters: 1, minions: 2 * HOSTS, dir: dir.to_owned(), ..FleetPlan::default() };
    let mut cluster = Cluster::bring_up(plan, &mut |progress| eprintln!("… {progress}")).await?;

    for number in 0..2 * HOSTS {
        let minion = &mut cluster.fleet.minions[number];
        let mut set = |name: &str, value: String| minion.environment.insert(name.into(), value);
        set("SALTERN_MINION_STATISTICS", (number < HOSTS).to_string());
        if number < HOSTS {
            set("SALTERN_MINION_STATISTICS_INTERVAL", HOST_INTERVAL.as_secs().to_string());
        }

        minion.process = None;
        cluster.fleet.start_minion(number)?;
    }

    cluster.wait_for_connected(0, 2 * HOSTS).await?;
    Ok(cluster)
}

/// Measures the processor time of a process from a moment on.
struct CpuTimer {
    process: u32,
    start: Duration,
}

impl CpuTimer {
    fn start(process: &Process) -> Self {
        Self { process: process.id(), start: cpu_time(process.id()) }
    }

    fn elapsed(&self) -> Duration {
        cpu_time(self.process).saturating_sub(self.start)
    }
}

/// Returns the processor time that `process` has used, or zero if it has exited.
///
/// The kernel's total includes threads that have ended, but it counts in ticks of 10 ms. The sum
/// over the running threads is exact. Both err downward, so the larger one is the better.
fn cpu_time(process: u32) -> Duration {
    let total = Duration::from_secs_f64(process_cpu_us(process).unwrap_or(0.0) / 1e6);
    let threads = ThreadCounters::read([process]).since(&ThreadCounters::default());
    total.max(Duration::from_nanos(threads.values().map(|usage| usage.cpu_ns).sum()))
}

/// A running node_exporter with its default collectors.
struct NodeExporter {
    process: Process,
    address: String,
}

impl NodeExporter {
    fn start(dir: &Path) -> anyhow::Result<Self> {
        let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let arguments = [format!("--web.listen-address={address}")];
        let program = Path::new(NODE_EXPORTER);
        let process = Process::start(NODE_EXPORTER, program, &arguments, dir, &Default::default())
            .context("run `ops/setup --services` to install node_exporter")?;
        Ok(Self { process, address })
    }

    async fn scrape(&self) -> anyhow::Result<()> {
        let mut connection = TcpStream::connect(&self.address).await?;
        connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        connection.read_to_string(&mut response).await?;

        ensure!(response.contains("node_load1 "), "node_exporter responded: {response}");
        Ok(())
    }
}
