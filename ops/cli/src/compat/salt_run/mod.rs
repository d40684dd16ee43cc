//! `salt-run RUNNER …`: the runners that are about masters, jobs and presence.
//!
//! [`RUNNERS`] is the only list of them: what it does not name is refused, with the list.

mod cluster;
mod event;
mod fileserver;
mod jobs;
mod manage;
mod pillar;

use super::{Common, UnsupportedFlag};
use crate::cli::{CliError, Session};
use saltern_wire::catalog::ANY_TEXT;
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};

/// Salt's flags that mean nothing here.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag { flags: &["--async"], instead: "runners here only read, and answer at once" },
    UnsupportedFlag { flags: &["--skip-grains"], instead: "a master has no grains" },
    UnsupportedFlag {
        flags: &["-d", "--doc", "--documentation"],
        instead: "salt-run --help lists the runners",
    },
    UnsupportedFlag {
        flags: &["-g", "--gather-job-timeout"],
        instead: "presence is known without asking the minions",
    },
];

/// Every runner, and what it gives.
pub const RUNNERS: &[(&str, &str)] = &[
    ("cluster.members", "who leads, who votes"),
    ("cluster.ring_info", "which masters there are; there is no ring"),
    ("fileserver.dir_list", "[saltenv=base]: the directories of an environment"),
    ("fileserver.empty_dir_list", "[saltenv=base]: those that are empty"),
    ("fileserver.envs", "the environments of files"),
    ("fileserver.file_list", "[saltenv=base]: the files of an environment"),
    ("fileserver.symlink_list", "[saltenv=base]: nothing, since links are followed"),
    ("fileserver.update", "fetches the remotes and reads the watched directories now"),
    ("git_pillar.update", "the same"),
    ("jobs.active", "jobs that a minion still owes an answer for"),
    ("jobs.exit_success", "JID: whether each minion returned success"),
    ("jobs.last_run", "[function=FUNCTION]: the newest job, whole"),
    ("jobs.list_job", "JID: one job, whole"),
    (
        "jobs.list_jobs",
        "[search_function=] [search_target=] [start_time=] [end_time=] [count=]: jobs, \
         oldest first",
    ),
    ("jobs.lookup_jid", "JID: what a job returned"),
    ("jobs.print_job", "JID: one job, whole, under its jid"),
    ("manage.alived", "minions that are connected"),
    ("manage.down", "minions that are not connected"),
    ("manage.joined", "minions that are connected"),
    ("manage.list_not_state", "minions that are not connected"),
    ("manage.list_state", "minions that are connected"),
    ("manage.not_alived", "minions that are not connected"),
    ("manage.not_joined", "minions that are not connected"),
    ("manage.not_present", "minions that are not connected"),
    ("manage.present", "minions that are connected"),
    ("manage.status", "minions that are connected, and those that are not"),
    ("manage.up", "minions that are connected"),
    ("manage.versions", "versions of minions"),
    ("mine.get", "TARGET FUNCTION [tgt_type=glob]: what minions published"),
    ("pillar.show_pillar", "MINION [pillarenv=]: its pillar, with secrets masked"),
    ("state.event", "[TAG] [count=N] [pretty=True]: events as they happen"),
];

/// What the program takes.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-run",
    version,
    override_usage = "salt-run [options] <runner> [arguments]",
    about = "Salt's command line for what concerns the masters",
    after_help = runners()
)]
pub struct Arguments {
    /// What to run: module.function
    #[arg(value_name = "runner")]
    function: String,
    /// Its arguments; NAME=VALUE passes one by name
    arguments: Vec<String>,
    /// Taken for the sake of scripts: a runner answers at once
    #[arg(short, long, value_name = "TIMEOUT")]
    timeout: Option<u64>,
    /// Print nothing but the result: the default
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    common: Common,
}

impl AsRef<Common> for Arguments {
    fn as_ref(&self) -> &Common {
        &self.common
    }
}

fn runners() -> String {
    let width = RUNNERS.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let lines = RUNNERS
        .iter()
        .map(|(name, about)| format!("  {name:width$}  {about}\n"))
        .collect::<String>();
    format!("Runners:\n{lines}\nExample:\n  salt-run jobs.lookup_jid 20261123000630290107")
}

/// A runner's arguments, taken one by one: what is left over was not understood.
struct Given {
    runner: String,
    positional: std::collections::VecDeque<Value>,
    keywords: Map,
}

impl Given {
    /// The next one by position, or the one with this name, as text.
    fn take(&mut self, name: &str) -> Option<String> {
        let value = self.keywords.shift_remove(name).or_else(|| self.positional.pop_front())?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// The one with this name, as text.
    fn named(&mut self, name: &str) -> Option<String> {
        let value = self.keywords.shift_remove(name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// As [`Self::take`]; without it the command is wrong.
    fn need(&mut self, name: &str) -> Result<String, CliError> {
        let missing = || {
            CliError::Usage(format!(
                "{} needs {name}: salt-run {} {name}=…",
                self.runner, self.runner
            ))
        };

        let missing = missing();
        self.take(name).ok_or(missing)
    }

    /// A number with this name.
    fn number(&mut self, name: &str) -> Result<Option<u64>, CliError> {
        let Some(text) = self.named(name) else { return Ok(None) };
        let wrong = || CliError::Usage(format!("{}: {name}={text} is not a number", self.runner));
        text.parse().map(Some).map_err(|_| wrong())
    }

    /// Refuses arguments that the runner did not take.
    fn end(self) -> Result<(), CliError> {
        let left = self
            .positional
            .iter()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .chain(self.keywords.keys().cloned());
        let left: Vec<String> = left.collect();
        if left.is_empty() {
            return Ok(());
        }

        Err(CliError::Usage(format!(
            "{} does not take {}; salt-run --help lists what it takes",
            self.runner,
            left.join(", ")
        )))
    }
}

/// Carries it out.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let read = Invocation::split(&arguments.function, ANY_TEXT, &arguments.arguments);
    let read = read.map_err(|error| CliError::Usage(error.to_string()))?;
    let runner = arguments.function.clone();
    if !RUNNERS.iter().any(|(name, _)| *name == runner) {
        let message = format!("'{runner}' is not available; salt-run --help lists what is");
        return Err(CliError::Usage(message));
    }

    let given = Given {
        runner: runner.clone(),
        positional: read.arguments.into(),
        keywords: read.keywords,
    };
    if runner == "state.event" {
        return event::run(given, arguments.common.form(), session).await;
    }

    let (value, code) = match runner.split_once('.') {
        Some(("cluster", verb)) => cluster::run(verb, given, session).await?,
        Some(("fileserver" | "git_pillar", verb)) => fileserver::run(verb, given, session).await?,
        Some(("manage", verb)) => manage::run(verb, given, session).await?,
        Some(("mine", _)) => manage::mine(given, session).await?,
        Some(("pillar", _)) => pillar::show(given, session).await?,
        Some((_, verb)) => jobs::run(verb, given, session).await?,
        None => (Value::Null, 0),
    };

    // Salt prints nothing at all for an empty result, in its nested form.
    let form = arguments.common.form();
    let empty =
        value.as_object().is_some_and(Map::is_empty) || value.as_array().is_some_and(Vec::is_empty);
    if !(empty && form.outputter == super::form::Outputter::Nested) {
        session.screen.data(&form.value(&value))?;
    }

    Ok(code)
}
