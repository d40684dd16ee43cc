//! Gives a plan the staged revisions that it asks for, and keeps them from automations (ADR 129).
//!
//! **Invariant.** No job of a rule, a schedule or a minion has a staged revision, and neither has
//! a job of an orchestration that one of them has started. Nor may such a job take a host back
//! to an earlier revision (ADR 126). The state machine checks their rollouts (ADR 151).

use super::origin::JobOrigin;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::automation::workflow::Starter;
use saltern_store::Tables;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::plan::{OWN_ENVIRONMENTS, PLAN, STAGED_KEYWORD};
use saltern_wire::{Value, catalog};
use std::collections::BTreeSet;

/// Puts the staged revisions that the argument `staged` of a plan asks for into `revisions`, except
/// in the environment `at` of the state tree, whose revision is already selected.
///
/// The argument then lists exactly the environments that had one, or is removed. A plan in a
/// cluster without staged revisions is therefore the same job with or without it.
///
/// Fails with `Invalid` if the argument is malformed, or names an environment that does not exist.
pub(super) fn select(
    tables: &Tables,
    call: &mut Invocation,
    at: Option<&Environment>,
    revisions: &mut Revisions,
) -> Result<(), ApiError> {
    if call.function != PLAN {
        return Ok(());
    }
    let wanted = call.keywords.shift_remove(STAGED_KEYWORD);
    let Some(wanted) = wanted.filter(|wanted| !wanted.is_null()) else { return Ok(()) };

    let mut environments = BTreeSet::new();
    for word in text_of(&wanted).split(',') {
        if word == OWN_ENVIRONMENTS {
            environments.extend(own_environments(call));
        } else {
            environments.insert(find_environment(tables, word)?);
        }
    }

    let mut selected = Vec::new();
    for (tree, name) in environments {
        let is_taken = tree == TreeKind::Files && at == Some(&name);
        if !is_taken && tables.select_staged(revisions, tree, &name) {
            selected.push(format!("{tree}/{name}"));
        }
    }
    if !selected.is_empty() {
        call.keywords.insert(STAGED_KEYWORD.into(), selected.join(",").into());
    }
    Ok(())
}

/// Fails with `Invalid` if `origin` is automatic and one of `revisions` is staged, whether it comes
/// from an argument, a plan or an orchestration. Also fails if they let an automatic job of
/// `function` take hosts back.
pub(super) fn refuse_for_automation(
    tables: &Tables,
    origin: JobOrigin<'_>,
    function: &str,
    revisions: &Revisions,
) -> Result<(), ApiError> {
    let is_operators = match origin {
        JobOrigin::Operator { .. }
        | JobOrigin::Kill(_)
        | JobOrigin::Master { .. }
        | JobOrigin::Rollout { .. } => true,
        JobOrigin::OrchestrationStep { workflow, .. } => {
            matches!(workflow.starter, Starter::Operator(_))
        }
        JobOrigin::Rule { .. }
        | JobOrigin::Schedule { .. }
        | JobOrigin::Runner { .. }
        | JobOrigin::MachineOperation(_)
        | JobOrigin::Peer(_)
        | JobOrigin::Startup
        | JobOrigin::MinionSchedule { .. } => false,
    };
    if is_operators {
        return Ok(());
    }

    // A plan changes nothing, and an operator may apply it later.
    let goes_back = revisions.ages.as_ref().is_some_and(|ages| ages.undoes.is_some());
    if goes_back && function != PLAN {
        let message = "an automatic job cannot apply a plan at an earlier revision; apply it \
                       yourself with `saltern apply`, or use `saltern files rollback`";
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    let Some(staged) = tables.staged_among(revisions).into_iter().next() else { return Ok(()) };
    let message = format!(
        "an automatic job cannot use the staged {staged}; roll it out, or promote it with `{}`",
        staged.promote_command()
    );
    Err(ApiError::new(ApiErrorCode::Invalid, message))
}

/// Returns the environments of the state tree and of the pillar that the plan `call` names, or else
/// `base`. An invalid name is left to the minion, which reports it.
fn own_environments(call: &Invocation) -> Vec<(TreeKind, Environment)> {
    let parameters = catalog::parameters_of(PLAN).unwrap_or_default();
    let own = |(tree, key): (TreeKind, &str)| {
        let position = parameters.iter().position(|parameter| parameter.name == key);
        let value = call.keywords.get(key).or_else(|| call.arguments.get(position?));
        let name = value.filter(|value| !value.is_null()).map_or_else(|| "base".into(), text_of);
        Some((tree, Environment::new(name).ok()?))
    };

    let keys = [(TreeKind::Files, "saltenv"), (TreeKind::Pillar, "pillarenv")];
    keys.into_iter().filter_map(own).collect()
}

/// Returns the existing environment that `word` names as `TREE/NAME`.
fn find_environment(tables: &Tables, word: &str) -> Result<(TreeKind, Environment), ApiError> {
    let record = word.split_once('/').and_then(|(tree, name)| {
        tables.environment(tree.parse().ok()?, &Environment::new(name).ok()?)
    });

    record.map(|record| (record.tree, record.name)).ok_or_else(|| {
        let message = format!(
            "cannot use the staged revision of {:?}, because there is no such environment; write \
             it as `saltern files environments` does, such as pillar/dev",
            format!("{word:.80}")
        );
        ApiError::new(ApiErrorCode::Invalid, message)
    })
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica};
    use saltern_wire::fetch::{RevisionAge, RevisionAges};
    use saltern_wire::plan::APPLY_PLAN;

    #[tokio::test(start_paused = true)]
    async fn an_automation_may_make_a_plan_that_goes_back_but_not_apply_it() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let replica = consensus.replica();
        let check = |origin: JobOrigin<'_>, function: &str, undoes: Option<RevisionAge>| {
            let ages = RevisionAges {
                founding_cluster: CLUSTER,
                generation: 1,
                chosen_after: None,
                files: Default::default(),
                pillar: Default::default(),
                undoes,
                stops: Vec::new(),
            };
            let revisions = Revisions { ages: Some(Box::new(ages)), ..Revisions::default() };
            refuse_for_automation(replica.tables(), origin, function, &revisions)
        };
        let undoes = Some(RevisionAge::new(1, 9));

        let error = check(JobOrigin::Startup, APPLY_PLAN, undoes).expect_err("it goes back");

        assert!(error.message.contains("cannot apply a plan at an earlier revision"), "{error:?}");
        assert!(check(JobOrigin::Startup, PLAN, undoes).is_ok());
        assert!(check(JobOrigin::Startup, APPLY_PLAN, None).is_ok());
        assert!(check(JobOrigin::Master { user: "root" }, APPLY_PLAN, undoes).is_ok());
    }
}
