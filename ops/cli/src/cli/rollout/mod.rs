//! `saltern rollout`: applies a plan in waves, and shows and controls such rollouts.
//!
//! The masters carry out a rollout, and these commands only watch it. [`pages`] has their output.

mod pages;

use super::duration::parse as parse_duration;
use super::progress::{self, Ending};
use super::{CliError, EXIT_MISSING, Session};
use pages::{Outcome, RolloutList, RolloutPage};
use saltern_api_types::automation::RolloutApproval;
use saltern_api_types::endpoints::{
    ApproveRollout, Endpoint, KillRollout, ListRollouts, PauseRollout, PreviewRollout,
    ResumeRollout, ShowRollout, StartRollout, UnfreezeRollout,
};
use saltern_api_types::query::RolloutListQuery;
use saltern_client::ClientError;
use saltern_model::automation::AutomationId;
use saltern_model::rollout::{
    RolloutControl, RolloutPreview, RolloutRequest, RolloutStatus, RolloutView, parse_time_limit,
};
use saltern_wire::batch::BatchSize;
use saltern_wire::plan::PlanId;
use saltern_wire::text::plural;
use saltern_wire::{JobId, cast};
use std::time::Duration;

/// The exit codes of the commands that follow a rollout, for their help.
const EXIT_CODES_HELP: &str = "\
Exit codes:
  0  the rollout has succeeded on every minion
  1  the rollout has stopped, was rolled back or was killed
  3  the rollout has succeeded, but some minions failed within the budget or were skipped";

/// The subcommands of `saltern rollout`.
#[derive(Debug, clap::Subcommand)]
pub enum RolloutCommand {
    /// Apply a plan in waves, and stop when too many minions fail
    ///
    /// The command shows the waves, asks for confirmation, and follows the rollout. Ctrl-C only
    /// stops following. Until the rollout has succeeded or is unfrozen, schedules and rules apply
    /// no states to its minions. If it fails, each changed minion goes back to its own last good
    /// states and pillar.
    #[command(after_help = format!(
        "Examples:\n  saltern rollout start 20261123000630290107\n  saltern rollout start \
         20261123000630290107 --waves 1,10%,100% --budget 2 --soak 10m\n\n\
         {EXIT_CODES_HELP}"
    ))]
    Start(Box<StartArguments>),
    /// List the rollouts, newest first
    #[command(after_help = "Example:\n  saltern rollout list --active")]
    List {
        /// List only the rollouts that are in progress or keep minions frozen
        #[arg(long)]
        active: bool,
    },
    /// Show a rollout's waves and minions, and what it waits for
    ///
    /// The minions of a large wave are grouped. With -o table, each minion has its own row.
    #[command(after_help = "Example:\n  saltern rollout show 20261123000712004501")]
    Show(Selection),
    /// Show a rollout's progress until it has ended
    #[command(after_help = format!(
        "Example:\n  saltern rollout follow 20261123000712004501\n\n{EXIT_CODES_HELP}"
    ))]
    Follow(Selection),
    /// Let the next wave of a rollout begin
    #[command(after_help = "Example:\n  saltern rollout approve 20261123000712004501 --wave 2")]
    Approve {
        /// The id of the rollout
        id: JobId,
        /// The number of the wave. If another operator has approved it meanwhile, the command fails
        /// instead of approving the following one
        #[arg(long, value_name = "N")]
        wave: u32,
    },
    /// Let no further minion of a rollout start until it is resumed
    #[command(after_help = "Example:\n  saltern rollout pause 20261123000712004501")]
    Pause(Selection),
    /// Continue a paused rollout
    #[command(after_help = "Example:\n  saltern rollout resume 20261123000712004501")]
    Resume(Selection),
    /// End a rollout without rolling back
    ///
    /// Minions that are applying states finish. Automatic runs stay frozen until you run `saltern
    /// unfreeze --rollout ID`.
    #[command(after_help = "Example:\n  saltern rollout kill 20261123000712004501")]
    Kill(ConfirmedSelection),
}

/// The argument that names a rollout.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The id of the rollout
    id: JobId,
}

/// The arguments of a command that asks for confirmation before it changes a rollout.
#[derive(Debug, clap::Args)]
pub struct ConfirmedSelection {
    /// The id of the rollout
    id: JobId,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// The arguments of `saltern rollout start`.
#[derive(Debug, clap::Args)]
pub struct StartArguments {
    /// The plan id that `saltern plan` printed
    plan: PlanId,
    /// The number or percentage of the plan's minions that have the change after each wave
    /// [default: 1,10%,100%]
    #[arg(long, value_name = "N|N%,…", value_delimiter = ',')]
    waves: Vec<BatchSize>,
    /// Stop when this many minions have failed. A wave with no healthy minion always stops the
    /// rollout [default: 1]
    #[arg(long, value_name = "N|N%")]
    budget: Option<BatchSize>,
    /// Change at most this many minions at the same time. If that is more than the budget, this
    /// many can fail [default: the budget]
    #[arg(long, value_name = "N|N%")]
    concurrency: Option<BatchSize>,
    /// Require a minion's health checks to keep passing for this long after its states were
    /// applied [default: check once]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    healthy_for: Option<Duration>,
    /// Wait this long after each wave, before all changed minions are checked again [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    soak: Option<Duration>,
    /// Count a changed minion as failed when it has been offline for this long [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// Count a minion as failed when its state run has taken this long, or never with `none`. The
    /// run is not stopped [default: 1h]
    #[arg(long, value_name = "DURATION|none", value_parser = parse_time_limit)]
    time_limit: Option<Duration>,
    /// Request this URL after each wave, and stop unless the status is 2xx
    #[arg(long, value_name = "URL")]
    check: Option<String>,
    /// Wait for `saltern rollout approve` before each wave after the first
    #[arg(long)]
    approve: bool,
    /// Start minions only while this maintenance window is open
    #[arg(long, value_name = "NAME")]
    window: Option<String>,
    /// If the rollout fails, apply this revision of the state tree instead of each minion's last
    /// good one: a number from `saltern files log`, or a prefix of a revision's id
    #[arg(long, value_name = "REVISION")]
    back_to: Option<String>,
    /// If the rollout fails, let the changed minions keep the change
    #[arg(long, conflicts_with = "back_to")]
    no_rollback: bool,
    /// Show the waves, and start nothing
    #[arg(long, conflicts_with_all = ["yes", "is_async"])]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Start the rollout and exit, without following it
    #[arg(long = "async")]
    is_async: bool,
}

impl RolloutCommand {
    /// Returns whether the command only reads and exits by itself, so that `--watch` may repeat it.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Show(_))
    }
}

impl StartArguments {
    /// Builds the request. Options that were not given keep the API's defaults.
    fn to_request(&self) -> RolloutRequest {
        let default = RolloutRequest::new(self.plan);
        RolloutRequest {
            plan: self.plan,
            waves: if self.waves.is_empty() { default.waves } else { self.waves.clone() },
            budget: self.budget.unwrap_or(default.budget),
            concurrency: self.concurrency,
            healthy_for_ms: self.healthy_for.map_or(default.healthy_for_ms, cast::millis),
            soak_ms: self.soak.map_or(default.soak_ms, cast::millis),
            timeout_ms: self.timeout.map_or(default.timeout_ms, cast::millis),
            time_limit_ms: self.time_limit.map_or(default.time_limit_ms, cast::millis),
            check_url: self.check.clone(),
            approve: self.approve,
            window: self.window.clone().map(AutomationId),
            back_to: self.back_to.clone(),
            no_rollback: self.no_rollback,
        }
    }
}

/// Runs a subcommand of `saltern rollout`, and returns its exit code. Only `start` and `follow`
/// return another code than 0, as [`EXIT_CODES_HELP`] describes.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub async fn run(command: RolloutCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        RolloutCommand::Start(arguments) => return start(&arguments, session).await,
        RolloutCommand::Follow(Selection { id }) => return follow(id, session).await,
        RolloutCommand::List { active } => {
            let response =
                session.client.send(ListRollouts.query(&RolloutListQuery { active })).await?;
            let list = RolloutList(session.unwrap_response(response)?);
            session.screen.show_list(&list, "No rollouts found.")?;
        }
        RolloutCommand::Show(Selection { id }) => {
            let response = session.client.send(ShowRollout { jid: id }).await?;
            let now = response.as_of;
            let view = session.unwrap_response(response)?;
            session.screen.show(&RolloutPage { view: &view, now })?;
        }
        RolloutCommand::Approve { id, wave } => {
            send(id, RolloutControl::Approve { wave }, session).await?;
        }
        RolloutCommand::Pause(Selection { id }) => send(id, RolloutControl::Pause, session).await?,
        RolloutCommand::Resume(Selection { id }) => {
            send(id, RolloutControl::Resume, session).await?;
        }
        RolloutCommand::Kill(selection) => {
            confirm_and_send(&selection, RolloutControl::Kill, session).await?;
        }
    }

    Ok(0)
}

/// Shows the waves, asks for confirmation, starts the rollout and follows it.
async fn start(arguments: &StartArguments, session: &mut Session) -> Result<u8, CliError> {
    let mut request = arguments.to_request();
    request.check().map_err(|error| CliError::Usage(error.to_string()))?;

    // With --yes, only the start itself may fail. The preview of a retry with --request-id is
    // refused, because it conflicts with the rollout that the first attempt has started.
    let response = session.client.send_with_id(PreviewRollout.body(&request), None).await;
    if !(arguments.yes && matches!(response, Err(ClientError::Refused { .. }))) {
        let preview: RolloutPreview = session.unwrap_response(response?)?;
        if arguments.dry_run {
            session.screen.show(&preview)?;
            session.show_notices(&preview.notices)?;
            return Ok(0);
        }

        session.screen.note(pages::describe_preview(&preview).trim_end())?;
        session.show_notices(&preview.notices)?;
        if !arguments.yes {
            let minions = plural(preview.waves.iter().map(Vec::len).sum::<usize>(), "minion");
            session.confirm(&format!("This applies plan {} to {minions}.", preview.plan))?;

            // This id leaves out the minions that have returned for the plan during the question.
            request.plan = preview.plan;
        }
    }

    let response = session.client.send(StartRollout.body(&request)).await?;
    let view: RolloutView = session.unwrap_response(response)?;
    let id = view.summary.id;
    if !arguments.is_async {
        return follow(id, session).await;
    }

    session.screen.show(&Outcome(&view))?;
    session.show_notices(&view.notices)?;
    session.screen.note(&format!("To follow it, run: saltern rollout follow {id}"))?;
    Ok(0)
}

/// Shows the progress of the rollout `id` until it has ended, and returns the exit code.
async fn follow(id: JobId, session: &mut Session) -> Result<u8, CliError> {
    let hint = format!("The rollout continues. To follow it, run: saltern rollout follow {id}");
    let view = match progress::follow::<RolloutView>(id, &hint, false, session).await? {
        Ending::Ended(view) => view,
        Ending::Detached(code) => return Ok(code),
    };
    session.screen.show(&Outcome(&view))?;

    let summary = &view.summary;
    let is_complete = summary.failed == 0 && summary.skipped == 0;
    Ok(match (summary.status == RolloutStatus::Succeeded, is_complete) {
        (true, true) => 0,
        (true, false) => EXIT_MISSING,
        (false, _) => 1,
    })
}

/// Lifts the freeze of the rollout `id`, after a confirmation unless `yes` is set.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(super) async fn unfreeze(id: JobId, yes: bool, session: &mut Session) -> Result<(), CliError> {
    confirm_and_send(&ConfirmedSelection { id, yes }, RolloutControl::Unfreeze, session).await
}

/// Says what `control` would do and asks for confirmation, unless the operator has passed `--yes`.
/// Then sends the command.
async fn confirm_and_send(
    selection: &ConfirmedSelection,
    control: RolloutControl,
    session: &mut Session,
) -> Result<(), CliError> {
    if !selection.yes {
        session.client.set_consistent(true);
        let response = session.client.send(ShowRollout { jid: selection.id }).await?;
        let view: RolloutView = session.unwrap_response(response)?;
        session.screen.note(&pages::headline(&view.summary))?;
        session.confirm(&view.summary.consequences(control))?;
    }

    send(selection.id, control, session).await
}

/// Sends `control` to the rollout `jid`, and prints the rollout's new status.
async fn send(jid: JobId, control: RolloutControl, session: &mut Session) -> Result<(), CliError> {
    let call = match control {
        RolloutControl::Approve { wave } => ApproveRollout { jid }.body(&RolloutApproval { wave }),
        RolloutControl::Pause => PauseRollout { jid }.into(),
        RolloutControl::Resume => ResumeRollout { jid }.into(),
        RolloutControl::Kill => KillRollout { jid }.into(),
        RolloutControl::Unfreeze => UnfreezeRollout { jid }.into(),
    };
    let response = session.client.send(call).await?;
    let view: RolloutView = session.unwrap_response(response)?;
    session.screen.show(&Outcome(&view))?;

    if control == RolloutControl::Unfreeze {
        session.screen.note("The rollout's freeze is lifted.")?;
    }
    for line in pages::advice(&view.summary) {
        session.screen.note(&line)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::StartArguments;
    use clap::{Args, FromArgMatches};

    fn time_limit_ms(options: &[&str]) -> u64 {
        let command = StartArguments::augment_args(clap::Command::new("start"));
        let words = ["start", "20270301020000000001"].iter().chain(options).copied();
        let matches = command.try_get_matches_from(words).unwrap();
        StartArguments::from_arg_matches(&matches).unwrap().to_request().time_limit_ms
    }

    #[test]
    fn the_time_limit_is_one_hour_unless_it_is_given() {
        assert_eq!(time_limit_ms(&[]), 3_600_000);
        assert_eq!(time_limit_ms(&["--time-limit", "none"]), 0);
    }
}
