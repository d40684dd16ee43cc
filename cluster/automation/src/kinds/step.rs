//! Fills a step with decisions, within the limits of a log entry and of the rule's job slots.

use super::{Blocked, step_from};
use crate::reaction::{STEP_BYTES_MAX, encoded_size, size_of_action};
use saltern_model::automation::reaction::{ActionSource, SkipReason};
use saltern_model::automation::step::{Action, Decision, STEP_ACTIONS_MAX};
use saltern_model::automation::{Automation, Step};
use saltern_store::Tables;
use saltern_wire::event::{Cause, Cursor};

/// The explanation for a rule or a schedule that has used up its share of the open jobs.
pub(crate) const WAITING_FOR_SLOTS: &str = "waiting for a free job slot, because its share of \
    open jobs is used up; end jobs that are stuck, or raise the setting open_jobs_max";

/// A step that is being filled.
pub(super) struct StepBuilder {
    pub(super) step: Step,
    free_slots: u64,
    /// The number of job slots that the rule could get on an idle cluster.
    slots_max: u64,
    actions: usize,
    bytes: usize,
}

impl StepBuilder {
    pub(super) fn new(tables: &Tables, row: &Automation) -> Self {
        Self {
            step: step_from(row),
            free_slots: tables.free_job_slots(&row.definition.id),
            slots_max: tables.job_slots_max(),
            actions: 0,
            bytes: 0,
        }
    }

    /// Returns the number of jobs that the step may still open.
    pub(super) fn free_slots(&self) -> u64 {
        self.free_slots
    }

    /// Adds `decision`, and moves the step's cursor to its event.
    ///
    /// Fails if the decision has to wait for a later step. The first decision of a step waits only
    /// for job slots.
    pub(super) fn push(&mut self, decision: Decision) -> Result<(), Blocked> {
        let actions = &decision.actions;
        let jobs = actions.iter().filter(|(_, action)| matches!(action, Action::OpenJob { .. }));
        let jobs = jobs.count() as u64;

        // Waiting cannot help a reaction with more jobs than there are slots. The state machine
        // records it as failed.
        if jobs > self.free_slots && jobs <= self.slots_max {
            return Err(Blocked(WAITING_FOR_SLOTS.into()));
        }

        let sizes = actions.iter().map(|(source, action)| size_of_action(source, action));
        let bytes = self.bytes + sizes.sum::<usize>() + encoded_size(&decision.cause);
        let action_count = self.actions + actions.len().max(1);
        let is_full = bytes > STEP_BYTES_MAX || action_count > STEP_ACTIONS_MAX;
        if is_full && !self.step.decisions.is_empty() {
            return Err(Blocked("the step is full".into()));
        }

        self.free_slots = self.free_slots.saturating_sub(jobs);
        self.actions = action_count;
        self.bytes = bytes;
        self.step.cursor = self.step.cursor.max(decision.cause.event);
        self.step.decisions.push(decision);
        Ok(())
    }
}

/// Returns the decision to skip the event of `cause`.
pub(super) fn skip(cause: Cause, reason: SkipReason) -> Decision {
    Decision { cause, skipped: Some(reason), actions: Vec::new(), occurrences: None }
}

/// Returns a decision that no event has caused, with one action that no file has asked for.
pub(super) fn without_event(row: &Automation, action: Action) -> Decision {
    let cause = Cause {
        rule: row.definition.id.clone(),
        event: Cursor::default(),
        tag: String::new(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    };
    Decision {
        cause,
        skipped: None,
        actions: vec![(ActionSource::default(), action)],
        occurrences: None,
    }
}
