//! Checks at the end of every run that all work ends or is reported as stalled (ADR 134).
//!
//! Work means batches, the jobs of automations, orchestrations and rollouts. Other jobs hold up
//! nothing, and [`crate::check`] requires them to be done.

use super::{LIVENESS_MAX, QUIET, RunError, Simulation};
use crate::check::Violation;
use saltern_model::access::ReadScope;
use saltern_store::{StoreError, Tables};
use saltern_wire::JobId;
use saltern_wire::job::Progress;
use std::collections::{BTreeMap, BTreeSet};

impl Simulation {
    /// Waits until the work that is open now has ended or is reported as stalled, and records a
    /// violation for the rest. Work that a schedule starts meanwhile does not count.
    ///
    /// Fails if a machine's software fails, or if the first master's tables cannot be read.
    pub(super) fn check_unfinished_work(&mut self) -> Result<(), RunError> {
        let end = self.now() + LIVENESS_MAX;
        let mut silent = self.unreported_work()?;
        while !silent.is_empty() && self.now() < end {
            self.run_for(QUIET)?;
            silent = &silent & &self.unreported_work()?;
        }

        self.silent_work = silent.iter().map(|jid| Violation::Silent(jid.to_string())).collect();
        Ok(())
    }

    /// Returns the open work that no stall on the first master accounts for.
    fn unreported_work(&self) -> Result<BTreeSet<JobId>, RunError> {
        let operators_pause = self.shape.has_revisions();
        let work = self.read_first_master(|tables| open_work(tables, operators_pause))?;
        let mut work = work.unwrap_or_default();
        if let Some(automations) = self.masters[0].automations.borrow().as_ref() {
            for stall in automations.stalls(&ReadScope::default()) {
                work.retain(|jid, owner| {
                    jid.to_string() != stall.subject && owner.as_ref() != Some(&stall.subject)
                });
            }
        }
        Ok(work.into_keys().collect())
    }
}

/// Returns the open work in `tables`, each with the name of its rule or schedule, if it has one.
/// A workflow stands for its jobs and its children. If `operators_pause` batches, those that are
/// paused are left out, because that is no stall. So are the jobs that a paused rule holds.
fn open_work(
    tables: &Tables,
    operators_pause: bool,
) -> Result<BTreeMap<JobId, Option<String>>, StoreError> {
    let mut work = BTreeMap::new();
    let rows = tables.workflows();
    for workflow in rows.iter().filter_map(|row| row.definition.workflow()) {
        if workflow.parent.is_none() {
            work.insert(workflow.jid, workflow.starter.cause().map(|cause| cause.rule.to_string()));
        }
    }

    for job in tables.unfinished_jobs() {
        let is_of_workflow = rows.iter().any(|row| job.owner.as_ref() == Some(&row.definition.id));

        // An offer ends with its time to live, which may be a day.
        let progress = tables.progress(&job.jid)?;
        let is_on_offer = progress.iter().any(|(_, _, state)| *state == Progress::Waiting);
        let is_held =
            job.waits_for_time || job.is_held_by_pause || (job.is_paused && operators_pause);
        if !is_of_workflow && !is_on_offer && !is_held {
            work.insert(job.jid, job.owner.as_ref().map(ToString::to_string));
        }
    }
    Ok(work)
}
