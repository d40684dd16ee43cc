//! The small workload: as many real minion processes as stock Salt can run on one machine. It
//! measures a minion's start-up time and memory, and the latency of the command line including its
//! own start.

use super::testbed::metric;
use super::{Arguments, work};
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::ListMinions;
use saltern_api_types::{MinionList, Presence};
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_fleet::{FleetPlan, jobs};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The number of real minion processes in the small workload.
pub const MINIONS: usize = 25;

/// The numbers of minions to which a timed `test.ping` is sent.
pub const TARGETS: [usize; 3] = [1, 10, 25];

/// The number of timed runs of the command line for each number of targeted minions.
const RUNS: usize = 20;

/// The number of jobs to all minions from which the rate of returns is measured.
const JOBS: usize = 400;

/// The timeout for each wait in the small workload.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Saltern's measured values by name, for comparison with stock Salt.
pub type SalternResults = BTreeMap<String, f64>;

/// Returns a list target that names the first `count` minions, such as `minion-1,minion-2`.
pub fn list_target(count: usize) -> String {
    (1..=count).map(|number| format!("minion-{number}")).collect::<Vec<_>>().join(",")
}

/// Runs the small workload on a new cluster in `dir`, prints each measurement, and returns them
/// all.
///
/// Fails if the cluster cannot be started, or a command or job fails or times out.
pub async fn measure(arguments: &Arguments, dir: &Path) -> anyhow::Result<SalternResults> {
    std::fs::create_dir_all(dir)?;
    let clock = SystemClock::new();
    let plan =
        FleetPlan { masters: 3, minions: MINIONS, dir: dir.to_path_buf(), ..FleetPlan::default() };
    let mut cluster = Cluster::bring_up(plan, &mut |progress| eprintln!("… {progress}")).await?;
    let mut results = SalternResults::new();
    let mut record = |name: String, value: f64, unit| {
        arguments.print_figure(name.clone(), value, unit, MINIONS);
        results.insert(name, value);
    };

    // Measure the median minion's memory.
    let resident_sizes = cluster
        .fleet
        .minions
        .iter()
        .filter_map(|minion| resident_kib(minion.process.as_ref()?.id()));
    record(
        "minion_rss_mib".into(),
        percentile(resident_sizes.map(|kib| kib as f64 / 1024.0).collect(), 50),
        "MiB",
    );

    // Time `saltern run` against each number of minions.
    for count in TARGETS {
        eprintln!("… saltern run to {count}");
        let server = cluster.fleet.server_list();
        let program = cluster.fleet.binaries().cli.clone();
        let mut wall_times_ms = Vec::new();
        for _ in 0..RUNS {
            let mut command = Command::new(&program);
            command
                .args(["run", "-L", &list_target(count), "test.ping"])
                .env("SALTERN_SERVER", &server);
            wall_times_ms.push(time_command(&clock, command).await? * 1e3);
        }
        record(format!("cli_ping_{count}_ms"), percentile(wall_times_ms, 50), "ms");
    }

    // Measure the throughput of returns, a minion's start, and a job while a master is frozen.
    eprintln!("… returns of {MINIONS} minions");
    let pings = vec![jobs::for_all("test.ping", &[]); JOBS];
    let took = work::submit_and_wait(&cluster, &clock, &pings).await?;
    record("returns_acked_per_s".into(), (JOBS * MINIONS) as f64 / took, "returns/s");
    record("minion_start_s".into(), measure_minion_start(&mut cluster, &clock).await?, "s");
    let (answering, took) = ping_with_frozen_master(&mut cluster, &clock).await?;
    record("frozen_answering".into(), answering as f64, "minions");
    record("frozen_answered_s".into(), took, "s");
    Ok(results)
}

/// Freezes the master with the most minions and pings all minions through the other masters.
/// Returns the number of minions that returned, and how many seconds the job took.
async fn ping_with_frozen_master(
    cluster: &mut Cluster,
    clock: &SystemClock,
) -> anyhow::Result<(usize, f64)> {
    let standby_sessions = |cluster: &Cluster| -> anyhow::Result<f64> {
        (0..cluster.fleet.masters.len())
            .map(|number| metric(cluster, number, "saltern_sessions_standby"))
            .sum()
    };

    // Wait until every minion has a standby session (an idle second session with another master),
    // as minions do after running for a while.
    let began = clock.monotonic();
    while standby_sessions(cluster)? < MINIONS as f64 {
        ensure!(
            clock.monotonic().saturating_sub(began) < TIMEOUT,
            "not every minion holds a second session"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    // Find the master with the most minions.
    eprintln!("… a master is frozen");
    let list = cluster.client(0).send(ListMinions).await?.value;
    let mut minions_per_master: BTreeMap<String, usize> = BTreeMap::new();
    for master in list.minions.into_iter().filter_map(|minion| minion.master) {
        *minions_per_master.entry(master).or_default() += 1;
    }

    let (name, _) = minions_per_master
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .context("no minion says where it is")?;
    let masters = &cluster.fleet.masters;
    let number =
        masters.iter().position(|master| master.name == name).context("it is one of ours")?;
    let others: Vec<usize> = (0..masters.len()).filter(|other| *other != number).collect();
    let process = masters[number].process.as_ref().context("it runs")?;

    // Freeze that master for the duration of the job, and thaw it even if the job fails.
    process.freeze();
    let began = clock.monotonic();
    let result =
        jobs::run(&mut cluster.client_of(&others), &jobs::for_all("test.ping", &[]), TIMEOUT).await;
    let took = clock.monotonic().saturating_sub(began).as_secs_f64();
    process.thaw();
    Ok((result?.returns.len(), took))
}

/// Returns the resident memory of a process in KiB, or `None` if it has exited. Shared pages count
/// in full, as they would for a minion that is alone on its host.
pub fn resident_kib(process: u32) -> Option<u64> {
    procfs::process::Process::new(process.cast_signed()).ok()?.status().ok()?.vmrss
}

/// Runs `command` with its output discarded and returns its wall time, in seconds.
///
/// Fails if the command cannot be started or exits with an error.
pub async fn time_command(clock: &SystemClock, mut command: Command) -> anyhow::Result<f64> {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let description = format!("{command:?}");
    let began = clock.monotonic();
    let status = tokio::task::spawn_blocking(move || command.status()).await??;
    let took = clock.monotonic().saturating_sub(began).as_secs_f64();
    ensure!(status.success(), "{description}: {status}");
    Ok(took)
}

/// Returns the time in seconds from starting a minion's process until a master lists it as
/// connected. The minion's key is already accepted. The result is the median of five restarts.
async fn measure_minion_start(cluster: &mut Cluster, clock: &SystemClock) -> anyhow::Result<f64> {
    eprintln!("… starting a minion");
    let mut start_times = Vec::new();
    for _ in 0..5 {
        // Stop the minion by dropping its process handle, and wait until every master has noticed.
        let is_disconnected = |list: &MinionList| connected(list) == MINIONS - 1;
        cluster.fleet.minions[0].process = None;
        let masters = 0..cluster.fleet.masters.len();
        for master in masters.clone() {
            cluster.wait(master, "the minion to be gone", ListMinions, is_disconnected).await?;
        }

        let began = clock.monotonic();
        cluster.fleet.start_minion(0)?;

        // Poll the masters in turn. The minion's own master lists it at once, but the others only
        // do after the next presence update.
        let reconnected = async {
            for master in masters.cycle() {
                if connected(&cluster.client(master).send(ListMinions).await?.value) == MINIONS {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            anyhow::Ok(())
        };

        tokio::time::timeout(TIMEOUT, reconnected).await??;
        start_times.push(clock.monotonic().saturating_sub(began).as_secs_f64());
    }

    Ok(percentile(start_times, 50))
}

fn connected(list: &MinionList) -> usize {
    list.minions.iter().filter(|minion| minion.presence == Presence::Connected).count()
}
