//! Restricts a run to the changes that its plan showed.
//!
//! Before the first change, the plan is made again, and its hashes are compared with those of the
//! plan that the operator saw. This detects anything that has changed in the meantime. Each state
//! is then checked once more right before it is applied. This detects changes caused by earlier
//! states of the same run.

use super::digest::Digest;
use super::{Observer, REFUSED, StateObservation, would_change};
use saltern_sls::run::{FinishedState, StateCall};
use saltern_wire::StateResult;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const HOST_CHANGED: &str = "the host has changed since the plan was made";
const INPUTS_CHANGED: &str = "the state's inputs (grains, secrets, mine data or a template's \
                              output) have changed since the plan was made";
const UNPLANNED_CHANGE: &str = "the state would now make a change that is not in the plan";

/// The fingerprint of one state in a plan. As text, it is four digests of 16 hex digits each.
#[derive(Clone, Copy)]
pub(super) struct PlanStateHash {
    /// The digest of the tags of all states in the run.
    pub run: Digest,
    /// The digest of this state's tag.
    pub state: Digest,
    /// The digest of this state's inputs: its arguments, source files and pillar values.
    pub inputs: Digest,
    /// The digest of this state's dry-run result and of the files that it would overwrite.
    pub check_result: Digest,
}

/// The decisions on which states may make changes while a plan is applied.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct PlanGuard {
    /// The verdict for each state, by tag. `Ok` holds the state's observations from the start of
    /// the run. `Err` holds the reason why the state must not change anything.
    verdicts: BTreeMap<String, Result<StateObservation, String>>,
    /// The names of the states (such as file paths) that this run has already applied.
    touched: BTreeSet<String>,
}

impl PlanStateHash {
    /// Parses the text form of a hash. Returns `None` if `text` is too short or not hexadecimal.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let part = |at: usize| Digest::from_str_radix(text.get(at * 16..at * 16 + 16)?, 16).ok();
        Some(Self { run: part(0)?, state: part(1)?, inputs: part(2)?, check_result: part(3)? })
    }
}

impl fmt::Display for PlanStateHash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        [self.run, self.state, self.inputs, self.check_result]
            .iter()
            .try_for_each(|part| write!(out, "{part:016x}"))
    }
}

impl PlanGuard {
    /// Builds a guard by comparing the `planned` hashes with `dry_run`, a dry run that `observer`
    /// has just recorded. `run` is the digest of the set of states, which is the same in both.
    pub(super) fn new(
        planned: &[PlanStateHash],
        run: Digest,
        observer: &Observer<'_>,
        dry_run: &[FinishedState],
    ) -> Self {
        let planned: BTreeMap<Digest, &PlanStateHash> =
            planned.iter().map(|hash| (hash.state, hash)).collect();
        let verdict = |finished: &FinishedState| {
            let current = observer.hash(run, finished);
            match planned.get(&current.state) {
                Some(in_plan) if in_plan.inputs != current.inputs => Err(INPUTS_CHANGED),
                Some(in_plan) if in_plan.check_result != current.check_result => Err(HOST_CHANGED),
                Some(_) if would_change(&finished.report) || finished.report.may_run => {
                    Ok(observer.observation_of(&finished.state))
                }
                Some(_) | None => Err(UNPLANNED_CHANGE),
            }
        };

        Self {
            verdicts: dry_run
                .iter()
                .map(|checked| (checked.state.tag(), verdict(checked).map_err(String::from)))
                .collect(),
            ..Self::default()
        }
    }

    /// Decides whether the state in `call` may be applied, given the result and the observations of
    /// the dry run that was just done for it.
    ///
    /// Returns `None` if the state may be applied. Otherwise returns the result to report instead:
    /// `check_result` if there is nothing to change, or a failure if the plan does not allow the
    /// change.
    pub(super) fn intercept(
        &mut self,
        call: &StateCall,
        check_result: StateResult,
        current: &StateObservation,
    ) -> Option<StateResult> {
        if !would_change(&check_result) {
            return Some(check_result);
        }

        let is_touched = self.touched.contains(&call.state.name);
        let reason = match self.verdicts.get(&call.state.tag()) {
            None => UNPLANNED_CHANGE,
            Some(Err(reason)) => reason.as_str(),
            Some(Ok(before)) if !before.inputs.is_compatible_with(&current.inputs) => {
                INPUTS_CHANGED
            }
            // The file's content has changed, and no earlier state of this run explains that.
            Some(Ok(before))
                if before.overwritten.is_some()
                    && before.overwritten != current.overwritten
                    && !is_touched =>
            {
                HOST_CHANGED
            }
            Some(Ok(_)) => {
                if !call.test {
                    self.touched.insert(call.state.name.clone());
                }
                return None;
            }
        };

        let comment = format!("{REFUSED}{reason}; make a new plan");
        Some(StateResult { refused: true, ..StateResult::failure(comment) })
    }
}
