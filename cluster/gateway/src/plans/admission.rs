//! Decides whether a stock minion is sent the run that applies a plan, or that rolls it back.
//!
//! Salt cannot be limited to the planned changes, so the whole run is either sent or not.

use super::results::{add_health, unrun_checks};
use super::{StockPlan, applied_plan, is_rollout_check, results_mut};
use crate::context::{Context, Minion, unreadable};
use crate::last_good::goes_backwards;
use crate::outcomes::{outcome, refusal};
use saltern_model::rollout::Rollout;
use saltern_model::rollout::view::JobPurpose;
use saltern_wire::JobId;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::plan::{APPLY_PLAN, NOT_IN_PLAN, PlanId, already_applied, name_set};
use saltern_wire::session::CallError;
use saltern_wire::state_run::{StateStatus, outline};
use serde_json::json;
use std::collections::BTreeSet;

/// The tag of the result that stands for a step of a rollback that is not needed.
const NO_ROLLBACK_TAG: &str = "state_|-rollback_|-No changes_|-rollback";

/// The events since a plan was made that matter for one of its minions.
#[derive(Default)]
pub(super) struct SincePlan {
    /// The job that has applied the plan there, and whether it has succeeded.
    pub applied_by: Option<(JobId, bool)>,
    /// Whether a run at other or unknown revisions has changed the host after that job.
    pub is_replaced: bool,
    /// An environment whose planned revision the cluster no longer has, as `TREE/NAME`.
    pub lost_environment: Option<String>,
    /// Whether the host has got a newer revision of a planned SLS.
    pub is_overtaken: bool,
}

/// Decides whether the gateway answers `job` itself instead of sending it to `minion`. Returns the
/// outcome to record, such as a refusal, or `None` if the job must be sent.
///
/// Fails if the tables cannot be read.
pub(crate) fn answer(
    context: &Context,
    minion: &Minion,
    job: &Job,
) -> Result<Option<Outcome>, CallError> {
    let tables = context.tables();
    let rollout = || {
        let workflow = job.cause.as_ref().and_then(|cause| cause.workflow());
        workflow.and_then(|(_, id)| tables.rollout_record(id))
    };
    let id = if job.function == APPLY_PLAN {
        applied_plan(job)
    } else if is_rollout_check(&job.function, &job.keywords) {
        // Look at the rollout's plan too. The host may have applied it as a native minion, and may
        // then have health checks that a ping must not pass.
        rollout().map(|rollout| rollout.spec.request.plan)
    } else if let Some(rollout) = rollout() {
        return answer_rollback(context, minion, job, &rollout);
    } else {
        return Ok(None);
    };

    let plan = id.map(|id| StockPlan::read(context, minion, id)).transpose()?.flatten();
    let Some((id, plan)) = id.zip(plan) else { return Ok(Some(refusal(NOT_IN_PLAN))) };
    let is_of_rollout = job.keywords.contains_key(HEALTH_KEYWORD);
    if is_of_rollout && !plan.checks.is_empty() {
        return Ok(Some(refusal(&unrun_checks(&plan.checks))));
    }
    if job.function != APPLY_PLAN {
        return Ok(None);
    }

    let planned = tables.decoded_job(&id.jid).map_err(unreadable)?.and_then(|plan| plan.revisions);
    let Some((planned, revisions)) = planned.zip(job.revisions.as_ref()) else {
        return Ok(Some(refusal(NOT_IN_PLAN)));
    };
    let record = tables.last_good(minion.ordinal).map_err(unreadable)?;
    let applied_by = earlier_application(context, minion, id)?;
    let is_replaced = match applied_by {
        Some((jid, _)) => is_replaced(context, minion, jid, Some(&planned), &[])?,
        None => false,
    };
    let since = SincePlan {
        applied_by,
        is_replaced,
        lost_environment: lost_environment(job, &planned, revisions),
        is_overtaken: goes_backwards(&record, &job.invocation(), revisions, &plan.outcome),
    };

    let mut answer = decide(id, plan.outcome, since);
    if let Some(answer) = answer.as_mut().filter(|_| is_of_rollout) {
        add_health(answer, &[]);
    }
    Ok(answer)
}

/// Decides whether a stock minion may apply the plan `id`. Returns `None` if so, and otherwise the
/// outcome to record instead of a run. `planned` is the minion's dry run.
pub(super) fn decide(id: PlanId, mut planned: Outcome, since: SincePlan) -> Option<Outcome> {
    let refuse = |reason: String| Some(refusal(&format!("{reason}; make a new plan")));
    match since.applied_by {
        Some((jid, true)) if since.is_replaced => {
            return refuse(format!(
                "job {jid} has applied this plan on this minion, but other revisions may have \
                 been applied since"
            ));
        }
        Some((jid, true)) => return Some(outcome(already_applied(id, jid), true)),
        Some((jid, false)) => {
            return refuse(format!(
                "job {jid} has already applied part of this plan on this minion"
            ));
        }
        None => {}
    }
    if let Some(name) = since.lost_environment {
        return refuse(format!("the plan's revision of {name} is gone"));
    }
    if since.is_overtaken {
        return refuse("this run would take the host back to an older revision".into());
    }

    if has_changes(&planned) {
        return None;
    }

    // Any change that a run made now would be one that no operator has reviewed.
    for (_, entry) in results_mut(&mut planned.value).filter(|(_, entry)| entry["result"] == true) {
        entry["comment"] = "Not run, because the plan has no changes for this stock minion".into();
    }
    Some(planned)
}

/// Does the work of [`answer`] for `job`, which is a step of the rollback of `rollout`.
fn answer_rollback(
    context: &Context,
    minion: &Minion,
    job: &Job,
    rollout: &Rollout,
) -> Result<Option<Outcome>, CallError> {
    let id = rollout.spec.request.plan;
    let was_refused =
        rollout.refused.contains(minion.ordinal.0) && !has_plan(context, minion, rollout)?;

    let plan = StockPlan::read(context, minion, id)?;
    let planned = plan.as_ref().map(|plan| &plan.outcome);
    let record = context.tables().last_good(minion.ordinal).map_err(unreadable)?;
    let has_later_fix = planned.zip(job.revisions.as_ref()).is_some_and(|(planned, revisions)| {
        goes_backwards(&record, &job.invocation(), revisions, planned)
    });

    // A step either repeats the plan's call, or lists its own SLS.
    let plan_call = rollout.spec.call(JobPurpose::Rollback);
    let mods = job.keywords.get("mods");
    let listed = mods.filter(|_| mods != plan_call.keywords.get("mods")).map(name_set);
    Ok(decide_rollback(planned, listed.as_ref(), was_refused, has_later_fix))
}

/// Returns whether the plan of `rollout` has run on `minion`, and only the rollout itself may have
/// replaced it since.
fn has_plan(context: &Context, minion: &Minion, rollout: &Rollout) -> Result<bool, CallError> {
    let id = rollout.spec.request.plan;
    let Some((jid, _)) = earlier_application(context, minion, id)? else { return Ok(false) };

    let plan = context.tables().decoded_job(&id.jid).map_err(unreadable)?;
    let planned = plan.and_then(|plan| plan.revisions);
    let own_jobs = Vec::from_iter(rollout.jobs.iter().map(|job| job.jid));
    Ok(!is_replaced(context, minion, jid, planned.as_ref(), &own_jobs)?)
}

/// Decides whether a stock minion takes a step of a rollback. Returns `None` if so, and otherwise
/// the outcome to record instead of a run. `planned` is the minion's dry run, if it has made one.
/// `listed` has the SLS of the step, unless it repeats the plan's call.
///
/// The last recorded run may be much older than what the host has. So a host is left alone if the
/// plan `was_refused` there, or had nothing to change.
pub(super) fn decide_rollback(
    planned: Option<&Outcome>,
    listed: Option<&BTreeSet<String>>,
    was_refused: bool,
    has_later_fix: bool,
) -> Option<Outcome> {
    if was_refused {
        return Some(refusal("this stock minion has refused the plan, so it is left as it is"));
    }
    if let Some(planned) = planned.filter(|planned| !has_changes(planned)) {
        // The answer to the plan has recorded its revision as good. With the same results, this
        // answer records that of the step instead.
        let is_recorded = planned.success && !has_later_fix;
        let mut results =
            planned.value.as_object().filter(|_| is_recorded).cloned().unwrap_or_default();
        results.retain(|_, entry| {
            let sls = entry["__sls__"].as_str();
            sls.is_some_and(|sls| listed.is_none_or(|listed| listed.contains(sls)))
        });
        if results.is_empty() {
            let entry = json!({
                "name": "No changes",
                "changes": {},
                "result": true,
                "__id__": "rollback",
                "__run_num__": 0,
            });
            results.insert(NO_ROLLBACK_TAG.into(), entry);
        }

        let mut answer = outcome(results.into(), true);
        for (_, entry) in results_mut(&mut answer.value) {
            entry["comment"] =
                "Not run, because the plan had no changes for this stock minion".into();
        }
        add_health(&mut answer, &[]);
        return Some(answer);
    }

    let reason = "this rollback would undo a revision that is newer than the plan; check the \
                  host, and go back with `saltern plan --at` if it needs that";
    has_later_fix.then(|| refusal(reason))
}

/// Returns whether the dry run `planned` would change something.
fn has_changes(planned: &Outcome) -> bool {
    let states = outline(&planned.value).unwrap_or_default();
    states.iter().any(|state| state.status == StateStatus::WouldChange)
}

/// Returns the newest job that has applied the plan `id` on `minion`, and whether it has succeeded.
fn earlier_application(
    context: &Context,
    minion: &Minion,
    id: PlanId,
) -> Result<Option<(JobId, bool)>, CallError> {
    let tables = context.tables();
    let runs = tables.state_runs(minion.ordinal).map_err(unreadable)?;
    for run in runs.iter().rev().filter(|run| run.function == APPLY_PLAN) {
        let job = tables.decoded_job(&run.jid).map_err(unreadable)?;
        if job.as_ref().and_then(applied_plan).is_some_and(|applied| applied.jid == id.jid) {
            return Ok(Some((run.jid, run.success)));
        }
    }
    Ok(None)
}

/// Returns whether a run that may have had other revisions than the `planned` ones has changed
/// `minion` after the job `jid`. The `ignored` jobs do not count. The last good runs cannot tell,
/// because many runs are not recorded there.
fn is_replaced(
    context: &Context,
    minion: &Minion,
    jid: JobId,
    planned: Option<&Revisions>,
    ignored: &[JobId],
) -> Result<bool, CallError> {
    let tables = context.tables();
    let runs = tables.state_runs(minion.ordinal).map_err(unreadable)?;
    let later = runs.iter().rev().take_while(|run| run.jid != jid);
    let changing = later.filter(|run| run.changed > 0 || run.failed > 0);
    for run in changing.filter(|run| !ignored.contains(&run.jid)) {
        let job = tables.decoded_job(&run.jid).map_err(unreadable)?;
        let used = job.and_then(|job| job.revisions);
        if may_differ(used.as_ref(), planned) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a run may have `used` other revisions than the `planned` ones. The minion's own
/// runs name none. They get those that are current at their time, which are no longer known.
pub(super) fn may_differ(used: Option<&Revisions>, planned: Option<&Revisions>) -> bool {
    let both = used.zip(planned);
    both.is_none_or(|(used, planned)| used.files != planned.files || used.pillar != planned.pillar)
}

/// Returns an environment, as `TREE/NAME`, that is among the `planned` revisions but no longer
/// among the `revisions` of `job`. Salt would run without that environment's top file. A tree is
/// not checked if the job selects one environment of it with `saltenv` or `pillarenv`.
fn lost_environment(job: &Job, planned: &Revisions, revisions: &Revisions) -> Option<String> {
    let trees = [(TreeKind::Files, "saltenv"), (TreeKind::Pillar, "pillarenv")];
    let mut unnamed = trees.into_iter().filter(|(_, key)| !job.keywords.contains_key(*key));
    unnamed.find_map(|(tree, _)| {
        let kept = revisions.for_tree(tree);
        let lost = planned.for_tree(tree).keys().find(|name| !kept.contains_key(*name))?;
        Some(format!("{tree}/{lost}"))
    })
}
