//! The benchmarks behind `ops/bench`. Each one starts a cluster of real processes on this machine
//! and prints its measurements, which are called figures.
//!
//! ```text
//!   figure ── name, value, unit, load; one JSON object per line with -o json
//!   run    ── `ops/bench`: starts a small cluster and takes one measurement after the other
//!   raft   ── `ops/bench raft`: Raft and the store alone
//!   idle   ── `ops/bench idle`: masters with nothing to do
//!   fleet  ── `ops/bench fleet`: three masters and thousands of minions
//!   links  ── `ops/bench links`: a minion behind a long, lossy or slow link
//!   automation ── `ops/bench automation`: the reactor, schedules, orchestrations and more
//!   ssh    ── `ops/bench ssh`: a host without an agent
//!   api    ── `ops/bench api`: requests through salt-api
//!   outside ── `ops/bench highstate`, `writes`, `history` and others: as users see a cluster
//! ```
//!
//! Every figure is measured in the current run and printed with the machine's load average. The
//! benchmarks are not tests: a slow machine produces large numbers, not failures.

pub mod api;
pub mod automation;
pub mod figure;
pub mod fleet;
pub mod gaps;
pub mod idle;
pub mod links;
mod meter;
pub mod outside;
pub mod peer;
mod processes;
pub mod raft;
pub mod runs;
pub mod ssh;
pub mod states;
pub mod threads;
pub mod work;

use figure::Figure;
use saltern_fleet::FleetPlan;
use saltern_fleet::bring_up::Cluster;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;

/// The command-line arguments of `saltern-bench`.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "saltern-bench", version, about = "Prints the figures of this machine")]
pub struct Arguments {
    /// The benchmark to run. The default measures a small cluster with minions
    #[command(subcommand)]
    pub what: Option<Benchmark>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    /// Number of rounds of each failover measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub rounds: u32,
}

/// A benchmark to run instead of the default, which measures a small cluster with minions.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum Benchmark {
    /// Raft and the store alone: three members with real files and real disk syncs
    Raft(raft::Arguments),
    /// Idle masters: CPU, memory and wake-ups
    Idle(idle::Arguments),
    /// Thousands of minions on three masters: connection storms, job bursts and master failures
    Fleet(fleet::Arguments),
    /// States on one host: a run with nothing to change, rendering, memory
    States(states::Arguments),
    /// The time until a changed file of a large tree reaches masters and minions
    Files(runs::Arguments),
    /// State runs through masters: on one minion, and a changed line on hundreds of minions
    Runs(runs::Arguments),
    /// Downloads over a long and lossy link, and over a slow one; needs root
    Links(links::Arguments),
    /// The reactor, a returner, busy and idle schedules, an orchestration and a rollout
    Automation(automation::Arguments),
    /// The processor time of salt-ssh on a host without an agent; needs root
    Ssh(ssh::Arguments),
    /// The rate and latency of test.ping requests through salt-api
    Api(api::Arguments),
    /// What a highstate without changes costs the masters for each host
    Highstate(outside::highstate::Arguments),
    /// The rate and latency of small writes through the API; needs wrk
    Writes(outside::writes::Arguments),
    /// Lists of jobs while a million returns are stored
    History(outside::history::Arguments),
    /// The preview of a one-line change for 10,000 hosts
    Preview(outside::preview::Arguments),
    /// Searches in the packages of 6,000 hosts, and what a day without changes writes
    Packages(outside::packages::Arguments),
}

/// The output format of measurements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Aligned columns
    Table,
    /// One JSON object per line
    Json,
}

/// The number of minions in the cluster of the default and idle benchmarks.
pub const MINIONS: usize = 8;

/// Runs the selected benchmark and prints each measurement as soon as it is taken.
///
/// Fails if the cluster cannot be started or a measured operation fails.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    match &arguments.what {
        Some(Benchmark::Raft(arguments)) => return raft::run(arguments).await,
        Some(Benchmark::Idle(arguments)) => return idle::run(arguments).await,
        Some(Benchmark::Fleet(arguments)) => return fleet::run(arguments).await,
        Some(Benchmark::States(arguments)) => return states::run(arguments).await,
        Some(Benchmark::Files(arguments)) => return runs::files(arguments).await,
        Some(Benchmark::Runs(arguments)) => return runs::runs(arguments).await,
        Some(Benchmark::Links(arguments)) => return links::run(arguments).await,
        Some(Benchmark::Automation(arguments)) => return automation::run(arguments).await,
        Some(Benchmark::Ssh(arguments)) => return ssh::run(arguments).await,
        Some(Benchmark::Api(arguments)) => return api::run(arguments).await,
        Some(Benchmark::Highstate(arguments)) => return outside::highstate::run(arguments).await,
        Some(Benchmark::Writes(arguments)) => return outside::writes::run(arguments).await,
        Some(Benchmark::History(arguments)) => return outside::history::run(arguments).await,
        Some(Benchmark::Preview(arguments)) => return outside::preview::run(arguments).await,
        Some(Benchmark::Packages(arguments)) => return outside::packages::run(arguments).await,
        None => {}
    }

    // Without a subcommand, measure a small cluster, beginning with its start-up time.
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir()?;
    let clock = SystemClock::new();
    let print = |figure: Figure| figure.print(arguments.output);
    let plan = FleetPlan {
        masters: 3,
        minions: MINIONS,
        dir: dir.path().to_path_buf(),
        ..FleetPlan::default()
    };
    let started = clock.monotonic();
    let mut cluster = Cluster::bring_up(plan, &mut |progress| eprintln!("… {progress}")).await?;
    print(Figure::seconds("cluster_up_s", clock.monotonic().saturating_sub(started)));

    // Measure the healthy cluster.
    for figure in work::memory(&cluster) {
        print(figure);
    }

    for figure in work::ping_by_cli(&cluster, &clock).await? {
        print(figure);
    }

    print(work::returns_per_second(&cluster, &clock).await?);

    // Measure the outages that failing masters cause.
    for figure in gaps::leader_killed(&mut cluster, &clock, arguments.rounds).await? {
        print(figure);
    }

    for figure in
        gaps::minion_moved(&mut cluster, &clock, gaps::Fault::Kill, arguments.rounds).await?
    {
        print(figure);
    }

    for figure in
        gaps::minion_moved(&mut cluster, &clock, gaps::Fault::Freeze, arguments.rounds).await?
    {
        print(figure);
    }

    Ok(())
}
