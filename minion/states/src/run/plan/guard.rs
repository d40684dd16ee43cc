//! Holds a run to its plan.
//!
//! Before the first change the plan is made again, and its hashes are compared with those that the
//! operator saw. That finds what has moved meanwhile. Each state then looks once more right before
//! it acts, which finds what earlier states have brought about.

use super::digest::Digest;
use super::{Observed, Observer, would_change};
use saltern_sls::run::{Finished, StateCall};
use saltern_wire::StateResult;
use saltern_wire::plan::REFUSED;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const HOST_MOVED: &str = "the host has changed since the plan was made";
const INPUTS_MOVED: &str = "the state asks for something else than in the plan (grains, secrets, \
                            mine or a template's result)";
const UNFORESEEN: &str = "the plan shows no change here, and now there would be one";

/// What a plan says of one state.
#[derive(Clone, Copy)]
pub(super) struct Hash {
    /// Which states the run has.
    pub run: Digest,
    /// Which of them this is.
    pub state: Digest,
    /// What it asks for.
    pub wanted: Digest,
    /// What its look found.
    pub found: Digest,
}

/// Which states may act.
#[derive(Default)]
pub(super) struct Guard {
    /// By tag: what the state was like when the run began, or why it must not act.
    verdicts: BTreeMap<String, Result<Observed, &'static str>>,
    /// Names that this run has acted on.
    touched: BTreeSet<String>,
}

impl Hash {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let part = |at: usize| Digest::from_str_radix(text.get(at * 16..at * 16 + 16)?, 16).ok();
        Some(Self { run: part(0)?, state: part(1)?, wanted: part(2)?, found: part(3)? })
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        [self.run, self.state, self.wanted, self.found]
            .iter()
            .try_for_each(|part| write!(out, "{part:016x}"))
    }
}

impl Guard {
    /// Compares a plan with the same look, made now. `run` is the digest of the states that both
    /// have.
    pub(super) fn new(
        planned: &[Hash],
        run: Digest,
        observer: &Observer<'_>,
        looked: &[Finished],
    ) -> Self {
        let planned: BTreeMap<Digest, &Hash> =
            planned.iter().map(|hash| (hash.state, hash)).collect();
        let verdict = |finished: &Finished| {
            let now = observer.hash(run, finished);
            match planned.get(&now.state) {
                Some(then) if then.wanted != now.wanted => Err(INPUTS_MOVED),
                Some(then) if then.found != now.found => Err(HOST_MOVED),
                Some(_) if would_change(&finished.report) || finished.report.may_run => {
                    Ok(observer.of(&finished.state))
                }
                Some(_) | None => Err(UNFORESEEN),
            }
        };

        Self {
            verdicts: looked.iter().map(|it| (it.state.tag(), verdict(it))).collect(),
            ..Self::default()
        }
    }

    /// The result of a call that must not act, given its look of this moment; `None` if it may.
    pub(super) fn intercept(
        &mut self,
        call: &StateCall,
        look: StateResult,
        now: &Observed,
    ) -> Option<StateResult> {
        if !would_change(&look) {
            return Some(look);
        }

        let is_touched = self.touched.contains(&call.state.name);
        let reason = match self.verdicts.get(&call.state.tag()) {
            None => UNFORESEEN,
            Some(Err(reason)) => reason,
            Some(Ok(before)) if !before.inputs.agree(&now.inputs) => INPUTS_MOVED,
            Some(Ok(before))
                if before.overwritten.is_some()
                    && before.overwritten != now.overwritten
                    && !is_touched =>
            {
                HOST_MOVED
            }
            Some(Ok(_)) => {
                self.touched.extend((!call.test).then(|| call.state.name.clone()));
                return None;
            }
        };

        Some(StateResult::failure(format!("{REFUSED}{reason}; make a new plan")))
    }
}
