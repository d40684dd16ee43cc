//! The subcommands of `saltern-sim`, one a file. Exit codes: 0 everything held · 1 something did
//! not.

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
    /// Whole clusters in one thread, each from one seed, broken in every way while jobs run
    Run(run::Simulation),
    /// The same seeds twice: they have to give the same bytes
    Meta(meta::Meta),
    /// Bugs made on purpose: each has to be noticed
    Planted(planted::Planted),
}

/// Carries out the command line of this process.
pub fn main() -> anyhow::Result<ExitCode> {
    match Command::parse() {
        Command::Run(simulation) => simulation.run(),
        Command::Meta(wanted) => Ok(wanted.run()),
        Command::Planted(wanted) => wanted.run(),
    }
}
