//! The workload of the plan `rollouts` (promise P14). An operator makes one plan after another, and
//! rolls it out with random waves, budget, concurrency, soak time, approval and rollback.

use super::Session;
use crate::history::Op;
use crate::history::rollouts::{Ending, Fact, Report};
use crate::operator::TTL_MS;
use crate::requests::{OPERATOR, OperatorRequest};
use crate::workflow_jobs::rollouts::{BROKEN, LETTERS, PREFIX};
use anyhow::{Context, bail};
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_api_types::SubmitJobRequest;
use saltern_model::access::ReadScope;
use saltern_model::rollout::{
    MinionState, RolloutControl, RolloutMinion, RolloutRequest, RolloutStatus, RolloutView,
};
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::batch::BatchSize;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::plan::{PLAN, PlanId};
use saltern_wire::target::Target;
use saltern_wire::{JobId, Map};

/// The waves from which each rollout's are drawn, as cumulative numbers of minions. A last wave
/// with all minions follows.
const EARLY_WAVES: [&[u32]; 4] = [&[], &[1], &[2], &[1, 3]];

/// The probability that a rollout is paused, and also that it needs approvals.
const PROBABILITY: f64 = 0.25;

/// The probability that a change is made to break the first minion, which is often the only one of
/// its wave.
const BROKEN_CANARY_PROBABILITY: f64 = 0.15;

/// Runs one rollout after another on this number of `minions`, while the run's clients are active.
///
/// Fails if a request is refused, if a rollout ends in a way that the workload does not cause, or
/// if a master's tables cannot be read.
pub async fn operate(mut session: Session, minions: u8) -> anyhow::Result<()> {
    // Simulated minions record no good runs, so a rollback needs the number of an earlier revision.
    let base = Environment::base();
    session.push(vec![("version".into(), "old".into())]).await?;
    let record = session.wait_for(|tables| Ok(tables.environment(TreeKind::Files, &base))).await?;
    let earlier = record.current.version.to_string();
    session.push(vec![("version".into(), "new".into())]).await?;

    let mut round = 0;
    while session.is_active() {
        round += 1;
        let mut letters: String =
            (0..minions).filter_map(|_| LETTERS.choose(&mut session.rng)).collect();
        if session.rng.random_bool(BROKEN_CANARY_PROBABILITY) {
            letters = std::iter::once(BROKEN).chain(letters.chars().skip(1)).collect();
        }
        let name = format!("{PREFIX}{round}-{letters}");
        roll_out(&mut session, &name, &earlier).await.with_context(|| format!("rollout {name}"))?;
    }
    Ok(())
}

/// Plans the change `name`, rolls it out, records the result, and releases the minions.
/// `earlier` selects the revision for a rollback.
async fn roll_out(session: &mut Session, name: &str, earlier: &str) -> anyhow::Result<()> {
    let note = |session: &Session, fact| session.note(Op::Rollout { name: name.into(), fact });
    let plan = make_plan(session, name).await?;

    // Each new leader starts the timeout again, so only a short one lets minions be lost or absent.
    let rng = &mut session.rng;
    let budget: u32 = rng.random_range(1..=3);
    let concurrency: Option<u32> = rng.random_bool(0.5).then(|| rng.random_range(1..=4));
    let early_waves = EARLY_WAVES.choose(rng).copied().unwrap_or_default();
    let waves = early_waves.iter().map(|count| BatchSize::Minions(*count));
    let rollout = RolloutRequest {
        waves: waves.chain([BatchSize::Percentage(10_000)]).collect(),
        budget: BatchSize::Minions(budget),
        concurrency: concurrency.map(BatchSize::Minions),
        soak_ms: rng.random_range(0..600),
        timeout_ms: rng.random_range(1_000..3_000),
        // The period of a guard would keep the short timeout from ever passing.
        confirm_within_ms: 0,
        approve: rng.random_bool(PROBABILITY),
        back_to: rng.random_bool(0.5).then(|| earlier.into()),
        ..RolloutRequest::new(plan)
    };

    let expected = Fact::Expected {
        budget: budget as usize,
        concurrency: concurrency.unwrap_or(budget) as usize,
        needs_approval: rollout.approve,
    };
    note(session, expected);
    let request = session.request_id();
    let start = OperatorRequest::StartRollout { rollout: Box::new(rollout), request };
    let id = session.request(start).await?.context("the reply has no id")?;
    let command = |control| Command::Automation(AutomationCommand::ControlRollout { id, control });

    if session.rng.random_bool(PROBABILITY) {
        for control in [RolloutControl::Pause, RolloutControl::Resume] {
            session.sleep(0..800).await;
            session.control(command(control)).await?;
        }
    }

    let view = loop {
        let view = wait_for_approval_or_end(session, id).await?;
        if view.summary.status.has_ended() {
            break view;
        }
        session.sleep(0..500).await;
        note(session, Fact::Approved);
        session.control(command(RolloutControl::Approve { wave: view.summary.wave })).await?;
    };

    note(session, Fact::Ended(report(&view)?));
    if view.summary.frozen > 0 {
        session.control(command(RolloutControl::Unfreeze)).await?;
    }
    Ok(())
}

/// Runs `state.plan` for the SLS `name` on all minions, and waits for their returns.
async fn make_plan(session: &mut Session, name: &str) -> anyhow::Result<PlanId> {
    let submit = SubmitJobRequest {
        target: Target::glob("*"),
        function: PLAN.into(),
        arguments: vec![name.into()],
        keywords: Map::new(),
        ttl_ms: Some(TTL_MS),
        batch: None,
        subset: None,
        raw_arguments: Vec::new(),
        follow: false,
        returners: Vec::new(),
    };
    let request = session.request_id();
    let submit =
        OperatorRequest::Submit { submit: Box::new(submit), user: OPERATOR.into(), request };
    let jid = session.request(submit).await?.context("the reply has no jid")?;

    session.wait_for(|tables| Ok(tables.job(&jid)?.and_then(|record| record.done))).await?;
    Ok(PlanId { jid, within: None })
}

/// Waits until the rollout `id` needs an approval or has ended, and returns its view.
async fn wait_for_approval_or_end(session: &mut Session, id: JobId) -> anyhow::Result<RolloutView> {
    let is_due =
        |status: RolloutStatus| status.has_ended() || status == RolloutStatus::AwaitingApproval;
    let view = session.wait_for(|tables| {
        if tables.rollout_status(id).is_some_and(is_due) {
            tables.rollout(id, &ReadScope::default())
        } else {
            Ok(None)
        }
    });
    Ok(view.await?)
}

/// Returns the names of the minions in each wave of `view`.
pub(super) fn wave_members(view: &RolloutView) -> Vec<Vec<String>> {
    let name = |minion: &RolloutMinion| minion.minion.to_string();
    view.waves.iter().map(|wave| wave.minions.iter().map(name).collect()).collect()
}

/// Converts the `view` of an ended rollout for the checker. Fails if the rollout was killed.
fn report(view: &RolloutView) -> anyhow::Result<Report> {
    let ending = match view.summary.status {
        RolloutStatus::Succeeded => Ending::Succeeded,
        RolloutStatus::RolledBack => Ending::RolledBack,
        RolloutStatus::Stopped | RolloutStatus::RollbackFailed => Ending::Stopped,
        status @ (RolloutStatus::Running
        | RolloutStatus::Paused
        | RolloutStatus::AwaitingApproval
        | RolloutStatus::Stopping
        | RolloutStatus::RollingBack
        | RolloutStatus::Killed) => bail!("it is {status}: {:?}", view.summary.stop),
    };

    let name = |minion: &RolloutMinion| minion.minion.to_string();
    let minions = || view.waves.iter().flat_map(|wave| &wave.minions);
    Ok(Report {
        ending,
        waves: wave_members(view),
        failed: minions().filter(|minion| minion.failed).map(name).collect(),
        absent: minions().filter(|minion| minion.state == MinionState::Absent).map(name).collect(),
    })
}
