//! The orchestration behind `patch.run` and `rollout.run`, which has two built-in steps (ADR 151).
//!
//! ```text
//!   open the plan ─▶ its minions return, or time is up ─▶ start the rollout ─▶ it ends ─▶ result
//!                                  └─ nothing to change ────────────────────────────────▶ result
//! ```
//!
//! No operator reviews the plan, so the minions on which it has failed join no wave. They would use
//! up the budget in every run, and keep the change from the others. They fail the call instead.
//!
//! **Invariant.** The plan and the rollout each start in the log entry that stores their step.
//! Nothing is kept in memory between two rounds, so any leader continues from the stored steps.

use super::calls::{Opening, prepare_job};
use super::questions::{Questioner, idle};
use super::session::{COMMENT_CHARS_MAX, Progress};
use super::states::plain_request;
use crate::context::Blocked;
use crate::kinds::WAITING_FOR_SLOTS;
use crate::reaction::job_failure;
use crate::rollouts::{self, Draft};
use crate::runners::RolloutCall;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode, SubmitJobRequest};
use saltern_delivery::submit::JobOrigin;
use saltern_model::automation::orchestration::{
    Ending, OrchestrationChange, RolloutStart, StateEntry, StepRecord, StepStatus, StepUpdate, Wait,
};
use saltern_model::freeze::name_some;
use saltern_model::rollout::{Rollout, RolloutRequest, RolloutStatus};
use saltern_store::Tables;
use saltern_wire::patch::is_patch;
use saltern_wire::plan::{PLAN, PlanId};
use saltern_wire::text::{plural, truncate};
use saltern_wire::{JobId, LEFT_OUT, LogicalTime, MinionId, cast};
use serde_json::json;
use std::collections::BTreeSet;

/// The time within which a minion must accept the plan, in milliseconds. Offline minions delay the
/// rollout by this much. It outlasts an election and the move to another master.
const ACCEPT_WITHIN_MS: u64 = 60_000;

/// The ID of the first step.
const PLAN_STEP: &str = "plan";

/// The function of the second step.
const ROLLOUT_STEP: &str = "rollout";

/// One round of the orchestration.
struct Round<'a> {
    orchestration: &'a Questioner<'a>,
    call: RolloutCall,
    tally: Tally,
}

/// The ids of the plan and the rollout, and the minions by their outcome, as far as they are known.
#[derive(Default)]
struct Tally {
    plan: Option<JobId>,
    rollout: Option<JobId>,
    /// The minions for which the plan has changes.
    due: BTreeSet<MinionId>,
    /// Those of `due` that have applied the plan and are healthy.
    changed: BTreeSet<MinionId>,
    /// The minions that have returned no plan that can be applied, for any reason.
    unusable: BTreeSet<MinionId>,
    /// Those of `unusable` that are neither frozen nor left out.
    failed_in_plan: BTreeSet<MinionId>,
    failed_in_rollout: BTreeSet<MinionId>,
    /// The minions that did not return for the plan in time, or were offline at their turn.
    missing: BTreeSet<MinionId>,
    /// The minions that need the change, but were frozen by another rollout.
    busy: BTreeSet<MinionId>,
    /// The minions that were passed over because of a freeze.
    frozen: BTreeSet<MinionId>,
    /// The minions that no rollout can change.
    left_out: BTreeSet<MinionId>,
}

/// Runs one round of the `orchestration`.
///
/// Fails with `Blocked` on a temporary problem; the caller tries again later.
pub(super) async fn advance(orchestration: &Questioner<'_>) -> Result<Progress, Blocked> {
    let call = RolloutCall::parse(&orchestration.stored.request.call);
    let call = call.map_err(|error| Blocked(error.message))?;
    let mut round = Round { orchestration, call, tally: Tally::default() };

    round.run().await.or_else(|error| {
        // `job_failure` fails for a temporary problem, so only permanent ones end the call.
        let message = error.message.clone();
        job_failure(error, "")?;
        Ok(round.end(Err(message)))
    })
}

impl Round<'_> {
    /// Continues after the last stored step.
    async fn run(&mut self) -> Result<Progress, ApiError> {
        let stored = self.orchestration.stored;
        let is_paused = stored.record.summary.paused_by.is_some();
        self.tally.plan = stored.steps.first().and_then(|plan| plan.step.jids.first().copied());

        let last = stored.steps.last();
        if let Some((_, reason)) = last.and_then(|last| last.refusals.first()) {
            return Err(failure(reason.to_string()));
        }
        match last.map(|last| &last.wait) {
            Some(Some(Wait::Runners(started))) if started.len() == 1 => {
                self.await_rollout(started[0].0).await
            }
            _ if is_paused => Ok(idle()),
            None => self.open_plan().await,
            Some(Some(Wait::Job { jid, deadline: Some(deadline) })) => {
                self.await_plan(*jid, *deadline).await
            }
            Some(_) => Err(failure("the last step waits for nothing; this is a bug")),
        }
    }

    /// Opens the job that makes the plan.
    async fn open_plan(&self) -> Result<Progress, ApiError> {
        let Questioner { context, workflow, grant, stored, .. } = *self.orchestration;
        let RolloutCall { target, plan, pillar, plan_timeout, .. } = &self.call;
        if context.tables().free_job_slots(&workflow.id()) == 0 {
            return Err(Blocked(WAITING_FOR_SLOTS.into()).into());
        }

        let ttl_ms = Some(ACCEPT_WITHIN_MS.min(cast::millis(*plan_timeout)));
        let request = SubmitJobRequest { ttl_ms, ..plain_request(target.clone(), plan.clone()) };
        let revisions = &stored.request.revisions;
        let origin =
            JobOrigin::OrchestrationStep { workflow, step_name: PLAN_STEP, grant, revisions };
        let (jid, action) = match prepare_job(context, origin, pillar, request).await? {
            Opening::Ready(jid, action) => (jid, *action),
            Opening::Refused(reason) => return Err(failure(reason)),
            Opening::NoMinions => {
                return Err(failure(format!(
                    "no accepted minion matches the target {:?}; check `tgt` and `tgt_type`",
                    target.expression
                )));
            }
        };

        let deadline = Some(context.replica.now().plus(*plan_timeout));
        let mut update = self.orchestration.new_step(PLAN_STEP.into(), PLAN);
        update.record.step.jids.push(jid);
        update.record.wait = Some(Wait::Job { jid, deadline });
        update.actions.push((jid, action));
        Ok(propose(OrchestrationChange { steps: vec![update], ..Default::default() }))
    }

    /// Waits for the plan `jid` until `deadline`, and then starts its rollout if one is needed.
    async fn await_plan(
        &mut self,
        jid: JobId,
        deadline: LogicalTime,
    ) -> Result<Progress, ApiError> {
        let Questioner { context, .. } = *self.orchestration;
        let tables = context.tables();
        let now = context.replica.now();
        let is_open = tables.count_closed(std::iter::once(&jid)) == 0;
        if tables.end_reason(&jid)?.is_some() {
            return Err(failure("the job was killed, so nothing was rolled out"));
        }
        if is_open && now < deadline {
            return Ok(Progress::Idle { wake_after: Some(deadline.since(now)), paused: None });
        }

        let plan = self.read_plan(PlanId { jid, within: None }).await?;
        self.start_rollout(plan).await
    }

    /// Starts the rollout of `plan`. Ends the call instead if it is a dry run, or if the rollout
    /// would change no minion.
    async fn start_rollout(&mut self, plan: PlanId) -> Result<Progress, ApiError> {
        let Questioner { context, workflow, grant, .. } = *self.orchestration;
        let tables = context.tables();
        let frozen = names(tables, &tables.frozen_for_rollout_of(&workflow.starter));

        // A rollout that still freezes one minion must not keep the change from the others.
        let busy = tables.frozen_by_rollouts();
        let busy_names = names(tables, &busy);
        let excluded = &self.tally.unusable | &busy_names;
        self.tally.set_busy_aside(|id| busy_names.contains(id));
        if self.tally.due.is_subset(&frozen) {
            return Ok(self.end_without_rollout(&frozen));
        }

        let request = RolloutRequest { plan, ..self.call.options.clone() };
        let Draft { mut spec, waves, notices } =
            rollouts::draft(context, &workflow.starter, grant, request, &excluded).await?;
        spec.minions -= busy;

        // A small cluster's own hosts are in no wave.
        let in_waves = waves.iter().fold(RoaringBitmap::new(), |all, wave| all | &wave.minions);
        if (&self.tally.due & &names(tables, &in_waves)).is_subset(&frozen) {
            return Ok(self.end_without_rollout(&frozen));
        }

        let sizes: Vec<String> = waves.iter().map(|wave| wave.minions.len().to_string()).collect();
        let due = plural(self.tally.due.len(), "minion");
        let waves_text = format!("{due} to change, in waves of {}", sizes.join(", "));
        let summary = [vec![waves_text], notices].concat().join("; ");
        if self.call.is_dry_run {
            tables.check_rollout(&workflow.starter, &spec)?;
            return Ok(self.end(Ok(format!("dry run: {summary}"))));
        }

        // If the orchestration is killed or stopped, its reason quotes this ID.
        let id = format!("rollout {} of plan {}", spec.id, plan.jid);
        let mut update = self.orchestration.new_step(id, ROLLOUT_STEP);
        update.record.wait = Some(Wait::Runners(vec![(spec.id, ROLLOUT_STEP.into())]));

        let mut steps = Vec::from_iter(self.finish_step(StepStatus::Succeeded, &summary));
        steps.push(update);
        let rollout = Some(Box::new(RolloutStart { spec, waves }));
        Ok(propose(OrchestrationChange { steps, rollout, ..Default::default() }))
    }

    /// Ends the call, because each minion that needs the change is `frozen` or can join no wave.
    fn end_without_rollout(&mut self, frozen: &BTreeSet<MinionId>) -> Progress {
        self.tally.frozen.extend(&self.tally.due & frozen);
        self.tally.left_out.extend(&self.tally.due - frozen);
        self.end(Ok("there is nothing to roll out".into()))
    }

    /// Waits for the end of the rollout `id`, and reports it.
    async fn await_rollout(&mut self, id: JobId) -> Result<Progress, ApiError> {
        let tables = self.orchestration.context.tables();
        self.tally.rollout = Some(id);
        let Some(rollout) = tables.rollout_record(id) else {
            return Err(failure("the result is unknown, because the rollout is no longer stored"));
        };
        if !rollout.has_ended() {
            return Ok(idle());
        }

        self.read_plan(rollout.spec.request.plan).await?;
        self.tally.add_rollout(tables, &rollout);

        let status = rollout.status();
        if status != RolloutStatus::Succeeded {
            return Err(failure(format!(
                "the rollout has ended with the status \"{status}\"; see `saltern rollout show \
                 {id}`"
            )));
        }
        Ok(self.end(Ok(format!("{} changed", plural(self.tally.changed.len(), "minion")))))
    }

    /// Adds the returns of `plan` to the tally, and returns the id that includes exactly those.
    ///
    /// Fails if the plan has succeeded on no minion.
    async fn read_plan(&mut self, plan: PlanId) -> Result<PlanId, ApiError> {
        let Questioner { context, workflow, .. } = *self.orchestration;
        let tables = context.tables();
        let unusable = || {
            failure(format!("it has succeeded on no minion; see `saltern job show {}`", plan.jid))
        };
        let report = rollouts::read_plan(context, &workflow.starter.subject(), plan).await?;
        let report = report.ok_or_else(unusable)?;

        let is_stock = |id: &MinionId| tables.ordinal_of(id).is_some_and(|it| tables.is_stock(it));
        let uncheckable = rollouts::uncheckable_stock_minions(tables, &self.call.options, &report);
        let failed = &rollouts::without_usable_plan(tables, &report) | &uncheckable;

        let notes = report.errors.iter().filter(|(text, _)| text.starts_with(LEFT_OUT));
        let declined: BTreeSet<&MinionId> = notes.flat_map(|(_, minions)| minions).collect();
        let dry_run_only: BTreeSet<&MinionId> = report.dry_run_only.iter().collect();

        // A frozen host may be under repair, so its problems do not fail the call.
        let frozen = names(tables, &tables.frozen_for_rollout_of(&workflow.starter));
        let is_patch = is_patch(PLAN, &self.call.plan.keywords);
        let tally = &mut self.tally;
        for id in report.missing.iter().map(|one| &one.minion).chain(failed.iter().copied()) {
            let cannot_be_patched = is_patch && (is_stock(id) || declined.contains(id));
            let is_left_out =
                cannot_be_patched || dry_run_only.contains(id) || uncheckable.contains(id);
            let group = if is_left_out {
                &mut tally.left_out
            } else if frozen.contains(id) {
                &mut tally.frozen
            } else if failed.contains(id) {
                &mut tally.failed_in_plan
            } else {
                &mut tally.missing
            };
            group.insert(id.clone());
        }

        tally.unusable = failed.iter().copied().cloned().collect();
        tally.due = report.changed_minions().difference(&failed).copied().cloned().collect();
        if tally.due.is_empty() && report.unchanged.iter().all(|id| failed.contains(id)) {
            return Err(unusable());
        }
        Ok(report.plan.unwrap_or(plan))
    }

    /// Ends the orchestration with `outcome`. It also fails if a minion has failed or is missing.
    fn end(&self, outcome: Result<String, String>) -> Progress {
        let tally = &self.tally;
        let failed = tally.failed_in_plan.len() + tally.failed_in_rollout.len();
        let missing = tally.missing.len() + tally.busy.len();
        let has_succeeded = outcome.is_ok() && failed == 0 && missing == 0;
        let (Ok(text) | Err(text)) = outcome;
        let comment = self.storable(&tally.describe(&text));

        let value = json!({
            "plan": tally.plan,
            "rollout": tally.rollout,
            "result": has_succeeded,
            "comment": comment,
            "changed": tally.changed.len(),
            "failed": failed,
            "missing": missing,
            "frozen": tally.frozen.len(),
            "left_out": tally.left_out.len(),
        });
        let tag = self.orchestration.stored.request.call.function.clone();
        let status = if has_succeeded { StepStatus::Succeeded } else { StepStatus::Failed };

        propose(OrchestrationChange {
            steps: Vec::from_iter(self.finish_step(status, &comment)),
            results: vec![StateEntry { tag, entry: value.into(), event: None }],
            ending: Some(if has_succeeded { Ending::Succeeded } else { Ending::Failed(comment) }),
            ..Default::default()
        })
    }

    /// Returns the update that gives the last step its result, or `None` if no step is stored.
    fn finish_step(&self, status: StepStatus, comment: &str) -> Option<StepUpdate> {
        let Questioner { context, stored, .. } = *self.orchestration;
        let mut step = stored.steps.last()?.step.clone();
        step.status = status;
        step.changed = !self.tally.changed.is_empty();
        step.finished = Some(context.replica.now());
        step.comment = self.storable(comment);

        Some(StepUpdate {
            position: cast::saturating::<u32>(stored.steps.len() - 1),
            record: StepRecord { step, began: None, wait: None, refusals: Vec::new() },
            actions: Vec::new(),
        })
    }

    /// Returns `text` without the values of the call's pillar, and cut to the length of a comment.
    fn storable(&self, text: &str) -> String {
        truncate(&self.orchestration.values.mask(text), COMMENT_CHARS_MAX)
    }
}

impl Tally {
    /// Moves the minions that another rollout has taken from `due` to `busy`.
    fn set_busy_aside(&mut self, is_busy: impl Fn(&MinionId) -> bool) {
        (self.busy, self.due) = std::mem::take(&mut self.due).into_iter().partition(is_busy);
    }

    /// Adds the outcomes of `rollout`, which has ended. Skipping a minion matters only if the plan
    /// has changes for it.
    fn add_rollout(&mut self, tables: &Tables, rollout: &Rollout) {
        let included = names(tables, &rollout.spec.minions);
        self.set_busy_aside(|id| !included.contains(id));
        let due_among = |minions: RoaringBitmap| &names(tables, &minions) & &self.due;

        self.changed = due_among(rollout.changed() - rollout.failed() - rollout.rolled_back());
        self.failed_in_rollout = names(tables, &rollout.failed());
        self.missing.extend(due_among(rollout.skipped() & &rollout.absent));
        self.frozen.extend(due_among(rollout.skipped() & &rollout.frozen));
        self.left_out.extend(due_among(rollout.unplanned()));
    }

    /// Returns `outcome` with the ids before it, and the minions that need attention after it.
    fn describe(&self, outcome: &str) -> String {
        let mut parts = vec![match (self.plan, self.rollout) {
            (Some(plan), Some(rollout)) => format!("plan {plan}, rollout {rollout}: {outcome}"),
            (Some(plan), None) => format!("plan {plan}: {outcome}"),
            (None, _) => outcome.to_owned(),
        }];

        for (label, minions) in [
            ("failed in the plan", &self.failed_in_plan),
            ("failed in the rollout", &self.failed_in_rollout),
            ("offline or too slow", &self.missing),
            ("in another rollout", &self.busy),
            ("frozen", &self.frozen),
            ("left out", &self.left_out),
        ] {
            if !minions.is_empty() {
                parts.push(format!("{label}: {}", name_some(&Vec::from_iter(minions))));
            }
        }
        parts.join("; ")
    }
}

/// Returns the progress that stores `change`. The orchestration has no states to compile.
fn propose(change: OrchestrationChange) -> Progress {
    Progress::Change(Box::new(OrchestrationChange { is_compiled: true, ..change }))
}

/// Returns an error that ends the call.
fn failure(message: impl Into<String>) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message.into())
}

fn names(tables: &Tables, minions: &RoaringBitmap) -> BTreeSet<MinionId> {
    tables.sorted_names(minions).into_iter().collect()
}
