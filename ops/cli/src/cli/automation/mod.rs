//! `saltern automation`, `saltern reactor` and `saltern event why`: define the reactor's rules, and
//! find out what they have done or would do.
//!
//! `automation` manages definitions of every kind. `reactor` is about the reactions of rules. The
//! submodules have the commands for schedules, beacons, returners and peers.

pub(super) mod minions;
mod pages;
pub(super) mod peer;
pub(super) mod returner;
pub(super) mod schedule;
pub(super) mod window;

use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::{Format, text};
use pages::{AutomationPage, AutomationsPage, ConfigPage, HistoryPage, TrialsPage};
use saltern_api_types::JobPage;
use saltern_api_types::automation::Trial;
use saltern_api_types::endpoints::{
    Call, Endpoint, ExplainEvent, ExportAutomations, ListAutomations, ListJobs, ListReactions,
    PauseAutomation, PushAutomations, ResumeAutomation, RetryReaction, ShowAutomation, TryRule,
};
use saltern_api_types::query::{JobListQuery, ReactionsQuery};
use saltern_api_types::reactor::{
    AutomationChanges, AutomationView, EventReport, PushAutomationsRequest, RetryReactionRequest,
    TryRuleRequest, is_rule, kind_word,
};
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_wire::event::Cursor;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, Value};
use std::path::{Path, PathBuf};

/// The subcommands of `saltern automation`.
#[derive(Debug, clap::Subcommand)]
pub enum AutomationCommand {
    /// Replace the cluster's rules, schedules, returners and permissions of peers
    ///
    /// The file has keys of a Salt master, such as `reactor`, `schedule`, `event_return` and
    /// `peer`. The command shows the difference, and asks before it changes anything. Definitions
    /// that the file does not contain are deleted. One that keeps its name continues where it is,
    /// and a new one begins now.
    #[command(after_help = "Examples:\n  saltern automation push automation.yaml\n  saltern \
                            automation push automation.yaml --dry-run")]
    Push(PushArguments),
    /// Print the cluster's definitions as a file that you can edit and push
    #[command(after_help = "Example:\n  saltern automation export > automation.yaml")]
    Export,
    /// List all rules, schedules, returners and other automations, with their state and lag
    #[command(after_help = "Example:\n  saltern automation list")]
    List,
    /// Show one automation: its state, lag, totals, last failure and definition
    #[command(after_help = "Example:\n  saltern automation show 'salt/minion/*/start'")]
    Show {
        /// The automation's name, as shown by `saltern automation list`
        name: String,
    },
    /// Stop an automation from acting
    ///
    /// Events wait for a paused rule or returner until they expire. A paused schedule does not run,
    /// and while `peers` is paused, every peer call is refused. The jobs of a rule that still await
    /// their turn wait too. Other open jobs continue, and `--all` names the batches among them.
    #[command(after_help = "Example:\n  saltern automation pause 'salt/minion/*/start'")]
    Pause(Selection),
    /// Let a paused automation act again
    ///
    /// A rule or a returner first handles the events that have waited for it, and a schedule
    /// follows its policy for missed runs. This does not end the freeze after a restore.
    #[command(after_help = "Examples:\n  saltern automation resume 'salt/minion/*/start'\n  \
                            saltern automation resume --all")]
    Resume(Selection),
}

/// The arguments of `saltern automation push`.
#[derive(Debug, clap::Args)]
pub struct PushArguments {
    /// The YAML file with the definitions
    file: PathBuf,
    /// Show the difference, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Push even if a reaction file is missing or has a syntax error, or if a rule's window stays
    /// closed for longer than events are kept
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short = 'y', long)]
    yes: bool,
}

/// The automations to pause or resume.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The automation's name, as shown by `saltern automation list`
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Select all rules and other definitions
    #[arg(long, conflicts_with = "name")]
    all: bool,
}

/// The subcommands of `saltern reactor`.
#[derive(Debug, clap::Subcommand)]
pub enum ReactorCommand {
    /// List the reactor's rules, with their state, lag and totals
    #[command(after_help = "Example:\n  saltern reactor list")]
    List,
    /// List the reactions of a rule, newest first
    #[command(after_help = "Example:\n  saltern reactor history 'salt/minion/*/start' --limit 5")]
    History {
        /// The rule's name, as shown by `saltern reactor list`
        rule: String,
        /// List only reactions to events before the one with this id
        #[arg(long, value_name = "ID")]
        before: Option<Cursor>,
        /// The maximum number of reactions to list
        #[arg(long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
    },
    /// Show what a rule would do about past events, without running anything
    ///
    /// The command uses the current reaction files, and matches targets against the current
    /// minions.
    #[command(after_help = "Examples:\n  saltern reactor try 'salt/minion/*/start'\n  saltern \
                            reactor try --file automation.yaml restart-shop\n\n\
                            Exits with 1 if an action would fail, and with 2 if no event matches.")]
    Try {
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
    },
    /// Repeat the actions of a reaction that failed
    ///
    /// The rule renders its current files for the event again. Actions that succeeded are not
    /// repeated. A job that has failed runs again, but only on the minions on which it did not
    /// succeed and is not still running.
    #[command(after_help = "Example:\n  saltern reactor retry 'salt/minion/*/start' 4711.0\n\n\
                            Exits with 1 if an action fails again.")]
    Retry {
        /// The rule's name, as shown by `saltern reactor list`
        rule: String,
        /// The id of the event, as shown by `saltern reactor history`
        event: Cursor,
    },
}

impl AutomationCommand {
    /// Returns whether the command changes nothing.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::Export | Self::List | Self::Show { .. } => true,
            Self::Push(arguments) => arguments.dry_run,
            Self::Pause(_) | Self::Resume(_) => false,
        }
    }
}

impl ReactorCommand {
    /// Returns whether the command changes nothing.
    pub fn is_read_only(&self) -> bool {
        !matches!(self, Self::Retry { .. })
    }
}

/// Runs a `saltern automation` subcommand. Returns the exit code 0.
///
/// Fails if a file cannot be read, the operator declines, a request fails, or output cannot be
/// written.
pub async fn run(command: AutomationCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        AutomationCommand::Push(arguments) => push(arguments, session).await?,
        AutomationCommand::Export => {
            let response = session.client.send(ExportAutomations).await?;
            let config = ConfigPage(session.unwrap_response(response)?);
            session.screen.show(&config)?;
        }
        AutomationCommand::List => {
            let (views, now) = fetch_all(session).await?;
            let if_empty = "There are no automations. Define some with `saltern automation push`.";
            session.screen.show_list(&AutomationsPage(views, now), if_empty)?;
        }
        AutomationCommand::Show { name } => {
            let automation = fetch(&name, session).await?;
            session.screen.show(&automation)?;
        }
        AutomationCommand::Pause(selection) => set_paused(selection, true, session).await?,
        AutomationCommand::Resume(selection) => set_paused(selection, false, session).await?,
    }
    Ok(0)
}

/// Runs a `saltern reactor` subcommand and returns the exit code.
///
/// Fails if a file cannot be read, a request fails, or output cannot be written.
pub async fn run_reactor(command: ReactorCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        ReactorCommand::List => {
            let (mut rules, now) = fetch_all(session).await?;
            rules.retain(|view| is_rule(&view.automation.definition.kind));
            session.screen.show_list(&AutomationsPage(rules, now), NO_RULES)?;
            Ok(0)
        }
        ReactorCommand::History { rule, before, limit } => {
            history(&rule, before, usize::from(limit), session).await?;
            Ok(0)
        }
        ReactorCommand::Try { rule, file, after, limit } => {
            let request = TryRuleRequest {
                rule: rule.map(AutomationId),
                config: file.as_deref().map(read_config).transpose()?,
                after,
                limit: Some(usize::from(limit)),
            };
            try_rule(&request, session).await
        }
        ReactorCommand::Retry { rule, event } => {
            let request = RetryReactionRequest { event };
            let response = session.client.send(RetryReaction { id: rule }.body(&request)).await?;
            let record: ReactionRecord = session.unwrap_response(response)?;
            session.screen.show(&record)?;

            let mut outcomes = record.actions.iter().map(|action| &action.outcome);
            Ok(u8::from(outcomes.any(|outcome| matches!(outcome, ActionOutcome::Failed(_)))))
        }
    }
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

/// Fetches the automation `name`. Fails unless it is of the `kind` `schedule` or `returner`.
async fn fetch_one(
    name: &str,
    kind: &str,
    session: &mut Session,
) -> Result<AutomationPage, CliError> {
    let page = fetch(name, session).await?;
    if kind_word(&page.0.automation.definition.kind) != kind {
        return Err(wrong_kind(name, kind));
    }
    Ok(page)
}

/// Returns the error for a command that expects the automation `name` to be of another `kind`.
fn wrong_kind(name: &str, kind: &str) -> CliError {
    CliError::Usage(format!(
        "the automation {name:?} is not a {kind}; see its kind with `saltern automation list`"
    ))
}

/// Fetches up to `limit` records of the automation `name` before the id `before`, newest first.
async fn fetch_history(
    name: &str,
    before: Option<Cursor>,
    limit: usize,
    session: &mut Session,
) -> Result<Vec<ReactionRecord>, CliError> {
    let query = ReactionsQuery { before, limit: Some(limit) };
    let response = session.client.send(ListReactions { id: name.into() }.query(&query)).await?;
    session.unwrap_response(response)
}

/// Reads a YAML file of definitions. The masters check its content.
///
/// An empty file is refused. It is usually the result of an accident, and would delete all rules.
fn read_config(file: &Path) -> Result<Value, CliError> {
    let failure = |cause: String| CliError::Input { path: file.to_owned(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| failure(error.to_string()))?;

    // Without strict booleans, a phase or a minion called `on` or `no` would not be text.
    let options = serde_saphyr::options! { strict_booleans: true };
    let config: Value = serde_saphyr::from_str_with_options(&text, options)
        .map_err(|error| failure(error.to_string()))?;

    if config.is_null() {
        let cause = "the file has no definitions; to delete all rules, write `reactor: []` into it";
        return Err(failure(cause.into()));
    }
    Ok(config)
}

/// Pushes the definitions in a file, after showing the difference and asking for confirmation.
async fn push(arguments: PushArguments, session: &mut Session) -> Result<(), CliError> {
    let PushArguments { file, dry_run, force, yes } = arguments;
    let config = read_config(&file)?;
    let mut request = PushAutomationsRequest { config, dry_run: !yes, based_on: None, force };

    // A dry run must not use up the operator's --request-id.
    let request_id = yes.then(|| session.client.next_request_id());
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
    if !yes {
        // Standard output may go to a file, but the operator must see what the question is about.
        if !session.screen.format().is_human_readable() {
            session.screen.note(text(&changes, Format::Table).trim_end())?;
        }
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
    let Selection { name, all } = selection;
    let mut names: Vec<String> = name.into_iter().collect();
    if all {
        // A master that lags could miss a rule, which would then keep running.
        session.client.set_consistent(true);
        for view in fetch_all(session).await?.0 {
            if !view.is_pushed() || view.automation.paused.is_some() == paused {
                continue;
            }

            // Salt's master may still run an imported schedule.
            let id = view.id().to_string();
            if !paused && awaits_first_start(&view) {
                session.screen.note(&sanitize(&format!(
                    "Schedule {id} has never been started, so it stays paused; start it with \
                     `saltern schedule resume`."
                )))?;
            } else {
                names.push(id);
            }
        }
    }

    let mut changed = AutomationsPage(Vec::new(), LogicalTime::ZERO);
    for id in names {
        let call: Call<_> =
            if paused { PauseAutomation { id }.into() } else { ResumeAutomation { id }.into() };
        let response = session.client.send(call).await?;
        changed.1 = response.as_of;
        changed.0.push(session.unwrap_response(response)?);
    }

    let if_empty = if paused { "No automation is active." } else { "No automation was resumed." };
    session.screen.show_list(&changed, if_empty)?;
    if all && paused {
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

/// Prints one page of the reactions of `rule`, with a hint on how to get the next page.
async fn history(
    rule: &str,
    before: Option<Cursor>,
    limit: usize,
    session: &mut Session,
) -> Result<(), CliError> {
    let records = fetch_history(rule, before, limit, session).await?;
    if records.iter().any(|record| record.occurrences.is_some()) {
        return Err(wrong_kind(rule, "rule"));
    }

    let next = records.get(limit - 1).map(|last| last.event);
    session.screen.show_list(&HistoryPage(records), "No reactions found.")?;

    if let Some(next) = next {
        session.screen.note(&format!("To list older reactions, add --before {next}"))?;
    }
    Ok(())
}

/// Prints what a rule would do about past events, and returns the exit code.
async fn try_rule(request: &TryRuleRequest, session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send_with_id(TryRule.body(request), None).await?;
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
