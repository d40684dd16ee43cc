//! `saltern rollout`, which shows and controls rollouts, and the start of one by `saltern apply
//! --waves`.
//!
//! The masters carry out a rollout, and these commands only watch it. [`pages`] has their output.

mod pages;

use super::duration::parse as parse_duration;
use super::ids::{IdKind, JobRef};
use super::lookup::PageOptions;
use super::progress::{self, Ending};
use super::{CliError, EXIT_MISSING, Session};
use crate::output::List;
use pages::{Outcome, RolloutPage};
use saltern_api_types::automation::RolloutApproval;
use saltern_api_types::endpoints::{
    ApproveRollout, Endpoint, KillRollout, ListRollouts, PauseRollout, PreviewRollout,
    ResumeRollout, ShowRollout, StartRollout, UnfreezeRollout,
};
use saltern_api_types::query::RolloutListQuery;
use saltern_client::ClientError;
use saltern_model::automation::AutomationId;
use saltern_model::rollout::{
    RolloutControl, RolloutPreview, RolloutRequest, RolloutStatus, RolloutSummary, RolloutView,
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
    /// List the rollouts, newest first
    #[command(after_help = "Example:\n  saltern rollout list --active")]
    List {
        /// List only the rollouts that are in progress or keep minions frozen
        #[arg(long)]
        active: bool,
        #[command(flatten)]
        page: PageOptions,
    },
    /// Show a rollout's waves and minions, and what it waits for
    ///
    /// Minions with the same result are grouped. With -o table, each minion has its own row.
    #[command(after_help = "Example:\n  saltern rollout show last")]
    Show(Selection),
    /// Show a rollout's progress until it has ended
    #[command(after_help = format!(
        "Example:\n  saltern rollout follow 20261123000712004501\n\n{EXIT_CODES_HELP}"
    ))]
    Follow(Selection),
    /// Let the next wave of a rollout begin
    #[command(after_help = "Example:\n  saltern rollout approve 20261123000712004501 --wave 2")]
    Approve {
        #[command(flatten)]
        rollout: Selection,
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
    Kill(Selection),
}

/// The argument that names a rollout.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The rollout: its id, the last six or more digits of its id, or `last`
    #[arg(value_name = "ID")]
    id: JobRef,
}

/// The options of `saltern apply` that make it a rollout.
#[derive(Debug, clap::Args)]
// clap waives a requirement that conflicts with another argument, so the whole group must conflict.
#[command(next_help_heading = "Rollout options")]
#[group(requires = "waves", conflicts_with_all = ["queue", "failhard"])]
pub(super) struct RolloutOptions {
    /// Apply in waves, with health checks and a failure budget. The values are the numbers or
    /// percentages of minions that have the change after each wave. If the rollout fails, each
    /// changed minion goes back to its own last good states and pillar. Until it has succeeded or
    /// is unfrozen, schedules and rules apply no states to its minions [default: 1,10%,100%]
    #[arg(long, value_name = "N|N%,…", value_delimiter = ',', num_args = 0..=1)]
    waves: Option<Vec<BatchSize>>,
    /// Stop when this many minions have failed. A wave with no healthy minion always stops the
    /// rollout [default: 1]
    #[arg(long, value_name = "N|N%")]
    budget: Option<BatchSize>,
    /// Require a minion's health checks to keep passing for this long after its states were
    /// applied [default: check once]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    healthy_for: Option<Duration>,
    /// Wait this long after each wave, before all changed minions are checked again [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    soak: Option<Duration>,
    /// Count a changed minion as failed when it has been offline for this long, plus the period of
    /// --confirm-within [default: 2m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    offline_limit: Option<Duration>,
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
    #[arg(long, value_name = "REVISION", conflicts_with = "patch")]
    back_to: Option<String>,
    /// If the rollout fails, let the changed minions keep the change
    #[arg(long, conflicts_with = "back_to")]
    no_rollback: bool,
    /// Show the waves, and start nothing
    #[arg(long, conflicts_with = "is_async")]
    dry_run: bool,
}

impl RolloutCommand {
    /// Returns whether the command only reads and exits by itself, so that `--watch` may repeat it.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Show(_))
    }
}

impl Selection {
    async fn resolve(&self, session: &mut Session) -> Result<JobId, CliError> {
        self.id.resolve(IdKind::Rollout, session).await
    }
}

impl RolloutOptions {
    /// Returns whether `--waves` was given.
    pub(super) fn is_wanted(&self) -> bool {
        self.waves.is_some()
    }

    /// Returns whether `--dry-run` was given.
    pub(super) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Builds the request that changes at most `batch` minions of `plan` at the same time. Options
    /// that were not given keep the API's defaults.
    pub(super) fn to_request(&self, plan: PlanId, batch: Option<BatchSize>) -> RolloutRequest {
        let default = RolloutRequest::new(plan);
        RolloutRequest {
            plan,
            waves: self.waves.clone().filter(|waves| !waves.is_empty()).unwrap_or(default.waves),
            budget: self.budget.unwrap_or(default.budget),
            concurrency: batch,
            healthy_for_ms: self.healthy_for.map_or(default.healthy_for_ms, cast::millis),
            soak_ms: self.soak.map_or(default.soak_ms, cast::millis),
            timeout_ms: self.offline_limit.map_or(default.timeout_ms, cast::millis),
            time_limit_ms: default.time_limit_ms,
            check_url: self.check.clone(),
            approve: self.approve,
            window: self.window.clone().map(AutomationId),
            back_to: self.back_to.clone(),
            no_rollback: self.no_rollback,
            confirm_within_ms: default.confirm_within_ms,
            undo_on_failure: default.undo_on_failure,
        }
    }
}

/// Runs a subcommand of `saltern rollout`, and returns its exit code. Only `follow` returns another
/// code than 0, as [`EXIT_CODES_HELP`] describes.
///
/// Fails if there is no such rollout, a request fails, or output cannot be written.
pub async fn run(command: RolloutCommand, session: &mut Session) -> Result<u8, CliError> {
    let (selection, control) = match command {
        RolloutCommand::List { active, page } => return list(active, page, session).await,
        RolloutCommand::Show(rollout) => {
            return show(rollout.resolve(session).await?, session).await;
        }
        RolloutCommand::Follow(rollout) => {
            return follow(rollout.resolve(session).await?, session).await;
        }
        RolloutCommand::Approve { rollout, wave } => (rollout, RolloutControl::Approve { wave }),
        RolloutCommand::Pause(rollout) => (rollout, RolloutControl::Pause),
        RolloutCommand::Resume(rollout) => (rollout, RolloutControl::Resume),
        RolloutCommand::Kill(rollout) => (rollout, RolloutControl::Kill),
    };

    send(selection.resolve(session).await?, control, session).await?;
    Ok(0)
}

/// Prints one page of the rollouts. The masters keep few enough to send all at once.
async fn list(active: bool, page: PageOptions, session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ListRollouts.query(&RolloutListQuery { active })).await?;
    let mut rollouts: Vec<RolloutSummary> = session.unwrap_response(response)?;
    rollouts.retain(|rollout| page.before.is_none_or(|before| rollout.id < before));
    let has_more = rollouts.len() > page.limit();
    rollouts.truncate(page.limit());

    let list = List::page(&rollouts, pages::summaries_table(&rollouts));
    session.screen.show_list(&list, "No rollouts found.")?;
    if let Some(last) = rollouts.last().filter(|_| has_more) {
        session.screen.note(&format!("To list older rollouts, add --before {}", last.id))?;
    }
    Ok(0)
}

/// Prints the rollout `id`, and returns the exit code 0.
///
/// Fails if there is no such rollout, the request fails, or output cannot be written.
pub(super) async fn show(id: JobId, session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ShowRollout { jid: id }).await?;
    let now = response.as_of;
    let view = session.unwrap_response(response)?;
    session.screen.show(&RolloutPage { view: &view, now })?;
    Ok(0)
}

/// Shows the waves, asks for confirmation, starts the rollout and follows it. Returns the exit
/// code. The `shown_notices` of the plan are not repeated.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(super) async fn start(
    mut request: RolloutRequest,
    shown_notices: &[String],
    is_dry_run: bool,
    is_async: bool,
    session: &mut Session,
) -> Result<u8, CliError> {
    let is_confirmed = session.screen.assumes_yes() && !is_dry_run;

    // With --yes, only the start itself may fail. The preview of a retry with --request-id is
    // refused, because it conflicts with the rollout that the first attempt has started.
    let response = session.client.send_with_id(PreviewRollout.body(&request), None).await;
    if !(is_confirmed && matches!(response, Err(ClientError::Refused { .. }))) {
        let preview: RolloutPreview = session.unwrap_response(response?)?;
        let mut notices = preview.notices.clone();
        notices.retain(|notice| !shown_notices.contains(notice));
        if is_dry_run {
            session.screen.show(&preview)?;
            session.show_notices(&notices)?;
            return Ok(0);
        }

        session.screen.note(pages::describe_preview(&preview).trim_end())?;
        session.show_notices(&notices)?;
        if !is_confirmed {
            let minions = plural(preview.waves.iter().map(Vec::len).sum::<usize>(), "minion");
            session.confirm(&format!("This applies plan {} to {minions}.", preview.plan))?;

            // This id leaves out the minions that have returned for the plan during the question.
            request.plan = preview.plan;
        }
    }

    let response = session.client.send(StartRollout.body(&request)).await?;
    let view: RolloutView = session.unwrap_response(response)?;
    let id = view.summary.id;
    if !is_async {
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

/// Says what lifting the freeze of the rollout `id` would do, asks for confirmation, and lifts it.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(super) async fn unfreeze(id: JobId, session: &mut Session) -> Result<(), CliError> {
    if !session.screen.assumes_yes() {
        session.client.set_consistent(true);
        let response = session.client.send(ShowRollout { jid: id }).await?;
        let view: RolloutView = session.unwrap_response(response)?;
        session.screen.note(&pages::headline(&view.summary))?;
        session.confirm(&view.summary.consequences(RolloutControl::Unfreeze))?;
    }

    send(id, RolloutControl::Unfreeze, session).await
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
