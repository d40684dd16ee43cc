//! `saltern job saved`: manages the jobs that the cluster stores under a name.

use crate::cli::duration::parse as parse_duration;
use crate::cli::follow::TimeoutOption;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::List;
use crate::output::style::sanitize;
use crate::output::table::Table;
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::endpoints::{
    DeleteSavedJob, Endpoint, ListSavedJobs, SaveJob, ShowSavedJob,
};
use saltern_model::saved_command::{SaveJobRequest, SavedJob};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use std::time::Duration;

/// The subcommands of `saltern job saved`.
#[derive(Debug, clap::Subcommand)]
pub enum SavedJobCommand {
    /// Save a target, a function and its arguments under a name
    ///
    /// Only admins can save jobs. A saved job grants no permission: each operator runs it
    /// with their own token.
    #[command(
        allow_negative_numbers = true,
        after_help = "Example:\n  saltern job saved create reload-web 'web-*' service.reload \
                      nginx -b 25% --failhard"
    )]
    Create(Box<SaveArguments>),
    /// List the saved jobs
    #[command(after_help = "Example:\n  saltern job saved list")]
    List,
    /// Run a saved job and print what the minions return
    ///
    /// The output and the exit codes are those of `saltern run`.
    #[command(after_help = "Example:\n  saltern job saved run reload-web")]
    Run {
        /// The name of the saved job
        name: String,
        /// Print the job id and exit without waiting for returns
        #[arg(long = "async")]
        no_wait: bool,
        #[command(flatten)]
        waiting: TimeoutOption,
    },
    /// Delete a saved job
    #[command(after_help = "Example:\n  saltern job saved delete reload-web")]
    Delete {
        /// The name of the saved job
        name: String,
    },
}

/// The arguments of `saltern job saved create`.
#[derive(Debug, clap::Args)]
pub struct SaveArguments {
    /// The name under which the job is saved
    name: String,
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression. It is matched each time that the job runs
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The function to run, as module.function
    function: String,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    /// One line that says what the job is for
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
    /// Replace a saved job of the same name
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs a subcommand of `saltern job saved`. Returns the exit code of `saltern run` for `run`, and
/// 0 for the others.
///
/// Fails if the target is invalid, the operator declines a deletion, a request fails, or output
/// cannot be written.
pub async fn run(action: SavedJobCommand, session: &mut Session) -> Result<u8, CliError> {
    match action {
        SavedJobCommand::Create(arguments) => {
            let response = session.client.send(SaveJob.body(&arguments.to_request()?)).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Saved. To run it, use: saltern job saved run {name}"))?;
        }
        SavedJobCommand::List => {
            let response = session.client.send(ListSavedJobs).await?;
            let saved: Vec<SavedJob> = session.unwrap_response(response)?;
            let if_empty = "No saved jobs found. Save one with `saltern job saved create`.";
            session.screen.show_list(&List::new(&saved, saved_table(&saved)), if_empty)?;
        }
        SavedJobCommand::Run { name, no_wait, waiting } => {
            // A master that lags behind must not supply a command that has been replaced.
            session.client.set_consistent(true);
            let response = session.client.send(ShowSavedJob { name }).await?;
            session.client.set_consistent(false);
            let command: SavedJob = session.unwrap_response(response)?;

            let target = &command.job.target.expression;
            let note = format!("Running {} on {target}", command.call_text());
            session.screen.note(&sanitize(&note))?;
            return crate::cli::run::run_request(
                command.job,
                no_wait,
                waiting.or_default(),
                session,
            )
            .await;
        }
        SavedJobCommand::Delete { name } => {
            session.confirm(&format!("This permanently deletes the saved job {name}."))?;
            let response = session.client.send(DeleteSavedJob { name }).await?;
            let name: String = session.unwrap_response(response)?;
            session.screen.note(&format!("Deleted saved job {name}."))?;
        }
    }

    Ok(0)
}

impl SaveArguments {
    /// Builds the request. Fails if the target is invalid.
    fn to_request(&self) -> Result<SaveJobRequest, CliError> {
        let target = self.target.target(self.expression.clone())?;
        let mut job = SubmitJobRequest::from_words(target, &self.function, self.arguments.clone());
        job.batch = self.batch.map(|size| Batch {
            size,
            wait_ms: self.batch_wait.map_or(0, cast::millis),
            failhard: self.failhard,
            minions_min: 0,
        });

        Ok(SaveJobRequest {
            name: self.name.clone(),
            description: self.description.clone().unwrap_or_default(),
            job,
            replace: self.replace,
        })
    }
}

fn saved_table(saved: &[SavedJob]) -> Table {
    let mut table = Table::new(&["NAME", "TARGET", "CALL", "BATCH", "SAVED BY", "DESCRIPTION"])
        .with_wide_column("TARGET");
    for command in saved {
        table.row([
            command.name.clone(),
            command.job.target.expression.clone(),
            command.call_text(),
            command.job.batch.map(|batch| batch.to_string()).unwrap_or_default(),
            command.saved_by.to_string(),
            command.description.clone(),
        ]);
    }
    table
}
