//! `saltern-jepsen results`: combines the results of many runs into the tables of RESULTS.md. It
//! exits with 0 only if no run had a violation and every limit in [`crate::report::limits`] was
//! measured and met.

use crate::report::results::CampaignResults;
use anyhow::Context;
use clap::Args;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Args)]
pub(crate) struct ResultsArgs {
    /// Directory of a test campaign, with one `.json` file for each run on real processes and the
    /// simulation's logs (`sim*.log`, `planted*.log`)
    pub(crate) dir: PathBuf,
}

impl ResultsArgs {
    /// Reads all result files of a test campaign (a series of runs) and prints the tables of
    /// RESULTS.md. Returns a failure code unless all runs passed and all measured outages are
    /// within their limits.
    pub(crate) fn run(&self) -> anyhow::Result<ExitCode> {
        let name = || self.dir.display().to_string();
        let mut results = CampaignResults::default();
        let mut paths: Vec<PathBuf> = Vec::new();
        for entry in std::fs::read_dir(&self.dir).with_context(name)? {
            paths.push(entry.with_context(name)?.path());
        }

        paths.sort();
        for path in paths {
            let extension =
                path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
            if !matches!(extension, "json" | "log") {
                continue;
            }

            let text =
                std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
            let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();

            // A JSON file summarizes a run on real processes. The logs come from the simulator, and
            // from runs with planted bugs, which test the checkers.
            match extension {
                "json" => results.add_run(&text).with_context(|| path.display().to_string())?,
                _ if stem.starts_with("sim") => results.add_simulation(&text),
                _ if stem.starts_with("planted") => results.add_planted(&text),
                _ => {}
            }
        }

        println!("{results}");
        Ok(if results.passes() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
