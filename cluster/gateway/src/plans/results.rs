//! Gives the returns of stock minions the form that plans and rollouts expect.
//!
//! The returns are already masked. They may have any shape.

use super::{StockPlan, applied_plan, is_rollout_check, results_mut};
use crate::context::{Context, Minion};
use crate::files::FileService;
use saltern_model::freeze::name_some;
use saltern_wire::health_check::{HEALTH_KEYWORD, HEALTH_TAG, UNCHECKED_KEY};
use saltern_wire::job::{Job, Outcome};
use saltern_wire::plan::{
    CAUSE_KEY, ChangeCause, FAULTY_KEY, PLAN, RUN_WARNINGS_KEY, name_set, needs_exact_revisions,
};
use saltern_wire::session::CallError;
use saltern_wire::state_run::{StateStatus, outline};
use saltern_wire::stock::STOCK_KEY;
use saltern_wire::{Value, catalog};
use serde_json::json;
use std::collections::BTreeSet;

/// Salt's return code for a run in which a state has failed.
const RETCODE_FAILED: i32 = 2;

/// The tag of the result that stands for a run without states.
const EMPTY_RUN_TAG: &str = "state_|-plan_|-No states_|-plan";

/// Completes the `outcome` that `minion` has returned for `job`. Does nothing unless the job
/// belongs to a plan or a rollout.
///
/// Fails if this master cannot read the tables or the job's files now.
pub(crate) async fn complete(
    context: &Context,
    files: &FileService,
    minion: &Minion,
    job: &Job,
    outcome: &mut Outcome,
) -> Result<(), CallError> {
    if is_rollout_check(&job.function, &job.keywords) && outcome.success {
        outcome.value = json!({"passed": [], "failed": []});
    }
    if !needs_exact_revisions(&job.function, &job.keywords) || outline(&outcome.value).is_none() {
        return Ok(());
    }

    accept_empty_run(outcome);

    let is_of_rollout = job.keywords.contains_key(HEALTH_KEYWORD);
    let checks = if job.function == PLAN || is_of_rollout {
        find_checks(context, files, minion, job, &outcome.value).await?
    } else {
        Vec::new()
    };
    mark_as_stock(&mut outcome.value, &checks);
    if job.function == PLAN {
        classify(&mut outcome.value);
        return Ok(());
    }

    fail_predictions(outcome);
    if let Some(id) = applied_plan(job)
        && let Some(plan) = StockPlan::read(context, minion, id)?
    {
        warn_of_unplanned(&mut outcome.value, &plan.outcome.value);
    }
    if is_of_rollout {
        add_health(outcome, &checks);
    }
    Ok(())
}

/// Makes a run without states a success, as it is on a native minion. Salt reports a failure. The
/// run gets one result, which can carry the mark of a stock minion.
pub(super) fn accept_empty_run(outcome: &mut Outcome) {
    if outcome.value != json!({}) {
        return;
    }

    outcome.value[EMPTY_RUN_TAG] = json!({
        "name": "No states",
        "changes": {},
        "result": true,
        "comment": "The plan has no states for this minion",
        "__id__": "plan",
        "__run_num__": 0,
    });
    outcome.success = true;
    outcome.retcode = 0;
}

/// Returns the test files with health checks for the states in `value`, which `job` has run.
async fn find_checks(
    context: &Context,
    files: &FileService,
    minion: &Minion,
    job: &Job,
    value: &Value,
) -> Result<Vec<String>, CallError> {
    let parameters = catalog::parameters_of(&job.function).unwrap_or_default();
    let argument = |name: &str| {
        let position = parameters.iter().position(|parameter| parameter.name == name);
        job.keywords.get(name).or_else(|| job.arguments.get(position?))
    };
    let saltenv = argument("saltenv").and_then(Value::as_str);

    let mut used = argument("mods").map(name_set).unwrap_or_default();
    let results = value.as_object().into_iter().flat_map(|results| results.values());
    used.extend(results.filter_map(|entry| entry["__sls__"].as_str()).map(str::to_owned));

    // Salt's results do not name their environment.
    let mut checks = BTreeSet::new();
    let Some(revisions) = &job.revisions else { return Ok(Vec::new()) };
    for (environment, revision) in &revisions.files {
        if saltenv.is_none_or(|name| name == environment.as_str()) {
            let is_wanted = |sls: &str| is_reached(sls, &used);
            checks.extend(files.health_checks(context, minion, *revision, is_wanted).await?);
        }
    }
    Ok(checks.into_iter().collect())
}

/// Returns whether `sls` is one of the `used` SLS, or a parent of one. The `init.sls` of a formula
/// often only includes its other files, and then appears in no result.
pub(super) fn is_reached(sls: &str, used: &BTreeSet<String>) -> bool {
    let mut rests = used.iter().filter_map(|name| name.strip_prefix(sls));
    rests.any(|rest| rest.is_empty() || rest.starts_with(['.', '/']))
}

/// Marks the return `value` as that of a stock minion, by listing the test files `checks` under
/// [`STOCK_KEY`] in its first result. Also sets each state's `__source__` to its SLS, because Salt
/// reports no file and line.
pub(super) fn mark_as_stock(value: &mut Value, checks: &[String]) {
    for (position, (_, entry)) in results_mut(value).enumerate() {
        if position == 0 {
            entry[STOCK_KEY] = json!(checks);
        }
        if let Some(sls) = entry.get("__sls__").filter(|sls| sls.is_string()).cloned() {
            entry["__source__"] = sls;
        }
    }
}

/// Adds a [`ChangeCause`] to each change in the dry run `value`, and [`FAULTY_KEY`] to each
/// failure. Every failure counts as a mistake in the state tree, because Salt does not say whether
/// it is one.
pub(super) fn classify(value: &mut Value) {
    for (tag, entry) in results_mut(value) {
        match StateStatus::of(entry) {
            // Some of Salt's states report a predicted change as a success.
            Some(StateStatus::WouldChange | StateStatus::Changed) => {
                entry["result"] = Value::Null;
                let module = tag.split("_|-").next().unwrap_or_default();
                if let Some(cause) = ChangeCause::on_stock_minion(module) {
                    entry[CAUSE_KEY] = json!(cause);
                }
            }
            Some(StateStatus::Failed | StateStatus::Refused) => entry[FAULTY_KEY] = true.into(),
            Some(StateStatus::Unchanged | StateStatus::MayRun) | None => {}
        }
    }
}

/// Fails each state of a real run that has only predicted its change.
pub(super) fn fail_predictions(outcome: &mut Outcome) {
    for (_, entry) in results_mut(&mut outcome.value) {
        if entry["result"].is_null() {
            entry["result"] = false.into();
            entry["comment"] = "The state did only a dry run; remove `test: true` from it, and \
                                from the minion's configuration, grains and pillar"
                .into();
            outcome.success = false;
            outcome.retcode = RETCODE_FAILED;
        }
    }
}

/// Adds a warning to the run `value` if it has changed states that its dry run `planned` did not.
pub(super) fn warn_of_unplanned(value: &mut Value, planned: &Value) {
    let states = outline(value).unwrap_or_default();
    let unplanned: Vec<&str> = (states.iter())
        .filter(|state| state.status == StateStatus::Changed)
        .filter(|state| StateStatus::of(&planned[state.tag]) != Some(StateStatus::WouldChange))
        .filter_map(|state| state.tag.split("_|-").nth(1))
        .collect();
    if unplanned.is_empty() {
        return;
    }

    let names = name_some(&unplanned);
    if let Some((_, first)) = results_mut(value).next() {
        let warning = format!("A stock minion has made changes that are not in the plan: {names}");
        first[RUN_WARNINGS_KEY] = json!([warning]);
    }
}

/// Adds the result that stands for the health checks to a successful `outcome`. If there are test
/// files in `checks`, that result and the outcome become failures, because Salt cannot run them.
pub(super) fn add_health(outcome: &mut Outcome, checks: &[String]) {
    let Some(states) = outcome.value.as_object_mut().filter(|_| outcome.success) else { return };
    let mut entry = json!({
        "name": "Health checks",
        "changes": {},
        "result": checks.is_empty(),
        "comment": "A stock minion runs no health checks",
        "__id__": "health_checks",
        "__run_num__": states.len(),
        STOCK_KEY: checks,
        UNCHECKED_KEY: true,
    });
    if !checks.is_empty() {
        entry["comment"] = unrun_checks(checks).into();
        outcome.success = false;
        outcome.retcode = RETCODE_FAILED;
    }
    states.insert(HEALTH_TAG.into(), entry);
}

/// Returns the message that a stock minion cannot run the health checks in the test files `checks`.
pub(super) fn unrun_checks(checks: &[String]) -> String {
    format!(
        "a stock minion cannot run the health checks in {}; check the host yourself, or switch it \
         to the native minion with `saltern migrate adopt`",
        name_some(checks)
    )
}
