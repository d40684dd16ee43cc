//! Reads the freezes, which stop state runs on minions.

use super::bad_rows::precautionary_freeze;
use crate::error::StoreError;
use crate::table::freeze::FreezeRow;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::freeze::{Freeze, FreezeView};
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

    /// Returns the open jobs that run states, and that one of `minions` has not accepted yet.
    ///
    /// Fails if the tables cannot be read.
    pub fn waiting_state_jobs(&self, minions: &RoaringBitmap) -> Result<Vec<JobId>, StoreError> {
        let waiting: Vec<JobId> = {
            let live = self.live();
            let open = live.index.open.iter();
            open.filter(|(_, job)| !(&job.waiting | &job.queued).is_disjoint(minions))
                .map(|(jid, _)| *jid)
                .collect()
        };

        let mut state_jobs = Vec::new();
        for jid in waiting {
            let job = self.decoded_job(&jid)?;
            let function = job.map(|job| job.function).unwrap_or_default();
            if function != PLAN && catalog::has(&function, Flag::ReturnsStates) {
                state_jobs.push(jid);
            }
        }
        Ok(state_jobs)
    }
}
