//! `saltern assess` and `saltern state test`. They ask no master: `saltern-minion`, which has the
//! state engine, does the work.

use super::{CliError, EXIT_INTERNAL, EXIT_NO_MATCH};
use crate::output::style::{BAD, HEAD, TEXT, WARN, clean, paint};
use crate::output::table::Table;
use crate::output::{Page, Screen, document};
use saltern_lab::markup::escape_xml;
use saltern_wire::Value;
use saltern_wire::migration::{Assessment, FindingKind, TestCase};
use serde::de::DeserializeOwned;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::process::Command;

/// What `assess` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern assess /srv/salt --pillar-root /srv/pillar
  saltern assess /srv/salt /srv/formulas/nginx --grains grains.json --against-salt

Exit codes: 0 switch, 1 something is refused, differs or could not be judged, 2 the tree has no SLS")]
pub struct AssessArguments {
    /// The directories of the state tree, as in file_roots
    #[arg(value_name = "TREE", required = true)]
    file_root: Vec<PathBuf>,
    #[command(flatten)]
    site: Site,
    /// The minions to render for: what Salt's `grains.items --static --out=json` prints [default:
    /// this machine]
    #[arg(long, value_name = "FILE")]
    grains: Option<PathBuf>,
    /// The environment that the directories are, where the top file has others than base
    #[arg(long, value_name = "NAME")]
    saltenv: Option<String>,
    /// Have stock Salt render each SLS too. Runs the tree's Python, and the commands in its
    /// templates, on this machine
    #[arg(long)]
    against_salt: bool,
}

/// Verbs over a state tree on this machine.
#[derive(Debug, clap::Subcommand)]
pub enum StateCommand {
    /// Run the tests that stand beside states, as NAME.test.yaml
    #[command(after_help = "\
States are applied on a throwaway copy of this machine's files, which needs root.

Examples:
  saltern state test --render-only
  saltern state test nginx --file-root /srv/salt --junit report.xml

Exit codes: 0 nothing failed, 1 something failed, 2 there is no test")]
    Test {
        /// The SLS whose tests are to run [default: all]
        sls: Vec<String>,
        /// A directory of the state tree; may be repeated
        #[arg(long, value_name = "DIR", default_value = ".")]
        file_root: Vec<PathBuf>,
        #[command(flatten)]
        site: Site,
        /// Apply and check nothing
        #[arg(long)]
        render_only: bool,
        /// Apply to this machine itself: for a container or a VM that is thrown away
        #[arg(long, conflicts_with = "render_only")]
        here: bool,
        /// Write the results to this file too, as JUnit XML
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
    },
}

/// What a tree is rendered with.
#[derive(Debug, clap::Args)]
pub struct Site {
    /// A directory of the pillar tree; may be repeated
    #[arg(long, value_name = "DIR")]
    pillar_root: Vec<PathBuf>,
    /// A minion's configuration, for salt_python, nodegroups and the like [default: that of this
    /// machine]
    #[arg(long, value_name = "FILE")]
    minion_config: Option<PathBuf>,
}

/// Carries out `assess`.
pub async fn assess(arguments: AssessArguments, screen: &mut Screen) -> Result<u8, CliError> {
    let task = if arguments.against_salt { "assess-against-salt" } else { "assess" };
    let mut command = arguments.site.command(task, &arguments.file_root)?;
    command.args(arguments.grains.iter().flat_map(|path| ["--grains".as_ref(), path.as_os_str()]));
    command.args(arguments.saltenv.iter().map(|name| format!("--saltenv={name}")));
    let assessment: Assessment = match answer(command).await? {
        Ok(assessment) => assessment,
        Err(code) => return Ok(code),
    };
    if assessment.sls == 0 {
        screen.error("the tree has no SLS: name the directories that file_roots names")?;
        return Ok(EXIT_NO_MATCH);
    }
    if !assessment.ready && arguments.site.pillar_root.is_empty() {
        screen.warn("the pillar is empty: --pillar-root names its directory")?;
    }

    screen.show(&assessment)?;
    Ok((!assessment.ready).into())
}

/// Carries out a verb of `state`.
pub async fn state(command: StateCommand, screen: &mut Screen) -> Result<u8, CliError> {
    let StateCommand::Test { sls, file_root, site, render_only, here, junit } = command;
    let task = match (render_only, here) {
        (true, _) => "test-rendering",
        (false, true) => "test-here",
        (false, false) => "test-throwaway",
    };
    let mut command = site.command(task, &file_root)?;
    command.arg("--").args(sls);
    let cases = match answer(command).await? {
        Ok(cases) => Cases(cases),
        Err(code) => return Ok(code),
    };

    if cases.0.is_empty() {
        screen.error(
            "the tree has no test: put NAME.test.yaml beside NAME.sls, or see --file-root",
        )?;
        return Ok(EXIT_NO_MATCH);
    }

    screen.show(&cases)?;
    if let Some(path) = junit {
        let named = |error| std::io::Error::other(format!("{}: {error}", path.display()));
        std::fs::write(&path, cases.junit()).map_err(named)?;
    }

    Ok((count(&cases.0, Some(false)) > 0).into())
}

/// The minion's program: beside this one, or wherever the shell would find it.
pub fn minion_program() -> PathBuf {
    let name = PathBuf::from("saltern-minion");
    let beside = std::env::current_exe().ok().and_then(|exe| Some(exe.parent()?.join(&name)));
    beside.filter(|path| path.is_file()).unwrap_or(name)
}

impl Site {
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

/// What the minion's program prints, or its exit code: then it has said on stderr what is wrong.
async fn answer<T: DeserializeOwned>(mut command: Command) -> Result<Result<T, u8>, CliError> {
    let unusable = |error: &dyn std::error::Error| CliError::Input {
        path: minion_program(),
        cause: format!("{error}; this needs the package saltern-minion, in the same version"),
    };

    let output = async { command.spawn()?.wait_with_output().await }
        .await
        .map_err(|error| unusable(&error))?;
    if !output.status.success() {
        return Ok(Err(output
            .status
            .code()
            .and_then(|code| u8::try_from(code).ok())
            .unwrap_or(EXIT_INTERNAL)));
    }

    serde_json::from_slice(&output.stdout).map(Ok).map_err(|error| unusable(&error))
}

impl Page for Assessment {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let whom = if let [id] = &self.minions[..] {
            clean(id)
        } else {
            format!("{} minions", self.minions.len())
        };

        let mut text =
            format!("{} SLS, rendered for {whom}\n\n{}\n", self.sls, paint(HEAD, "Built in"));
        for (function, places) in &self.native {
            let more = if places.len() > 1 {
                format!(" and {} more", places.len() - 1)
            } else {
                String::new()
            };
            text += &format!(
                "  {function:<26} {}{more}\n",
                clean(places.first().map_or("", String::as_str))
            );
        }

        // The gravest stand next to the verdict.
        for findings in self.findings.chunk_by(|a, b| a.kind == b.kind).rev() {
            text += &format!("\n{}\n", paint(HEAD, heading(findings[0].kind)));
            text.extend(findings.iter().map(|found| {
                clean(&format!("  {}:{}: {}", found.file, found.line, found.message)) + "\n"
            }));
        }

        text.extend(
            self.same_as_salt
                .map(|same| format!("\nStock Salt gives the same data in {same} renderings.\n")),
        );
        format!("{text}\n{}\n", paint(if self.ready { TEXT } else { BAD }, &self.verdict))
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KIND", "PLACE", "WHAT"]);
        for found in &self.findings {
            table.row([
                heading(found.kind).into(),
                format!("{}:{}", found.file, found.line),
                found.message.clone(),
            ]);
        }
        table
    }
}

fn heading(kind: FindingKind) -> &'static str {
    match kind {
        FindingKind::Refused => "Refused",
        FindingKind::Mismatch => "Stock Salt renders other data",
        FindingKind::Unknown => "Could not be judged here",
        FindingKind::Bridge => "Needs the bridge",
        FindingKind::Unreached => "Not built in, where no rendering came to",
        FindingKind::Differs => "Works in another way than under Salt",
        FindingKind::Exposed => "A minion could obtain it by inventing a grain (use labels)",
    }
}

/// Results of tests, file by file.
struct Cases(Vec<TestCase>);

fn count(cases: &[TestCase], result: Option<bool>) -> usize {
    cases.iter().filter(|case| case.result == result).count()
}

fn word(case: &TestCase) -> &'static str {
    case.result.map_or("skipped", |passed| if passed { "ok" } else { "FAILED" })
}

impl Cases {
    fn junit(&self) -> String {
        let xml = |text: &str| {
            text.lines().map(|line| escape_xml(&clean(line))).collect::<Vec<_>>().join("&#10;")
        };
        let mut text = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n");
        for cases in self.0.chunk_by(|a, b| a.file == b.file) {
            let file = xml(&cases[0].file);
            let tests = cases.len();
            let failures = count(cases, Some(false));
            let skipped = count(cases, None);
            text += &format!(
                "  <testsuite name=\"{file}\" tests=\"{tests}\" failures=\"{failures}\" \
                 skipped=\"{skipped}\">\n"
            );

            for case in cases {
                let body = match case.result {
                    Some(true) => String::new(),
                    Some(false) => format!("<failure message=\"{}\"/>", xml(&case.comment)),
                    None => format!("<skipped message=\"{}\"/>", xml(&case.comment)),
                };
                text += &format!(
                    "    <testcase classname=\"{file}\" name=\"{}\">{body}</testcase>\n",
                    xml(&case.name)
                );
            }

            text += "  </testsuite>\n";
        }

        text + "</testsuites>\n"
    }
}

impl Page for Cases {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut text = String::new();
        for cases in self.0.chunk_by(|a, b| a.file == b.file) {
            text += &format!("{}\n", paint(HEAD, &clean(&cases[0].file)));
            for case in cases {
                let style = case.result.map_or(WARN, |passed| if passed { TEXT } else { BAD });
                text += &format!(
                    "  {} {}\n",
                    paint(style, &format!("{:<7}", word(case))),
                    clean(&case.name)
                );

                text.extend(
                    case.comment
                        .lines()
                        .filter(|_| case.result.is_some())
                        .map(|line| format!("{:12}{}\n", "", clean(line))),
                );
            }
        }

        let [passed, failed, skipped] =
            [Some(true), Some(false), None].map(|result| count(&self.0, result));
        format!("{text}\n{passed} passed, {failed} failed, {skipped} skipped\n")
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["FILE", "EXPECTED", "RESULT", "COMMENT"]);
        for case in &self.0 {
            table.row([
                case.file.clone(),
                case.name.clone(),
                word(case).into(),
                case.comment.clone(),
            ]);
        }
        table
    }
}
