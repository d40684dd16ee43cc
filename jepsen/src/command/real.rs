//! `saltern-jepsen real`: runs a mix (a named set of workloads and faults) on real processes, each
//! on its own virtual host.
//!
//! The last line of the output is a JSON summary of the run, for `jepsen/campaign`. If the machine
//! does not allow namespaces or mounts, the command prints `skipped: REASON` and exits with 69.
//! Such a run has not passed. `--probe` tests for this in about a second.

use crate::check::Verdict;
use crate::real::disks::Disks;
use crate::real::mix;
use crate::real::namespaces::{self, MissingPrerequisite};
use crate::real::run::{self, Options};
use crate::real::testbed::Member;
use crate::real::transports::Transports;
use crate::real::workload::reads;
use crate::report::{self, results};
use anyhow::{Context, ensure};
use clap::Args;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
pub(super) struct RealArgs {
    /// Name of the mix (set of workloads and faults) to run; --list shows all mixes
    #[arg(long, required_unless_present_any = ["list", "probe"])]
    mix: Option<String>,
    /// List the available mixes
    #[arg(long)]
    list: bool,
    /// Only test whether this machine allows namespaces, bridges and disk mounts. Exits with 0 if
    /// it does, and with 69 otherwise
    #[arg(long)]
    probe: bool,
    /// Seed for the victims and timing of faults, and for the clients' operations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Time for which the clients run, in seconds
    #[arg(long, default_value_t = 90)]
    seconds: u64,
    /// Number of masters
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=7))]
    masters: u8,
    /// Also simulate power loss on the disks
    #[arg(long)]
    power: bool,
    /// Switch on the planted bug with this name, which the checkers are expected to find
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
    /// Number of clients that read registers and jobs, in the mixes that have such clients
    #[arg(
        long,
        default_value_t = reads::CLIENTS,
        value_parser = clap::value_parser!(u64).range(1..=100)
    )]
    readers: u64,
    /// Transport of the minions
    #[arg(long, value_enum, default_value_t = Transports::Zeromq)]
    transport: Transports,
    /// Write the history to this file, as JSON lines
    #[arg(long)]
    history: Option<PathBuf>,
    /// Write an HTML report of the run to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl RealArgs {
    /// Runs the selected mix (a named combination of workloads and faults), writes the requested
    /// files, and prints the report. Returns the exit code for the verdict, or 69 if this machine
    /// cannot run the mix.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        if self.list {
            for mix in mix::all() {
                println!("{:<12} {}", mix.name, mix.about);
            }
            return Ok(ExitCode::SUCCESS);
        }

        let name = self.mix.as_deref().unwrap_or_default();
        let mix = mix::named(name);
        ensure!(self.probe || mix.is_some(), "there is no mix {name:?}: --list shows all of them");

        // Re-execute this program inside its own Linux namespaces. `enter` returns `None` in the
        // inner process. The outer process only passes on the exit code of the inner one, or 1 if
        // it has none.
        match namespaces::enter() {
            Ok(None) => {}
            Ok(Some(inner_status)) => {
                let code = inner_status.code().and_then(|code| u8::try_from(code).ok());
                return Ok(ExitCode::from(code.unwrap_or(1)));
            }
            Err(unsupported) => return Ok(skipped(&unsupported)),
        }

        // From here on we are inside the namespaces. With `--probe`, only the disks remain to be
        // tested.
        let Some(mix) = mix.filter(|_| !self.probe) else { return probe() };

        let options = Options {
            seed: self.seed,
            time: Duration::from_secs(self.seconds),
            masters: usize::from(self.masters),
            power: self.power,
            planted: self.planted.clone(),
            readers: self.readers,
            transports: self.transport,
        };

        println!(
            "{name}: {}; seed {}, {} s, {} masters",
            mix.about, self.seed, self.seconds, self.masters
        );

        // Run the mix. A missing feature of the machine means a skipped run, not an error.
        let finished = match super::runtime()?.block_on(run::run(&mix, &options)) {
            Ok(finished) => finished,
            Err(error) => match run::missing_feature(&error) {
                Some(unsupported) => return Ok(skipped(&unsupported)),
                None => return Err(error),
            },
        };

        if let Some(path) = &self.history {
            std::fs::write(path, saltern_history::to_bytes(&finished.history))
                .with_context(|| path.display().to_string())?;
        }

        let summary = finished.report.summary();
        if let Some(path) = &self.report {
            let title = results::title(&summary);
            let facts = results::facts(&summary);
            let replay = finished.report.replay.clone();
            let violations = &finished.report.violations;
            let page = report::page(&report::Run {
                title,
                replay,
                facts,
                operations: &finished.history,
                violations,
            });
            std::fs::write(path, page).with_context(|| path.display().to_string())?;
        }

        println!("{}", finished.report);
        println!("{summary}");
        Ok(match finished.report.verdict() {
            Verdict::Pass => ExitCode::SUCCESS,
            Verdict::Fail | Verdict::Unknown => ExitCode::FAILURE,
        })
    }
}

/// Tests whether this machine can create the virtual disks on which power loss is simulated.
/// Returns exit code 0 if it can, and 69 otherwise. The caller is already inside its own Linux
/// namespaces, which proves that virtual hosts can be created.
fn probe() -> anyhow::Result<ExitCode> {
    let dir = tempfile::tempdir()?;
    match Disks::create(dir.path(), [Member::Master(0)]) {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err(error) => Ok(skipped(&MissingPrerequisite(error.to_string()))),
    }
}

/// Prints why this machine cannot run the test, and returns exit code 69.
fn skipped(absent: &MissingPrerequisite) -> ExitCode {
    println!("skipped: {absent}");
    ExitCode::from(super::EXIT_UNAVAILABLE)
}
