//! `saltern plan`, `apply`, `drift` and `deploy`: each opens one job, waits for it, and shows its
//! distinct changes.
//!
//! **Invariant.** They wait for as long as a minion is at work, and no longer than `--timeout` for
//! minions that are away.

use super::duration::parse as parse_duration;
use super::follow::{Follow, Happened, PATIENCE_S_MAX};
use super::tally::{Step, Tally};
use super::target::TargetOptions;
use super::{CliError, EXIT_MISSING, Session, lookup};
use saltern_wire::api::changes::Changes;
use saltern_wire::api::{JobView, MinionList, Presence, Submit, Submitted};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::plan::{APPLY_PLAN, Cause, DEPLOY, PLAN, PlanId};
use saltern_wire::target::Target;
use saltern_wire::{JobId, Map};
use std::collections::BTreeSet;
use std::time::Duration;

/// The verbs.
#[derive(Debug, clap::Subcommand)]
pub enum PlanCommand {
    /// Show what applying states would change, on which minions, and why
    #[command(
        after_help = "Examples:\n  saltern plan '*'\n  saltern plan 'web*' nginx saltenv=dev"
    )]
    Plan(Selection),
    /// Do what a plan said, and refuse what has moved since
    #[command(
        after_help = "Examples:\n  saltern apply 20261123000630290107 web-1\n  saltern apply \
                            20261123000630290107 -b 10% --failhard"
    )]
    Apply(ApplyArguments),
    /// Show what has changed on minions since it was applied; ends with 1 if anything has
    #[command(after_help = "Example:\n  saltern drift '*' -o table")]
    Drift(Selection),
    /// Apply the current revision; minions that are away get the newest one when they return
    #[command(after_help = "Example:\n  saltern deploy 'laptop-*' base,vpn")]
    Deploy(Selection),
}

/// Minions and states.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// For whom: a glob over minion ids, or as the target options say
    #[arg(value_name = "TARGET")]
    expression: String,
    /// SLS names (else those of the top file), and saltenv=, pillarenv=, pillar=, exclude=,
    /// failhard=
    #[arg(value_name = "SLS")]
    words: Vec<String>,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    target: TargetOptions,
}

/// What `apply` takes.
#[derive(Debug, clap::Args)]
pub struct ApplyArguments {
    /// The id that `saltern plan` printed
    plan: PlanId,
    /// Only these of the plan's minions
    #[arg(value_name = "TARGET", default_value = "*")]
    expression: String,
    /// Show the plan again, and apply nothing
    #[arg(long, conflicts_with = "expression")]
    show: bool,
    /// Keep the job for minions that are away: 1h, 7d
    #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
    queue: Option<Duration>,
    /// Give it to so many minions at a time: a number, or a part of them such as 10%
    #[arg(short, long, value_name = "N|N%")]
    batch: Option<BatchSize>,
    /// End a batch at the first minion that fails or refuses
    #[arg(long, requires = "batch")]
    failhard: bool,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    target: TargetOptions,
}

#[derive(Debug, Clone, Copy, clap::Args)]
struct Waiting {
    /// Stop waiting after so many seconds without a new return, unless a minion is at work
    #[arg(short, long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=PATIENCE_S_MAX))]
    timeout: u64,
}

/// Carries out a verb.
pub async fn run(command: PlanCommand, session: &mut Session) -> Result<u8, CliError> {
    let (submit, waiting) = match &command {
        PlanCommand::Apply(apply) if apply.show => {
            return show(&command, apply.plan, session).await;
        }
        PlanCommand::Apply(apply) => (apply.submit()?, apply.waiting),
        PlanCommand::Plan(selection) | PlanCommand::Drift(selection) => {
            (selection.submit(PLAN)?, selection.waiting)
        }
        PlanCommand::Deploy(selection) => (selection.submit(DEPLOY)?, selection.waiting),
    };

    let answer = session.client.post("/v1/jobs", &submit).await?;
    let submitted: Submitted = session.fresh(answer)?;
    let jid = submitted.jid;
    let ended = match wait(Tally::new(submit.function, submitted), waiting, session).await {
        Ok(()) => show(&command, PlanId { jid, within: None }, session).await,
        Err(CliError::Interrupted(code)) => {
            session.screen.note(&format!("\nThe job goes on: saltern job show {jid}"))?;
            Ok(code)
        }
        Err(error) => Err(error),
    };

    ended.inspect_err(|_| lookup::name_job(jid, "saltern job show", session))
}

impl Selection {
    fn submit(&self, function: &str) -> Result<Submit, CliError> {
        let (mut words, names): (Vec<String>, Vec<String>) =
            self.words.iter().cloned().partition(|word| word.contains('='));
        words.extend((!names.is_empty()).then(|| names.join(",")));
        Ok(submission(self.target.target(self.expression.clone())?, function, words))
    }
}

impl ApplyArguments {
    fn submit(&self) -> Result<Submit, CliError> {
        Ok(Submit {
            ttl_ms: self.queue.map(cast::millis),
            batch: self.batch.map(|size| Batch { size, wait_ms: 0, failhard: self.failhard }),
            ..submission(
                self.target.target(self.expression.clone())?,
                APPLY_PLAN,
                vec![self.plan.to_string()],
            )
        })
    }
}

fn submission(target: Target, function: &str, words: Vec<String>) -> Submit {
    let function = function.into();
    let arguments = Vec::new();
    let keywords = Map::new();
    Submit {
        target,
        function,
        arguments,
        keywords,
        raw_arguments: words,
        ttl_ms: None,
        batch: None,
        subset: None,
    }
}

async fn wait(mut tally: Tally, waiting: Waiting, session: &mut Session) -> Result<(), CliError> {
    let mut follow = Follow::new(tally.jid, Duration::from_secs(waiting.timeout));
    follow.show_progress();

    loop {
        match follow.next(&mut tally, session).await? {
            Happened::Step(Step::Done) => return Ok(()),
            Happened::Step(_) | Happened::Broken(_) => {}
            Happened::Quiet if is_at_work(tally.jid, session).await? => follow.wait_on(),
            Happened::Quiet => return Ok(()),
            Happened::Interrupted(code) => return Err(CliError::Interrupted(code)),
        }
    }
}

/// Whether a connected minion has the job, or is about to get it.
async fn is_at_work(jid: JobId, session: &mut Session) -> Result<bool, CliError> {
    let view: JobView = session.client.get(&format!("/v1/jobs/{jid}"), "after=0").await?.value;
    let is_to_come = |state| match state {
        Progress::Held => view.summary.batch.is_none(),
        state => matches!(state, Progress::Waiting | Progress::Accepted),
    };
    let owing: BTreeSet<_> =
        view.missing.iter().filter(|one| is_to_come(one.state)).map(|one| &one.minion).collect();
    let list: MinionList = session.client.get("/v1/minions", "").await?.value;
    Ok(list
        .minions
        .iter()
        .any(|minion| minion.presence == Presence::Connected && owing.contains(&minion.id)))
}

async fn show(command: &PlanCommand, id: PlanId, session: &mut Session) -> Result<u8, CliError> {
    let answer = session.client.get(&format!("/v1/jobs/{id}/changes"), "").await?;
    let mut all: Changes = session.fresh(answer)?;
    let is_drift = matches!(command, PlanCommand::Drift(_));
    if is_drift {
        keep_drift(&mut all);
    }

    session.screen.show(&all)?;
    match (command, all.plan) {
        (_, Some(plan)) if !all.changes.is_empty() => {
            session.screen.note(&format!("To do exactly this: saltern apply {plan}"))?
        }
        (PlanCommand::Deploy(_), _)
            if all
                .missing
                .iter()
                .any(|one| matches!(one.state, Progress::Waiting | Progress::Held)) =>
        {
            session.screen.note(&format!(
                "Absent minions catch up when they return: saltern job show {}",
                id.jid
            ))?;
        }
        _ if all.changes.is_empty() && all.missing.is_empty() => {}
        _ => session
            .screen
            .note(&format!("Every state of every minion: saltern job show {}", id.jid))?,
    }

    let failed = !all.errors.is_empty()
        || all.changes.iter().any(|change| {
            (is_drift && change.state.is_drift()) || change.state.status.is_failure()
        });
    Ok(match (failed, all.missing.is_empty()) {
        (true, _) => 1,
        (false, true) => 0,
        (false, false) => EXIT_MISSING,
    })
}

/// Leaves drift and the states that could not be looked at, unless all else only follows from them.
/// A plan of which something is left out is not offered for applying.
fn keep_drift(all: &mut Changes) {
    if !all
        .changes
        .iter()
        .any(|change| matches!(change.state.cause, Some(Cause::Intended | Cause::Recurring)))
    {
        return;
    }

    let others = all
        .changes
        .extract_if(.., |change| !change.state.is_drift() && !change.state.status.is_failure());
    let mut others: BTreeSet<_> = others.flat_map(|change| change.minions).collect();
    all.plan = None;
    for minion in all.changes.iter().flat_map(|change| &change.minions) {
        others.remove(minion);
    }

    all.unchanged.extend(others);
    all.unchanged.sort();
}
