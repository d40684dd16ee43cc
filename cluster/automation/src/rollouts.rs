//! Turns the request of an operator or a runner into the waves of a rollout, and starts it.
//!
//! The first wave is the test of the change, so it gets the minions that can show a problem: those
//! that the plan changes, and that are connected and not frozen.

use crate::context::Context;
use crate::rollback;
use roaring::RoaringBitmap;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::ProposeRequest;
use saltern_delivery::watch::{ViewError, changes};
use saltern_model::access::{Actor, Grant};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::workflow::Starter;
use saltern_model::freeze::name_some;
use saltern_model::rollout::record::{
    RolloutExcerpt, Wave, left_out_masters_notice, removed_notice,
};
use saltern_model::rollout::{RolloutPreview, RolloutRequest, RolloutSpec};
use saltern_model::sealed_call::{seal_job_call, seal_url};
use saltern_store::Tables;
use saltern_store::command::{Applied, AutomationCommand, Command, CommandError, Reply};
use saltern_wire::job::Job;
use saltern_wire::master::{Role, majority};
use saltern_wire::patch::{PATCHED, is_patch};
use saltern_wire::plan::PlanId;
use saltern_wire::state_call::is_undo;
use saltern_wire::undo::ATTACHED_GRAIN;
use saltern_wire::{JobId, LogIndex, MinionId, Ordinal, RequestId, cast, sensitive};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A rollout that is ready to be started.
pub(crate) struct Draft {
    pub(crate) spec: RolloutSpec,
    pub(crate) waves: Vec<Wave>,
    pub(crate) notices: Vec<String>,
}

/// Returns the waves that `request` would have if `actor` started it now.
pub(crate) async fn preview(
    context: &Context,
    actor: Actor,
    request: RolloutRequest,
) -> Result<RolloutPreview, ApiError> {
    let Draft { spec, waves, mut notices } = draft_for_operator(context, &actor, request).await?;
    let tables = context.tables();
    tables.check_rollout(&Starter::Operator(actor.clone()), &spec)?;
    notices.extend(tables.guard_notices(&spec));
    let promotion = tables.promotion_of(&actor, &spec);
    notices.extend(promotion.map(|promotion| promotion.forecast_text()));

    let concurrency = cast::saturating::<u32>(spec.unfinished_max());
    let steps = spec.back_to.iter();
    let back_to =
        steps.map(|step| step.to_target(tables.sorted_names(&step.minions), None)).collect();
    let unplanned = waves.iter().fold(spec.minions, |rest, wave| rest - &wave.minions);
    let unplanned = (unplanned - &spec.master_hosts) & tables.accepted_ordinals();
    Ok(RolloutPreview {
        plan: spec.request.plan,
        budget: cast::saturating::<u32>(spec.budget),
        concurrency,
        confirm_within_ms: spec.request.confirm_within_ms,
        undo_on_failure: spec.request.undo_on_failure,
        waves: waves.iter().map(|wave| tables.sorted_names(&wave.minions)).collect(),
        unplanned: tables.sorted_names(&unplanned),
        back_to,
        notices,
    })
}

/// Starts a rollout on behalf of `actor`, once for each request `id`.
pub(crate) async fn start(
    context: &Context,
    actor: Actor,
    request: RolloutRequest,
    id: RequestId,
) -> Result<(JobId, LogIndex), ApiError> {
    if let Some((revision, applied)) = context.tables().stored_reply(id)? {
        return Ok((started_id(applied)?, revision));
    }

    let Draft { spec, waves, .. } = draft_for_operator(context, &actor, request).await?;
    let command = AutomationCommand::StartRollout { spec: Box::new(spec), waves };
    let proposal =
        ProposeRequest::control(Command::Automation(command)).with_id(id).on_behalf_of(actor);
    let committed = context.replica.propose(proposal).await?;
    Ok((started_id(committed.applied)?, committed.revision))
}

/// Returns the id of the rollout whose start has been `applied`.
fn started_id(applied: Applied) -> Result<JobId, ApiError> {
    let Reply::Runner(ActionOutcome::Started(id)) = applied? else {
        return Err(CommandError::RequestIdReused.into());
    };
    Ok(id)
}

/// Computes the rollout of a plan that `actor` has reviewed. The caller checks the permissions for
/// the result.
///
/// Fails as [`draft`] does, but with `Forbidden` if `actor` may not read all minions of the plan.
async fn draft_for_operator(
    context: &Context,
    actor: &Actor,
    request: RolloutRequest,
) -> Result<Draft, ApiError> {
    let starter = Starter::Operator(actor.clone());
    let grant = context.jobs.grant_of(actor);
    let plan = request.plan.jid;
    let tables = context.tables();
    let planned = tables.job(&plan)?.map(|record| tables.sorted_names(&record.expected));

    let drafted = draft(context, &starter, &grant, request, &BTreeSet::new()).await;

    // An error can name the plan's minions, states and files. A draft goes on to the state machine,
    // which refuses and audits it.
    let scope = grant.read_scope();
    if drafted.is_err() && !planned.unwrap_or_default().iter().all(|id| scope.contains(id)) {
        let message = format!(
            "{} is not allowed to read all minions of plan {plan}; make a plan for fewer minions, \
             or ask an admin for wider targets",
            actor.name
        );
        return Err(ApiError::new(ApiErrorCode::Forbidden, message));
    }
    drafted
}

/// Computes the rollout that `request` asks for. The `excluded` minions join no wave, and their
/// results are ignored. `grant` has the permissions of `starter`, which are not checked here.
pub(crate) async fn draft(
    context: &Context,
    starter: &Starter,
    grant: &Grant,
    mut request: RolloutRequest,
    excluded: &BTreeSet<MinionId>,
) -> Result<Draft, ApiError> {
    request.check().map_err(|error| invalid(error.to_string()))?;
    let tables = context.tables();
    let mut revisions = context.jobs.revisions_of_plan(request.plan)?;
    let who = starter.subject();
    let report = read_plan(context, &who, request.plan).await?;
    let (Some(plan), Some(mut report)) = (tables.job(&request.plan.jid)?, report) else {
        return Err(no_minions(&request));
    };

    refuse_undo(&plan.job)?;

    // One broken host must not keep an update from the others.
    let mut excluded = excluded.clone();
    if report.is_patch {
        excluded.extend(without_usable_plan(tables, &report).into_iter().cloned());
        request.no_rollback = true;
    }

    let targeted: BTreeSet<MinionId> = tables.sorted_names(&plan.expected).into_iter().collect();
    report.retain_minions(&(&targeted - &excluded));

    let accepted = &plan.expected & tables.accepted_ordinals();
    let stock = tables.stock_minions_among(&accepted);
    check_stock_minions(&request, &report, &tables.sorted_names(&accepted), &stock)?;

    refuse_faulty_states(&report)?;

    // The checks use the plan's pillar too. Newer grains must not select from it.
    revisions.chosen.get_or_insert(plan.job.opened);

    // A minion that returns later must not become part of a plan that has been reviewed without it.
    request.plan = report.plan.unwrap_or(request.plan);
    let connected = context.presence.all();
    let minions: Vec<(Ordinal, MinionId)> = (tables.accepted().into_iter())
        .filter(|(ordinal, id)| plan.expected.contains(ordinal.0) && !excluded.contains(id))
        .collect();
    let mut ordered = order(&minions, &report, &connected, &tables.frozen_for_rollout_of(starter));
    if ordered.is_empty() {
        return Err(no_minions(&request));
    }

    let (master_hosts, master_notice) =
        place_master_hosts(context, &plan.job, &report, &mut ordered)?;
    let up_to_date = remove_up_to_date(tables, grant, &report, &mut ordered);

    let count = ordered.len() as u64;
    let mut rest = ordered.iter().copied();
    let mut waves = Vec::new();
    for size in request.wave_sizes(count).map_err(|error| invalid(error.to_string()))? {
        let minions = rest.by_ref().take(cast::saturating::<usize>(size)).collect();
        waves.push(Wave { minions, ..Wave::default() });
    }

    // The starter's patterns apply to the plan's arguments, so they are sealed again.
    let keys = context.jobs.keys();
    let mut call = plan.job.invocation();
    sensitive::open(&mut call.arguments, &mut call.keywords, keys)?;
    seal_job_call(&mut call, &grant.argument_regexes(), keys)?;

    let mut sealed_url = None;
    if let Some(url) = &mut request.check_url
        && let Some(sealed) = seal_url(url, grant, keys)?
    {
        *url = sealed.to_string();
        sealed_url = Some(sealed);
    }

    let unguarded = find_unguarded(context, &who, &request, minions).await?;
    let mut spec = RolloutSpec {
        id: context.jobs.new_jid(),
        budget: request.budget.slot_count(count),
        concurrency: request.concurrency.map(|size| size.slot_count(count)),
        request,
        sealed_url,
        target: plan.job.target,
        arguments: call.arguments,
        keywords: call.keywords,
        revisions,
        by_admin: plan.job.by_admin,
        back_to: Vec::new(),
        minions: &plan.expected - &up_to_date,
        unguarded: unguarded - &up_to_date,
        master_hosts,
        earlier_runs: Vec::new(),
        excerpt: RolloutExcerpt::default(),
    }
    .with_excerpt();

    let mut notices = report.notices.clone();
    notices.extend(master_notice);
    let removed = &spec.minions - tables.accepted_ordinals();
    notices.extend(removed_notice(&tables.sorted_names(&removed)));
    let rollback = rollback::draft(context, &who, grant, &spec, ordered.clone()).await?;
    spec.back_to = rollback.steps;
    spec.earlier_runs = rollback.earlier_runs;
    notices.extend(rollback.notices);

    let planned = tables.sorted_names(&ordered.into_iter().collect());
    let offline: Vec<&MinionId> = planned.iter().filter(|id| !connected.contains(*id)).collect();
    if !offline.is_empty() {
        let offline = name_some(&offline);
        notices
            .push(format!("offline now, and skipped if they still are at their turn: {offline}"));
    }
    let broken: Vec<&MinionId> = report.errors.values().flatten().collect();
    if !broken.is_empty() {
        let broken = name_some(&broken);
        notices
            .push(format!("the plan has failed on {broken}, so the rollout will fail there too"));
    }
    if spec.budget >= count && count > 1 {
        notices.push(format!(
            "the budget of {} lets all {count} minions fail, so it does not limit the rollout",
            spec.budget
        ));
    }
    let at_risk = spec.at_risk_max().min(count);
    if at_risk > spec.budget {
        notices.push(format!(
            "the batch is larger than the budget of {}, so up to {at_risk} minions can fail \
             before the rollout stops",
            spec.budget
        ));
    }
    Ok(Draft { spec, waves, notices })
}

/// Returns the minions whose part of the plan `report` would fail a rollout, or have it refused.
/// That includes a native minion that claims to be a stock one.
pub(crate) fn without_usable_plan<'a>(
    tables: &Tables,
    report: &'a JobChanges,
) -> BTreeSet<&'a MinionId> {
    let is_stock = |id| tables.ordinal_of(id).is_some_and(|ordinal| tables.is_stock(ordinal));
    let mut minions = report.failed_minions();
    minions.extend(report.faulty.values().flatten());
    minions.extend(&report.dry_run_only);
    minions.extend(report.stock.iter().filter(|id| !is_stock(*id)));
    minions
}

/// Returns the stock minions in the plan `report` for whose health checks [`check_stock_minions`]
/// would refuse `request`.
pub(crate) fn uncheckable_stock_minions<'a>(
    tables: &Tables,
    request: &RolloutRequest,
    report: &'a JobChanges,
) -> BTreeSet<&'a MinionId> {
    let mut minions: BTreeSet<&MinionId> = report.unsupported_checks.values().flatten().collect();
    if request.healthy_for_ms > 0 {
        minions.extend(&report.stock);
    }

    minions.retain(|id| tables.ordinal_of(id).is_some_and(|ordinal| tables.is_stock(ordinal)));
    minions
}

/// Removes the hosts with neither updates nor a reboot from `ordered`, if `report` is a patch plan
/// that changes any other of them. A wave of such hosts would test nothing. Returns their ordinals.
fn remove_up_to_date(
    tables: &Tables,
    grant: &Grant,
    report: &JobChanges,
    ordered: &mut Vec<u32>,
) -> RoaringBitmap {
    // The notices cover all hosts, so an unreadable one must stay to have the rollout refused.
    let scope = grant.read_scope();
    let unchanged = report.unchanged.iter().filter(|id| scope.contains(id));
    let unchanged = unchanged.filter_map(|id| tables.ordinal_of(id));
    let unchanged: RoaringBitmap = unchanged.map(|ordinal| ordinal.0).collect();
    if !report.is_patch || ordered.iter().all(|minion| unchanged.contains(*minion)) {
        return RoaringBitmap::new();
    }

    ordered.retain(|minion| !unchanged.contains(*minion));
    unchanged
}

/// Moves the minions that run masters to the end of `ordered`, if `plan` is a patch plan that
/// changes them. Removes them if the cluster is too small to lose a voter. Returns their ordinals,
/// and a notice.
///
/// Fails if that leaves no minion. Any minion can claim to run a master, so the claim must not keep
/// the others from being patched.
fn place_master_hosts(
    context: &Context,
    plan: &Job,
    report: &JobChanges,
    ordered: &mut Vec<u32>,
) -> Result<(RoaringBitmap, Option<String>), ApiError> {
    let tables = context.tables();
    let changed = report.changed_minions();
    let claimed = report.master_hosts.iter().filter(|id| changed.contains(id));
    let claimed = claimed.filter_map(|id| tables.ordinal_of(id));
    let claimed: RoaringBitmap = claimed.map(|ordinal| ordinal.0).collect();
    let hosts = claimed & ordered.iter().collect::<RoaringBitmap>();
    if hosts.is_empty() || !is_patch(&plan.function, &plan.keywords) {
        return Ok((RoaringBitmap::new(), None));
    }

    let names = tables.sorted_names(&hosts);
    let masters = tables.decoded_master_list().map(|list| list.masters).unwrap_or_default();
    let voters = masters.iter().filter(|master| master.role == Role::Voter).count();
    if voters > majority(voters) {
        ordered.sort_by_key(|minion| hosts.contains(*minion));
        let notice = format!(
            "the hosts that run masters go last, one at a time, and only while the cluster can \
             lose a voter: {}",
            name_some(&names)
        );
        return Ok((hosts, Some(notice)));
    }

    ordered.retain(|minion| !hosts.contains(*minion));
    let notice = left_out_masters_notice(&names);
    if ordered.is_empty() { Err(invalid(notice)) } else { Ok((hosts, Some(notice))) }
}

/// Fails if `plan` is that of an undo, which has neither health checks nor revisions to go back to.
fn refuse_undo(plan: &Job) -> Result<(), ApiError> {
    if !is_undo(&plan.function, &plan.keywords) {
        return Ok(());
    }

    Err(invalid(format!(
        "plan {} is an undo, which cannot be rolled out; apply it with --batch instead of --waves",
        plan.jid
    )))
}

/// Returns the ordinals of those `minions` that lack the guard which `request` asks for. Their
/// grains are read on a worker thread.
async fn find_unguarded(
    context: &Context,
    who: &str,
    request: &RolloutRequest,
    minions: Vec<(Ordinal, MinionId)>,
) -> Result<RoaringBitmap, ApiError> {
    if !request.is_guarded() {
        return Ok(RoaringBitmap::new());
    }

    let tables = Arc::clone(context.replica.tables());
    let read = move || -> Result<RoaringBitmap, ApiError> {
        let mut unguarded = RoaringBitmap::new();
        for (ordinal, id) in minions {
            let grains = tables.facts(&id)?.map(|record| record.facts).unwrap_or_default();
            let is_attached = grains.get(ATTACHED_GRAIN).is_some_and(|value| *value == true);
            if is_attached || tables.is_stock(ordinal) {
                unguarded.insert(ordinal.0);
            }
        }
        Ok(unguarded)
    };
    context.jobs.matching().run(who, read).await?
}

/// Fails if the plan `report` has a state that cannot succeed. Its minions would apply their other
/// states, and then fail the rollout.
fn refuse_faulty_states(report: &JobChanges) -> Result<(), ApiError> {
    if report.faulty.is_empty() {
        return Ok(());
    }

    let minions: BTreeSet<&MinionId> = report.faulty.values().flatten().collect();
    Err(invalid(format!(
        "plan {} has states that cannot succeed on {}: {}; fix or exclude them, and plan again",
        report.jid,
        name_some(&Vec::from_iter(minions)),
        name_some(&Vec::from_iter(report.faulty.keys())),
    )))
}

/// Fails if the rollout would fail on minions of the plan `report` because they are or were stock
/// minions. `accepted` has the plan's minions that still have keys, and `stock` those of them that
/// run Salt now.
fn check_stock_minions(
    request: &RolloutRequest,
    report: &JobChanges,
    accepted: &[MinionId],
    stock: &[MinionId],
) -> Result<(), ApiError> {
    const ONLY_NATIVE: &str = "plan for only the native minions with -G 'saltern_version:*'";

    let was_stock: BTreeSet<&MinionId> = report.stock.iter().collect();
    let is_stock: BTreeSet<&MinionId> = stock.iter().collect();
    let mut planned = report.changed_minions();
    planned.extend(&report.unchanged);
    let has_switched =
        |id: &&MinionId| planned.contains(id) && was_stock.contains(id) != is_stock.contains(id);
    let switched: Vec<&MinionId> = accepted.iter().filter(has_switched).collect();
    if !switched.is_empty() {
        return Err(invalid(format!(
            "hosts have been adopted or given back since the plan was made: {}; make a new plan",
            name_some(&switched)
        )));
    }

    if !report.unsupported_checks.is_empty() {
        let minions: BTreeSet<&MinionId> = report.unsupported_checks.values().flatten().collect();
        return Err(invalid(format!(
            "stock minions cannot run the health checks in {}: {}; adopt those hosts, turn the \
             checks into states, or {ONLY_NATIVE}",
            name_some(&Vec::from_iter(report.unsupported_checks.keys())),
            name_some(&Vec::from_iter(minions))
        )));
    }
    if request.healthy_for_ms > 0 && !report.stock.is_empty() {
        return Err(invalid(format!(
            "stock minions do not support --healthy-for: {}; use --soak, or {ONLY_NATIVE}",
            name_some(&report.stock)
        )));
    }
    Ok(())
}

/// Reads the returns of `plan`, which may be many and large, on a worker thread of `who`.
pub(crate) async fn read_plan(
    context: &Context,
    who: &str,
    plan: PlanId,
) -> Result<Option<JobChanges>, ApiError> {
    let tables = Arc::clone(context.replica.tables());
    let presence = context.presence.clone();
    let read = move || changes::brief_changes(&tables, &presence, plan);

    context.jobs.matching().run(who, read).await?.map_err(|error| match error {
        ViewError::Store(error) => error.into(),
        large @ ViewError::Large { .. } => invalid(large.to_string()),
    })
}

/// Returns the ordinals of those `minions` that are in the plan `report`, in the order in which
/// they join the waves.
fn order(
    minions: &[(Ordinal, MinionId)],
    report: &JobChanges,
    connected: &BTreeSet<MinionId>,
    frozen: &RoaringBitmap,
) -> Vec<u32> {
    let missing: BTreeSet<&MinionId> = report.missing.iter().map(|one| &one.minion).collect();
    let without_changes: BTreeSet<&MinionId> =
        report.unchanged.iter().chain(report.errors.values().flatten()).collect();

    // A host that a patch run only reboots tests no package.
    let updates = report.changes.iter().filter(|change| change.state.function == PATCHED);
    let updated: BTreeSet<&MinionId> = updates.flat_map(|change| &change.minions).collect();

    let mut planned: Vec<_> = minions.iter().filter(|(_, id)| !missing.contains(id)).collect();
    planned.sort_by_cached_key(|(ordinal, id)| {
        let is_unavailable = frozen.contains(ordinal.0) || !connected.contains(id);
        (is_unavailable, without_changes.contains(id), !updated.contains(id), id.clone())
    });
    planned.into_iter().map(|(ordinal, _)| ordinal.0).collect()
}

fn no_minions(request: &RolloutRequest) -> ApiError {
    let plan = request.plan;
    ApiError::new(
        ApiErrorCode::NoMatch,
        format!(
            "no accepted minion has a usable result for plan {plan}; make a new one with \
             `saltern plan`"
        ),
    )
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message)
}
