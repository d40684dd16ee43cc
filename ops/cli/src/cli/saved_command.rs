//! `saltern command save|list|run|delete`: manages the jobs that the cluster stores under a name.

use super::duration::parse as parse_duration;
use super::follow::TIMEOUT_SECONDS_MAX;
use super::target::TargetOptions;
use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::endpoints::{
    DeleteCommand, Endpoint, ListCommands, SaveCommand, ShowCommand,
};
use saltern_model::saved_command::{SaveCommandRequest, SavedCommand};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::{Value, cast};
use serde_json::json;
use std::time::Duration;

/// The subcommands of `saltern command`.
#[derive(Debug, clap::Subcommand)]
pub enum SavedCommandAction {
    /// Save a target, a function and its arguments under a name
    ///
    /// Only admins can save commands. A saved command grants no permission: each operator runs it
    /// with their own token.
    #[command(
        allow_negative_numbers = true,
        after_help = "Example:\n  saltern command save reload-web 'web-*' service.reload nginx -b \
                      25% --failhard"
    )]
    Save(Box<SaveArguments>),
    /// List the saved commands
    #[command(after_help = "Example:\n  saltern command list -o table")]
    List,
    /// Run a saved command and print what the minions return
    ///
    /// The output and the exit codes are those of `saltern run`.
    #[command(after_help = "Example:\n  saltern command run reload-web")]
    Run {
        /// The name of the saved command
        name: String,
        /// Print the job id and exit without waiting for returns
        #[arg(long = "async")]
        no_wait: bool,
        /// Stop waiting after this many seconds without a new return, unless a minion is still
        /// running the job
        #[arg(
            short,
            long,
            value_name = "SECONDS",
            default_value_t = 15,
            value_parser = clap::value_parser!(u64).range(1..=TIMEOUT_SECONDS_MAX)
        )]
        timeout: u64,
    },
    /// Delete a saved command
    #[command(after_help = "Example:\n  saltern command delete reload-web")]
    Delete {
        /// The name of the saved command
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// The arguments of `saltern command save`.
#[derive(Debug, clap::Args)]
pub struct SaveArguments {
    /// The name under which the command is saved
    name: String,
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression. It is matched each time that the command runs
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The function to run, as module.function
    function: String,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    /// One line that says what the command is for
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Run on this many minions at a time: a number, or a percentage such as 10%
    #[arg(short, long, value_name = "N|N%")]
    batch: Option<BatchSize>,
    /// Wait this long after a minion finishes before starting the next one, for example 90s or 5m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "batch")]
    batch_wait: Option<Duration>,
    /// Stop the batch as soon as a minion fails
    #[arg(long, requires = "batch")]
    failhard: bool,
    /// Replace a saved command of the same name
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    target: TargetOptions,
}

/// The saved commands to print.
struct SavedCommands(Vec<SavedCommand>);

/// Runs a subcommand of `saltern command`. Returns the exit code of `saltern run` for `run`, and 0
/// for the others.
///
/// Fails if the target is invalid, the operator declines a deletion, a request fails, or output
/// cannot be written.
pub async fn run(action: SavedCommandAction, session: &mut Session) -> Result<u8, CliError> {
    match action {
        SavedCommandAction::Save(arguments) => {
            let response = session.client.send(SaveCommand.body(&arguments.to_request()?)).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Saved. To run it, use: saltern command run {name}"))?;
        }
        SavedCommandAction::List => {
            let response = session.client.send(ListCommands).await?;
            let commands = SavedCommands(session.unwrap_response(response)?);
            let if_empty = "No saved commands found. Save one with `saltern command save`.";
            session.screen.show_list(&commands, if_empty)?;
        }
        SavedCommandAction::Run { name, no_wait, timeout } => {
            // A master that lags behind must not supply a command that has been replaced.
            session.client.set_consistent(true);
            let response = session.client.send(ShowCommand { name }).await?;
            session.client.set_consistent(false);
            let command: SavedCommand = session.unwrap_response(response)?;

            let target = &command.job.target.expression;
            let note = format!("Running {} on {target}", command.call_text());
            session.screen.note(&sanitize(&note))?;
            return super::run::run_request(command.job, no_wait, timeout, session).await;
        }
        SavedCommandAction::Delete { name, yes } => {
            if !yes {
                session.confirm(&format!("This permanently deletes the saved command {name}."))?;
            }
            let response = session.client.send(DeleteCommand { name }).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Deleted saved command {name}."))?;
        }
    }

    Ok(0)
}

impl SaveArguments {
    /// Builds the request. Fails if the target is invalid.
    fn to_request(&self) -> Result<SaveCommandRequest, CliError> {
        let target = self.target.target(self.expression.clone())?;
        let mut job = SubmitJobRequest::from_words(target, &self.function, self.arguments.clone());
        job.batch = self.batch.map(|size| Batch {
            size,
            wait_ms: self.batch_wait.map_or(0, cast::millis),
            failhard: self.failhard,
            minions_min: 0,
        });

        Ok(SaveCommandRequest {
            name: self.name.clone(),
            description: self.description.clone().unwrap_or_default(),
            job,
            replace: self.replace,
        })
    }
}

impl Printable for SavedCommands {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let entry = |command: &SavedCommand| {
            let target = &command.job.target;
            let mut fields = json!({
                "call": command.call_text(),
                "target": format!("{} ({})", target.expression, target.kind.as_str()),
            });
            if let Some(batch) = command.job.batch {
                fields["batch"] = json!(batch.to_string());
            }
            if !command.description.is_empty() {
                fields["description"] = json!(command.description);
            }
            fields["saved"] = json!(format!("{} by {}", command.saved, command.saved_by));
            nested::entry(&command.name, &fields, nested::ORDERED)
        };
        self.0.iter().map(entry).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "TARGET", "CALL", "BATCH", "DESCRIPTION"]);
        for command in &self.0 {
            table.row([
                command.name.clone(),
                command.job.target.expression.clone(),
                command.call_text(),
                command.job.batch.map(|batch| batch.to_string()).unwrap_or_default(),
                command.description.clone(),
            ]);
        }
        table
    }
}
