//! Reads workflows, and the steps and results of orchestrations.

use super::omitted::RESTORED_BYTES_MAX;
use crate::error::StoreError;
use crate::index::Index;
use crate::machine::automation::{paused_batches, runner_jobs, workflow};
use crate::table::orchestration as table;
use crate::table::overlay::Read;
use crate::tables::Tables;
use saltern_model::access::Grant;
use saltern_model::automation::orchestration::{
    LISTED_MAX, OrchestrationRecord, OrchestrationRequest, OrchestrationStatus,
    OrchestrationSummary, OrchestrationTotals, OrchestrationView, SealedPart, StepRecord, Wait,
    WaitsFor,
};
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_model::automation::workflow::{Workflow, WorkflowKind};
use saltern_model::automation::{Automation, AutomationId};
use saltern_model::refusal::CommandError;
use saltern_wire::runner::Form;
use saltern_wire::{JobId, Ordinal, Value, cast};

/// The number of records that are read at once for a list of orchestrations.
const PAGE_RECORDS: usize = 256;

/// The maximum number of records that are examined for one list of orchestrations.
const EXAMINED_MAX: usize = 100_000;

/// All that a leader needs in order to continue an orchestration, as of one log entry.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredOrchestration {
    /// The progress of the orchestration.
    pub record: OrchestrationRecord,
    /// Its input.
    pub request: OrchestrationRequest,
    /// The encrypted compiled states, as far as they are stored.
    pub sealed: Vec<u8>,
    /// The outcomes of the calls that its states have made, in order.
    pub journal: Vec<String>,
    /// Its steps, by position.
    pub steps: Vec<StepRecord>,
}

impl Tables {
    /// Returns the rows of the open orchestrations and rollouts.
    pub fn workflows(&self) -> Vec<Automation> {
        let live = self.live();
        let rows = live.index.automations.rows.values().map(|row| &row.automation);
        rows.filter(|row| row.definition.workflow().is_some()).cloned().collect()
    }

    /// Returns the orchestration or rollout `jid`, or `None` unless it is open.
    pub fn workflow(&self, jid: JobId) -> Option<Workflow> {
        workflow::find(&self.live().index, jid).cloned()
    }

    /// Returns the permissions that the starter of `workflow` has now, or why it has none.
    pub fn workflow_grant(&self, workflow: &Workflow) -> Result<Grant, CommandError> {
        let live = self.live();
        workflow::current_grant(&live.index, live.index.time, workflow)
    }

    /// Returns the permissions that the caller of the runner `started` has now, or why it has none.
    pub fn runner_grant(&self, started: &StartedRunner) -> Result<Grant, CommandError> {
        let live = self.live();
        let starter = runner_jobs::starter_of(&live.index, started)?;
        workflow::grant_of(&live.index, live.index.time, &starter)
    }

    /// Returns whether the runner call `started` is a step of a paused orchestration.
    ///
    /// Fails if the tables cannot be read.
    pub fn is_runner_paused(&self, started: &StartedRunner) -> Result<bool, StoreError> {
        self.read_checked(|live| runner_jobs::is_paused(&live.kv, started))
    }

    /// Returns the open jobs that the automation `id` has opened, oldest first.
    pub fn open_jobs_of(&self, id: &AutomationId) -> Vec<JobId> {
        let live = self.live();
        let own = live.index.open.iter().filter(|(_, open)| open.rule.as_ref() == Some(id));
        own.map(|(jid, _)| *jid).collect()
    }

    /// Returns up to `limit` orchestrations that `wanted` accepts, newest first. With `before`,
    /// only those with a lower jid are returned.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestrations(
        &self,
        mut before: Option<JobId>,
        limit: usize,
        only_open: bool,
        wanted: &dyn Fn(&OrchestrationSummary) -> bool,
    ) -> Result<Vec<OrchestrationSummary>, StoreError> {
        let mut found = Vec::new();
        if only_open {
            let open = self.open_orchestrations()?.into_iter().rev();
            found.extend(open.filter(|each| before.is_none_or(|before| each.jid < before)));
            found.retain(wanted);
        } else {
            for _ in 0..EXAMINED_MAX / PAGE_RECORDS {
                let page: Vec<OrchestrationSummary> = self.read_checked(|live| {
                    let records = table::records_before(&live.kv, before, PAGE_RECORDS)?;
                    let show = |record: OrchestrationRecord| {
                        shown_summary(&live.kv, &live.index, record.summary)
                    };
                    records.into_iter().map(show).collect()
                })?;
                let is_last = page.len() < PAGE_RECORDS;
                before = page.last().map(|summary| summary.jid);
                found.extend(page.into_iter().filter(wanted));
                if is_last || found.len() >= limit {
                    break;
                }
            }
        }

        found.truncate(limit);
        Ok(found)
    }

    /// Returns the numbers of orchestrations that have ended in this cluster.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration_totals(&self) -> Result<OrchestrationTotals, StoreError> {
        self.read_checked(|live| table::totals(&live.kv))
    }

    /// Returns the orchestration `jid` without its steps, or `None` if it is not retained.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration_summary(
        &self,
        jid: JobId,
    ) -> Result<Option<OrchestrationSummary>, StoreError> {
        self.read_checked(|live| {
            let record = table::record(&live.kv, jid)?;
            record.map(|record| shown_summary(&live.kv, &live.index, record.summary)).transpose()
        })
    }

    /// Returns the orchestration `jid` with its steps, or `None` if it is not retained.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration(&self, jid: JobId) -> Result<Option<OrchestrationView>, StoreError> {
        self.read_checked(|live| {
            let Some(record) = table::record(&live.kv, jid)? else { return Ok(None) };
            let mut steps = Vec::new();
            for StepRecord { mut step, wait, .. } in table::all::<StepRecord>(&live.kv, jid)? {
                step.waits_for = wait.and_then(|wait| waits_for(&live.index, wait));
                steps.push(step);
            }
            let summary = shown_summary(&live.kv, &live.index, record.summary)?;
            Ok(Some(OrchestrationView { summary, errors: record.errors, steps }))
        })
    }

    /// Returns Salt's return value for the orchestration `jid`, with the states that have finished.
    /// The response has an error if the orchestration was killed or stopped. Returns `None` if the
    /// orchestration is not retained.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration_result(&self, jid: JobId) -> Result<Option<RunnerResponse>, StoreError> {
        let mut response = self.stored_orchestration_result(jid)?;
        if let Some(response) = &mut response {
            let mut free_bytes = RESTORED_BYTES_MAX;
            self.restore_omitted(jid, &mut response.value, &mut free_bytes)?;
        }
        Ok(response)
    }

    /// Does the same as [`Self::orchestration_result`], but leaves out what the results of the
    /// states have omitted because of its size.
    ///
    /// Fails if the tables cannot be read.
    pub fn stored_orchestration_result(
        &self,
        jid: JobId,
    ) -> Result<Option<RunnerResponse>, StoreError> {
        self.read_checked(|live| {
            let Some(record) = table::record(&live.kv, jid)? else { return Ok(None) };
            let status = record.summary.status;
            let mut response = RunnerResponse { jid: Some(jid), ..RunnerResponse::default() };
            if !status.has_ended() {
                return Ok(Some(RunnerResponse { running: true, ..response }));
            }

            response.value = table::return_value(&live.kv, &record)?.decode_opaque_or_note();
            response.retcode = u8::from(status != OrchestrationStatus::Succeeded);
            if matches!(status, OrchestrationStatus::Killed | OrchestrationStatus::Stopped) {
                let reason =
                    record.summary.reason.map(|reason| reason.to_string()).unwrap_or_default();
                response.errors.push(format!("orchestration {jid} {reason}"));
            } else if record.form == Form::Execute && record.errors.is_empty() {
                // The returns of a job do not show on which minions it has failed.
                response.warnings.extend(record.summary.reason.map(|reason| reason.to_string()));
            } else if !record.form.has_states() && !record.errors.is_empty() {
                response.value = Value::Null;
                response.errors = record.errors;
            }
            Ok(Some(response))
        })
    }

    /// Returns the stored progress of the orchestration `jid`, or `None` if it is not retained.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration_record(
        &self,
        jid: JobId,
    ) -> Result<Option<OrchestrationRecord>, StoreError> {
        self.read_checked(|live| table::record(&live.kv, jid))
    }

    /// Returns the step at `position` of the orchestration `jid`, if there is one.
    ///
    /// Fails if the tables cannot be read.
    pub fn orchestration_step(
        &self,
        jid: JobId,
        position: u32,
    ) -> Result<Option<StepRecord>, StoreError> {
        self.read_checked(|live| table::get(&live.kv, jid, position))
    }

    /// Returns all that is needed to continue the orchestration `jid`, or `None` unless it is open.
    ///
    /// Fails if the tables cannot be read.
    pub fn stored_orchestration(
        &self,
        jid: JobId,
    ) -> Result<Option<StoredOrchestration>, StoreError> {
        self.read_checked(|live| {
            let record = table::record(&live.kv, jid)?;
            let Some((record, request)) = record.zip(table::get(&live.kv, jid, 0)?) else {
                return Ok(None);
            };

            let parts = table::all::<SealedPart>(&live.kv, jid)?;
            Ok(Some(StoredOrchestration {
                record,
                request,
                sealed: parts.into_iter().flat_map(|part| part.0).collect(),
                journal: table::all(&live.kv, jid)?,
                steps: table::all(&live.kv, jid)?,
            }))
        })
    }

    /// Returns the summaries of the open orchestrations, oldest first.
    fn open_orchestrations(&self) -> Result<Vec<OrchestrationSummary>, StoreError> {
        self.read_checked(|live| {
            let mut summaries = Vec::new();
            for open in workflow::all(&live.index) {
                if open.kind == WorkflowKind::Orchestration
                    && let Some(record) = table::record(&live.kv, open.jid)?
                {
                    summaries.push(shown_summary(&live.kv, &live.index, record.summary)?);
                }
            }
            Ok(summaries)
        })
    }
}

/// Returns the stored `summary` as operators see it: an orchestration whose batch is paused has the
/// status `Paused` too.
fn shown_summary(
    read: &impl Read,
    index: &Index,
    mut summary: OrchestrationSummary,
) -> Result<OrchestrationSummary, StoreError> {
    if summary.status == OrchestrationStatus::Running
        && let Some(open) = workflow::find(index, summary.jid)
        && !paused_batches(read, index, open)?.is_empty()
    {
        summary.status = OrchestrationStatus::Paused;
    }
    Ok(summary)
}

/// Returns the part of `wait` that is still outstanding, or `None` if the leader has only to note
/// that it is over.
fn waits_for(index: &Index, wait: Wait) -> Option<WaitsFor> {
    match wait {
        Wait::Job { jid, deadline } => {
            let open = index.open.get(&jid)?;
            let ordinals = open.accepted.iter().chain(&open.waiting).chain(&open.queued);
            let names = ordinals.filter_map(|ordinal| index.names.get(&Ordinal(ordinal)));
            Some(WaitsFor::Minions {
                jid,
                minions: names.take(LISTED_MAX).cloned().collect(),
                count: cast::saturating::<u32>(open.running() + open.queued.len()),
                targeted: cast::saturating::<u32>(open.expected.len()),
                paused: open.status.paused,
                deadline,
            })
        }
        Wait::Runners(mut calls) => {
            calls.retain(|(jid, _)| {
                index.automations.rows.contains_key(&AutomationId::of_runner(*jid))
                    || workflow::find(index, *jid).is_some()
            });
            let (jids, functions): (Vec<JobId>, Vec<String>) = calls.into_iter().unzip();
            (!jids.is_empty()).then_some(WaitsFor::Runners { functions, jids })
        }
        Wait::Event { tag, missing, missing_count, until, .. } => {
            Some(WaitsFor::Event { tag, ids: missing, count: missing_count, until })
        }
        Wait::Retry { until } => Some(WaitsFor::Retry { until }),
    }
}
