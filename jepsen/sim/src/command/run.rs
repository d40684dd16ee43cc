//! `saltern-sim run` runs simulations, one seed after another. With several seeds, each runs in its
//! own process.
//!
//! The last line of output gives the number of seeds. If that line is missing, the command was
//! interrupted. A seed that finds a violation is appended to `jepsen/seeds.txt` if that file
//! exists, and the tests replay it from then on.

use crate::parallel::{SimOutcome, run_on_new_thread, summarize_run};
use crate::plan::FAULTS_DEFAULT;
use crate::plan::shape::ClusterShape;
use crate::volume::Volume;
use crate::{Nemesis, Options, history, process, seeds};
use anyhow::Context;
use clap::Args;
use saltern_wire::testing::planted;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct RunArgs {
    /// The first seed. The same seed always gives the same history
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of consecutive seeds to run, starting at --seed
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Number of faults to inject in each run
    #[arg(long, default_value_t = FAULTS_DEFAULT)]
    steps: usize,
    /// Kind of faults and of cluster: full, classic, wide, power, elections, votes, leaders,
    /// minions, clocks, snapshots, rot, wipe, files, runs, batches, reactor, schedules, outage,
    /// orchestration, rollouts, revisions, machines, rollback or revocations
    #[arg(long, default_value_t = Nemesis::Full)]
    nemesis: Nemesis,
    /// Name of a bug to plant before the run
    #[arg(long)]
    planted: Option<String>,
    /// Run every seed twice, and fail if the two histories differ
    #[arg(long)]
    twice: bool,
    /// File to which the history of the last run is written, as JSON lines
    #[arg(long)]
    history: Option<PathBuf>,
    /// File to which failing seeds are appended [default: jepsen/seeds.txt, if it exists]
    #[arg(long, value_name = "FILE")]
    keep: Option<PathBuf>,
    /// Print only the result of one seed, as a line of JSON
    #[arg(long, hide = true)]
    outcome: bool,
}

/// The path of the regression seeds that the tests replay, relative to the repository's root.
const SEEDS: &str = "jepsen/seeds.txt";

impl RunArgs {
    /// Runs all requested seeds and prints their results. The exit code is 1 if any seed found a
    /// violation.
    ///
    /// Fails if the planted bug is unknown, if `--twice` finds a difference, or on an I/O error.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let bug = self.planted.as_deref().map(planted::by_name).transpose()?;
        let options_for =
            |seed| Options { seed, faults: self.steps, nemesis: self.nemesis, planted: bug };
        if self.outcome {
            let outcome = self.run_seed(options_for(self.seed))?;
            println!("{}", process::to_json_line(&outcome));
            return Ok(exit_code(outcome.violations.is_empty()));
        }

        let mut failed_seeds = 0;
        let mut volume = Volume::default();
        for seed in self.seed..self.seed + self.count {
            let outcome = self.run_seed(options_for(seed))?;
            self.report(&outcome)?;
            failed_seeds += usize::from(!outcome.violations.is_empty());
            volume += outcome.volume;
        }

        println!("in total: {volume}");
        println!("{} seeds, {failed_seeds} of them broke something", self.count);
        Ok(exit_code(failed_seeds == 0))
    }

    /// Runs one seed. With `--twice`, runs it again and fails if the histories differ.
    fn run_seed(&self, options: Options) -> anyhow::Result<SimOutcome> {
        let first = self.run_once(options)?;
        if self.twice {
            let seed = options.seed;
            anyhow::ensure!(
                self.run_once(options)?.digest == first.digest,
                "seed {seed}: the second history is not the first"
            );
        }
        Ok(first)
    }

    /// Runs one simulation and writes its history if `--history` is given.
    ///
    /// With several seeds, each runs in a child process so that an abort does not end the others.
    /// `--history` turns this off, because a child process does not return its history.
    fn run_once(&self, options: Options) -> anyhow::Result<SimOutcome> {
        if self.count > 1 && self.history.is_none() {
            let program = std::env::current_exe().context("where this program is")?;
            return Ok(process::run_in_child_process(&program, options)?);
        }

        let result = run_on_new_thread(options);
        if let (Some(path), Ok(run)) = (&self.history, &result) {
            std::fs::write(path, history::to_bytes(&run.history))
                .with_context(|| path.display().to_string())?;
        }
        Ok(summarize_run(options, &result))
    }

    /// Prints the result of one seed. If it failed, also prints the command that replays it and
    /// appends it to the seeds file.
    fn report(&self, outcome: &SimOutcome) -> anyhow::Result<()> {
        let SimOutcome { options, operations, violations, .. } = outcome;
        let shape = ClusterShape::of(options.nemesis, options.seed);
        let seconds = outcome.simulated.as_secs();
        println!(
            "seed {} ({shape}): {operations} operations in {seconds} simulated seconds, \
             {} violations",
            options.seed,
            violations.len()
        );

        if violations.is_empty() {
            return Ok(());
        }

        println!("{outcome}");
        let default_path = Some(Path::new(SEEDS)).filter(|path| path.exists());
        if let Some(path) = self.keep.as_deref().or(default_path)
            && seeds::save_seed(path, outcome).with_context(|| path.display().to_string())?
        {
            println!("  kept in {}", path.display());
        }

        Ok(())
    }
}

fn exit_code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
