//! `saltern run TARGET FUNCTION …`: submit, follow, and account for every targeted minion.
//!
//! ```text
//!   POST /v1/jobs ─▶ GET /v1/jobs/{jid}/events ─▶ returns as they arrive
//!                         ▲      │ the stream broke: next master, same job; each minion is shown once
//!                         └──────┘
//!                    Done, or nothing new for --timeout ─▶ GET /v1/jobs/{jid} ─▶ why the others have not answered
//! ```

use super::duration::parse as parse_duration;
use super::follow::{Follow, Happened, PATIENCE_S_MAX};
use super::tally::{Step, Tally};
use super::target::TargetOptions;
use super::{CliError, EXIT_NO_MATCH, Session, batch, lookup};
use crate::output::highstate::Highstate;
use crate::output::table::Table;
use crate::output::{Format, Page, ndjson, nested};
use saltern_wire::api::{ApiErrorCode, Missing, Submit, Submitted};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::catalog;
use saltern_wire::job::Progress;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::time::Duration;

/// What `run` takes.
#[derive(Debug, Clone, clap::Args)]
#[command(
    allow_negative_numbers = true,
    after_help = "\
Where a function takes text (a command, a name, a jid) it gets what you typed. Other arguments are numbers, true, false, lists
and mappings where they look like it. NAME=VALUE passes one by name. What begins with a dash stands behind --.

Examples:
  saltern run '*' test.ping
  saltern run -L web-a,web-b cmd.run 'systemctl restart nginx' timeout=30
  saltern run -C 'G@os:Debian and not db-*' status.uptime -o table
  saltern run 'laptop-*' --queue 7d cmd.run 'apt-get -y upgrade'
  saltern run 'web-*' -b 10% --failhard cmd.run 'systemctl restart nginx'

Exit codes: 0 all minions returned, 1 some failed, 2 nothing matched, 3 some did not return"
)]
pub struct RunArguments {
    /// For whom: a glob over minion ids, or as -E -L -G -C say
    #[arg(value_name = "TARGET")]
    expression: String,
    /// What to run: module.function
    function: String,
    /// Its arguments
    arguments: Vec<String>,
    #[command(flatten)]
    target: TargetOptions,
    /// Print the job's id and do not wait
    #[arg(long = "async")]
    no_wait: bool,
    /// Stop waiting after so many seconds without a new return; a connected minion that runs states
    /// is waited for
    #[arg(short, long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=PATIENCE_S_MAX))]
    timeout: u64,
    /// How long minions may accept the job: 90s, 5m, 1h (the setting job_ttl_ms unless given)
    #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Keep the job for minions that are away: the same as --ttl, for spans like 7d
    #[arg(long, value_name = "SPAN", value_parser = parse_duration, conflicts_with = "ttl")]
    queue: Option<Duration>,
    /// Give it to so many minions at a time: a number, or a part of them such as 10%. Goes on
    /// without this terminal
    #[arg(short, long, value_name = "N|N%", visible_alias = "batch-size")]
    batch: Option<BatchSize>,
    /// Leave a minion's place in the batch empty for so long after it returned: 5, 90s, 5m
    #[arg(long, value_name = "SPAN", value_parser = parse_duration, requires = "batch")]
    batch_wait: Option<Duration>,
    /// End a batch at the first minion that fails; those that are away do not count
    #[arg(long, requires = "batch")]
    failhard: bool,
    /// Run it on so many of the targeted minions, drawn at random
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    subset: Option<u32>,
    /// Print all returns together at the end
    #[arg(short, long = "static")]
    at_end: bool,
    /// Print a summary at the end
    #[arg(long)]
    summary: bool,
    /// Print the job's id first, and say when another master is asked
    #[arg(short, long)]
    verbose: bool,
    /// Print the job's id first
    #[arg(long)]
    show_jid: bool,
}

impl RunArguments {
    /// The body of the submission.
    fn submit(&self) -> Result<Submit, CliError> {
        Ok(Submit {
            target: self.target.target(self.expression.clone())?,
            function: self.function.clone(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments: self.arguments.clone(),
            ttl_ms: self.ttl.or(self.queue).map(cast::millis),
            batch: self.batch.map(|size| Batch {
                size,
                wait_ms: self.batch_wait.map_or(0, cast::millis),
                failhard: self.failhard,
            }),
            subset: self.subset,
        })
    }
}

/// Why the waiting ended.
enum End {
    /// Every target is settled.
    Settled,
    /// Nothing new came for as long as the operator wants to wait.
    Quiet,
    /// Ctrl-C or SIGTERM: the code to end with.
    Interrupted(u8),
}

/// Carries it out.
pub async fn run(arguments: RunArguments, session: &mut Session) -> Result<u8, CliError> {
    let submit = arguments.submit()?;
    session.client.set_patience(Duration::from_secs(arguments.timeout));

    let answer = match session.client.post("/v1/jobs", &submit).await.map_err(CliError::from) {
        Err(error) if error.refusal() == Some(ApiErrorCode::NoMatch) => {
            session
                .screen
                .note("No minions matched the target. No command was sent, no jid was assigned.")?;
            lookup::report_unmatched(&lookup::unmatched(&submit.target, session).await?, session)?;
            session.screen.error("No return received")?;
            return Ok(EXIT_NO_MATCH);
        }
        outcome => outcome?,
    };

    let submitted: Submitted = session.fresh(answer)?;
    let jid = submitted.jid;
    let ended = attend(&arguments, submitted, session).await;
    ended.inspect_err(|_| lookup::name_job(jid, "saltern job show", session))
}

/// Everything after the submission.
async fn attend(
    arguments: &RunArguments,
    submitted: Submitted,
    session: &mut Session,
) -> Result<u8, CliError> {
    if arguments.no_wait {
        session.screen.show(&Sent { function: &arguments.function, submitted: &submitted })?;
        return lookup::report_unmatched(&submitted.unmatched, session);
    }

    if arguments.verbose {
        session.screen.note(&format!(
            "Executing job with jid {}\n{}\n",
            submitted.jid,
            "-".repeat(43)
        ))?;
    } else if arguments.show_jid {
        session.screen.note(&format!("jid: {}", submitted.jid))?;
    }

    let mut tally = Tally::new(arguments.function.clone(), submitted);
    let end = follow(arguments, &mut tally, session).await?;
    if let End::Interrupted(code) = end {
        session.screen.note(&format!("\nThis job's jid is {}.\n{}", tally.jid, look_up(&tally)))?;
        return Ok(code);
    }

    let lost = account(arguments, &mut tally, session).await?;
    report(arguments, &tally, session)?;
    match lost {
        Some(error) => Err(error),
        None => Ok(tally.exit_code()),
    }
}

/// Follows the job until the waiting is over, and shows what is new.
async fn follow(
    arguments: &RunArguments,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<End, CliError> {
    let mut follow = Follow::new(tally.jid, Duration::from_secs(arguments.timeout));
    if catalog::is_in_state_module(&arguments.function) {
        follow.show_progress();
    }

    loop {
        match follow.next(tally, session).await? {
            Happened::Step(Step::Returned(minion)) => {
                show_return(&minion, arguments, tally, session)?
            }
            Happened::Step(Step::Batch(batch)) if arguments.verbose => {
                session.screen.note(&batch::line(&batch))?
            }
            Happened::Step(Step::Batch(_) | Step::GivenUp(_) | Step::Nothing) => {}
            Happened::Step(Step::Done) => return Ok(End::Settled),
            Happened::Broken(cause) if arguments.verbose => session.screen.warn(&cause)?,
            Happened::Broken(_) => {}
            Happened::Quiet => return Ok(End::Quiet),
            Happened::Interrupted(code) => return Ok(End::Interrupted(code)),
        }
    }
}

/// Asks for the whole job if a minion is not accounted for. The error if no master could be asked.
async fn account(
    arguments: &RunArguments,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<Option<CliError>, CliError> {
    if tally.is_settled() {
        return Ok(None);
    }

    match lookup::catch_up(tally, session).await {
        Ok(returned) => {
            for minion in returned {
                show_return(&minion, arguments, tally, session)?;
            }
            Ok(None)
        }
        Err(error) => {
            let first = error
                .to_string()
                .lines()
                .next()
                .unwrap_or_default()
                .trim_end_matches(':')
                .to_owned();
            tally.handle_silence(&format!("not known: {first}"));
            Ok(Some(error))
        }
    }
}

/// Shows one return at once where the format allows it.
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
        Format::Nested => session.screen.data(&nested_return(tally, minion))?,
        Format::Ndjson => {
            if let Some(line) = tally.line(minion) {
                session.screen.data(&ndjson::line(&line))?;
            }
        }
        Format::Json | Format::Yaml | Format::Table => {}
    }
    Ok(())
}

fn nested_return(tally: &Tally, minion: &MinionId) -> String {
    let Some(view) = tally.returns().get(minion) else { return String::new() };
    let layout = if view.success { nested::SALT } else { nested::FAILED };
    let run =
        Highstate::default().with_sources().entry(minion.as_str(), &view.value, !view.success);
    run.unwrap_or_else(|| nested::entry(minion.as_str(), &view.value, layout))
}

fn nested_missing(missing: &Missing) -> String {
    let text = format!("Minion did not return. [{}]", missing.reason);
    nested::entry(missing.minion.as_str(), &Value::from(text), nested::FAILED)
}

/// What comes when the waiting is over: the rest of the data, then the words about it.
fn report(arguments: &RunArguments, tally: &Tally, session: &mut Session) -> Result<(), CliError> {
    let missing = tally.missing();
    match session.screen.format() {
        Format::Json | Format::Yaml | Format::Table => session.screen.show(&Returned(tally))?,
        Format::Nested => {
            if arguments.at_end {
                session.screen.show(&Returned(tally))?;
            } else {
                session.screen.data(&missing.iter().map(nested_missing).collect::<String>())?;
            }
        }
        Format::Ndjson => {
            if arguments.at_end {
                session.screen.show(&Returned(tally))?;
            } else {
                session.screen.data(
                    &missing
                        .iter()
                        .map(|missing| ndjson::line(&missing_line(missing)))
                        .collect::<String>(),
                )?;
            }
        }
    }

    if missing.iter().any(may_return) {
        session.screen.note(&look_up(tally))?;
    }

    if arguments.summary {
        if session.screen.format().is_for_people() {
            session.screen.data(&tally.summary())?;
        } else {
            session.screen.note(tally.summary().trim_end())?;
        }
    }

    if tally.failures() > 0 {
        session.screen.error("Minions returned with non-zero exit code")?;
    }
    if !missing.is_empty() {
        let all = tally.returns().len() + missing.len();
        session.screen.error(&format!("{} of {all} minions did not return", missing.len()))?;
    }

    Ok(())
}

/// Whether a result may still come.
fn may_return(missing: &Missing) -> bool {
    match missing.state {
        Progress::Waiting | Progress::Accepted | Progress::Held => true,
        Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Expired
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::Skipped
        | Progress::Superseded
        | Progress::Killed => false,
    }
}

fn look_up(tally: &Tally) -> String {
    format!(
        "The minions may not have all finished running and any remaining minions will return upon \
         completion. To look up the return data for this job later, run the following command:\n\n\
         saltern job show {}",
        tally.jid
    )
}

fn missing_line(missing: &Missing) -> Value {
    json!(super::tally::RunLine::Missing { minion: &missing.minion, missing: &missing.reason })
}

/// The whole result.
struct Returned<'a>(&'a Tally);

impl Page for Returned<'_> {
    fn document(&self) -> Value {
        self.0.document()
    }

    fn lines(&self) -> Vec<Value> {
        let returned = self.0.returns().keys().filter_map(|minion| self.0.line(minion));
        returned.chain(self.0.missing().iter().map(missing_line)).collect()
    }

    fn nested(&self) -> String {
        let returned = self.0.returns().keys().map(|minion| nested_return(self.0, minion));
        returned.chain(self.0.missing().iter().map(nested_missing)).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "RESULT", "RETCODE", "RETURN"]);
        for (minion, view) in self.0.returns() {
            let shown = match &view.value {
                Value::String(text) => text.clone(),
                Value::Null
                | Value::Bool(_)
                | Value::Number(_)
                | Value::Array(_)
                | Value::Object(_) => view.value.to_string(),
            };

            let result = if view.success { "ok" } else { "failed" };
            table.row([minion.to_string(), result.into(), view.retcode.to_string(), shown]);
        }

        for missing in self.0.missing() {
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

/// A job that is not waited for.
struct Sent<'a> {
    function: &'a str,
    submitted: &'a Submitted,
}

impl Page for Sent<'_> {
    fn document(&self) -> Value {
        json!({"jid": self.submitted.jid, "fun": self.function, "targeted": self.submitted.targeted})
    }

    fn nested(&self) -> String {
        format!("Executed command with job ID: {}\n", self.submitted.jid)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["JID", "FUNCTION", "TARGETED"]);
        let Submitted { jid, targeted, .. } = self.submitted;
        table.row([jid.to_string(), self.function.to_owned(), targeted.len().to_string()]);
        table
    }
}
