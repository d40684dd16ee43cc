//! Decides whether a step runs, from the results of the states that its requisites name.

use super::Run;
use crate::compile::Requisite::{
    self, Onchanges, OnchangesAny, Onfail, OnfailAll, OnfailAny, Prereq, Require, RequireAny,
    Watch, WatchAny,
};
use crate::compile::{ReactionKind, State, Step};
use saltern_wire::StateResult;
use saltern_wire::master_options::SaltVersion;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The comment of a state whose `prereq` predicts no changes.
const NO_CHANGES_PREDICTED: &str = "No changes detected";

/// The decision that a step's requisites lead to.
pub(super) enum RequisiteVerdict {
    /// Run the state normally.
    Run,
    /// Run the state, and then react to these watched states, which made changes.
    React(Vec<Arc<State>>),
    /// Do not run the state, and report this result for it.
    Skip(StateResult),
}

/// A finished state that a step depends on, with its result.
pub(super) struct FinishedDependency<'a> {
    pub state: &'a Arc<State>,
    report: &'a StateResult,
    /// Whether the state's own requisites allowed it to run.
    ran: bool,
}

impl Run {
    /// Decides from the results of its requisites whether `step` runs, runs and reacts to `watch`,
    /// or is skipped.
    pub(super) fn verdict(&self, step: &Step) -> RequisiteVerdict {
        if let Some(defect) = &self.low.states[step.state].defect {
            return RequisiteVerdict::Skip(StateResult::failure(defect));
        }

        let verdict = self.verdict_of_results(step);
        let is_overruled = match &verdict {
            RequisiteVerdict::Run => false,
            RequisiteVerdict::React(_) => step.is_dry_run && !step.is_unconditional,
            RequisiteVerdict::Skip(report) => {
                step.is_unconditional && report.comment != NO_CHANGES_PREDICTED
            }
        };
        if is_overruled { RequisiteVerdict::Run } else { verdict }
    }

    /// Returns what the results of its requisites demand of `step`. The checks follow Salt's order.
    fn verdict_of_results(&self, step: &Step) -> RequisiteVerdict {
        let dependencies = |kinds: &[Requisite]| self.finished_dependencies(step, kinds);
        let failed = |other: &FinishedDependency<'_>| other.report.is_failure();
        let changed = |other: &FinishedDependency<'_>| !failed(other) && other.report.has_changes();
        let succeeded = |other: &FinishedDependency<'_>| other.report.result == Some(true);

        // True if the step has requisites of these kinds, and none of them meets the condition.
        let none_meet =
            |kinds: &[Requisite], condition: &dyn Fn(&FinishedDependency<'_>) -> bool| {
                !dependencies(kinds).is_empty() && !dependencies(kinds).iter().any(condition)
            };
        let skip = |comment| RequisiteVerdict::Skip(StateResult::unchanged(comment));

        // A failed `require`, `watch` or `prereq` blocks the state. The `_any` forms block it only
        // if one state failed and no other ran without failing.
        let all_failed = |kind| {
            dependencies(&[kind]).iter().any(failed)
                && none_meet(&[kind], &|other| other.ran && !failed(other))
        };
        if dependencies(&[Require, Watch, Prereq]).iter().any(failed)
            || all_failed(RequireAny)
            || all_failed(WatchAny)
        {
            return RequisiteVerdict::Skip(self.blocked_result(step));
        }

        // A triggering state can suppress its dependents by setting `skip_req`. That does not
        // cancel the reaction to an earlier change.
        let owed = |kind| self.due_from_earlier_runs(step.state, kind);
        let owes_onchanges = owed(ReactionKind::Onchanges).next().is_some();
        if dependencies(&[Onchanges, OnchangesAny, Prereq])
            .iter()
            .any(|other| changed(other) && other.report.skip_req)
            && !owes_onchanges
        {
            return skip("State was not run because requisites were skipped by another state");
        }

        // With `prereq`, the state runs only if a target's dry run predicts changes (a result of
        // `None`).
        if none_meet(&[Prereq], &|other| other.report.result.is_none()) {
            return skip(NO_CHANGES_PREDICTED);
        }

        // If only some of the `prereq` targets would make changes, Salt checks no further
        // requisites.
        if dependencies(&[Prereq]).iter().any(succeeded) {
            return RequisiteVerdict::Run;
        }

        // `onfail` needs a state that really failed. A state that failed only because of its own
        // requisites does not outweigh one that succeeded.
        let none_failed = |kind| {
            dependencies(&[kind]).iter().any(succeeded)
                && none_meet(&[kind], &|other| other.ran && !succeeded(other))
        };
        let lacks_failure = none_failed(Onfail)
            || none_failed(OnfailAny)
            || dependencies(&[OnfailAll]).iter().any(succeeded);

        // Salt disregards `onfail` if both `onchanges` and `watch` have seen a change.
        let sees_change = |kinds: &[Requisite]| dependencies(kinds).iter().any(changed);
        if lacks_failure
            && !(sees_change(&[Onchanges, OnchangesAny]) && sees_change(&[Watch, WatchAny]))
        {
            return skip("State was not run because onfail req did not change");
        }

        if none_meet(&[Onchanges, OnchangesAny], &changed) && !owes_onchanges {
            return skip("State was not run because none of the onchanges reqs changed");
        }

        // React to the watched states that made changes.
        let watched = dependencies(&[Watch, WatchAny])
            .into_iter()
            .filter(|other| changed(other) && !other.report.skip_req);
        let mut watched: Vec<_> = watched.map(|other| other.state.clone()).collect();
        let owes_watch = owed(ReactionKind::Watch).next().is_some();
        for source in owed(ReactionKind::Watch).filter_map(|owed| owed.source) {
            let source = &self.low.states[source];
            if !watched.iter().any(|other| Arc::ptr_eq(other, source)) {
                watched.push(Arc::clone(source));
            }
        }

        if watched.is_empty() && !owes_watch {
            RequisiteVerdict::Run
        } else {
            RequisiteVerdict::React(watched)
        }
    }

    /// Returns whether a change of this run has made a reaction of this `kind` due in `step`.
    pub(super) fn is_triggered(&self, step: &Step, kind: ReactionKind) -> bool {
        let requisites = match kind {
            ReactionKind::Onchanges => [Onchanges, OnchangesAny],
            ReactionKind::Watch => [Watch, WatchAny],
            ReactionKind::Listen => return self.listening,
        };
        self.finished_dependencies(step, &requisites).iter().any(|other| {
            other.report.has_changes() && !other.report.is_failure() && !other.report.skip_req
        })
    }

    /// Returns whether a state that `step` needs or reacts to has failed.
    pub(super) fn has_failed_dependency(&self, step: &Step) -> bool {
        let kinds = [Require, RequireAny, Watch, WatchAny, Onchanges, OnchangesAny, Prereq];
        self.finished_dependencies(step, &kinds).iter().any(|other| other.report.is_failure())
    }

    /// Returns whether a state that could trigger `step` through `onchanges`, `watch` or `prereq`
    /// has reported in a dry run that it may run.
    pub(super) fn has_uncertain_trigger(&self, step: &Step) -> bool {
        self.finished_dependencies(step, &[Onchanges, OnchangesAny, Watch, WatchAny, Prereq])
            .iter()
            .any(|other| other.report.may_run)
    }

    /// Returns the finished states that `step` depends on through one of these requisite `kinds`.
    /// For `prereq`, the result is that of the state's dry run.
    pub(super) fn finished_dependencies(
        &self,
        step: &Step,
        kinds: &[Requisite],
    ) -> Vec<FinishedDependency<'_>> {
        let awaited = step.dependencies.iter().filter(|(kind, _)| kinds.contains(kind)).filter_map(
            |(kind, index)| {
                let state = &self.low.states[*index];
                if *kind == Prereq {
                    return Some(FinishedDependency {
                        state,
                        report: self.dry_run_results.get(index)?,
                        ran: true,
                    });
                }

                self.result_of(*index).map(|finished| FinishedDependency {
                    state,
                    report: &finished.report,
                    ran: finished.ran || self.counts_as_run(&finished.report),
                })
            },
        );
        awaited.collect()
    }

    /// Returns whether a state that was skipped with `report` because of its requisites still
    /// counts as having run. In Salt 3006 it does, unless `onfail` or `onchanges` skipped it. In
    /// Salt 3008 it never does.
    fn counts_as_run(&self, report: &StateResult) -> bool {
        self.low.salt_version == SaltVersion::V3006
            && (report.is_failure() || report.comment.starts_with(NO_CHANGES_PREDICTED))
    }

    /// Returns the result for a step whose requisites failed. As in Salt, a state that had a dry
    /// run for `prereq` reports the result and comment of that dry run.
    fn blocked_result(&self, step: &Step) -> StateResult {
        if let Some(dry_run) = self.dry_run_results.get(&step.state) {
            return StateResult {
                result: dry_run.result,
                refused: dry_run.refused,
                ..StateResult::failure(&dry_run.comment)
            };
        }

        let awaited =
            self.finished_dependencies(step, &[Require, RequireAny, Watch, WatchAny, Prereq]);
        let failed = awaited.iter().filter(|other| other.report.is_failure());
        let names: BTreeSet<String> =
            failed.map(|other| format!("{}.{}", other.state.sls, other.state.id)).collect();
        StateResult::failure(format!(
            "One or more requisite failed: {}",
            Vec::from_iter(names).join(", ")
        ))
    }
}
