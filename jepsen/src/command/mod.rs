//! The subcommands of `saltern-jepsen`. Each file holds one subcommand's arguments and runs it.
//!
//! The program exits with 0 if all checks passed, with 1 if a check failed or the verdict is
//! unknown, and with 69 if this machine cannot run the test.

mod attack;
mod judge;
mod real;
mod results;

use crate::check::Verdict;
use clap::{Parser, Subcommand};
use std::process::ExitCode;

/// The exit code for a test that this machine cannot run (`EX_UNAVAILABLE` in sysexits.h).
const EXIT_UNAVAILABLE: u8 = 69;

/// The command line of `saltern-jepsen`.
#[derive(Parser)]
#[command(
    name = "saltern-jepsen",
    version,
    about = "Breaks Saltern on purpose and judges what came of it"
)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run workloads and inject faults on real masters, minions and a swarm, each on its own
    /// virtual host, then check the history
    Real(real::RealArgs),
    /// Attack three real masters on every port while their minions run jobs
    Attack(attack::AttackArgs),
    /// Check a saved history again, and optionally convert it to an HTML report or to Jepsen's EDN
    /// format
    Judge(judge::JudgeArgs),
    /// Print the tables of RESULTS.md from the directory of a test campaign
    Results(results::ResultsArgs),
}

impl Arguments {
    /// Runs the selected subcommand and returns the exit code for its verdict.
    ///
    /// Fails if the subcommand cannot be carried out, for example because a file cannot be read or
    /// a cluster does not start.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Command::Attack(command) => command.run(),
            Command::Judge(command) => command.run(),
            Command::Results(command) => command.run(),
            Command::Real(command) => command.run(),
        }
    }
}

/// Returns the exit code for a verdict. An unknown verdict counts as a failure.
fn exit_code_for(verdict: Verdict) -> ExitCode {
    match verdict {
        Verdict::Pass => ExitCode::SUCCESS,
        Verdict::Fail | Verdict::Unknown => ExitCode::FAILURE,
    }
}

/// Builds the Tokio runtime for tests on real processes. It has two worker threads, matching the
/// machines on which the tests must work.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}
