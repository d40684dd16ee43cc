//! Reads automations, their memory, and the history of their reactions and runner calls.

use crate::error::StoreError;
use crate::machine::automation::{refusal, shares, workflow};
use crate::table::automation;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::step::Action;
use saltern_model::automation::{Automation, AutomationId, Definition, DefinitionKind};
use saltern_wire::event::Cursor;
use saltern_wire::{JobId, LogicalTime, Map, Value};
use std::collections::BTreeMap;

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
        let live = self.live();
        let rows = live.index.automations.rows.values();
        let own = rows.filter(|row| {
            matches!(&row.automation.definition.kind, DefinitionKind::Runner(started)
                if started.cause.as_ref().is_some_and(|cause| cause.rule == *id))
        });
        let orchestrations = workflow::all(&live.index).filter(|each| {
            each.parent.is_none() && each.starter.cause().is_some_and(|cause| cause.rule == *id)
        });
        (own.count() + orchestrations.count()) as u64
    }

    /// Returns the minions that have at least `jobs_max` unfinished jobs of the automation `id`.
    pub fn busy_minions(&self, id: &AutomationId, jobs_max: u32) -> BusyMinions {
        let live = self.live();
        let mut busy = BusyMinions::default();
        if u64::from(live.index.open_jobs_by_rule.held_by(id)) < u64::from(jobs_max) {
            return busy;
        }

        let jobs = || live.index.open.values().filter(|job| job.rule.as_ref() == Some(id));
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for job in jobs() {
            // No further minion starts a suspended job, so the job must not hold up its schedule.
            let mut unfinished = job.accepted.clone();
            if !live.index.is_suspended(job) {
                unfinished |= &job.waiting | &job.queued;
            }
            for minion in unfinished {
                *counts.entry(minion).or_default() += 1;
            }
        }
        let at_limit = counts.into_iter().filter(|(_, count)| *count >= jobs_max);
        busy.minions = at_limit.map(|(minion, _)| minion).collect();

        let batches = jobs().filter(|job| job.batch.is_some() && !job.queued.is_empty());
        let batches = batches.filter(|job| !live.index.is_suspended(job));
        busy.has_unfinished_batches = batches.count() as u64 >= u64::from(jobs_max);

        for job in jobs() {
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
        Ok(records)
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
        self.read_checked(|live| automation::records_of_rule(&live.kv, id, before, limit))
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
