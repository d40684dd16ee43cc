//! Reads the freezes, which stop state runs and new revisions.

use super::bad_rows::precautionary_freeze;
use crate::command::FreezeReceipt;
use crate::error::StoreError;
use crate::table::freeze::{self, FreezeRow};
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::automation::Definition;
use saltern_model::freeze::{FreezeScope, FreezeView, UnfreezeResult};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::freeze::{Blocks, Freeze};
use saltern_wire::id::WorkflowKind;
use saltern_wire::plan::PLAN;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal, cast};

impl Tables {
    /// Returns the freezes that cover the minion `ordinal`, oldest first.
    pub fn freezes_of(&self, ordinal: Ordinal) -> Vec<Freeze> {
        let live = self.live();
        let rows = live
            .index
            .freezes
            .values()
            .filter(|row| row.scope == FreezeScope::Cluster || row.minions.contains(ordinal.0));
        rows.map(|row| row.freeze.clone()).chain(precautionary_freeze(&live.index)).collect()
    }

    /// Returns the freezes that cover any of the minions `among`, oldest first. Each lists only
    /// those minions. `None` stands for all minions. The freezes of environments and of the cluster
    /// are always included.
    pub fn freezes(&self, among: Option<&RoaringBitmap>) -> Vec<FreezeView> {
        let live = self.live();
        let view = |row: &FreezeRow| {
            let ordinals = among.map_or_else(|| row.minions.clone(), |among| &row.minions & among);
            (row.scope != FreezeScope::Minions || !ordinals.is_empty()).then(|| FreezeView {
                freeze: row.freeze.clone(),
                scope: row.scope.clone(),
                age_ms: cast::millis(live.index.time.since(row.freeze.since)),
                minions: live.index.sorted_names(&ordinals),
            })
        };
        let precaution = precautionary_freeze(&live.index).map(|freeze| FreezeRow {
            freeze,
            scope: FreezeScope::Minions,
            minions: live.index.accepted.clone(),
            actor: None,
        });
        live.index.freezes.values().chain(&precaution).filter_map(view).collect()
    }

    /// Returns the ordinals of the minions on which a freeze blocks all runs.
    pub fn frozen(&self) -> RoaringBitmap {
        let live = self.live();
        if precautionary_freeze(&live.index).is_some() {
            return live.index.accepted.clone();
        }
        freeze::minions(&live.index.freezes, Blocks::AllRuns)
    }

    /// Returns the ordinals of the minions that have a freeze of their automatic runs.
    pub fn frozen_for_automatic_runs(&self) -> RoaringBitmap {
        let live = self.live();
        if freeze::of_cluster(&live.index.freezes).is_some() {
            return live.index.accepted.clone();
        }
        freeze::minions(&live.index.freezes, Blocks::AutomaticRuns)
    }

    /// Returns the freeze that a restore or a recovery has put on the cluster, if it still stands.
    pub fn cluster_freeze(&self) -> Option<Freeze> {
        freeze::of_cluster(&self.live().index.freezes).map(|row| row.freeze.clone())
    }

    /// Returns whether the freeze of a restore keeps the automation with this `definition` from
    /// acting.
    pub fn is_automation_frozen(&self, definition: &Definition) -> bool {
        crate::machine::automation::is_frozen(&self.live().index, definition)
    }

    /// Returns whether a freeze has reached its end at `now`, and waits for a tick to delete it.
    pub fn has_expired_freeze(&self, now: LogicalTime) -> bool {
        let live = self.live();
        live.index.freezes.values().any(|row| row.freeze.until.is_some_and(|until| until <= now))
    }

    /// Returns the sorted ids of the minions with these `ordinals`.
    pub fn sorted_names(&self, ordinals: &RoaringBitmap) -> Vec<MinionId> {
        self.live().index.sorted_names(ordinals)
    }

    /// Returns the answer to the command that has left `receipt`, without the minions that were
    /// deleted since. A precautionary freeze that stands now covers all of its minions.
    ///
    /// Fails if the tables cannot be read.
    pub fn describe_receipt(&self, receipt: &FreezeReceipt) -> Result<UnfreezeResult, StoreError> {
        let FreezeReceipt { time, freezes, unfrozen, waiting_jobs } = receipt;
        let view = |freeze: &Freeze, minions: &RoaringBitmap| FreezeView {
            freeze: freeze.clone(),
            scope: if minions.is_empty() { FreezeScope::Cluster } else { FreezeScope::Minions },
            age_ms: cast::millis(time.since(freeze.since)),
            minions: self.sorted_names(minions),
        };
        let mut remaining: Vec<FreezeView> =
            freezes.iter().map(|covering| view(&covering.freeze, &covering.minions)).collect();

        let precaution = precautionary_freeze(&self.live().index);
        if let Some(freeze) = precaution {
            let all =
                freezes.iter().fold(unfrozen.clone(), |all, covering| all | &covering.minions);
            remaining.push(view(&freeze, &all));
            return Ok(UnfreezeResult {
                unfrozen: Vec::new(),
                remaining,
                waiting_jobs: Vec::new(),
            });
        }

        let waiting_jobs = self.state_jobs_among(waiting_jobs)?;
        Ok(UnfreezeResult { unfrozen: self.sorted_names(unfrozen), remaining, waiting_jobs })
    }

    /// Returns the open batches that run states, each with the ordinals of the minions that still
    /// wait for a slot. The jobs of rollouts are left out.
    ///
    /// Fails if the tables cannot be read.
    pub fn queued_state_batches(&self) -> Result<Vec<(JobId, RoaringBitmap)>, StoreError> {
        let mut batches = Vec::new();
        {
            let live = self.live();
            for (jid, open) in &live.index.open {
                let row = open.rule.as_ref().and_then(|id| live.index.automations.rows.get(id));
                let workflow = row.and_then(|row| row.automation.definition.workflow());
                let is_of_rollout =
                    workflow.is_some_and(|workflow| workflow.kind == WorkflowKind::Rollout);
                let has_queue = open.status.end_reason.is_none() && !open.queued.is_empty();
                if open.limits_concurrency() && has_queue && !is_of_rollout {
                    batches.push((*jid, open.queued.clone()));
                }
            }
        }

        let jids: Vec<JobId> = batches.iter().map(|(jid, _)| *jid).collect();
        let state_jobs = self.state_jobs_among(&jids)?;
        batches.retain(|(jid, _)| state_jobs.contains(jid));
        Ok(batches)
    }

    /// Returns those of `jobs` that run states.
    fn state_jobs_among(&self, jobs: &[JobId]) -> Result<Vec<JobId>, StoreError> {
        let mut state_jobs = Vec::new();
        for jid in jobs {
            let job = self.decoded_job(jid)?;
            let function = job.map(|job| job.function).unwrap_or_default();
            if function != PLAN && catalog::has(&function, Flag::ReturnsStates) {
                state_jobs.push(*jid);
            }
        }
        Ok(state_jobs)
    }
}
