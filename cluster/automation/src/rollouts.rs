//! Turns an operator's request into the waves of a rollout, and starts it.
//!
//! The first wave is the test of the change, so it gets the minions that can show a problem: those
//! that the plan changes, and that are connected and not frozen.

use crate::context::Context;
use roaring::RoaringBitmap;
use saltern_api_types::changes::JobChanges;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::ProposeRequest;
use saltern_delivery::watch::{ViewError, changes};
use saltern_model::access::{Actor, ReadScope};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::environment::FileRevision;
use saltern_model::freeze::name_some;
use saltern_model::rollback::History;
use saltern_model::rollout::record::{RolloutExcerpt, Wave, removed_notice};
use saltern_model::rollout::view::RollbackTarget;
use saltern_model::rollout::{PREVIOUS, RolloutPreview, RolloutRequest, RolloutSpec};
use saltern_model::sealed_call::{seal_job_call, seal_url};
use saltern_store::Tables;
use saltern_store::command::{Applied, AutomationCommand, Command, CommandError, Reply};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::{JobId, LogIndex, MinionId, Ordinal, RequestId, Value, cast, sensitive};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A rollout that is ready to be started.
struct Draft {
    spec: RolloutSpec,
    waves: Vec<Wave>,
    notices: Vec<String>,
}

/// Returns the waves that `request` would have if `actor` started it now.
pub(crate) async fn preview(
    context: &Context,
    actor: Actor,
    request: RolloutRequest,
) -> Result<RolloutPreview, ApiError> {
    let Draft { spec, waves, notices } = draft(context, &actor, request).await?;
    let tables = context.tables();
    tables.check_rollout(&actor, &spec)?;

    let concurrency = cast::saturating::<u32>(spec.unfinished_max());
    let unplanned = waves.iter().fold(spec.minions, |rest, wave| rest - &wave.minions);
    let unplanned = unplanned & tables.accepted_ordinals();
    Ok(RolloutPreview {
        plan: spec.request.plan,
        budget: cast::saturating::<u32>(spec.budget),
        concurrency,
        waves: waves.iter().map(|wave| tables.sorted_names(&wave.minions)).collect(),
        unplanned: tables.sorted_names(&unplanned),
        back_to: spec.back_to,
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

    let Draft { spec, waves, .. } = draft(context, &actor, request).await?;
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

/// Computes the rollout that `request` asks for. The permissions of `actor` are not checked.
async fn draft(
    context: &Context,
    actor: &Actor,
    mut request: RolloutRequest,
) -> Result<Draft, ApiError> {
    request.check().map_err(|error| invalid(error.to_string()))?;
    let tables = context.tables();
    let mut revisions = context.jobs.revisions_of_plan(request.plan)?;
    let report = read_plan(context, actor, &request).await?;
    let (Some(plan), Some(report)) = (tables.job(&request.plan.jid)?, report) else {
        return Err(no_minions(&request));
    };

    // Stock minions would use up the failure budget in the last waves.
    if !tables.stock_minions_among(&plan.expected).is_empty() {
        return Err(invalid(format!(
            "plan {} includes stock minions, which do not support rollouts; make a plan for only \
             the native minions, which -G 'saltern_version:*' selects",
            request.plan.jid
        )));
    }

    // Checks and the rollback use the plan's pillar too. Newer grains must not select from it.
    revisions.chosen.get_or_insert(plan.job.opened);

    // A minion that returns later must not become part of a plan that has been reviewed without it.
    request.plan = report.plan.unwrap_or(request.plan);
    let connected = context.presence.all();
    let minions: Vec<(Ordinal, MinionId)> = (tables.accepted().into_iter())
        .filter(|(ordinal, _)| plan.expected.contains(ordinal.0))
        .collect();
    let ordered = order(&minions, &report, &connected, &tables.frozen());
    if ordered.is_empty() {
        return Err(no_minions(&request));
    }

    let count = ordered.len() as u64;
    let mut rest = ordered.iter().copied();
    let mut waves = Vec::new();
    for size in request.wave_sizes(count).map_err(|error| invalid(error.to_string()))? {
        let minions = rest.by_ref().take(cast::saturating::<usize>(size)).collect();
        waves.push(Wave { minions, ..Wave::default() });
    }

    // The starter's patterns apply to the plan's arguments, so they are sealed again.
    let keys = context.jobs.keys();
    let grant = context.jobs.grant_of(actor);
    let mut call = plan.job.invocation();
    sensitive::open(&mut call.arguments, &mut call.keywords, keys)?;
    seal_job_call(&mut call, &grant.argument_regexes(), keys)?;

    let mut sealed_url = None;
    if let Some(url) = &mut request.check_url
        && let Some(sealed) = seal_url(url, &grant, keys)?
    {
        *url = sealed.to_string();
        sealed_url = Some(sealed);
    }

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
        back_to: None,
        minions: plan.expected.clone(),
        excerpt: RolloutExcerpt::default(),
    }
    .with_excerpt();

    let mut notices = report.notices.clone();
    let removed = &spec.minions - tables.accepted_ordinals();
    notices.extend(removed_notice(&tables.sorted_names(&removed)));
    if let Some(name) = spec.request.back_to.clone() {
        let (environment, revision) = select_revision(tables, &spec, &name)?;
        if name == PREVIOUS {
            refuse_stopped_revision(tables, &spec, &environment, &revision)?;
        }
        notices.extend(pillar_notice(tables, &spec, &revision));
        let FileRevision { commit, subject, .. } = revision;
        spec.back_to = Some(RollbackTarget { environment, commit, subject });
    }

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
            "the concurrency is larger than the budget of {}, so up to {at_risk} minions can fail \
             before the rollout stops",
            spec.budget
        ));
    }
    Ok(Draft { spec, waves, notices })
}

/// Reads the returns of the plan in `request`, which may be many and large, on a worker thread.
async fn read_plan(
    context: &Context,
    actor: &Actor,
    request: &RolloutRequest,
) -> Result<Option<JobChanges>, ApiError> {
    let tables = Arc::clone(context.replica.tables());
    let presence = context.presence.clone();
    let plan = request.plan;
    let read = move || changes::changes(&tables, &presence, plan, &ReadScope::default());

    context.jobs.matching().run(&actor.name, read).await?.map_err(|error| match error {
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

    let mut planned: Vec<_> = minions.iter().filter(|(_, id)| !missing.contains(id)).collect();
    planned.sort_by_cached_key(|(ordinal, id)| {
        let is_unavailable = frozen.contains(ordinal.0) || !connected.contains(id);
        (is_unavailable, without_changes.contains(id), id.clone())
    });
    planned.into_iter().map(|(ordinal, _)| ordinal.0).collect()
}

/// Returns the plan's environment of the state tree, and the revision of it that `name` selects.
fn select_revision(
    tables: &Tables,
    spec: &RolloutSpec,
    name: &str,
) -> Result<(Environment, FileRevision), ApiError> {
    let named = spec.named(&["saltenv"]);
    let environment = named.get("saltenv").and_then(Value::as_str).unwrap_or("base");
    let environment = Environment::new(environment).map_err(|error| invalid(error.to_string()))?;
    let planned = spec.revisions.files.get(&environment).copied();

    let tree = TreeKind::Files;
    let record = tables.environment(tree, &environment);
    let mut usable: Vec<FileRevision> =
        record.iter().flat_map(|record| record.revisions()).cloned().collect();
    if name == PREVIOUS {
        // Revisions that were pushed after the plan had been made do not count.
        let newer = usable.iter().take_while(|revision| Some(revision.commit) != planned).count();
        usable.drain(..newer);
    }

    let history = History { tree, environment: &environment, revisions: &usable };
    let found = history.rollback_target(Some(name).filter(|name| *name != PREVIOUS));
    let found = found.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
    if Some(found.commit) == planned {
        return Err(invalid(format!(
            "the revision {name} has the same files as the plan, so going back to it would change \
             nothing; choose an earlier one from `saltern files log`"
        )));
    }

    let found = found.clone();
    Ok((environment, found))
}

/// Fails if the last rollout of `revision` to any minion of `spec` has stopped. When a fix follows
/// a broken change, the previous revision is that change, and a rollback would bring it back.
fn refuse_stopped_revision(
    tables: &Tables,
    spec: &RolloutSpec,
    environment: &Environment,
    revision: &FileRevision,
) -> Result<(), ApiError> {
    let newest_first = tables.rollouts(&ReadScope::default())?;
    let mut records = newest_first.iter().filter_map(|summary| tables.rollout_record(summary.id));
    let last = records.find(|earlier| {
        earlier.spec.revisions.files.get(environment) == Some(&revision.commit)
            && !earlier.spec.minions.is_disjoint(&spec.minions)
    });

    let Some(stopped) = last.filter(|earlier| earlier.stop.is_some()) else { return Ok(()) };
    Err(invalid(format!(
        "the previous revision is {}, whose rollout {} did not succeed, so it may be broken; give \
         --back-to a revision from `saltern files log` that is known to work",
        revision.commit.short(),
        stopped.spec.id
    )))
}

/// Returns a notice if the plan's pillar is newer than `target`, the revision to go back to. The
/// change may then be in the pillar, which a rollback keeps.
fn pillar_notice(tables: &Tables, spec: &RolloutSpec, target: &FileRevision) -> Option<String> {
    let (environment, _) = spec.revisions.pillar.iter().find(|(environment, commit)| {
        tables.environment(TreeKind::Pillar, environment).is_some_and(|record| {
            let used = record.revisions().find(|revision| revision.commit == **commit);
            !record.earlier.is_empty() && used.is_some_and(|used| used.version > target.version)
        })
    })?;
    Some(format!(
        "pillar/{environment} has changed since revision {}, and a rollback does not undo that",
        target.commit.short()
    ))
}

fn no_minions(request: &RolloutRequest) -> ApiError {
    let plan = request.plan;
    ApiError::new(
        ApiErrorCode::NoMatch,
        format!(
            "no accepted minion has returned for plan {plan}; make a new one with `saltern plan`"
        ),
    )
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ApiErrorCode::Invalid, message)
}
