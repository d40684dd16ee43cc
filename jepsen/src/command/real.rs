//! `saltern-jepsen real`: a mix of workloads and nemeses over real processes on hosts of their own.
//!
//! The last line of what it prints is the run as JSON, for `jepsen/campaign`. Where the machine
//! does not allow namespaces or mounts it prints `skipped: REASON` and ends with 69: such a run did
//! not pass. `--probe` asks for that beforehand, in a second.

use crate::check::Verdict;
use crate::real::disks::Disks;
use crate::real::inside::{self, Absent};
use crate::real::mix;
use crate::real::run::{self, Options};
use crate::real::testbed::Member;
use crate::real::workload::reads;
use crate::report::{self, results};
use anyhow::{Context, ensure};
use clap::Args;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
pub(super) struct Real {
    /// Which mix; --list shows all of them
    #[arg(long, required_unless_present_any = ["list", "probe"])]
    mix: Option<String>,
    /// Prints the mixes
    #[arg(long)]
    list: bool,
    /// Runs nothing, and says whether this machine allows namespaces, bridges and disks: ends with
    /// 0 or 69
    #[arg(long)]
    probe: bool,
    /// Decides who is struck when, and what the clients do
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long clients work, in seconds
    #[arg(long, default_value_t = 90)]
    seconds: u64,
    /// Masters
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=7))]
    masters: u8,
    /// Disks lose their power as well
    #[arg(long)]
    power: bool,
    /// Plants a bug, which has to be found
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
    /// Clients that read registers and jobs, in mixes that have such
    #[arg(long, default_value_t = reads::CLIENTS, value_parser = clap::value_parser!(u64).range(1..=100))]
    readers: u64,
    /// Where the history is written, as JSON lines
    #[arg(long)]
    history: Option<PathBuf>,
    /// Where the page of the run is written, as HTML
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

impl Real {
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

        match inside::enter() {
            Ok(None) => {}
            Ok(Some(ended)) => {
                let code = ended.code().and_then(|code| u8::try_from(code).ok());
                return Ok(ExitCode::from(code.unwrap_or(1)));
            }
            Err(absent) => return Ok(skipped(&absent)),
        }

        // Without a mix there is only the question whether there could be one.
        let Some(mix) = mix.filter(|_| !self.probe) else { return probe() };

        let options = Options {
            seed: self.seed,
            time: Duration::from_secs(self.seconds),
            masters: usize::from(self.masters),
            power: self.power,
            planted: self.planted.clone(),
            readers: self.readers,
        };

        println!(
            "{name}: {}; seed {}, {} s, {} masters",
            mix.about, self.seed, self.seconds, self.masters
        );

        let done = match super::runtime()?.block_on(run::run(&mix, &options)) {
            Ok(done) => done,
            Err(error) => match run::absent(&error) {
                Some(absent) => return Ok(skipped(&absent)),
                None => return Err(error),
            },
        };

        if let Some(path) = &self.history {
            std::fs::write(path, saltern_history::to_bytes(&done.history))
                .with_context(|| path.display().to_string())?;
        }

        let said = done.report.summary();
        if let Some(path) = &self.report {
            let title = results::title(&said);
            let facts = results::facts(&said);
            let replay = done.report.replay.clone();
            let violations = &done.report.violations;
            let page = report::page(&report::Run {
                title,
                replay,
                facts,
                operations: &done.history,
                violations,
            });
            std::fs::write(path, page).with_context(|| path.display().to_string())?;
        }

        println!("{}", done.report);
        println!("{said}");
        Ok(match done.report.verdict() {
            Verdict::Pass => ExitCode::SUCCESS,
            Verdict::Fail | Verdict::Unknown => ExitCode::FAILURE,
        })
    }
}

/// This runs inside the namespaces, so hosts can be made: only disks are left to try.
fn probe() -> anyhow::Result<ExitCode> {
    let dir = tempfile::tempdir()?;
    match Disks::make(dir.path(), [Member::Master(0)]) {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err(error) => Ok(skipped(&Absent(error.to_string()))),
    }
}

/// The machine cannot do it: not a pass.
fn skipped(absent: &Absent) -> ExitCode {
    println!("skipped: {absent}");
    ExitCode::from(super::EXIT_UNAVAILABLE)
}
