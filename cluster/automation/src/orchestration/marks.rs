//! Decides whether `state.pause` or `state.soft_kill` keeps a state from beginning.
//!
//! A *mark* is a pause or a soft kill that is set on a state's ID. The marks are in the replicated
//! state. The times at which the run has reached them are not, so a new leader waits for the whole
//! duration of a pause again.

use super::execution::{Execution, Pending};
use saltern_model::automation::orchestration::{ALL_STATES, Mark, StepRecord};
use saltern_wire::LogicalTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// The reason why a state and those after it do not begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    /// The run waits at the state at `position`, until a time or until it is resumed.
    Pause { position: u32, until: Option<LogicalTime> },
    /// The run ends.
    Kill,
}

/// The time at which the run has reached each paused state, by position.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<u32, LogicalTime>);

impl Pauses {
    /// Returns the pause or soft kill that is in effect at `now`, or `None` if the run continues.
    /// `reached` lists the marks that the run has reached, each with its state's position.
    pub(super) fn hold(&mut self, reached: &[(u32, Mark)], now: LogicalTime) -> Option<Hold> {
        if reached.iter().any(|(_, mark)| mark.is_kill) {
            return Some(Hold::Kill);
        }

        for (position, mark) in reached {
            let since = *self.0.entry(*position).or_insert(now);
            let duration = mark.duration_seconds.map(|seconds| Duration::from_secs(seconds.into()));
            let until = duration.map(|duration| since.plus(duration));
            if until.is_none_or(|until| now < until) {
                return Some(Hold::Pause { position: *position, until });
            }
        }
        None
    }
}

/// Returns those of `marks` that apply before the state of `next` begins, each with the position of
/// the state at which the run has reached it.
pub(super) fn reached(
    marks: &BTreeMap<String, Mark>,
    execution: &Execution,
    steps: &[StepRecord],
    next: &Pending,
) -> Vec<(u32, Mark)> {
    let mut reached = Vec::new();
    let Some(first) = marks.values().map(|mark| mark.results_before as usize).min() else {
        return reached;
    };

    // A state that its requisites skip makes no call, so its mark holds the next state instead.
    let mut index = first;
    while let Some((position, finished)) = execution.finished(index) {
        if let Some(mark) = marks.get(finished.state.id.as_str())
            && index >= mark.results_before as usize
            && steps[position as usize].step.started.is_none()
        {
            reached.push((position, *mark));
        }
        index += 1;
    }

    for id in [next.state.id.as_str(), ALL_STATES] {
        reached.extend(marks.get(id).map(|mark| (next.position, *mark)));
    }
    reached
}
