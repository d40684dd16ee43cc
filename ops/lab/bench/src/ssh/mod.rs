//! `ops/bench ssh`: measures what `salt-ssh` costs on a host that it has visited before.
//!
//! The host is a real OpenSSH server on loopback. The main figure is the processor time of both
//! ends together, which depends less on the machine's load than the elapsed time does. Each figure
//! is the median of several samples. The benchmark needs root.

mod meter;
mod workloads;

use super::Output;
use super::figure::{Figure, Goal, LimitKind};
use meter::Meter;
use saltern_lab::ssh::{SshHost, System};
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use workloads::{Product, Workload};

/// The number of samples of each of Saltern's figures.
const SAMPLES: usize = 7;

/// The number of runs in one of these samples. It divides the error of the kernel's ticks.
const RUNS_PER_SAMPLE: u32 = 10;

/// The number of samples of another product. Each is a single run, which takes up to a minute.
const PEER_SAMPLES: usize = 3;

/// The goal for the processor time that a ping needs beyond a plain login, in milliseconds.
const PING_OVERHEAD_MS_MAX: f64 = 50.0;

/// The same goal for fifty unchanged files.
const FILES_OVERHEAD_MS_MAX: f64 = 150.0;

/// The goal for how many times more processor time stock `salt-ssh` needs for those files.
const SALT_FACTOR_MIN: f64 = 10.0;

/// The same goal for Ansible.
const ANSIBLE_FACTOR_MIN: f64 = 100.0;

/// The command-line arguments of `ops/bench ssh`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Measure stock salt-ssh and Ansible too, and install them if they are missing
    #[arg(long)]
    peers: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// The cost of one run, in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Cost {
    processor_ms: f64,
    elapsed_ms: f64,
}

impl Cost {
    /// Returns the median of each part of `samples`, which must not be empty.
    fn median(samples: &[Self]) -> Self {
        let median = |part: fn(&Self) -> f64| {
            let mut values: Vec<f64> = samples.iter().map(part).collect();
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        Self {
            processor_ms: median(|cost| cost.processor_ms),
            elapsed_ms: median(|cost| cost.elapsed_ms),
        }
    }

    /// Returns the figures of the workload `name`: its processor time and its elapsed time.
    fn figures(self, name: &str) -> [Figure; 2] {
        [
            Figure::new(format!("{name}_cpu_ms"), self.processor_ms, "ms"),
            Figure::new(format!("{name}_ms"), self.elapsed_ms, "ms"),
        ]
    }
}

/// Runs the benchmark and prints each measurement as soon as it is taken.
///
/// Fails if the host cannot be started, or if a run fails or changes something.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let meter = Meter::start()?;
    let host = SshHost::start("bench", System::Debian)?;
    let temporary = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let dir = temporary.path();
    workloads::write_files(dir, &host.access)?;

    let print_goal = |name: &str, value, unit, side, limit| {
        let aim = Some(Goal::new(side, limit, value));
        Figure { aim, ..Figure::new(name, value, unit) }.print(arguments.output);
    };

    // The first login uploads the minion, and the first state run creates the files.
    let mut login = Workload::ssh_true(&host.access);
    let mut ours = Product::saltern(dir)?;
    for figure in sample(&meter, &mut ours.ping, 1).await?.figures("ssh_first_ping") {
        figure.print(arguments.output);
    }
    ours.files.warm_up()?;

    // The workloads take turns, so that a change of the machine's load affects them alike.
    let mut logins = Vec::new();
    let mut pings = Vec::new();
    let mut file_runs = Vec::new();
    for _ in 0..SAMPLES {
        logins.push(sample(&meter, &mut login, RUNS_PER_SAMPLE).await?);
        pings.push(sample(&meter, &mut ours.ping, RUNS_PER_SAMPLE).await?);
        file_runs.push(sample(&meter, &mut ours.files, RUNS_PER_SAMPLE).await?);
    }

    let login = Cost::median(&logins);
    let ping = Cost::median(&pings);
    let files = Cost::median(&file_runs);
    for (name, cost) in [("ssh_true", login), ("ssh_ping", ping), ("ssh_50_files", files)] {
        for figure in cost.figures(name) {
            figure.print(arguments.output);
        }
    }
    for (name, cost, limit) in [
        ("ssh_ping_extra_cpu_ms", ping, PING_OVERHEAD_MS_MAX),
        ("ssh_50_files_extra_cpu_ms", files, FILES_OVERHEAD_MS_MAX),
    ] {
        print_goal(name, cost.processor_ms - login.processor_ms, "ms", LimitKind::AtMost, limit);
    }

    if !arguments.peers {
        return Ok(());
    }

    for (peer, mut product, factor_min) in [
        ("salt", Product::stock_salt(dir)?, SALT_FACTOR_MIN),
        ("ansible", Product::ansible(dir)?, ANSIBLE_FACTOR_MIN),
    ] {
        let print_beside_ours = |name: &str, theirs: Cost, ours: Cost| {
            for (figure, ours) in theirs.figures(name).into_iter().zip(ours.figures(name)) {
                figure.of_peer(peer, ours.value).print(arguments.output);
            }
        };

        product.ping.warm_up()?;
        print_beside_ours("ssh_ping", measure_peer(&meter, &mut product.ping).await?, ping);

        let theirs = measure_peer(&meter, &mut product.files).await?;
        print_beside_ours("ssh_50_files", theirs, files);

        let name = format!("ssh_50_files_cheaper_than_{peer}");
        let factor = theirs.processor_ms / files.processor_ms;
        print_goal(&name, factor, "x", LimitKind::AtLeast, factor_min);
    }
    Ok(())
}

/// Returns the median cost of a workload of another product.
async fn measure_peer(meter: &Meter, workload: &mut Workload) -> anyhow::Result<Cost> {
    let mut samples = Vec::new();
    for _ in 0..PEER_SAMPLES {
        samples.push(sample(meter, workload, 1).await?);
    }
    Ok(Cost::median(&samples))
}

/// Runs `workload` `runs` times, and returns the mean cost of a run.
async fn sample(meter: &Meter, workload: &mut Workload, runs: u32) -> anyhow::Result<Cost> {
    let clock = SystemClock::new();
    let processor_before = meter.read_ms().await?;

    let began = clock.monotonic();
    for _ in 0..runs {
        workload.run()?;
    }
    let elapsed = clock.monotonic().saturating_sub(began);

    let processor_ms = meter.read_ms().await? - processor_before;
    Ok(Cost {
        processor_ms: processor_ms / f64::from(runs),
        elapsed_ms: elapsed.as_secs_f64() * 1e3 / f64::from(runs),
    })
}
