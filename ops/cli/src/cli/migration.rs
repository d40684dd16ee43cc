//! `saltern migrate assess` and `saltern files test`: commands that examine a state tree on this
//! machine.
//!
//! Neither contacts a master. Both run `saltern-minion`, which contains the state engine, as a
//! child process and format its JSON output.

use super::{CliError, EXIT_INTERNAL, EXIT_NO_MATCH, installation};
use crate::output::style::{BAD, HEAD, TEXT, WARN, paint, sanitize};
use crate::output::table::Table;
use crate::output::{Printable, Screen, document};
use saltern_drill::markup::escape_xml;
use saltern_salt_config::version;
use saltern_wire::migration::{Assessment, FindingKind, TestCase};
use saltern_wire::{Decoder, Value};
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::process::Command;

/// The arguments of `saltern migrate assess`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern migrate assess --salt-config /etc/salt --grains grains.json
  saltern migrate assess /srv/salt --pillar-root /srv/pillar
  saltern migrate assess /srv/salt /srv/formulas/nginx --grains grains.json --against-salt

Exit codes:
  0   every host will behave as it does under Salt, with the bridge where the report says so
  1   a host will not or could not be assessed, or a feature of the installation is lost
  2   the tree has no SLS files")]
pub struct AssessArguments {
    /// The directories of the state tree, as in file_roots
    #[arg(value_name = "TREE", required_unless_present = "salt_config")]
    file_root: Vec<PathBuf>,
    /// Assess the whole installation that Salt's configuration directory describes: its keys, and
    /// all environments of its directories and git remotes
    #[arg(long, value_name = "DIR", conflicts_with_all = ["file_root", "pillar_root"])]
    salt_config: Option<PathBuf>,
    #[command(flatten)]
    site: RenderOptions,
    /// A file with the grains of the hosts to assess, as printed by Salt's
    /// `grains.items --static --out=json` [default: this machine]
    #[arg(long, value_name = "FILE")]
    grains: Option<PathBuf>,
    /// The environment that the directories belong to, if the top file has environments other than
    /// base. With --salt-config, the only environment to assess
    #[arg(long = "env", value_name = "NAME")]
    saltenv: Option<String>,
    /// The release of Salt that you run, such as 3006 [default: with --salt-config, the one on this
    /// machine; otherwise the oldest in --grains]
    #[arg(long, value_name = "VERSION", value_parser = version::parse)]
    salt_version: Option<u64>,
    /// Also render each host's files with stock Salt and compare. This runs the tree's Python code,
    /// the commands in its templates and the external pillars on this machine
    #[arg(long)]
    against_salt: bool,
    /// Also exit with 1 if a host has a warning, or an orchestration would be refused
    #[arg(long)]
    strict: bool,
}

/// The arguments of `saltern files test`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
States are applied to a temporary copy of this machine's files. This requires root.

Examples:
  saltern files test --render-only
  saltern files test nginx --file-root /srv/salt --junit report.xml

Exit codes:
  0   no test failed
  1   a test failed
  2   no tests were found")]
pub struct TestArguments {
    /// The SLS names whose tests to run [default: all]
    sls: Vec<String>,
    /// A directory of the state tree; may be repeated
    #[arg(long, value_name = "DIR", default_value = ".")]
    file_root: Vec<PathBuf>,
    #[command(flatten)]
    site: RenderOptions,
    /// Only render the states; do not apply or check them
    #[arg(long)]
    render_only: bool,
    /// Apply the states directly to this machine; use this only in a disposable container or VM
    #[arg(long, conflicts_with = "render_only")]
    here: bool,
    /// Also write the results to this file, as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// Options that give the pillar and the minion configuration for rendering a state tree.
#[derive(Debug, clap::Args)]
pub struct RenderOptions {
    /// A directory of the pillar tree; may be repeated
    #[arg(long, value_name = "DIR")]
    pillar_root: Vec<PathBuf>,
    /// A minion configuration file, for settings such as salt_python and nodegroups [default: this
    /// machine's]
    #[arg(long, value_name = "FILE")]
    minion_config: Option<PathBuf>,
}

/// Runs `saltern migrate assess`, which reports whether each host will behave as it does under
/// Salt.
///
/// Returns the exit code: 0 if they all will, 1 if not, and `EXIT_NO_MATCH` if there is no SLS.
/// If `saltern-minion` exits with an error, returns that exit code.
///
/// Fails if a directory is unreadable, `saltern-minion` cannot be run, or output cannot be written.
pub async fn assess(arguments: AssessArguments, screen: &mut Screen) -> Result<u8, CliError> {
    let task = if arguments.against_salt { "assess-against-salt" } else { "assess" };
    let mut command = arguments.site.command(task, &arguments.file_root)?;
    command.args(arguments.grains.iter().flat_map(|path| ["--grains".as_ref(), path.as_os_str()]));
    command.args(arguments.saltenv.iter().map(|name| format!("--saltenv={name}")));

    let installed = || arguments.salt_config.as_ref().and_then(|_| version::installed());
    let release = arguments.salt_version.or_else(|| installed().map(|salt| salt.release));
    command.args(release.map(|release| format!("--salt-version={release}")));

    // The copies of git remotes must exist until the assessment is done.
    let scratch = tempfile::tempdir()?;
    if let Some(dir) = &arguments.salt_config {
        command.arg("--salt-config").arg(dir);
        if let Some(served) = installation::read_master(dir, release, scratch.path())? {
            let path = scratch.path().join("served.json");
            std::fs::write(&path, document(&served).to_string())?;
            command.arg("--served").arg(path);
        }
    }

    let assessment: Assessment = match run_and_parse(command).await? {
        Ok(assessment) => assessment,
        Err(code) => return Ok(code),
    };

    let is_installation = arguments.salt_config.is_some();
    if assessment.sls == 0 && (!is_installation || assessment.ready) {
        screen.error(
            "no SLS files found in the state tree; pass the directories that are listed in Salt's \
             file_roots, or Salt's configuration with --salt-config",
        )?;
        return Ok(EXIT_NO_MATCH);
    }
    if !assessment.ready && !is_installation && arguments.site.pillar_root.is_empty() {
        screen.warn(
            "the tree was assessed with an empty pillar, which may cause failures; pass the pillar \
             directory with --pillar-root",
        )?;
    }

    screen.show(&assessment)?;

    let mut of_hosts = assessment.hosts.values().flat_map(|host| &host.findings);
    let has_warnings = of_hosts.any(|finding| finding.kind == FindingKind::Warning)
        || assessment.orchestrations.iter().any(|finding| finding.kind == FindingKind::Refused);
    if assessment.ready && arguments.strict && has_warnings {
        screen.error("--strict allows no warnings and no refused orchestrations; fix them")?;
        return Ok(1);
    }
    Ok((!assessment.ready).into())
}

/// Runs `saltern files test`, which runs the tests in a state tree and prints their results.
///
/// Returns the exit code: 0 if no test failed, 1 if any did, and `EXIT_NO_MATCH` if there are no
/// tests. If `saltern-minion` exits with an error, returns that exit code.
///
/// Fails if a directory is unreadable, `saltern-minion` cannot be run, or the output or the JUnit
/// file cannot be written.
pub async fn test(arguments: TestArguments, screen: &mut Screen) -> Result<u8, CliError> {
    let TestArguments { sls, file_root, site: render_options, render_only, here, junit } =
        arguments;

    // The tests only render the states, apply them to this host, or apply them to a temporary
    // overlay of its root file system.
    let task = match (render_only, here) {
        (true, _) => "test-rendering",
        (false, true) => "test-here",
        (false, false) => "test-throwaway",
    };

    // `saltern-minion` runs the tests. If it fails, it has already printed the reason.
    let mut command = render_options.command(task, &file_root)?;
    command.arg("--").args(sls);
    let cases = match run_and_parse(command).await? {
        Ok(cases) => StateTestResults(cases),
        Err(code) => return Ok(code),
    };

    if cases.0.is_empty() {
        screen.error(
            "no state tests found; create NAME.test.yaml next to NAME.sls, or pass the state tree \
             with --file-root",
        )?;
        return Ok(EXIT_NO_MATCH);
    }

    screen.show(&cases)?;
    if let Some(path) = junit {
        let with_path = |error| std::io::Error::other(format!("{}: {error}", path.display()));
        std::fs::write(&path, cases.to_junit_xml()).map_err(with_path)?;
    }

    Ok((count_with_result(&cases.0, Some(false)) > 0).into())
}

/// Returns the path of `saltern-minion` if it is in the same directory as this executable.
/// Otherwise returns the bare name, to be looked up in `PATH`.
pub fn minion_program() -> PathBuf {
    let name = PathBuf::from("saltern-minion");
    let beside = std::env::current_exe().ok().and_then(|exe| Some(exe.parent()?.join(&name)));
    beside.filter(|path| path.is_file()).unwrap_or(name)
}

impl RenderOptions {
    /// Builds the command `saltern-minion tree TASK` for the state tree in the `file_root`
    /// directories.
    ///
    /// Fails with `Input` if a state or pillar directory cannot be read.
    fn command(&self, task: &str, file_root: &[PathBuf]) -> Result<Command, CliError> {
        let mut command = Command::new(minion_program());
        command.args(["tree", task]).stdin(Stdio::null()).stdout(Stdio::piped());
        command.args(
            self.minion_config.iter().flat_map(|path| ["--config".as_ref(), path.as_os_str()]),
        );

        for (flag, dirs) in [("--file-root", file_root), ("--pillar-root", &self.pillar_root)] {
            for path in dirs {
                std::fs::read_dir(path).map_err(|error| CliError::Input {
                    path: path.clone(),
                    cause: error.to_string(),
                })?;
                command.arg(flag).arg(path);
            }
        }

        Ok(command)
    }
}

/// Runs `command`, an invocation of `saltern-minion`, and parses its standard output as JSON.
///
/// Returns `Ok(Err(exit_code))` if the program exits with an error and without output. It has then
/// already printed the reason to standard error.
///
/// Fails with `Input` if the program cannot be started or its output cannot be parsed.
pub(super) async fn run_and_parse<T: DeserializeOwned>(
    mut command: Command,
) -> Result<Result<T, u8>, CliError> {
    let unusable = |error: &dyn std::error::Error| CliError::Input {
        path: minion_program(),
        cause: format!(
            "{error}; this command needs the package saltern-minion in the same version as \
             `saltern`, but not its service"
        ),
    };

    let output = async { command.spawn()?.wait_with_output().await }
        .await
        .map_err(|error| unusable(&error))?;
    if !output.status.success() && output.stdout.is_empty() {
        let code = output.status.code().and_then(|code| u8::try_from(code).ok());
        return Ok(Err(code.unwrap_or(EXIT_INTERNAL)));
    }

    Decoder::ANSWER.json(&output.stdout).map(Ok).map_err(|error| unusable(&error))
}

/// The results of state tests, with the cases of each test file next to each other.
struct StateTestResults(Vec<TestCase>);

/// Counts the cases with the given result: `Some(true)` is passed, `Some(false)` is failed and
/// `None` is skipped.
fn count_with_result(cases: &[TestCase], result: Option<bool>) -> usize {
    cases.iter().filter(|case| case.result == result).count()
}

fn result_label(case: &TestCase) -> &'static str {
    case.result.map_or("skipped", |passed| if passed { "ok" } else { "FAILED" })
}

impl StateTestResults {
    /// Renders the results as JUnit XML, with one test suite for each test file.
    fn to_junit_xml(&self) -> String {
        let escape = |text: &str| {
            text.lines().map(|line| escape_xml(&sanitize(line))).collect::<Vec<_>>().join("&#10;")
        };

        let mut text = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n");
        for cases in self.0.chunk_by(|a, b| a.file == b.file) {
            let file = escape(&cases[0].file);
            let tests = cases.len();
            let failures = count_with_result(cases, Some(false));
            let skipped = count_with_result(cases, None);
            text += &format!(
                "  <testsuite name=\"{file}\" tests=\"{tests}\" failures=\"{failures}\" \
                 skipped=\"{skipped}\">\n"
            );

            for case in cases {
                let body = match case.result {
                    Some(true) => String::new(),
                    Some(false) => format!("<failure message=\"{}\"/>", escape(&case.comment)),
                    None => format!("<skipped message=\"{}\"/>", escape(&case.comment)),
                };
                text += &format!(
                    "    <testcase classname=\"{file}\" name=\"{}\">{body}</testcase>\n",
                    escape(&case.name)
                );
            }

            text += "  </testsuite>\n";
        }

        text + "</testsuites>\n"
    }
}

impl Printable for StateTestResults {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for cases in self.0.chunk_by(|a, b| a.file == b.file) {
            text += &format!("{}\n", paint(HEAD, &sanitize(&cases[0].file)));
            for case in cases {
                let style = case.result.map_or(WARN, |passed| if passed { TEXT } else { BAD });
                text += &format!(
                    "  {} {}\n",
                    paint(style, &format!("{:<7}", result_label(case))),
                    sanitize(&case.name)
                );

                // Skipped cases are listed without their comment.
                if case.result.is_some() {
                    for line in case.comment.lines() {
                        text += &format!("{:12}{}\n", "", sanitize(line));
                    }
                }
            }
        }

        let [passed, failed, skipped] =
            [Some(true), Some(false), None].map(|result| count_with_result(&self.0, result));
        format!("{text}\n{passed} passed, {failed} failed, {skipped} skipped\n")
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["FILE", "EXPECTED", "RESULT", "COMMENT"]);
        for case in &self.0 {
            table.row([
                case.file.clone(),
                case.name.clone(),
                result_label(case).into(),
                case.comment.clone(),
            ]);
        }
        table
    }
}
