//! `saltern drill list|plan|run|report|schedule`. A drill injects faults into a live cluster on
//! purpose, within safety limits called guardrails, and judges whether the cluster met its
//! objectives.
//!
//! `run` exits with 0 if every objective was met, and with 1 if one was missed or could not be
//! determined. It exits with 2 if a guardrail aborted the drill or prevented its start.

mod narrator;
pub(super) mod pages;
mod run;
mod schedule;

use super::{CliError, EXIT_NO_MATCH, GlobalOptions};
use crate::output::Screen;
use saltern_drill::report::{self, Report};
use saltern_drill::scenario::{self, FILE_BYTES_MAX, SHIPPED, Scenario};
use saltern_wire::io::Entropy;
use std::path::PathBuf;
use std::sync::Arc;

/// The exit code when a safety limit aborted a drill (a fault injection test on a live cluster) or
/// prevented its start.
pub(super) const EXIT_GUARDRAIL: u8 = 2;

/// The subcommands of `saltern drill`.
#[derive(Debug, clap::Subcommand)]
pub enum DrillCommand {
    /// List the built-in failure scenarios
    #[command(after_help = "Example:\n  saltern drill list")]
    List,
    /// Show what a scenario would do to this cluster, without running it
    ///
    /// Shows the steps, their predicted effect, and whether the safety checks allow the drill.
    #[command(after_help = "Example:\n  saltern drill plan leader-crash")]
    Plan(run::RunArguments),
    /// Run a failure scenario and report whether the cluster met its objectives
    ///
    /// The drill measures normal operation, injects the faults, undoes them and waits for the
    /// cluster to recover.
    #[command(after_help = "Example:\n  saltern config set drills_allowed true\n  saltern drill \
                            run leader-crash\n\n\
                            Ctrl-C aborts the drill and undoes all faults. If this program dies, \
                            the masters undo them.\n\n\
                            Exit codes:\n  0   every objective was met\n  1   an objective was \
                            missed or could not be measured\n  2   a safety check refused or \
                            aborted the drill")]
    Run(run::RunArguments),
    /// Show the results of earlier drills
    #[command(
        after_help = "Examples:\n  saltern drill report\n  saltern drill report last -o json"
    )]
    Report {
        /// The id of a run, a prefix of the id, or `last` [default: list all runs]
        run: Option<String>,
        /// The directory in which reports are stored [default: ~/.local/state/saltern/drills]
        #[arg(long, value_name = "DIR", env = "SALTERN_DRILL_REPORTS")]
        reports: Option<PathBuf>,
    },
    /// Print a systemd service and timer that run a scenario on a schedule
    #[command(after_help = "Example:\n  saltern drill schedule leader-crash --on-calendar 'Tue \
                            *-*-* 10:00' --confirm 4f1c2a90 --write /etc/systemd/system")]
    Schedule(schedule::ScheduleArguments),
}

/// Runs a `saltern drill` subcommand and returns its exit code.
///
/// Fails if the scenario or the arguments are invalid, the masters cannot be reached, or output or
/// a report cannot be written.
pub async fn run(
    command: DrillCommand,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        DrillCommand::List => {
            screen.show(&pages::scenario_list(&builtin_scenarios()?))?;
            Ok(0)
        }
        DrillCommand::Plan(arguments) => run::run(arguments, true, global, entropy, screen).await,
        DrillCommand::Run(arguments) => run::run(arguments, false, global, entropy, screen).await,
        DrillCommand::Report { run, reports } => show_reports(run.as_deref(), reports, screen),
        DrillCommand::Schedule(arguments) => schedule::run(&arguments, screen),
    }
}

/// Parses the fault injection scenarios that are built into this program.
fn builtin_scenarios() -> Result<Vec<Scenario>, CliError> {
    let parsed = SHIPPED.iter().map(|(name, text)| scenario::parse(&format!("{name}.yaml"), text));
    parsed.collect::<Result<_, _>>().map_err(|error| CliError::Usage(error.to_string()))
}

/// Loads a built-in fault injection scenario by its name, or a scenario file by its path. A path
/// must contain `/` or `.`.
///
/// Fails with `Usage` if the name is unknown or the scenario is invalid, and with `Input` if the
/// file is unreadable or too large.
fn load_scenario(name_or_path: &str) -> Result<Scenario, CliError> {
    let usage = |error: scenario::ScenarioError| CliError::Usage(error.to_string());
    if let Some((name, text)) = SHIPPED.iter().find(|(name, _)| *name == name_or_path) {
        return scenario::parse(&format!("{name}.yaml"), text).map_err(usage);
    }

    let path = PathBuf::from(name_or_path);
    if !name_or_path.contains(['/', '.']) {
        let known: Vec<&str> = SHIPPED.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "unknown drill scenario {name_or_path:?}; use one of {}, or the path of a YAML file",
            known.join(", ")
        );
        return Err(CliError::Usage(message));
    }

    let input_error = |cause: String| CliError::Input { path: path.clone(), cause };
    let length = std::fs::metadata(&path).map_err(|error| input_error(error.to_string()))?.len();
    if length > FILE_BYTES_MAX {
        return Err(input_error(format!(
            "the scenario file's size of {length} bytes exceeds the limit of {FILE_BYTES_MAX}"
        )));
    }

    let text = std::fs::read_to_string(&path).map_err(|error| input_error(error.to_string()))?;
    scenario::parse(name_or_path, &text).map_err(usage)
}

/// Returns the directory for the reports of drills (fault injection tests): `given` if set, else
/// `saltern/drills` under `$XDG_STATE_HOME` or `~/.local/state`.
///
/// Fails with `Usage` if none of these is available.
fn reports_dir(given: Option<PathBuf>) -> Result<PathBuf, CliError> {
    let from_home = || {
        let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        state.or_else(|| {
            std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/state"))
        })
    };

    given.or_else(|| from_home().map(|state| state.join("saltern/drills"))).ok_or_else(|| {
        CliError::Usage(
            "cannot choose a directory for drill reports because HOME is not set; pass --reports \
             DIR"
            .into(),
        )
    })
}

/// Prints the stored report of the drill (fault injection test) that `selector` names, which is a
/// prefix of its id or `last`. Without a selector, lists all stored drills. `reports` overrides
/// the default directory.
///
/// Returns the exit code of the drill's verdict, 2 if no drill matches, or 0 for the list.
fn show_reports(
    selector: Option<&str>,
    reports: Option<PathBuf>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let dir = reports_dir(reports)?;
    let mut runs = report::read_all(&dir);
    let Some(selector) = selector else {
        if runs.is_empty() {
            screen.note(&format!("No drill reports found in {}.", dir.display()))?;
        }
        screen.show(&pages::run_list(&runs))?;
        return Ok(0);
    };

    let index = match selector {
        "last" => runs.len().checked_sub(1),
        prefix => runs.iter().position(|(_, report)| report.drill.starts_with(prefix)),
    };

    let Some(index) = index else {
        screen.error(&format!(
            "drill run {selector:?} not found in {}; list the runs with `saltern drill report`",
            dir.display()
        ))?;
        return Ok(EXIT_NO_MATCH);
    };

    let (path, report): (PathBuf, Report) = runs.swap_remove(index);
    let code = report.findings.verdict.exit_code();
    screen.show(&pages::DrillReportOutput(report))?;
    screen.note(&format!("HTML report: {}", path.join("report.html").display()))?;
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_found_by_name_or_by_path() {
        assert_eq!(load_scenario("leader-crash").expect("shipped").id, "leader-crash");
        let unknown = load_scenario("leader-crush").expect_err("there is none").to_string();
        assert!(unknown.contains("leader-crush") && unknown.contains("stampede"), "{unknown}");

        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("mine.yaml").display().to_string();
        assert!(load_scenario(&path).expect_err("not there").to_string().contains("mine.yaml"));

        std::fs::write(&path, "id: mine\ntitel: x\n").expect("written");
        let wrong = load_scenario(&path).expect_err("wrong");
        assert_eq!(wrong.exit_code(), super::super::EXIT_USAGE);
        assert!(
            wrong.to_string().contains("mine.yaml:2: ") && wrong.to_string().contains("titel"),
            "{wrong}"
        );
    }
}
