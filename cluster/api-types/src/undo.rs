//! The requests with which the command line and the web UI guard a state run, or undo one
//! (ADR 148).

use saltern_model::freeze::name_some;
use saltern_wire::duration::{self, DurationError};
use saltern_wire::plan::PLAN;
use saltern_wire::submission::SubmitJobRequest;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::undo::{
    CONFIRM_KEYWORD, PeriodError, UNDO_KEYWORD, UNDO_ON_FAILURE_KEYWORD, check_period,
};
use saltern_wire::{JobId, MinionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The minions and the jobs that the undo of a job or of a rollout concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UndoScope {
    /// The jobs that have applied the states. To plan the undo, run `state.plan` with these ids,
    /// separated by commas, as its argument `undo`.
    pub jids: Vec<JobId>,
    /// The native minions that may still have changes of these jobs.
    pub minions: BTreeSet<MinionId>,
    /// The stock minions that may have changes of these jobs. They cannot undo them.
    pub stock: BTreeSet<MinionId>,
    /// The minions that have not started to apply the states, but still may.
    pub waiting: BTreeSet<MinionId>,
}

/// The reason why a text is not the period of a guarded run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPeriod {
    /// The text is not a duration.
    #[error(transparent)]
    Malformed(#[from] DurationError),
    /// The duration is too short or too long.
    #[error(transparent)]
    OutOfRange(#[from] PeriodError),
}

impl UndoScope {
    /// Leaves out all minions other than `kept`.
    pub fn retain_minions(&mut self, kept: &BTreeSet<MinionId>) {
        for minions in [&mut self.minions, &mut self.stock, &mut self.waiting] {
            minions.retain(|minion| kept.contains(minion));
        }
    }

    /// Builds the request that plans the undo. Returns `None` if no minion has anything to undo.
    pub fn plan_request(&self) -> Option<SubmitJobRequest> {
        if self.minions.is_empty() {
            return None;
        }

        let ids: Vec<&str> = self.minions.iter().map(MinionId::as_str).collect();
        let target = Target::new(TargetKind::List, ids.join(","));
        let mut request = SubmitJobRequest::from_words(target, PLAN, Vec::new());

        // As a word of a command line, a single jid could be read as a number.
        let jids: Vec<String> = self.jids.iter().map(ToString::to_string).collect();
        request.keywords.insert(UNDO_KEYWORD.to_owned(), jids.join(",").into());
        Some(request)
    }

    /// Returns one line for each group of minions that the undo leaves out, although they have the
    /// change or may still get it.
    pub fn omissions(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if !self.stock.is_empty() {
            let ids: Vec<&str> = self.stock.iter().map(MinionId::as_str).collect();
            lines.push(format!(
                "stock minions cannot undo a run, so these keep its changes: {}",
                ids.join(", ")
            ));
        }
        if !self.waiting.is_empty() {
            lines.push(format!(
                "the run may still start on {}; prevent that with `saltern job kill`",
                name_some(&Vec::from_iter(&self.waiting))
            ));
        }
        lines
    }
}

/// Parses the period of a guarded run, such as `90s`. Returns zero for `none`.
///
/// Fails if the duration is malformed, too short or too long.
pub fn parse_period(text: &str) -> Result<Duration, InvalidPeriod> {
    if text == "none" {
        return Ok(Duration::ZERO);
    }
    Ok(check_period(duration::parse(text)?)?)
}

/// Returns the unparsed arguments that make a minion undo its state run by itself. A `period` that
/// is absent or zero leaves the run unguarded.
pub fn guard_arguments(period: Option<Duration>, undo_on_failure: bool) -> Vec<String> {
    let mut arguments = Vec::new();
    if let Some(period) = period.filter(|period| !period.is_zero()) {
        arguments.push(format!("{CONFIRM_KEYWORD}={}", period.as_secs_f64()));
    }
    if undo_on_failure {
        arguments.push(format!("{UNDO_ON_FAILURE_KEYWORD}=True"));
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_passed_in_seconds_and_none_is_left_out() {
        let arguments = |text| guard_arguments(Some(parse_period(text).unwrap()), true);

        assert_eq!(arguments("2m"), ["confirm_within=120", "undo_on_failure=True"]);
        assert_eq!(arguments("none"), ["undo_on_failure=True"]);
        for invalid in ["0", "9s", "61m", "soon"] {
            assert!(parse_period(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_stock_minion_is_named_but_not_asked() {
        let stock = BTreeSet::from([MinionId::new("old-1").unwrap()]);
        let scope = UndoScope { stock, ..UndoScope::default() };

        assert_eq!(scope.plan_request(), None);
        assert!(scope.omissions()[0].ends_with("keep its changes: old-1"));
    }
}
