//! `saltern-jepsen judge`: checks a saved history again and writes reports about it.
//!
//! The checkers are pure, so an old history can be checked with newer checkers. Anyone can also
//! edit a history by hand to see whether the checkers notice.

use crate::check::{Verdict, check};
use crate::report::{self, results};
use anyhow::Context;
use clap::Args;
use saltern_history::{Operation, edn};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct JudgeArgs {
    /// History file to check: JSON lines, or EDN if the name ends in `.edn`
    history: PathBuf,
    /// File with the output of the original run. It supplies details for the report and the
    /// summary, and its verdict is used there if it is worse
    #[arg(long, value_name = "FILE")]
    run: Option<PathBuf>,
    /// Write an HTML report to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Write the history to this file in Jepsen's EDN format
    #[arg(long, value_name = "FILE")]
    edn: Option<PathBuf>,
    /// Write a one-line JSON summary to this file, for `saltern-jepsen results`
    #[arg(long, value_name = "FILE")]
    summary: Option<PathBuf>,
}

impl JudgeArgs {
    /// Checks the history, writes the requested files, and prints the violations. Returns the exit
    /// code for the verdict.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let operations = self.read()?;
        let violations = check(&operations);

        // The summary of the original run is optional. It adds details such as the seed to the
        // outputs.
        let run_output = self.run.as_deref().map(read_run_summary).transpose()?.unwrap_or_default();

        // EDN is the history format of Jepsen's own tools.
        if let Some(path) = &self.edn {
            write(path, &edn::write(&operations)?)?;
        }

        if let Some(path) = &self.report {
            let facts = results::facts(&run_output);
            let title = results::title(&run_output);
            let replay = results::replay(&run_output, &self.history);
            let run = report::Run {
                title,
                replay,
                facts,
                operations: &operations,
                violations: &violations,
            };
            write(path, &report::page(&run))?;
        }

        if let Some(path) = &self.summary {
            write(path, &format!("{}\n", results::summary(&run_output, &operations, &violations)))?;
        }

        for violation in &violations {
            println!("VIOLATION {violation}");
        }

        let verdict = Verdict::of(&violations);
        println!("{} operations: {verdict:?}", operations.len());
        Ok(super::exit_code_for(verdict))
    }

    fn read(&self) -> anyhow::Result<Vec<Operation>> {
        let name = || self.history.display().to_string();
        let text = std::fs::read_to_string(&self.history).with_context(name)?;
        if self.history.extension().is_some_and(|extension| extension == "edn") {
            return edn::read(&text).with_context(name);
        }
        saltern_history::read(&text).with_context(name)
    }
}

/// Reads the saved output of a run and returns its summary, which is the last line that is a JSON
/// object.
fn read_run_summary(path: &Path) -> anyhow::Result<serde_json::Value> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let line = text.lines().rev().find_map(|line| {
        serde_json::from_str::<serde_json::Value>(line).ok().filter(serde_json::Value::is_object)
    });
    line.with_context(|| {
        format!("{} has no line of JSON: is it what `saltern-jepsen real` printed?", path.display())
    })
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::results::ResultsArgs;
    use saltern_history::Op;
    use std::collections::{BTreeMap, BTreeSet};

    fn history() -> Vec<Operation> {
        let at = |process: &str, op: Op, begun_ns: u64| {
            let ended_ns = begun_ns as i64 + 10;
            Operation {
                process: process.into(),
                op,
                ok: true,
                revision: begun_ns,
                begun_ns,
                ended_ns,
            }
        };

        let victims = BTreeSet::from(["m1".to_owned()]);
        let keys = || Op::FinalKeys { keys: BTreeMap::new() };
        vec![
            at("nemesis", Op::Phase { phase: "faults".into() }, 1),
            at("nemesis", Op::Strike { strike: "kill m1".into(), victims }, 20),
            at("writer", Op::SetRegister { register: "r".into(), value: 1 }, 40),
            at("m1", keys(), 60),
            at("m2", keys(), 60),
        ]
    }

    /// Saves the history `lines` in `dir` and runs `judge` on it with all outputs enabled. Returns
    /// the JSON summary and whether the history passed.
    ///
    /// Fails if the EDN export gets a different verdict, or if the other outputs are wrong.
    fn run_judge(dir: &Path, lines: &[u8]) -> anyhow::Result<(String, bool)> {
        let path = |name: &str| dir.join(name);
        std::fs::write(path("h.jsonl"), lines)?;

        // Fake the output of a run: free text, then a JSON summary that names the mix (test
        // scenario).
        std::fs::write(
            path("run.out"),
            "some words\n{\"mix\": \"kills\", \"verdict\": \"pass\", \"seed\": 3}\n",
        )?;

        let judge_json = JudgeArgs {
            history: path("h.jsonl"),
            run: Some(path("run.out")),
            report: Some(path("h.html")),
            edn: Some(path("h.edn")),
            summary: Some(path("h.json")),
        };

        let code = judge_json.run()?;

        // The exported EDN must get the same verdict, and the other outputs must be usable.
        let judge_edn =
            JudgeArgs { history: path("h.edn"), run: None, report: None, edn: None, summary: None };
        anyhow::ensure!(
            judge_edn.run()? == code,
            "the EDN export of the history got a different verdict"
        );
        anyhow::ensure!(
            ResultsArgs { dir: dir.into() }.run()? == ExitCode::FAILURE,
            "`results` must fail, because a single run does not measure all limits"
        );
        anyhow::ensure!(
            std::fs::read_to_string(path("h.html"))?.contains("real: kills"),
            "the HTML report lacks its title"
        );
        Ok((std::fs::read_to_string(path("h.json"))?, code == ExitCode::SUCCESS))
    }

    #[test]
    fn a_history_gets_a_verdict_a_report_and_a_summary() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let (summary, passed) = run_judge(dir.path(), &saltern_history::to_bytes(&history()))?;
        assert!(
            passed
                && summary.contains("\"mix\":\"kills\"")
                && summary.contains("\"verdict\":\"pass\""),
            "{summary}"
        );

        let mut diverged = history();
        diverged[3].op =
            Op::FinalKeys { keys: BTreeMap::from([("a".to_owned(), "pending".to_owned())]) };
        let (summary, passed) = run_judge(dir.path(), &saltern_history::to_bytes(&diverged))?;
        assert!(!passed && summary.contains("\"verdict\":\"fail\""), "{summary}");
        Ok(())
    }

    #[test]
    fn an_invalid_history_is_rejected_with_its_file_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let refused = run_judge(dir.path(), b"{\"f\": \"nonsense\"}").expect_err("no history");
        assert!(format!("{refused:#}").contains("h.jsonl"), "{refused:#}");
    }
}
