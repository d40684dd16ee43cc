//! The `salt-run` command: Salt's runners for masters, jobs, files, pillar and minion presence.
//!
//! A runner is executed here, in the client, by calling a master's HTTP API. [`RUNNERS`] lists all
//! supported runners. Any other name is a usage error that points to this list.

mod cluster;
mod event;
mod fileserver;
mod jobs;
mod manage;
mod pillar;

use super::{CommonOptions, UnsupportedFlag};
use crate::cli::{CliError, Session};
use saltern_wire::catalog::ANY_TEXT;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};

/// The flags of Salt's `salt-run` that are not supported, each with a hint for the user.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--async"],
        instead: "runners return immediately; remove the option",
    },
    UnsupportedFlag {
        flags: &["--skip-grains"],
        instead: "masters have no grains; remove the option",
    },
    UnsupportedFlag {
        flags: &["-g", "--gather-job-timeout"],
        instead: "the masters already track which minions are connected; remove the option",
    },
];

/// The name of every supported runner, with its description for `--help`.
pub const RUNNERS: &[(&str, &str)] = &[
    ("cluster.members", "show the leader and the voters"),
    ("cluster.ring_info", "list the masters (Saltern has no hash ring)"),
    ("fileserver.dir_list", "[saltenv=base]: list the directories of an environment"),
    ("fileserver.empty_dir_list", "[saltenv=base]: list the empty directories of an environment"),
    ("fileserver.envs", "list the environments"),
    ("fileserver.file_list", "[saltenv=base]: list the files of an environment"),
    (
        "fileserver.symlink_list",
        "[saltenv=base]: the symbolic links and their targets, except for broken links",
    ),
    ("fileserver.update", "fetch the Git remotes and reread the watched directories now"),
    ("git_pillar.update", "the same as fileserver.update"),
    ("jobs.active", "list the jobs that are still waiting for minions to return"),
    ("jobs.exit_success", "JID: show whether the job succeeded on each minion"),
    ("jobs.last_run", "[function=FUNCTION]: show the newest job with its returns"),
    ("jobs.list_job", "JID: show a job with its returns"),
    (
        "jobs.list_jobs",
        "[search_function=] [search_target=] [start_time=] [end_time=] [count=]: list jobs, \
         oldest first",
    ),
    ("jobs.lookup_jid", "JID: show the returns of a job"),
    ("jobs.print_job", "JID: show a job with its returns, keyed by its job id"),
    ("manage.alived", "list the connected minions"),
    ("manage.down", "list the disconnected minions"),
    ("manage.joined", "list the connected minions"),
    ("manage.list_not_state", "list the disconnected minions"),
    ("manage.list_state", "list the connected minions"),
    ("manage.not_alived", "list the disconnected minions"),
    ("manage.not_joined", "list the disconnected minions"),
    ("manage.not_present", "list the disconnected minions"),
    ("manage.present", "list the connected minions"),
    ("manage.status", "list the connected and the disconnected minions"),
    ("manage.up", "list the connected minions"),
    ("manage.versions", "show the version of each minion"),
    (
        "mine.get",
        "TARGET FUNCTION [tgt_type=glob]: show the values that minions published to the mine",
    ),
    ("pillar.show_pillar", "MINION [pillarenv=]: show a minion's pillar, with secrets masked"),
    ("state.event", "[TAG] [count=N] [pretty=True]: print events as they happen"),
];

/// The command-line arguments of `salt-run`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-run",
    version,
    override_usage = "salt-run [options] <runner> [arguments]",
    about = "Salt-compatible command that shows jobs, minions, files and events from the masters",
    after_help = runners_help()
)]
pub struct Arguments {
    /// The runner to execute, as module.function
    #[arg(value_name = "runner", required_unless_present = "doc")]
    function: Option<String>,
    /// Arguments for the runner; NAME=VALUE passes an argument by name
    arguments: Vec<String>,
    /// Ignored, since runners respond immediately; accepted so that existing scripts work
    #[arg(short, long, value_name = "TIMEOUT")]
    timeout: Option<u64>,
    /// Show the documentation of a runner or module, or of all runners
    #[arg(short, long, visible_alias = "documentation")]
    doc: bool,
    /// Print only the result (this is the default)
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    common: CommonOptions,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

/// Returns the end of the `--help` text: the list of runners and an example.
fn runners_help() -> String {
    let width = RUNNERS.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let lines = RUNNERS
        .iter()
        .map(|(name, about)| format!("  {name:width$}  {about}\n"))
        .collect::<String>();
    format!("Runners:\n{lines}\nExample:\n  salt-run jobs.lookup_jid 20261123000630290107")
}

/// The arguments passed to a runner. The runner removes each argument that it understands, and any
/// that remain are reported as a usage error.
struct RunnerArguments {
    runner: String,
    positional: std::collections::VecDeque<Value>,
    keywords: Map,
}

impl RunnerArguments {
    /// Removes the keyword argument `name`, or else the next positional argument, and returns it as
    /// text. Returns `None` if there is neither.
    fn take(&mut self, name: &str) -> Option<String> {
        let value = self.keywords.shift_remove(name).or_else(|| self.positional.pop_front())?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Removes the keyword argument `name` and returns it as text, or `None` if it was not passed.
    fn take_keyword(&mut self, name: &str) -> Option<String> {
        let value = self.keywords.shift_remove(name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// Removes the keyword argument `name`, or else the next positional argument, and returns it as
    /// text. Fails with a usage error if there is neither.
    fn take_required(&mut self, name: &str) -> Result<String, CliError> {
        self.take(name).ok_or_else(|| {
            CliError::Usage(format!(
                "{} is missing the argument {name}; run `salt-run {} {name}=VALUE`",
                self.runner, self.runner
            ))
        })
    }

    /// Removes the keyword argument `name` and parses it as a number. Returns `None` if it was not
    /// passed, and fails with a usage error if it is not a number.
    fn take_number(&mut self, name: &str) -> Result<Option<u64>, CliError> {
        let Some(text) = self.take_keyword(name) else { return Ok(None) };
        let wrong = || {
            CliError::Usage(format!(
                "{}: invalid argument {name}={text}; specify a whole number",
                self.runner
            ))
        };
        text.parse().map(Some).map_err(|_| wrong())
    }

    /// Fails with a usage error if any keyword or string arguments remain that the runner did not
    /// take.
    fn reject_unused(self) -> Result<(), CliError> {
        let unused = self
            .positional
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .chain(self.keywords.keys().cloned());
        let unused: Vec<String> = unused.collect();
        if unused.is_empty() {
            return Ok(());
        }

        Err(CliError::Usage(format!(
            "{} does not accept {}; run `salt-run --help` to see its arguments",
            self.runner,
            unused.join(", ")
        )))
    }
}

/// Executes the runner named in `arguments`, prints its result and returns the exit code.
///
/// Fails if the runner is unknown, its arguments are invalid, a request to the masters fails, or
/// the output cannot be written.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let runner = arguments.function.clone().unwrap_or_default();
    if arguments.doc && !arguments.arguments.is_empty() {
        return Err(super::too_many_doc_names());
    }
    if arguments.doc && RUNNERS.iter().any(|(name, _)| name.starts_with(&runner)) {
        let selected = RUNNERS.iter().filter(|(name, _)| name.starts_with(&runner));
        let texts: Value = selected.map(|(name, about)| (*name, format!("    {about}"))).collect();
        session.screen.write_data(&super::form::documentation([&texts]))?;
        return Ok(0);
    }

    let invocation =
        Invocation::from_words_with_parameters(&runner, ANY_TEXT, &arguments.arguments);
    let invocation = invocation.map_err(|error| CliError::Usage(error.to_string()))?;
    if !RUNNERS.iter().any(|(name, _)| *name == runner) {
        let message = format!(
            "'{runner}' is not available; run `salt-run --help` to list the supported runners"
        );
        return Err(CliError::Usage(message));
    }

    let runner_arguments = RunnerArguments {
        runner: runner.clone(),
        positional: invocation.arguments.into(),
        keywords: invocation.keywords,
    };

    // `state.event` prints a stream of events instead of a single result.
    if runner == "state.event" {
        return event::run(runner_arguments, arguments.common.form(), session).await;
    }

    let (value, code) = match runner.split_once('.') {
        Some(("cluster", verb)) => cluster::run(verb, runner_arguments, session).await?,
        Some(("fileserver" | "git_pillar", verb)) => {
            fileserver::run(verb, runner_arguments, session).await?
        }
        Some(("manage", verb)) => manage::run(verb, runner_arguments, session).await?,
        Some(("mine", _)) => manage::mine(runner_arguments, session).await?,
        Some(("pillar", _)) => pillar::show(runner_arguments, session).await?,
        // Only the `jobs` module is left.
        Some((_, verb)) => jobs::run(verb, runner_arguments, session).await?,
        // Not reached, because every name in `RUNNERS` contains a dot.
        None => (Value::Null, 0),
    };

    // Like Salt's `nested` outputter, print nothing at all for an empty result.
    let output_format = arguments.common.form();
    let empty =
        value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty);
    if !(empty && output_format.outputter == super::form::Outputter::Nested) {
        session.screen.write_data(&output_format.value(&value))?;
    }

    Ok(code)
}
