//! Lets stock minions take part in plans, drift reports and rollouts (ADR 139).
//!
//! ```text
//!   job                       Salt gets               the gateway adds to the return
//!   state.plan                state.apply test=True   causes, and the checks that Salt cannot run
//!   state.apply_plan          state.apply             a warning about unplanned changes
//!   a rollout's state.apply   state.apply
//!   a rollout's state.check   test.ping               an empty list of checks
//! ```
//!
//! This module rewrites the calls. [`admission`] decides whether a plan may be applied or rolled
//! back, and [`results`] completes the returns. Both read only the replicated state and the job's
//! revisions, so any master can take over at any point.
//!
//! **Invariants.** A plan reaches Salt only with `test=True`. A run that has only predicted a
//! change does not count as applied. A health check is never reported as passed.

mod admission;
mod results;
#[cfg(test)]
mod tests;

pub(crate) use admission::answer;
pub(crate) use results::complete;

use crate::context::{Context, Minion, unreadable};
use saltern_delivery::watch::changes::planned_outcome;
use saltern_wire::function::Invocation;
use saltern_wire::health_check::{CHECK, HEALTH_KEYWORD};
use saltern_wire::job::{Job, Outcome};
use saltern_wire::plan::{
    APPLY_PLAN, AT_KEYWORD, PLAN, PlanId, STAGED_KEYWORD, needs_exact_revisions,
};
use saltern_wire::session::CallError;
use saltern_wire::state_call::is_undo;
use saltern_wire::stock::STOCK_KEY;
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_ON_FAILURE_KEYWORD};
use saltern_wire::{Map, Value, catalog};
use serde::Deserialize;

/// The parameters of a plan that Salt does not get. The masters have already chosen the revisions,
/// and the plan's summary says that stock minions report no leftovers.
const OMITTED_PARAMETERS: [&str; 4] = ["plan", AT_KEYWORD, STAGED_KEYWORD, "leftovers"];

/// A stock minion's part of a plan.
struct StockPlan {
    /// The minion's dry run.
    outcome: Outcome,
    /// The test files with health checks for the planned states.
    checks: Vec<String>,
}

impl StockPlan {
    /// Reads the part of `minion` in the plan `id`. Returns `None` if the plan has no states for
    /// it, or if the host's native minion has made the plan.
    fn read(context: &Context, minion: &Minion, id: PlanId) -> Result<Option<Self>, CallError> {
        let outcome = planned_outcome(context.tables(), id, minion.ordinal).map_err(unreadable)?;
        Ok(outcome.and_then(Self::of))
    }

    fn of(outcome: Outcome) -> Option<Self> {
        let mark = outcome.value.as_object()?.values().find_map(|entry| entry.get(STOCK_KEY))?;
        let checks = Vec::deserialize(mark).ok()?;
        Some(Self { outcome, checks })
    }
}

/// Returns the call of one of Salt's functions that stands for `call`. A call that belongs to no
/// plan or rollout is returned as it is. So is an undo, for which Salt has no function.
///
/// Fails with the reason if Salt cannot do what the call asks for, or if a native minion would
/// reject an argument. Salt would obey some of those, such as `mock` and `localconfig`.
pub(crate) fn rewrite(mut call: Invocation) -> Result<Invocation, String> {
    if is_rollout_check(&call.function, &call.keywords) {
        return Ok(Invocation { function: "test.ping".into(), ..Invocation::default() });
    }
    if !needs_exact_revisions(&call.function, &call.keywords)
        || is_undo(&call.function, &call.keywords)
    {
        return Ok(call);
    }

    // A rollout has named its stock minions as unguarded. Any other guarded run is refused.
    if call.keywords.contains_key(HEALTH_KEYWORD) {
        call.keywords.shift_remove(CONFIRM_KEYWORD);
        call.keywords.shift_remove(UNDO_ON_FAILURE_KEYWORD);
    }

    let period = call.keywords.shift_remove(HEALTH_KEYWORD);
    if period.is_some_and(|seconds| seconds.as_f64() != Some(0.0)) {
        return Err("a stock minion does not support --healthy-for; use --soak".into());
    }

    let function = call.function.as_str();
    let parameters = catalog::parameters_of(function).unwrap_or_default();
    let mut keywords = call.keywords;
    for (position, value) in call.arguments.into_iter().enumerate() {
        let name = parameters.get(position).map(|parameter| parameter.name);
        let Some(name) = name.filter(|name| !keywords.contains_key(*name)) else {
            return Err(format!("{function} has too many positional arguments; pass them by name"));
        };
        keywords.insert(name.into(), value);
    }

    let is_declared = |name: &str| parameters.iter().any(|parameter| parameter.name == name);
    if let Some(name) = keywords.keys().find(|name| !is_declared(name)) {
        return Err(format!("{function} has no argument {name:.80}; remove it"));
    }

    // In Salt, an environment of `None` would override the minion's configuration.
    keywords.retain(|name, value| !value.is_null() && !OMITTED_PARAMETERS.contains(&name.as_str()));
    keywords.insert("queue".into(), true.into());

    // The other calls get no `test=False`, because that would override the minion's test mode.
    if function == PLAN {
        keywords.insert("test".into(), true.into());
    }
    Ok(Invocation { function: "state.apply".into(), arguments: Vec::new(), keywords })
}

/// Returns whether a call of `function` with `keywords` is the check after a wave of a rollout.
fn is_rollout_check(function: &str, keywords: &Map) -> bool {
    function == CHECK && keywords.contains_key(HEALTH_KEYWORD)
}

/// Returns the plan that `job` applies, if any.
fn applied_plan(job: &Job) -> Option<PlanId> {
    job.arguments.first().filter(|_| job.function == APPLY_PLAN)?.as_str()?.parse().ok()
}

/// Iterates over the tag and the result of each state in the return `value`.
fn results_mut(value: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    value.as_object_mut().into_iter().flatten().filter(|(_, entry)| entry.is_object())
}
