//! `saltern automation` and `saltern event why`: define rules, schedules, returners, windows and
//! peer calls, and find out what they have done or would do.
//!
//! The names of all kinds are distinct, so a command that takes a name needs no kind.

mod history;
mod kind;
mod list;
pub(super) mod minions;
mod pages;

use super::lookup::one_of;
use super::{CliError, Session};
use crate::output::List;
use crate::output::style::sanitize;
use kind::Kind;
use pages::{AutomationPage, ConfigPage, TrialsPage};
use saltern_api_types::automation::Trial;
use saltern_api_types::endpoints::{
    Call, Endpoint, ExplainEvent, ExportAutomations, ListAutomations, ListJobs, PauseAutomation,
    PushAutomations, ResetSchedule, ResumeAutomation, RetryReaction, RunSchedule, ShowAutomation,
    TryRule,
};
use saltern_api_types::query::JobListQuery;
use saltern_api_types::reactor::{
    AutomationChanges, AutomationView, EventReport, PushAutomationsRequest, RetryReactionRequest,
    TryRuleRequest,
};
use saltern_api_types::{ApiErrorCode, JobPage};
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_wire::event::Cursor;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, Value};
use std::path::{Path, PathBuf};

/// The end of `saltern automation --help`.
const AFTER_HELP: &str = "\
To find out why a rule does not fire:
  # Has the event arrived, and what is its id?
  saltern event list --tag 'deploy/*'
  # Why has each rule reacted to it, or not?
  saltern event why 4711.0
  # What has the rule done, skipped or failed to do?
  saltern automation history 'deploy/*'
  # What would the rule do with its current files?
  saltern automation try 'deploy/*'";

/// The subcommands of `saltern automation`.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = AFTER_HELP)]
pub enum AutomationCommand {
    /// List rules, schedules, returners, windows, peer calls or beacons
    ///
    /// With a TARGET, the command asks those minions for their own schedules or beacons. That runs
    /// the function schedule.job_status or beacons.status, and the exit codes are those of
    /// `saltern run`.
    ///
    /// The callers and functions of peer calls are regular expressions. To see the jobs that one
    /// minion has started, run `saltern job list --user 'minion ID'`.
    #[command(after_help = "Examples:\n  saltern automation list\n  \
                            saltern automation list --kind schedule\n  \
                            saltern automation list --kind beacon 'web-*'")]
    List(list::ListArguments),
    /// Show one automation: its state, totals, last failure and definition
    #[command(after_help = "Example:\n  saltern automation show 'salt/minion/*/start'")]
    Show {
        /// The automation's name, as shown by `saltern automation list`
        name: String,
    },
    /// List the reactions of a rule or the runs of a schedule, newest first
    ///
    /// The list also has the events and the occurrences that were skipped, with the reason.
    #[command(after_help = "Examples:\n  saltern automation history 'salt/minion/*/start'\n  \
                            saltern automation history nightly --limit 5")]
    History(history::HistoryArguments),
    /// Replace the cluster's rules, schedules, returners, windows and peer calls
    ///
    /// The file has keys of a Salt master, such as `reactor`, `schedule`, `event_return` and
    /// `peer`, and the key `windows`. The command shows the difference, and asks before it changes
    /// anything. Definitions that the file does not contain are deleted. One that keeps its name
    /// continues where it is, and a new one begins now.
    #[command(after_help = "Examples:\n  saltern automation push automation.yaml\n  saltern \
                            automation push automation.yaml --dry-run")]
    Push(PushArguments),
    /// Print the cluster's definitions as a file that you can edit and push
    #[command(after_help = "Example:\n  saltern automation export > automation.yaml")]
    Export,
    /// Stop an automation from acting
    ///
    /// Events wait for a paused rule or returner until they expire. A paused schedule does not run,
    /// a paused window stays closed, and while `peers` is paused, every peer call is refused. The
    /// jobs of a rule that still await their turn wait too. Other open jobs continue, and `--all`
    /// names the batches among them.
    #[command(after_help = "Examples:\n  saltern automation pause 'salt/minion/*/start'\n  \
                            saltern automation pause --all --kind schedule")]
    Pause(Selection),
    /// Let a paused automation act again
    ///
    /// A rule or a returner first handles the events that have waited for it. A schedule's policy
    /// `missed` decides about the occurrences of the pause: by default, it runs once for them. To
    /// skip them all, reset the schedule first. This does not end the freeze after a restore.
    ///
    /// A schedule with `start_paused`, such as one that was imported from Salt, has no occurrences
    /// before it is first resumed. `--all` starts it only together with `--kind schedule`.
    #[command(after_help = "Examples:\n  saltern automation resume 'salt/minion/*/start'\n  \
                            saltern automation resume --all\n  \
                            saltern automation resume --all --kind schedule")]
    Resume(Selection),
    /// Show what a rule would do about past events, without running anything
    ///
    /// The command uses the current reaction files, and matches targets against the current
    /// minions.
    #[command(after_help = "Examples:\n  saltern automation try 'salt/minion/*/start'\n  saltern \
                            automation try --file automation.yaml restart-shop\n\n\
                            Exits with 1 if an action would fail, and with 2 if no event matches.")]
    Try(TryArguments),
    /// Repeat the failed actions of a rule's reaction
    ///
    /// The rule renders its current files for the event again. Actions that succeeded are not
    /// repeated. A job that has failed runs again, but only on the minions on which it did not
    /// succeed and is not still running.
    #[command(after_help = "Example:\n  saltern automation retry 'salt/minion/*/start' 4711.0\n\n\
                            Exits with 1 if an action fails again.")]
    Retry {
        /// The rule's name, as shown by `saltern automation list`
        rule: String,
        /// The id of the event, as shown by `saltern automation history`
        event: Cursor,
    },
    /// Run a schedule now, also if it is paused or disabled
    ///
    /// The run has the schedule's own permissions, and does not change the next due time. The
    /// command prints the job's id, and does not wait for the job.
    #[command(after_help = "Example:\n  saltern automation run nightly\n\n\
                            Exits with 1 if the run could not be started.")]
    Run {
        /// The schedule's name, as shown by `saltern automation list`
        schedule: String,
    },
    /// Make a schedule continue from the current time
    ///
    /// Occurrences that are overdue are recorded as missed. Use this command after the masters'
    /// clocks have been set back, if the schedule waits for a time far in the future.
    #[command(after_help = "Example:\n  saltern automation reset nightly")]
    Reset {
        /// The schedule's name, as shown by `saltern automation list`
        schedule: String,
    },
}

/// The arguments of `saltern automation push`.
#[derive(Debug, clap::Args)]
pub struct PushArguments {
    /// The YAML file with the definitions
    file: PathBuf,
    /// Show the difference, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Push even if a reaction file is missing or has a syntax error, or if a rule's window stays
    /// closed for longer than events are kept
    #[arg(long)]
    force: bool,
}

/// The automations to pause or resume.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The automation's name, as shown by `saltern automation list`
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Select all automations
    #[arg(long, conflicts_with = "name")]
    all: bool,
    /// With --all, select only this kind
    #[arg(long, value_name = "KIND", requires = "all", conflicts_with = "name")]
    #[arg(value_parser = one_of(&Kind::STORED, Kind::as_str))]
    kind: Option<Kind>,
}

/// The arguments of `saltern automation try`.
#[derive(Debug, clap::Args)]
pub struct TryArguments {
    /// The rule's name, which you can omit if there is only one rule
    rule: Option<String>,
    /// Take the rule from this file instead of from the cluster
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Begin after the event with this id [default: use the newest events]
    #[arg(long, value_name = "ID")]
    after: Option<Cursor>,
    /// The maximum number of matching events to try
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

impl AutomationCommand {
    /// Returns whether the command changes nothing and opens no job.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Show { .. } | Self::History(_) | Self::Export | Self::Try(_) => true,
            Self::List(arguments) => !arguments.opens_job(),
            Self::Push(arguments) => arguments.dry_run,
            Self::Pause(_)
            | Self::Resume(_)
            | Self::Retry { .. }
            | Self::Run { .. }
            | Self::Reset { .. } => false,
        }
    }

    /// Returns the name of the cluster's automation and the kind that it must have, if the command
    /// works for only one kind.
    fn required_kind(&self) -> Option<(String, Kind)> {
        match self {
            Self::Try(TryArguments { rule: Some(rule), file: None, .. })
            | Self::Retry { rule, .. } => Some((rule.clone(), Kind::Rule)),
            Self::Run { schedule } | Self::Reset { schedule } => {
                Some((schedule.clone(), Kind::Schedule))
            }
            Self::List(_)
            | Self::Show { .. }
            | Self::History(_)
            | Self::Push(_)
            | Self::Export
            | Self::Pause(_)
            | Self::Resume(_)
            | Self::Try(_) => None,
        }
    }
}

/// Runs a `saltern automation` subcommand and returns the exit code.
///
/// Fails if a file cannot be read, the automation is of the wrong kind, the operator declines, a
/// request fails, or output cannot be written.
pub async fn run(command: AutomationCommand, session: &mut Session) -> Result<u8, CliError> {
    let required_kind = command.required_kind();
    let result = dispatch(command, session).await;

    // To the masters, a name of another kind is as unknown as a misspelt one.
    let code = result.as_ref().err().and_then(CliError::api_error_code);
    if matches!(code, Some(ApiErrorCode::NotFound | ApiErrorCode::Invalid))
        && let Some((name, kind)) = required_kind
        && let Ok(response) = session.client.send(ShowAutomation { id: name.clone() }).await
        && Kind::of(&response.value) != Some(kind)
    {
        let kind = kind.as_str();
        return Err(CliError::Usage(format!(
            "this command works only for a {kind}, but {name:?} is of the kind {}; see `saltern \
             automation list --kind {kind}`",
            Kind::word_of(&response.value)
        )));
    }
    result
}

async fn dispatch(command: AutomationCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        AutomationCommand::List(arguments) => return list::run(arguments, session).await,
        AutomationCommand::Show { name } => {
            let automation = fetch(&name, session).await?;
            session.screen.show(&automation)?;
        }
        AutomationCommand::History(arguments) => history::run(arguments, session).await?,
        AutomationCommand::Push(arguments) => push(arguments, session).await?,
        AutomationCommand::Export => {
            let response = session.client.send(ExportAutomations).await?;
            let config = ConfigPage(session.unwrap_response(response)?);
            session.screen.show(&config)?;
        }
        AutomationCommand::Pause(selection) => set_paused(selection, true, session).await?,
        AutomationCommand::Resume(selection) => set_paused(selection, false, session).await?,
        AutomationCommand::Try(arguments) => return try_rule(arguments, session).await,
        AutomationCommand::Retry { rule, event } => {
            let request = RetryReactionRequest { event };
            let response = session.client.send(RetryReaction { id: rule }.body(&request)).await?;
            let record: ReactionRecord = session.unwrap_response(response)?;
            session.screen.show(&record)?;
            return Ok(exit_code(&record));
        }
        AutomationCommand::Run { schedule } => {
            let response = session.client.send(RunSchedule { id: schedule }).await?;
            let record: ReactionRecord = session.unwrap_response(response)?;
            let records = std::slice::from_ref(&record);
            let list = List::new(records, history::runs_table(records)).within(&record);
            session.screen.show(&list)?;
            return Ok(exit_code(&record));
        }
        AutomationCommand::Reset { schedule } => {
            let response = session.client.send(ResetSchedule { id: schedule }).await?;
            let now = response.as_of;
            let views: [AutomationView; 1] = [session.unwrap_response(response)?];
            session.screen.show(&List::new(&views, list::overview_table(&views, now)))?;
        }
    }
    Ok(0)
}

/// Returns 1 if an action of `record` could not be started, and otherwise 0.
fn exit_code(record: &ReactionRecord) -> u8 {
    let mut outcomes = record.actions.iter().map(|action| &action.outcome);
    u8::from(outcomes.any(|outcome| matches!(outcome, ActionOutcome::Failed(_))))
}

/// Runs `saltern event why`: prints the event `id`, and why each rule did or did not react to it.
/// Returns the exit code 0.
///
/// Fails if the event does not exist, the request fails, or output cannot be written.
pub async fn explain_event(id: Cursor, session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ExplainEvent { id }).await?;
    let report: EventReport = session.unwrap_response(response)?;
    session.screen.show(&report)?;

    match report.rules.as_deref() {
        None => session.screen.note("Only a token that may read all minions can see the rules.")?,
        Some([]) => session.screen.note(NO_RULES)?,
        Some(_) => {}
    }
    Ok(0)
}

/// The note for a cluster without rules.
const NO_RULES: &str = "There are no rules. Define some with `saltern automation push`.";

/// Fetches all automations, sorted by name, and the cluster time at which they were read.
async fn fetch_all(session: &mut Session) -> Result<(Vec<AutomationView>, LogicalTime), CliError> {
    let response = session.client.send(ListAutomations).await?;
    let now = response.as_of;
    Ok((session.unwrap_response(response)?.automations, now))
}

/// Fetches the automation `name`.
async fn fetch(name: &str, session: &mut Session) -> Result<AutomationPage, CliError> {
    let response = session.client.send(ShowAutomation { id: name.into() }).await?;
    let now = response.as_of;
    Ok(AutomationPage(session.unwrap_response(response)?, now))
}

/// Reads a YAML file of definitions. The masters check its content.
///
/// An empty file is refused. It is usually the result of an accident, and would delete all rules.
fn read_config(file: &Path) -> Result<Value, CliError> {
    let failure = |cause: String| CliError::Input { path: file.to_owned(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| failure(error.to_string()))?;

    // Without strict booleans, a phase or a minion called `on` or `no` would not be text.
    let options = serde_saphyr::options! { strict_booleans: true };
    let config: Value =
        serde_saphyr::with_deserializer_from_str_with_options(&text, options, |parser| {
            saltern_wire::value::deserialize_yaml_value(parser)
        })
        .map_err(|error| failure(error.to_string()))?;

    if config.is_null() {
        let cause = "the file has no definitions; to delete all rules, write `reactor: []` into it";
        return Err(failure(cause.into()));
    }
    Ok(config)
}

/// Pushes the definitions in a file, after showing the difference and asking for confirmation.
async fn push(arguments: PushArguments, session: &mut Session) -> Result<(), CliError> {
    let PushArguments { file, dry_run, force } = arguments;
    let is_confirmed = session.screen.assumes_yes() && !dry_run;
    let config = read_config(&file)?;
    let mut request =
        PushAutomationsRequest { config, dry_run: !is_confirmed, based_on: None, force };

    // A dry run must not use up the operator's --request-id.
    let request_id = is_confirmed.then(|| session.client.next_request_id());
    let response = session.client.send_with_id(PushAutomations.body(&request), request_id).await?;
    let changes: AutomationChanges = session.unwrap_response(response)?;
    session.screen.show(&changes)?;
    for problem in &changes.problems {
        session.screen.warn(&sanitize(problem))?;
    }

    if changes.changes.is_empty() {
        return Ok(session.screen.note("The cluster already has these definitions.")?);
    }
    if dry_run {
        return Ok(session.screen.note("This was a dry run, so nothing was changed.")?);
    }

    let count = plural(changes.changes.len(), "definition");
    if !is_confirmed {
        session.screen.repeat_for_review(&changes)?;
        session.confirm(&format!("This changes {count}."))?;

        // The version makes the push fail if it would no longer do what was shown.
        request.dry_run = false;
        request.based_on = Some(changes.version);
        session.client.send(PushAutomations.body(&request)).await?;
    }
    Ok(session.screen.note(&format!("Changed {count}."))?)
}

/// Pauses or resumes the selected automations, and prints them as they are afterwards.
async fn set_paused(
    selection: Selection,
    paused: bool,
    session: &mut Session,
) -> Result<(), CliError> {
    let Selection { name, all, kind } = selection;
    let mut names: Vec<String> = name.into_iter().collect();
    if all {
        // A master that lags could miss a rule, which would then keep running.
        session.client.set_consistent(true);
        for view in fetch_all(session).await?.0 {
            let is_selected = kind.map_or(view.is_pushed(), |kind| Kind::of(&view) == Some(kind));
            if !is_selected || view.automation.paused.is_some() == paused {
                continue;
            }

            // Salt's master may still run an imported schedule.
            let id = view.id().to_string();
            if !paused && kind.is_none() && awaits_first_start(&view) {
                session.screen.note(&sanitize(&format!(
                    "Schedule {id} has never been started, so it stays paused; resume it by its \
                     name, or add --kind schedule."
                )))?;
            } else {
                names.push(id);
            }
        }
    }

    let mut changed: Vec<AutomationView> = Vec::new();
    let mut now = LogicalTime::ZERO;
    for id in names {
        let call: Call<_> =
            if paused { PauseAutomation { id }.into() } else { ResumeAutomation { id }.into() };
        let response = session.client.send(call).await?;
        now = response.as_of;
        changed.push(session.unwrap_response(response)?);
    }

    let if_empty = if paused { "No automation was paused." } else { "No automation was resumed." };
    let table = list::overview_table(&changed, now);
    session.screen.show_list(&List::new(&changed, table), if_empty)?;
    if all && paused && matches!(kind, None | Some(Kind::Rule | Kind::Schedule)) {
        warn_of_open_batches(session).await?;
    }
    Ok(())
}

/// Returns whether `view` is a schedule with `start_paused` that has never had a due time.
fn awaits_first_start(view: &AutomationView) -> bool {
    let status = view.status.schedule.as_ref();
    view.schedule().is_some_and(|schedule| schedule.start_paused)
        && status.is_none_or(|status| {
            status.last.is_none() && status.next_due_ms.is_none() && !status.has_ended
        })
}

/// Names the batches that schedules and rules have opened, and that will start further minions.
async fn warn_of_open_batches(session: &mut Session) -> Result<(), CliError> {
    let mut query = JobListQuery { active: true, limit: Some(1000), ..JobListQuery::default() };
    loop {
        let response = session.client.send(ListJobs.query(&query)).await?;
        let page: JobPage = session.unwrap_response(response)?;

        for job in &page.jobs {
            let Some((batch, cause)) = job.batch.zip(job.cause.as_ref()) else { continue };

            // The pause of its rule holds an ordered job.
            let is_stopped =
                batch.policy.ordered || batch.status.paused || batch.status.end_reason.is_some();
            if is_stopped || batch.held == 0 || !cause.is_automatic() {
                continue;
            }

            // Pausing only the job would let its orchestration begin other steps.
            let (noun, jid) =
                cause.workflow().map_or(("job", job.jid), |(kind, jid)| (kind.noun(), jid));
            session.screen.warn(&sanitize(&format!(
                "job {} ({}) of {} is a batch that still starts minions; pause it with `saltern \
                 {noun} pause {jid}`",
                job.jid,
                job.function,
                cause.subject()
            )))?;
        }

        if page.next.is_none() {
            return Ok(());
        }
        query.before = page.next;
    }
}

/// Prints what a rule would do about past events, and returns the exit code.
async fn try_rule(arguments: TryArguments, session: &mut Session) -> Result<u8, CliError> {
    let request = TryRuleRequest {
        rule: arguments.rule.map(AutomationId),
        config: arguments.file.as_deref().map(read_config).transpose()?,
        after: arguments.after,
        limit: Some(usize::from(arguments.limit)),
    };
    let response = session.client.send_with_id(TryRule.body(&request), None).await?;
    let trials: Vec<Trial> = session.unwrap_response(response)?;
    let would_fail =
        trials.iter().flat_map(|trial| &trial.actions).any(|action| action.error.is_some());
    let count = trials.len();
    session.screen.show(&TrialsPage(trials))?;

    if count == 0 {
        session.screen.note("No stored event matches the rule; see `saltern event list`.")?;
        return Ok(super::EXIT_NO_MATCH);
    }
    session.screen.note(&format!("Tried {}. Nothing was run.", plural(count, "event")))?;
    Ok(u8::from(would_fail))
}
