//! `saltern-sim run`: simulations, one seed after another, each of many in a process of its own.
//!
//! The last line says how many seeds were run: without it the command was interrupted. A seed that
//! breaks something is kept in `jepsen/seeds.txt`, where that file is there, and run by the tests
//! for ever.

use crate::many::{Outcome, outcome_of, run_apart};
use crate::plan::FAULTS_DEFAULT;
use crate::plan::shape::Shape;
use crate::{Nemesis, Options, history, process, seeds};
use anyhow::Context;
use clap::Args;
use saltern_wire::testing::planted;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct Simulation {
    /// Decides everything: the same seed gives the same history
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds, from --seed on
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// How many faults are made in each run
    #[arg(long, default_value_t = FAULTS_DEFAULT)]
    steps: usize,
    /// What sort of plan, and of cluster: full, classic, wide, power, elections, votes, leaders,
    /// minions, clocks, snapshots, rot, wipe, files, rollback or revocations
    #[arg(long, default_value_t = Nemesis::Full)]
    nemesis: Nemesis,
    /// Breaks something on purpose first, by its name
    #[arg(long)]
    planted: Option<String>,
    /// Runs every seed twice, and fails if the two histories are not the same bytes
    #[arg(long)]
    twice: bool,
    /// Where the history of the last run is written, as JSON lines
    #[arg(long)]
    history: Option<PathBuf>,
    /// Where seeds that break something are kept [default: jepsen/seeds.txt, where it is there]
    #[arg(long, value_name = "FILE")]
    keep: Option<PathBuf>,
    /// Prints what came of one seed as a line of JSON, and nothing else
    #[arg(long, hide = true)]
    outcome: bool,
}

/// The seeds that the tests repeat, from the top of the repository.
const SEEDS: &str = "jepsen/seeds.txt";

impl Simulation {
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let bug = self.planted.as_deref().map(planted::by_name).transpose()?;
        let of_seed =
            |seed| Options { seed, faults: self.steps, nemesis: self.nemesis, planted: bug };
        if self.outcome {
            let outcome = self.one(of_seed(self.seed))?;
            println!("{}", process::line(&outcome));
            return Ok(code_of(outcome.broken.is_empty()));
        }

        let mut broken = 0;
        for seed in self.seed..self.seed + self.count {
            let outcome = self.one(of_seed(seed))?;
            self.tell(&outcome)?;
            broken += usize::from(!outcome.broken.is_empty());
        }

        println!("{} seeds, {broken} of them broke something", self.count);
        Ok(code_of(broken == 0))
    }

    /// Runs one, and once more if that was asked for.
    fn one(&self, options: Options) -> anyhow::Result<Outcome> {
        let first = self.once(options)?;
        if self.twice {
            let seed = options.seed;
            anyhow::ensure!(
                self.once(options)?.digest == first.digest,
                "seed {seed}: the second history is not the first"
            );
        }
        Ok(first)
    }

    /// With several seeds each runs in its own process, so that an abort ends no other; a child
    /// process returns no history.
    fn once(&self, options: Options) -> anyhow::Result<Outcome> {
        if self.count > 1 && self.history.is_none() {
            let program = std::env::current_exe().context("where this program is")?;
            return Ok(process::outcome(&program, options)?);
        }

        let done = run_apart(options);
        if let (Some(path), Ok(run)) = (&self.history, &done) {
            std::fs::write(path, history::to_bytes(&run.history))
                .with_context(|| path.display().to_string())?;
        }
        Ok(outcome_of(options, &done))
    }

    /// Prints what came of a seed. One that broke something is kept, and the command that repeats
    /// it is printed.
    fn tell(&self, outcome: &Outcome) -> anyhow::Result<()> {
        let Outcome { options, operations, broken, .. } = outcome;
        let shape = Shape::of(options.nemesis, options.seed);
        let seconds = outcome.simulated.as_secs();
        println!(
            "seed {} ({shape}): {operations} operations in {seconds} simulated seconds, \
             {} violations",
            options.seed,
            broken.len()
        );

        if broken.is_empty() {
            return Ok(());
        }

        println!("{outcome}");
        let usual = Some(Path::new(SEEDS)).filter(|path| path.exists());
        if let Some(path) = self.keep.as_deref().or(usual)
            && seeds::keep(path, outcome).with_context(|| path.display().to_string())?
        {
            println!("  kept in {}", path.display());
        }

        Ok(())
    }
}

fn code_of(good: bool) -> ExitCode {
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
