//! The subcommands of `saltern-jepsen`, one a file: arguments, the call, and what the exit code
//! says.
//!
//! Exit codes: 0 everything held · 1 something did not, or the verdict is unknown · 69 this machine
//! cannot do what was asked for.

mod attack;
mod judge;
mod real;
mod results;

use crate::check::Verdict;
use clap::{Parser, Subcommand};
use std::process::ExitCode;

/// sysexits.h: this machine cannot do what was asked for.
const EXIT_UNAVAILABLE: u8 = 69;

/// The command line.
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
    /// Masters, minions and a swarm on hosts of their own: a mix of workloads and nemeses, judged
    /// by checkers
    Real(real::Real),
    /// Three masters and their minions as processes, attacked on every port while jobs run
    Attack(attack::AttackList),
    /// Judges a history that was written earlier, and shows it as a page or in Jepsen's form
    Judge(judge::Judge),
    /// The tables of RESULTS.md, from the directory of a campaign
    Results(results::Tables),
}

impl Arguments {
    /// Does what was asked for.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self.command {
            Command::Attack(wanted) => wanted.run(),
            Command::Judge(wanted) => wanted.run(),
            Command::Results(wanted) => wanted.run(),
            Command::Real(wanted) => wanted.run(),
        }
    }
}

/// The exit code of a judgement: an unknown verdict is no success.
fn code_of(verdict: Verdict) -> ExitCode {
    match verdict {
        Verdict::Pass => ExitCode::SUCCESS,
        Verdict::Fail | Verdict::Unknown => ExitCode::FAILURE,
    }
}

/// A runtime for real processes: as many threads as the machines have on which this must work.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}
