//! Reads automations, their memory, and the history of their reactions and runner calls.

use crate::error::StoreError;
use crate::machine::automation::{
    effect, has_unfinished_batches, minions_at_limit, refusal, runner_calls_of, shares, workflow,
};
use crate::table::automation;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::{ActionOutcome, ActionSource, JobEffect, ReactionRecord};
use saltern_model::automation::step::Action;
use saltern_model::automation::{Automation, AutomationId, Definition};
use saltern_wire::event::Cursor;
use saltern_wire::{JobId, LogicalTime, Map, Value};

/// The minions that have too many unfinished jobs of one automation.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct BusyMinions {
    /// The ordinals of the minions.
    pub minions: RoaringBitmap,
    /// The opening time of the newest job that one of the minions has yet to accept.
    pub newest_unaccepted: Option<LogicalTime>,
    /// The opening time of the newest job that one of the minions is running.
    pub newest_running: Option<LogicalTime>,
    /// Whether too many batch jobs still have minions that wait for their turn.
    pub has_unfinished_batches: bool,
}

impl Tables {
    /// Returns all automations, sorted by name. They include the runner calls in progress, but
    /// not the orchestrations and rollouts, which [`Self::workflows`] returns.
    pub fn automations(&self) -> Vec<Automation> {
        let live = self.live();
        let rows = live.index.automations.rows.values().map(|row| &row.automation);
        rows.filter(|row| row.definition.workflow().is_none()).cloned().collect()
    }

    /// Returns the automation `id`, or `None` if there is none.
    pub fn automation(&self, id: &AutomationId) -> Option<Automation> {
        self.live().index.automations.rows.get(id).map(|row| row.automation.clone())
    }

    /// Returns the log index of the last push that changed a definition, or 0 before the first.
    pub fn definitions_version(&self) -> u64 {
        self.live().index.automations.head.definitions_version
    }

    /// Returns the memory of the automation `id`. It is empty if there is no such automation.
    ///
    /// Fails if the tables cannot be read.
    pub fn automation_memory(&self, id: &AutomationId) -> Result<Map, StoreError> {
        let memory = self.read_checked(|live| automation::memory(&live.kv, id))?;
        Ok(memory.into_iter().map(|(key, value)| (key, value.decode_opaque_or_note())).collect())
    }

    /// Returns the value of `key` in the memory of the automation `id`, if it has one.
    ///
    /// Fails if the tables cannot be read.
    pub fn automation_memory_value(
        &self,
        id: &AutomationId,
        key: &str,
    ) -> Result<Option<Value>, StoreError> {
        let value = self.read_checked(|live| automation::memory_value(&live.kv, id, key))?;
        Ok(value.map(|value| value.decode_opaque_or_note()))
    }

    /// Returns the number of jobs that the automation `id` may open now.
    pub fn free_job_slots(&self, id: &AutomationId) -> u64 {
        shares::free_job_slots(&self.live().index, id)
    }

    /// Returns the number of runner calls that the automation `id` may start now.
    pub fn free_runner_slots(&self, id: &AutomationId) -> u64 {
        shares::free_runner_slots(&self.live().index, id)
    }

    /// Returns the number of jobs that one automation may open while no other job is open. A
    /// reaction that needs more cannot wait for them, so its jobs are recorded as failed.
    pub fn job_slots_max(&self) -> u64 {
        shares::job_slots_max(&self.live().index)
    }

    /// Returns the newest record of the schedule `id`, even if the history no longer has it.
    pub fn last_run_of(&self, id: &AutomationId) -> Option<ReactionRecord> {
        let live = self.live();
        live.index.automations.rows.get(id)?.last_run.as_deref().cloned()
    }

    /// Returns the number of runner calls in progress that the automation `id` has started. They
    /// include its orchestrations.
    pub fn runner_calls_of(&self, id: &AutomationId) -> u64 {
        runner_calls_of(&self.live().index, id)
    }

    /// Returns the minions that have at least `jobs_max` unfinished jobs of the automation `id`.
    pub fn busy_minions(&self, id: &AutomationId, jobs_max: u32) -> BusyMinions {
        let live = self.live();
        let mut busy = BusyMinions::default();
        if u64::from(live.index.open_jobs_by_rule.held_by(id)) < u64::from(jobs_max) {
            return busy;
        }

        busy.minions = minions_at_limit(&live.index, id, jobs_max);
        busy.has_unfinished_batches = has_unfinished_batches(&live.index, id, jobs_max);

        for job in live.index.open.values().filter(|job| job.rule.as_ref() == Some(id)) {
            if !job.waiting.is_disjoint(&busy.minions) {
                busy.newest_unaccepted = busy.newest_unaccepted.max(Some(job.opened));
            }
            if !job.accepted.is_disjoint(&busy.minions) {
                busy.newest_running = busy.newest_running.max(Some(job.opened));
            }
        }
        busy
    }

    /// Returns the message with which `action` would fail for lack of a permission in `definition`,
    /// or `None` if the rule may perform it.
    ///
    /// Fails if the tables cannot be read.
    pub fn action_refusal(
        &self,
        definition: &Definition,
        action: &Action,
    ) -> Result<Option<String>, StoreError> {
        let refused =
            self.read_checked(|live| refusal(&live.kv, &live.index, definition, action))?;
        Ok(refused.map(|error| error.to_string()))
    }

    /// Returns what each rule has done about `event`, sorted by rule.
    ///
    /// Fails if the tables cannot be read.
    pub fn reactions_to(&self, event: Cursor) -> Result<Vec<ReactionRecord>, StoreError> {
        let mut records =
            self.read_checked(|live| automation::records_of_event(&live.kv, event))?;

        // The id of a schedule's record may equal that of an event, but is unrelated to it.
        records.retain(|record| record.occurrences.is_none());
        self.with_job_effects(records)
    }

    /// Returns up to `limit` reactions of the rule `id`, newest first. With `before`, only the
    /// reactions to earlier events are returned.
    ///
    /// Fails if the tables cannot be read.
    pub fn reactions_of(
        &self,
        id: &AutomationId,
        before: Option<Cursor>,
        limit: usize,
    ) -> Result<Vec<ReactionRecord>, StoreError> {
        let before = before.unwrap_or(Cursor::after_entry(u64::MAX));
        let records =
            self.read_checked(|live| automation::records_of_rule(&live.kv, id, before, limit))?;
        self.with_job_effects(records)
    }

    /// Returns whether the job `jid` counts as a failure of its rule or schedule.
    ///
    /// Fails if the tables cannot be read.
    pub fn is_failure_of_automation(&self, jid: JobId) -> Result<bool, StoreError> {
        let found = self.read_checked(|live| effect::of_job(&live.kv, jid))?;
        Ok(matches!(found, Some(JobEffect::Failed(_) | JobEffect::Retried(_))))
    }

    /// Fills in the outcome of the job that each action in `records` has opened.
    fn with_job_effects(
        &self,
        mut records: Vec<ReactionRecord>,
    ) -> Result<Vec<ReactionRecord>, StoreError> {
        for action in records.iter_mut().flat_map(|record| &mut record.actions) {
            let ActionOutcome::Opened(jid) = action.outcome else { continue };

            // One corrupt job row must not make the whole history unreadable.
            action.job = match self.read_checked(|live| effect::of_job(&live.kv, jid)) {
                Err(StoreError::BadRow(_)) => None,
                found => found?,
            };
        }
        Ok(records)
    }

    /// Returns the ordinals of the minions on which a retry may run the call `source` of `record`
    /// again. Returns `None` if the call has never opened a job, so that it may run on any minion.
    ///
    /// Fails if the tables cannot be read.
    pub fn retry_targets(
        &self,
        record: &ReactionRecord,
        source: &ActionSource,
    ) -> Result<Option<RoaringBitmap>, StoreError> {
        self.read_checked(|live| effect::retry_targets(&live.kv, record, source))
    }

    /// Returns the outcome of the runner call `jid`, which is `Started` while the call is in
    /// progress. Returns `None` if the call is unknown, or its result is no longer retained.
    ///
    /// Fails if the tables cannot be read.
    pub fn runner_result(&self, jid: &JobId) -> Result<Option<ActionOutcome>, StoreError> {
        self.read_checked(|live| {
            if live.index.automations.rows.contains_key(&AutomationId::of_runner(*jid))
                || workflow::find(&live.index, *jid).is_some()
            {
                return Ok(Some(ActionOutcome::Started(*jid)));
            }
            automation::result(&live.kv, *jid)
        })
    }
}
