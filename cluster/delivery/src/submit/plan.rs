//! The job that applies a plan. It runs with the plan's arguments and revisions, on the plan's
//! minions.
//!
//! **Invariant.** The plan's arguments are copied into the job. Permissions are therefore checked
//! against them, and a caller cannot change them.

use super::Jobs;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::rollback::History;
use saltern_store::Tables;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, AT_KEYWORD, PLAN, PlanId};
use saltern_wire::target::{Budget, Target};
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_ON_FAILURE_KEYWORD};
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal, Value, catalog};

/// The keywords that do not change what a plan does, so the caller who applies it may choose them.
const CALLERS_KEYWORDS: [&str; 3] = ["time_limit", CONFIRM_KEYWORD, UNDO_ON_FAILURE_KEYWORD];

/// The properties, other than arguments, that a `state.apply_plan` job inherits from its plan (the
/// earlier dry run that it applies).
pub(super) struct PlanProperties {
    jid: JobId,
    /// The time at which the plan was made.
    opened: LogicalTime,
    /// The target for which the plan was made.
    pub target: Target,
    pub revisions: Revisions,
    /// Whether an admin made the plan. An operator's `pillar=` argument does not become trusted
    /// just because an admin applies the plan.
    pub by_admin: bool,
    /// The ordinals of the plan's minions whose keys have been deleted or rejected since.
    removed: RoaringBitmap,
}

impl Jobs {
    /// Returns the revisions that a job would use if it applied the plan `id` now.
    ///
    /// Fails with `NotFound` if the plan does not exist.
    pub fn revisions_of_plan(&self, id: PlanId) -> Result<Revisions, ApiError> {
        let arguments = vec![id.to_string().into()];
        let mut call = Invocation { function: APPLY_PLAN.into(), arguments, keywords: Map::new() };
        let tables = self.replica.tables();
        let planned = fill_in_from_plan(tables, &mut call, &mut RoaringBitmap::new())?;
        Ok(planned.map(|planned| planned.revisions).unwrap_or_default())
    }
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

    let chosen = CALLERS_KEYWORDS.map(|name| call.keywords.shift_remove_entry(name));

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
    call.keywords.extend(chosen.into_iter().flatten());
    let removed = &plan.expected - tables.accepted_ordinals();
    *targets &= plan.expected;

    // The plan pins one Git commit for each environment. A commit is usable while the cluster
    // stores it as a staged, current or earlier revision.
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
            let is_usable = tables
                .environment(tree, name)
                .is_some_and(|stored| stored.revisions().any(|usable| usable.commit == *commit));
            name.as_str() == own_environment || is_usable
        });
    }

    // A source may have become stale since the plan was made.
    let mut stale = tables.revisions().stale;
    stale.retain(|problem| !revisions.stale.contains(problem));
    revisions.stale.extend(stale);

    Ok(Some(PlanProperties {
        jid,
        opened: plan.opened,
        target: plan.job.target,
        revisions,
        by_admin: plan.job.by_admin,
        removed,
    }))
}

/// Returns the ids of the minions of `plan` that `target` asks for, but that the job `call` cannot
/// reach, because their keys have been deleted, rejected or accepted again. Omits the minions on
/// which `actor` may not make the call.
///
/// A minion's grains and pillar are gone with its key. Only a target that excludes the minion by
/// its id therefore counts as leaving it out on purpose.
pub(super) fn removed_minions(
    tables: &Tables,
    actor: Option<&Actor>,
    call: &Invocation,
    plan: &PlanProperties,
    target: &Target,
) -> Vec<MinionId> {
    if plan.removed.is_empty() {
        return Vec::new();
    }

    let matcher = target.matcher(&tables.nodegroups(), &mut Budget::quick()).ok();
    let matcher = matcher.filter(|matcher| !matcher.needs_grains());
    let is_wanted = |id: &MinionId| {
        matcher.as_ref().is_none_or(|matcher| {
            matcher.matches(id, &Map::new(), &mut Budget::quick()).unwrap_or(true)
        })
    };

    let is_allowed = |number: &u32| {
        let minion: RoaringBitmap = std::iter::once(*number).collect();
        !is_forbidden(tables, actor, call, &minion)
    };
    let allowed: RoaringBitmap = plan.removed.iter().filter(is_allowed).collect();
    tables.sorted_names(&allowed).into_iter().filter(is_wanted).collect()
}

/// Returns the environment of a `state.plan` call, with the commit of the state tree that its
/// argument `at` selects. Returns `None` for any other call.
///
/// Fails with `Invalid` if the arguments are malformed, and with `NotFound` unless `at` selects
/// exactly one usable revision.
pub(super) fn selected_revision(
    tables: &Tables,
    call: &Invocation,
) -> Result<Option<(Environment, ObjectId)>, ApiError> {
    if call.function != PLAN {
        return Ok(None);
    }

    // Only keywords are read here, so a positional `saltenv` or `at` would go unnoticed.
    let at = call.keywords.get(AT_KEYWORD);
    let position = |name: &str| {
        let parameters = catalog::parameters_of(PLAN).unwrap_or_default();
        parameters.iter().position(|parameter| parameter.name == name).unwrap_or(usize::MAX)
    };
    if call.arguments.len() > position(if at.is_some() { "saltenv" } else { AT_KEYWORD }) {
        let message = "a plan at an earlier revision has too many positional arguments; pass \
                       at= and saltenv= as keywords";
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    let Some(at) = at else { return Ok(None) };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let name = call.keywords.get("saltenv").filter(|name| !name.is_null());
    let environment = Environment::new(name.map_or_else(|| "base".into(), text))
        .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;

    let tree = TreeKind::Files;
    let record = tables.environment(tree, &environment);
    let usable: Vec<_> = record.iter().flat_map(|record| record.revisions()).cloned().collect();
    let commit = History { tree, environment: &environment, revisions: &usable }
        .find(&text(at))
        .map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?
        .commit;

    Ok(Some((environment, commit)))
}

/// Returns the error for a target that matches the minions `matched`, none of which is in `plan`.
///
/// A plan lists its minions by ordinal, and a key that is accepted again gets a new ordinal. A
/// minion can therefore be missing from a plan that shows its name.
pub(super) fn not_in_plan(
    tables: &Tables,
    plan: &PlanProperties,
    matched: &RoaringBitmap,
) -> ApiError {
    let jid = plan.jid;
    let accepted_later = matched
        .iter()
        .filter_map(|number| tables.key(&tables.name_of(Ordinal(number))?))
        .find(|key| key.decided.is_some_and(|decided| decided > plan.opened));
    let Some(key) = accepted_later else {
        let message = format!(
            "plan {jid} includes none of the minions that match the target; make a new plan for \
             them with `saltern plan`"
        );
        return ApiError::new(ApiErrorCode::NoMatch, message);
    };

    let message = format!(
        "plan {jid} does not apply to {}, because its key was accepted after the plan was made (a \
         minion whose key is deleted and accepted again counts as a new minion); make a new plan \
         with `saltern plan`",
        key.minion
    );
    ApiError::new(ApiErrorCode::Conflict, message)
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
    let call = DescribedCall::look_up(call);
    token.record.grant.may_run(&token.record.name, &call, names.iter().map(Option::as_ref)).is_err()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::submit::NO_MATCH;
    use saltern_api_types::SubmitJobRequest;
    use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
    use saltern_store::command::KeyCommand;
    use saltern_wire::RequestId;
    use saltern_wire::crypto::Identity;
    use std::sync::Arc;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn applying_a_plan_to_minions_outside_it_reports_the_reason() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let jobs = Jobs::signing_with(consensus.replica(), CLUSTER, Arc::new(master_key(1)));
        let submit = async |number: u8, target: &str, function: &str, arguments: Vec<Value>| {
            let submission = SubmitJobRequest {
                target: Target::glob(target),
                function: function.into(),
                arguments,
                keywords: Map::new(),
                ttl_ms: None,
                batch: None,
                subset: None,
                raw_arguments: Vec::new(),
                follow: false,
                returners: Vec::new(),
            };
            jobs.submit(submission, "root", RequestId::from_bytes([number; 16])).await
        };

        let web = MinionId::new("web-2").expect("an id");
        let web_key = Identity::from_seed([1; 32]);
        consensus.enrol(&web, &web_key);
        consensus.enrol(&MinionId::new("db-1").expect("an id"), &Identity::from_seed([2; 32]));
        let plan = submit(1, "web-2", PLAN, Vec::new()).await.expect("a plan").0.jid;
        let wide_plan = submit(3, "*", PLAN, Vec::new()).await.expect("a plan").0.jid;

        // A job for all of the plan's minions has the plan's target.
        let applied = submit(6, "*", APPLY_PLAN, vec![plan.to_string().into()]).await;
        let jid = applied.expect("a job").0.jid;
        let replica = consensus.replica();
        let job = replica.tables().job(&jid).expect("readable").expect("stored").job;
        assert_eq!(job.target, Target::glob("web-2"));

        // Delete the planned minion's key, and accept it again.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let delete = |keys| KeyCommand::Delete { keys, by: "root".into(), whole_minions: true };
        consensus.decide(delete, &web, &web_key).expect("deleted");
        consensus.enrol(&web, &web_key);

        for (target, code, reason) in [
            ("web-2", ApiErrorCode::Conflict, "its key was accepted after the plan was made"),
            ("db-1", ApiErrorCode::NoMatch, "includes none of the minions that match the target"),
            ("nobody", ApiErrorCode::NoMatch, NO_MATCH),
        ] {
            let applied = submit(2, target, APPLY_PLAN, vec![plan.to_string().into()]).await;
            let failure = applied.expect_err(target);
            assert!(failure.code == code && failure.message.contains(reason), "{failure:?}");
        }

        // A plan that still has other minions names the lost one, unless the target excludes it.
        for (number, target, expected) in [(4, "*", vec![web]), (5, "db-*", Vec::new())] {
            let applied = submit(number, target, APPLY_PLAN, vec![wide_plan.to_string().into()]);
            let unmatched = applied.await.expect(target).0.unmatched;
            assert!(unmatched.iter().all(|one| one.reason.contains("make a new plan")));
            assert_eq!(unmatched.into_iter().map(|one| one.minion).collect::<Vec<_>>(), expected);
        }
    }
}
