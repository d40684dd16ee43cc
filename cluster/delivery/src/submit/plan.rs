//! The job that applies a plan. It runs with the plan's arguments and revisions, on the plan's
//! minions.
//!
//! **Invariant.** The plan's arguments are copied into the job. Permissions are therefore checked
//! against them, and a caller cannot change them.

use roaring::RoaringBitmap;
use saltern_store::Tables;
use saltern_wire::access::Actor;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, PLAN, PlanId};
use saltern_wire::{Ordinal, Value};

/// The properties, other than arguments, that a `state.apply_plan` job inherits from its plan (the
/// earlier dry run that it applies).
pub(super) struct PlanProperties {
    pub revisions: Revisions,
    /// Whether an admin made the plan. An operator's `pillar=` argument does not become trusted
    /// just because an admin applies the plan.
    pub by_admin: bool,
}

/// Copies the arguments of a plan (an earlier dry run) into the `state.apply_plan` call that names
/// it, and narrows `targets` to the plan's minions. Returns the properties that the job inherits,
/// or `None` for any other function.
///
/// Fails with `Invalid` if the call is malformed, and with `NotFound` if the plan does not exist.
pub(super) fn fill_in_from_plan(
    tables: &Tables,
    call: &mut Invocation,
    targets: &mut RoaringBitmap,
) -> Result<Option<PlanProperties>, ApiError> {
    if call.function != APPLY_PLAN {
        return Ok(None);
    }

    // `within` is an optional cut-off: only returns recorded within this time after the plan was
    // opened belong to the plan.
    let PlanId { jid, within } =
        parse_plan_id(call).map_err(|message| ApiError::new(ApiErrorCode::Invalid, message))?;
    let record = tables
        .job(&jid)
        .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
    let Some(plan) = record.filter(|record| record.job.function == PLAN) else {
        let message = format!(
            "plan {jid} not found (plans are deleted after keep_jobs_seconds); make a new one \
             with `saltern plan`"
        );
        return Err(ApiError::new(ApiErrorCode::NotFound, message));
    };

    // The operator cannot have reviewed returns that have not arrived yet. If some are missing,
    // limit the plan to the returns recorded within its current age.
    let age = tables.time().since(plan.opened);
    let within = match within {
        Some(within) => Some(within.min(age)),
        None if plan.answered != plan.expected => Some(age),
        None => None,
    };

    // The call's arguments become the plan id, followed by the plan's own arguments.
    call.arguments =
        [PlanId { jid, within }.to_string().into()].into_iter().chain(plan.job.arguments).collect();
    call.keywords = plan.job.keywords;
    *targets &= plan.expected;

    // The plan pins one Git commit for each environment. A commit is usable while the cluster
    // stores it as a current or earlier revision.
    //
    // Drop the commits that are no longer usable, except in the plan's own environment. Otherwise
    // frequent commits to one branch would invalidate unrelated plans. A minion that does need the
    // dropped files fails when it requests them.
    let mut revisions = plan.job.revisions.unwrap_or_default();
    let trees = [
        (TreeKind::Files, "saltenv", &mut revisions.files),
        (TreeKind::Pillar, "pillarenv", &mut revisions.pillar),
    ];

    for (tree, key, commits) in trees {
        let own_environment = call.keywords.get(key).and_then(Value::as_str).unwrap_or("base");
        commits.retain(|name, commit| {
            let environment = tables.environment(tree, name).into_iter();
            let mut usable =
                environment.flat_map(|stored| stored.earlier.into_iter().chain([stored.current]));
            name.as_str() == own_environment || usable.any(|revision| revision.commit == *commit)
        });
    }

    Ok(Some(PlanProperties { revisions, by_admin: plan.job.by_admin }))
}

/// Returns whether `actor` uses a token that does not permit `call` on `targets`.
pub(super) fn is_forbidden(
    tables: &Tables,
    actor: Option<&Actor>,
    call: &Invocation,
    targets: &RoaringBitmap,
) -> bool {
    let Some(token) = actor.and_then(|actor| tables.token(actor.token?)) else { return false };
    let names: Vec<_> = targets.iter().map(|number| tables.name_of(Ordinal(number))).collect();
    token.record.grant.may_run(&token.record.name, call, names.iter().map(Option::as_ref)).is_err()
}

/// Parses the plan id, which must be the only argument of `call`.
fn parse_plan_id(call: &Invocation) -> Result<PlanId, String> {
    match call.arguments.first().or(call.keywords.get("plan")) {
        Some(Value::String(text)) if call.arguments.len() + call.keywords.len() == 1 => {
            text.parse::<PlanId>().map_err(|error| error.to_string())
        }
        Some(_) | None => Err(format!(
            "{APPLY_PLAN} accepts only a plan id as its argument; pass other arguments to \
             `saltern plan`"
        )),
    }
}
