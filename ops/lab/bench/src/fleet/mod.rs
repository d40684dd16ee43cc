//! `ops/bench fleet`: measures three masters with thousands of minions on this machine, using real
//! processes, sessions and files.
//!
//! ```text
//!   testbed    ── three masters and a swarm of minions
//!   work       ── an idle fleet, pings, publishes, jobs and returns
//!   gaps       ── masters that are killed, frozen, cut off or drained
//!   black_hole ── cuts a master off without closing its connections
//!   small      ── a few real minion processes, driven through the command line
//!   salt       ── the same small workload on stock Salt, with --peers
//!   stock      ── stock minions on our masters and, with --peers, on Salt's
//!   statistics ── the cost of host statistics, and the speed of the web UI
//!   goals      ── the performance goals that are printed next to the measurements
//! ```
//!
//! The minions are a swarm (`saltern-swarm`), which runs thousands of production agents in a few
//! processes. Everything shares this one machine, so masters with a machine each would perform at
//! least as well.
//!
//! Only measurements from the current run are printed. The times of minions come from the minions'
//! own events, which use the same wall clock as the benchmark. All processes and directories are
//! removed when the run ends.

mod black_hole;
mod gaps;
mod goals;
mod salt;
mod small;
mod statistics;
mod stock;
pub(crate) mod testbed;
pub(crate) mod work;

use super::Output;
use super::figure::Figure;
use gaps::Fault;
use std::path::PathBuf;
use testbed::{Enrolment, Testbed};

/// One of the measurements of the fleet benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// What an idle fleet with statistics costs the masters
    Idle,
    /// The memory that masters use for each idle minion
    Memory,
    /// The time for the whole fleet to attach at once
    Attach,
    /// The time of a test.ping to all minions, until all returns are committed
    Ping,
    /// The time from submitting a job until the last minion runs it
    Publish,
    /// Jobs per second, to one minion and to all minions
    Jobs,
    /// The time of a test.ping to all minions that is sent just after a master was killed
    PingAfterKill,
    /// Minion failover when a master is killed
    Kill,
    /// Minion failover when a master is frozen (SIGSTOP)
    Stop,
    /// Minion failover when all messages to and from a master are lost
    Blackhole,
    /// Minion failover when a master is drained
    Drain,
    /// Recovery after all masters are killed and restarted at once
    Restart,
    /// A few real minion processes: start-up time, memory and command-line latency
    Small,
    /// A few stock minions: the masters' processor time per state.apply, and a frozen master
    Stock,
    /// The cost of statistics on masters and hosts, and the time that pages take
    Statistics,
}

/// All measurements of the fleet benchmark, in the order in which they are taken.
const ALL_PARTS: [Part; 15] = [
    Part::Idle,
    Part::Memory,
    Part::Attach,
    Part::Ping,
    Part::Publish,
    Part::Jobs,
    Part::PingAfterKill,
    Part::Kill,
    Part::Stop,
    Part::Blackhole,
    Part::Drain,
    Part::Restart,
    Part::Small,
    Part::Stock,
    Part::Statistics,
];

/// The command-line arguments of `ops/bench fleet`.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Json)]
    pub output: Output,
    /// Number of simulated minions [default: 6000, with --quick 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=20_000))]
    pub minions: Option<u64>,
    /// Number of processes that run the minions [default: as many as the open-file limit requires]
    #[arg(long)]
    pub workers: Option<usize>,
    /// Measure only these parts, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Part>,
    /// Use fewer minions and fewer rounds
    #[arg(long)]
    pub quick: bool,
    /// Number of rounds of each fault [default: 3, with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub rounds: Option<u32>,
    /// Also run the parts small and stock on stock Salt, installed from PyPI into its own directory
    #[arg(long)]
    pub peers: bool,
    /// Parent of the masters' and minions' data directories, which selects the disk to measure
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Extra lines for every master's configuration
    #[arg(long, default_value = "")]
    pub extra: String,
    /// Extra lines for every minion's configuration
    #[arg(long, default_value = "")]
    pub minion_extra: String,
}

impl Arguments {
    fn wants(&self, part: Part) -> bool {
        // Salt is installed only on request.
        let by_default = part != Part::Stock || self.peers;
        if self.only.is_empty() { by_default } else { self.only.contains(&part) }
    }

    fn minions(&self) -> usize {
        let default = if self.quick { 300 } else { 6_000 };
        self.minions.and_then(|minions| usize::try_from(minions).ok()).unwrap_or(default)
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 1 } else { 3 })
    }

    /// Returns the number of rounds for measurements without faults.
    fn repeats(&self) -> u32 {
        if self.quick { 10 } else { 30 }
    }

    fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    /// Prints a measurement that involved `minions` minions, with its performance goal if it has
    /// one.
    fn print_figure(
        &self,
        name: impl Into<String>,
        value: f64,
        unit: &'static str,
        minions: usize,
    ) {
        goals::with_goal(Figure::new(name, value, unit).with_minions(minions)).print(self.output);
    }
}

/// Takes the selected measurements and prints each as soon as it is known.
///
/// Fails if the cluster cannot be started, or if a job is lost or the fleet does not recover in
/// time.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir_in(arguments.dir())?;
    let has_own_cluster =
        |part: &Part| matches!(part, Part::Small | Part::Stock | Part::Statistics);
    if ALL_PARTS.iter().any(|part| !has_own_cluster(part) && arguments.wants(*part)) {
        let mut testbed = Testbed::lay(arguments, &dir.path().join("fleet")).await?;
        measure_with_swarm(arguments, &mut testbed).await?;
        testbed.swarm.quit().await?;
    }

    if arguments.wants(Part::Small) {
        let ours = small::measure(arguments, &dir.path().join("small")).await?;
        if arguments.peers {
            salt::compare(arguments, &dir.path().join("salt"), &ours)?;
        }
    }

    if arguments.wants(Part::Stock) {
        stock::measure(arguments, &dir.path().join("stock")).await?;
    }

    if arguments.wants(Part::Statistics) {
        statistics::measure(arguments, &dir.path().join("statistics")).await?;
    }
    Ok(())
}

/// Takes the selected measurements that need the large swarm of simulated minions.
async fn measure_with_swarm(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    let Enrolment { time, moves } = testbed.enrolment;
    arguments.print_figure("enrol_all_s", time.as_secs_f64(), "s", testbed.minions);
    arguments.print_figure("enrol_moves", moves as f64, "moves", testbed.minions);
    work::memory_per_new_minion(arguments, testbed).await?;

    if arguments.wants(Part::Idle) {
        work::idle(arguments, testbed).await?;
    }
    if arguments.wants(Part::Memory) {
        work::memory(arguments, testbed).await?;
    }
    if arguments.wants(Part::Attach) {
        work::attach(arguments, testbed).await?;
    }
    if arguments.wants(Part::Ping) {
        work::ping(arguments, testbed).await?;
    }
    if arguments.wants(Part::Publish) {
        work::publish(arguments, testbed).await?;
    }
    if arguments.wants(Part::Jobs) {
        work::jobs_to_one(arguments, testbed).await?;
        work::jobs_to_all(arguments, testbed).await?;
    }

    if arguments.wants(Part::PingAfterKill) {
        gaps::ping_after_kill(arguments, testbed).await?;
    }

    // Measure how long minions are without a master after each kind of fault.
    for (part, fault) in [
        (Part::Kill, Fault::Kill),
        (Part::Stop, Fault::Stop),
        (Part::Blackhole, Fault::Blackhole),
        (Part::Drain, Fault::Drain),
    ] {
        if arguments.wants(part) {
            gaps::measure(arguments, testbed, fault).await?;
        }
    }

    if arguments.wants(Part::Restart) {
        gaps::restart_all(arguments, testbed).await?;
    }

    Ok(())
}
