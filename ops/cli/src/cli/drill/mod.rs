//! `saltern drill list|plan|run|report|schedule`: faults on purpose, with guardrails and a verdict.
//!
//! Exit codes of `run`: 0 every objective was met, 1 one was missed (or it could not be found out),
//! 2 a guardrail broke it off or would not let it begin.

mod run;
mod schedule;
pub(super) mod shown;
mod voice;

use super::{CliError, Global};
use crate::output::Screen;
use saltern_drill::report::{self, Report};
use saltern_drill::scenario::{self, FILE_BYTES_MAX, SHIPPED, Scenario};
use saltern_wire::io::Entropy;
use std::path::PathBuf;
use std::sync::Arc;

/// A guardrail broke the drill off, or would not let it begin.
pub(super) const EXIT_GUARDRAIL: u8 = 2;

/// Verbs over drills.
#[derive(Debug, clap::Subcommand)]
pub enum DrillCommand {
    /// Show the scenarios that there are
    #[command(after_help = "Example:\n  saltern drill list")]
    List,
    /// Say what a scenario would do to this cluster now, whether it may, and what the forecast is.
    /// Changes nothing
    #[command(after_help = "Example:\n  saltern drill plan leader-crash")]
    Plan(run::RunArguments),
    /// Run a scenario: steady state, faults, undo, recovery, verdict
    #[command(after_help = "Example:\n  saltern config set drills_allowed true\n  saltern drill \
                            run leader-crash\n\n\
                            Ctrl-C breaks it off: everything is undone first. \
                            Should this program die, the masters undo it by themselves.\n\n\
                            Exit codes:\n  0   every objective was met\n  1   one was missed, \
                            or it could not be found out\n  2   broken off by a guardrail")]
    Run(run::RunArguments),
    /// Show what came of earlier runs
    #[command(
        after_help = "Example:\n  saltern drill report\n  saltern drill report latest -o json"
    )]
    Report {
        /// A run's id or the beginning of it, or `latest`; all of them in a table without
        run: Option<String>,
        /// Where reports are kept
        #[arg(long, value_name = "DIR", env = "SALTERN_DRILL_REPORTS")]
        reports: Option<PathBuf>,
    },
    /// Print the systemd units of a game day: a service that runs a scenario, and a timer
    #[command(after_help = "Example:\n  saltern drill schedule leader-crash --on-calendar 'Tue \
                            *-*-* 10:00' --confirm 4f1c2a90 --write /etc/systemd/system")]
    Schedule(schedule::ScheduleArguments),
}

/// Carries out a verb.
pub async fn run(
    command: DrillCommand,
    global: &Global,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        DrillCommand::List => {
            screen.show(&shown::Listed(shipped()?))?;
            Ok(0)
        }
        DrillCommand::Plan(arguments) => run::run(arguments, true, global, entropy, screen).await,
        DrillCommand::Run(arguments) => run::run(arguments, false, global, entropy, screen).await,
        DrillCommand::Report { run, reports } => show_reports(run.as_deref(), reports, screen),
        DrillCommand::Schedule(arguments) => schedule::run(&arguments, screen),
    }
}

fn shipped() -> Result<Vec<Scenario>, CliError> {
    let parsed = SHIPPED.iter().map(|(name, text)| scenario::parse(&format!("{name}.yaml"), text));
    parsed.collect::<Result<_, _>>().map_err(|error| CliError::Usage(error.to_string()))
}

/// A scenario by its name, or out of a file.
fn load(wanted: &str) -> Result<Scenario, CliError> {
    let usage = |error: scenario::ScenarioError| CliError::Usage(error.to_string());
    if let Some((name, text)) = SHIPPED.iter().find(|(name, _)| *name == wanted) {
        return scenario::parse(&format!("{name}.yaml"), text).map_err(usage);
    }

    let path = PathBuf::from(wanted);
    if !wanted.contains(['/', '.']) {
        let known: Vec<&str> = SHIPPED.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "there is no scenario {wanted:?}; there are {}, and files by their path",
            known.join(", ")
        );
        return Err(CliError::Usage(message));
    }

    let refuse = |cause: String| CliError::Input { path: path.clone(), cause };
    let length = std::fs::metadata(&path).map_err(|error| refuse(error.to_string()))?.len();
    if length > FILE_BYTES_MAX {
        return Err(refuse(format!(
            "it has {length} bytes, a scenario has at most {FILE_BYTES_MAX}"
        )));
    }

    let text = std::fs::read_to_string(&path).map_err(|error| refuse(error.to_string()))?;
    scenario::parse(wanted, &text).map_err(usage)
}

/// Where reports are kept, unless the operator names a directory.
fn reports_dir(given: Option<PathBuf>) -> Result<PathBuf, CliError> {
    let from_home = || {
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        state.or_else(|| {
            std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/state"))
        })
    };

    given.or_else(|| from_home().map(|state| state.join("saltern/drills"))).ok_or_else(|| {
        CliError::Usage(
            "there is no HOME to keep reports in: name a directory with --reports DIR".into(),
        )
    })
}

fn show_reports(
    wanted: Option<&str>,
    reports: Option<PathBuf>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let dir = reports_dir(reports)?;
    let mut found = report::all(&dir);
    let Some(wanted) = wanted else {
        if found.is_empty() {
            screen.note(&format!("no run is kept in {}", dir.display()))?;
        }
        screen.show(&shown::Runs(found))?;
        return Ok(0);
    };

    let place = match wanted {
        "latest" => found.len().checked_sub(1),
        beginning => found.iter().position(|(_, report)| report.drill.starts_with(beginning)),
    };

    let Some(place) = place else {
        screen.error(&format!(
            "no run {wanted:?} is kept in {}: see `saltern drill report`",
            dir.display()
        ))?;
        return Ok(1);
    };

    let (path, report): (PathBuf, Report) = found.swap_remove(place);
    let code = report.findings.verdict.exit_code();
    screen.show(&shown::Shown(report))?;
    screen.note(&format!("The page: {}", path.join("report.html").display()))?;
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_found_by_name_or_by_path() {
        assert_eq!(load("leader-crash").expect("shipped").id, "leader-crash");
        let unknown = load("leader-crush").expect_err("there is none").to_string();
        assert!(unknown.contains("leader-crush") && unknown.contains("stampede"), "{unknown}");

        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("mine.yaml").display().to_string();
        assert!(load(&path).expect_err("not there").to_string().contains("mine.yaml"));

        std::fs::write(&path, "id: mine\ntitel: x\n").expect("written");
        let wrong = load(&path).expect_err("wrong");
        assert_eq!(wrong.exit_code(), super::super::EXIT_USAGE);
        assert!(
            wrong.to_string().contains("mine.yaml:2: ") && wrong.to_string().contains("titel"),
            "{wrong}"
        );
    }
}
