//! `ops/bench fleet`: what three masters and thousands of minions do on this machine: real
//! processes, real sessions, real files.
//!
//! ```text
//!   testbed ── three masters and a swarm         hole ── a black-holed master
//!   work    ── pings, publishes, jobs, returns   gaps ── masters killed, frozen, cut off, drained
//!   small   ── real minions, by command line     salt ── the same work on a peer, with --peers
//!   aim     ── what was to be reached, said beside each figure
//! ```
//!
//! The minions are a swarm (`saltern-swarm`): the agents of production, some thousands in a few
//! processes. Everything runs on this one machine, so the figures are a lower bound of what masters
//! do that have a machine each.
//!
//! **Invariants.** A figure is what was measured in this run, or it is not printed. Times of
//! minions are those of the minions' own events, held against the same wall clock. Whatever was
//! started ends with the run, and its directory goes.

mod aim;
mod gaps;
mod hole;
mod salt;
mod small;
mod testbed;
mod work;

use super::Output;
use super::figure::Figure;
use gaps::Fault;
use std::path::PathBuf;
use testbed::Testbed;

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// What masters hold for each idle minion
    Memory,
    /// The whole fleet attaches at once
    Attach,
    /// test.ping to all, until everything is committed
    Ping,
    /// From a submission until the last minion runs it
    Publish,
    /// Jobs per second, to one minion and to all
    Jobs,
    /// A master is killed
    Kill,
    /// A master is frozen (SIGSTOP)
    Stop,
    /// A master's messages get lost
    Blackhole,
    /// A master is drained
    Drain,
    /// All masters are killed and start again at once
    Restart,
    /// Real minions: start, memory, the command line
    Small,
}

/// All parts, in the order in which they are measured.
const ALL: [Part; 11] = [
    Part::Memory,
    Part::Attach,
    Part::Ping,
    Part::Publish,
    Part::Jobs,
    Part::Kill,
    Part::Stop,
    Part::Blackhole,
    Part::Drain,
    Part::Restart,
    Part::Small,
];

/// What the benchmark may be told.
#[derive(Debug, Clone, clap::Args)]
pub struct Arguments {
    /// How figures are written
    #[arg(short, long, value_enum, default_value_t = Output::Json)]
    pub output: Output,
    /// Minions of the swarm [default: 6000, with --quick 300]
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=20_000))]
    pub minions: Option<u64>,
    /// Processes of the swarm [default: as many as the limit of open files asks for]
    #[arg(long)]
    pub workers: Option<usize>,
    /// Only these parts, with commas between them
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Part>,
    /// A short form: fewer minions, fewer rounds
    #[arg(long)]
    pub quick: bool,
    /// Rounds of each fault [default: 3, with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub rounds: Option<u32>,
    /// The same small work on stock Salt, installed from PyPI into a directory of its own
    #[arg(long)]
    pub peers: bool,
    /// Where the directories of masters and minions are made: the disk that is measured
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Lines for every master's configuration
    #[arg(long, default_value = "")]
    pub extra: String,
    /// Lines for every minion's configuration
    #[arg(long, default_value = "")]
    pub minion_extra: String,
}

impl Arguments {
    fn wants(&self, part: Part) -> bool {
        if self.only.is_empty() { ALL.contains(&part) } else { self.only.contains(&part) }
    }

    fn minions(&self) -> usize {
        let default = if self.quick { 300 } else { 6_000 };
        self.minions.and_then(|minions| usize::try_from(minions).ok()).unwrap_or(default)
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 1 } else { 3 })
    }

    /// Rounds of the measurements without faults.
    fn repeats(&self) -> u32 {
        if self.quick { 10 } else { 30 }
    }

    fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn put(&self, name: impl Into<String>, value: f64, unit: &'static str, minions: usize) {
        aim::judged(Figure::new(name, value, unit).with_minions(minions)).print(self.output);
    }
}

/// Measures what was asked for, writing each figure as it is known.
pub async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let dir = tempfile::Builder::new().prefix("saltern-bench-").tempdir_in(arguments.dir())?;
    if ALL.iter().any(|part| *part != Part::Small && arguments.wants(*part)) {
        let mut testbed = Testbed::lay(arguments, &dir.path().join("fleet")).await?;
        large(arguments, &mut testbed).await?;
        testbed.swarm.quit().await?;
    }

    if arguments.wants(Part::Small) {
        let ours = small::measure(arguments, &dir.path().join("small")).await?;
        if arguments.peers {
            salt::compare(arguments, &dir.path().join("salt"), &ours)?;
        }
    }
    Ok(())
}

/// Everything with the swarm.
async fn large(arguments: &Arguments, testbed: &mut Testbed) -> anyhow::Result<()> {
    work::memory_of_new(arguments, testbed).await?;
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
