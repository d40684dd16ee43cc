//! What the results of the states that a step waited for mean for it.

use super::Run;
use crate::compile::Requisite::{
    self, Onchanges, OnchangesAny, Onfail, OnfailAll, OnfailAny, Prereq, Require, RequireAny,
    Watch, WatchAny,
};
use crate::compile::{State, Step};
use saltern_wire::StateResult;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) enum Verdict {
    Run,
    /// Run, and react to these watched states.
    React(Vec<Arc<State>>),
    Skip(StateResult),
}

/// A state that was waited for.
pub(super) struct Awaited<'a> {
    pub state: &'a Arc<State>,
    report: &'a StateResult,
    ran: bool,
}

impl Run {
    pub(super) fn verdict(&self, step: &Step) -> Verdict {
        let of = |kinds: &[Requisite]| self.awaited(step, kinds);
        let failed = |other: &Awaited<'_>| other.report.is_failure();
        let changed = |other: &Awaited<'_>| !failed(other) && other.report.has_changes();
        let succeeded = |other: &Awaited<'_>| other.report.result == Some(true);
        let none = |kinds: &[Requisite], met: &dyn Fn(&Awaited<'_>) -> bool| {
            !of(kinds).is_empty() && !of(kinds).iter().any(met)
        };
        let skip = |comment| Verdict::Skip(StateResult::unchanged(comment));

        let all_failed = |kind| {
            of(&[kind]).iter().any(failed) && none(&[kind], &|other| other.ran && !failed(other))
        };
        if of(&[Require, Watch, Prereq]).iter().any(failed)
            || all_failed(RequireAny)
            || all_failed(WatchAny)
        {
            return Verdict::Skip(self.blocked(step));
        }

        if of(&[Onchanges, OnchangesAny, Prereq])
            .iter()
            .any(|other| changed(other) && other.report.skip_req)
        {
            return skip("State was not run because requisites were skipped by another state");
        }

        if none(&[Prereq], &|other| other.report.result.is_none()) {
            return skip("No changes detected");
        }

        // Where only some of the prereqs would change something, Salt looks at no further
        // requisite.
        if of(&[Prereq]).iter().any(succeeded) {
            return Verdict::Run;
        }

        // A state that failed only by its own requisites does not outweigh one that succeeded.
        let none_failed = |kind| {
            of(&[kind]).iter().any(succeeded)
                && none(&[kind], &|other| other.ran && !succeeded(other))
        };
        if none_failed(Onfail) || none_failed(OnfailAny) || of(&[OnfailAll]).iter().any(succeeded) {
            return skip("State was not run because onfail req did not change");
        }
        if none(&[Onchanges, OnchangesAny], &changed) {
            return skip("State was not run because none of the onchanges reqs changed");
        }

        let watched = of(&[Watch, WatchAny])
            .into_iter()
            .filter(|other| changed(other) && !other.report.skip_req);
        let watched: Vec<_> = watched.map(|other| other.state.clone()).collect();
        if watched.is_empty() || step.trial { Verdict::Run } else { Verdict::React(watched) }
    }

    /// Whether a state that could trigger the step may run.
    pub(super) fn hangs_on_unknown(&self, step: &Step) -> bool {
        self.awaited(step, &[Onchanges, OnchangesAny, Watch, WatchAny, Prereq])
            .iter()
            .any(|other| other.report.may_run)
    }

    pub(super) fn awaited(&self, step: &Step, kinds: &[Requisite]) -> Vec<Awaited<'_>> {
        let awaited =
            step.needs.iter().filter(|(kind, _)| kinds.contains(kind)).filter_map(|(kind, at)| {
                let state = &self.low.states[*at];
                if *kind == Prereq {
                    return Some(Awaited { state, report: self.trials.get(at)?, ran: true });
                }

                self.result_of(*at).map(|finished| Awaited {
                    state,
                    report: &finished.report,
                    ran: finished.ran,
                })
            });
        awaited.collect()
    }

    /// The report of a state whose requisites failed. Salt shows that of its trial, if there was
    /// one.
    fn blocked(&self, step: &Step) -> StateResult {
        if let Some(trial) = self.trials.get(&step.state) {
            return StateResult { result: trial.result, ..StateResult::failure(&trial.comment) };
        }

        let awaited = self.awaited(step, &[Require, RequireAny, Watch, WatchAny, Prereq]);
        let failed = awaited.iter().filter(|other| other.report.is_failure());
        let names: BTreeSet<String> =
            failed.map(|other| format!("{}.{}", other.state.sls, other.state.id)).collect();
        StateResult::failure(format!(
            "One or more requisite failed: {}",
            Vec::from_iter(names).join(", ")
        ))
    }
}
