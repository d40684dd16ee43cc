//! The hold of a rollout, which keeps automatic state runs off the rollout's minions (ADR 85).
//!
//! A scheduled highstate would bring a new revision to all minions at once, whatever the rollout's
//! waves say. A rollout therefore holds its minions until it succeeds or is dismissed. Unlike a
//! freeze, a hold does not stop the runs that operators start, except for a deployment that is
//! older than the hold or that the minion catches up on late.

use crate::job::Job;
use crate::plan::{DEPLOY, STARTUP_KEYWORD};
use crate::{JobId, LEFT_OUT, LogicalTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The age beyond which a deployment counts as catching up on a minion that was offline or busy.
/// By then, the operator who started it no longer watches.
const CATCH_UP_AFTER: Duration = Duration::from_secs(60);

/// A rollout's ban on automatic state runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hold {
    /// The id of the rollout.
    pub rollout: JobId,
    /// The operator who started the rollout.
    pub by: String,
    /// The cluster time at which the hold began.
    pub since: LogicalTime,
}

/// The source of a state run, which decides whether a hold applies to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunSource {
    /// An operator has started the run, directly or through an orchestration or a rollout.
    #[default]
    Operator,
    /// An operator's deployment, which was opened at this cluster time.
    Deployment(LogicalTime),
    /// A schedule, a rule, a peer, a beacon or `startup_states` has caused the run.
    Automatic,
}

impl RunSource {
    /// Returns the source of the state runs in `job`.
    pub fn of(job: &Job) -> Self {
        if job.cause.as_ref().is_some_and(|cause| cause.is_automatic())
            || job.peer.is_some()
            || job.scheduled.is_some()
            || job.keywords.contains_key(STARTUP_KEYWORD)
        {
            Self::Automatic
        } else if job.function == DEPLOY {
            Self::Deployment(job.opened)
        } else {
            Self::Operator
        }
    }

    /// Returns whether this is [`Self::Operator`].
    pub fn is_operator(&self) -> bool {
        *self == Self::Operator
    }
}

impl Hold {
    /// Returns whether the hold stops a run from `source` that starts at the cluster time `now`.
    pub fn stops(&self, source: RunSource, now: LogicalTime) -> bool {
        match source {
            RunSource::Operator => false,
            RunSource::Deployment(opened) => {
                opened < self.since || now.since(opened) > CATCH_UP_AFTER
            }
            RunSource::Automatic => true,
        }
    }

    /// Returns the note that takes the place of the results of a run which the hold stops, or
    /// `None` if it does not [stop](Self::stops) the run.
    pub fn note(&self, source: RunSource, now: LogicalTime) -> Option<String> {
        self.stops(source, now).then(|| {
            format!(
                "{LEFT_OUT}no state was applied, because this minion is {self}; automatic runs \
                 apply states again once that rollout has succeeded or is dismissed"
            )
        })
    }
}

impl fmt::Display for Hold {
    /// Formats the hold as `held by rollout 20270301020000000001 of alice`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "held by rollout {} of {}", self.rollout, self.by)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_stops_a_deployment_only_when_it_catches_up() {
        let at = |seconds: u64| LogicalTime::from_unix_micros(seconds * 1_000_000);
        let hold = Hold { rollout: JobId::mint(at(100), 1), by: "ann".into(), since: at(100) };

        assert!(!hold.stops(RunSource::Deployment(at(110)), at(111)));
        assert!(hold.stops(RunSource::Deployment(at(110)), at(200)), "the minion was offline");
        assert!(hold.stops(RunSource::Deployment(at(99)), at(101)), "older than the hold");
    }
}
