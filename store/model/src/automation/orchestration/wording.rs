//! The wording for orchestrations that the command line and the web UI share.

use super::{OrchestrationStep, OrchestrationSummary, OrchestrationView};
use crate::access::{Actor, Role};
use crate::api_error::{ApiError, ApiErrorCode};
use saltern_wire::LogicalTime;
use saltern_wire::event::Cause;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time without progress after which a blocked orchestration is reported.
const STUCK_AFTER: Duration = Duration::from_secs(60);

impl OrchestrationSummary {
    /// Returns the time for which the orchestration has run, at the cluster time `now`.
    pub fn elapsed(&self, now: LogicalTime) -> Duration {
        self.ended.unwrap_or(now).since(self.started)
    }

    /// Returns whether the leader has been unable to continue the orchestration for a minute.
    pub fn is_stuck(&self, now: LogicalTime) -> bool {
        self.blocked.is_some() && self.ended.is_none() && now.since(self.updated) >= STUCK_AFTER
    }

    /// Returns the SLS names, with a remark if the orchestration is a dry run.
    pub fn name_text(&self) -> String {
        let name = if self.name.is_empty() { &self.function } else { &self.name };
        if self.test { format!("{name} (dry run)") } else { name.clone() }
    }

    /// Counts the finished steps, as in `3 of 5, 1 failed`. Returns `none` unless the files have
    /// been compiled into steps.
    pub fn steps_text(&self) -> String {
        if self.total_steps == 0 {
            return "none".to_owned();
        }

        let finished = format!("{} of {}", self.finished_steps, self.total_steps);
        match self.failed_steps {
            0 => finished,
            failed => format!("{finished}, {failed} failed"),
        }
    }

    /// Names the user, or else the rule, schedule or parent, that started the orchestration.
    pub fn starter_text(&self) -> String {
        self.cause.as_ref().map_or_else(|| self.user.clone(), Cause::subject)
    }

    /// Checks that `reader` may read the orchestration's return value.
    ///
    /// Fails with `Forbidden` unless `reader` is an admin or has started the orchestration, because
    /// the result of a runner may hold the password of another system.
    pub fn require_result_reader(&self, reader: &Actor) -> Result<(), ApiError> {
        if reader.role == Role::Admin || (reader.token.is_some() && reader.token == self.token) {
            return Ok(());
        }

        let message = format!(
            "only an admin and the token that started it can read the result of orchestration \
             {jid}; to see its steps, run: saltern orchestration show {jid}",
            jid = self.jid
        );
        Err(ApiError::new(ApiErrorCode::Forbidden, message))
    }
}

impl OrchestrationView {
    /// Returns the label of each step, which is its ID. Steps that share an ID, as those made by
    /// `names` do, also have their name.
    pub fn step_labels(&self) -> Vec<String> {
        let mut uses: BTreeMap<&str, usize> = BTreeMap::new();
        for step in &self.steps {
            *uses.entry(step.id.as_str()).or_default() += 1;
        }

        let label = |step: &OrchestrationStep| match uses.get(step.id.as_str()) {
            Some(1) => step.id.clone(),
            _ => format!("{} ({})", step.id, step.name),
        };
        self.steps.iter().map(label).collect()
    }
}

impl OrchestrationStep {
    /// Returns the time for which the step has run at the cluster time `now`, or `None` if it has
    /// not started.
    pub fn elapsed(&self, now: LogicalTime) -> Option<Duration> {
        Some(self.finished.unwrap_or(now).since(self.started?))
    }

    /// Says what the step waits for, or else returns the comment of its result.
    pub fn detail_text(&self) -> String {
        match &self.waits_for {
            Some(waits_for) => format!("waits for {waits_for}"),
            None => self.comment.clone(),
        }
    }
}
