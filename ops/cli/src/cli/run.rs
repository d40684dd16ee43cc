//! `saltern run TARGET FUNCTION …`: submits a job, prints its returns, and reports every targeted
//! minion that did not return. [`super::submission`] has the steps that it shares with `salt`.

use super::duration::parse as parse_duration;
use super::follow::TimeoutOption;
use super::submission::{self, JobReporter, WaitEnd, WaitOptions};
use super::tally::Tally;
use super::target::TargetOptions;
use super::{CliError, EXIT_NO_MATCH, Session};
use crate::output::highstate::Highstate;
use crate::output::table::Table;
use crate::output::{Format, Printable, ndjson, nested};
use saltern_api_types::{MissingMinion, SubmitJobRequest, SubmittedJob};
use saltern_salt_cli::salt_call::bridge_hint;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::catalog;
use saltern_wire::job::Progress;
use saltern_wire::text::plural;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::time::Duration;

/// The arguments of `saltern run`.
#[derive(Debug, Clone, clap::Args)]
#[command(
    allow_negative_numbers = true,
    after_help = "\
A text argument, such as a command, a name or a job id, is passed exactly as you typed it. Other
arguments are parsed as numbers, booleans, lists or mappings if they look like one. Put -- before
arguments that begin with a dash.

Examples:
  saltern run '*' test.ping
  saltern run -L web-a,web-b cmd.run 'systemctl restart nginx' timeout=30
  saltern run -C 'G@os:Debian and not db-*' status.uptime -o table
  saltern run 'laptop-*' --queue 7d cmd.run 'apt-get -y upgrade'
  saltern run --follow web-a state.apply
  saltern run 'web-*' -b 10% --failhard cmd.run 'systemctl restart nginx'

Exit codes:
  0   all minions returned successfully
  1   the function failed on at least one minion
  2   no minion matched the target
  3   at least one minion did not return, or its output was dropped"
)]
pub struct RunArguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The function to run, as module.function
    function: String,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    #[command(flatten)]
    target: TargetOptions,
    /// Print the job id and exit without waiting for returns
    #[arg(long = "async")]
    no_wait: bool,
    #[command(flatten)]
    waiting: TimeoutOption,
    /// Keep the job open this long for offline minions, for example 90s or 7d [default: the cluster
    /// setting job_ttl_ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    queue: Option<Duration>,
    /// Run on this many minions at a time: a number, or a percentage such as 10%. The batch
    /// continues if this command exits
    #[arg(short, long, value_name = "N|N%", visible_alias = "batch-size")]
    batch: Option<BatchSize>,
    /// Wait this long after a minion finishes before starting the next one, for example 90s or 5m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "batch")]
    batch_wait: Option<Duration>,
    /// Stop the batch as soon as a minion fails; offline minions do not count as failed
    #[arg(long, requires = "batch")]
    failhard: bool,
    /// Run on only this many of the targeted minions, chosen at random
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    subset: Option<u32>,
    /// Print all returns together at the end
    #[arg(short = 's', long = "static")]
    at_end: bool,
    /// Show the output of commands, and the states that start and finish, on stderr while the job
    /// runs. The returns are printed at the end. With --async, `saltern job follow` shows the
    /// output
    #[arg(short, long)]
    follow: bool,
    /// Also write the returns to these returners, separated by commas
    #[arg(long = "return", value_name = "RETURNER", value_delimiter = ',')]
    returners: Vec<String>,
    /// Print a summary at the end
    #[arg(long)]
    summary: bool,
    /// Print the job id first, and report each switch to another master
    #[arg(short, long)]
    verbose: bool,
    /// Print the job id first
    #[arg(long)]
    show_jid: bool,
    #[command(flatten)]
    states: Highstate,
    /// The function that returns a message if a successful job found nothing to act on
    #[arg(skip)]
    pub(super) no_match: Option<fn(&Tally) -> Option<&'static str>>,
}

impl RunArguments {
    /// Returns the arguments that call `function` with one `argument` on a target. All other
    /// options have their defaults.
    pub(super) fn of_call(
        expression: String,
        target: TargetOptions,
        function: &str,
        argument: String,
    ) -> Result<Self, CliError> {
        let defaults = Self::with_defaults(function)?;
        Ok(Self { expression, target, arguments: vec![argument], ..defaults })
    }

    /// Returns the arguments of `saltern run '*' FUNCTION`.
    fn with_defaults(function: &str) -> Result<Self, CliError> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("run"));
        command
            .try_get_matches_from(["run", "*", function])
            .and_then(|matches| <Self as clap::FromArgMatches>::from_arg_matches(&matches))
            .map_err(|error| CliError::Usage(error.to_string()))
    }

    /// Builds the request body that submits the job. Fails if the target is invalid.
    fn to_request(&self) -> Result<SubmitJobRequest, CliError> {
        Ok(SubmitJobRequest {
            target: self.target.target(self.expression.clone())?,
            function: self.function.clone(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments: self.arguments.clone(),
            ttl_ms: self.queue.map(cast::millis),
            batch: self.batch.map(|size| Batch {
                size,
                wait_ms: self.batch_wait.map_or(0, cast::millis),
                failhard: self.failhard,
                minions_min: 0,
            }),
            subset: self.subset,
            follow: self.follow,
            returners: self.returners.clone(),
        })
    }
}

/// Runs `saltern run`: submits the job and, unless `--async` is given, prints its returns.
///
/// Returns the exit code: 0 if all minions succeeded, 1 if some failed, 2 if none matched, and 3 if
/// some did not return.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(mut arguments: RunArguments, session: &mut Session) -> Result<u8, CliError> {
    check_state_options(arguments.states, session.screen.format())?;

    // Returns would be lost among the live output.
    arguments.at_end |= arguments.follow;

    submit_and_report(&arguments, arguments.to_request()?, session).await
}

/// Fails if options for showing states are combined with a format that cannot obey them.
pub(super) fn check_state_options(states: Highstate, format: Format) -> Result<(), CliError> {
    if states != Highstate::default() && format != Format::Text {
        return Err(CliError::Usage(
            "options such as --state-output apply only to the text format; remove them, or \
             remove --output"
                .into(),
        ));
    }
    Ok(())
}

/// Submits a prepared request, and goes on as [`run`] does with its default options. `no_wait` and
/// `timeout` stand for `--async` and `--timeout`.
pub(super) async fn run_request(
    submit: SubmitJobRequest,
    no_wait: bool,
    timeout: Duration,
    session: &mut Session,
) -> Result<u8, CliError> {
    let follow = submit.follow;
    let defaults = RunArguments::with_defaults(&submit.function)?;
    let waiting = TimeoutOption { timeout: Some(timeout) };
    let arguments = RunArguments { no_wait, waiting, follow, at_end: follow, ..defaults };
    submit_and_report(&arguments, submit, session).await
}

/// Submits a prepared batch like [`run_request`], but also prints the job id, the progress of the
/// batch and a summary.
pub(super) async fn run_batch(
    submit: SubmitJobRequest,
    no_wait: bool,
    timeout: Duration,
    session: &mut Session,
) -> Result<u8, CliError> {
    let defaults = RunArguments::with_defaults(&submit.function)?;
    let waiting = TimeoutOption { timeout: Some(timeout) };
    let arguments = RunArguments { no_wait, waiting, verbose: true, summary: true, ..defaults };
    submit_and_report(&arguments, submit, session).await
}

/// Submits the job, and waits for it and prints its results as `arguments` say. Returns the exit
/// code.
async fn submit_and_report(
    arguments: &RunArguments,
    submit: SubmitJobRequest,
    session: &mut Session,
) -> Result<u8, CliError> {
    let timeout = arguments.waiting.or_default();
    session.client.set_deadline(timeout);

    let options = WaitOptions {
        no_wait: arguments.no_wait,
        timeout,
        verbose: arguments.verbose,
        show_jid: arguments.show_jid,
        show_progress: catalog::is_in_state_module(&arguments.function) && !arguments.follow,
    };
    submission::submit_and_report(&submit, options, RunReporter(arguments), session).await
}

/// The output of `saltern run` with these arguments.
struct RunReporter<'a>(&'a RunArguments);

impl JobReporter for RunReporter<'_> {
    const LOOKUP_COMMAND: &'static str = "saltern job show";

    fn message(&self, text: &str, session: &mut Session) -> Result<(), CliError> {
        Ok(session.screen.note(text)?)
    }

    fn not_waiting(&self, submitted: &SubmittedJob, session: &mut Session) -> Result<(), CliError> {
        Ok(session.screen.show(&AsyncJobOutput { function: &self.0.function, submitted })?)
    }

    fn returned(
        &self,
        minion: &MinionId,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<(), CliError> {
        show_return(minion, self.0, tally, session)
    }

    fn stream_broken(&self, cause: &str, session: &mut Session) -> Result<(), CliError> {
        if self.0.verbose {
            session.screen.warn(cause)?;
        }
        Ok(())
    }

    fn ended(
        &self,
        end: WaitEnd,
        tally: &mut Tally,
        session: &mut Session,
    ) -> Result<u8, CliError> {
        match end {
            WaitEnd::Finished => print_final_report(self.0, tally, session)?,
            WaitEnd::LookupFailed(error) => {
                // Print the results so far, and return the error afterwards.
                let message = error.to_string();
                let first_line = message.lines().next().unwrap_or_default().trim_end_matches(':');
                tally.mark_pending_as_missing(&format!("result unknown: {first_line}"));
                print_final_report(self.0, tally, session)?;
                return Err(error);
            }
            WaitEnd::Interrupted(code) => {
                let hint = lookup_hint(tally);
                session.screen.note(&format!("\nThis job's jid is {}.\n{hint}", tally.jid))?;
                return Ok(code);
            }
            WaitEnd::Failed(error) => return Err(error),
        }

        let code = tally.exit_code();
        if code == 0
            && let Some(message) = self.0.no_match.and_then(|no_match| no_match(tally))
        {
            session.screen.error(message)?;
            return Ok(EXIT_NO_MATCH);
        }
        Ok(code)
    }
}

/// Prints the return of `minion` immediately, if the output format can be streamed and `--static`
/// is not given.
fn show_return(
    minion: &MinionId,
    arguments: &RunArguments,
    tally: &Tally,
    session: &mut Session,
) -> Result<(), CliError> {
    if arguments.at_end {
        return Ok(());
    }

    match session.screen.format() {
        Format::Text => {
            session.screen.write_data(&nested_return(tally, minion, arguments.states))?
        }
        Format::Ndjson => {
            if let Some(line) = tally.line(minion) {
                session.screen.write_data(&ndjson::line(&line))?;
            }
        }
        Format::Json | Format::Yaml | Format::Table => {}
    }
    Ok(())
}

/// Formats the return of `minion` in Salt's highstate layout if it is a state run, else in the
/// nested layout. The result is empty if the minion has not returned.
fn nested_return(tally: &Tally, minion: &MinionId, states: Highstate) -> String {
    let Some(view) = tally.returns().get(minion) else { return String::new() };
    let layout = if view.is_complete_success() { nested::SALT } else { nested::FAILED };
    let highstate =
        states.with_sources().format_return(minion.as_str(), &view.value, !view.success);
    highstate.unwrap_or_else(|| nested::entry(minion.as_str(), &view.value, layout))
}

fn nested_missing(missing: &MissingMinion) -> String {
    let text = format!("Minion did not return. [{}]", missing.reason);
    nested::entry(missing.minion.as_str(), &Value::from(text), nested::FAILED)
}

/// Prints the output that follows the wait for a job's returns: the results in `tally` that are not
/// printed yet, then hints, the summary and error messages.
fn print_final_report(
    arguments: &RunArguments,
    tally: &Tally,
    session: &mut Session,
) -> Result<(), CliError> {
    let missing = tally.missing();
    let output = JobOutput { tally, states: arguments.states };

    // Without `--static`, the streaming formats have already printed the returns, so only the
    // missing minions remain.
    match session.screen.format() {
        Format::Json | Format::Yaml | Format::Table => session.screen.show(&output)?,
        Format::Text => {
            if arguments.at_end {
                session.screen.show(&output)?;
            } else {
                session
                    .screen
                    .write_data(&missing.iter().map(nested_missing).collect::<String>())?;
            }
        }
        Format::Ndjson => {
            if arguments.at_end {
                session.screen.show(&output)?;
            } else {
                session.screen.write_data(
                    &missing
                        .iter()
                        .map(|missing| ndjson::line(&missing_line(missing)))
                        .collect::<String>(),
                )?;
            }
        }
    }

    if missing.iter().any(may_return) {
        session.screen.note(&lookup_hint(tally))?;
    }

    if arguments.summary {
        if session.screen.format().is_human_readable() {
            session.screen.write_data(&tally.summary())?;
        } else {
            session.screen.note(tally.summary().trim_end())?;
        }
    }

    let mut returns = tally.returns().values();
    if let Some(hint) = returns.find_map(|view| bridge_hint(&tally.function, &view.value)) {
        session.screen.note(&hint)?;
    }

    if let Some(notice) = tally.dropped_notice() {
        session.screen.error(&notice)?;
    }
    if tally.failures() > 0 {
        session.screen.error("Minions returned with non-zero exit code")?;
    }
    if !missing.is_empty() {
        let all = tally.returns().len() + missing.len();
        session.screen.error(&format!(
            "{} of {} did not return; to find out why, run `saltern job why {}`",
            missing.len(),
            plural(all, "minion"),
            tally.jid
        ))?;
    }

    Ok(())
}

/// Returns whether a missing minion may still deliver a return.
fn may_return(missing: &MissingMinion) -> bool {
    match missing.state {
        Progress::Waiting | Progress::Accepted | Progress::Held => true,
        Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Expired
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::GivenUp
        | Progress::Skipped
        | Progress::Superseded
        | Progress::LeftOut
        | Progress::Killed => false,
    }
}

/// Returns the hint that explains how to look up the job's remaining returns later.
fn lookup_hint(tally: &Tally) -> String {
    format!(
        "The minions may not have all finished running and any remaining minions will return upon \
         completion. To look up the return data for this job later, run the following command:\n\n\
         saltern job show {}",
        tally.jid
    )
}

fn missing_line(missing: &MissingMinion) -> Value {
    json!(super::tally::RunLine::Missing { minion: &missing.minion, missing: &missing.reason })
}

/// The complete output of a job: all returns and all missing minions.
struct JobOutput<'a> {
    tally: &'a Tally,
    states: Highstate,
}

impl Printable for JobOutput<'_> {
    fn document(&self) -> Value {
        self.tally.document()
    }

    fn lines(&self) -> Vec<Value> {
        let returned = self.tally.returns().keys().filter_map(|minion| self.tally.line(minion));
        returned.chain(self.tally.missing().iter().map(missing_line)).collect()
    }

    fn text(&self) -> String {
        let returned = self
            .tally
            .returns()
            .keys()
            .map(|minion| nested_return(self.tally, minion, self.states));
        returned.chain(self.tally.missing().iter().map(nested_missing)).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "RESULT", "RETCODE", "RETURN"]);
        for (minion, view) in self.tally.returns() {
            let shown = match &view.value {
                Value::String(text) => text.clone(),
                Value::Null
                | Value::Bool(_)
                | Value::Number(_)
                | Value::Array(_)
                | Value::Object(_) => view.value.to_string(),
            };

            let result = if view.success {
                "ok"
            } else if view.is_failure() {
                "failed"
            } else {
                "left out"
            };
            table.row([minion.to_string(), result.into(), view.retcode.to_string(), shown]);
        }

        for missing in self.tally.missing() {
            table.row([
                missing.minion.to_string(),
                "missing".into(),
                String::new(),
                missing.reason,
            ]);
        }

        table
    }
}

/// The output of `run --async`: a job that was submitted but is not waited for.
struct AsyncJobOutput<'a> {
    function: &'a str,
    submitted: &'a SubmittedJob,
}

impl Printable for AsyncJobOutput<'_> {
    fn document(&self) -> Value {
        json!({
            "jid": self.submitted.jid,
            "fun": self.function,
            "targeted": self.submitted.targeted
        })
    }

    fn text(&self) -> String {
        format!("Executed command with job ID: {}\n", self.submitted.jid)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["JID", "FUNCTION", "TARGETED"]);
        let SubmittedJob { jid, targeted, .. } = self.submitted;
        table.row([jid.to_string(), self.function.to_owned(), targeted.len().to_string()]);
        table
    }
}
