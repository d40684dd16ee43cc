//! The `salt-run` command, which calls runners on the masters and prints Salt's output.
//!
//! Only `state.event` runs in this process, because it prints a stream.

mod event;
mod survey;

use super::auth::{AuthOptions, Authentication};
use super::{CommonOptions, UnsupportedFlag};
use crate::cli::runner::Waiting;
use crate::cli::{CliError, Session, files, runner};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_sls::SALT_WORDS;
use saltern_wire::runner::catalog::{Callee, RUNNERS, Runner, Work};
use saltern_wire::{JobId, Map, Value};

/// The flags of Salt's `salt-run` that are not supported, each with a hint for the user.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--skip-grains"],
        instead: "masters have no grains; remove the option",
    },
    UnsupportedFlag {
        flags: &["-g", "--gather-job-timeout"],
        instead: "the masters already track which minions are connected; remove the option",
    },
];

/// The command-line arguments of `salt-run`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-run",
    version,
    override_usage = "salt-run [options] <runner> [arguments]",
    about = "Salt-compatible command that calls runners on the masters",
    after_help = runners_help()
)]
pub struct Arguments {
    /// The runner to execute, as module.function
    #[arg(value_name = "runner", required_unless_present = "doc")]
    function: Option<String>,
    /// Arguments for the runner; NAME=VALUE passes an argument by name
    arguments: Vec<String>,
    /// Print the id of the call instead of waiting for its result
    #[arg(long = "async")]
    is_async: bool,
    /// Ignored, and accepted so that existing scripts work. The steps of an orchestration have
    /// timeouts of their own
    #[arg(short, long, value_name = "TIMEOUT")]
    timeout: Option<u64>,
    /// Show the documentation of a runner or module, or of all runners
    #[arg(short, long, visible_alias = "documentation")]
    doc: bool,
    /// Do not show the progress of an orchestration
    #[arg(long)]
    quiet: bool,
    /// Give the call this id instead of a new one. It must be unused, and its time, in UTC, must
    /// be at most 24 hours in the past and 5 minutes in the future
    #[arg(long, value_name = "JID")]
    jid: Option<JobId>,
    /// Print the id of the call before its result, if it has one
    #[arg(long)]
    show_jid: bool,
    #[command(flatten)]
    auth: AuthOptions,
    #[command(flatten)]
    common: CommonOptions,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

impl Arguments {
    /// Returns the way in which the command authenticates.
    pub(super) fn authentication(&self) -> Authentication {
        Authentication { options: self.auth.clone(), is_async: self.is_async, names_user: true }
    }

    /// Returns whether the arguments describe a valid call of a runner.
    pub(super) fn needs_masters(&self) -> bool {
        let name = self.function.as_deref().unwrap_or_default();
        !self.doc && runner::parse(SALT_WORDS, name, &self.arguments).is_ok()
    }
}

/// Returns the end of the `--help` text: the list of runners and an example.
fn runners_help() -> String {
    let width = RUNNERS.iter().map(|runner| runner.name.len()).max().unwrap_or_default();
    let line = |runner: &Runner| format!("  {:width$}  {}\n", runner.name, runner.summary);
    let lines: String = RUNNERS.iter().map(line).collect();
    format!("Runners:\n{lines}\nExample:\n  salt-run jobs.lookup_jid 20261123000630290107")
}

/// Executes the runner named in `arguments`, prints its result and returns the exit code.
///
/// Fails if the runner is unknown, its arguments are invalid, a request to the masters fails, or
/// the output cannot be written.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let name = arguments.function.clone().unwrap_or_default();
    if arguments.doc && !arguments.arguments.is_empty() {
        return Err(super::too_many_doc_names());
    }
    if arguments.doc {
        return print_documentation(&name, session);
    }

    let output_format = arguments.common.form();
    let (call, callee) = runner::parse(SALT_WORDS, &name, &arguments.arguments)?;
    if arguments.jid.is_some() && is_run_by_client(&callee, arguments.is_async) {
        session.screen.warn(&format!("--jid is ignored, because {name} has no job id"))?;
    }
    let shows_jid = arguments.show_jid && !arguments.is_async;
    let response = match callee {
        Callee::Builtin(runner, _) if runner.work == Work::Stream && arguments.is_async => {
            return Err(CliError::Usage("state.event prints a stream; remove --async".into()));
        }
        Callee::Builtin(runner, bound) if runner.work == Work::Stream => {
            return event::run(&bound, output_format, session).await;
        }
        // Scripts call this where they have changed a watched directory, so it must reach that
        // master and not the leader.
        Callee::Builtin(runner, _) if runner.work == Work::UpdateFiles && !arguments.is_async => {
            let is_current = files::update_sources(session).await?;
            RunnerResponse { retcode: u8::from(!is_current), ..Value::from(is_current).into() }
        }
        Callee::Builtin(..) | Callee::Python => {
            let waiting = match (arguments.is_async, arguments.quiet) {
                (true, _) => Waiting::No,
                (false, true) => Waiting::Quietly,
                (false, false) => Waiting::WithProgress,
            };
            if shows_jid && arguments.jid.is_none() {
                runner::call_recorded(&call, waiting, session).await?
            } else {
                runner::call(&call, waiting, arguments.jid, session).await?
            }
        }
    };

    // As in Salt, the line precedes every output format, also JSON.
    if shows_jid && let Some(jid) = response.jid {
        session.screen.write_data(&format!("jid: {jid}\n"))?;
    }

    // In Salt, these functions print to the terminal of `salt-run`.
    if call.function == "test.stdout_print" && response.value == "bar" {
        session.screen.write_data("foo\n")?;
    }
    if let ("survey.diff", Some(pools)) = (call.function.as_str(), response.value.as_array()) {
        session.screen.write_data(&survey::differences(pools))?;
    }

    // Like Salt's `nested` outputter, print nothing at all for an empty result.
    let has_output = runner::has_output(&response);
    let RunnerResponse { value, retcode, .. } = response;
    let is_empty =
        value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty);
    let is_hidden = is_empty && output_format.outputter == super::form::Outputter::Nested;
    if has_output && !is_hidden {
        session.screen.write_data(&output_format.value(&value))?;
    }
    Ok(retcode)
}

/// Returns whether this process does the work of `callee`, so that the masters get no call.
fn is_run_by_client(callee: &Callee, is_async: bool) -> bool {
    let Callee::Builtin(runner, _) = callee else { return false };
    !is_async && matches!(runner.work, Work::Stream | Work::UpdateFiles)
}

/// Prints the documentation of the built-in runners whose names begin with `prefix`. Fails if there
/// is none.
fn print_documentation(prefix: &str, session: &mut Session) -> Result<u8, CliError> {
    let selected: Vec<&Runner> =
        RUNNERS.iter().filter(|runner| runner.name.starts_with(prefix)).collect();
    if selected.is_empty() {
        return Err(CliError::Usage(format!(
            "'{prefix}' is not available; run `salt-run --help` to list the supported runners"
        )));
    }

    let document = |runner: &&Runner| (runner.name, runner.documentation());
    let texts: Value = selected.iter().map(document).collect();
    session.screen.write_data(&super::form::documentation([&texts]))?;
    Ok(0)
}
