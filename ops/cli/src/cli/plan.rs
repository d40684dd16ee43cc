//! `saltern plan`: the one command that shows a change. It prints every distinct change once, with
//! the minions that it affects. [`super::apply`] shares its options and its steps.
//!
//! The commands wait for as long as a connected minion is working on the job. They wait no longer
//! than `--timeout` for minions that are offline.

use super::follow::{FollowEvent, JobFollower, TimeoutOption};
use super::ids::PlanRef;
use super::patch::PatchOptions;
use super::preview::{self, BranchOptions};
use super::tally::{Tally, TallyUpdate};
use super::target::TargetOptions;
use super::{CliError, EXIT_MISSING, Session, lookup};
use crate::output::style::sanitize;
use crate::termination;
use saltern_api_types::changes::{GroupedChange, JobChanges, StateSummary};
use saltern_api_types::endpoints::{Endpoint, ShowJobChanges, SubmitJob};
use saltern_api_types::{SubmitJobRequest, SubmittedJob};
use saltern_model::rollout::parse_time_limit;
use saltern_wire::LEFT_OUT;
use saltern_wire::files::Environment;
use saltern_wire::plan::{ChangeCause, PlanId};
use saltern_wire::target::Target;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

/// The number of minions with changes from which a plan also suggests a rollout. With fewer, an
/// operator can easily apply it to one minion after another.
const ROLLOUT_HINT_MINIONS_MIN: usize = 4;

/// The options that only a plan on the minions can obey.
pub(super) const ASKS_MINIONS: [&str; 9] = [
    "words",
    "drift",
    "leftovers",
    "at",
    "current",
    "staged",
    "time_limit",
    "timeout",
    "PatchOptions",
];

/// The arguments of `saltern plan`.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "saltern plan [OPTIONS] <TARGET> [SLS]...\n       \
                      saltern plan [OPTIONS] --branch <BRANCH> [TARGET]\n       \
                      saltern plan [OPTIONS] --show <PLAN>",
    after_help = "\
Examples:
  saltern plan '*'
  saltern plan 'web-*' nginx --env dev
  saltern plan '*' --at 3f2a9c
  saltern plan --drift '*'
  saltern plan 'web-*' --patch security --reboot if-needed
  saltern plan --branch HEAD --states-dir salt --pillar-dir pillar --markdown
  saltern plan --show last

Exit codes:
  0   the effect on every minion is known, with or without changes
  1   a state would fail, the branch does not render, or --drift has found something
  2   no minion matched the target
  3   a minion did not return, or the effect of the branch on it is unknown or uncertain"
)]
pub struct PlanArguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression [default: with --branch, all minions]
    #[arg(value_name = "TARGET", required_unless_present_any = ["branch", "show"])]
    expression: Option<String>,
    /// The SLS names, and any of the options pillarenv=, pillar=, exclude=, failhard= and strict=
    /// [default: the states in the top file]
    #[arg(value_name = "SLS")]
    words: Vec<String>,
    /// Show only drift, which is what has changed on the minions since their states were last
    /// applied. Exit with 1 if there is any, or if a state is owed or there are leftovers
    #[arg(long, conflicts_with_all = ["at", "staged", "PatchOptions"])]
    drift: bool,
    /// Also list the files, packages and services that an earlier run managed and that the
    /// highstate no longer mentions. Nothing removes them
    #[arg(long, conflicts_with = "PatchOptions")]
    leftovers: bool,
    /// Show an earlier plan again: its id, the last six or more digits of its id, or `last`
    #[arg(long, value_name = "PLAN", conflicts_with_all = ASKS_MINIONS)]
    #[arg(conflicts_with_all = ["expression", "branch", "environment", "kind"])]
    show: Option<PlanRef>,
    #[command(flatten)]
    states: StateOptions,
    #[command(flatten)]
    revisions: RevisionOptions,
    #[command(flatten)]
    patch: PatchOptions,
    #[command(flatten)]
    branch: Option<BranchOptions>,
}

/// The options that `plan` and `apply` pass to the minions, and with which they wait for them.
#[derive(Debug, clap::Args)]
pub(super) struct StateOptions {
    /// The environment of the state tree, which Salt calls saltenv. With --branch, the one into
    /// which the branch would be merged
    #[arg(long = "env", value_name = "NAME")]
    environment: Option<Environment>,
    /// Cut off a minion's run after this long, for example 90s or 30m, or never with `none`. A
    /// rollout counts the minion as failed instead, and lets the run go on [default: the minion's
    /// state_time_limit_seconds, or 1h in a rollout]
    #[arg(long, value_name = "DURATION", value_parser = parse_time_limit)]
    time_limit: Option<Duration>,
    #[command(flatten)]
    waiting: TimeoutOption,
    #[command(flatten)]
    target: TargetOptions,
}

/// The options that choose the revisions of a new plan.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct RevisionOptions {
    /// Plan with an earlier revision of the state tree: its number in `saltern files log`, or a
    /// prefix of its id. The pillar and all other environments are at their current revisions
    #[arg(long, value_name = "REVISION")]
    at: Option<String>,
    /// Plan with the current revisions, even if newer ones are staged
    #[arg(long, conflicts_with = "at")]
    current: bool,
    /// Also use the newest staged revision of this environment, such as pillar/dev. Can be
    /// repeated. Unless you pass --current or --at, `plan` and `apply --waves` use those of their
    /// own environments anyway
    #[arg(long, value_name = "TREE/ENV")]
    staged: Vec<String>,
}

impl PlanArguments {
    /// Returns whether the command opens no job.
    pub(super) fn is_read_only(&self) -> bool {
        self.show.is_some() || self.branch.is_some()
    }
}

impl StateOptions {
    /// Builds the target `expression`. Fails with `Usage` if it is invalid.
    pub(super) fn target(&self, expression: &str) -> Result<Target, CliError> {
        self.target.target(expression.to_owned())
    }

    /// Returns `typed`, which are SLS names and options, with the option for `--env`.
    pub(super) fn words(&self, typed: &[String]) -> Vec<String> {
        let environment = self.environment.as_ref().map(|name| format!("saltenv={name}"));
        typed.iter().cloned().chain(environment).collect()
    }

    /// Returns the argument that passes `--time-limit` to a state function, if the flag was given.
    pub(super) fn time_limit_argument(&self) -> Option<String> {
        self.time_limit.map(|limit| format!("time_limit={}", limit.as_secs_f64()))
    }

    /// Returns the value of `--time-limit`, which is zero for `none`.
    pub(super) fn time_limit(&self) -> Option<Duration> {
        self.time_limit
    }

    /// Returns the value of `--timeout`.
    pub(super) fn timeout(&self) -> Duration {
        self.waiting.or_default()
    }

    /// Returns whether `--timeout` was given.
    pub(super) fn has_timeout(&self) -> bool {
        self.waiting.timeout.is_some()
    }

    /// Returns whether `--env` was given.
    pub(super) fn names_environment(&self) -> bool {
        self.environment.is_some()
    }

    /// Returns whether a target option such as `-G` was given.
    pub(super) fn has_target_option(&self) -> bool {
        self.target != TargetOptions::default()
    }
}

impl RevisionOptions {
    /// Builds the request that makes a plan. If it `prefers_staged`, it uses the staged revisions
    /// of its own environments, unless the options ask for the current or an earlier one.
    pub(super) fn plan_request(
        &self,
        target: Target,
        words: Vec<String>,
        leftovers: bool,
        prefers_staged: bool,
    ) -> SubmitJobRequest {
        let uses_own_staged = prefers_staged && !self.current && self.at.is_none();
        SubmitJobRequest::plan(target, words, leftovers, self.at.as_deref())
            .with_staged(uses_own_staged, &self.staged)
    }
}

/// Runs `saltern plan`, and returns the exit code that its help describes. A signal ends the wait
/// with the signal's exit code.
///
/// Fails if the target is invalid, a request fails, or output cannot be written.
pub async fn run(arguments: PlanArguments, session: &mut Session) -> Result<u8, CliError> {
    let PlanArguments { expression, words, drift, leftovers, show: earlier, states, .. } =
        &arguments;
    if let Some(plan) = earlier {
        let id = plan.resolve(session).await?;
        return show_plan(&fetch_changes(id, session).await?, session);
    }

    let target = states.target.optional_target(expression.clone())?;
    let target = target.unwrap_or_else(|| Target::glob("*"));
    if let Some(branch) = &arguments.branch {
        let environment = states.environment.clone().unwrap_or_else(Environment::base);
        return preview::run(branch, environment, target, session).await;
    }

    let mut words = states.words(words);
    words.extend(states.time_limit_argument());

    // Drift is a difference from the current revisions, whatever is staged.
    let prefers_staged = !drift;
    let mut request = arguments.revisions.plan_request(target, words, *leftovers, prefers_staged);
    request.raw_arguments.extend(arguments.patch.words());
    let mut report = match run_job(&request, states.timeout(), session).await? {
        ControlFlow::Continue(report) => report,
        ControlFlow::Break(code) => return Ok(code),
    };
    if !drift {
        return show_plan(&report, session);
    }

    separate_stock_changes(&mut report);
    retain_drift(&mut report);
    let code = show_plan(&report, session)?;
    let has_drift = report.changes.iter().any(|change| change.state.is_drift());
    Ok(if has_drift || !report.leftovers.is_empty() { 1 } else { code })
}

/// Submits `request`, waits for the job, and returns its changes. Breaks with the signal's exit
/// code if one ends the wait.
///
/// Fails if a request fails. If the job exists by then, its id is printed first.
pub(super) async fn run_job(
    request: &SubmitJobRequest,
    timeout: Duration,
    session: &mut Session,
) -> Result<ControlFlow<u8, JobChanges>, CliError> {
    let response = session.client.send(SubmitJob.body(request)).await?;
    let submitted: SubmittedJob = session.unwrap_response(response)?;
    let jid = submitted.jid;

    let tally = Tally::new(request.function.clone(), submitted);
    let waited = wait_for_job(tally, timeout, session).await;
    termination::restore_default_actions();

    let result = match waited {
        Ok(ControlFlow::Continue(())) => {
            fetch_changes(PlanId { jid, within: None }, session).await.map(ControlFlow::Continue)
        }
        Ok(ControlFlow::Break(code)) => {
            session.screen.note(&format!(
                "\nThe job continues to run. To see its results, run: saltern job show {jid}"
            ))?;
            Ok(ControlFlow::Break(code))
        }
        Err(error) => Err(error),
    };

    result.inspect_err(|_| lookup::note_job_was_submitted(jid, "saltern job show", session))
}

/// Waits until the job is done, or until no minion is worth waiting for any longer. Breaks with the
/// signal's exit code if one arrives.
async fn wait_for_job(
    mut tally: Tally,
    timeout: Duration,
    session: &mut Session,
) -> Result<ControlFlow<u8>, CliError> {
    let mut follow = JobFollower::new(&tally, timeout);
    follow.show_progress();

    loop {
        match follow.next(&mut tally, session).await? {
            FollowEvent::Step(TallyUpdate::Done) | FollowEvent::TimedOut => {
                return Ok(ControlFlow::Continue(()));
            }
            FollowEvent::Step(_) | FollowEvent::Broken(_) => {}
            FollowEvent::Interrupted(code) => return Ok(ControlFlow::Break(code)),
        }
    }
}

/// Fetches the state changes that the job `id` made or would make. Fails if the request fails.
pub(super) async fn fetch_changes(
    id: PlanId,
    session: &mut Session,
) -> Result<JobChanges, CliError> {
    let response = session.client.send(ShowJobChanges { jid: id }).await?;
    session.unwrap_response(response)
}

/// Prints the plan in `report` and the command that applies it. Returns its [`exit_code`].
fn show_plan(report: &JobChanges, session: &mut Session) -> Result<u8, CliError> {
    show(report, session)?;

    let Some(plan) = report.plan_with_changes() else {
        point_to_results(report, session)?;
        return Ok(exit_code(report));
    };
    let allows_waves =
        !report.is_undo() && report.faulty.is_empty() && report.unsupported_checks.is_empty();
    if allows_waves
        && !report.is_patch
        && report.changed_minions().len() >= ROLLOUT_HINT_MINIONS_MIN
    {
        let hint = format!("To apply this plan in waves, run: saltern apply {plan} --waves");
        session.screen.note(&hint)?;
    }
    session.screen.note(&format!("To apply this plan, run: {}", report.apply_command(plan)))?;
    Ok(exit_code(report))
}

/// Prints `report` and its warnings. Fails if output cannot be written.
pub(super) fn show(report: &JobChanges, session: &mut Session) -> Result<(), CliError> {
    session.screen.show(report)?;
    show_warnings(report, session)
}

/// Prints the warnings of `report`, and says how to dismiss what it keeps reporting. Fails if
/// stderr cannot be written.
pub(super) fn show_warnings(report: &JobChanges, session: &mut Session) -> Result<(), CliError> {
    session.show_notices(&report.notices)?;
    for stale in &report.stale {
        session.screen.warn(&sanitize(&stale.to_string()))?;
    }

    if report.changes.iter().any(|change| change.state.cause == Some(ChangeCause::Owed)) {
        let hint = "To forget an owed state, run: saltern minion dismiss TARGET --owed STATE";
        session.screen.note(hint)?;
    }
    if !report.leftovers.is_empty() {
        session.screen.note(
            "Leftovers are never removed. To keep one, run: saltern minion dismiss TARGET \
             --leftover NAME",
        )?;
    }
    Ok(())
}

/// Says where the full results of `report` are, unless they have nothing to add. Fails if stderr
/// cannot be written.
pub(super) fn point_to_results(report: &JobChanges, session: &mut Session) -> Result<(), CliError> {
    if !report.changes.is_empty() || !report.missing.is_empty() {
        let jid = report.jid;
        session.screen.note(&format!("For the full results, run: saltern job show {jid}"))?;
    }
    Ok(())
}

/// Returns 1 if anything in `report` has failed, `EXIT_MISSING` if a minion did not return or was
/// left out, and otherwise 0.
pub(super) fn exit_code(report: &JobChanges) -> u8 {
    let has_failed = report.errors.keys().any(|error| !error.starts_with(LEFT_OUT))
        || report.changes.iter().any(|change| change.state.status.is_failure());
    if has_failed {
        1
    } else if report.missing.is_empty() && report.errors.is_empty() {
        0
    } else {
        EXIT_MISSING
    }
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

/// Reduces `report` to the drifted and the failed states, for `saltern plan --drift`. A state has
/// drifted if the minion has changed since the state was last applied.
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
