//! `saltern schedule`: lists the schedules of the cluster and of minions, and runs, pauses and
//! resets those of the cluster.

use super::pages::{ListPage, state_text};
use super::{fetch_all, fetch_history, fetch_one, minions};
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{
    Call, PauseAutomation, ResetSchedule, ResumeAutomation, RunSchedule,
};
use saltern_api_types::reactor::AutomationView;
use saltern_api_types::wording::{due_text, millis_text, run_outcome_text, target_text};
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_wire::event::Cursor;
use saltern_wire::{LogicalTime, Value};

/// The subcommands of `saltern schedule`.
#[derive(Debug, clap::Subcommand)]
pub enum ScheduleCommand {
    /// List schedules with their last and next run
    ///
    /// By default, the command lists the schedules of the cluster. With --minions, it asks minions
    /// for their own schedules. That runs the function schedule.job_status, and the exit codes are
    /// those of `saltern run`. All times are in UTC.
    #[command(
        after_help = "Examples:\n  saltern schedule list\n  saltern schedule list --minions \
                            'web-*'"
    )]
    List {
        /// List the schedules of these minions instead of those of the cluster
        #[arg(long, value_name = "TARGET")]
        minions: Option<String>,
        #[command(flatten)]
        target: TargetOptions,
    },
    /// Show one schedule of the cluster: its state, last and next run, totals and definition
    #[command(after_help = "Example:\n  saltern schedule show nightly")]
    Show(Name),
    /// List the runs of a schedule and the occurrences that it skipped, newest first
    #[command(after_help = "Example:\n  saltern schedule history nightly --limit 5")]
    History {
        #[command(flatten)]
        name: Name,
        /// List only the records before the one with this id
        #[arg(long, value_name = "ID")]
        before: Option<Cursor>,
        /// The maximum number of records to list
        #[arg(long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
    },
    /// Run a schedule now, also if it is paused or disabled
    ///
    /// The run has the schedule's own permissions, and does not change the next due time. The
    /// command prints the job's id, and does not wait for the job.
    #[command(after_help = "Example:\n  saltern schedule run nightly\n\n\
                            Exits with 1 if the run could not be started.")]
    Run(Name),
    /// Stop a schedule from running
    ///
    /// Jobs that the schedule has opened continue.
    #[command(after_help = "Example:\n  saltern schedule pause nightly")]
    Pause(Name),
    /// Let a paused schedule run again
    ///
    /// The schedule's policy `missed` decides about the occurrences of the pause. By default, the
    /// schedule runs once for them. To skip them all, reset the schedule before you resume it.
    /// A schedule with `start_paused` has no occurrences before it is first resumed.
    #[command(after_help = "Examples:\n  saltern schedule resume nightly\n  \
                            saltern schedule resume --all")]
    Resume {
        /// The schedule's name, as shown by `saltern schedule list`
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// Resume every paused schedule, such as those that were imported from Salt
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
    /// Make a schedule continue from the current time
    ///
    /// Occurrences that are overdue are recorded as missed. Use this command after the masters'
    /// clocks have been set back, if the schedule waits for a time far in the future.
    #[command(after_help = "Example:\n  saltern schedule reset nightly")]
    Reset(Name),
}

/// The argument that selects one schedule of the cluster.
#[derive(Debug, clap::Args)]
pub struct Name {
    /// The schedule's name, as shown by `saltern schedule list`
    name: String,
}

impl ScheduleCommand {
    /// Returns whether the command changes nothing and opens no job.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::List { minions, .. } => minions.is_none(),
            Self::Show(_) | Self::History { .. } => true,
            Self::Run(_) | Self::Pause(_) | Self::Resume { .. } | Self::Reset(_) => false,
        }
    }
}

/// Runs a `saltern schedule` subcommand and returns the exit code.
///
/// Fails if there is no such schedule, a request fails, or output cannot be written.
pub async fn run(command: ScheduleCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        ScheduleCommand::List { minions: Some(expression), target } => {
            return minions::list_schedules(target.target(expression)?, session).await;
        }
        ScheduleCommand::List { minions: None, target } => list(&target, session).await?,
        ScheduleCommand::Show(Name { name }) => {
            let page = fetch_one(&name, "schedule", session).await?;
            session.screen.show(&page)?;
        }
        ScheduleCommand::History { name: Name { name }, before, limit } => {
            history(&name, before, usize::from(limit), session).await?;
        }
        ScheduleCommand::Run(Name { name }) => {
            let response = session.client.send(RunSchedule { id: name }).await?;
            let run = RunPage(session.unwrap_response(response)?);
            session.screen.show(&run)?;

            let mut outcomes = run.0.actions.iter().map(|action| &action.outcome);
            return Ok(u8::from(
                outcomes.any(|outcome| matches!(outcome, ActionOutcome::Failed(_))),
            ));
        }
        ScheduleCommand::Pause(Name { name }) => {
            change(&name, PauseAutomation { id: name.clone() }.into(), session).await?
        }
        ScheduleCommand::Resume { name: None, .. } => resume_all(session).await?,
        ScheduleCommand::Resume { name: Some(name), .. } => {
            change(&name, ResumeAutomation { id: name.clone() }.into(), session).await?
        }
        ScheduleCommand::Reset(Name { name }) => {
            change(&name, ResetSchedule { id: name.clone() }.into(), session).await?
        }
    }
    Ok(0)
}

/// Prints the schedules of the cluster. Fails if `target` has an option, which has no effect here.
async fn list(target: &TargetOptions, session: &mut Session) -> Result<(), CliError> {
    if *target != TargetOptions::default() {
        let message = "a target option needs a target; add --minions TARGET, or remove the option";
        return Err(CliError::Usage(message.into()));
    }

    let (mut views, now) = fetch_all(session).await?;
    views.retain(|view| view.schedule().is_some());
    let if_empty = "The cluster has no schedules. Define some with `saltern automation push`, or \
                    list those of minions with --minions.";
    Ok(session.screen.show_list(&schedules_page(&views, now), if_empty)?)
}

/// Prints one page of the records of the schedule `name`, with a hint on how to get the next page.
async fn history(
    name: &str,
    before: Option<Cursor>,
    limit: usize,
    session: &mut Session,
) -> Result<(), CliError> {
    let records = fetch_history(name, before, limit, session).await?;
    if records.iter().any(|record| record.occurrences.is_none()) {
        return Err(super::wrong_kind(name, "schedule"));
    }

    let page = ListPage::new(&records, runs_table(&records));
    session.screen.show_list(&page, "No runs found.")?;
    if let Some(last) = records.get(limit - 1) {
        session.screen.note(&format!("To list older runs, add --before {}", last.event))?;
    }
    Ok(())
}

/// Sends `call` for the schedule `name`, and prints the schedule as it is afterwards.
async fn change(
    name: &str,
    call: Call<Answer<AutomationView>>,
    session: &mut Session,
) -> Result<(), CliError> {
    // The routes that pause and resume accept every kind of automation. A master that lags could
    // lack a schedule that has just been pushed.
    session.client.set_consistent(true);
    fetch_one(name, "schedule", session).await?;

    let response = session.client.send(call).await?;
    let now = response.as_of;
    let view: AutomationView = session.unwrap_response(response)?;
    Ok(session.screen.show(&schedules_page(&[view], now))?)
}

/// Resumes every paused schedule, and prints those schedules as they are afterwards.
async fn resume_all(session: &mut Session) -> Result<(), CliError> {
    // A master that lags could miss a schedule, which would then stay paused.
    session.client.set_consistent(true);
    let (mut views, now) = fetch_all(session).await?;
    views.retain(|view| view.schedule().is_some() && view.automation.paused.is_some());

    for view in &mut views {
        let response = session.client.send(ResumeAutomation { id: view.id().to_string() }).await?;
        *view = session.unwrap_response(response)?;
    }
    Ok(session.screen.show_list(&schedules_page(&views, now), "No schedule is paused.")?)
}

fn schedules_page(views: &[AutomationView], now: LogicalTime) -> ListPage {
    let mut table =
        Table::new(&["NAME", "FUNCTION", "TARGET", "WHEN", "STATE", "LAST RUN", "NEXT RUN"]);
    for view in views {
        let Some(schedule) = view.schedule() else { continue };
        table.row([
            view.id().to_string(),
            schedule.function().to_owned(),
            target_text(schedule).to_owned(),
            schedule.timing.to_string(),
            state_text(view, now),
            view.last_run_text(),
            view.next_run_text(),
        ]);
    }
    ListPage::new(views, table)
}

fn runs_table(records: &[ReactionRecord]) -> Table {
    let mut table = Table::new(&["DUE", "TIME", "OUTCOME"]);
    for record in records {
        let time = millis_text(record.time.unix_micros() / 1000);
        table.row([due_text(record), time, run_outcome_text(record)]);
    }
    table
}

/// The output of `schedule run`.
struct RunPage(ReactionRecord);

impl Printable for RunPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        runs_table(std::slice::from_ref(&self.0))
    }
}
