//! Reads the freezes, which stop state runs on minions.

use super::bad_rows::precautionary_freeze;
use crate::command::FreezeReceipt;
use crate::error::StoreError;
use crate::table::freeze::FreezeRow;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::freeze::{FreezeView, UnfreezeResult};
use saltern_wire::catalog::{self, Flag};
use saltern_wire::freeze::Freeze;
use saltern_wire::plan::PLAN;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal, cast};

impl Tables {
    /// Returns the freezes that cover the minion `ordinal`, oldest first.
    pub fn freezes_of(&self, ordinal: Ordinal) -> Vec<Freeze> {
        let live = self.live();
        let rows = live.index.freezes.values().filter(|row| row.minions.contains(ordinal.0));
        rows.map(|row| row.freeze.clone()).chain(precautionary_freeze(&live.index)).collect()
    }

    /// Returns the freezes that cover any of the minions `among`, oldest first. Each lists only
    /// those minions. `None` stands for all minions.
    pub fn freezes(&self, among: Option<&RoaringBitmap>) -> Vec<FreezeView> {
        let live = self.live();
        let view = |row: &FreezeRow| {
            let ordinals = among.map_or_else(|| row.minions.clone(), |among| &row.minions & among);
            (!ordinals.is_empty()).then(|| FreezeView {
                freeze: row.freeze.clone(),
                age_ms: cast::millis(live.index.time.since(row.freeze.since)),
                minions: live.index.sorted_names(&ordinals),
            })
        };
        let precaution = precautionary_freeze(&live.index)
            .map(|freeze| FreezeRow { freeze, minions: live.index.accepted.clone() });
        live.index.freezes.values().chain(&precaution).filter_map(view).collect()
    }

    /// Returns the ordinals of all frozen minions.
    pub fn frozen(&self) -> RoaringBitmap {
        let live = self.live();
        if precautionary_freeze(&live.index).is_some() {
            return live.index.accepted.clone();
        }
        live.index.freezes.values().fold(RoaringBitmap::new(), |all, row| all | &row.minions)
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
    /// deleted since. A precautionary freeze that holds now covers all of its minions.
    ///
    /// Fails if the tables cannot be read.
    pub fn describe_receipt(&self, receipt: &FreezeReceipt) -> Result<UnfreezeResult, StoreError> {
        let FreezeReceipt { time, freezes, unfrozen, waiting_jobs } = receipt;
        let view = |freeze: &Freeze, minions: &RoaringBitmap| FreezeView {
            freeze: freeze.clone(),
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
