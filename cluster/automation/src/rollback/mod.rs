//! Works out where the minions of a rollout go back to if it fails (ADR 128).
//!
//! This module reads the tables, and says what a rollback cannot take back. [`steps`] decides, and
//! [`earlier`] keeps the runs of a rollout that has stopped from counting as good.

mod earlier;
mod steps;

use crate::context::Context;
use earlier::StoppedRollout;
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::{Grant, ReadScope};
use saltern_model::environment::FileRevision;
use saltern_model::freeze::name_some;
use saltern_model::rollback::History;
use saltern_model::rollout::record::{EarlierRuns, HostRun, RollbackStep};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{ROLLBACK_STEPS_MAX, RolloutSpec, RolloutStatus};
use saltern_model::staging::StagedRevision;
use saltern_store::{StoreError, Tables};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::last_good::{DatedRevision, GoodRun};
use saltern_wire::plan::name_set;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use steps::{Change, Commits, Gap, HOST_STEPS_MAX, Host, Rollback};

/// The maximum length of the name of an SLS in a minion's plan, in bytes. The minion chooses it.
const SLS_NAME_BYTES_MAX: usize = 255;

/// The rollback of a rollout that is ready to be started.
#[derive(Default)]
pub(crate) struct RollbackDraft {
    pub steps: Vec<RollbackStep>,
    /// The good runs that the rollout will replace.
    pub earlier_runs: Vec<EarlierRuns>,
    /// The sentences about the parts of the change that the steps do not take back.
    pub notices: Vec<String>,
}

/// Computes the rollback of `spec` if `who` starts it. `minions` has the ordinals of its minions
/// in the order of the waves. With `no_rollback`, only `earlier_runs` is filled in.
///
/// Fails if the request names a revision that cannot be selected, or if the tables cannot be read.
pub(crate) async fn draft(
    context: &Context,
    who: &str,
    grant: &Grant,
    spec: &RolloutSpec,
    minions: Vec<u32>,
) -> Result<RollbackDraft, ApiError> {
    if spec.is_patch() {
        if spec.request.back_to.is_some() {
            let message = "packages have no revision to go back to; remove --back-to";
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }
        return Ok(RollbackDraft::default());
    }

    let tables = context.tables();
    let saltenv = saltenv_of(spec)?;
    let environment = saltenv.clone().unwrap_or_else(Environment::base);
    let back_to = match &spec.request.back_to {
        Some(name) => Some(select_revision(tables, spec, environment, name)?),
        None => None,
    };
    let change = Change {
        revisions: spec.revisions.clone(),
        mods: mods_of(spec),
        saltenv,
        back_to,
        periods: tables.current_periods(),
        stopped: stopped_rollouts(tables)?,
    };

    // The returns of the plan may be many and large, so a worker thread reads them one by one.
    let shared = Arc::clone(context.replica.tables());
    let plan = spec.request.plan.jid;
    let compute = move || -> Result<Rollback, StoreError> {
        let mut rollback = Rollback::default();
        for minion in minions {
            let ordinal = Ordinal(minion);
            let key = shared.name_of(ordinal).and_then(|id| shared.key(&id));
            let returned = shared.return_of(&plan, ordinal)?;
            let host = Host {
                ordinal: minion,
                accepted: key.and_then(|key| key.decided).unwrap_or(LogicalTime::ZERO),
                planned: returned.map(|record| sls_in(&record.outcome.value)).unwrap_or_default(),
                runs: shared.last_good(ordinal)?.runs.iter().map(run_of).collect(),
            };
            rollback.add(&change, &host);
        }
        rollback.share_steps();

        let without_grains = minions_without_former_grains(&shared, &rollback.steps)?;
        if !without_grains.is_empty() {
            rollback.gaps.insert(Gap::GrainsUnknown, without_grains);
        }
        Ok(rollback)
    };
    let mut rollback = context.jobs.matching().run(who, compute).await??;
    let earlier_runs = rollback.replaced.take_groups();
    if spec.request.no_rollback {
        return Ok(RollbackDraft { earlier_runs, ..RollbackDraft::default() });
    }

    for staged in tables.staged_among(&spec.revisions) {
        if let Some(current) = tables.current_revisions(staged.tree).get(&staged.environment) {
            replace_staged(&mut rollback.steps, &staged, *current);
        }
    }

    // Tests can switch on this deliberate bug to prove that they detect it.
    if planted::is(Planted::RollbackKeepsNewPillar) {
        for step in &mut rollback.steps {
            step.pillar.clone_from(&spec.revisions.pillar);
        }
    }

    // With --back-to, a missing permission refuses the start instead.
    if spec.request.back_to.is_none() {
        let denied = denied_minions(tables, grant, who, spec, &rollback.steps);
        rollback.leave_out(&denied, Gap::Denied);
    }

    let mut notices = Vec::new();
    for (gap, minions) in &rollback.gaps {
        let names = name_some(&tables.sorted_names(minions));
        notices.push(describe_gap(*gap, &names, &rollback.new_sls));
    }
    if !rollback.steps.is_empty() {
        notices.extend(pillar_notices(context, spec, &rollback.steps).await);
    }
    Ok(RollbackDraft { steps: rollback.steps, earlier_runs, notices })
}

/// Gives the commit `current` to each of `steps` that would keep the plan's revision `staged`. A
/// step keeps the plan's revision of an environment for which the good run has none.
fn replace_staged(steps: &mut [RollbackStep], staged: &StagedRevision, current: ObjectId) {
    let name = &staged.environment;
    for step in steps {
        if staged.tree == TreeKind::Files {
            step.files.entry(name.clone()).or_insert(current);
        } else if step.pillar.get(name) == Some(&staged.commit) {
            step.pillar.insert(name.clone(), current);
        }
    }
}

/// Returns the SLS that the plan of `spec` names. The set is empty for a highstate.
fn mods_of(spec: &RolloutSpec) -> BTreeSet<String> {
    spec.named(&["mods"]).get("mods").map(name_set).unwrap_or_default()
}

/// Returns the `saltenv` of the plan of `spec`, if it has one. Fails if that name is invalid.
fn saltenv_of(spec: &RolloutSpec) -> Result<Option<Environment>, ApiError> {
    let named = spec.named(&["saltenv"]);
    let saltenv = named.get("saltenv").and_then(Value::as_str).map(Environment::new).transpose();
    saltenv.map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))
}

/// Returns `environment` with the commit of its revision `name`.
///
/// Fails if there is no such revision, if it is the plan's, or if it has only been staged.
fn select_revision(
    tables: &Tables,
    spec: &RolloutSpec,
    environment: Environment,
    name: &str,
) -> Result<(Environment, ObjectId), ApiError> {
    let tree = TreeKind::Files;
    let record = tables.environment(tree, &environment);
    let usable: Vec<FileRevision> =
        record.iter().flat_map(|record| record.revisions()).cloned().collect();

    let found = History { tree, environment: &environment, revisions: &usable }.find(name);
    let found = found.map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
    let commit = found.commit;
    if spec.revisions.files.get(&environment) == Some(&commit) {
        let message = format!(
            "the revision {name} has the same files as the plan, so going back to it would change \
             no states; choose an earlier one from `saltern files log`, or leave out --back-to"
        );
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }
    if !usable.iter().any(|revision| revision.commit == commit && !revision.is_staged) {
        let message = format!(
            "the revision {name} is staged and has never been current, so a rollback cannot go \
             back to it; choose an earlier one from `saltern files log`, or leave out --back-to"
        );
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }
    Ok((environment, commit))
}

/// Returns the stored rollouts that have stopped or were killed.
fn stopped_rollouts(tables: &Tables) -> Result<Vec<StoppedRollout>, StoreError> {
    let summaries = tables.rollouts(&ReadScope::default())?;
    let stopped = summaries.iter().filter(|summary| summary.stop.is_some());

    let succeeded = summaries.iter().filter(|summary| summary.status == RolloutStatus::Succeeded);
    let mut passed_by_plan: BTreeMap<JobId, RoaringBitmap> = BTreeMap::new();
    for rollout in succeeded.filter_map(|summary| tables.rollout_record(summary.id)) {
        let passed = passed_by_plan.entry(rollout.spec.request.plan.jid).or_default();
        *passed |= rollout.changed() - rollout.failed();
    }

    let mut all = Vec::new();
    for rollout in stopped.filter_map(|summary| tables.rollout_record(summary.id)) {
        let applying = rollout.jobs.iter().filter(|job| job.purpose == JobPurpose::Apply);
        let jobs = applying.map(|job| job.jid).collect();
        let plan = rollout.spec.request.plan.jid;
        let confirmed = passed_by_plan.get(&plan).cloned().unwrap_or_default();
        all.push(StoppedRollout { jobs, earlier_runs: rollout.spec.earlier_runs, confirmed });
    }
    Ok(all)
}

/// Returns the names of the SLS in a minion's return for a plan, in the order of their first
/// states.
fn sls_in(value: &Value) -> Vec<String> {
    let mut states: Vec<&Value> =
        value.as_object().into_iter().flat_map(|states| states.values()).collect();
    states.sort_by_key(|state| state["__run_num__"].as_u64());

    let mut seen = BTreeSet::new();
    let mut names = Vec::new();
    for name in states.into_iter().filter_map(|state| state["__sls__"].as_str()) {
        if (1..=SLS_NAME_BYTES_MAX).contains(&name.len()) && seen.insert(name) {
            names.push(name.to_owned());
        }
    }
    names
}

fn run_of(good: &GoodRun) -> HostRun {
    let commits = |revisions: &BTreeMap<Environment, DatedRevision>| -> Commits {
        revisions.iter().map(|(name, revision)| (name.clone(), revision.commit)).collect()
    };
    HostRun {
        sls: good.sls.clone(),
        superseded: good.superseded.clone(),
        is_highstate: good.is_highstate,
        saltenv: good.saltenv.clone(),
        files: commits(&good.files),
        pillar: commits(&good.pillar),
        job: good.job,
    }
}

/// Returns the minions that one of `steps` gives an earlier pillar, and whose grains from the time
/// of that pillar are no longer known.
fn minions_without_former_grains(
    tables: &Tables,
    steps: &[RollbackStep],
) -> Result<RoaringBitmap, StoreError> {
    let current = tables.current_revisions(TreeKind::Pillar);

    let mut minions = RoaringBitmap::new();
    for step in steps.iter().filter(|step| step.pillar != current) {
        let Some(chosen) = step.chosen else { continue };
        for minion in &step.minions {
            if let Some(id) = tables.name_of(Ordinal(minion))
                && tables.grains_at(&id, chosen)?.is_none()
            {
                minions.insert(minion);
            }
        }
    }
    Ok(minions)
}

/// Returns the minions of those `steps` that `who`, with `grant`, may not run.
fn denied_minions(
    tables: &Tables,
    grant: &Grant,
    who: &str,
    spec: &RolloutSpec,
    steps: &[RollbackStep],
) -> RoaringBitmap {
    let mut denied = RoaringBitmap::new();
    for step in steps {
        let call = DescribedCall::look_up(&spec.rollback_call(step));
        let names: Vec<MinionId> = tables.sorted_names(&step.minions);
        if grant.may_run(who, &call, names.iter().map(Some)).is_err() {
            denied |= &step.minions;
        }
    }
    denied
}

/// Describes `gap` for the minions `names`. `new_sls` has some of the SLS without a good run.
fn describe_gap(gap: Gap, names: &str, new_sls: &BTreeSet<String>) -> String {
    let cause = match gap {
        Gap::NewSls => {
            let sls: Vec<&String> = new_sls.iter().collect();
            return format!(
                "a rollback does not take back SLS that have no good run, such as {} on {names}",
                name_some(&sls)
            );
        }
        Gap::PillarKept => {
            return format!(
                "a rollback keeps the plan's pillar on {names}, or the current one if that is \
                 staged, for lack of a usable good run"
            );
        }
        Gap::Uncorrected => {
            return format!(
                "if the earlier states include SLS that the plan does not, a rollback may leave \
                 those below their last good revisions on {names}"
            );
        }
        Gap::GrainsUnknown => {
            return format!(
                "a rollback fails on {names} if the earlier pillar depends on grains, because the \
                 grains of that time are no longer known"
            );
        }
        Gap::NoGoodRun => "no good run of the plan's states is recorded there".to_owned(),
        Gap::SameRevisions => "the last good run there has the revisions of the plan".to_owned(),
        Gap::RevisionGone => "a revision of the last good run there is gone".to_owned(),
        Gap::PillarNeverCurrent => {
            "the pillar of the last good run there was never current as a whole".to_owned()
        }
        Gap::PillarBeforeKey => {
            "the pillar of the last good run there was replaced before the key was accepted"
                .to_owned()
        }
        Gap::TooLarge => format!(
            "the rollback would be too large (at most {HOST_STEPS_MAX} steps for one minion, and \
             {ROLLBACK_STEPS_MAX} in all); plan for fewer minions or SLS, or give --back-to"
        ),
        Gap::Denied => "your token may not run state.apply there".to_owned(),
    };
    format!("the rollout cannot roll back {names}, because {cause}")
}

/// Returns a notice for each kind of pillar data that `steps` do not take back.
async fn pillar_notices(
    context: &Context,
    spec: &RolloutSpec,
    steps: &[RollbackStep],
) -> Vec<String> {
    let earlier: BTreeSet<(Environment, ObjectId)> =
        steps.iter().flat_map(|step| step.pillar.clone()).collect();

    let mut notices = Vec::new();
    if context.reactions.has_retired_ciphertext(earlier).await {
        let notice = "a rollback does not take back encrypted pillar values: a changed one stays \
                      current, and a removed one fails the rollback on the minions that had it";
        notices.push(notice.into());
    }
    if context.reactions.has_external_pillar() {
        notices.push("a rollback does not take back external pillar, which stays current".into());
    }
    if !spec.named(&["pillar"]).is_empty() {
        notices.push("a rollback does not take back the plan's pillar= argument".into());
    }
    notices
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_step_keeps_no_staged_revision_of_the_plan() {
        let [good, current, planned] = [1, 2, 3].map(|number| ObjectId([number; 20]));
        let base = |commit| Commits::from([(Environment::base(), commit)]);
        let step = |files, pillar| RollbackStep {
            files,
            pillar,
            chosen: None,
            sls: None,
            minions: RoaringBitmap::new(),
        };
        let mut steps = [step(Commits::new(), base(planned)), step(base(good), base(good))];

        for tree in [TreeKind::Files, TreeKind::Pillar] {
            let environment = Environment::base();
            let staged = StagedRevision { tree, environment, commit: planned, version: 9 };
            replace_staged(&mut steps, &staged, current);
        }

        assert_eq!(steps, [step(base(current), base(current)), step(base(good), base(good))]);
    }

    #[test]
    fn the_sls_of_a_plan_keep_the_order_of_their_first_states() {
        let state = |sls: Value, number: u64| json!({ "__sls__": sls, "__run_num__": number });
        let states = json!({
            "a": state(json!("app"), 1),
            "b": state(json!("users"), 2),
            "c": state(json!("users"), 0),
            "d": state(Value::Null, 3),
        });

        assert_eq!(sls_in(&states), ["users", "app"]);
        assert!(sls_in(&json!(["cannot render"])).is_empty());
    }
}
