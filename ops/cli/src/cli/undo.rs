//! `saltern undo`: restores what a job or a rollout has changed (ADR 148).
//!
//! A master says which minions the run may have changed. The rest is a plan whose source is each
//! minion's undo journal. Whatever is shown before the question is exactly what is undone after it.

use super::follow::TimeoutOption;
use super::ids::{IdKind, JobRef};
use super::target::TargetOptions;
use super::{CliError, EXIT_MISSING, EXIT_NO_MATCH, Session, plan, run};
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::endpoints::{Endpoint, ListMinions, ShowUndoScope};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::undo::{UndoScope, guard_arguments, parse_period};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::plan::PlanId;
use saltern_wire::target::Target;
use saltern_wire::text::plural;
use saltern_wire::undo::PERIOD_DEFAULT;
use saltern_wire::{MinionId, cast, duration};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

/// The arguments of `saltern undo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  saltern undo last
  saltern undo 20261123000630290107 --dry-run
  saltern undo 290107 'db-*' --batch 1 --failhard

Exit codes:
  0   everything that can be undone was undone
  1   a step failed or was refused, for example because its file has changed since the run
  2   the job or rollout does not exist, or no minion of the target has changes from it
  3   some minions did not return, are stock minions, or may still start the run")]
pub struct UndoArguments {
    /// The job or the rollout: its id, the last six or more digits of its id, or `last` for your
    /// newest one that has applied states
    #[arg(value_name = "ID")]
    id: JobRef,
    /// The minions on which to undo it: a glob of minion ids, unless a target option selects
    /// another kind of expression [default: all that it has changed]
    #[arg(value_name = "TARGET")]
    expression: Option<String>,
    /// Undo on this many minions at a time: a number, or a percentage such as 10% [default: all]
    #[arg(short, long, value_name = "N|N%")]
    batch: Option<BatchSize>,
    /// Stop the batch as soon as a minion fails or refuses a step
    #[arg(long, requires = "batch")]
    failhard: bool,
    /// Make a minion reverse the undo if it can then make no new connection to a master for this
    /// long, from 10s to 1h, or never with `none` [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    confirm_within: Option<Duration>,
    /// Show the plan of the undo, and change nothing
    #[arg(long, conflicts_with = "is_async")]
    dry_run: bool,
    /// Print the id of the job that applies the undo, and exit without waiting for it
    #[arg(long = "async")]
    is_async: bool,
    #[command(flatten)]
    waiting: TimeoutOption,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs `saltern undo`, and returns the exit code that its help describes.
///
/// Fails if the target is invalid, the operator declines, a request fails, or output cannot be
/// written.
pub async fn run(arguments: UndoArguments, session: &mut Session) -> Result<u8, CliError> {
    let target = arguments.target.optional_target(arguments.expression.clone())?;
    let id = arguments.id.resolve(IdKind::StateRun, session).await?;

    // A master that lags could lack the returns of the run.
    let response = session.client.send(ShowUndoScope { jid: id }.consistent()).await?;
    let mut scope: UndoScope = session.unwrap_response(response)?;
    let among = if target.is_some() { " of the target" } else { "" };
    if let Some(target) = target {
        let query = MinionQuery::of(target);
        let selected = session.client.send(ListMinions.query(&query)).await?.value.minions;
        scope.retain_minions(&selected.into_iter().map(|minion| minion.id).collect());
    }

    let omissions = scope.omissions();
    let Some(request) = scope.plan_request() else {
        session.show_notices(&omissions)?;
        session.screen.error(&format!(
            "no minion{among} has changes of {id} to undo; see `saltern job show {id}`"
        ))?;
        return Ok(if omissions.is_empty() { EXIT_NO_MATCH } else { EXIT_MISSING });
    };

    let code = plan_and_apply(&request, &omissions, &arguments, session).await?;
    Ok(if code == 0 && !omissions.is_empty() { EXIT_MISSING } else { code })
}

/// Makes the plan that `request` describes, shows it, asks, and applies it. Each report also names
/// the `omissions`. Returns the exit code.
async fn plan_and_apply(
    request: &SubmitJobRequest,
    omissions: &[String],
    arguments: &UndoArguments,
    session: &mut Session,
) -> Result<u8, CliError> {
    let timeout = arguments.waiting.or_default();
    let mut planned = match plan::run_job(request, timeout, session).await? {
        ControlFlow::Continue(report) => report,
        ControlFlow::Break(code) => return Ok(code),
    };
    planned.notices.extend_from_slice(omissions);

    let minion_count = minions_with_steps(&planned).len();
    let Some(id) = planned.plan.filter(|_| minion_count > 0) else {
        plan::show(&planned, session)?;
        session.screen.note("There is nothing that can be undone.")?;
        return Ok(plan::exit_code(&planned));
    };
    if arguments.dry_run {
        plan::show(&planned, session)?;
        session
            .screen
            .note(&format!("To apply this plan, run: {}", arguments.apply_command(id)))?;
        return Ok(plan::exit_code(&planned));
    }

    session.screen.show_for_review(&planned)?;
    plan::show_warnings(&planned, session)?;
    let minions = plural(minion_count, "minion");
    session.confirm(&format!("This undoes the run on {minions}, as shown above."))?;

    let request = arguments.apply_request(id);
    if arguments.is_async {
        return run::run_request(request, true, timeout, session).await;
    }
    let mut report = match plan::run_job(&request, timeout, session).await? {
        ControlFlow::Continue(report) => report,
        ControlFlow::Break(code) => return Ok(code),
    };
    report.notices.extend_from_slice(omissions);
    plan::show(&report, session)?;
    plan::point_to_results(&report, session)?;

    // The job knows nothing of the minions that have lost their key since the run.
    let code = plan::exit_code(&report);
    Ok(if code == 0 && !planned.missing.is_empty() { EXIT_MISSING } else { code })
}

/// Returns the minions on which `planned` has a step that is not refused.
fn minions_with_steps(planned: &JobChanges) -> BTreeSet<&MinionId> {
    let steps = planned.changes.iter().filter(|change| !change.state.status.is_failure());
    steps.flat_map(|change| &change.minions).collect()
}

impl UndoArguments {
    /// Returns the period of the guard, which is zero for `none`.
    fn period(&self) -> Duration {
        self.confirm_within.unwrap_or(PERIOD_DEFAULT)
    }

    /// Builds the request that applies the plan `id`.
    fn apply_request(&self, id: PlanId) -> SubmitJobRequest {
        let mut request = SubmitJobRequest::apply_plan(Target::glob("*"), id);
        let undo_on_failure = false;
        request.raw_arguments.extend(guard_arguments(Some(self.period()), undo_on_failure));

        let failhard = self.failhard;
        request.batch = self.batch.map(|size| Batch { size, wait_ms: 0, failhard, minions_min: 0 });
        request
    }

    /// Returns the command line that sends [`Self::apply_request`].
    fn apply_command(&self, id: PlanId) -> String {
        let mut command = format!("saltern apply {id}");
        if !self.period().is_zero() {
            let period = duration::write_millis(cast::millis(self.period()));
            command += &format!(" --confirm-within {period}");
        }
        if let Some(size) = self.batch {
            command += &format!(" --batch {size}");
        }
        if self.failhard {
            command += " --failhard";
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    const PLAN: &str = "20270301020000000001";

    fn parse(line: &str) -> UndoArguments {
        let command = UndoArguments::augment_args(clap::Command::new("undo"));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        UndoArguments::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn an_undo_is_guarded_unless_the_operator_says_none() {
        let words = |line| parse(line).apply_request(PLAN.parse().unwrap()).raw_arguments;

        assert_eq!(words("undo last"), [PLAN, "confirm_within=60"]);
        assert_eq!(words("undo last --confirm-within none"), [PLAN]);
    }

    #[test]
    fn the_command_after_a_dry_run_keeps_the_options() {
        let options = "--confirm-within 30s --batch 2 --failhard";
        let arguments = parse(&format!("undo last --dry-run {options}"));

        let command = arguments.apply_command(PLAN.parse().unwrap());

        assert_eq!(command, format!("saltern apply {PLAN} {options}"));
    }
}
