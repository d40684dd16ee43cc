//! `saltern apply`: the one command that makes a change.
//!
//! ```text
//!   PLAN ───────────────────────────────┐             ┌─▶ one job, or a batch
//!   a short PLAN ─▶ show it ─▶ ask ─────┼─▶ a plan ───┤
//!   TARGET ─▶ plan ─▶ show it ─▶ ask ───┘             └─▶ with --waves, a rollout
//!
//!   TARGET --queue ─▶ ask ─▶ a job that needs no plan, because offline minions cannot make one
//! ```
//!
//! Whatever is shown before the question is exactly what is applied after it.

use super::duration::parse as parse_duration;
use super::guard::GuardOptions;
use super::ids::{JobRef, PlanRef};
use super::patch::PatchOptions;
use super::plan::{self, RevisionOptions, StateOptions};
use super::rollout::{self, RolloutOptions};
use super::{CliError, EXIT_MISSING, Session, run};
use crate::output::style::sanitize;
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::endpoints::{Endpoint, ListMinions};
use saltern_api_types::minion::Condition;
use saltern_api_types::query::MinionQuery;
use saltern_model::rollout::RolloutRequest;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::job::Progress;
use saltern_wire::plan::{DEPLOY, PlanId};
use saltern_wire::target::Target;
use saltern_wire::text::plural;
use saltern_wire::{JobId, LogicalTime, cast, duration};
use std::ops::ControlFlow;
use std::time::Duration;

/// The arguments of `saltern apply`.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "saltern apply [OPTIONS] <PLAN> [TARGET]\n       \
                      saltern apply [OPTIONS] <TARGET> [SLS]...",
    after_help = "\
Examples:
  saltern apply 'web-*' nginx
  saltern apply last
  saltern apply 20261123000630290107 web-1
  saltern apply 20261123000630290107 --batch 10% --failhard
  saltern apply 'web-*' --waves 1,10%,100% --budget 2 --soak 10m
  saltern apply 'web-*' firewall --confirm-within 60s --undo-on-failure
  saltern apply 'web-*' --patch security --reboot if-needed --waves
  saltern apply 'laptop-*' base,vpn --queue 7d

Exit codes:
  0   the states were applied on every minion, or nothing needs a change
  1   a state failed, a run was undone, or the rollout has stopped, was rolled back or was killed
  2   no minion matched the target, or the plan does not exist
  3   some minions did not return or were left out, or failed within the rollout's budget"
)]
pub struct ApplyArguments {
    /// A plan: its id, the last six or more digits of its id, or `last`. Anything else is the
    /// minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "PLAN|TARGET")]
    subject: String,
    /// After a target, the SLS names and any of the options pillarenv=, pillar=, exclude=,
    /// failhard= and strict=. After a plan, a target that selects some of its minions [default: the
    /// states in the top file, or all minions of the plan]
    #[arg(value_name = "SLS|TARGET")]
    words: Vec<String>,
    /// Run on this many minions at a time: a number, or a percentage such as 10%. In a rollout,
    /// this many can fail even if the budget is smaller [default: all, or a rollout's budget]
    #[arg(short, long, value_name = "N|N%")]
    batch: Option<BatchSize>,
    /// Stop the batch as soon as a minion fails or refuses the plan
    #[arg(long, requires = "batch")]
    failhard: bool,
    /// Keep the job open this long for offline minions, at most 7d. With a target, it can be
    /// 90d, no plan is made, and a later `apply --queue` of the same states replaces the job
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    queue: Option<Duration>,
    /// Print the id of the job or the rollout, and exit without waiting for it
    #[arg(long = "async")]
    is_async: bool,
    #[command(flatten)]
    guard: GuardOptions,
    #[command(flatten)]
    states: StateOptions,
    #[command(flatten)]
    revisions: RevisionOptions,
    #[command(flatten)]
    patch: PatchOptions,
    #[command(flatten)]
    rollout: RolloutOptions,
}

/// Runs `saltern apply`, and returns the exit code that its help describes.
///
/// Fails if the arguments contradict each other, the operator declines, a request fails, or output
/// cannot be written.
pub async fn run(arguments: ApplyArguments, session: &mut Session) -> Result<u8, CliError> {
    // A mistake in the options must not wait for the end of a plan.
    if arguments.patch.is_wanted() && !arguments.rollout.is_wanted() {
        return Err(CliError::Usage("only a rollout can install updates; add --waves".into()));
    }
    if arguments.rollout.is_wanted() {
        let any_plan = PlanId { jid: JobId::mint(LogicalTime::ZERO, 0), within: None };
        arguments
            .to_rollout(any_plan)
            .check()
            .map_err(|error| CliError::Usage(error.to_string()))?;
    }

    let (reviewed, target) = match (arguments.subject.parse::<PlanRef>(), arguments.queue) {
        (Ok(plan), _) => {
            let target = arguments.target_within_plan()?;
            (choose_plan(&plan, &target, arguments.rollout.is_wanted(), session).await?, target)
        }
        (Err(_), Some(queue)) => return apply_without_plan(&arguments, queue, session).await,
        (Err(_), None) => (make_plan(&arguments, session).await?, Target::glob("*")),
    };
    let plan = match reviewed {
        ControlFlow::Continue(plan) => plan,
        ControlFlow::Break(code) => return Ok(code),
    };

    let code = if arguments.rollout.is_wanted() {
        let request = arguments.to_rollout(plan.id);
        let is_dry_run = arguments.rollout.is_dry_run();
        rollout::start(request, &plan.shown_notices, is_dry_run, arguments.is_async, session)
            .await?
    } else {
        if let Some(question) = &plan.question {
            session.confirm(question)?;
        }
        let mut request = SubmitJobRequest::apply_plan(target, plan.id);
        request.raw_arguments.extend(arguments.states.time_limit_argument());
        submit(request, &arguments, session).await?
    };

    // The job knows nothing of the minions that a target has matched, but that have no plan.
    Ok(if code == 0 && !plan.is_complete && !arguments.is_async { EXIT_MISSING } else { code })
}

/// A plan that the operator has seen.
struct ReviewedPlan {
    id: PlanId,
    /// The question to ask first, unless the operator has named exactly this plan.
    question: Option<String>,
    /// Whether every targeted minion has returned for the plan, as far as this command has looked.
    is_complete: bool,
    /// The notices that this command has printed with the plan.
    shown_notices: Vec<String>,
}

impl ApplyArguments {
    /// Returns whether running the command again would send the same request. It would not if the
    /// plan is new or looked up.
    pub(super) fn is_repeatable(&self) -> bool {
        match self.subject.parse::<PlanRef>() {
            Ok(plan) => matches!(plan, PlanRef::Full(_)),
            Err(_) => self.queue.is_some(),
        }
    }

    /// Returns the target that follows a plan. Fails for arguments that only a new plan could obey.
    fn target_within_plan(&self) -> Result<Target, CliError> {
        let refuse = |problem: &str| {
            Err(CliError::Usage(format!(
                "{:?} names a plan, {problem}; to target a minion of that name, write -L {},",
                self.subject, self.subject
            )))
        };
        if self.states.names_environment() || self.revisions != RevisionOptions::default() {
            return refuse("whose environment and revisions cannot be changed");
        }
        if self.patch.is_wanted() {
            return refuse("whose updates cannot be changed");
        }
        if self.rollout.is_wanted() && self.states.has_timeout() {
            let message = "--timeout has no effect on the rollout of an existing plan; remove it, \
                           or use --offline-limit for minions that go offline";
            return Err(CliError::Usage(message.into()));
        }

        match self.words.as_slice() {
            [] if self.states.has_target_option() => refuse("so the target option has no target"),
            [] => Ok(Target::glob("*")),
            [_] if self.rollout.is_wanted() => refuse("and a rollout covers all of its minions"),
            [expression] => self.states.target(expression),
            _ => refuse("which only one target may follow"),
        }
    }

    /// Builds the request that rolls out `plan`.
    fn to_rollout(&self, plan: PlanId) -> RolloutRequest {
        let mut request = self.rollout.to_request(plan, self.batch);
        if let Some(limit) = self.states.time_limit() {
            request.time_limit_ms = cast::millis(limit);
        }
        if let Some(period) = self.guard.confirm_within {
            request.confirm_within_ms = cast::millis(period);
        }
        request.undo_on_failure = self.guard.undo_on_failure;
        request
    }
}

/// Finds the plan that the operator has named. One that is not named in full is shown again,
/// for the minions in `target`, because more of them may have returned for it.
async fn choose_plan(
    plan: &PlanRef,
    target: &Target,
    is_rollout: bool,
    session: &mut Session,
) -> Result<ControlFlow<u8, ReviewedPlan>, CliError> {
    if *plan == PlanRef::Job(JobRef::Last) && session.screen.assumes_yes() {
        let message = "`last` could be another person's or pipeline's plan under the same user \
                       name, so --yes cannot confirm it; pass the id of the plan, or a target";
        return Err(CliError::Usage(message.into()));
    }

    let id = plan.resolve(session).await?;
    if matches!(plan, PlanRef::Full(_)) {
        return Ok(ControlFlow::Continue(ReviewedPlan {
            id,
            question: None,
            is_complete: true,
            shown_notices: Vec::new(),
        }));
    }

    let mut report = plan::fetch_changes(id, session).await?;
    if *target != Target::glob("*") {
        let query = MinionQuery::of(target.clone());
        let selected = session.client.send(ListMinions.query(&query)).await?.value.minions;
        report.retain_minions(&selected.into_iter().map(|minion| minion.id).collect());
    }
    review(&report, is_rollout, session).await
}

/// Makes a plan for the target, and shows it.
async fn make_plan(
    arguments: &ApplyArguments,
    session: &mut Session,
) -> Result<ControlFlow<u8, ReviewedPlan>, CliError> {
    let ApplyArguments { subject, words, states, revisions, .. } = arguments;
    let target = states.target(subject)?;

    // Only a rollout promotes a staged revision. Any other job would leave its minions ahead.
    let is_rollout = arguments.rollout.is_wanted();
    let leftovers = false;
    let mut request = revisions.plan_request(target, states.words(words), leftovers, is_rollout);
    request.raw_arguments.extend(arguments.patch.words());
    if !is_rollout {
        request.raw_arguments.extend(states.time_limit_argument());
    }

    match plan::run_job(&request, states.timeout(), session).await? {
        ControlFlow::Continue(report) => review(&report, is_rollout, session).await,
        ControlFlow::Break(code) => Ok(ControlFlow::Break(code)),
    }
}

/// Shows the plan in `report`. Breaks with an exit code if there is nothing to apply, or if the
/// plan has failures and `--yes` would skip the question.
async fn review(
    report: &JobChanges,
    is_rollout: bool,
    session: &mut Session,
) -> Result<ControlFlow<u8, ReviewedPlan>, CliError> {
    let exit_code = plan::exit_code(report);
    let unchanged_plan =
        report.plan.filter(|_| report.changes.is_empty() && !report.unchanged.is_empty());
    let is_for_record = unchanged_plan.is_some()
        && exit_code != 1
        && !is_rollout
        && needs_record(report, session).await?;

    let Some(id) = report.plan.filter(|_| is_for_record).or(report.plan_with_changes()) else {
        plan::show(report, session)?;
        session.screen.note("There is nothing to apply.")?;
        if let Some(id) = unchanged_plan.filter(|_| !report.is_patch) {
            let hint = format!("To record a good run nevertheless, run: saltern apply {id}");
            session.screen.note(&hint)?;
        }
        return Ok(ControlFlow::Break(exit_code));
    };

    if exit_code == 1 && session.screen.assumes_yes() {
        plan::show(report, session)?;

        // A hint with the plan's id would lack the target, the batch and the waves of this command.
        session.screen.error(
            "the plan has failures, so nothing was applied; to apply it nevertheless, run the same \
             command in a terminal, without --yes",
        )?;
        return Ok(ControlFlow::Break(exit_code));
    }

    session.screen.show_for_review(report)?;
    plan::show_warnings(report, session)?;

    let question = Some(if is_for_record {
        let minions = plural(report.unchanged.len(), "minion");
        format!("This changes nothing, but records a good run on {minions}.")
    } else {
        let minions = plural(report.changed_minions().len(), "minion");
        format!("This applies the changes above to {minions}.")
    });
    let is_complete = report.missing.is_empty();
    Ok(ControlFlow::Continue(ReviewedPlan {
        id,
        question,
        is_complete,
        shown_notices: report.notices.clone(),
    }))
}

/// Returns whether the plan in `report` must be applied even without changes, because only a real
/// run takes a minion back to an earlier revision, or ends its condition `undone`.
async fn needs_record(report: &JobChanges, session: &mut Session) -> Result<bool, CliError> {
    if report.is_patch {
        return Ok(false);
    }
    if report.revisions.ages.as_ref().is_some_and(|ages| ages.undoes.is_some()) {
        return Ok(true);
    }

    // The command may follow the undo at once, and a master that lags would not know of it.
    let query = MinionQuery { condition: Some(Condition::Undone), ..MinionQuery::default() };
    let undone = session.client.send(ListMinions.query(&query).consistent()).await?.value.minions;
    Ok(undone.iter().any(|minion| report.unchanged.contains(&minion.id)))
}

/// Applies the current states to the target, also on the minions that connect within `queue`.
async fn apply_without_plan(
    arguments: &ApplyArguments,
    queue: Duration,
    session: &mut Session,
) -> Result<u8, CliError> {
    if arguments.revisions != RevisionOptions::default() || arguments.batch.is_some() {
        let message = "with a target, --queue applies the current revision to each minion as it \
                       connects, so it cannot be combined with --at, --current, --staged or \
                       --batch; make a plan, and pass that instead of the target";
        return Err(CliError::Usage(message.into()));
    }

    let target = arguments.states.target(&arguments.subject)?;
    session.confirm(&sanitize(&format!(
        "This applies the states to {target} without a plan, also on the minions that connect \
         within {}.",
        duration::write_millis(cast::millis(queue))
    )))?;

    let mut words = arguments.states.words(&arguments.words);
    words.extend(arguments.states.time_limit_argument());
    submit(SubmitJobRequest::state_run(target, DEPLOY, words), arguments, session).await
}

/// Submits the job that changes the minions, prints its changes, and returns the exit code.
async fn submit(
    mut request: SubmitJobRequest,
    arguments: &ApplyArguments,
    session: &mut Session,
) -> Result<u8, CliError> {
    let ApplyArguments { batch, failhard, queue, is_async, states, .. } = arguments;
    request.raw_arguments.extend(arguments.guard.arguments());
    request.ttl_ms = queue.map(cast::millis);
    request.batch =
        batch.map(|size| Batch { size, wait_ms: 0, failhard: *failhard, minions_min: 0 });
    if *is_async {
        return run::run_request(request, true, states.timeout(), session).await;
    }

    let report = match plan::run_job(&request, states.timeout(), session).await? {
        ControlFlow::Continue(report) => report,
        ControlFlow::Break(code) => return Ok(code),
    };
    plan::show(&report, session)?;

    let jid = report.jid;
    let mut missing = report.missing.iter();
    if queue.is_some() && missing.any(|one| matches!(one.state, Progress::Waiting | Progress::Held))
    {
        session.screen.note(&format!(
            "Offline minions will apply the states when they reconnect. To check, run: saltern \
             job show {jid}"
        ))?;
    } else {
        plan::point_to_results(&report, session)?;
    }
    Ok(plan::exit_code(&report))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    fn parse(line: &str) -> ApplyArguments {
        let command = ApplyArguments::augment_args(clap::Command::new("apply"));
        let matches = command.try_get_matches_from(format!("apply {line}").split(' ')).unwrap();
        ApplyArguments::from_arg_matches(&matches).unwrap()
    }

    fn rollout(options: &str) -> RolloutRequest {
        let plan = "20270301020000000001";
        parse(&format!("{plan} {options}")).to_rollout(plan.parse().unwrap())
    }

    #[test]
    fn the_time_limit_of_a_rollout_is_one_hour_unless_it_is_given() {
        assert_eq!(rollout("--waves").time_limit_ms, 3_600_000);
        assert_eq!(rollout("--waves --time-limit none").time_limit_ms, 0);
        assert_eq!(rollout("--waves").confirm_within_ms, 60_000);
        assert_eq!(rollout("--waves --confirm-within none").confirm_within_ms, 0);
        assert!(rollout("--waves --undo-on-failure").undo_on_failure);
    }

    #[test]
    fn waves_have_a_default() {
        assert!(!parse("last").rollout.is_wanted());
        assert!(parse("last --waves --budget 2").rollout.is_wanted());
        assert_eq!(rollout("--waves").waves.len(), 3);
        assert_eq!(rollout("--waves 2,100%").waves.len(), 2);
    }

    #[test]
    fn a_plan_refuses_what_only_a_new_plan_could_obey() {
        for line in ["last --env dev", "last --at 2", "-L last", "last a b", "last a --waves"] {
            assert!(parse(line).target_within_plan().is_err(), "{line}");
        }

        assert!(parse("last -G os:Debian").target_within_plan().is_ok());
    }

    #[test]
    fn the_rollout_of_a_plan_refuses_a_timeout() {
        assert!(parse("last --timeout 5m --waves").target_within_plan().is_err());
        assert!(parse("last --timeout 5m").target_within_plan().is_ok());
    }
}
