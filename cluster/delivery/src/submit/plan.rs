//! The job that applies a plan: the plan's own call, on its revisions, for its minions.
//!
//! **Invariant.** The plan's arguments are written into the job, so rights are judged on them and a
//! caller cannot change them.

use roaring::RoaringBitmap;
use saltern_store::Tables;
use saltern_wire::access::Actor;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, PLAN, PlanId};
use saltern_wire::{Ordinal, Value};

/// What a job that applies a plan takes from that plan, beside its arguments.
pub(super) struct Planned {
    pub revisions: Revisions,
    /// Whether an admin made the plan. An admin who applies it does not vouch for the `pillar=` of
    /// an operator.
    pub by_admin: bool,
}

/// Completes a call of `state.apply_plan` and narrows its targets. Leaves other calls as they are.
pub(super) fn complete(
    state: &Tables,
    call: &mut Invocation,
    targets: &mut RoaringBitmap,
) -> Result<Option<Planned>, ApiError> {
    if call.function != APPLY_PLAN {
        return Ok(None);
    }

    let PlanId { jid, within } =
        id_in(call).map_err(|message| ApiError::new(ApiErrorCode::Invalid, message))?;
    let held = state
        .job(&jid)
        .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
    let Some(plan) = held.filter(|held| held.job.function == PLAN) else {
        let message = format!(
            "there is no plan {jid}: plans are kept for keep_jobs_seconds; \
             make a new one with `saltern plan`"
        );
        return Err(ApiError::new(ApiErrorCode::NotFound, message));
    };

    // An answer that has not come yet has not been read either.
    let so_far = state.time().since(plan.opened);
    let within = within
        .or((plan.answered != plan.expected).then_some(so_far))
        .map(|within| within.min(so_far));
    call.arguments =
        [PlanId { jid, within }.to_string().into()].into_iter().chain(plan.job.arguments).collect();
    call.keywords = plan.job.keywords;
    *targets &= plan.expected;

    // A busy branch must not spoil the plans of others. A minion that does need its files fails for
    // want of them.
    let mut revisions = plan.job.revisions.unwrap_or_default();
    let trees = [
        (TreeKind::Files, "saltenv", &mut revisions.files),
        (TreeKind::Pillar, "pillarenv", &mut revisions.pillar),
    ];

    for (tree, key, named) in trees {
        let own = call.keywords.get(key).and_then(Value::as_str).unwrap_or("base");
        named.retain(|name, commit| {
            let held = state.environment(tree, name).into_iter();
            let mut usable = held.flat_map(|held| held.earlier.into_iter().chain([held.current]));
            name.as_str() == own || usable.any(|revision| revision.commit == *commit)
        });
    }

    Ok(Some(Planned { revisions, by_admin: plan.job.by_admin }))
}

/// Whether the token of `actor` does not cover the call as it stands.
pub(super) fn is_forbidden(
    state: &Tables,
    actor: Option<&Actor>,
    call: &Invocation,
    targets: &RoaringBitmap,
) -> bool {
    let Some(token) = actor.and_then(|actor| state.token(actor.token?)) else { return false };
    let names: Vec<_> = targets.iter().map(|number| state.name_of(Ordinal(number))).collect();
    token.record.grant.may_run(&token.record.name, call, names.iter().map(Option::as_ref)).is_err()
}

fn id_in(call: &Invocation) -> Result<PlanId, String> {
    match call.arguments.first().or(call.keywords.get("plan")) {
        Some(Value::String(text)) if call.arguments.len() + call.keywords.len() == 1 => {
            text.parse::<PlanId>().map_err(|error| error.to_string())
        }
        Some(_) | None => Err(format!(
            "{APPLY_PLAN} takes the id of a plan and nothing else: the plan has the arguments"
        )),
    }
}
