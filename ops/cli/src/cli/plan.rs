//! `saltern plan`, `apply`, `drift` and `deploy`. Each command submits one job, waits for it, and
//! prints every distinct change once, with the minions that it affects.
//!
//! The commands wait for as long as a connected minion is working on the job. They wait no longer
//! than `--timeout` for minions that are offline.

use super::duration::parse as parse_duration;
use super::follow::{FollowEvent, JobFollower, TIMEOUT_SECONDS_MAX};
use super::tally::{Tally, TallyUpdate};
use super::target::TargetOptions;
use super::{CliError, EXIT_MISSING, Session, lookup};
use crate::output::style::sanitize;
use saltern_api_types::changes::{GroupedChange, JobChanges, StateSummary};
use saltern_api_types::endpoints::{Endpoint, ShowJobChanges, SubmitJob};
use saltern_api_types::{SubmitJobRequest, SubmittedJob};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::job::Progress;
use saltern_wire::plan::{ChangeCause, DEPLOY, PlanId};
use saltern_wire::target::Target;
use saltern_wire::{LEFT_OUT, cast};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of minions with changes from which a plan also suggests a rollout. With fewer, an
/// operator can easily apply it to one minion after another.
const ROLLOUT_HINT_MINIONS_MIN: usize = 4;

/// The commands that plan or apply state changes.
#[derive(Debug, clap::Subcommand)]
pub enum PlanCommand {
    /// Show what applying states would change, without changing anything
    ///
    /// The command shows each change, the minions that it affects and its cause. It prints a plan
    /// id that you can pass to `saltern apply` or `saltern rollout start`.
    ///
    /// If the plan's environment of the state tree or of the pillar is protected, the plan uses its
    /// newest staged revision, and says so.
    #[command(
        after_help = "Examples:\n  saltern plan '*'\n  saltern plan 'web*' nginx saltenv=dev\n  \
                      saltern plan '*' --at 3f2a9c\n  saltern plan '*' strict=True"
    )]
    Plan(PlanArguments),
    /// Apply the changes in a plan from `saltern plan`
    ///
    /// A minion refuses to apply a state that has changed since the plan was made.
    #[command(
        after_help = "Examples:\n  saltern apply 20261123000630290107 web-1\n  saltern apply \
                            20261123000630290107 -b 10% --failhard"
    )]
    Apply(ApplyArguments),
    /// Show what has changed on minions since states were last applied
    #[command(after_help = "Example:\n  saltern drift '*' -o table\n\n\
                            Exits with 1 if a minion has drifted, owes a reaction or has \
                            leftovers, or if a state failed. Exits with 3 if a minion did not \
                            return.")]
    Drift(CheckArguments),
    /// Apply the current revision of the states, including on minions that are offline
    ///
    /// An offline minion applies the newest revision when it reconnects.
    #[command(after_help = "Example:\n  saltern deploy 'laptop-*' base,vpn")]
    Deploy(StateSelection),
}

/// Arguments that select the minions and the states for `plan`, `drift` and `deploy`.
#[derive(Debug, clap::Args)]
pub struct StateSelection {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// The SLS names, and any of the options saltenv=, pillarenv=, pillar=, exclude=, failhard=
    /// and strict= [default: the states in the top file]
    #[arg(value_name = "SLS")]
    words: Vec<String>,
    #[command(flatten)]
    limit: TimeLimitOption,
    #[command(flatten)]
    waiting: WaitOptions,
    #[command(flatten)]
    target: TargetOptions,
}

/// The arguments of `saltern plan` and `saltern drift`.
#[derive(Debug, clap::Args)]
pub struct CheckArguments {
    #[command(flatten)]
    selection: StateSelection,
    /// Also list the files, packages and services that an earlier run managed and that the
    /// highstate no longer mentions. Nothing removes them
    #[arg(long)]
    leftovers: bool,
}

/// The arguments of `saltern plan`.
#[derive(Debug, clap::Args)]
pub struct PlanArguments {
    #[command(flatten)]
    check: CheckArguments,
    /// Plan with an earlier revision of the state tree: its number in `saltern files log`, or a
    /// prefix of its id
    ///
    /// The revision belongs to the environment in saltenv=, or else to base. The pillar and all
    /// other environments are at their current revisions.
    #[arg(long, value_name = "REVISION")]
    at: Option<String>,
    /// Plan with the current revisions, even if newer ones are staged
    #[arg(long, conflicts_with = "at")]
    current: bool,
    /// Also use the newest staged revision of this environment, such as pillar/dev. Can be repeated
    ///
    /// Unless you pass --current or --at, the plan uses those of the environments in saltenv= and
    /// pillarenv= anyway, or else those of base.
    #[arg(long, value_name = "TREE/ENV")]
    staged: Vec<String>,
}

/// The arguments of `saltern apply`.
#[derive(Debug, clap::Args)]
pub struct ApplyArguments {
    /// The plan id that `saltern plan` or `saltern drift` printed
    plan: PlanId,
    /// Apply the plan only to the minions in it that match this target
    #[arg(value_name = "TARGET", default_value = "*")]
    expression: String,
    /// Show the plan again instead of applying it
    #[arg(long, conflicts_with = "expression")]
    show: bool,
    /// Keep the job open this long for offline minions, for example 1h or 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    queue: Option<Duration>,
    /// Run on this many minions at a time: a number, or a percentage such as 10%
    #[arg(short, long, value_name = "N|N%")]
    batch: Option<BatchSize>,
    /// Stop the batch as soon as a minion fails or refuses the plan
    #[arg(long, requires = "batch")]
    failhard: bool,
    #[command(flatten)]
    limit: TimeLimitOption,
    #[command(flatten)]
    waiting: WaitOptions,
    #[command(flatten)]
    target: TargetOptions,
}

#[derive(Debug, Clone, Copy, clap::Args)]
struct WaitOptions {
    /// Stop waiting after this many seconds without a new return, unless a minion is still running
    /// the job
    #[arg(
        short,
        long,
        value_name = "SECONDS",
        default_value_t = 15,
        value_parser = clap::value_parser!(u64).range(1..=TIMEOUT_SECONDS_MAX)
    )]
    timeout: u64,
}

#[derive(Debug, Clone, Copy, clap::Args)]
struct TimeLimitOption {
    /// Cut off a minion's run after this long, for example 90s or 30m [default: the minion's
    /// state_time_limit_seconds]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    time_limit: Option<Duration>,
}

impl TimeLimitOption {
    /// Returns the argument that passes the limit to a state function, if the flag was given.
    fn argument(self) -> Option<String> {
        self.time_limit.map(|limit| format!("time_limit={}", limit.as_secs_f64()))
    }
}

/// Runs `plan`, `apply`, `drift` or `deploy`: submits the job, waits for it and prints its changes.
///
/// Returns the exit code: 1 if a state failed or `drift` found drift, `EXIT_MISSING` if a minion
/// did not return, and otherwise 0. A signal ends the wait with the signal's exit code.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(command: PlanCommand, session: &mut Session) -> Result<u8, CliError> {
    let (submit, waiting) = match &command {
        PlanCommand::Apply(apply) if apply.show => {
            return show_changes(&command, apply.plan, session).await;
        }
        PlanCommand::Apply(apply) => (apply.to_request()?, apply.waiting),
        PlanCommand::Plan(plan) => (plan.to_request()?, plan.check.selection.waiting),
        PlanCommand::Drift(check) => (check.to_request(None)?, check.selection.waiting),
        PlanCommand::Deploy(selection) => (selection.to_request(DEPLOY)?, selection.waiting),
    };

    let response = session.client.send(SubmitJob.body(&submit)).await?;
    let submitted: SubmittedJob = session.unwrap_response(response)?;
    let jid = submitted.jid;

    let result = match wait_for_job(Tally::new(submit.function, submitted), waiting, session).await
    {
        Ok(()) => show_changes(&command, PlanId { jid, within: None }, session).await,
        Err(CliError::Interrupted(code)) => {
            session.screen.note(&format!(
                "\nThe job continues to run. To see its results, run: saltern job show {jid}"
            ))?;
            Ok(code)
        }
        Err(error) => Err(error),
    };

    result.inspect_err(|_| lookup::note_job_was_submitted(jid, "saltern job show", session))
}

impl StateSelection {
    /// Builds the request that runs `function` on the selected minions.
    fn to_request(&self, function: &str) -> Result<SubmitJobRequest, CliError> {
        Ok(SubmitJobRequest::state_run(self.to_target()?, function, self.all_words()))
    }

    fn to_target(&self) -> Result<Target, CliError> {
        self.target.target(self.expression.clone())
    }

    /// Returns the SLS names and the options, including the time limit.
    fn all_words(&self) -> Vec<String> {
        self.words.iter().cloned().chain(self.limit.argument()).collect()
    }
}

impl CheckArguments {
    /// Builds the request that makes the plan, at the revision `at` or else at the current one.
    fn to_request(&self, at: Option<&str>) -> Result<SubmitJobRequest, CliError> {
        let target = self.selection.to_target()?;
        Ok(SubmitJobRequest::plan(target, self.selection.all_words(), self.leftovers, at))
    }
}

impl PlanArguments {
    /// Builds the request that makes the plan. A plan that goes back has no use for newer files.
    fn to_request(&self) -> Result<SubmitJobRequest, CliError> {
        let uses_own_staged = !self.current && self.at.is_none();
        Ok(self.check.to_request(self.at.as_deref())?.with_staged(uses_own_staged, &self.staged))
    }
}

impl ApplyArguments {
    /// Builds the request that applies the plan.
    fn to_request(&self) -> Result<SubmitJobRequest, CliError> {
        let target = self.target.target(self.expression.clone())?;
        let mut request = SubmitJobRequest::apply_plan(target, self.plan);
        request.raw_arguments.extend(self.limit.argument());
        request.ttl_ms = self.queue.map(cast::millis);
        request.batch = self.batch.map(|size| Batch {
            size,
            wait_ms: 0,
            failhard: self.failhard,
            minions_min: 0,
        });
        Ok(request)
    }
}

/// Waits until the job is done, or until no minion is worth waiting for any longer.
///
/// Fails with `Interrupted` if a signal arrives.
async fn wait_for_job(
    mut tally: Tally,
    waiting: WaitOptions,
    session: &mut Session,
) -> Result<(), CliError> {
    let mut follow = JobFollower::new(&tally, Duration::from_secs(waiting.timeout));
    follow.show_progress();

    loop {
        match follow.next(&mut tally, session).await? {
            FollowEvent::Step(TallyUpdate::Done) => return Ok(()),
            FollowEvent::Step(_) | FollowEvent::Broken(_) => {}
            FollowEvent::TimedOut => return Ok(()),
            FollowEvent::Interrupted(code) => return Err(CliError::Interrupted(code)),
        }
    }
}

/// Fetches and prints the state changes that the job `id` made or would make, followed by a hint at
/// the next command to run.
///
/// Returns the exit code: 1 if anything failed or `drift` found drift (a host that no longer
/// matches its states), `EXIT_MISSING` if a minion did not return or was left out, and otherwise 0.
async fn show_changes(
    command: &PlanCommand,
    id: PlanId,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = session.client.send(ShowJobChanges { jid: id }).await?;
    let mut report: JobChanges = session.unwrap_response(response)?;
    let is_drift = matches!(command, PlanCommand::Drift(_));
    if is_drift {
        separate_stock_changes(&mut report);
        retain_drift(&mut report);
    }

    session.screen.show(&report)?;
    session.show_notices(&report.notices)?;
    for stale in &report.stale {
        session.screen.warn(&sanitize(&stale.to_string()))?;
    }

    if report.changes.iter().any(|change| change.state.cause == Some(ChangeCause::Owed)) {
        session
            .screen
            .note("To forget an owed reaction, run: saltern dismiss TARGET --owed STATE")?;
    }
    if !report.leftovers.is_empty() {
        session.screen.note(
            "Leftovers are never removed. To keep one, run: saltern dismiss TARGET --leftover NAME",
        )?;
    }

    // Suggest the next command: apply the plan, or inspect the job.
    match (command, report.plan_with_changes()) {
        (_, Some(plan)) => {
            if report.changed_minions().len() >= ROLLOUT_HINT_MINIONS_MIN
                && report.faulty.is_empty()
            {
                session.screen.note(&format!(
                    "To apply this plan in waves, run: saltern rollout start {plan}"
                ))?;
            }
            session.screen.note(&format!("To apply this plan, run: saltern apply {plan}"))?
        }
        (PlanCommand::Deploy(_), _)
            if report
                .missing
                .iter()
                .any(|missing| matches!(missing.state, Progress::Waiting | Progress::Held)) =>
        {
            session.screen.note(&format!(
                "Offline minions will apply the states when they reconnect. To check, run: \
                 saltern job show {}",
                id.jid
            ))?;
        }
        _ if report.changes.is_empty() && report.missing.is_empty() => {}
        _ => session
            .screen
            .note(&format!("For the full results, run: saltern job show {}", id.jid))?,
    }

    let failed = report.errors.keys().any(|error| !error.starts_with(LEFT_OUT))
        || (is_drift && !report.leftovers.is_empty())
        || report.changes.iter().any(|change| {
            (is_drift && change.state.is_drift()) || change.state.status.is_failure()
        });
    Ok(match (failed, report.missing.is_empty() && report.errors.is_empty()) {
        (true, _) => 1,
        (false, true) => 0,
        (false, false) => EXIT_MISSING,
    })
}

/// Moves the stock minions into a group of their own wherever they share a change with native
/// minions for which it is not drift. On a stock minion, the same change may be drift.
fn separate_stock_changes(report: &mut JobChanges) {
    let stock: BTreeSet<_> = report.stock.iter().collect();
    for mut change in std::mem::take(&mut report.changes) {
        let module = change.state.function.split('.').next().unwrap_or_default();
        let cause = ChangeCause::on_stock_minion(module);
        if cause.is_some() && change.state.cause.is_some() && !change.state.is_drift() {
            let minions = change.minions.extract_if(.., |id| stock.contains(&*id)).collect();
            let state = StateSummary { cause, ..change.state.clone() };
            report.changes.push(GroupedChange { state, minions });
        }
        report.changes.push(change);
    }
    report.changes.retain(|change| !change.minions.is_empty());
}

/// Reduces `report` to the drifted and the failed states, for `saltern drift`. A state has drifted
/// if the minion has changed since the state was last applied.
///
/// Does nothing unless some change has the cause `Intended` or `Recurring`, because all other
/// changes only follow from the drift or the failures. If changes are removed, so is the plan id,
/// so that a plan that is only partly shown is not offered for applying.
fn retain_drift(report: &mut JobChanges) {
    let has_other_changes = report.changes.iter().any(|change| {
        matches!(change.state.cause, Some(ChangeCause::Intended | ChangeCause::Recurring))
    });
    if !has_other_changes {
        return;
    }

    let unchanged_minions = report
        .changes
        .extract_if(.., |change| !change.state.is_drift() && !change.state.status.is_failure());
    let mut unchanged_minions: BTreeSet<_> =
        unchanged_minions.flat_map(|change| change.minions).collect();
    report.plan = None;

    // A minion counts as unchanged if all of its changes were removed.
    for minion in report.changes.iter().flat_map(|change| &change.minions) {
        unchanged_minions.remove(minion);
    }

    report.unchanged.extend(unchanged_minions);
    report.unchanged.sort();
}
