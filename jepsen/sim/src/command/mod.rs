//! The subcommands of `saltern-sim`, one per file. The program exits with 0 if all checks passed,
//! and with 1 otherwise.

mod meta;
mod planted;
mod run;

use clap::Parser;
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    name = "saltern-sim",
    version,
    about = "Simulates whole clusters, so that every fault repeats"
)]
enum Command {
    /// Simulate clusters that run jobs under faults, one cluster per seed
    Run(run::RunArgs),
    /// Check determinism: run each seed twice and compare the histories byte for byte
    Meta(meta::MetaArgs),
    /// Plant known bugs and check that the simulation catches each one
    Planted(planted::PlantedArgs),
}

/// Parses this process's command line, runs the subcommand and returns the exit code.
///
/// Fails if the subcommand cannot do its work, for example because a child process or a file fails.
/// Violations only affect the exit code.
pub fn main() -> anyhow::Result<ExitCode> {
    match Command::parse() {
        Command::Run(simulation) => simulation.run(),
        Command::Meta(args) => Ok(args.run()),
        Command::Planted(args) => args.run(),
    }
}
