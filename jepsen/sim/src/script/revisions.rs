//! The workload of the plan `revisions`. One operator changes the files and the pillar, rolls
//! changes out and back, and releases a restored cluster. Another one starts slow work, which
//! applies the revisions that were current when it began.
//!
//! A restore can undo anything that was acknowledged, so both read the cluster before they act, and
//! go on after a refusal. The checker's counts show whether enough has happened.

use super::Session;
use super::rollouts::wave_members;
use crate::history::Op;
use crate::history::revisions::Fact;
use crate::operator::TTL_MS;
use crate::requests::{OPERATOR, OperatorRequest};
use crate::revisions::{
    self, NumberedTree, ORCHESTRATION, ORCHESTRATION_TAG, PAUSED_SCHEDULE, RULE, RULE_TAG,
    SCHEDULE, SLS, TREES,
};
use rand::RngExt;
use rand::seq::IndexedRandom;
use roaring::RoaringBitmap;
use saltern_api_types::SubmitJobRequest;
use saltern_model::access::ReadScope;
use saltern_model::automation::AutomationId;
use saltern_model::environment::FilesCommand;
use saltern_model::rollout::{RolloutControl, RolloutRequest, RolloutStatus};
use saltern_store::command::{
    AutomationCommand, Command, EventCommand, FreezeAction, FreezeCommand, JobCommand,
};
use saltern_store::{StoreError, Tables};
use saltern_wire::JobId;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::plan::PlanId;
use saltern_wire::runner::RunnerCall;
use saltern_wire::target::Target;
use serde_json::json;
use std::collections::BTreeSet;

/// The probability that a pushed revision is bad.
const BAD_PROBABILITY: f64 = 0.3;

/// The probability that an environment is protected after each decision about that.
const PROTECTED_PROBABILITY: f64 = 0.7;

/// The operator who changes the files and the pillar.
struct Publisher {
    session: Session,
    minions: Vec<String>,
    /// The number of the last pushed revision.
    number: u64,
}

/// Changes the revisions of `minions` in one random way after another, while the run's clients are
/// active.
///
/// Fails if the definitions are refused, or if a master's tables cannot be read.
pub async fn publish(session: Session, minions: Vec<String>) -> anyhow::Result<()> {
    let mut publisher = Publisher { session, minions, number: 0 };
    publisher.set_up().await?;

    while publisher.session.is_active() {
        publisher.lift_freezes().await?;
        match publisher.session.rng.random_range(0..12_u8) {
            0..=5 => {
                publisher.push_change().await;
                publisher.roll_out().await?;
            }
            6..=7 => publisher.push_change().await,
            8 => publisher.promote().await,
            9 => publisher.choose_protection().await,
            10 => publisher.roll_back_files().await,
            _ => publisher.choose_pauses().await,
        }
        publisher.session.sleep(200..1_200).await;
    }

    // The cluster has to come to rest.
    publisher.lift_freezes().await?;
    publisher.set_paused(SCHEDULE, true).await;
    publisher.set_paused(RULE, false).await;
    Ok(())
}

impl Publisher {
    /// Gives every minion a good run, and defines the automations.
    async fn set_up(&mut self) -> anyhow::Result<()> {
        for tree in TREES {
            self.push(tree, Vec::new()).await;
        }

        let request = self.session.request_id();
        let config = revisions::cluster_config();
        self.session.request(OperatorRequest::PushConfig { config, request }).await?;
        self.set_paused(PAUSED_SCHEDULE, true).await;
        self.note(Fact::PausedForGood(PAUSED_SCHEDULE.into()));

        self.choose_protection().await;
        run_job(&mut self.session, apply_states()).await?;
        Ok(())
    }

    fn note(&self, fact: Fact) {
        self.session.note(Op::Revision { fact });
    }

    async fn push(&mut self, tree: TreeKind, broken: Vec<String>) {
        self.number += 1;
        let revision = NumberedTree { tree, number: self.number, broken };
        attempt(&mut self.session, OperatorRequest::PushNumbered { revision }).await;
    }

    /// Pushes new files, a new pillar or both. Each may fail on some of the minions.
    async fn push_change(&mut self) {
        let kept = self.session.rng.random_range(0..4_usize);
        for (position, tree) in TREES.into_iter().enumerate() {
            let rng = &mut self.session.rng;
            let count = if rng.random_bool(BAD_PROBABILITY) { rng.random_range(1..=2) } else { 0 };
            let broken: Vec<String> = self.minions.sample(rng, count).cloned().collect();
            if position != kept {
                self.push(tree, broken).await;
            }
        }
    }

    /// Plans the newest revisions, and rolls them out with the default rollback.
    async fn roll_out(&mut self) -> Result<(), StoreError> {
        let session = &mut self.session;
        let plan = SubmitJobRequest::plan(Target::glob("*"), vec![SLS.into()], false, None);
        let Some(jid) = run_job(session, plan.with_staged(true, &[])).await? else { return Ok(()) };

        let rollout = RolloutRequest {
            waves: vec![BatchSize::Minions(1), BatchSize::Percentage(10_000)],
            soak_ms: session.rng.random_range(0..300),
            timeout_ms: 3_000,
            // The period of a guard would keep the short timeout from ever passing.
            confirm_within_ms: 0,
            ..RolloutRequest::new(PlanId { jid, within: None })
        };
        session.note(Op::Revision { fact: Fact::RolloutStarting });
        let request = session.request_id();
        let start = OperatorRequest::StartRollout { rollout: Box::new(rollout), request };
        let Some(id) = attempt(session, start).await else { return Ok(()) };

        // A restored cluster may not know the rollout.
        let ended = session.wait_for(|tables| {
            let status = tables.rollout_status(id);
            if !status.is_none_or(RolloutStatus::has_ended) {
                return Ok(None);
            }
            let view = tables.rollout(id, &ReadScope::default())?;
            Ok(Some((status, view.as_ref().map(wave_members))))
        });
        let (status, waves) = ended.await?;
        if let Some(waves) = waves {
            self.note(Fact::RolloutEnded(waves));
        }
        if status == Some(RolloutStatus::Succeeded) {
            self.note(Fact::RolloutSucceeded);
        } else if status == Some(RolloutStatus::RolledBack) {
            self.note(Fact::RolloutRolledBack);
        }
        Ok(())
    }

    async fn promote(&mut self) {
        for tree in TREES {
            let environment = Environment::base();
            let promote = FilesCommand::Promote { tree, environment, version: None };
            commit(&mut self.session, Command::Files(promote)).await;
        }
    }

    async fn choose_protection(&mut self) {
        for tree in TREES {
            let protected = self.session.rng.random_bool(PROTECTED_PROBABILITY);
            let environment = Environment::base();
            let protect = FilesCommand::Protect { tree, environment, protected, newest: None };
            commit(&mut self.session, Command::Files(protect)).await;
        }
    }

    async fn roll_back_files(&mut self) {
        let is_pillar = self.session.rng.random_bool(0.5);
        let tree = if is_pillar { TreeKind::Pillar } else { TreeKind::Files };
        let request = self.session.request_id();
        attempt(&mut self.session, OperatorRequest::RollBackFiles { tree, request }).await;
    }

    async fn choose_pauses(&mut self) {
        for name in [SCHEDULE, RULE] {
            let paused = self.session.rng.random_bool(0.3);
            self.set_paused(name, paused).await;
        }
    }

    async fn set_paused(&mut self, name: &str, paused: bool) {
        let change = AutomationCommand::SetPaused { id: AutomationId(name.into()), paused };
        commit(&mut self.session, Command::Automation(change)).await;
    }

    /// Lifts the freezes of environments and of ended rollouts, and then that of a restore.
    async fn lift_freezes(&mut self) -> Result<(), StoreError> {
        let (commands, is_restored) = self
            .session
            .wait_for(|tables| Ok(Some((unfreezing(tables), tables.cluster_freeze().is_some()))))
            .await?;
        for command in commands {
            commit(&mut self.session, command).await;
        }
        if is_restored { self.release().await } else { Ok(()) }
    }

    /// Leaves the automations time to break the freeze of a restore, may repair the hosts
    /// meanwhile, and lifts the freeze.
    async fn release(&mut self) -> Result<(), StoreError> {
        let ping = SubmitJobRequest::from_words(Target::glob("*"), "test.ping", Vec::new());
        run_job(&mut self.session, ping).await?;
        if self.session.rng.random_bool(0.3) {
            self.push_change().await;
        }
        if self.session.rng.random_bool(0.5) {
            run_job(&mut self.session, apply_states()).await?;
        }
        send_event(&mut self.session, RULE_TAG).await;
        self.session.sleep(3_000..6_000).await;

        let paused = self.session.wait_for(|tables| Ok(Some(paused_in(tables)))).await?;
        self.note(Fact::Releasing(paused));
        let unfreeze = FreezeCommand {
            minions: RoaringBitmap::new(),
            target: String::new(),
            action: FreezeAction::UnfreezeCluster,
        };
        commit(&mut self.session, Command::Freeze(unfreeze)).await;

        let released = self
            .session
            .wait_for(|tables| Ok(tables.cluster_freeze().is_none().then(|| paused_in(tables))));
        let paused = released.await?;
        self.note(Fact::Released(paused));
        Ok(())
    }
}

/// Starts one slow batch, waiting orchestration or reaction after another, while the run's clients
/// are active.
///
/// Fails if a master's tables cannot be read.
pub async fn deploy(mut session: Session) -> anyhow::Result<()> {
    loop {
        session.sleep(1_000..3_000).await;
        if !session.is_active() {
            return Ok(());
        }

        let started = match session.rng.random_range(0..3_u8) {
            0 => {
                let wait_ms = session.rng.random_range(1_000..3_000);
                let size = BatchSize::Minions(1);
                let batch = Some(Batch { size, wait_ms, failhard: false, minions_min: 0 });
                submit(&mut session, SubmitJobRequest { batch, ..apply_states() }).await
            }
            1 => orchestrate(&mut session).await,
            _ => {
                send_event(&mut session, RULE_TAG).await;
                None
            }
        };

        // This operator insists, and resumes the work whenever the cluster has paused it.
        let Some(jid) = started else { continue };
        while !session.wait_for(|tables| has_ended(tables, jid).map(Some)).await? {
            session.sleep(1_000..2_000).await;
            let resume = JobCommand::Pause { jid, paused: false, by: OPERATOR.into() };
            commit(&mut session, Command::Job(resume)).await;
        }
    }
}

/// Starts the orchestration, and lets it wait for some seconds. Returns its id unless it is
/// refused.
async fn orchestrate(session: &mut Session) -> Option<JobId> {
    let call = RunnerCall {
        function: "state.orchestrate".into(),
        arguments: vec![ORCHESTRATION.into()],
        ..RunnerCall::default()
    };
    let request = session.request_id();
    let jid = attempt(session, OperatorRequest::Orchestrate { call, request }).await?;

    session.sleep(2_000..7_000).await;
    send_event(session, ORCHESTRATION_TAG).await;
    Some(jid)
}

fn apply_states() -> SubmitJobRequest {
    SubmitJobRequest::state_run(Target::glob("*"), "state.apply", vec![SLS.into()])
}

/// Sends `request` until it has a definite reply. Returns the jid in that reply, if it has one.
async fn attempt(session: &mut Session, request: OperatorRequest) -> Option<JobId> {
    let result = session.request(request).await;
    result.inspect_err(|error| tracing::info!(%error, "a script's request is refused")).ok()?
}

/// Commits `command`, unless it is refused.
async fn commit(session: &mut Session, command: Command) {
    let request = session.request_id();
    attempt(session, OperatorRequest::Control { command: Box::new(command), request }).await;
}

async fn send_event(session: &mut Session, tag: &str) {
    let send = EventCommand::Send { tag: tag.into(), data: json!({"stage": "ready"}).into() };
    commit(session, Command::Event(send)).await;
}

/// Submits `job` with a time to live that outlasts every fault. Returns its id unless it is
/// refused.
async fn submit(session: &mut Session, job: SubmitJobRequest) -> Option<JobId> {
    let submit = Box::new(SubmitJobRequest { ttl_ms: Some(TTL_MS), ..job });
    let request = session.request_id();
    attempt(session, OperatorRequest::Submit { submit, user: OPERATOR.into(), request }).await
}

/// Submits `job` and waits for its end. Returns its id unless it is refused.
async fn run_job(
    session: &mut Session,
    job: SubmitJobRequest,
) -> Result<Option<JobId>, StoreError> {
    let Some(jid) = submit(session, job).await else { return Ok(None) };
    session.wait_for(|tables| Ok(has_ended(tables, jid)?.then_some(()))).await?;
    Ok(Some(jid))
}

/// Returns whether the job or the orchestration `jid` has ended, or was lost in a restore.
fn has_ended(tables: &Tables, jid: JobId) -> Result<bool, StoreError> {
    Ok(tables.job(&jid)?.is_none_or(|record| record.done.is_some())
        && tables.orchestration_summary(jid)?.is_none_or(|summary| summary.status.has_ended()))
}

/// Returns the commands that lift the freezes of rollouts and of environments.
fn unfreezing(tables: &Tables) -> Vec<Command> {
    let mut commands = Vec::new();
    for id in tables.freezes(None).iter().filter_map(|view| view.freeze.owner.rollout()) {
        let control = RolloutControl::Unfreeze;
        commands.push(Command::Automation(AutomationCommand::ControlRollout { id, control }));
    }

    for tree in TREES {
        let environment = Environment::base();
        if tables.environment(tree, &environment).is_some_and(|record| record.freeze.is_some()) {
            commands.push(Command::Files(FilesCommand::Unfreeze { tree, environment }));
        }
    }
    commands
}

/// Returns the names of the paused automations.
fn paused_in(tables: &Tables) -> BTreeSet<String> {
    let is_paused = |name: &&str| {
        tables.automation(&AutomationId((*name).into())).is_some_and(|row| row.paused.is_some())
    };
    [SCHEDULE, PAUSED_SCHEDULE, RULE].into_iter().filter(is_paused).map(String::from).collect()
}
